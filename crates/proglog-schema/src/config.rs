//! The settings of a subject or a context beside its compatibility level, in the JSON of Confluent's API.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::contract::{Contract, Metadata, RuleSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Config {
    /// The subject that this name stands for.
    pub alias: Option<String>,
    /// Schemas are always compared in their normal form.
    pub normalize: Option<bool>,
    /// Whether the property `confluent:reserved` is enforced.
    pub validate_fields: Option<bool>,
    /// Whether Avro names and defaults are checked.
    pub validate_new_schemas: Option<bool>,
    /// Rules are always checked for their form.
    pub validate_rules: Option<bool>,
    pub compatibility_policy: Option<String>,
    /// A schema is compared only with versions that have the same value of this property.
    pub compatibility_group: Option<String>,
    pub default_metadata: Option<Metadata>,
    pub override_metadata: Option<Metadata>,
    pub default_rule_set: Option<RuleSet>,
    pub override_rule_set: Option<RuleSet>,
}

impl Config {
    /// All settings by their names. Those that are not set are null.
    pub fn to_json(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(settings)) => settings,
            _ => unreachable!("a struct with text as its keys is an object"),
        }
    }

    /// With the switches of an outer scope that it lacks. As in Confluent's registry, defaults and overrides are not inherited.
    pub fn inheriting(self, outer: &Config) -> Config {
        Config {
            normalize: self.normalize.or(outer.normalize),
            validate_fields: self.validate_fields.or(outer.validate_fields),
            validate_new_schemas: self.validate_new_schemas.or(outer.validate_new_schemas),
            validate_rules: self.validate_rules.or(outer.validate_rules),
            compatibility_policy: self.compatibility_policy.or_else(|| outer.compatibility_policy.clone()),
            compatibility_group: self.compatibility_group.or_else(|| outer.compatibility_group.clone()),
            ..self
        }
    }

    /// The contract of a new version, between the defaults and the overrides.
    pub fn apply_to(&self, contract: Contract) -> Contract {
        let part = |metadata: &Option<Metadata>, rule_set: &Option<RuleSet>| Contract {
            metadata: metadata.clone(),
            rule_set: rule_set.clone(),
        };
        part(&self.default_metadata, &self.default_rule_set)
            .merged_with(contract)
            .merged_with(part(&self.override_metadata, &self.override_rule_set))
    }
}
