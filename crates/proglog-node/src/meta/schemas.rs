//! The table of the schema registry.
//!
//! A change is a list of plain edits, which counts only at the revision for which it was planned. So no schema is parsed here, and
//! nodes with different parsers cannot disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_schema::{Compatibility, Format, Reference, Source};
use serde::{Deserialize, Serialize};

use super::stored::{Stored, stored};

/// What a version, a setting or a reference counts for beside its names.
const ENTRY_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RegistryMode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Read-only, whatever the modes of subjects say.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Schemas bring their ids, and are not checked for compatibility.
    Import,
}

#[derive(Debug, PartialEq, Eq)]
pub struct RegisteredSchema {
    pub source: Source,
    pub digest: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubjectVersion {
    pub id: i32,
    pub is_deleted: bool,
}

/// In settings, the empty subject is the whole registry.
#[derive(Clone, Debug)]
pub enum SchemaEdit {
    AddSchema {
        id: i32,
        schema: Arc<RegisteredSchema>,
    },
    /// A schema goes with the last version that has it.
    SetVersion {
        subject: String,
        number: i32,
        version: Option<SubjectVersion>,
    },
    SetCompatibility {
        subject: String,
        level: Option<Compatibility>,
    },
    SetMode {
        subject: String,
        mode: Option<RegistryMode>,
    },
}

pub(crate) struct SchemaChange {
    pub(crate) revision: u64,
    pub(crate) edits: Vec<SchemaEdit>,
    pub(crate) event: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schemas {
    pub(super) revision: u64,
    /// The greatest id that was given out or skipped.
    pub last_id: i32,
    pub by_id: BTreeMap<i32, Arc<RegisteredSchema>>,
    pub subjects: Subjects,
    pub levels: BTreeMap<String, Compatibility>,
    pub modes: BTreeMap<String, RegistryMode>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subjects {
    pub by_name: BTreeMap<String, BTreeMap<i32, SubjectVersion>>,
    /// Id, subject and number of each version. It is derived.
    uses: BTreeSet<(i32, String, i32)>,
}

stored!(struct Schemas { revision, last_id, by_id, subjects, levels, modes });
stored!(struct SchemaChange { revision, edits, event });
stored!(struct RegisteredSchema { source, digest });
stored!(struct SubjectVersion { id, is_deleted });
stored!(struct Source { format, references, text });
stored!(struct Reference { name, subject, version });
stored!(enum SchemaEdit {
    1 => AddSchema { id, schema },
    2 => SetVersion { subject, number, version },
    3 => SetCompatibility { subject, level },
    4 => SetMode { subject, mode },
});
stored!(enum Format {
    1 => Avro {},
    2 => Protobuf {},
    3 => Json {},
});
stored!(enum Compatibility {
    1 => None {},
    2 => Backward {},
    3 => BackwardTransitive {},
    4 => Forward {},
    5 => ForwardTransitive {},
    6 => Full {},
    7 => FullTransitive {},
});
stored!(enum RegistryMode {
    1 => ReadWrite {},
    2 => ReadOnly {},
    3 => ReadOnlyOverride {},
    4 => Import {},
});

impl Stored for Subjects {
    fn put(&self, out: &mut FieldWriter) {
        self.by_name.put(out);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        let mut subjects = Subjects { by_name: Stored::take(fields, field)?, uses: BTreeSet::new() };
        for (name, versions) in &subjects.by_name {
            subjects
                .uses
                .extend(versions.iter().map(|(number, version)| (version.id, name.clone(), *number)));
        }
        Ok(subjects)
    }
}

/// Inserts or removes, and returns what was there.
fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

impl Subjects {
    pub fn get(&self, subject: &str, number: i32) -> Option<SubjectVersion> {
        self.by_name.get(subject)?.get(&number).copied()
    }

    /// The subjects and numbers of all versions with this id, also deleted ones.
    pub fn uses_of(&self, id: i32) -> impl Iterator<Item = (&str, i32)> {
        let uses = self.uses.range((id, String::new(), i32::MIN)..).take_while(move |(of, ..)| *of == id);
        uses.map(|(_, subject, number)| (subject.as_str(), *number))
    }

    /// Returns an id that no version has any more.
    fn set(&mut self, subject: String, number: i32, version: Option<SubjectVersion>) -> Option<i32> {
        let mut versions = self.by_name.remove(&subject).unwrap_or_default();
        let before = set(&mut versions, number, version).map(|before| before.id);
        if let Some(id) = before {
            self.uses.remove(&(id, subject.clone(), number));
        }
        self.uses.extend(version.map(|version| (version.id, subject.clone(), number)));
        self.by_name.extend((!versions.is_empty()).then_some((subject, versions)));
        before.filter(|id| self.uses_of(*id).next().is_none())
    }
}

impl SchemaEdit {
    /// The most that it adds to [`Schemas::bytes`].
    pub fn bytes(&self) -> usize {
        match self {
            SchemaEdit::AddSchema { schema, .. } => schema.bytes(),
            SchemaEdit::SetVersion {
                subject,
                version: Some(SubjectVersion { is_deleted: false, .. }),
                ..
            }
            | SchemaEdit::SetCompatibility { subject, level: Some(_) }
            | SchemaEdit::SetMode { subject, mode: Some(_) }
                if !subject.is_empty() =>
            {
                ENTRY_BYTES + subject.len()
            }
            _ => 0,
        }
    }
}

impl RegisteredSchema {
    pub fn bytes(&self) -> usize {
        let references =
            self.source.references.iter().map(|it| ENTRY_BYTES + it.name.len() + it.subject.len());
        self.source.text.len() + self.digest.len() + references.sum::<usize>()
    }
}

impl Schemas {
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub fn next_id(&self) -> Option<i32> {
        self.last_id.checked_add(1)
    }

    pub fn bytes(&self) -> usize {
        let names = self
            .subjects
            .uses
            .iter()
            .map(|(_, name, _)| name)
            .chain(self.levels.keys())
            .chain(self.modes.keys());
        names
            .map(|name| ENTRY_BYTES + name.len())
            .chain(self.by_id.values().map(|schema| schema.bytes()))
            .sum()
    }

    /// The schema that a reference names, also if its version is deleted.
    pub fn referred(&self, Reference { subject, version, .. }: &Reference) -> Result<Source, String> {
        let found = self.subjects.get(subject, *version).and_then(|version| self.by_id.get(&version.id));
        let missing =
            || format!("it refers to version {version} of the subject {subject:.255}, which does not exist");
        found.map(|schema| schema.source.clone()).ok_or_else(missing)
    }

    /// Leaves out ids that lost entries may have given out, and that records may carry.
    pub(super) fn skip_ids(&mut self, count: i32) {
        (self.revision, self.last_id) = (self.revision + 1, self.last_id.saturating_add(count));
    }

    pub(super) fn apply(&mut self, edits: Vec<SchemaEdit>) {
        self.revision += 1;
        for edit in edits {
            match edit {
                SchemaEdit::AddSchema { id, schema } => {
                    self.last_id = self.last_id.max(id);
                    self.by_id.insert(id, schema);
                }
                SchemaEdit::SetVersion { subject, number, version } => {
                    if let Some(unused) = self.subjects.set(subject, number, version) {
                        self.by_id.remove(&unused);
                    }
                }
                SchemaEdit::SetCompatibility { subject, level } => _ = set(&mut self.levels, subject, level),
                SchemaEdit::SetMode { subject, mode } => _ = set(&mut self.modes, subject, mode),
            }
        }
    }
}
