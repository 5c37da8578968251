//! An entry of a replicated log, as openraft sees it.

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use lsfs_raft::EntryKind;
use lsfs_raft::openraft::{Stored, StoredEntry};
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::{BoxedErrorSource, EmptyNode, InlineBatch, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, LogId, Membership, OptionalSend};

pub(crate) use crate::raft::entry::Sequencer;
use crate::raft::recovery::promise::End;
use crate::raft::written::WriteError;

impl End {
    pub(crate) fn after_id(last: Option<LogId<Term>>) -> End {
        End::after(last.map(|id| crate::raft::entry::log_id(*id.leader_id, id.index)))
    }
}

impl WriteError {
    pub(crate) fn stopped(fatal: &openraft::errors::Fatal<Types>) -> WriteError {
        WriteError::Stopped(fatal.to_string())
    }
}

/// A command of an entry.
#[derive(Clone)]
pub(crate) enum Command {
    /// Its bytes, as the log has them.
    Placed(Bytes),
    /// Gives its final bytes, once.
    Proposed(Arc<dyn Fn() -> Bytes + Send + Sync>),
}

impl Command {
    pub(crate) fn bytes(&self) -> &Bytes {
        match self {
            Command::Placed(bytes) => bytes,
            Command::Proposed(..) => unreachable!("a command is placed when its entry is formed"),
        }
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Placed(bytes) => write!(f, "Placed({} bytes)", bytes.len()),
            Command::Proposed(_) => f.write_str("Proposed"),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// What a command leads to: bytes that the state chooses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answer(pub(crate) Bytes);

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Terms have one leader at most, so a term is enough to name it.
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type Term = <LeaderId as RaftLeaderId>::Committed;

/// The id of the entry that the leader of a term wrote at an index.
pub(crate) fn log_id(term: u64, index: u64) -> LogId<Term> {
    LogId::new(LeaderId::new(term, 0).to_committed(), index)
}

type Payload = EntryPayload<Command, u64, EmptyNode>;
type PlainEntry = openraft::Entry<Term, Payload>;

/// An entry whose command gets its final bytes when openraft gives the entry its place.
#[derive(Clone, Debug)]
pub(crate) struct Entry(PlainEntry);

impl Entry {
    /// The bytes of its command. `None` for an entry of Raft's own.
    pub(crate) fn command(&self) -> Option<Bytes> {
        self.command_ref().cloned()
    }

    /// As [`Entry::command`], without the reference count.
    pub(crate) fn command_ref(&self) -> Option<&Bytes> {
        match &self.0.payload {
            EntryPayload::Normal(command) => Some(command.bytes()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = Term;
    type Payload = Payload;

    fn new(log_id: LogId<Term>, payload: Payload) -> Self {
        let payload = match payload {
            EntryPayload::Normal(Command::Proposed(place)) => EntryPayload::Normal(Command::Placed(place())),
            other => other,
        };
        Entry(PlainEntry::new(log_id, payload))
    }

    fn log_id_parts(&self) -> (&Term, u64) {
        self.0.log_id_parts()
    }

    fn set_log_id(&mut self, new: LogId<Term>) {
        self.0.set_log_id(new);
    }

    fn get_membership(&self) -> Option<Membership<u64, EmptyNode>> {
        self.0.payload.get_membership()
    }
}

impl StoredEntry for Entry {
    fn kind(&self) -> EntryKind {
        self.0.kind()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        StoredEntry::encode(&self.0, out);
    }

    fn decode(log_id: LogId<Term>, kind: EntryKind, bytes: &[u8]) -> io::Result<Self> {
        <PlainEntry as StoredEntry>::decode(log_id, kind, bytes).map(Entry)
    }
}

impl Stored for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Command::Placed(bytes) => out.extend_from_slice(bytes),
            Command::Proposed(..) => unreachable!("a command is placed when its entry is formed"),
        }
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(Command::Placed(Bytes::copy_from_slice(bytes)))
    }
}

/// Hears what has become of a command.
pub(crate) struct Callback<T>(pub(crate) Box<dyn FnOnce(T) + Send>);

impl<T: 'static> Responder<Types, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// What the logs of a node are made of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Command;
    type R = Answer;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::Vote<LeaderId>;
    type Payload = Payload;
    type Entry = Entry;
    type Responder<T: OptionalSend + 'static> = Callback<T>;
    type Batch<T: OptionalSend + 'static> = InlineBatch<T>;
    type AsyncRuntime = super::runtime::Runtime;
    type ErrorSource = BoxedErrorSource;
}
