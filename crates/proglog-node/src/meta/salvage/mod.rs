//! Rebuilds the metadata from a log with gaps, when no other replica can fill them.
//!
//! A plain replay would be wrong: ids are counted as commands are applied, and commands are refused unless they follow their
//! predecessors. So each table has a replay here that takes its ids from [`Evidence`] on the node's disk, or from later commands.
//! The result is stored as a snapshot, so no other node or version ever has to repeat this replay.

mod access;
mod entry;
mod evidence;
mod groups;
mod nodes;
mod producers;
mod report;
mod schemas;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;

use lsfs_raft::StateFault;
use proglog_replication::raft::LogFragment;

use super::command::MetaCommand;
use super::state::MetaState;
use access::AccessReplay;
use entry::Entry;
pub(crate) use evidence::{Evidence, PartitionLogs, PartitionProducers, TopicFolder};
use report::Report;
use topics::TopicReplay;
use transactions::TransactionReplay;

/// Applies `tail`, which begins with a gap, to the state before it. Also returns what an operator has to know.
pub(crate) fn salvage(
    mut state: MetaState,
    tail: &[LogFragment],
    evidence: &Evidence<'_>,
) -> Result<(MetaState, String), StateFault> {
    assert!(matches!(tail.first(), Some(LogFragment::Gap(_))), "a log without gaps needs no salvage");
    let mut entries = tail.iter().map(Entry::decode).collect::<Result<Vec<_>, _>>()?;
    // A recovered cluster begins with a whole state, which only an untouched state accepts.
    if let Some(command @ MetaCommand::Recover { .. }) = entries.get(1).and_then(Entry::command) {
        let _refused_as_before = state.apply(command.clone());
    }
    let mut report = Report::of_gaps(tail);
    schemas::drop_refused(&mut entries);
    nodes::add_own(&mut state, evidence);
    let mut access = AccessReplay::new(&state, &entries, evidence);
    let mut transactions = TransactionReplay::new(&state, &entries, evidence, &mut report);
    let mut topics = TopicReplay::new(&mut state, &entries, evidence);
    let mut share_owners = groups::share_owners(&state);
    // Only the revision of a later schema change shows whether a gap had any.
    let mut schemas_are_unchecked = false;
    for (position, entry) in entries.into_iter().enumerate() {
        let (state, report) = (&mut state, &mut report);
        access.observe(state, &entry);
        match entry {
            Entry::Gap => {
                topics.adopt_at(state, position, report);
                access.redo_lost(state, report);
                transactions.cross_gap(state);
                schemas_are_unchecked = true;
            }
            entry if entry.created_topic().is_some() => topics.create(state, position, entry, report),
            entry if nodes::replay(state, &entry, evidence) => {}
            Entry::Command(MetaCommand::NoteCopied { .. }) => {}
            Entry::Command(MetaCommand::CommitOffsets { group, time_ms, offsets, .. }) => {
                groups::commit(state, group, time_ms, offsets);
            }
            Entry::Assigned(change) => groups::replay_assigned(state, change),
            Entry::Share(change) => groups::replay_share(state, change, &mut share_owners),
            Entry::Transaction(change) => transactions.replay(state, change, report),
            Entry::Schema(change) => {
                schemas_are_unchecked &= change.revision < state.schemas.revision;
                schemas::replay(state, change, report);
            }
            entry => entry.apply(state),
        }
    }
    nodes::finish(&mut state, evidence);
    topics.finish(&mut state, &mut report);
    groups::remove_members(&mut state);
    if schemas_are_unchecked {
        schemas::report_unknown(&state, &mut report);
    }
    schemas::remove_dangling(&mut state, &mut report);
    access.finish(&mut state, &mut report);
    transactions.finish(&mut state, &mut report);
    // Each gap may hide ids that were given out. This also fences transactional producers.
    for _ in tail.iter().filter(|fragment| matches!(fragment, LogFragment::Gap(_))).take(SKIPS_MAX) {
        let _never_refused = state.apply(MetaCommand::SkipNumbers);
    }
    Ok((state, report.to_string()))
}

/// So many skips leave out more ids than a log has entries after its snapshot.
const SKIPS_MAX: usize = 100;
