//! Replicated logs, and the connections between nodes.
//!
//! [`raft`] runs a log with any state, [`cluster`] carries its messages, and [`metrics`] counts the work.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod cluster;
pub mod metrics;
pub mod raft;
pub mod supervisor;
