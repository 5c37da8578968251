//! The table of the schema registry.
//!
//! A change is a list of plain edits, which counts only at the revision for which it was planned. So no schema is parsed here, and
//! nodes with different parsers cannot disagree.
//!
//! The maps are persistent: a reader keeps its revision for free, and an edit copies only the few nodes that it touches.

mod edit;
mod layout;
mod registered;

use std::collections::BTreeSet;
use std::sync::Arc;

use proglog_schema::{
    Compatibility, Config, Contract, Guid, Reference, Schema, SchemaId, Source, context_of, qualify,
};
use serde::{Deserialize, Serialize};

pub(crate) use edit::SchemaChange;
pub use edit::SchemaEdit;
pub(crate) use layout::Layout;
pub use registered::RegisteredSchema;
use registered::content_key;

/// What a version, a setting or a reference counts for beside its names.
const ENTRY_BYTES: usize = 32;
/// The entries in a node of a map.
const NODE_ENTRIES: usize = 32;

type Map<K, V> = immutable_chunkmap::map::Map<K, V, NODE_ENTRIES>;
type Set<K> = Map<K, ()>;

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

/// New ids are unique in the registry, but an import can bring the same id to several contexts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaKey {
    pub id: i32,
    /// As the prefix of its subjects.
    pub context: String,
}

impl SchemaKey {
    const MIN: SchemaKey = SchemaKey { id: i32::MIN, context: String::new() };

    /// The id in the context of this subject.
    pub fn new(id: i32, subject: &str) -> SchemaKey {
        SchemaKey { id, context: context_of(subject).to_string() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubjectVersion {
    pub id: i32,
    pub is_deleted: bool,
    /// When it was registered. Level 8 does not keep that.
    pub time_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schemas {
    pub(super) revision: u64,
    /// The greatest id that was given out or skipped.
    pub last_id: i32,
    by_key: Map<SchemaKey, Arc<RegisteredSchema>>,
    versions: Map<(String, i32), SubjectVersion>,
    pub levels: Map<String, Compatibility>,
    pub modes: Map<String, RegistryMode>,
    pub configs: Map<String, Arc<Config>>,
    // The rest is derived.
    /// The schema, subject and number of each version.
    uses: Set<(SchemaKey, String, i32)>,
    /// The subject and number that a reference names, and the schema that has it.
    referrers: Set<(String, i32, SchemaKey)>,
    by_guid: Set<(Guid, SchemaKey)>,
    by_content: Set<(Guid, SchemaKey)>,
    bytes: usize,
}

/// Inserts or removes, and returns what was there.
fn set<K: Ord + Clone, V: Clone>(map: &mut Map<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert_cow(key, value),
        None => map.remove_cow(&key),
    }
}

/// The same, and keeps `total` up to date. An entry counts for its name, and for `extra` of its value.
fn set_counted<K: Ord + Clone, V: Clone>(
    map: &mut Map<K, V>,
    total: &mut usize,
    (key, name_bytes): (K, usize),
    value: Option<V>,
    extra: fn(&V) -> usize,
) -> Option<V> {
    let bytes = |value: &Option<V>| value.as_ref().map_or(0, |value| ENTRY_BYTES + name_bytes + extra(value));
    *total += bytes(&value);
    let before = set(map, key, value);
    *total -= bytes(&before);
    before
}

fn config_bytes(config: &Arc<Config>) -> usize {
    serde_json::to_vec(&**config).map_or(0, |json| json.len())
}

fn keys_with(index: &Set<(Guid, SchemaKey)>, guid: Guid) -> impl Iterator<Item = &SchemaKey> {
    index
        .range((guid, SchemaKey::MIN)..)
        .take_while(move |((of, _), ())| *of == guid)
        .map(|((_, key), ())| key)
}

impl Schemas {
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub fn next_id(&self) -> Option<i32> {
        self.last_id.checked_add(1)
    }

    /// About the size of its part of the state.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn schema_count(&self) -> usize {
        self.by_key.len()
    }

    pub fn get(&self, key: &SchemaKey) -> Option<&RegisteredSchema> {
        self.by_key.get(key).map(|schema| &**schema)
    }

    /// All schemas, by their ids.
    pub fn keys(&self) -> impl Iterator<Item = &SchemaKey> {
        self.by_key.into_iter().map(|(key, _)| key)
    }

    pub fn with_guid(&self, guid: Guid) -> impl Iterator<Item = &SchemaKey> {
        keys_with(&self.by_guid, guid)
    }

    /// The schemas that may be equal to one with this digest. The caller compares them.
    pub fn with_content(
        &self,
        digest: &str,
        references: &[Reference],
        contract: &Contract,
    ) -> impl Iterator<Item = &SchemaKey> {
        keys_with(&self.by_content, content_key(digest, references, contract))
    }

    pub fn version(&self, subject: &str, number: i32) -> Option<SubjectVersion> {
        self.versions.get(&(subject.to_string(), number)).copied()
    }

    /// With the deleted ones.
    pub fn versions_of(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> + use<'_> {
        let all = self.versions.range((subject.to_string(), i32::MIN)..=(subject.to_string(), i32::MAX));
        all.map(|((_, number), version)| (*number, *version))
    }

    /// The subjects that have a version, also a deleted one, in their order.
    pub fn subjects<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let mut last = None;
        let all =
            self.versions.range((prefix.to_string(), i32::MIN)..).map(|((subject, _), _)| subject.as_str());
        all.take_while(move |subject| subject.starts_with(prefix))
            .filter(move |subject| last.replace(*subject) != Some(*subject))
    }

    /// The contexts that have a subject, without the default one.
    pub fn contexts(&self) -> impl Iterator<Item = &str> {
        let first_from = |name: String| {
            let ((subject, _), _) = self.versions.range((name, i32::MIN)..).next()?;
            Some(context_of(subject)).filter(|context| !context.is_empty())
        };
        // A semicolon follows the colon that ends a context.
        std::iter::successors(first_from(":.".to_string()), move |context| {
            first_from(format!("{};", &context[..context.len() - 1]))
        })
    }

    /// The subjects and numbers of all versions with this schema, also deleted ones.
    pub fn uses_of<'a>(&'a self, key: &SchemaKey) -> impl Iterator<Item = (&'a str, i32)> + use<'a> {
        let (key, uses) = (key.clone(), self.uses.range((key.clone(), String::new(), i32::MIN)..));
        uses.take_while(move |((of, ..), ())| *of == key)
            .map(|((_, subject, number), ())| (subject.as_str(), *number))
    }

    /// The last version of a subject that has this schema.
    pub fn use_by(&self, key: &SchemaKey, subject: &str) -> Option<i32> {
        let [first, last] = [i32::MIN, i32::MAX].map(|number| (key.clone(), subject.to_string(), number));
        self.uses.range(first..=last).next_back().map(|((.., number), ())| *number)
    }

    /// The schemas that refer to a version.
    pub fn referrers<'a>(&'a self, subject: &'a str, number: i32) -> impl Iterator<Item = &'a SchemaKey> {
        let all =
            self.referrers.range((subject.to_string(), number, SchemaKey::MIN)..).map(|(entry, ())| entry);
        all.take_while(move |(name, version, _)| name == subject && *version == number).map(|(.., key)| key)
    }

    /// The schema that a record of `subject` names.
    ///
    /// An id is in the context of the subject. For a subject without one, it is in a context that has this subject with this id,
    /// else in the default context, else in any. It is an error if that leaves different schemas.
    pub fn find(&self, id: SchemaId, subject: &str) -> Result<Option<SchemaKey>, String> {
        let id = match id {
            // A GUID covers neither the format nor the content of references.
            SchemaId::Guid(guid) => {
                let distance = |key: &&'_ SchemaKey| {
                    let is_used = self.use_by(key, &qualify(&key.context, subject)).is_some();
                    (!is_used, key.context != context_of(subject), key.context.clone())
                };
                return Ok(self.with_guid(guid).min_by_key(distance).cloned());
            }
            SchemaId::Id(id) => id,
        };
        let own = SchemaKey::new(id, subject);
        let is_there = self.get(&own).is_some();
        if subject.is_empty() || !own.context.is_empty() || self.use_by(&own, subject).is_some() {
            return Ok(is_there.then_some(own));
        }
        let all = Vec::from_iter(self.by_key.range(own.clone()..).take_while(|(key, _)| key.id == id));
        let mut found = all.clone();
        found.retain(|(key, _)| self.use_by(key, &qualify(&key.context, subject)).is_some());
        if found.is_empty() {
            if is_there {
                return Ok(Some(own));
            }
            found = all;
        }
        if BTreeSet::from_iter(found.iter().map(|(_, schema)| schema.guid)).len() > 1 {
            return Err(format!(
                "several contexts have different schemas with the id {id}: name the context"
            ));
        }
        Ok(found.first().map(|(key, _)| (*key).clone()))
    }

    /// The schema that a reference with a full subject names, also if its version is deleted. Its own references are full, too.
    pub fn referred(&self, Reference { subject, version, .. }: &Reference) -> Result<Source, String> {
        let found = self
            .version(subject, *version)
            .and_then(|version| self.get(&SchemaKey::new(version.id, subject)));
        let missing =
            || format!("it refers to version {version} of the subject {subject:.255}, which does not exist");
        Ok(found.ok_or_else(missing)?.source()?.qualified(subject))
    }

    /// Parses the schema that [`Schemas::find`] finds, and returns it with its numeric id.
    pub fn load(&self, id: SchemaId, subject: &str) -> Option<Result<(i32, Schema), String>> {
        let parse = |key: SchemaKey| {
            let source = self.get(&key).expect("it was found").source()?.qualified(&key.context);
            Ok((key.id, Schema::parse(&source, &|reference| self.referred(reference))?))
        };
        Some(self.find(id, subject).transpose()?.and_then(parse))
    }

    /// Leaves out ids that lost entries may have given out, and that records may carry.
    pub(super) fn skip_ids(&mut self, count: i32) {
        (self.revision, self.last_id) = (self.revision + 1, self.last_id.saturating_add(count));
    }

    pub(super) fn apply(&mut self, edits: Vec<SchemaEdit>) {
        self.revision += 1;
        for edit in edits {
            let (total, named) = (&mut self.bytes, |subject: String| (subject.clone(), subject.len()));
            match edit {
                SchemaEdit::AddSchema { key, schema } => {
                    self.last_id = self.last_id.max(key.id);
                    self.set_schema(&key, Some(schema));
                }
                SchemaEdit::SetVersion { subject, number, version } => {
                    self.set_version(subject, number, version)
                }
                SchemaEdit::SetCompatibility { subject, level } => {
                    set_counted(&mut self.levels, total, named(subject), level, |_| 0);
                }
                SchemaEdit::SetMode { subject, mode } => {
                    set_counted(&mut self.modes, total, named(subject), mode, |_| 0);
                }
                SchemaEdit::SetConfig { subject, config } => {
                    set_counted(&mut self.configs, total, named(subject), config, config_bytes);
                }
            }
        }
        assert_eq!(self.uses.len(), self.versions.len(), "each version is in the index");
        assert_eq!(self.by_guid.len(), self.by_key.len(), "each schema is in the index");
    }

    fn set_schema(&mut self, key: &SchemaKey, schema: Option<Arc<RegisteredSchema>>) {
        if let Some(before) = set(&mut self.by_key, key.clone(), schema.clone()) {
            self.bytes -= before.bytes();
            self.index(key, &before, None);
        }
        if let Some(schema) = schema {
            self.bytes += schema.bytes();
            self.index(key, &schema, Some(()));
        }
    }

    /// Adds the entries of a schema to the indexes, or removes them.
    fn index(&mut self, key: &SchemaKey, schema: &RegisteredSchema, entry: Option<()>) {
        let content = content_key(&schema.digest, &schema.references, &schema.contract);
        set(&mut self.by_content, (content, key.clone()), entry);
        set(&mut self.by_guid, (schema.guid, key.clone()), entry);
        for Reference { subject, version, .. } in &schema.references {
            set(&mut self.referrers, (qualify(&key.context, subject), *version, key.clone()), entry);
        }
    }

    fn set_version(&mut self, subject: String, number: i32, version: Option<SubjectVersion>) {
        let key_of = |version: SubjectVersion| SchemaKey::new(version.id, &subject);
        let place = ((subject.clone(), number), subject.len());
        let before = set_counted(&mut self.versions, &mut self.bytes, place, version, |_| 0).map(key_of);
        for (key, entry) in [(before.clone(), None), (version.map(key_of), Some(()))] {
            key.into_iter().for_each(|key| _ = set(&mut self.uses, (key, subject.clone(), number), entry));
        }
        if let Some(unused) = before.filter(|key| self.uses_of(key).next().is_none()) {
            self.set_schema(&unused, None);
        }
    }
}
