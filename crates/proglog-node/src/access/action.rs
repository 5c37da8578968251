//! What a caller does, and which right covers which.

use std::fmt;

/// What a caller does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Appends records.
    Produce,
    /// Reads records or files, or is a member of a group.
    Consume,
    /// Makes a topic.
    Create,
    /// Changes a topic, or the nodes of the cluster.
    Alter,
    /// Deletes a topic, records or a group.
    Delete,
    /// Sees that something is there. Whoever may do anything else with it may do that.
    Describe,
    /// All actions. On the cluster, also those on users and rules.
    Admin,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Action::Produce => "produce",
            Action::Consume => "consume",
            Action::Create => "create",
            Action::Alter => "alter",
            Action::Delete => "delete",
            Action::Describe => "describe",
            Action::Admin => "admin",
        })
    }
}

/// An [`Action`], or one of the operations that Kafka has beside them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Plain(Action),
    DescribeConfigs,
    AlterConfigs,
    /// On the cluster: makes any topic.
    CreateTopics,
    /// On the cluster: what Kafka's brokers ask of each other.
    ClusterAction,
    /// Nothing needs it, but tools grant it.
    IdempotentWrite,
}

impl From<Action> for Operation {
    fn from(action: Action) -> Self {
        Operation::Plain(action)
    }
}

impl Operation {
    /// The action that it is a part of.
    pub(crate) fn action(self) -> Action {
        match self {
            Operation::Plain(action) => action,
            Operation::DescribeConfigs => Action::Describe,
            Operation::AlterConfigs => Action::Alter,
            Operation::CreateTopics | Operation::ClusterAction | Operation::IdempotentWrite => Action::Admin,
        }
    }

    /// Whether a rule with this operation is also about another. The actions on a topic include its settings.
    pub(super) fn covers(self, asked: Operation, denies: bool, is_of_topic: bool) -> bool {
        match self {
            Operation::Plain(Action::Admin) => true,
            Operation::Plain(own) if is_of_topic || matches!(asked, Operation::Plain(_)) => {
                own == asked.action() || asked.action() == Action::Describe && !denies
            }
            Operation::AlterConfigs if asked == Operation::DescribeConfigs => !denies,
            _ => self == asked,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::Plain(action) => return action.fmt(f),
            Operation::DescribeConfigs => "describe-configs",
            Operation::AlterConfigs => "alter-configs",
            Operation::CreateTopics => "create",
            Operation::ClusterAction => "cluster-action",
            Operation::IdempotentWrite => "idempotent-write",
        })
    }
}
