//! Applying commands: the only way into the index.
//!
//! To apply a command means: find the command that it replaces, make the index point to the new one, and update the
//! counts. That costs two random reads, one in the index and one in the log. So commands first stay
//! [`pending`](crate::pending), where look-ups find them. Appended commands are applied some at a time, and
//! later in a cold store, so that their reads overlap. Commands that an open found after the checkpoint are applied when their key is
//! written, when something needs the whole index, or by the background. A rebuild applies the whole log.
//!
//! **Invariants.** Commands with one hash are applied in the order of the log. A command is in the index before it
//! stops being pending. Commands are applied only under the writer's lock. A pending frame counts as live, and so does
//! the frame that it replaces.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;

use lsfs::codec::Pointer;
use lsfs::{Entry, SegmentSet};

use crate::error::{Error, Result};
use crate::hint::HashedPlace;
use crate::inner::{CallGuard, Inner, Writer};
use crate::log::{LogPlace, command_of, listed_segments, missing};
use crate::lookup::{Damaged, SharedTable};
use crate::lost::LOST_MAX;
use crate::pending::{ApplyQueue, Replaces};
use crate::segments::Hit;

/// An open that reads this many commands applies them, to limit memory.
pub(crate) const PENDING_COMMANDS_MAX: usize = 1 << 20;
/// Number of hashes whose commands are applied each time the writer's lock is taken.
const HASHES_PER_LOCK: usize = 64;
/// Number of times that a background step takes the lock.
const LOCKS_PER_STEP: usize = 64;

/// A log, and the index to which its commands are applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applier<'a> {
    pub(crate) log: &'a SegmentSet,
    pub(crate) table: &'a SharedTable,
}

impl Applier<'_> {
    /// Applies the queued commands in order, and removes them from the queue. After an error the rest stays there.
    pub(crate) fn apply(&self, writer: &mut Writer, queue: &mut ApplyQueue) -> Result<()> {
        self.apply_all_but(0, writer, queue)
    }

    fn apply_all_but(&self, kept: usize, writer: &mut Writer, queue: &mut ApplyQueue) -> Result<()> {
        let mut left = 0..queue.commands.len().saturating_sub(kept);
        let mut outcome = Ok(());
        while !left.is_empty() && outcome.is_ok() {
            outcome = self.apply_independent(&mut left, writer, queue);
        }
        queue.remove_oldest(left.start);
        outcome
    }

    /// Applies the first of these commands, up to one that replaces another of them, and takes them out of `left`.
    fn apply_independent(
        &self,
        left: &mut Range<usize>,
        writer: &mut Writer,
        queue: &mut ApplyQueue,
    ) -> Result<()> {
        let commands = queue.independent(left.clone());
        let unknown: Vec<(u64, &[u8])> = commands
            .iter()
            .filter_map(|command| match &command.replaces {
                Replaces::LastOf(key) => Some((command.hash, &queue.keys[key.clone()])),
                Replaces::Known(_) => None,
            })
            .collect();
        {
            let table = self.table.read();
            commands.iter().for_each(|command| table.index.prefetch_for_change(command.hash));
        }
        let (found, were_cached) = self.table.find_each_in_index(self.log, &unknown, Damaged::Ignore)?;
        let mut found = found.into_iter();
        let mut applied: Vec<(Option<Hit>, u8, Pointer)> = Vec::with_capacity(commands.len());
        let outcome = {
            let mut table = self.table.write();
            commands.iter().try_for_each(|command| {
                let old = match command.replaces {
                    Replaces::Known(hit) => hit,
                    Replaces::LastOf(_) => found.next().expect("each of these was looked up"),
                };
                table.point_at(self.log, command.hash, old.as_ref(), command.pointer)?;
                applied.push((old, command.kind, command.pointer));
                Ok(())
            })
        };
        for (old, kind, pointer) in &applied {
            writer.count_replaced(old.as_ref(), *kind, *pointer);
        }
        self.log.release_each(applied.iter().filter_map(|(old, ..)| Some(old.as_ref()?.pointer)));
        left.start += applied.len();
        queue.count_read(were_cached);
        outcome
    }
}

impl Inner {
    pub(crate) fn applier(&self) -> Applier<'_> {
        Applier { log: &self.log, table: &self.table }
    }

    /// Makes appended commands pending: look-ups find them from now on, and they will be applied.
    pub(crate) fn add_pending<'a>(
        &self,
        writer: &mut Writer,
        commands: impl IntoIterator<Item = (&'a [u8], u64, u8, Pointer, Replaces<&'a [u8]>)>,
    ) {
        let notes_keys = self.notes_keys();
        if notes_keys {
            writer.recent.begin_batch(writer.log_end, writer.keys, self.memory_max());
        }
        let mut table = self.table.write();
        for (key, hash, kind, pointer, replaces) in commands {
            if notes_keys {
                writer.recent.push(key, kind, pointer);
            }
            if table.pending.last_appended_segment() != Some(pointer.segment) {
                // Gives the segment a slot, which look-ups need. Slots do not run out: there are more than a log has
                // segments.
                let _address = table.slots.address(LogPlace::of(pointer));
            }
            table.pending.push_appended(hash, LogPlace::of(pointer));
            writer.to_apply.push(hash, kind, pointer, replaces);
            writer.count_appended(hash, pointer);
        }
    }

    /// Prepares for a command with this hash. If it will be looked up, a cold store requests the frame that it replaces.
    pub(crate) fn expect_command(&self, writer: &mut Writer, hash: u64, is_looked_up: bool) -> Result<()> {
        if is_looked_up && writer.to_apply.is_cold() {
            writer.to_apply.count_read(self.table.fetch(&self.log, hash)?);
        }
        self.apply_opened(writer, hash)
    }

    /// What an unconditional set replaces. A cold store asks the sorted parts, or has the disk read that frame until the set
    /// is applied.
    pub(crate) fn replaced_by_set<'a>(
        &self,
        writer: &mut Writer,
        key: &'a [u8],
        hash: u64,
    ) -> Result<Replaces<&'a [u8]>> {
        if !writer.to_apply.is_cold() {
            return Ok(Replaces::LastOf(key));
        }
        if self.runs.serves_sets.load(Ordering::Relaxed)
            && let Some(hit) = self.table.newest_candidate(hash)?.and_then(|at| self.runs.identify(key, at))
        {
            writer.to_apply.count_read(false);
            return Ok(Replaces::Known(Some(hit)));
        }
        writer.to_apply.count_read(self.table.fetch(&self.log, hash)?);
        Ok(Replaces::LastOf(key))
    }

    /// Applies all commands that were appended since [`Inner::complete_index`], also the deferred ones.
    pub(crate) fn apply_appended(&self, writer: &mut Writer) -> Result<()> {
        self.apply_appended_but(0, writer)?;
        while self.has_opened.load(Ordering::Relaxed) {
            if !self.apply_some_opened_with(writer)? {
                break;
            }
        }
        Ok(())
    }

    /// Empties the queue after it has failed on an unreadable sector, and returns any other error. Its commands are then
    /// applied by hash, like those of an open, so the one that needs that sector holds up only its own key.
    pub(crate) fn defer_appended(&self, writer: &mut Writer, error: Error) -> Result<()> {
        let mut table = self.table.write();
        if !error.is_unreadable() || !table.pending.defer_appended() {
            return Err(error);
        }
        self.has_opened.store(table.pending.has_opened(), Ordering::Relaxed);
        let count = writer.to_apply.commands.len();
        writer.to_apply.remove_oldest(count);
        tracing::error!(%error, "checkpoints and compaction fail until this can be read, or the store is repaired");
        Ok(())
    }

    /// Applies the queue of appended commands. The newest `kept` stay pending.
    pub(crate) fn apply_appended_but(&self, kept: usize, writer: &mut Writer) -> Result<()> {
        if writer.to_apply.commands.len() <= kept {
            return Ok(());
        }
        let mut queue = std::mem::take(&mut writer.to_apply);
        let count = queue.commands.len();
        let outcome = self.applier().apply_all_but(kept, writer, &mut queue);
        self.table.write().pending.applied_appended(count - queue.commands.len());
        writer.to_apply = queue;
        outcome
    }

    /// Applies the commands with this hash that the open found.
    fn apply_opened(&self, writer: &mut Writer, hash: u64) -> Result<()> {
        while self.has_opened.load(Ordering::Relaxed) {
            let oldest = self.table.read().pending.oldest(hash);
            let Some(command) = oldest else { return Ok(()) };
            match self.read_command(command.place) {
                Ok(entry) => {
                    let mut queue = ApplyQueue::default();
                    queue.push_entry(self.hasher, &entry)?;
                    self.applier().apply(writer, &mut queue)?;
                }
                // A read error may pass, and a loss is permanent.
                Err(error) if error.is_corruption() && !error.is_unreadable() => self.lose(command, error)?,
                Err(error) => return Err(error),
            }
            let mut table = self.table.write();
            table.pending.applied(hash, command);
            self.has_opened.store(table.pending.has_opened(), Ordering::Relaxed);
        }
        Ok(())
    }

    fn read_command(&self, LogPlace { segment, position }: LogPlace) -> Result<Entry> {
        let entry = match self.log.read_at(segment, position) {
            Err(lsfs::Error::Gone { .. }) if self.is_listed(segment) => return Err(missing(segment)),
            other => other?,
        };
        command_of(&entry)?;
        Ok(entry)
    }

    /// Records a damaged command as lost. Reads of keys with its hash fail until the key is written again.
    fn lose(&self, command: HashedPlace, error: Error) -> Result<()> {
        let mut table = self.table.write();
        if table.lost.commands().len() >= LOST_MAX {
            return Err(error);
        }
        let LogPlace { segment, position } = command.place;
        tracing::error!(%error, segment, position, "a command is lost: keys that may be its own cannot be read until they are set or removed");
        table.lost.add(command);
        Ok(())
    }

    /// Applies some of the commands that the open found. Returns `false` if none are left.
    fn apply_some_opened(&self) -> Result<bool> {
        let _call = CallGuard::enter();
        self.apply_some_opened_with(&mut self.writer())
    }

    fn apply_some_opened_with(&self, writer: &mut Writer) -> Result<bool> {
        for _ in 0..HASHES_PER_LOCK {
            let hash = self.table.read().pending.any_hash();
            match hash {
                Some(hash) => self.apply_opened(writer, hash)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Applies all pending commands.
    pub(crate) fn apply_all(&self) -> Result<()> {
        {
            let _call = CallGuard::enter();
            self.apply_appended_but(0, &mut self.writer())?;
        }
        let mut are_left = self.has_opened.load(Ordering::Relaxed);
        while are_left {
            are_left = self.apply_some_opened()?;
        }
        Ok(())
    }

    /// Applies all pending commands, and removes the addresses in segments that were gone at the open. The index is
    /// then what a replay of the whole log would make.
    pub(crate) fn complete_index(&self) -> Result<()> {
        self.apply_all()?;
        let mut next = 0;
        loop {
            let mut writer = self.writer();
            let mut table = self.table.write();
            if !table.index.has_obsolete() {
                return Ok(());
            }
            match table.index.remove_obsolete(next)? {
                ControlFlow::Continue(page) => next = page,
                ControlFlow::Break(removed) => {
                    // `open::count_from` counted the removes among them as keys.
                    writer.keys = writer.keys.saturating_sub(removed);
                    let there = listed_segments(&self.log.segments());
                    let gone: Vec<u32> =
                        table.slots.numbers().filter(|number| !there.contains(number)).collect();
                    gone.into_iter().for_each(|number| table.slots.forget(number));
                    return Ok(());
                }
            }
        }
    }

    /// The part of a background step that applies commands. Returns `false` if the open left none.
    pub(crate) fn apply_step(&self) -> Result<bool> {
        if !self.has_opened.load(Ordering::Relaxed) {
            return Ok(false);
        }
        for _ in 0..LOCKS_PER_STEP {
            if !self.apply_some_opened()? {
                break;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::FileExt;

    use lsfs::Durability;
    use lsfs_proof::Choices;

    use super::*;
    use crate::{KvStore, Options};

    const KEYS: u64 = 3000;

    fn key(n: u64) -> String {
        format!("key-{n}")
    }

    /// A store with all keys in a run, whose sets believe that the log is beyond memory if `serves_sets`.
    fn filled(dir: &std::path::Path, serves_sets: bool) -> KvStore {
        let (durability, segment_bytes) = (Durability::Buffer, 1 << 20);
        let options = Options { durability, segment_bytes, background: false, ..Options::default() };
        let store = KvStore::open_with(dir, options).unwrap();
        (0..KEYS).for_each(|n| store.put(key(n), "old").unwrap());
        // The end of an active segment is read from memory, where no damage reaches it.
        store.inner().log.seal().unwrap();
        store.compact(|_| true).unwrap();
        assert_eq!(store.stats().sorted_runs, 1);
        store.inner().runs.serves_sets.store(serves_sets, Ordering::Relaxed);
        store
    }

    fn put_cold(store: &KvStore, key: &str, value: &[u8]) {
        store.inner().writer().to_apply.count_read(false);
        store.put(key, value).unwrap();
    }

    /// Changes each key that begins so, in the files with such a name.
    fn damage(dir: &std::path::Path, name: &str) {
        let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
        for file in files.filter(|file| file.file_name().to_str().unwrap().contains(name)) {
            let bytes = std::fs::read(file.path()).unwrap();
            let file = std::fs::File::options().write(true).open(file.path()).unwrap();
            for (at, _) in bytes.windows(4).enumerate().filter(|(_, four)| four == b"key-") {
                file.write_all_at(b"K", at as u64).unwrap();
            }
        }
    }

    #[test]
    fn a_cold_set_does_not_read_a_frame_that_a_run_names() {
        for serves_sets in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let store = filled(dir.path(), serves_sets);
            damage(&dir.path().join("log"), ".seg");
            (0..KEYS).for_each(|n| put_cold(&store, &key(n), b"new"));
            // A damaged frame hides that its key was there. A few keys share their tags, and are read in any case.
            let read_frames = store.stats().keys - KEYS;
            assert_eq!(read_frames < KEYS / 2, serves_sets, "{read_frames}");
        }
    }

    #[test]
    fn a_cold_set_replaces_the_set_that_has_cured_a_damaged_frame() {
        let dir = tempfile::tempdir().unwrap();
        let store = filled(dir.path(), false);
        damage(&dir.path().join("log"), ".seg");
        for value in ["cured", "last"] {
            (0..KEYS).for_each(|n| put_cold(&store, &key(n), value.as_bytes()));
            store.inner().apply_all().unwrap();
            assert!((0..KEYS).all(|n| store.get(key(n)).unwrap().unwrap() == value));
            store.inner().runs.serves_sets.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn sets_that_ask_the_runs_count_as_those_that_read_the_log() {
        let counts = [(false, false), (true, false), (true, true)].map(|(serves_sets, damages_run)| {
            let dir = tempfile::tempdir().unwrap();
            let (store, mut choices) = (filled(dir.path(), serves_sets), Choices::new(1));
            if damages_run {
                damage(dir.path(), "run-");
            }
            let mut model = BTreeMap::from_iter((0..KEYS).map(|n| (key(n), b"old".to_vec())));
            for step in 1..=4 * KEYS {
                let (key, value) = (key(choices.below(KEYS + 500)), vec![step as u8; step as usize % 50]);
                if choices.below(5) == 0 {
                    assert_eq!(store.delete(&key).unwrap(), model.remove(&key).is_some());
                } else {
                    put_cold(&store, &key, &value);
                    model.insert(key, value);
                }
                if step % 1000 == 0 {
                    // The new part has commands that are still pending.
                    store.inner().catch_up_runs(&mut store.inner().runs.state()).unwrap();
                }
            }
            assert!(model.iter().all(|(key, value)| store.get_bytes(key).unwrap().as_ref() == Some(value)));
            let stats = store.stats();
            assert_eq!((stats.keys, stats.index_rebuilds), (model.len() as u64, 0));
            stats.log_bytes - stats.stale_bytes
        });
        assert_eq!(counts, [counts[0]; 3], "live bytes");
    }
}
