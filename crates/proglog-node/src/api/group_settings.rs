//! The settings of a group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /v1/groups/NAME/settings`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSettingValues {
    /// Those that were set.
    pub settings: BTreeMap<String, String>,
    /// All others, with the values that are in effect.
    pub defaults: BTreeMap<String, String>,
}

/// `PATCH /v1/groups/NAME/settings`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlterGroupSettings {
    /// Settings with their new values; null restores the default.
    pub settings: BTreeMap<String, Option<String>>,
}
