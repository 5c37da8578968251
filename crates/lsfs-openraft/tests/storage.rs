//! The tests of `lsfs_raft::openraft`, run on the stable release of openraft.

#[path = "../../lsfs-raft/examples/raft_log/cluster.rs"]
mod cluster;
#[path = "../../lsfs-raft/tests/raft/holes.rs"]
mod holes;
#[path = "../../lsfs-raft/examples/raft_log/machine.rs"]
mod machine;
#[path = "../../lsfs-raft/tests/raft/openraft_golden.rs"]
mod openraft_golden;
#[path = "../../lsfs-raft/tests/raft/openraft_suite.rs"]
mod openraft_suite;
#[path = "../../lsfs-raft/tests/raft/support/mod.rs"]
#[allow(dead_code, reason = "the tests of lsfs-raft use more of it")]
mod support;

use lsfs_openraft as storage;
use openraft::raft::AppendResult;
