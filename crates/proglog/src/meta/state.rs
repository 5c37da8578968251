//! What the meta log leads to.

use std::collections::BTreeMap;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use serde::{Deserialize, Serialize};

use super::access::{Access, AccessRefused};
use super::audit::{AUDIT_TOPIC, Events, RETENTION_MS, with_member};
use super::catalog::REMOTE_ENABLE;
use super::command::{ClusterNode, CommittedOffset, Generation, MetaCommand};
use super::lists::{put_list, put_text, take_list, take_partition, take_setting};
use super::placement::{FIRST_NODE, place, rebalance};
use super::settings::{Origin, TopicSettings, is_of_store};
use super::topic::{HEARTBEAT_MS, Topic, heartbeat_ms_among};

/// The newest formats that this version understands.
pub const LEVEL: u32 = 5;
/// From this level on topics take all of Kafka's settings, and groups stay as long as they do there.
pub(crate) const KAFKA_LEVEL: u32 = 4;
/// From this level on records move to a store.
pub(super) const STORE_LEVEL: u32 = 3;
/// From this level on there are users, rules and events.
pub(super) const ACCESS_LEVEL: u32 = 2;
/// The layout of an encoded state.
const VERSION: u32 = 4;
/// It is written until the log needs [`KAFKA_LEVEL`].
const VERSION_WITHOUT_MARKS: u32 = 3;
/// It is written until there are users, rules or events: older nodes read it.
const VERSION_WITHOUT_ACCESS: u32 = 2;
/// It had no nodes: all topics were at the first one.
const VERSION_WITHOUT_NODES: u32 = 1;
/// Producer ids are given out in blocks, so that a new producer seldom costs an entry.
pub(crate) const PRODUCER_IDS_IN_BLOCK: i64 = 1000;
/// So many nodes and topics, and blocks of producer ids, are left out when the end of the log may be lost.
const SKIPPED: u64 = 10_000;
/// The most partitions that a topic can have.
pub const PARTITIONS_MAX: u32 = 10_000;
/// With more consumer groups, idle ones are forgotten. Below [`KAFKA_LEVEL`] there are never more.
pub(crate) const GROUPS_MAX: usize = 10_000;
/// A group is idle if it has had no member and no commit for this long, as in Kafka.
pub(crate) const GROUP_IDLE_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// The longest name of a topic, as in Kafka.
const NAME_BYTES_MAX: usize = 249;

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// Who is in it.
    pub generation: Generation,
    /// How far it has read, by topic id and partition.
    pub offsets: BTreeMap<(u32, u32), CommittedOffset>,
    /// When it last committed an offset or lost its last member, in milliseconds since 1970.
    pub last_commit_ms: i64,
}

/// What a command has led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaAnswer {
    /// It is done.
    Done,
    /// The topic that was made has this id.
    Topic(u32),
    /// The first id of a block.
    ProducerIds(i64),
    /// The node that was added has this number.
    Node(u64),
    /// This many copies move to other nodes.
    Moved(u32),
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refused {
    /// There is such a topic already.
    #[error("topic {0} exists already")]
    TopicExists(String),
    /// There is no such topic.
    #[error("there is no topic {0}")]
    NoTopic(String),
    /// The name cannot be that of a topic.
    #[error(
        "{0:?} cannot be the name of a topic: use 1 to {NAME_BYTES_MAX} of the letters a-z, A-Z, 0-9, '.', '_' and '-'"
    )]
    Name(String),
    /// Partitions can only be added, and not without end.
    #[error("topic {name} cannot have {asked} partitions: from {} to {PARTITIONS_MAX} are possible", has + 1)]
    Partitions {
        /// The topic.
        name: String,
        /// How many were asked for.
        asked: u32,
        /// How many it has; 0 for a new one.
        has: u32,
    },
    /// A setting is unknown or impossible.
    #[error("{0}")]
    Setting(String),
    /// Another node has this name.
    #[error(
        "node {id} is called {name:?}: if its directory is lost for good, run `proglog cluster remove {id}` first; else choose another name"
    )]
    NodeName {
        /// The name.
        name: String,
        /// The node that has it.
        id: u64,
    },
    /// There is no such node.
    #[error("there is no node {0}; `proglog cluster status` names them")]
    NoNode(String),
    /// The partition is on other nodes.
    #[error(
        "node {node} does not have {topic}/{partition}; `proglog cluster rebalance` gives copies to new nodes"
    )]
    NotThere {
        /// The node.
        node: u64,
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
    },
    /// The cluster has no other node.
    #[error("node {0} is the last one")]
    LastNode(u64),
    /// Users and rules cannot be as was asked.
    #[error(transparent)]
    Access(#[from] AccessRefused),
    /// A node would not understand the log.
    #[error("users and rules need level {ACCESS_LEVEL}, and a node has level {0}: upgrade all nodes first")]
    Level(u32),
    /// A node would not understand the logs of partitions.
    #[error("a store needs level {STORE_LEVEL}, and a node has level {0}: upgrade all nodes first")]
    StoreLevel(u32),
    /// There is no such group.
    #[error("there is no group {0}")]
    NoGroup(String),
    /// No group can be forgotten for a new one.
    #[error(
        "there are {GROUPS_MAX} groups, and all were used within a week: delete some with `proglog group delete`"
    )]
    TooManyGroups,
    /// The group has members.
    #[error("group {0} has members: stop them first")]
    GroupInUse(String),
    /// Partitions were shared out anew since the member was told its own.
    #[error("the commit is of generation {found}, group {group} is in generation {current}")]
    Generation {
        /// The group.
        group: String,
        /// That of the commit; -1 if it has none.
        found: i32,
        /// That of the group.
        current: i32,
    },
}

/// The state of a cluster after some entry of the meta log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaState {
    topics: BTreeMap<String, Topic>,
    /// The names of topics by their ids: fetches have ids, and rules have names.
    names: BTreeMap<u32, String>,
    groups: BTreeMap<String, ConsumerGroup>,
    nodes: BTreeMap<u64, ClusterNode>,
    next_node_id: u64,
    next_topic_id: u32,
    /// Ids of topics that were left out: the first of each range, and the one after the last.
    skipped: Vec<(u32, u32)>,
    next_producer_id: i64,
    changes: u64,
    access: Access,
    events: Events,
    /// The log has had a command that a node of a lower level would not apply in the same way.
    needs_kafka_level: bool,
}

pub(crate) fn is_topic_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name != "." && name != ".." && name.bytes().all(is_allowed)
}

impl MetaState {
    /// A state that has only this topic, if there is one: enough to check what changes it.
    pub(crate) fn of_topic(&self, name: &str) -> MetaState {
        let topics = self.topics.get_key_value(name).map(|(name, topic)| (name.clone(), topic.clone()));
        MetaState { topics: topics.into_iter().collect(), nodes: self.nodes.clone(), ..MetaState::default() }
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.topics.iter().map(|(name, topic)| (name.as_str(), topic))
    }

    /// The topic of this name.
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(name)
    }

    /// The name of the topic with this id.
    pub(crate) fn name_of(&self, topic: u32) -> Option<&str> {
        self.names.get(&topic).map(String::as_str)
    }

    /// All consumer groups, by id.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &ConsumerGroup)> {
        self.groups.iter().map(|(id, group)| (id.as_str(), group))
    }

    /// The consumer group with this id.
    pub fn group(&self, id: &str) -> Option<&ConsumerGroup> {
        self.groups.get(id)
    }

    /// The id that the next topic gets. All smaller ones were given out.
    pub fn next_topic_id(&self) -> u32 {
        self.next_topic_id
    }

    /// Whether a topic had this id, and was deleted. One of an entry that was lost may still have it.
    pub(crate) fn has_deleted(&self, topic: u32) -> bool {
        topic < self.next_topic_id && !self.names.contains_key(&topic) && !self.has_skipped(topic)
    }

    /// Whether an id was left out, since an entry that was lost may have given it to a topic.
    pub(crate) fn has_skipped(&self, topic: u32) -> bool {
        self.skipped.iter().any(|(first, next)| (*first..*next).contains(&topic))
    }

    /// Users and rules.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Events that wait for the topic `_audit`.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// All nodes, by number.
    pub fn nodes(&self) -> &BTreeMap<u64, ClusterNode> {
        &self.nodes
    }

    /// The newest formats that all nodes understand. No other ones are written.
    pub(crate) fn level(&self) -> u32 {
        self.nodes.values().map(|node| node.contact.level).min().unwrap_or(LEVEL)
    }

    /// Whether a node was in the cluster, and is not any more.
    pub(crate) fn has_removed(&self, node: u64) -> bool {
        (FIRST_NODE..self.next_node_id).contains(&node) && !self.nodes.contains_key(&node)
    }

    /// How often a topic, a node, a user or a rule was added, changed or removed.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Notes that topics or nodes are others now.
    fn note_change(&mut self) {
        self.changes += 1;
        place(&self.nodes, &mut self.topics);
    }

    fn topic_mut(&mut self, name: &str) -> Result<&mut Topic, Refused> {
        self.topics.get_mut(name).ok_or_else(|| Refused::NoTopic(name.to_string()))
    }

    /// Applies a command. If it is refused, nothing has changed.
    ///
    /// # Errors
    /// See [`Refused`].
    pub fn apply(&mut self, command: MetaCommand) -> Result<MetaAnswer, Refused> {
        self.needs_kafka_level |= command.has_marks();
        match command {
            MetaCommand::CreateTopic { name, partitions, settings } => {
                return self.create_topic(name, partitions, &settings).map(MetaAnswer::Topic);
            }
            MetaCommand::SetTopic { name, settings } => {
                // Other settings could keep events out, and with them that of this change.
                let is_harmless = |key: &str| key.starts_with("retention.") || key == "replication.factor";
                if name == AUDIT_TOPIC && !settings.iter().all(|(key, _)| is_harmless(Origin::of(key).1)) {
                    return Err(Refused::Setting(format!(
                        "only the retention and the copies of {name} can be changed"
                    )));
                }
                let topic = self.topic_mut(&name)?;
                let changed = topic
                    .settings
                    .changed(settings.iter().map(|(name, value)| (name.as_str(), value.as_deref())));
                topic.settings = changed.map_err(|fault| Refused::Setting(fault.to_string()))?;
                self.note_change();
            }
            MetaCommand::DeleteTopic { name } => {
                let topic = self.topics.remove(&name).ok_or(Refused::NoTopic(name))?;
                self.names.remove(&topic.id);
                for group in self.groups.values_mut() {
                    group.offsets.retain(|(id, _), _| *id != topic.id);
                }
                self.note_change();
            }
            MetaCommand::AddPartitions { name, .. } if name == AUDIT_TOPIC && self.events.have_begun() => {
                return Err(Refused::Setting(format!(
                    "{name} has one partition, so that its events have an order"
                )));
            }
            MetaCommand::AddPartitions { name, partitions } => {
                let topic = self.topic_mut(&name)?;
                let has = topic.partitions;
                if partitions <= has || partitions > PARTITIONS_MAX {
                    return Err(Refused::Partitions { name, asked: partitions, has });
                }
                topic.partitions = partitions;
                self.note_change();
            }
            MetaCommand::TakeProducerIds => {
                let first = self.next_producer_id;
                self.next_producer_id += PRODUCER_IDS_IN_BLOCK;
                return Ok(MetaAnswer::ProducerIds(first));
            }
            MetaCommand::SkipNumbers => {
                self.next_node_id += SKIPPED;
                let first = self.next_topic_id;
                self.next_topic_id += SKIPPED as u32;
                self.skipped.push((first, self.next_topic_id));
                self.next_producer_id += SKIPPED as i64 * PRODUCER_IDS_IN_BLOCK;
            }
            MetaCommand::SetGeneration { group, generation } => {
                self.check_room_for_group(&group, 0)?;
                let left_ms =
                    (generation.members.is_empty() && self.level() >= KAFKA_LEVEL).then(|| self.now_ms());
                let group = self.groups.entry(group).or_default();
                (group.generation, group.last_commit_ms) =
                    (generation, left_ms.unwrap_or(group.last_commit_ms));
                self.forget_old_groups();
            }
            MetaCommand::CommitOffsets { group, generation, time_ms, offsets } => {
                self.commit(group, generation, time_ms, offsets)?;
            }
            MetaCommand::DeleteOffsets { group, partitions } => {
                let Some(found) = self.groups.get_mut(&group) else { return Err(Refused::NoGroup(group)) };
                found.offsets.retain(|partition, _| !partitions.contains(partition));
            }
            MetaCommand::DeleteGroup { group } => match self.groups.get(&group) {
                None => return Err(Refused::NoGroup(group)),
                Some(found) if !found.generation.members.is_empty() => {
                    return Err(Refused::GroupInUse(group));
                }
                Some(_) => drop(self.groups.remove(&group)),
            },
            MetaCommand::AddNode { is_named, node } => {
                return self.add_node(is_named, node).map(MetaAnswer::Node);
            }
            MetaCommand::SetNode { id, node } => {
                let is_first = id == FIRST_NODE && self.nodes.is_empty();
                if !is_first && !self.nodes.contains_key(&id) {
                    return Err(Refused::NoNode(id.to_string()));
                }
                if node.is_leaving && !self.has_other_node(id) {
                    return Err(Refused::LastNode(id));
                }
                // The writer of an address may not know yet that the node leaves.
                let is_leaving = node.is_leaving || self.nodes.get(&id).is_some_and(|node| node.is_leaving);
                let node = ClusterNode { is_leaving, ..node };
                if self.nodes.get(&id) != Some(&node) {
                    self.nodes.insert(id, node);
                    self.note_change();
                }
            }
            MetaCommand::NoteBegun { topic, partitions } => {
                let found = self.topics.values_mut().find(|known| known.id == topic);
                let found = found.ok_or_else(|| Refused::NoTopic(topic.to_string()))?;
                found.begun.extend(partitions);
                // Their nodes may be others now.
                self.note_change();
            }
            MetaCommand::SetLeader { topic: name, partition, node } => {
                let topic = self.topic_mut(&name)?;
                let replicas = topic.replicas.get_mut(partition as usize);
                let at = replicas.as_ref().and_then(|replicas| replicas.iter().position(|id| *id == node));
                match (replicas, at) {
                    (Some(replicas), Some(at)) => replicas.swap(0, at),
                    _ => return Err(Refused::NotThere { node, topic: name, partition }),
                }
                self.changes += 1;
            }
            MetaCommand::Access(change) => {
                self.access.apply(change)?;
                self.changes += 1;
            }
            MetaCommand::Audited { event, command } => {
                let answer = command.map_or(Ok(MetaAnswer::Done), |command| self.apply(*command))?;
                let retention = ("retention.ms".to_string(), RETENTION_MS.to_string());
                let _exists = self.create_topic(AUDIT_TOPIC.to_string(), 1, &[retention]);
                self.events.push(match answer {
                    MetaAnswer::Node(id) => with_member(&event, id, &self.nodes[&id].name),
                    _ => event,
                });
                return Ok(answer);
            }
            MetaCommand::NoteCopied { next } => self.events.forget_before(next),
            MetaCommand::Recover { state } => match MetaState::decode(&state) {
                Ok(state) if self.next_topic_id == 0 => *self = state,
                _ => {
                    return Err(Refused::Setting(
                        "only a new cluster can be recovered, from a sound state".to_string(),
                    ));
                }
            },
            MetaCommand::Rebalance => {
                let moved = rebalance(&self.nodes, &mut self.topics);
                self.note_change();
                return Ok(MetaAnswer::Moved(moved));
            }
            MetaCommand::RemoveNode { id } => {
                if !self.nodes.contains_key(&id) {
                    return Err(Refused::NoNode(id.to_string()));
                }
                if !self.has_other_node(id) {
                    return Err(Refused::LastNode(id));
                }
                self.nodes.remove(&id);
                self.note_change();
            }
        }
        Ok(MetaAnswer::Done)
    }

    /// Makes sure of a partition that has files in the store: its topic may be newer than this copy of a state. Topics must come in the
    /// order of their ids. Returns whether there is one, and it was not deleted.
    pub(crate) fn expect_partition(&mut self, name: &str, id: u32, number: u32) -> bool {
        if id >= self.next_topic_id && id < u32::MAX - SKIPPED as u32 && is_topic_name(name) {
            let _not_there = self.apply(MetaCommand::DeleteTopic { name: name.to_string() });
            self.next_topic_id = id;
            let _checked =
                self.create_topic(name.to_string(), 1, &[(REMOTE_ENABLE.to_string(), "true".to_string())]);
        }
        let topic = self.topics.get_mut(name).filter(|topic| topic.id == id && number < PARTITIONS_MAX);
        topic.map(|topic| topic.partitions = topic.partitions.max(number + 1)).is_some()
    }

    /// Makes a copy the state of a new cluster, which has no nodes or members of groups yet. `end_of` says where a partition goes on, by
    /// topic id and number: a group that was further would pass over new records.
    pub(crate) fn begin_again(&mut self, end_of: impl Fn((u32, u32)) -> i64) {
        self.nodes.clear();
        for topic in self.topics.values_mut() {
            (topic.begun, topic.replicas) = Default::default();
        }
        for group in self.groups.values_mut() {
            group.generation = Generation { number: group.generation.number, ..Generation::default() };
            for (place, committed) in
                group.offsets.iter_mut().filter(|(place, read)| read.offset > end_of(**place))
            {
                (committed.offset, committed.leader_epoch) = (end_of(*place), -1);
            }
        }
        self.note_change();
    }

    /// Whether there is a node beside this one that stays.
    fn has_other_node(&self, id: u64) -> bool {
        self.nodes.iter().any(|(other, node)| *other != id && !node.is_leaving)
    }

    fn add_node(&mut self, is_named: bool, mut node: ClusterNode) -> Result<u64, Refused> {
        if let Some((id, _)) = self.nodes.iter().find(|(_, known)| known.key == node.key) {
            return Ok(*id);
        }
        if self.events.have_begun() && node.contact.level < ACCESS_LEVEL {
            return Err(Refused::Level(node.contact.level));
        }
        let knows_store = |topic: &Topic| topic.settings.explicit().any(|(name, _)| is_of_store(name));
        if node.contact.level < STORE_LEVEL && self.topics.values().any(knows_store) {
            return Err(Refused::StoreLevel(node.contact.level));
        }
        if node.contact.level < KAFKA_LEVEL && self.needs_kafka_level {
            let level = node.contact.level;
            return Err(Refused::Setting(format!(
                "the cluster uses level {KAFKA_LEVEL}, and the node has level {level}: upgrade it first"
            )));
        }
        let id = self.next_node_id.max(FIRST_NODE + 1);
        if let Some((other, _)) = self.nodes.iter().find(|(_, known)| known.name == node.name) {
            if is_named {
                return Err(Refused::NodeName { name: node.name, id: *other });
            }
            // Several on one machine are called after it.
            node.name = format!("{}-{id}", node.name);
        }
        self.next_node_id = id + 1;
        self.nodes.insert(id, node);
        self.note_change();
        Ok(id)
    }

    fn create_topic(
        &mut self,
        name: String,
        partitions: u32,
        explicit: &[(String, String)],
    ) -> Result<u32, Refused> {
        if !is_topic_name(&name) {
            return Err(Refused::Name(name.chars().take(NAME_BYTES_MAX).collect()));
        }
        if self.topics.contains_key(&name) {
            return Err(Refused::TopicExists(name));
        }
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(Refused::Partitions { name, asked: partitions, has: 0 });
        }
        let explicit = explicit.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
        let settings = TopicSettings::default()
            .changed(explicit)
            .map_err(|fault| Refused::Setting(fault.to_string()))?;
        let id = self.next_topic_id;
        self.next_topic_id += 1;
        let all = self.topics.values().map(|topic| topic.partitions).sum::<u32>() + partitions;
        let heartbeat_ms = heartbeat_ms_among(all);
        self.names.insert(id, name.clone());
        self.topics.insert(name, Topic { id, partitions, settings, heartbeat_ms, ..Topic::default() });
        self.note_change();
        Ok(id)
    }

    /// A commit of an earlier generation is refused, and so is one without a generation while the group has members:
    /// somebody else reads these partitions now.
    fn commit(
        &mut self,
        id: String,
        generation: Option<i32>,
        time_ms: i64,
        offsets: Vec<(u32, u32, CommittedOffset)>,
    ) -> Result<(), Refused> {
        let present = self.groups.get(&id).map(|group| &group.generation);
        let has_members = present.is_some_and(|generation| !generation.members.is_empty());
        let current = present.map_or(0, |generation| generation.number);
        let is_current = match generation {
            Some(found) => has_members && found == current,
            None => !has_members,
        };
        if !is_current {
            return Err(Refused::Generation { group: id, found: generation.unwrap_or(-1), current });
        }
        self.check_room_for_group(&id, time_ms)?;
        let group = self.groups.entry(id).or_default();
        group.last_commit_ms = group.last_commit_ms.max(time_ms);
        // The topic may have been deleted while the commit was on its way.
        let known = offsets.into_iter().filter(|(id, ..)| self.names.contains_key(id));
        group.offsets.extend(known.map(|(topic, partition, offset)| ((topic, partition), offset)));
        self.forget_old_groups();
        Ok(())
    }

    /// The group without members that has not committed for longest.
    fn oldest_group(&self) -> Option<(&String, &ConsumerGroup)> {
        let without_members = self.groups.iter().filter(|(_, group)| group.generation.members.is_empty());
        without_members.min_by_key(|(_, group)| group.last_commit_ms)
    }

    /// The state has no clock. It is as late as the last commit.
    fn now_ms(&self) -> i64 {
        self.groups.values().map(|group| group.last_commit_ms).max().unwrap_or_default()
    }

    /// Below [`KAFKA_LEVEL`], a new group takes the place of the oldest. With rules, that must be idle. It is at least `time_ms`.
    fn check_room_for_group(&self, id: &str, time_ms: i64) -> Result<(), Refused> {
        if self.groups.len() < GROUPS_MAX
            || self.groups.contains_key(id)
            || self.access.listed().next().is_none()
            || self.level() >= KAFKA_LEVEL
        {
            return Ok(());
        }
        let now_ms = self.now_ms().max(time_ms);
        let idle = self.oldest_group().filter(|(_, group)| now_ms - group.last_commit_ms >= GROUP_IDLE_MS);
        idle.map(drop).ok_or(Refused::TooManyGroups)
    }

    fn forget_old_groups(&mut self) {
        self.needs_kafka_level |= self.groups.len() > GROUPS_MAX && self.level() >= KAFKA_LEVEL;
        if self.groups.len() > GROUPS_MAX
            && self.level() < KAFKA_LEVEL
            && let Some(oldest) = self.oldest_group().map(|(id, _)| id.clone())
        {
            self.groups.remove(&oldest);
        }
    }

    /// The state's bytes, for checkpoints and snapshots.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        let version = match self.events.have_begun() || self.access != Access::default() {
            _ if self.needs_kafka_level => VERSION,
            true => VERSION_WITHOUT_MARKS,
            false => VERSION_WITHOUT_ACCESS,
        };
        out.put_u32(version);
        out.put_u32(self.next_topic_id);
        out.put_u64(self.next_producer_id as u64);
        out.put_u64(self.changes);
        out.put_u64(self.next_node_id);
        put_list(&mut out, &self.skipped, |out, (first, next)| {
            out.put_u32(*first);
            out.put_u32(*next);
        });
        put_list(&mut out, &self.nodes, |out, (id, node)| {
            out.put_u64(*id);
            node.encode(out);
        });
        put_list(&mut out, &self.topics, |out, (name, topic)| {
            put_text(out, name);
            out.put_u32(topic.id);
            out.put_u32(topic.partitions);
            put_list(out, topic.settings.marked(), |out, (name, value)| {
                put_text(out, &name);
                put_text(out, value);
            });
            out.put_u32(topic.heartbeat_ms);
            put_list(out, &topic.begun, |out, partition| out.put_u32(*partition));
            put_list(out, &topic.replicas, |out, nodes| put_list(out, nodes, |out, node| out.put_u64(*node)));
        });
        put_list(&mut out, &self.groups, |out, (id, group)| {
            put_text(out, id);
            out.put_u64(group.last_commit_ms as u64);
            group.generation.encode(out);
            put_list(out, &group.offsets, |out, ((topic, partition), offset)| {
                out.put_u32(*topic);
                out.put_u32(*partition);
                offset.encode(out);
            });
        });
        if version != VERSION_WITHOUT_ACCESS {
            self.access.encode(&mut out);
            self.events.encode(&mut out);
        }
        out.into_bytes()
    }

    /// Reads a state back.
    ///
    /// # Errors
    /// If a later version has written it, or these are not the bytes of a state.
    pub fn decode(bytes: &[u8]) -> Result<MetaState, StateFault> {
        let fields = &mut FieldReader::new(bytes);
        let version = fields.u32("version of the meta state")?;
        let (has_nodes, has_access) = match version {
            VERSION | VERSION_WITHOUT_MARKS => (true, true),
            VERSION_WITHOUT_ACCESS => (true, false),
            VERSION_WITHOUT_NODES => (false, false),
            found => return Err(StateFault::Version { found, known: VERSION }),
        };
        let (next_topic_id, next_producer_id) =
            (fields.u32("next topic id")?, fields.u64("next producer id")? as i64);
        let changes = fields.u64("changes")?;
        let (mut next_node_id, mut skipped, mut nodes) = (0, Vec::new(), Vec::new());
        if has_nodes {
            next_node_id = fields.u64("next node id")?;
            skipped = take_list(fields, "ids of topics that were left out", |fields| {
                Ok((fields.u32("topic id")?, fields.u32("topic id")?))
            })?;
            nodes = take_list(fields, "nodes", |fields| {
                Ok((fields.u64("node id")?, ClusterNode::decode(fields)?))
            })?;
        }
        let topics = take_list(fields, "topics", |fields| {
            let name = fields.string("topic")?;
            let (id, partitions) = (fields.u32("topic id")?, fields.u32("partitions")?);
            let mut settings = TopicSettings::default();
            for (name, value) in take_list(fields, "settings", take_setting)? {
                // A later version may have known more settings.
                if let Err(fault) = settings.change(&name, Some(&value)) {
                    tracing::warn!(%fault, "a setting is left out");
                }
            }
            let (mut heartbeat_ms, mut begun, mut replicas) = (HEARTBEAT_MS, Vec::new(), Vec::new());
            if has_nodes {
                heartbeat_ms = fields.u32("heartbeat")?;
                begun = take_list(fields, "partitions that have logs", |fields| fields.u32("partition"))?;
                replicas = take_list(fields, "replicas", |fields| {
                    take_list(fields, "nodes", |fields| fields.u64("node id"))
                })?;
            }
            let begun = begun.into_iter().collect();
            Ok((name, Topic { id, partitions, settings, heartbeat_ms, begun, replicas }))
        })?;
        let groups = take_list(fields, "groups", |fields| {
            let id = fields.string("group")?;
            let last_commit_ms = fields.u64("time of a commit")? as i64;
            let generation = Generation::decode(fields)?;
            let offsets = take_list(fields, "offsets", |fields| {
                Ok((take_partition(fields)?, CommittedOffset::decode(fields)?))
            })?;
            Ok((id, ConsumerGroup { generation, offsets: offsets.into_iter().collect(), last_commit_ms }))
        })?;
        let (access, events) =
            if has_access { (Access::decode(fields)?, Events::decode(fields)?) } else { Default::default() };
        fields.end()?;
        let mut state = MetaState {
            names: topics.iter().map(|(name, topic)| (topic.id, name.clone())).collect(),
            topics: topics.into_iter().collect(),
            groups: groups.into_iter().collect(),
            nodes: nodes.into_iter().collect(),
            next_node_id,
            next_topic_id,
            skipped,
            next_producer_id,
            changes,
            access,
            events,
            needs_kafka_level: version == VERSION,
        };
        if !has_nodes {
            place(&state.nodes, &mut state.topics);
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::GroupMember;
    use super::*;

    fn create(name: &str, partitions: u32) -> MetaCommand {
        let settings = vec![("retention.ms".to_string(), "1000".to_string())];
        MetaCommand::CreateTopic { name: name.to_string(), partitions, settings }
    }

    fn commit(generation: Option<i32>, topic: u32, offset: i64) -> MetaCommand {
        let offset = CommittedOffset { offset, leader_epoch: 1, metadata: "here".to_string() };
        let offsets = vec![(topic, 0, offset)];
        MetaCommand::CommitOffsets { group: "readers".to_string(), generation, time_ms: 5, offsets }
    }

    fn generation(number: i32, members: usize) -> MetaCommand {
        let member = GroupMember { id: "a".to_string(), assignment: vec![1, 2], ..GroupMember::default() };
        let generation = Generation { number, members: vec![member; members], ..Generation::default() };
        MetaCommand::SetGeneration { group: "readers".to_string(), generation }
    }

    /// Applies a command as the log has it, and checks that the state can be written and read back.
    fn apply(state: &mut MetaState, command: &MetaCommand) -> Result<MetaAnswer, Refused> {
        let before = state.clone();
        let read_back = MetaCommand::decode(&command.encode()).unwrap();
        assert_eq!(read_back, *command);
        let answer = state.apply(read_back);
        assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&*state));
        assert!(answer.is_ok() || *state == before, "what is refused changes nothing");
        answer
    }

    #[test]
    fn partitions_that_are_added_have_slower_heartbeats() {
        let (mut state, name) = (MetaState::default(), "t".to_string());
        state.create_topic(name.clone(), 1, &[]).unwrap();
        state.apply(MetaCommand::AddPartitions { name, partitions: 1000 }).unwrap();
        assert_eq!(
            [0, 19, 999].map(|number| state.topic("t").unwrap().heartbeat_ms_of(number)),
            [50, 50, 1520]
        );
    }

    #[test]
    fn topics_come_and_go_and_ids_are_used_once() {
        let state = &mut MetaState::default();
        assert_eq!(apply(state, &create("orders", 3)), Ok(MetaAnswer::Topic(0)));
        assert_eq!(apply(state, &create("orders", 3)), Err(Refused::TopicExists("orders".to_string())));
        for name in ["", ".", "..", "a/b", "a b", "é", &"x".repeat(250)] {
            assert!(matches!(apply(state, &create(name, 1)), Err(Refused::Name(_))), "{name}");
        }
        for partitions in [0, PARTITIONS_MAX + 1] {
            let refused = apply(state, &create("x", partitions));
            assert!(matches!(refused, Err(Refused::Partitions { has: 0, .. })), "{refused:?}");
        }
        let add = |partitions| MetaCommand::AddPartitions { name: "orders".to_string(), partitions };
        assert!(matches!(apply(state, &add(3)), Err(Refused::Partitions { has: 3, .. })));
        assert_eq!(apply(state, &add(4)), Ok(MetaAnswer::Done));
        let set = |settings: &[(&str, Option<&str>)]| {
            let settings =
                settings.iter().map(|(name, value)| (name.to_string(), value.map(str::to_string))).collect();
            MetaCommand::SetTopic { name: "orders".to_string(), settings }
        };
        let refused = apply(state, &set(&[("retention.ms", None), ("colour", Some("red"))]));
        assert!(matches!(refused, Err(Refused::Setting(_))), "{refused:?}");
        assert_eq!(state.topic("orders").unwrap().settings.retention_ms(), Some(1000));
        assert_eq!(apply(state, &set(&[("retention.ms", None)])), Ok(MetaAnswer::Done));
        assert_eq!(state.topic("orders").unwrap().settings.retention_ms(), None);

        assert_eq!(apply(state, &commit(None, 0, 7)), Ok(MetaAnswer::Done));
        let delete = MetaCommand::DeleteTopic { name: "orders".to_string() };
        assert_eq!(apply(state, &delete), Ok(MetaAnswer::Done));
        assert!(state.group("readers").unwrap().offsets.is_empty());
        assert_eq!(apply(state, &delete), Err(Refused::NoTopic("orders".to_string())));
        assert_eq!(apply(state, &create("orders", 1)), Ok(MetaAnswer::Topic(1)));
        assert_eq!(apply(state, &commit(None, 0, 8)), Ok(MetaAnswer::Done));
        assert!(state.group("readers").unwrap().offsets.is_empty(), "of the topic that was deleted");
    }

    #[test]
    fn no_log_is_begun_twice_and_a_new_topic_has_new_ones() {
        let state = &mut MetaState::default();
        let begun = |state: &MetaState| state.topic("orders").unwrap().begun.len();
        let note =
            |topic, partitions: u32| MetaCommand::NoteBegun { topic, partitions: (0..partitions).collect() };
        apply(state, &create("orders", 2)).unwrap();
        apply(state, &note(0, 2)).unwrap();
        apply(state, &MetaCommand::AddPartitions { name: "orders".to_string(), partitions: 4 }).unwrap();
        assert_eq!(begun(state), 2, "those that were there have logs");
        apply(state, &MetaCommand::DeleteTopic { name: "orders".to_string() }).unwrap();
        apply(state, &create("orders", 2)).unwrap();
        assert!(apply(state, &note(0, 2)).is_err(), "it was said of the topic before");
        assert_eq!(begun(state), 0);
    }

    #[test]
    fn a_node_that_leaves_still_does_when_its_address_changes() {
        let mut state = MetaState::default();
        let here = ClusterNode::default();
        let leaving = ClusterNode { is_leaving: true, ..ClusterNode::default() };
        apply(&mut state, &MetaCommand::SetNode { id: 1, node: here.clone() }).unwrap();
        apply(
            &mut state,
            &MetaCommand::AddNode { is_named: false, node: ClusterNode { key: 2, ..here.clone() } },
        )
        .unwrap();
        for node in [leaving, here] {
            apply(&mut state, &MetaCommand::SetNode { id: 2, node }).unwrap();
            assert!(state.nodes()[&2].is_leaving);
        }
    }

    #[test]
    fn no_group_pushes_out_another() {
        let mut state = MetaState::default();
        state.apply(generation(1, 1)).unwrap();
        for number in 1..=GROUPS_MAX as i64 {
            state.commit(number.to_string(), None, number, Vec::new()).unwrap();
        }
        state.apply(generation(2, 0)).unwrap();
        assert_eq!(state.groups().count(), GROUPS_MAX + 1);
        assert!(
            state.groups().all(|(_, group)| group.last_commit_ms > 0),
            "its week begins when its last member leaves"
        );
    }

    #[test]
    fn a_mark_that_a_client_has_sent_to_an_older_node_stays_refused() {
        let settings = vec![(Origin::User.mark("retention.ms"), "1".to_string())];
        let mut bytes = MetaCommand::CreateTopic { name: "t".to_string(), partitions: 1, settings }.encode();
        for (number, is_taken) in [(21, true), (1, false)] {
            bytes[0] = number;
            assert_eq!(MetaState::default().apply(MetaCommand::decode(&bytes).unwrap()).is_ok(), is_taken);
        }
    }

    #[test]
    fn with_rules_no_group_pushes_out_one_that_is_in_use() {
        let mut state = MetaState::default();
        let contact = crate::cluster::Contact { level: STORE_LEVEL, ..Default::default() };
        state
            .apply(MetaCommand::SetNode { id: 1, node: ClusterNode { contact, ..Default::default() } })
            .unwrap();
        let policy = crate::access::Policy::parse("p, root, *, admin").unwrap();
        state.apply(MetaCommand::Access(super::super::AccessChange::SetPolicy { node: 1, policy })).unwrap();
        for number in 0..GROUPS_MAX as i64 {
            state.commit(number.to_string(), None, number + 1, Vec::new()).unwrap();
        }
        assert_eq!(
            state.commit("new".to_string(), None, GROUP_IDLE_MS, Vec::new()),
            Err(Refused::TooManyGroups)
        );
        assert_eq!(state.apply(generation(1, 1)), Err(Refused::TooManyGroups));
        state.commit("5".to_string(), None, GROUP_IDLE_MS + 1, Vec::new()).unwrap();
        state.apply(generation(1, 1)).unwrap();
        assert!(state.group("0").is_none() && state.groups().count() == GROUPS_MAX);
    }

    #[test]
    fn only_the_present_generation_commits() {
        let state = &mut MetaState::default();
        apply(state, &create("orders", 1)).unwrap();
        let refused =
            |found, current| Err(Refused::Generation { group: "readers".to_string(), found, current });
        assert_eq!(apply(state, &commit(Some(1), 0, 1)), refused(1, 0));
        apply(state, &generation(4, 2)).unwrap();
        assert_eq!(apply(state, &commit(Some(4), 0, 10)), Ok(MetaAnswer::Done));
        assert_eq!(apply(state, &commit(Some(3), 0, 11)), refused(3, 4));
        assert_eq!(apply(state, &commit(None, 0, 11)), refused(-1, 4));
        assert_eq!(state.group("readers").unwrap().offsets[&(0, 0)].offset, 10);
        let delete = MetaCommand::DeleteGroup { group: "readers".to_string() };
        assert_eq!(apply(state, &delete), Err(Refused::GroupInUse("readers".to_string())));
        apply(state, &generation(5, 0)).unwrap();
        assert_eq!(apply(state, &commit(None, 0, 12)), Ok(MetaAnswer::Done));
        let partitions = vec![(0, 0)];
        let forget = MetaCommand::DeleteOffsets { group: "readers".to_string(), partitions };
        assert_eq!(apply(state, &forget), Ok(MetaAnswer::Done));
        assert!(state.group("readers").unwrap().offsets.is_empty());
        assert_eq!(apply(state, &delete), Ok(MetaAnswer::Done));
        assert_eq!(apply(state, &delete), Err(Refused::NoGroup("readers".to_string())));
    }

    #[test]
    fn the_example_of_the_document_is_what_is_written() {
        let delete = MetaCommand::DeleteTopic { name: "t".to_string() };
        assert_eq!(delete.encode(), lsfs_proof::format_examples("node example")["delete-topic"]);
    }

    #[test]
    fn numbers_that_may_have_been_given_out_are_left_out() {
        let mut state = MetaState::default();
        apply(&mut state, &MetaCommand::TakeProducerIds).unwrap();
        apply(&mut state, &MetaCommand::SkipNumbers).unwrap();
        assert!(
            matches!(apply(&mut state, &MetaCommand::TakeProducerIds), Ok(MetaAnswer::ProducerIds(first)) if first > 1_000_000)
        );
        assert_eq!(apply(&mut state, &create("orders", 1)), Ok(MetaAnswer::Topic(SKIPPED as u32)));
        apply(&mut state, &MetaCommand::DeleteTopic { name: "orders".to_string() }).unwrap();
        let deleted = [0, SKIPPED as u32, SKIPPED as u32 + 1].map(|topic| state.has_deleted(topic));
        assert_eq!(deleted, [false, true, false], "somebody may need what lies there of the first");
    }

    #[test]
    fn producer_ids_come_in_blocks() {
        let mut state = MetaState::default();
        for block in 0..3 {
            let taken = apply(&mut state, &MetaCommand::TakeProducerIds);
            assert_eq!(taken, Ok(MetaAnswer::ProducerIds(block * PRODUCER_IDS_IN_BLOCK)));
        }
    }
}
