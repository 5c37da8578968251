//! What a [`MetaCommand`](super::MetaCommand) leads to.

use serde::{Deserialize, Serialize};

use super::access::AccessRefused;
use super::limits::{ACCESS_LEVEL, GROUPS_MAX, NAME_BYTES_MAX, PARTITIONS_MAX, STORE_LEVEL};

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
        "node {id} is called {name:?}: if its directory is lost for good, run `lsfs cluster remove {id}` first; else choose another name"
    )]
    NodeName {
        /// The name.
        name: String,
        /// The node that has it.
        id: u64,
    },
    /// There is no such node.
    #[error("there is no node {0}; `lsfs cluster status` names them")]
    NoNode(String),
    /// The partition is on other nodes.
    #[error(
        "node {node} does not have {topic}/{partition}; `lsfs cluster rebalance` moves replicas to new nodes"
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
    #[error("users and ACLs need level {ACCESS_LEVEL}, and a node has level {0}: upgrade all nodes first")]
    Level(u32),
    /// A node would not understand the logs of partitions.
    #[error("tiered storage needs level {STORE_LEVEL}, and a node has level {0}: upgrade all nodes first")]
    StoreLevel(u32),
    /// There is no such group.
    #[error("there is no group {0}")]
    NoGroup(String),
    /// No group can be forgotten for a new one.
    #[error(
        "there are {GROUPS_MAX} groups, and all were used within a week: delete some with `lsfs groups delete`"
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
