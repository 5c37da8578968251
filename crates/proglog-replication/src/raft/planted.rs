//! Each rule of Raft, of healing and of transactions can be switched off in a simulation, to show that it notices. No other build has the switches.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A replica votes for a log that is shorter than its own was.
    VotesWhileShort,
    /// It stands for election before it is filled up.
    StandsWhileShort,
    /// It believes a log that verifies, whatever it has promised.
    BelievesItsLog,
    /// It does not wait for the others after its machine has started.
    TrustsSavedPromises,
    /// It does not mind that a peer has known a newer directory.
    IgnoresTicks,
    /// It goes back to an earlier term with its log.
    ForgetsTerm,
    /// The others fill it up although most do not know what they had.
    HealsWithoutProof,
    /// It follows a leader that lacks committed entries.
    FollowsAnyLeader,
    /// Losses are not noted.
    LosesInSilence,
    /// A follower trusts a node that lives, whether that still leads the log or not.
    TrustsLivingNodes,
    /// A marker that comes late ends the next transaction.
    TakesLateMarkers,
    /// A batch that comes after its marker opens a transaction.
    TakesLateBatches,
    /// Readers are given records that are not decided.
    ReadsUndecided,
    /// Compaction keeps aborted records.
    KeepsAborted,
    /// The store gets them.
    UploadsAborted,
    /// A producer with an older epoch is served.
    ServesZombies,
    /// A group is told its offset while a transaction is about to move it.
    IgnoresPendingOffsets,
    /// A transaction is closed although a partition lacks its marker.
    ClosesUnmarked,
    /// A former owner of a share partition overwrites what its successor has saved.
    SavesForFormerOwner,
    /// An acknowledgement is confirmed before it is saved.
    ConfirmsBeforeSave,
    /// A node delivers records of a share partition without knowing that it still leads.
    DeliversAsFormerLeader,
    /// An unknown producer may begin at any sequence, and the batches that it has skipped are then called duplicates.
    FalseDuplicate,
    /// A restored replica catches up, although the others have compacted past its end.
    KeepsRestoredLog,
    /// A restored replica fills the holes of a compacted log.
    HealsFromRestoredLog,
    /// A configuration counts only once it is applied.
    UsesAppliedMembers,
    /// A configuration still counts after its entry is truncated.
    KeepsTruncatedMembers,
    /// A leader changes the members before it has committed an entry of its term.
    ReconfiguresBeforeCommit,
    /// A replica votes in a term in which it has abstained.
    FreesVoteForNobody,
    /// A response or a request for votes leaves before the replica's writes are durable.
    RespondsBeforeSync,
}

#[cfg(any(test, feature = "testing"))]
thread_local! {
    pub static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(any(test, feature = "testing"))]
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(any(test, feature = "testing")))]
    pub const fn is_planted(self) -> bool {
        false
    }
}
