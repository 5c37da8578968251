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
    }
}
