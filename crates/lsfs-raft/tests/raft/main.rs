//! The Raft log through its public interface, alone and under openraft.

#[path = "../../examples/raft_log/cluster.rs"]
#[allow(dead_code, clippy::print_stdout, reason = "the example does more with it, and says what it does")]
mod cluster;
mod crash;
mod damage;
mod faults;
mod golden;
mod holes;
mod journal;
mod large_appends;
mod left_out;
#[path = "../../examples/raft_log/machine.rs"]
#[allow(dead_code, reason = "the example looks at more of it")]
mod machine;
mod models;
mod nonblocking;
mod openraft_golden;
mod openraft_suite;
mod support;
mod threads;

// The tests of lsfs-openraft include the files that use these names.
use lsfs_raft::openraft as storage;
use openraft::raft::AppendEntriesResponse as AppendResult;
