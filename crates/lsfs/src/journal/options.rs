//! Settings of a journal.

use std::task::Waker;
use std::time::Duration;

/// Settings of a [`Journal`](crate::Journal).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JournalOptions {
    /// A write of a stream with at least this many bytes bypasses the journal and the page cache. It is also the most that one
    /// thread takes of the waiting streams, before it leaves the rest to another. The default is 256 KiB.
    pub large_bytes: usize,
    /// The streams are synced, and the journal is emptied, when they have written this many bytes through it, or a 32nd
    /// of the free space. At twice as much it takes no more. The default is 256 MiB.
    pub write_back_bytes: u64,
    /// Or after this time, or when a burst of 32 MiB or more has ended. The default is 30 s.
    pub write_back_after: Duration,
    /// Is called by the first append that needs another sync, which begins when the waker is woken. The default wakes it at once.
    /// An event loop can first run its other ready tasks, so that their appends share that sync. It must wake it in any case.
    pub schedule: fn(Waker),
    /// Whether a replay gives up the writes that an unreadable sector keeps it from, as it does after a wrong checksum. By
    /// default it fails and keeps them, since the sector may become readable again. Set this if the streams have replicas.
    pub skips_unreadable: bool,
}

impl Default for JournalOptions {
    fn default() -> Self {
        JournalOptions {
            large_bytes: 256 << 10,
            write_back_bytes: 256 << 20,
            write_back_after: Duration::from_secs(30),
            schedule: Waker::wake,
            skips_unreadable: false,
        }
    }
}
