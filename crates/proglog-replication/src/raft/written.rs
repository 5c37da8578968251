//! What becomes of a write, on this node or at the leader.

use bytes::Bytes;

/// A command that is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    pub(super) index: u64,
    /// What the state says to it.
    pub(crate) answer: Bytes,
}

/// Why a write has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Another node leads, or none. Nothing was written.
    #[error("this node does not lead the log; {}", leader.map_or("nobody does".to_string(), |id| format!("node {id} does")))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<u64>,
    },
    /// The node lost the lead while the command was on its way. It may be in the log or not.
    #[error("the leader changed while the command was written: it may be in the log or not")]
    Unknown,
    /// The log has stopped on this node. The command may be in it or not.
    #[error("the log has stopped: {0}")]
    Stopped(String),
}
