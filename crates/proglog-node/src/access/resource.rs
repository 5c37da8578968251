//! The resources that ACLs protect, and the operations on each kind.

use std::fmt;

use super::action::{Action, Operation};

/// The longest resource name in a rule, and the longest principal below level 11.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// A kind of resource. ACLs are stored and listed in the order of these variants, so a new one goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceKind {
    Topic,
    Group,
    /// A namespace of files.
    Namespace,
    /// The cluster, whose name is empty.
    Cluster,
    /// A subject of the schema registry.
    Subject,
    TransactionalId,
}

impl ResourceKind {
    /// The kinds that the resource `*` stands for.
    pub(super) const OF_WILDCARD: [Self; 4] = [Self::Topic, Self::Group, Self::Namespace, Self::Cluster];
    pub(super) const NAMED: [Self; 5] =
        [Self::Topic, Self::Group, Self::Namespace, Self::Subject, Self::TransactionalId];

    /// What stands before the name of such a resource.
    pub fn label(self) -> &'static str {
        match self {
            Self::Topic => "topic:",
            Self::Group => "group:",
            Self::Namespace => "namespace:",
            Self::Cluster => "cluster",
            Self::Subject => "subject:",
            Self::TransactionalId => "transaction:",
        }
    }

    /// Whether an `admin` ACL on the cluster covers such resources.
    pub(super) fn is_part_of_cluster(self) -> bool {
        matches!(self, Self::Subject | Self::TransactionalId)
    }

    /// Released nodes count two of the labels as part of the name, and could not read a longer ACL.
    pub(super) fn name_bytes_max(self) -> usize {
        match self {
            Self::Subject | Self::TransactionalId => NAME_BYTES_MAX - self.label().len(),
            _ => NAME_BYTES_MAX,
        }
    }
}

/// What a caller acts on: its kind and its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a>(pub ResourceKind, pub &'a str);

impl<'a> Resource<'a> {
    pub const CLUSTER: Resource<'static> = Resource(ResourceKind::Cluster, "");

    pub fn topic(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Topic, name)
    }

    pub fn group(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Group, name)
    }

    pub fn subject(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Subject, name)
    }

    pub fn transactional_id(id: &'a str) -> Resource<'a> {
        Resource(ResourceKind::TransactionalId, id)
    }

    /// For the target of an ACL: its name, or its prefix without the `*`.
    pub fn stem(self) -> &'a str {
        self.1.strip_suffix('*').unwrap_or(self.1)
    }

    /// For the target of an ACL: whether it includes the resource of its kind with this name.
    pub fn includes(self, name: &str) -> bool {
        self.1.strip_suffix('*').map_or(name == self.1, |prefix| name.starts_with(prefix))
    }

    /// The operations that an ACL on this resource can name.
    pub fn operations(&self) -> impl Iterator<Item = Operation> + use<> {
        use Action::{Admin, Alter, Consume, Create, Delete, Describe, Produce};
        use Operation::{AlterConfigs, ClusterAction, CreateTopics, DescribeConfigs, IdempotentWrite};
        let (actions, others): (&[Action], &[Operation]) = match self.0 {
            ResourceKind::Topic => (
                &[Produce, Consume, Create, Alter, Delete, Describe, Admin],
                &[DescribeConfigs, AlterConfigs],
            ),
            ResourceKind::Group => (&[Consume, Delete, Describe, Admin], &[DescribeConfigs, AlterConfigs]),
            ResourceKind::Namespace => (&[Consume, Admin], &[]),
            ResourceKind::Cluster => (
                &[Alter, Describe, Admin],
                &[CreateTopics, DescribeConfigs, AlterConfigs, ClusterAction, IdempotentWrite],
            ),
            ResourceKind::Subject => (&[Produce, Consume, Alter, Delete, Describe, Admin], &[]),
            ResourceKind::TransactionalId => (&[Produce, Describe, Admin], &[]),
        };
        actions.iter().copied().map(Operation::Plain).chain(others.iter().copied())
    }
}

impl fmt::Display for Resource<'_> {
    /// A caller chooses the name, so it is cut.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = self.0.name_bytes_max();
        write!(f, "{}{:.limit$}", self.0.label(), self.1)
    }
}
