//! Old records as files in an object store: docs/design/0019-tiering.md.
//!
//! A [`Tier`] is the namespace of a cluster in a store, and a [`Folder`] the files of one partition there. `read` finds records in them,
//! `write` makes them, `verify` checks them, and `layout` has their names and bytes. Which records move when, the node decides.
//!
//! **Invariants.** The files of a partition follow one another without a gap or an overlap. Only the cluster that the namespace
//! names changes it. No byte is served that has not been verified.

mod ahead;
mod files;
#[cfg(test)]
mod fuzz;
mod garbage;
mod layout;
mod options;
mod read;
mod troubles;
mod verify;
mod write;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use seekfs::layout::{FileHash, Version};
use seekfs::manifest::{File, Tree};
use seekfs::{Head, Limits, Namespace, SeekFs, View};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

pub use ahead::Preparation;
pub(crate) use files::StoredFile;
pub use layout::Ends;
pub use layout::topic_of;
pub use layout::{SEGMENT_BYTES_MAX, first_offset_of};
pub use options::{NAMESPACE, OWN_STORE_DIR, StoreLink, StoreOptions};
pub(crate) use troubles::Troubles;
pub use verify::{OnlyStored, StoreDamage, StoreVerified};
pub use write::{Needed, Publication};

use ahead::Readers;
use layout::{ENDS, INDEX, Index, LOG, OWNER, STATE, base_of, state_paths};
use write::Uploads;

/// Reads that go on at the same time.
const READS_MAX: usize = 32;
/// The longest file that is read whole: the state of the meta log.
const WHOLE_BYTES_MAX: u64 = 256 << 20;

/// Why the store cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// It does not answer, or refuses. That may pass.
    #[error("the object store {url} cannot be used now: {reason}")]
    Away {
        /// The store.
        url: String,
        /// What it says.
        reason: String,
    },
    /// A file is not what was uploaded.
    #[error(
        "{path} is damaged in the object store, in {object} from byte {position}: {reason}; put the object back, or give its records up with `lsfs topics trim`"
    )]
    Damaged {
        /// The file.
        path: String,
        /// Its key in the store.
        object: String,
        /// What lies before it may be sound.
        position: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// It has no file for records that were moved.
    #[error(
        "the object store {url} lacks offset {offset} of {partition}, which was moved to a store: name the right one with --store, or copy \
         all of it there. If it is lost for good, give the records up with `lsfs topics trim`"
    )]
    Lacks {
        /// The store.
        url: String,
        /// The partition.
        partition: String,
        /// The first offset that is missing.
        offset: i64,
    },
    /// The namespace is not this cluster's.
    #[error("{0}")]
    Foreign(String),
    /// It cannot be used as it is, or this node cannot have any files.
    #[error("{0}")]
    Refused(String),
    /// Another node has published first.
    #[error("somebody else has changed {0} meanwhile")]
    Overtaken(String),
}

impl TierError {
    fn damaged(file: &File, namespace: &str, position: u64, reason: impl ToString) -> TierError {
        let (path, object) = (file.path.to_string(), file.key_in(namespace));
        TierError::Damaged { path, object, position, reason: reason.to_string() }
    }

    /// Why a file could not be had.
    fn of_file(url: &str, namespace: &str, file: &File, error: &seekfs::Error) -> TierError {
        match error {
            seekfs::Error::Damaged { page, .. } => {
                let position = file.pages.get(*page).map_or(file.size, |page| page.start);
                TierError::damaged(file, namespace, position, "it was cut, or a checksum does not match")
            }
            _ if error.is_unreadable() => {
                TierError::damaged(file, namespace, 0, "the disk cannot read it (Input/output error)")
            }
            _ if error.is_damage() => TierError::damaged(file, namespace, 0, "it is gone"),
            _ => TierError::of_store(url, error),
        }
    }

    fn of_store(url: &str, error: &seekfs::Error) -> TierError {
        if let seekfs::Error::NotFound(what) = error {
            return TierError::Refused(format!(
                "{url} has lost the manifest of {what}: put it back, or write an earlier version into HEAD"
            ));
        }
        let advice = "it refuses; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and their rights. ";
        TierError::Away {
            url: url.to_string(),
            reason: format!(
                "{}{error}",
                if error.is_refusal() && !error.is_missing_bucket() { advice } else { "" }
            ),
        }
    }
}

/// The cluster for which a namespace is used.
#[derive(Clone, Debug)]
pub struct Owner {
    /// Its id.
    pub id: String,
    /// Those of the clusters that it has come from. It takes their namespace over.
    pub former_ids: Vec<String>,
}

/// The namespace of a cluster.
pub struct Tier {
    options: StoreOptions,
    /// `None` for who only reads, whoever has written.
    owner: Option<Owner>,
    namespace: Namespace,
    fs: SeekFs,
    /// The newest version that is known.
    newest: Mutex<Option<(Head, View)>>,
    /// How many looks at HEAD have begun, and the outcome of the last one with its number.
    looks: AtomicU64,
    last_look: tokio::sync::Mutex<(u64, Result<Option<View>, TierError>)>,
    reads: Arc<Semaphore>,
    /// Turns of their own, so that what they have brought is read while the next ones wait for the store.
    preparations: Arc<Semaphore>,
    readers: Readers,
    cached_paths: Mutex<files::CachedPaths>,
    uploads: Uploads,
    #[doc(hidden)]
    pub troubles: Troubles,
}

/// The files of a partition.
#[derive(Clone)]
pub struct Folder {
    tier: Arc<Tier>,
    /// `TOPIC/NUMBER`
    name: Arc<str>,
    topic_id: u32,
}

/// A partition that has files.
#[derive(Clone, Debug)]
pub struct StoredPartition {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub number: u32,
    /// What the files hold.
    pub ends: Ends,
}

impl Tier {
    /// A namespace, for a cluster or for any reader. Nobody is asked yet.
    ///
    /// # Errors
    /// If no namespace can have its name.
    pub fn new(options: StoreOptions, owner: Option<Owner>, env: lsfs::Env) -> Result<Arc<Tier>, TierError> {
        let refused = |error: seekfs::Error| TierError::Refused(error.to_string());
        seekfs::layout::check_new_namespace(&options.namespace).map_err(|fault| refused(fault.into()))?;
        let named =
            |link: &StoreLink| Namespace::new(Arc::clone(&link.store), &options.namespace).map_err(refused);
        let cache = seekfs::Options {
            memory_bytes: options.cache_bytes,
            disk: options.disk_cache.clone(),
            store_name: options.url.clone(),
            // This tier decides when HEAD is looked at.
            head_ttl: Duration::ZERO,
            limits: Limits { requests: 2000, bytes: None, in_flight: 64 },
            ..seekfs::Options::default()
        };
        Ok(Arc::new(Tier {
            owner,
            namespace: named(&options.reading)?,
            fs: SeekFs::new(Arc::clone(&options.reading.store), &cache),
            newest: Mutex::default(),
            looks: AtomicU64::new(0),
            last_look: tokio::sync::Mutex::new((0, Ok(None))),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            preparations: Arc::new(Semaphore::new(READS_MAX)),
            readers: Readers::new(options.cache_bytes),
            cached_paths: Mutex::default(),
            uploads: Uploads::new(named(&options.writing)?),
            troubles: Troubles::new(env),
            options,
        }))
    }

    /// Its settings.
    pub fn options(&self) -> &StoreOptions {
        &self.options
    }

    /// What was read from the store so far.
    #[doc(hidden)]
    pub fn stats(&self) -> seekfs::Stats {
        self.fs.stats()
    }

    /// The metrics of its cache.
    #[doc(hidden)]
    pub fn cache_metrics(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.fs.metrics()
    }

    /// The files of a partition.
    pub fn folder(self: &Arc<Self>, topic: &str, topic_id: u32, number: u32) -> Folder {
        Folder { tier: Arc::clone(self), name: format!("{topic}/{number}").into(), topic_id }
    }

    fn away(&self, reason: impl ToString) -> TierError {
        TierError::Away { url: self.options.url.clone(), reason: reason.to_string() }
    }

    fn failed(&self, error: &seekfs::Error) -> TierError {
        TierError::of_store(&self.options.url, error)
    }

    /// Does something on the thread of readers. It goes on if the caller gives up.
    async fn as_reader<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, TierError>> + Send + 'static,
    ) -> Result<T, TierError> {
        self.join(self.options.reading.threads.next().spawn(work)).await?
    }

    async fn join<T>(&self, task: JoinHandle<T>) -> Result<T, TierError> {
        match task.await {
            Ok(done) => Ok(done),
            Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
            Err(_) => Err(self.away("the node stops")),
        }
    }

    /// The present version, whoever owns it. `None` if nothing was ever published. All who ask during one look share the next.
    #[doc(hidden)]
    pub fn look(self: &Arc<Self>) -> BoxFuture<'_, Result<Option<View>, TierError>> {
        Box::pin(async move {
            let (tier, begun_before) = (Arc::clone(self), self.looks.load(Ordering::Relaxed));
            self.as_reader(async move {
                let mut last = tier.last_look.lock().await;
                if last.0 <= begun_before {
                    let number = tier.looks.fetch_add(1, Ordering::Relaxed) + 1;
                    *last = (number, tier.read_head().await.map_err(|error| tier.failed(&error)));
                }
                last.1.clone()
            })
            .await
        })
    }

    async fn read_head(&self) -> seekfs::Result<Option<View>> {
        let newest = || self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let head = self.namespace.head().await?;
        let known = newest().clone();
        let seen = match (head, known) {
            (None, _) => None,
            (Some(head), Some(known)) if head == known.0 => Some(known),
            (Some(head), _) => {
                let view = self.fs.view(self.namespace.name(), Some(head.version)).await?;
                view.evict_older_versions();
                Some((head, view))
            }
        };
        newest().clone_from(&seen);
        Ok(seen.map(|(_, view)| view))
    }

    /// The present version, if it is of this cluster. `None` if there is none.
    ///
    /// # Errors
    /// If it is another one's, or the store is away.
    pub async fn present(self: &Arc<Self>) -> Result<Option<View>, TierError> {
        match self.look().await? {
            // It is being claimed.
            Some(view) if !self.may_read(view.tree()) && view.tree().files_from("").next().is_none() => {
                Ok(None)
            }
            Some(view) if !self.may_read(view.tree()) => Err(self.foreign(&view).await),
            view => Ok(view),
        }
    }

    /// The newest version that is known, if it is of this cluster and at least this one.
    #[doc(hidden)]
    pub fn known(&self, least: u64) -> Option<View> {
        let newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, view) = newest.as_ref()?;
        (view.version() >= Version(least) && self.may_read(view.tree())).then(|| view.clone())
    }

    fn may_read(&self, version: &Tree) -> bool {
        let is_owner =
            |owner: &Owner| owner.former_ids.iter().chain([&owner.id]).any(|id| is_of(version, id));
        self.owner.as_ref().is_none_or(is_owner)
    }

    /// Whether a version of any namespace in the store is that of a cluster, and not the one that this cluster uses.
    #[doc(hidden)]
    pub fn is_of_other_cluster(&self, namespace: &str, version: &Tree) -> bool {
        version.file(OWNER).is_some() && (namespace != self.options.namespace || !self.may_read(version))
    }

    /// Says whose a namespace is.
    async fn foreign(&self, view: &View) -> TierError {
        let whose = match self.owner_of(view).await {
            Ok(Some(id)) => format!("belongs to the cluster {id}"),
            Ok(None) => "is not that of a cluster".to_string(),
            Err(error) => return error,
        };
        let StoreOptions { url, namespace, .. } = &self.options;
        TierError::Foreign(format!(
            "the namespace {namespace} in {url} {whose}; if all its nodes are lost, `lsfs recover` brings it back; else choose another one with --store-namespace"
        ))
    }

    /// The id of the cluster that has a version.
    #[doc(hidden)]
    pub async fn owner_of(&self, view: &View) -> Result<Option<String>, TierError> {
        let id = self
            .whole(view, OWNER, |bytes| Ok::<_, String>(bytes.trim_ascii_end().escape_ascii().to_string()));
        match id.await {
            Err(TierError::Damaged { .. }) => Ok(view.tree().file(OWNER).map(|file| file.hash.to_string())),
            id => Ok(id?.map(|id| id.chars().take(100).collect())),
        }
    }

    /// The copy of the meta log's state, and when it last changed.
    #[doc(hidden)]
    pub async fn state<T, E: ToString>(
        &self,
        view: &View,
        decode: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> Result<Option<(T, i64)>, TierError> {
        let changed_ms = view.tree().file(STATE).and_then(|file| file.mtime_ms);
        let mut rest = Vec::new();
        for part in state_paths().skip(1).map_while(|path| view.file(&path).ok()) {
            rest.extend(self.read(&part, 0..WHOLE_BYTES_MAX).await?);
        }
        let decode = |first: &[u8]| decode(&[first, &rest].concat());
        Ok(self.whole(view, STATE, decode).await?.map(|state| (state, changed_ms.unwrap_or_default())))
    }

    /// The partitions that have files: those of one topic, or all.
    ///
    /// # Errors
    /// If the store does not say what the files hold.
    pub async fn partitions(
        self: &Arc<Self>,
        view: &View,
        topic: Option<&str>,
    ) -> Result<Vec<StoredPartition>, TierError> {
        let mut partitions = Vec::new();
        for (topic, number, ends) in self.all_ends(view, topic).await {
            let ends = match ends {
                Err(error @ (TierError::Damaged { .. } | TierError::Lacks { .. })) => {
                    tracing::warn!(%error, "the last file of {topic}/{number} says where it ends");
                    self.folder(&topic, 0, number).ends_by_last_file(view).await?
                }
                ends => Some(ends?),
            };
            partitions.extend(ends.map(|ends| StoredPartition { topic, number, ends }));
        }
        Ok(partitions)
    }

    /// The same, each with its own error.
    #[doc(hidden)]
    pub async fn all_ends(
        &self,
        view: &View,
        topic: Option<&str>,
    ) -> Vec<(String, u32, Result<Ends, TierError>)> {
        let found = folders(view, topic).into_iter().map(|(topic, number)| async move {
            let partition = format!("{topic}/{number}");
            let ends = self.ends(view, &partition).await;
            let lacks = || TierError::Lacks { url: self.options.url.clone(), partition, offset: 0 };
            (topic, number, ends.and_then(|ends| ends.ok_or_else(lacks)))
        });
        stream::iter(found).buffered(READS_MAX).collect().await
    }

    async fn ends(&self, view: &View, folder: &str) -> Result<Option<Ends>, TierError> {
        let decode = |bytes: &[u8]| match serde_json::from_slice::<Ends>(bytes) {
            Ok(ends) if (0..=ends.next_offset).contains(&ends.start_offset) => Ok(ends),
            Ok(_) => Err("its offsets are out of order".to_string()),
            Err(error) => Err(error.to_string()),
        };
        self.whole(view, &format!("{folder}/{ENDS}"), decode).await
    }

    /// What a small file says. `None` if the version has none.
    #[doc(hidden)]
    pub async fn whole<T, E: ToString>(
        &self,
        view: &View,
        path: &str,
        decode: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> Result<Option<T>, TierError> {
        let Ok(file) = view.file(path) else { return Ok(None) };
        let bytes = self.read(&file, 0..WHOLE_BYTES_MAX).await?;
        decode(&bytes)
            .map(Some)
            .map_err(|fault| TierError::damaged(file.about(), self.namespace.name(), 0, fault))
    }

    /// A range of a file, through the cache.
    #[doc(hidden)]
    pub async fn read(
        &self,
        file: &seekfs::OpenFile,
        range: std::ops::Range<u64>,
    ) -> Result<Bytes, TierError> {
        self.blame(file, self.join(self.spawn_read(file.clone(), range)).await?).await
    }

    /// Not `async`, so that the cache's read path is not compiled again in each crate that reads.
    fn spawn_read(
        &self,
        file: seekfs::OpenFile,
        range: std::ops::Range<u64>,
    ) -> JoinHandle<seekfs::Result<Bytes>> {
        self.options.reading.threads.next().spawn(async move { file.read_whole(range).await })
    }

    /// Says whether it is the file or the store that has made a read fail.
    async fn blame<T>(&self, file: &seekfs::OpenFile, read: seekfs::Result<T>) -> Result<T, TierError> {
        let error = match read {
            Ok(read) => return Ok(read),
            Err(error) if error.is_damage() => error,
            // An object that was cut looks like a connection that broke.
            Err(error) => {
                let (namespace, about) = (self.namespace.clone(), file.about().clone());
                let checked = self.as_reader(async move { Ok(namespace.check(&about).await) }).await?;
                checked.err().filter(seekfs::Error::is_damage).unwrap_or(error)
            }
        };
        Err(TierError::of_file(&self.options.url, self.namespace.name(), file.about(), &error))
    }
}

/// What [`OWNER`] holds.
fn owner_text(id: &str) -> Bytes {
    format!("{id}\n").into()
}

/// Whether a version names a cluster as its owner. Its manifest tells, so nobody is asked. The hash of the file stands for an id that is lost.
fn is_of(version: &Tree, id: &str) -> bool {
    version
        .file(OWNER)
        .is_some_and(|file| file.hash == id.parse().unwrap_or_else(|_| FileHash::of(&owner_text(id))))
}

/// Topics and numbers of the partitions that have a folder.
fn folders(view: &View, topic: Option<&str>) -> Vec<(String, u32)> {
    let (tree, mut found) = (view.tree(), Vec::new());
    let topics = tree.list("", "/", "").filter_map(|entry| topic_of(entry.name));
    for name in topics.filter(|name| topic.is_none_or(|topic| topic == *name)) {
        let prefix = format!("{name}/");
        let numbers =
            tree.list(&prefix, "/", "").map(|entry| entry.name[prefix.len()..].trim_end_matches('/'));
        found.extend(numbers.filter_map(|number| Some((name.to_string(), number.parse().ok()?))));
    }
    found.sort();
    found
}

impl Folder {
    /// The namespace that it is in.
    #[doc(hidden)]
    pub fn tier(&self) -> &Arc<Tier> {
        &self.tier
    }

    /// `TOPIC/NUMBER`
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[doc(hidden)]
    pub fn topic_id(&self) -> u32 {
        self.topic_id
    }

    fn path(&self, base: i64, kind: &str) -> String {
        format!("{}/{base:020}{kind}", self.name)
    }

    #[doc(hidden)]
    pub fn lacks(&self, offset: i64) -> TierError {
        TierError::Lacks { url: self.tier.options.url.clone(), partition: self.name.to_string(), offset }
    }

    fn damaged(&self, file: &File, position: u64, reason: impl ToString) -> TierError {
        TierError::damaged(file, self.tier.namespace.name(), position, reason)
    }

    /// What the files hold. They may be of another topic of the same name.
    #[doc(hidden)]
    pub async fn ends(&self, view: &View) -> Result<Option<Ends>, TierError> {
        self.tier.ends(view, &self.name).await
    }

    /// The offset at which the file begins that would have an offset.
    #[doc(hidden)]
    pub fn base_before(&self, view: &View, offset: i64) -> Option<i64> {
        let file = view.tree().floor(&self.path(offset, LOG))?;
        base_of(&file.path).filter(|base| *file.path == self.path(*base, LOG))
    }

    /// The files of batches with their first offsets, from the one that has an offset on.
    #[doc(hidden)]
    pub fn logs<'a>(&self, view: &'a View, offset: i64) -> impl Iterator<Item = (i64, &'a File)> + use<'a> {
        let (first, prefix) = (self.base_before(view, offset).unwrap_or(0), format!("{}/", self.name));
        let files = view
            .tree()
            .files_from(&self.path(first, LOG))
            .take_while(move |file| file.path.starts_with(&prefix));
        files.filter_map(|file| Some((base_of(&file.path)?, file)))
    }

    /// The index of the file that begins at an offset.
    async fn index(&self, view: &View, base: i64) -> Result<Index, TierError> {
        let index = self.tier.whole(view, &self.path(base, INDEX), Index::decode).await?;
        let log = view.tree().file(&self.path(base, LOG));
        let fits =
            |index: &Index| index.topic_id == self.topic_id && log.is_some_and(|log| log.size == index.bytes);
        index.filter(fits).ok_or_else(|| self.lacks(base))
    }
}
