//! Replays transactions across gaps.
//!
//! Producer ids and transaction numbers are counted, so those that a replay gives out after a gap are provisional. Later steps name
//! the true ones, and the markers in the partitions hold the decisions that were lost.

use std::collections::BTreeMap;

use proglog_wire::batch::TRANSACTIONAL_IDS;

use super::evidence::{Evidence, PartitionLogs};
use super::report::{Outcome, Report};
use crate::meta::state::MetaState;
use crate::meta::transaction::{Holder, Phase, Transaction};
use crate::meta::transactions::{Step, TransactionChange};

/// More transactions than gaps can hide.
const SKIPPED_NUMBERS: u64 = 1 << 32;
/// For an id whose `Init` is lost. Its producer is fenced, and the next one brings its own timeout.
const TIMEOUT_MS: i32 = 60_000;

/// What is certain about a transactional id.
#[derive(Default)]
struct Known {
    /// Its newest true producer id.
    producer_id: i64,
    /// The true number of a transaction that was decided.
    decided: u64,
    /// No gap can hide a transaction between that one and the current one.
    is_consecutive: bool,
    /// A gap may hide the step before its next one.
    follows_gap: bool,
}

pub(super) struct TransactionReplay<'a> {
    logs: &'a dyn PartitionLogs,
    known: BTreeMap<String, Known>,
}

/// Applies a step that the log has lost.
fn infer(state: &mut MetaState, id: &str, step: Step) {
    let _not_needed = state.change_transaction(TransactionChange { id: id.to_string(), now_ms: 0, step });
}

/// Decides the open transaction of an id, if it has one.
fn decide(state: &mut MetaState, id: &str, commits: bool) {
    if let Some(holder) = state.transactions.get(id).filter(|it| it.phase == Phase::Open).map(|it| it.holder)
    {
        infer(state, id, Step::End { holder, commits, raises: false });
    }
}

/// Ends a transaction whose partitions have their markers. If its decision is unknown, its offsets are dropped.
fn close(state: &mut MetaState, id: &str, report: &mut Report) {
    let Some(&Transaction { number, phase, .. }) = state.transactions.get(id) else { return };
    if phase == Phase::Open {
        report.add(Outcome::TransactionUnknown, id);
        decide(state, id, false);
    }
    infer(state, id, Step::Close { number });
}

impl<'a> TransactionReplay<'a> {
    pub(super) fn new(state: &MetaState, evidence: &Evidence<'a>) -> Self {
        let known = state.transactions.all().map(|(id, it)| {
            let decided = it.number.saturating_sub(it.phase.is_busy().into());
            (
                id.clone(),
                Known { producer_id: it.holder.id, decided, is_consecutive: true, follows_gap: false },
            )
        });
        TransactionReplay { logs: evidence.logs, known: known.collect() }
    }

    /// Decides the open transactions that have a marker, since the gap may hide their decision.
    pub(super) fn cross_gap(&mut self, state: &mut MetaState) {
        for (id, known) in &mut self.known {
            let is_consecutive = std::mem::take(&mut known.is_consecutive);
            let is_handled = std::mem::replace(&mut known.follows_gap, true);
            let Some(busy) = state.transactions.get(id).filter(|it| it.phase.is_busy() && !is_handled) else {
                continue;
            };
            let mut number = known.decided + 1;
            let find = |partition: &_| self.logs.marker_after(*partition, busy.holder.id, known.decided);
            if busy.phase == Phase::Open
                && is_consecutive
                && let Some(marker) =
                    busy.partitions.iter().filter_map(find).min_by_key(|marker| marker.number)
            {
                number = marker.number;
                decide(state, id, marker.commits);
            }
            // With a greater number than its true one, its marker could end a later transaction of the producer.
            if let Some(ending) = state.transactions.by_id.get_mut(id).filter(|it| it.marker().is_some()) {
                (ending.number, known.decided) = (number, number);
            }
        }
    }

    pub(super) fn replay(
        &mut self,
        state: &mut MetaState,
        mut change: TransactionChange,
        report: &mut Report,
    ) {
        let id = change.id.as_str();
        let known =
            self.known.entry(id.to_string()).or_insert(Known { follows_gap: true, ..Known::default() });
        match &mut change.step {
            Step::Init { expected: Some(holder), .. } => known.follow_producer(state, id, *holder, report),
            Step::Add { holder, .. } | Step::End { holder, .. } => known.resume(state, id, *holder, report),
            Step::Offsets { holder, claim, adds, .. } => {
                // The step that added the group may be lost, and so may a rebalance. A producer aborts after a refusal.
                (*claim, *adds) = (None, true);
                known.resume(state, id, *holder, report);
            }
            Step::Abort { number } | Step::Close { number } if *number < known.decided => return,
            Step::Abort { number } => *number = state.transactions.get(id).map_or(0, |it| it.number),
            Step::Close { number } => {
                let is_open = state.transactions.get(id).is_some_and(|it| it.phase == Phase::Open);
                // A repeated step may arrive after the next transaction has begun.
                if *number > known.decided || !is_open && !known.is_consecutive {
                    close(state, id, report);
                }
                (known.decided, known.is_consecutive, known.follows_gap) = (*number, true, false);
                state.transactions.last_number = state.transactions.last_number.max(*number);
                return;
            }
            _ => {}
        }
        let _refused_as_before = state.change_transaction(change);
    }

    /// Aborts what is open, and gives the markers that are still owed numbers that their partitions accept.
    pub(super) fn finish(self, state: &mut MetaState, report: &mut Report) {
        if state.transactions.all().len() == 0 {
            return;
        }
        state.transactions.last_number += SKIPPED_NUMBERS;
        for (id, known) in &self.known {
            state.next_producer_id =
                state.next_producer_id.max(known.producer_id - TRANSACTIONAL_IDS.start + 1);
            let Some(&Transaction { number, phase, .. }) = state.transactions.get(id) else { continue };
            if phase == Phase::Open {
                infer(state, id, Step::Abort { number });
                if known.follows_gap {
                    report.add(Outcome::TransactionUnknown, id);
                }
            }
            let table = &mut state.transactions;
            if (phase == Phase::Open || phase.is_busy() && !known.follows_gap)
                && let Some(ending) = table.by_id.get_mut(id)
            {
                table.last_number += 1;
                ending.number = table.last_number;
            }
        }
    }
}

impl Known {
    /// Gives the id to the producer that a step names, unless that producer was fenced.
    fn follow_producer(&mut self, state: &mut MetaState, id: &str, holder: Holder, report: &mut Report) {
        if state.transactions.get(id).is_none() {
            infer(state, id, Step::Init { timeout_ms: TIMEOUT_MS, expected: None });
        }
        let Some(current) = state.transactions.get(id).map(|it| it.holder) else { return };
        let is_provisional = current.id != self.producer_id;
        let is_newer = match holder.id > self.producer_id {
            true => !is_provisional || self.follows_gap || holder.epoch >= current.epoch,
            false => holder.id == current.id && holder.epoch > current.epoch,
        };
        if is_newer && TRANSACTIONAL_IDS.contains(&holder.id) {
            close(state, id, report);
            self.producer_id = holder.id;
            state.transactions.by_id.entry(id.to_string()).and_modify(|it| it.holder = holder);
        }
    }

    /// Prepares for a producer's step. After a gap, the start of its transaction may be lost, and the end of the one before.
    fn resume(&mut self, state: &mut MetaState, id: &str, holder: Holder, report: &mut Report) {
        self.follow_producer(state, id, holder, report);
        let Some(current) = state.transactions.get(id).filter(|it| it.holder == holder) else { return };
        if std::mem::take(&mut self.follows_gap) && current.phase != Phase::Open {
            // The step may also continue the transaction that was decided at the gap, whose partitions need their markers.
            let partitions = current.partitions.clone();
            close(state, id, report);
            infer(state, id, Step::Add { holder, partitions, group: None });
        }
    }
}
