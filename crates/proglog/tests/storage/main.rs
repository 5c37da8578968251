//! Partitions without a server: appends, reads, compaction and crashes.

mod compaction;
mod crash;
mod partition;
mod support;
