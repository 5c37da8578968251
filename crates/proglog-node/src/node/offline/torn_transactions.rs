//! Names the transactions that a rescued node may have in part, because its replicas and its metadata log end at different moments.
//!
//! Cutting all logs back to a common moment would drop acknowledged records that no other node has any more.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs_raft::EntryKind;
use proglog_partition::partition::{Command, PartitionState};
use proglog_replication::raft::{GroupError, final_state, note_rescue_loss, visit_states};
use proglog_wire::batch::Marker;

use super::logs::open_stopped;
use crate::meta::{MetaState, Phase, Place, Replayed};
use crate::node::backup_label::BackupLabel;
use crate::node::layout::{META_DIR, META_GROUP, group_of, place_of_dir};

/// A loss describes so many transactions, and counts the others.
const DESCRIBED_MAX: usize = 32;

/// Puts them on the node's list of losses. A log that cannot be read does not stop the rescue, which names its damage.
pub(super) fn note_torn_transactions(env: &Env, dir: &Path, logs: &[PathBuf]) -> lsfs::Result<()> {
    if BackupLabel::read(env, dir).is_some_and(|label| label.caught_up) {
        return Ok(());
    }
    let history = if_readable(env, &dir.join(META_DIR), |log| CommitHistory::read(env, log));
    let Some(history) = history.filter(|it| it.state.nodes().len() > 1) else { return Ok(()) };
    let mut undecided = Vec::new();
    for log in logs {
        let known = place_of_dir(log).and_then(|(_, place)| Some((history.state.name_of(place.0)?, place)));
        let Some((topic, place)) = known else { continue };
        let Some(replica) = if_readable(env, log, |log| final_state::<PartitionState>(env, log)) else {
            continue;
        };
        let unfinished = history.unfinished(place, &replica);
        if let Some(first) = unfinished.iter().map(|(offset, _)| *offset).min() {
            let names = list(unfinished.into_iter().map(|(_, name)| name).collect());
            let detail = format!(
                "These transactions may be committed without their records in this partition: {names}"
            );
            note_rescue_loss(env, dir, group_of(place), first as u64, detail)?;
        }
        if replica.last_markers().any(|(_, number)| history.is_undecided(number)) {
            let found = if_readable(env, log, |log| Ok(history.undecided_commits(env, log)?));
            undecided
                .extend(found.into_iter().flatten().map(|name| format!("{name} of {topic}/{}", place.1)));
        }
    }
    if undecided.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "These transactions are committed without their consumer offsets, and may lack records in other partitions: {}",
        list(undecided)
    );
    note_rescue_loss(env, dir, META_GROUP, history.next_index, detail)
}

fn if_readable<T>(env: &Env, log: &Path, read: impl FnOnce(&Path) -> Result<T, GroupError>) -> Option<T> {
    if !lsfs_raft::is_log(env, log).unwrap_or(false) {
        return None;
    }
    read(log).inspect_err(|error| tracing::warn!(dir = %log.display(), %error, "the log is not checked for torn transactions")).ok()
}

fn list(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(DESCRIBED_MAX);
    names.truncate(DESCRIBED_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    names.join(", ")
}

struct DecidedCommit {
    id: String,
    producer_id: i64,
    partitions: Vec<Place>,
    /// Transactions with greater numbers began after all its markers were written.
    last_concurrent: u64,
}

/// The final state of a metadata log, and the commits since its snapshot, by number.
struct CommitHistory {
    state: MetaState,
    next_index: u64,
    commits: BTreeMap<u64, DecidedCommit>,
}

impl CommitHistory {
    fn read(env: &Env, log: &Path) -> Result<CommitHistory, GroupError> {
        let (mut commits, mut next_index) = (BTreeMap::<u64, DecidedCommit>::new(), 0);
        let last = visit_states(env, log, |index, replayed: &Replayed| {
            next_index = index;
            let transactions = replayed.state.transactions();
            for (id, one) in transactions.busy() {
                let Some(marker) = one.marker().filter(|marker| marker.commits) else { continue };
                let commit = commits.entry(one.number).or_insert_with(|| DecidedCommit {
                    id: id.clone(),
                    producer_id: marker.producer_id,
                    partitions: one.partitions.iter().copied().collect(),
                    last_concurrent: 0,
                });
                commit.last_concurrent = transactions.last_number();
            }
        })?;
        for (_, one) in last.state.transactions().busy() {
            commits.entry(one.number).and_modify(|commit| commit.last_concurrent = u64::MAX);
        }
        Ok(CommitHistory { state: last.state, next_index, commits })
    }

    /// The phase of a transaction that is open or ending.
    fn busy_phase(&self, number: u64) -> Option<Phase> {
        self.state.transactions().busy().find(|(_, one)| one.number == number).map(|(_, one)| one.phase)
    }

    fn is_undecided(&self, number: u64) -> bool {
        number > self.state.transactions().last_number() || self.busy_phase(number) == Some(Phase::Open)
    }

    /// The transactional id of a producer, if that is known.
    fn name_of(&self, producer_id: i64) -> String {
        let found = self.state.transactions().all().find(|(_, one)| one.holder.id == producer_id);
        found.map_or_else(|| format!("producer {producer_id}"), |(id, _)| id.clone())
    }

    /// The transactions whose commit markers a replica may lack, each after the first offset that its records can have.
    fn unfinished(&self, place: Place, replica: &PartitionState) -> Vec<(i64, String)> {
        let marked: BTreeMap<i64, u64> = replica.last_markers().collect();
        let mut open: BTreeMap<i64, i64> = replica.open_offsets().collect();
        let (newest, mut found) = (marked.values().copied().max().unwrap_or(0), Vec::new());
        for (number, commit) in &self.commits {
            // A replica forgets old producers, but only when it has later markers.
            let has_marker =
                newest > commit.last_concurrent || marked.get(&commit.producer_id) >= Some(number);
            if !has_marker && commit.partitions.binary_search(&place).is_ok() {
                let first = open.remove(&commit.producer_id).unwrap_or(replica.next_offset());
                found.push((first, format!("{} (transaction {number})", commit.id)));
            }
        }
        open.retain(|producer_id, _| !self.state.transactions().owe_marker(*producer_id, place));
        found.extend(
            open.into_iter().map(|(id, first)| (first, format!("{} (outcome unknown)", self.name_of(id)))),
        );
        found
    }

    /// The transactions that a replica has committed, and the metadata log has not.
    fn undecided_commits(&self, env: &Env, dir: &Path) -> lsfs_raft::Result<Vec<String>> {
        let (log, mut found) = (open_stopped(env, dir)?, Vec::new());
        for index in (log.first_index()?.unwrap_or(u64::MAX)..log.next_index()?).rev() {
            let entry = match log.read(index) {
                Err(error) if error.is_corruption() => continue,
                entry => entry?,
            };
            if entry.kind == EntryKind::Command
                && let Ok(Command::Batch(header)) = Command::decode(&entry.command)
                && let Some(Marker { commits: true, producer_id, number, first_offset, .. }) =
                    Marker::decode(&header, &entry.command)
            {
                if self.is_undecided(number) {
                    let (name, last) = (self.name_of(producer_id), header.base_offset);
                    let first = first_offset.unwrap_or(last);
                    found.push(format!("{name} (transaction {number}) at offsets {first} to {last}"));
                } else if self.busy_phase(number).is_none() {
                    // The metadata log ends after this marker was written, and so has decided all before it.
                    break;
                }
            }
        }
        found.reverse();
        log.stop().map(|()| found)
    }
}
