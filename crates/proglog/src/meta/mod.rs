//! What all nodes know of a cluster: its nodes, its topics and who has them, its users and rules, and what consumer groups have read.
//!
//! The meta log is a replicated log like that of a partition. Each entry is a [`MetaCommand`], and [`MetaState`] is what
//! they lead to.
//!
//! **Invariants.** [`MetaState::apply`] depends on nothing but the state and the command. Ids are never used again.

mod access;
mod audit;
mod catalog;
mod command;
mod lists;
mod log;
mod placement;
mod setting;
mod settings;
mod state;
mod topic;

pub use access::{Access, AccessChange, AccessRefused};
pub(crate) use audit::AUDIT_TOPIC;
pub use audit::Events;
pub(crate) use audit::on_behalf_of;
pub(crate) use catalog::{CLEANUP_POLICY, MIN_INSYNC, REMOTE_ENABLE, REPLICATION_FACTOR, SETTINGS};
pub use command::{ClusterNode, CommittedOffset, Generation, GroupMember, MetaCommand};
pub use log::{MetaError, MetaLog};
pub(crate) use placement::FIRST_NODE;
pub use setting::{Setting, SettingFault};
pub(crate) use setting::{Values, words_of};
pub use settings::TopicSettings;
pub(crate) use settings::{Origin, tiered_by_default};
pub use state::{ConsumerGroup, LEVEL, MetaAnswer, MetaState, PARTITIONS_MAX, Refused};
pub(crate) use state::{GROUP_IDLE_MS, GROUPS_MAX, KAFKA_LEVEL, PRODUCER_IDS_IN_BLOCK, is_topic_name};
pub(crate) use topic::HEARTBEAT_MS;
pub use topic::Topic;
