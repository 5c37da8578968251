//! Raft messages, and how they reach other nodes.

pub(super) mod messages;
pub(super) mod network;
pub(super) mod request_kind;
pub(super) mod wire;
