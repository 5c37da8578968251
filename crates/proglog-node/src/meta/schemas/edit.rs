//! The edits of the registry, and their bytes. An edit has the layout of level 8 wherever that can express it.

use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_schema::{Compatibility, Config, context_of};

use super::{ENTRY_BYTES, RegisteredSchema, RegistryMode, SchemaKey, SubjectVersion, config_bytes};
use crate::meta::limits::{CONTRACT_LEVEL, SCHEMA_LEVEL};
use crate::meta::stored::{Stored, stored};

const ADD_PLAIN_SCHEMA: u32 = 1;
const SET_VERSION_WITHOUT_TIME: u32 = 2;
const SET_COMPATIBILITY: u32 = 3;
const SET_MODE: u32 = 4;
const ADD_SCHEMA: u32 = 5;
const SET_VERSION: u32 = 6;
const SET_CONFIG: u32 = 7;

/// The subject of a setting can be a context. The empty one is the default context.
#[derive(Clone, Debug)]
pub enum SchemaEdit {
    /// A schema in the layout of level 8 is in the default context.
    AddSchema {
        key: SchemaKey,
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
    SetConfig {
        subject: String,
        config: Option<Arc<Config>>,
    },
}

pub(crate) struct SchemaChange {
    pub(crate) revision: u64,
    pub(crate) edits: Vec<SchemaEdit>,
    pub(crate) event: Option<String>,
}

stored!(struct SchemaChange { revision, edits, event });

impl SchemaChange {
    pub(crate) fn needed_level(&self) -> u32 {
        let is_new = |edit: &SchemaEdit| edit.kind() >= ADD_SCHEMA || !edit.context().is_empty();
        if self.edits.iter().any(is_new) { CONTRACT_LEVEL } else { SCHEMA_LEVEL }
    }
}

impl SchemaEdit {
    /// The most that it adds to the size of the registry.
    pub fn bytes(&self) -> usize {
        match self {
            SchemaEdit::AddSchema { schema, .. } => schema.bytes(),
            SchemaEdit::SetConfig { subject, config: Some(config) } => {
                ENTRY_BYTES + subject.len() + config_bytes(config)
            }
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

    fn context(&self) -> &str {
        match self {
            SchemaEdit::AddSchema { key, .. } => &key.context,
            SchemaEdit::SetVersion { subject, .. }
            | SchemaEdit::SetCompatibility { subject, .. }
            | SchemaEdit::SetMode { subject, .. }
            | SchemaEdit::SetConfig { subject, .. } => context_of(subject),
        }
    }

    fn kind(&self) -> u32 {
        match self {
            SchemaEdit::AddSchema { schema, .. } if schema.plain_text().is_some() => ADD_PLAIN_SCHEMA,
            SchemaEdit::AddSchema { .. } => ADD_SCHEMA,
            SchemaEdit::SetVersion { version: Some(SubjectVersion { time_ms: Some(_), .. }), .. } => {
                SET_VERSION
            }
            SchemaEdit::SetVersion { .. } => SET_VERSION_WITHOUT_TIME,
            SchemaEdit::SetCompatibility { .. } => SET_COMPATIBILITY,
            SchemaEdit::SetMode { .. } => SET_MODE,
            SchemaEdit::SetConfig { .. } => SET_CONFIG,
        }
    }
}

impl Stored for SchemaEdit {
    fn put(&self, out: &mut FieldWriter) {
        let kind = self.kind();
        kind.put(out);
        match self {
            SchemaEdit::AddSchema { key, schema } => {
                if kind == ADD_SCHEMA {
                    key.put(out);
                } else {
                    assert!(key.context.is_empty(), "a plain schema has no context");
                    key.id.put(out);
                }
                schema.put(out);
            }
            SchemaEdit::SetVersion { subject, number, version } => {
                subject.put(out);
                number.put(out);
                match kind {
                    SET_VERSION => version.put(out),
                    _ => version.map(SubjectVersion::without_time).put(out),
                }
            }
            SchemaEdit::SetCompatibility { subject, level } => (subject.clone(), *level).put(out),
            SchemaEdit::SetMode { subject, mode } => (subject.clone(), *mode).put(out),
            SchemaEdit::SetConfig { subject, config } => (subject.clone(), config.clone()).put(out),
        }
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        Ok(match fields.u32(field)? {
            ADD_PLAIN_SCHEMA => SchemaEdit::AddSchema {
                key: SchemaKey::new(Stored::take(fields, "id")?, ""),
                schema: Arc::new(RegisteredSchema::take(fields, false)?),
            },
            ADD_SCHEMA => SchemaEdit::AddSchema {
                key: Stored::take(fields, "id")?,
                schema: Arc::new(RegisteredSchema::take(fields, true)?),
            },
            kind @ (SET_VERSION_WITHOUT_TIME | SET_VERSION) => SchemaEdit::SetVersion {
                subject: fields.string("subject")?,
                number: Stored::take(fields, "number")?,
                version: match kind {
                    SET_VERSION => Stored::take(fields, "version")?,
                    _ => <Option<(i32, bool)> as Stored>::take(fields, "version")?.map(SubjectVersion::from),
                },
            },
            SET_COMPATIBILITY => SchemaEdit::SetCompatibility {
                subject: fields.string("subject")?,
                level: Stored::take(fields, "level")?,
            },
            SET_MODE => SchemaEdit::SetMode {
                subject: fields.string("subject")?,
                mode: Stored::take(fields, "mode")?,
            },
            SET_CONFIG => SchemaEdit::SetConfig {
                subject: fields.string("subject")?,
                config: Stored::take(fields, "config")?,
            },
            found => return Err(StateFault::Value { field, found }),
        })
    }
}
