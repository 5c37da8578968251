//! Scrubs and restores the metadata log, and replaces the damaged segments of all logs once their entries are restored.
//! It also retries the journal's marker, if a full disk has refused that at the start.

use std::sync::Arc;
use std::time::Duration;

use lsfs_raft::RaftLog;
use proglog_wire::threads::blocking;

use crate::node::replicas::Replicas;
use crate::node::replicas::scrub::read_on;

const ROUND_EVERY: Duration = Duration::from_secs(10);
/// How much of the metadata log a round reads: about half a gigabyte a day.
const SCRUB_BYTES: u64 = 64 << 10;

pub(super) async fn keep_healing(replicas: Arc<Replicas>, scrubs: bool) {
    let (meta, mut next_index) = (replicas.meta.group(), 0);
    loop {
        tokio::time::sleep(ROUND_EVERY).await;
        let storage = replicas.partitions.storage.clone();
        let _logged_at_start = blocking(move || storage.mark_journal_needed()).await;
        if scrubs {
            let log = meta.log().clone();
            next_index = blocking(move || read_on(&log, next_index, SCRUB_BYTES)).await.0.unwrap_or(0);
        }
        if let Err(error) = meta.restore_lost().await {
            tracing::error!(%error, "the metadata log is damaged on this node");
        }
        // The only replica has restored nothing, and its damaged files are all that is left of those entries.
        if meta.log().may_need_rewrite() && !meta.is_alone() {
            rewrite(&replicas, meta.log()).await;
        }
        for (_, partition) in replicas.partitions.all() {
            if partition.group().log().may_need_rewrite() && !partition.group().is_alone() {
                rewrite(&replicas, partition.group().log()).await;
            }
        }
    }
}

async fn rewrite(replicas: &Replicas, log: &RaftLog) {
    let (dir, rewritten) = (log.dir().display(), log.clone());
    match blocking(move || rewritten.rewrite_damaged()).await {
        Ok(0) | Err(lsfs_raft::Error::Stopped { .. }) => {}
        Ok(segments) => {
            tracing::warn!(%dir, segments, "damaged segments were replaced with healthy ones; check the disk");
            replicas.forget_replaced_findings(log.dir()).await;
        }
        Err(error) => {
            tracing::warn!(%dir, %error, "a damaged segment is not replaced yet; the node tries again")
        }
    }
}
