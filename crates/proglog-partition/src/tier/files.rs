//! What is known of a partition's files without asking the store.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use seekfs::{Residence, View};
use tokio::time::Instant;

use super::layout::LOG;
use super::{Folder, Tier};

/// The cache is looked at once in this time, however many partitions are shown.
const CACHE_LOOK_TIME: Duration = Duration::from_secs(1);
/// A file counts as cached if one of this many parts is.
const PARTS: usize = 16;

/// The paths of the files that were in the cache at a time.
pub(super) type CachedPaths = Option<(Instant, Arc<BTreeSet<String>>)>;

/// A file of batches.
pub(crate) struct StoredFile {
    pub(crate) path: String,
    pub(crate) offsets: Range<i64>,
    pub(crate) bytes: u64,
    pub(crate) newest_ms: Option<i64>,
    pub(crate) is_cached: bool,
    pub(crate) damage: Option<String>,
}

impl Tier {
    fn cached_paths(&self, view: &View) -> Arc<BTreeSet<String>> {
        let mut known = self.cached_paths.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, paths)) = known.as_ref().filter(|(at, _)| at.elapsed() < CACHE_LOOK_TIME) {
            return Arc::clone(paths);
        }
        let is_cached = |path: &String| {
            path.ends_with(LOG)
                && view
                    .file(path)
                    .is_ok_and(|file| file.residences(PARTS).iter().any(|part| *part != Residence::Store))
        };
        let read = self.fs.files_in_use(self.namespace.name()).into_iter().map(|file| file.path);
        Arc::clone(&known.insert((Instant::now(), Arc::new(read.filter(is_cached).collect()))).1)
    }
}

impl Folder {
    /// The files that have these offsets, in the newest version that is known. A node has seen the files of all records that it has given up.
    pub(crate) fn files(&self, offsets: Range<i64>) -> Vec<StoredFile> {
        let Some(view) = self.tier.known(0) else { return Vec::new() };
        let cached = self.tier.cached_paths(&view);
        let mut logs = self.logs(&view, offsets.start).take_while(|(base, _)| *base < offsets.end).peekable();
        let mut files = Vec::new();
        while let Some((base, file)) = logs.next() {
            let damage = [LOG, super::layout::INDEX]
                .into_iter()
                .find_map(|kind| self.tier.troubles.of(&self.path(base, kind)));
            files.push(StoredFile {
                path: file.path.to_string(),
                offsets: base..logs.peek().map_or(offsets.end, |(next, _)| *next),
                bytes: file.size,
                newest_ms: file.mtime_ms,
                is_cached: cached.contains(&*file.path),
                damage: damage.map(|error| error.to_string()),
            });
        }
        files
    }
}
