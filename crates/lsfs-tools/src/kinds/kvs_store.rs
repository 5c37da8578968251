//! Key-value stores of the crate `kvs`.

use std::fmt;
use std::path::{Path, PathBuf};

use kvs::{KvStore, LeftOut, Options, StoreFile, StoreInfo};
use lsfs::repair::RepairMode;
use lsfs::{Corruption, Env};
use lsfs_terminal::exit::WrongUsage;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use serde::Serialize;

use super::Kind;
use super::segment_set::{SetSegment, fmt_segments};
use crate::inspected::Inspected;
use crate::kinds::writer_of;
use crate::planned::{Planned, RepairReport};
use crate::report::{Damage, Health, field};
use crate::verified::{Verified, showing_progress};

/// What `kvs::KvStore` writes.
pub static KVS_STORE: Kind = Kind {
    name: "key-value store",
    id: "kvs_store",
    look_with: "kvs --dir {} stats",
    lock_dir: "log",
    is_in: |env, dir| Ok(kvs::is_store(env, dir)?),
    inspect,
    verify,
    plan_repair,
    dump: kvs::dump,
};

/// What is known of a store.
#[derive(Debug, Serialize)]
struct StoreReport {
    path: PathBuf,
    kind: &'static str,
    /// At the last checkpoint.
    checkpoint_keys: Option<u64>,
    /// Of the log after it.
    pending_bytes: u64,
    commands: u64,
    used_bytes: u64,
    live_bytes: u64,
    segments: Vec<SetSegment>,
    files: Vec<DerivedFile>,
    /// Directories that can be inspected on their own.
    parts: Vec<PathBuf>,
    health: Health,
}

#[derive(Debug, Serialize)]
struct DerivedFile {
    file: String,
    role: &'static str,
    file_bytes: u64,
    allocated_bytes: u64,
}

impl DerivedFile {
    fn of(file: &StoreFile) -> DerivedFile {
        DerivedFile {
            file: file.path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned()),
            role: file.role,
            file_bytes: file.bytes,
            allocated_bytes: file.allocated_bytes,
        }
    }
}

fn inspect(dir: &Path) -> anyhow::Result<Inspected> {
    let StoreInfo { checkpoint_keys, pending_bytes, segments, parts, files, is_unfinished, .. } =
        kvs::inspect(&Env::default(), dir)?;
    let health = match writer_of(dir)? {
        _ if is_unfinished => Health::Unfinished,
        Some(writer) => Health::Open { pid: writer.pid },
        None => Health::Intact,
    };
    let report = StoreReport {
        path: dir.to_path_buf(),
        kind: KVS_STORE.id,
        checkpoint_keys,
        pending_bytes,
        commands: segments.iter().map(|info| u64::from(info.entries)).sum(),
        used_bytes: segments.iter().map(|info| info.total_bytes).sum(),
        live_bytes: segments.iter().map(|info| info.live_bytes).sum(),
        segments: segments.iter().map(SetSegment::of).collect(),
        files: files.iter().map(DerivedFile::of).collect(),
        parts,
        health,
    };
    Inspected::of(&report, &report.health)
}

fn verify(dir: &Path) -> anyhow::Result<Verified> {
    let report = showing_progress("verifying", |progress| kvs::verify(&Env::default(), dir, progress));
    let (report, mut verified) = (report?, Verified::new(dir));
    verified.noun = "command";
    verified.records = report.commands;
    verified.stored_bytes = report.frame_bytes;
    verified.damage.extend(report.damage.iter().map(|error| damage_of(dir, error)));
    Ok(verified)
}

/// The damage that an error of the store names.
fn damage_of(dir: &Path, error: &kvs::Error) -> Damage {
    if let kvs::Error::Engine(lsfs::Error::Corrupt(damage)) = error {
        return Damage::from(&**damage);
    }
    let (path, position) = error.damaged_place(dir).unwrap_or_else(|| (dir.to_path_buf(), 0));
    Damage::from(&Corruption { path, position, records: None, reason: error.to_string() })
}

/// By the store's own repair.
fn plan_repair(dir: &Path, mode: RepairMode) -> anyhow::Result<Planned> {
    if mode == RepairMode::Cut {
        return Err(
            WrongUsage("--cut is for record streams; a store has no order to keep".to_string()).into()
        );
    }
    let planned = kvs::plan_repair(&Env::default(), dir)?;
    let mut damage = planned.log_damage.iter().map(Damage::from).collect();
    match verify(dir) {
        Ok(verified) => Damage::add_new(&mut damage, verified.damage),
        // Without its segment list nothing of the log can be verified yet.
        Err(_) if !planned.log_steps.is_empty() => {}
        Err(error) => return Err(error),
    }
    let left_out = planned.left_out.iter().map(|LeftOut { segment, positions, .. }| {
        let reason =
            format!("commands in bytes {} to {} (exclusive) are lost", positions.start, positions.end);
        damage_of(
            dir,
            &kvs::Error::BadCommand { segment: *segment, position: positions.start as u32, reason },
        )
    });
    Damage::add_new(&mut damage, left_out);
    let mut steps: Vec<String> = planned.log_steps.iter().map(ToString::to_string).collect();
    if !damage.is_empty() {
        steps.push(
            "rebuild the index from the log, without the commands that do not verify: their keys have the value before"
                .to_string(),
        );
    }
    let report = RepairReport::new(dir, damage, steps);
    let dir = dir.to_path_buf();
    let apply = move || {
        let options = Options { create: false, repair: true, background: false, ..Options::default() };
        let store = KvStore::open_with(dir, options)?;
        store.checkpoint()?;
        Ok(store.close()?)
    };
    Ok(Planned { report, apply: Box::new(apply) })
}

impl fmt::Display for StoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.path.display(), KVS_STORE.name)?;
        let pending = ByteSize(self.pending_bytes);
        match self.checkpoint_keys {
            Some(keys) => {
                field(f, "keys", format_args!("{keys} at the last checkpoint; {pending} of log after it"))?;
            }
            None => field(f, "keys", format_args!("no checkpoint yet; {pending} of log"))?,
        }
        field(f, "commands", self.commands)?;
        let (used, live) = (ByteSize(self.used_bytes), ByteSize(self.live_bytes));
        let segments = counted(self.segments.len() as u64, "segment");
        field(f, "log", format_args!("{used} used, {live} live, in {segments}"))?;
        for file in &self.files {
            field(f, file.role, format_args!("{} ({})", file.file, ByteSize(file.allocated_bytes)))?;
        }
        field(f, "health", &self.health)?;
        field(f, "look inside", KVS_STORE.look_into(&self.path))?;
        fmt_segments(f, &self.segments)
    }
}
