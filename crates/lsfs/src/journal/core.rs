//! What a journal holds for its streams, and the write-backs that make its records needless.
//!
//! **Invariant.** A stream is in `debts` before the journal has its record, and until its file is synced after that. The
//! same holds for images and `dirty_files`, unless a pin keeps their record.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use super::dirty::{DirtyFiles, WriteBackError};
use super::image::IMAGES;
use super::options::JournalOptions;
use super::parallel;
use super::period::{BURST_BYTES_MIN, Period};
use super::planted::JournalBug;
use super::replay::{Replay, Replayed};
use super::revocation::Revocations;
use super::rounds::Rounds;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::stream::RecordStream;
use crate::stream::writer::{Committer, StreamWriter};
use crate::write_path::group_commit::WritePath;
use lsfs_io::{Background, OpenMode, Step, Task};

/// The journal is emptied when it has one part in this many of the free space.
const FREE_PART: u64 = 32;

#[derive(Debug)]
pub(super) struct Core {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    options: JournalOptions,
    pub(super) stream: RecordStream,
    pub(super) rounds: Rounds,
    debts: Mutex<BTreeMap<Arc<str>, Debt>>,
    added_debts: AtomicU64,
    dirty_files: Mutex<BTreeMap<Arc<str>, Arc<DirtyFiles>>>,
    pub(super) revocations: Revocations,
    /// Records from each of these indexes on are not purged.
    pins: Mutex<Vec<u64>>,
    /// Held during a write-back, so that no stream is opened while it is replayed.
    writing_back: Mutex<()>,
    /// What the records cost: the size of images, and a little more than that of patches.
    held_bytes: AtomicU64,
    limit_bytes: AtomicU64,
    /// A round has failed since the last write-back.
    is_refusing: AtomicBool,
    write_backs: OnceLock<Waker>,
}

struct Wakes(Box<dyn Background>);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.wake();
    }
}

/// A stream with blocks that only the journal has made durable.
#[derive(Clone, Debug, Default)]
struct Debt {
    writer: Weak<StreamWriter>,
    /// Tells it from a later debt of the same stream.
    serial: u64,
    /// Its replay has failed at the open, which has reported no damage. Only another open can report what a later replay meets.
    needs_intact_journal: bool,
}

/// Keeps all later records in the journal until it is dropped.
pub(super) struct RecordPin<'a>(&'a Core, u64);

impl Drop for RecordPin<'_> {
    fn drop(&mut self) {
        let mut pins = lock(&self.0.pins);
        let at = pins.iter().position(|index| *index == self.1).expect("each pin is listed");
        pins.swap_remove(at);
    }
}

/// The entries of the directories in and below `dir`, or all of them if that is empty.
pub(super) fn within<T: Clone>(entries: &Mutex<BTreeMap<Arc<str>, T>>, dir: &str) -> BTreeMap<Arc<str>, T> {
    lock(entries)
        .range::<str, _>((Bound::Included(dir), Bound::Unbounded))
        .take_while(|(name, _)| name.starts_with(dir))
        .filter(|(name, _)| dir.is_empty() || matches!(name.as_bytes().get(dir.len()), None | Some(b'/')))
        .map(|(name, entry)| (Arc::clone(name), entry.clone()))
        .collect()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Core {
    /// Replays the stream, and starts the tasks. `on_damage` is called before damaged records are purged.
    pub(super) fn start(
        env: Env,
        dir: &Path,
        options: JournalOptions,
        stream: RecordStream,
        on_damage: &mut dyn FnMut() -> Result<()>,
    ) -> Result<Arc<Core>> {
        let (rounds, debts, writing_back, held_bytes, limit_bytes, is_refusing, write_backs) =
            Default::default();
        let dir = dir.to_path_buf();
        let core = Arc::new(Core {
            revocations: Revocations::load(&env, &dir, stream.durable_index())?,
            env,
            dir,
            options,
            stream,
            rounds,
            debts,
            added_debts: AtomicU64::new(0),
            dirty_files: Mutex::default(),
            pins: Mutex::default(),
            writing_back,
            held_bytes,
            limit_bytes,
            is_refusing,
            write_backs,
        });
        // One stream that cannot be written must not keep the others shut.
        let images = core.replay().images(core.records(), |records| Ok(core.stream.iter(records)))?;
        *lock(&core.dirty_files) =
            images.streams.into_iter().map(|(name, files)| (name.into(), Arc::new(files))).collect();
        // In case the purge fails.
        *lock(&core.revocations.pending) =
            lock(&core.dirty_files).keys().map(|name| (Arc::clone(name), core.records().end)).collect();
        let stale = core.write_back_images("", || true);
        let Replayed { streams, is_damaged } = core.replay_patches(|name| !stale.contains_key(name))?;
        let is_damaged = is_damaged || images.is_damaged;
        if is_damaged {
            on_damage()?;
        }
        let failed =
            streams.into_iter().filter(|(_, replayed)| replayed.is_err()).map(|(name, _)| name.into());
        let debt = Debt { needs_intact_journal: !is_damaged, ..Debt::default() };
        *lock(&core.debts) = failed.chain(stale.into_keys()).map(|name| (name, debt.clone())).collect();
        core.write_back_or_warn();

        Rounds::start(&core)?;
        let (weak, mut period) = (Arc::downgrade(&core), None);
        let write_backs = move || weak.upgrade().map_or(Step::Idle, |core| core.write_back_step(&mut period));
        let task = core.spawn("lsfs-write-back", Box::new(write_backs))?;
        core.write_backs.get_or_init(|| task).wake_by_ref();
        Ok(core)
    }

    pub(super) fn spawn(&self, name: &str, task: Task) -> Result<Waker> {
        let task = self.env.runtime.spawn(name, task);
        let task = task.map_err(|error| Error::io("start a thread for", &self.dir, error))?;
        Ok(Waker::from(Arc::new(Wakes(task))))
    }

    pub(super) fn add_debt(&self, name: &Arc<str>, writer: &Arc<StreamWriter>) {
        let serial = self.added_debts.fetch_add(1, Relaxed) + 1;
        let debt = Debt { writer: Arc::downgrade(writer), serial, needs_intact_journal: false };
        lock(&self.debts).insert(Arc::clone(name), debt);
    }

    /// Appends a record that stands for so many bytes of files, and returns whether it is durable.
    pub(super) fn append_images(&self, record: &[u8], bytes: u64) -> bool {
        if self.revocations.refuses_images() {
            return false;
        }
        let appended = match JournalBug::AcknowledgesImagesEarly.is_planted() {
            true => self.stream.append_buffered(IMAGES, record),
            false => self.stream.append(IMAGES, record),
        };
        let is_durable = appended.inspect_err(|error| self.refuse(error)).is_ok();
        self.count_held(bytes);
        self.revocations.note_images(self.stream.next_index()) && is_durable
    }

    pub(super) fn pin(&self) -> RecordPin<'_> {
        let index = self.stream.durable_index();
        lock(&self.pins).push(index);
        RecordPin(self, index)
    }

    pub(super) fn add_dirty(&self, name: &Arc<str>, files: &Arc<DirtyFiles>) {
        lock(&self.dirty_files).insert(Arc::clone(name), Arc::clone(files));
    }

    pub(super) fn refuse(&self, error: &Error) {
        if !self.is_refusing.swap(true, Relaxed) {
            tracing::warn!(%error, "the journal takes nothing, so each stream syncs by itself, which is slower");
        }
    }

    pub(super) fn count_held(&self, bytes: u64) {
        let before = self.held_bytes.fetch_add(bytes, Relaxed);
        let marks = [BURST_BYTES_MIN, self.limit_bytes.load(Relaxed)];
        if before == 0 || marks.iter().any(|mark| (before + 1..=before + bytes).contains(mark)) {
            self.write_backs.get().inspect(|task| task.wake_by_ref());
        }
    }

    /// Makes the write-back due, unless one is under way: that one would call itself again and again.
    pub(super) fn write_back_soon(&self) {
        if self.writing_back.try_lock().is_ok() {
            self.limit_bytes.store(0, Relaxed);
            self.write_backs.get().inspect(|task| task.wake_by_ref());
        }
    }

    fn write_back_step(&self, period: &mut Option<Period>) -> Step {
        let (now, held_bytes) = (self.env.runtime.now(), self.held_bytes.load(Relaxed));
        let pause =
            period.get_or_insert(Period::new(now, self.options.write_back_after)).pause(now, held_bytes);
        if !pause.is_zero() && held_bytes < self.limit_bytes.load(Relaxed) {
            return Step::After(pause);
        }
        let is_taken = self.writing_back.try_lock().is_err();
        if is_taken || !self.write_back_or_warn() {
            // Each try may read the whole journal.
            return Step::After(self.options.write_back_after.max(Duration::from_secs(1)));
        }
        *period = None;
        if held_bytes == 0 { Step::Idle } else { Step::Again }
    }

    fn write_back_or_warn(&self) -> bool {
        let emptied = self.empty(false);
        emptied.inspect_err(|error| tracing::warn!(%error, "the journal keeps its records")).is_ok()
    }

    /// Writes all streams back, and drops the records so far. Their files are used again, unless the journal is idle or ends.
    pub(super) fn empty(&self, ends: bool) -> Result<()> {
        let _turn = lock(&self.writing_back);
        let (Core { stream, .. }, space) = (self, &self.stream.writer().space);
        let free_bytes = self.env.disk.free_bytes(&self.dir).unwrap_or(u64::MAX);
        self.limit_bytes.store(self.options.write_back_bytes.min(free_bytes / FREE_PART).max(1), Relaxed);
        let held_bytes = self.held_bytes.load(Relaxed);
        // Records that a failed round has left in the buffer count, too.
        let is_usable =
            stream.sync().is_ok() && stream.writer().check_usable(&stream.writer().state()).is_ok();
        let end = stream.durable_index();
        let end = lock(&self.pins).iter().copied().fold(end, u64::min);
        if !JournalBug::PurgesUnsynced.is_planted() {
            self.write_back("")?;
        }
        self.held_bytes.fetch_sub(held_bytes, Relaxed);
        if !is_usable {
            return self.revoke_pending("");
        }
        let is_idle = held_bytes == 0 || ends;
        space.allow_extra(if is_idle { 0 } else { stream.stats().live_bytes });
        // A removed file gives its space back when it is closed. That is slow, so it comes after the rounds may go on.
        let _open: Vec<_> =
            stream.writer().extents().into_iter().map(|extent| extent.segment.open()).collect();
        stream.purge_before(end)?;
        lock(&self.revocations.pending).retain(|_, below| *below > end);
        self.remove_marker_if_needless()?;
        if is_idle {
            space.drop_spares();
            stream.writer().renew_if_empty()?;
        }
        self.is_refusing.store(self.revocations.refuses_images(), Relaxed);
        Ok(())
    }

    /// See [`Journal::restore`](crate::Journal::restore).
    pub(super) fn restore(&self, below: &str) -> Result<()> {
        if !within(&self.debts, below).is_empty() || !within(&self.dirty_files, below).is_empty() {
            let _turn = lock(&self.writing_back);
            self.write_back(below)?;
        }
        self.revoke_pending(below)
    }

    /// Syncs the streams [`within`] a directory. One for which that fails is stopped, and gets its blocks from the journal.
    fn write_back(&self, below: &str) -> Result<()> {
        let settle = |name: &str, debt: &Debt| {
            let mut debts = lock(&self.debts);
            if debts.get(name).is_some_and(|now| now.serial == debt.serial) {
                debts.remove(name);
            }
        };
        let mut open = within(&self.debts, below);
        // One thread leaves the device to the rounds, until a quarter of the room beyond the limit is used.
        let is_urgent = || self.held_bytes.load(Relaxed) / 5 * 4 > self.limit_bytes.load(Relaxed);
        // A replay of patches needs the newest manifest.
        let stale = self.write_back_images(below, is_urgent);
        open.retain(|name, _| !stale.contains_key(name));
        let mut busy = stale.into_values().next().map_or(Ok(()), Err);
        let needs_replay = |name: &str, debt: &Debt| {
            if let Some(writer) = debt.writer.upgrade() {
                if writer.write_back().is_ok() {
                    settle(name, debt);
                    return Ok(false);
                }
                writer.stop_after_failed_sync()?;
            }
            // It may have been closed in good order meanwhile, and even be open again.
            Ok(lock(&self.debts).get(name).is_some_and(|now| now.writer.ptr_eq(&debt.writer)))
        };
        let synced = parallel::map_when(&self.env, is_urgent, open.iter(), |(name, debt)| {
            (Arc::clone(name), needs_replay(name, debt))
        });
        for (name, needs_replay) in synced {
            if !matches!(needs_replay, Ok(true)) {
                open.remove(&name);
            }
            busy = needs_replay.and(busy);
        }
        if open.is_empty() {
            return busy;
        }
        let Replayed { mut streams, is_damaged } = self.replay_patches(|name| open.contains_key(name))?;
        let settled = open.iter().map(|(name, debt)| {
            if is_damaged && debt.needs_intact_journal {
                let reason = format!("the journal was damaged before {name} could be replayed; reopen the journal, or restart the node");
                return Err(Error::corrupt(&self.dir, 0, None, reason));
            }
            streams.remove(&**name).transpose().map(|_| settle(name, debt))
        });
        settled.fold(busy, Result::and)
    }

    /// Writes back the images [`within`] a directory, and returns where that has failed.
    pub(super) fn write_back_images(
        &self,
        below: &str,
        is_urgent: impl Fn() -> bool,
    ) -> BTreeMap<Arc<str>, Error> {
        let dirty = within(&self.dirty_files, below).into_iter();
        let failed = parallel::map_when(&self.env, is_urgent, dirty, |(name, files)| {
            self.write_back_files(&name, &files).err().map(|error| (name, Error::from(error)))
        });
        failed.into_iter().flatten().collect()
    }

    pub(super) fn write_back_files(&self, name: &str, files: &Arc<DirtyFiles>) -> Result<(), WriteBackError> {
        files.write_back(|| {
            let mut dirty = lock(&self.dirty_files);
            if dirty.get(name).is_some_and(|now| Arc::ptr_eq(now, files)) {
                dirty.remove(name);
            }
        })
    }

    fn records(&self) -> Range<u64> {
        self.stream.first_index()..self.stream.durable_index()
    }

    fn replay_patches(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Replayed<Result<bool>>> {
        self.replay().run(self.records(), |records| Ok(self.stream.iter(records)), is_wanted)
    }

    fn replay(&self) -> Replay<'_> {
        let Core { env, dir, stream, .. } = self;
        Replay {
            env,
            dir,
            mode: OpenMode::Write,
            skips_unreadable: self.options.skips_unreadable,
            given_up: stream.lost_ranges(),
        }
    }
}

impl Committer for Core {
    fn large_bytes(&self) -> usize {
        self.options.large_bytes
    }

    fn is_open(&self) -> bool {
        !self.is_refusing.load(Relaxed) && self.held_bytes.load(Relaxed) / 2 < self.limit_bytes.load(Relaxed)
    }

    fn call(&self, name: Arc<str>, writer: Weak<StreamWriter>) {
        if let Some(round) = self.rounds.enqueue(name, writer) {
            (self.options.schedule)(round.clone());
        }
    }

    fn settle(&self, name: &str) {
        lock(&self.debts).remove(name);
    }
}
