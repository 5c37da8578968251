//! Resolves a suspected rollback of the metadata log, and keeps the node's stamp fresh.

use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::meta::{RESTORE_LEVEL, Rollback};
use crate::node::layout::META_GROUP;
use crate::node::membership::Membership;
use crate::node::membership::greeting::GREET_EVERY;
use crate::node::rpc::ReadIndexRpc;
use crate::node::stamp;

/// After a power failure, the downtime seems longer by up to this much.
const STAMP_EVERY: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_millis(50);

pub(super) async fn keep_resolving(membership: Arc<Membership>) {
    let gate = &membership.meta.rollback;
    if !stamp::may_have_snapshots(&membership.env, &membership.dir) {
        gate.ignore_clock_steps();
    }
    loop {
        let _is_due = timeout(STAMP_EVERY, gate.until_closed()).await;
        let since = Instant::now();
        while let Some(rollback) = gate.suspected() {
            match resolve(&membership, rollback, since).await {
                true => gate.clear(rollback),
                false => sleep(RETRY_AFTER).await,
            }
        }
        let (env, dir) = (membership.env.clone(), membership.dir.clone());
        blocking(move || stamp::renew(&env, &dir, None)).await;
    }
}

/// Only the leader's log counts. So a leader skips ids, and a follower waits until the leader has no suspicion of its own.
async fn resolve(membership: &Membership, rollback: Rollback, since: Instant) -> bool {
    let meta = &membership.meta;
    let Some((leader, _)) = meta.group().leader() else { return false };
    // Greetings have the present levels, while a restored log has those of its backup.
    let has_leader_greeted = membership.peer_states.has_greeted(leader);
    let mut older = membership.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default();
    older.retain(|_, contact| contact.level < RESTORE_LEVEL);
    let skipped = if leader != membership.identity.id {
        if !older.contains_key(&leader) {
            return membership.rpc.call::<ReadIndexRpc>(leader, META_GROUP, ()).await.is_ok();
        }
        match rollback {
            _ if !has_leader_greeted => return false,
            // The older leader may have been restored, too, and would not notice.
            Rollback::Restored => meta.skip_ids_for_older_nodes().await,
            Rollback::Downtime { .. } | Rollback::Unknown => return true,
        }
    } else if meta.leading_term().is_none() {
        return false;
    } else if meta.group().is_alone() || older.is_empty() {
        if rollback == Rollback::Restored
            && !meta.group().is_alone()
            && !super::mixed_backups::check(membership).await
        {
            return false;
        }
        meta.skip_ids(rollback).await
    } else {
        // Reboots and missing stamps are usual in a rolling upgrade, and must fence no producer. If no older node runs, all may have
        // been restored.
        let is_upgrade = older.keys().any(|node| membership.is_alive(*node));
        let would_fence = meta.read(|state| state.transactions().all().next().is_some());
        match rollback {
            Rollback::Downtime { .. } if would_fence => return true,
            Rollback::Unknown if is_upgrade && would_fence => return true,
            Rollback::Unknown if !is_upgrade && since.elapsed() < 3 * GREET_EVERY => return false,
            _ => meta.skip_ids_for_older_nodes().await,
        }
    };
    skipped.inspect_err(|error| tracing::debug!(%error, "ids are not skipped yet")).is_ok()
}
