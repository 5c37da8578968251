//! What one member of a share group does at this node. Its locks end when this is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use proglog_replication::raft::Bug;
use proglog_wire::threads::lock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::ShareError;
use super::leader::SharePartitions;
use super::partition::{Delivery, SharePartition, Turn};
use super::window::{Acknowledgement, Demand, Worker};
use crate::meta::Place;

/// Of one partition, in the order of their offsets.
type Acknowledgements = Vec<(Range<i64>, Acknowledgement)>;

pub struct ShareSession {
    leader: Arc<SharePartitions>,
    group: Arc<str>,
    worker: Worker,
    /// All in which it may have locks.
    partitions: BTreeMap<Place, Arc<SharePartition>>,
    /// Those that this node is known to have owned since the present request began.
    confirmed: BTreeSet<Place>,
    /// The present fetch waits for these, and for the logs of dormant partitions.
    wanted: Vec<Arc<SharePartition>>,
    dormant: Vec<watch::Receiver<u64>>,
    fetches: usize,
}

/// The partition in which a fetch may acquire records now, if any. Other fetches wait until this is used or dropped.
#[derive(Default)]
pub struct ShareTurn(Option<(Arc<SharePartition>, Turn)>);

impl ShareSession {
    pub fn new(leader: &Arc<SharePartitions>, group: &str, member: &str) -> ShareSession {
        ShareSession {
            leader: Arc::clone(leader),
            group: group.into(),
            worker: Worker {
                member: member.into(),
                session: leader.next_session.fetch_add(1, Ordering::Relaxed),
            },
            partitions: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            wanted: Vec::new(),
            dormant: Vec::new(),
            fetches: 0,
        }
    }

    /// Begins a request with its acknowledgements, if it has any. Returns their outcomes in order, once they are durable.
    pub async fn begin(
        &mut self,
        acknowledgements: &[(Place, Acknowledgements)],
    ) -> Vec<Result<(), ShareError>> {
        let outcomes =
            join_all(acknowledgements.iter().map(|(place, list)| self.acknowledge(*place, list))).await;
        let saved = acknowledgements.iter().zip(&outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        self.confirmed = saved.map(|((place, _), _)| *place).collect();
        outcomes.into_iter().map(|outcome| outcome.map(drop)).collect()
    }

    /// Returns whether it took a save of its own.
    async fn acknowledge(
        &self,
        place: Place,
        list: &[(Range<i64>, Acknowledgement)],
    ) -> Result<bool, ShareError> {
        let key = (place, Arc::clone(&self.group));
        if !self.partitions.contains_key(&place) && !self.leader.has_started(&key) {
            return Err(ShareError::NotLocked);
        }
        let partition = self.leader.open(&key).await?;
        let (before, after) = partition.change(|window| {
            let before = window.version();
            window.acknowledge(&self.worker.member, list, Instant::now()).map(|()| (before, window.version()))
        })?;
        // Even if it has changed nothing: the start offset that it is below may not be saved yet.
        if !Bug::ConfirmsBeforeSave.is_planted() {
            partition.until_saved(after).await?;
        }
        Ok(after > before)
    }

    /// Prepares to fetch these partitions, and returns those that cannot be fetched.
    pub async fn prepare(&mut self, places: &[Place]) -> Vec<(Place, ShareError)> {
        let (leader, mut unknown, mut failed) = (&self.leader, Vec::new(), Vec::new());
        (self.wanted, self.dormant) = (Vec::new(), Vec::new());
        self.partitions.retain(|_, partition| leader.refresh(partition));
        for place in places {
            match self.partitions.get(place) {
                Some(partition) => self.wanted.push(Arc::clone(partition)),
                None => unknown.push((*place, Arc::clone(&self.group))),
            }
        }
        let opening = unknown.iter().map(async |key| {
            let news = leader.replicas.news_of_log(key.0);
            match leader.router.stands_in(key.0) {
                true => leader.start_dormant(key).await.map(|()| Err(news)),
                false => leader.open(key).await.map(Ok),
            }
        });
        for ((place, _), opened) in unknown.iter().zip(join_all(opening).await) {
            match opened {
                Ok(Ok(partition)) => {
                    self.partitions.insert(*place, Arc::clone(&partition));
                    self.wanted.push(partition);
                }
                Ok(Err(news)) => self.dormant.push(news),
                Err(error) => failed.push((*place, error)),
            }
        }
        // Each comes first in turn, so that one backlog does not starve the others.
        self.fetches += 1;
        let first = self.fetches % self.wanted.len().max(1);
        self.wanted.rotate_left(first);
        failed
    }

    /// Waits until a partition has records for this fetch, or must be prepared again. It can be cancelled.
    pub async fn wait(&mut self) -> ShareTurn {
        let ShareSession { wanted, dormant, .. } = self;
        if let ready @ Some(_) = wanted.iter().find_map(|it| Some((Arc::clone(it), it.try_turn()?))) {
            return ShareTurn(ready);
        }
        let open = wanted.iter().map(|it| it.turn().map(|turn| Some((Arc::clone(it), turn))).boxed());
        let woken = dormant.iter_mut().map(|news| news.changed().map(|_| None).boxed());
        let waits = open.chain(woken).chain([std::future::pending().boxed()]);
        ShareTurn(select_all(waits).await.0)
    }

    /// Acquires records, first where the fetch has its turn, and then wherever there are more.
    pub async fn deliver(
        &mut self,
        ShareTurn(mut first_turn): ShareTurn,
        demand: &mut Demand,
    ) -> Vec<(Place, Result<Delivery, ShareError>)> {
        let first = first_turn.as_ref().map(|(partition, _)| partition.key.0);
        let mut delivered = Vec::new();
        let mut others = self.wanted.iter().filter(|partition| Some(partition.key.0) != first);
        while !demand.is_met()
            && let Some((partition, turn)) = first_turn
                .take()
                .or_else(|| others.by_ref().find_map(|it| Some((Arc::clone(it), it.try_turn()?))))
        {
            let delivery = partition.deliver(turn, &self.worker, demand).await;
            if !delivery.as_ref().is_ok_and(|delivery| delivery.acquired.is_empty()) {
                delivered.push((partition, delivery));
            }
        }
        let confirmed = &self.confirmed;
        let confirming = delivered.into_iter().map(async |(partition, delivery)| {
            let place = partition.key.0;
            if delivery.is_ok()
                && !confirmed.contains(&place)
                && !Bug::DeliversAsFormerLeader.is_planted()
                && let Err(error) = partition.confirm_lead().await
            {
                return (place, Err(error));
            }
            (place, delivery)
        });
        join_all(confirming).await
    }

    pub fn has_locks(&self) -> bool {
        self.partitions.values().any(|partition| lock(&partition.window).has_locks_of(self.worker.session))
    }

    /// Releases the member's records, and returns when others can get them.
    pub async fn close(&mut self) {
        let released = self.release();
        join_all(released.iter().map(|(partition, version)| partition.until_saved(*version))).await;
    }

    fn release(&mut self) -> Vec<(Arc<SharePartition>, u64)> {
        self.wanted.clear();
        let release = |partition: Arc<SharePartition>| {
            let version = partition.change(|window| {
                window.release_session(self.worker.session);
                window.version()
            });
            (partition, version)
        };
        std::mem::take(&mut self.partitions).into_values().map(release).collect()
    }

    /// Gives up the locks without counting their deliveries: it is the node that stops, not the worker that has failed.
    pub fn abandon(&mut self) {
        self.partitions.clear();
    }
}

impl Drop for ShareSession {
    fn drop(&mut self) {
        self.release();
    }
}
