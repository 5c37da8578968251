//! When garbage is collected, and with which grace period.
//!
//! seekfs marks an unreferenced object once it is older than the grace period, and removes it a grace period later. A node's own object
//! store shares the disk with its logs, so its grace period is short, and collections repeat from a deletion until its objects are gone.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// What a node knows of the garbage in a namespace.
pub(super) struct GarbageSchedule {
    /// When each publication that is still open began.
    publications: Vec<Weak<Instant>>,
    /// When files were last deleted. `None` once their objects are gone.
    deleted_at: Option<Instant>,
    /// When a collection had marked all those objects.
    marked_at: Option<Instant>,
    /// The beginning and the end of the last collection.
    last_run: Option<(Instant, Instant)>,
}

impl GarbageSchedule {
    /// An earlier process may have left garbage.
    pub(super) fn new() -> GarbageSchedule {
        GarbageSchedule {
            publications: Vec::new(),
            deleted_at: Some(Instant::now()),
            marked_at: None,
            last_run: None,
        }
    }

    /// Protects what is uploaded from now on, until the result is dropped.
    pub(super) fn begin_publication(&mut self) -> Arc<Instant> {
        let begun = Arc::new(Instant::now());
        self.publications.retain(|open| open.strong_count() > 0);
        self.publications.push(Arc::downgrade(&begun));
        begun
    }

    /// The age of the oldest open publication. It is added to the grace period, so that no upload is too slow to be published.
    pub(super) fn publication_age(&self) -> Duration {
        self.publications.iter().find_map(Weak::upgrade).map_or(Duration::ZERO, |begun| begun.elapsed())
    }

    pub(super) fn note_deletion(&mut self) {
        (self.deleted_at, self.marked_at) = (Some(Instant::now()), None);
    }

    pub(super) fn note_no_garbage(&mut self) {
        (self.deleted_at, self.marked_at) = (None, None);
    }

    /// Whether files were deleted since the last collection began.
    pub(super) fn has_new_deletion(&self) -> bool {
        self.deleted_at.is_some_and(|at| self.last_run.is_none_or(|(begun, _)| at >= begun))
    }

    /// Whether deleted files wait for a collection. Collections take at most half of the time.
    pub(super) fn is_due(&self, grace: Duration) -> bool {
        self.deleted_at.is_some()
            && self.last_run.is_none_or(|(begun, ended)| ended.elapsed() >= (grace / 2).max(ended - begun))
    }

    /// Notes a collection with this grace period that has just succeeded.
    pub(super) fn note_run(&mut self, begun: Instant, grace: Duration) {
        let has_waited = |since: Instant| begun.saturating_duration_since(since) > grace;
        self.last_run = Some((begun, Instant::now()));
        if !self.deleted_at.is_some_and(has_waited) {
            self.marked_at = None;
        } else if has_waited(*self.marked_at.get_or_insert_with(Instant::now)) {
            self.note_no_garbage();
        }
    }
}

/// Whether `lsfs backup` is copying the object store in this directory. It holds a shared lock on the directory meanwhile.
pub(super) fn is_being_copied(store: &Path) -> bool {
    File::open(store).is_ok_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Removes the folders below `dir` that have been empty for a time. Each collected file leaves one.
pub(super) fn remove_empty_folders(dir: &Path, older_than: Duration) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Some(about) = entry.metadata().ok().filter(fs::Metadata::is_dir) else { continue };
        remove_empty_folders(&entry.path(), older_than);
        if about.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= older_than)) {
            let _not_empty = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn collections_repeat_until_the_last_deletion_is_marked_and_removed() {
        let (mut schedule, mut runs) = (GarbageSchedule::new(), Vec::new());
        schedule.note_no_garbage();
        for second in 0..200 {
            if matches!(second, 100 | 122) {
                schedule.note_deletion();
            }
            if schedule.is_due(GRACE) {
                schedule.note_run(Instant::now(), GRACE);
                runs.push(second);
            }
            advance(Duration::from_secs(1)).await;
        }
        assert_eq!(runs, Vec::from_iter((100..=150).step_by(5)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_open_publication_extends_the_grace_period() {
        let mut schedule = GarbageSchedule::new();
        let first = schedule.begin_publication();
        advance(GRACE).await;
        let second = schedule.begin_publication();
        advance(GRACE).await;
        assert_eq!(schedule.publication_age(), 2 * GRACE);
        drop(first);
        assert_eq!(schedule.publication_age(), GRACE);
        drop(second);
        assert_eq!(schedule.publication_age(), Duration::ZERO);
    }
}
