//! The bytes of a file, field by field, with the names and offsets of `docs/format.md`.
//!
//! The principal function is [`dump`]: it splits one file of any kind into [`Part`]s. It accepts any bytes, and shows
//! damaged and foreign ones as such. It reads by the tables in [`LAYOUTS`]; a test compares them with those of the
//! document. A new kind of file needs a branch in [`dump`] and its tables.

mod blocks;
mod derived;
mod frames;

use std::fmt::Write;
use std::ops::ControlFlow;
use std::path::Path;

pub use crate::codec::layout::{FieldLayout, Layout, Show, field};
use crate::codec::{
    BLOCK_HEADER_LAYOUT, BLOCK_TAILER_LAYOUT, FILE_HEADER_LAYOUT, FOOTER_LAYOUT, INDEX_ENTRY_LAYOUT,
    LOST_RANGE_LAYOUT, MANIFEST_ENTRY_LAYOUT, MANIFEST_LAYOUT, MAPPED_FRAME_LAYOUT, MARK_LAYOUT,
    NARROW_FRAME_LAYOUT, RECORD_HEADER_LAYOUT, RECORD_TAILER_LAYOUT, SEGMENT_STATISTICS_LAYOUT,
    SET_FRAME_LAYOUT, SLICE_HEADER_LAYOUT, SLICE_TAILER_LAYOUT, SPARSE_TABLE_LAYOUT,
};
use crate::directory::{LIVE_NAME, LOCK_NAME};
use crate::env::Env;
use crate::error::{Error, Result};
use crate::journal::revocation::MARKER_FILE;
use crate::unreadable;
use derived::LIVE_PAGE;
use lsfs_io::{ANY_UNIT_BYTES, AlignedBuf, File, OpenMode};

/// Every table that a dump reads by and that `docs/format.md` has.
pub const LAYOUTS: [Layout; 19] = [
    FILE_HEADER_LAYOUT,
    BLOCK_HEADER_LAYOUT,
    BLOCK_TAILER_LAYOUT,
    SLICE_HEADER_LAYOUT,
    SLICE_TAILER_LAYOUT,
    RECORD_HEADER_LAYOUT,
    RECORD_TAILER_LAYOUT,
    MANIFEST_LAYOUT,
    MANIFEST_ENTRY_LAYOUT,
    LOST_RANGE_LAYOUT,
    MARK_LAYOUT,
    LIVE_PAGE,
    INDEX_ENTRY_LAYOUT,
    SEGMENT_STATISTICS_LAYOUT,
    SPARSE_TABLE_LAYOUT,
    SET_FRAME_LAYOUT,
    NARROW_FRAME_LAYOUT,
    FOOTER_LAYOUT,
    MAPPED_FRAME_LAYOUT,
];

/// A range of bytes that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Name of the part.
    pub name: String,
    /// Where it begins in the file.
    pub position: u64,
    /// Length of the part.
    pub bytes: u64,
    /// Its fields; empty if it has no layout.
    pub fields: Vec<Field>,
    /// Whether it verifies, and other remarks.
    pub notes: Vec<String>,
}

/// One field of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// Name in the document.
    pub name: &'static str,
    /// Where it begins in the file.
    pub position: u64,
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// The value in readable form.
    pub meaning: String,
}

/// Why a dump ends before the file does.
enum Stop {
    /// The receiver has seen enough.
    Enough,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

type Shown = std::result::Result<(), Stop>;
/// Receives each part.
type See<'a> = dyn FnMut(Part) -> Shown + 'a;

/// Splits the file at `path` into parts, in the order of its bytes. `block` selects one block; 0 is the file header.
/// [`ControlFlow::Break`] from `see` ends the dump.
///
/// # Errors
/// If the file cannot be read, or has no such block. Damage is not an error: it is shown.
pub fn dump(
    env: &Env,
    path: &Path,
    block: Option<u32>,
    mut see: impl FnMut(Part) -> ControlFlow<()>,
) -> Result<()> {
    let file = env
        .disk
        .open(path, OpenMode::Read, ANY_UNIT_BYTES)
        .map_err(|error| Error::io("open", path, error))?;
    let len = file.len().map_err(|error| Error::io("read the length of", path, error))?;
    let dump = Dump { path, file: &*file, len };
    let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let mut see = |part: Part| -> Shown { see(part).continue_value().ok_or(Stop::Enough) };
    let shown = match name.rsplit('.').next() {
        _ if name == LOCK_NAME => dump.text(&mut see),
        _ if name == LIVE_NAME => dump.live_page(&mut see),
        _ if name == MARKER_FILE => see(noted("revocation", 0, len, "it revokes all images of its journal")),
        Some("page") => dump.page(&mut see),
        Some("idx") => dump.items(0..len, &INDEX_ENTRY_LAYOUT, true, &mut see),
        Some("stats") => dump.statistics(&mut see),
        Some("sparse") => dump.sparse_table(&mut see),
        Some("log") => dump.frames(&mut see),
        _ => dump.block_file(block, &mut see),
    };
    match shown {
        Ok(()) | Err(Stop::Enough) => Ok(()),
        Err(Stop::Failed(error)) => Err(error),
    }
}

struct Dump<'a> {
    path: &'a Path,
    file: &'a dyn File,
    len: u64,
}

const RUN_BYTES: usize = 1 << 20;
/// Bytes without a layout are shown up to this length.
const PREVIEW_BYTES: usize = 64;

impl Dump<'_> {
    /// Bytes from an aligned position on; fewer at the end of the file.
    fn read(&self, position: u64, wanted: usize) -> Result<Vec<u8>> {
        let mut buf = AlignedBuf::zeroed(wanted.next_multiple_of(ANY_UNIT_BYTES));
        let count = unreadable::read_filling(self.file, &mut buf, position)
            .map_err(|error| Error::io("read", self.path, error))?;
        Ok(buf[..count.min(wanted)].to_vec())
    }

    /// Bytes from any position on; fewer at the end of the file.
    fn read_at(&self, position: u64, wanted: usize) -> Result<Vec<u8>> {
        let page = position / ANY_UNIT_BYTES as u64 * ANY_UNIT_BYTES as u64;
        let skipped = (position - page) as usize;
        let mut bytes = self.read(page, skipped + wanted)?;
        bytes.drain(..skipped.min(bytes.len()));
        Ok(bytes)
    }

    fn text(&self, see: &mut See<'_>) -> Shown {
        let bytes = self.read(0, ANY_UNIT_BYTES)?;
        see(raw("process id of the last writer", 0, &bytes))
    }
}

/// A part without fields, which one remark describes.
pub fn noted(name: &str, position: u64, bytes: u64, note: &str) -> Part {
    Part { name: name.to_string(), position, bytes, fields: Vec::new(), notes: vec![note.to_string()] }
}

/// Bytes without a layout: the first of them, in hexadecimal and as text.
pub fn raw(name: &str, position: u64, bytes: &[u8]) -> Part {
    let shown = &bytes[..bytes.len().min(PREVIEW_BYTES)];
    let more = if shown.len() < bytes.len() { " ..." } else { "" };
    let field = Field {
        name: "bytes",
        position,
        bytes: shown.to_vec(),
        meaning: format!("{}{more}", text_of(shown)),
    };
    let fields = if bytes.is_empty() { Vec::new() } else { vec![field] };
    Part { name: name.to_string(), position, bytes: bytes.len() as u64, fields, notes: Vec::new() }
}

/// Bytes with a layout: the fields for which there are enough bytes.
pub fn laid_out(layout: &Layout, position: u64, bytes: &[u8]) -> Part {
    let fields = fields_of(layout.fields, position, bytes);
    let len = fields.last().map_or(0, |field| field.position + field.bytes.len() as u64 - position);
    Part { name: layout.name.to_string(), position, bytes: len, fields, notes: Vec::new() }
}

/// An integer of variable length (LEB128) at the start of `bytes`; `None` if it does not end there.
pub fn short_number(name: &'static str, position: u64, bytes: &[u8]) -> Option<Field> {
    let end = bytes.iter().take(10).position(|byte| byte & 0x80 == 0)? + 1;
    let bits = |number: u64, byte: &u8| number << 7 | u64::from(byte & 0x7F);
    let number = bytes[..end].iter().rev().fold(0, bits);
    Some(Field { name, position, bytes: bytes[..end].to_vec(), meaning: number.to_string() })
}

/// Bytes of a file from any position on; fewer at the end of the file. For callers that need all of what a [`Part`]
/// shows only in part.
///
/// # Errors
/// If the file cannot be read.
pub fn read_bytes(env: &Env, path: &Path, position: u64, wanted: usize) -> Result<Vec<u8>> {
    let file = env
        .disk
        .open(path, OpenMode::Read, ANY_UNIT_BYTES)
        .map_err(|error| Error::io("open", path, error))?;
    Dump { path, file: &*file, len: 0 }.read_at(position, wanted)
}

fn fields_of(layout: &[FieldLayout], position: u64, bytes: &[u8]) -> Vec<Field> {
    let fields = layout.iter().filter_map(|field| {
        let bytes = bytes.get(field.offset..field.offset + field.bytes)?;
        Some(Field {
            name: field.name,
            position: position + field.offset as u64,
            bytes: bytes.to_vec(),
            meaning: meaning(field.show, bytes),
        })
    });
    fields.collect()
}

fn meaning(show: Show, bytes: &[u8]) -> String {
    let number = bytes.iter().rev().take(8).fold(0u64, |number, byte| number << 8 | u64::from(*byte));
    match show {
        Show::Text => text_of(bytes),
        Show::Number => number.to_string(),
        Show::Id => format!("{number:#0width$x}", width = 2 + bytes.len() * 2),
        Show::Bytes => bytes.iter().fold(String::new(), |mut text, byte| {
            let _infallible = write!(text, "{byte:02x}");
            text
        }),
    }
}

fn text_of(bytes: &[u8]) -> String {
    let text = |&byte: &u8| if (b' '..=b'~').contains(&byte) { char::from(byte) } else { '.' };
    format!("\"{}\"", bytes.iter().map(text).collect::<String>())
}

fn verdict(name: &str, stored: u64, computed: u64) -> String {
    match stored == computed {
        true => format!("{name} ok: {stored:#010x}"),
        false => format!("{name} BAD: stored {stored:#010x}, computed {computed:#010x}"),
    }
}
