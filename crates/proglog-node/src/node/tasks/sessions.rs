//! Ends the sessions of silent members, in the groups whose partitions the server assigns.

use std::sync::Arc;
use std::time::Duration;

use crate::groups::Coordinator;
use crate::node::admin::Admin;

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn keep_ending(groups: Arc<Coordinator>, admin: Arc<Admin>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        groups.end_sessions(admin.defaults().consumer_session()).await;
        groups.tend_mixed_groups().await;
    }
}

/// The same for share groups. It is a task of its own, so that thousands of them hold up no consumer group.
pub(super) async fn keep_ending_in_share_groups(groups: Arc<Coordinator>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        groups.end_share_sessions().await;
    }
}
