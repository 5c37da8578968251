//! Greets the other nodes each second.

use std::sync::Arc;

use tokio::time::timeout;

use crate::node::admin::Admin;
use crate::node::membership::Membership;
use crate::node::membership::greeting::GREET_EVERY;

/// Greets the other nodes as long as this one is open.
pub(super) async fn keep_greeting(membership: Arc<Membership>, admin: Arc<Admin>, join: Vec<String>) {
    loop {
        admin.greet_all(&join).await;
        let _in_time = timeout(GREET_EVERY, membership.greets_early.notified()).await;
    }
}
