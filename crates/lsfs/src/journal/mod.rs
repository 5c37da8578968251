//! Journals: one sync for the small appends of many record streams.
//!
//! A stream of a [`Journal`] writes its blocks into the page cache, and the journal makes a [`patch`] of them durable. So
//! the stream's files are whole for every reader, also after a kill. Only a power failure or a failed sync needs a
//! [`replay`]. New files and small states take the same way, as an [`image`].
//! docs/design/0027-journal.md has the reasons.

mod attached;
mod core;
pub(crate) mod dirty;
pub(crate) mod files;
pub(crate) mod image;
mod options;
mod parallel;
mod patch;
mod period;
pub(crate) mod planted;
mod replay;
pub(crate) mod revocation;
mod rounds;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::attached::JournalRuntime;
use self::core::Core;
use self::dirty::DirtyFiles;
use self::files::JournaledFiles;
use crate::directory;
use crate::env::Env;
use crate::error::{Corruption, Error, Result};
use crate::final_data::{FinalData, FinalDataOptions};
use crate::repair::{self, RepairMode};
use crate::stream::writer::Committer;
use crate::stream::{Reader, RecordStream, StreamOptions, StreamStats};
use lsfs_io::{OpenMode, parent_of};
pub use options::JournalOptions;
use replay::{Replay, is_skipped};

/// Lets the record streams in one directory tree share their syncs. The journal lies at the top of that tree.
///
/// It serves [`RecordStream::append_then`] and [`RecordStream::append_async`]. A few threads run the callbacks of all its
/// streams, so they must not wait. If the journal is full or has failed, each stream syncs by itself.
///
/// **Open the journal before its streams.** After a power failure, a stream that is opened or repaired without it loses
/// the records that only the journal has.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// use lsfs::{Env, Journal, JournalOptions, RecordStream, StreamOptions};
///
/// let journal = Journal::open(Env::default(), dir.path().join("journal"), JournalOptions::default())?;
/// let path = dir.path().join("orders");
/// journal.restore(&path)?;
/// let orders = RecordStream::open(&path, StreamOptions::default())?;
/// journal.add(&orders)?;
/// assert_eq!(orders.append_async(1, b"two apples")?.wait()?, 0);
/// orders.close()?;
/// journal.close()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Journal(Arc<Core>);

impl Journal {
    /// Opens the journal in `dir`, or creates it, and gives its streams what they lack. None of them may be open.
    ///
    /// Of a damaged journal, all that verifies is replayed, and the damage is logged. A stream that lacks the rest is then
    /// like one whose end is damaged. For read errors, see [`JournalOptions::skips_unreadable`].
    ///
    /// # Errors
    /// As for [`RecordStream::open`], and [`Error::NotFound`] if the directory has a stream that is no journal.
    pub fn open(env: Env, dir: impl AsRef<Path>, options: JournalOptions) -> Result<Journal> {
        Journal::open_reporting(env, dir, options, || Ok(()))
    }

    /// As [`Journal::open`], but calls `on_damage` at least once if the journal is damaged.
    ///
    /// After a power failure, any stream may then lack its last records and still look intact. The open removes the only sign of
    /// that, so it calls `on_damage` first: use it to store that the streams are in doubt.
    ///
    /// # Errors
    /// As for [`Journal::open`], and that of `on_damage`. The next open then calls it again.
    pub fn open_reporting(
        env: Env,
        dir: impl AsRef<Path>,
        options: JournalOptions,
        mut on_damage: impl FnMut() -> Result<()>,
    ) -> Result<Journal> {
        let dir = dir.as_ref();
        let of_stream = StreamOptions { segment_bytes: 32 << 20, cache_bytes: 0, ..StreamOptions::default() };
        let open = || RecordStream::open_in(env.clone(), dir, of_stream.clone());
        let is_damage = |error: &&Error| is_skipped(error, options.skips_unreadable);
        let mut stream = open();
        if let Some(error) = stream.as_ref().err().filter(is_damage) {
            tracing::error!(%error, "a journal is damaged, and is repaired");
            on_damage()?;
            stream =
                repair::plan(&env, dir, RepairMode::Keep).and_then(|plan| plan.apply()).and_then(|_| open());
        }
        if let Some(error) = stream.as_ref().err().filter(is_damage) {
            tracing::error!(%error, "nothing of a journal can be read, and it begins anew");
            env.disk.remove_dir_all(dir).map_err(|error| Error::io("remove", dir, error))?;
            stream = open();
        }
        Core::start(env, dir, options, stream?, &mut on_damage).map(Journal)
    }

    /// The streams and final data that lack something of the journal in `dir`, as after a power failure. It changes nothing, and finds
    /// none while the journal is open.
    ///
    /// # Errors
    /// If the journal cannot be read.
    pub fn streams_behind(env: &Env, dir: &Path) -> Result<Vec<PathBuf>> {
        let compared = compare(env, dir, true)?;
        let behind = compared.into_iter().filter(|(_, lacks)| matches!(lacks, Ok(true)));
        Ok(behind.map(|(name, _)| parent_of(dir).join(name)).collect())
    }

    /// The unreadable sectors that hold up the replay of the journal in `dir` without [`JournalOptions::skips_unreadable`]: the
    /// first of its own, or else the first of each stream. It changes nothing, and finds none while the journal is open.
    pub fn unreadable(env: &Env, dir: &Path) -> Vec<Corruption> {
        let errors: Vec<Error> = match compare(env, dir, false) {
            Ok(streams) => streams.into_values().filter_map(Result::err).collect(),
            Err(error) => vec![error],
        };
        let damage = |error| if let Error::Corrupt(damage) = error { Some(*damage) } else { None };
        errors.into_iter().filter(Error::is_unreadable).filter_map(damage).collect()
    }

    /// Makes the streams in and below `dir` whole in their own files. Call it before they are opened: one whose sync has
    /// failed needs the journal's records.
    ///
    /// # Errors
    /// If one cannot be written, or the journal can neither drop nor revoke its images. It must not be opened then, and the journal keeps its records.
    /// If its replay failed at the open and the journal was damaged since, this lasts until the journal is reopened, which reports the damage.
    pub fn restore(&self, dir: &Path) -> Result<()> {
        self.0.restore(self.name_of(dir)?)
    }

    /// Lets an open stream use the journal until it is closed.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if its path does not begin with that of the journal's parent, or it has a journal already.
    pub fn add(&self, stream: &RecordStream) -> Result<()> {
        let writer = stream.writer();
        match writer.join(Arc::clone(&self.0) as Arc<dyn Committer>, self.name_of(&writer.dir)?.into()) {
            true => Ok(()),
            false => Err(wrong_stream(&writer.dir, "one without a journal".to_string())),
        }
    }

    /// Restores, opens and adds a stream. On a [lean](lsfs_io::Disk::lean) disk, its creation or recovery goes through the journal,
    /// too, and a new stream begins with a segment of 16 KiB, which grows. After a crash, the replay brings a new stream's
    /// directory back unless its parent is gone.
    ///
    /// # Errors
    /// As for [`Journal::restore`], [`RecordStream::open`] and [`Journal::add`].
    pub fn open_stream(
        &self,
        env: Env,
        dir: impl AsRef<Path>,
        options: StreamOptions,
    ) -> Result<RecordStream> {
        let files = self.restored_files(&env, dir.as_ref())?;
        let stream = RecordStream::open_with(env, dir.as_ref(), options, files)?;
        self.add(&stream).map(|()| stream)
    }

    /// Restores and opens final data. On a [lean](lsfs_io::Disk::lean) disk, [`FinalData::set_journaled`] then uses the journal.
    ///
    /// # Errors
    /// As for [`Journal::restore`] and [`FinalData::open`].
    pub fn open_final_data(
        &self,
        env: Env,
        dir: impl AsRef<Path>,
        options: FinalDataOptions,
    ) -> Result<FinalData> {
        let files = self.restored_files(&env, dir.as_ref())?;
        FinalData::open_with(env, dir.as_ref(), options, files)
    }

    fn restored_files(&self, env: &Env, dir: &Path) -> Result<Option<Arc<JournaledFiles>>> {
        let name = self.name_of(dir)?;
        self.0.restore(name)?;
        // With the journal's environment: an attached one would keep the journal alive from within.
        let dirty = DirtyFiles::new(&self.0.env, dir.to_path_buf(), Vec::new());
        Ok(env.disk.is_lean().then(|| Arc::new(JournaledFiles::new(Arc::clone(&self.0), name, dirty))))
    }

    /// The same environment, in which [`Journal::of`] finds this journal. A Raft log that is opened in it uses the journal.
    pub fn attach(&self, env: Env) -> Env {
        Env {
            disk: env.disk,
            runtime: Arc::new(JournalRuntime { inner: env.runtime, journal: self.clone() }),
        }
    }

    /// The journal that was [attached](Journal::attach) to an environment.
    pub fn of(env: &Env) -> Option<&Journal> {
        env.runtime.attachment()?.downcast_ref()
    }

    fn name_of<'a>(&self, dir: &'a Path) -> Result<&'a str> {
        let root = self.0.dir.parent().unwrap_or(&self.0.dir);
        let name = dir.strip_prefix(root).ok().and_then(Path::to_str).filter(|name| patch::is_name(name));
        name.ok_or_else(|| wrong_stream(dir, format!("a directory in {}, named in UTF-8", root.display())))
    }

    /// Whether it takes writes. It does not while it is full, nor after one of its own has failed.
    pub fn is_working(&self) -> bool {
        self.0.is_open()
    }

    /// The counters of the journal's own stream, in which a record stands for one write of another.
    pub fn stats(&self) -> StreamStats {
        self.0.stream.stats()
    }

    /// Syncs all its streams, and closes the journal. Streams that are still open go on without it.
    ///
    /// # Errors
    /// If one cannot be written. The next open tries again.
    pub fn close(&self) -> Result<()> {
        let emptied = self.0.empty(true);
        self.0.revocations.close();
        emptied.and(self.0.stream.close())
    }
}

/// Replays the journal in `dir` without writing, unless it is open.
fn compare(env: &Env, dir: &Path, skips_unreadable: bool) -> Result<BTreeMap<String, Result<bool>>> {
    if !env.disk.exists(dir) || !RecordStream::is_in(env, dir)? || directory::is_written(env, dir)? {
        return Ok(BTreeMap::new());
    }
    let info = crate::inspect(env, dir)?;
    let damage = info.damage.map(|damage| Error::Corrupt(Box::new(damage)));
    if let Some(error) = damage.filter(|error| !is_skipped(error, skips_unreadable)) {
        return Err(error);
    }
    let reader = Reader::open_in(env.clone(), dir)?;
    let replay = Replay { env, dir, mode: OpenMode::Read, skips_unreadable, given_up: info.lost };
    let (records, read) = (reader.bounds()?, |records: std::ops::Range<u64>| reader.iter(records));
    let mut behind = replay.images(records.clone(), read)?.streams;
    behind.retain(|_, files| files.are_behind());
    let mut compared = replay.run(records, read, |name| !behind.contains_key(name))?.streams;
    compared.extend(behind.into_keys().map(|name| (name, Ok(true))));
    Ok(compared)
}

fn wrong_stream(dir: &Path, expected: String) -> Error {
    Error::InvalidOption { option: "stream", value: dir.display().to_string(), expected }
}
