//! Handles the topics of one request concurrently, so that they share syncs of the metadata log and wait for their leaders together.

use futures_util::future::join_all;
use proglog_node::access::{Action, Resource};

use super::Context;

const TOPICS_AT_ONCE: usize = 64;
/// Room for audit events is checked before each write, so concurrent ones can exceed it by about this much.
const EVENT_BYTES_MAX: usize = 256 << 10;

/// The most that one topic of a request takes of the node's limits.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    partitions: u32,
    event_bytes: usize,
}

impl Demand {
    /// Nothing if the topic exists, or the client may not create it.
    pub(super) fn of_new_topic(
        context: &Context,
        name: &str,
        partitions: u32,
        setting_bytes: usize,
    ) -> Demand {
        let is_created = context.node.meta().read(|state| state.topic(name).is_none())
            && context.node.authorizer().permits(&context.caller, Action::Create, Resource::topic(name));
        if is_created {
            Demand { partitions, event_bytes: name.len() + setting_bytes }
        } else {
            Demand::default()
        }
    }

    fn plus(self, other: Demand) -> Demand {
        Demand {
            partitions: self.partitions.saturating_add(other.partitions),
            event_bytes: self.event_bytes + other.event_bytes,
        }
    }
}

/// Answers distinct topics, in their order, and as if each were handled after the one before.
pub(super) async fn answer_in_batches<T, F: Future>(
    context: &Context,
    topics: Vec<T>,
    demand: impl Fn(&T) -> Demand,
    answer: impl Fn(T) -> F,
) -> Vec<F::Output> {
    let (mut answers, mut topics) = (Vec::with_capacity(topics.len()), topics.into_iter());
    loop {
        let batch: Vec<T> = topics.by_ref().take(TOPICS_AT_ONCE).collect();
        if batch.is_empty() {
            return answers;
        }
        let total = batch.iter().map(&demand).fold(Demand::default(), Demand::plus);
        if batch.len() > 1
            && total.event_bytes <= EVENT_BYTES_MAX
            && context.node.admin().prepare_concurrent_changes(total.partitions).await
        {
            let answering = join_all(batch.into_iter().map(&answer));
            answers.extend(answering.await);
        } else {
            for topic in batch {
                answers.push(answer(topic).await);
            }
        }
    }
}
