//! Finds the next record that a consumer gets. Markers, aborted records and compaction gaps take offsets too.

use bytes::Bytes;
use proglog_wire::batch::{BatchHeader, Batches, each_verified};

use super::{DECOMPRESSED_BYTES_MAX, FetchError, Partition, look_into};

/// The first read takes one batch, which is nearly always enough. Later ones take this much.
const READ_BYTES: usize = 256 << 10;

impl Partition {
    /// Advances `offset` to the next committed record, and returns the header of its batch. `None` if there is none before the last
    /// stable offset. If the search fails or is cancelled, it can be resumed from `offset`.
    pub(super) async fn seek_record(&self, offset: &mut i64) -> Result<Option<BatchHeader>, FetchError> {
        let mut read_bytes = 1;
        loop {
            let batches = self.peek(*offset, read_bytes, read_bytes).await?;
            if batches.is_empty() {
                return Ok(None);
            }
            let split: Vec<_> =
                each_verified(&batches).map(|(header, batch)| (header, batches.slice_ref(batch))).collect();
            for (header, batch) in split {
                let from = header.base_offset.max(*offset);
                let found = match header.record_count {
                    0 => None,
                    count if count > header.last_offset_delta => Some(from),
                    _ => look_into(move || first_kept(&batch, from)).await,
                };
                *offset = found.unwrap_or(header.next_offset());
                if found.is_some() {
                    return Ok(Some(header));
                }
            }
            read_bytes = READ_BYTES;
        }
    }
}

/// The first offset from `from` on that compaction has left in a batch.
fn first_kept(batch: &Bytes, from: i64) -> Option<i64> {
    let (batch, mut buffer) = (Batches::new(batch, usize::MAX).next()?.ok()?, Vec::new());
    let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer) else { return Some(from) };
    records
        .map_while(Result::ok)
        .map(|record| batch.header().offset_of(&record))
        .find(|offset| *offset >= from)
}
