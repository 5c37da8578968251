//! A record of the journal: what one write has changed in a segment. The layout is in docs/format.md, "Journals".

use std::path::{Component, Path};

use super::planted::JournalBug;
use crate::codec::{BLOCK_HEADER_BYTES, BLOCK_TAILER_BYTES, BlockHeader, FileHeader};

/// The type code of these records. Another layout would get another one.
pub(super) const PATCH: u64 = 1;

#[derive(Debug)]
pub(super) struct Patch<'a> {
    /// The stream's directory, within the one that has the journal.
    pub(super) name: &'a str,
    /// Consecutive blocks, at least one.
    pub(super) blocks: Vec<BlockPatch<'a>>,
}

#[derive(Debug)]
pub(super) struct BlockPatch<'a> {
    header: &'a [u8; BLOCK_HEADER_BYTES],
    /// The slices that the write has added. They end where the header says.
    added: &'a [u8],
    tailer: &'a [u8; BLOCK_TAILER_BYTES],
}

/// The last field of a block's header.
fn used_bytes(block: &[u8]) -> usize {
    u16::from_le_bytes([block[BLOCK_HEADER_BYTES - 2], block[BLOCK_HEADER_BYTES - 1]]).into()
}

/// The parts of the record of sealed blocks, without the bytes that an earlier write has carried, and without their unused ends.
/// The first part is encoded in `head`.
pub(super) fn encode<'a>(
    head: &'a mut Vec<u8>,
    name: &str,
    carried_bytes: usize,
    blocks: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Vec<&'a [u8]> {
    let mut start = carried_bytes.max(BLOCK_HEADER_BYTES);
    head.clear();
    put_name(head, name);
    head.extend((start as u16).to_le_bytes());
    let mut parts = Vec::with_capacity(1 + 3 * blocks.len());
    parts.push(&head[..]);
    for block in blocks {
        let added = &block[std::mem::replace(&mut start, BLOCK_HEADER_BYTES)..used_bytes(block)];
        parts.extend([&block[..BLOCK_HEADER_BYTES], added, &block[block.len() - BLOCK_TAILER_BYTES..]]);
    }
    parts
}

/// Whether a name leads downward only. No record may reach a file elsewhere.
pub(super) fn is_name(name: &str) -> bool {
    let is_plain = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    is_plain && (1..4096).contains(&name.len()) && !name.contains('\0')
}

pub(super) fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

pub(super) fn put_name(out: &mut Vec<u8>, name: &str) {
    out.extend((name.len() as u16).to_le_bytes());
    out.extend(name.as_bytes());
}

pub(super) fn take_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let name_bytes = usize::from(u16::from_le_bytes(*take(bytes)?));
    str::from_utf8(bytes.split_off(..name_bytes)?).ok().filter(|name| is_name(name))
}

impl<'a> Patch<'a> {
    pub(super) fn decode(mut bytes: &'a [u8]) -> Option<Patch<'a>> {
        let name = take_name(&mut bytes)?;
        let mut start = usize::from(u16::from_le_bytes(*take(&mut bytes)?));
        let mut blocks = Vec::new();
        while !bytes.is_empty() && start >= BLOCK_HEADER_BYTES {
            let header = take(&mut bytes)?;
            let added = bytes.split_off(..used_bytes(header).checked_sub(start)?)?;
            blocks.push(BlockPatch { header, added, tailer: take(&mut bytes)? });
            start = BLOCK_HEADER_BYTES;
        }
        (!blocks.is_empty()).then_some(Patch { name, blocks })
    }

    /// The segment id, the number and the epoch of the first block.
    pub(super) fn place(&self) -> Option<(u64, u32, u32)> {
        let fields = &mut &self.blocks.first()?.header[8..];
        Some((
            u64::from_le_bytes(*take(fields)?),
            u32::from_le_bytes(*take(fields)?),
            u32::from_le_bytes(*take(fields)?),
        ))
    }

    /// Brings these blocks of the segment up to this write, unless they are newer. `None` if it does not fit them.
    pub(super) fn apply(&self, images: &mut [u8], file: &FileHeader) -> Option<()> {
        let (segment_id, mut number, epoch) = self.place()?;
        for (patch, image) in self.blocks.iter().zip(images.chunks_exact_mut(file.block_bytes as usize)) {
            let header_of = |image: &[u8]| BlockHeader::decode(image, segment_id, number, file.checksum).ok();
            let found = header_of(image)
                .filter(|found| found.epoch == epoch && !JournalBug::ReplaysOverNewer.is_planted());
            let (found_used, used) =
                (found.map_or(0, |found| found.used_bytes.into()), used_bytes(patch.header));
            let (body, tailer) = image.split_last_chunk_mut()?;
            // Every later version of a block has the same bytes here.
            body.get_mut(used - patch.added.len()..used)?.copy_from_slice(patch.added);
            if found_used < used {
                body[..BLOCK_HEADER_BYTES].copy_from_slice(patch.header);
            }
            if found_used <= used {
                body[used..].fill(0);
                *tailer = *patch.tailer;
            }
            header_of(image).filter(|_| number > 0)?;
            number = number.checked_add(1)?;
        }
        Some(())
    }
}
