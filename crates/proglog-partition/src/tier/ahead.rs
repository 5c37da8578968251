//! Readers that take a partition in order: what they will ask for is fetched ahead of them, also from the next files.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seekfs::{Ahead, View};
use tokio::sync::watch;
use tokio::time::Instant;

use super::layout::INDEX;
use super::{Folder, TierError};

/// A reader gets so many times what it has read in order. One that wants a single record costs little, then.
const GROWTH: u64 = 4;
/// The most that is fetched ahead of one reader.
const AHEAD_BYTES_MAX: u64 = 64 << 20;
/// It is requested in parts of this size, side by side: one connection to S3 brings less than 100 MB/s.
const PART_BYTES: u64 = 4 << 20;
/// Of small files, no more are fetched ahead.
const FILES_MAX: usize = 16;
const READERS_MAX: usize = 1024;
/// With more that go on, what is fetched ahead of one would be evicted before its next turn.
const AHEAD_READERS_MAX: usize = 64;
/// A reader that has not come back within this time has stopped.
const READING_TIME: Duration = Duration::from_secs(10);

/// A preparation that has failed stands for this long.
const FAILED_TIME: Duration = Duration::from_secs(1);

/// A place in a folder: the first offset of a file, and a position in it.
type Position = (i64, u64);

/// Reads of which each began where the one before had ended.
#[derive(Default)]
pub(super) struct Run {
    /// Bytes that it has read.
    pub(super) read_bytes: u64,
    /// Whether it has more than one read.
    goes_on: bool,
    /// What is on its way or waits in the cache, each with its end. It is fetched as long as it is here.
    parts: VecDeque<(Position, Ahead)>,
}

impl Run {
    /// How much of what is asked for its next read gets.
    pub(super) fn earned(&self, asked_bytes: usize) -> u64 {
        (self.read_bytes * GROWTH).min(asked_bytes as u64)
    }
}

/// What the next read of a run needs is being fetched, while its reader takes other partitions.
#[derive(Clone)]
pub struct Preparation {
    outcome: watch::Receiver<Option<Result<(), TierError>>>,
    begun: Instant,
    /// Whether it was begun just now, for a reader that is not known. The cache may have its bytes, and the reader not come back soon.
    pub is_first: bool,
}

impl Preparation {
    /// Whether a read would find its bytes in the cache, or why not. `None` while they are on their way.
    pub fn outcome(&self) -> Option<Result<(), TierError>> {
        self.outcome.borrow().clone()
    }

    /// The same, for who has waited for it before.
    pub fn known(self) -> Preparation {
        Preparation { is_first: false, ..self }
    }

    /// Returns when there is an outcome.
    pub async fn ended(mut self) {
        if self.outcome.wait_for(Option::is_some).await.is_err() {
            // The node stops.
            std::future::pending::<()>().await;
        }
    }
}

struct Waiting {
    folder: Arc<str>,
    next_offset: i64,
    since: Instant,
    run: Run,
    preparation: Option<Preparation>,
}

/// The runs that may go on.
pub(super) struct Readers {
    /// What all of them may have ahead. With more, it would be evicted before it is read.
    allowance_bytes: u64,
    waiting: Mutex<VecDeque<Waiting>>,
}

impl Readers {
    pub(super) fn new(cache_bytes: u64) -> Readers {
        Readers { allowance_bytes: cache_bytes / 4, waiting: Mutex::default() }
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remove(&self, folder: &Folder, offset: i64) -> (Run, Option<Preparation>) {
        let mut waiting = self.waiting();
        let now = Instant::now();
        waiting.retain(|one| now - one.since < READING_TIME);
        let at = waiting.iter().rposition(|one| one.next_offset == offset && one.folder == folder.name);
        at.and_then(|at| waiting.remove(at)).map(|one| (one.run, one.preparation)).unwrap_or_default()
    }

    /// The run that goes on at an offset, or a new one.
    pub(super) fn take(&self, folder: &Folder, offset: i64) -> Run {
        self.remove(folder, offset).0
    }

    pub(super) fn keep(&self, folder: &Folder, next_offset: i64, run: Run, preparation: Option<Preparation>) {
        let mut waiting = self.waiting();
        if waiting.len() == READERS_MAX {
            waiting.pop_front();
        }
        let (folder, since) = (Arc::clone(&folder.name), Instant::now());
        waiting.push_back(Waiting { folder, next_offset, since, run, preparation });
    }

    /// The preparation of the read at an offset, which is begun if there is none. One that has failed is not begun again at once.
    pub(super) fn prepare(
        &self,
        folder: &Folder,
        offset: i64,
        begin: impl FnOnce(&Run) -> watch::Receiver<Option<Result<(), TierError>>>,
    ) -> Preparation {
        let (run, preparation) = self.remove(folder, offset);
        let new =
            || Preparation { outcome: begin(&run), begun: Instant::now(), is_first: run.read_bytes == 0 };
        let preparation = preparation.unwrap_or_else(new);
        let is_over =
            matches!(preparation.outcome(), Some(Err(_))) && preparation.begun.elapsed() > FAILED_TIME;
        self.keep(folder, offset, run, (!is_over).then(|| preparation.clone().known()));
        preparation
    }

    /// Fetches what follows a position, as far as a run has earned it, from files that begin before `until`.
    pub(super) fn fetch_ahead(
        &self,
        folder: &Folder,
        view: &View,
        run: &mut Run,
        from: Position,
        until: i64,
    ) {
        let others = self.waiting().iter().filter(|one| one.run.goes_on).count();
        run.goes_on = run.read_bytes > 0;
        if others >= AHEAD_READERS_MAX {
            return;
        }
        let mut left =
            (run.read_bytes * GROWTH).min(self.allowance_bytes / (others as u64 + 1)).min(AHEAD_BYTES_MAX);
        let part_bytes = (left / 2).min(PART_BYTES);
        if part_bytes == 0 {
            return;
        }
        // The last of them is being read.
        while run.parts.get(1).is_some_and(|(end, _)| *end < from) {
            run.parts.pop_front();
        }
        let fetched_to = run.parts.back().map_or(from, |(end, _)| from.max(*end));
        for (base, about) in folder.logs(view, from.0).take_while(|(base, _)| *base < until).take(FILES_MAX) {
            let start = if base == from.0 { from.1.min(about.size) } else { 0 };
            let end = about.size.min(start + left);
            left -= end - start;
            let mut at = if base == fetched_to.0 { fetched_to.1 } else { 0 };
            // Only whole parts, or each step would be a small request.
            while base >= fetched_to.0 && at < about.size && about.size.min(at + part_bytes) <= end {
                let next = about.size.min(at + part_bytes);
                let index = view.file(&folder.path(base, INDEX)).ok().filter(|_| at == 0);
                let parts = index.map(|index| (index, 0..u64::MAX)).into_iter();
                for (file, range) in parts.chain(view.file(&about.path).ok().map(|log| (log, at..next))) {
                    run.parts.push_back(((base, next), file.fetch_ahead([range])));
                }
                at = next;
            }
            if left == 0 {
                return;
            }
        }
    }
}
