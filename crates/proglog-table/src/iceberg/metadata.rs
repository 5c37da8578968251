//! The table metadata file, with its schemas and snapshots.

use std::collections::BTreeMap;

use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

use super::list_path;
use crate::columns::{Column, Columns, Role};
use crate::data_file::DataFile;
use crate::evidence::Kind;

/// Partition fields would begin at 1000.
const LAST_PARTITION_ID: i32 = 999;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct")]
pub(crate) struct Schema {
    #[serde(rename = "schema-id")]
    pub(crate) id: u64,
    pub(crate) fields: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Field {
    id: i32,
    name: String,
    required: bool,
    #[serde(rename = "type")]
    of: FieldType,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase", rename_all_fields = "kebab-case")]
enum FieldType {
    Struct {
        fields: Vec<Field>,
    },
    List {
        element_id: i32,
        element_required: bool,
        element: Box<FieldType>,
    },
    Map {
        key_id: i32,
        key: Box<FieldType>,
        value_id: i32,
        value_required: bool,
        value: Box<FieldType>,
    },
    #[serde(untagged)]
    Primitive(ColumnType),
}

impl Schema {
    pub(crate) fn new(id: u64, columns: &Columns) -> Schema {
        Schema { id, fields: fields_of(&columns.all()) }
    }
}

fn fields_of(columns: &[Column]) -> Vec<Field> {
    columns
        .iter()
        .map(|it| Field { id: it.id, name: it.name.clone(), required: false, of: type_of(it) })
        .collect()
}

fn type_of(column: &Column) -> FieldType {
    let is_required = |child: &Column| child.role == Some(Role::Required);
    match (column.kind, &column.children[..]) {
        (Kind::Scalar(ColumnType::Json), _) => FieldType::Primitive(ColumnType::String),
        (Kind::Scalar(of), _) => FieldType::Primitive(of),
        (Kind::List, [element]) => FieldType::List {
            element_id: element.id,
            element_required: is_required(element),
            element: type_of(element).into(),
        },
        (Kind::Map, [key, value]) => FieldType::Map {
            key_id: key.id,
            key: type_of(key).into(),
            value_id: value.id,
            value_required: is_required(value),
            value: type_of(value).into(),
        },
        (_, fields) => FieldType::Struct { fields: fields_of(fields) },
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    Append,
    /// The same rows in other files.
    Replace,
    Overwrite,
    Delete,
}

/// Files, rows and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts(pub(crate) u64, pub(crate) u64, pub(crate) u64);

impl Counts {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a DataFile>) -> Counts {
        files
            .into_iter()
            .fold(Counts::default(), |sum, file| Counts(sum.0 + 1, sum.1 + file.rows, sum.2 + file.bytes))
    }
}

/// A snapshot as the state keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) id: u64,
    pub(crate) parent: Option<u64>,
    pub(crate) time_ms: i64,
    pub(crate) operation: Operation,
    pub(crate) schema_id: u64,
    pub(crate) added: Counts,
    pub(crate) deleted: Counts,
    pub(crate) total: Counts,
    /// The paths that it needs, and its child does not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) releases: Vec<String>,
    /// It expires by this time, however long the history is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deadline_ms: Option<i64>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct TableMetadata<'a> {
    format_version: u8,
    table_uuid: &'a str,
    location: &'a str,
    last_sequence_number: u64,
    last_updated_ms: i64,
    last_column_id: i32,
    current_schema_id: u64,
    schemas: &'a [Schema],
    default_spec_id: u8,
    partition_specs: [PartitionSpec; 1],
    last_partition_id: i32,
    default_sort_order_id: u8,
    sort_orders: [SortOrder; 1],
    properties: BTreeMap<String, String>,
    current_snapshot_id: u64,
    refs: BTreeMap<&'static str, Branch>,
    snapshots: Vec<SnapshotEntry>,
    snapshot_log: Vec<LogEntry>,
    metadata_log: [(); 0],
}

#[derive(Default, Serialize)]
#[serde(rename_all = "kebab-case")]
struct PartitionSpec {
    spec_id: u8,
    fields: [(); 0],
}

#[derive(Default, Serialize)]
#[serde(rename_all = "kebab-case")]
struct SortOrder {
    order_id: u8,
    fields: [(); 0],
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "branch", rename_all = "kebab-case")]
struct Branch {
    snapshot_id: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct LogEntry {
    snapshot_id: u64,
    timestamp_ms: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotEntry {
    snapshot_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_snapshot_id: Option<u64>,
    sequence_number: u64,
    timestamp_ms: i64,
    schema_id: u64,
    manifest_list: String,
    summary: Summary,
}

#[derive(Serialize)]
struct Summary {
    operation: Operation,
    #[serde(flatten)]
    counts: BTreeMap<&'static str, String>,
}

impl Snapshot {
    fn entry(&self, location: &str, uuid: &str) -> SnapshotEntry {
        let named = |names: [&'static str; 3], Counts(files, rows, bytes)| {
            names.into_iter().zip([files, rows, bytes])
        };
        let changes = named(["added-data-files", "added-records", "added-files-size"], self.added)
            .chain(named(["deleted-data-files", "deleted-records", "removed-files-size"], self.deleted));
        let counts = named(["total-data-files", "total-records", "total-files-size"], self.total)
            .chain(named(
                ["total-delete-files", "total-position-deletes", "total-equality-deletes"],
                Counts::default(),
            ))
            .chain(changes.filter(|(_, count)| *count > 0));
        SnapshotEntry {
            snapshot_id: self.id,
            parent_snapshot_id: self.parent,
            sequence_number: self.id,
            timestamp_ms: self.time_ms,
            schema_id: self.schema_id,
            manifest_list: format!("{location}/{}", list_path(self.id, uuid)),
            summary: Summary {
                operation: self.operation,
                counts: counts.map(|(name, count)| (name, count.to_string())).collect(),
            },
        }
    }
}

/// The last of `schemas` and of `snapshots` are the current ones.
pub(crate) fn encode_metadata(
    [location, uuid]: [&str; 2],
    last_column_id: i32,
    schemas: &[Schema],
    snapshots: &[Snapshot],
    now_ms: i64,
) -> Vec<u8> {
    let (Some(schema), Some(current)) = (schemas.last(), snapshots.last()) else {
        unreachable!("a table has a schema and a snapshot")
    };
    let metadata = TableMetadata {
        format_version: 2,
        table_uuid: uuid,
        location,
        last_sequence_number: current.id,
        last_updated_ms: now_ms.max(current.time_ms),
        last_column_id,
        current_schema_id: schema.id,
        schemas,
        default_spec_id: 0,
        partition_specs: Default::default(),
        last_partition_id: LAST_PARTITION_ID,
        default_sort_order_id: 0,
        sort_orders: Default::default(),
        properties: BTreeMap::new(),
        current_snapshot_id: current.id,
        refs: [("main", Branch { snapshot_id: current.id })].into(),
        snapshots: snapshots.iter().map(|snapshot| snapshot.entry(location, uuid)).collect(),
        snapshot_log: snapshots
            .iter()
            .map(|it| LogEntry { snapshot_id: it.id, timestamp_ms: it.time_ms })
            .collect(),
        metadata_log: [],
    };
    serde_json::to_vec(&metadata).expect("it has only text and numbers")
}
