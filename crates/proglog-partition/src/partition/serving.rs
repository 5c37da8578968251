//! What a leader sends to a consumer.

use bytes::{Bytes, BytesMut};
use proglog_wire::batch::BatchHeader;

use super::{FetchError, Partition};

impl Partition {
    /// Whole batches from an offset on, of at most `limit_bytes`. With `at_least_one`, the first may be larger. It is for who takes
    /// this node for the leader: only that one knows what is out of range.
    ///
    /// Batches that compaction has emptied are left out. Only the last of the partition is sent, so that readers reach the end.
    ///
    /// # Errors
    /// As for [`Partition::fetch`], and [`FetchError::NotLeader`].
    #[doc(hidden)]
    pub async fn fetch_from_leader(
        &self,
        mut offset: i64,
        limit_bytes: usize,
        at_least_one: bool,
    ) -> Result<Bytes, FetchError> {
        self.group.leading_term()?;
        if !(self.start_offset()..=self.next_offset()).contains(&offset) {
            self.group.confirm_lead().await?;
        } else if limit_bytes == 0 && !at_least_one {
            return Ok(Bytes::new());
        }
        let batches = loop {
            let read = self.peek(offset, limit_bytes, limit_bytes).await?;
            if each(&read).all(|(header, _)| header.record_count > 0) {
                break read;
            }
            let mut kept = BytesMut::new();
            for (header, batch) in each(&read) {
                offset = header.next_offset();
                if header.record_count > 0 || kept.is_empty() && offset >= self.next_offset() {
                    kept.extend_from_slice(batch);
                }
            }
            if !kept.is_empty() {
                break kept.freeze();
            }
        };
        if batches.is_empty() || batches.len() > limit_bytes && !at_least_one {
            return Ok(Bytes::new());
        }
        self.metrics.consumed(&batches);
        Ok(batches)
    }
}

/// Batches that were verified when they were read.
fn each(mut rest: &[u8]) -> impl Iterator<Item = (BatchHeader, &[u8])> {
    std::iter::from_fn(move || {
        let header = BatchHeader::decode(rest).ok()?;
        Some((header, rest.split_off(..header.batch_bytes)?))
    })
}
