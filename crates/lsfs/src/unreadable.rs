//! Reads files that have unreadable sectors. See docs/durability.md, "Read errors".
//!
//! A unit that the disk cannot read is filled with [`UNREADABLE_FILL`], which no decoder accepts. So it is found, named and skipped
//! like any other damage, and its neighbours stay readable.
//!
//! **Invariants.** Code that looks for the end of a log must not take such a unit for a torn write. Code that changes a block and
//! writes it back must not write the fill, because the disk may read the sector again later.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::codec::{UNREADABLE_FILL, UNREADABLE_REASON};
use crate::error::Error;
use lsfs_io::{File, is_media_error};

/// How often a unit is read alone, after a larger read has failed, before it counts as unreadable.
const ATTEMPTS: usize = 2;

/// As [`File::read_full_at`], with the fill in the place of unreadable units.
pub(crate) fn read_filling(file: &dyn File, buf: &mut [u8], position: u64) -> io::Result<usize> {
    read_noting(file, buf, position, &mut Vec::new())
}

/// As [`read_filling`], and adds the filled ranges of `buf` to `unreadable`. Payloads may look like the fill.
pub(crate) fn read_noting(
    file: &dyn File,
    buf: &mut [u8],
    position: u64,
    unreadable: &mut Vec<Range<usize>>,
) -> io::Result<usize> {
    match file.read_full_at(buf, position) {
        Err(error) if is_media_error(&error) => {
            tracing::debug!(path = %file.path().display(), position, %error, "a read failed, and is repeated unit by unit");
        }
        read => return read,
    }
    let len = file.len()?.saturating_sub(position).min(buf.len() as u64) as usize;
    for (start, unit) in (0..len).step_by(file.unit_bytes()).zip(buf.chunks_mut(file.unit_bytes())) {
        match read_unit(file, unit, position + start as u64) {
            Ok(count) if count < unit.len() => return Ok(start + count),
            Ok(_) => {}
            Err(error) if is_media_error(&error) => {
                fill(unit);
                unreadable.push(start..start + unit.len());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(len)
}

fn read_unit(file: &dyn File, unit: &mut [u8], position: u64) -> io::Result<usize> {
    let mut read = || file.read_from_device_at(unit, position);
    (1..ATTEMPTS).find_map(|_| read().ok()).map_or_else(read, Ok)
}

pub(crate) fn fill(bytes: &mut [u8]) {
    bytes.as_chunks_mut().0.fill(UNREADABLE_FILL);
}

/// Whether a block or a file header could not be read. Those that were written begin with their magic number.
pub(crate) fn is_filled(block: &[u8]) -> bool {
    block.starts_with(&UNREADABLE_FILL)
}

/// The error for bytes that the disk cannot read.
pub(crate) fn damage(path: &Path, position: u64) -> Error {
    Error::corrupt(path, position, None, UNREADABLE_REASON)
}

/// The error for a failed access that has no fill: damage if the medium is at fault.
pub(crate) fn classify(action: &'static str, path: &Path, position: u64, error: io::Error) -> Error {
    if is_media_error(&error) { damage(path, position) } else { Error::io(action, path, error) }
}
