//! The snapshots of a table: turns the changes of its files into manifests, and expires what no snapshot needs.
//!
//! **Invariants.** Each snapshot is the child of the one before it. A file stays while a snapshot has it. Snapshot ids, schema ids,
//! manifest numbers and metadata versions only grow, and the last ones without gaps.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::data_file::DataFile;
use crate::error::FormatError;
use crate::generation::Generation;
use crate::iceberg::{
    Counts, Manifest, ManifestEntry, Operation, Schema, Snapshot, Status, VERSION_HINT, encode_list,
    encode_metadata, list_path, manifest_path, metadata_path,
};

const SNAPSHOTS_MAX: usize = 1500;
/// Each is in every metadata file, and a producer can add one with each update.
const SCHEMAS_MAX: usize = 50;
/// Of one manifest.
const FILES_MAX: usize = 100;
/// More manifests that are less than half full are merged.
const SMALL_MANIFESTS_MAX: usize = 16;
/// How many metadata files stay: as many as snapshots, within these bounds. Java's refresh begins at the one that it has.
const VERSIONS_KEPT: [usize; 2] = [10, 100];

/// A path in the table's folder, and its bytes.
pub type MetadataFile = (String, Vec<u8>);

/// What was done to the files since the last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Rows may have other values.
    Rows,
    /// Rows were at most added, deleted or moved.
    Files,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The first and the last metadata version that stay.
    pub(crate) versions: Option<[u64; 2]>,
    pub(crate) last_manifest: u64,
    /// The oldest come first.
    pub(crate) schemas: Vec<Schema>,
    pub(crate) snapshots: Vec<Snapshot>,
    /// Those of the last snapshot.
    pub(crate) manifests: Vec<Manifest>,
}

/// The files that Iceberg lists.
pub(crate) fn listed(generation: &Generation) -> impl Iterator<Item = &DataFile> {
    generation.files.iter().filter(|file| file.rows > 0)
}

impl History {
    fn is_due(&self, table: &Generation) -> bool {
        self.snapshots.is_empty()
            || !table.removed.is_empty()
            || listed(table).any(|file| file.snapshot.is_none() || file.manifest.is_none())
    }

    /// The manifests that the next snapshot does not take over.
    fn outdated(&self, table: &Generation) -> BTreeSet<u64> {
        let is_small = |it: &&Manifest| it.live_files() < FILES_MAX as u64 / 2;
        let merges = self.manifests.iter().filter(is_small).count() > SMALL_MANIFESTS_MAX;
        let merged = self.manifests.iter().filter(|it| it.live_files() == 0 || merges && is_small(it));
        merged.map(|it| it.number).chain(table.removed.iter().filter_map(|file| file.manifest)).collect()
    }

    /// The manifests whose metrics the next snapshot writes again.
    pub(crate) fn sources(&self, table: &Generation) -> BTreeSet<u64> {
        let outdated = if self.is_due(table) { self.outdated(table) } else { BTreeSet::new() };
        let manifests = listed(table).filter_map(|file| Some((file.manifest?, file.snapshot.is_none())));
        manifests
            .filter(|(number, is_new)| *is_new || outdated.contains(number))
            .map(|(number, _)| number)
            .collect()
    }

    /// Notes the columns, and makes a snapshot if the files have changed. Returns its manifests and their list.
    pub(crate) fn commit(
        &mut self,
        table: &mut Generation,
        change: Change,
        [location, uuid]: [&str; 2],
        now_ms: i64,
    ) -> Result<Vec<MetadataFile>, FormatError> {
        let schema = Schema::new(self.schemas.last().map_or(0, |last| last.id + 1), &table.columns);
        let schema = match self.schemas.last().filter(|last| last.fields == schema.fields) {
            Some(last) => last.clone(),
            None => {
                self.schemas.push(schema.clone());
                schema
            }
        };
        if !self.is_due(table) {
            return Ok(Vec::new());
        }
        let (outdated, snapshot) = (self.outdated(table), self.next_snapshot(table, change, now_ms));
        let mut removed = std::mem::take(&mut table.removed);
        removed.retain(|file| file.rows > 0);
        if let Some(parent) = self.snapshots.last_mut() {
            parent.releases.extend(removed.iter().map(|file| file.paths()[0].clone()));
            parent.releases.extend(outdated.iter().map(|number| manifest_path(*number, uuid)));
        }
        self.manifests.retain(|manifest| !outdated.contains(&manifest.number));
        let moved = table.files.iter_mut().filter(|file| {
            file.rows > 0
                && (file.snapshot.is_none() || file.manifest.is_none_or(|it| outdated.contains(&it)))
        });
        let (added, existing): (Vec<_>, Vec<_>) = moved.partition(|file| file.snapshot.is_none());
        let mut written = Vec::new();
        for (status, mut files) in [
            (Status::Added, added),
            (Status::Existing, existing),
            (Status::Deleted, removed.iter_mut().collect()),
        ] {
            for files in files.chunks_mut(FILES_MAX) {
                let (manifest, file) =
                    self.write_manifest(files, status, (snapshot.id, &schema), [location, uuid])?;
                files.iter_mut().for_each(|file| file.snapshot = file.snapshot.or(Some(snapshot.id)));
                self.manifests.push(manifest);
                written.push(file);
            }
        }
        assert_eq!(self.manifests.iter().map(Manifest::live_files).sum::<u64>(), snapshot.total.0);
        written
            .push((list_path(snapshot.id, uuid), encode_list(&snapshot, &self.manifests, location, uuid)?));
        self.snapshots.push(snapshot);
        Ok(written)
    }

    fn next_snapshot(&self, table: &Generation, change: Change, now_ms: i64) -> Snapshot {
        let parent = self.snapshots.last();
        let added = Counts::of(listed(table).filter(|file| file.snapshot.is_none()));
        let deleted = Counts::of(table.removed.iter().filter(|file| file.rows > 0));
        let operation = match (added, deleted) {
            (Counts(0, ..), Counts(0, ..)) if parent.is_some() => Operation::Replace,
            (_, Counts(0, ..)) => Operation::Append,
            (Counts(0, ..), _) => Operation::Delete,
            _ if change == Change::Files && added.1 == deleted.1 => Operation::Replace,
            _ => Operation::Overwrite,
        };
        Snapshot {
            id: parent.map_or(1, |parent| parent.id + 1),
            parent: parent.map(|parent| parent.id),
            // Time travel needs them in order, and the next writer may have a slower clock.
            time_ms: parent.map_or(now_ms, |parent| now_ms.max(parent.time_ms)),
            operation,
            schema_id: self.schemas.last().map_or(0, |schema| schema.id),
            added,
            deleted,
            total: Counts::of(listed(table)),
            releases: Vec::new(),
            deadline_ms: None,
        }
    }

    /// Moves the metrics of some files into a new manifest.
    pub(crate) fn write_manifest(
        &mut self,
        files: &mut [&mut DataFile],
        status: Status,
        (snapshot, schema): (u64, &Schema),
        [location, uuid]: [&str; 2],
    ) -> Result<(Manifest, MetadataFile), FormatError> {
        self.last_manifest += 1;
        let entries =
            Vec::from_iter(files.iter().map(|file| ManifestEntry::new(file, status, snapshot, location)));
        let (manifest, bytes) = Manifest::write(self.last_manifest, snapshot, schema, &entries)?;
        files.iter_mut().for_each(|file| (file.manifest, file.metrics) = (Some(manifest.number), None));
        Ok((manifest, (manifest_path(self.last_manifest, uuid), bytes)))
    }

    /// When the oldest snapshot expires. Its time begins when it is replaced, so a query that has just begun has all of it.
    pub(crate) fn expiry_ms(&self, history_ms: i64) -> Option<i64> {
        let [oldest, child, ..] = &self.snapshots[..] else { return None };
        Some(child.time_ms.saturating_add(history_ms).min(oldest.deadline_ms.unwrap_or(i64::MAX)))
    }

    pub(crate) fn limit_expiry(&mut self, latest_ms: i64) {
        let replaced = self.snapshots.iter_mut().rev().skip(1);
        replaced
            .for_each(|it| it.deadline_ms = Some(it.deadline_ms.map_or(latest_ms, |ms| ms.min(latest_ms))));
    }

    pub(crate) fn expire(&mut self, now_ms: i64, history_ms: i64) {
        let oldest_schema = self.schemas.iter().rev().nth(SCHEMAS_MAX - 1).map_or(0, |schema| schema.id);
        while self.expiry_ms(history_ms).is_some_and(|ms| {
            ms <= now_ms
                || self.snapshots.len() > SNAPSHOTS_MAX
                || self.snapshots[0].schema_id < oldest_schema
        }) {
            self.snapshots.remove(0);
        }
        let used = self.snapshots.iter().map(|it| it.schema_id).chain(self.schemas.last().map(|it| it.id));
        let used = BTreeSet::from_iter(used);
        self.schemas.retain(|schema| used.contains(&schema.id));
    }

    /// The next metadata file and the hint to it. The first one has the version `first`.
    pub(crate) fn next_version(
        &mut self,
        first: u64,
        last_column_id: i32,
        names: [&str; 2],
        now_ms: i64,
    ) -> [MetadataFile; 2] {
        let [oldest, version] = self.versions.map_or([first; 2], |[oldest, last]| [oldest, last + 1]);
        let kept = self.snapshots.len().clamp(VERSIONS_KEPT[0], VERSIONS_KEPT[1]) as u64;
        self.versions = Some([oldest.max((version + 1).saturating_sub(kept)), version]);
        let metadata = encode_metadata(names, last_column_id, &self.schemas, &self.snapshots, now_ms);
        [(metadata_path(version), metadata), (VERSION_HINT.to_string(), version.to_string().into())]
    }

    pub(crate) fn is_sound(&self, table: &Generation) -> bool {
        let has_few_versions =
            self.versions.is_none_or(|[oldest, last]| last.wrapping_sub(oldest) < VERSIONS_KEPT[1] as u64);
        let mut unlisted = BTreeMap::from_iter(self.manifests.iter().map(|it| (it.number, it.live_files())));
        let is_listed = |file: &DataFile| {
            let count = file.snapshot.and(file.manifest).and_then(|number| unlisted.get_mut(&number));
            count.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
        };
        has_few_versions
            && listed(table).all(is_listed)
            && unlisted.len() == self.manifests.len()
            && unlisted.values().all(|count| *count == 0)
    }

    /// The files that it needs beside the current data files.
    pub(crate) fn paths(&self, uuid: &str) -> impl Iterator<Item = String> {
        let of_snapshots =
            self.snapshots.iter().flat_map(|it| it.releases.iter().cloned().chain([list_path(it.id, uuid)]));
        let versions = self.versions.into_iter().flat_map(|[oldest, last]| oldest..=last).map(metadata_path);
        let manifests = self.manifests.iter().map(|manifest| manifest_path(manifest.number, uuid));
        of_snapshots.chain(manifests).chain(versions).chain([VERSION_HINT.to_string()])
    }
}
