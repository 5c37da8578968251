//! What an entry of the meta log says.

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::access::AccessChange;
use super::groups::{CommittedOffset, Generation};
use super::limits::{PLACEMENT_LEVEL, PRINCIPAL_LEVEL, SCHEMA_LEVEL, TRANSACTION_LEVEL};
use super::lists::{put_list, put_text, take_list, take_partition, take_setting};
use super::nodes::ClusterNode;
use super::settings::{Origin, is_of_store};
use super::stored::Stored;
use super::table_settings::level_of_table_setting;
use crate::access::Rule;

const CREATE_TOPIC: u32 = 1;
const SET_TOPIC: u32 = 2;
const DELETE_TOPIC: u32 = 3;
const ADD_PARTITIONS: u32 = 4;
const TAKE_PRODUCER_IDS: u32 = 5;
const SET_GENERATION: u32 = 6;
const COMMIT_OFFSETS: u32 = 7;
const DELETE_OFFSETS: u32 = 8;
const DELETE_GROUP: u32 = 9;
const ADD_NODE: u32 = 10;
const SET_NODE: u32 = 11;
const REMOVE_NODE: u32 = 12;
const SET_LEADER: u32 = 13;
const NOTE_BEGUN: u32 = 14;
const SKIP_NUMBERS: u32 = 15;
const REBALANCE: u32 = 16;
const ACCESS: u32 = 17;
const AUDITED: u32 = 18;
const NOTE_COPIED: u32 = 19;
const RECOVER: u32 = 20;
/// As 1 and 2, with marks of [`Origin`]. A node of level 3 stops at them, where it would else refuse what the others apply.
const CREATE_MARKED_TOPIC: u32 = 21;
const SET_MARKED_TOPIC: u32 = 22;
/// Greater numbers are of other types.
pub(super) const LAST_NUMBER: u32 = SET_MARKED_TOPIC;

/// What an entry of the meta log says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaCommand {
    /// Makes a topic.
    CreateTopic {
        /// Its name.
        name: String,
        /// How many partitions it has.
        partitions: u32,
        /// Settings and their values.
        settings: Vec<(String, String)>,
    },
    /// Changes settings of a topic: all of them, or none if one is refused.
    SetTopic {
        /// Its name.
        name: String,
        /// Settings with their new values; `None` goes back to the default.
        settings: Vec<(String, Option<String>)>,
    },
    /// Deletes a topic with its records.
    DeleteTopic {
        /// Its name.
        name: String,
    },
    /// Gives a topic more partitions.
    AddPartitions {
        /// Its name.
        name: String,
        /// How many it has then.
        partitions: u32,
    },
    /// Reserves a block of producer ids.
    TakeProducerIds,
    /// Leaves numbers out that may have been given to nodes, topics and producers after the last entry that is left of the log.
    SkipNumbers,
    /// Begins a generation of a consumer group, or ends the group's last one.
    SetGeneration {
        /// The group's id.
        group: String,
        /// Who is in it.
        generation: Generation,
    },
    /// Notes how far a group has read.
    CommitOffsets {
        /// The group's id.
        group: String,
        /// The generation in which the member was told its partitions. `None` for consumers that share nothing.
        generation: Option<i32>,
        /// When, in milliseconds since 1970.
        time_ms: i64,
        /// Topic id, partition, and the offset.
        offsets: Vec<(u32, u32, CommittedOffset)>,
    },
    /// Forgets how far a group has read.
    DeleteOffsets {
        /// The group's id.
        group: String,
        /// Topic ids and partitions.
        partitions: Vec<(u32, u32)>,
    },
    /// Forgets a group.
    DeleteGroup {
        /// The group's id.
        group: String,
    },
    /// Takes a node into the cluster, and gives it a number. A node that asks again with the same key gets the same one.
    AddNode {
        /// Whether somebody wants exactly this name. Else it gets a number if it is taken.
        is_named: bool,
        /// The node.
        node: ClusterNode,
    },
    /// Notes what is new about a node.
    SetNode {
        /// Its number.
        id: u64,
        /// All that is known of it.
        node: ClusterNode,
    },
    /// Notes that partitions of a topic have logs.
    NoteBegun {
        /// The id of the topic: another one may have its name since.
        topic: u32,
        /// The partitions.
        partitions: Vec<u32>,
    },
    /// Names the node that should lead a partition.
    SetLeader {
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
        /// One of its nodes.
        node: u64,
    },
    /// Moves copies from nodes that have many to nodes that have few.
    Rebalance,
    /// Takes a node out of the cluster. Its number is never used again.
    RemoveNode {
        /// Its number.
        id: u64,
    },
    /// Changes users or rules.
    Access(AccessChange),
    /// Keeps an event for the topic `_audit`, unless its command is refused. The first one makes that topic.
    Audited {
        /// The event, as JSON.
        event: String,
        /// What it is about. `None` if that is no command of this log.
        command: Option<Box<MetaCommand>>,
    },
    /// Forgets the events that the topic has.
    NoteCopied {
        /// The number after theirs.
        next: u64,
    },
    /// Begins a log with the state of a cluster that was lost. A log that has had a topic refuses it.
    Recover {
        /// The bytes of the state.
        state: Vec<u8>,
    },
}

impl MetaCommand {
    /// Whether the state may be larger afterwards.
    pub(super) fn adds_to_state(&self) -> bool {
        match self {
            MetaCommand::CreateTopic { .. }
            | MetaCommand::SetTopic { .. }
            | MetaCommand::AddNode { .. }
            | MetaCommand::CommitOffsets { .. } => true,
            // Members that leave, leave room.
            MetaCommand::SetGeneration { generation, .. } => !generation.members.is_empty(),
            MetaCommand::DeleteTopic { .. }
            | MetaCommand::AddPartitions { .. }
            | MetaCommand::TakeProducerIds
            | MetaCommand::SkipNumbers
            | MetaCommand::Rebalance
            | MetaCommand::DeleteOffsets { .. }
            | MetaCommand::DeleteGroup { .. }
            | MetaCommand::SetNode { .. }
            | MetaCommand::SetLeader { .. }
            | MetaCommand::NoteBegun { .. }
            | MetaCommand::NoteCopied { .. }
            | MetaCommand::Recover { .. }
            | MetaCommand::RemoveNode { .. } => false,
            // It has limits of its own, and whoever has filled the log must not keep its rights by that.
            MetaCommand::Access(_) => false,
            MetaCommand::Audited { command, .. } => {
                command.as_deref().is_some_and(MetaCommand::adds_to_state)
            }
        }
    }

    /// Whether it names a setting of the store.
    pub(super) fn is_of_store(&self) -> bool {
        self.names_setting(|(_, name)| is_of_store(name))
    }

    /// The level that its rules, secrets and settings need, if that is a later one than all others do.
    pub(super) fn needed_level(&self) -> u32 {
        let of_rule = |rule: &Rule| match rule.is_plain() {
            _ if rule.is_of_subjects() => SCHEMA_LEVEL,
            false => PLACEMENT_LEVEL,
            true if rule.is_of_transactions() => TRANSACTION_LEVEL,
            true => 0,
        };
        let level = match self {
            MetaCommand::Access(change) if change.needs_principal_level() => Some(PRINCIPAL_LEVEL),
            MetaCommand::Access(AccessChange::ChangeRules { add, remove, .. }) => {
                add.iter().chain(remove).map(of_rule).max()
            }
            MetaCommand::Access(AccessChange::SetPolicy { policy, .. }) => {
                policy.rules.iter().map(of_rule).max()
            }
            MetaCommand::Access(AccessChange::AddSecret { secret, .. }) => {
                secret.only_mechanism().map(|_| PLACEMENT_LEVEL)
            }
            // An unmarked one is from a log of level 3, which has refused it.
            _ => {
                let marked =
                    self.settings().into_iter().filter(|((origin, _), _)| *origin != Origin::Unmarked);
                marked.filter_map(|((_, name), value)| level_of_table_setting(name, value)).max()
            }
        };
        level.unwrap_or(0)
    }

    pub(super) fn has_marks(&self) -> bool {
        self.names_setting(|(origin, _)| origin != Origin::Unmarked)
    }

    fn names_setting(&self, is_meant: impl Fn((Origin, &str)) -> bool) -> bool {
        self.settings().into_iter().any(|(name, _)| is_meant(name))
    }

    fn settings(&self) -> Vec<((Origin, &str), Option<&str>)> {
        match self {
            MetaCommand::CreateTopic { settings, .. } => {
                settings.iter().map(|(name, value)| (Origin::of(name), Some(value.as_str()))).collect()
            }
            MetaCommand::SetTopic { settings, .. } => {
                settings.iter().map(|(name, value)| (Origin::of(name), value.as_deref())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The command's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        match self {
            MetaCommand::CreateTopic { name, partitions, settings } => {
                out.put_u32(if self.has_marks() { CREATE_MARKED_TOPIC } else { CREATE_TOPIC });
                put_text(&mut out, name);
                out.put_u32(*partitions);
                put_list(&mut out, settings, |out, (name, value)| {
                    put_text(out, name);
                    put_text(out, value);
                });
            }
            MetaCommand::SetTopic { name, settings } => {
                out.put_u32(if self.has_marks() { SET_MARKED_TOPIC } else { SET_TOPIC });
                put_text(&mut out, name);
                put_list(&mut out, settings, |out, (name, value)| {
                    put_text(out, name);
                    out.put_u32(value.is_some().into());
                    put_text(out, value.as_deref().unwrap_or_default());
                });
            }
            MetaCommand::DeleteTopic { name } => {
                out.put_u32(DELETE_TOPIC);
                put_text(&mut out, name);
            }
            MetaCommand::AddPartitions { name, partitions } => {
                out.put_u32(ADD_PARTITIONS);
                put_text(&mut out, name);
                out.put_u32(*partitions);
            }
            MetaCommand::TakeProducerIds => out.put_u32(TAKE_PRODUCER_IDS),
            MetaCommand::SkipNumbers => out.put_u32(SKIP_NUMBERS),
            MetaCommand::Rebalance => out.put_u32(REBALANCE),
            MetaCommand::SetGeneration { group, generation } => {
                out.put_u32(SET_GENERATION);
                put_text(&mut out, group);
                generation.encode(&mut out);
            }
            MetaCommand::CommitOffsets { group, generation, time_ms, offsets } => {
                out.put_u32(COMMIT_OFFSETS);
                put_text(&mut out, group);
                out.put_u32(generation.is_some().into());
                out.put_u32(generation.unwrap_or_default() as u32);
                out.put_u64(*time_ms as u64);
                put_list(&mut out, offsets, |out, (topic, partition, offset)| {
                    out.put_u32(*topic);
                    out.put_u32(*partition);
                    offset.put(out);
                });
            }
            MetaCommand::DeleteOffsets { group, partitions } => {
                out.put_u32(DELETE_OFFSETS);
                put_text(&mut out, group);
                put_list(&mut out, partitions, |out, (topic, partition)| {
                    out.put_u32(*topic);
                    out.put_u32(*partition);
                });
            }
            MetaCommand::DeleteGroup { group } => {
                out.put_u32(DELETE_GROUP);
                put_text(&mut out, group);
            }
            MetaCommand::AddNode { is_named, node } => {
                out.put_u32(ADD_NODE);
                out.put_u32((*is_named).into());
                node.encode(&mut out);
            }
            MetaCommand::SetNode { id, node } => {
                out.put_u32(SET_NODE);
                out.put_u64(*id);
                node.encode(&mut out);
            }
            MetaCommand::NoteBegun { topic, partitions } => {
                out.put_u32(NOTE_BEGUN);
                out.put_u32(*topic);
                put_list(&mut out, partitions, |out, partition| out.put_u32(*partition));
            }
            MetaCommand::SetLeader { topic, partition, node } => {
                out.put_u32(SET_LEADER);
                put_text(&mut out, topic);
                out.put_u32(*partition);
                out.put_u64(*node);
            }
            MetaCommand::Access(change) => {
                out.put_u32(ACCESS);
                change.encode(&mut out);
            }
            MetaCommand::Audited { event, command } => {
                out.put_u32(AUDITED);
                put_text(&mut out, event);
                out.put_bytes(&command.as_deref().map(MetaCommand::encode).unwrap_or_default());
            }
            MetaCommand::NoteCopied { next } => {
                out.put_u32(NOTE_COPIED);
                out.put_u64(*next);
            }
            MetaCommand::Recover { state } => {
                out.put_u32(RECOVER);
                out.put_bytes(state);
            }
            MetaCommand::RemoveNode { id } => {
                out.put_u32(REMOVE_NODE);
                out.put_u64(*id);
            }
        }
        out.into_bytes()
    }

    /// Reads a command.
    ///
    /// # Errors
    /// If this version does not write such bytes.
    pub fn decode(bytes: &[u8]) -> Result<MetaCommand, StateFault> {
        let fields = &mut FieldReader::new(bytes);
        let number = fields.u32("meta command")?;
        // What looks like a mark in an older command is a part of an unknown name.
        let as_meant = |name: String| match Origin::of(&name).0 {
            Origin::User | Origin::Node if number < CREATE_MARKED_TOPIC => format!("?{name}"),
            _ => name,
        };
        let command = match number {
            CREATE_TOPIC | CREATE_MARKED_TOPIC => MetaCommand::CreateTopic {
                name: fields.string("topic")?,
                partitions: fields.u32("partitions")?,
                settings: take_list(fields, "settings", |fields| {
                    take_setting(fields).map(|(name, value)| (as_meant(name), value))
                })?,
            },
            SET_TOPIC | SET_MARKED_TOPIC => MetaCommand::SetTopic {
                name: fields.string("topic")?,
                settings: take_list(fields, "settings", |fields| {
                    let name = as_meant(fields.string("setting")?);
                    let is_set = fields.truth("whether a setting is set")?;
                    let value = fields.string("value of a setting")?;
                    Ok((name, is_set.then_some(value)))
                })?,
            },
            DELETE_TOPIC => MetaCommand::DeleteTopic { name: fields.string("topic")? },
            ADD_PARTITIONS => MetaCommand::AddPartitions {
                name: fields.string("topic")?,
                partitions: fields.u32("partitions")?,
            },
            TAKE_PRODUCER_IDS => MetaCommand::TakeProducerIds,
            SKIP_NUMBERS => MetaCommand::SkipNumbers,
            REBALANCE => MetaCommand::Rebalance,
            SET_GENERATION => MetaCommand::SetGeneration {
                group: fields.string("group")?,
                generation: Generation::decode(fields)?,
            },
            COMMIT_OFFSETS => {
                let group = fields.string("group")?;
                let has_generation = fields.truth("whether there is a generation")?;
                let generation = fields.u32("generation")? as i32;
                MetaCommand::CommitOffsets {
                    group,
                    generation: has_generation.then_some(generation),
                    time_ms: fields.u64("time of a commit")? as i64,
                    offsets: take_list(fields, "offsets", |fields| {
                        let (topic, partition) = take_partition(fields)?;
                        Ok((topic, partition, CommittedOffset::take(fields, "offset")?))
                    })?,
                }
            }
            DELETE_OFFSETS => MetaCommand::DeleteOffsets {
                group: fields.string("group")?,
                partitions: take_list(fields, "partitions", take_partition)?,
            },
            DELETE_GROUP => MetaCommand::DeleteGroup { group: fields.string("group")? },
            ADD_NODE => MetaCommand::AddNode {
                is_named: fields.truth("whether a node is named")?,
                node: ClusterNode::decode(fields)?,
            },
            SET_NODE => {
                MetaCommand::SetNode { id: fields.u64("node id")?, node: ClusterNode::decode(fields)? }
            }
            NOTE_BEGUN => MetaCommand::NoteBegun {
                topic: fields.u32("topic id")?,
                partitions: take_list(fields, "partitions", |fields| fields.u32("partition"))?,
            },
            SET_LEADER => MetaCommand::SetLeader {
                topic: fields.string("topic")?,
                partition: fields.u32("partition")?,
                node: fields.u64("node id")?,
            },
            REMOVE_NODE => MetaCommand::RemoveNode { id: fields.u64("node id")? },
            ACCESS => MetaCommand::Access(AccessChange::decode(fields)?),
            AUDITED => MetaCommand::Audited {
                event: fields.string("event")?,
                command: match fields.bytes("command of an event")? {
                    [] => None,
                    inner if inner.starts_with(&AUDITED.to_le_bytes()) => {
                        return Err(StateFault::Value { field: "command of an event", found: AUDITED });
                    }
                    inner => Some(Box::new(MetaCommand::decode(inner)?)),
                },
            },
            NOTE_COPIED => MetaCommand::NoteCopied { next: fields.u64("number of an event")? },
            RECOVER => MetaCommand::Recover { state: fields.bytes("recovered state")?.to_vec() },
            found => return Err(StateFault::Value { field: "meta command", found }),
        };
        fields.end()?;
        Ok(command)
    }
}

impl Stored for Box<MetaCommand> {
    fn put(&self, out: &mut FieldWriter) {
        out.put_bytes(&self.encode());
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        MetaCommand::decode(fields.bytes(field)?).map(Box::new)
    }
}
