//! How commands name the store for old records.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use lsfs::Env;
use lsfs_terminal::size::ByteSize;
use proglog_node::node::Identity;
use proglog_partition::tier::{NAMESPACE, OWN_STORE_DIR, StoreOptions, Tier};
use serde::Deserialize;

use super::Program;
use super::exit::WrongUsage;

/// What a flag that can be turned off takes.
pub(super) const YES: &str = "true|false";
/// The folder in the directory of a node for what it has read from its store.
const CACHE_DIR: &str = "store-cache";
/// Its own directory is read on this machine only, and takes space from its logs.
const OWN_GRACE: Duration = Duration::from_secs(10);
/// A smaller cache could not hold one answer.
const CACHE_BYTES_MIN: u64 = 16 << 20;

/// The store of a server.
#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
#[command(next_help_heading = "Tiered storage, for topics with remote.storage.enable=true")]
pub(super) struct StoreArgs {
    /// The object store for tiered storage, the same for all nodes: s3://BUCKET/PREFIX, http://HOST:PORT/BUCKET/PREFIX or a directory.
    /// Credentials come from the usual AWS sources [default: the folder `objects` in the data directory, for a single node]
    #[arg(long, env = "PROGLOG_STORE", value_name = "URL")]
    store: Option<String>,
    /// Turn tiered storage on for new topics that do not set remote.storage.enable [default: true for `lsfs up`, but in a cluster only
    /// with --store]
    #[arg(long, env = "PROGLOG_TIER_NEW_TOPICS", value_name = YES, value_parser = BoolishValueParser::new())]
    tier_new_topics: Option<bool>,
    /// The namespace in the object store. Each cluster needs its own [default: topics]
    #[arg(long, env = "PROGLOG_STORE_NAMESPACE", value_name = "NAME")]
    store_namespace: Option<String>,
    /// The maximum upload rate, in bytes per second [default: 256MiB]
    #[arg(long, env = "PROGLOG_STORE_UPLOAD_RATE", value_name = "SIZE")]
    store_upload_rate: Option<ByteSize>,
    /// Memory cache for reads from the object store. The default is at most an eighth of the memory limit [default: 256MiB]
    #[arg(long, env = "PROGLOG_STORE_CACHE", value_name = "SIZE")]
    store_cache: Option<ByteSize>,
    /// Disk cache for reads from the object store [default: none]
    #[arg(long, env = "PROGLOG_STORE_DISK_CACHE", value_name = "SIZE")]
    store_disk_cache: Option<ByteSize>,
    /// Minimum time that tiered files of deleted records stay, for running reads [default: 1440; 10 seconds without --store]
    #[arg(long, env = "PROGLOG_STORE_GRACE_MINUTES", value_name = "MINUTES")]
    store_grace_minutes: Option<u32>,
}

impl StoreArgs {
    /// These settings, and those of a file where there are none.
    pub(super) fn or(self, file: StoreArgs) -> StoreArgs {
        StoreArgs {
            store: self.store.or(file.store),
            tier_new_topics: self.tier_new_topics.or(file.tier_new_topics),
            store_namespace: self.store_namespace.or(file.store_namespace),
            store_upload_rate: self.store_upload_rate.or(file.store_upload_rate),
            store_cache: self.store_cache.or(file.store_cache),
            store_disk_cache: self.store_disk_cache.or(file.store_disk_cache),
            store_grace_minutes: self.store_grace_minutes.or(file.store_grace_minutes),
        }
    }

    /// Whether new topics are tiered. `expects_others` says that the node is meant for a cluster, which cannot use its own folder.
    pub(super) fn tiers_new_topics(&self, program: Program, expects_others: bool) -> bool {
        self.tier_new_topics.unwrap_or(program.has_files && (self.store.is_some() || !expects_others))
    }

    /// The store of the node in a directory.
    pub(super) fn open(&self, data_dir: &Path) -> anyhow::Result<StoreOptions> {
        let own = data_dir.join(OWN_STORE_DIR).display().to_string();
        let usual = open(self.store.as_deref().unwrap_or(&own), self.store_namespace.as_deref())?;
        if self.store_upload_rate.is_some_and(|rate| rate.0 == 0) || self.store_grace_minutes == Some(0) {
            return Err(
                WrongUsage("--store-upload-rate and --store-grace-minutes cannot be 0".to_string()).into()
            );
        }
        let default_grace = if self.store.is_none() { OWN_GRACE } else { usual.grace };
        let default_cache = lsfs_terminal::memory::default_bytes(usual.cache_bytes, lsfs::io::memory_bytes());
        let disk_bytes = self.store_disk_cache.map(|size| size.0).filter(|bytes| *bytes > 0);
        Ok(StoreOptions {
            is_own: self.store.is_none(),
            cache_bytes: self.store_cache.map_or(default_cache, |size| size.0.max(CACHE_BYTES_MIN)),
            disk_cache: disk_bytes.map(|bytes| (data_dir.join(CACHE_DIR), bytes)),
            upload_bytes_per_second: self
                .store_upload_rate
                .map_or(usual.upload_bytes_per_second, |rate| rate.0),
            grace: self
                .store_grace_minutes
                .map_or(default_grace, |minutes| Duration::from_secs(60) * minutes),
            ..usual
        })
    }
}

fn open(url: &str, namespace: Option<&str>) -> anyhow::Result<StoreOptions> {
    let wrong = |error: std::io::Error| WrongUsage(format!("the object store cannot be opened: {error}"));
    let namespace = namespace.unwrap_or(NAMESPACE).to_string();
    seekfs::layout::check_new_namespace(&namespace).map_err(|fault| WrongUsage(fault.to_string()))?;
    // Messages name it, also to those who have another working directory.
    let url = if url.contains("://") {
        url.to_string()
    } else {
        std::path::absolute(url).map_err(wrong)?.display().to_string()
    };
    Ok(StoreOptions { namespace, ..StoreOptions::open(&url).map_err(wrong)? })
}

/// How a node is told of a store.
pub(super) fn store_flags(url: &str, namespace: &str) -> String {
    match namespace {
        NAMESPACE => format!("--store {url}"),
        _ => format!("--store {url} --store-namespace {namespace}"),
    }
}

/// Opens the namespace of a node's cluster for reading, or else that of any. Nobody is asked yet.
///
/// # Errors
/// If that is no store, or the environment has no keys for it.
pub fn read_store(url: &str, namespace: Option<&str>, node: Option<&Identity>) -> anyhow::Result<Arc<Tier>> {
    Ok(Tier::new(open(url, namespace)?, node.map(Identity::owner), Env::default())?)
}
