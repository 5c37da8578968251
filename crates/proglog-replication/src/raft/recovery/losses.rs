//! Records that the logs of a node have lost. They stay on its list until an operator clears it.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use lsfs::{Env, RecordStream, StreamOptions};
use lsfs_raft::{EntryKind, RaftLog};
use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};

use super::leap::LEAP;
use super::notes::Notes;
use crate::raft::error::GroupError;
use crate::raft::planted::Bug;
use crate::raft::state::machine::State;

/// In the directory of a node.
pub const LOSSES_DIR: &str = "losses";
const ASIDE_DIR: &str = "aside";
/// Ends the name of a folder in `aside/` that holds a replaced log.
pub const REPLACED_LOG_SUFFIX: &str = "-damaged";
/// The first record of a stream with commands that were kept aside. The number of their log follows.
pub const ASIDE_MARK: &[u8] = b"proglog aside 1";
/// Further losses of a log widen its last one.
const LOSSES_OF_A_LOG_MAX: usize = 16;
/// A widened loss keeps this much of its earlier reports of each kind.
const EARLIER_CHARS_MAX: usize = 8 << 10;
/// What must stay free for other writes while a disk has both a replaced log and its new copy.
const FREE_BESIDE_REMAINS: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Damage,
    OldCopy,
    Conflict,
    Recovery,
}

impl Cause {
    pub fn in_words(self) -> &'static str {
        match self {
            Cause::Damage => "its only copy was damaged",
            Cause::OldCopy => "its only copy was put back from an old directory",
            Cause::Conflict => "the other nodes went on without them",
            Cause::Recovery => "it was recovered without them",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub group: u64,
    pub cause: Cause,
    pub first_offset: u64,
    /// `None` if nobody knows how far the log had come.
    pub next_offset: Option<u64>,
    pub time_ms: u64,
    /// The directory that has the records.
    pub kept_in: Option<String>,
    /// What a salvage of the log has found and done.
    #[serde(default, rename = "detail", skip_serializing_if = "Option::is_none")]
    pub salvage_report: Option<String>,
    /// Describes the transactions that a rescue may have left in part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub torn_transactions: Option<String>,
}

impl Loss {
    pub(crate) fn new(
        env: &Env,
        group: u64,
        cause: Cause,
        first_offset: u64,
        next_offset: Option<u64>,
    ) -> Loss {
        Loss {
            group,
            cause,
            first_offset,
            next_offset,
            time_ms: env.runtime.wall_clock_ms(),
            kept_in: None,
            salvage_report: None,
            torn_transactions: None,
        }
    }

    /// The cause in words, with the report of a salvage or a rescue.
    pub fn explanation(&self) -> String {
        let cause = self.cause.in_words();
        let reports = self.salvage_report.iter().chain(&self.torn_transactions);
        reports.fold(cause.to_string(), |text, report| format!("{text}. {report}"))
    }

    pub fn is_salvage(&self) -> bool {
        self.salvage_report.is_some()
    }
}

/// The default has no files.
#[derive(Default)]
pub struct Losses {
    aside: Option<PathBuf>,
    notes: Mutex<Option<Notes>>,
    all: Mutex<Vec<Loss>>,
}

impl Losses {
    pub(crate) fn open(env: &Env, node_dir: &Path) -> lsfs::Result<Losses> {
        let (mut notes, all) = Notes::open(env, node_dir.join(LOSSES_DIR))?;
        notes.close()?;
        Ok(Losses {
            aside: Some(node_dir.join(ASIDE_DIR)),
            notes: Mutex::new(Some(notes)),
            all: Mutex::new(all),
        })
    }

    pub fn all(&self) -> Vec<Loss> {
        lock(&self.all).clone()
    }

    pub fn has_salvage(&self) -> bool {
        lock(&self.all).iter().any(Loss::is_salvage)
    }

    /// Durable on return.
    pub fn change(&self, change: impl FnOnce(&mut Vec<Loss>)) -> lsfs::Result<()> {
        let (mut notes, mut all) = (lock(&self.notes), self.all());
        change(&mut all);
        if let Some(notes) = notes.as_mut().filter(|_| all != self.all()) {
            notes.save(&all).and_then(|()| notes.close())?;
        }
        *lock(&self.all) = all;
        Ok(())
    }

    /// Notes a loss before the log goes on. After a crash in between, it is noted once more.
    pub(crate) fn note(&self, mut loss: Loss) -> lsfs::Result<()> {
        if Bug::LosesInSilence.is_planted() {
            return Ok(());
        }
        self.change(|all| {
            all.retain(|known| Loss { time_ms: loss.time_ms, ..known.clone() } != loss);
            let of_log: Vec<usize> = (0..all.len()).filter(|at| all[*at].group == loss.group).collect();
            if let Some(last) = of_log.get(LOSSES_OF_A_LOG_MAX - 1).map(|at| all.remove(*at)) {
                tracing::warn!(earlier = ?last, "the list of losses is full, so two losses are merged");
                loss.kept_in = loss.kept_in.take().or(last.kept_in);
                loss.salvage_report = join_reports(loss.salvage_report.take(), last.salvage_report);
                loss.torn_transactions = join_reports(loss.torn_transactions.take(), last.torn_transactions);
                loss.first_offset = loss.first_offset.min(last.first_offset);
                loss.next_offset = loss.next_offset.zip(last.next_offset).map(|(one, other)| one.max(other));
            }
            all.push(loss);
        })
    }

    /// Copies the commands of a log from an index on, and returns where to. `None` if there are none.
    pub(crate) fn keep_aside(
        &self,
        env: &Env,
        loss: &Loss,
        log: &RaftLog,
        from: u64,
    ) -> Result<Option<String>, GroupError> {
        let indexes = from..log.next_index()?;
        if indexes.is_empty() {
            return Ok(None);
        }
        let dir = self.place(log.dir(), format!("{}-{}-{from}", loss.group, log.last_term()?));
        if env.disk.exists(&dir) {
            // An earlier try was interrupted.
            env.disk.remove_dir_all(&dir).map_err(|source| lsfs::Error::io("remove", &dir, source))?;
        }
        // Half a copy would keep a disk full.
        copy_commands(env, &dir, loss.group, log, indexes)
            .inspect_err(|_| drop(env.disk.remove_dir_all(&dir)))?;
        Ok(Some(dir.display().to_string()))
    }

    fn place(&self, log_dir: &Path, name: String) -> PathBuf {
        self.aside.clone().unwrap_or_else(|| log_dir.with_extension(ASIDE_DIR)).join(name)
    }

    /// Removes a log that cannot be used, but for its entries: until there is a leader, they may be the last of some records.
    pub(crate) fn keep_remains(&self, env: &Env, group: u64, term: u64, log_dir: &Path) -> io::Result<()> {
        let (disk, entries) = (&env.disk, log_dir.join("entries"));
        if disk.exists(&entries) {
            let kept =
                self.place(log_dir, remains_of(group)).join(format!("{term}-{:016x}", env.runtime.random()));
            disk.create_dir_all(&kept)?;
            disk.list(&entries)?
                .iter()
                .try_for_each(|file| disk.rename(&entries.join(&file.name), &kept.join(&file.name)))?;
            disk.sync_dir(&kept)?;
        }
        disk.remove_dir_all(log_dir)
    }

    /// Removes the remains that the leader of a term makes needless: one that was elected without a leap has all.
    /// It may still meet damage in its own log, so they stay until the copy is complete, unless the copy needs their space.
    pub(crate) fn drop_remains(&self, env: &Env, group: u64, term: u64, is_copied: bool) {
        let Some(dir) = self.aside.as_ref().map(|aside| aside.join(remains_of(group))) else { return };
        let Ok(kept) = env.disk.list_dirs(&dir) else { return };
        let term_of = |name: &str| name.split_once('-')?.0.parse::<u64>().ok();
        let needless =
            kept.iter().filter(|name| term_of(name).is_some_and(|then| term.saturating_sub(then) < LEAP));
        let mut gone: Vec<PathBuf> = needless.map(|name| dir.join(name)).collect();
        let files = gone.iter().flat_map(|dir| env.disk.list(dir).unwrap_or_default());
        let needed = files.map(|file| file.len).sum::<u64>() + FREE_BESIDE_REMAINS;
        if !is_copied && env.disk.free_bytes(&dir).is_ok_and(|free| free > needed) {
            return;
        }
        gone.extend((gone.len() == kept.len()).then(|| dir.clone()));
        if let Err(error) = gone.iter().try_for_each(|dir| env.disk.remove_dir_all(dir)) {
            tracing::warn!(dir = %dir.display(), %error, "files that nobody needs are still there");
        }
    }
}

/// The newer report in full, followed by as much of the earlier ones as fits.
fn join_reports(newer: Option<String>, earlier: Option<String>) -> Option<String> {
    const SEPARATOR: &str = ". Earlier: ";
    const CUT: &str = "... (cut short; the node has logged the rest)";
    match (newer, earlier) {
        (Some(newer), Some(mut earlier)) if earlier.split(SEPARATOR).all(|known| known != newer) => {
            if let Some((end, _)) = earlier.char_indices().nth(EARLIER_CHARS_MAX) {
                earlier.replace_range(end.., CUT);
            }
            Some(format!("{newer}{SEPARATOR}{earlier}"))
        }
        (newer, earlier) => earlier.or(newer),
    }
}

fn copy_commands(
    env: &Env,
    dir: &Path,
    group: u64,
    log: &RaftLog,
    indexes: Range<u64>,
) -> lsfs_raft::Result<()> {
    let stream = RecordStream::open_in(env.clone(), dir, StreamOptions::default())?;
    stream.append_buffered(0, &[ASIDE_MARK, &group.to_le_bytes()].concat())?;
    for index in indexes {
        if let Some(command) = command_at(log, index)? {
            stream.append_buffered(1, &command)?;
        }
    }
    Ok(stream.close()?)
}

fn remains_of(group: u64) -> String {
    format!("{group}{REPLACED_LOG_SUFFIX}")
}

/// The command of an entry, if it has one that can be read.
fn command_at(log: &RaftLog, index: u64) -> lsfs_raft::Result<Option<Vec<u8>>> {
    match log.read(index) {
        Err(error) if error.is_corruption() => Ok(None),
        entry => Ok(Some(entry?).filter(|entry| entry.kind == EntryKind::Command).map(|entry| entry.command)),
    }
}

/// The offsets of the first of these entries that has records.
fn first_offsets<S: State>(
    log: &RaftLog,
    indexes: impl Iterator<Item = u64>,
) -> lsfs_raft::Result<Option<Range<u64>>> {
    // A state that needs all commands has no offsets.
    let commands = indexes.take_while(|_| !S::NEEDS_ALL).map(|index| command_at(log, index));
    commands
        .filter_map(|command| command.map(|command| S::offsets_of(&command?)).transpose())
        .next()
        .transpose()
}

/// The offset after the last record that can be read before an entry. The log begins with the offset `base`.
pub(crate) fn offset_before<S: State>(log: &RaftLog, index: u64, base: u64) -> lsfs_raft::Result<u64> {
    let before = log.first_index()?.unwrap_or(u64::MAX)..index.min(log.next_index()?);
    Ok(first_offsets::<S>(log, before.rev())?.map_or(base, |offsets| offsets.end))
}

/// Whether entries after the last readable record are lost. The log may still end where it should, with entries that have no offsets.
pub(crate) fn has_open_hole<S: State>(log: &RaftLog) -> lsfs_raft::Result<bool> {
    let Some(end) = log.lost()?.iter().map(|lost| lost.indexes.end).max() else { return Ok(false) };
    Ok(first_offsets::<S>(log, end..log.next_index()?)?.is_none())
}

/// The offsets that are known to be lost before the last record that can be read.
pub(crate) fn holes<S: State>(log: &RaftLog, base: u64) -> lsfs_raft::Result<Vec<(u64, u64)>> {
    let mut holes = Vec::new();
    for lost in log.lost()? {
        let first = offset_before::<S>(log, lost.indexes.start, base)?;
        let after = first_offsets::<S>(log, lost.indexes.end..log.next_index()?)?;
        holes.extend(after.map(|after| (first, after.start)).filter(|(first, next)| first < next));
    }
    holes.dedup();
    Ok(holes)
}

#[cfg(test)]
mod tests {
    use lsfs::io::{Disk, SimDisk};
    use lsfs_proof::sim_env;

    use super::*;

    #[test]
    fn a_replaced_log_stays_until_it_is_copied_or_its_space_is_needed() {
        for (term, is_copied, capacity, stays) in [
            (6, false, 1 << 40, true),
            (6, true, 1 << 40, false),
            (6, false, 1 << 20, false),
            (5 + LEAP, true, 1 << 20, true),
        ] {
            let disk = SimDisk::new(1);
            disk.set_capacity(capacity);
            disk.create_dir_all("/log/entries".as_ref()).unwrap();
            disk.put("/log/entries/0.seg".as_ref(), b"entries").unwrap();
            let (losses, env) =
                (Losses { aside: Some("/aside".into()), ..Losses::default() }, sim_env(&disk, 1));
            losses.keep_remains(&env, 7, 5, "/log".as_ref()).unwrap();
            losses.drop_remains(&env, 7, term, is_copied);
            assert_eq!(disk.exists("/aside/7-damaged".as_ref()), stays, "{term}, {is_copied}, {capacity}");
        }
    }

    #[test]
    fn a_replaced_log_is_deleted_with_its_replica() {
        let disk = SimDisk::new(1);
        let env = sim_env(&disk, 1);
        let groups = crate::raft::local_groups::LocalGroups::open(&env, "/node".as_ref()).unwrap();
        for group in [7, 8] {
            groups.ledger.promise(group);
            disk.create_dir_all("/log/entries".as_ref()).unwrap();
            groups.losses.keep_remains(&env, group, 0, "/log".as_ref()).unwrap();
        }
        groups.forget(|group| group == 7);
        assert_eq!(disk.list_dirs("/node/aside".as_ref()).unwrap(), ["8-damaged"]);
    }

    #[test]
    fn golden_losses_decode() {
        let golden = concat!(
            r#"[{"group":0,"cause":"damage","first_offset":4,"next_offset":6,"time_ms":1,"kept_in":null},"#,
            r#"{"group":0,"cause":"recovery","first_offset":7,"next_offset":null,"time_ms":2,"#,
            r#""kept_in":null,"detail":"Salvaged","torn_transactions":"Torn"}]"#,
        );
        let losses: Vec<Loss> = serde_json::from_str(golden).unwrap();
        assert_eq!(losses[0].explanation(), Cause::Damage.in_words());
        assert_eq!(losses[1].salvage_report.as_deref(), Some("Salvaged"));
        assert_eq!(losses[1].torn_transactions.as_deref(), Some("Torn"));
        assert_eq!(serde_json::to_string(&losses).unwrap(), golden);
    }

    #[test]
    fn a_full_list_joins_reports_up_to_a_limit() {
        let (losses, env) = (Losses::default(), Env::default());
        let note = |report: &str| {
            let mut loss = Loss::new(&env, 0, Cause::Damage, 0, None);
            loss.salvage_report = Some(report.to_string());
            loss.torn_transactions = Some(report.to_string());
            losses.note(loss).unwrap();
            let last = losses.all().pop().unwrap();
            assert_eq!(last.salvage_report, last.torn_transactions);
            last.salvage_report.unwrap()
        };
        for number in 1..=LOSSES_OF_A_LOG_MAX {
            note(&number.to_string());
        }
        assert_eq!(note("17"), "17. Earlier: 16");
        assert_eq!(note("17"), "17. Earlier: 16", "noted again after a crash");
        note(&"é".repeat(2 * EARLIER_CHARS_MAX));
        for report in ["18", "19"] {
            let joined = note(report);
            assert!(joined.starts_with(report) && joined.contains("cut short"));
            assert!(joined.chars().count() < EARLIER_CHARS_MAX + 100);
        }
        assert_eq!(losses.all().len(), LOSSES_OF_A_LOG_MAX);
    }

    #[test]
    fn a_full_list_still_names_torn_transactions() {
        let (losses, env) = (Losses::default(), Env::default());
        for number in 1..=LOSSES_OF_A_LOG_MAX + 1 {
            let mut loss = Loss::new(&env, 0, Cause::Damage, number as u64, None);
            loss.torn_transactions = (number == LOSSES_OF_A_LOG_MAX).then(|| "Torn".to_string());
            loss.salvage_report = (number > LOSSES_OF_A_LOG_MAX).then(|| "Salvaged".to_string());
            losses.note(loss).unwrap();
        }
        assert!(lock(&losses.all).iter().any(|loss| loss.explanation().ends_with(". Salvaged. Torn")));
    }

    #[test]
    fn a_full_list_keeps_a_salvage_report() {
        let (losses, env) = (Losses::default(), Env::default());
        for number in 1..=LOSSES_OF_A_LOG_MAX + 1 {
            let salvage_report = (number == LOSSES_OF_A_LOG_MAX).then(String::new);
            losses
                .note(Loss { salvage_report, ..Loss::new(&env, 0, Cause::Damage, number as u64, None) })
                .unwrap();
            assert_eq!(losses.has_salvage(), number >= LOSSES_OF_A_LOG_MAX);
        }
    }
}
