//! Raft's requests and responses. `wire` has their bytes.

use lsfs_raft::Vote;

use crate::raft::entry::{Entry, LogId};

/// Without entries, it is a heartbeat, a probe, or only carries the commit index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AppendRequest {
    pub(crate) leader: Vote,
    pub(crate) prev: Option<LogId>,
    pub(crate) commit: Option<LogId>,
    /// They follow `prev` without a gap.
    pub(crate) entries: Vec<Entry>,
}

impl AppendRequest {
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.prev)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    /// The log is durable up to the end of the request.
    Matched(Option<LogId>),
    /// The log lacks the request's `prev`.
    Conflict(LogId),
    /// The sender is not the leader by this vote.
    HigherVote(Vote),
}

/// For votes and pre-votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteRequest {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    /// The leader has asked for this election, so its lease does not count.
    pub(crate) is_transfer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteResponse {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    pub(crate) is_granted: bool,
}

/// Tells `target` to campaign once it has the entry `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferRequest {
    pub(crate) leader: Vote,
    pub(crate) target: u64,
    pub(crate) last: Option<LogId>,
}

/// The response to each [`TransferRequest`]. No leader acts on it, since the election shows the outcome.
pub(crate) const TRANSFER_RESPONSE: &[u8] = &[0];
