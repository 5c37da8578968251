//! Which error gives which exit code.

use std::error::Error as StdError;

use lsfs_terminal::exit::{CORRUPTION, LOCKED, NO, code_of_message};
use proglog_kafka::client::ClientError;
use proglog_node::node::NodeError;
use proglog_partition::tier::TierError;
use proglog_replication::raft::GroupError;

pub(super) use lsfs_terminal::exit::{No, WrongUsage};

/// Another process has it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct InUse(pub(super) String);

/// The code that one link of the chain of causes asks for.
pub(super) fn code_of(cause: &(dyn StdError + 'static)) -> Option<u8> {
    if let Some(code) = code_of_message(cause) {
        return Some(code);
    }
    if cause.downcast_ref().is_some_and(ClientError::is_not_found) {
        return Some(NO);
    }
    if matches!(cause.downcast_ref(), Some(TierError::Damaged { .. })) {
        return Some(CORRUPTION);
    }
    if cause.is::<InUse>() {
        return Some(LOCKED);
    }
    if cause.downcast_ref().is_some_and(ClientError::is_corruption) {
        return Some(CORRUPTION);
    }
    match engine_error(cause) {
        Some(lsfs::Error::Locked { .. }) => Some(LOCKED),
        Some(error) if error.is_corruption() => Some(CORRUPTION),
        _ => cause.downcast_ref().is_some_and(lsfs_raft::Error::is_corruption).then_some(CORRUPTION),
    }
}

/// The engine's error in a link of the chain, also where one of ours says it as its own.
fn engine_error<'a>(cause: &'a (dyn StdError + 'static)) -> Option<&'a lsfs::Error> {
    let of_group = match cause.downcast_ref::<NodeError>() {
        Some(NodeError::Engine(error)) => return Some(error),
        Some(NodeError::Group(error)) => Some(error),
        _ => cause.downcast_ref::<GroupError>(),
    };
    let of_log = match of_group {
        Some(GroupError::Checkpoint(error)) => return Some(error),
        Some(GroupError::Log(error)) => Some(error),
        _ => cause.downcast_ref::<lsfs_raft::Error>(),
    };
    match of_log {
        Some(lsfs_raft::Error::Engine(error)) => Some(error),
        _ => cause.downcast_ref(),
    }
}
