//! One transactional id: which producer has it, and how its transaction stands. A pure state machine.

use std::collections::BTreeSet;

use proglog_replication::raft::Bug;
use proglog_wire::batch::{Marker, TRANSACTIONAL_IDS};
use serde::{Deserialize, Serialize};

use super::assigned::Unclaimed;
use super::id_skip::has_jumped;
use super::limits::TRANSACTION_LEVEL;
use super::stored::stored;
use super::topic::Place;

/// Only markers have this epoch: the producer gets a new id instead. Tests get there soon.
const EPOCH_MAX: i16 = if cfg!(test) { 4 } else { i16::MAX };

/// A producer that has a transactional id, or had it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub id: i64,
    pub epoch: i16,
}

impl Holder {
    /// It counts with the ids of idempotent producers.
    pub(super) fn new(next_id: &mut i64) -> Holder {
        *next_id += 1;
        Holder { id: TRANSACTIONAL_IDS.start + *next_id - 1, epoch: 0 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Its producer has begun none.
    #[default]
    Empty,
    Open,
    /// It is decided, and some partitions may lack their markers.
    Ending {
        commits: bool,
    },
    Ended {
        commits: bool,
    },
}

impl Phase {
    /// In Kafka's words.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Empty => "Empty",
            Phase::Open => "Ongoing",
            Phase::Ending { commits: true } => "PrepareCommit",
            Phase::Ending { commits: false } => "PrepareAbort",
            Phase::Ended { commits: true } => "CompleteCommit",
            Phase::Ended { commits: false } => "CompleteAbort",
        }
    }

    /// Whether readers may be waiting for it.
    pub fn is_busy(self) -> bool {
        matches!(self, Phase::Open | Phase::Ending { .. })
    }
}

/// Why a producer is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TransactionFault {
    #[error("the transactional id is not known, or has another producer id")]
    Unknown,
    #[error("a newer producer has the transactional id, or the server has aborted its transaction")]
    Fenced,
    #[error("the transaction before this one is still ending")]
    Busy,
    #[error("no such transaction is open")]
    NotOpen,
    #[error("there are too many transactional ids; idle ones are forgotten within an hour")]
    TooMany,
    #[error("the transaction has too many partitions, groups or offsets")]
    TooLarge,
    #[error("the partition has too many aborted transactions: delete old records, or enable tiered storage")]
    TooManyAborted,
    #[error(transparent)]
    Group(#[from] Unclaimed),
    #[error("transactions need level {TRANSACTION_LEVEL}: upgrade all nodes first")]
    Level,
    #[error("this node does not coordinate transactions")]
    Elsewhere,
    /// The request may have had its effect.
    #[error("the metadata log is unavailable")]
    Unavailable,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    pub holder: Holder,
    /// What the same producer was before. It may not have heard of the change.
    pub(super) previous: Option<Holder>,
    pub timeout_ms: i32,
    pub phase: Phase,
    /// Of its last transaction; 0 if it had none.
    pub number: u64,
    pub begun_ms: i64,
    pub(super) used_ms: i64,
    /// Those that get a marker.
    pub partitions: BTreeSet<Place>,
    pub groups: BTreeSet<String>,
    /// What its markers say.
    pub(super) marks_as: Holder,
    /// The server has aborted it.
    pub(super) was_taken: bool,
    /// A producer has begun anew since it was decided.
    pub(super) is_inherited: bool,
    /// What its partitions, groups and offsets take of the state.
    pub(super) content_bytes: u64,
}

stored!(struct Holder { id, epoch });
stored!(enum Phase {
    0 => Empty {},
    1 => Open {},
    2 => Ending { commits },
    3 => Ended { commits },
});
stored!(struct Transaction {
    holder, previous, timeout_ms, phase, number, begun_ms, used_ms, partitions, groups, marks_as, was_taken, is_inherited, content_bytes
});

impl Transaction {
    /// The marker that its partitions are owed.
    pub fn marker(&self) -> Option<Marker> {
        let (Phase::Ending { commits }, Holder { id, epoch }) = (self.phase, self.marks_as) else {
            return None;
        };
        Some(Marker { producer_id: id, epoch, commits, number: self.number, first_offset: None })
    }

    fn check_holder(&self, holder: Holder) -> Result<(), TransactionFault> {
        match holder {
            _ if holder == self.holder || Bug::ServesZombies.is_planted() => Ok(()),
            Holder { id, .. }
                if id == self.holder.id || id == self.marks_as.id || self.previous == Some(holder) =>
            {
                Err(TransactionFault::Fenced)
            }
            _ => Err(TransactionFault::Unknown),
        }
    }

    /// Whether a producer may add to its transaction, or begin one.
    pub(crate) fn check(&self, holder: Holder) -> Result<(), TransactionFault> {
        self.check_holder(holder)?;
        if self.marker().is_some() { Err(TransactionFault::Busy) } else { Ok(()) }
    }

    fn raise_epoch(&mut self, next_id: &mut i64) {
        self.previous = Some(self.holder);
        // After a rollback, the lost history may have given the next epochs to other producers.
        let is_stale = has_jumped(self.holder.id.saturating_sub(TRANSACTIONAL_IDS.start), *next_id);
        self.holder = match self.holder.epoch.saturating_add(1) {
            epoch if epoch < EPOCH_MAX && !is_stale => Holder { epoch, ..self.holder },
            _ => Holder::new(next_id),
        };
    }

    fn decide(&mut self, commits: bool, raises: bool, next_id: &mut i64) {
        self.phase =
            if self.partitions.is_empty() { Phase::Ended { commits } } else { Phase::Ending { commits } };
        self.marks_as = Holder { epoch: self.holder.epoch.saturating_add(raises.into()), ..self.holder };
        (self.previous, self.was_taken, self.is_inherited) = (None, false, false);
        if raises {
            self.raise_epoch(next_id);
        }
    }

    /// Aborts what is open without being asked by its producer.
    pub(super) fn take_away(&mut self, next_id: &mut i64) {
        if self.phase == Phase::Open {
            self.decide(false, true, next_id);
            self.was_taken = true;
        }
    }

    /// Gives the id to a new producer, or a new epoch to the one that `expected` it.
    pub(super) fn init(
        &mut self,
        expected: Option<Holder>,
        next_id: &mut i64,
    ) -> Result<(), TransactionFault> {
        match expected {
            Some(_) if expected == self.previous => return Ok(()),
            Some(expected) if expected != self.holder => return Err(TransactionFault::Fenced),
            _ => {}
        }
        self.take_away(next_id);
        self.raise_epoch(next_id);
        (self.previous, self.is_inherited) = (expected, true);
        if !self.phase.is_busy() {
            self.phase = Phase::Empty;
        }
        Ok(())
    }

    /// Goes on after entries may have been lost. They may have opened a transaction, added to one, or raised the epoch. So whatever its
    /// producer has begun cannot commit, and it needs a new id.
    pub(super) fn renew(&mut self, next_id: &mut i64) {
        if self.phase == Phase::Open {
            self.decide(false, true, next_id);
        } else {
            self.previous = Some(self.holder);
        }
        (self.holder, self.is_inherited) = (Holder::new(next_id), true);
    }

    /// With `raises`, as in KIP-890, each end uses an epoch up: a request that comes late cannot end the next transaction.
    pub(super) fn end(
        &mut self,
        holder: Holder,
        commits: bool,
        raises: bool,
        next_id: &mut i64,
    ) -> Result<(), TransactionFault> {
        let is_repeated = if raises { self.previous == Some(holder) } else { self.holder == holder };
        if let Phase::Ending { commits: decided } | Phase::Ended { commits: decided } = self.phase
            && is_repeated
            && !self.is_inherited
        {
            let fault = if self.was_taken { TransactionFault::Fenced } else { TransactionFault::NotOpen };
            return if decided == commits { Ok(()) } else { Err(fault) };
        }
        self.check(holder)?;
        // Its producer cannot know whether a batch that has failed has begun one.
        if self.phase != Phase::Open && (commits || !raises) {
            return Err(TransactionFault::NotOpen);
        }
        self.decide(commits, raises, next_id);
        Ok(())
    }

    /// Notes that all partitions have their markers.
    pub(super) fn close(&mut self) {
        if let Phase::Ending { commits } = self.phase {
            self.phase = if self.is_inherited { Phase::Empty } else { Phase::Ended { commits } };
            self.partitions = BTreeSet::new();
        }
    }
}
