//! Which nodes and topics there are.

use std::time::Duration;

use tokio::time::Instant;

use super::{Asked, Context, once};
use crate::access::{Action, Resource};
use crate::meta::{AUDIT_TOPIC, Topic};
use crate::parts::Parts;
use crate::protocol::cluster::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, Coordinator, DescribeClusterBroker,
    DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsPartition, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic, FindCoordinatorRequest,
    FindCoordinatorResponse, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use crate::protocol::{APIS, ErrorCode, encode_response};

/// A partition that has lost its leader has another one within this time, unless more is wrong.
const ELECTION_TIME: Duration = Duration::from_millis(800);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// What `FindCoordinator` calls the coordinator of a transaction.
const TRANSACTION: i8 = 1;

/// The versions of requests that the server understands.
pub(super) fn versions(code: ErrorCode) -> ApiVersionsResponse {
    let api_keys = APIS.iter().map(|api| ApiVersion {
        api_key: api.key,
        min_version: *api.versions.start(),
        max_version: *api.versions.end(),
    });
    ApiVersionsResponse { error_code: code.0, api_keys: api_keys.collect(), throttle_time_ms: 0 }
}

/// The answer to a client that asks in a version which is too new: one that every client can read.
pub(super) fn refuse_version(correlation_id: i32) -> Parts {
    encode_response::<ApiVersionsRequest>(&versions(ErrorCode::UNSUPPORTED_VERSION), 0, correlation_id)
}

impl Context {
    fn node_id(&self) -> i32 {
        self.node.identity().id as i32
    }

    /// A number that no other topic has, in any cluster. It has the one that the topic has here.
    pub(super) fn topic_uuid(&self, id: u32) -> u128 {
        let cluster = self.node.identity().cluster_id.bytes();
        let cluster = cluster.fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)
        });
        u128::from(cluster) << 64 | u128::from(id + 1)
    }

    /// The number that a topic of this cluster has here.
    pub(super) fn topic_id(&self, uuid: u128) -> Option<u32> {
        let id = (uuid as u32).checked_sub(1)?;
        (self.topic_uuid(id) == uuid).then_some(id)
    }

    fn topic(&self, name: String, topic: &Topic) -> MetadataResponseTopic {
        let partition = |number: u32| {
            let leader = self.node.leader_of(topic.id, number);
            let nodes = &topic.replicas[number as usize];
            let (alive, away): (Vec<u64>, Vec<u64>) =
                nodes.iter().partition(|node| self.node.is_alive(**node));
            let ids = |nodes: &[u64]| nodes.iter().map(|id| *id as i32).collect::<Vec<i32>>();
            MetadataResponsePartition {
                error_code: leader.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |_| ErrorCode::NONE).0,
                partition_index: number as i32,
                leader_id: leader.map_or(-1, |(node, _)| node as i32),
                leader_epoch: leader.map_or(-1, |(_, term)| term as i32),
                replica_nodes: ids(nodes),
                isr_nodes: ids(&alive),
                offline_replicas: ids(&away),
            }
        };
        MetadataResponseTopic {
            topic_id: self.topic_uuid(topic.id),
            is_internal: name == AUDIT_TOPIC,
            name: Some(name),
            partitions: (0..topic.partitions).map(partition).collect(),
            ..MetadataResponseTopic::default()
        }
    }

    /// The nodes that clients can reach, this one among them.
    fn brokers(&self) -> Vec<MetadataResponseBroker> {
        let (host, port) = self.address.clone();
        let here = MetadataResponseBroker { node_id: self.node_id(), host, port: port.into(), rack: None };
        let others = self.node.others_known().into_iter().filter_map(|(id, address)| {
            let (host, port) = address.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']).to_string();
            Some(MetadataResponseBroker { node_id: id as i32, host, port: port.parse().ok()?, rack: None })
        });
        let is_known = self.node.verify(&self.caller).is_ok();
        std::iter::once(here).chain(others.filter(|_| is_known)).collect()
    }

    /// The node that leads the meta log, or this one: all take changes.
    fn controller(&self) -> i32 {
        self.node.meta().group().leader().map_or(self.node_id(), |(leader, _)| leader as i32)
    }
}

/// The nodes, and all topics or some. One that does not exist is made, if the client and the server agree to that.
pub(super) async fn metadata(context: &Context, asked: &Asked, request: MetadataRequest) -> MetadataResponse {
    let wants_all = request.topics.as_ref().is_none_or(|topics| topics.is_empty() && asked.version == 0);
    let topics = if wants_all {
        let seen = context.node.topics().into_iter().filter(|(name, _)| context.sees(Resource::topic(name)));
        seen.map(|(name, topic)| context.topic(name, &topic)).collect()
    } else {
        let wanted = request.topics.unwrap_or_default();
        let mut topics = Vec::new();
        let deadline = Instant::now() + ELECTION_TIME;
        for wanted in once(wanted, |topic| (topic.topic_id, topic.name.clone())) {
            let mut topic = find(context, wanted.clone(), request.allow_auto_topic_creation).await;
            // Some clients wait for a second when they hear of no leader. There is a new one before that.
            while topic.partitions.iter().any(|partition| partition.leader_id < 0)
                && Instant::now() < deadline
            {
                tokio::time::sleep(LOOK_AGAIN_AFTER).await;
                topic = find(context, wanted.clone(), false).await;
            }
            topics.push(topic);
        }
        topics
    };
    MetadataResponse {
        brokers: context.brokers(),
        cluster_id: Some(context.node.identity().cluster_id.clone()),
        controller_id: context.controller(),
        topics,
        ..MetadataResponse::default()
    }
}

async fn find(context: &Context, wanted: MetadataRequestTopic, may_create: bool) -> MetadataResponseTopic {
    let MetadataRequestTopic { topic_id, name } = wanted;
    let knows_all = context.node.meta().read(|state| context.node.has_caught_up(state));
    let found = context.node.meta().read(|state| match &name {
        Some(name) => state.topic(name).map(|topic| (name.clone(), topic.clone())),
        None => state
            .topics()
            .find(|(_, topic)| context.topic_uuid(topic.id) == topic_id)
            .map(|(name, topic)| (name.to_string(), topic.clone())),
    });
    // Whether it is there or not, the answer is the same.
    let meant = name.as_ref().or(found.as_ref().map(|(name, _)| name));
    let is_hidden = meant.is_some_and(|name| context.may(Action::Describe, Resource::topic(name)).is_err());
    let makes = may_create && context.creates_topics;
    let found = match (found, name.clone()) {
        _ if is_hidden => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        (Some(found), _) => Ok(found),
        (None, _) if !knows_all => Err(ErrorCode::LEADER_NOT_AVAILABLE),
        (None, Some(name)) if makes => make(context, &name).await.map(|topic| (name, topic)),
        (None, _) => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    };
    match found {
        Ok((name, topic)) => context.topic(name, &topic),
        Err(code) => {
            MetadataResponseTopic { error_code: code.0, name, topic_id, ..MetadataResponseTopic::default() }
        }
    }
}

/// Makes a topic at its first use.
async fn make(context: &Context, name: &str) -> Result<Topic, ErrorCode> {
    if context.node.permits(&context.caller, Action::Create, Resource::topic(name)) {
        context.node.hear_present_rules().await.map_err(|error| ErrorCode::from(&error))?;
    }
    context.may(Action::Create, Resource::topic(name))?;
    context.node.use_topic(name).await.map_err(|fault| ErrorCode::from(&fault))
}

/// The node that coordinates a group.
pub(super) async fn coordinator(
    context: &Context,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let known =
        context.node.verify(&context.caller).map_err(|denied| context.node.deny(&context.caller, denied));
    let coordinator = context.node.meta().group().leader().filter(|_| known.is_ok());
    let coordinator = coordinator.map(|(leader, _)| leader as i32);
    let coordinator = context.brokers().into_iter().find(|broker| Some(broker.node_id) == coordinator);
    let (error_code, error_message) = match (known, &coordinator) {
        (Err(_), _) => (ErrorCode::GROUP_AUTHORIZATION_FAILED.0, None),
        _ if request.key_type == TRANSACTION => (
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED.0,
            Some("this server has no transactions".to_string()),
        ),
        (_, Some(_)) => (ErrorCode::NONE.0, None),
        (_, None) => (
            ErrorCode::COORDINATOR_NOT_AVAILABLE.0,
            Some("the nodes are choosing who coordinates groups".to_string()),
        ),
    };
    let nobody = MetadataResponseBroker { node_id: -1, port: -1, ..MetadataResponseBroker::default() };
    let MetadataResponseBroker { node_id, host, port, .. } = coordinator.unwrap_or(nobody);
    let coordinators = request.coordinator_keys.into_iter().map(|key| Coordinator {
        key,
        node_id,
        host: host.clone(),
        port,
        error_code,
        error_message: error_message.clone(),
    });
    FindCoordinatorResponse {
        throttle_time_ms: 0,
        error_code,
        error_message: error_message.clone(),
        coordinators: coordinators.collect(),
        node_id,
        host,
        port,
    }
}

/// The nodes alone.
pub(super) async fn describe(context: &Context, request: DescribeClusterRequest) -> DescribeClusterResponse {
    let broker = |MetadataResponseBroker { node_id, host, port, rack }| DescribeClusterBroker {
        broker_id: node_id,
        host,
        port,
        rack,
    };
    DescribeClusterResponse {
        endpoint_type: request.endpoint_type,
        cluster_id: context.node.identity().cluster_id.clone(),
        controller_id: context.controller(),
        brokers: context.brokers().into_iter().map(broker).collect(),
        ..DescribeClusterResponse::default()
    }
}

/// What partitions take on the disk.
pub(super) async fn log_dirs(context: &Context, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    if let Err(code) = context.may(Action::Describe, Resource::CLUSTER) {
        return DescribeLogDirsResponse { error_code: code.0, ..DescribeLogDirsResponse::default() };
    }
    let is_wanted = |name: &str, partition: u32| {
        request.topics.as_ref().is_none_or(|topics| {
            topics
                .iter()
                .any(|wanted| wanted.topic == name && wanted.partitions.contains(&(partition as i32)))
        })
    };
    let topics = context.node.topics().into_iter().map(|(name, topic)| {
        let partitions =
            (0..topic.partitions).filter(|number| is_wanted(&name, *number)).filter_map(|number| {
                let partition = context.node.partition_of(topic.id, number).ok()?;
                Some(DescribeLogDirsPartition {
                    partition_index: number as i32,
                    partition_size: partition.stored_bytes().unwrap_or(0) as i64,
                    ..DescribeLogDirsPartition::default()
                })
            });
        DescribeLogDirsTopic { partitions: partitions.collect(), name }
    });
    let result = DescribeLogDirsResult {
        log_dir: context.node.dir().display().to_string(),
        topics: topics.filter(|topic| !topic.partitions.is_empty()).collect(),
        usable_bytes: context.node.free_bytes().map_or(-1, |bytes| bytes as i64),
        ..DescribeLogDirsResult::default()
    };
    DescribeLogDirsResponse { results: vec![result], ..DescribeLogDirsResponse::default() }
}
