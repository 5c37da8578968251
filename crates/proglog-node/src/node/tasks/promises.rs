//! Saves what the replicas have promised.

use std::sync::Arc;
use std::time::Duration;

use proglog_replication::raft::LocalGroups;
use proglog_wire::threads::blocking;
use tokio::time::sleep;

use crate::meta::MetaLog;
use crate::node::layout::partition_of;

const SAVE_EVERY: Duration = Duration::from_secs(1);

pub(in crate::node) fn forget_deleted(meta: &MetaLog, groups: &LocalGroups) {
    groups.forget(|group| {
        partition_of(group).is_some_and(|(topic, _)| meta.read(|state| state.has_deleted(topic)))
    });
}

pub(super) async fn keep_saving(meta: Arc<MetaLog>, local_groups: Arc<LocalGroups>) {
    let mut has_failed = false;
    loop {
        sleep(SAVE_EVERY).await;
        let (groups, meta) = (Arc::clone(&local_groups), Arc::clone(&meta));
        let save = move || {
            forget_deleted(&meta, &groups);
            groups.ledger.save()
        };
        let saved = blocking(save).await;
        if let Some(error) = saved.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "what the replicas have acknowledged is not noted, so damage to them could go unnoticed");
        }
        has_failed = saved.is_err();
    }
}
