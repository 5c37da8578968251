//! Checkpoints: they write the changed pages of the index, then a root that names the pages and the part of the log
//! that they cover.
//!
//! **Invariant.** A durable checkpoint points only to durable frames: the log is synced before the pages are written.

use crate::error::{Error, Result};
use crate::hint::{HintFile, Hints, NextHint};
use crate::index::{FREE_PLACES_MAX, IndexStats, PAGE_BYTES};
use crate::inner::{CallGuard, Inner, Maintenance, Writer};
use crate::policy::{self, IndexPages, Uncovered};
use crate::root::{NO_SLOT, Root, RootSegment};

/// While the store is open, the index gives back free pages only in stretches of at least this many.
const RELEASED_PAGES_MIN: usize = 8;

impl Inner {
    pub(crate) fn checkpoint_is_due(&self) -> bool {
        let (uncovered, index_bytes) = self.uncovered();
        uncovered.permille_to_checkpoint(index_bytes, self.options.unit_bytes()) >= 1000
    }

    /// The log after the last checkpoint, and the number of index bytes that the next one writes.
    pub(crate) fn uncovered(&self) -> (Uncovered, u64) {
        let uncovered = self.writer().uncovered();
        let dirty_pages = self.table.read().index.stats().dirty_pages;
        (uncovered, (dirty_pages * PAGE_BYTES) as u64)
    }

    /// Bytes that the open store takes beside its log, and a closed one would not. Less of the log may be stale for
    /// them.
    pub(crate) fn bytes_beside_log(&self, writer: &Writer) -> u64 {
        let IndexStats { pages, dirty_pages, file_pages, free_pages, .. } = self.table.read().index.stats();
        let index_bytes = (dirty_pages * PAGE_BYTES) as u64;
        let uncovered = writer.uncovered();
        let permille = uncovered.permille_to_checkpoint(index_bytes, self.options.unit_bytes());
        let idle = file_pages.saturating_sub(pages + FREE_PLACES_MAX);
        let pages = IndexPages { dirty: dirty_pages as u64, free: free_pages as u64, idle: idle as u64 };
        pages.beside_log(permille) * PAGE_BYTES as u64 + uncovered.hint_bytes()
    }

    /// Writes a hint for the commands since the last hint, if there are enough. Then an open need not read them.
    pub(crate) fn write_hint(&self, maintenance: &mut Maintenance) -> Result<()> {
        let Some(hints) = &mut maintenance.hints else { return Ok(()) };
        let (next_hint, end) = {
            let mut writer = self.writer();
            let (commands, bytes) = writer.next_hint.size();
            if !policy::is_hint_due(commands, bytes, self.options.unit_bytes()) {
                return Ok(());
            }
            (writer.next_hint.take(), writer.log_end)
        };
        let hint = next_hint.hint(hints.hinted_to, end);
        // This also moves the place where the log's own recovery begins.
        let written = self.log.checkpoint().map_err(Error::from);
        let written = written.and_then(|()| hints.append(&self.options.env, &self.dir, &hint));
        if written.is_err() {
            self.writer().next_hint.put_back(next_hint);
        }
        written
    }

    pub(crate) fn checkpoint(&self) -> Result<()> {
        let _call = CallGuard::enter();
        self.write_checkpoint(&mut self.maintenance())
    }

    /// Makes the log durable, and writes a checkpoint unless the disk is too full. Without it, the next open reads more.
    pub(crate) fn checkpoint_if_room(&self, maintenance: &mut Maintenance) -> Result<()> {
        match self.write_checkpoint(maintenance) {
            Err(error) if error.is_full() && maintenance.in_doubt.is_none() => {
                tracing::warn!(dir = %self.dir.display(), %error, "no checkpoint was written");
                Ok(self.log.sync()?)
            }
            other => other,
        }
    }

    pub(crate) fn write_checkpoint(&self, maintenance: &mut Maintenance) -> Result<()> {
        maintenance.check(&self.dir)?;
        self.complete_or_rebuild(maintenance)?;
        self.table.read().index.check_evicted()?;
        // Taken before the writer's lock, in the same order as `reclaim_compacted`.
        let reclaimable = self.reclaimable().clone();
        let (frozen, root, uncovered) = {
            let mut writer = self.writer();
            self.apply_appended(&mut writer)?;
            let mut table = self.table.write();
            let frozen = table.index.begin_checkpoint();
            let segments = self.log.segments();
            let slot_of = |number| table.slots.slot_of(number).unwrap_or(NO_SLOT);
            let segments = segments.iter().map(|info| {
                let removes = writer.removes.get(&info.number).copied().unwrap_or_default();
                RootSegment {
                    // The segment may be reclaimed at any moment, and no address points into it.
                    slot: if reclaimable.contains(&info.number) { NO_SLOT } else { slot_of(info.number) },
                    number: info.number,
                    stale_bytes: info.total_bytes - info.live_bytes,
                    remove_bytes: removes.bytes,
                    removes: removes.count,
                }
            });
            let root = Root {
                index: frozen.root(),
                log_end: writer.log_end,
                keys: writer.keys,
                segments: segments.collect(),
                lost: table.lost.commands().to_vec(),
            };
            let uncovered = (writer.uncovered_bytes, writer.uncovered_commands, writer.next_hint.take());
            (writer.uncovered_bytes, writer.uncovered_commands) = (0, 0);
            if self.options.background {
                writer.next_hint = NextHint::beginning_with(Vec::new(), 0);
            }
            (frozen, root, uncovered)
        };
        let final_data = maintenance.check(&self.dir)?;
        let written =
            self.log.sync().map_err(Error::from).and_then(|()| frozen.write(&self.options.env, &self.dir));
        let written = written.and_then(|()| Ok(final_data.set(&root.encode())?));
        // If there was only no room for the root, nothing of it was written.
        if let Some(error) = written.as_ref().err().filter(|_| final_data.failure().is_some()) {
            maintenance.in_doubt = Some(error.clone());
            return Err(error.clone());
        }
        if let Err(error) = written {
            // The last room on the disk is for removes and compaction.
            if error.is_full()
                && let Err(error) = frozen.release()
            {
                tracing::warn!(dir = %self.dir.display(), %error, "the index keeps space that it does not need");
            }
            self.table.write().index.checkpoint_failed(frozen);
            let mut writer = self.writer();
            let (uncovered_bytes, uncovered_commands, next_hint) = uncovered;
            writer.uncovered_bytes += uncovered_bytes;
            writer.uncovered_commands += uncovered_commands;
            writer.next_hint.put_back(next_hint);
            return Err(error);
        }
        tracing::debug!(pages = frozen.dirty_pages(), keys = root.keys, log_end = ?root.log_end, "checkpoint");
        self.table.write().index.checkpoint_done(frozen);
        self.release_index_space(RELEASED_PAGES_MIN);
        if self.options.background {
            let (place, index_id) = (root.log_end, root.index.file_id);
            maintenance.hints = Some(match maintenance.hints.take() {
                Some(hints) => hints.restart(place, index_id),
                None => HintFile::after(place, index_id, &Hints::default()),
            });
        }
        let log_bytes: u64 = self.log.segments().iter().map(|info| info.total_bytes).sum();
        if let Some(bytes) = policy::reserve_bytes(root.keys, log_bytes, self.options.unit_bytes()) {
            lsfs::reserve::keep(&self.options.env, &self.dir, bytes);
        }
        Ok(())
    }

    /// Gives back the space of index pages that no checkpoint needs any more, in stretches of at least `least` pages.
    pub(crate) fn release_index_space(&self, least: usize) {
        let space = self.table.write().index.withhold_free(least);
        if space.is_empty() {
            return;
        }
        let released = space.release();
        self.table.write().index.given_back(&space, released.is_ok());
        if let Err(error) = released {
            tracing::warn!(dir = %self.dir.display(), %error, "the index keeps space that it does not need");
        }
    }
}
