//! A node, with its metadata, partitions and consumer groups.
//!
//! A [`node`] holds the [`meta`] log and its partitions open, and coordinates [`groups`]. It knows no protocol of clients.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod access;
pub mod api;
pub mod groups;
pub mod meta;
pub mod nearest;
pub mod node;
pub mod schedstat;
#[cfg(test)]
mod sim;
