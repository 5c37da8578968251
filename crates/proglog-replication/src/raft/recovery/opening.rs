//! Brings a log in line with its promise before Raft sees it. What is left is a sound log, which may be shorter than it was.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lsfs_raft::{Appending, RaftLog};
use proglog_wire::threads::blocking;

use super::broken::{GIVEN_UP, SHORT, meets_damage};
use super::losses::{Cause, Loss, has_open_hole, holes, offset_before};
use super::promise::{End, Promise, Promised, Trust};
use super::repair::{RepairError, do_without_lost, restore, restore_each};
use super::rescue::{append_members, go_on_alone, put_members};
use super::standing::Standing;
use crate::raft::entry::NOBODY;
use crate::raft::error::GroupError;
use crate::raft::local_groups::Order;
use crate::raft::options::{GroupOptions, Replication};
use crate::raft::planted::Bug;
use crate::raft::service::DamagedLog;
use crate::raft::state::checkpoint::remove_checkpoint;
use crate::raft::state::files::{Opened, open_files, read_files};
use crate::raft::state::machine::State;

/// Opens a log that no other node ever has.
pub(crate) async fn open_alone<S: State + Default>(
    dir: &Path,
    options: &GroupOptions,
) -> Result<Opened<S>, GroupError> {
    let opened = open_files::<S>(dir, options).await?;
    if opened.log.next_index()? == 0 {
        put_members(&opened.log, 0, [options.node_id])?;
    }
    refuse_unreadable(&opened.log)?;
    let log = opened.log.clone();
    blocking(move || do_without_lost(&log)).await?;
    Ok(opened)
}

/// The only replica gives up unreadable entries only if an operator says so, because a read error may pass.
fn refuse_unreadable(log: &RaftLog) -> Result<(), GroupError> {
    let Some(lost) = log.unreadable()?.into_iter().next() else { return Ok(()) };
    let reason = format!(
        "the disk cannot read {lost} (Input/output error), and there is no other replica; if the error lasts, stop the node and run: lsfs repair {}",
        log.dir().display()
    );
    Err(GroupError::State {
        dir: log.dir().to_path_buf(),
        source: io::Error::new(io::ErrorKind::InvalidData, reason),
    })
}

/// Puts back what a log has lost before it runs, and helps others meanwhile that wait for the same.
pub(crate) async fn exchange_lost(
    log: &RaftLog,
    received_compacted: Option<u64>,
    replication: &Replication,
) -> Result<u64, RepairError> {
    const TRIES: usize = 10;
    const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

    let Replication { group, peers, local_groups, has_others, .. } = replication;
    let ledger = Arc::clone(&local_groups.ledger);
    local_groups.add(*group, Arc::new(DamagedLog { log: log.clone(), group: *group, ledger }));
    let mut restored = restore(log, received_compacted, *group, peers).await;
    for _ in 0..TRIES {
        if *has_others && matches!(restored, Err(RepairError::Missing { .. })) {
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
            restored = restore(log, received_compacted, *group, peers).await;
        }
    }
    local_groups.remove(*group);
    restored
}

/// A replica that is being opened.
#[derive(Clone)]
pub(crate) struct Opening {
    pub(crate) dir: PathBuf,
    pub(crate) options: GroupOptions,
    pub(crate) replication: Replication,
    pub(crate) promise: Arc<Promise>,
}

impl Opening {
    pub(crate) async fn open<S: State + Default>(&self) -> Result<Opened<S>, GroupError> {
        let Replication { group, peers, local_groups, .. } = &self.replication;
        let order = local_groups.take_order(*group);
        let read = self.on_disk(move |this| {
            let read = this.read::<S>(order.is_some());
            if let Some(error) = read.as_ref().err().filter(|error| error.is_damage()) {
                this.replication.local_groups.note_waiting(this.replication.group, this.unreadable(error));
            }
            let (opened, first_entry) = read?;
            if order.is_none() && !this.replication.has_others {
                this.wait_if_unreadable(&opened)?;
            }
            Ok::<_, GroupError>((opened, first_entry))
        });
        let (opened, first_entry) = read.await?;
        if let Some(first_entry) = first_entry {
            // A thread that blocked on it would write it past the journal.
            first_entry.await?;
        }
        let (opened, is_only) = self.on_disk(move |this| this.compare(opened, order.is_some())).await?;
        let lacks_end = opened.lost_end()?.is_some();
        let restored = match order {
            Some(_) => Ok(restore_each(&opened.log, *group, peers).await?),
            None => {
                exchange_lost(&opened.log, opened.applied.state.compacted_before(), &self.replication).await
            }
        };
        // Later commands may mean something else without those that are lost.
        let can_do_without = !S::NEEDS_ALL || opened.lost_until()? <= opened.applied.next_index();
        let is_whole = restored.is_ok() && self.promise.get().is_kept();
        if is_whole && order.is_none() && !lacks_end {
            return Ok(opened);
        }
        self.on_disk(move |this| match restored {
            _ if order.is_some() || is_only && can_do_without && !is_whole => this.go_on(opened, order),
            Ok(_) if lacks_end => Ok(this.compare(opened, false)?.0),
            Ok(_) => Ok(opened),
            Err(error) if error.is_final() => {
                opened.close()?;
                Ok(this.compare(this.begin_anew(&error)?, false)?.0)
            }
            Err(error) => {
                this.note_waiting::<S>(&opened.log, opened.applied.state.offsets().start)?;
                Err(error.into())
            }
        })
        .await
    }

    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Opening) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        blocking(move || work(&this)).await
    }

    /// How the replica stands if nothing of its log can be read.
    fn unreadable(&self, error: &GroupError) -> Standing {
        let promised = self.promise.get();
        let promised =
            Promised { held: End::default(), floor: promised.floor.max(promised.held), ..promised };
        Standing { promised, needs_repair: !error.is_missing_part(), ..Standing::default() }
    }

    /// Lets an operator see what a log has that cannot run.
    pub(crate) fn note_waiting<S: State>(&self, log: &RaftLog, base: u64) -> Result<(), GroupError> {
        let standing = Standing::of_log::<S>(log, base, &self.promise)?;
        self.replication.local_groups.note_waiting(self.replication.group, standing);
        Ok(())
    }

    /// Keeps the only replica closed while it has unreadable entries. The node tries again, and an operator can recover it.
    fn wait_if_unreadable<S: State>(&self, opened: &Opened<S>) -> Result<(), GroupError> {
        refuse_unreadable(&opened.log).or_else(|error| {
            self.note_waiting::<S>(&opened.log, opened.applied.state.offsets().start).and(Err(error))
        })
    }

    /// Opens the files, with all that verifies of them. The only copy of a log is not repaired unless an operator says so.
    /// A new log comes with the append of its first entry.
    fn read<S: State + Default>(
        &self,
        is_ordered: bool,
    ) -> Result<(Opened<S>, Option<Appending>), GroupError> {
        let Opening { dir, options, replication, promise } = self;
        let may_repair = replication.has_others || is_ordered;
        // Only the directory shows that a log was here if a power failure has taken its promise, and the journal is lost.
        if !replication.begins_with.is_empty() && promise.get().serial == 0 && !options.env.disk.exists(dir) {
            promise.change(|promised| promised.trust = Trust::Sure);
        }
        let mut opened = read_files::<S>(dir, options);
        let damage = opened.as_ref().err().filter(|error| may_repair && error.is_damage());
        let is_damaged = damage.is_some();
        if let Some(error) = damage {
            tracing::warn!(dir = %dir.display(), %error, "a log is damaged, and repaired with the help of other nodes");
            // What it could not repair shows when the log is opened.
            let _repaired = lsfs_raft::repair(&options.env, dir);
            opened = read_files::<S>(dir, options);
        }
        let opened = match opened {
            Err(error) if may_repair && error.is_damage() => return Ok((self.begin_anew(&error)?, None)),
            opened => opened?,
        };
        let mark = opened.log.broken()?;
        let Promised { trust, held, serial, term, floor, next_offset, .. } = promise.get();
        if mark.as_deref() == Some(GIVEN_UP) && serial > 0 && (trust, held) == (Trust::Unsure, End::default())
        {
            // It saved its promise when it gave way, and has said nothing since.
            promise.change(|promised| promised.trust = Trust::Sure);
        }
        if mark.as_deref() == Some(GIVEN_UP) || may_repair && !opened.has_beginning()? {
            let term = match mark.as_deref() {
                // After a conflict, what the leader lacks has been copied aside already.
                Some(GIVEN_UP) if next_offset == 0 => term.max(floor.term),
                // The promise of a restored replica already has the term of the others, which would hide their leap.
                Some(GIVEN_UP) => opened.log.term()?,
                _ => term,
            };
            opened.close()?;
            return Ok((
                self.replace_log(term, &mark.as_deref().unwrap_or("its beginning is missing"))?,
                None,
            ));
        }
        let is_new = opened.log.next_index()? == 0 && !is_damaged && !opened.has_lost_end && mark.is_none();
        // All of them write the same entry, whoever leads first.
        let begin = || append_members(&opened.log, 0, replication.begins_with.iter().copied());
        let first_entry = (is_new && !replication.begins_with.is_empty()).then(begin).transpose()?;
        if is_ordered {
            // Damage that nobody has met yet, too.
            opened.log.check()?;
        }
        Ok((opened, first_entry))
    }

    /// Replaces a closed log that cannot be used by an empty one.
    fn begin_anew<S: State + Default>(&self, why: &dyn std::fmt::Display) -> Result<Opened<S>, GroupError> {
        self.replace_log(self.promise.get().term, why)
    }

    /// Its entries stay aside until there is a leader that has all that was committed up to `term`.
    fn replace_log<S: State + Default>(
        &self,
        term: u64,
        why: &dyn std::fmt::Display,
    ) -> Result<Opened<S>, GroupError> {
        let Opening { dir, options, replication, .. } = self;
        tracing::warn!(dir = %dir.display(), %why, "a log cannot be repaired, and is copied from other nodes");
        self.fall_short(End::default())?;
        let kept = replication.local_groups.losses.keep_remains(&options.env, replication.group, term, dir);
        kept.map_err(|source| GroupError::State { dir: dir.clone(), source })?;
        let opened = read_files::<S>(dir, options)?;
        opened.log.set_broken(SHORT)?;
        Ok(opened)
    }

    /// Notes that the log ends earlier than it may have, before the signs of that are removed.
    fn fall_short(&self, held: End) -> Result<(), GroupError> {
        self.promise.change(|promised| {
            (promised.floor, promised.held) = (promised.floor.max(promised.held), held);
            if promised.trust == Trust::Unsure || promised.serial == 0 {
                promised.trust = Trust::Blind;
            }
        });
        Ok(self.replication.local_groups.ledger.save()?)
    }

    /// Compares a log with its promise, and cuts a lost end off for a leader to fill. Also returns whether no other node has the log.
    fn compare<S: State + Default>(
        &self,
        mut opened: Opened<S>,
        is_ordered: bool,
    ) -> Result<(Opened<S>, bool), GroupError> {
        let Opening { dir, options, replication, promise } = self;
        let (log, promised, lost_end) = (opened.log.clone(), promise.get(), opened.lost_end()?);
        let (end, is_unknown, mark) = (End::of(&log)?, promised.serial == 0, log.broken()?);
        let is_damaged = lost_end.is_some()
            || opened.has_lost_end
            || mark.as_ref().is_some_and(|mark| mark != SHORT || is_unknown)
            || end.next == 0 && (is_unknown || promised.trust == Trust::Blind && mark.is_none())
            || (end < promised.held || log.term()? < promised.term) && !Bug::BelievesItsLog.is_planted();
        // While a log is filled, its first entries may name this node as the only member.
        let is_only = end.next > 0
            && mark.as_deref() != Some(SHORT)
            && !(replication.has_others && (is_damaged || promised.trust == Trust::Blind))
            && opened.is_only_member(options.node_id, replication.has_others).unwrap_or(false);
        let mut held = end;
        if is_damaged {
            let before = lost_end.map(|first| first.checked_sub(1).and_then(|last| log.id_of(last).ok()?));
            held = before.map_or(end, |id| {
                id.map_or_else(End::default, |id| End { term: id.term, next: id.index + 1 })
            });
            if end.next.max(promised.held.next) > 0 {
                let (has, had) = (held.next, promised.held.next.max(end.next));
                tracing::warn!(dir = %dir.display(), has, had, mark, "a log is damaged, and may lack entries that it has acknowledged");
            }
            self.fall_short(held)?;
        }
        let committed = log.commit_index()?.and_then(|index| log.id_of(index).ok()?);
        let next_offset = offset_before::<S>(&log, u64::MAX, 0)?.max(opened.applied.state.offsets().end);
        let term = log.term()?.max(if Bug::ForgetsTerm.is_planted() { 0 } else { promised.term });
        promise.change(|now| {
            (now.held, now.term, now.next_offset) = (held, term, now.next_offset.max(next_offset));
            now.committed = committed
                .map_or(now.committed, |id| now.committed.max(End { term: id.term, next: id.index + 1 }));
            if is_only && now.trust == Trust::Unsure {
                now.trust = Trust::Sure;
            }
        });
        promise.publish();
        if !is_damaged {
            return Ok((opened, is_only));
        }
        log.set_term(term)?;
        if term > 0 && log.vote()?.is_none() {
            log.vote_for(NOBODY)?;
        }
        // The only member fills a lost end with empty entries, so that it can keep a checkpoint of it.
        let cut_at = lost_end.filter(|_| !is_only || is_ordered);
        if is_only { log.set_fixed() } else { log.set_broken(SHORT) }?;
        let keeps_some = cut_at > Some(log.first_index()?.unwrap_or(u64::MAX));
        if let Some(Err(error)) = cut_at.map(|first| log.give_up_from(first)) {
            let _failed = opened.close();
            if !meets_damage(&error) {
                return Err(error.into());
            }
            if !keeps_some {
                return self.compare(self.begin_anew(&error)?, is_ordered);
            }
            // A log cannot end with a restored entry, but that may be the last copy. So the end is filled as a hole is.
            opened = read_files(dir, options)?;
        }
        if opened.has_lost_end || cut_at.is_some_and(|first| first < opened.applied.next_index()) {
            // It knows of entries that others will take the place of.
            opened.close()?;
            remove_checkpoint(&options.env, dir)?;
            opened = read_files(dir, options)?;
        }
        Ok((opened, is_only))
    }

    /// Names what is lost for good, and goes on without it as the only member.
    fn go_on<S: State>(&self, opened: Opened<S>, order: Option<Order>) -> Result<Opened<S>, GroupError> {
        let Opening { options, replication: Replication { group, local_groups, .. }, promise, .. } = self;
        let (log, promised, base) = (&opened.log, promise.get(), opened.applied.state.offsets().start);
        let has = offset_before::<S>(log, u64::MAX, base)?;
        let had = if promised.is_kept() && !has_open_hole::<S>(log)? { has } else { promised.next_offset };
        let own = Order {
            term: 0,
            next_offset: had,
            may_lose_from: (promised.trust == Trust::Blind).then_some(had),
        };
        let Order { term, next_offset, may_lose_from } = order.unwrap_or(own);
        let has_lost_end =
            has < next_offset || S::NEEDS_ALL && promised.floor.next > opened.applied.next_index();
        let holes = holes::<S>(log, base)?.into_iter().map(|(first, next)| (first, Some(next)));
        let cause = if order.is_some() { Cause::Recovery } else { Cause::Damage };
        let ends =
            [has_lost_end.then_some((has, Some(next_offset))), may_lose_from.map(|first| (first, None))];
        if order.is_none() {
            self.wait_if_unreadable(&opened)?;
        }
        for (first, next) in holes.chain(ends.into_iter().flatten()) {
            local_groups.losses.note(Loss::new(&options.env, *group, cause, first, next))?;
        }
        do_without_lost(log)?;
        if opened.applied.next_index() > log.next_index()? {
            // The entries end before the snapshot does.
            let mut snapshot = log.read_snapshot()?;
            let bytes = snapshot.chunk(0, usize::MAX >> 1)?.bytes;
            log.install_snapshot(snapshot.meta().clone(), &bytes)?;
        }
        let term = term.max(promised.term.max(log.last_term()?) + 1);
        let skipped = has.max(opened.applied.state.offsets().end)..next_offset;
        let skip = S::skip_lost(skipped, term, options.env.runtime.wall_clock_ms())
            .filter(|_| has_lost_end || may_lose_from.is_some());
        go_on_alone(log, options.node_id, term, skip.as_deref())?;
        let held = End::of(log)?;
        promise.change(|now| {
            *now = Promised {
                serial: now.serial,
                trust: Trust::Sure,
                term,
                held,
                next_offset,
                ..Promised::default()
            };
        });
        local_groups.ledger.save()?;
        Ok(opened)
    }
}
