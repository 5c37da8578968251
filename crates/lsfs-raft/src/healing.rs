//! Ends damage: reads unreadable entries again, and rewrites segments whose lost entries were restored.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::entries::Entries;
use crate::error::{Error, Result};
use crate::handle::OpenLog;
use crate::log::RaftLog;
use crate::losses::LostRange;
use crate::rewrite::encode;

/// A rewrite leaves this much of the disk free.
const FREE_BYTES_MIN: u64 = 32 << 20;

impl RaftLog {
    /// The [lost](RaftLog::lost) ranges with entries that the disk has failed to read, and that no repair has given up. They
    /// may become readable again, so do not replace them with anything but their copies.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn unreadable(&self) -> Result<Vec<LostRange>> {
        let handle = self.handle()?;
        let (mut lost, unreadable) = (handle.shared().lost(), handle.shared().unreadable().clone());
        lost.retain(|lost| unreadable.iter().any(|range| !overlap(range, &lost.indexes).is_empty()));
        Ok(lost)
    }

    /// Reads the [unreadable](RaftLog::unreadable) entries again. Returns how many are no longer lost.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn retry_unreadable(&self) -> Result<u64> {
        let handle = self.handle()?;
        let shared = handle.shared();
        let (unreadable, mut count) = (shared.unreadable().clone(), 0);
        for lost in shared.lost() {
            for range in unreadable.iter().map(|range| overlap(range, &lost.indexes)) {
                // A failed read can take seconds, so each end of the range gets one.
                let head = range.clone().take_while(|index| shared.retry(*index)).count();
                count += head
                    + (range.start + head as u64 + 1..range.end)
                        .rev()
                        .take_while(|index| shared.retry(*index))
                        .count();
            }
        }
        Ok(count as u64)
    }

    /// Whether [`RaftLog::rewrite_damaged`] may have work. It does not wait for the disk.
    pub fn may_need_rewrite(&self) -> bool {
        self.handle().is_ok_and(|handle| {
            let shared = handle.shared();
            shared.has_unchecked_overrides.load(Ordering::SeqCst) && shared.view().overrides.reach(0)
        })
    }

    /// Replaces each segment whose damaged entries were [restored](RaftLog::restore) with a new file that verifies, and returns
    /// their number. A segment with uncommitted entries is left for a later call. Others read and append meanwhile.
    ///
    /// # Errors
    /// [`Error::Lost`] if such a segment has more to restore; [`Error::Engine`] if the disk is full. The call can be repeated.
    pub fn rewrite_damaged(&self) -> Result<u64> {
        let handle = self.handle()?;
        let shared = handle.shared();
        shared.has_unchecked_overrides.store(false, Ordering::SeqCst);
        let (repaired, mut count, mut failure) = (shared.entries.lost_ranges(), 0, None);
        // Damage that a repair has named stays where it is, and a verification passes it.
        let is_damaged = |index: u64| {
            !repaired.iter().any(|range| range.contains(&index))
                && shared.entries.read(index).is_err_and(|error| error.is_corruption())
        };
        for segment in shared.entries.segments() {
            let restored: Vec<u64> =
                shared.view().overrides.within(segment.base_index..segment.next_index).collect();
            if !restored.into_iter().any(is_damaged) {
                continue;
            }
            let sealed = if segment.is_sealed { Ok(()) } else { self.rotate() };
            match sealed.and_then(|()| rewrite(&handle, segment.base_index)) {
                Ok(true) => count += 1,
                outcome => {
                    shared.has_unchecked_overrides.store(true, Ordering::SeqCst);
                    failure = failure.or(outcome.err());
                }
            }
        }
        failure.map_or(Ok(count), Err)
    }
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}

/// Writes the segment that begins at this index again. Returns `false` if it is not sealed and committed.
///
/// The overrides stay as they are, since a compaction may be changing them. If it replaces the segment first, the engine refuses this one.
fn rewrite(log: &OpenLog, base_index: u64) -> Result<bool> {
    let shared = log.shared();
    let committed = shared.commit_index().map_or(0, |commit| commit + 1);
    let segment = shared.entries.segments().into_iter().find(|segment| segment.base_index == base_index);
    let Some(segment) = segment.filter(|segment| segment.is_sealed && segment.next_index <= committed) else {
        return Ok(false);
    };
    let run = base_index..segment.next_index;
    if let Some(lost) = shared.lost().into_iter().find(|lost| !overlap(&lost.indexes, &run).is_empty()) {
        return Err(Error::Lost { lost });
    }
    let free_bytes = shared.env.disk.free_bytes(&shared.dir).unwrap_or(u64::MAX);
    if let needed_bytes @ 1.. = (segment.used_bytes + FREE_BYTES_MIN).saturating_sub(free_bytes) {
        return Err(lsfs::Error::NoSpace { path: shared.dir.clone(), needed_bytes }.into());
    }
    // The commit index becomes durable, so that these entries cannot be deleted after a crash either.
    log.turn()?.change_state(|_state| {})?;
    let (mut entries, mut failure) = (Entries::new(Arc::clone(shared), run.clone()).skip_gaps(), None);
    let mut records = std::iter::from_fn(|| entries.next_entry().transpose()).map(|entry| {
        entry.and_then(|entry| encode(shared, &entry)).map_err(|error| {
            failure = Some(error);
            lsfs::Error::io("rewrite", &shared.dir, std::io::ErrorKind::Interrupted.into())
        })
    });
    let replaced = shared.entries.replace_sealed(run, &mut records);
    failure.map_or_else(|| replaced.map(|()| true).map_err(Error::from), Err)
}
