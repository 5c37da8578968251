//! Parts for implementing the storage interface of a consensus library. The storages for openraft are built on them.
//!
//! [`CachedLog`] writes without blocking, and keeps the newest entries in the library's own type. [`CachedReader`] reads
//! them, and [`Snapshots`] keeps the snapshots of the state machine.
//!
//! Unlike a [`RaftLog`](crate::RaftLog), they do not follow the log through a stop and a new start. So a task that is left over
//! from a node's earlier run cannot write into the next one.

mod cached_log;
mod cached_reader;
mod entry_cache;
mod snapshots;

pub use cached_log::CachedLog;
pub use cached_reader::CachedReader;
pub use snapshots::Snapshots;
