//! `table.json`: which files a table has, and which offsets they hold. docs/format.md specifies it.
//!
//! **Invariant.** Each record of a partition from its start to its cursor is in exactly one of `files`.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::columns::Columns;
use crate::cursor::{Cursor, Witnesses};

pub const STATE_FILE: &str = "table.json";
/// A file with this weight takes no more records.
pub const FULL_WEIGHT: u64 = 32 << 20;
const VERSION: u32 = 1;
/// Running queries find a replaced file for so long, or until so many later publications have replaced others.
const RETIRED_MS: i64 = 60 * 60 * 1000;
const RETIREMENTS_MAX: usize = 60;

/// Offsets of one partition, without `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, i64, i64)", into = "(u32, i64, i64)")]
pub struct Stretch {
    pub partition: u32,
    pub from: i64,
    pub until: i64,
}

impl From<(u32, i64, i64)> for Stretch {
    fn from((partition, from, until): (u32, i64, i64)) -> Stretch {
        Stretch { partition, from, until }
    }
}

impl From<Stretch> for (u32, i64, i64) {
    fn from(Stretch { partition, from, until }: Stretch) -> (u32, i64, i64) {
        (partition, from, until)
    }
}

/// The values of one column in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extremes {
    /// The least and the greatest.
    pub(crate) bounds: Option<[i64; 2]>,
    pub(crate) nulls: u64,
}

impl Extremes {
    pub(crate) fn add(&mut self, value: Option<i64>) {
        let Some(value) = value else { return self.nulls += 1 };
        self.bounds =
            Some(self.bounds.map_or([value; 2], |[least, most]| [least.min(value), most.max(value)]));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// The snapshot that has added it, and its number in that one.
    pub id: (u64, u32),
    pub rows: u64,
    pub misfits: u64,
    pub bytes: u64,
    /// What it takes to write it: about its bytes, but more if it compresses very well.
    pub weight: u64,
    /// It has the columns of so many fields.
    pub columns: usize,
    pub offsets: Extremes,
    pub micros: Extremes,
    pub stretches: Vec<Stretch>,
}

impl DataFile {
    /// Its path for Iceberg, and the one for plain readers, which it loses as soon as it is replaced.
    pub fn paths(&self) -> [String; 2] {
        ["files", "data"].map(|folder| format!("{folder}/{:010}-{:04}.parquet", self.id.0, self.id.1))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableState {
    version: u32,
    pub topic_id: u32,
    pub uuid: String,
    pub updated_ms: i64,
    pub columns: Columns,
    pub cursors: Vec<Cursor>,
    #[serde(default, skip_serializing_if = "Witnesses::is_empty")]
    pub witnesses: Witnesses,
    /// The oldest records come first. A table without rows has one empty file, so that readers find its columns.
    pub files: Vec<DataFile>,
    /// The paths of replaced files, with the time at which they go.
    retired: Vec<(i64, Vec<String>)>,
    /// The paths of the metadata of the last snapshots.
    pub(crate) snapshots: Vec<Vec<String>>,
}

impl TableState {
    pub fn new(topic_id: u32) -> TableState {
        TableState { version: VERSION, topic_id, ..TableState::default() }
    }

    /// `None` if these bytes are no state. It is an error if a later version has written them.
    pub fn decode(bytes: &[u8]) -> Result<Option<TableState>, String> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        if let Ok(Versioned { version }) = serde_json::from_slice(bytes)
            && version > VERSION
        {
            return Err(format!(
                "{STATE_FILE} has version {version}, and this node reads version {VERSION}: upgrade it"
            ));
        }
        let is_sound = |state: &TableState| {
            let is_read = |it: &Stretch| {
                state.cursors.get(it.partition as usize).is_some_and(|cursor| it.until <= cursor.next)
            };
            state
                .files
                .iter()
                .flat_map(|file| &file.stretches)
                .all(|it| (0..it.until).contains(&it.from) && is_read(it))
        };
        Ok(serde_json::from_slice(bytes).ok().filter(is_sound))
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only text and numbers")
    }

    /// Begins another table in the same folder. The old files go at once, since one may be damaged.
    pub fn restart(&mut self, columns: Columns, random: [u64; 2]) {
        let hex = format!("{:016x}{:016x}", random[0], random[1]);
        let uuid =
            format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]);
        *self = TableState { uuid, columns, ..TableState::new(self.topic_id) };
    }

    pub fn replace(&mut self, old: Range<usize>, new: Vec<DataFile>, now_ms: i64) {
        let paths =
            Vec::from_iter(self.files.splice(old, new).map(|file| file.paths()).map(|[kept, _]| kept));
        match self.retired.last_mut() {
            _ if paths.is_empty() => {}
            Some((until_ms, others)) if *until_ms == now_ms + RETIRED_MS => others.extend(paths),
            _ => self.retired.push((now_ms + RETIRED_MS, paths)),
        }
    }

    /// Keeps none of the files that were replaced so far beyond this time.
    pub fn limit_expiry(&mut self, latest_ms: i64) {
        self.retired.iter_mut().for_each(|(until_ms, _)| *until_ms = latest_ms.min(*until_ms));
    }

    /// When the next replaced file goes.
    pub fn expiry_ms(&self) -> Option<i64> {
        self.retired.iter().map(|(until_ms, _)| *until_ms).min()
    }

    pub fn expire(&mut self, now_ms: i64) {
        self.retired.drain(..self.retired.len().saturating_sub(RETIREMENTS_MAX));
        self.retired.retain(|(until_ms, _)| *until_ms > now_ms);
    }

    /// All that stays in the table's folder.
    pub fn paths(&self) -> BTreeSet<String> {
        let others = self.retired.iter().map(|(_, paths)| paths).chain(&self.snapshots).flatten().cloned();
        self.files.iter().flat_map(DataFile::paths).chain(others).chain([STATE_FILE.to_string()]).collect()
    }

    /// For each partition, the offsets from the first one in a file to its cursor.
    pub fn held(&self) -> Vec<Range<i64>> {
        let mut held = Vec::from_iter(self.cursors.iter().map(|cursor| cursor.next..cursor.next));
        for Stretch { partition, from, .. } in self.files.iter().flat_map(|file| &file.stretches) {
            let first = &mut held[*partition as usize].start;
            *first = *from.min(first);
        }
        held
    }
}
