//! Opens a node: first who it is, then its meta log, then its replicas.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lsfs::StreamOptions;
use proglog_partition::tier::Tier;
use proglog_replication::cluster::{Contact, Peers};
use proglog_replication::metrics::Metrics;
use proglog_replication::raft::{GroupError, GroupOptions, LocalGroups, Replication};
use proglog_wire::threads::blocking;
use tokio::time::Instant;

use super::clock::ClusterClock;
use super::layout::{DEFAULT_TOPIC, META_DIR, META_GROUP, TOPICS_DIR};
use super::membership::Membership;
use super::membership::contacts::read_contacts;
use super::membership::identity::{Identity, IdentityFile};
use super::membership::joining::{find_callers, join};
use super::offline::former_ends::{RESTORE_PREFIX, save_ends, topic_ends};
use super::offline::salvage::StoppedNode;
use super::options::{ClusterOptions, NodeError, NodeOptions};
use super::replicas::Replicas;
use super::replicas::fault::PartitionFault;
use super::replicas::limits::files_max;
use super::replicas::partitions::Partitions;
use super::replicas::room::Room;
use super::replicas::storage::Storage;
use super::stamp;
use crate::meta::{
    ClusterNode, FIRST_NODE, HEARTBEAT_MS, MetaCommand, MetaError, MetaLog, MetaState, Place, Rollback,
};

/// A damaged meta log waits this long for the help of other nodes.
const MEND_TIME: Duration = Duration::from_secs(30);
const MEND_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Takes the directory, and opens the meta log. The partitions are opened in the background.
pub(super) async fn open_replicas(
    options: &mut NodeOptions,
    listeners: BTreeMap<String, String>,
) -> Result<(IdentityFile, Replicas), NodeError> {
    let NodeOptions { env, dir, name, threads, cluster, store, .. } = options;
    let clock = Arc::new(ClusterClock::new(Arc::clone(&env.runtime)));
    env.runtime = clock.clone();
    // First, since a full disk needs what it gives up.
    let room = Room::new(env.clone(), dir.clone());
    let opened = {
        let (env, dir, name) = (env.clone(), dir.clone(), name.clone());
        blocking(move || IdentityFile::open(&env, &dir, name.as_deref())).await
    };
    let (identity_file, saved) = opened?;
    let mut rollback = {
        let (env, dir, is_new) = (env.clone(), dir.clone(), saved.as_ref().is_none_or(|saved| saved.id == 0));
        blocking(move || {
            if !is_new {
                stamp::sync_if_copied(&env, &dir)?;
            }
            Ok::<_, NodeError>(stamp::check_at_start(&env, &dir, is_new))
        })
        .await?
    };
    if let Some(ClusterOptions { contact, .. }) = cluster {
        contact.since_ms = env.runtime.wall_clock_ms();
    }
    // The meta log says it, too, but it may need their help itself.
    let mut contacts = read_contacts(env, dir);
    let mut is_new = false;
    let identity = match (saved, &mut *cluster) {
        (Some(identity), _) if identity.key().is_none() => identity,
        (saved, cluster) => {
            let (mut missed, mut joined) = (None, None);
            if let Some(cluster) = cluster.as_mut().filter(|it| it.may_be_missed && it.join.is_empty()) {
                missed = find_callers(cluster).await?;
            }
            if let Some(cluster) = cluster.as_mut().filter(|cluster| !cluster.join.is_empty()) {
                // A node that is interrupted here asks again with the same key, and gets the same number.
                let key = saved.and_then(|saved| saved.key()).unwrap_or_else(|| env.runtime.random());
                let asking = Identity::asking(name.as_deref(), key);
                identity_file.save(&asking)?;
                let has_store = store.as_ref().is_some_and(|store| !store.is_own);
                joined = join(cluster, &asking, name.is_some(), has_store, missed).await?;
            }
            is_new = joined.is_none();
            match joined {
                Some(joined) => {
                    contacts = joined.contacts;
                    Identity {
                        id: joined.id,
                        name: joined.name,
                        cluster_id: joined.cluster_id,
                        former_ids: Vec::new(),
                    }
                }
                None => Identity::first(env, name.as_deref()),
            }
        }
    };
    let tier = store.take().map(|store| Tier::new(store, Some(identity.owner()), env.clone())).transpose()?;
    let metrics = Arc::<Metrics>::default();
    let options = GroupOptions {
        metrics: Arc::clone(&metrics),
        env: env.clone(),
        node_id: identity.id,
        // Entries are small and read once. The default caches would add 8 MiB to a node over its first hours.
        stream: StreamOptions { segment_bytes: 16 << 20, cache_bytes: 256 << 10, ..StreamOptions::default() },
    };
    let peers = cluster.as_ref().map(|cluster| {
        let peers =
            Peers::new(Arc::clone(&cluster.net), &identity.cluster_id, identity.id, env.runtime.random());
        peers.learn(identity.id, cluster.contact.clone());
        contacts.into_iter().for_each(|(id, contact)| peers.learn(id, contact));
        Arc::new(peers)
    });
    let local_groups = {
        let (env, dir) = (env.clone(), dir.clone());
        Arc::new(blocking(move || LocalGroups::open(&env, &dir)).await?)
    };
    if !is_new {
        let (env, dir, identity) = (env.clone(), dir.clone(), identity.clone());
        let (groups, stream) = (Arc::clone(&local_groups), options.stream.clone());
        let salvaged = blocking(move || {
            StoppedNode { env: &env, dir: &dir, identity: &identity, groups: &groups }
                .salvage_if_alone(stream)
        });
        rollback = rollback.max(salvaged.await?);
    }
    let replication = peers.as_ref().map(|peers| Replication {
        group: META_GROUP,
        begins_with: if is_new { vec![FIRST_NODE] } else { Vec::new() },
        has_others: peers.contacts().len() > 1,
        heartbeat_ms: HEARTBEAT_MS.into(),
        peers: Arc::clone(peers),
        local_groups: Arc::clone(&local_groups),
    });
    let meta = Arc::new(open_meta(&dir.join(META_DIR), options, replication).await?);
    if identity.id == FIRST_NODE && meta.group().is_alone() {
        let contact = cluster.as_ref().map(|cluster| cluster.contact.clone());
        begin_cluster(&meta, &identity.name, contact).await?;
    }
    // Only now: without a meta log, a node that has an identity has lost it.
    identity_file.save(&identity)?;
    let mut is_restored_alone = false;
    if let Some(rollback) = rollback {
        meta.suspect(rollback);
        if meta.group().is_alone() {
            meta.wait_for_safe_ids().await?;
            is_restored_alone = rollback == Rollback::Restored;
            if !is_restored_alone {
                let (env, dir) = (env.clone(), dir.clone());
                blocking(move || stamp::renew(&env, &dir, None)).await;
            }
        }
    }
    let others = peers.clone().map(|peers| (peers, Arc::clone(&local_groups)));
    let storage = {
        let (env, dir) = (env.clone(), dir.clone());
        let has_other_nodes = peers.as_ref().is_some_and(|peers| peers.contacts().len() > 1);
        let (meta, groups) = (Arc::clone(&meta), Arc::clone(&local_groups));
        blocking(move || Storage::open(env, &dir, &groups, has_other_nodes && !meta.may_have_only_replica()))
            .await?
    };
    if peers.is_none() {
        let (env, groups) = (env.clone(), Arc::clone(&local_groups));
        blocking(move || groups.report_suspected_losses(&env, |group| group != META_GROUP)).await?;
    }
    let partitions = Partitions::new(
        storage,
        dir.join(TOPICS_DIR),
        identity.id,
        others,
        threads.clone(),
        Arc::clone(&metrics),
        tier.clone(),
    );
    if !meta.group().promised().is_damaged() {
        partitions.remove_deleted(&meta.read(Clone::clone));
    }
    let mut membership =
        Membership::new((env.clone(), clock), dir.clone(), identity, is_new, meta, peers, local_groups);
    membership.listeners = listeners;
    membership.learn_nodes();
    let replicas = Replicas::new(Arc::new(membership), metrics, partitions, room, tier);
    replicas.open_partitions();
    let (partitions, most) = (replicas.partitions.count(), replicas.partitions_max());
    if partitions > most {
        tracing::warn!(
            "there are {partitions} partitions, and files for {most}: the server may open {} files; allow it more with ulimit -n",
            files_max().unwrap_or_default()
        );
    }
    replicas.room.hold(partitions);
    if is_restored_alone {
        finish_restore(&replicas).await;
    }
    Ok((identity_file, replicas))
}

/// Stores where the partitions of a restored single node end, before anybody appends: an observer that keeps its cursor elsewhere
/// may be further. Only then does the stamp forget the restore.
async fn finish_restore(replicas: &Replicas) {
    let mut ends = BTreeMap::<Place, Option<i64>>::new();
    for (_, topic) in replicas.topics() {
        for number in 0..topic.partitions {
            let end = restored_end(replicas, (topic.id, number)).await;
            ends.insert((topic.id, number), end);
        }
    }
    let ends = replicas.meta.read(|state| topic_ends(state, |place| ends.get(&place).copied().flatten()));
    let (env, dir) = (replicas.env.clone(), replicas.dir.clone());
    blocking(move || {
        let id = format!("{RESTORE_PREFIX}{:016x}", env.runtime.random());
        // A full disk must not keep the node from starting.
        if let Err(error) = save_ends(&env, &dir, &id, ends) {
            tracing::warn!(%error, "the restored ends are not stored, so start observers before producers");
        }
        stamp::renew(&env, &dir, None);
    })
    .await;
}

/// `None` if the partition cannot be read.
async fn restored_end(replicas: &Replicas, place: Place) -> Option<i64> {
    if !replicas.partitions.has(place) {
        return replicas.is_dormant(place).then_some(0);
    }
    let partition = loop {
        match replicas.partitions.get(place.0, place.1).await {
            Err(PartitionFault::Opening) => {}
            opened => break opened.ok()?,
        }
    };
    blocking(move || partition.group().final_state().ok().map(|state| state.next_offset())).await
}

/// Opens the meta log. A damaged one waits for the help of other nodes.
async fn open_meta(
    dir: &Path,
    options: GroupOptions,
    replication: Option<Replication>,
) -> Result<MetaLog, GroupError> {
    let begun = Instant::now();
    let mut is_said = false;
    loop {
        match MetaLog::open(dir, options.clone(), replication.clone()).await {
            // The others may still take this process for the one before it, or have no leader.
            Err(GroupError::Repair(error)) if begun.elapsed() < MEND_TIME => {
                if !std::mem::replace(&mut is_said, true) {
                    tracing::warn!(%error, "the log of topics waits for other nodes");
                }
                tokio::time::sleep(MEND_AGAIN_AFTER).await;
            }
            opened => return opened,
        }
    }
}

/// Writes the first topic and the first node down, unless they are.
async fn begin_cluster(meta: &MetaLog, name: &str, contact: Option<Contact>) -> Result<(), MetaError> {
    if meta.read(MetaState::next_topic_id) == 0 {
        let (name, partitions, settings) = (DEFAULT_TOPIC.to_string(), 1, Vec::new());
        meta.write(&MetaCommand::CreateTopic { name, partitions, settings }).await?;
    }
    if let Some(contact) = contact
        && meta.read(|state| state.nodes().is_empty())
    {
        // Before anybody joins: a node that is not in the cluster gets no partitions.
        let node = ClusterNode { name: name.to_string(), contact, ..ClusterNode::default() };
        meta.write(&MetaCommand::SetNode { id: FIRST_NODE, node }).await?;
    }
    Ok(())
}
