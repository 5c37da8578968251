//! Iceberg's metadata, in format 2. Each version has one snapshot without partitions, and that has one manifest.

use proglog_schema::{ColumnType, Encoder, Format, Schema, Source};
use serde_json::{Value, json};

use crate::columns::{Columns, Described, HEADER_IDS, OFFSET, TIMESTAMP};
use crate::state::{DataFile, Extremes, TableState};

/// The metadata of so many snapshots stays, for readers that have just opened one.
const SNAPSHOTS_MAX: usize = 10;
const AVRO_SYNC: &[u8; 16] = b"\xffsync of tables\xff";

impl TableState {
    /// Makes a snapshot of the present files. Returns the paths and bytes of its metadata, for a folder with the URL `location`.
    pub fn snapshot(
        &mut self,
        id: u64,
        location: &str,
        now_ms: i64,
    ) -> Result<[(String, Vec<u8>); 4], String> {
        self.updated_ms = now_ms;
        // Readers cache manifests by their paths.
        let [manifest_path, list_path] =
            ["manifest", "snap"].map(|kind| format!("metadata/{kind}-{id}-{}.avro", self.uuid));
        let files = Vec::from_iter(self.files.iter().filter(|file| file.rows > 0));
        let schema = schema_of(&self.columns);
        let manifest = manifest(id, location, &files, &schema)?;
        let list = manifest_list(id, &format!("{location}/{manifest_path}"), manifest.len(), &files)?;
        let total = |of: fn(&DataFile) -> u64| files.iter().copied().map(of).sum::<u64>().to_string();
        let summary = json!({
            "operation": "overwrite",
            "total-records": total(|file| file.rows),
            "total-files-size": total(|file| file.bytes),
            "total-data-files": total(|_| 1),
            "total-delete-files": "0",
            "total-position-deletes": "0",
            "total-equality-deletes": "0",
        });
        let snapshot = json!({
            "snapshot-id": id,
            "sequence-number": id,
            "timestamp-ms": now_ms,
            "schema-id": schema["schema-id"],
            "manifest-list": format!("{location}/{list_path}"),
            "summary": summary,
        });
        let metadata = json!({
            "format-version": 2,
            "table-uuid": self.uuid,
            "location": location,
            "last-sequence-number": id,
            "last-updated-ms": now_ms,
            "last-column-id": self.columns.last_id(),
            "current-schema-id": schema["schema-id"],
            "schemas": [schema],
            "default-spec-id": 0,
            "partition-specs": [{"spec-id": 0, "fields": []}],
            "last-partition-id": 999,
            "default-sort-order-id": 0,
            "sort-orders": [{"order-id": 0, "fields": []}],
            "properties": {},
            "current-snapshot-id": id,
            "refs": {"main": {"snapshot-id": id, "type": "branch"}},
            "snapshots": [snapshot],
            "snapshot-log": [{"snapshot-id": id, "timestamp-ms": now_ms}],
            "metadata-log": [],
        });
        let all = [
            (manifest_path, manifest),
            (list_path, list),
            (format!("metadata/v{id}.metadata.json"), metadata.to_string().into()),
            ("metadata/version-hint.text".to_string(), id.to_string().into()),
        ];
        self.snapshots.push(all.iter().map(|(path, _)| path.clone()).collect());
        self.snapshots.drain(..self.snapshots.len().saturating_sub(SNAPSHOTS_MAX));
        Ok(all)
    }
}

fn schema_of(columns: &Columns) -> Value {
    let field =
        |id: i32, name: &str, of: Value| json!({"id": id, "name": name, "required": false, "type": of});
    let [element, key, value] = HEADER_IDS;
    let header = json!({"type": "struct", "fields": [field(key, "key", json!("string")), field(value, "value", json!("binary"))]});
    let fields = columns.all().map(|Described { id, name, of }| match of {
        Some(ColumnType::Json) => field(id, name, json!("string")),
        Some(of) => field(id, name, json!(of)),
        None => field(
            id,
            name,
            json!({"type": "list", "element-id": element, "element-required": true, "element": header}),
        ),
    });
    json!({"type": "struct", "schema-id": columns.of_fields.len(), "fields": Value::from_iter(fields)})
}

fn manifest(id: u64, location: &str, files: &[&DataFile], schema: &Value) -> Result<Vec<u8>, String> {
    let entries = files.iter().map(|file| {
        let by_column = |of: &dyn Fn(Extremes) -> Option<Value>| {
            let columns = [(OFFSET.id, file.offsets), (TIMESTAMP.id, file.micros)];
            Value::from_iter(
                columns.iter().filter_map(|(id, it)| Some(json!({"key": id, "value": of(*it)?}))),
            )
        };
        let [lower, upper] = [0, 1].map(|side| {
            by_column(&|it| Some(String::from_iter(it.bounds?[side].to_le_bytes().map(char::from)).into()))
        });
        json!({
            "status": u8::from(file.id.0 == id),
            "snapshot_id": file.id.0,
            "sequence_number": file.id.0,
            "file_sequence_number": file.id.0,
            "data_file": {
                "content": 0,
                "file_path": format!("{location}/{}", file.paths()[0]),
                "file_format": "PARQUET",
                "partition": {},
                "record_count": file.rows,
                "file_size_in_bytes": file.bytes,
                "value_counts": by_column(&|_| Some(file.rows.into())),
                "null_value_counts": by_column(&|it| Some(it.nulls.into())),
                "lower_bounds": lower,
                "upper_bounds": upper,
            },
        })
    });
    let about = json!({
        "schema": schema.to_string(),
        "schema-id": schema["schema-id"].to_string(),
        "partition-spec": "[]",
        "partition-spec-id": "0",
        "format-version": "2",
        "content": "data",
    });
    container(include_str!("manifest.avsc"), about, entries)
}

fn manifest_list(id: u64, url: &str, length: usize, files: &[&DataFile]) -> Result<Vec<u8>, String> {
    let (added, existing): (Vec<&DataFile>, _) = files.iter().partition(|file| file.id.0 == id);
    let entry = json!({
        "manifest_path": url,
        "manifest_length": length,
        "partition_spec_id": 0,
        "content": 0,
        "sequence_number": id,
        "min_sequence_number": files.iter().map(|file| file.id.0).min().unwrap_or(id),
        "added_snapshot_id": id,
        "added_files_count": added.len(),
        "existing_files_count": existing.len(),
        "deleted_files_count": 0,
        "added_rows_count": added.iter().map(|file| file.rows).sum::<u64>(),
        "existing_rows_count": existing.iter().map(|file| file.rows).sum::<u64>(),
        "deleted_rows_count": 0,
        "partitions": [],
    });
    let about =
        json!({"snapshot-id": id.to_string(), "sequence-number": id.to_string(), "format-version": "2"});
    container(include_str!("manifest-list.avsc"), about, (!files.is_empty()).then_some(entry).into_iter())
}

/// An Avro container file with at most one block.
fn container(
    schema: &str,
    mut about: Value,
    entries: impl Iterator<Item = Value>,
) -> Result<Vec<u8>, String> {
    let encoder = |text: &str| {
        let source = Source { format: Format::Avro, references: Vec::new(), text: text.to_string() };
        Schema::parse(&source, &|_| unreachable!("it has no references"))?
            .into_encoder(0, None)
            .map(Encoder::without_id)
    };
    let encode = |encoder: &Encoder, value: Value| encoder.encode(value.to_string().as_bytes(), false);
    let (of_entry, of_long) = (encoder(schema)?, encoder(r#""long""#)?);
    (about["avro.schema"], about["avro.codec"]) = (schema.into(), "null".into());
    let mut parts = vec![
        b"Obj\x01".to_vec(),
        encode(&encoder(r#"{"type": "map", "values": "string"}"#)?, about)?,
        AVRO_SYNC.to_vec(),
    ];
    let entries = entries.map(|entry| encode(&of_entry, entry)).collect::<Result<Vec<_>, _>>()?;
    if !entries.is_empty() {
        let block = entries.concat();
        parts.extend([
            encode(&of_long, entries.len().into())?,
            encode(&of_long, block.len().into())?,
            block,
            AVRO_SYNC.to_vec(),
        ]);
    }
    Ok(parts.concat())
}
