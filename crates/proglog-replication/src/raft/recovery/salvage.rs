//! Reads all that verifies of a stopped log whose state needs every command, and restarts that log from a rebuilt state.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use lsfs::Env;
use lsfs_raft::{EntryId, EntryKind, RaftLog};

use super::broken::{GIVEN_UP, SHORT};
use super::leap::LEAP;
use super::losses::{Cause, Loss};
use super::promise::{End, Trust};
use super::rescue::go_on_alone;
use crate::raft::configuration::Configuration;
use crate::raft::entry::LoggedConfiguration;
use crate::raft::error::GroupError;
use crate::raft::local_groups::LocalGroups;
use crate::raft::state::checkpoint::Checkpoint;
use crate::raft::state::files::current_snapshot;
use crate::raft::state::machine::{Applied, State};
use crate::raft::state::snapshot::Snapshot;

/// A part of a log at or after its first lost entry.
#[derive(Clone, Debug)]
pub enum LogFragment {
    Command(Bytes),
    /// The indexes of lost entries. The range is empty if their number is unknown.
    Gap(Range<u64>),
}

/// What verifies of a log.
pub struct SalvagedLog<S> {
    /// The exact state before the first gap.
    pub state: S,
    /// The rest of the log. It is empty, or begins with a gap.
    pub tail: Vec<LogFragment>,
    /// Whether files are damaged, even if the checkpoint covers the damage.
    pub is_damaged: bool,
    /// Whether the snapshot is lost, and no checkpoint replaces it.
    pub is_snapshot_lost: bool,
    /// Whether the log waits to be filled by other replicas.
    pub awaits_leader: bool,
    /// The newest membership that verifies.
    pub members: Option<BTreeSet<u64>>,
    /// An index and a term that this replica has never used.
    pub unused: EntryId,
}

impl<S: State + Default> SalvagedLog<S> {
    /// Verifies every entry of `log`, and compares its end with what the replica has acknowledged.
    pub fn read(env: &Env, log: &RaftLog, groups: &LocalGroups, group: u64) -> Result<Self, GroupError> {
        let (checkpoint, saved) = Checkpoint::open::<S>(env, log.dir())?;
        checkpoint.close()?;
        let (snapshot, is_snapshot_damaged) = match current_snapshot::<S>(log) {
            Err(error) if error.is_damage() => (None, true),
            snapshot => (snapshot?, false),
        };
        let base = saved.into_iter().chain(snapshot).max_by_key(Applied::next_index).unwrap_or_default();
        let (base_next, base_term) = (base.next_index(), End::after(base.last).term);
        let (lost, next, mark) = (log.check()?, log.next_index()?, log.broken()?);
        let (first, promised) = (log.first_index()?.unwrap_or(next), groups.ledger.promise(group).get());
        let acknowledged = promised.held.max(promised.floor);
        let mut end = lost.iter().map(|lost| lost.indexes.end).fold(next.max(base_next), u64::max);
        if End::of(log)? < acknowledged {
            end = end.max(acknowledged.next);
        }
        let term = log.term()?.max(log.last_term()?).max(base_term).max(promised.term).max(acknowledged.term);
        let mut salvaged = SalvagedLog {
            members: base.memberships.last().map(|last| last.members.nodes.clone()),
            state: base.state,
            tail: Vec::new(),
            is_damaged: is_snapshot_damaged || !lost.is_empty() || end > next || mark.is_some(),
            is_snapshot_lost: base_next < first,
            awaits_leader: next == 0 || matches!(mark.as_deref(), Some(SHORT | GIVEN_UP)),
            unused: EntryId { index: end, term: term + 1, leader: 0 },
        };
        let read_until = salvaged.read_entries(log, base_next, base_term)?;
        if read_until < end || mark.is_some() && promised.trust != Trust::Sure {
            salvaged.tail.push(LogFragment::Gap(read_until..end));
        }
        Ok(salvaged)
    }

    /// Reads from the index `next` on, which follows an entry of `term`. Returns the index after the last entry that verifies.
    fn read_entries(&mut self, log: &RaftLog, mut next: u64, mut term: u64) -> Result<u64, GroupError> {
        let unreadable = |error: std::io::Error| GroupError::Raft {
            dir: log.dir().to_path_buf(),
            reason: error.to_string(),
        };
        let mut entries = log.entries(next..)?;
        loop {
            let entry = match entries.next_entry() {
                Ok(Some(entry)) => entry,
                Ok(None) => return Ok(next),
                Err(error) if error.is_corruption() => {
                    entries.skip_to(entries.next_index() + 1);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let id = entry.id();
            let leaps = next > 0 && id.term.saturating_sub(term) >= LEAP;
            if id.index > next || leaps && !self.tail.is_empty() {
                self.tail.push(LogFragment::Gap(next..id.index));
            } else if leaps {
                self.state.leap();
            }
            (next, term) = (id.index + 1, id.term);
            match entry.kind {
                EntryKind::Command if self.tail.is_empty() => {
                    self.state.apply(id.index, &entry.command.into()).map_err(unreadable)?;
                }
                EntryKind::Command => self.tail.push(LogFragment::Command(entry.command.into())),
                EntryKind::Configuration => {
                    self.members = Some(Configuration::decode(&entry.command).map_err(unreadable)?.nodes);
                }
                _ => {}
            }
        }
    }

    /// Puts the gaps on the node's list of losses, with a description. This comes before [`Self::restart`], which hides them.
    pub fn note_loss(&self, env: &Env, groups: &LocalGroups, group: u64, report: String) -> lsfs::Result<()> {
        let Some(LogFragment::Gap(first)) = self.tail.first() else { return Ok(()) };
        let loss = Loss::new(env, group, Cause::Damage, first.start, None);
        groups.losses.note(Loss { salvage_report: Some(report), ..loss })
    }

    /// Atomically replaces all entries by a snapshot of `state` at the unused index, with `node` as the only member.
    pub fn restart(&self, log: &RaftLog, node: u64, state: &S) -> lsfs_raft::Result<()> {
        let EntryId { index, term, .. } = self.unused;
        assert_eq!(state.base_index(), index + 1, "the state must end where its snapshot does");
        let last = Some(self.unused.into());
        let configuration = LoggedConfiguration { id: last, members: Configuration::of_voters([node]) };
        let snapshot = Snapshot { last, configuration, state: state.encode() };
        log.set_term(term)?;
        log.install_snapshot(snapshot.meta(), &snapshot.state)?;
        log.set_fixed()?;
        go_on_alone(log, node, term, [])
    }
}
