//! Manifests, which list data files, and the manifest list of a snapshot.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::metadata::{Schema, Snapshot};
use super::metrics::Metrics;
use super::{container, manifest_path};
use crate::data_file::DataFile;
use crate::error::FormatError;

const ENTRY_SCHEMA: &str = include_str!("manifest.avsc");
const LIST_SCHEMA: &str = include_str!("manifest-list.avsc");

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    status: u8,
    snapshot_id: u64,
    sequence_number: u64,
    file_sequence_number: u64,
    data_file: FileEntry,
}

#[derive(Serialize, Deserialize)]
struct FileEntry {
    content: u8,
    file_path: String,
    file_format: String,
    partition: BTreeMap<String, ()>,
    record_count: u64,
    file_size_in_bytes: u64,
    #[serde(flatten)]
    metrics: Metrics,
}

impl ManifestEntry {
    /// The entry of a file in a manifest of this snapshot.
    pub(crate) fn new(file: &DataFile, status: Status, snapshot: u64, location: &str) -> ManifestEntry {
        let added_in = file.snapshot.unwrap_or(snapshot);
        ManifestEntry {
            status: status as u8,
            snapshot_id: if status == Status::Existing { added_in } else { snapshot },
            sequence_number: added_in,
            file_sequence_number: added_in,
            data_file: FileEntry {
                content: 0,
                file_path: format!("{location}/{}", file.paths()[0]),
                file_format: "PARQUET".to_string(),
                partition: BTreeMap::new(),
                record_count: file.rows,
                file_size_in_bytes: file.bytes,
                metrics: file.metrics.as_deref().cloned().unwrap_or_else(|| Metrics::of_positions(file)),
            },
        }
    }
}

/// What the list of a snapshot says about one manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) number: u64,
    bytes: u64,
    /// The snapshot that has written it.
    snapshot: u64,
    min_sequence_number: u64,
    /// The files and rows of each status.
    counts: [(u64, u64); 3],
}

impl Manifest {
    pub(crate) fn write(
        number: u64,
        snapshot: u64,
        schema: &Schema,
        entries: &[ManifestEntry],
    ) -> Result<(Manifest, Vec<u8>), FormatError> {
        let about = [
            ("schema", serde_json::to_string(schema).expect("it has only text and numbers")),
            ("schema-id", schema.id.to_string()),
            ("partition-spec", "[]".to_string()),
            ("partition-spec-id", "0".to_string()),
            ("format-version", "2".to_string()),
            ("content", "data".to_string()),
        ];
        let file = container::write(container::header(ENTRY_SCHEMA, about.into())?, ENTRY_SCHEMA, entries)?;
        let mut counts = [(0, 0); 3];
        for entry in entries {
            let (files, rows) = &mut counts[usize::from(entry.status)];
            (*files, *rows) = (*files + 1, *rows + entry.data_file.record_count);
        }
        let live = entries.iter().filter(|entry| entry.status != Status::Deleted as u8);
        let min_sequence_number = live.map(|entry| entry.sequence_number).min().unwrap_or(snapshot);
        Ok((Manifest { number, bytes: file.len() as u64, snapshot, min_sequence_number, counts }, file))
    }

    pub(crate) fn live_files(&self) -> u64 {
        self.counts[Status::Existing as usize].0.saturating_add(self.counts[Status::Added as usize].0)
    }
}

/// The metrics in a manifest, by the URLs of their files.
pub(crate) fn read_metrics(manifest: &[u8]) -> Result<BTreeMap<String, Metrics>, FormatError> {
    let (_, entries) = container::read::<ManifestEntry>(manifest, ENTRY_SCHEMA)?;
    Ok(entries.into_iter().map(|entry| (entry.data_file.file_path, entry.data_file.metrics)).collect())
}

#[derive(Serialize, Deserialize)]
struct ListEntry {
    manifest_path: String,
    manifest_length: u64,
    partition_spec_id: u8,
    content: u8,
    sequence_number: u64,
    min_sequence_number: u64,
    added_snapshot_id: u64,
    added_files_count: u64,
    existing_files_count: u64,
    deleted_files_count: u64,
    added_rows_count: u64,
    existing_rows_count: u64,
    deleted_rows_count: u64,
    partitions: [(); 0],
}

pub(crate) fn encode_list(
    snapshot: &Snapshot,
    manifests: &[Manifest],
    location: &str,
    uuid: &str,
) -> Result<Vec<u8>, FormatError> {
    let entry = |manifest: &Manifest| {
        let [existing, added, deleted] = manifest.counts;
        ListEntry {
            manifest_path: format!("{location}/{}", manifest_path(manifest.number, uuid)),
            manifest_length: manifest.bytes,
            partition_spec_id: 0,
            content: 0,
            sequence_number: manifest.snapshot,
            min_sequence_number: manifest.min_sequence_number,
            added_snapshot_id: manifest.snapshot,
            added_files_count: added.0,
            existing_files_count: existing.0,
            deleted_files_count: deleted.0,
            added_rows_count: added.1,
            existing_rows_count: existing.1,
            deleted_rows_count: deleted.1,
            partitions: [],
        }
    };
    let about = [("snapshot-id", snapshot.id), ("sequence-number", snapshot.id), ("format-version", 2)];
    let about = about.into_iter().chain(snapshot.parent.map(|id| ("parent-snapshot-id", id)));
    let header =
        container::header(LIST_SCHEMA, about.map(|(name, number)| (name, number.to_string())).collect())?;
    container::write(header, LIST_SCHEMA, &Vec::from_iter(manifests.iter().map(entry)))
}

type Locate<'a> = &'a dyn Fn(&str) -> Option<(String, u64)>;

pub(super) fn relocate_entries(manifest: &[u8], locate: Locate<'_>) -> Result<Vec<u8>, FormatError> {
    let (header, mut entries) = container::read::<ManifestEntry>(manifest, ENTRY_SCHEMA)?;
    for ManifestEntry { data_file, .. } in &mut entries {
        // A file that is not found has gone with the last snapshot that had it, or with a rebuild's merge.
        if let Some((url, _)) = locate(&data_file.file_path) {
            data_file.file_path = url;
        }
    }
    container::write(header.to_vec(), ENTRY_SCHEMA, &entries)
}

pub(super) fn relocate_list(list: &[u8], locate: Locate<'_>) -> Result<Vec<u8>, FormatError> {
    let (header, mut entries) = container::read::<ListEntry>(list, LIST_SCHEMA)?;
    for entry in &mut entries {
        let missing = || FormatError::Manifest(format!("{} is missing", entry.manifest_path));
        (entry.manifest_path, entry.manifest_length) = locate(&entry.manifest_path).ok_or_else(missing)?;
    }
    container::write(header.to_vec(), LIST_SCHEMA, &entries)
}
