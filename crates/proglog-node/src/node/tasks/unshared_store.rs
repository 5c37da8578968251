//! Frees the own object store of a node that others have joined. Nobody uploads to it any more, but it still has earlier uploads.

use std::sync::Arc;

use proglog_partition::tier::{Ends, Tier};

use crate::node::admin::Admin;
use crate::node::replicas::Replicas;
use crate::node::replicas::moving::MoveFault;
use crate::node::rpc::messages::Glance;

/// Removes the files of deleted records. Only this node writes there, so it need not lead their partitions.
pub(super) async fn prune(
    replicas: Arc<Replicas>,
    admin: Arc<Admin>,
    tier: Arc<Tier>,
) -> Result<(), MoveFault> {
    if !matches!(tier.present().await, Ok(Some(_))) {
        return Ok(());
    }
    replicas.room.need();
    let mut publication = tier.begin().await?;
    for stored in tier.partitions(&publication.view, None).await? {
        let Ends { topic_id, start_offset, next_offset, .. } = stored.ends;
        let folder = tier.folder(&stored.topic, topic_id, stored.number);
        if replicas.meta.read(|state| state.has_deleted(topic_id)) {
            publication.remove_all(&folder);
        } else if start_offset < next_offset
            && let Ok((start, _)) = admin.glance::<(i64, i64)>((topic_id, stored.number), Glance::Ends).await
            && start > start_offset
        {
            let start_offset = start.min(next_offset);
            let kept = folder.base_before(&publication.view, start).filter(|_| start < next_offset);
            publication.remove(&folder, 0..kept.unwrap_or(start_offset));
            publication.put_ends(&folder, Ends { start_offset, ..stored.ends }).await?;
        }
    }
    if publication.is_empty() {
        drop(publication);
    } else {
        publication.publish().await?;
    }
    if tier.is_collection_urgent() {
        tier.collect_garbage().await?;
    }
    Ok(())
}
