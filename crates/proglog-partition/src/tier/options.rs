//! Which store a node uses, and how.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::Threads;
use seekfs::Retries;
use seekfs::store::{ObjectStore, open_url};

/// The namespace of a cluster, unless somebody names another.
pub const NAMESPACE: &str = "topics";
/// The folder in the directory of a node that is its store, unless somebody names another.
pub const OWN_STORE_DIR: &str = "objects";

/// A way to the store, and where its work is done. Signing a long upload takes a while, so readers have another one.
#[derive(Clone, Debug)]
pub struct StoreLink {
    /// The store.
    pub store: Arc<dyn ObjectStore>,
    /// Where its connections live.
    pub threads: Threads,
}

/// The store of a node.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// What people call it.
    pub url: String,
    /// The namespace of the cluster there.
    pub namespace: String,
    /// For readers. It need not repeat requests.
    pub reading: StoreLink,
    /// For uploads.
    pub writing: StoreLink,
    /// Whether it is a folder of this node, which no other one reaches.
    pub is_own: bool,
    /// Whether a new topic is tiered if it says nothing of that.
    pub tiers_new_topics: bool,
    /// Memory for what was read.
    pub cache_bytes: u64,
    /// A directory for more of that, and how many bytes it may take.
    pub disk_cache: Option<(PathBuf, u64)>,
    /// Uploads take no more.
    pub upload_bytes_per_second: u64,
    /// Files that no version names are noted after this time, and removed after as much again.
    pub grace: Duration,
    /// How often partitions are looked at, and the shortest time between two versions of a node.
    pub pace: Duration,
}

impl StoreOptions {
    /// The namespace of the cluster's tables.
    #[doc(hidden)]
    pub fn tables_namespace(&self) -> String {
        match self.namespace.as_str() {
            NAMESPACE => "tables".to_string(),
            other => format!("{other}-tables"),
        }
    }

    /// The usual settings for a store that is open, with these threads for all its work.
    pub fn new(url: &str, store: Arc<dyn ObjectStore>, threads: Threads) -> StoreOptions {
        let link = StoreLink { store, threads };
        StoreOptions {
            url: url.to_string(),
            namespace: NAMESPACE.to_string(),
            reading: link.clone(),
            writing: link,
            is_own: false,
            tiers_new_topics: false,
            cache_bytes: 256 << 20,
            disk_cache: None,
            upload_bytes_per_second: 256 << 20,
            grace: Duration::from_secs(24 * 60 * 60),
            pace: Duration::from_secs(1),
        }
    }

    #[doc(hidden)]
    pub fn is_directory(&self) -> bool {
        !self.url.contains("://")
    }

    /// The usual settings for a directory or a URL, with threads of their own. Nobody is asked yet.
    ///
    /// # Errors
    /// If that is no store, or the environment has no keys for it.
    pub fn open(url: &str) -> io::Result<StoreOptions> {
        let open = |retries| open_url(url, retries).map_err(io::Error::other);
        let (reading, writing) = (open(None)?, open(Some(Retries::default()))?);
        Ok(StoreOptions {
            writing: StoreLink { store: writing, threads: Threads::start_named("store-write", 1)? },
            ..StoreOptions::new(url, reading, Threads::start_named("store-read", 1)?)
        })
    }
}
