//! Which files are read most, and for which ones readers wait.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::layout::FileHash;

/// Files that are remembered. When there are more, all counts are halved, and those without any forgotten.
const FILES_MAX: usize = 4096;

/// How a file was read of late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUse {
    /// Its namespace.
    pub namespace: String,
    /// Its path.
    pub path: String,
    /// How often it was read.
    pub reads: u64,
    /// How long readers waited for the store. A hint would have saved that.
    pub waited: Duration,
}

#[derive(Default)]
pub(crate) struct Advisor(Mutex<HashMap<u128, (FileUse, FileHash)>>);

impl Advisor {
    fn files(&self) -> MutexGuard<'_, HashMap<u128, (FileUse, FileHash)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A read begins.
    pub(crate) fn count_read(&self, content: u128, namespace: &str, path: &str, hash: FileHash) {
        let mut files = self.files();
        if let Some((file, _)) = files.get_mut(&content) {
            file.reads += 1;
            return;
        }
        while files.len() >= FILES_MAX {
            files.retain(|_, (file, _)| {
                (file.reads, file.waited) = (file.reads / 2, file.waited / 2);
                file.reads > 0
            });
        }
        let (namespace, path) = (namespace.to_string(), path.to_string());
        files.insert(content, (FileUse { namespace, path, reads: 1, waited: Duration::ZERO }, hash));
    }

    /// A reader has waited for the store.
    pub(crate) fn count_wait(&self, content: u128, waited: Duration) {
        if let Some((file, _)) = self.files().get_mut(&content) {
            file.waited += waited;
        }
    }

    pub(crate) fn all_files(&self) -> Vec<(FileUse, FileHash)> {
        self.files().values().cloned().collect()
    }

    pub(crate) fn files_of(&self, namespace: &str) -> Vec<FileUse> {
        self.files()
            .values()
            .map(|(file, _)| file)
            .filter(|file| file.namespace == namespace)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_read_often_is_remembered() {
        let (advisor, hash) = (Advisor::default(), FileHash([0; 32]));
        for content in 0..20_000 {
            advisor.count_read(content, "ns", &content.to_string(), hash);
            advisor.count_read(7, "ns", "7", hash);
            advisor.count_wait(7, Duration::from_millis(1));
        }
        let files = advisor.files_of("ns");
        assert!(files.len() <= FILES_MAX);
        let hot = files.iter().max_by_key(|file| file.reads).unwrap();
        assert!(hot.path == "7" && hot.reads > 1000 && hot.waited > Duration::from_secs(1), "{hot:?}");
        assert_eq!(advisor.files_of("other"), []);
    }
}
