//! Raft logs of the crate `lsfs-raft`.

use std::fmt;
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs::repair::RepairMode;
use lsfs_raft::{EntryId, LogInfo};
use lsfs_terminal::exit::WrongUsage;
use serde::Serialize;

use super::{Kind, parts, record_stream};
use crate::inspected::Inspected;
use crate::kinds::writer_of;
use crate::planned::Planned;
use crate::report::{Damage, Health, field, range_in_words};
use crate::verified::Verified;

/// What `lsfs_raft::RaftLog` writes.
pub static RAFT_LOG: Kind = Kind {
    name: "Raft log",
    id: "raft_log",
    look_with: "lsfs inspect {}",
    lock_dir: "state",
    is_in: |env, dir| Ok(lsfs_raft::is_log(env, dir)?),
    inspect,
    verify,
    plan_repair,
    dump: lsfs_raft::dump,
};

/// What is known of a log.
#[derive(Debug, Serialize)]
struct LogReport {
    path: PathBuf,
    kind: &'static str,
    term: u64,
    voted_for: Option<u64>,
    first_index: u64,
    next_index: u64,
    /// Entries below it were committed when the state was last written.
    commit_next: u64,
    purged: Option<Id>,
    snapshot: Option<Id>,
    /// Why the node must not be used.
    broken: Option<String>,
    /// Directories that can be inspected on their own.
    parts: Vec<Part>,
    health: Health,
}

/// What names an entry.
#[derive(Debug, Serialize)]
struct Id {
    index: u64,
    term: u64,
    leader: u64,
}

impl From<EntryId> for Id {
    fn from(EntryId { index, term, leader }: EntryId) -> Id {
        Id { index, term, leader }
    }
}

#[derive(Debug, Serialize)]
struct Part {
    path: PathBuf,
    kind: &'static str,
}

fn inspect(dir: &Path) -> anyhow::Result<Inspected> {
    // Its term and vote may be older ones, or missing, until the journal is replayed.
    #[cfg(feature = "node")]
    let behind = crate::journal::lacking(dir).unwrap_or_default().into_iter().next();
    #[cfg(not(feature = "node"))]
    let behind = None::<Damage>;
    inspect_files(dir, behind)
}

/// Inspects the log without a look at the journal, which is slow. `behind` says what it lacks of that.
pub(super) fn inspect_files(dir: &Path, behind: Option<Damage>) -> anyhow::Result<Inspected> {
    let info = lsfs_raft::inspect(&Env::default(), dir).map_err(|error| match &behind {
        Some(damage) => anyhow::Error::from(error).context(damage.reason.clone()),
        None => error.into(),
    })?;
    let damage = behind.or_else(|| damage_of_state(dir, &info)).or_else(|| lost_snapshot(&info));
    let health = match (damage, writer_of(dir)?) {
        (Some(damage), _) => Health::Damaged { damage },
        (None, Some(writer)) => Health::Open { pid: writer.pid },
        (None, None) => Health::Intact,
    };
    let parts = parts(&info.parts)?.into_iter();
    let report = LogReport {
        path: dir.to_path_buf(),
        kind: RAFT_LOG.id,
        term: info.term,
        voted_for: info.vote.map(|vote| vote.candidate),
        first_index: info.first_index,
        next_index: info.next_index,
        commit_next: info.commit_next,
        purged: info.purged.map(Id::from),
        snapshot: info.snapshot.and_then(|snapshot| snapshot.last).map(Id::from),
        broken: info.broken,
        parts: parts.map(|(path, kind)| Part { path: path.to_path_buf(), kind: kind.id }).collect(),
        health,
    };
    Inspected::of(&report, &report.health)
}

/// A state that does not know the term of the last entry is an older one.
fn damage_of_state(dir: &Path, info: &LogInfo) -> Option<Damage> {
    let last = info.unknown_term.as_ref()?;
    let reason = format!(
        "the state does not know term {} of entry {}: it is an older one, and its vote may be forgotten",
        last.term, last.index
    );
    let path = dir.join("state");
    Some(Damage::from(&lsfs::Corruption { path, position: 0, records: None, reason }))
}

fn lost_snapshot(info: &LogInfo) -> Option<Damage> {
    let (path, reason) = (info.lost_snapshot.clone()?, "the files of the snapshot are gone".to_string());
    Some(Damage::from(&lsfs::Corruption { path, position: 0, records: None, reason }))
}

/// Whether a log without a state is one that was being made: its state is written last, but before any entry or other part.
fn is_new(dir: &Path) -> bool {
    let has_no_entry = match lsfs::Reader::open(dir.join("entries")) {
        Ok(entries) => entries.bounds().is_ok_and(|held| held.is_empty()),
        Err(error) => matches!(error, lsfs::Error::NotFound { .. }),
    };
    has_no_entry && Env::default().disk.list_dirs(dir).is_ok_and(|parts| parts.len() == 2)
}

/// Every part as what it is.
fn verify(dir: &Path) -> anyhow::Result<Verified> {
    let mut verified = Verified::new(dir);
    // Without a state it is not known which parts count; these two always do.
    let info = lsfs_raft::inspect(&Env::default(), dir);
    let dirs = info
        .as_ref()
        .map_or_else(|_| ["state", "entries"].map(|name| dir.join(name)).to_vec(), |info| info.parts.clone());
    if matches!(info, Err(lsfs_raft::Error::StateMissing { .. })) && is_new(dir) {
        return Ok(verified);
    }
    let lost = info.as_ref().ok().and_then(|info| info.lost_snapshot.as_deref());
    // Snapshots first: the entries take long, and a writer replaces its snapshot meanwhile.
    let left = parts(&dirs)?.into_iter().rev().filter(|(part, _)| Some(*part) != lost);
    let found: Vec<_> = left.map(|(part, kind)| (kind.verify)(part)).collect::<Result<_, _>>()?;
    found.into_iter().rev().for_each(|part| verified.add(part));
    match info {
        Ok(info) => {
            verified.damage.extend(damage_of_state(dir, &info).into_iter().chain(lost_snapshot(&info)))
        }
        // The damage found already explains it.
        Err(_) if !verified.damage.is_empty() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(verified)
}

/// By the log's own repair, which mends the state and the entries as these plans say.
fn plan_repair(dir: &Path, mode: RepairMode) -> anyhow::Result<Planned> {
    if mode == RepairMode::Cut {
        let reason = "--cut is for record streams; the leader sends lost entries again".to_string();
        return Err(WrongUsage(reason).into());
    }
    let of_state = record_stream::plan_repair(&dir.join("state"), mode)?.report;
    let of_entries = record_stream::plan_repair(&dir.join("entries"), mode)?.report;
    let info = lsfs_raft::inspect(&Env::default(), dir);
    let outdated = info.ok().and_then(|info| damage_of_state(dir, &info));
    let has_lost_end = of_entries.damage.iter().any(Damage::names_no_records);
    let is_doubtful = !of_state.steps.is_empty() || outdated.is_some() || has_lost_end;
    let mut report = of_entries;
    report.path = dir.to_path_buf();
    report.damage.splice(0..0, of_state.damage.into_iter().chain(outdated));
    report.steps.splice(0..0, of_state.steps);
    if is_doubtful {
        report.steps.push(
            "mark the node as broken: its vote may be forgotten, or count for a leader that lacks entries"
                .to_string(),
        );
    }
    report.copied_bytes += of_state.copied_bytes;
    report.copies_in.splice(0..0, of_state.copies_in);
    report.is_beyond_repair |= of_state.is_beyond_repair;
    let dir = dir.to_path_buf();
    let apply = move || {
        lsfs_raft::repair(&Env::default(), dir)?;
        Ok(())
    };
    Ok(Planned { report, apply: Box::new(apply) })
}

impl fmt::Display for LogReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.path.display(), RAFT_LOG.name)?;
        let vote = self.voted_for.map_or("no vote".to_string(), |node| format!("voted for node {node}"));
        field(f, "term", format_args!("{}, {vote}", self.term))?;
        field(f, "entries", range_in_words(self.first_index, self.next_index))?;
        if let Some(Id { index, term, .. }) = &self.purged {
            field(f, "purged", format_args!("up to entry {index} of term {term}"))?;
        }
        if let Some(Id { index, term, .. }) = &self.snapshot {
            field(f, "snapshot", format_args!("up to entry {index} of term {term}"))?;
        }
        if let Some(reason) = &self.broken {
            field(f, "broken", reason)?;
        }
        field(f, "health", &self.health)?;
        writeln!(f)?;
        self.parts.iter().try_for_each(|part| writeln!(f, "  {:<16}{}", part.kind, part.path.display()))
    }
}
