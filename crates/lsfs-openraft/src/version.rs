//! The declarations for openraft's stable release, in which an application chooses the type of its membership.

use std::io;

use ::openraft::entry::{EntryPayload, RaftEntry};
use ::openraft::membership::RaftMembership;
use ::openraft::vote::RaftLeaderId;
use ::openraft::{AppData, Entry, LogId, RaftTypeConfig};

use super::encoding::{CommittedLeader, Stored, StoredEntry, expect_empty};
use crate::{EntryKind, SnapshotReader, SnapshotWriter};

/// Type configurations whose entries and votes can be stored here: implemented for all that fit.
pub trait StoredConfig:
    RaftTypeConfig<
        Term = u64,
        NodeId = u64,
        Membership: Stored,
        Entry: StoredEntry,
        LeaderId: RaftLeaderId<Committed: CommittedLeader>,
    >
{
}

impl<C> StoredConfig for C where
    C: RaftTypeConfig<
            Term = u64,
            NodeId = u64,
            Membership: Stored,
            Entry: StoredEntry,
            LeaderId: RaftLeaderId<Committed: CommittedLeader>,
        >
{
}

/// A snapshot in openraft's hands: the `SnapshotData` of a state machine.
#[derive(Debug)]
#[non_exhaustive]
pub enum SnapshotData {
    /// One that a store holds, to be read: it goes to other nodes.
    Stored(SnapshotReader),
    /// One that has arrived whole, to be installed.
    Received(SnapshotWriter),
}

impl<L, D, M> StoredEntry for Entry<L, EntryPayload<D, M>>
where
    L: CommittedLeader,
    D: AppData + Stored + Clone,
    M: RaftMembership + Stored,
    Self: RaftEntry<CommittedLeaderId = L>,
{
    fn kind(&self) -> EntryKind {
        match self.payload {
            EntryPayload::Blank => EntryKind::TermStart,
            EntryPayload::Normal(_) => EntryKind::Command,
            EntryPayload::Membership(_) => EntryKind::Configuration,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match &self.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(data) => data.encode(out),
            EntryPayload::Membership(membership) => membership.encode(out),
        }
    }

    fn decode(log_id: LogId<L>, kind: EntryKind, bytes: &[u8]) -> io::Result<Self> {
        let payload = match kind {
            EntryKind::TermStart => expect_empty(bytes).map(|()| EntryPayload::Blank)?,
            EntryKind::Command => EntryPayload::Normal(D::decode(bytes)?),
            EntryKind::Configuration => EntryPayload::Membership(M::decode(bytes)?),
        };
        Ok(Entry { log_id, payload })
    }
}
