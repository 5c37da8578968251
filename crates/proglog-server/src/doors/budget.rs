//! Memory for what is on its way.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::OwnedSemaphorePermit;

use super::pool::Pool;

/// How long a client waits for memory before it evicts the stalled clients that hold it.
const GRACE: Duration = Duration::from_millis(500);
/// One request can fill the overdraft, and those who wait for it mostly get other memory first.
const OVERDRAFT_GRACE: Duration = Duration::from_secs(10);

/// Memory for requests, and as much for answers and streams: so a client that does not read stops no producer.
///
/// Half of that for requests is for what is beyond their first bytes: so clients that send large ones slowly stop only others
/// that send large ones.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    pools: Arc<[Pool; PARTS]>,
    account: Arc<Account>,
}

/// The index of a pool.
#[derive(Clone, Copy, Debug)]
enum Part {
    Requests,
    LargeRequests,
    Answers,
    /// What was read ahead for streams. Many may stand still on one connection, and they stop no other readers.
    Streams,
    /// Answers with records from the store, beside the rest. A store that hangs stops no readers of new records.
    Stored,
    /// A large request takes all its rest from here at once. So some of those that are half done always get to their end.
    Overdraft,
}

const PARTS: usize = Part::Overdraft as usize + 1;

/// The bytes that a connection holds of each part.
type Account = [AtomicUsize; PARTS];

#[derive(Debug)]
struct Permit {
    inner: OwnedSemaphorePermit,
    part: Part,
    account: Arc<Account>,
}

/// Memory that was taken. It is given back on drop.
#[derive(Debug)]
pub(crate) struct Taken {
    permit: Permit,
    /// For the rest of a large request.
    more: Option<Permit>,
    overdraft: Option<Permit>,
}

impl Permit {
    fn bytes(&self) -> usize {
        self.inner.num_permits()
    }

    fn merge(&mut self, more: OwnedSemaphorePermit) {
        self.account[self.part as usize].fetch_add(more.num_permits(), Ordering::Relaxed);
        self.inner.merge(more);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.account[self.part as usize].fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

impl Budget {
    /// A budget of this many bytes, a quarter more for readers of the store, and a sixteenth as overdraft.
    pub(crate) fn new(bytes: usize) -> Budget {
        let pools = [
            Pool::new("requests", bytes / 4, GRACE),
            Pool::new("large_requests", bytes / 4, GRACE),
            Pool::new("answers", bytes / 8 * 3, GRACE),
            Pool::new("streams", bytes / 8, GRACE),
            Pool::new("stored", bytes / 4, GRACE),
            Pool::new("overdraft", bytes / 16, OVERDRAFT_GRACE),
        ];
        Budget { pools: Arc::new(pools), account: Arc::default() }
    }

    /// The same memory, with an account of its own for [`Budget::connection_evicted`].
    pub(super) fn for_connection(&self) -> Budget {
        Budget { pools: Arc::clone(&self.pools), account: Arc::default() }
    }

    fn pool(&self, part: Part) -> &Pool {
        &self.pools[part as usize]
    }

    fn book(&self, part: Part, inner: OwnedSemaphorePermit) -> Permit {
        self.account[part as usize].fetch_add(inner.num_permits(), Ordering::Relaxed);
        Permit { inner, part, account: Arc::clone(&self.account) }
    }

    async fn take(&self, part: Part, bytes: usize) -> Taken {
        Taken { permit: self.book(part, self.pool(part).take(bytes).await), more: None, overdraft: None }
    }

    /// The name of each part but the overdraft, the bytes that are taken of it, and all its bytes.
    pub(crate) fn parts(&self) -> [(&'static str, usize, usize); PARTS - 1] {
        std::array::from_fn(|at| (self.pools[at].name, self.pools[at].taken_bytes(), self.pools[at].bytes))
    }

    /// Waits until there is room for the first bytes of a request.
    pub(crate) async fn take_request(&self, bytes: usize) -> Taken {
        self.take(Part::Requests, bytes).await
    }

    /// Waits until there is room for more of the same request, of which at most `rest` bytes are still to come.
    pub(crate) async fn take_more(&self, taken: &mut Taken, bytes: usize, rest: usize) {
        if taken.overdraft.is_some() {
            return;
        }
        tokio::select! {
            biased;
            more = self.pool(Part::LargeRequests).take(bytes) => match &mut taken.more {
                Some(present) => present.merge(more),
                None => taken.more = Some(self.book(Part::LargeRequests, more)),
            },
            all = self.pool(Part::Overdraft).take(rest) => taken.overdraft = Some(self.book(Part::Overdraft, all)),
        }
    }

    /// See [`Pool::evicted`].
    async fn evicted(&self, held: [usize; PARTS]) {
        let mut evictions = Vec::new();
        for (pool, bytes) in self.pools.iter().zip(held) {
            if bytes > 0 {
                evictions.push(Box::pin(pool.evicted(bytes)));
            }
        }
        match evictions.is_empty() {
            true => std::future::pending().await,
            false => drop(select_all(evictions).await),
        }
    }

    /// Counts a request as stalled, and returns when it must give up its memory.
    pub(super) async fn request_evicted(&self, taken: &Taken) {
        let mut held = [0; PARTS];
        for permit in [&taken.permit].into_iter().chain(&taken.more).chain(&taken.overdraft) {
            held[permit.part as usize] += permit.bytes();
        }
        self.evicted(held).await;
    }

    /// The same for only the first bytes of a request.
    pub(super) async fn first_bytes_evicted(&self, bytes: usize) {
        self.pool(Part::Requests).evicted(bytes).await;
    }

    /// The same for all that this connection holds now.
    pub(super) async fn connection_evicted(&self) {
        let held = std::array::from_fn(|at| self.account[at].load(Ordering::Relaxed));
        self.evicted(held).await;
    }

    /// Waits until there is room for an answer.
    pub(crate) async fn take_answer(&self, bytes: usize) -> Taken {
        self.take(Part::Answers, bytes).await
    }

    /// Room for an answer that nobody has asked for yet. It stays far from making the pool short, which shrinks all answers.
    pub(super) fn take_spare_for_answer(&self, bytes: usize) -> Option<Taken> {
        let answers =
            Some(self.pool(Part::Answers)).filter(|pool| pool.taken_bytes() + bytes <= pool.bytes / 4)?;
        Some(Taken {
            permit: self.book(Part::Answers, answers.try_take(bytes)?),
            more: None,
            overdraft: None,
        })
    }

    /// Waits until there is room for an answer with records from the store.
    pub(crate) async fn take_stored(&self, bytes: usize) -> Taken {
        self.take(Part::Stored, bytes).await
    }

    /// Takes more for an answer that has become larger than expected, if there is room now.
    pub(crate) fn grow_answer(&self, taken: &mut Taken, bytes: usize) -> bool {
        let pool = self.pool(taken.permit.part);
        let missing = bytes.min(pool.bytes).saturating_sub(taken.permit.bytes());
        pool.try_take(missing).map(|more| taken.permit.merge(more)).is_some()
    }

    /// Borrows the memory of other readers for an answer that cannot be made again later, while fetches have all that is for answers.
    pub(super) fn borrow_for_answer(&self, bytes: usize) -> Option<Taken> {
        let borrow = |part| Some(self.book(part, self.pool(part).try_take(bytes)?));
        let permit = [Part::Stored, Part::Streams].into_iter().find_map(borrow)?;
        Some(Taken { permit, more: None, overdraft: None })
    }

    /// Waits until there is room for what is read ahead for a stream.
    pub(crate) async fn take_for_stream(&self, bytes: usize) -> Taken {
        self.take(Part::Streams, bytes).await
    }

    /// Whether a stream may have to wait for that.
    pub(crate) fn is_short_of_streams(&self) -> bool {
        self.pool(Part::Streams).is_short() || self.pool(Part::Stored).is_short()
    }

    /// The largest answer that a reader gets, unless a single batch is larger. Many fit at the same time, and more if there is not
    /// much room: some may never take theirs.
    pub(crate) fn answer_bytes_max(&self) -> usize {
        let answers = self.pool(Part::Answers);
        answers.bytes / if answers.is_short() { 128 } else { 16 }
    }
}

impl Taken {
    /// Gives back what is not needed of the memory for an answer.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let Permit { inner, part, account } = &mut self.permit;
        let excess = inner.num_permits().saturating_sub(bytes);
        account[*part as usize].fetch_sub(excess, Ordering::Relaxed);
        drop(inner.split(excess));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const STEP: usize = 256 << 10;

    #[tokio::test]
    async fn large_requests_that_are_half_done_stop_no_others_and_get_to_their_end() {
        let budget = Budget::new(4 << 20);
        let mut slow = budget.take_request(STEP).await;
        budget.take_more(&mut slow, 1 << 20, 2 << 20).await;
        assert!(budget.take_request(STEP).now_or_never().is_some(), "others begin");
        budget.take_more(&mut slow, STEP, 1 << 20).await;
        assert!(slow.overdraft.is_some(), "one of them may take more than there is");
        let mut other = budget.take_request(STEP).await;
        assert!(budget.take_more(&mut other, STEP, STEP).now_or_never().is_none());
        drop(slow);
        assert!(budget.take_more(&mut other, STEP, STEP).now_or_never().is_some());
    }
}
