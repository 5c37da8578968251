//! The metadata and rules of a schema, which Confluent calls a data contract. Serializers run the rules, and a registry only keeps
//! them. Fields that are unknown here are kept, too.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::source::or_default;
use crate::walk::{Outcome, require};

/// The property in which a schema has its own version number.
pub const VERSION_PROPERTY: &str = "confluent:version";
const RULE_NAME_LETTERS_MAX: usize = 256;

/// A missing part is inherited from the previous version, and an empty one is not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contract {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<RuleSet>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    /// By the path of a field.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleSet {
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    encoding_rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_at: Option<String>,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    #[serde(deserialize_with = "or_default")]
    kind: RuleKind,
    #[serde(deserialize_with = "or_default")]
    mode: RuleMode,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    executor: Option<String>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    tags: BTreeSet<String>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_success: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<String>,
    #[serde(skip_serializing_if = "Flag::is_absent")]
    disabled: Flag,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleKind {
    #[default]
    Transform,
    Condition,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleMode {
    Upgrade,
    Downgrade,
    UpDown,
    Write,
    Read,
    #[default]
    WriteRead,
}

/// It is returned as it was sent. An absent one equals `false`.
#[derive(Clone, Copy, Debug, Default, Eq, Serialize, Deserialize)]
struct Flag(Option<bool>);

impl Flag {
    fn is_absent(&self) -> bool {
        self.0.is_none()
    }

    fn is_set(self) -> bool {
        self.0 == Some(true)
    }
}

impl PartialEq for Flag {
    fn eq(&self, other: &Flag) -> bool {
        self.is_set() == other.is_set()
    }
}

/// As in Confluent's registry, a number or a boolean becomes its text.
fn texts<'a, D: Deserializer<'a>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let text = |(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string())),
        _ => Err(D::Error::custom(format!("the value of {name:.80} must be a string"))),
    };
    or_default::<D, BTreeMap<String, Value>>(from)?.into_iter().map(text).collect()
}

fn merge<T>(older: Option<T>, newer: Option<T>, add: fn(&mut T, T)) -> Option<T> {
    match (older, newer) {
        (Some(mut older), Some(newer)) => {
            add(&mut older, newer);
            Some(older)
        }
        (older, newer) => older.or(newer),
    }
}

impl Contract {
    /// Whether it has neither part, not even an empty one.
    pub fn is_absent(&self) -> bool {
        self.metadata.is_none() && self.rule_set.is_none()
    }

    pub fn without_empty_parts(self) -> Contract {
        Contract {
            metadata: self.metadata.filter(|metadata| *metadata != Metadata::default()),
            rule_set: self.rule_set.filter(|rules| *rules != RuleSet::default()),
        }
    }

    /// With the parts of `previous` that it lacks.
    pub fn inheriting(self, previous: &Contract) -> Contract {
        Contract {
            metadata: self.metadata.or_else(|| previous.metadata.clone()),
            rule_set: self.rule_set.or_else(|| previous.rule_set.clone()),
        }
    }

    /// The tags, properties and rules of `newer` replace those of the same name.
    pub fn merged_with(self, newer: Contract) -> Contract {
        Contract {
            metadata: merge(self.metadata, newer.metadata, Metadata::add),
            rule_set: merge(self.rule_set, newer.rule_set, RuleSet::add),
        }
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.properties.get(name).map(String::as_str)
    }

    /// `None` removes it. Either way it has metadata afterwards.
    pub fn with_property(mut self, name: &str, value: Option<String>) -> Contract {
        let properties = &mut self.metadata.get_or_insert_default().properties;
        properties.remove(name);
        properties.extend(value.map(|value| (name.to_string(), value)));
        self
    }

    /// The type of each rule, such as `CEL`.
    pub fn rule_types(&self) -> impl Iterator<Item = &str> {
        self.rule_set.iter().flat_map(RuleSet::rules).filter_map(|rule| rule.executor.as_deref())
    }

    /// Refuses to write records without the rules that a serializer would run on them.
    pub fn check_no_write_rules(&self) -> Outcome {
        let enabled = self.rule_set.iter().filter(|rules| rules.enable_at.as_deref() != Some("NONE"));
        let on_write = |rule: &&Rule| {
            !rule.disabled.is_set() && matches!(rule.mode, RuleMode::Write | RuleMode::WriteRead)
        };
        let names =
            Vec::from_iter(enabled.flat_map(RuleSet::rules).filter(on_write).map(|rule| rule.name.as_str()));
        require!(
            names.is_empty(),
            "its schema has rules that may mask, encrypt or check records ({:.200}), and only a serializer runs them",
            names.join(", ")
        );
        Ok(())
    }

    /// What it adds to the hash of a GUID.
    pub(crate) fn hashed_text(&self) -> String {
        let mut text = String::new();
        if let Some(Metadata { tags, properties, sensitive, .. }) = &self.metadata {
            text.push('\u{1}');
            text.extend(
                tags.iter().flat_map(|(path, tags)| [path].into_iter().chain(tags)).map(String::as_str),
            );
            text.extend(properties.iter().flat_map(<[_; 2]>::from).chain(sensitive).map(String::as_str));
        }
        if let Some(rule_set) = &self.rule_set {
            text.push('\u{1}');
            for rule in rule_set.rules() {
                let kind_and_mode = format!("{:?}{:?}", rule.kind, rule.mode).to_uppercase();
                let head =
                    [&rule.name].into_iter().chain(&rule.doc).chain([&kind_and_mode]).chain(&rule.executor);
                let body =
                    rule.tags.iter().chain(rule.params.iter().flat_map(<[_; 2]>::from)).chain(&rule.expr);
                text.extend(
                    head.chain(body).chain(&rule.on_success).chain(&rule.on_failure).map(String::as_str),
                );
                text.extend(rule.disabled.is_set().then_some('\u{1}'));
            }
            text.extend(rule_set.enable_at.as_deref());
        }
        text
    }
}

impl Metadata {
    fn add(&mut self, newer: Metadata) {
        self.tags.extend(newer.tags);
        self.properties.extend(newer.properties);
        self.sensitive.extend(newer.sensitive);
        self.unknown.extend(newer.unknown);
    }
}

impl RuleSet {
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.migration_rules.iter().chain(&self.domain_rules).chain(&self.encoding_rules)
    }

    fn add(&mut self, newer: RuleSet) {
        for (rules, newer) in [
            (&mut self.migration_rules, newer.migration_rules),
            (&mut self.domain_rules, newer.domain_rules),
            (&mut self.encoding_rules, newer.encoding_rules),
        ] {
            let replaced = BTreeSet::from_iter(newer.iter().map(|rule| &rule.name));
            rules.retain(|rule| !replaced.contains(&rule.name));
            rules.extend(newer);
        }
        self.enable_at = newer.enable_at.or(self.enable_at.take());
        self.unknown.extend(newer.unknown);
    }

    pub fn validate(&self) -> Outcome {
        let mut names = BTreeSet::new();
        for (position, Rule { name, mode, executor, on_success, on_failure, .. }) in self.rules().enumerate()
        {
            let is_name = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
                && name.chars().all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '-'))
                && name.chars().count() <= RULE_NAME_LETTERS_MAX;
            require!(
                is_name,
                "invalid rule name \"{name:.80}\": expected up to {RULE_NAME_LETTERS_MAX} letters, digits, _ and -, and a letter or _ first"
            );
            require!(names.insert(name), "two rules have the name {name}");
            require!(executor.is_some(), "the rule {name} has no type");
            let migrates = matches!(mode, RuleMode::Upgrade | RuleMode::Downgrade | RuleMode::UpDown);
            require!(
                migrates == (position < self.migration_rules.len()),
                "the rule {name} has the wrong mode: migration rules have UPGRADE, DOWNGRADE or UPDOWN, and others WRITE, READ or WRITEREAD"
            );
            require!(
                matches!(mode, RuleMode::UpDown | RuleMode::WriteRead)
                    || !on_success.iter().chain(on_failure).any(|action| action.contains(',')),
                "the rule {name} has two actions, which needs the mode WRITEREAD or UPDOWN"
            );
        }
        Ok(())
    }
}
