//! Checks that the files of an open stream still exist, when a segment is full and at the close.

use std::ops::Range;
use std::sync::PoisonError;

use crate::codec::lost_range_of;
use crate::directory;
use crate::error::Result;
use crate::stream::segment::Extent;
use crate::stream::writer::StreamWriter;

/// Number of segments checked when one is full. Each check is a system call.
const CHECKED_SEGMENTS_MAX: usize = 1000;

impl StreamWriter {
    /// Checks the files when the segment `full` is full.
    ///
    /// If its own file was removed, acknowledged records are lost, and the error stops the stream. Older missing files
    /// are only reported: purging them makes the stream whole again.
    pub(super) fn check_files_at_rotation(&self, full: &Extent, lost: &[Range<u64>]) -> Result<()> {
        if let Some(lock) = &mut *self.lock.lock().unwrap_or_else(PoisonError::into_inner) {
            lock.restore_file(&self.env);
        }
        check(full)?;
        if let Err(error) = self.check_files(CHECKED_SEGMENTS_MAX, lost) {
            tracing::error!(dir = %self.dir.display(), %error, "the next open will refuse the stream");
        }
        Ok(())
    }

    /// Checks this many of the newest segments. Skips those whose records a repair has found to be `lost`, or all purged.
    pub(super) fn check_files(&self, count: usize, lost: &[Range<u64>]) -> Result<()> {
        let first_index = self.bounds().first_index;
        let is_lost = |extent: &Extent| {
            let held = extent.segment.base_index.max(first_index)..extent.next_index;
            lost_range_of(lost, held.start).is_some_and(|range| range.end >= held.end)
        };
        let is_needed = |&(age, extent): &(usize, &Extent)| {
            (age == 0 || extent.next_index > first_index) && !is_lost(extent)
        };
        self.extents()
            .iter()
            .rev()
            .take(count)
            .enumerate()
            .filter(is_needed)
            .try_for_each(|(_, extent)| check(extent))
    }
}

fn check(extent: &Extent) -> Result<()> {
    let segment = &extent.segment;
    match segment.is_there() {
        true => Ok(()),
        false => Err(directory::removed(segment.path(), Some(segment.base_index..extent.next_index))),
    }
}
