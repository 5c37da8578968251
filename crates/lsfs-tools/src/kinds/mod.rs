//! Every kind of directory that a crate of the system writes, and what the commands do with it.
//!
//! A [`Kind`] is one row of [`KINDS`]: how a directory of this kind is recognised, inspected, verified and repaired, and how
//! its files are dumped. A crate that writes directories of its own adds a file here and a row; `inspect`, `verify`, `repair`
//! and `dump` then know them, and so do the errors of all other commands.

mod final_data;
mod kvs_store;
mod mapped_log;
#[cfg(feature = "node")]
mod node;
mod raft_log;
mod record_stream;
mod segment_set;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use anyhow::Context;
use lsfs::Env;
use lsfs::dump::Part;
use lsfs::repair::RepairMode;

pub use final_data::FINAL_DATA;
pub use kvs_store::KVS_STORE;
pub use mapped_log::MAPPED_LOG;
#[cfg(feature = "node")]
pub use node::{NODE, was_used};
pub use raft_log::RAFT_LOG;
pub use record_stream::{DATA_STREAM, RECORD_STREAM};
use segment_set::SEGMENT_SET;

use crate::inspected::Inspected;
use crate::planned::Planned;
use crate::verified::Verified;

/// What the commands know of a kind of directory.
#[derive(Debug)]
pub struct Kind {
    /// What it is called.
    pub name: &'static str,
    /// What JSON calls it.
    pub id: &'static str,
    /// The command that shows what is in it; `{}` stands for the directory.
    pub look_with: &'static str,
    /// Where its writer's lock is: the directory itself, or one below it.
    pub lock_dir: &'static str,
    /// Whether a directory is of this kind.
    pub is_in: fn(&Env, &Path) -> anyhow::Result<bool>,
    /// Describes it, without a lock.
    pub inspect: fn(&Path) -> anyhow::Result<Inspected>,
    /// Reads every byte of it, without a lock.
    pub verify: fn(&Path) -> anyhow::Result<Verified>,
    /// Says how it would be repaired, and changes nothing.
    pub plan_repair: fn(&Path, RepairMode) -> anyhow::Result<Planned>,
    /// Takes one of its files apart, field by field.
    pub dump: Dump,
}

/// Hands the parts of a file over, or of one of its blocks.
pub type Dump = fn(&Env, &Path, Option<u32>, See<'_>) -> lsfs::Result<()>;
/// Who gets them, and ends the dump when it wants no more.
pub type See<'a> = &'a mut dyn FnMut(Part) -> ControlFlow<()>;

/// All kinds. What consists of others comes before them: the first that recognises a directory has it.
pub static KINDS: &[&Kind] = &[
    #[cfg(feature = "node")]
    &NODE,
    &KVS_STORE,
    &RAFT_LOG,
    &SEGMENT_SET,
    &DATA_STREAM,
    &FINAL_DATA,
    &RECORD_STREAM,
    &MAPPED_LOG,
];

impl Kind {
    /// The command that shows what is in `dir`.
    pub(crate) fn look_into(&self, dir: &Path) -> String {
        self.look_with.replace("{}", &dir.display().to_string())
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Kind) -> bool {
        self.id == other.id
    }
}

/// The kind of a directory; `None` if no crate of the system has written it.
pub fn of(dir: &Path) -> anyhow::Result<Option<&'static Kind>> {
    let env = Env::default();
    for &kind in KINDS {
        if (kind.is_in)(&env, dir)? {
            return Ok(Some(kind));
        }
    }
    Ok(None)
}

/// Whether somebody has the directory open for writing, and who.
pub fn writer_of(dir: &Path) -> anyhow::Result<Option<Writer>> {
    let below = of(dir)?.map_or("", |kind| kind.lock_dir);
    let lock = dir.join(below).join("lock");
    let is_locked = Env::default().disk.is_locked(&lock);
    if !is_locked.with_context(|| format!("could not look at {}", lock.display()))? {
        return Ok(None);
    }
    let pid = std::fs::read_to_string(lock).ok().and_then(|text| text.trim().parse().ok());
    Ok(Some(Writer { pid }))
}

/// A process that has a directory open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// Its id, if it could be read.
    pub pid: Option<u32>,
}

/// The directories that a directory consists of, with their kinds; what is of none, or is not there, is left out.
fn parts(dirs: &[PathBuf]) -> anyhow::Result<Vec<(&Path, &'static Kind)>> {
    let mut parts = Vec::new();
    for dir in dirs {
        match of(dir) {
            Err(_) if matches!(dir.try_exists(), Ok(false)) => {}
            kind => parts.extend(kind?.map(|kind| (dir.as_path(), kind))),
        }
    }
    Ok(parts)
}

/// How a file is dumped: as the outermost directory around it says that has a kind, since that knows what lies in the parts
/// of it. A file on its own is of the engine.
pub fn dump_of(file: &Path) -> anyhow::Result<Dump> {
    /// A snapshot of a Raft log is the deepest.
    const DEPTH_MAX: usize = 3;
    let file = std::path::absolute(file).with_context(|| format!("could not find {}", file.display()))?;
    let mut dump: Dump = dump_engine_file;
    for dir in file.ancestors().skip(1).take(DEPTH_MAX) {
        // A directory that may not be listed says nothing.
        if let Ok(Some(kind)) = of(dir) {
            dump = kind.dump;
        }
    }
    Ok(dump)
}

/// Dumps a file of the engine's own formats.
fn dump_engine_file(env: &Env, path: &Path, block: Option<u32>, see: See<'_>) -> lsfs::Result<()> {
    lsfs::dump::dump(env, path, block, see)
}
