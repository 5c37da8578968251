//! `table.json`: the files that readers see, those of a rebuild, and the snapshots. docs/format.md specifies it.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::columns::Columns;
use crate::data_file::DataFile;
use crate::error::FormatError;
use crate::generation::Generation;
use crate::history::{Change, History, MetadataFile};
use crate::iceberg::{Schema, Status, manifest_path, read_metrics};
use crate::legacy::{LEGACY_VERSION, LegacyHistory, LegacyState};

pub const STATE_FILE: &str = "table.json";
const VERSION: u32 = 2;

/// Something that makes a query's answer differ from what its author may expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Notice {
    Misfits,
    /// A field has got a second column.
    Split,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableState {
    version: u32,
    pub topic_id: u32,
    pub uuid: String,
    pub updated_ms: i64,
    /// What readers see.
    pub current: Generation,
    /// What replaces it when it has caught up.
    pub next: Option<Generation>,
    /// Whether `next` began with the types that all records before it call for.
    pub is_next_informed: bool,
    /// Whether rows outlive their records.
    pub is_only_copy: bool,
    /// Whether the object store may have its metadata as plain objects.
    pub is_direct: bool,
    /// The last one, and its time.
    pub notice: Option<(Notice, i64)>,
    history: History,
    /// It takes the place of `history` in version 1.
    #[serde(skip)]
    legacy: Option<LegacyHistory>,
}

impl TableState {
    /// A table without files, which begins in version 1.
    pub fn new(topic_id: u32, columns: Columns, random: [u64; 2]) -> TableState {
        let hex = format!("{:016x}{:016x}", random[0], random[1]);
        let uuid =
            format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]);
        let (current, legacy) = (Generation::new(columns, 0), Some(LegacyHistory::default()));
        TableState { version: VERSION, topic_id, uuid, current, legacy, ..TableState::default() }
    }

    /// `None` if these bytes are no state. It is an error if a later version has written them.
    pub fn decode(bytes: &[u8]) -> Result<Option<TableState>, FormatError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let state = match serde_json::from_slice(bytes) {
            Ok(Versioned { version: LEGACY_VERSION }) => {
                serde_json::from_slice(bytes).ok().map(TableState::of_legacy)
            }
            Ok(Versioned { version: VERSION }) => serde_json::from_slice(bytes).ok(),
            Ok(Versioned { version: found @ VERSION.. }) => {
                return Err(FormatError::NewerState { found, known: VERSION });
            }
            _ => None,
        };
        Ok(state.filter(|state: &TableState| {
            state.generations().all(Generation::is_sound)
                && (state.is_legacy() || state.history.is_sound(&state.current))
        }))
    }

    fn of_legacy(mut old: LegacyState) -> TableState {
        let (current, LegacyState { topic_id, uuid, updated_ms, history, .. }) = (old.take_generation(), old);
        TableState {
            version: VERSION,
            topic_id,
            uuid,
            updated_ms,
            current,
            legacy: Some(history),
            ..TableState::default()
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let encoded = match self.legacy.clone() {
            None => serde_json::to_vec(self),
            Some(history) => {
                assert!(self.next.is_none(), "version 1 has no rebuild in progress");
                let Generation { columns, cursors, witnesses, files, .. } = self.current.clone();
                let (version, topic_id, uuid, updated_ms) =
                    (LEGACY_VERSION, self.topic_id, self.uuid.clone(), self.updated_ms);
                serde_json::to_vec(&LegacyState {
                    version,
                    topic_id,
                    uuid,
                    updated_ms,
                    columns,
                    cursors,
                    witnesses,
                    files,
                    history,
                })
            }
        };
        encoded.expect("it has only text and numbers")
    }

    pub fn is_legacy(&self) -> bool {
        self.legacy.is_some()
    }

    /// Moves to the current version. No data file changes, and the next commit lists them all again.
    pub fn migrate(&mut self) {
        if let Some(legacy) = self.legacy.take() {
            self.history = legacy.migrate(&mut self.current, self.updated_ms);
        }
    }

    fn generations(&self) -> impl Iterator<Item = &Generation> {
        [&self.current].into_iter().chain(&self.next)
    }

    /// Makes `next` the table that readers see.
    pub fn swap(&mut self) {
        let mut next = self.next.take().expect("a rebuild is in progress");
        self.current.replace(0..self.current.files.len(), Vec::new());
        next.removed = std::mem::take(&mut self.current.removed);
        next.columns.last_id = next.columns.last_id.max(self.current.columns.last_id);
        self.current = next;
    }

    /// The paths of the manifests that [`Self::load_metrics`] should see before the next commit.
    pub fn metric_sources(&self) -> Vec<String> {
        let numbers = self.history.sources(&self.current);
        numbers.into_iter().map(|number| manifest_path(number, &self.uuid)).collect()
    }

    /// Takes the metrics of the current files from a manifest. A file without them is listed with the bounds of its positions.
    pub fn load_metrics(&mut self, manifest: &[u8], location: &str) -> Result<(), FormatError> {
        let mut metrics = read_metrics(manifest)?;
        let sources = self.history.sources(&self.current);
        for file in
            self.current.files.iter_mut().filter(|file| file.manifest.is_some_and(|it| sources.contains(&it)))
        {
            if let Some(found) = metrics.remove(&format!("{location}/{}", file.paths()[0])) {
                file.metrics = Some(Arc::new(found));
            }
        }
        Ok(())
    }

    /// Makes a snapshot of the current files, if they have changed. `location` is the URL of the table's folder.
    pub fn commit(
        &mut self,
        change: Change,
        location: &str,
        now_ms: i64,
    ) -> Result<Vec<MetadataFile>, FormatError> {
        if let Some(legacy) = &mut self.legacy {
            legacy.retire(&mut self.current, now_ms);
            return Ok(Vec::new());
        }
        let written = self.history.commit(&mut self.current, change, [location, &self.uuid], now_ms)?;
        self.updated_ms = if written.is_empty() { self.updated_ms } else { now_ms };
        Ok(written)
    }

    /// The last files of a publication that replaces `before` in this version of the namespace.
    pub fn finish(
        &mut self,
        before: Option<&TableState>,
        version: u64,
        location: &str,
        now_ms: i64,
    ) -> Result<Vec<MetadataFile>, FormatError> {
        let (names, mut written) = ([location, self.uuid.as_str()], Vec::new());
        if let Some(next) = &mut self.next {
            // No snapshot has this manifest. It keeps the metrics until the swap.
            let schema = Schema::new(0, &next.columns);
            let mut new = Vec::from_iter(next.files.iter_mut().filter(|file| file.manifest.is_none()));
            if !new.is_empty() {
                written.push(self.history.write_manifest(&mut new, Status::Added, (0, &schema), names)?.1);
            }
        }
        let has_changed = before.is_none_or(|before| before.visible() != self.visible());
        match &mut self.legacy {
            Some(legacy) if before.is_none_or(|before| before.current.files != self.current.files) => {
                self.updated_ms = now_ms;
                written.extend(legacy.snapshot(&mut self.current, version, names, now_ms)?);
            }
            None if has_changed => {
                written.extend(self.history.next_version(
                    version,
                    self.current.columns.last_id,
                    names,
                    now_ms,
                ));
            }
            _ => {}
        }
        Ok(written)
    }

    /// What tells one metadata file from the next.
    fn visible(&self) -> impl PartialEq {
        let History { schemas, snapshots, .. } = &self.history;
        (
            &self.uuid,
            schemas.last().map(|it| it.id),
            snapshots.first().map(|it| it.id),
            snapshots.last().map(|it| it.id),
        )
    }

    /// Keeps none of the files that were replaced so far beyond this time.
    pub fn limit_expiry(&mut self, latest_ms: i64) {
        self.legacy.iter_mut().for_each(|legacy| legacy.limit_expiry(latest_ms));
        self.history.limit_expiry(latest_ms);
    }

    /// When the next snapshot or replaced file goes.
    pub fn expiry_ms(&self, history_ms: i64) -> Option<i64> {
        self.legacy.as_ref().map_or_else(|| self.history.expiry_ms(history_ms), LegacyHistory::expiry_ms)
    }

    pub fn expire(&mut self, now_ms: i64, history_ms: i64) {
        self.legacy.iter_mut().for_each(|legacy| legacy.expire(now_ms));
        self.history.expire(now_ms, history_ms);
    }

    /// All that stays in the table's folder.
    pub fn paths(&self) -> BTreeSet<String> {
        let mut paths = BTreeSet::from_iter(self.current.files.iter().flat_map(DataFile::paths));
        for file in self.next.iter().flat_map(|next| &next.files) {
            paths.insert(file.paths()[0].clone());
            paths.extend(file.manifest.map(|number| manifest_path(number, &self.uuid)));
        }
        paths.extend(self.legacy.iter().flat_map(LegacyHistory::paths));
        paths.extend(self.history.paths(&self.uuid).chain([STATE_FILE.to_string()]));
        paths
    }
}
