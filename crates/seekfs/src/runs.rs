//! Readers that take a file in order, one request after the other: what they will ask for next is fetched ahead of them.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::manifest::EXTENT_BYTES;

/// What is fetched ahead of a reader, at most.
const AHEAD_BYTES_MAX: u64 = 64 << 20;
/// It is requested in parts of this size, side by side: one connection to S3 brings less than 100 MB/s.
pub(crate) const AHEAD_PART_BYTES: u64 = 8 << 20;
/// Who has begun at a file's beginning will probably read all of it. So many times what it has read is fetched ahead.
const FROM_BEGINNING: u64 = 16;
/// Readers of one file that are told apart.
const RUNS_MAX: usize = 32;
/// The kernel's requests for one reader overtake each other. So a read still belongs to a run if it lies this near to its end, and
/// no further away than half of what the run has read in order.
const NEAR_BYTES: u64 = 4 << 20;

/// A reader for which nothing was requested for this long has stopped.
const READING_TIME: Duration = Duration::from_secs(10);

/// The memory for what is fetched ahead, which all readers share. With more, it would be evicted before it is read.
#[derive(Debug)]
pub(crate) struct Allowance {
    memory_bytes: u64,
    readers: Mutex<Vec<(Weak<()>, Instant)>>,
}

impl Allowance {
    pub(crate) fn new(memory_bytes: u64) -> Allowance {
        Allowance { memory_bytes, readers: Mutex::default() }
    }

    /// The share of a reader that is alone.
    pub(crate) fn most(&self) -> u64 {
        self.share_among(1)
    }

    fn share_among(&self, readers: usize) -> u64 {
        (self.memory_bytes / 4 / readers.max(2) as u64).clamp(2 * EXTENT_BYTES, AHEAD_BYTES_MAX)
    }

    /// How far to fetch ahead of a reader now. It counts as long as it holds `ahead`, and comes again.
    pub(crate) fn share(&self, ahead: &Arc<()>) -> u64 {
        let (mut readers, own) =
            (self.readers.lock().unwrap_or_else(PoisonError::into_inner), Arc::downgrade(ahead));
        let now = Instant::now();
        readers.retain(|(other, at)| {
            other.strong_count() > 0 && !other.ptr_eq(&own) && now - *at < READING_TIME
        });
        readers.push((own, now));
        self.share_among(readers.len())
    }
}

/// Reads of a file of which each began where the one before had ended.
#[derive(Debug)]
struct Run {
    start: u64,
    next: u64,
    /// Bytes that were read in order.
    read: u64,
    /// Whether there was more than one read.
    is_certain: bool,
    /// Up to here everything was asked for.
    fetched_to: u64,
    /// Its share of the allowance, when it last asked.
    most: u64,
    /// As long as it is there, that is fetched.
    ahead: Arc<()>,
}

/// The readers of a file.
#[derive(Debug, Default)]
pub(crate) struct Runs(Mutex<Vec<Run>>);

impl Runs {
    /// Notes a read of a file with this size. If it goes on where another one has ended, returns what to fetch ahead, and who wants it: as
    /// much as was read in order so far, or some times that, and at most its share.
    pub(crate) fn follow(
        &self,
        range: &Range<u64>,
        size: u64,
        allowance: &Allowance,
    ) -> Option<(Range<u64>, Arc<()>)> {
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let gap = |run: &Run| range.start.saturating_sub(run.next).max(run.next.saturating_sub(range.end));
        let is_near = |run: &Run| run.is_certain && gap(run) <= NEAR_BYTES.min(run.read / 2);
        let exact = runs.iter().position(|run| run.next == range.start);
        let Some(at) = exact.or_else(|| runs.iter().position(is_near)) else {
            if runs.len() == RUNS_MAX {
                runs.remove(0);
            }
            let read = range.end - range.start;
            runs.push(Run {
                start: range.start,
                next: range.end,
                read,
                is_certain: false,
                fetched_to: range.end,
                most: allowance.most(),
                ahead: Arc::default(),
            });
            return None;
        };
        // The last one is the last to go.
        runs[at..].rotate_left(1);
        if range.end == size {
            runs.pop();
            return None;
        }
        let run = runs.last_mut()?;
        if range.end <= run.next {
            return None;
        }
        run.read += range.end - range.start;
        (run.next, run.is_certain) = (range.end, true);
        let ahead = run.read * if run.start == 0 { FROM_BEGINNING } else { 1 };
        let from = run.fetched_to.max(range.end);
        if from >= size.min(range.end + ahead.min(run.most).div_ceil(2)) {
            return None;
        }
        run.most = allowance.share(&run.ahead);
        // In equal steps, or each would end with a small request.
        run.fetched_to = (range.end + ahead.min(run.most)).clamp(from, from + run.most / 2).min(size);
        Some((from..run.fetched_to, Arc::clone(&run.ahead)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn more_is_fetched_ahead_the_longer_a_reader_goes_on() {
        let runs = Runs::default();
        let follow = |from: u64, to: u64| {
            runs.follow(&((from + 1) * MIB..(to + 1) * MIB), u64::MAX, &Allowance::new(u64::MAX))
                .map(|(range, _)| (range.start / MIB - 1, range.end / MIB - 1))
        };
        assert_eq!(
            (follow(0, 1), follow(1, 2), follow(2, 3), follow(3, 4)),
            (None, Some((2, 4)), Some((4, 6)), None)
        );
        // Others read elsewhere, and one in the same way.
        assert_eq!((follow(90, 91), follow(50, 60), follow(60, 70)), (None, None, Some((70, 90))));
        assert_eq!(follow(4, 5), Some((6, 10)));
        assert_eq!(follow(5, 100), Some((100, 132)), "there is a limit");
    }

    #[test]
    fn more_is_fetched_ahead_of_who_began_at_the_beginning() {
        let runs = Runs::default();
        assert!(runs.follow(&(0..MIB), u64::MAX, &Allowance::new(u64::MAX)).is_none());
        assert_eq!(
            runs.follow(&(MIB..2 * MIB), u64::MAX, &Allowance::new(u64::MAX)).unwrap().0,
            2 * MIB..34 * MIB
        );
    }

    #[test]
    fn many_readers_share_what_is_fetched_ahead() {
        let (runs, allowance) = (Runs::default(), Allowance::new(1024 * MIB));
        let mut fetched_to = [0; 16];
        for (at, reader) in (0..200).flat_map(|at| (0..16).map(move |reader| (at, reader))) {
            let start = (reader as u64 * 1000 + at) * MIB;
            if let Some((next, _)) = runs.follow(&(start..start + MIB), u64::MAX, &allowance) {
                fetched_to[reader] = next.end / MIB % 1000;
            }
        }
        assert!(fetched_to.iter().all(|end| (208..=216).contains(end)), "{fetched_to:?}");
        drop(runs);
        assert_eq!(allowance.share(&Arc::default()), AHEAD_BYTES_MAX);
    }

    #[test]
    fn reads_that_overtake_each_other_are_one_run() {
        let runs = Runs::default();
        let fetched = [0, 1, 3, 2, 4, 6, 5, 8, 7, 9]
            .map(|at| runs.follow(&(at * MIB..(at + 1) * MIB), u64::MAX, &Allowance::new(u64::MAX)));
        let end = fetched.into_iter().flatten().map(|(range, _)| range.end / MIB).max();
        assert!(end >= Some(14), "{end:?}");
        assert_eq!(runs.0.lock().unwrap().len(), 1);
    }
}
