//! A replica of this node, from when it begins to open.

use std::path::PathBuf;
use std::sync::Arc;

use proglog_partition::partition::Partition;
use proglog_replication::raft::GroupError;
use tokio::sync::watch;

/// `None` while it is being opened.
pub(super) type Opened = Option<Result<Arc<Partition>, Arc<GroupError>>>;

pub(super) struct Slot {
    /// The directory of the topic.
    pub(super) topic_dir: PathBuf,
    pub(super) opened: watch::Receiver<Opened>,
    /// Its files are being removed, so it must not be opened again.
    pub(super) is_removed: bool,
}

impl Slot {
    pub(super) fn open(&self) -> Option<Arc<Partition>> {
        self.opened.borrow().as_ref()?.as_ref().ok().cloned()
    }
}

/// Stops a partition, also one that is still being opened.
pub(super) async fn stop_opened(mut opened: watch::Receiver<Opened>) -> Result<(), GroupError> {
    let partition = match opened.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(Ok(partition))) => Arc::clone(partition),
        _ => return Ok(()),
    };
    partition.stop().await
}
