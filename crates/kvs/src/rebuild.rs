//! Rebuilding the index from the log, while the store is open.
//!
//! The index is derived from the log. So a call that meets a damaged index does not fail: the whole index is rebuilt,
//! once, and the call is repeated.
//!
//! **Invariants.** The order of locks is that of [`store`](crate::store). While the log is read, nobody writes, and
//! gets use the old index. The old index file stays until a durable checkpoint names the new one.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use lsfs::SegmentSet;

use crate::apply::Applier;
use crate::error::{Error, Result, without_index};
use crate::index::{Index, KeyHasher};
use crate::inner::{CallGuard, Inner, Maintenance, OpenReport, Writer};
use crate::left_out::LeftOut;
use crate::log::{LogPlace, missing};
use crate::lookup::{Damaged, SharedTable, Table};
use crate::pending::ApplyQueue;
use crate::segments::SegmentSlots;

/// Applies all durable commands of the log. With `repair`, damaged ones are left out.
pub(crate) fn replay(
    applier: Applier<'_>,
    hasher: KeyHasher,
    writer: &mut Writer,
    repair: bool,
) -> Result<OpenReport> {
    let mut report = OpenReport { rebuilt: true, ..OpenReport::default() };
    let mut entries = applier.log.iter();
    let mut queue = ApplyQueue::default();
    loop {
        let entry = match entries.next_entry() {
            Ok(entry) => entry,
            // Nothing is reclaimed meanwhile, so the file is missing.
            Err(lsfs::Error::Gone { .. }) => {
                return Err(without_index(missing(LogPlace::next_of(&entries).segment)));
            }
            Err(error) if error.is_corruption() && repair => {
                let Some(skipped) = entries.skip_damage()? else { return Err(error.into()) };
                tracing::warn!(%error, segment = skipped.segment, positions = ?skipped.positions, "left out");
                report.left_out.push(LeftOut::new(&skipped));
                continue;
            }
            Err(error) => return Err(without_index(error.into())),
        };
        if let Some(entry) = &entry {
            let hash = queue.push_entry(hasher, entry).map_err(without_index)?;
            writer.count_appended(hash, entry.pointer);
            report.replayed += 1;
        }
        if entry.is_none() || queue.is_full() {
            applier.apply(writer, &mut queue).map_err(without_index)?;
        }
        if entry.is_none() {
            writer.log_end = LogPlace::next_of(&entries);
            for left_out in &mut report.left_out {
                let Some(key) = &left_out.key else { continue };
                let last = applier.table.find(applier.log, key, hasher.hash(key), Damaged::Ignore)?;
                left_out.compare_with(last.map(|last| (LogPlace::of(last.pointer), last.is_remove)));
            }
            return Ok(report);
        }
    }
}

impl Inner {
    /// Runs `call`, which holds no lock. If it meets a damaged index, rebuilds the index and runs `call` once more.
    pub(crate) fn rebuilding<T>(&self, mut call: impl FnMut() -> Result<T>) -> Result<T> {
        match call() {
            Ok(done) => Ok(done),
            Err(error) if error.index_damage().is_some() => {
                self.rebuild(&error)?;
                call()
            }
            Err(error) => Err(error),
        }
    }

    /// Rebuilds the index after this damage. The caller holds no lock.
    pub(crate) fn rebuild(&self, damage: &Error) -> Result<()> {
        let _call = CallGuard::enter();
        self.rebuild_within(&mut self.maintenance(), damage).map(drop)
    }

    /// As [`Inner::rebuild`], for a caller that holds the lock of maintenance. The report is empty if another thread
    /// has rebuilt the index since.
    pub(crate) fn rebuild_within(&self, maintenance: &mut Maintenance, damage: &Error) -> Result<OpenReport> {
        if let Some(failure) = &maintenance.rebuild_failure {
            return Err(failure.clone());
        }
        let Some(Error::IndexDamaged { path, .. }) = damage.index_damage() else {
            return Err(damage.clone());
        };
        if !self.table.read().index.is_at(path) {
            return Ok(OpenReport::default());
        }
        tracing::warn!(dir = %self.dir.display(), %damage, "rebuilding the index from the log");
        let report = match self.replace_index() {
            Ok(report) => report,
            Err(error) => {
                if error.is_corruption() && !error.is_unreadable() {
                    // Reading the log again would find the same damage.
                    maintenance.rebuild_failure = Some(error.clone());
                }
                return Err(error);
            }
        };
        self.rebuilds.fetch_add(1, Ordering::Relaxed);
        // Runs belong to an index file.
        self.runs.forget_runs();
        self.has_reclaimable.store(true, Ordering::Relaxed);
        let (env, dir) = (&self.options.env, &self.dir);
        let saved = self
            .write_checkpoint(maintenance)
            .and_then(|()| self.table.read().index.remove_other_files(env, dir));
        if let Err(error) = saved {
            tracing::warn!(dir = %dir.display(), %error, "the new index is in memory only, until the next checkpoint");
        }
        tracing::warn!(dir = %dir.display(), commands = report.replayed, "the index was rebuilt from the log");
        Ok(report)
    }

    /// As [`Inner::complete_index`], for maintenance. If the index is damaged, rebuilds it.
    pub(crate) fn complete_or_rebuild(&self, maintenance: &mut Maintenance) -> Result<()> {
        match self.complete_index() {
            Err(error) if error.index_damage().is_some() => {
                self.rebuild_within(maintenance, &error).map(drop)
            }
            other => other,
        }
    }

    fn replace_index(&self) -> Result<OpenReport> {
        // Held so that nothing is reclaimed meanwhile. Taken before the writer's lock, in the same order as
        // `reclaim_compacted`.
        let mut reclaimable = self.reclaimable();
        let mut writer = self.writer();
        // A replay reads what is durable.
        self.log.sync()?;
        let counts = self.log.segments();
        let made = self.replay_into_new();
        let (table, counted, report) = match made {
            Ok(made) => made,
            Err(error) => {
                for info in counts {
                    self.log.set_live_bytes(info.number, info.live_bytes)?;
                }
                let current = self.table.read();
                if let Err(error) = current.index.remove_other_files(&self.options.env, &self.dir) {
                    tracing::debug!(%error, "the index file that was begun was not removed");
                }
                return Err(error);
            }
        };
        *self.table.write() = table.into_inner();
        self.has_opened.store(false, Ordering::Relaxed);
        *writer = counted;
        // The new index points to removes again that compaction had dropped. So these segments must not be reclaimed.
        reclaimable.clear();
        Ok(report)
    }

    /// Makes a new index of the whole log, with the same hashes. Also counts keys and stale bytes from zero.
    fn replay_into_new(&self) -> Result<(SharedTable, Writer, OpenReport)> {
        let index = Index::create(&self.options.env, &self.dir, self.options.index_bytes, self.hasher)?;
        let table = SharedTable::new(Table::new(index, SegmentSlots::default()));
        let mut counted = Writer::new(0, HashMap::new());
        count_all_as_live(&self.log)?;
        let applier = Applier { log: &self.log, table: &table };
        let report = replay(applier, self.hasher, &mut counted, false)?;
        Ok((table, counted, report))
    }
}

/// Resets the counts of live bytes before the whole log is applied, which counts the stale ones.
pub(crate) fn count_all_as_live(log: &SegmentSet) -> Result<()> {
    for segment in log.segments() {
        log.set_live_bytes(segment.number, segment.total_bytes)?;
    }
    Ok(())
}
