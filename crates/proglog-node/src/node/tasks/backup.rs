//! Brings this node's replicas up to their leaders when `lsfs backup` asks for that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proglog_replication::raft::{Group, STOPPED, State};
use proglog_wire::threads::blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::meta::Place;
use crate::node::layout::{BACKUP_SYNC_FILE, BACKUP_SYNCING_FILE, META_GROUP, group_of, partition_of};
use crate::node::replicas::Replicas;
use crate::node::rpc::ReadIndexRpc;

const POLL_EVERY: Duration = Duration::from_millis(250);
const APPLY_TIME: Duration = Duration::from_secs(10);
/// No backup waits this long. The request then stays unanswered until the next one replaces it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);
const CONCURRENT_MAX: usize = 64;

/// A request is a file. The node renames it when it has a quorum and begins, and removes it when it has all that was committed by then.
pub(super) async fn keep_answering(replicas: Arc<Replicas>) {
    let disk = &replicas.env.disk;
    let (asked, begun) = (replicas.dir.join(BACKUP_SYNC_FILE), replicas.dir.join(BACKUP_SYNCING_FILE));
    let mut behind: Option<BTreeSet<Place>> = None;
    let mut begun_at = Instant::now();
    loop {
        sleep(POLL_EVERY).await;
        if disk.exists(&asked)
            && catch_up(&replicas, META_GROUP, replicas.meta.group()).await
            && disk.rename(&asked, &begun).is_ok()
        {
            (behind, begun_at) = (None, Instant::now());
        }
        if begun_at.elapsed() > GIVE_UP_AFTER
            || !disk.exists(&begun)
            || !catch_up(&replicas, META_GROUP, replicas.meta.group()).await
        {
            continue;
        }
        let places = behind.take().unwrap_or_else(|| assigned(&replicas));
        let tried = stream::iter(places).map(|place| still_behind(&replicas, place));
        let left: BTreeSet<Place> =
            tried.buffer_unordered(CONCURRENT_MAX).filter_map(std::future::ready).collect().await;
        if !left.is_empty() || disk.remove(&begun).is_err() {
            behind = Some(left);
        }
    }
}

fn assigned(replicas: &Replicas) -> BTreeSet<Place> {
    let mut places = BTreeSet::from_iter(replicas.partitions.all().into_iter().map(|(place, _)| place));
    for (_, topic) in replicas.topics() {
        let here =
            (0..).zip(&topic.replicas).filter(|(_, nodes)| nodes.contains(&replicas.membership.identity.id));
        places.extend(here.map(|(number, _)| (topic.id, number)));
    }
    places
}

async fn still_behind(replicas: &Replicas, place: Place) -> Option<Place> {
    let here = replicas.membership.identity.id;
    let is_done = match replicas.partition_of(place.0, place.1) {
        Ok(partition) => catch_up(replicas, group_of(place), partition.group()).await,
        Err(_) => {
            replicas.is_dormant(place) || replicas.meta.read(|state| !state.nodes_of(place).contains(&here))
        }
    };
    (!is_done).then_some(place)
}

/// Returns whether all entries that are committed now have become durable here.
async fn catch_up<S: State>(replicas: &Replicas, number: u64, group: &Group<S>) -> bool {
    let membership = &replicas.membership;
    let index = match group.leader() {
        Some((leader, _)) if leader != membership.identity.id => {
            membership.rpc.call::<ReadIndexRpc>(leader, number, ()).await.ok()
        }
        _ => read_index_of(group).await,
    };
    let (Some(index), mut progress, log) = (index, group.progress(), group.log().clone()) else {
        return false;
    };
    let applied = async { progress.wait_for(|next| *next >= index).await.is_ok_and(|next| *next != STOPPED) };
    timeout(APPLY_TIME, applied).await.unwrap_or(false) && blocking(move || log.sync()).await.is_ok()
}

/// The index after the committed entries of a log, if this node leads it. For the metadata log, that covers a skip of ids that is due.
pub(super) async fn read_index(replicas: &Replicas, group: u64) -> Option<u64> {
    match partition_of(group) {
        Some((topic, number)) => read_index_of(replicas.partition_of(topic, number).ok()?.group()).await,
        None => {
            replicas.meta.wait_for_safe_ids().await.ok()?;
            read_index_of(replicas.meta.group()).await
        }
    }
}

async fn read_index_of<S: State>(group: &Group<S>) -> Option<u64> {
    group.confirm_lead().await.ok()?;
    Some(*group.progress().borrow()).filter(|next| *next != STOPPED)
}
