//! The members of the meta log, as those of Kafka's controllers.

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::placement::{
    DescribeQuorumRequest, DescribeQuorumResponse, DescribedQuorum, DescribedQuorums, Listener, QuorumNode,
    QuorumPartition, QuorumTopic, ReplicaState,
};
use proglog_node::access::{Action, Resource};
use proglog_node::node::Quorum;

use super::Context;
use super::cluster::host_and_port;

const METADATA_TOPIC: &str = "__cluster_metadata";

pub(super) async fn describe(context: &Context, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    if let Err(ErrorCode(error_code)) = context.may(Action::Describe, Resource::CLUSTER) {
        return DescribeQuorumResponse { error_code, ..Default::default() };
    }
    let only =
        QuorumTopic { topic_name: METADATA_TOPIC.to_string(), partitions: vec![QuorumPartition::default()] };
    let quorum = match request.topics == [only] {
        true => context.node.admin().quorum().await.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        false => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    };
    let partition = |QuorumPartition { partition_index }| match &quorum {
        Ok(quorum) => members(context, quorum),
        Err(code) => DescribedQuorum { partition_index, error_code: code.0, ..Default::default() },
    };
    let topics = request.topics.into_iter().map(|topic| DescribedQuorums {
        topic_name: topic.topic_name,
        partitions: topic.partitions.into_iter().take(1).map(partition).collect(),
    });
    let nodes = quorum.iter().flat_map(|quorum| &quorum.status.voters).map(|id| {
        let address = context.node.meta().read(|state| host_and_port(&state.nodes().get(id)?.contact.nodes));
        let listener =
            address.map(|(host, port)| Listener { name: "CONTROLLER".to_string(), host, port: port as i16 });
        QuorumNode { node_id: *id as i32, listeners: listener.into_iter().collect() }
    });
    DescribeQuorumResponse { topics: topics.collect(), nodes: nodes.collect(), ..Default::default() }
}

fn members(context: &Context, Quorum { status, entries, committed }: &Quorum) -> DescribedQuorum {
    let now_ms = context.node.now_ms();
    let member = |id: &u64| {
        let end = if status.leader == Some(*id) {
            Some(*entries)
        } else {
            status.lags.get(id).map(|lag| entries.saturating_sub(*lag))
        };
        // Nobody notes when that was so last.
        let now_if = |is_so: bool| if is_so && context.node.membership().is_alive(*id) { now_ms } else { -1 };
        ReplicaState {
            replica_id: *id as i32,
            replica_directory_id: 0,
            log_end_offset: end.map_or(-1, |end| end as i64),
            last_fetch_timestamp: now_if(end.is_some()),
            last_caught_up_timestamp: now_if(end >= Some(*committed)),
        }
    };
    DescribedQuorum {
        leader_id: status.leader.map_or(-1, |leader| leader as i32),
        leader_epoch: status.term as i32,
        high_watermark: *committed as i64,
        current_voters: status.voters.iter().map(member).collect(),
        observers: status.learners.iter().map(member).collect(),
        ..Default::default()
    }
}
