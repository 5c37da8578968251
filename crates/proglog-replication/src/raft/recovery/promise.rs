//! What a replica has told others that it has. It is kept outside the log, so that it outlives damage to the log.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use lsfs::io::SharedPage;
use lsfs_raft::RaftLog;
use proglog_wire::checksum::crc32c;
use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::raft::entry::LogId;

/// The layout of a page: see docs/format.md.
const VERSION: u64 = 1;
const WORDS: usize = 12;

/// Where a log ends. Ends are ordered as elections order logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct End {
    /// The term of the last entry.
    pub term: u64,
    /// The index after it.
    pub(crate) next: u64,
}

impl End {
    pub(crate) fn of(log: &RaftLog) -> lsfs_raft::Result<End> {
        Ok(log.last_id()?.map_or_else(End::default, |id| End { term: id.term, next: id.index + 1 }))
    }

    pub(crate) fn after(last: Option<LogId>) -> End {
        last.map_or_else(End::default, |id| End { term: id.term, next: id.index.saturating_add(1) })
    }
}

/// How well a replica knows its promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trust {
    /// It has lost something, and does not know how much.
    Blind,
    /// Nothing looks lost, but it would not know: its machine has started, or its files are copies.
    #[default]
    Unsure,
    /// It has promised no more than it remembers.
    Sure,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promised {
    /// Counts the changes. 0 if nothing is remembered.
    pub(crate) serial: u64,
    pub trust: Trust,
    /// The last term in which it has voted or followed.
    pub term: u64,
    /// What is durable in its log.
    pub held: End,
    /// What it may have acknowledged and lacks now. It votes as if its log ended here.
    pub(crate) floor: End,
    /// What it knows to be committed. Every later leader has that.
    pub(crate) committed: End,
    /// The offset after the last record that it ever had.
    pub next_offset: u64,
    /// The newest log of the others, once an unsure replica has heard them. It votes as if it had that, and is sure when it does.
    /// This is no sign that it ever had as much, so it is neither saved nor told.
    #[serde(skip)]
    pub(crate) borrowed: Option<End>,
}

impl Promised {
    pub(crate) fn is_short(&self) -> bool {
        self.held < self.floor
    }

    /// Whether the replica may vote and follow.
    pub(crate) fn takes_part(&self) -> bool {
        self.trust == Trust::Sure || self.borrowed.is_some()
    }

    /// Whether the log has all that the replica has promised.
    pub fn is_kept(&self) -> bool {
        self.trust == Trust::Sure && !self.is_short()
    }

    /// Whether the log is known to lack something.
    pub fn is_damaged(&self) -> bool {
        self.trust == Trust::Blind || self.is_short()
    }

    fn to_words(self, cache_id: u64) -> [u64; WORDS] {
        let Promised { serial, trust, term, held, floor, committed, next_offset, .. } = self;
        let mut words = [0; WORDS];
        words[1..6].copy_from_slice(&[VERSION, serial, trust as u64, term, next_offset]);
        words[6..].copy_from_slice([held, floor, committed].map(|end| [end.term, end.next]).as_flattened());
        words[0] = u64::from(crc32c(words.map(u64::to_le_bytes).as_flattened())) ^ cache_id;
        words
    }

    /// `None` for a page that is torn, or was written under another [`cache_id`](lsfs::io::Disk::cache_id).
    fn from_words(words: [u64; WORDS], cache_id: u64) -> Option<Promised> {
        let [_, _, serial, trust, term, next_offset, ..] = words;
        let trust = *[Trust::Blind, Trust::Unsure, Trust::Sure].get(trust as usize)?;
        let [held, floor, committed] = [6, 8, 10].map(|at| End { term: words[at], next: words[at + 1] });
        let promised = Promised { serial, trust, term, held, floor, committed, next_offset, borrowed: None };
        (promised.to_words(cache_id) == words).then_some(promised)
    }
}

/// A file that is never synced. It is exact for as long as its machine runs.
pub(crate) struct Page {
    pub(crate) words: Box<dyn SharedPage>,
    pub(crate) cache_id: u64,
}

impl Page {
    pub(crate) fn read(&self) -> Option<Promised> {
        let mut words = [0; WORDS];
        self.words.load(&mut words);
        Promised::from_words(words, self.cache_id)
    }
}

/// The promises of one replica, whether its log is open or not.
#[derive(Default)]
pub(crate) struct Promise {
    now: Mutex<Promised>,
    /// With the serial that it has.
    page: Mutex<(Option<Page>, u64)>,
    /// Wakes the steward of the log.
    pub(crate) trouble: Notify,
    begun_writes: AtomicU64,
    ended_writes: AtomicU64,
    write_ended: Notify,
}

impl Promise {
    pub(crate) fn new(promised: Promised, page: Option<Page>) -> Promise {
        Promise { now: Mutex::new(promised), page: Mutex::new((page, 0)), ..Promise::default() }
    }

    pub(crate) fn get(&self) -> Promised {
        *lock(&self.now)
    }

    /// Changes it in memory.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Promised)) {
        let mut now = lock(&self.now);
        change(&mut now);
        now.serial += 1;
        if now.trust == Trust::Unsure && now.borrowed.is_some_and(|borrowed| borrowed <= now.held) {
            now.trust = Trust::Sure;
        }
        now.borrowed = now.borrowed.filter(|_| now.trust == Trust::Unsure);
        if !now.is_short() {
            now.floor = End::default();
        }
    }

    /// Lets it outlive the process. A store into a page can wait for the disk, so this is not for an executor.
    pub(crate) fn publish(&self) -> Promised {
        let (page, serial) = &mut *lock(&self.page);
        let now = self.get();
        if let Some(page) = page.as_ref().filter(|_| std::mem::replace(serial, now.serial) != now.serial) {
            page.words.store(&now.to_words(page.cache_id));
        }
        now
    }

    pub(crate) fn begin_write(&self) {
        self.begun_writes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end_write(&self) {
        self.ended_writes.fetch_add(1, Ordering::Release);
        self.write_ended.notify_waiters();
    }

    /// Waits for the writes that have begun by now.
    pub(crate) async fn written(&self) {
        let begun = self.writes().end;
        loop {
            let ended = self.write_ended.notified();
            if self.writes().start >= begun {
                return;
            }
            ended.await;
        }
    }

    /// The numbers of the writes to the log that wait for the disk.
    pub(crate) fn writes(&self) -> Range<u64> {
        self.ended_writes.load(Ordering::Acquire)..self.begun_writes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_counts_only_if_it_is_whole_and_of_this_cache() {
        let [held, floor, committed] = [7, 9, 6].map(|next| End { term: 2, next });
        let promised = Promised {
            serial: 5,
            trust: Trust::Sure,
            term: 3,
            held,
            floor,
            committed,
            next_offset: 40,
            borrowed: None,
        };
        let words = promised.to_words(11);
        assert_eq!(words[1..], [1, 5, 2, 3, 40, 2, 7, 2, 9, 2, 6]);
        assert_eq!(Promised::from_words(words, 11), Some(promised));
        assert_eq!(Promised::from_words(words, 12), None);
        assert_eq!(Promised::from_words([0; WORDS], 0), None);
        for bit in 0..64 * WORDS {
            let mut changed = words;
            changed[bit / 64] ^= 1 << (bit % 64);
            assert_eq!(Promised::from_words(changed, 11), None, "bit {bit}");
        }
    }

    proptest::proptest! {
        /// With a right checksum, so that the fields are reached.
        #[test]
        fn any_page_is_refused_or_read_exactly(mut words: [u64; WORDS], version in 0..3u64, trust in 0..5u64) {
            (words[0], words[1], words[3]) = (0, version, trust);
            words[0] = u64::from(crc32c(words.map(u64::to_le_bytes).as_flattened()));
            let read = Promised::from_words(words, 0).map(|promised| promised.to_words(0));
            assert_eq!(read, (version == VERSION && trust < 3).then_some(words));
        }
    }

    #[test]
    fn fuzz_pages() {
        const CACHE_ID: u64 = 11;
        let [held, floor, committed] = [7, 9, 6].map(|next| End { term: 2, next });
        let seeds = [Trust::Blind, Trust::Unsure, Trust::Sure].map(|trust| {
            let promised =
                Promised { serial: 5, trust, term: 3, held, floor, committed, ..Promised::default() };
            promised.to_words(CACHE_ID).map(u64::to_le_bytes).concat()
        });
        let recode =
            |words: [u64; WORDS]| Promised::from_words(words, CACHE_ID).map(|it| it.to_words(CACHE_ID));
        lsfs_proof::fuzz_target(&seeds, |input| {
            let mut words = [0u64; WORDS];
            for (word, bytes) in words.iter_mut().zip(input.as_chunks::<8>().0) {
                *word = u64::from_le_bytes(*bytes);
            }
            // With a correct checksum, only an unknown version or trust is refused.
            let mut corrected = words;
            corrected[0] = 0;
            corrected[0] = u64::from(crc32c(corrected.map(u64::to_le_bytes).as_flattened())) ^ CACHE_ID;
            let is_known = words[1] == VERSION && words[3] <= Trust::Sure as u64;
            assert_eq!(recode(corrected), is_known.then_some(corrected));
            assert_eq!(recode(words), (is_known && words == corrected).then_some(words));
            assert_eq!(Promised::from_words(corrected, CACHE_ID + 1), None);
        });
    }
}
