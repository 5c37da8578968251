//! Conversions between the ids and errors of the log and those of openraft.

use std::io;

use ::openraft::LogId;
use ::openraft::alias::{CommittedLeaderIdOf, LogIdOf};
use ::openraft::vote::RaftLeaderId;

use super::{CommittedLeader, StoredConfig};
use crate::{EntryId, Error};

/// The error inside an [`io::Error`]: damage is invalid data, the rest is itself.
pub(super) fn io_error(error: Error) -> io::Error {
    match error.is_corruption() {
        true => io::Error::new(io::ErrorKind::InvalidData, error),
        false => io::Error::other(error),
    }
}

fn leader_of<C: StoredConfig>(term: u64, leader: u64) -> CommittedLeaderIdOf<C> {
    <C::LeaderId as RaftLeaderId>::new(term, leader).to_committed()
}

pub(super) fn log_id<C: StoredConfig>(id: EntryId) -> LogIdOf<C> {
    LogId::new(leader_of::<C>(id.term, id.leader), id.index)
}

pub(super) fn entry_id<C: StoredConfig>(log_id: &LogIdOf<C>) -> EntryId {
    let (term, leader) = log_id.leader_id.parts();
    EntryId { index: log_id.index, term, leader }
}
