//! Tells a client that is sent away who leads now (KIP-951), so that it need not ask for Metadata.

use std::collections::BTreeSet;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::cluster::MetadataResponseBroker;
use proglog_kafka::protocol::records::{FetchResponse, LeaderIdAndEpoch, ProduceResponse};
use proglog_node::access::Resource;

use super::Context;

/// The first versions with hints.
const IN_PRODUCE: i16 = 10;
const IN_FETCH: i16 = 16;

pub(super) struct Hints<'a> {
    context: &'a Context,
    leaders: BTreeSet<i32>,
}

impl<'a> Hints<'a> {
    pub(super) fn new(context: &'a Context) -> Hints<'a> {
        Hints { context, leaders: BTreeSet::new() }
    }

    /// The field of a share response with these error codes, which is never null.
    pub(super) fn share_leader(&mut self, codes: &[i16], topic: u128, index: i32) -> LeaderIdAndEpoch {
        let (context, code) = (self.context, ErrorCode::NOT_LEADER_OR_FOLLOWER.0);
        if !codes.contains(&code) {
            return LeaderIdAndEpoch::default();
        }
        let leader = self.leader(code, || context.topic_name(topic).ok(), index);
        leader.unwrap_or(LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1 })
    }

    fn leader(
        &mut self,
        code: i16,
        topic: impl FnOnce() -> Option<String>,
        index: i32,
    ) -> Option<LeaderIdAndEpoch> {
        let (node, is_fenced) = (&self.context.node, code == ErrorCode::FENCED_LEADER_EPOCH.0);
        let topic = (is_fenced || code == ErrorCode::NOT_LEADER_OR_FOLLOWER.0)
            .then(topic)?
            .filter(|topic| self.context.sees(Resource::topic(topic)))?;
        let (id, number) = node.replicas().find(&topic, index, |topic| topic.id).ok()?;
        let (leader, term) = node
            .router()
            .leader_of(id, number)
            .filter(|(leader, _)| is_fenced || *leader != node.identity().id)
            .filter(|(leader, _)| self.context.has_listener(*leader))?;
        self.leaders.insert(leader as i32);
        Some(LeaderIdAndEpoch { leader_id: leader as i32, leader_epoch: term as i32 })
    }

    pub(super) fn endpoints(self) -> Option<Vec<MetadataResponseBroker>> {
        self.leaders.first()?;
        Some(
            self.context
                .brokers()
                .into_iter()
                .filter(|broker| self.leaders.contains(&broker.node_id))
                .collect(),
        )
    }
}

pub(super) fn for_producer(context: &Context, version: i16, response: &mut ProduceResponse) {
    let mut hints = Hints::new(context);
    for topic in response.responses.iter_mut().filter(|_| version >= IN_PRODUCE) {
        for one in &mut topic.partition_responses {
            one.current_leader = hints.leader(one.error_code, || Some(topic.name.clone()), one.index);
        }
    }
    response.node_endpoints = hints.endpoints();
}

pub(super) fn for_consumer(context: &Context, version: i16, response: &mut FetchResponse) {
    let mut hints = Hints::new(context);
    for topic in response.responses.iter_mut().filter(|_| version >= IN_FETCH) {
        for one in topic.partitions.iter_mut().filter(|one| one.error_code != ErrorCode::NONE.0) {
            one.current_leader =
                hints.leader(one.error_code, || context.topic_name(topic.topic_id).ok(), one.partition_index);
        }
    }
    response.node_endpoints = hints.endpoints();
}
