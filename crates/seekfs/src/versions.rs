//! Which version is the present one, and what its files are: fresh, or as last known while the store is away.
//!
//! What was looked at is also in a directory beside the cache, under the names that it has in the store. So a restart needs no
//! store for what it knows.

use std::collections::HashMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use object_store::{ObjectStore, ObjectStoreExt};
use quick_cache::sync::Cache;
use tokio::time::{Instant, timeout};

use crate::error::{Error, Result};
use crate::flights::Flights;
use crate::layout::{self, Version};
use crate::manifest::Tree;
use crate::namespace::{Head, Namespace, object};
use crate::retries::Retries;
use crate::source::Source;
use crate::store::Directory;

/// A read waits this long for HEAD if it knows an older one.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// And this long if an older one will not do.
const LATEST_TIME: Duration = Duration::from_secs(10);
/// Versions of a namespace that are kept.
const VERSIONS_MAX: usize = 8;
/// Many stores tell whole seconds, and two namespaces may begin within one. A HEAD that was older than this when it was seen is not
/// mistaken for a later one, also if clocks differ by some seconds. Where they tell milliseconds, a thousandth of it is enough.
const CERTAIN_AFTER_MS: i64 = 10_000;
/// HEAD is looked at no more often than that for who reads versions by their numbers.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pins that are remembered.
const PINS_MAX: usize = 1024;
/// Files of a version that stay open.
const FILES_MAX: usize = 4096;

/// What is known of namespaces.
pub(crate) struct Versions {
    /// How long HEAD counts as fresh.
    head_ttl: Duration,
    retries: Retries,
    known: Mutex<HashMap<Arc<str>, Known>>,
    /// The versions that pins name, and when they were looked at.
    pins: Cache<(Arc<str>, Box<str>), (Version, Instant)>,
    /// What was known before a restart.
    disk: Option<Arc<dyn ObjectStore>>,
    /// Who has it writes there. What was forgotten meanwhile is not written.
    writing: tokio::sync::Mutex<()>,
    /// What the store is being asked: for the present version of a namespace, for one by its number, and for pins.
    heads: Flights<Arc<str>, Option<Arc<OpenVersion>>>,
    numbers: Flights<(Arc<str>, Version), Arc<OpenVersion>>,
    moves: Flights<(Arc<str>, Box<str>), Version>,
}

#[derive(Default)]
struct Known {
    /// What HEAD has named, and when it was written.
    head: Option<(Version, i64)>,
    /// The last version that HEAD named and that could be opened: it is served.
    present: Option<Arc<OpenVersion>>,
    /// When HEAD was looked at, or given up for now. Never, if that was before a restart.
    looked_at: Option<Instant>,
    /// When the look began that found `present`.
    asked_at: Option<Instant>,
    /// Whether a later HEAD would have another time: see [`CERTAIN_AFTER_MS`].
    is_certain: bool,
    /// The versions that were read, the last one at the end.
    versions: Vec<Arc<OpenVersion>>,
}

/// A version that was looked at.
pub(crate) struct OpenVersion {
    pub(crate) namespace: Namespace,
    pub(crate) tree: Tree,
    /// Its files that were read of late, by path. Opening one costs more than a read from memory.
    pub(crate) files: Cache<Box<str>, Arc<Source>>,
}

impl OpenVersion {
    fn new(namespace: &Namespace, tree: Tree) -> Arc<OpenVersion> {
        Arc::new(OpenVersion { namespace: namespace.clone(), tree, files: Cache::new(FILES_MAX) })
    }

    /// Whether both are of one namespace. Others may have had its name before.
    fn is_beside(&self, other: &OpenVersion) -> bool {
        self.tree.manifest().namespace_id == other.tree.manifest().namespace_id
    }
}

impl Known {
    fn is_fresh(&self, ttl: Duration) -> bool {
        self.looked_at.is_some_and(|at| at.elapsed() < ttl)
    }

    fn version(&mut self, version: Version) -> Option<Arc<OpenVersion>> {
        let at = self.versions.iter().position(|open| open.tree.manifest().version == version)?;
        // The last one is the last to go.
        self.versions[at..].rotate_left(1);
        self.versions.last().cloned()
    }
}

impl Versions {
    pub(crate) fn new(head_ttl: Duration, retries: Retries, disk: Option<PathBuf>) -> Versions {
        let open = |dir: PathBuf| -> Arc<dyn ObjectStore> {
            if let Err(error) = std::fs::create_dir_all(&dir) {
                tracing::warn!(dir = %dir.display(), %error, "after a restart, versions must be asked for");
            }
            Arc::new(Directory::new(dir))
        };
        Versions {
            head_ttl,
            retries,
            known: Mutex::default(),
            pins: Cache::new(PINS_MAX),
            disk: disk.map(open),
            writing: tokio::sync::Mutex::default(),
            heads: Flights::default(),
            numbers: Flights::default(),
            moves: Flights::default(),
        }
    }

    fn known(&self) -> MutexGuard<'_, HashMap<Arc<str>, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The namespace as it is on the disk.
    fn on_disk(&self, namespace: &Namespace) -> Option<Namespace> {
        Some(namespace.in_store(Arc::clone(self.disk.as_ref()?)))
    }

    /// A version that can be read without asking anybody, if HEAD was looked at of late: the namespace may have been deleted, and made
    /// anew by others.
    pub(crate) fn at_hand(&self, namespace: &str, version: Option<Version>) -> Option<Arc<OpenVersion>> {
        let mut known = self.known();
        let known = known.get_mut(namespace)?;
        match version {
            None => known.present.clone().filter(|_| known.is_fresh(self.head_ttl)),
            Some(version) if known.is_fresh(self.head_ttl.max(LOOK_EVERY)) => known.version(version),
            Some(_) => None,
        }
    }

    /// A version, or the present one.
    ///
    /// # Errors
    /// If there is none, or the store is away and it was never looked at.
    pub(crate) fn version<'a>(
        self: &'a Arc<Self>,
        namespace: &'a Namespace,
        version: Option<Version>,
    ) -> BoxFuture<'a, Result<Arc<OpenVersion>>> {
        Box::pin(async move {
            let present = match self.at_hand(namespace.name(), None) {
                Some(present) => present,
                None => self.present(namespace).await?,
            };
            let Some(version) = version.filter(|version| *version != present.tree.manifest().version) else {
                return Ok(present);
            };
            if let Some(open) = self.open_here(namespace, version, &present).await {
                return Ok(open);
            }
            let (versions, asked) = (Arc::clone(self), namespace.clone());
            let open = || async move { versions.open(&asked, version, false, false).await };
            self.numbers.ask((namespace.shared_name(), version), open).await
        })
    }

    /// The present version, or the last one that is known if the store takes long.
    async fn present(self: &Arc<Self>, namespace: &Namespace) -> Result<Arc<OpenVersion>> {
        let none = || Error::NotFound(format!("namespace {}", namespace.name()));
        let last = self.last(namespace).await;
        let (versions, asked) = (Arc::clone(self), namespace.clone());
        let look = || async move { versions.look(&asked).await };
        let mut looking = pin!(self.heads.ask(namespace.shared_name(), look));
        let Some(last) = last else { return looking.await?.ok_or_else(none) };
        let looked = match timeout(PATIENCE, &mut looking).await {
            Ok(looked) => Some(looked),
            // Others have its name now.
            Err(_) if !self.is_known(namespace) => Some(looking.await),
            Err(_) => None,
        };
        let error = match looked {
            Some(Ok(found)) => return found.ok_or_else(none),
            Some(Err(error)) => error,
            None => Error::silent(layout::manifest_head_key(namespace.name())),
        };
        let mut known = self.known();
        let Some(known) = known.get_mut(namespace.name()) else { return Err(error) };
        let version = last.tree.manifest().version;
        tracing::warn!(namespace = namespace.name(), %error, "{version} is served, the last version that is known");
        // The next ones do not wait as well.
        known.looked_at = Some(Instant::now());
        Ok(last)
    }

    /// The present version, by a look that begins after this call.
    ///
    /// # Errors
    /// If there is none, or the store does not answer.
    pub(crate) fn latest<'a>(
        self: &'a Arc<Self>,
        namespace: &'a Namespace,
    ) -> BoxFuture<'a, Result<Arc<OpenVersion>>> {
        let called_at = Instant::now();
        let look = move || {
            let (versions, asked) = (Arc::clone(self), namespace.clone());
            self.heads.ask(namespace.shared_name(), || async move { versions.look(&asked).await })
        };
        let latest = async move {
            // A look that is on its way may have read HEAD already. The one after it has not.
            look().await?;
            let fresh = (self.known().get(namespace.name()))
                .filter(|known| known.asked_at > Some(called_at))
                .and_then(|known| known.present.clone());
            match fresh {
                Some(present) => Ok(present),
                None => {
                    look().await?.ok_or_else(|| Error::NotFound(format!("namespace {}", namespace.name())))
                }
            }
        };
        Box::pin(async move {
            timeout(LATEST_TIME, latest)
                .await
                .map_err(|_| Error::silent(layout::manifest_head_key(namespace.name())))?
        })
    }

    fn is_known(&self, namespace: &Namespace) -> bool {
        self.known().contains_key(namespace.name())
    }

    /// The version that a pin names. A pin that is moved is followed as HEAD is.
    ///
    /// # Errors
    /// If there is none, or the store is away and it was never looked at.
    pub(crate) async fn pinned(self: &Arc<Self>, namespace: &Namespace, pin: &str) -> Result<Version> {
        let key = (namespace.shared_name(), pin.into());
        let known = self.pins.get(&key);
        if let Some((version, _)) = known.filter(|(_, at)| at.elapsed() < self.head_ttl) {
            return Ok(version);
        }
        let last = match (known, self.on_disk(namespace)) {
            (Some((version, _)), _) => Some(version),
            (None, Some(on_disk)) => on_disk.pinned(pin).await.ok(),
            (None, None) => None,
        };
        let (versions, asked, name) = (Arc::clone(self), namespace.clone(), pin.to_string());
        let look = || async move { versions.look_at_pin(&asked, &name).await };
        let looking = self.moves.ask(key.clone(), look);
        let Some(last) = last else { return looking.await };
        match timeout(PATIENCE, looking).await {
            Ok(Ok(version)) => Ok(version),
            Ok(Err(error @ Error::NotFound(_))) => Err(error),
            _ => {
                // The next ones do not wait as well, unless it has come meanwhile.
                match self.pins.get(&key).filter(|now| Some(*now) != known) {
                    Some((version, _)) => Ok(version),
                    None => {
                        self.pins.insert(key, (last, Instant::now()));
                        Ok(last)
                    }
                }
            }
        }
    }

    async fn look_at_pin(&self, namespace: &Namespace, pin: &str) -> Result<Version> {
        let found = self.retries.run(|| namespace.pinned(pin)).await;
        let (known_as, key) = ((namespace.shared_name(), pin.into()), layout::pin_key(namespace.name(), pin));
        let on_disk = self.on_disk(namespace);
        match &found {
            Ok(version) => {
                if let Some(on_disk) = on_disk {
                    let _writing = self.writing.lock().await;
                    if let Err(error) = on_disk.store().put(&object(&key), version.to_string().into()).await {
                        forget_on_disk(&on_disk, &error).await;
                    }
                }
                self.pins.insert(known_as, (*version, Instant::now()));
            }
            Err(Error::NotFound(_)) => {
                self.pins.remove(&known_as);
                if let Some(on_disk) = on_disk {
                    let _was_not_there = on_disk.store().delete(&object(&key)).await;
                }
            }
            Err(_) => {}
        }
        found
    }

    /// The last present version that is known, also from before a restart.
    async fn last(&self, namespace: &Namespace) -> Option<Arc<OpenVersion>> {
        let present = || self.known().get(namespace.name())?.present.clone();
        if let Some(present) = present() {
            return Some(present);
        }
        let on_disk = self.on_disk(namespace)?;
        let head = kept_head(&on_disk).await?;
        let tree = on_disk.tree(head.0).await.ok()?;
        let open = OpenVersion::new(namespace, tree);
        let mut known = self.known();
        let known = known.entry(namespace.name().into()).or_default();
        known.head.get_or_insert(head);
        Some(Arc::clone(known.present.get_or_insert(open)))
    }

    /// Asks the store for the present version. `None` if there is no such namespace.
    async fn look(&self, namespace: &Namespace) -> Result<Option<Arc<OpenVersion>>> {
        let asked_at = Instant::now();
        let Some(Head { version, written_ms, .. }) = self.retries.run(|| namespace.head()).await? else {
            self.forget(namespace).await;
            return Ok(None);
        };
        let (last, was_certain) = match self.known().get(namespace.name()) {
            Some(known) => (known.head, known.is_certain),
            None => (None, false),
        };
        let is_same = last == Some((version, written_ms)) && was_certain;
        if !is_same {
            // Versions never go back. So the namespace was deleted, and others have its name now.
            match last.is_some_and(|last| last != (version, written_ms) && version <= last.0) {
                true => self.forget(namespace).await,
                // That may be so, too: then one with this number may be known of the earlier namespace.
                false => self.forget_version(namespace, version),
            }
        }
        let mut open = self.open(namespace, version, is_same, true).await?;
        if !self.is_beside_present(&open) {
            // Also its pins are of the earlier namespace.
            self.forget(namespace).await;
            open = self.open(namespace, version, false, true).await?;
        }
        if let Some(on_disk) = self.on_disk(namespace).filter(|_| !is_same) {
            let _writing = self.writing.lock().await;
            let key = object(&layout::manifest_head_key(namespace.name()));
            if let Err(error) = on_disk.store().put(&key, format!("{version} {written_ms}\n").into()).await {
                forget_on_disk(&on_disk, &error).await;
            }
        }
        let mut known = self.known();
        let known = known.entry(namespace.name().into()).or_default();
        (known.head, known.present) = (Some((version, written_ms)), Some(Arc::clone(&open)));
        (known.asked_at, known.looked_at) = (Some(asked_at), Some(Instant::now()));
        let age_ms = jiff::Timestamp::now().as_millisecond() - written_ms;
        let tells_seconds = written_ms % 1000 == 0;
        known.is_certain = age_ms >= if tells_seconds { CERTAIN_AFTER_MS } else { CERTAIN_AFTER_MS / 1000 };
        Ok(Some(open))
    }

    /// A version of the same namespace as the present one, if it is known or on the disk.
    async fn open_here(
        &self,
        namespace: &Namespace,
        version: Version,
        present: &OpenVersion,
    ) -> Option<Arc<OpenVersion>> {
        if let Some(open) = self.known().get_mut(namespace.name()).and_then(|known| known.version(version)) {
            return Some(open);
        }
        let open = OpenVersion::new(namespace, self.on_disk(namespace)?.tree(version).await.ok()?);
        open.is_beside(present).then(|| {
            self.remember(&open);
            open
        })
    }

    fn is_beside_present(&self, open: &OpenVersion) -> bool {
        let known = self.known();
        let present = known.get(open.namespace.name()).and_then(|known| known.present.as_ref());
        present.is_none_or(|present| present.is_beside(open))
    }

    /// Opens a version, the present one or another. What is on the disk may be of an earlier namespace; and so may be what comes from the
    /// store, if it was not deleted yet, or comes late.
    async fn open(
        &self,
        namespace: &Namespace,
        version: Version,
        from_disk: bool,
        is_present: bool,
    ) -> Result<Arc<OpenVersion>> {
        if let Some(open) = self.known().get_mut(namespace.name()).and_then(|known| known.version(version)) {
            return Ok(open);
        }
        let on_disk = match self.on_disk(namespace).filter(|_| from_disk) {
            Some(on_disk) => on_disk.tree(version).await.ok(),
            None => None,
        };
        let (is_new, complete) = (on_disk.is_none(), self.complete(namespace.name()));
        let (tree, fetched) = match on_disk {
            Some(tree) => (tree, Vec::new()),
            None => self.retries.run(|| namespace.tree_beside(version, &complete)).await?,
        };
        let open = OpenVersion::new(namespace, tree);
        if !is_present && !self.is_beside_present(&open) {
            return Err(Error::NotFound(format!("version {version} of {}", namespace.name())));
        }
        let kept = self.remember(&open);
        if let Some(on_disk) = self.on_disk(namespace).filter(|_| is_new) {
            let _writing = self.writing.lock().await;
            if !is_present && !self.is_beside_present(&open) {
                return Ok(open);
            }
            if let Err(error) = keep_manifests(&on_disk, fetched, &kept).await {
                forget_on_disk(&on_disk, &error).await;
            }
        }
        Ok(open)
    }

    /// The complete manifests that versions are made of, as far as they are known.
    fn complete(&self, namespace: &str) -> Vec<Tree> {
        let known = self.known();
        let versions =
            known.get(namespace).into_iter().flat_map(|known| known.versions.iter().chain(&known.present));
        versions.map(|open| open.tree.of_complete()).collect()
    }

    /// Adds a version to those that are known, and returns their numbers with those of their parents.
    fn remember(&self, open: &Arc<OpenVersion>) -> Vec<Version> {
        let mut known = self.known();
        let known = known.entry(open.namespace.name().into()).or_default();
        let versions = &mut known.versions;
        // Others had the same name before.
        versions.retain(|other| other.is_beside(open));
        if versions.len() == VERSIONS_MAX {
            versions.remove(0);
        }
        versions.push(Arc::clone(open));
        let numbers = |open: &Arc<OpenVersion>| [open.tree.manifest().version, open.tree.complete().version];
        known.versions.iter().chain(&known.present).flat_map(numbers).collect()
    }

    /// Evicts the cached versions before this one. The present version stays.
    pub(crate) fn evict_before(&self, namespace: &str, version: Version) {
        if let Some(known) = self.known().get_mut(namespace) {
            known.versions.retain(|open| open.tree.manifest().version >= version);
        }
    }

    fn forget_version(&self, namespace: &Namespace, version: Version) {
        if let Some(known) = self.known().get_mut(namespace.name()) {
            known.versions.retain(|open| open.tree.manifest().version != version);
        }
    }

    async fn forget(&self, namespace: &Namespace) {
        // First the disk: others look there when nothing is known.
        if let Some(on_disk) = self.on_disk(namespace) {
            let _writing = self.writing.lock().await;
            delete_known(&on_disk).await;
        }
        self.pins.retain(|(of, _), _| **of != *namespace.name());
        self.known().remove(namespace.name());
    }
}

async fn delete_known(on_disk: &Namespace) {
    if let Err(error) = on_disk.clear(None).await {
        tracing::warn!(%error, "after a restart, an old version may be served");
    }
}

/// After something could not be written: what was written before may be of an earlier version, or namespace.
async fn forget_on_disk(on_disk: &Namespace, error: &object_store::Error) {
    tracing::warn!(%error, "after a restart, versions must be asked for");
    delete_known(on_disk).await;
}

/// What HEAD was before a restart.
async fn kept_head(on_disk: &Namespace) -> Option<(Version, i64)> {
    let (_, text) = on_disk.get(&layout::manifest_head_key(on_disk.name())).await.ok()??;
    let (version, written_ms) = std::str::from_utf8(&text).ok()?.trim().split_once(' ')?;
    Some((version.parse().ok()?, written_ms.parse().ok()?))
}

/// Writes manifests to the disk as they came, and removes those that are not known any more.
async fn keep_manifests(
    on_disk: &Namespace,
    fetched: Vec<(Version, Bytes)>,
    kept: &[Version],
) -> object_store::Result<()> {
    for (version, bytes) in fetched {
        on_disk
            .store()
            .put(&object(&layout::manifest_version_key(on_disk.name(), version)), bytes.into())
            .await?;
    }
    remove_others(on_disk, kept).await
}

async fn remove_others(on_disk: &Namespace, kept: &[Version]) -> object_store::Result<()> {
    let keys: Vec<_> =
        kept.iter().map(|kept| object(&layout::manifest_version_key(on_disk.name(), *kept))).collect();
    let manifests = object(&layout::manifests_prefix(on_disk.name()));
    let listed: Vec<_> = on_disk.store().list(Some(&manifests)).try_collect().await?;
    for meta in listed.iter().filter(|meta| !keys.contains(&meta.location)) {
        on_disk.store().delete(&meta.location).await?;
    }
    Ok(())
}
