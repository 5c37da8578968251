//! The bytes of the registry in a state: docs/format.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_schema::{Compatibility, Config, Format, Reference};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Map, RegisteredSchema, RegistryMode, SchemaEdit, SchemaKey, Schemas, SubjectVersion};
use crate::meta::lists::{put_list, take_list};
use crate::meta::stored::{Stored, stored};

/// A part ends at a multiple of so many ids, so that a deletion does not shift the later parts.
const PART_IDS: i32 = 1024;
const PART_BYTES_MIN: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Level8,
    Level12,
}

stored!(struct SchemaKey { id, context });
stored!(struct SubjectVersion { id, is_deleted, time_ms });
stored!(struct Reference { name, subject, version });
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

pub(super) fn put_json(value: &impl Serialize, out: &mut FieldWriter) {
    out.put_bytes(&serde_json::to_vec(value).expect("its keys are text"));
}

pub(super) fn take_json<T: DeserializeOwned>(
    fields: &mut FieldReader<'_>,
    field: &'static str,
) -> Result<T, StateFault> {
    serde_json::from_slice(fields.bytes(field)?).map_err(|_| StateFault::NotText { field })
}

impl Stored for Config {
    fn put(&self, out: &mut FieldWriter) {
        put_json(self, out);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        take_json(fields, field)
    }
}

impl SubjectVersion {
    /// Its fields in the layout of level 8.
    pub(super) fn without_time(self) -> (i32, bool) {
        (self.id, self.is_deleted)
    }
}

impl From<(i32, bool)> for SubjectVersion {
    fn from((id, is_deleted): (i32, bool)) -> SubjectVersion {
        SubjectVersion { id, is_deleted, time_ms: None }
    }
}

fn put_settings<T: Stored + Clone>(settings: &Map<String, T>, out: &mut FieldWriter) {
    Vec::from_iter(settings.into_iter().map(|(subject, value)| (subject.clone(), value.clone()))).put(out);
}

impl Schemas {
    /// Its bytes in parts. A registration changes only the first and the last two, so a store keeps the others.
    pub(crate) fn encode(&self, layout: Layout) -> Vec<Vec<u8>> {
        let (mut writer, mut parts) = (FieldWriter::default(), Vec::new());
        let out = &mut writer;
        (self.revision, self.last_id).put(out);
        (self.by_key.len() as u32).put(out);
        let (mut part_bytes, mut id_range) = (PART_BYTES_MIN, None);
        for (key, schema) in &self.by_key {
            let begins_range = id_range.replace(key.id / PART_IDS) != Some(key.id / PART_IDS);
            if begins_range && part_bytes >= PART_BYTES_MIN {
                parts.push(std::mem::take(out).into_bytes());
                part_bytes = 0;
            }
            part_bytes += schema.bytes();
            let is_compressed = schema.plain_text().is_none();
            match layout {
                Layout::Level12 => (key.clone(), is_compressed).put(out),
                Layout::Level8 => {
                    assert!(!is_compressed && key.context.is_empty(), "the state needs level 12");
                    key.id.put(out);
                }
            }
            schema.put(out);
        }
        parts.push(std::mem::take(out).into_bytes());
        let mut subjects = BTreeMap::<&String, Vec<_>>::new();
        for ((subject, number), version) in &self.versions {
            subjects.entry(subject).or_default().push((*number, *version));
        }
        put_list(out, subjects, |out, (subject, versions)| {
            subject.put(out);
            put_list(out, versions, |out, (number, version)| match layout {
                Layout::Level12 => (number, version).put(out),
                Layout::Level8 => (number, version.without_time()).put(out),
            });
        });
        put_settings(&self.levels, out);
        put_settings(&self.modes, out);
        if layout == Layout::Level12 {
            put_settings(&self.configs, out);
        }
        parts.push(writer.into_bytes());
        parts
    }

    pub(crate) fn decode(fields: &mut FieldReader<'_>, layout: Layout) -> Result<Schemas, StateFault> {
        let (revision, last_id) = Stored::take(fields, "revision and last id of the registry")?;
        let mut edits = take_list(fields, "schemas", |fields| {
            let (key, is_compressed) = match layout {
                Layout::Level12 => Stored::take(fields, "id")?,
                Layout::Level8 => (SchemaKey::new(Stored::take(fields, "id")?, ""), false),
            };
            Ok(SchemaEdit::AddSchema {
                key,
                schema: Arc::new(RegisteredSchema::take(fields, is_compressed)?),
            })
        })?;
        take_list(fields, "subjects", |fields| {
            let subject = fields.string("subject")?;
            take_list(fields, "versions", |fields| {
                let number = Stored::take(fields, "number")?;
                let version = match layout {
                    Layout::Level12 => Stored::take(fields, "version")?,
                    Layout::Level8 => <(i32, bool)>::take(fields, "version")?.into(),
                };
                edits.push(SchemaEdit::SetVersion {
                    subject: subject.clone(),
                    number,
                    version: Some(version),
                });
                Ok(())
            })
        })?;
        for (subject, level) in Vec::<(String, _)>::take(fields, "levels")? {
            edits.push(SchemaEdit::SetCompatibility { subject, level: Some(level) });
        }
        for (subject, mode) in Vec::<(String, _)>::take(fields, "modes")? {
            edits.push(SchemaEdit::SetMode { subject, mode: Some(mode) });
        }
        if layout == Layout::Level12 {
            for (subject, config) in Vec::<(String, _)>::take(fields, "configs")? {
                edits.push(SchemaEdit::SetConfig { subject, config: Some(config) });
            }
        }
        let mut schemas = Schemas::default();
        schemas.apply(edits);
        Ok(Schemas { revision, last_id, ..schemas })
    }
}
