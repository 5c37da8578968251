//! Files of blocks: segments of streams, and the two files of final data.

use std::ops::Range;

use crate::codec::{
    BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, BLOCK_HEADER_LAYOUT, BLOCK_TAILER_BYTES, BLOCK_TAILER_LAYOUT,
    BlockFault, BlockHeader, BlockTailer, Checksum, FILE_HEADER_BYTES, FILE_HEADER_LAYOUT, FileHeader,
    FileKind, LOST_RANGE_LAYOUT, MANIFEST_ENTRY_LAYOUT, MANIFEST_LAYOUT, MARK_BYTES, MARK_LAYOUT,
    RECORD_HEADER_LAYOUT, RECORD_TAILER_BYTES, RECORD_TAILER_LAYOUT, RecordHeader, SLICE_HEADER_BYTES,
    SLICE_HEADER_LAYOUT, SLICE_OVERHEAD_BYTES, SLICE_TAILER_BYTES, SLICE_TAILER_LAYOUT, SliceView,
    is_block_size,
};
use crate::error::Error;
use lsfs_io::ANY_UNIT_BYTES;

use super::{Dump, Part, RUN_BYTES, See, Shown, Stop, laid_out, noted, raw, verdict};

impl Dump<'_> {
    pub(super) fn block_file(&self, only: Option<u32>, see: &mut See<'_>) -> Shown {
        let head = self.read(0, BLOCK_BYTES_MAX)?;
        let header = FileHeader::decode(&head);
        let claimed =
            head.get(20..24).map(|bytes| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]));
        let block_bytes = claimed.map_or(0, |bytes| bytes as usize);
        let is_ours = head.starts_with(b"LSFSfile") || find_blocks(&head).is_some();
        if !is_ours {
            let note = match &header {
                Err(fault) => fault.to_string(),
                Ok(_) => String::new(),
            };
            let mut part = raw("bytes", 0, &head);
            part.bytes = self.len;
            part.notes.push(note);
            return see(part);
        }
        let block_bytes = if is_block_size(block_bytes) {
            block_bytes
        } else {
            find_blocks(&head).unwrap_or(ANY_UNIT_BYTES)
        };
        let blocks = u32::try_from(self.len.div_ceil(block_bytes as u64)).unwrap_or(u32::MAX);
        if let Some(number) = only.filter(|number| *number >= blocks) {
            return Err(Stop::Failed(Error::InvalidOption {
                option: "block",
                value: number.to_string(),
                expected: format!("below {blocks}, the blocks of {}", self.path.display()),
            }));
        }
        if only.is_none_or(|number| number == 0) {
            let mut part = laid_out(&FILE_HEADER_LAYOUT, 0, &head[..head.len().min(FILE_HEADER_BYTES)]);
            if let Some(covered) = head.get(16..FILE_HEADER_BYTES) {
                let stored = u32::from_le_bytes([head[12], head[13], head[14], head[15]]);
                part.notes.push(verdict("checksum", stored.into(), Checksum::Crc32c.of(0, covered).into()));
            }
            part.notes.extend(header.as_ref().err().map(ToString::to_string));
            see(part)?;
        }
        if let Ok(header) = &header
            && header.kind == FileKind::SetSegment
        {
            return match only {
                Some(number) if number > 0 => Err(Stop::Failed(Error::InvalidOption {
                    option: "block",
                    value: number.to_string(),
                    expected: "0: after its file header, a segment of a set has frames, not blocks"
                        .to_string(),
                })),
                Some(_) => Ok(()),
                None => self.set_frames(header, see),
            };
        }
        let first = only.unwrap_or(1).max(1);
        let end = only.map_or(blocks, |number| number + 1);
        let walk = BlockWalk { header: header.ok(), block_bytes };
        let mut unwritten: Option<Range<u64>> = None;
        let per_run = (RUN_BYTES / block_bytes) as u32;
        let mut number = first;
        while number < end {
            // Reads begin at whole pages, even if blocks are smaller.
            let position = u64::from(number) * block_bytes as u64;
            let page = position / ANY_UNIT_BYTES as u64 * ANY_UNIT_BYTES as u64;
            let run = self.read(page, RUN_BYTES)?;
            let run = run.get((position - page) as usize..).unwrap_or(&[]);
            if run.is_empty() {
                break;
            }
            for image in run.chunks(block_bytes).take(per_run.min(end - number) as usize) {
                let position = u64::from(number) * block_bytes as u64;
                number += 1;
                if image.iter().all(|&byte| byte == 0) {
                    let start = unwritten.map_or(position, |range| range.start);
                    unwritten = Some(start..position + image.len() as u64);
                    continue;
                }
                if let Some(range) = unwritten.take() {
                    see(never_written(&range))?;
                }
                walk.block(image, number - 1, position, see)?;
            }
        }
        unwritten.map_or(Ok(()), |range| see(never_written(&range)))
    }
}

/// The block size with which the bytes after a damaged file header begin with a block.
fn find_blocks(head: &[u8]) -> Option<usize> {
    let sizes = (9..=14).map(|shift| 1usize << shift);
    sizes.into_iter().find(|&size| head.get(size..size + 4) == Some(b"LBLK"))
}

struct BlockWalk {
    header: Option<FileHeader>,
    block_bytes: usize,
}

impl BlockWalk {
    fn block(&self, image: &[u8], number: u32, position: u64, see: &mut See<'_>) -> Shown {
        if image.len() < self.block_bytes {
            return see(raw(&format!("a part of block {number}"), position, image));
        }
        let mut part = laid_out(&BLOCK_HEADER_LAYOUT, position, &image[..BLOCK_HEADER_BYTES]);
        part.name = format!("block {number}: header");
        let checksum = self.header.map_or(Checksum::Crc32c, |header| header.checksum);
        let id_in_block = u64::from_le_bytes(image[8..16].try_into().expect("eight bytes"));
        let segment_id = self.header.map_or(id_in_block, |header| header.segment_id);
        let stored = u32::from_le_bytes(image[4..8].try_into().expect("four bytes"));
        part.notes.push(match checksum {
            Checksum::None => "checksum: none in this file".to_string(),
            Checksum::Crc32c => {
                verdict("checksum", stored.into(), checksum.of(0, &image[8..BLOCK_HEADER_BYTES]).into())
            }
        });
        let decoded = match BlockHeader::decode(image, segment_id, number, checksum) {
            // A leftover from before the file was recycled. Its slices belong to the file of that time.
            Err(fault @ BlockFault::Segment { .. }) => {
                part.notes.push(format!("{fault}: left over from before the file was recycled"));
                BlockHeader::decode(image, id_in_block, number, checksum).ok()
            }
            Err(fault) => {
                part.notes.push(fault.to_string());
                None
            }
            Ok(header) => Some(header),
        };
        see(part)?;
        let Some(header) = decoded else {
            return see(raw(
                "bytes that no header describes",
                position + BLOCK_HEADER_BYTES as u64,
                &image[BLOCK_HEADER_BYTES..],
            ));
        };
        self.slices(image, &header, checksum, position, see)?;
        let tailer = image.len() - BLOCK_TAILER_BYTES;
        let used = usize::from(header.used_bytes);
        if used < tailer {
            let free = &image[used..tailer];
            let note =
                if free.iter().all(|&byte| byte == 0) { "zeros" } else { "leftovers of an earlier write" };
            see(noted("free", position + used as u64, free.len() as u64, note))?;
        }
        let mut part = laid_out(&BLOCK_TAILER_LAYOUT, position + tailer as u64, &image[tailer..]);
        match BlockTailer::decode(image) {
            Some(tailer) if tailer.used_bytes == header.used_bytes => {}
            Some(_) => part.notes.push("does not match the header: ignored".to_string()),
            None => part.notes.push("no tailer: the block is walked forward".to_string()),
        }
        see(part)
    }

    fn slices(
        &self,
        image: &[u8],
        header: &BlockHeader,
        checksum: Checksum,
        position: u64,
        see: &mut See<'_>,
    ) -> Shown {
        let used = usize::from(header.used_bytes);
        let mut start = BLOCK_HEADER_BYTES;
        while start < used {
            match SliceView::decode(image, header, start, checksum) {
                Ok(slice) => {
                    self.slice(image, &slice, header, checksum, position, see)?;
                    start = slice.end();
                }
                Err(fault) => {
                    let bytes = &image[start..used];
                    let mut part = laid_out(&SLICE_HEADER_LAYOUT, position + start as u64, bytes);
                    part.notes.push(format!("damaged: {fault}"));
                    see(part)?;
                    let rest = SLICE_HEADER_BYTES.min(bytes.len());
                    let at = position + (start + rest) as u64;
                    return see(raw("bytes after the damage", at, &bytes[rest..]));
                }
            }
        }
        Ok(())
    }

    fn slice(
        &self,
        image: &[u8],
        slice: &SliceView<'_>,
        header: &BlockHeader,
        checksum: Checksum,
        position: u64,
        see: &mut See<'_>,
    ) -> Shown {
        let start = usize::from(slice.start);
        let at = position + start as u64;
        let mut part = laid_out(&SLICE_HEADER_LAYOUT, at, &image[start..start + SLICE_HEADER_BYTES]);
        let rest = if slice.is_last { ", the record ends here" } else { ", the record continues" };
        part.notes.push(format!("record {}{rest}", slice.index));
        see(part)?;
        let mut body = slice.body;
        let mut body_at = at + SLICE_HEADER_BYTES as u64;
        let limit = self.header.map_or(u32::MAX, |header| header.record_limit_bytes);
        let mut note = "payload".to_string();
        if slice.number == 0 {
            match RecordHeader::decode(body, limit) {
                Ok((record, bytes)) => {
                    see(laid_out(&RECORD_HEADER_LAYOUT, body_at, &body[..bytes]))?;
                    (body, body_at) = (&body[bytes..], body_at + bytes as u64);
                    note = format!("payload of record {}, type {}", slice.index, record.type_code);
                }
                Err(fault) => note = format!("no record header: {fault}"),
            }
        }
        let tailer_bytes =
            if slice.is_last && slice.number > 0 { RECORD_TAILER_BYTES.min(body.len()) } else { 0 };
        let (payload, tailer) = body.split_at(body.len() - tailer_bytes);
        self.payload(&note, body_at, payload, see)?;
        if !tailer.is_empty() {
            see(laid_out(&RECORD_TAILER_LAYOUT, body_at + payload.len() as u64, tailer))?;
        }
        let tailer_start = start + SLICE_OVERHEAD_BYTES + slice.body.len() - SLICE_TAILER_BYTES;
        let mut part = laid_out(
            &SLICE_TAILER_LAYOUT,
            position + tailer_start as u64,
            &image[tailer_start..tailer_start + SLICE_TAILER_BYTES],
        );
        if checksum == Checksum::Crc32c {
            let stored = &image[tailer_start + 9..tailer_start + SLICE_TAILER_BYTES];
            let stored = u32::from_le_bytes(stored.try_into().expect("four bytes"));
            let computed = checksum.of(header.seed(), &image[start..tailer_start + 9]);
            part.notes.push(verdict("checksum", stored.into(), computed.into()));
        }
        see(part)
    }

    /// A payload. A manifest or a mark is shown field by field.
    fn payload(&self, note: &str, at: u64, payload: &[u8], see: &mut See<'_>) -> Shown {
        let count = |offset: usize| {
            let bytes = payload.get(offset..offset + 4);
            bytes.map_or(0, |bytes| u32::from_le_bytes(bytes.try_into().expect("four bytes")) as usize)
        };
        let is_final_data =
            self.header.is_some_and(|header| header.kind == crate::codec::FileKind::FinalData);
        if is_final_data && payload.starts_with(b"LMAN") && payload.len() >= 48 {
            see(laid_out(&MANIFEST_LAYOUT, at, &payload[..48]))?;
            let entries = payload[48..].chunks(32).take(count(44));
            let mut end = 48;
            for entry in entries {
                see(laid_out(&MANIFEST_ENTRY_LAYOUT, at + end as u64, entry))?;
                end += entry.len();
            }
            for range in payload[end..].chunks(16) {
                see(laid_out(&LOST_RANGE_LAYOUT, at + end as u64, range))?;
                end += range.len();
            }
            return Ok(());
        }
        if is_final_data && payload.starts_with(b"LMRK") && payload.len() == MARK_BYTES {
            return see(laid_out(&MARK_LAYOUT, at, payload));
        }
        see(raw(note, at, payload))
    }
}

fn never_written(range: &Range<u64>) -> Part {
    noted("free", range.start, range.end - range.start, "zeros: nothing was written here")
}
