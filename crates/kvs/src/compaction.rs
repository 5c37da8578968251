//! Compaction: it moves live frames out of segments with many stale bytes, and reclaims these segments.
//!
//! **Invariants.** Before a segment is reclaimed, the durable log has for each of its frames a copy or a newer command
//! elsewhere. Only a remove needs neither, once no older value is left that it could hide. So an address in a reclaimed
//! segment can be ignored. Segments are reclaimed inside calls of the owner, never in the background.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use lsfs::{Entry, SetSegmentInfo};

use crate::command::{Action, Command, encode_moved};
use crate::error::{Error, Result};
use crate::inner::{CallGuard, Inner, Maintenance, Writer, release};
use crate::log::{LogPlace, command_of};
use crate::pending::Replaces;
use crate::policy::{self, Aim, Allowance, SegmentBytes};
use crate::runs::Merging;
use crate::segments::Hit;

/// Bytes of frames that are moved each time the writer's lock is taken.
const MOVE_BYTES: usize = 64 << 10;
/// The live frames among so many units of a segment are moved in the order of their keys, so that a scan finds neighbours.
const ORDERED_UNITS: u64 = 8;
/// Frames that are looked up each time the lock of the table is taken.
const LOOKED_UP_FRAMES: usize = 512;

/// A frame that may have to be moved.
struct LiveFrame<'a> {
    entry: &'a Entry,
    command: Command<'a>,
    hash: u64,
    /// The address of this frame.
    address: u64,
    /// Whether the index is known to point to it. If not, the page of the index is not in memory.
    is_checked: bool,
}

impl Inner {
    /// Compacts in the writer's thread if the background cannot keep up. So the stale bytes stay bounded.
    pub(crate) fn catch_up(&self) {
        if !self.is_overdue() {
            return;
        }
        let _call = CallGuard::enter();
        let mut maintenance = self.maintenance();
        if let Err(error) = self.try_catch_up(&mut maintenance, Inner::is_overdue) {
            tracing::warn!(dir = %self.dir.display(), %error, "maintenance failed");
        }
    }

    /// Whether far more is stale than allowed.
    fn is_overdue(&self) -> bool {
        let (live, stale) = self.live_and_stale();
        // Measured by the most live bytes so far. While keys are removed, the store takes no more space than before, so
        // no writer needs to wait. And frames that were moved now would soon be stale.
        let most = self.most_live_bytes.fetch_max(live, Ordering::Relaxed).max(live);
        self.allowance(&self.writer()).is_exceeded(most, stale)
    }

    pub(crate) fn is_overdue_for_a_close(&self) -> bool {
        let (live, stale) = self.live_and_stale();
        policy::is_close_overdue(live, stale, self.options.unit_bytes())
    }

    fn allowance(&self, writer: &Writer) -> Allowance {
        Allowance {
            stale_percent: self.options.stale_percent.into(),
            unit_bytes: self.options.unit_bytes(),
            beside_bytes: self.bytes_beside_log(writer),
        }
    }

    fn live_and_stale(&self) -> (u64, u64) {
        let segments = self.log.segments();
        let live: u64 = segments.iter().map(|info| info.live_bytes).sum();
        (live, segments.iter().map(|info| info.total_bytes).sum::<u64>() - live)
    }

    pub(crate) fn try_catch_up(
        &self,
        maintenance: &mut Maintenance,
        is_overdue: impl Fn(&Inner) -> bool,
    ) -> Result<()> {
        while is_overdue(self) {
            let victim = self.victim(maintenance, Aim::Usual);
            if let Some(victim) = victim {
                self.compact(maintenance, victim)?;
            }
            self.reclaim_compacted()?;
            if victim.is_none() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Makes the copies durable. From then on the next call of the owner may reclaim these segments.
    fn hand_over(&self, segments: impl IntoIterator<Item = u32>) -> Result<()> {
        self.log.sync()?;
        self.reclaimable().extend(segments);
        self.has_reclaimable.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Reclaims the compacted segments that no view needs.
    pub(crate) fn reclaim_compacted(&self) -> Result<()> {
        let _call = CallGuard::enter();
        self.remove_obsolete_runs();
        let mut reclaimable = self.reclaimable();
        let pinned_to = self.runs.pinned_to();
        let (kept, free): (Vec<u32>, Vec<u32>) = reclaimable.iter().partition(|&&number| number <= pinned_to);
        if !free.is_empty() {
            self.log.reclaim(&free)?;
            let mut writer = self.writer();
            let mut table = self.table.write();
            for number in free {
                table.slots.forget(number);
                writer.removes.remove(&number);
            }
        }
        self.has_reclaimable.store(!kept.is_empty(), Ordering::Relaxed);
        *reclaimable = kept;
        Ok(())
    }

    /// The segment to compact next.
    pub(crate) fn victim(&self, maintenance: &Maintenance, aim: Aim) -> Option<u32> {
        let oldest = self.log.segments().first().map(|info| info.number);
        let segments = self.segment_bytes(maintenance);
        policy::victim(&segments, oldest, &self.allowance(&self.writer()), aim)
    }

    /// The segments that are not compacted yet.
    fn segment_bytes(&self, maintenance: &Maintenance) -> Vec<SegmentBytes> {
        let reclaimable = self.reclaimable().clone();
        let infos = self.log.segments();
        let writer = self.writer();
        let segments = infos.iter().filter(|info| !reclaimable.contains(&info.number));
        let bytes_of = |info: &SetSegmentInfo| SegmentBytes {
            number: info.number,
            total: info.total_bytes,
            live: info.live_bytes,
            removes: writer.removes.get(&info.number).map_or(0, |removes| removes.bytes),
            can_go: info.is_sealed && !maintenance.damaged.contains(&info.number),
        };
        segments.map(bytes_of).collect()
    }

    /// Merges small segments, if there are many. Each kill may leave one, so an open does this.
    pub(crate) fn merge_small_segments(&self) -> Result<()> {
        let _call = CallGuard::enter();
        let mut maintenance = self.maintenance();
        let small = policy::to_merge(&self.segment_bytes(&maintenance), self.options.unit_bytes());
        if small.is_empty() {
            return Ok(());
        }
        small.into_iter().try_for_each(|number| self.compact(&mut maintenance, number))?;
        self.reclaim_compacted()
    }

    /// Compacts a segment: moves its live frames to the end of the log.
    pub(crate) fn compact(&self, maintenance: &mut Maintenance, number: u32) -> Result<()> {
        self.compact_segment(maintenance, number, !self.fits_memory())
    }

    /// Whether the page cache can be expected to keep the whole log.
    pub(crate) fn fits_memory(&self) -> bool {
        self.log.stats().used_bytes <= lsfs::io::memory_bytes() / 2
    }

    /// With `is_ordered`, it spends time on an order that only scans from the disk gain by.
    fn compact_segment(&self, maintenance: &mut Maintenance, number: u32, is_ordered: bool) -> Result<()> {
        let group_bytes_max =
            if is_ordered { ORDERED_UNITS * self.options.unit_bytes() } else { MOVE_BYTES as u64 };
        self.complete_or_rebuild(maintenance)?;
        if self.log.segments().iter().any(|info| info.number == number && info.live_bytes == 0) {
            // Nothing is live, so it need not be read.
            return self.hand_over([number]);
        }
        // The oldest segment that is left when this one is gone. Compacted segments that are not reclaimed yet count.
        let oldest_left = self.log.segments().iter().map(|info| info.number).find(|&other| other != number);
        let mut entries = self.log.iter_from(number, 0);
        let (mut group, mut group_bytes) = (Vec::new(), 0);
        let mut is_moved = true;
        let is_repaired = self.report.left_out.iter().any(|left_out| left_out.segment == number);
        loop {
            let entry = match entries.next_entry() {
                Ok(entry) => entry.filter(|entry| entry.pointer.segment == number),
                // The repair has already reported this frame as left out.
                Err(error) if error.is_corruption() && is_repaired => {
                    entries.skip_damage()?;
                    continue;
                }
                // Nothing is reclaimed meanwhile, so `Gone` means that the file was removed by somebody else.
                Err(error) if error.is_corruption() || matches!(error, lsfs::Error::Gone { .. }) => {
                    maintenance.keep_damaged(number, &error.into());
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            };
            let is_end = entry.is_none();
            group_bytes += entry.as_ref().map_or(0, |entry| entry.body.len() + size_of::<Entry>());
            group.extend(entry);
            if is_end || group_bytes as u64 >= group_bytes_max {
                match self.move_live(&group, oldest_left, is_ordered) {
                    Ok(is_whole) => is_moved &= is_whole,
                    // The segment has a frame that is no valid command, or a lost one.
                    Err(error) if error.is_corruption() && error.index_damage().is_none() => {
                        maintenance.keep_damaged(number, &error);
                        return Ok(());
                    }
                    Err(error) => {
                        self.rebuild_within(maintenance, &error)?;
                        // The new index has the removes again that were dropped here. So the segment must be compacted
                        // once more.
                        return Ok(());
                    }
                }
                group.clear();
                group_bytes = 0;
            }
            if is_end {
                break;
            }
        }
        if !is_moved {
            maintenance.damaged.insert(number);
            return Ok(());
        }
        tracing::debug!(segment = number, "compacted");
        self.hand_over([number])
    }

    /// The last step of a repair: compacts and reclaims the segments with damaged frames. After that the whole log
    /// verifies, so scans and backups work, too.
    pub(crate) fn drop_damaged_segments(&self) -> Result<()> {
        let damaged: BTreeSet<u32> = self.report.left_out.iter().map(|left_out| left_out.segment).collect();
        if damaged.is_empty() {
            return Ok(());
        }
        let _call = CallGuard::enter();
        // Keys go back to what they had before without a change in the log. A missing segment ends the feeds that would
        // not notice, before anything is dropped.
        self.log.seal()?;
        let empty = self.log.seal()?;
        self.log.reclaim(&[empty])?;
        let mut maintenance = self.maintenance();
        damaged.into_iter().try_for_each(|number| self.compact(&mut maintenance, number))?;
        drop(maintenance);
        self.reclaim_compacted()?;
        self.checkpoint()
    }

    /// Appends the live frames among these again, and drops removes that hide nothing any more. Returns `false` if a
    /// frame had to stay: a lost command may be newer, and a copy would count as newer than that one.
    fn move_live(&self, group: &[Entry], oldest_left: Option<u32>, is_ordered: bool) -> Result<bool> {
        let mut live = Vec::new();
        for entries in group.chunks(LOOKED_UP_FRAMES) {
            let mut frames = Vec::with_capacity(entries.len());
            for entry in entries {
                let command = command_of(entry)?;
                let hash = self.hasher.hash(command.key);
                frames.push(LiveFrame { entry, command, hash, address: 0, is_checked: false });
            }
            // First without the writer's lock: most frames are stale, and stay stale. Only the others are checked again
            // under the lock.
            live.extend(self.live_of(frames)?);
        }
        if !is_ordered && !live.is_empty() {
            return self.move_if_live(live, oldest_left);
        }
        live.sort_unstable_by_key(|frame| frame.command.key);
        let (mut live, mut is_whole) = (live.into_iter(), true);
        while live.len() > 0 {
            let mut bytes = 0;
            let fitting = live.as_slice().iter().take_while(|frame| {
                bytes += frame.entry.body.len();
                bytes <= MOVE_BYTES
            });
            let count = fitting.count().max(1);
            // Once more without the lock, which gives writers their turn, and brings the pages of the index back.
            let piece = self.live_of(live.by_ref().take(count).collect())?;
            is_whole &= self.move_if_live(piece, oldest_left)?;
        }
        Ok(is_whole)
    }

    /// The part of [`Inner::move_live`] that holds the writer's lock.
    fn move_if_live(&self, live: Vec<LiveFrame<'_>>, oldest_left: Option<u32>) -> Result<bool> {
        let mut writer = self.writer();
        // A copy must not hide a command that was written meanwhile.
        self.apply_appended(&mut writer)?;
        let is_needless =
            |frame: &LiveFrame<'_>| hides_nothing(&frame.command, frame.entry.pointer.segment, oldest_left);
        let live = self.live_of(live)?;
        let (doubtful, live): (Vec<_>, Vec<_>) = {
            let table = self.table.read();
            let is_doubtful = |frame: &LiveFrame<'_>| {
                table.lost.after(frame.hash, LogPlace::of(frame.entry.pointer)).is_some()
            };
            live.into_iter().partition(is_doubtful)
        };
        let (needless, moved): (Vec<_>, Vec<_>) = live.into_iter().partition(is_needless);
        for LiveFrame { entry, hash, address, .. } in needless {
            self.table.write().index.remove(hash, address)?;
            writer.uncount_remove(entry.pointer);
            release(&self.log, entry.pointer);
        }
        self.move_all(&mut writer, &moved)?;
        self.apply_appended(&mut writer)?;
        Ok(doubtful.is_empty())
    }

    /// The frames to which the index points, with their addresses.
    fn live_of<'a>(&self, mut frames: Vec<LiveFrame<'a>>) -> Result<Vec<LiveFrame<'a>>> {
        {
            let table = self.table.read();
            frames.iter().for_each(|frame| table.index.prefetch(frame.hash));
            frames.retain_mut(|frame| {
                let place = LogPlace::of(frame.entry.pointer);
                let Some(address) = table.slots.known_address(place) else { return false };
                frame.address = address;
                let candidates = table.index.candidates(frame.hash);
                frame.is_checked = candidates.is_some();
                candidates.is_none_or(|mut candidates| candidates.any(|candidate| candidate == address))
            });
        }
        if frames.iter().all(|frame| frame.is_checked) {
            return Ok(frames);
        }
        let mut live = Vec::with_capacity(frames.len());
        for frame in frames {
            if frame.is_checked || self.live_address(frame.entry, frame.hash)? == Some(frame.address) {
                live.push(frame);
            }
        }
        Ok(live)
    }

    /// Appends live frames again, and makes the copies pending.
    fn move_all(&self, writer: &mut Writer, frames: &[LiveFrame<'_>]) -> Result<()> {
        let copies: Vec<_> = frames
            .iter()
            .map(|LiveFrame { entry, command, .. }| {
                encode_moved(entry.kind, &entry.body, command, entry.pointer.segment)
            })
            .collect();
        let mut placed = Vec::with_capacity(copies.len());
        let appended = self
            .log
            .append_each(copies.iter().map(|copy| (copy.kind, copy.parts())), |pointer| placed.push(pointer));
        // Also after an error, because the first copies may be in the log.
        let commands = frames.iter().zip(&copies).zip(placed).map(|((frame, copy), pointer)| {
            let old = Hit::of(frame.address, frame.entry.head());
            (frame.command.key, frame.hash, copy.kind, pointer, Replaces::Known(Some(old)))
        });
        self.add_pending(writer, commands);
        Ok(appended?)
    }

    /// The frame's address, if the index points to it.
    pub(crate) fn live_address(&self, entry: &Entry, hash: u64) -> Result<Option<u64>> {
        let place = LogPlace::of(entry.pointer);
        {
            let table = self.table.read();
            let Some(address) = table.slots.known_address(place) else { return Ok(None) };
            if let Some(mut candidates) = table.index.candidates(hash) {
                return Ok(candidates.find(|&candidate| candidate == address));
            }
        }
        let mut table = self.table.write();
        let Some(address) = table.slots.known_address(place) else { return Ok(None) };
        Ok(table.index.load_candidates(hash)?.contains(&address).then_some(address))
    }

    /// Compacts every segment that is worth it, and reclaims it.
    pub(crate) fn compact_all(&self, mut progress: impl FnMut(u64) -> bool) -> Result<()> {
        let _call = CallGuard::enter();
        let mut done = 0;
        {
            let mut maintenance = self.maintenance();
            maintenance.check(&self.dir)?;
            // The stale bytes are known only after all commands were applied.
            self.complete_or_rebuild(&mut maintenance)?;
            // This also finishes the seal of a full segment, which can then be compacted.
            self.log.sync()?;
            self.reclaim_compacted()?;
            let is_active_worth_it = self.log.segments().last().is_some_and(|active| {
                policy::is_worth_sealing(active.total_bytes, active.total_bytes - active.live_bytes)
            });
            if is_active_worth_it {
                match self.log.seal().map_err(Error::from) {
                    // Reclaiming stale segments may make room for the next one.
                    Err(error) if error.is_full() => self.try_free_space().map(drop)?,
                    other => drop(other?),
                }
            }
            while let Some(victim) = self.victim(&maintenance, Aim::All) {
                match self.compact_segment(&mut maintenance, victim, true) {
                    Err(error) if error.is_full() && self.use_reserve() => {
                        self.compact_segment(&mut maintenance, victim, true)?;
                    }
                    other => other?,
                }
                self.reclaim_compacted()?;
                done += 1;
                if !progress(done) {
                    break;
                }
            }
        }
        self.checkpoint_if_room(&mut self.maintenance())?;
        let sorted = self.sort_log(&mut self.maintenance(), Merging { is_of_all: true, keys_max: u64::MAX });
        self.remove_obsolete_runs();
        match sorted {
            // Scans report this damage when they meet it.
            Err(error) if error.is_full() || error.is_corruption() => {
                tracing::warn!(dir = %self.dir.display(), %error, "no sorted run was written");
                Ok(())
            }
            other => other,
        }
    }

    /// For a full disk, inside a call of the owner: reclaims the segments that have no live frames, which takes no
    /// space. Returns whether there were any.
    pub(crate) fn free_space(&self) -> bool {
        let _call = CallGuard::enter();
        let _maintenance = self.maintenance();
        match self.try_free_space() {
            Ok(freed) => freed,
            Err(error) => {
                tracing::warn!(dir = %self.dir.display(), %error, "no space could be given back");
                false
            }
        }
    }

    /// For a full disk: gives up the reserve file, so that removes and compaction can be written. Returns whether there
    /// was one.
    pub(crate) fn use_reserve(&self) -> bool {
        lsfs::reserve::give_up(&self.options.env, &self.dir)
    }

    fn try_free_space(&self) -> Result<bool> {
        let had_some = self.has_reclaimable.load(Ordering::Relaxed);
        if let Err(error) = self.apply_all() {
            tracing::warn!(dir = %self.dir.display(), %error, "not everything that is stale is known");
        }
        self.reclaim_compacted()?;
        // Some compacted segments may be kept by views.
        let kept = self.reclaimable().clone();
        let is_dead =
            |info: &SetSegmentInfo| info.is_sealed && info.live_bytes == 0 && !kept.contains(&info.number);
        let dead: Vec<u32> =
            self.log.segments().into_iter().filter(is_dead).map(|info| info.number).collect();
        if dead.is_empty() {
            return Ok(had_some);
        }
        self.hand_over(dead)?;
        self.reclaim_compacted()?;
        Ok(true)
    }
}

/// Whether a remove hides no older value if only the segments from `oldest_left` on remain.
fn hides_nothing(command: &Command<'_>, segment: u32, oldest_left: Option<u32>) -> bool {
    match command.action {
        Action::Set(_) => false,
        Action::Remove { born } => oldest_left.is_none_or(|oldest| oldest > born.unwrap_or(segment)),
    }
}
