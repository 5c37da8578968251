//! Why a log is marked as broken.

/// The mark of a log that is going to be copied from other nodes.
pub(crate) const GIVEN_UP: &str = "it is given up";
/// The mark of one that lacks entries. It counts only where the promise is not known, which says more.
pub(crate) const SHORT: &str = "it lacks entries that it may have acknowledged";

/// Whether a cut has failed because the log would go on in a damaged place, also one whose entries were restored, or in a lost segment.
pub(crate) fn meets_damage(error: &lsfs_raft::Error) -> bool {
    error.is_corruption() || matches!(error, lsfs_raft::Error::Engine(lsfs::Error::Gone { .. }))
}
