//! Wakes the dormant partitions that requests wait for.

use std::sync::Arc;

use crate::node::replicas::Replicas;

pub(super) async fn keep_waking(replicas: Arc<Replicas>) {
    replicas.keep_waking().await;
}
