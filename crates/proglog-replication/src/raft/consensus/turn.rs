//! One turn of a group in its thread's loop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lsfs_raft::Vote;
use tokio::time::Instant;

use super::proposals::Proposer;
use super::{Consensus, Core};
use crate::cluster::Lane;
use crate::raft::driver::{Driven, TurnOutcome};
use crate::raft::entry::{Entry, LogId};
use crate::raft::recovery::promise::End;
use crate::raft::replica::BATCH_BYTES;
use crate::raft::state::snapshot::Snapshot;
use crate::raft::written::{WriteError, Written};

/// Under load, a commit index waits this long for entries with which it can travel. That saves nearly half of all messages.
const COMMIT_DELAY: Duration = Duration::from_millis(250);
/// Its commits never wait, since clients wait until their node has heard of them.
const METADATA_GROUP: u64 = 0;
/// Applied entries leave the cache after one or two such periods. Under a light load, it would otherwise grow for hours.
const CACHE_PERIOD: Duration = Duration::from_secs(10);

pub(super) enum Applicable {
    Entries(Vec<(Entry, Option<Proposer>)>),
    Snapshot(Box<Snapshot>),
}

/// What the timer depends on, beside the time and the pings.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Role {
    vote: Vote,
    is_leader: bool,
    transferee: Option<u64>,
    configuration: (Option<LogId>, bool),
}

/// When the group has work without being asked.
pub(super) struct Schedule {
    role: Option<Role>,
    timer: Option<Instant>,
    commit: Option<Instant>,
    /// The term in which followers serve consumers, so that commits do not wait.
    prompt_term: Option<u64>,
    /// The first deadline that the loop knows of.
    registered: Option<Instant>,
    /// When the cache's period began, and the end of the log then.
    cache_period: (Instant, u64),
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Schedule {
        let (role, timer, commit, prompt_term, registered) = Default::default();
        Schedule { role, timer, commit, prompt_term, registered, cache_period: (now, 0) }
    }

    /// Returns the first deadline, unless the loop comes back by then anyway.
    fn register(&mut self, proposals: Option<Instant>, now: Instant) -> Option<Instant> {
        self.registered.take_if(|registered| *registered <= now);
        let first = [self.timer, self.commit, proposals].into_iter().flatten().min()?;
        self.registered.is_none_or(|registered| first < registered).then(|| *self.registered.insert(first))
    }
}

impl Driven for Consensus {
    fn turn(self: Arc<Self>, now: Instant) -> TurnOutcome {
        self.signals.dirty.clear();
        let outcome = self.try_turn(now).inspect_err(|_| self.release());
        self.changed.notify_waiters();
        outcome.unwrap_or_default()
    }
}

impl Consensus {
    fn try_turn(self: &Arc<Self>, now: Instant) -> Result<TurnOutcome, WriteError> {
        let (mut outcome, applicable) =
            self.with_core(|core| (self.advance(core, now), self.take_applicable(core)))?;
        if let Some(applicable) = applicable {
            let applied = self.stop_at_panic(|| self.apply(applicable, &mut outcome.bytes))?;
            let end = applied.map_err(|error| self.fail(error))?;
            self.with_core(|core| {
                core.replica.on_applied(end);
                if !core.replica.applicable().is_empty() {
                    self.signals.dirty.set();
                }
            })?;
        }
        Ok(outcome)
    }

    fn advance(self: &Arc<Self>, core: &mut Core, now: Instant) -> TurnOutcome {
        core.replica.on_durable(self.signals.durable.load(Ordering::SeqCst));
        self.run_timer(core, now);
        let proposals = self.append_proposals(core, now);
        core.replica.replicate();
        self.share_commit(core, now);
        self.send(core, now, None);
        let bytes = self.begin_writes(core);
        let durable = core.responses.partition_point(|(barrier, ..)| core.replica.is_durable(*barrier));
        core.responses.drain(..durable).for_each(|(_, reply, body)| reply.send(body));
        if now >= core.schedule.cache_period.0 + CACHE_PERIOD {
            let (_, expired) =
                std::mem::replace(&mut core.schedule.cache_period, (now, core.replica.log().end()));
            core.replica.log_mut().evict_before(expired);
        }
        TurnOutcome { deadline: core.schedule.register(proposals, now), bytes }
    }

    /// Runs the timer if it is due, and again whenever the role has changed.
    fn run_timer(&self, Core { replica, timer, schedule, .. }: &mut Core, now: Instant) {
        let mut is_due = self.signals.is_timer_due.swap(false, Ordering::SeqCst)
            || schedule.timer.is_some_and(|deadline| deadline <= now);
        loop {
            let role = Role {
                vote: replica.vote(),
                is_leader: replica.is_leader(),
                transferee: replica.transferee(),
                configuration: (replica.log().configuration().id, replica.is_configuration_committed()),
            };
            let before = schedule.role.replace(role);
            if !std::mem::take(&mut is_due) && before == Some(role) {
                return;
            }
            if role.is_leader && before.is_none_or(|before| before.vote != role.vote) {
                self.around.metrics.elections.inc();
            }
            schedule.timer = timer.as_mut().and_then(|timer| timer.run(replica, now));
        }
    }

    /// Has commits sent without delay for the rest of this term.
    pub(crate) fn share_commits_promptly(&self) {
        let _stopped = self.update(|core| core.schedule.prompt_term = Some(core.replica.term()));
    }

    /// Sends the commit index to followers that lack it, unless entries are likely to follow.
    fn share_commit(&self, Core { replica, schedule, .. }: &mut Core, now: Instant) {
        let Some(follower) = replica.lacking_commit().next() else {
            schedule.commit = None;
            return;
        };
        let is_quiet = || {
            replica.committed() == replica.log().end()
                && self
                    .link(follower, Lane::Entries)
                    .is_none_or(|link| !link.was_crowded_within(COMMIT_DELAY))
        };
        let deadline = *schedule.commit.get_or_insert(now + COMMIT_DELAY);
        let is_awaited =
            self.gate.liveness.group == METADATA_GROUP || schedule.prompt_term == Some(replica.term());
        if is_awaited || deadline <= now || is_quiet() {
            schedule.commit = None;
            replica.send_commit();
        }
    }

    fn take_applicable(self: &Arc<Self>, core: &mut Core) -> Option<Applicable> {
        let indexes = core.replica.applicable();
        if core.loaded.is_some() || core.is_loading || indexes.is_empty() {
            return core.loaded.take();
        }
        if let Some(entries) = core.replica.log().cached(indexes.clone(), BATCH_BYTES) {
            let entries = entries.map(|entry| (entry.clone(), core.proposals.take(entry.id)));
            return Some(Applicable::Entries(entries.collect()));
        }
        core.is_loading = true;
        let this = Arc::clone(self);
        self.spawn(async move {
            let read = this.read_entries(indexes.clone()).await;
            let taken = this.update(|core| {
                core.is_loading = false;
                // A snapshot may have replaced them.
                if core.replica.log().start() <= indexes.start {
                    let entries =
                        read?.into_iter().map(|entry| (entry.clone(), core.proposals.take(entry.id)));
                    core.loaded = Some(Applicable::Entries(entries.collect()));
                }
                Ok(())
            });
            taken.unwrap_or(Ok(()))
        });
        None
    }

    /// Returns the end of the applied entries, and adds their size to `bytes`.
    fn apply(&self, applicable: Applicable, bytes: &mut usize) -> std::io::Result<u64> {
        let entries = match applicable {
            Applicable::Snapshot(snapshot) => return self.around.machine.install(*snapshot),
            Applicable::Entries(entries) => entries,
        };
        let last = entries.last().expect("a batch has an entry").0.id;
        self.gate
            .promise
            .change(|promised| promised.committed = promised.committed.max(End::after(Some(last))));
        self.gate.log.advance_commit_index(last.index).map_err(std::io::Error::other)?;
        for (entry, proposer) in entries {
            *bytes += entry.size();
            let answer = self.around.machine.apply(&entry)?;
            if let Some(proposer) = proposer {
                let _gave_up = proposer.send(Ok(Written { index: entry.id.index, answer }));
            }
        }
        Ok(last.index + 1)
    }
}
