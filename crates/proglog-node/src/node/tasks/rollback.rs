//! Resolves a suspected rollback of the metadata log, and keeps the node's stamp fresh.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proglog_wire::threads::blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::meta::{RESTORE_LEVEL, Rollback};
use crate::node::layout::META_GROUP;
use crate::node::membership::Membership;
use crate::node::membership::greeting::GREET_EVERY;
use crate::node::membership::questions::READ_INDEX;
use crate::node::stamp;

/// After a power failure, the downtime seems longer by up to this much.
const STAMP_EVERY: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_millis(50);

pub(super) async fn keep_resolving(membership: Arc<Membership>) {
    let gate = &membership.meta.rollback;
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
    let contacts = membership.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default();
    if leader != membership.identity.id {
        return contacts.get(&leader).is_some_and(|contact| contact.level < RESTORE_LEVEL)
            || membership.ask::<u64>(leader, READ_INDEX, META_GROUP, Bytes::new()).await.is_some();
    }
    if meta.leading_term().is_none() {
        return false;
    }
    let skipped = match meta.group().is_alone() || contacts.values().all(|it| it.level >= RESTORE_LEVEL) {
        true => meta.skip_ids(rollback).await,
        false => {
            // A directory without a stamp is usual in a rolling upgrade. If no older node runs, all may have been restored.
            let is_upgrade =
                contacts.iter().any(|(node, it)| it.level < RESTORE_LEVEL && membership.is_alive(*node));
            match rollback {
                Rollback::Downtime { .. } => return true,
                Rollback::Unknown if is_upgrade => return true,
                Rollback::Unknown if since.elapsed() < 3 * GREET_EVERY => return false,
                Rollback::Unknown | Rollback::Restored => meta.skip_ids_for_older_nodes().await,
            }
        }
    };
    skipped.inspect_err(|error| tracing::debug!(%error, "ids are not skipped yet")).is_ok()
}
