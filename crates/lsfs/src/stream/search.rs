//! Finding a record by its index, and saying why it is not there.

use crate::block::{BlockReader, FoundRecord, Records, Step};
use crate::codec::{SliceView, lost_range_of};
use crate::error::{Error, Result};
use crate::stream::segment::Extent;
use crate::stream::source::Source;
use lsfs_io::AlignedBuf;

/// Bytes that a cursor fetches first. Most look-ups read only one record, so this is small.
pub(super) const FIRST_RUN_BYTES: usize = 16 << 10;

/// Whether a concurrent change of the stream can cause this error.
pub(super) fn is_of_changes(error: &Error) -> bool {
    error.is_corruption() || matches!(error, Error::Gone { .. })
}

/// The error of reading record `index`. If a repair has recorded it as lost, the error names the whole lost range.
pub(super) fn name_lost(source: &dyn Source, index: u64, error: Error) -> Error {
    let (path, position, reason) = match &error {
        Error::Corrupt(damage) => (damage.path.clone(), damage.position, damage.reason.clone()),
        Error::Gone { path } => (path.clone(), 0, "the file is missing or is another segment".to_string()),
        _ => return error,
    };
    match lost_range_of(&source.lost_ranges(), index) {
        Some(range) => {
            Error::corrupt(&path, position, Some(range.clone()), format!("lost, as a repair found: {reason}"))
        }
        None => name_missing(source, index, error),
    }
}

/// A missing segment is damage only if the manifest still names it: a dropped segment loses its entry before its file.
fn name_missing(source: &dyn Source, index: u64, error: Error) -> Error {
    let Error::Gone { path } = &error else { return error };
    let named = source.reload().and_then(|()| source.bounds()).and_then(|bounds| {
        Ok((bounds.first_index..bounds.next_index).contains(&index).then_some(source.extent_of(index)?))
    });
    match named {
        Ok(Some(extent))
            if extent.segment.path() == path && matches!(extent.segment.open(), Err(Error::Gone { .. })) =>
        {
            let records = Some(extent.segment.base_index..extent.next_index);
            Error::corrupt(path, 0, records, "the file is missing or is another segment")
        }
        Ok(_) => error,
        Err(other) => other,
    }
}

/// Finds the block in which record `index` begins, or one shortly before it.
///
/// The block headers serve as the index: each names the first record of its block. Interpolation finds the block in one
/// or two reads if records are of similar size. Bisection limits the number of reads if they are not.
pub(super) fn find_block(source: &dyn Source, extent: &Extent, index: u64) -> Result<u32> {
    let segment = &extent.segment;
    if let Some(block) = source.block_in_memory(segment, index) {
        return Ok(block);
    }
    if index == segment.base_index {
        return Ok(1);
    }
    let reader = segment.open()?.reader;
    let mut image = AlignedBuf::zeroed(segment.block_bytes);
    let (mut low, mut low_index) = (1, segment.base_index);
    let (mut high, mut high_index) = (extent.last_block() + 1, extent.next_index);
    let mut halve = false;
    // The index is only a hint for the first block to read. That block decides.
    let mut hint = segment.index_hint(index).filter(|block| (low + 1..high).contains(block));
    while high - low > 1 {
        let middle = if let Some(hint) = hint.take() {
            hint
        } else if halve {
            low + (high - low) / 2
        } else {
            let span = u128::from(high_index.saturating_sub(low_index).max(1));
            let steps = u128::from(index.saturating_sub(low_index)) * u128::from(high - low) / span;
            low + (steps as u32).clamp(1, high - low - 1)
        };
        halve = !halve;
        // If the block is damaged, the ones after it are tried, so that readable records stay readable.
        let mut probed = middle;
        let mut record = RecordIs::Unknown;
        while matches!(record, RecordIs::Unknown) && probed < high {
            record = compare_block(source, extent, &reader, probed, index, &mut image)?;
            probed += 1;
        }
        match record {
            RecordIs::HereOrLater { last_index } if last_index >= index => return Ok(probed - 1),
            RecordIs::HereOrLater { last_index } => (low, low_index) = (probed - 1, last_index),
            RecordIs::Earlier { first_index } => (high, high_index) = (middle, first_index),
            RecordIs::Unknown => high = middle,
        }
    }
    Ok(low)
}

/// Where a record begins, as seen from one block.
enum RecordIs {
    /// In this block or in a later one. The last record that this block touches is `last_index`.
    HereOrLater { last_index: u64 },
    /// In an earlier block.
    Earlier { first_index: u64 },
    /// The block does not verify.
    Unknown,
}

/// Reads a block, and compares its records with `index`.
fn compare_block(
    source: &dyn Source,
    extent: &Extent,
    reader: &BlockReader,
    block: u32,
    index: u64,
    image: &mut AlignedBuf,
) -> Result<RecordIs> {
    if source.fetch(extent, None, block, image)? == 0 {
        return Ok(RecordIs::Unknown);
    }
    let Ok(header) = reader.header(image, block) else { return Ok(RecordIs::Unknown) };
    let Some(Ok(first)) = reader.slices(image, header).next() else { return Ok(RecordIs::Unknown) };
    if header.first_index > index || (header.first_index == index && first.number > 0) {
        return Ok(RecordIs::Earlier { first_index: header.first_index });
    }
    let Ok(last_start) = reader.last_slice_start(image, &header) else { return Ok(RecordIs::Unknown) };
    match SliceView::decode(image, &header, usize::from(last_start), reader.checksum) {
        Ok(last) => Ok(RecordIs::HereOrLater { last_index: last.index }),
        Err(_) => Ok(RecordIs::Unknown),
    }
}

/// The segment of a record, and the position after the record.
pub(crate) fn end_of_record(source: &dyn Source, index: u64) -> Result<(Extent, u64)> {
    let located = locate(source, index)?;
    let end = located.extent.segment.position_of(located.found.end.0) + u64::from(located.found.end.1);
    Ok((located.extent, end))
}

/// A record's place.
pub(crate) struct Located {
    pub(crate) extent: Extent,
    pub(crate) found: FoundRecord,
}

/// Finds a record that is within bounds.
pub(crate) fn locate(source: &dyn Source, index: u64) -> Result<Located> {
    let located = locate_from(source, index).map_err(|error| name_lost(source, index, error))?;
    match located {
        (extent, Some(found)) if found.index == index => Ok(Located { extent, found }),
        (extent, other) => {
            Err(Error::LeftOut { index, next: other.map_or(extent.next_index, |found| found.index) })
        }
    }
}

/// Finds the first record at or after `index` in its segment. A sparse segment may have none.
pub(super) fn locate_from(source: &dyn Source, index: u64) -> Result<(Extent, Option<FoundRecord>)> {
    let extent = source.extent_of(index)?;
    let mut block = find_block(source, &extent, index)?;
    let reader = extent.segment.open()?.reader;
    let mut records = Records::new(reader, block, 0, None, false);
    let mut run = AlignedBuf::zeroed(FIRST_RUN_BYTES.max(extent.segment.block_bytes * 2));
    let mut fetched_at = None;
    loop {
        if fetched_at == Some(block) || block > extent.last_block() {
            if records.unfinished().is_none() && extent.may_end_with_gap()? {
                return Ok((extent, None));
            }
            let position = extent.segment.position_of(block);
            let records = Some(index..index + 1);
            return Err(Error::corrupt(extent.segment.path(), position, records, "the record is missing"));
        }
        fetched_at = Some(block);
        let count = source.fetch(&extent, None, block, &mut run)?;
        loop {
            match records.next(&run[..count], block, extent.last_block()) {
                Ok(Step::Record(found))
                    if found.index == index || (found.index > index && reader.is_sparse) =>
                {
                    return Ok((extent, Some(found)));
                }
                Ok(Step::Record(found)) if found.index > index => {
                    let position = extent.segment.position_of(found.start.0) + u64::from(found.start.1);
                    let reason = format!("found record {}, expected {index}", found.index);
                    let records = Some(index..found.index);
                    return Err(Error::corrupt(extent.segment.path(), position, records, reason));
                }
                Ok(Step::Record(_)) => {}
                Ok(Step::EndOfRun) => break,
                Err(fault) if records.pass(&fault, &run[..count], block, index) => {}
                Err(fault) => return Err(extent.segment.corruption(&fault, Some(index..index + 1))),
            }
        }
        block = records.block();
    }
}
