//! Which nodes and topics there are.

use std::path::PathBuf;
use std::time::Duration;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::cluster::{
    Coordinator, DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::{OFFSETS_TOPIC, Topic, is_topic_name};
use proglog_replication::cluster::Contact;
use tokio::time::Instant;

use super::batching::{Demand, answer_in_batches};
use super::faults::{Because, Coded, Failure};
use super::repeats::once;
use super::{Asked, Context};

/// A partition that has lost its leader has another one within this time, unless more is wrong.
const ELECTION_TIME: Duration = Duration::from_millis(800);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// What `FindCoordinator` can ask for.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// From this version on, it asks for several.
const FIND_SEVERAL: i16 = 4;
/// What `DescribeCluster` can ask for.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;
/// An error code that `Metadata` has from version 6 on.
const LISTENER_NOT_FOUND: i16 = 72;

pub(super) fn host_and_port(address: &str) -> Option<(String, i32)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).to_string(), port.parse().ok()?))
}

impl Context {
    /// Another node, at its address on the client's listener. `None` if it has no such listener.
    fn broker_at(&self, id: u64, contact: Contact) -> Option<MetadataResponseBroker> {
        let address = match &self.listener {
            Some(name) => self.node.membership().listener_address(id, name)?,
            None => contact.clients,
        };
        let (host, port) = host_and_port(&address)?;
        let rack = Some(contact.rack).filter(|rack| !rack.is_empty());
        Some(MetadataResponseBroker { node_id: id as i32, host, port, rack })
    }

    /// Whether a node is known to have the client's listener.
    pub(super) fn has_listener(&self, id: u64) -> bool {
        let has = |name: &str| self.node.membership().listener_address(id, name).is_some();
        id == self.node.identity().id || self.listener.as_deref().is_none_or(has)
    }

    /// Whether it is known if a node has the client's listener. After a start, a leader may be known before its first greeting.
    fn knows_listeners_of(&self, id: u64) -> bool {
        let lacks = |name: &str| self.node.membership().lacks_listener(id, name);
        self.has_listener(id) || self.listener.as_deref().is_some_and(lacks)
    }

    /// Replaces a leader that lacks the client's listener by an error, as Kafka does.
    fn check_listener(&self, version: i16, partition: &mut MetadataResponsePartition) {
        if partition.leader_id >= 0 && !self.has_listener(partition.leader_id as u64) {
            partition.leader_id = -1;
            partition.error_code =
                if version >= 6 { LISTENER_NOT_FOUND } else { ErrorCode::LEADER_NOT_AVAILABLE.0 };
        }
    }

    /// The directory of the node, from the root: tools pass it back.
    pub(super) fn log_dir(&self) -> PathBuf {
        std::path::absolute(self.node.dir()).unwrap_or_else(|_| self.node.dir().to_path_buf())
    }

    pub(super) fn node_id(&self) -> i32 {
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

    /// The name of the topic that has this id.
    pub(super) fn topic_name(&self, uuid: u128) -> Result<String, ErrorCode> {
        let name = |id| self.node.meta().read(|state| state.name_of(id).map(str::to_string));
        self.topic_id(uuid).and_then(name).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
    }

    fn leader_of(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        let router = self.node.router();
        let leader = router.leader_of(topic, number).or_else(|| router.waiting_leader(topic, number));
        leader.filter(|(id, _)| self.knows_listeners_of(*id))
    }

    /// Whether a partition that was found without a leader still has none. This takes less from the elections than a new answer.
    fn is_electing(&self, found: &MetadataResponseTopic) -> bool {
        let mut unled = found.partitions.iter().filter(|partition| partition.leader_id < 0);
        self.topic_id(found.topic_id).is_some_and(|id| {
            unled.any(|partition| self.leader_of(id, partition.partition_index as u32).is_none())
        })
    }

    fn topic(&self, name: String, topic: &Topic) -> MetadataResponseTopic {
        let partition = |number: u32| {
            let leader = self.leader_of(topic.id, number);
            let nodes = &topic.replicas[number as usize];
            let away: Vec<u64> =
                nodes.iter().copied().filter(|node| !self.node.membership().is_alive(*node)).collect();
            let ids = |nodes: &[u64]| nodes.iter().map(|id| *id as i32).collect::<Vec<i32>>();
            MetadataResponsePartition {
                error_code: leader.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |_| ErrorCode::NONE).0,
                partition_index: number as i32,
                leader_id: leader.map_or(-1, |(node, _)| node as i32),
                leader_epoch: leader.map_or(-1, |(_, term)| term as i32),
                replica_nodes: ids(nodes),
                isr_nodes: ids(&self.node.router().in_sync(topic, number, leader.map(|(node, _)| node))),
                offline_replicas: ids(&away),
            }
        };
        MetadataResponseTopic {
            topic_id: self.topic_uuid(topic.id),
            is_internal: self.node.meta().read(|state| state.is_internal(&name)),
            name: Some(name),
            partitions: (0..topic.partitions).map(partition).collect(),
            ..MetadataResponseTopic::default()
        }
    }

    /// The nodes that clients can reach, this one among them.
    pub(super) fn brokers(&self) -> Vec<MetadataResponseBroker> {
        let (host, port) = self.address.clone();
        let here = MetadataResponseBroker {
            node_id: self.node_id(),
            host,
            port: port.into(),
            rack: Some(self.node.membership().rack()).filter(|rack| !rack.is_empty()),
        };
        let others = self.node.membership().others_known();
        let others = others.into_iter().filter_map(|(id, contact)| self.broker_at(id, contact));
        let is_known = self.node.authorizer().verify(&self.caller).is_ok();
        std::iter::once(here).chain(others.filter(|_| is_known)).collect()
    }

    /// The node that leads the meta log, or this one: all take changes.
    fn controller(&self) -> i32 {
        self.coordinator().filter(|id| self.has_listener(*id as u64)).unwrap_or(self.node_id())
    }

    /// Whether this node lists groups and transactions. Clients ask all nodes, and put the answers together.
    pub(super) fn answers_lists(&self) -> Result<bool, ErrorCode> {
        let is_coordinator = self.node.meta().coordinating_term().is_some();
        match is_coordinator
            || self.coordinator().is_some_and(|node| node != self.node_id() && self.has_listener(node as u64))
        {
            true => Ok(is_coordinator),
            // No node would name them.
            false => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        }
    }

    /// The node that leads the meta log, unless it is known to be dead.
    pub(super) fn coordinator(&self) -> Option<i32> {
        let meta = self.node.meta();
        let other = || {
            meta.group()
                .leader()
                .filter(|(leader, _)| self.node.membership().is_alive(*leader))
                .map(|(leader, _)| leader as i32)
        };
        meta.coordinating_term().map(|_| self.node_id()).or_else(other)
    }
}

/// The nodes, and all topics or some. One that does not exist is made, if the client and the server agree to that.
pub(super) async fn metadata(context: &Context, asked: &Asked, request: MetadataRequest) -> MetadataResponse {
    let wants_all = request.topics.as_ref().is_none_or(|topics| topics.is_empty() && asked.version == 0);
    let mut topics: Vec<_> = if wants_all {
        all_topics(context).await.into_iter().map(|(name, topic)| context.topic(name, &topic)).collect()
    } else {
        let wanted = request.topics.unwrap_or_default();
        let deadline = Instant::now() + ELECTION_TIME;
        let demand = |wanted: &MetadataRequestTopic| match &wanted.name {
            Some(name) if request.allow_auto_topic_creation && context.creates_topics => {
                Demand::of_new_topic(context, name, context.node.admin().defaults().partitions, 0)
            }
            _ => Demand::default(),
        };
        let answer = |wanted: MetadataRequestTopic| async move {
            let mut topic = find(context, wanted.clone(), request.allow_auto_topic_creation).await;
            // Some clients wait for a second when they hear of no leader. There is a new one before that.
            while topic.partitions.iter().any(|partition| partition.leader_id < 0)
                && Instant::now() < deadline
            {
                while context.is_electing(&topic) && Instant::now() < deadline {
                    tokio::time::sleep(LOOK_AGAIN_AFTER).await;
                }
                topic = find(context, wanted.clone(), false).await;
            }
            topic
        };
        answer_in_batches(context, once(wanted, |topic| (topic.topic_id, topic.name.clone())), demand, answer)
            .await
    };
    for topic in &mut topics {
        topic.partitions.iter_mut().for_each(|partition| context.check_listener(asked.version, partition));
        let resource = Resource::topic(topic.name.as_deref().unwrap_or_default());
        let is_asked = request.include_topic_authorized_operations && topic.error_code == ErrorCode::NONE.0;
        topic.topic_authorized_operations = context.operations(is_asked, resource);
    }
    MetadataResponse {
        cluster_authorized_operations: context
            .operations(request.include_cluster_authorized_operations, Resource::CLUSTER),
        brokers: context.brokers(),
        cluster_id: Some(context.node.identity().cluster_id.clone()),
        controller_id: context.controller(),
        topics,
        ..MetadataResponse::default()
    }
}

/// Those that the client may see. As in Kafka, that of the offsets is among them from the first group on.
pub(super) async fn all_topics(context: &Context) -> Vec<(String, Topic)> {
    if context.sees(Resource::topic(OFFSETS_TOPIC))
        && context.node.meta().read(|state| state.groups().next().is_some())
    {
        context.node.admin().want_offsets_topic().await;
    }
    context
        .node
        .replicas()
        .topics()
        .into_iter()
        .filter(|(name, _)| context.sees(Resource::topic(name)))
        .collect()
}

pub(super) async fn find(
    context: &Context,
    wanted: MetadataRequestTopic,
    may_create: bool,
) -> MetadataResponseTopic {
    let MetadataRequestTopic { topic_id, name } = wanted;
    // Java sends an empty name beside an id.
    let name = name.filter(|name| topic_id == 0 || !name.is_empty());
    let is_of_offsets = name.as_deref() == Some(OFFSETS_TOPIC);
    if is_of_offsets && context.sees(Resource::topic(OFFSETS_TOPIC)) {
        context.node.admin().want_offsets_topic().await;
    }
    let knows_all = context.node.meta().read(|state| context.node.membership().has_caught_up(state));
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
    let makes = may_create && context.creates_topics && !is_of_offsets;
    let found = match (found, name.clone()) {
        _ if is_hidden => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        (Some(found), _) => Ok(found),
        (None, Some(name)) if !is_topic_name(&name) => Err(ErrorCode::INVALID_TOPIC_EXCEPTION),
        (None, _) if !knows_all => Err(ErrorCode::LEADER_NOT_AVAILABLE),
        (None, Some(name)) if makes => make(context, &name).await.map(|topic| (name, topic)),
        (None, Some(_)) => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (None, None) => Err(ErrorCode::UNKNOWN_TOPIC_ID),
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
    if context.node.authorizer().permits(&context.caller, Action::Create, Resource::topic(name)) {
        context.node.authorizer().hear_present_rules().await.map_err(|error| error.code())?;
    }
    context.may(Action::Create, Resource::topic(name))?;
    context.node.admin().use_topic(name).await.map_err(|fault| fault.code())
}

/// The node that coordinates a group or a transaction.
pub(super) async fn coordinator(
    context: &Context,
    asked: &Asked,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let deadline = Instant::now() + ELECTION_TIME;
    while !context.coordinator().is_some_and(|id| context.knows_listeners_of(id as u64))
        && Instant::now() < deadline
    {
        tokio::time::sleep(LOOK_AGAIN_AFTER).await;
    }
    let coordinator = context.coordinator();
    let reason = match coordinator {
        Some(id) if !context.has_listener(id as u64) => "the coordinator has no address on this listener",
        _ => "the nodes are choosing who coordinates groups",
    };
    let coordinator = context.brokers().into_iter().find(|broker| Some(broker.node_id) == coordinator);
    let find = |key: &str| {
        match request.key_type {
            GROUP => context.may(Action::Describe, Resource::group(key))?,
            TRANSACTION => {
                context.may_use_transaction(Action::Describe, key)?;
                context.node.transactions().check_level().map_err(|fault| fault.code().because(fault))?;
            }
            _ => {
                return Err(
                    ErrorCode::INVALID_REQUEST.because("only groups and transactions have coordinators")
                );
            }
        }
        coordinator.clone().ok_or_else(|| ErrorCode::COORDINATOR_NOT_AVAILABLE.because(reason))
    };
    let answer = |key: String| {
        let found = find(&key);
        let (error_code, error_message) = Failure::fields(&found);
        let (node_id, host, port) =
            found.map_or((-1, String::new(), -1), |node| (node.node_id, node.host, node.port));
        Coordinator { key, node_id, host, port, error_code, error_message }
    };
    if asked.version >= FIND_SEVERAL {
        let coordinators = request.coordinator_keys.into_iter().map(answer).collect();
        return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = answer(request.key);
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

/// The nodes alone.
pub(super) async fn describe(context: &Context, request: DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        let ErrorCode(error_code) = match request.endpoint_type {
            CONTROLLERS => ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            _ => ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
        };
        let error_message = Some("all nodes are brokers".to_string());
        return DescribeClusterResponse { error_code, error_message, ..DescribeClusterResponse::default() };
    }
    let mut brokers = context.brokers();
    if request.include_fenced_brokers {
        let mut nodes = context.node.meta().read(|state| state.nodes().clone());
        nodes.retain(|id, _| brokers.iter().all(|broker| broker.node_id != *id as i32));
        brokers.extend(nodes.into_iter().filter_map(|(id, node)| context.broker_at(id, node.contact)));
    }
    let broker = |MetadataResponseBroker { node_id, host, port, rack }| {
        let is_fenced = request.include_fenced_brokers && !context.node.membership().is_alive(node_id as u64);
        DescribeClusterBroker { broker_id: node_id, host, port, rack, is_fenced }
    };
    DescribeClusterResponse {
        cluster_authorized_operations: context
            .operations(request.include_cluster_authorized_operations, Resource::CLUSTER),
        cluster_id: context.node.identity().cluster_id.clone(),
        controller_id: context.controller(),
        brokers: brokers.into_iter().map(broker).collect(),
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
    let topics = context.node.replicas().topics().into_iter().map(|(name, topic)| {
        let partitions =
            (0..topic.partitions).filter(|number| is_wanted(&name, *number)).filter_map(|number| {
                let bytes = match context.node.replicas().partition_of(topic.id, number) {
                    Ok(partition) => partition.stored_bytes().unwrap_or(0),
                    Err(_) => context.node.replicas().awaits_log((topic.id, number)).then_some(0)?,
                };
                Some(DescribeLogDirsPartition {
                    partition_index: number as i32,
                    partition_size: bytes as i64,
                    ..DescribeLogDirsPartition::default()
                })
            });
        DescribeLogDirsTopic { partitions: partitions.collect(), name }
    });
    let result = DescribeLogDirsResult {
        log_dir: context.log_dir().display().to_string(),
        topics: topics.filter(|topic| !topic.partitions.is_empty()).collect(),
        total_bytes: context.node.env().disk.total_bytes(context.node.dir()).map_or(-1, |bytes| bytes as i64),
        usable_bytes: context.node.replicas().free_bytes().map_or(-1, |bytes| bytes as i64),
        ..DescribeLogDirsResult::default()
    };
    DescribeLogDirsResponse { results: vec![result], ..DescribeLogDirsResponse::default() }
}
