//! The table of transactional ids. One entry decides a transaction, and commits or drops its offsets.

use std::collections::{BTreeMap, BTreeSet};

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use proglog_wire::batch::Marker;

use super::activation::Semantics;
use super::assigned::Claim;
use super::groups::{Groups, Offsets};
use super::idle_ids::{IdleId, IdleIds, IdleKey, PROTECTED_MS, UNUSED_PROTECTED_MS};
use super::stored::{Stored, stored};
use super::topic::Place;
use super::transaction::{Holder, Phase, Transaction, TransactionFault};

/// What all ids can take of the state, and what each takes beside its name: about 120,000 fit.
const BYTES_MAX: u64 = 16 << 20;
const ID_BYTES: u64 = 100;
/// An id expires after a week without use, as in Kafka.
const IDLE_MS: i64 = 7 * 24 * 60 * 60_000;
/// What the contents of one transaction can take, and those of all. The others wait then.
const CONTENT_BYTES_MAX: u64 = 1 << 20;
const CONTENTS_BYTES_MAX: u64 = 8 << 20;
/// What a partition takes, and a group beside its name.
const PLACE_BYTES: u64 = 8;
const GROUP_BYTES: u64 = 64;

/// What happens to a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransactionChange {
    pub(crate) id: String,
    pub(crate) now_ms: i64,
    pub(crate) step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Init {
        timeout_ms: i32,
        expected: Option<Holder>,
    },
    /// Opens a transaction if none is open.
    Add {
        holder: Holder,
        partitions: BTreeSet<Place>,
        group: Option<String>,
    },
    /// Keeps offsets until the decision. The group must have been added, unless this `adds` it.
    Offsets {
        holder: Holder,
        group: String,
        claim: Option<Claim>,
        adds: bool,
        offsets: Offsets,
    },
    End {
        holder: Holder,
        commits: bool,
        raises: bool,
    },
    /// Its time is over, or an operator says so.
    Abort {
        number: u64,
    },
    Close {
        number: u64,
    },
    /// Forgets all idle ids, and names none.
    Expire,
}

/// The holder of the id and the number of its transaction, after a change.
pub(crate) type Changed = Result<(Holder, u64), TransactionFault>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    pub(super) by_id: BTreeMap<String, Transaction>,
    /// The ids whose transactions are open or ending.
    busy: BTreeSet<String>,
    pub(super) last_number: u64,
    bytes: u64,
    content_bytes: u64,
    idle: IdleIds,
}

stored!(struct TransactionChange { id, now_ms, step });
stored!(enum Step {
    1 => Init { timeout_ms, expected },
    2 => Add { holder, partitions, group },
    3 => Offsets { holder, group, claim, adds, offsets },
    4 => End { holder, commits, raises },
    5 => Abort { number },
    6 => Close { number },
    7 => Expire {},
});

impl Stored for Transactions {
    fn put(&self, out: &mut FieldWriter) {
        self.by_id.put(out);
        self.busy.put(out);
        [self.last_number, self.bytes, self.content_bytes].iter().for_each(|number| number.put(out));
    }

    fn take(fields: &mut FieldReader<'_>, _: &'static str) -> Result<Self, StateFault> {
        let by_id: BTreeMap<String, Transaction> = Stored::take(fields, "by_id")?;
        Ok(Transactions {
            idle: IdleIds::of(&by_id),
            by_id,
            busy: Stored::take(fields, "busy")?,
            last_number: fields.u64("last_number")?,
            bytes: fields.u64("bytes")?,
            content_bytes: fields.u64("content_bytes")?,
        })
    }
}

fn bytes_of(id: &str) -> u64 {
    ID_BYTES + id.len() as u64
}

impl Transactions {
    pub fn get(&self, id: &str) -> Option<&Transaction> {
        self.by_id.get(id)
    }

    pub fn all(&self) -> impl ExactSizeIterator<Item = (&String, &Transaction)> {
        self.by_id.iter()
    }

    /// Those that are open or ending.
    pub fn busy(&self) -> impl Iterator<Item = (&String, &Transaction)> {
        self.busy.iter().filter_map(|id| self.by_id.get_key_value(id))
    }

    pub(super) fn has_room_for(&self, id: &str) -> bool {
        self.bytes + bytes_of(id) <= BYTES_MAX || self.by_id.contains_key(id)
    }

    /// The least recently used ids that must go for this one to fit.
    pub(super) fn evictions_for(
        &self,
        id: &str,
        now_ms: i64,
        semantics: Semantics,
    ) -> Result<Vec<IdleId>, TransactionFault> {
        let (mut evicted, mut bytes) = (Vec::new(), self.bytes + bytes_of(id));
        let mut evictable = self.idle.evictable(now_ms).take_while(|_| semantics == Semantics::Level10);
        while bytes > BYTES_MAX && !self.by_id.contains_key(id) {
            let oldest = evictable.next().ok_or(TransactionFault::TooMany)?;
            bytes -= bytes_of(&oldest.1);
            evicted.push(oldest.clone());
        }
        Ok(evicted)
    }

    /// The ids that [`Step::Expire`] removes. Below level 10, a crowded table loses all that are not protected.
    pub(super) fn expired(&self, now_ms: i64, semantics: Semantics) -> impl Iterator<Item = &IdleId> {
        let idle_ms = match self.bytes {
            bytes if semantics == Semantics::Level10 || bytes < BYTES_MAX / 4 * 3 => IDLE_MS,
            bytes if bytes < BYTES_MAX / 32 * 31 => PROTECTED_MS,
            _ => UNUSED_PROTECTED_MS,
        };
        self.idle.evictable(now_ms).take_while(move |(used_ms, _)| now_ms.saturating_sub(*used_ms) >= idle_ms)
    }

    fn remove(&mut self, ids: Vec<IdleId>) {
        for (_, id) in ids {
            let one = self.by_id.remove(&id).expect("the index has only ids of the table");
            assert!(!one.phase.is_busy(), "the id {id} is removed during its transaction");
            self.idle.update(&id, IdleKey::of(&one), None);
            self.bytes = self.bytes.saturating_sub(bytes_of(&id));
        }
    }

    /// The number of the newest transaction.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Whether the transaction of a marker is decided, and not otherwise than the marker says.
    pub(crate) fn has_decided(&self, marker: &Marker) -> bool {
        let agrees = |one: &Transaction| one.phase == Phase::Ending { commits: marker.commits };
        marker.number <= self.last_number
            && self.busy().all(|(_, one)| one.number != marker.number || agrees(one))
    }

    /// Whether a partition is going to get a marker of this producer.
    pub(crate) fn owe_marker(&self, producer_id: i64, place: Place) -> bool {
        let producer_of = |one: &Transaction| one.marker().map_or(one.holder.id, |marker| marker.producer_id);
        self.busy().any(|(_, one)| producer_of(one) == producer_id && one.partitions.contains(&place))
    }

    /// If it is refused, nothing has changed.
    pub(super) fn apply(
        &mut self,
        change: TransactionChange,
        groups: &mut Groups,
        next_id: &mut i64,
        semantics: Semantics,
    ) -> Changed {
        let TransactionChange { id, now_ms, step } = change;
        let Some(one) = self.by_id.get_mut(&id) else {
            return self.apply_to_none(id, now_ms, &step, next_id, semantics);
        };
        let was_idle = IdleKey::of(one);
        let mut open = |one: &mut Transaction, group: Option<&String>, more_bytes: u64| {
            let more_bytes = more_bytes
                + group
                    .filter(|group| !one.groups.contains(*group))
                    .map_or(0, |group| GROUP_BYTES + group.len() as u64);
            if one.content_bytes + more_bytes > CONTENT_BYTES_MAX {
                return Err(TransactionFault::TooLarge);
            }
            if self.content_bytes + more_bytes > CONTENTS_BYTES_MAX {
                return Err(TransactionFault::Busy);
            }
            if one.phase != Phase::Open {
                self.last_number += 1;
                (one.phase, one.number, one.begun_ms) = (Phase::Open, self.last_number, now_ms);
            }
            one.content_bytes += more_bytes;
            self.content_bytes += more_bytes;
            one.groups.extend(group.cloned());
            Ok(())
        };
        match step {
            Step::Init { timeout_ms, expected } => {
                one.init(expected, next_id)?;
                one.timeout_ms = timeout_ms;
            }
            Step::Add { holder, partitions, group } => {
                one.check(holder)?;
                let new = partitions.difference(&one.partitions).count() as u64;
                open(one, group.as_ref(), new * PLACE_BYTES)?;
                one.partitions.extend(partitions);
            }
            Step::Offsets { holder, group, claim, adds, offsets } => {
                one.check(holder)?;
                if !adds && !one.groups.contains(&group) {
                    return Err(TransactionFault::NotOpen);
                }
                groups.check_takes_commits(&group)?;
                claim.map_or(Ok(()), |claim| groups.check_claim(&group, &claim, &offsets))?;
                let more_bytes = groups.bytes_to_hold(&group, one.number, &offsets);
                open(one, Some(&group), more_bytes)?;
                if semantics == Semantics::Level10 {
                    groups.note_sent(&group, one.number, &offsets);
                }
                groups.hold(&group, one.number, offsets, now_ms);
            }
            Step::End { holder, commits, raises } => one.end(holder, commits, raises, next_id)?,
            Step::Abort { number } if number == one.number && one.phase == Phase::Open => {
                one.take_away(next_id)
            }
            Step::Close { number } if number == one.number => one.close(),
            Step::Abort { .. } | Step::Close { .. } | Step::Expire => return Err(TransactionFault::NotOpen),
        }
        one.used_ms = one.used_ms.max(now_ms);
        self.idle.update(&id, was_idle, IdleKey::of(one));
        let changed = (one.holder, one.number);
        self.follow(id, groups);
        Ok(changed)
    }

    /// Does what follows from the phase of a transaction.
    fn follow(&mut self, id: String, groups: &mut Groups) {
        let Some(one) = self.by_id.get_mut(&id) else { return };
        if one.phase != Phase::Open {
            let commits =
                matches!(one.phase, Phase::Ending { commits: true } | Phase::Ended { commits: true });
            std::mem::take(&mut one.groups)
                .iter()
                .for_each(|group| groups.release(group, one.number, commits));
        }
        if one.phase.is_busy() {
            self.busy.insert(id);
        } else {
            self.busy.remove(&id);
            self.content_bytes -= std::mem::take(&mut one.content_bytes);
        }
    }

    fn apply_to_none(
        &mut self,
        id: String,
        now_ms: i64,
        step: &Step,
        next_id: &mut i64,
        semantics: Semantics,
    ) -> Changed {
        match *step {
            Step::Init { timeout_ms, expected: previous } => {
                let evicted = self.evictions_for(&id, now_ms, semantics)?;
                self.remove(evicted);
                let holder = Holder::new(next_id);
                self.bytes += bytes_of(&id);
                let new = Transaction {
                    holder,
                    previous,
                    marks_as: holder,
                    timeout_ms,
                    used_ms: now_ms,
                    ..Transaction::default()
                };
                self.idle.update(&id, None, IdleKey::of(&new));
                self.by_id.insert(id, new);
                Ok((holder, 0))
            }
            Step::Expire => {
                let expired = self.expired(now_ms, semantics).cloned().collect();
                self.remove(expired);
                Ok(Default::default())
            }
            _ => Err(TransactionFault::Unknown),
        }
    }

    /// See [`Transaction::renew`].
    pub(super) fn renew(&mut self, groups: &mut Groups, next_id: &mut i64) {
        self.by_id.values_mut().for_each(|one| one.renew(next_id));
        self.busy.clone().into_iter().for_each(|id| self.follow(id, groups));
        self.idle = IdleIds::of(&self.by_id);
    }
}
