//! The endpoints for Kafka, gRPC and HTTP clients.
//!
//! [`doors`] turn requests into calls of a node. [`observers`] are consumers inside the server.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

// An optimised build computes the layout of deeply nested futures in one query.
#![recursion_limit = "256"]
#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod doors;
pub mod filter;
pub mod json_line;
pub mod observers;
