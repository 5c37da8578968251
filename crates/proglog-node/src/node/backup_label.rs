//! The text of the file `copied`, which says what a backup has of its cluster's transactions.

use std::io;
use std::path::Path;

use lsfs::Env;
use lsfs::io::{AlignedBuf, OpenMode};
use serde::{Deserialize, Serialize};

use super::layout::COPIED_FILE;

const LABEL_BYTES_MAX: usize = 4096;

/// The default promises nothing. It stands for an empty or unreadable file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupLabel {
    /// The replicas have all records of the transactions that the metadata log has decided.
    pub(super) caught_up: bool,
    /// The number of the newest transaction, and how many are open. Backups that agree in this have decided the same transactions.
    pub(super) transactions: Option<(u64, usize)>,
}

impl BackupLabel {
    /// `None` if the directory is no backup, or its restore is complete.
    pub(super) fn read(env: &Env, dir: &Path) -> Option<BackupLabel> {
        let path = dir.join(COPIED_FILE);
        let read = || -> io::Result<BackupLabel> {
            let mut bytes = AlignedBuf::zeroed(LABEL_BYTES_MAX);
            let count = env.disk.open(&path, OpenMode::Read, LABEL_BYTES_MAX)?.read_full_at(&mut bytes, 0)?;
            Ok(serde_json::from_slice(&bytes[..count])?)
        };
        env.disk.exists(&path).then(|| read().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_labels_decode() {
        for (golden, caught_up, transactions) in [
            (r#"{"caught_up":true,"transactions":[7,2]}"#, true, Some((7, 2))),
            (r#"{"caught_up":false,"transactions":null}"#, false, None),
        ] {
            let label: BackupLabel = serde_json::from_str(golden).unwrap();
            assert_eq!(label, BackupLabel { caught_up, transactions });
            assert_eq!(serde_json::to_string(&label).unwrap(), golden);
        }
    }
}
