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

pub use access::{Access, AccessChange, AccessRefused};
pub(crate) use audit::on_behalf_of;
pub use audit::{AUDIT_TOPIC, Events};
pub use command::{ClusterNode, CommittedOffset, Generation, GroupMember, MetaCommand};
pub use log::{MetaError, MetaLog};
pub use placement::FIRST_NODE;
pub(crate) use settings::tiered_by_default;
pub use settings::{SETTINGS, Setting, SettingFault, TimestampType, TopicSettings};
pub use state::{
    ConsumerGroup, HEARTBEAT_MS, LEVEL, MetaAnswer, MetaState, PARTITIONS_MAX, PRODUCER_IDS_IN_BLOCK,
    Refused, Topic,
};
