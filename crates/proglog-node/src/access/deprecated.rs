//! The resource types as they were released. They cannot get new kinds, so the server uses them only in the fields of an ACL.

use std::fmt;

use super::action::Operation;
use super::resource;
use super::resource::ResourceKind::{Cluster, Group, Namespace, Subject, Topic, TransactionalId};

/// A kind of resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceKind {
    /// A topic.
    Topic,
    /// A consumer group.
    Group,
    /// A namespace of files.
    Namespace,
    /// The cluster, whose name is empty, or a part of it: `transaction:ID`, or `subject:NAME` of the schema registry.
    Cluster,
}

/// What a caller acts on: its kind and its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a>(pub ResourceKind, pub &'a str);

/// The kind and the name that a resource has in the released types.
pub(super) fn released_form(kind: resource::ResourceKind, name: &str) -> (ResourceKind, String) {
    match kind {
        Topic => (ResourceKind::Topic, name.to_string()),
        Group => (ResourceKind::Group, name.to_string()),
        Namespace => (ResourceKind::Namespace, name.to_string()),
        Cluster => (ResourceKind::Cluster, name.to_string()),
        Subject | TransactionalId => (ResourceKind::Cluster, format!("{}{name}", kind.label())),
    }
}

impl<'a> Resource<'a> {
    #[doc(hidden)]
    pub const CLUSTER: Resource<'static> = Resource(ResourceKind::Cluster, "");

    /// A topic.
    pub fn topic(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Topic, name)
    }

    /// A consumer group.
    pub fn group(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Group, name)
    }

    #[doc(hidden)]
    pub fn is_transaction(&self) -> bool {
        self.current().0 == TransactionalId
    }

    #[doc(hidden)]
    pub fn with_transaction<T>(id: &str, act: impl FnOnce(Resource<'_>) -> T) -> T {
        let (kind, name) = released_form(TransactionalId, id);
        act(Resource(kind, &name))
    }

    #[doc(hidden)]
    pub fn with_subject<T>(name: &str, act: impl FnOnce(Resource<'_>) -> T) -> T {
        let (kind, name) = released_form(Subject, name);
        act(Resource(kind, &name))
    }

    #[doc(hidden)]
    pub fn operations(&self) -> impl Iterator<Item = Operation> + use<> {
        self.current().operations()
    }

    /// The inverse of [`released_form`].
    pub(super) fn current(self) -> resource::Resource<'a> {
        let (kind, name) = match self.0 {
            ResourceKind::Topic => (Topic, self.1),
            ResourceKind::Group => (Group, self.1),
            ResourceKind::Namespace => (Namespace, self.1),
            ResourceKind::Cluster => [Subject, TransactionalId]
                .into_iter()
                .find_map(|kind| Some((kind, self.1.strip_prefix(kind.label())?)))
                .unwrap_or((Cluster, self.1)),
        };
        resource::Resource(kind, name)
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.current(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_resources_keep_their_text() {
        assert_eq!(Resource::group("subject:a").to_string(), "group:subject:a");
        let long = format!("transaction:{}", "x".repeat(300));
        for (name, text) in [("", "cluster"), ("subject:a", "subject:a"), (&long[..], &long[..255])] {
            assert_eq!(Resource(ResourceKind::Cluster, name).to_string(), text);
        }
    }
}
