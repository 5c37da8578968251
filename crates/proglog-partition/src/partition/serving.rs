//! What a replica sends to a consumer.

use bytes::{Bytes, BytesMut};
use proglog_wire::batch::each_verified;

use super::{FetchError, Partition};

/// What a consumer is sent of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All records.
    Uncommitted,
    /// Those that are decided, and which of them are aborted.
    Committed,
    /// Only those that are committed, and no markers.
    Plain,
}

#[derive(Debug, Default)]
pub struct Served {
    pub batches: Bytes,
    /// The producer and the first offset of each aborted transaction in them.
    pub aborted: Vec<(i64, i64)>,
}

/// Batches that were read before a consumer has asked for them.
#[derive(Debug)]
#[doc(hidden)]
pub struct Prefetched {
    term: u64,
    offset: i64,
    /// The end of the partition, if the batches reach it.
    reached_end: Option<i64>,
    isolation: Isolation,
    served: Served,
}

impl Prefetched {
    pub fn bytes(&self) -> usize {
        self.served.batches.len()
    }
}

impl Partition {
    /// The offset after the last record that a consumer is sent.
    #[doc(hidden)]
    pub fn end_for(&self, isolation: Isolation) -> i64 {
        if isolation == Isolation::Uncommitted { self.next_offset() } else { self.stable_offset() }
    }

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
        offset: i64,
        limit_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Served, FetchError> {
        self.group.leading_term()?;
        if !self.is_in_range(offset) {
            self.group.confirm_lead().await?;
        }
        self.fetch_from_replica(offset, limit_bytes, at_least_one, isolation).await
    }

    /// The same from any replica. A follower may lack the newest records, so [`FetchError::OutOfRange`] proves nothing.
    #[doc(hidden)]
    pub async fn fetch_from_replica(
        &self,
        offset: i64,
        limit_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Served, FetchError> {
        let served = self.read_served(offset, limit_bytes, at_least_one, isolation).await?;
        self.metrics.consumed(&served.batches);
        Ok(served)
    }

    /// Reads from this node's log what a consumer will probably fetch next. `None` if there is nothing, or an error, which the fetch
    /// will meet itself.
    #[doc(hidden)]
    pub async fn prefetch(
        &self,
        offset: i64,
        limit_bytes: usize,
        isolation: Isolation,
    ) -> Option<Prefetched> {
        let term = self.serving_term().filter(|_| !self.is_only_stored(offset))?;
        let end = self.end_for(isolation);
        let served = self.read_served(offset, limit_bytes, false, isolation).await.ok()?;
        let next_offset = each_verified(&served.batches).last()?.0.next_offset();
        let reached_end = (next_offset >= end).then_some(next_offset);
        Some(Prefetched { term, offset, reached_end, isolation, served })
    }

    /// As [`Partition::fetch_from_leader`], with what this partition has prefetched. `None` if that does not answer the fetch.
    #[doc(hidden)]
    pub fn fetch_prefetched(
        &self,
        prefetched: Prefetched,
        offset: i64,
        limit_bytes: usize,
        isolation: Isolation,
    ) -> Option<Served> {
        let is_answer = (prefetched.offset, prefetched.isolation) == (offset, isolation)
            && prefetched.bytes() <= limit_bytes
            && self.serving_term() == Some(prefetched.term)
            && offset >= self.start_offset()
            // Otherwise a consumer of a busy partition would stay one fetch behind.
            && prefetched.reached_end.is_none_or(|end| end == self.end_for(isolation));
        is_answer.then_some(prefetched.served).inspect(|served| self.metrics.consumed(&served.batches))
    }

    /// The term in which this replica leads or follows.
    fn serving_term(&self) -> Option<u64> {
        self.group.leading_term().ok().or_else(|| Some(self.group.followed_leader()?.1))
    }

    /// Whether a consumer can be at an offset, as far as this replica knows.
    #[doc(hidden)]
    pub fn is_in_range(&self, offset: i64) -> bool {
        self.group.with_state(|state| (state.start_offset()..=state.next_offset()).contains(&offset))
    }

    async fn read_served(
        &self,
        mut offset: i64,
        limit_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Served, FetchError> {
        if limit_bytes == 0 && !at_least_one && self.is_in_range(offset) {
            return Ok(Served::default());
        }
        let (stable, aborted) = self.decided();
        let end = if isolation == Isolation::Uncommitted { self.next_offset() } else { stable };
        let mut batches = loop {
            let read = self.read_range(offset..end, limit_bytes, limit_bytes).await?;
            let read = if isolation == Isolation::Plain { aborted.hide(read) } else { read };
            if each_verified(&read).all(|(header, _)| header.record_count > 0) {
                break read;
            }
            let mut kept = BytesMut::new();
            for (header, batch) in each_verified(&read) {
                offset = header.next_offset();
                if header.record_count > 0 || kept.is_empty() && offset >= end {
                    kept.extend_from_slice(batch);
                }
            }
            if !kept.is_empty() {
                break kept.freeze();
            }
        };
        if batches.is_empty() || batches.len() > limit_bytes && !at_least_one {
            return Ok(Served::default());
        }
        let aborted = if isolation == Isolation::Committed { aborted.list(&mut batches) } else { Vec::new() };
        Ok(Served { batches, aborted })
    }
}
