//! The resource types as they were released. They cannot get new kinds, so the server does not use them.

use std::fmt;

use super::resource;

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

impl<'a> Resource<'a> {
    /// A topic.
    pub fn topic(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Topic, name)
    }

    /// A consumer group.
    pub fn group(name: &'a str) -> Resource<'a> {
        Resource(ResourceKind::Group, name)
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use super::resource::ResourceKind::{Cluster, Group, Namespace, Subject, Topic, TransactionalId};
        let (kind, name) = match self.0 {
            ResourceKind::Topic => (Topic, self.1),
            ResourceKind::Group => (Group, self.1),
            ResourceKind::Namespace => (Namespace, self.1),
            ResourceKind::Cluster => [Subject, TransactionalId]
                .into_iter()
                .find_map(|kind| Some((kind, self.1.strip_prefix(kind.label())?)))
                .unwrap_or((Cluster, self.1)),
        };
        fmt::Display::fmt(&resource::Resource(kind, name), f)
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
