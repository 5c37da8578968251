//! Reads a partition from an offset on: from memory, from the log, or from the store.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use proglog_replication::raft::{Bug, STOPPED};
use proglog_wire::batch::each_verified;
use proglog_wire::threads::lock;

use super::aborted::Aborted;
use super::fetch::{Position, READS, RESERVED_BYTES_MAX, SHORT_ENTRIES, Wanted, read_batches, take_recent};
use super::{FetchError, Partition, PartitionState, ReadError};
use crate::tier::TierError;

impl Partition {
    /// The last stable offset: all records before it are committed or aborted.
    pub fn stable_offset(&self) -> i64 {
        self.group.with_state(PartitionState::stable_offset)
    }

    /// Where the first undecided batch begins, also if it is deleted in part, and which of those before are aborted.
    pub(super) fn decided(&self) -> (i64, Aborted) {
        self.group.with_state(|state| {
            let first_open = state.transactions.first_open().filter(|_| !Bug::ReadsUndecided.is_planted());
            (first_open.map_or(state.next_offset(), |first| first.offset), state.aborted.clone())
        })
    }

    /// Returns when the partition has more decided records than those before an offset, or has stopped.
    pub async fn wait_for(&self, offset: i64) {
        let mut progress = self.group.progress();
        while *progress.borrow_and_update() != STOPPED && self.stable_offset() <= offset {
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whole batches with records from an offset on, one after the other. The first may begin before it. There are none
    /// at the end of the partition. Else there is at least one, and more until they have `enough_bytes`; more than one never
    /// take more than `most_bytes`.
    ///
    /// Only committed records are read. The end is the stable offset, and batches of aborted records and markers come empty.
    ///
    /// # Errors
    /// [`FetchError::OutOfRange`] if there never was such an offset, or it was deleted.
    pub async fn fetch(
        &self,
        offset: i64,
        enough_bytes: usize,
        most_bytes: usize,
    ) -> Result<Bytes, FetchError> {
        let batches = self.peek(offset, enough_bytes, most_bytes).await?;
        if !batches.is_empty() {
            self.metrics.consumed(&batches);
        }
        Ok(batches)
    }

    /// The same for somebody who is no consumer, and is not counted as one.
    #[doc(hidden)]
    pub async fn peek(
        &self,
        offset: i64,
        enough_bytes: usize,
        most_bytes: usize,
    ) -> Result<Bytes, FetchError> {
        let (end, aborted) = self.decided();
        Ok(aborted.hide(self.read_range(offset..end, enough_bytes, most_bytes).await?))
    }

    /// Batches as they are stored.
    pub(super) async fn read_range(
        &self,
        offsets: Range<i64>,
        enough_bytes: usize,
        most_bytes: usize,
    ) -> Result<Bytes, FetchError> {
        let offset = offsets.start;
        let check_range = || {
            let (start, next) = self.group.with_state(|state| (state.start_offset(), state.next_offset()));
            if (start..=next).contains(&offset) {
                Ok(())
            } else {
                Err(FetchError::OutOfRange { offset, start, next })
            }
        };
        check_range()?;
        let read = match self.read_here(offsets, enough_bytes, most_bytes, BytesMut::new()).await.transpose()
        {
            Some(read) => read,
            None => self.read_stored(offset, enough_bytes, most_bytes).await.map_err(ReadError::Store),
        };
        // It may have been deleted meanwhile.
        check_range()?;
        Ok(read?)
    }

    async fn read_stored(
        &self,
        offset: i64,
        enough_bytes: usize,
        most_bytes: usize,
    ) -> Result<Bytes, TierError> {
        let Some((offsets, least)) = self.only_stored() else { return Ok(Bytes::new()) };
        self.folder()?.fetch(least, offset..offsets.end, enough_bytes, most_bytes).await
    }

    /// Settled batches from this node's log, for the store: as many as the buffer has room for, and at least one. `None` if the log
    /// begins after the offset.
    #[doc(hidden)]
    pub async fn read_settled(
        &self,
        mut offset: i64,
        mut buffer: BytesMut,
    ) -> Result<Option<Bytes>, ReadError> {
        let ((end, aborted), room) = (self.decided(), buffer.capacity());
        if !self.has_transactions() || Bug::UploadsAborted.is_planted() {
            return self.read_here(offset..end, room, room, buffer).await;
        }
        let at_once = room.min(RESERVED_BYTES_MAX);
        'filling: loop {
            let read = match self.read_here(offset..end, at_once, at_once, BytesMut::new()).await {
                Ok(Some(read)) if !read.is_empty() => read,
                nothing if buffer.is_empty() => return nothing,
                _ => break,
            };
            for (header, batch) in each_verified(&read) {
                let settled = aborted.settle(&header, batch);
                if !buffer.is_empty() && buffer.len() + settled.len() > room {
                    break 'filling;
                }
                buffer.extend_from_slice(&settled);
                offset = header.next_offset();
            }
        }
        Ok(Some(buffer.freeze()))
    }

    /// Batches from this node's log, also deleted ones. `None` if it begins after the offset.
    async fn read_here(
        &self,
        offsets: Range<i64>,
        enough_bytes: usize,
        most_bytes: usize,
        buffer: BytesMut,
    ) -> Result<Option<Bytes>, ReadError> {
        match self.read_once(offsets.clone(), enough_bytes, most_bytes, buffer).await {
            // Other nodes may have what is lost here.
            Err(error) if error.is_corruption() && self.group.restore_lost().await.is_ok() => {
                self.read_once(offsets, enough_bytes, most_bytes, BytesMut::new()).await
            }
            read => read,
        }
    }

    async fn read_once(
        &self,
        offsets: Range<i64>,
        enough_bytes: usize,
        most_bytes: usize,
        mut buffer: BytesMut,
    ) -> Result<Option<Bytes>, ReadError> {
        let offset = offsets.start;
        let (end, place) = self.group.with_state(|state| (state.end(), state.places().before_offset(offset)));
        if offset < place.offset {
            return Ok(None);
        }
        if offset >= end.offset.min(offsets.end) {
            return Ok(Some(Bytes::new()));
        }
        // Memory may still have aborted records that compaction has taken out of the log and of the index.
        let trusts_memory = offset >= self.swept_offset();
        let sweeps = self.sweeps();
        let from =
            lock(&self.read_ends).take(offset, sweeps).map(|(at, open)| (at, open.filter(|_| trusts_memory)));
        // Entries without records may lie before the place, and be gone.
        let from = from.filter(|(position, _)| position.index >= place.index);
        let from = from.unwrap_or((Position { index: place.index, offset: place.offset }, None));
        let (first_index, wanted) = (
            from.0.index,
            Wanted { offset, end_index: end.index, end_offset: offsets.end, enough_bytes, most_bytes },
        );
        let recent = self.group.recent(first_index..end.index, enough_bytes).filter(|_| trusts_memory);
        let fetched = if let Some(fetched) = recent.and_then(|recent| take_recent(recent, from.0, wanted)) {
            Ok(fetched)
        } else {
            // Readers of the newest records do not wait for those of many old ones.
            let is_long = end.index - first_index > SHORT_ENTRIES;
            let _turn = if is_long { Some(READS.acquire().await) } else { None };
            // Growing would copy what was read.
            buffer.reserve(
                enough_bytes.min(most_bytes).min((end.bytes - place.bytes) as usize).min(RESERVED_BYTES_MAX),
            );
            self.read_log(move |log| read_batches(log, from, wanted, buffer)).await
        };
        // The log may have begun after it meanwhile.
        if self.group.with_state(|state| state.places().first().index) > first_index {
            return Box::pin(self.read_once(offsets, enough_bytes, most_bytes, BytesMut::new())).await;
        }
        let fetched = fetched?;
        lock(&self.read_ends).keep(fetched.end, fetched.open, sweeps);
        Ok(Some(fetched.batches))
    }

    /// Gives back memory of readers that have not come back since the last call.
    #[doc(hidden)]
    pub fn forget_idle_reads(&self) {
        lock(&self.read_ends).forget_idle();
    }
}
