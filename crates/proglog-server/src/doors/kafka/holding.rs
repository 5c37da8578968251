//! Holds produce requests back while dormant partitions get their logs.
//!
//! The connection goes on reading meanwhile: librdkafka names one partition in each request, and those should wake together.

use proglog_kafka::protocol::records::ProduceRequest;
use proglog_node::access::{Action, Resource};
use proglog_node::meta::Place;
use proglog_replication::raft::waiting_until;
use proglog_wire::threads::lock;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, timeout_at};

use super::Context;

/// A request that waits. The next one of its connection begins when this is dropped.
pub(super) struct Hold {
    places: Vec<Place>,
    before: Option<oneshot::Receiver<()>>,
    _turn: oneshot::Sender<()>,
}

impl Hold {
    /// Asks for the logs that a request needs. `None` if it can begin at once.
    pub(super) fn of(context: &Context, request: &ProduceRequest) -> Option<Hold> {
        let (replicas, mut places) = (context.node.replicas(), Vec::new());
        for topic in &request.topic_data {
            if let Some(id) = replicas.id_if_deferring(&topic.name)
                && context.node.authorizer().permits(
                    &context.caller,
                    Action::Produce,
                    Resource::topic(&topic.name),
                )
            {
                let named = topic.partition_data.iter().map(|data| (id, data.index as u32));
                places.extend(named.filter(|place| replicas.awaits_log(*place)));
            }
        }
        places.iter().for_each(|place| replicas.want_log(*place));
        let mut held = lock(&context.held);
        held.take_if(|before| before.try_recv() == Err(TryRecvError::Closed));
        (held.is_some() || !places.is_empty()).then(|| {
            let (_turn, ended) = oneshot::channel();
            Hold { places, before: held.replace(ended), _turn }
        })
    }

    /// Waits for the requests before, and for the logs. Returns whether that was in time.
    pub(super) async fn wait(&mut self, context: &Context, deadline: Instant) -> bool {
        if let Some(before) = self.before.take() {
            let _closed = before.await;
        }
        let waking = async {
            for place in &self.places {
                let _its_batch_hears_why = context.node.replicas().wake(*place).await;
            }
        };
        timeout_at(deadline, waiting_until(deadline, waking)).await.is_ok() && Instant::now() < deadline
    }
}
