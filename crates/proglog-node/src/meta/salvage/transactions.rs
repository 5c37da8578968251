//! Replays transactions across gaps.
//!
//! Producer ids and transaction numbers are counted, so those that a replay gives out after a gap are provisional. Later steps name
//! the true ones, and the markers in the partitions hold the decisions that were lost.

use std::collections::BTreeMap;

use proglog_wire::batch::{Marker, TRANSACTIONAL_IDS};

use super::entry::Entry;
use super::evidence::{Evidence, PartitionLogs};
use super::producers::ProducerPartitions;
use super::report::{Outcome, Report};
use crate::meta::state::MetaState;
use crate::meta::topic::Place;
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
    /// The marker that decided a transaction at a gap. Until a `Close`, later steps may still belong to that transaction.
    found_marker: Option<Marker>,
}

pub(super) struct TransactionReplay<'a> {
    logs: &'a dyn PartitionLogs,
    may_lag: bool,
    producers: BTreeMap<i64, ProducerPartitions>,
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
    pub(super) fn new(
        state: &MetaState,
        entries: &[Entry],
        evidence: &Evidence<'a>,
        report: &mut Report,
    ) -> Self {
        let known = state.transactions.all().map(|(id, it)| {
            let decided = it.number.saturating_sub(it.phase.is_busy().into());
            (
                id.clone(),
                Known { producer_id: it.holder.id, decided, is_consecutive: true, ..Known::default() },
            )
        });
        let known: BTreeMap<String, Known> = known.collect();
        let is_used = !known.is_empty() || entries.iter().any(|entry| matches!(entry, Entry::Transaction(_)));
        let producers =
            if is_used { ProducerPartitions::read_all(evidence, report) } else { BTreeMap::new() };
        TransactionReplay { logs: evidence.logs, may_lag: evidence.may_lag, producers, known }
    }

    /// Decides the open transactions that have a marker, since the gap may hide their decision.
    pub(super) fn cross_gap(&mut self, state: &mut MetaState) {
        for (id, known) in &mut self.known {
            let is_consecutive = std::mem::take(&mut known.is_consecutive);
            let is_handled = std::mem::replace(&mut known.follows_gap, true);
            let Some(busy) = state.transactions.get(id).filter(|it| it.phase.is_busy() && !is_handled) else {
                continue;
            };
            let mut number = known.decided + u64::from(known.found_marker.is_none());
            let mut partitions = busy.partitions.clone();
            if let Some(producer) = self.producers.get(&busy.holder.id)
                && !self.may_lag
                && producer.is_unfinished(&partitions, number)
            {
                // The only marker may be in a partition whose enlistment is lost.
                partitions.extend(
                    producer.last_markers.keys().copied().filter(|it| !producer.lacks_marker(it, number)),
                );
            }
            let find = |partition: &Place| self.logs.marker_after(*partition, busy.holder.id, known.decided);
            if busy.phase == Phase::Open
                && is_consecutive
                && let Some(marker) = partitions.iter().filter_map(find).min_by_key(|marker| marker.number)
            {
                (number, known.found_marker) = (marker.number, Some(marker));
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
            Step::Add { holder, .. } => known.resume(state, id, *holder, &self.producers, report),
            Step::End { holder, commits, .. } => {
                // A lost abort may have fenced the producer, so that this step was refused.
                if let Some(marker) = known.found_marker
                    && marker.producer_id == holder.id
                    && marker.epoch > holder.epoch
                {
                    *commits &= marker.commits;
                }
                known.resume(state, id, *holder, &self.producers, report);
            }
            Step::Offsets { holder, claim, adds, .. } => {
                // The step that added the group may be lost, and so may a rebalance. A producer aborts after a refusal.
                (*claim, *adds) = (None, true);
                known.resume(state, id, *holder, &self.producers, report);
            }
            Step::Abort { number } | Step::Close { number } if *number < known.decided => return,
            Step::Abort { number } => *number = state.transactions.get(id).map_or(0, |it| it.number),
            Step::Close { number } => {
                let is_open = state.transactions.get(id).is_some_and(|it| it.phase == Phase::Open);
                let is_end_lost = known.follows_gap && known.found_marker.is_some();
                // A repeated step may arrive after the next transaction has begun.
                if *number > known.decided || is_end_lost || !is_open && !known.is_consecutive {
                    close(state, id, report);
                }
                (known.decided, known.is_consecutive, known.follows_gap) = (*number, true, false);
                known.found_marker = None;
                state.transactions.last_number = state.transactions.last_number.max(*number);
                return;
            }
            _ => {}
        }
        let _refused_as_before = state.change_transaction(change);
    }

    /// The producer id and epoch of the commit markers for the transaction that is open at `epoch`, if its commit is certain.
    fn proven_commit(
        &self,
        last: &Transaction,
        known: &Known,
        producer: &ProducerPartitions,
        epoch: i16,
    ) -> Option<Holder> {
        let is_last = match last.phase {
            Phase::Ending { commits: true } => {
                !known.follows_gap || producer.is_unfinished(&last.partitions, last.number)
            }
            // No `Close` has ended it: all its enlistments are lost.
            Phase::Ended { commits: true } => !known.follows_gap && !known.is_consecutive,
            _ => false,
        };
        if is_last && last.marks_as.id == known.producer_id && last.marks_as.epoch >= epoch {
            return Some(last.marks_as);
        }
        // A commit that raises the epoch, as in KIP-890, identifies its transaction by that epoch.
        let raised = Holder { id: known.producer_id, epoch: epoch.checked_add(1)? };
        if last.marks_as == raised
            && matches!(last.phase, Phase::Ending { commits: true } | Phase::Ended { commits: true })
        {
            return Some(raised);
        }
        let (partition, number) = producer.last_markers.iter().max_by_key(|(_, number)| **number)?;
        let marker = self.logs.marker_after(*partition, raised.id, number.checked_sub(1)?)?;
        (marker.commits && marker.epoch == raised.epoch).then_some(raised)
    }

    /// Extends a commit to all partitions in which its transaction is open. Returns `None` if there is no such commit.
    fn complete_commit(
        &self,
        state: &mut MetaState,
        id: &str,
        known: &Known,
        report: &mut Report,
    ) -> Option<()> {
        let producer = self.producers.get(&known.producer_id).filter(|_| !self.may_lag)?;
        let epoch = producer.open_epochs.values().copied().max().filter(|epoch| *epoch >= 0)?;
        let last = state.transactions.get(id)?;
        let marks_as = self.proven_commit(last, known, producer, epoch)?;
        let (holder, mut partitions) = (last.holder, last.partitions.clone());
        partitions.extend(producer.open_epochs.iter().filter(|(_, open)| **open == epoch).map(|(it, _)| *it));
        close(state, id, report);
        infer(state, id, Step::Add { holder, partitions, group: None });
        decide(state, id, true);
        state.transactions.by_id.get_mut(id)?.marks_as = marks_as;
        Some(())
    }

    /// Names the partitions whose open transaction gets no commit marker, unless no gap can hide its commit.
    fn report_aborted(&self, state: &MetaState, report: &mut Report) {
        let owed: BTreeMap<_, _> = state
            .transactions
            .busy()
            .filter_map(|(id, it)| {
                Some((it.marks_as.id, (it.marker()?, &it.partitions, self.known.get(id)?)))
            })
            .collect();
        for (producer_id, producer) in &self.producers {
            for partition in producer.open_epochs.keys() {
                let is_certain = owed.get(producer_id).is_some_and(|(marker, partitions, known)| {
                    (marker.commits || known.is_consecutive)
                        && partitions.contains(partition)
                        && producer.lacks_marker(partition, marker.number)
                });
                if !is_certain && let Some(topic) = state.name_of(partition.0) {
                    report.add(
                        Outcome::TransactionAborted,
                        format!("{topic}/{} (producer {producer_id})", partition.1),
                    );
                }
            }
        }
    }

    /// Aborts what is open, and gives the markers that are still owed numbers that their partitions accept.
    pub(super) fn finish(self, state: &mut MetaState, report: &mut Report) {
        if state.transactions.all().len() == 0 {
            return self.report_aborted(state, report);
        }
        state.transactions.last_number += SKIPPED_NUMBERS;
        for (id, known) in &self.known {
            state.next_producer_id =
                state.next_producer_id.max(known.producer_id - TRANSACTIONAL_IDS.start + 1);
            if self.complete_commit(state, id, known, report).is_some() {
                continue;
            }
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
        self.report_aborted(state, report);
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
    fn resume(
        &mut self,
        state: &mut MetaState,
        id: &str,
        holder: Holder,
        producers: &BTreeMap<i64, ProducerPartitions>,
        report: &mut Report,
    ) {
        self.follow_producer(state, id, holder, report);
        let Some(current) = state.transactions.get(id).filter(|it| it.holder == holder) else { return };
        if std::mem::take(&mut self.follows_gap) && current.phase != Phase::Open {
            // The step may also continue the transaction that was decided at the gap, whose partitions need their markers.
            let mut partitions = current.partitions.clone();
            if let Some(producer) = producers.get(&holder.id) {
                partitions.retain(|partition| producer.lacks_marker(partition, current.number));
            }
            close(state, id, report);
            infer(state, id, Step::Add { holder, partitions, group: None });
        }
    }
}
