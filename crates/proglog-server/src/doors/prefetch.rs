//! Reads the next response of a Kafka consumer that is behind, while it takes the last one.
//!
//! Java's consumer sends a fetch only when it has handed out all records of the one before, so it would otherwise wait for each read.

use std::sync::Arc;
use std::time::Duration;

use proglog_partition::partition::{Isolation, Partition, Prefetched, Served};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::budget::{Budget, Taken};

/// What is prefetched waits this long for its fetch, and a fetch as long for the reads.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// After a prefetch that was mostly in vain, so many responses get none: some clients let their partitions take other turns.
const SKIPPED_RESPONSES: u32 = 32;

/// A response with this much needs no small rest filled.
const LARGE_RESPONSE_BYTES: usize = 1 << 20;

/// The room for further partitions in a response. A sixteenth of a large one stays empty: each read costs a search, and most would
/// find that their first batch does not fit.
pub(super) fn room_left(max_bytes: usize, read_bytes: usize) -> usize {
    let room = max_bytes.saturating_sub(read_bytes);
    if read_bytes >= LARGE_RESPONSE_BYTES && room < max_bytes / 16 { 0 } else { room }
}

/// What the next fetch will probably ask of a partition.
pub(super) struct ExpectedFetch {
    pub(super) partition: Arc<Partition>,
    pub(super) offset: i64,
    pub(super) limit_bytes: usize,
}

/// The prefetching of one connection.
#[derive(Default)]
pub(super) struct Prefetcher {
    /// Asks the task for what it has read.
    running: Option<oneshot::Sender<oneshot::Sender<Prefetch>>>,
    responses_to_skip: u32,
}

/// What was read for one fetch.
#[derive(Default)]
pub(super) struct Prefetch {
    reads: Vec<(Arc<Partition>, Prefetched)>,
    memory: Option<Taken>,
    read_bytes: usize,
    used_bytes: usize,
}

impl Prefetcher {
    /// Begins to read up to `max_bytes` of these partitions in their order, if there is memory to spare.
    pub(super) fn start(
        &mut self,
        budget: &Budget,
        expected: Vec<ExpectedFetch>,
        max_bytes: usize,
        isolation: Isolation,
    ) {
        if let Some(left) = self.responses_to_skip.checked_sub(1) {
            self.responses_to_skip = left;
            return;
        }
        let most_bytes = max_bytes.min(expected.iter().map(|fetch| fetch.limit_bytes).sum());
        let Some(memory) = budget.take_spare_for_answer(most_bytes) else { return };
        let (running, asked) = oneshot::channel();
        self.running = Some(running);
        tokio::spawn(async move {
            let prefetch = Prefetch::read(expected, max_bytes, isolation, memory).await;
            if let Ok(Ok(reply)) = timeout(WAIT_MAX, asked).await {
                let _gave_up = reply.send(prefetch);
            }
        });
    }

    /// Waits for the reads that were started last. The result is empty without any.
    pub(super) async fn finish(&mut self) -> Prefetch {
        let Some(running) = self.running.take() else { return Prefetch::default() };
        let (reply, replied) = oneshot::channel();
        drop(running.send(reply));
        let prefetch = timeout(WAIT_MAX, replied).await.ok().and_then(Result::ok);
        if prefetch.as_ref().is_none_or(|prefetch| prefetch.reads.is_empty()) {
            self.responses_to_skip = SKIPPED_RESPONSES;
        }
        prefetch.unwrap_or_default()
    }

    /// Drops what a fetch has not used.
    pub(super) fn discard(&mut self, prefetch: &mut Prefetch) {
        let Prefetch { read_bytes, used_bytes, .. } = std::mem::take(prefetch);
        if used_bytes < read_bytes / 2 {
            self.responses_to_skip = SKIPPED_RESPONSES;
        }
    }
}

impl Prefetch {
    async fn read(
        expected: Vec<ExpectedFetch>,
        max_bytes: usize,
        isolation: Isolation,
        mut memory: Taken,
    ) -> Prefetch {
        let (mut reads, mut read_bytes) = (Vec::new(), 0);
        for ExpectedFetch { partition, offset, limit_bytes } in expected {
            let limit_bytes = limit_bytes.min(room_left(max_bytes, read_bytes));
            let Some(read) = partition.prefetch(offset, limit_bytes, isolation).await else { break };
            read_bytes += read.bytes();
            reads.push((partition, read));
        }
        memory.shrink_to(read_bytes);
        Prefetch { reads, memory: Some(memory), read_bytes, used_bytes: 0 }
    }

    /// Its memory, grown to that of a response. Without room for that, it drops everything: a fetch that waits must hold none.
    pub(super) fn take_memory(&mut self, budget: &Budget, bytes: usize) -> Option<Taken> {
        let mut memory = self.memory.take()?;
        if budget.grow_answer(&mut memory, bytes) {
            return Some(memory);
        }
        self.reads.clear();
        None
    }

    /// Drops the last reads, as far as a response has no room left for them.
    pub(super) fn truncate(&mut self, mut room: usize) {
        let fits =
            |(_, read): &&(_, Prefetched)| room.checked_sub(read.bytes()).map(|left| room = left).is_some();
        self.reads.truncate(self.reads.iter().take_while(fits).count());
    }

    /// See [`Partition::fetch_prefetched`].
    pub(super) fn fetch(
        &mut self,
        partition: &Arc<Partition>,
        offset: i64,
        limit_bytes: usize,
        isolation: Isolation,
    ) -> Option<Served> {
        let at = self.reads.iter().position(|(other, _)| Arc::ptr_eq(other, partition))?;
        let served = partition.fetch_prefetched(self.reads.remove(at).1, offset, limit_bytes, isolation)?;
        self.used_bytes += served.batches.len();
        Some(served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_response_leaves_its_last_sixteenth_empty() {
        let large = 2 * LARGE_RESPONSE_BYTES;
        assert_eq!(room_left(large, large / 16 * 15), large / 16);
        assert_eq!(room_left(large, large / 16 * 15 + 1), 0);
        assert_eq!(room_left(1000, 999), 1);
        assert_eq!(room_left(1000, 1001), 0);
    }
}
