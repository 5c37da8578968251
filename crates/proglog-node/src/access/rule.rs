//! Rules, and what they allow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::action::{Action, Operation};

/// The principal of callers that have not said who they are.
pub const ANONYMOUS: &str = "anonymous";
/// The most rules of a policy file, and the most others.
pub const RULES_MAX: usize = 10_000;
/// The longest principal, and the longest name in a rule.
const NAME_BYTES_MAX: usize = 255;
/// What stands before a transactional id in the name of its resource.
pub const TRANSACTION_LABEL: &str = "transaction:";
const SUBJECT_LABEL: &str = "subject:";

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

impl ResourceKind {
    const ALL: [ResourceKind; 4] =
        [ResourceKind::Topic, ResourceKind::Group, ResourceKind::Namespace, ResourceKind::Cluster];

    /// What stands before the name of such a resource.
    fn label(self) -> &'static str {
        match self {
            ResourceKind::Topic => "topic:",
            ResourceKind::Group => "group:",
            ResourceKind::Namespace => "namespace:",
            ResourceKind::Cluster => "cluster",
        }
    }

    fn actions(self) -> &'static [Action] {
        use Action::{Admin, Alter, Consume, Create, Delete, Describe, Produce};
        match self {
            ResourceKind::Topic => &[Produce, Consume, Create, Alter, Delete, Describe, Admin],
            ResourceKind::Group => &[Consume, Delete, Describe, Admin],
            ResourceKind::Namespace => &[Consume, Admin],
            ResourceKind::Cluster => &[Alter, Describe, Admin],
        }
    }
}

/// What a caller acts on: its kind and its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a>(pub ResourceKind, pub &'a str);

impl<'a> Resource<'a> {
    /// The cluster.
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
        self.0 == ResourceKind::Cluster && self.1.starts_with(TRANSACTION_LABEL)
    }

    /// Does something with the resource of a transactional id.
    #[doc(hidden)]
    pub fn with_transaction<T>(id: &str, act: impl FnOnce(Resource<'_>) -> T) -> T {
        act(Resource(ResourceKind::Cluster, &format!("{TRANSACTION_LABEL}{id}")))
    }

    /// Does something with the resource of a subject.
    #[doc(hidden)]
    pub fn with_subject<T>(name: &str, act: impl FnOnce(Resource<'_>) -> T) -> T {
        act(Resource(ResourceKind::Cluster, &format!("{SUBJECT_LABEL}{name}")))
    }

    fn is_subject(&self) -> bool {
        self.0 == ResourceKind::Cluster && self.1.starts_with(SUBJECT_LABEL)
    }

    fn is_part_of_cluster(&self) -> bool {
        self.is_transaction() || self.is_subject()
    }

    /// All that rules can say of it.
    #[doc(hidden)]
    pub fn operations(&self) -> impl Iterator<Item = Operation> + use<> {
        use Operation::{AlterConfigs, ClusterAction, CreateTopics, DescribeConfigs, IdempotentWrite};
        let (actions, others): (&[Action], &[Operation]) = match self.0 {
            _ if self.is_transaction() => (&[Action::Produce, Action::Describe, Action::Admin], &[]),
            _ if self.is_subject() => (
                &[
                    Action::Produce,
                    Action::Consume,
                    Action::Alter,
                    Action::Delete,
                    Action::Describe,
                    Action::Admin,
                ],
                &[],
            ),
            ResourceKind::Topic | ResourceKind::Group => (self.0.actions(), &[DescribeConfigs, AlterConfigs]),
            ResourceKind::Namespace => (self.0.actions(), &[]),
            ResourceKind::Cluster => (
                self.0.actions(),
                &[CreateTopics, DescribeConfigs, AlterConfigs, ClusterAction, IdempotentWrite],
            ),
        };
        actions.iter().copied().map(Operation::Plain).chain(others.iter().copied())
    }
}

impl fmt::Display for Resource<'_> {
    /// A caller chooses the name, so it is cut.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{:.NAME_BYTES_MAX$}",
            if self.is_part_of_cluster() { "" } else { self.0.label() },
            self.1
        )
    }
}

/// Allows or denies one action to a principal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Rule {
    /// A name, or `*`.
    #[doc(hidden)]
    pub principal: String,
    #[doc(hidden)]
    pub kind: ResourceKind,
    /// A name, or a prefix followed by `*`.
    #[doc(hidden)]
    pub pattern: String,
    #[doc(hidden)]
    pub operation: Operation,
    #[doc(hidden)]
    pub denies: bool,
    /// The only address of callers that it is about, as it was written.
    #[doc(hidden)]
    pub host: Option<String>,
}

/// Why words are no rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuleFault(pub(crate) String);

impl Rule {
    /// The rules that these words stand for: one, but for the resource `*`, which has one for each kind with that action.
    /// An action may end with `@` and an IP address.
    ///
    /// # Errors
    /// If such a rule could never match: a `deny` that is misspelt would go unnoticed.
    pub fn parse(
        principal: &str,
        resource: &str,
        action: &str,
        denies: bool,
    ) -> Result<Vec<Rule>, RuleFault> {
        let is_name = |name: &str| {
            name.len() <= NAME_BYTES_MAX && name.trim() == name && !name.contains(char::is_control)
        };
        // As Kafka writes it.
        let principal = principal.trim_start_matches("User:");
        if principal.is_empty() || !is_name(principal) || principal != "*" && principal.ends_with('*') {
            return Err(RuleFault(format!("{principal:?} is no principal: expected a whole name, or *")));
        }
        let labelled = ResourceKind::ALL[..3]
            .iter()
            .find_map(|kind| Some((*kind, resource.strip_prefix(kind.label())?)));
        let part = [TRANSACTION_LABEL, SUBJECT_LABEL].iter().find_map(|label| resource.strip_prefix(label));
        let (kinds, pattern) = match (resource, labelled) {
            ("*", _) => (ResourceKind::ALL.to_vec(), "*"),
            ("cluster", _) => (vec![ResourceKind::Cluster], "*"),
            _ if part.is_some_and(|name| !name.is_empty() && is_name(name)) => {
                (vec![ResourceKind::Cluster], resource)
            }
            (_, Some((kind, pattern))) => (vec![kind], pattern),
            (_, None) => (vec![ResourceKind::Topic], resource),
        };
        let stem = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_of_topics = stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if pattern.is_empty()
            || !is_name(pattern)
            || stem.contains('*')
            || kinds[0] == ResourceKind::Topic && !is_of_topics
        {
            return Err(RuleFault(format!(
                "{resource:?} is no resource: expected *, cluster, topic:NAME, group:NAME, transaction:NAME, subject:NAME or namespace:NAME; a name may end with *"
            )));
        }
        let (action, host) =
            action.split_once('@').map_or((action, None), |(action, host)| (action, Some(host)));
        if let Some(host) = host.filter(|host| host.parse::<IpAddr>().is_err()) {
            return Err(RuleFault(format!("{host:?} is no host: expected one IP address")));
        }
        let rule = |kind: &ResourceKind| {
            // `*` has all topics already.
            let is_meant = |known: &Operation| {
                known.to_string() == action && (resource, *known) != ("*", Operation::CreateTopics)
            };
            let operation = Resource(*kind, pattern).operations().find(is_meant)?;
            let pattern =
                if (*kind, pattern) == (ResourceKind::Cluster, "*") { "" } else { pattern }.to_string();
            Some(Rule {
                principal: principal.to_string(),
                kind: *kind,
                pattern,
                operation,
                denies,
                host: host.map(str::to_string),
            })
        };
        let rules: Vec<Rule> = kinds.iter().filter_map(rule).collect();
        if rules.is_empty() {
            let known: Vec<String> =
                Resource(kinds[0], pattern).operations().map(|known| known.to_string()).collect();
            return Err(RuleFault(format!(
                "{resource} has no action {action:?}: expected one of {}",
                known.join(", ")
            )));
        }
        Ok(rules)
    }

    /// Its resource, as [`Rule::parse`] reads it.
    #[doc(hidden)]
    pub fn resource(&self) -> String {
        Resource(self.kind, &self.pattern).to_string()
    }

    /// Its action with its host, as [`Rule::parse`] reads them.
    #[doc(hidden)]
    pub fn action(&self) -> String {
        self.host
            .as_ref()
            .map_or_else(|| self.operation.to_string(), |host| format!("{}@{host}", self.operation))
    }

    /// Whether it has an [`Action`], and holds for all hosts.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.operation, Operation::Plain(_)) && self.host.is_none()
    }

    #[doc(hidden)]
    pub fn is_of_transactions(&self) -> bool {
        Resource(self.kind, &self.pattern).is_transaction()
    }

    #[doc(hidden)]
    pub fn is_of_subjects(&self) -> bool {
        Resource(self.kind, &self.pattern).is_subject()
    }

    /// Its name or prefix.
    #[doc(hidden)]
    pub fn stem(&self) -> &str {
        self.pattern.strip_suffix('*').unwrap_or(&self.pattern)
    }

    /// Whether it is about a resource of its kind with this name.
    #[doc(hidden)]
    pub fn names(&self, name: &str) -> bool {
        self.pattern.strip_suffix('*').map_or(name == self.pattern, |prefix| name.starts_with(prefix))
    }

    fn covers(
        &self,
        (principal, from): Asking<'_>,
        asked: Operation,
        Resource(kind, name): Resource<'_>,
    ) -> bool {
        let is_there = |host: &String| {
            from.map_or(!self.denies, |from| {
                host.parse::<IpAddr>().is_ok_and(|host| host.to_canonical() == from.to_canonical())
            })
        };
        // `*` gives nothing to strangers.
        let is_for_all = self.principal == "*" && (self.denies || principal != ANONYMOUS);
        (self.principal == principal || is_for_all)
            && self.kind == kind
            && self.names(name)
            && self.operation.covers(asked, self.denies, kind == ResourceKind::Topic)
            && self.host.as_ref().is_none_or(is_there)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.denies { ", deny" } else { "" };
        write!(f, "p, {}, {}, {}{effect}", self.principal, self.resource(), self.action())
    }
}

/// A principal, and where it calls from. Without that, the question is whether it may from some host.
type Asking<'a> = (&'a str, Option<IpAddr>);

/// Rules by principal and by name or prefix: a decision does not take longer because there are many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(BTreeMap<String, BTreeMap<String, BTreeSet<Rule>>>);

impl<'a> FromIterator<&'a Rule> for Rules {
    fn from_iter<I: IntoIterator<Item = &'a Rule>>(all: I) -> Rules {
        let mut rules = Rules::default();
        for rule in all {
            let of_principal = rules.0.entry(rule.principal.clone()).or_default();
            of_principal.entry(rule.stem().to_string()).or_default().insert(rule.clone());
        }
        rules
    }
}

impl Rules {
    /// Whether a caller without a name can be allowed anything.
    pub(crate) fn admit_strangers(&self) -> bool {
        self.0.is_empty()
            || self.0.get(ANONYMOUS).is_some_and(|rules| rules.values().flatten().any(|rule| !rule.denies))
    }

    /// Whether a rule names this principal.
    pub(crate) fn are_about(&self, principal: &str) -> bool {
        self.0.contains_key(principal)
    }

    /// Whether a principal may do something. Without any rule, everybody may do all.
    pub(crate) fn allow(&self, asking: Asking<'_>, action: Operation, resource: Resource<'_>) -> bool {
        // The rules that `*` stands for are stored one by one, and none of them names a part of the cluster.
        let of_admins = resource
            .is_part_of_cluster()
            .then(|| self.verdict(asking, Action::Admin.into(), Resource::CLUSTER))
            .flatten();
        self.verdict(asking, action, resource)
            .into_iter()
            .chain(of_admins)
            .min()
            .or_else(|| {
                self.verdict(asking, Operation::CreateTopics, Resource::CLUSTER)
                    .filter(|_| action == Action::Create.into())
            })
            .unwrap_or(self.0.is_empty())
    }

    pub(crate) fn have_admin(&self, asking: Asking<'_>) -> bool {
        self.allow(asking, Action::Admin.into(), Resource::CLUSTER)
    }

    /// `None` if no rule says anything.
    fn verdict(&self, asking: Asking<'_>, action: Operation, resource: Resource<'_>) -> Option<bool> {
        let Resource(_, name) = resource;
        let stems = (0..=name.len().min(NAME_BYTES_MAX)).filter_map(|end| name.get(..end));
        let mut is_allowed = None;
        for by_stem in [asking.0, "*"].into_iter().filter_map(|principal| self.0.get(principal)) {
            let near = stems.clone().filter_map(|stem| by_stem.get(stem)).flatten();
            for rule in near.filter(|rule| rule.covers(asking, action, resource)) {
                if rule.denies {
                    return Some(false);
                }
                is_allowed = Some(true);
            }
        }
        is_allowed
    }
}
