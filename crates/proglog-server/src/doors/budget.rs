//! Memory for what is on its way.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// Memory for requests, and as much for answers and streams: so a client that does not read stops no producer.
///
/// Half of that for requests is for what is beyond their first bytes: so clients that send large ones slowly stop only others
/// that send large ones.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    requests: Part,
    large_requests: Part,
    answers: Part,
    /// What was read ahead for streams. Many may stand still on one connection, and they stop no other readers.
    streams: Part,
    /// Answers with records from the store, beside the rest. A store that hangs stops no readers of new records.
    stored: Part,
    /// Who has this may take more for a large request than there is. So one of several that are half done always gets to its
    /// end.
    overdraft: Arc<Mutex<()>>,
}

#[derive(Clone, Debug)]
struct Part {
    bytes: usize,
    free: Arc<Semaphore>,
}

/// Memory that was taken. It is given back on drop.
#[derive(Debug)]
pub(crate) struct Taken {
    permit: OwnedSemaphorePermit,
    /// For the rest of a large request.
    more: Option<OwnedSemaphorePermit>,
    overdraft: Option<OwnedMutexGuard<()>>,
}

impl Part {
    fn new(bytes: usize) -> Part {
        // More than that cannot be asked for at once.
        let bytes = bytes.min(u32::MAX as usize);
        Part { bytes, free: Arc::new(Semaphore::new(bytes)) }
    }

    fn is_short(&self) -> bool {
        self.free.available_permits() < self.bytes / 2
    }

    async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        // What is larger than all of it waits until it is alone.
        let count = bytes.min(self.bytes) as u32;
        let permit = Arc::clone(&self.free).acquire_many_owned(count).await;
        permit.expect("the semaphore is never closed")
    }
}

impl Budget {
    /// A budget of this many bytes, and a quarter more for readers of the store.
    pub(crate) fn new(bytes: usize) -> Budget {
        Budget {
            requests: Part::new(bytes / 4),
            large_requests: Part::new(bytes / 4),
            answers: Part::new(bytes / 8 * 3),
            streams: Part::new(bytes / 8),
            stored: Part::new(bytes / 4),
            overdraft: Arc::default(),
        }
    }

    /// The name of each part, the bytes that are taken of it, and all its bytes.
    pub(crate) fn parts(&self) -> [(&'static str, usize, usize); 5] {
        let parts = [
            ("requests", &self.requests),
            ("large_requests", &self.large_requests),
            ("answers", &self.answers),
            ("streams", &self.streams),
            ("stored", &self.stored),
        ];
        parts.map(|(name, part)| (name, part.bytes - part.free.available_permits(), part.bytes))
    }

    /// Waits until there is room for the first bytes of a request.
    pub(crate) async fn take_request(&self, bytes: usize) -> Taken {
        let permit = self.requests.take(bytes).await;
        Taken { permit, more: None, overdraft: None }
    }

    /// Waits until there is room for more of the same request.
    pub(crate) async fn take_more(&self, taken: &mut Taken, bytes: usize) {
        if taken.overdraft.is_some() {
            return;
        }
        tokio::select! {
            biased;
            more = self.large_requests.take(bytes) => match &mut taken.more {
                Some(present) => present.merge(more),
                None => taken.more = Some(more),
            },
            overdraft = Arc::clone(&self.overdraft).lock_owned() => taken.overdraft = Some(overdraft),
        }
    }

    /// Whether somebody has to wait for room for a request.
    pub(crate) fn is_crowded(&self) -> bool {
        self.requests.free.available_permits() < self.requests.bytes / 8 || self.overdraft.try_lock().is_err()
    }

    /// Whether requests may soon have to wait for room for their first bytes.
    pub(crate) fn is_short_of_requests(&self) -> bool {
        self.requests.is_short()
    }

    /// Waits until there is room for an answer.
    pub(crate) async fn take_answer(&self, bytes: usize) -> Taken {
        Taken { permit: self.answers.take(bytes).await, more: None, overdraft: None }
    }

    /// Waits until there is room for an answer with records from the store.
    pub(crate) async fn take_stored(&self, bytes: usize) -> Taken {
        Taken { permit: self.stored.take(bytes).await, more: None, overdraft: None }
    }

    /// Takes more for an answer that has become larger than expected, if there is room now.
    pub(crate) fn grow_answer(&self, taken: &mut Taken, bytes: usize) -> bool {
        let is_stored = Arc::ptr_eq(taken.permit.semaphore(), &self.stored.free);
        let part = if is_stored { &self.stored } else { &self.answers };
        let missing = bytes.min(part.bytes).saturating_sub(taken.permit.num_permits());
        let more = Arc::clone(&part.free).try_acquire_many_owned(missing as u32);
        more.map(|more| taken.permit.merge(more)).is_ok()
    }

    /// Waits until there is room for what is read ahead for a stream.
    pub(crate) async fn take_for_stream(&self, bytes: usize) -> Taken {
        Taken { permit: self.streams.take(bytes).await, more: None, overdraft: None }
    }

    /// Whether a stream may have to wait for that.
    pub(crate) fn is_short_of_streams(&self) -> bool {
        self.streams.is_short() || self.stored.is_short()
    }

    /// Whether somebody may have to wait for room for an answer.
    pub(crate) fn is_short(&self) -> bool {
        self.answers.is_short() || self.stored.is_short()
    }

    /// The largest answer that a reader gets, unless a single batch is larger. Many fit at the same time, and more if there is not
    /// much room: some may never take theirs.
    pub(crate) fn answer_bytes_max(&self) -> usize {
        self.answers.bytes / if self.answers.is_short() { 128 } else { 16 }
    }
}

impl Taken {
    /// Gives back what is not needed of the memory for an answer.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let excess = self.permit.num_permits().saturating_sub(bytes);
        drop(self.permit.split(excess));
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
        budget.take_more(&mut slow, 1 << 20).await;
        assert!(budget.take_request(STEP).now_or_never().is_some(), "others begin");
        assert!(!budget.is_crowded());
        budget.take_more(&mut slow, STEP).await;
        assert!(budget.is_crowded(), "one of them may take more than there is");
        let mut other = budget.take_request(STEP).await;
        assert!(budget.take_more(&mut other, STEP).now_or_never().is_none());
        drop(slow);
        assert!(budget.take_more(&mut other, STEP).now_or_never().is_some());
    }
}
