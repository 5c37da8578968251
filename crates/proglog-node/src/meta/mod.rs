//! What all nodes know of a cluster: its nodes, its topics and who has them, its users and rules, and what consumer groups have read.
//!
//! The meta log is a replicated log like that of a partition. Each entry is a [`MetaCommand`], and [`MetaState`] is what
//! they lead to. Each of its tables has one file: `nodes`, `topics`, `partitions`, `groups`, `share`, `transactions`, `schemas`, `quotas`, `throttles`, `access` and `audit`. `change` says how another is added.
//!
//! **Invariants.** [`MetaState::apply`] depends on nothing but the state and the command. Ids are never used again.

mod access;
mod activation;
mod answer;
mod assigned;
mod assigning;
mod audit;
mod captured;
mod catalog;
mod change;
mod command;
#[cfg(test)]
mod fuzz;
mod group_change;
mod group_requests;
mod group_settings;
mod groups;
mod id_skip;
mod idle_ids;
mod iso_duration;
#[cfg(test)]
mod isolation_tests;
mod leaders;
mod limits;
mod lists;
mod log;
mod nodes;
mod partitions;
mod placement;
mod quota_requests;
mod quotas;
mod removed_users;
mod rewind;
mod rollback;
mod salvage;
mod schemas;
mod send_order;
mod setting;
mod settings;
mod share;
mod state;
mod stored;
mod table_settings;
#[cfg(test)]
mod tests;
mod throttle_requests;
mod throttles;
mod topic;
mod topics;
mod transaction;
mod transactions;
mod user_removal;

pub(crate) use access::ForgetPassword;
pub use access::{Access, AccessChange, AccessRefused};
pub use answer::{MetaAnswer, Refused};
pub use assigned::{AssignedGroup, AssignedMember, Claim, ClassicMember, Subscription, Unclaimed};
pub use audit::Events;
pub use audit::on_behalf_of;
pub use catalog::{CLEANUP_POLICY, MIN_INSYNC, REMOTE_ENABLE, REPLICATION_FACTOR, SETTINGS, TABLE_ENABLE};
pub(crate) use catalog::{DEAD_LETTERS_ENABLE, TABLE_TYPES};
pub use command::MetaCommand;
pub(crate) use group_change::{GenerationStamp, GroupChange};
pub use group_requests::{alter_group_settings, new_dead_letter_topic};
pub use group_settings::{DEAD_LETTER_TOPIC, GROUP_SETTINGS, GroupSettings, OffsetReset, SettingChanges};
pub use groups::ConsumerGroup;
pub(crate) use groups::{AssignedChange, OFFSET_BYTES};
pub use groups::{CommittedOffset, Generation, GroupMember, Offsets};
pub(crate) use id_skip::{IdSkip, RESTORE_LEVEL, Rollback};
pub use limits::{
    CONTRACT_LEVEL, GROUP_LEVEL, LEVEL, PARTITIONS_MAX, PLACEMENT_LEVEL, PRINCIPAL_LEVEL, QUOTA_LEVEL,
    THROTTLE_LEVEL, TRANSACTION_LEVEL,
};
pub(crate) use limits::{
    EAGER_MAX, GROUP_IDLE_MS, GROUPS_MAX, KAFKA_LEVEL, PRODUCER_IDS_IN_BLOCK, TABLE_HISTORY_LEVEL,
};
pub(crate) use log::Replayed;
pub use log::{MetaError, MetaLog};
pub use nodes::ClusterNode;
pub(crate) use nodes::FIRST_NODE;
pub(crate) use partitions::PartitionChange;
pub use partitions::{Deferred, OFFSETS_TOPIC, Reassignment};
pub use quota_requests::alter_quota;
pub use quotas::{QuotaEntry, QuotaKey, QuotaMatch, QuotaTable};
pub(crate) use rewind::rewind_commands;
pub(crate) use salvage::{Evidence, PartitionLogs, PartitionProducers, TopicFolder, salvage};
pub use schemas::{RegisteredSchema, RegistryMode, SchemaEdit, SchemaKey, Schemas, SubjectVersion};
pub use setting::{Setting, SettingFault};
pub use setting::{Values, words_of};
pub use settings::TopicSettings;
pub(crate) use settings::{Origin, tiered_by_default};
pub use share::{RecordState, SharePartition, ShareState, StateRange};
pub(crate) use share::{ShareAnswer, ShareBudgets, ShareChange, ShareSave};
pub use state::MetaState;
pub(crate) use table_settings::ONLY_COPY;
pub use throttle_requests::alter_throttle;
pub use throttles::{ThrottleEntry, ThrottleKey, ThrottleTable};
pub(crate) use topic::HEARTBEAT_MS;
pub use topic::{AUDIT_TOPIC, Place, Topic, is_topic_name};
pub use transaction::{Holder, Phase, Transaction, TransactionFault};
pub(crate) use transactions::{Changed, Step, TransactionChange};
