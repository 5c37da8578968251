//! Rules, and what they allow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::action::{Action, Operation};
use super::deprecated;
use super::names::{ANONYMOUS, PRINCIPAL_BYTES_MAX};
use super::resource::{NAME_BYTES_MAX, Resource, ResourceKind};

/// The most rules of a policy file, and the most others.
pub const RULES_MAX: usize = 10_000;

/// Allows or denies one action to a principal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Rule {
    /// A name, or `*`.
    #[doc(hidden)]
    pub principal: String,
    /// This and `pattern` have their released form. The server reads them through [`Rule::target`].
    #[doc(hidden)]
    pub kind: deprecated::ResourceKind,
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
        let is_name = |name: &str| name.trim() == name && !name.contains(char::is_control);
        // As Kafka writes it.
        let principal = principal.trim_start_matches("User:");
        if principal.len() > PRINCIPAL_BYTES_MAX {
            return Err(RuleFault(format!("a principal has at most {PRINCIPAL_BYTES_MAX} bytes")));
        }
        if principal.is_empty() || !is_name(principal) || principal != "*" && principal.ends_with('*') {
            return Err(RuleFault(format!("{principal:?} is no principal: expected a whole name, or *")));
        }
        let labelled =
            ResourceKind::NAMED.iter().find_map(|kind| Some((*kind, resource.strip_prefix(kind.label())?)));
        let (kinds, pattern) = match (resource, labelled) {
            ("*", _) => (ResourceKind::OF_WILDCARD.to_vec(), "*"),
            ("cluster", _) => (vec![ResourceKind::Cluster], "*"),
            (_, Some((kind, pattern))) => (vec![kind], pattern),
            (_, None) => (vec![ResourceKind::Topic], resource),
        };
        let stem = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_of_topics = stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if pattern.is_empty()
            || !is_name(pattern)
            || pattern.len() > kinds[0].name_bytes_max()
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
            let pattern = if (*kind, pattern) == (ResourceKind::Cluster, "*") { "" } else { pattern };
            let (kind, pattern) = deprecated::released_form(*kind, pattern);
            Some(Rule {
                principal: principal.to_string(),
                kind,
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

    /// The resources that it is about: their kind, and a name or a prefix followed by `*`.
    #[doc(hidden)]
    pub fn target(&self) -> Resource<'_> {
        deprecated::Resource(self.kind, &self.pattern).current()
    }

    #[doc(hidden)]
    pub fn is_of_transactions(&self) -> bool {
        self.target().0 == ResourceKind::TransactionalId
    }

    #[doc(hidden)]
    pub fn is_of_subjects(&self) -> bool {
        self.target().0 == ResourceKind::Subject
    }

    /// Its resource, as [`Rule::parse`] reads it.
    #[doc(hidden)]
    pub fn resource(&self) -> String {
        self.target().to_string()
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

    /// Whether its principal is too long for nodes below level 11.
    pub(crate) fn has_long_principal(&self) -> bool {
        self.principal.len() > NAME_BYTES_MAX
    }

    /// Its name or prefix, in the released form.
    #[doc(hidden)]
    pub fn stem(&self) -> &str {
        self.pattern.strip_suffix('*').unwrap_or(&self.pattern)
    }

    /// Whether it is about a resource of its kind with this name, in the released form.
    #[doc(hidden)]
    pub fn names(&self, name: &str) -> bool {
        self.pattern.strip_suffix('*').map_or(name == self.pattern, |prefix| name.starts_with(prefix))
    }

    fn covers(&self, from: Option<IpAddr>, asked: Operation, Resource(kind, name): Resource<'_>) -> bool {
        let is_there = |host: &String| {
            from.map_or(!self.denies, |from| {
                host.parse::<IpAddr>().is_ok_and(|host| host.to_canonical() == from.to_canonical())
            })
        };
        let target = self.target();
        target.0 == kind
            && target.includes(name)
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

/// Who asks for a decision. The names are those of a [`Caller`](super::Caller).
#[derive(Clone, Copy)]
pub(crate) struct Asking<'a> {
    pub(super) principal: &'a str,
    pub(super) subject: Option<&'a str>,
    pub(super) deny_only_names: &'a [String],
    pub(crate) is_super_user: bool,
    /// Without one, the question is whether it may from some host.
    pub(super) host: Option<IpAddr>,
}

impl<'a> Asking<'a> {
    pub(crate) fn new(principal: &'a str, host: Option<IpAddr>) -> Asking<'a> {
        Asking { principal, subject: None, deny_only_names: &[], is_super_user: false, host }
    }

    /// The principals whose ACLs apply, each with whether its allows do. `*` allows nothing to anonymous clients.
    fn principals(self) -> impl Iterator<Item = (&'a str, bool)> {
        [(self.principal, true), ("*", self.principal != ANONYMOUS)]
            .into_iter()
            .chain(self.subject.map(|subject| (subject, true)))
            .chain(self.deny_only_names.iter().map(|name| (name.as_str(), false)))
    }
}

/// Rules by principal and by name or prefix: a decision does not take longer because there are many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(BTreeMap<String, BTreeMap<String, BTreeSet<Rule>>>);

impl<'a> FromIterator<&'a Rule> for Rules {
    fn from_iter<I: IntoIterator<Item = &'a Rule>>(all: I) -> Rules {
        let mut rules = Rules::default();
        for rule in all {
            let of_principal = rules.0.entry(rule.principal.clone()).or_default();
            of_principal.entry(rule.target().stem().to_string()).or_default().insert(rule.clone());
        }
        rules
    }
}

impl Rules {
    /// Whether a caller without a name can be allowed anything.
    pub(crate) fn admit_strangers(&self) -> bool {
        self.0.is_empty() || self.have_allow_for(ANONYMOUS)
    }

    /// Whether a rule allows this principal something by name.
    pub(crate) fn have_allow_for(&self, principal: &str) -> bool {
        self.0.get(principal).is_some_and(|rules| rules.values().flatten().any(|rule| !rule.denies))
    }

    /// Whether a rule names this principal.
    pub(crate) fn are_about(&self, principal: &str) -> bool {
        self.0.contains_key(principal)
    }

    /// Whether a principal may do something. Without any rule, everybody may do all.
    pub(crate) fn allow(&self, asking: Asking<'_>, action: Operation, resource: Resource<'_>) -> bool {
        if asking.is_super_user {
            return true;
        }
        // The rules that `*` stands for are stored one by one, and none of them names a part of the cluster.
        let of_admins = resource
            .0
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

    /// Whether each principal that may consume one resource may consume another one, too, from each of those hosts.
    pub(crate) fn let_all_readers_consume(&self, read: Resource<'_>, other: Resource<'_>) -> bool {
        let hosts_of = |principal: &str| {
            let rules = self.0.get(principal).into_iter().flat_map(BTreeMap::values).flatten();
            rules.filter_map(|rule| rule.host.as_ref()?.parse::<IpAddr>().ok())
        };
        let any_other = IpAddr::from([0; 4]);
        self.0.keys().all(|principal| {
            BTreeSet::from_iter(hosts_of(principal).chain(hosts_of("*")).chain([any_other])).into_iter().all(
                |host| {
                    let may = |resource| {
                        self.allow(Asking::new(principal, Some(host)), Action::Consume.into(), resource)
                    };
                    !may(read) || may(other)
                },
            )
        })
    }

    pub(crate) fn have_admin(&self, asking: Asking<'_>) -> bool {
        self.allow(asking, Action::Admin.into(), Resource::CLUSTER)
    }

    /// `None` if no rule says anything.
    fn verdict(&self, asking: Asking<'_>, action: Operation, resource: Resource<'_>) -> Option<bool> {
        let Resource(_, name) = resource;
        let stems = (0..=name.len().min(NAME_BYTES_MAX)).filter_map(|end| name.get(..end));
        let mut is_allowed = None;
        for (principal, may_allow) in asking.principals() {
            let Some(by_stem) = self.0.get(principal) else { continue };
            let near = stems.clone().filter_map(|stem| by_stem.get(stem)).flatten();
            for rule in
                near.filter(|rule| (may_allow || rule.denies) && rule.covers(asking.host, action, resource))
            {
                if rule.denies {
                    return Some(false);
                }
                is_allowed = Some(true);
            }
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_items_keep_their_released_behaviour() {
        let rule = |resource: &str| Rule::parse("a", resource, "admin", false).unwrap().remove(0);
        let (payments, cluster) = (rule("transaction:pay-*"), deprecated::Resource::CLUSTER);
        assert_eq!((payments.kind, payments.stem()), (cluster.0, "transaction:pay-"));
        assert_eq!(payments.target(), Resource::transactional_id("pay-*"));
        assert!(payments.is_of_transactions() && !cluster.is_transaction());
        assert!(rule("subject:s").is_of_subjects() && !rule("group:subject:s").is_of_subjects());
        assert!(
            deprecated::Resource::with_transaction("pay-1", |it| it.is_transaction() && payments.names(it.1))
        );
        assert_eq!(deprecated::Resource::with_subject("s", |it| it.operations().count()), 6);
    }
}
