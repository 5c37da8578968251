//! Reads a partition, whichever node has it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proglog_partition::partition::{FetchError, Isolation, Partition, ReadError};
use tokio::time::{Instant, timeout};

use super::{LEADER_TIME, LOOK_AGAIN_AFTER, Router};
use crate::api::PartitionInfo;
use crate::meta::{Place, Topic};
use crate::node::layout::group_of;
use crate::node::replicas::fault::PartitionFault;
use crate::node::rpc::messages::{ReadRequest, ReadResponse};
use crate::node::rpc::{DecidedRpc, ReadRpc, Rpc, WaitRpc};

/// Another node waits this long for news before it answers. Less than it may be silent.
const WAIT_TIME: Duration = Duration::from_secs(2);
/// What the leader has acknowledged comes to this node within this time.
const FOLLOW_TIME: Duration = Duration::from_secs(5);
/// After a failed question, the next one follows after this time.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A way to read a partition.
#[derive(Clone)]
pub enum Reader {
    /// This node has it.
    Local(Arc<Partition>),
    /// Other nodes have it.
    Remote(RemotePartition),
}

/// A partition that other nodes have.
#[derive(Clone)]
pub struct RemotePartition {
    router: Arc<Router>,
    topic: Topic,
    number: u32,
}

/// Repeats a question until it succeeds or the time is over, so that a reader does not notice a change of the leader.
async fn retry_for<T, E, F: Future<Output = Result<T, E>>>(
    time: Duration,
    ask: impl Fn() -> F,
) -> Result<T, E> {
    let deadline = Instant::now() + time;
    loop {
        match ask().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(ASK_AGAIN_AFTER).await,
            answer => return answer,
        }
    }
}

/// Waits until a replica can serve an offset that its leader has.
async fn wait_until_readable(replica: &Partition, offset: i64) -> Result<(), FetchError> {
    let _late = timeout(FOLLOW_TIME, replica.wait_for(offset)).await;
    let why = if offset < replica.stable_offset() {
        return Ok(());
    } else if replica.is_stopped() {
        "the replica on this node has stopped"
    } else if offset < replica.next_offset() {
        "the record waits for an open transaction"
    } else {
        "this node is far behind the leader"
    };
    Err(FetchError::Elsewhere(why.to_string()))
}

impl Router {
    /// A way to read a partition.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub async fn reader(self: &Arc<Self>, topic: &str, partition: i32) -> Result<Reader, PartitionFault> {
        match self.replicas.partition(topic, partition).await {
            Err(PartitionFault::Elsewhere) => {
                let (topic, number) = self.replicas.find(topic, partition, Topic::clone)?;
                Ok(Reader::Remote(RemotePartition { router: Arc::clone(self), topic, number }))
            }
            partition => Ok(Reader::Local(partition?)),
        }
    }

    /// Returns when this node can read an offset, if there is a record there.
    ///
    /// # Errors
    /// [`FetchError::OutOfRange`] if there is none, as the leader says.
    pub async fn wait_for_offset(
        &self,
        reader: &Reader,
        (topic, partition): (&str, i32),
        offset: i64,
    ) -> Result<(), FetchError> {
        let Reader::Local(local) = reader else { return Ok(()) };
        if offset < local.stable_offset() {
            return Ok(());
        }
        let elsewhere = |fault: PartitionFault| FetchError::Elsewhere(fault.to_string());
        let (topic, number) = self.replicas.find(topic, partition, Topic::clone).map_err(elsewhere)?;
        let PartitionInfo { start_offset: start, next_offset: next, .. } =
            retry_for(LEADER_TIME, || self.describe(&topic, number)).await.map_err(elsewhere)?;
        if offset >= next {
            return Err(FetchError::OutOfRange { offset, start, next });
        }
        wait_until_readable(local, offset).await
    }

    /// Whether the leader's last stable offset is beyond `offset`, where a local replica ends. If so, the replica has caught up.
    pub async fn catch_up(
        &self,
        reader: &Reader,
        (topic, partition): (&str, i32),
        offset: i64,
    ) -> Result<bool, FetchError> {
        let Reader::Local(local) = reader else { return Ok(false) };
        let elsewhere = |fault: PartitionFault| FetchError::Elsewhere(fault.to_string());
        let place = self.replicas.find(topic, partition, |topic| topic.id).map_err(elsewhere)?;
        if offset >= self.decided(place).await.map_err(elsewhere)?.end {
            return Ok(false);
        }
        wait_until_readable(local, offset).await.map(|()| true)
    }

    /// Waits briefly until the local replica, if there is one, has reached its leader's `next_offset`.
    ///
    /// # Errors
    /// Why it has not.
    pub async fn wait_for_replica(
        &self,
        (topic, number): (u32, u32),
        next_offset: i64,
    ) -> Result<(), String> {
        // A dormant partition must not be woken.
        if next_offset == 0 {
            return Ok(());
        }
        let replica = match self.replicas.partition_here(topic, number).await {
            Err(PartitionFault::Elsewhere) => return Ok(()),
            replica => replica.map_err(|fault| fault.to_string())?,
        };
        let deadline = Instant::now() + WAIT_TIME;
        while replica.next_offset() < next_offset {
            if replica.is_stopped() {
                return Err("the replica on this node has stopped".to_string());
            }
            if Instant::now() >= deadline {
                return Err("this node is far behind the leader".to_string());
            }
            tokio::time::sleep(LOOK_AGAIN_AFTER).await;
        }
        Ok(())
    }

    /// The offsets from a partition's start to its first open transaction, as its leader says at this moment.
    pub(crate) async fn decided(&self, place: Place) -> Result<Range<i64>, PartitionFault> {
        let ask = || async {
            if self.replicas.is_dormant_now(place).await? {
                return Ok(0..0);
            }
            match self.leader_of(place.0, place.1) {
                Some((leader, _)) if leader != self.membership.identity.id => self
                    .membership
                    .rpc
                    .call::<DecidedRpc>(leader, group_of(place), ())
                    .await
                    .map_err(|_| PartitionFault::NoLeader),
                _ => self.decided_here(place).await,
            }
        };
        retry_for(LEADER_TIME, ask).await
    }

    pub(crate) async fn decided_here(&self, (topic, number): Place) -> Result<Range<i64>, PartitionFault> {
        let partition = self.replicas.partition_here(topic, number).await?;
        partition.group().confirm_lead().await.map_err(|_| PartitionFault::NoLeader)?;
        Ok(partition
            .group()
            .with_state(|state| state.start_offset()..state.stable_offset().max(state.start_offset())))
    }

    /// Batches for another node that does not have the partition.
    pub(crate) async fn read_for(
        &self,
        (topic, number): (u32, u32),
        request: ReadRequest,
    ) -> Option<ReadResponse> {
        let ReadRequest { offset, enough, most, is_watching } = request;
        let partition = self.replicas.partition_here(topic, number).await.ok()?;
        if !is_watching && offset >= partition.stable_offset() {
            // A deposed or new leader may end before the partition does.
            partition.group().confirm_lead().await.ok()?;
        }
        let read = match is_watching {
            true => partition.peek(offset, enough as usize, most as usize).await,
            false => partition
                .fetch_from_leader(offset, enough.min(most) as usize, true, Isolation::Plain)
                .await
                .map(|served| served.batches),
        };
        Some(match read {
            Ok(batches) => ReadResponse::Batches(batches),
            Err(FetchError::OutOfRange { start, next, .. }) => ReadResponse::OutOfRange { start, next },
            Err(FetchError::Read(error)) if is_watching && error.is_corruption() => {
                ReadResponse::Damaged(error.to_string())
            }
            Err(FetchError::Read(ReadError::Store(error))) => ReadResponse::StoreFailed(error.to_string()),
            Err(_) => return None,
        })
    }

    /// Waits until a partition has more than the records before an offset, or for a while.
    pub(crate) async fn wait_for_other(&self, (topic, number): (u32, u32), offset: i64) -> Option<bool> {
        let partition = self.replicas.partition_here(topic, number).await.ok()?;
        partition.group().leading_term().ok()?;
        let _late = timeout(WAIT_TIME, partition.wait_for(offset)).await;
        Some(partition.stable_offset() > offset)
    }
}

impl Reader {
    /// Whole batches from an offset on: see [`Partition::fetch`].
    pub async fn fetch(&self, offset: i64, enough: usize, most: usize) -> Result<Bytes, FetchError> {
        match self {
            Reader::Local(partition) => partition.fetch(offset, enough, most).await,
            Reader::Remote(remote) => {
                remote.fetch(offset, enough, most, false).await?.map_err(FetchError::Elsewhere)
            }
        }
    }

    /// The same for somebody who only watches. The inner error says what is damaged.
    pub async fn peek(&self, offset: i64, bytes: usize) -> Result<Result<Bytes, String>, FetchError> {
        match self {
            Reader::Local(partition) => match partition.peek(offset, bytes, bytes).await {
                Err(FetchError::Read(error)) if error.is_corruption() => Ok(Err(error.to_string())),
                read => read.map(Ok),
            },
            Reader::Remote(remote) => remote.fetch(offset, bytes, bytes, true).await,
        }
    }

    /// Returns when there are more than the records before an offset, or nothing can be read any more.
    pub async fn wait_for(&self, offset: i64) {
        match self {
            Reader::Local(partition) => partition.wait_for(offset).await,
            Reader::Remote(remote) => remote.wait_for(offset).await,
        }
    }

    /// Whether reading an offset is known to wait for the store.
    pub fn is_only_stored(&self, offset: i64) -> bool {
        matches!(self, Reader::Local(partition) if partition.is_only_stored(offset))
    }

    /// Whether nothing can be read any more.
    pub fn is_stopped(&self) -> bool {
        match self {
            Reader::Local(partition) => partition.is_stopped(),
            Reader::Remote(RemotePartition { router, topic, .. }) => {
                router.meta.read(|state| state.topics().all(|(_, known)| known.id != topic.id))
            }
        }
    }
}

impl RemotePartition {
    async fn call_leader<R: Rpc>(&self, request: R::Request) -> Option<R::Response> {
        let (leader, _) = self.router.leader_of(self.topic.id, self.number)?;
        self.router
            .membership
            .rpc
            .call::<R>(leader, group_of((self.topic.id, self.number)), request)
            .await
            .ok()
    }

    async fn fetch(
        &self,
        offset: i64,
        enough: usize,
        most: usize,
        is_watching: bool,
    ) -> Result<Result<Bytes, String>, FetchError> {
        let request = ReadRequest { offset, enough: enough as u64, most: most as u64, is_watching };
        let nobody = || FetchError::Elsewhere("the nodes that have the partition do not answer".to_string());
        let time = if is_watching { Duration::ZERO } else { LEADER_TIME };
        let ask = || async { self.call_leader::<ReadRpc>(request).await.ok_or_else(nobody) };
        match retry_for(time, ask).await? {
            ReadResponse::Batches(batches) => Ok(Ok(batches)),
            ReadResponse::Damaged(damage) => Ok(Err(damage)),
            ReadResponse::StoreFailed(cause) => Err(FetchError::Elsewhere(cause)),
            ReadResponse::OutOfRange { start, next } => Err(FetchError::OutOfRange { offset, start, next }),
        }
    }

    async fn wait_for(&self, offset: i64) {
        loop {
            match self.call_leader::<WaitRpc>(offset).await {
                Some(true) => return,
                Some(false) => {}
                None => tokio::time::sleep(ASK_AGAIN_AFTER).await,
            }
        }
    }
}
