//! Version 1 of `table.json`. It is written while the cluster has a node that reads no other, since any node may be the next writer.
//!
//! Each of its metadata files has one `overwrite` snapshot with one manifest, all numbered by the version of the namespace.

use serde::{Deserialize, Serialize};

use crate::columns::Columns;
use crate::cursor::{Cursor, Witnesses};
use crate::data_file::DataFile;
use crate::error::FormatError;
use crate::generation::Generation;
use crate::history::{History, MetadataFile, listed};
use crate::iceberg::{
    Counts, Manifest, ManifestEntry, Operation, Schema, Snapshot, Status, VERSION_HINT, encode_list,
    encode_metadata, list_path, manifest_path, metadata_path,
};

pub(crate) const LEGACY_VERSION: u32 = 1;
/// Running queries find a replaced file for so long, or until so many later publications have replaced others.
const RETIRED_MS: i64 = 60 * 60 * 1000;
const RETIREMENTS_MAX: usize = 60;
/// The metadata of so many snapshots stays, for readers that have just opened one.
const SNAPSHOTS_MAX: usize = 10;

#[derive(Serialize, Deserialize)]
pub(crate) struct LegacyState {
    pub(crate) version: u32,
    pub(crate) topic_id: u32,
    pub(crate) uuid: String,
    pub(crate) updated_ms: i64,
    pub(crate) columns: Columns,
    pub(crate) cursors: Vec<Cursor>,
    #[serde(default, skip_serializing_if = "Witnesses::is_empty")]
    pub(crate) witnesses: Witnesses,
    pub(crate) files: Vec<DataFile>,
    #[serde(flatten)]
    pub(crate) history: LegacyHistory,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyHistory {
    /// The paths of replaced files, with the time at which they go.
    retired: Vec<(i64, Vec<String>)>,
    /// The paths of the metadata of the last snapshots.
    snapshots: Vec<Vec<String>>,
}

impl LegacyState {
    pub(crate) fn take_generation(&mut self) -> Generation {
        let mut table = Generation::new(std::mem::take(&mut self.columns), 0);
        table.cursors = std::mem::take(&mut self.cursors);
        table.witnesses = std::mem::take(&mut self.witnesses);
        table.files = std::mem::take(&mut self.files);
        for file in &mut table.files {
            (file.snapshot, file.manifest) = (Some(file.id.0), None);
            file.written_ms = if file.written_ms == 0 { self.updated_ms } else { file.written_ms };
        }
        table
            .columns
            .complete_legacy(table.files.iter().fold(0, |rows, file| file.rows.saturating_add(rows)));
        table
    }
}

fn snapshot_of(table: &Generation, id: u64, time_ms: i64) -> (Schema, Snapshot) {
    let schema = Schema::new(table.columns.of_fields.len() as u64, &table.columns);
    let snapshot = Snapshot {
        id,
        parent: None,
        time_ms,
        operation: Operation::Overwrite,
        schema_id: schema.id,
        added: Counts::default(),
        deleted: Counts::default(),
        total: Counts::of(listed(table)),
        releases: Vec::new(),
        deadline_ms: None,
    };
    (schema, snapshot)
}

impl LegacyHistory {
    pub(crate) fn retire(&mut self, table: &mut Generation, now_ms: i64) {
        let paths = Vec::from_iter(table.removed.drain(..).map(|file| file.paths()[0].clone()));
        match self.retired.last_mut() {
            _ if paths.is_empty() => {}
            Some((until_ms, others)) if *until_ms == now_ms + RETIRED_MS => others.extend(paths),
            _ => self.retired.push((now_ms + RETIRED_MS, paths)),
        }
    }

    pub(crate) fn snapshot(
        &mut self,
        table: &mut Generation,
        id: u64,
        names @ [location, uuid]: [&str; 2],
        now_ms: i64,
    ) -> Result<Vec<MetadataFile>, FormatError> {
        let (schema, snapshot) = snapshot_of(table, id, now_ms);
        let status = |file: &DataFile| if file.snapshot.is_some() { Status::Existing } else { Status::Added };
        let entries =
            Vec::from_iter(listed(table).map(|file| ManifestEntry::new(file, status(file), id, location)));
        let (manifest, bytes) = Manifest::write(id, id, &schema, &entries)?;
        let manifests = Vec::from_iter((!entries.is_empty()).then_some(manifest));
        table.files.iter_mut().for_each(|file| (file.snapshot, file.metrics) = (Some(file.id.0), None));
        let files = vec![
            (manifest_path(id, uuid), bytes),
            (list_path(id, uuid), encode_list(&snapshot, &manifests, location, uuid)?),
            (
                metadata_path(id),
                encode_metadata(names, table.columns.last_id, &[schema], &[snapshot], now_ms),
            ),
            (VERSION_HINT.to_string(), id.to_string().into()),
        ];
        self.snapshots.push(files.iter().map(|(path, _)| path.clone()).collect());
        self.snapshots.drain(..self.snapshots.len().saturating_sub(SNAPSHOTS_MAX));
        Ok(files)
    }

    pub(crate) fn limit_expiry(&mut self, latest_ms: i64) {
        self.retired.iter_mut().for_each(|(until_ms, _)| *until_ms = latest_ms.min(*until_ms));
    }

    pub(crate) fn expiry_ms(&self) -> Option<i64> {
        self.retired.iter().map(|(until_ms, _)| *until_ms).min()
    }

    pub(crate) fn expire(&mut self, now_ms: i64) {
        self.retired.drain(..self.retired.len().saturating_sub(RETIREMENTS_MAX));
        self.retired.retain(|(until_ms, _)| *until_ms > now_ms);
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        self.retired.iter().map(|(_, paths)| paths).chain(&self.snapshots).flatten().cloned()
    }

    /// A history that begins with the last snapshot. All else that is kept here goes when that one expires.
    pub(crate) fn migrate(&self, table: &mut Generation, updated_ms: i64) -> History {
        let id_in =
            |path: &String| path.strip_prefix("metadata/v")?.strip_suffix(".metadata.json")?.parse().ok();
        let Some(id) = self.snapshots.last().and_then(|paths| paths.iter().find_map(id_in)) else {
            table.files.iter_mut().for_each(|file| file.snapshot = None);
            return History::default();
        };
        let (schema, snapshot) = snapshot_of(table, id, updated_ms);
        History {
            versions: Some([id; 2]),
            last_manifest: id,
            schemas: vec![schema],
            snapshots: vec![Snapshot { releases: self.paths().collect(), ..snapshot }],
            manifests: Vec::new(),
        }
    }
}
