//! A schema before it is parsed, in the JSON of Confluent's API.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::walk::{Outcome, require};

pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Limits on all that a schema refers to, directly or not.
const IMPORTS_MAX: usize = 1000;
const IMPORTED_BYTES_MAX: usize = 4 << 20;
const CHAIN_MAX: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl std::fmt::Display for Format {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// Which versions of a subject a new one must read (backward), or be read by (forward).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Compatibility {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Compatibility {
    /// How many of the newest versions count.
    pub fn reach(self) -> usize {
        match self {
            Self::None => 0,
            Self::Backward | Self::Forward | Self::Full => 1,
            Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive => usize::MAX,
        }
    }

    pub fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }
}

/// A version of a subject, and the type name, import path or `$ref` by which a schema uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    /// In a request, -1 is the latest.
    pub version: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    #[serde(rename = "schemaType", default, deserialize_with = "or_default")]
    pub format: Format,
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(rename = "schema")]
    pub text: String,
}

pub(crate) fn or_default<'a, D: Deserializer<'a>, T: Default + Deserialize<'a>>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// All that a schema refers to.
#[derive(Default)]
pub(crate) struct Imports {
    /// Names and texts, each after those that it needs. The first reference with a name counts.
    pub(crate) texts: Vec<(String, String)>,
    pub(crate) bytes: usize,
    /// The longest chain of references from each name on.
    chains: BTreeMap<String, usize>,
}

impl Imports {
    pub(crate) fn gather(
        &mut self,
        source: &Source,
        find: &dyn Fn(&Reference) -> Outcome<Source>,
        depth: usize,
    ) -> Outcome {
        require!(source.text.len() <= SCHEMA_BYTES_MAX, "a schema has at most {SCHEMA_BYTES_MAX} bytes");
        for reference in &source.references {
            let known = self.chains.get(&reference.name);
            require!(
                depth + known.unwrap_or(&1) <= CHAIN_MAX,
                "references lead through more than {CHAIN_MAX} schemas"
            );
            if known.is_some() {
                continue;
            }
            self.chains.insert(reference.name.clone(), 1);
            let (found, name) = (find(reference)?, &reference.name);
            require!(found.format == source.format, "the reference {name:.80} is of type {}", found.format);
            self.bytes += found.text.len();
            require!(
                self.chains.len().max(source.references.len()) <= IMPORTS_MAX
                    && self.bytes <= IMPORTED_BYTES_MAX,
                "a schema refers to at most {IMPORTS_MAX} others, with {IMPORTED_BYTES_MAX} bytes in all"
            );
            self.gather(&found, find, depth + 1)?;
            let longest = found.references.iter().map(|it| self.chains[&it.name]).max();
            self.chains.insert(name.clone(), 1 + longest.unwrap_or(0));
            self.texts.push((name.clone(), found.text));
        }
        Ok(())
    }
}
