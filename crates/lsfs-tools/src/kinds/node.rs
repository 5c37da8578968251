//! Nodes of `proglog`: a meta log, and the partitions of all topics.

use std::cell::LazyCell;
use std::fmt;
use std::fs::{DirEntry, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs_terminal::exit::WrongUsage;
use proglog_node::node::{
    Identity, JOURNAL_DIR, JOURNAL_MISSING, NEEDS_JOURNAL_FILE, STAMP_FILE, files_of, is_in_use,
    is_journal_missing, is_node, lost_logs, short_logs,
};
use proglog_replication::raft::CHECKPOINT_DIR;
use serde::Serialize;

use super::raft_log::{RAFT_LOG, inspect_files};
use super::{Kind, See, parts, writer_of};
use crate::inspected::Inspected;
use crate::planned::Planned;
use crate::report::{Damage, Health, field};
use crate::verified::Verified;

/// A node of `proglog`.
pub static NODE: Kind = Kind {
    name: "node",
    id: "node",
    look_with: "lsfs inspect {}",
    lock_dir: "node",
    is_in: |env, dir| Ok(is_node(env, dir)?),
    inspect,
    verify,
    plan_repair: |dir, _mode| plan_repair(dir),
    dump,
};

/// The empty files of a node: how the path ends, a name, and what it means.
const EMPTY_FILES: [(&str, &str, &str); 2] = [
    (".seekfs-lock", "lock", "writers of the object store lock it"),
    (NEEDS_JOURNAL_FILE, "marker", "the node runs or has not stopped cleanly, so it needs its journal"),
];

fn dump(env: &Env, path: &Path, block: Option<u32>, see: See<'_>) -> lsfs::Result<()> {
    if let Some((_, name, note)) = EMPTY_FILES.into_iter().find(|(end, ..)| path.ends_with(end))
        && env.disk.exists(path)
    {
        let _is_the_last = see(lsfs::dump::noted(name, 0, 0, note));
        return Ok(());
    }
    // The engine's dump names the error if the stamp cannot be read.
    let Some(Ok(text)) = path.ends_with(STAMP_FILE).then(|| std::fs::read_to_string(path)) else {
        return super::dump_engine_file(env, path, block, see);
    };
    let (name, notes) = (STAMP_FILE.to_string(), vec![text.trim_end().to_string()]);
    let _is_the_last =
        see(lsfs::dump::Part { name, position: 0, bytes: text.len() as u64, fields: Vec::new(), notes });
    Ok(())
}

/// What is known of a node.
#[derive(Debug, Serialize)]
struct NodeReport {
    path: PathBuf,
    kind: &'static str,
    name: Option<String>,
    cluster_id: Option<String>,
    /// Directories that can be inspected on their own.
    parts: Vec<Part>,
    health: Health,
}

#[derive(Debug, Serialize)]
struct Part {
    path: PathBuf,
    kind: &'static str,
}

fn inspect(dir: &Path) -> anyhow::Result<Inspected> {
    let files = files_of(&Env::default(), dir)?;
    let parts = parts(&files.parts)?;
    let health = match writer_of(dir)? {
        Some(writer) => Health::Open { pid: writer.pid },
        None => {
            let damage = missing_journal(dir).or_else(|| first_damage(dir, &parts));
            damage.map_or(Health::Intact, |damage| Health::Damaged { damage })
        }
    };
    let (name, cluster_id) =
        files.identity.map(|Identity { name, cluster_id, .. }| (name, cluster_id)).unzip();
    let report = NodeReport {
        path: dir.to_path_buf(),
        kind: NODE.id,
        name,
        cluster_id,
        parts: parts
            .into_iter()
            .map(|(path, kind)| Part { path: path.to_path_buf(), kind: kind.id })
            .collect(),
        health,
    };
    Inspected::of(&report, &report.health)
}

/// The first part of a stopped node that is damaged by its own inspection. One that only awaits the journal's replay is not.
fn first_damage(dir: &Path, parts: &[(&Path, &Kind)]) -> Option<Damage> {
    let behind = LazyCell::new(|| crate::journal::lacking(dir).unwrap_or_default());
    parts.iter().find_map(|(path, kind)| {
        let inspected = if kind.id == RAFT_LOG.id { inspect_files(path, None) } else { (kind.inspect)(path) };
        let reason = match inspected {
            Ok(inspected) if inspected.is_damaged => format!("see: lsfs inspect {}", path.display()),
            Err(error) if was_used(path) => format!("{error:#}"),
            _ => return None,
        };
        (!behind.iter().any(|stream| stream.file.starts_with(path))).then(|| damage_of(path, reason))
    })
}

/// Every part as what it is.
fn verify_parts(dir: &Path) -> anyhow::Result<Vec<Verified>> {
    let list = || files_of(&Env::default(), dir);
    let files = list()?;
    // A partition is made after the meta log.
    let was_log = |part: &PathBuf| was_used(part) || files.logs.len() > 1 && *part == files.logs[0];
    let verify = |part: &PathBuf| match super::of(part)? {
        Some(kind) => (kind.verify)(part),
        None if was_log(part) => Ok(lost_log(part)),
        None => Ok(Verified::new(part)),
    };
    let first: Vec<anyhow::Result<Verified>> = files.parts.iter().map(verify).collect();
    let (mut verified, mut errors) = (Vec::new(), Vec::new());
    for (part, found) in files.parts.iter().zip(first) {
        if found.as_ref().is_ok_and(|found| found.damage.is_empty()) {
            verified.push(found?);
            continue;
        }
        // A node that runs makes, changes and removes logs meanwhile. What is wrong the second time, too, counts.
        let found = verify(part);
        if part.try_exists()? && list()?.parts.contains(part) {
            match found {
                Ok(found) => verified.push(found),
                Err(error) => errors.push(error),
            }
        }
    }
    if !errors.is_empty() && verified.iter().all(|part| part.damage.is_empty()) {
        return Err(errors.remove(0));
    }
    // A log that cannot be read must not hide the damage of the others.
    errors.iter().for_each(|error| eprintln!("lsfs: a log was not read: {error:#}"));
    Ok(verified)
}

/// Whether a directory has anything that a log gets only once it is whole. Files that cannot be read count as that.
pub fn was_used(dir: &Path) -> bool {
    let (entries, state) = (dir.join("entries"), dir.join("state"));
    let has_entries = || match lsfs::Reader::open(&entries).and_then(|entries| entries.bounds()) {
        Ok(held) => held.end > 0,
        Err(_) => may_have_data(&entries, &[".seg"]),
    };
    let has_state = || match lsfs::FinalData::read_in(Env::default(), &state) {
        Ok(saved) => saved.is_some(),
        Err(_) => may_have_data(&state, &[".a", ".b"]),
    };
    dir.join(CHECKPOINT_DIR).exists() || has_entries() || has_state()
}

/// Whether a file with one of these endings is unreadable, or has more than a new one: a header in its first sector, and zeros.
fn may_have_data(dir: &Path, endings: &[&str]) -> bool {
    let is_unreadable =
        |error: io::Error| !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let has_data = |entry: DirEntry| -> io::Result<bool> {
        if !endings.iter().any(|ending| entry.file_name().to_string_lossy().ends_with(ending)) {
            return Ok(false);
        }
        let mut bytes = BufReader::new(File::open(entry.path())?).bytes().skip(lsfs::io::SECTOR_BYTES);
        Ok(bytes.any(|byte| !matches!(byte, Ok(0))))
    };
    std::fs::read_dir(dir).map_or_else(is_unreadable, |mut entries| {
        entries.any(|entry| entry.and_then(has_data).unwrap_or_else(is_unreadable))
    })
}

fn lost_log(dir: &Path) -> Verified {
    let mut verified = Verified::new(dir);
    verified.damage.push(damage_of(dir, "the log has lost its `state` or its `entries`"));
    verified
}

fn damage_of(dir: &Path, reason: impl Into<String>) -> Damage {
    Damage::from(&lsfs::Corruption {
        path: dir.to_path_buf(),
        position: 0,
        records: None,
        reason: reason.into(),
    })
}

fn verify(dir: &Path) -> anyhow::Result<Verified> {
    let Some(damage) = missing_journal(dir) else { return verify_logs(dir) };
    let mut verified = verify_logs(dir).unwrap_or_else(|error| {
        eprintln!("lsfs: not all was read: {error:#}");
        Verified::new(dir)
    });
    verified.damage.push(damage);
    Ok(verified)
}

fn verify_logs(dir: &Path) -> anyhow::Result<Verified> {
    let mut verified = Verified::new(dir);
    verify_parts(dir)?.into_iter().for_each(|part| verified.add(part));
    if verified.damage.is_empty() {
        verified.add(verify_ends(dir)?);
    }
    Ok(verified)
}

fn missing_journal(dir: &Path) -> Option<Damage> {
    let env = Env::default();
    (is_journal_missing(&env, dir) && !is_in_use(&env, dir))
        .then(|| damage_of(&dir.join(JOURNAL_DIR), JOURNAL_MISSING))
}

/// A log that has lost its end looks whole by itself. A node that runs has compared them when it started.
fn verify_ends(dir: &Path) -> anyhow::Result<Verified> {
    let (env, mut verified) = (Env::default(), Verified::new(dir));
    if is_in_use(&env, dir) || !crate::journal::lacking(dir)?.is_empty() {
        return Ok(verified);
    }
    for (path, count) in short_logs(&env, dir)? {
        let reason = format!(
            "the log lacks its last {count} acknowledged entries; if the node's `journal` was moved, put it back, \
             or else start the node, which heals the log or names the loss"
        );
        verified.damage.push(damage_of(&path, reason));
    }
    for log in lost_logs(&env, dir)? {
        let reason = "the directory of this replica is missing; put it back, or else start the node, which heals the log or names the loss";
        verified.damage.push(damage_of(&log, reason));
    }
    Ok(verified)
}

/// Each log has a repair of its own, and whoever starts it should know which one it is.
fn plan_repair(dir: &Path) -> anyhow::Result<Planned> {
    // First, because the journal may have what a damaged partition lacks.
    if let Some(damage) = missing_journal(dir) {
        let mut journal = Verified::new(dir);
        journal.damage.push(damage);
        return Ok(Planned::without_repair(journal));
    }
    match verify_parts(dir)?.into_iter().find(|part| !part.damage.is_empty()) {
        Some(part) if super::of(&part.path)?.is_some() => {
            let part = part.path.display();
            Err(WrongUsage(format!("{part} is damaged; repair it alone: lsfs repair {part}")).into())
        }
        part => Ok(Planned::without_repair(part.map_or_else(|| verify_ends(dir), Ok)?)),
    }
}

impl fmt::Display for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.path.display(), NODE.name)?;
        field(f, "name", self.name.as_deref().unwrap_or("none yet"))?;
        field(f, "cluster", self.cluster_id.as_deref().unwrap_or("none yet"))?;
        field(f, "health", &self.health)?;
        writeln!(f)?;
        self.parts.iter().try_for_each(|part| writeln!(f, "  {:<16}{}", part.kind, part.path.display()))
    }
}
