//! Makes the topic that shows what groups commit, when a client first looks for it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Admin;
use crate::meta::{MetaState, OFFSETS_TOPIC, PartitionChange};

/// That client waits no longer for the topic and its first records.
const FIRST_TIME: Duration = Duration::from_secs(3);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

impl Admin {
    /// It does nothing if there is a topic of that name, or none can be made now.
    pub async fn want_offsets_topic(&self) {
        let find = |state: &MetaState| state.topic(OFFSETS_TOPIC).cloned();
        if self.meta.read(find).is_some()
            || self.meta.group().leader().is_none()
            || self.replicas.is_nearly_full()
        {
            return;
        }
        let making = async {
            let _another_was_faster = self.meta.change_partitions(&PartitionChange::MakeOffsetsTopic).await;
            let Some(topic) = self.meta.read(find) else { return };
            self.replicas.open_partitions();
            let stays_empty = self.meta.read(|state| {
                state.groups().all(|(id, group)| group.offsets.is_empty() || state.is_share_group(id))
            });
            while !self.router.describe(&topic, 0).await.is_ok_and(|info| stays_empty || info.next_offset > 0)
            {
                sleep(LOOK_AGAIN_AFTER).await;
            }
        };
        let _late = timeout(FIRST_TIME, making).await;
    }
}
