//! Removing the files of dropped segments.

use std::fmt::Debug;
use std::path::PathBuf;

use crate::{Env, Error, Result};

/// A segment that the log no longer has, and whose files can be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedSegment {
    /// Its first offset.
    pub base_offset: u64,
    /// Names of its files or objects in the log, data first.
    pub names: Vec<String>,
}

/// Removes the segments that a log has dropped, wherever they are stored.
///
/// A log calls it for one segment after the other, oldest first. After a crash it calls it again for all leftovers.
pub trait StorageCleanup: Send + Sync + Debug {
    /// Removes everything that `dropped` names, durably. A name that no longer exists is not an error.
    fn remove(&self, dropped: &DroppedSegment) -> Result<()>;
}

/// Removes files from a local directory.
#[derive(Clone, Debug)]
pub struct LocalFileSystem {
    env: Env,
    dir: PathBuf,
}

impl LocalFileSystem {
    /// For the log in `dir`.
    pub fn new(env: Env, dir: impl Into<PathBuf>) -> LocalFileSystem {
        LocalFileSystem { env, dir: dir.into() }
    }
}

impl StorageCleanup for LocalFileSystem {
    fn remove(&self, dropped: &DroppedSegment) -> Result<()> {
        for name in &dropped.names {
            let path = self.dir.join(name);
            self.env.disk.remove_if_there(&path).map_err(|error| Error::io("remove", &path, error))?;
            tracing::debug!(path = %path.display(), "removed");
        }
        self.env.disk.sync_dir(&self.dir).map_err(|error| Error::io("sync directory", &self.dir, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_are_not_an_error_and_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a.log", "a.idx", "b.log"] {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        let cleanup = LocalFileSystem::new(Env::default(), dir.path());
        let dropped =
            DroppedSegment { base_offset: 0, names: vec!["a.log".into(), "a.idx".into(), "a.x".into()] };
        cleanup.remove(&dropped).unwrap();
        cleanup.remove(&dropped).unwrap();
        let left: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["b.log"]);
    }
}
