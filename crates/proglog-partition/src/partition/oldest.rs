//! The oldest records of a partition: whose they are, and which of them retention may take.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use proglog_wire::batch::BatchHeader;
use proglog_wire::threads::lock;
use tokio::time::timeout;

use super::Partition;
use super::places::Place;
use super::search::search;

/// The store is not waited for longer: all callers can do without.
const STORE_TIME: Duration = Duration::from_millis(100);

impl Partition {
    /// The first batch from the start offset on. `None` if there is none, or it cannot be read now.
    #[doc(hidden)]
    pub async fn oldest_batch(&self, start: i64) -> Option<BatchHeader> {
        if let Some((_, known)) = lock(&self.oldest).filter(|(of, _)| *of == start) {
            return Some(known);
        }
        let time = if self.is_only_stored(start) { STORE_TIME } else { Duration::MAX };
        let header =
            BatchHeader::decode(&timeout(time, self.read_range(start..i64::MAX, 1, 1)).await.ok()?.ok()?)
                .ok()?;
        *lock(&self.oldest) = Some((start, header));
        Some(header)
    }

    /// The offset before which all batches are older than `keep_from`, once the first is older by `slack_ms`. Unlike
    /// [`Partition::end_of_old`] it reads the log, where a quiet partition takes long to fill a stretch.
    #[doc(hidden)]
    pub async fn end_of_overdue(&self, keep_from: i64, slack_ms: i64) -> Option<i64> {
        let (start, first, end) =
            self.group.with_state(|state| (state.start_offset(), state.places().first(), state.end()));
        if start < first.offset
            || self.oldest_batch(start).await?.max_timestamp >= keep_from.saturating_sub(slack_ms)
        {
            return None;
        }
        let kept = self.search(move |log| {
            search(log, first, end.index, |batch| match batch.header() {
                header if header.next_offset() > start && header.max_timestamp >= keep_from => {
                    ControlFlow::Break(header.base_offset)
                }
                _ => ControlFlow::Continue(()),
            })
        });
        Some(kept.await.ok()?.unwrap_or(end.offset)).filter(|end| *end > start)
    }

    /// The greatest offset from which the batches have at least `keep_bytes`, without passing the entry `until_index`. `None` if a
    /// read fails. Unlike [`Partition::end_of_old`] it is exact, and reads all records of this replica.
    #[doc(hidden)]
    pub async fn end_of_excess(&self, keep_bytes: u64, until_index: u64) -> Option<i64> {
        let (start, first, end) =
            self.group.with_state(|state| (state.start_offset(), state.places().first(), state.end()));
        let until = Place { index: until_index.clamp(first.index, end.index), ..first };
        let found = self.search(move |log| {
            let (mut kept, mut kept_bytes, mut excess_end) = (VecDeque::new(), 0, start);
            search(log, first, end.index, |batch| {
                let header = batch.header();
                kept.push_back((header.next_offset(), header.batch_bytes as u64));
                kept_bytes += header.batch_bytes as u64;
                while let Some(&(next_offset, bytes)) = kept.front()
                    && kept_bytes - bytes >= keep_bytes
                {
                    kept.pop_front();
                    (excess_end, kept_bytes) = (next_offset, kept_bytes - bytes);
                }
                ControlFlow::<()>::Continue(())
            })?;
            let limit =
                search(log, until, end.index, |batch| ControlFlow::Break(batch.header().base_offset))?;
            Ok(excess_end.min(limit.unwrap_or(end.offset)))
        });
        found.await.ok()
    }
}
