//! Why a share partition serves no request.

use std::sync::Arc;

use proglog_partition::partition::FetchError;

use crate::meta::GROUP_LEVEL;
use crate::node::replicas::fault::PartitionFault;

#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShareError {
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    #[error(transparent)]
    Read(Arc<FetchError>),
    /// Its locks are gone, and acknowledgements that were not confirmed may not count.
    #[error("this node does not lead the partition, or cannot reach the metadata log")]
    NotLeader,
    #[error("the group is a consumer group: choose another name for the share group")]
    NotShareGroup,
    #[error("the metadata log has no room for more share partitions: delete share groups that are not used")]
    Full,
    #[error("share groups need level {GROUP_LEVEL}: upgrade all nodes first")]
    Level,
    #[error("a record is not locked to this member: its lock has ended, or it is acknowledged already")]
    NotLocked,
    #[error("the offsets are beyond all that were acquired")]
    NeverAcquired,
    #[error("the group has share.renew.acknowledge.enable=false")]
    RenewalDisabled,
}

impl From<FetchError> for ShareError {
    fn from(error: FetchError) -> Self {
        ShareError::Read(Arc::new(error))
    }
}
