//! What `lsfs verify` found.

use std::fmt;
use std::path::{Path, PathBuf};

use lsfs::{Env, IndexFault, IndexReport, Progress, VerifyReport};
use lsfs_terminal::progress;
use lsfs_terminal::summary::{bytes_in_time, counted};
use serde::Serialize;

use crate::report::{Damage, Records};

/// Does work that reports its progress, with a bar.
pub(crate) fn showing_progress<T>(what: &'static str, work: impl FnOnce(&mut dyn FnMut(Progress)) -> T) -> T {
    let bar = progress::bar(what, 0);
    let done = work(&mut |progress| {
        bar.set_length(progress.total_bytes);
        bar.set_position(progress.done_bytes);
    });
    bar.finish_and_clear();
    done
}

/// What was verified.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// The directory.
    pub path: PathBuf,
    /// What its records are called.
    #[serde(skip)]
    pub noun: &'static str,
    /// Records that verified: in a data stream chunks, in final data the state, in a set entries, in a store commands.
    pub records: u64,
    /// Their bytes as stored.
    pub stored_bytes: u64,
    blocks: u64,
    /// How long it took.
    pub seconds: f64,
    /// Damage that is not yet named by a repair.
    pub damage: Vec<Damage>,
    /// Records that a repair found to be lost.
    lost: Vec<Records>,
    /// With --index.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<IndexVerified>,
}

impl Verified {
    /// Nothing yet.
    pub fn new(dir: &Path) -> Verified {
        Verified { path: dir.to_path_buf(), noun: "record", ..Verified::default() }
    }

    /// Calls a verification of the engine, with a progress bar.
    pub(crate) fn with_bar(
        dir: &Path,
        verify: impl FnOnce(&mut dyn FnMut(Progress)) -> lsfs::Result<VerifyReport>,
    ) -> anyhow::Result<Verified> {
        let report = showing_progress("verifying", verify);
        let VerifyReport { records, stored_bytes, blocks, damage, lost, .. } = report?;
        let damage = damage.iter().map(Damage::from).collect();
        let lost = lost.iter().map(Records::from).collect();
        Ok(Verified { records, stored_bytes, blocks, damage, lost, ..Verified::new(dir) })
    }

    /// Takes what was found in a part of the directory into account.
    pub fn add(&mut self, part: Verified) {
        self.records += part.records;
        self.stored_bytes += part.stored_bytes;
        self.blocks += part.blocks;
        self.damage.extend(part.damage);
        self.lost.extend(part.lost);
    }
}

/// What is to be said of a stream's indexes.
#[derive(Debug, Serialize)]
pub struct IndexVerified {
    indexed_segments: u64,
    unindexed_segments: u64,
    /// Entries that are right.
    entries: u64,
    /// Records that no entry is for.
    unindexed_records: u64,
    /// What is wrong.
    pub faults: Vec<Fault>,
}

/// Something wrong in an index.
#[derive(Debug, Serialize)]
pub struct Fault {
    file: PathBuf,
    index: Option<u64>,
    reason: String,
}

impl IndexVerified {
    /// Compares the indexes of the stream in `dir` with its records.
    pub fn of(dir: &Path) -> anyhow::Result<IndexVerified> {
        let report =
            showing_progress("comparing", |progress| lsfs::verify_index(&Env::default(), dir, progress));
        let IndexReport { indexed_segments, unindexed_segments, entries, unindexed_records, faults } =
            report?;
        let fault = |fault: IndexFault| Fault { file: fault.path, index: fault.index, reason: fault.reason };
        let faults = faults.into_iter().map(fault).collect();
        Ok(IndexVerified { indexed_segments, unindexed_segments, entries, unindexed_records, faults })
    }
}

impl fmt::Display for IndexVerified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for fault in &self.faults {
            writeln!(f, "index fault in {}: {}", fault.file.display(), fault.reason)?;
        }
        let segments = counted(self.indexed_segments, "segment");
        write!(f, "index: {} entries of {segments} right", self.entries)?;
        if self.unindexed_records > 0 {
            write!(f, ", {} not indexed", counted(self.unindexed_records, "record"))?;
        }
        match self.faults.len() as u64 {
            0 => writeln!(f, "; none wrong"),
            count => writeln!(f, "; wrong in {}", counted(count, "place")),
        }
    }
}

impl fmt::Display for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for damage in &self.damage {
            writeln!(f, "{damage}")?;
        }
        for lost in &self.lost {
            writeln!(f, "lost, as a repair found: {lost}")?;
        }
        let (path, records) = (self.path.display(), counted(self.records, self.noun));
        let bytes = bytes_in_time(self.stored_bytes, self.seconds);
        write!(f, "{path}: {records} verified, {bytes}")?;
        match self.damage.len() as u64 {
            0 if self.lost.is_empty() => writeln!(f, "; no damage"),
            0 => writeln!(f, "; no further damage"),
            count => writeln!(f, "; {} damaged", counted(count, "place")),
        }?;
        self.index.as_ref().map_or(Ok(()), |index| index.fmt(f))
    }
}
