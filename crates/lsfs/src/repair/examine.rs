//! Examining segment files: whether each can be read, and which of its records verify.

use std::io;
use std::iter::once;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::block::BlockReader;
use crate::codec::{
    BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, BLOCK_HEADER_BYTES, BlockFault, BlockHeader, Checksum, Compression,
    FileHeader, FileKind, FrameLayout, Manifest, SegmentEntry, StreamId, UNREADABLE_REASON,
};
use crate::directory;
use crate::env::Env;
use crate::error::{Corruption, Error, Result};
use crate::stream::options::StreamOptions;
use crate::stream::recovery::Watermark;
use crate::stream::segment::read_file_header;
use crate::unreadable;
use crate::verify::survey::{SegmentBlocks, Stretch, Surveyed, survey};
use lsfs_io::{ANY_UNIT_BYTES, AlignedBuf, File, OpenMode};

/// A segment file that can be read, possibly with a header that was inferred from its blocks.
#[derive(Clone, Debug)]
pub(super) struct Readable {
    pub(super) path: PathBuf,
    file: Arc<dyn File>,
    pub(super) header: FileHeader,
    /// Why the header in the file does not verify, if this one was inferred from the blocks after it.
    pub(super) header_fault: Option<String>,
}

/// The result of examining the file of a segment.
#[derive(Debug)]
pub(super) enum Examined {
    Readable(Readable),
    /// The records cannot be read: there is no file, or it is not this segment.
    Unreadable(Corruption),
    /// A segment of the same stream with another id: a later manifest must have named it.
    Newer,
}

/// The segment that a file is expected to be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected<'a> {
    pub(super) base_index: u64,
    pub(super) stream_id: Option<StreamId>,
    /// The manifest's entry for it, and the manifest's epoch.
    pub(super) named: Option<(&'a SegmentEntry, u32)>,
}

/// Examines the file of the segment that begins at the expected base index.
pub(super) fn examine(env: &Env, dir: &Path, expected: Expected<'_>) -> Result<Examined> {
    let rewritten =
        expected.named.map(|(entry, _)| directory::rewritten_path(dir, entry.base_index, entry.segment_id));
    let mut path = rewritten
        .filter(|path| env.disk.exists(path))
        .unwrap_or_else(|| directory::segment_path(dir, expected.base_index));
    if expected.named.is_none() && !env.disk.exists(&path) {
        // A rewritten segment has its id in its name. Without a manifest, any id may be the right one.
        let entries = directory::list(env, dir)?;
        let is_it =
            |name: &str| directory::rewritten_of(name).is_some_and(|(base, _)| base == expected.base_index);
        if let Some(entry) = entries.iter().find(|entry| is_it(&entry.name)) {
            path = dir.join(&entry.name);
        }
    }
    let records = expected.named.map(|(entry, _)| entry.base_index..entry.next_index);
    let unreadable = |reason: String| {
        Ok(Examined::Unreadable(Corruption {
            path: path.clone(),
            position: 0,
            records: records.clone(),
            reason,
        }))
    };
    let file = match env.disk.open(&path, OpenMode::Read, ANY_UNIT_BYTES) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return unreadable("the segment's file is missing".to_string());
        }
        Err(error) => return Err(Error::io("open", &path, error)),
    };
    let readable = |header: FileHeader, header_fault| {
        let file = env.disk.open(&path, OpenMode::Read, header.block_bytes as usize);
        let file = file.map_err(|error| Error::io("open", &path, error))?;
        Ok(Examined::Readable(Readable { path: path.clone(), file, header, header_fault }))
    };
    match read_file_header(&*file, ANY_UNIT_BYTES) {
        Ok(header) => {
            let is_stream = expected.stream_id.is_none_or(|id| id == header.stream_id);
            match expected.named {
                Some((entry, epoch)) if entry.segment_id != header.segment_id || !is_stream => {
                    if is_stream && header.epoch > epoch {
                        return Ok(Examined::Newer);
                    }
                    let (found, named) = (header.segment_id, entry.segment_id);
                    unreadable(format!(
                        "the manifest names segment {named:#018x} here, the file is {found:#018x}"
                    ))
                }
                _ if header.base_index != expected.base_index => {
                    unreadable(format!("the file is the segment that begins at {}", header.base_index))
                }
                _ if !is_stream => unreadable(format!("the file is of the stream {}", header.stream_id)),
                _ => readable(header, None),
            }
        }
        Err(Error::Corrupt(damage)) => match infer_header(&*file, expected)? {
            Some(header) => readable(header, Some(damage.reason)),
            None => unreadable(damage.reason),
        },
        Err(error) => Err(error),
    }
}

/// Number of blocks after a damaged header that are searched for one that verifies.
const INFER_BLOCKS: usize = 16;

/// The checksum kind of a file whose first blocks do not verify. Without checksums, their fields are zero but for damage.
fn infer_checksum(head: &[u8], block_bytes: usize, segment_id: u64) -> Checksum {
    let (checksum, record_limit_bytes) = (Checksum::None, StreamOptions::RECORD_LIMIT_BYTES_MAX);
    let reader = BlockReader { segment_id, checksum, block_bytes, record_limit_bytes, is_sparse: false };
    let mut fields = Vec::new();
    for (image, number) in head.chunks_exact(block_bytes).zip(0..).skip(1) {
        let Ok(header) = reader.header(image, number) else { continue };
        fields.extend_from_slice(&image[4..8]);
        for slice in reader.slices(image, header).map_while(|slice| slice.ok()) {
            fields.extend_from_slice(&image[slice.end() - 4..slice.end()]);
        }
    }
    let nonzero = fields.iter().filter(|byte| **byte != 0).count();
    if 4 * nonzero < fields.len() { Checksum::None } else { Checksum::Crc32c }
}

/// The header that a segment must have had, inferred from the first of its blocks that verifies. If none does, a damaged
/// one still gives the block size. No block has the stream id, so an unknown one is taken from the damaged header.
fn infer_header(file: &dyn File, expected: Expected<'_>) -> Result<Option<FileHeader>> {
    let mut head = AlignedBuf::zeroed((INFER_BLOCKS + 1) * BLOCK_BYTES_MAX);
    let count = unreadable::read_filling(file, &mut head, 0)
        .map_err(|error| Error::io("read", file.path(), error))?;
    let stream_id = expected.stream_id.unwrap_or(StreamId(head[24..40].try_into().expect("16 bytes")));
    let head = &head[..count];
    for verified_by in [Checksum::Crc32c, Checksum::None] {
        for shift in BLOCK_BYTES_MIN.ilog2()..=BLOCK_BYTES_MAX.ilog2() {
            let block_bytes = 1usize << shift;
            for (number, image) in head.chunks_exact(block_bytes).enumerate().take(INFER_BLOCKS + 1).skip(1) {
                let id_in_block = u64::from_le_bytes(image[8..16].try_into().expect("eight bytes"));
                let segment_id = match expected.named {
                    Some((entry, _)) => entry.segment_id,
                    // Without a checksum, any bytes would verify.
                    None if verified_by == Checksum::None => continue,
                    None => id_in_block,
                };
                let Ok(block) = BlockHeader::decode(image, segment_id, number as u32, verified_by) else {
                    continue;
                };
                debug_assert!(usize::from(block.used_bytes) >= BLOCK_HEADER_BYTES);
                let checksum = match verified_by {
                    Checksum::None => infer_checksum(head, block_bytes, segment_id),
                    verified => verified,
                };
                return Ok(Some(FileHeader {
                    kind: FileKind::Segment,
                    checksum,
                    compression: Compression::None,
                    block_bytes: block_bytes as u32,
                    stream_id,
                    segment_id,
                    base_index: expected.base_index,
                    // The block may be damaged, and no file is newer than the manifest that names it.
                    epoch: expected.named.map_or(block.epoch, |(_, epoch)| block.epoch.min(epoch)),
                    in_flight_bytes: StreamOptions::default().in_flight_bytes as u32,
                    record_limit_bytes: StreamOptions::RECORD_LIMIT_BYTES_MAX,
                    other_file_bytes: 0,
                    is_sparse: is_rewritten(file.path()),
                    frame_layout: FrameLayout::Aligned,
                }));
            }
        }
    }
    Ok(None)
}

/// How many later epochs are tried for a block with a damaged header. Each open and each truncation takes one.
const EPOCHS_AHEAD: u32 = 1024;

/// What the block headers of a segment say about its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeaderScan {
    /// The highest watermark of the last epoch.
    durable: Watermark,
    last_block: u32,
    /// The epoch of the last block, and that of the first.
    pub(super) epoch: u32,
    pub(super) first_epoch: Option<u32>,
}

impl HeaderScan {
    fn add_block(&mut self, number: u32, epoch: u32, durable: Watermark) {
        assert!(epoch >= self.epoch, "a leftover block");
        // A truncation begins an epoch, and earlier watermarks may count the records that it removed.
        self.durable = if epoch > self.epoch { durable } else { self.durable.and(durable) };
        (self.last_block, self.epoch) = (number, epoch);
        self.first_epoch.get_or_insert(epoch);
    }
}

/// Whether the name is that of a rewritten segment.
fn is_rewritten(path: &Path) -> bool {
    path.file_name()
        .and_then(|name| name.to_str())
        .is_some_and(|name| directory::rewritten_of(name).is_some())
}

impl Readable {
    /// Name of the file in its directory.
    pub(super) fn name(&self) -> String {
        self.path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
    }

    pub(super) fn block_bytes(&self) -> u64 {
        self.header.block_bytes.into()
    }

    pub(super) fn blocks(&self) -> SegmentBlocks<'_> {
        SegmentBlocks { path: &self.path, file: &*self.file, reader: BlockReader::of(&self.header) }
    }

    /// Surveys records that are known to have been durable: those before `next_index`, in bytes before `end_position`,
    /// in blocks with an epoch up to `epoch_max`.
    pub(super) fn known(&self, next_index: u64, end_position: u64, epoch_max: u32) -> Result<Surveyed> {
        let last_block = end_position.div_ceil(self.block_bytes()).saturating_sub(1) as u32;
        let stretch = Stretch::durable(self.header.base_index, next_index, last_block, epoch_max);
        survey(self.blocks(), &stretch, |_| {})
    }

    /// The damage of a sealed segment whose file is too short although all its records were found. Its last record
    /// cannot be the one that was written.
    pub(super) fn cut_end(&self, entry: &SegmentEntry, surveyed: &Surveyed) -> Result<Option<Corruption>> {
        let len = self.file.len().map_err(|error| Error::io("read the length of", &self.path, error))?;
        let is_whole = len >= entry.end_position.next_multiple_of(self.block_bytes());
        let is_named = surveyed.end.is_none_or(|(_, next_index)| next_index < entry.next_index);
        if is_whole || is_named || entry.next_index == entry.base_index {
            return Ok(None);
        }
        Ok(Some(Corruption {
            path: self.path.clone(),
            position: len,
            records: Some(entry.next_index - 1..entry.next_index),
            reason: format!("the file has {len} bytes, {} were durable", entry.end_position),
        }))
    }

    /// The damage of an active segment whose file has become shorter although nothing below a watermark is missing.
    pub(super) fn cut_active(&self, manifest: &Manifest, good_end: (u64, u64)) -> Result<Option<Corruption>> {
        let len = self.file.len().map_err(|error| Error::io("read the length of", &self.path, error))?;
        if manifest.closed || len >= manifest.active_bytes {
            return Ok(None);
        }
        let (had, next) = (manifest.active_bytes, good_end.1);
        let reason = format!(
            "the file has {len} bytes, it had {had}; records from {next} on may have been in the rest"
        );
        Ok(Some(Corruption { path: self.path.clone(), position: len, records: None, reason }))
    }

    /// The damage of a segment whose written blocks end in or before an unreadable one. `next` is the record that would follow.
    pub(super) fn unreadable_end(&self, scan: &HeaderScan, next: u64) -> Result<Option<Corruption>> {
        let mut image = AlignedBuf::zeroed(self.header.block_bytes as usize);
        for block in scan.last_block.max(1)..=scan.last_block.saturating_add(1) {
            if self.blocks().read(block, &mut image)? > 0 && unreadable::is_filled(&image) {
                let reason = format!("{UNREADABLE_REASON}; records from {next} on may have been in it");
                let position = self.blocks().position_of(block);
                return Ok(Some(Corruption { path: self.path.clone(), position, records: None, reason }));
            }
        }
        Ok(None)
    }

    /// Surveys the blocks after the end that a manifest knows; without a manifest, all blocks after the file header.
    pub(super) fn after_known_end(
        &self,
        known: Option<(&SegmentEntry, u32)>,
    ) -> Result<(Surveyed, HeaderScan)> {
        let start = (self.header.base_index, self.block_bytes());
        let (next_index, end) = known.map_or(start, |(entry, _)| (entry.next_index, entry.end_position));
        let epoch = known.map_or(0, |(_, epoch)| epoch);
        let known_block = (end.saturating_sub(1) / self.block_bytes()) as u32;
        let mut first = (known_block + 1, 0);
        let mut known_end = Watermark { position: end, index: next_index };
        if known_block > 0 && !end.is_multiple_of(self.block_bytes()) {
            let mut image = AlignedBuf::zeroed(self.header.block_bytes as usize);
            self.blocks().read(known_block, &mut image)?;
            let (reader, offset) = (self.blocks().reader, (end % self.block_bytes()) as usize);
            let hidden = |image: &[u8]| reader.damaged_header(image, known_block, epoch, 0);
            // The block with the known end may have got more records in the same epoch.
            if reader.header(&image, known_block).is_ok_and(|header| header.epoch >= epoch) {
                first = (known_block, offset);
            } else if let Some((_, used, all)) = hidden(&image)
                && let Some((_, _, before)) = hidden(&image[..offset])
                && used > offset
            {
                known_end.position += (used - offset) as u64;
                known_end.index = next_index.saturating_add(all.saturating_sub(before));
            }
        }
        let scan = self.scan_headers(first.0, epoch, known_end)?;
        let stretch = Stretch {
            start: first,
            first_index: next_index,
            epochs: epoch..=u32::MAX,
            last_block: scan.last_block,
            until: u64::MAX,
            durable: scan.durable,
            ends_where_chain_breaks: known.is_none(),
        };
        Ok((survey(self.blocks(), &stretch, |_| {})?, scan))
    }

    /// The highest epoch of any block, if it has one.
    pub(super) fn last_epoch(&self) -> Result<Option<u32>> {
        let start = Watermark { position: self.block_bytes(), index: self.header.base_index };
        let scan = self.scan_headers(1, 0, start)?;
        Ok((scan.last_block > 0).then_some(scan.epoch))
    }

    /// Blocks with a lower epoch than one before them are leftovers, and are ignored. `epoch` is the manifest's, or 0.
    fn scan_headers(&self, first: u32, epoch: u32, known: Watermark) -> Result<HeaderScan> {
        let mut scan =
            HeaderScan { durable: known, last_block: first.saturating_sub(1), epoch, first_epoch: None };
        let reader = self.blocks().reader;
        // The index after the last block with a header that counts.
        let mut next_index = known.index;
        let mut follows_unreadable = false;
        self.blocks().each(first, |number, image| match reader.header(image, number) {
            Ok(header) if header.epoch >= scan.epoch => {
                scan.add_block(number, header.epoch, known.and(Watermark::of(&header)));
                if std::mem::take(&mut follows_unreadable) {
                    // The blocks before this one are damaged and not torn, so the records from here on are kept.
                    let continues = reader
                        .slices(image, header)
                        .next()
                        .is_some_and(|slice| slice.is_ok_and(|slice| slice.number > 0));
                    let (position, index) = (
                        u64::from(number) * self.block_bytes(),
                        header.first_index.saturating_add(continues.into()),
                    );
                    scan.durable = scan.durable.and(Watermark { position, index });
                }
                let last = reader.last_sound_slice(image, header);
                next_index = last.map_or(next_index, |last| last.index + u64::from(last.is_last));
            }
            Ok(_) => {}
            Err(_) if unreadable::is_filled(image) => follows_unreadable = true,
            Err(fault) => {
                // Slices verify only with the right epoch. Without a manifest, a new one may begin in any block.
                let has_slices =
                    image[BLOCK_HEADER_BYTES] != 0 && !matches!(fault, BlockFault::Segment { .. });
                let ahead = if epoch == 0 && has_slices { EPOCHS_AHEAD } else { 0 };
                let stored = u32::from_le_bytes(image[20..24].try_into().expect("four bytes"));
                let previous = scan.epoch.max(self.header.epoch);
                let hidden = |epoch| Some((epoch, reader.damaged_header(image, number, epoch, next_index)?));
                let mut epochs =
                    once(stored.max(scan.epoch)).chain(previous..=previous.saturating_add(ahead));
                if let Some((epoch, (_, end, index))) = epochs.find_map(hidden) {
                    let position = u64::from(number) * self.block_bytes() + end as u64;
                    scan.add_block(number, epoch, known.and(Watermark { position, index }));
                    next_index = index;
                }
            }
        })?;
        Ok(scan)
    }

    /// The bytes of all blocks in use.
    pub(super) fn written(&self, scan: &HeaderScan) -> Range<u64> {
        0..(u64::from(scan.last_block) + 1) * self.block_bytes()
    }
}
