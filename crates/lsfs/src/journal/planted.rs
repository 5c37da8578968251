//! Each rule of the journal can be broken in a test, to show that the test notices. No other build has the switches.

/// One broken rule of a [`Journal`](crate::Journal).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "testing"),
    allow(unreachable_pub, reason = "public with the feature `testing` only")
)]
#[non_exhaustive]
pub enum JournalBug {
    /// A round is acknowledged before the journal is synced.
    AcknowledgesEarly,
    /// The journal is purged without a write-back.
    PurgesUnsynced,
    /// A stream is rotated, cut or closed without a write-back.
    ChangesUnsynced,
    /// A write-back counts after one that has failed.
    ForgetsFailedSync,
    /// Records from before a cut are replayed.
    ReplaysOldEpochs,
    /// A replay shortens a tail block that a later write has filled up.
    ReplaysOverNewer,
    /// What was replayed is not synced.
    ReplaysUnsynced,
    /// A state is acknowledged before the journal is synced.
    AcknowledgesImagesEarly,
    /// New files get their headers without a record.
    CreatesUnrecorded,
    /// A state that the journal has refused is not synced in its own file.
    IgnoresRefusal,
    /// An image is written over a later version of its file.
    RestoresOverNewer,
    /// An image is written back without a sync.
    RestoresUnsynced,
    /// Images still count after their files were written directly.
    RevokesNothing,
    /// A write-back does not sync the names of new files and directories.
    LeavesNamesUnsynced,
}

#[cfg(feature = "testing")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<JournalBug>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "testing")]
impl JournalBug {
    /// Breaks this rule on this thread from now on, in place of any other.
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}

#[cfg(not(feature = "testing"))]
impl JournalBug {
    pub(crate) const fn is_planted(self) -> bool {
        false
    }
}
