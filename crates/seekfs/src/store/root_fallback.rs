//! The prefix of a `gs://` or `az://` URL. Release `fa46388` ignored it, and wrote to the root of the bucket.
//!
//! A manifest tells which release wrote it, but not by which URL. So an unused prefix reads such a root, and refuses all writes
//! until a marker below the prefix says where the store is. The marker covers the whole store, so that old and new writers update
//! the same `HEAD` during a rolling upgrade.
//!
//! **Invariant.** Nothing outside the prefix is written or deleted unless [`USE_ROOT`] was found.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::time::Instant;

use super::s3::below;
use crate::chance::blocking;
use crate::error::is_denied;
use crate::layout::{DELETING, Version, manifest_head_key, manifest_version_key};
use crate::manifest::has_layout_field;

const NAMESPACES: &str = "namespaces";
/// The markers. They lie beside the namespaces, so that one listing finds all.
const USE_ROOT: &str = "namespaces/.use-root";
const USE_PREFIX: &str = "namespaces/.use-prefix";
/// How long reads rely on a location that may still change. Writes never do.
const LOCATION_TTL: Duration = Duration::from_secs(10);
const CONCURRENT_PROBES: usize = 8;

/// Opens the store of a prefix, which is empty or ends with a slash. The first request finds out where its objects are.
///
/// # Errors
/// If the prefix is not a valid path.
pub fn open_prefix(root: Arc<dyn ObjectStore>, prefix: &str) -> Result<Arc<dyn ObjectStore>> {
    if prefix.is_empty() {
        return Ok(root);
    }
    let prefixed = below(Arc::clone(&root), prefix)?;
    Ok(Arc::new(RootFallback { root, prefixed, prefix: prefix.into(), cache: Arc::default() }))
}

/// Creates the marker whose absence caused `error`. The caller must have proof that the root of the bucket is its store.
///
/// # Errors
/// `error` itself if it has another cause, or that of the write.
pub async fn claim_root(store: &dyn ObjectStore, error: crate::Error) -> crate::Result<()> {
    let crate::Error::Store { source, .. } = &error else { return Err(error) };
    if !matches!(&**source, Error::NotSupported { source } if source.is::<UnclaimedRoot>()) {
        return Err(error);
    }
    let put = store.put_opts(&Path::from(USE_ROOT), PutPayload::new(), PutOptions::default()).await;
    put.map(drop).map_err(crate::Error::store(USE_ROOT))
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the store is read-only: {prefix} has no namespaces, and the root of the bucket has some of lsfs 0.1.0, which ignored the path \
     of the URL. If they are this store's, create the empty object {prefix}{USE_ROOT}; to start a separate store, create \
     {prefix}{USE_PREFIX}"
)]
struct UnclaimedRoot {
    prefix: Arc<str>,
}

/// Where the objects of a store are.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Location {
    /// The prefix has a namespace or [`USE_PREFIX`].
    Prefix,
    /// The prefix has [`USE_ROOT`].
    Root,
    /// The prefix is unused, and the root has a namespace that `fa46388` may have written.
    ReadOnlyRoot,
    /// The prefix is unused, and no such namespace is visible.
    EmptyPrefix,
    /// The credentials may not list the prefix.
    UnlistedPrefix,
}

#[derive(Debug, Default)]
struct LocationCache {
    /// `Prefix` or `Root`, which never change.
    settled: OnceLock<Location>,
    /// `ReadOnlyRoot` or `EmptyPrefix`, and when it was found.
    provisional: Mutex<Option<(Location, Instant)>>,
}

#[derive(Clone, Debug)]
struct RootFallback {
    root: Arc<dyn ObjectStore>,
    prefixed: Arc<dyn ObjectStore>,
    prefix: Arc<str>,
    cache: Arc<LocationCache>,
}

impl RootFallback {
    fn at(&self, location: Location) -> &Arc<dyn ObjectStore> {
        match location {
            Location::Root | Location::ReadOnlyRoot => &self.root,
            Location::Prefix | Location::EmptyPrefix | Location::UnlistedPrefix => &self.prefixed,
        }
    }

    async fn for_reads(&self) -> Result<&Arc<dyn ObjectStore>> {
        Ok(self.at(self.locate(LOCATION_TTL).await?))
    }

    async fn for_writes(&self) -> Result<&Arc<dyn ObjectStore>> {
        match self.locate(Duration::ZERO).await? {
            Location::ReadOnlyRoot => Err(Error::NotSupported { source: Box::new(self.unclaimed()) }),
            location => Ok(self.at(location)),
        }
    }

    fn unclaimed(&self) -> UnclaimedRoot {
        UnclaimedRoot { prefix: Arc::clone(&self.prefix) }
    }

    fn provisional(&self) -> MutexGuard<'_, Option<(Location, Instant)>> {
        self.cache.provisional.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn locate(&self, ttl: Duration) -> Result<Location> {
        if let Some(settled) = self.cache.settled.get() {
            return Ok(*settled);
        }
        let last = *self.provisional();
        if let Some((location, _)) = last.filter(|(_, found_at)| found_at.elapsed() < ttl) {
            return Ok(location);
        }
        let mut found = self.probe_prefix().await?;
        let was_root = matches!(last, Some((Location::ReadOnlyRoot, _)));
        if was_root && matches!(found, Location::EmptyPrefix | Location::UnlistedPrefix) {
            found = Location::ReadOnlyRoot;
        } else if found == Location::EmptyPrefix {
            found = if self.has_old_root().await? {
                tracing::warn!("{}", self.unclaimed());
                Location::ReadOnlyRoot
            } else {
                // Another process may have claimed the root meanwhile, and replaced its last old version.
                self.probe_prefix().await?
            };
        }
        match found {
            Location::Prefix | Location::Root => return Ok(*self.cache.settled.get_or_init(|| found)),
            Location::ReadOnlyRoot | Location::EmptyPrefix => {
                *self.provisional() = Some((found, Instant::now()))
            }
            // The denial may be temporary.
            Location::UnlistedPrefix => {}
        }
        Ok(found)
    }

    async fn probe_prefix(&self) -> Result<Location> {
        let Some(listed) =
            if_visible(self.prefixed.list_with_delimiter(Some(&Path::from(NAMESPACES))).await)?
        else {
            let marker = if_visible(self.prefixed.head(&Path::from(USE_ROOT)).await)?;
            return Ok(if marker.is_some() { Location::Root } else { Location::UnlistedPrefix });
        };
        let has = |marker: &str| listed.objects.iter().any(|meta| meta.location.as_ref() == marker);
        match (has(USE_ROOT), has(USE_PREFIX) || !listed.common_prefixes.is_empty()) {
            (false, false) => Ok(Location::EmptyPrefix),
            (false, true) => Ok(Location::Prefix),
            (true, false) => Ok(Location::Root),
            (true, true) => {
                let prefix = &self.prefix;
                let reason = format!(
                    "{prefix}{USE_ROOT} says that the store is at the root of the bucket, but {prefix} has one, too: \
                     delete that marker to use the prefix, or remove the path from the URL to use the root"
                );
                Err(Error::NotSupported { source: reason.into() })
            }
        }
    }

    async fn has_old_root(&self) -> Result<bool> {
        let listed = if_visible(self.root.list_with_delimiter(Some(&Path::from(NAMESPACES))).await)?;
        let mut probes = Vec::new();
        for folder in listed.map(|listed| listed.common_prefixes).unwrap_or_default() {
            probes.push(may_be_old(Arc::clone(&self.root), folder));
        }
        let mut probes = stream::iter(probes).buffer_unordered(CONCURRENT_PROBES);
        while let Some(is_old) = probes.next().await {
            if if_visible(is_old)? == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether `fa46388` may have published the current version of a namespace. A damaged one counts.
async fn may_be_old(root: Arc<dyn ObjectStore>, folder: Path) -> Result<bool> {
    let name = folder.filename().unwrap_or_default();
    let head = root.get(&Path::parse(manifest_head_key(name))?).await?.bytes().await?;
    let Ok(version) = String::from_utf8_lossy(&head).parse::<Version>() else { return Ok(true) };
    let key = Path::parse(manifest_version_key(name, version))?;
    let Some(manifest) = if_visible(root.get(&key).await)? else { return Ok(true) };
    let gzipped = manifest.bytes().await?;
    Ok(blocking(move || !has_layout_field(&gzipped)).await)
}

/// `None` for what is missing or denied. Credentials may cover only the prefix, or only reads.
fn if_visible<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error, Error::NotFound { .. }) || is_denied(&error) => Ok(None),
        result => result.map(Some),
    }
}

impl fmt::Display for RootFallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.prefixed)
    }
}

#[async_trait::async_trait]
impl ObjectStore for RootFallback {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let store = if path.as_ref() == USE_ROOT { &self.prefixed } else { self.for_writes().await? };
        let put = store.put_opts(path, payload, options).await?;
        // Without its last namespace, the prefix would look unused and fall back to the root.
        if path.filename() == Some(DELETING)
            && self.cache.settled.get() == Some(&Location::Prefix)
            && self.has_old_root().await?
        {
            self.prefixed.put(&Path::from(USE_PREFIX), PutPayload::new()).await?;
        }
        Ok(put)
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.for_writes().await?.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let location = self.locate(LOCATION_TTL).await?;
        let found = self.at(location).get_opts(path, options).await?;
        if location == Location::UnlistedPrefix {
            self.cache.settled.get_or_init(|| Location::Prefix);
        }
        Ok(found)
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let deleted = async move { Ok::<_, Error>(this.for_writes().await?.delete_stream(paths)) };
        stream::once(deleted).try_flatten().boxed()
    }

    fn list(&self, folder: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, folder) = (self.clone(), folder.cloned());
        let listed = async move { Ok::<_, Error>(this.for_reads().await?.list(folder.as_ref())) };
        stream::once(listed).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, folder: Option<&Path>) -> Result<ListResult> {
        self.for_reads().await?.list_with_delimiter(folder).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.for_writes().await?.copy_opts(from, to, options).await
    }
}
