//! What all nodes know of a cluster: its nodes, its topics and who has them, its users and rules, and what consumer groups have read.
//!
//! The meta log is a replicated log like that of a partition. Each entry is a [`MetaCommand`], and [`MetaState`] is what
//! they lead to.
//!
//! **Invariants.** [`MetaState::apply`] depends on nothing but the state and the command. Ids are never used again.

mod access;
mod audit;
mod command;
mod lists;
mod log;
mod placement;
mod settings;
mod state;
mod topic;

pub use access::{Access, AccessChange, AccessRefused};
pub(crate) use audit::AUDIT_TOPIC;
pub use audit::Events;
pub(crate) use audit::on_behalf_of;
pub use command::{ClusterNode, CommittedOffset, Generation, GroupMember, MetaCommand};
pub use log::{MetaError, MetaLog};
pub(crate) use placement::FIRST_NODE;
pub(crate) use settings::tiered_by_default;
pub(crate) use settings::{CLEANUP_POLICY, REMOTE_ENABLE, SETTINGS, TimestampType};
pub use settings::{Setting, SettingFault, TopicSettings};
pub(crate) use state::PRODUCER_IDS_IN_BLOCK;
pub use state::{ConsumerGroup, LEVEL, MetaAnswer, MetaState, PARTITIONS_MAX, Refused};
pub(crate) use topic::HEARTBEAT_MS;
pub use topic::Topic;
