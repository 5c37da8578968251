//! What a replica does whose group has gone on without entries that were committed: it names them, keeps them aside, and follows.

use std::sync::Arc;

use lsfs::Env;
use lsfs_raft::EntryKind;
use proglog_wire::threads::{blocking, lock};

use super::broken::GIVEN_UP;
use super::losses::{Cause, Loss, offset_before};
use super::promise::End;
use super::repair::{committed_entry, readmit};
use crate::raft::error::GroupError;
use crate::raft::liveness::pings::Leader;
use crate::raft::options::Replication;
use crate::raft::service::GroupService;
use crate::raft::state::machine::State;

/// Gives way to a leader, if most of the others follow that one. Otherwise the conflict stays until one of the sides has a majority.
pub(crate) async fn give_way<S: State>(
    service: &GroupService<S>,
    replication: &Replication,
    env: &Env,
    rival: Leader,
) -> Result<(), GroupError> {
    let Replication { group, peers, local_groups, .. } = replication;
    let GroupService { consensus, gate, shared, .. } = service;
    let Some(floor) = readmit(peers, rival.0, *group).await else { return Ok(()) };
    let Some((parting, shared_offset)) = find_parting(service, replication, rival).await else {
        return Ok(());
    };
    let has_entries = parting < gate.log.next_index()?;
    let (log, env, groups, group) = (gate.log.clone(), env.clone(), Arc::clone(local_groups), *group);
    let (base, next) = (shared.applied().state.offsets().start, gate.promise.get().next_offset);
    blocking(move || {
        let first = shared_offset.map_or_else(|| offset_before::<S>(&log, parting, base), Ok)?;
        if S::NEEDS_ALL || first < next {
            let loss = Loss::new(&env, group, Cause::Conflict, first, Some(next));
            let kept_in = groups.losses.keep_aside(&env, &loss, &log, parting)?;
            groups.losses.note(Loss { kept_in, ..loss })?;
        }
        if has_entries {
            log.set_broken(GIVEN_UP)?;
        }
        Ok::<(), GroupError>(())
    })
    .await?;
    let released = gate.change(|promised| {
        (promised.floor, promised.committed, promised.next_offset) = (floor, End::default(), 0);
        promised.borrowed = promised.borrowed.and(Some(End::default()));
        if has_entries {
            promised.held = End::default();
            gate.give_way();
        }
    });
    released.await?;
    if has_entries {
        consensus.stop().await;
    }
    lock(&gate.rival).take();
    Ok(())
}

/// The first index at which the leader has another entry than this replica had. If that lies after the end of this log, the leader
/// may also tell the offset there. `None` if it does not answer.
async fn find_parting<S: State>(
    service: &GroupService<S>,
    replication: &Replication,
    rival: Leader,
) -> Option<(u64, Option<u64>)> {
    let (Replication { group, peers, .. }, gate) = (replication, &service.gate);
    let (committed, next) = (gate.promise.get().committed, gate.log.next_index().ok()?);
    let first = gate.log.first_index().ok()?.unwrap_or(next);
    // Entries of a term that has had two leaders are alike only by chance.
    let last_term = if gate.has_other_leader(rival) { rival.1 - 1 } else { committed.term };
    let (mut low, mut high, mut is_shown) = (first, next.max(committed.next), false);
    while low < high {
        let index = low.midpoint(high);
        let (their_first, theirs) = committed_entry(peers, rival.0, *group, index).await?;
        let own = gate.log.id_of(index).ok()?;
        if theirs
            .is_some_and(|theirs| theirs.term <= last_term && own.is_none_or(|own| own.term == theirs.term))
        {
            (low, is_shown) = (index + 1, true);
        } else if index < their_first {
            low = index + 1;
        } else {
            high = index;
        }
    }
    if !is_shown {
        // The leader has purged where they part, so any entry may be one of those that it lacks.
        return Some((first, None));
    }
    for index in (next..low).rev() {
        let theirs = committed_entry(peers, rival.0, *group, index).await?.1;
        let command = theirs.filter(|theirs| theirs.kind == EntryKind::Command);
        if let Some(offsets) = command.and_then(|theirs| S::offsets_of(&theirs.command)) {
            return Some((low, Some(offsets.end)));
        }
    }
    Some((low, None))
}
