//! Reading files of a version.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::{ObjectStore, ObjectStoreExt};
use tokio::time::timeout;

use crate::advisor::FileUse;
use crate::budget::{Budgets, Limits};
use crate::cache::disk::DiskCache;
use crate::cache::old_pages::OldPages;
use crate::error::{Error, Result};
use crate::fetch::Fetcher;
use crate::hints::{Hint, Hints};
use crate::layout::{self, FileHash, Version};
use crate::manifest::{EXTENT_BYTES, File, Tree};
use crate::namespace::{Namespace, namespaces, object};
use crate::open_file::OpenFile;
use crate::peers::Peers;
use crate::retries::Retries;
use crate::silence::SILENCE_MAX;
use crate::source::{Origin, Source};
use crate::stats::{Counters, Stats};
use crate::store::{Account, Bucket, S3Options};
use crate::versions::{OpenVersion, Versions};

/// A store that does not answer within this time is away.
const CHECK_TIME: Duration = Duration::from_secs(2);
/// The file in the directory of a cache that says where the server is that has it.
const ADDRESS_FILE: &str = "address";
/// And the one that says of which store its versions are.
const STORE_FILE: &str = "store";

/// Settings of a [`SeekFs`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Memory for extents.
    pub memory_bytes: u64,
    /// A directory for extents, and how many bytes it may take. It keeps them over restarts.
    pub disk: Option<(PathBuf, u64)>,
    /// Tells the store from others: versions on the disk that were seen under another name are not served.
    pub store_name: String,
    /// How long HEAD counts as fresh.
    pub head_ttl: Duration,
    /// The most bytes of one request.
    pub request_bytes: u64,
    /// What each namespace may ask of the store.
    pub limits: Limits,
    /// How often something is asked of the store that may pass the next time.
    pub retries: Retries,
    /// Servers with the same store, such as `http://node-2:7070`. A miss asks the one to which its file falls.
    pub peers: Vec<String>,
    /// What is shown to them, and to a server that has the disk cache.
    pub peer_token: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            memory_bytes: 1 << 30,
            disk: None,
            store_name: String::new(),
            head_ttl: Duration::from_secs(10),
            request_bytes: 32 << 20,
            limits: Limits::default(),
            retries: Retries::default(),
            peers: Vec::new(),
            peer_token: None,
        }
    }
}

/// Namespaces in a store, read through caches. Cheap to clone.
#[derive(Clone)]
pub struct SeekFs(Arc<Inner>);

struct Inner {
    store: Arc<dyn ObjectStore>,
    account: Arc<Account>,
    versions: Arc<Versions>,
    fetcher: Arc<Fetcher>,
    budgets: Budgets,
    hints: Arc<Hints>,
    options: Options,
    has_disk_cache: bool,
    is_hidden: OnceLock<Hiding>,
}

type Hiding = Box<dyn Fn(&str, &Tree) -> bool + Send + Sync>;

/// A version of a namespace. What it shows never changes.
#[derive(Clone)]
pub struct View {
    fs: SeekFs,
    version: Arc<OpenVersion>,
}

/// The server that has the cache in a directory, if one has said so.
fn owner_of(dir: &Path) -> Option<String> {
    let address: std::net::SocketAddr =
        std::fs::read_to_string(dir.join(ADDRESS_FILE)).ok()?.trim().parse().ok()?;
    Some(format!("http://{address}"))
}

/// The directory for the versions that were seen in a store. Those of another one are removed: extents are known by their hashes,
/// but versions only by their names.
fn known_in(dir: &Path, store_name: &str) -> std::io::Result<PathBuf> {
    let (known, named) = (dir.join("known"), dir.join(STORE_FILE));
    if std::fs::read_to_string(&named).unwrap_or_default() != store_name {
        if known.exists() {
            if !named.is_file() {
                return Err(std::io::Error::other(format!(
                    "{} is not of a cache, and stays",
                    known.display()
                )));
            }
            std::fs::remove_dir_all(&known)?;
        }
        std::fs::write(named, store_name)?;
    }
    Ok(known)
}

impl SeekFs {
    /// Reads from a store. Nobody is asked yet. If a server has the cache on the disk, it reads through that one. If the cache cannot be
    /// used for another reason, it goes without, and says so.
    pub fn new(store: Arc<dyn ObjectStore>, options: &Options) -> SeekFs {
        let counters = Arc::<Counters>::default();
        let (mut disk, mut owner) = (None, None);
        if let Some((dir, bytes)) = &options.disk {
            // It holds files that not everybody may read. If it cannot be made, the cache says why.
            let _parents = dir.parent().map(std::fs::create_dir_all);
            let _is_there = std::fs::DirBuilder::new().mode(0o700).create(dir);
            match DiskCache::open(dir, *bytes, Arc::clone(&counters)) {
                Ok(opened) => {
                    let _was_not_there = std::fs::remove_file(dir.join(ADDRESS_FILE));
                    disk = Some(opened);
                }
                Err(error) => {
                    owner = owner_of(dir).filter(|_| matches!(error, lsfs::Error::Locked { .. }));
                    if owner.is_none() {
                        tracing::warn!(%error, "nothing is kept on the disk");
                    }
                }
            }
        }
        let old_pages = options.disk.as_ref().and_then(|(dir, _)| OldPages::open(dir));
        let dir = options.disk.as_ref().filter(|_| disk.is_some()).map(|(dir, _)| dir.as_path());
        let known = dir.and_then(|dir| {
            let known = known_in(dir, &options.store_name);
            known
                .inspect_err(|error| tracing::warn!(%error, "after a restart, versions must be asked for"))
                .ok()
        });
        let peers = Peers::new(&options.peers, options.peer_token.as_deref(), dir, owner.as_deref());
        // A request takes no more than a second of the budget: others want their turn.
        let request_bytes =
            options.request_bytes.min(options.limits.bytes.unwrap_or(u64::MAX)).max(EXTENT_BYTES);
        let fetcher = Fetcher::new(
            options.memory_bytes,
            disk,
            old_pages,
            peers,
            request_bytes,
            options.retries,
            counters,
        );
        SeekFs(Arc::new(Inner {
            store,
            account: Arc::default(),
            versions: Arc::new(Versions::new(options.head_ttl, options.retries, known)),
            fetcher,
            budgets: Budgets::new(options.limits),
            hints: Hints::new(options.memory_bytes),
            options: options.clone(),
            has_disk_cache: dir.is_some(),
            is_hidden: OnceLock::new(),
        }))
    }

    /// From now on, versions of which this is true are not there, whoever asks. It is told the namespace, too. The first call counts.
    pub fn hide(&self, is_hidden: impl Fn(&str, &Tree) -> bool + Send + Sync + 'static) {
        let _later = self.0.is_hidden.set(Box::new(is_hidden));
    }

    /// Tells a listener the path of each file whose bytes in the store fail their checksum. The first call counts.
    #[doc(hidden)]
    pub fn on_damage(&self, listener: impl Fn(&str) + Send + Sync + 'static) {
        let _later = self.0.fetcher.on_damage.set(Box::new(listener));
    }

    /// Its settings.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The address of the server through which it reads, because that one has the disk cache.
    pub fn cache_owner(&self) -> Option<&str> {
        self.0.fetcher.peers.owner()
    }

    /// Says that others reach this process at an address: files fall to it as to its peers, and other processes that want its disk
    /// cache read through it.
    pub fn serves_at(&self, address: std::net::SocketAddr) {
        self.0.fetcher.peers.serves.store(true, Ordering::Relaxed);
        if let Some((dir, _)) = self.0.options.disk.as_ref().filter(|_| self.0.has_disk_cache)
            && let Err(error) = std::fs::write(dir.join(ADDRESS_FILE), format!("{address}\n"))
        {
            tracing::warn!(%error, dir = %dir.display(), "other processes will not find this server");
        }
    }

    /// What its peers call it.
    pub fn peer_name(&self) -> u64 {
        self.0.fetcher.peers.own_name
    }

    /// The names of the namespaces in the store, sorted.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn namespaces(&self) -> Result<Vec<String>> {
        let listed = timeout(SILENCE_MAX, namespaces(&*self.0.store)).await;
        let mut names = listed.map_err(|_| Error::silent("namespaces"))??;
        names.retain(|name| layout::check_namespace(name).is_ok());
        names.sort();
        Ok(names)
    }

    /// A namespace, past all caches.
    ///
    /// # Errors
    /// If none can have this name.
    pub fn namespace(&self, name: &str) -> Result<Namespace> {
        Ok(Namespace::new(Arc::clone(&self.0.store), name)?.with_account(Arc::clone(&self.0.account)))
    }

    /// Reaches adopted objects and [`BucketTree`](crate::BucketTree)s with the server, region and keys of these options, and not with those of
    /// the environment. It counts once, before the first of them is read.
    #[must_use]
    pub fn with_buckets(self, options: &S3Options) -> SeekFs {
        self.0.account.set(options);
        self
    }

    pub(crate) fn bucket(&self, name: &str) -> Result<Arc<Bucket>> {
        self.0.account.bucket(name)
    }

    pub(crate) fn open(&self, origin: Origin, file: File) -> OpenFile {
        let budget = self.0.budgets.of(origin.name());
        OpenFile { fetcher: Arc::clone(&self.0.fetcher), source: Arc::new(Source::new(origin, file, budget)) }
    }

    /// What was read so far, and from where.
    pub fn stats(&self) -> Stats {
        self.0.fetcher.stats()
    }

    /// The name, help text and value of each metric, always in the same order.
    #[doc(hidden)]
    pub fn metrics(&self) -> Vec<(&'static str, &'static str, u64)> {
        crate::stats::metrics(&self.stats(), self.0.fetcher.segment_bytes())
    }

    /// Fetches what is going to be read, as long as there is room for it, and keeps it until then.
    ///
    /// # Errors
    /// If too many hints wait already.
    pub fn hint(&self, hint: Hint) -> Result<()> {
        match self.0.hints.take(hint) {
            true => Ok(()),
            false => Err(Error::Hints),
        }
    }

    /// How the files of a namespace were read of late, in no order.
    pub fn files_in_use(&self, namespace: &str) -> Vec<FileUse> {
        self.0.fetcher.advisor.files_of(namespace)
    }

    /// The same for all namespaces.
    pub fn all_files_in_use(&self) -> Vec<FileUse> {
        self.hashed_files_in_use().into_iter().map(|(file, _)| file).collect()
    }

    /// The same with their hashes, which tell apart the files that a path has had.
    #[doc(hidden)]
    pub fn hashed_files_in_use(&self) -> Vec<(FileUse, FileHash)> {
        self.0.fetcher.advisor.all_files()
    }

    /// Asks whether the store answers.
    ///
    /// # Errors
    /// If it does not, or refuses.
    pub async fn check_store(&self) -> Result<()> {
        match timeout(CHECK_TIME, self.0.store.head(&object("namespaces"))).await {
            Err(_) => Err(Error::silent("namespaces")),
            Ok(Ok(_) | Err(object_store::Error::NotFound { .. })) => Ok(()),
            Ok(Err(error)) => Err(Error::store("namespaces")(error)),
        }
    }

    /// A version of a namespace, or the present one.
    ///
    /// # Errors
    /// If there is none, or the store is away and nothing is known of it.
    pub async fn view(&self, namespace: &str, version: Option<Version>) -> Result<View> {
        let version = match self.0.versions.at_hand(namespace, version) {
            Some(open) => open,
            None => {
                let namespace = self.namespace(namespace)?;
                self.0.versions.version(&namespace, version).await?
            }
        };
        self.unless_hidden(namespace, version)
    }

    /// The present version, which has all that was published before this call, whatever [`Options::head_ttl`] is. Concurrent calls
    /// share their requests.
    ///
    /// # Errors
    /// If there is none, or the store does not answer.
    pub async fn latest_view(&self, namespace: &str) -> Result<View> {
        let version = self.0.versions.latest(&self.namespace(namespace)?).await?;
        self.unless_hidden(namespace, version)
    }

    fn unless_hidden(&self, namespace: &str, version: Arc<OpenVersion>) -> Result<View> {
        if self.0.is_hidden.get().is_some_and(|is_hidden| is_hidden(namespace, &version.tree)) {
            return Err(Error::NotFound(format!("namespace {namespace} here")));
        }
        Ok(View { fs: self.clone(), version })
    }

    /// The version that a text names: its number, or a pin.
    ///
    /// # Errors
    /// As for [`SeekFs::pinned`].
    pub async fn version_named(&self, namespace: &str, named: &str) -> Result<Version> {
        match named.parse() {
            Ok(version) => Ok(version),
            Err(_) => self.pinned(namespace, named).await,
        }
    }

    /// The version that a pin names.
    ///
    /// # Errors
    /// If there is no such pin, or the store does not answer.
    pub async fn pinned(&self, namespace: &str, pin: &str) -> Result<Version> {
        let namespace = self.namespace(namespace)?;
        self.0.versions.pinned(&namespace, pin).await
    }
}

impl View {
    /// Which version it is.
    pub fn version(&self) -> Version {
        self.version.tree.manifest().version
    }

    /// Its files.
    pub fn tree(&self) -> &Tree {
        &self.version.tree
    }

    /// Evicts the older versions of its namespace from the cache, for a reader that only follows HEAD. Their open views stay valid.
    #[doc(hidden)]
    pub fn evict_older_versions(&self) {
        self.fs.0.versions.evict_before(self.version.namespace.name(), self.version());
    }

    /// A file. Its bytes are not looked for yet.
    ///
    /// # Errors
    /// If the version has none with this path.
    pub fn file(&self, path: &str) -> Result<OpenFile> {
        let OpenVersion { namespace, tree, files } = &*self.version;
        if let Some(source) = files.get(path) {
            return Ok(OpenFile { fetcher: Arc::clone(&self.fs.0.fetcher), source });
        }
        layout::check_path(path)?;
        let missing =
            || Error::NotFound(format!("file {path} in {} of {}", self.version(), namespace.name()));
        let opened = self.file_of(self.version(), tree.file(path).ok_or_else(missing)?);
        files.insert(path.into(), Arc::clone(&opened.source));
        Ok(opened)
    }

    /// The last file whose path is this one or comes before it. In a log whose files are named by their first offsets, it has the offset.
    pub fn floor(&self, path: &str) -> Option<OpenFile> {
        self.file(&self.tree().floor(path)?.path).ok()
    }

    /// A file of any version of this namespace, for who has kept what that version says about it.
    pub fn file_of(&self, version: Version, file: &File) -> OpenFile {
        let namespace = self.version.namespace.clone();
        let key = file.key_in(namespace.name());
        self.fs.open(Origin::Published { namespace, version, key }, file.clone())
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;
    use crate::publish::{Changes, Publisher};

    #[tokio::test]
    async fn an_evicted_version_is_freed_and_can_be_opened_again() {
        let options = Options { memory_bytes: 4 << 20, ..Options::default() };
        let fs = SeekFs::new(Arc::new(InMemory::new()), &options);
        let publisher = Publisher::new(fs.namespace("data").unwrap(), Duration::ZERO).await.unwrap();
        let mut changes = Changes::default();
        changes.make_complete();
        let first = publisher.publish(changes.clone(), None).await.unwrap();
        let second = publisher.publish(changes, None).await.unwrap();
        let old = Arc::downgrade(&fs.view("data", Some(first)).await.unwrap().version);
        fs.view("data", Some(second)).await.unwrap().evict_older_versions();
        // Lets the task that fetched it end. It runs on this thread.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert_eq!(old.strong_count(), 0);
        assert_eq!(fs.view("data", Some(first)).await.unwrap().version(), first);
    }
}
