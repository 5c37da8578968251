//! Which topic the files of a version are of. Their paths have only its name, which a later topic can have, too.
//!
//! **Invariant** (of the writers). The publication that puts a topic's first file into a folder removes those of earlier topics.

use std::collections::HashMap;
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

/// The topic ids in those files, by their hashes. The state of a table can have megabytes, and each request needs it.
#[derive(Default)]
pub(super) struct Origins(Mutex<HashMap<FileHash, Arc<OnceCell<Option<u32>>>>>);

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
        let known = self.entry(file.about().hash);
        let read = async move {
            let bytes = file.read_whole(0..file.about().size).await?;
            Ok::<_, seekfs::Error>(
                serde_json::from_slice::<Origin>(&bytes).ok().map(|origin| origin.topic_id),
            )
        };
        let id = *known.get_or_try_init(move || read).await?;
        Ok(id)
    }

    fn entry(&self, hash: FileHash) -> Arc<OnceCell<Option<u32>>> {
        let mut known = lock(&self.0);
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        Arc::clone(known.entry(hash).or_default())
    }
}
