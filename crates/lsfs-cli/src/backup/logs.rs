//! Copies the logs of a node, each as a crash at one moment would leave it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use lsfs::copy::{Copier, Moment};
use lsfs::{Env, FinalData};
use lsfs_tools::kinds::was_used;
use proglog::node::{BackupCut, BackupMetadata, NotedEnd, files_of, is_in_use};
use proglog::raft::CHECKPOINT_DIR;

use super::requests::{Hold, catch_up};
use super::{Progress, plain};

/// How often a log is tried that changes under the copy.
const ATTEMPTS_MAX: usize = 200;
/// How often one is tried that fails otherwise. Files that are being written or removed may look damaged for a moment.
const FAILURES_MAX: u32 = 6;
/// Leaders on other nodes ignore the hold, and elections may not end. After so many overtaken passes, a cluster's node is copied as it is.
const OVERTAKEN_MAX: u32 = 10;
const PAUSE: Duration = Duration::from_millis(20);
/// A larger node is held only once a pass was overtaken. That pass has copied most bytes, so no node is held for long.
const HELD_AT_ONCE_BYTES_MAX: u64 = 4 << 30;

/// The logs of a node, and their copies.
pub(super) struct Logs<'a> {
    env: Env,
    from: &'a Path,
    to: &'a Path,
    progress: Progress<'a>,
    copier: Copier,
    /// The parts of Raft logs that have a copy, if only a begun one.
    begun: BTreeSet<PathBuf>,
    /// What the copies of the last pass must lose.
    cuts: Vec<(PathBuf, BackupCut)>,
    hold: Option<Hold>,
    /// Whether the node is asked to catch up with its cluster, before and after the meta log is copied.
    catches_up: bool,
    tables: usize,
    overtaken_passes: u32,
    label: String,
    /// Why transactions may be torn. Once this is set, the node is copied as it is.
    warning: Option<String>,
}

impl<'a> Logs<'a> {
    pub(super) fn new(from: &'a Path, to: &'a Path, progress: Progress<'a>) -> Logs<'a> {
        let env = Env::default();
        let holds_at_once = is_in_use(&env, from) && plain::allocated_bytes(from) <= HELD_AT_ONCE_BYTES_MAX;
        let hold = if holds_at_once { Hold::take(&env, from) } else { None };
        Logs {
            copier: Copier::new(&env),
            env,
            from,
            to,
            progress,
            begun: BTreeSet::new(),
            cuts: Vec::new(),
            hold,
            catches_up: false,
            tables: 0,
            overtaken_passes: 0,
            label: String::new(),
            warning: None,
        }
    }

    /// Where the copy of something in the node's directory goes.
    pub(super) fn target(&self, path: &Path) -> PathBuf {
        self.to.join(path.strip_prefix(self.from).expect("it is in the node's directory"))
    }

    /// Copies a stream or final data, if it is there.
    pub(super) fn copy_part(&mut self, part: &Path) -> anyhow::Result<()> {
        self.repeat(part, |logs| match part.try_exists()? {
            true => logs.write(part, &Moment::of(&logs.env, part)?),
            false => plain::remove(&logs.target(part)),
        })
    }

    /// Copies the meta log, and then the partitions that the node had at its moment, which it returns. `None` if one was removed
    /// before its turn: the meta log must be copied again then, so that it says so. Also `None` if this pass cannot give whole transactions.
    pub(super) fn copy_all(&mut self) -> anyhow::Result<Option<Vec<PathBuf>>> {
        let meta = files_of(&self.env, self.from)?.logs.remove(0);
        let mut ends = self.note_ends()?;
        self.catch_up()?;
        let mut partitions = self.repeat(&meta, |logs| {
            let mut listed = files_of(&logs.env, logs.from)?.logs;
            let moments = moments_of(&logs.env, &meta)?;
            if files_of(&logs.env, logs.from)?.logs != listed {
                return Err(changed(&meta));
            }
            logs.write_log(&meta, &moments)?;
            Ok(listed.split_off(1))
        })?;
        let has_caught_up = self.catches_up;
        let metadata = self.read_metadata(&meta)?;
        if let Some(metadata) = metadata.as_ref().filter(|_| self.catches_up) {
            if !has_caught_up {
                return Ok(None);
            }
            self.catch_up()?;
            let opened =
                files_of(&self.env, self.from)?.logs.into_iter().filter(|log| metadata.has_partition(log));
            partitions = Vec::from_iter(BTreeSet::from_iter(opened.chain(partitions)));
        }
        self.cuts.clear();
        // New topics first: they are the most likely to be deleted soon.
        partitions.sort_by_key(|log| Reverse(topic_id(log)));
        let mut copied = Vec::new();
        for log in partitions {
            let noted = ends.remove(&log).unwrap_or_default();
            let is_copied = self.repeat(&log, |logs| {
                // A log that may not be read must not pass for a new one.
                log.join(CHECKPOINT_DIR).try_exists()?;
                // One that is still being made has no record, and the node makes it again.
                if is_removed(&log) || !was_used(&log) {
                    return Ok(false);
                }
                let moments = moments_of(&logs.env, &log)?;
                logs.write_log(&log, &moments)?;
                if let Some(metadata) = &metadata {
                    let copy = logs.target(&log);
                    let cut = metadata.find_cut(&logs.env, &copy, &noted)?;
                    logs.cuts.push((copy, cut));
                }
                Ok(true)
            })?;
            if is_removed(&log) {
                return Ok(None);
            }
            copied.extend(is_copied.then_some(log));
        }
        if self.cuts.iter().any(|(_, cut)| *cut == BackupCut::Overtaken) {
            self.overtaken_passes += 1;
            if self.catches_up && self.overtaken_passes >= OVERTAKEN_MAX {
                self.copy_as_it_is(format!(
                    "elections, compaction or retention have overtaken {OVERTAKEN_MAX} attempts"
                ));
            }
            if self.warning.is_none() {
                self.hold = self.hold.take().or_else(|| Hold::take(&self.env, self.from));
                return Ok(None);
            }
            self.cuts.retain(|(_, cut)| *cut != BackupCut::Overtaken);
        }
        self.label = metadata.map(|it| it.label(self.catches_up)).unwrap_or_default();
        self.remove_others(&copied)?;
        Ok(Some(copied))
    }

    /// Fails only after Ctrl-C: a node without a quorum needs its backup most.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        if self.catches_up
            && let Err(error) = catch_up(self.from, self.progress)
        {
            (self.progress)(0)?;
            self.copy_as_it_is(format!("{error:#}"));
        }
        Ok(())
    }

    fn copy_as_it_is(&mut self, reason: String) {
        self.catches_up = false;
        self.warning.get_or_insert(reason);
    }

    /// The text of the file that marks the directory as a backup.
    pub(super) fn copied_text(&self) -> &str {
        &self.label
    }

    fn note_ends(&mut self) -> anyhow::Result<BTreeMap<PathBuf, NotedEnd>> {
        let mut ends = BTreeMap::new();
        for log in files_of(&self.env, self.from)?.logs.split_off(1) {
            let end = self.repeat(&log, |logs| match is_removed(&log) || !was_used(&log) {
                true => Ok(NotedEnd::default()),
                false => Ok(NotedEnd::of(&logs.env, &log)?),
            })?;
            ends.insert(log, end);
        }
        Ok(ends)
    }

    /// Reads the copy of the meta log, and decides by it whether the node must catch up. `None` if it is damaged.
    fn read_metadata(&mut self, meta: &Path) -> anyhow::Result<Option<BackupMetadata>> {
        let metadata = match BackupMetadata::read(&self.env, &self.target(meta)) {
            Err(error) if error.is_corruption() => {
                self.copy_as_it_is(format!("the metadata log is damaged ({error})"));
                return Ok(None);
            }
            read => read?,
        };
        self.tables = metadata.tables();
        self.catches_up = metadata.needs_catching_up() && self.warning.is_none();
        let can_catch_up = metadata.can_catch_up() && is_in_use(&self.env, self.from);
        if self.catches_up && !can_catch_up {
            let reason = "the node cannot catch up with its cluster, since it is stopped or the cluster is not upgraded";
            self.copy_as_it_is(reason.to_string());
        }
        Ok(Some(metadata))
    }

    /// How many topics have a table, by the copy of the meta log.
    pub(super) fn tables(&self) -> usize {
        self.tables
    }

    /// Ends the last pass. No partition can be copied again after this.
    pub(super) fn cut_late_transactions(&mut self) -> anyhow::Result<()> {
        self.hold = None;
        if let Some(reason) = &self.warning {
            eprintln!(
                "lsfs: {reason}, so the backup may have its last transactions in part; `lsfs cluster rescue` lists those that it finds as losses"
            );
        }
        Ok(self.cuts.drain(..).try_for_each(|(copy, cut)| cut.apply(&self.env, &copy))?)
    }

    /// Removes the copies of partitions that only an earlier pass has had.
    fn remove_others(&self, partitions: &[PathBuf]) -> anyhow::Result<()> {
        let kept: BTreeSet<PathBuf> = partitions.iter().map(|log| self.target(log)).collect();
        let topics = self.to.join("topics");
        for topic in plain::list(&topics)?.into_iter().map(|name| topics.join(name)) {
            let logs = plain::list(&topic)?.into_iter().map(|name| topic.join(name));
            logs.filter(|log| !kept.contains(log)).try_for_each(|log| plain::remove(&log))?;
            if plain::list(&topic)?.is_empty() {
                plain::remove(&topic)?;
            }
        }
        Ok(())
    }

    fn write_log(&mut self, log: &Path, moments: &[(PathBuf, Moment)]) -> anyhow::Result<()> {
        for part in self.begun.range(log.to_path_buf()..).take_while(|part| part.starts_with(log)) {
            if moments.iter().all(|(named, _)| named != part) {
                plain::remove(&self.target(part))?;
            }
        }
        for (part, moment) in moments {
            self.begun.insert(part.clone());
            self.write(part, moment)?;
        }
        // It shows `verify` that the log was complete, also without a checkpoint.
        Ok(self.env.disk.create_dir_all(&self.target(&log.join(CHECKPOINT_DIR)))?)
    }

    fn write(&mut self, part: &Path, moment: &Moment) -> anyhow::Result<()> {
        let target = self.target(part);
        Ok(self.copier.copy(moment, &target, self.progress)?)
    }

    fn repeat<T>(
        &mut self,
        dir: &Path,
        attempt: impl Fn(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut failures = 0;
        for _ in 0..ATTEMPTS_MAX {
            (self.progress)(0)?;
            let error = match attempt(self) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            match error.downcast_ref::<lsfs::Error>() {
                Some(lsfs::Error::Gone { .. }) => continue,
                Some(lsfs::Error::NoSpace { .. }) => failures = FAILURES_MAX,
                _ => failures += 1,
            }
            if failures == FAILURES_MAX {
                return Err(error).with_context(|| format!("could not copy {}", dir.display()));
            }
            std::thread::sleep(PAUSE * failures);
        }
        bail!("{} changes faster than it can be copied; try a faster destination", dir.display())
    }
}

/// The parts of a Raft log under one version of its state. That names each term, purge and snapshot, so the parts fit each other.
fn moments_of(env: &Env, log: &Path) -> anyhow::Result<Vec<(PathBuf, Moment)>> {
    let look = || -> anyhow::Result<Vec<(PathBuf, Moment)>> {
        let mut parts = lsfs_raft::inspect(env, log)?.parts;
        parts.extend(Some(log.join(CHECKPOINT_DIR)).filter(|dir| dir.exists()));
        // Checkpoint, snapshots, names, overrides, entries: none may know more than those after it.
        let mut moments = Vec::new();
        for part in parts.into_iter().rev() {
            let moment = Moment::of(env, &part)?;
            moments.push((part, moment));
        }
        Ok(moments)
    };
    let state = FinalData::read(log.join("state"))?;
    let moments = look();
    if FinalData::read(log.join("state"))? == state { moments } else { Err(changed(log)) }
}

fn changed(log: &Path) -> anyhow::Error {
    lsfs::Error::Gone { path: log.to_path_buf() }.into()
}

/// Whether the node has removed a partition, or is removing its topic.
pub(super) fn is_removed(log: &Path) -> bool {
    log.with_file_name("deleted").exists() || matches!(log.try_exists(), Ok(false))
}

fn topic_id(log: &Path) -> Option<u32> {
    log.parent()?.file_name()?.to_str()?.rsplit_once('-')?.1.parse().ok()
}
