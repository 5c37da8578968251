//! Hints: the places of commands in the log, by the hash of their keys. They lie in the file `tail`: `docs/format.md`,
//! "Hints".
//!
//! An open needs the places of the commands after the checkpoint. Reading the log takes a second for each 100 MiB. So
//! the background writes a *hint* after every few MiB of log: it has the places of the commands there. An open reads
//! the hints, and only the part of the log after the last one. Look-ups search a hint in the form in which it lies in
//! the file ([`HintTable`]), because it may have millions of commands.
//!
//! **Invariants.** The commands of a hint are durable before the hint is written. The first hint begins at the
//! checkpoint, and each other one where the one before ends. A hint that does not is a leftover, and so are all after
//! it. Hints are derived: where there is none, the log is read.

mod table;

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use lsfs::Env;
use lsfs::codec::{Pointer, crc32c};
use lsfs::io::{AlignedBuf, File, OpenMode, WriteSync};

use crate::bytes::{u32_at, u64_at};
use crate::error::{Error, Result};
use crate::log::LogPlace;

pub(crate) use table::HintTable;
use table::Image;

/// The file, in the store's directory.
pub(crate) const HINTS_NAME: &str = "tail";
const MAGIC: [u8; 8] = *b"KVStail\x02";
const HEADER_BYTES: usize = 64;
/// Hints begin at multiples of this.
const PAGE_BYTES: usize = 4096;
/// No valid hint is longer.
const HINT_BYTES_MAX: u64 = 64 << 20;
/// Bits of a hash that a hint keeps. Two keys may share them, which costs a read of a frame.
const PREFIX_BITS: u32 = 24;
/// The file is read in pieces that grow up to this size.
const READ_BYTES_MAX: usize = 8 << 20;
const FIRST_READ_BYTES: usize = 1 << 20;

/// The place of a command, with the first bits of the hash of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HashedPlace {
    prefix: u32,
    pub(crate) place: LogPlace,
}

impl HashedPlace {
    pub(crate) fn new(hash: u64, place: LogPlace) -> HashedPlace {
        HashedPlace { prefix: prefix_of(hash), place }
    }

    /// Whether the command may be for a key with this hash.
    pub(crate) fn is_of(&self, hash: u64) -> bool {
        self.prefix == prefix_of(hash)
    }

    /// The numbers in which it is stored.
    pub(crate) fn to_numbers(self) -> [u32; 3] {
        [self.prefix, self.place.segment, self.place.position]
    }

    /// Restores it from these numbers.
    pub(crate) fn from_numbers([prefix, segment, position]: [u32; 3]) -> HashedPlace {
        HashedPlace { prefix, place: LogPlace::new(segment, position) }
    }
}

fn prefix_of(hash: u64) -> u32 {
    (hash >> (u64::BITS - PREFIX_BITS)) as u32
}

/// The places of the commands in one stretch of the log.
#[derive(Debug)]
pub(crate) struct Hint {
    pub(crate) from: LogPlace,
    /// The place after the last command.
    pub(crate) to: LogPlace,
    /// Bytes of frames.
    pub(crate) frame_bytes: u64,
    pub(crate) table: HintTable,
}

/// Why bytes are not the expected hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HintFault {
    #[error("it begins with {0:02x?}")]
    Magic([u8; 8]),
    #[error("it has {found} bytes, its fields say {expected}")]
    Length { found: u64, expected: u64 },
    #[error("checksum {stored:#010x} stored, {computed:#010x} computed")]
    Checksum { stored: u32, computed: u32 },
    #[error("it was made beside index {0:016x}")]
    Index(u64),
    #[error("its commands are not in order or not in it")]
    Commands,
}

impl Hint {
    /// Its commands, without those in reclaimed segments.
    pub(crate) fn table_of(mut self, there: &HashSet<u32>) -> HintTable {
        self.table.leave_out(|segment| !there.contains(&segment));
        self.table
    }

    /// Encodes the hint for the index with this id. Returns whole pages, and the number of bytes in use.
    pub(crate) fn encode(&self, index_id: u64) -> (AlignedBuf, usize) {
        let (table, spans, bucket_bits) = self.table.encoded();
        let len = HEADER_BYTES + table.len();
        let mut bytes = AlignedBuf::zeroed(len.next_multiple_of(PAGE_BYTES));
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[12..16].copy_from_slice(&(len as u32).to_le_bytes());
        bytes[16..24].copy_from_slice(&index_id.to_le_bytes());
        for (n, number) in
            [self.from.segment, self.from.position, self.to.segment, self.to.position].into_iter().enumerate()
        {
            bytes[24 + 4 * n..][..4].copy_from_slice(&number.to_le_bytes());
        }
        bytes[40..48].copy_from_slice(&self.frame_bytes.to_le_bytes());
        bytes[48..52].copy_from_slice(&(self.table.count() as u32).to_le_bytes());
        bytes[52..56].copy_from_slice(&(spans as u32).to_le_bytes());
        bytes[56] = bucket_bits as u8;
        bytes[HEADER_BYTES..len].copy_from_slice(table);
        let checksum = crc32c(0, &bytes[12..len]);
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
        (bytes, len)
    }

    /// The length of the hint with this header.
    fn len_of(header: &[u8]) -> Result<usize, HintFault> {
        let header: &[u8; HEADER_BYTES] = header
            .first_chunk()
            .ok_or(HintFault::Length { found: header.len() as u64, expected: HEADER_BYTES as u64 })?;
        let magic: [u8; 8] = *header.first_chunk().expect("64 bytes begin with 8");
        if magic != MAGIC {
            return Err(HintFault::Magic(magic));
        }
        let len = u32_at(header, 12) as usize;
        match (HEADER_BYTES as u64..=HINT_BYTES_MAX).contains(&(len as u64)) {
            true => Ok(len),
            false => Err(HintFault::Length { found: len as u64, expected: HINT_BYTES_MAX }),
        }
    }

    /// Decodes and checks a hint.
    fn decode(image: Image, index_id: u64) -> Result<Hint, HintFault> {
        let bytes = &image.bytes[image.start..image.end];
        let len = Hint::len_of(bytes)?;
        if bytes.len() != len {
            return Err(HintFault::Length { found: bytes.len() as u64, expected: len as u64 });
        }
        let (stored, computed) = (u32_at(bytes, 8), crc32c(0, &bytes[12..]));
        if stored != computed {
            return Err(HintFault::Checksum { stored, computed });
        }
        if u64_at(bytes, 16) != index_id {
            return Err(HintFault::Index(u64_at(bytes, 16)));
        }
        let place_at = |at: usize| LogPlace::new(u32_at(bytes, at), u32_at(bytes, at + 4));
        let (from, to) = (place_at(24), place_at(32));
        let frame_bytes = u64_at(bytes, 40);
        let (commands, spans) = (u32_at(bytes, 48) as usize, u32_at(bytes, 52) as usize);
        let bucket_bits = bytes[56].into();
        let table = Image { start: image.start + HEADER_BYTES, ..image };
        let table = HintTable::from_image(table, spans, bucket_bits, commands).ok_or(HintFault::Commands)?;
        Ok(Hint { from, to, frame_bytes, table })
    }
}

/// The hints of a checkpoint, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    pub(crate) hints: Vec<Hint>,
    /// Position of the next hint in the file.
    position: u64,
}

impl Hints {
    /// The place in the log up to which there are hints; `None` without any.
    pub(crate) fn end(&self) -> Option<LogPlace> {
        Some(self.hints.last()?.to)
    }

    /// Reads the hints from a place of the log on. Stops before one that is not valid, does not follow, or reaches past
    /// `log_end`.
    pub(crate) fn read(env: &Env, dir: &Path, index_id: u64, from: LogPlace, log_end: LogPlace) -> Hints {
        let path = dir.join(HINTS_NAME);
        let mut found = Hints::default();
        let Ok(file) = env.disk.open(&path, OpenMode::Read, PAGE_BYTES) else { return found };
        let mut pieces = Pieces { file: &*file, start: 0, bytes: None, next_bytes: FIRST_READ_BYTES };
        let mut next = from;
        loop {
            match pieces.hint(found.position, index_id) {
                Ok((hint, len)) if hint.from == next && hint.to <= log_end => {
                    found.position += (len as u64).next_multiple_of(PAGE_BYTES as u64);
                    next = hint.to;
                    found.hints.push(hint);
                }
                Ok((hint, _)) => {
                    tracing::debug!(?next, from = ?hint.from, to = ?hint.to, "a hint of another checkpoint");
                    return found;
                }
                Err(fault) => {
                    tracing::debug!(position = found.position, %fault, "no hint");
                    return found;
                }
            }
        }
    }
}

/// Reads the file in large pieces.
struct Pieces<'a> {
    file: &'a dyn File,
    /// Position of the last piece.
    start: u64,
    /// The last piece, with a page of zeros after it.
    bytes: Option<Arc<AlignedBuf>>,
    next_bytes: usize,
}

impl Pieces<'_> {
    /// The hint at a position, and its length.
    fn hint(&mut self, position: u64, index_id: u64) -> Result<(Hint, usize), String> {
        let header = self.image(position, HEADER_BYTES)?;
        let len = Hint::len_of(&header.bytes[header.start..header.end]).map_err(|fault| fault.to_string())?;
        let hint = Hint::decode(self.image(position, len)?, index_id);
        hint.map(|hint| (hint, len)).map_err(|fault| fault.to_string())
    }

    /// `len` bytes from the beginning of a page on.
    fn image(&mut self, position: u64, len: usize) -> Result<Image, String> {
        let last = self.bytes.as_ref().filter(|bytes| {
            let end = self.start + (bytes.len() - PAGE_BYTES) as u64;
            self.start <= position && position + len as u64 <= end
        });
        let bytes = match last {
            Some(bytes) => Arc::clone(bytes),
            None => self.read(position, len)?,
        };
        let start = (position - self.start) as usize;
        Ok(Image { bytes, start, end: start + len })
    }

    /// Reads a piece of at least `len` bytes.
    fn read(&mut self, position: u64, len: usize) -> Result<Arc<AlignedBuf>, String> {
        let left = self.file.len().map_err(|error| error.to_string())?.saturating_sub(position);
        if (left as usize) < len {
            return Err(format!("it would end at {}, after the end of the file", position + len as u64));
        }
        let piece_bytes = len.max(self.next_bytes).min(left as usize).next_multiple_of(PAGE_BYTES);
        self.next_bytes = (2 * self.next_bytes).min(READ_BYTES_MAX);
        let mut bytes = AlignedBuf::zeroed(piece_bytes + PAGE_BYTES);
        self.file.read_full_at(&mut bytes[..piece_bytes], position).map_err(|error| error.to_string())?;
        let bytes = Arc::new(bytes);
        (self.start, self.bytes) = (position, Some(Arc::clone(&bytes)));
        Ok(bytes)
    }
}

/// The file, open for writing hints.
#[derive(Debug)]
pub(crate) struct HintFile {
    /// Opened when the first hint is written.
    file: Option<Arc<dyn File>>,
    index_id: u64,
    /// Position of the next hint.
    position: u64,
    /// The place in the log up to which there are hints.
    pub(crate) hinted_to: LogPlace,
}

impl HintFile {
    /// Continues after the `hints` that exist for this checkpoint.
    pub(crate) fn after(checkpoint: LogPlace, index_id: u64, hints: &Hints) -> HintFile {
        let hinted_to = hints.end().unwrap_or(checkpoint);
        HintFile { file: None, index_id, position: hints.position, hinted_to }
    }

    /// Begins again from the start of the file, for hints after a newer durable checkpoint.
    pub(crate) fn restart(self, checkpoint: LogPlace, index_id: u64) -> HintFile {
        if let Some(file) = &self.file
            && let Err(error) = file.release(0..self.position)
        {
            tracing::warn!(path = %file.path().display(), %error, "hints that are not needed any more keep their space");
        }
        HintFile { file: self.file, ..HintFile::after(checkpoint, index_id, &Hints::default()) }
    }

    /// Appends a hint and makes it durable. After an error the next one overwrites it.
    pub(crate) fn append(&mut self, env: &Env, dir: &Path, hint: &Hint) -> Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(open(env, dir)?),
        };
        let (image, _) = hint.encode(self.index_id);
        let error = |error| Error::io("write", file.path(), image.len() as u64, error);
        file.write_all_at(&image, self.position, WriteSync::Later).map_err(error)?;
        file.sync().map_err(error)?;
        self.position += image.len() as u64;
        self.hinted_to = hint.to;
        Ok(())
    }
}

fn open(env: &Env, dir: &Path) -> Result<Arc<dyn File>> {
    let path = dir.join(HINTS_NAME);
    let is_there = env.disk.exists(&path);
    let mode = if is_there { OpenMode::Write } else { OpenMode::CreateNew };
    let file = env.disk.open(&path, mode, PAGE_BYTES);
    let file = file.map_err(|error| Error::io("open", &path, PAGE_BYTES as u64, error))?;
    // Also if the file existed before, because its name may not be durable yet.
    env.disk.sync_dir(dir).map_err(|error| Error::io("sync directory", dir, 0, error))?;
    Ok(file)
}

/// Removes the file. The caller has a checkpoint that covers the whole log.
pub(crate) fn remove(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(HINTS_NAME);
    match env.disk.exists(&path) {
        true => env.disk.remove(&path).map_err(|error| Error::io("remove", &path, 0, error)),
        false => Ok(()),
    }
}

/// No more commands are kept for the next hint. There are this many only if hints cannot be written.
const NEXT_HINT_COMMANDS_MAX: usize = 1 << 22;

/// Commands that were appended since the last hint.
#[derive(Debug, Default)]
pub(crate) struct NextHint {
    /// Whether commands are kept. Not before the first checkpoint, where hints begin, and not without a background,
    /// which writes them.
    is_on: bool,
    places: Vec<HashedPlace>,
    frame_bytes: u64,
}

impl NextHint {
    /// Starts keeping commands for the next hint, which begins with these.
    pub(crate) fn beginning_with(places: Vec<HashedPlace>, frame_bytes: u64) -> NextHint {
        NextHint { is_on: true, places, frame_bytes }
    }

    /// Adds an appended command.
    pub(crate) fn push(&mut self, hash: u64, pointer: Pointer) {
        if self.places.len() == NEXT_HINT_COMMANDS_MAX {
            // There will be no hint for these. An open reads the log, and hints begin again at the next checkpoint.
            *self = NextHint::default();
        }
        if self.is_on {
            self.places.push(HashedPlace::new(hash, LogPlace::of(pointer)));
            self.frame_bytes += pointer.frame_bytes();
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// The commands, and the bytes of their frames.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.places.len() as u64, self.frame_bytes)
    }

    /// Takes the commands so far, and continues empty.
    pub(crate) fn take(&mut self) -> NextHint {
        let is_on = self.is_on;
        std::mem::replace(self, NextHint { is_on, ..NextHint::default() })
    }

    /// Puts back the commands of a hint that could not be written.
    pub(crate) fn put_back(&mut self, mut taken: NextHint) {
        // If either of the two is off, commands are missing. Then there are no hints until the next checkpoint.
        if !(taken.is_on && self.is_on) {
            *self = NextHint::default();
            return;
        }
        taken.places.append(&mut self.places);
        taken.frame_bytes += self.frame_bytes;
        *self = taken;
    }

    /// The hint with these commands.
    pub(crate) fn hint(&self, from: LogPlace, to: LogPlace) -> Hint {
        Hint { from, to, frame_bytes: self.frame_bytes, table: HintTable::new(&self.places) }
    }
}

#[cfg(test)]
pub(crate) mod examples {
    use super::*;

    fn places() -> Vec<HashedPlace> {
        let place =
            |prefix: u64, segment, position| HashedPlace::new(prefix << 40, LogPlace::new(segment, position));
        vec![place(0x20_0000, 3, 8192), place(0x10_0000, 3, 8322), place(0x20_0001, 4, 4096)]
    }

    /// The hint of `docs/format.md`.
    pub(crate) fn hint() -> Hint {
        Hint {
            from: LogPlace::new(3, 8192),
            to: LogPlace::new(4, 4226),
            frame_bytes: 390,
            table: HintTable::new(&places()),
        }
    }

    /// Corrects the length and the checksum of any bytes, decodes them, and looks commands up.
    pub(crate) fn decode_any(input: &[u8]) {
        let end = input.len().max(HEADER_BYTES);
        let mut bytes = AlignedBuf::zeroed(end.next_multiple_of(PAGE_BYTES) + PAGE_BYTES);
        bytes[..input.len()].copy_from_slice(input);
        bytes[12..16].copy_from_slice(&(end as u32).to_le_bytes());
        let (checksum, index_id) = (crc32c(0, &bytes[12..end]), u64_at(&bytes[..end], 16));
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(hint) = Hint::decode(Image { bytes: Arc::new(bytes), start: 0, end }, index_id) {
            for hash in [0, 0x20_0000 << 40, u64::MAX].into_iter().chain(hint.table.any_hash()) {
                assert!(hint.table.places(hash).count() <= hint.table.count());
            }
        }
    }

    /// Its bytes, made beside the index with this id.
    pub(crate) fn encoded(hint: &Hint, index_id: u64) -> Vec<u8> {
        let (bytes, len) = hint.encode(index_id);
        bytes[..len].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use lsfs::io::{SimDisk, SimRuntime};

    use super::examples::{encoded, hint as example};
    use super::*;

    fn decode(bytes: &[u8], index_id: u64) -> Result<Hint, HintFault> {
        let mut padded = AlignedBuf::zeroed(bytes.len().next_multiple_of(PAGE_BYTES) + PAGE_BYTES);
        padded[..bytes.len()].copy_from_slice(bytes);
        Hint::decode(Image { bytes: Arc::new(padded), start: 0, end: bytes.len() }, index_id)
    }

    fn empty_store() -> (Env, &'static Path) {
        let env = Env { disk: Arc::new(SimDisk::new(1)), runtime: Arc::new(SimRuntime::new(1)) };
        let dir = Path::new("/store");
        env.disk.create_dir_all(dir).unwrap();
        (env, dir)
    }

    fn fault(bytes: &[u8], index_id: u64) -> HintFault {
        decode(bytes, index_id).map(drop).expect_err("a fault")
    }

    #[test]
    fn hints_are_read_back_and_every_damage_is_noticed() {
        let bytes = encoded(&example(), 7);
        let hint = decode(&bytes, 7).unwrap();
        assert_eq!(
            (hint.from, hint.to, hint.frame_bytes),
            (LogPlace::new(3, 8192), LogPlace::new(4, 4226), 390)
        );
        assert_eq!(encoded(&hint, 7), bytes);
        assert_eq!(fault(&bytes, 8), HintFault::Index(7));
        for len in 0..bytes.len() {
            assert!(matches!(fault(&bytes[..len], 7), HintFault::Length { .. }), "{len}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad, 7).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn many_commands_in_many_segments_are_read_back() {
        for round in 0..lsfs_proof::budget("KVS_HINT_SEEDS", 5, 50) {
            let places = table::tests::many_places(round);
            let to = places.last().map_or(LogPlace::START, |last| last.place);
            let hint =
                Hint { from: LogPlace::START, to, frame_bytes: round << 20, table: HintTable::new(&places) };
            let read = decode(&encoded(&hint, round), round).unwrap();
            table::tests::check(&read.table, &places);
        }
    }

    #[test]
    fn bytes_that_verify_and_contradict_themselves_are_refused() {
        let good = encoded(&example(), 7);
        let changed = |at: usize, byte: u8| {
            let mut bad = good.clone();
            bad[at] = byte;
            let checksum = crc32c(0, &bad[12..]);
            bad[8..12].copy_from_slice(&checksum.to_le_bytes());
            decode(&bad, 7)
        };
        // Too many commands or spans for its length; one command less than there is; too many buckets.
        for (at, byte) in [(51, 0xff), (55, 0xff), (48, 2), (56, 1), (56, 17), (56, 0xff)] {
            assert_eq!(changed(at, byte).map(drop), Err(HintFault::Commands), "{at}");
        }
        // Spans out of order; a position that no address has; a bucket that ends elsewhere.
        for (at, byte) in [(76, 1), (71, 0xff), (88, 2)] {
            assert_eq!(changed(at, byte).map(drop), Err(HintFault::Commands), "{at}");
        }
        // An offset after the last span leads to where no frame is.
        let odd = changed(good.len() - 4, 0xff).unwrap();
        assert!(
            odd.table
                .places(0x20_0001 << 40)
                .chain(odd.table.places(0x20_0000 << 40))
                .any(|place| { place.place.position == crate::segments::POSITION_MAX })
        );
    }

    #[test]
    fn only_hints_that_follow_each_other_count() {
        let (env, dir) = empty_store();
        let hint = |from: LogPlace, to: LogPlace| Hint { from, to, ..example() };
        let (one, two, three) = (
            hint(LogPlace::new(3, 0), LogPlace::new(3, 9)),
            hint(LogPlace::new(3, 9), LogPlace::new(4, 7)),
            hint(LogPlace::new(4, 7), LogPlace::new(5, 1)),
        );
        let mut file = HintFile::after(LogPlace::new(3, 0), 7, &Hints::default());
        for hint in [&one, &two, &three] {
            file.append(&env, dir, hint).unwrap();
        }
        let read = |index_id, from, log_end| {
            let hints = Hints::read(&env, dir, index_id, from, log_end).hints;
            hints.iter().map(|hint| hint.to).collect::<Vec<_>>()
        };
        assert_eq!(
            read(7, LogPlace::new(3, 0), LogPlace::new(5, 1)),
            [LogPlace::new(3, 9), LogPlace::new(4, 7), LogPlace::new(5, 1)]
        );
        assert_eq!(
            read(7, LogPlace::new(3, 0), LogPlace::new(5, 0)),
            [LogPlace::new(3, 9), LogPlace::new(4, 7)],
            "the log is shorter"
        );
        assert_eq!(read(8, LogPlace::new(3, 0), LogPlace::new(5, 1)), [], "of another index");
        assert_eq!(read(7, LogPlace::new(3, 9), LogPlace::new(5, 1)), [], "of another checkpoint");
        let mut file = file.restart(LogPlace::new(5, 1), 7);
        file.append(&env, dir, &hint(LogPlace::new(5, 1), LogPlace::new(6, 0))).unwrap();
        assert_eq!(
            read(7, LogPlace::new(5, 1), LogPlace::new(6, 0)),
            [LogPlace::new(6, 0)],
            "after it lie leftovers"
        );
        assert_eq!(read(7, LogPlace::new(3, 0), LogPlace::new(6, 0)), []);
        remove(&env, dir).unwrap();
        assert_eq!(read(7, LogPlace::new(5, 1), LogPlace::new(6, 0)), []);
    }

    #[test]
    fn hints_of_all_sizes_are_read_in_pieces() {
        let (env, dir) = empty_store();
        let mut file = HintFile::after(LogPlace::new(1, 0), 7, &Hints::default());
        // Of some pages, of exactly one, and longer than what is read at first.
        let counts = [1000, (PAGE_BYTES - HEADER_BYTES - 12 - 4 * 4) / 5, 300_000, 3, 250_000];
        for (n, count) in counts.into_iter().enumerate() {
            let places: Vec<HashedPlace> = (0..count as u64)
                .map(|m| {
                    HashedPlace::new(m.wrapping_mul(0x9E37_79B9_7F4A_7C15), LogPlace::new(1, 4096 + m as u32))
                })
                .collect();
            let (from, to) = (LogPlace::new(n as u32 + 1, 0), LogPlace::new(n as u32 + 2, 0));
            file.append(&env, dir, &Hint { from, to, frame_bytes: 0, table: HintTable::new(&places) })
                .unwrap();
        }
        let hints = Hints::read(&env, dir, 7, LogPlace::new(1, 0), LogPlace::new(9, 0)).hints;
        assert_eq!(hints.iter().map(|hint| hint.table.count()).collect::<Vec<_>>(), counts);
        for hint in hints {
            for m in 0..hint.table.count() as u64 {
                let hash = m.wrapping_mul(0x9E37_79B9_7F4A_7C15);
                assert!(hint.table.places(hash).any(|place| place.place.position == 4096 + m as u32));
            }
        }
    }

    #[test]
    fn what_was_not_hinted_is_put_back_unless_there_is_a_gap_after_it() {
        let pointer = |position| Pointer::new(1, position, 10, lsfs::codec::FrameLayout::Packed);
        let mut next_hint = NextHint::beginning_with(Vec::new(), 0);
        next_hint.push(1, pointer(1));
        let taken = next_hint.take();
        next_hint.push(2, pointer(2));
        next_hint.put_back(taken);
        assert_eq!(
            next_hint.places,
            [HashedPlace::new(1, LogPlace::new(1, 1)), HashedPlace::new(2, LogPlace::new(1, 2))]
        );
        let taken = next_hint.take();
        // Too many: they are forgotten.
        (0..=NEXT_HINT_COMMANDS_MAX as u32).for_each(|n| next_hint.push(n.into(), pointer(n)));
        assert!(!next_hint.is_on());
        next_hint.put_back(taken);
        assert!(!next_hint.is_on() && next_hint.places.is_empty());
    }
}
