//! The records of a partition, on the disk and in an object store.
//!
//! A [`partition`] is a replicated log of batches. [`tier`] has its old records.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod partition;
pub mod reports;
pub mod tier;
