//! Passes writes on to the leader of their partition.

use bytes::{Bytes, BytesMut};
use proglog_partition::partition::{Control, ProduceError};
use proglog_replication::raft::{WriteError, write_at};

use super::Router;
use crate::meta::Topic;
use crate::node::deprecated::AppendFault;
use crate::node::layout::group_of;
use crate::node::replicas::appending::AppendError;
use crate::node::replicas::fault::PartitionFault;
use crate::node::rpc::ProduceRpc;
use crate::node::rpc::messages::ForwardedAppend;

impl Router {
    /// Has another node delete the records of a partition before an offset.
    pub(crate) async fn trim_at(
        &self,
        leader: u64,
        topic: &Topic,
        number: u32,
        offset: i64,
    ) -> Result<(), WriteError> {
        let nobody = WriteError::NotLeader { leader: None };
        let peers = self.membership.peers.as_ref().ok_or(nobody)?;
        let command = Control::Trim { start_offset: offset }.encode();
        write_at(peers, leader, group_of((topic.id, number)), Bytes::copy_from_slice(&command))
            .await
            .map(drop)
    }

    /// Appends a batch, whichever node leads its partition, and returns the offset of its first record.
    pub async fn append_at_leader(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<i64, AppendError> {
        let (id, number) = self.replicas.find(topic, partition, |topic| topic.id)?;
        let leader = match self.leader_of(id, number) {
            Some((leader, _)) if leader != self.membership.identity.id => leader,
            _ => return Ok(self.replicas.append(topic, partition, batch).await?.offset().await?),
        };
        let unknown = || AppendError::Produce(ProduceError::Write(WriteError::Unknown));
        let answer =
            self.membership.rpc.call::<ProduceRpc>(leader, group_of((id, number)), batch.freeze()).await;
        match answer.map_err(|_| unknown())? {
            ForwardedAppend::Appended(offset) => Ok(offset),
            ForwardedAppend::NotNow => Err(PartitionFault::NoLeader.into()),
            ForwardedAppend::Unknown => Err(unknown()),
            ForwardedAppend::DiskFull => Err(AppendError::DiskFull),
            ForwardedAppend::Refused(reason) => Err(AppendError::Refused(reason)),
        }
    }
}

impl ForwardedAppend {
    pub(crate) fn of(appended: Result<i64, AppendError>) -> ForwardedAppend {
        match appended {
            Ok(offset) => ForwardedAppend::Appended(offset),
            Err(
                AppendError::Partition(_)
                | AppendError::Produce(ProduceError::Write(WriteError::NotLeader { .. })),
            ) => ForwardedAppend::NotNow,
            Err(AppendError::Produce(ProduceError::Write(_))) => ForwardedAppend::Unknown,
            Err(AppendError::DiskFull) => ForwardedAppend::DiskFull,
            // The other node hands this text to callers of the released API.
            Err(error) => ForwardedAppend::Refused(AppendFault::of(error).to_string()),
        }
    }
}
