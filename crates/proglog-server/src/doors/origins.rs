//! Which topic the files of a version are of. Their paths have only its name, which a later topic can have, too.
//!
//! **Invariant** (of the writers). The publication that puts a topic's first file into a folder removes those of earlier topics.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use proglog_wire::threads::lock;
use seekfs::View;
use seekfs::layout::FileHash;
use serde::Deserialize;
use tokio::sync::OnceCell;

/// With so many known files, all are forgotten.
const KNOWN_MAX: usize = 20_000;

/// What `partition.json` and `table.json` have in common: docs/format.md.
#[derive(Deserialize)]
struct Origin {
    topic_id: u32,
}

#[derive(Default)]
struct Known {
    id: OnceCell<Option<u32>>,
    /// Whether the log has said that the file is damaged.
    is_reported: AtomicBool,
}

/// The topic ids in those files, by their hashes. The state of a table can have megabytes, and each request needs it.
#[derive(Default)]
pub(super) struct Origins(Mutex<HashMap<FileHash, Arc<Known>>>);

impl Origins {
    /// The id of the topic whose tiered records a path has. `None` if the version does not say.
    pub(super) async fn of_records(&self, version: &View, path: &str) -> seekfs::Result<Option<u32>> {
        let Some((partition, _)) = path.rsplit_once('/') else { return Ok(None) };
        self.read(version, &format!("{partition}/partition.json")).await
    }

    /// The same for all files of a table.
    pub(super) async fn of_table(&self, version: &View, topic: &str) -> seekfs::Result<Option<u32>> {
        self.read(version, &format!("{topic}/table.json")).await
    }

    async fn read(&self, version: &View, path: &str) -> seekfs::Result<Option<u32>> {
        let Ok(file) = version.file(path) else { return Ok(None) };
        let entry = self.entry(file.about().hash);
        let Known { id: known, is_reported } = &*entry;
        let read = async move {
            let bytes = file.read_whole(0..file.about().size).await?;
            Ok::<_, seekfs::Error>(
                serde_json::from_slice::<Origin>(&bytes).ok().map(|origin| origin.topic_id),
            )
        };
        match known.get_or_try_init(move || read).await {
            Ok(id) => Ok(*id),
            // One folder must not fail the listing of all. It is not remembered, since the file may be put back.
            Err(error) if error.is_damage() => {
                if !is_reported.swap(true, Ordering::Relaxed) {
                    tracing::warn!(path, %error, "the file is damaged, so only admins see the files of its folder");
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn entry(&self, hash: FileHash) -> Arc<Known> {
        let mut known = lock(&self.0);
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        Arc::clone(known.entry(hash).or_default())
    }
}
