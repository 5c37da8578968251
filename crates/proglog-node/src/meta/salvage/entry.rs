//! The entries of a damaged log, sorted by the table that replays them.

use std::any::Any;

use lsfs_raft::StateFault;
use proglog_replication::raft::LogFragment;

use crate::meta::change::{Change, decode_change};
use crate::meta::command::MetaCommand;
use crate::meta::group_change::GroupChange;
use crate::meta::groups::AssignedChange;
use crate::meta::partitions::{OFFSETS_TOPIC, PartitionChange};
use crate::meta::quotas::QuotaChange;
use crate::meta::schemas::SchemaChange;
use crate::meta::share::ShareChange;
use crate::meta::state::MetaState;
use crate::meta::throttles::ThrottleChange;
use crate::meta::transactions::{Step, TransactionChange};

pub(super) enum Entry {
    Gap,
    Command(MetaCommand),
    Partition(PartitionChange),
    Assigned(AssignedChange),
    Share(ShareChange),
    Transaction(TransactionChange),
    Schema(SchemaChange),
    Quota(QuotaChange),
    Throttle(ThrottleChange),
    Group(GroupChange),
    /// A command that means the same after a gap.
    Other(Box<dyn Change>),
}

impl Entry {
    pub(super) fn decode(fragment: &LogFragment) -> Result<Entry, StateFault> {
        let LogFragment::Command(bytes) = fragment else { return Ok(Entry::Gap) };
        let change: Box<dyn Any> = decode_change(bytes)?;
        (change.downcast().map(|it| Entry::Command(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Partition(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Assigned(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Share(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Transaction(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Schema(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Quota(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Throttle(*it)))
            .or_else(|change| change.downcast().map(|it| Entry::Group(*it)))
            .or_else(|_| decode_change(bytes).map(Entry::Other))
    }

    /// Applies the entry as a whole log would. A log also holds the commands that were refused.
    pub(super) fn apply(self, state: &mut MetaState) {
        let change: Box<dyn Change> = match self {
            Entry::Gap => return,
            // The entry that added one of its nodes may be lost.
            Entry::Partition(PartitionChange::Assign { command, nodes, .. })
                if !nodes.iter().flatten().all(|node| state.nodes().contains_key(node)) =>
            {
                command
            }
            Entry::Command(change) => Box::new(change),
            Entry::Partition(change) => Box::new(change),
            Entry::Assigned(change) => Box::new(change),
            Entry::Share(change) => Box::new(change),
            Entry::Transaction(change) => Box::new(change),
            Entry::Schema(change) => Box::new(change),
            Entry::Quota(change) => Box::new(change),
            Entry::Throttle(change) => Box::new(change),
            Entry::Group(change) => Box::new(change),
            Entry::Other(change) => change,
        };
        let _answer = change.apply(state);
    }

    fn outer_command(&self) -> Option<&MetaCommand> {
        match self {
            Entry::Command(command) => Some(command),
            Entry::Partition(PartitionChange::Assign { command, .. }) => Some(command),
            _ => None,
        }
    }

    /// The command, without its audit event or replica assignment.
    pub(super) fn command(&self) -> Option<&MetaCommand> {
        match self.outer_command()? {
            MetaCommand::Audited { command, .. } => command.as_deref(),
            command => Some(command),
        }
    }

    pub(super) fn audit_event(&self) -> Option<&str> {
        match (self, self.outer_command()) {
            (Entry::Schema(change), _) => change.event.as_deref(),
            (Entry::Quota(change), _) => change.event.as_deref(),
            (Entry::Throttle(change), _) => change.event.as_deref(),
            (Entry::Group(change), _) => change.event(),
            (_, Some(MetaCommand::Audited { event, .. })) => Some(event),
            _ => None,
        }
    }

    /// The name and the partition count of the topic that the entry asks for.
    pub(super) fn created_topic(&self) -> Option<(&str, u32)> {
        match (self, self.command()) {
            (Entry::Partition(PartitionChange::MakeOffsetsTopic), _) => Some((OFFSETS_TOPIC, 1)),
            (_, Some(MetaCommand::CreateTopic { name, partitions, .. })) => Some((name, *partitions)),
            _ => None,
        }
    }

    /// The ids of topics that existed when the entry was written.
    pub(super) fn topic_ids(&self) -> Vec<u32> {
        match (self, self.command()) {
            (_, Some(MetaCommand::NoteBegun { topic, .. })) => vec![*topic],
            (_, Some(MetaCommand::CommitOffsets { offsets, .. })) => offsets.iter().map(|it| it.0).collect(),
            (
                Entry::Assigned(AssignedChange::Commit { offsets, .. })
                | Entry::Transaction(TransactionChange { step: Step::Offsets { offsets, .. }, .. }),
                _,
            ) => offsets.keys().map(|it| it.0).collect(),
            (Entry::Share(ShareChange::Take { place, .. }), _) => vec![place.0],
            (Entry::Share(ShareChange::Save { saves, .. }), _) => {
                saves.iter().map(|save| save.place.0).collect()
            }
            _ => Vec::new(),
        }
    }
}
