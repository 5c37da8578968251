//! What the meta log leads to: its tables, and the rules that span several of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_replication::raft::Bug;

use super::access::{Access, ForgetPassword};
use super::activation::{ISOLATION_LEVEL, Semantics};
use super::answer::{MetaAnswer, Refused};
use super::assigned::{AssignedGroup, Unclaimed};
use super::audit::{Events, RETENTION_MS, with_member};
use super::captured::CapturedState;
use super::catalog::{CLEANUP_POLICY, REMOTE_ENABLE, SEGMENT_BYTES};
use super::command::MetaCommand;
use super::group_change::GroupChange;
use super::group_settings::GroupSettings;
use super::groups::{AssignedChange, CommittedOffset, ConsumerGroup, Groups, Terms};
use super::id_skip::{IdSkip, RESTORE_LEVEL, Rollback, has_jumped, skipped_producer_ids};
use super::leaders::{Eligible, choose_leaders};
use super::limits::{
    ACCESS_LEVEL, CONTRACT_LEVEL, GROUP_LEVEL, GROUPS_MAX, KAFKA_LEVEL, LEVEL, PARTITIONS_MAX,
    PLACEMENT_LEVEL, PRODUCER_IDS_IN_BLOCK, QUOTA_LEVEL, SCHEMA_LEVEL, SKIPPED, STORE_LEVEL,
    TABLE_HISTORY_LEVEL, TABLE_LEVEL, THROTTLE_LEVEL, TRANSACTION_LEVEL,
};
use super::lists::{put_list, take_list};
use super::nodes::{ClusterNode, FIRST_NODE, Nodes};
use super::partitions::{Deferred, OFFSETS_TOPIC, PartitionChange, Reassignment};
use super::placement::{place, place_replicas, rebalance};
use super::quotas::{QuotaChange, QuotaTable};
use super::removed_users::{RemovedUsers, Turnover};
use super::schemas::{Layout, SchemaChange, Schemas};
use super::settings::{Origin, is_of_store};
use super::share::{ShareAnswer, ShareBudgets, ShareChange, SharePartition};
use super::stored::Stored;
use super::throttles::{ThrottleChange, ThrottleTable};
use super::topic::{AUDIT_TOPIC, Place, Topic, is_topic_name};
use super::topics::Topics;
use super::transaction::TransactionFault;
use super::transactions::{Changed, Step, TransactionChange, Transactions};

/// The layout of an encoded state.
const VERSION: u32 = 14;
/// It is written until the log needs [`THROTTLE_LEVEL`].
const VERSION_WITHOUT_THROTTLES: u32 = 13;
/// It is written until the log needs [`GROUP_LEVEL`].
const VERSION_OF_LEVEL_13: u32 = 12;
/// It is written until the log needs [`TABLE_HISTORY_LEVEL`].
const VERSION_OF_LEVEL_12: u32 = 11;
/// It is written until the log needs [`CONTRACT_LEVEL`].
const VERSION_WITHOUT_CONTRACTS: u32 = 10;
/// It is written until the log needs [`QUOTA_LEVEL`].
const VERSION_WITHOUT_QUOTAS: u32 = 9;
/// It is written until the log needs [`ISOLATION_LEVEL`].
const VERSION_OF_LEVEL_9: u32 = 8;
/// It is written until the log needs [`TABLE_LEVEL`].
const VERSION_WITHOUT_TABLES: u32 = 7;
/// It is written until the log needs [`SCHEMA_LEVEL`].
const VERSION_WITHOUT_SCHEMAS: u32 = 6;
/// It is written until the log needs [`PLACEMENT_LEVEL`].
const VERSION_WITHOUT_NOTES: u32 = 5;
/// It is written until the log needs [`TRANSACTION_LEVEL`].
const VERSION_WITHOUT_TRANSACTIONS: u32 = 4;
/// It is written until the log needs [`KAFKA_LEVEL`].
const VERSION_WITHOUT_MARKS: u32 = 3;
/// It is written until there are users, rules or events: older nodes read it.
const VERSION_WITHOUT_ACCESS: u32 = 2;
/// It had no nodes: all topics were at the first one.
const VERSION_WITHOUT_NODES: u32 = 1;

fn layout_of_schemas(version: u32) -> Option<Layout> {
    match version {
        VERSION_OF_LEVEL_12.. => Some(Layout::Level12),
        VERSION_WITHOUT_TABLES.. => Some(Layout::Level8),
        _ => None,
    }
}

/// The state of a cluster after some entry of the meta log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaState {
    pub(super) topics: Topics,
    pub(super) groups: Groups,
    pub(super) nodes: Nodes,
    pub(super) next_producer_id: i64,
    changes: u64,
    pub(super) access: Access,
    pub(super) removed_users: RemovedUsers,
    pub(super) events: Events,
    pub(super) transactions: Transactions,
    pub(super) schemas: Arc<Schemas>,
    pub(super) quotas: Arc<QuotaTable>,
    pub(super) throttles: ThrottleTable,
    /// The log has had a command that a node of a lower level would not apply in the same way.
    needed_level: u32,
    has_had_tables: bool,
}

impl MetaState {
    /// A state that has only this topic, if there is one: enough to check what changes it.
    pub(crate) fn of_topic(&self, name: &str) -> MetaState {
        MetaState { topics: self.topics.only(name), nodes: self.nodes.clone(), ..MetaState::default() }
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.topics.by_name.iter().map(|(name, topic)| (name.as_str(), topic))
    }

    /// The topic of this name.
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.by_name.get(name)
    }

    /// The name of the topic with this id.
    #[doc(hidden)]
    pub fn name_of(&self, topic: u32) -> Option<&str> {
        self.topics.names.get(&topic).map(String::as_str)
    }

    /// The partitions whose logs wait for a first record, or are being made for it.
    #[doc(hidden)]
    pub fn deferred(&self) -> &BTreeMap<Place, Deferred> {
        &self.topics.notes.deferred
    }

    #[doc(hidden)]
    pub fn reassignments(&self) -> &BTreeMap<Place, Reassignment> {
        &self.topics.notes.reassignments
    }

    /// How many replicas a partition has once its reassignment has ended.
    #[doc(hidden)]
    pub fn replica_count(&self, place: Place) -> usize {
        self.reassignments().get(&place).map_or(self.nodes_of(place), |moving| &moving.to).len()
    }

    /// The id of the topic that shows what groups commit.
    #[doc(hidden)]
    pub fn offsets_topic(&self) -> Option<u32> {
        self.topics.notes.offsets_topic
    }

    /// Whether only nodes write to a topic.
    #[doc(hidden)]
    pub fn is_internal(&self, topic: &str) -> bool {
        topic == AUDIT_TOPIC || topic == OFFSETS_TOPIC && self.offsets_topic().is_some()
    }

    pub(crate) fn is_dormant(&self, place: Place) -> bool {
        self.deferred().get(&place) == Some(&Deferred::Dormant)
    }

    /// How many partitions there are, and whether a [`PartitionChange::Defer`] was written.
    pub(crate) fn partition_count(&self) -> (u32, bool) {
        (self.topics.partitions(), self.topics.notes.eager_max.is_some())
    }

    /// The nodes of a partition; none if it does not exist.
    pub(crate) fn nodes_of(&self, (topic, number): Place) -> &[u64] {
        let found = self.name_of(topic).and_then(|name| self.topic(name)?.replicas.get(number as usize));
        found.map_or(&[], Vec::as_slice)
    }

    /// All consumer groups, by id.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &ConsumerGroup)> {
        self.groups.by_id.iter().map(|(id, group)| (id.as_str(), group))
    }

    /// The consumer group with this id.
    pub fn group(&self, id: &str) -> Option<&ConsumerGroup> {
        self.groups.by_id.get(id)
    }

    /// The settings of a group; the defaults if none were set.
    #[doc(hidden)]
    pub fn group_settings(&self, group: &str) -> &GroupSettings {
        self.groups.settings.of(group)
    }

    /// The ids that have a setting, whether or not their group exists.
    #[doc(hidden)]
    pub fn groups_with_settings(&self) -> impl Iterator<Item = &str> {
        self.groups.settings.groups()
    }

    /// How many members a group has, in either protocol.
    #[doc(hidden)]
    pub fn members_of(&self, group: &str) -> usize {
        self.groups.members(group)
    }

    /// The groups whose partitions the server assigns, by id.
    #[doc(hidden)]
    pub fn assigned_groups(&self) -> &BTreeMap<String, AssignedGroup> {
        &self.groups.assigned
    }

    /// Whether a group is a share group. Its members are among [`MetaState::assigned_groups`].
    #[doc(hidden)]
    pub fn is_share_group(&self, group: &str) -> bool {
        self.groups.share.contains(group)
    }

    /// What a share group has beyond its start offset, which is its committed offset. `None` until a fetch, and after a reset.
    #[doc(hidden)]
    pub fn share_partition(&self, group: &str, place: Place) -> Option<&SharePartition> {
        self.groups.share.by_id.get(group)?.get(&place)
    }

    /// It looks at each share partition.
    pub(crate) fn share_budgets(&self) -> ShareBudgets {
        self.groups.share.budgets()
    }

    pub(crate) fn share_partitions_with_dead_letters(&self) -> impl Iterator<Item = (&str, Place)> {
        self.groups.share.with_dead_letters()
    }

    /// Whether an open transaction has sent offsets for a group.
    pub(crate) fn has_pending_offsets(&self, group: &str) -> bool {
        self.groups.pending.contains_key(group)
    }

    /// Whether an open transaction may move the offset of a group.
    #[doc(hidden)]
    pub fn is_pending(&self, group: &str, place: Place) -> bool {
        let pending = self.groups.pending.get(group).filter(|_| !Bug::IgnoresPendingOffsets.is_planted());
        pending.is_some_and(|pending| pending.values().any(|offsets| offsets.contains_key(&place)))
    }

    #[doc(hidden)]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    #[doc(hidden)]
    pub fn schemas(&self) -> &Arc<Schemas> {
        &self.schemas
    }

    /// The id that the next topic gets. All smaller ones were given out.
    pub fn next_topic_id(&self) -> u32 {
        self.topics.next_id
    }

    /// Whether a topic had this id, and was deleted. One of an entry that was lost may still have it.
    pub(crate) fn has_deleted(&self, topic: u32) -> bool {
        topic < self.topics.next_id && !self.topics.names.contains_key(&topic) && !self.has_skipped(topic)
    }

    /// Whether an id was left out, since an entry that was lost may have given it to a topic.
    pub(crate) fn has_skipped(&self, topic: u32) -> bool {
        self.topics.skipped.iter().any(|(first, next)| (*first..*next).contains(&topic))
    }

    /// Whether a setting of tables was ever used.
    pub(crate) fn has_had_tables(&self) -> bool {
        self.has_had_tables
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
        &self.nodes.by_id
    }

    /// The newest formats that all nodes understand. No other ones are written.
    #[doc(hidden)]
    pub fn level(&self) -> u32 {
        self.nodes.by_id.values().map(|node| node.contact.level).min().unwrap_or(LEVEL)
    }

    /// Whether a node was in the cluster, and is not any more.
    pub(crate) fn has_removed(&self, node: u64) -> bool {
        (FIRST_NODE..self.nodes.next_id).contains(&node) && !self.nodes.by_id.contains_key(&node)
    }

    /// Whether a node can only have joined in a history that this log has lost.
    pub(crate) fn has_skipped_node(&self, node: u64) -> bool {
        self.nodes.skipped.iter().any(|&(first, end)| (first..end).contains(&node))
    }

    /// How often a topic, a node, a user, a rule, a quota, a throttle or a schema was added, changed or removed.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Notes that topics or nodes are others now.
    pub(super) fn note_change(&mut self) {
        self.changes += 1;
        self.topics.follow_reassignments(&self.nodes);
        let semantics = self.semantics();
        let (nodes, Topics { by_name, notes, .. }) = (&self.nodes.by_id, &mut self.topics);
        match semantics {
            Semantics::Legacy => place(nodes, by_name, notes),
            Semantics::Level10 => {
                let changed = place_replicas(nodes, by_name, notes);
                choose_leaders(nodes, by_name, notes, &changed);
            }
        }
    }

    fn rebalance_leaders(&mut self) {
        let Topics { by_name, notes, .. } = &mut self.topics;
        let all = by_name.values().flat_map(|topic| (0..topic.partitions).map(|number| (topic.id, number)));
        let eligible = Eligible { existing: all.collect(), ..Eligible::default() };
        choose_leaders(&self.nodes.by_id, by_name, notes, &eligible);
    }

    /// How the next entry is applied. Any command of level 10 switches this, since older nodes cannot follow the log after it.
    fn semantics(&self) -> Semantics {
        Semantics::of_level(self.needed_level)
    }

    pub(super) fn can_activate(&self) -> bool {
        self.needed_level < ISOLATION_LEVEL && self.level() >= ISOLATION_LEVEL
    }

    pub(super) fn activate(&mut self) {
        self.need(ISOLATION_LEVEL, true);
    }

    /// The transactional ids that a new one would evict, each after the time of its last use. It fails if the time that a majority
    /// has reached picks other ids: one clock that is ahead must not end the protection of ids in use.
    pub(crate) fn evictions_for(
        &self,
        id: &str,
        now_ms: i64,
        reached_ms: i64,
    ) -> Result<Vec<(i64, String)>, TransactionFault> {
        let at = |ms: i64| self.transactions.evictions_for(id, ms, Semantics::of_level(self.level()));
        let evicted = at(now_ms)?;
        if evicted == at(reached_ms.min(now_ms))? { Ok(evicted) } else { Err(TransactionFault::Unavailable) }
    }

    pub(crate) fn has_expired_transactional_ids(&self, now_ms: i64) -> bool {
        self.transactions.expired(now_ms, Semantics::of_level(self.level())).next().is_some()
    }

    /// Applies a command. If it is refused, nothing has changed.
    ///
    /// # Errors
    /// See [`Refused`].
    pub fn apply(&mut self, command: MetaCommand) -> Result<MetaAnswer, Refused> {
        self.need(KAFKA_LEVEL, command.has_marks());
        self.need(command.needed_level(), true);
        match command {
            MetaCommand::CreateTopic { name, partitions, settings } => {
                return self.create_topic(name, partitions, &settings).map(MetaAnswer::Topic);
            }
            MetaCommand::SetTopic { name, settings } => {
                // Other settings could keep events out, and with them that of this change.
                let is_harmless = |key: &str| key.starts_with("retention.") || key == "replication.factor";
                if name == AUDIT_TOPIC && !settings.iter().all(|(key, _)| is_harmless(Origin::of(key).1)) {
                    return Err(Refused::Setting(format!(
                        "only the retention and the replication factor of {name} can be changed"
                    )));
                }
                self.topics.set(&name, &settings)?;
                self.note_change();
            }
            MetaCommand::DeleteTopic { name } => {
                self.groups.forget_topic(self.topics.delete(name)?);
                self.note_change();
            }
            MetaCommand::AddPartitions { name, .. } if name == AUDIT_TOPIC && self.events.have_begun() => {
                return Err(Refused::Setting(format!(
                    "{name} has one partition, so that its events have an order"
                )));
            }
            MetaCommand::AddPartitions { name, partitions } => {
                self.topics.add_partitions(name, partitions)?;
                self.note_change();
            }
            MetaCommand::TakeProducerIds => {
                let first = self.next_producer_id;
                self.next_producer_id += PRODUCER_IDS_IN_BLOCK;
                return Ok(MetaAnswer::ProducerIds(first));
            }
            MetaCommand::SkipNumbers => {
                self.nodes.next_id += SKIPPED;
                self.topics.skip_ids();
                Arc::make_mut(&mut self.schemas).skip_ids(SKIPPED as i32);
                self.next_producer_id += SKIPPED as i64 * PRODUCER_IDS_IN_BLOCK;
                self.transactions.renew(&mut self.groups, &mut self.next_producer_id);
            }
            MetaCommand::SetGeneration { group, generation } => {
                self.groups.set_generation(group, generation, self.terms())?;
                self.note_groups();
            }
            MetaCommand::CommitOffsets { group, generation, time_ms, offsets } => {
                self.commit(group, generation, time_ms, offsets)?;
            }
            MetaCommand::DeleteOffsets { group, partitions } => {
                self.groups.delete_offsets(group, &partitions)?
            }
            MetaCommand::DeleteGroup { group } => self.groups.delete(group)?,
            MetaCommand::AddNode { is_named, node } => {
                return self.add_node(is_named, node).map(MetaAnswer::Node);
            }
            MetaCommand::SetNode { id, node } => {
                if self.nodes.set(id, node)? {
                    self.note_change();
                }
            }
            MetaCommand::NoteBegun { topic, partitions } => {
                self.topics.note_begun(topic, partitions)?;
                // Their nodes may be others now.
                self.note_change();
            }
            MetaCommand::SetLeader { topic, partition, node } => {
                self.topics.set_leader(topic, partition, node)?;
                self.changes += 1;
            }
            MetaCommand::Access(change) => {
                let turnover = Turnover::of(&change);
                self.access.apply(change)?;
                self.note_turnover(turnover);
                self.changes += 1;
            }
            MetaCommand::Audited { event, command } => {
                let answer = command.map_or(Ok(MetaAnswer::Done), |command| self.apply(*command))?;
                let retention = ("retention.ms".to_string(), RETENTION_MS.to_string());
                let _exists = self.create_topic(AUDIT_TOPIC.to_string(), 1, &[retention]);
                self.events.push(match answer {
                    MetaAnswer::Node(id) => with_member(&event, id, &self.nodes.by_id[&id].name),
                    _ => event,
                });
                return Ok(answer);
            }
            MetaCommand::NoteCopied { next } => self.events.forget_before(next),
            MetaCommand::Recover { state } => match MetaState::decode(&state) {
                Ok(state) if self.topics.next_id == 0 => *self = state,
                _ => {
                    return Err(Refused::Setting(
                        "only a new cluster can be recovered, from a sound state".to_string(),
                    ));
                }
            },
            MetaCommand::Rebalance => {
                let moved = rebalance(&self.nodes.by_id, &mut self.topics.by_name, &self.topics.notes);
                self.note_change();
                if self.semantics() == Semantics::Level10 {
                    self.rebalance_leaders();
                }
                return Ok(MetaAnswer::Moved(moved));
            }
            MetaCommand::RemoveNode { id } => {
                self.nodes.remove(id)?;
                self.throttles.remove_node(id);
                self.note_change();
            }
        }
        Ok(MetaAnswer::Done)
    }

    pub(super) fn change_transaction(&mut self, mut change: TransactionChange) -> Changed {
        self.need(TRANSACTION_LEVEL, true);
        if let Step::Offsets { offsets, .. } = &mut change.step {
            offsets.retain(|(topic, _), _| self.topics.names.contains_key(topic));
        }
        let semantics = self.semantics();
        self.transactions.apply(change, &mut self.groups, &mut self.next_producer_id, semantics)
    }

    pub(super) fn change_partitions(&mut self, change: PartitionChange) -> Result<(), Refused> {
        self.need(PLACEMENT_LEVEL, true);
        match change {
            PartitionChange::Defer { eager_max } => self.topics.notes.eager_max = Some(eager_max),
            PartitionChange::Wake { places } => {
                places.into_iter().for_each(|place| self.topics.notes.wake(place));
                // Their first records wait at the nodes that are placed first now.
                self.changes += 1;
                return Ok(());
            }
            PartitionChange::Assign { command, topic, first, nodes } => {
                if let Some(node) = nodes.iter().flatten().find(|node| !self.nodes.stays(**node)) {
                    return Err(Refused::NoNode(node.to_string()));
                }
                let has = self.topic(&topic).map_or(0, |topic| topic.partitions);
                self.apply(*command)?;
                let id = self.topic(&topic).ok_or(Refused::NoTopic(topic))?.id;
                // Somebody else may have made some of them meanwhile.
                let new = (first..PARTITIONS_MAX).zip(nodes).filter(|(number, _)| *number >= has);
                new.for_each(|(number, nodes)| self.topics.pin((id, number), nodes));
            }
            PartitionChange::Reassign { targets } => {
                targets.into_iter().for_each(|(place, to)| self.topics.reassign(place, to))
            }
            PartitionChange::Arrive { targets } => {
                targets.into_iter().for_each(|(place, to)| self.topics.arrive(place, to))
            }
            PartitionChange::MakeOffsetsTopic => {
                let settings = [(CLEANUP_POLICY, "compact"), (SEGMENT_BYTES, "8388608")]
                    .map(|(name, value)| (name.to_string(), value.to_string()));
                let id = self.topics.create(OFFSETS_TOPIC.to_string(), 1, &settings)?;
                self.topics.notes.deferred.remove(&(id, 0));
                self.topics.notes.offsets_topic = Some(id);
            }
        }
        self.topics.adopt_counts();
        self.note_change();
        Ok(())
    }

    /// Returns `false` if the registry has changed since the edits were planned.
    pub(super) fn change_schemas(&mut self, change: SchemaChange) -> bool {
        self.need(change.needed_level(), true);
        let SchemaChange { revision, edits, event } = change;
        if revision != self.schemas.revision() {
            return false;
        }
        Arc::make_mut(&mut self.schemas).apply(edits);
        self.changes += 1;
        let _never_refused = event.map(|event| self.apply(MetaCommand::Audited { event, command: None }));
        true
    }

    pub(super) fn change_quota(&mut self, QuotaChange { entry, event }: QuotaChange) -> Result<(), Refused> {
        self.need(QUOTA_LEVEL, true);
        Arc::make_mut(&mut self.quotas).apply(&entry)?;
        self.changes += 1;
        let _never_refused = event.map(|event| self.apply(MetaCommand::Audited { event, command: None }));
        Ok(())
    }

    pub(super) fn change_throttle(&mut self, ThrottleChange { entry, event }: ThrottleChange) {
        self.need(THROTTLE_LEVEL, true);
        self.throttles.apply(&entry);
        self.changes += 1;
        let _never_refused = event.map(|event| self.apply(MetaCommand::Audited { event, command: None }));
    }

    pub(crate) fn change_group(&mut self, change: GroupChange) -> Result<(), Refused> {
        self.need(GROUP_LEVEL, true);
        let event = change.event().map(str::to_string);
        change.apply_to(&mut self.groups)?;
        let _never_refused = event.map(|event| self.apply(MetaCommand::Audited { event, command: None }));
        Ok(())
    }

    pub(super) fn skip_ids(&mut self, skip: IdSkip) {
        self.need(RESTORE_LEVEL, true);
        self.changes += 1;
        let next_topic = self.topics.next_id;
        match skip {
            IdSkip::Topic { id } if id < next_topic => {}
            IdSkip::Topic { id } => self.topics.skip_ids_before(id.min(i32::MAX as u32) + SKIPPED as u32),
            IdSkip::After { rollback, random } => {
                self.topics
                    .skip_ids_before(next_topic + rollback.skipped_ids(next_topic.into(), random) as u32);
                let next_node = self.nodes.next_id.max(FIRST_NODE + 1);
                self.nodes.skip_ids(next_node, rollback.skipped_node_ids(next_node, random));
                let schemas = Arc::make_mut(&mut self.schemas);
                schemas.skip_ids(rollback.skipped_ids(schemas.last_id as u64, random) as i32);
                self.next_producer_id += skipped_producer_ids(self.next_producer_id, random);
                if rollback == Rollback::Restored {
                    self.transactions.renew(&mut self.groups, &mut self.next_producer_id);
                }
            }
        }
    }

    /// Whether a producer id was taken before a rollback, so that a lost history may have used it.
    pub(crate) fn is_stale_producer_id(&self, id: i64) -> bool {
        has_jumped(id, self.next_producer_id)
    }

    /// Whether a topic id may be of a lost history that has jumped further than this one.
    pub(crate) fn may_have_lost(&self, topic: u32) -> bool {
        (self.topics.next_id..=i32::MAX as u32).contains(&topic)
            && !self.topics.skipped.is_empty()
            && self.needed_level >= RESTORE_LEVEL
    }

    pub(super) fn forget_password(&mut self, change: &ForgetPassword) {
        self.need(PLACEMENT_LEVEL, true);
        self.access.forget_password(change);
        self.note_turnover(Some(Turnover::Revoked(change.user.clone())));
        self.changes += 1;
    }

    fn note_turnover(&mut self, turnover: Option<Turnover>) {
        if self.needed_level >= super::PRINCIPAL_LEVEL {
            self.removed_users.update(&self.access, turnover);
        }
    }

    pub(super) fn change_assigned(&mut self, mut change: AssignedChange) -> Result<(), Unclaimed> {
        self.need(TRANSACTION_LEVEL, true);
        self.need(GROUP_LEVEL, matches!(change, AssignedChange::ShareMembers { .. }));
        if let AssignedChange::Commit { offsets, .. } = &mut change {
            offsets.retain(|(topic, _), _| self.topics.names.contains_key(topic));
        }
        self.groups.change_assigned(change)
    }

    pub(super) fn change_share(&mut self, change: ShareChange) -> ShareAnswer {
        self.need(GROUP_LEVEL, true);
        match change {
            ShareChange::Take { place, .. } if !self.topics.names.contains_key(&place.0) => ShareAnswer::Gone,
            change => self.groups.change_share(change),
        }
    }

    /// Makes sure of a partition that has files in the store: its topic may be newer than this copy of a state. Topics must come in the
    /// order of their ids. Returns whether there is one, and it was not deleted.
    pub(crate) fn expect_partition(&mut self, name: &str, id: u32, number: u32) -> bool {
        if id >= self.topics.next_id && id < u32::MAX - SKIPPED as u32 && is_topic_name(name) {
            let _not_there = self.apply(MetaCommand::DeleteTopic { name: name.to_string() });
            self.topics.next_id = id;
            let _checked =
                self.create_topic(name.to_string(), 1, &[(REMOTE_ENABLE.to_string(), "true".to_string())]);
        }
        self.topics.notes.deferred.remove(&(id, number));
        let topic =
            self.topics.by_name.get_mut(name).filter(|topic| topic.id == id && number < PARTITIONS_MAX);
        topic.map(|topic| topic.partitions = topic.partitions.max(number + 1)).is_some()
    }

    /// Makes a copy the state of a new cluster, which has no nodes or members of groups yet. `end_of` says where a partition goes on, by
    /// topic id and number: a group that was further would pass over new records.
    pub(crate) fn begin_again(&mut self, end_of: impl Fn((u32, u32)) -> i64) {
        self.nodes.by_id.clear();
        for topic in self.topics.by_name.values_mut() {
            (topic.begun, topic.replicas) = Default::default();
        }
        (self.topics.notes.pinned, self.topics.notes.reassignments) = Default::default();
        self.groups.begin_again(end_of);
        self.transactions = Transactions::default();
        self.note_change();
    }

    fn add_node(&mut self, is_named: bool, node: ClusterNode) -> Result<u64, Refused> {
        if let Some((id, _)) = self.nodes.by_id.iter().find(|(_, known)| known.key == node.key) {
            return Ok(*id);
        }
        if self.events.have_begun() && node.contact.level < ACCESS_LEVEL {
            return Err(Refused::Level(node.contact.level));
        }
        let knows_store = |topic: &Topic| topic.settings.explicit().any(|(name, _)| is_of_store(name));
        if node.contact.level < STORE_LEVEL && self.topics.by_name.values().any(knows_store) {
            return Err(Refused::StoreLevel(node.contact.level));
        }
        if node.contact.level < self.needed_level {
            let (needed, level) = (self.needed_level, node.contact.level);
            return Err(Refused::Setting(format!(
                "the cluster uses level {needed}, and the node has level {level}: upgrade it first"
            )));
        }
        self.nodes.add(is_named, node).inspect(|_| self.note_change())
    }

    fn create_topic(
        &mut self,
        name: String,
        partitions: u32,
        explicit: &[(String, String)],
    ) -> Result<u32, Refused> {
        self.topics.create(name, partitions, explicit).inspect(|_| self.note_change())
    }

    fn commit(
        &mut self,
        id: String,
        generation: Option<i32>,
        time_ms: i64,
        mut offsets: Vec<(u32, u32, CommittedOffset)>,
    ) -> Result<(), Refused> {
        // The topic may have been deleted while the commit was on its way.
        offsets.retain(|(id, ..)| self.topics.names.contains_key(id));
        self.groups.commit(id, generation, time_ms, offsets, self.terms()).inspect(|()| self.note_groups())
    }

    fn terms(&self) -> Terms {
        Terms { level: self.level(), has_rules: self.access.listed().next().is_some() }
    }

    /// Notes that there may be one more group.
    fn note_groups(&mut self) {
        self.need(KAFKA_LEVEL, self.groups.by_id.len() > GROUPS_MAX && self.level() >= KAFKA_LEVEL);
    }

    pub(super) fn need(&mut self, level: u32, is_needed: bool) {
        if is_needed {
            self.needed_level = self.needed_level.max(level);
            self.has_had_tables |= matches!(level, TABLE_LEVEL | TABLE_HISTORY_LEVEL);
        }
    }

    /// The state's bytes, for checkpoints and snapshots.
    pub fn encode(&self) -> Vec<u8> {
        self.capture().to_bytes()
    }

    pub(crate) fn capture(&self) -> CapturedState {
        let mut out = FieldWriter::default();
        let version = match self.events.have_begun() || self.access != Access::default() {
            _ if self.needed_level == THROTTLE_LEVEL => VERSION,
            _ if self.needed_level == GROUP_LEVEL => VERSION_WITHOUT_THROTTLES,
            _ if self.needed_level == TABLE_HISTORY_LEVEL => VERSION_OF_LEVEL_13,
            _ if self.needed_level == CONTRACT_LEVEL => VERSION_OF_LEVEL_12,
            _ if self.needed_level == QUOTA_LEVEL => VERSION_WITHOUT_CONTRACTS,
            _ if self.needed_level == ISOLATION_LEVEL => VERSION_WITHOUT_QUOTAS,
            _ if self.needed_level == TABLE_LEVEL => VERSION_OF_LEVEL_9,
            _ if self.needed_level == SCHEMA_LEVEL => VERSION_WITHOUT_TABLES,
            _ if self.needed_level == PLACEMENT_LEVEL => VERSION_WITHOUT_SCHEMAS,
            _ if self.needed_level == TRANSACTION_LEVEL => VERSION_WITHOUT_NOTES,
            _ if self.needed_level == KAFKA_LEVEL => VERSION_WITHOUT_TRANSACTIONS,
            true => VERSION_WITHOUT_MARKS,
            false => VERSION_WITHOUT_ACCESS,
        };
        out.put_u32(version);
        out.put_u32(self.topics.next_id);
        out.put_u64(self.next_producer_id as u64);
        out.put_u64(self.changes);
        out.put_u64(self.nodes.next_id);
        put_list(&mut out, &self.topics.skipped, |out, (first, next)| {
            out.put_u32(*first);
            out.put_u32(*next);
        });
        self.nodes.encode(&mut out);
        self.topics.encode(&mut out);
        self.groups.encode(&mut out);
        if version != VERSION_WITHOUT_ACCESS {
            self.access.encode(&mut out);
            self.events.encode(&mut out);
        }
        if version >= VERSION_WITHOUT_NOTES {
            self.transactions.put(&mut out);
            self.groups.pending.put(&mut out);
            self.groups.assigned.put(&mut out);
        }
        if version >= VERSION_WITHOUT_SCHEMAS {
            self.topics.notes.put(&mut out);
        }
        let head = std::mem::take(&mut out).into_bytes();
        let schemas = layout_of_schemas(version).map(|layout| (Arc::clone(&self.schemas), layout));
        if version > VERSION_OF_LEVEL_9 {
            self.has_had_tables.put(&mut out);
            self.groups.send_orders.put(&mut out);
            self.nodes.skipped.put(&mut out);
        }
        if version > VERSION_WITHOUT_QUOTAS {
            self.quotas.put(&mut out);
            self.removed_users.put(&mut out);
        }
        if version > VERSION_OF_LEVEL_13 {
            self.groups.share.put(&mut out);
            self.groups.settings.put(&mut out);
            self.groups.classic_members().put(&mut out);
        }
        if version > VERSION_WITHOUT_THROTTLES {
            self.throttles.put(&mut out);
        }
        CapturedState { head, schemas, tail: out.into_bytes() }
    }

    /// Reads a state back.
    ///
    /// # Errors
    /// If a later version has written it, or these are not the bytes of a state.
    pub fn decode(bytes: &[u8]) -> Result<MetaState, StateFault> {
        let fields = &mut FieldReader::new(bytes);
        let version = fields.u32("version of the meta state")?;
        let (has_nodes, has_access) = match version {
            VERSION_WITHOUT_MARKS..=VERSION => (true, true),
            VERSION_WITHOUT_ACCESS => (true, false),
            VERSION_WITHOUT_NODES => (false, false),
            found => return Err(StateFault::Version { found, known: VERSION }),
        };
        let (next_topic_id, next_producer_id) =
            (fields.u32("next topic id")?, fields.u64("next producer id")? as i64);
        let changes = fields.u64("changes")?;
        let (mut skipped, mut nodes) = (Default::default(), Nodes::default());
        if has_nodes {
            let next_node_id = fields.u64("next node id")?;
            skipped = take_list(fields, "ids of topics that were left out", |fields| {
                Ok((fields.u32("topic id")?, fields.u32("topic id")?))
            })?;
            nodes = Nodes::decode(fields, next_node_id)?;
        }
        let mut topics = Topics::decode(fields, has_nodes, next_topic_id, skipped)?;
        let (mut groups, mut transactions) = (Groups::decode(fields)?, Transactions::default());
        let (access, events) =
            if has_access { (Access::decode(fields)?, Events::decode(fields)?) } else { Default::default() };
        if version >= VERSION_WITHOUT_NOTES {
            transactions = Stored::take(fields, "transactions")?;
            groups.pending = Stored::take(fields, "offsets of transactions")?;
            groups.assigned = Stored::take(fields, "members of groups")?;
        }
        if version >= VERSION_WITHOUT_SCHEMAS {
            topics.notes = Stored::take(fields, "notes on partitions")?;
        }
        let mut schemas = Schemas::default();
        match layout_of_schemas(version) {
            Some(layout) => schemas = Schemas::decode(fields, layout)?,
            // The first schemas may have been among the lost entries.
            None => topics.skipped.iter().for_each(|_| schemas.skip_ids(SKIPPED as i32)),
        }
        let mut has_had_tables = version == VERSION_OF_LEVEL_9;
        if version > VERSION_OF_LEVEL_9 {
            has_had_tables = fields.truth("whether there were tables")?;
            groups.send_orders = Stored::take(fields, "order of pending offsets")?;
            nodes.skipped = Stored::take(fields, "skipped node ids")?;
        }
        let quotas: Arc<QuotaTable> =
            if version > VERSION_WITHOUT_QUOTAS { Stored::take(fields, "quotas")? } else { Arc::default() };
        let mut removed_users = RemovedUsers::default();
        if version > VERSION_WITHOUT_QUOTAS {
            removed_users = Stored::take(fields, "removed users")?;
        }
        if version > VERSION_OF_LEVEL_13 {
            groups.share = Stored::take(fields, "share groups")?;
            groups.settings = Stored::take(fields, "settings of groups")?;
            groups.set_classic_members(Stored::take(fields, "classic members")?);
        }
        let mut throttles = ThrottleTable::default();
        if version > VERSION_WITHOUT_THROTTLES {
            throttles = Stored::take(fields, "throttles")?;
        }
        fields.end()?;
        let mut state = MetaState {
            topics,
            groups,
            nodes,
            next_producer_id,
            changes,
            access,
            removed_users,
            events,
            transactions,
            schemas: Arc::new(schemas),
            quotas,
            throttles,
            has_had_tables,
            needed_level: match version {
                VERSION => THROTTLE_LEVEL,
                VERSION_WITHOUT_THROTTLES => GROUP_LEVEL,
                VERSION_OF_LEVEL_13 => TABLE_HISTORY_LEVEL,
                VERSION_OF_LEVEL_12 => CONTRACT_LEVEL,
                VERSION_WITHOUT_CONTRACTS => QUOTA_LEVEL,
                VERSION_WITHOUT_QUOTAS => ISOLATION_LEVEL,
                VERSION_OF_LEVEL_9 => TABLE_LEVEL,
                VERSION_WITHOUT_TABLES => SCHEMA_LEVEL,
                VERSION_WITHOUT_SCHEMAS => PLACEMENT_LEVEL,
                VERSION_WITHOUT_NOTES => TRANSACTION_LEVEL,
                VERSION_WITHOUT_TRANSACTIONS => KAFKA_LEVEL,
                _ => 0,
            },
        };
        if !has_nodes {
            place(&state.nodes.by_id, &mut state.topics.by_name, &state.topics.notes);
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::super::groups::{Generation, GroupMember};
    use super::super::limits::GROUP_IDLE_MS;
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
        let contact = proglog_replication::cluster::Contact { level: STORE_LEVEL, ..Default::default() };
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
