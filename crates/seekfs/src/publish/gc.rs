//! Removing what no version names any more.
//!
//! Nobody coordinates readers and publishers, so time does: uploads that are unnamed and older than the grace are noted, and so are
//! old versions. They are removed when that much time has passed once more and they still are unnamed. So whoever took HEAD has that long to read on, and an upload that
//! long to be published. Time is that of the store's clock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde::{Deserialize, Serialize};

use crate::chance::random;
use crate::error::{Error, Result};
use crate::layout::{self, DELETING, Version};
use crate::manifest::{File, Tree};
use crate::namespace::{Namespace, object};
use crate::silence::unless_silent;

/// What garbage collection keeps and removes.
#[derive(Clone, Copy, Debug)]
pub struct GcOptions {
    /// How long something must be unnamed before it is noted, and again before it is removed.
    pub grace: Duration,
    /// Versions before HEAD that are kept, too.
    pub versions: usize,
}

impl Default for GcOptions {
    fn default() -> Self {
        GcOptions { grace: Duration::from_secs(24 * 60 * 60), versions: 10 }
    }
}

/// What garbage collection has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GcReport {
    /// The versions that are kept.
    pub kept: Vec<Version>,
    /// Objects that will be removed if they are still unnamed then.
    pub noted: usize,
    /// Objects that were removed.
    pub removed: usize,
    /// Their bytes.
    pub removed_bytes: u64,
}

/// Objects that garbage collection is going to remove: nobody may rely on them.
#[derive(Debug, Default)]
pub(super) struct Garbage {
    pub(super) keys: BTreeSet<String>,
    /// When it last ran, by the store's clock.
    pub(super) collected_at: Option<i64>,
    e_tag: Option<String>,
}

/// See [`Noted`].
const NOTED: &str = "garbage";

/// Instead of the time, for what is being removed now.
const REMOVING: i64 = 0;
/// Who says so and then nothing more for this long is dead.
const REMOVING_TIME_MS: i64 = 60 * 60 * 1000;

/// Manifests that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 16;

/// Names a version that is being restored, as a pin does. What its publisher leaves if it is killed goes with other old uploads.
const HOLD: &str = "restore-";

/// The object in which unnamed keys wait, each with the time in milliseconds since 1970 when it was noted.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Noted(BTreeMap<String, i64>);

impl Namespace {
    fn key(&self, name: &str) -> String {
        format!("{}{name}", layout::namespace_prefix(self.name()))
    }

    async fn list(&self, folder: &str) -> Result<Vec<ObjectMeta>> {
        let key = self.key(folder);
        self.store()
            .list(Some(&object(key.trim_end_matches('/'))))
            .try_collect()
            .await
            .map_err(Error::store(key))
    }

    /// Whether it holds the old records of a cluster. The answer does not depend on HEAD, which may be lost.
    ///
    /// # Errors
    /// If the store is away.
    pub async fn is_of_cluster(&self) -> Result<bool> {
        Ok(!self.list(&format!("files/{}", layout::CLUSTER_ID)).await?.is_empty())
    }

    /// What the store's clock says, in milliseconds since 1970.
    async fn store_time(&self) -> Result<i64> {
        let key = self.key(&format!("uploads/clock-{:016x}", random()));
        let path = object(&key);
        let asked = async {
            self.store().put(&path, "now".into()).await?;
            let meta = self.store().head(&path).await?;
            self.store().delete(&path).await?;
            Ok(meta.last_modified.timestamp_millis())
        };
        asked.await.map_err(Error::store(&key))
    }

    /// The versions of all pins.
    ///
    /// # Errors
    /// If the store does not answer, or a pin names no version.
    pub async fn pins(&self) -> Result<BTreeMap<String, Version>> {
        let mut pins = BTreeMap::new();
        for meta in self.list("pins").await? {
            let Some((_, text)) = self.get(meta.location.as_ref()).await? else { continue };
            let name = meta.location.filename().unwrap_or_default().to_string();
            pins.insert(name, String::from_utf8_lossy(&text).parse()?);
        }
        Ok(pins)
    }

    /// The version that a pin names.
    ///
    /// # Errors
    /// If there is no such pin, or the store does not answer.
    pub async fn pinned(&self, pin: &str) -> Result<Version> {
        layout::check_pin(pin)?;
        let found = self.get(&layout::pin_key(self.name(), pin)).await?;
        let (_, text) =
            found.ok_or_else(|| Error::NotFound(format!("version or pin {pin} of {}", self.name())))?;
        Ok(String::from_utf8_lossy(&text).parse()?)
    }

    /// Keeps a version from garbage collection, or lets it go.
    ///
    /// # Errors
    /// If there is no such version, or the name cannot be one.
    pub async fn pin(&self, name: &str, version: Option<Version>) -> Result<()> {
        layout::check_pin(name)?;
        let key = layout::pin_key(self.name(), name);
        match version {
            Some(version) => self.keep(&key, version).await,
            // Some stores delete what is not there.
            None => match self.get(&key).await? {
                None => Err(Error::NotFound(format!("pin {name}"))),
                Some(_) => self.store().delete(&object(&key)).await.map_err(Error::store(key)),
            },
        }
    }

    /// Keeps a version as long as the object is there that is returned.
    pub(super) async fn hold(&self, version: Version) -> Result<Path> {
        let key = self.key(&format!("uploads/{HOLD}{:016x}", random()));
        self.keep(&key, version).await.map(|()| object(&key))
    }

    /// Names a version in an object, unless it is being removed.
    async fn keep(&self, key: &str, version: Version) -> Result<()> {
        self.manifest(version).await?;
        let put = self.store().put(&object(key), format!("{version}\n").into()).await;
        put.map_err(Error::store(key))?;
        let manifest = layout::manifest_version_key(self.name(), version);
        // In this order: what is not being removed any more is gone.
        let is_being_removed = self.noted().await?.0.0.get(&manifest) == Some(&REMOVING);
        if !is_being_removed && self.get(&manifest).await?.is_some() {
            return Ok(());
        }
        self.store().delete(&object(key)).await.map_err(Error::store(key))?;
        Err(Error::NotFound(format!("version {version} of {} any more", self.name())))
    }

    /// The versions that are being restored.
    async fn held(&self) -> Result<BTreeSet<Version>> {
        let mut held = BTreeSet::new();
        for meta in self.list("uploads").await? {
            if meta.location.filename().is_some_and(|name| name.starts_with(HOLD))
                && let Some((_, text)) = self.get(meta.location.as_ref()).await?
            {
                held.insert(String::from_utf8_lossy(&text).parse()?);
            }
        }
        Ok(held)
    }

    /// The versions that can be read: HEAD and those before it, at most `most`, and those of pins. The newest first.
    ///
    /// # Errors
    /// If nothing was ever published, or the store does not answer.
    pub async fn versions(&self, most: usize) -> Result<Vec<Version>> {
        let head = self.head().await?;
        let mut next =
            Some(head.ok_or_else(|| Error::NotFound(format!("namespace {}", self.name())))?.version);
        let (mut versions, mut parents) = (BTreeSet::new(), BTreeSet::new());
        while let Some(version) = next.filter(|_| versions.len() < most) {
            let manifest = match self.manifest(version).await {
                // It was collected already.
                Err(Error::NotFound(_)) => break,
                manifest => manifest?,
            };
            versions.insert(version);
            parents.extend(manifest.parent);
            next = manifest.follows;
        }
        let room = most - versions.len();
        for pinned in self.pins().await?.into_values() {
            if versions.insert(pinned) && room > 0 {
                match self.manifest(pinned).await {
                    // Whoever opens that version hears what is wrong with it.
                    Err(Error::NotFound(_) | Error::Manifest { .. }) => {}
                    manifest => parents.extend(manifest?.parent),
                }
            }
        }
        // Garbage collection keeps the parent of a version, but not the versions that lead to it.
        parents.retain(|parent| !versions.contains(parent));
        versions.extend(parents.into_iter().rev().take(room));
        Ok(versions.into_iter().rev().collect())
    }

    /// How many objects everything has that was ever published, and their bytes.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn size(&self) -> Result<(u64, u64)> {
        let objects = self.list("").await?;
        Ok((objects.len() as u64, objects.iter().map(|meta| meta.size).sum()))
    }

    /// Deletes everything that was ever published, HEAD first and then pins: nobody finds a version that is half gone. Returns how
    /// many objects and bytes that were.
    ///
    /// # Errors
    /// If there is no such namespace, or the store does not answer: then the next call goes on.
    pub async fn delete(&self) -> Result<(u64, u64)> {
        let marker = object(&self.key(DELETING));
        if self.list("").await?.is_empty() {
            return Err(Error::NotFound(format!("namespace {}", self.name())));
        }
        // Who publishes meanwhile would name files that are about to go.
        if let Err(error) = self.store().put(&marker, "now".into()).await {
            tracing::warn!(%error, "nobody should publish there until everything is deleted");
        }
        let size = self.clear(Some(&marker)).await?;
        match self.store().delete(&marker).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(size),
            Err(error) => Err(Error::store(marker)(error)),
        }
    }

    /// Deletes all objects, but for one.
    pub(crate) async fn clear(&self, but: Option<&Path>) -> Result<(u64, u64)> {
        let (head, pins) = (object(&layout::manifest_head_key(self.name())), object(&self.key("pins")));
        let mut objects = self.list("").await?;
        objects.retain(|meta| Some(&meta.location) != but);
        objects.sort_by_key(|meta| (meta.location != head, !meta.location.prefix_matches(&pins)));
        let size = (objects.len() as u64, objects.iter().map(|meta| meta.size).sum());
        let mut paths = objects.into_iter().map(|meta| meta.location);
        if let Some(first) = paths.next() {
            self.store().delete(&first).await.map_err(Error::store(&first))?;
        }
        self.delete_all(paths.collect()).await?;
        Ok(size)
    }

    /// Whether somebody deletes everything, or has begun to.
    pub(super) async fn is_being_deleted(&self) -> Result<bool> {
        Ok(self.get(&self.key(DELETING)).await?.is_some())
    }

    /// Checks that the bytes of files are there, for who has not just put them there.
    pub(super) async fn check_there(&self, files: impl Iterator<Item = &File>) -> Result<()> {
        // Hashes take a tenth of the memory of keys.
        let (prefix, hasher) = (self.key("files/"), RandomState::new());
        let listed =
            self.store().list(Some(&object(&prefix))).map_ok(|meta| hasher.hash_one(meta.location.as_ref()));
        let there: BTreeSet<u64> = listed.try_collect().await.map_err(Error::store(&prefix))?;
        for file in files {
            let key = file.key_in(self.name());
            if key.starts_with(&prefix) && !there.contains(&hasher.hash_one(&key)) {
                return Err(Error::Collected(file.path.to_string()));
            }
        }
        Ok(())
    }

    async fn delete_all(&self, paths: Vec<Path>) -> Result<()> {
        let mut deleting = self.store().delete_stream(stream::iter(paths.into_iter().map(Ok)).boxed());
        while let Some(deleted) = deleting.next().await {
            match deleted {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(Error::store(self.name())(error)),
            }
        }
        Ok(())
    }

    /// The versions that are kept: HEAD, those before it, pins, and those that others are changes of.
    async fn kept(&self, versions: usize) -> Result<BTreeMap<Version, Tree>> {
        let mut kept = BTreeMap::new();
        let mut next = self.head().await?.map(|head| head.version);
        while let Some(version) = next.filter(|_| kept.len() <= versions) {
            let tree = match self.tree(version).await {
                // It was collected already.
                Err(Error::NotFound(_)) if !kept.is_empty() => break,
                tree => tree?,
            };
            next = tree.manifest().follows;
            kept.insert(version, tree);
        }
        for (pin, version) in self.pins().await? {
            if let Entry::Vacant(vacant) = kept.entry(version) {
                vacant.insert(match self.tree(version).await {
                    Err(Error::NotFound(what)) => {
                        return Err(Error::NotFound(format!(
                            "{what}, which the pin {pin} names: remove the pin"
                        )));
                    }
                    tree => tree?,
                });
            }
        }
        for version in self.held().await? {
            if let Entry::Vacant(vacant) = kept.entry(version) {
                match self.tree(version).await {
                    // It was gone before, and whoever wanted it has heard so.
                    Err(Error::NotFound(_)) => {}
                    tree => drop(vacant.insert(tree?)),
                }
            }
        }
        let parents: BTreeSet<Version> = kept.values().filter_map(|tree| tree.manifest().parent).collect();
        for version in parents {
            // Its manifest is needed, so it can be opened. Then its files must be there, too.
            if let Entry::Vacant(vacant) = kept.entry(version) {
                vacant.insert(self.tree(version).await?);
            }
        }
        Ok(kept)
    }

    /// What the last run has noted, and the object that says so.
    async fn noted(&self) -> Result<(Noted, Option<ObjectMeta>)> {
        let Some((meta, bytes)) = self.get(&self.key(NOTED)).await? else { return Ok(Default::default()) };
        Ok((serde_json::from_slice(&bytes).unwrap_or_default(), Some(meta)))
    }

    pub(super) async fn garbage(&self) -> Result<Garbage> {
        let (noted, meta) = self.noted().await?;
        let (collected_at, e_tag) =
            meta.map_or((None, None), |meta| (Some(meta.last_modified.timestamp_millis()), meta.e_tag));
        Ok(Garbage { keys: noted.0.into_keys().collect(), collected_at, e_tag })
    }

    /// Whether garbage collection has said nothing since. Its list may be long, so it is not read again.
    pub(super) async fn is_still(&self, garbage: &Garbage) -> Result<bool> {
        let key = self.key(NOTED);
        match unless_silent(&key, self.store().head(&object(&key))).await? {
            Err(object_store::Error::NotFound { .. }) => Ok(garbage.collected_at.is_none()),
            found => found.map_err(Error::store(key)).map(|meta| {
                let is_same = meta.e_tag.is_some() && meta.e_tag == garbage.e_tag;
                is_same && Some(meta.last_modified.timestamp_millis()) == garbage.collected_at
            }),
        }
    }

    /// Removes what no kept version names, once it was noted for long enough.
    ///
    /// # Errors
    /// If the store does not answer, or a kept version cannot be read: then nothing is removed.
    pub async fn collect_garbage(&self, options: GcOptions) -> Result<GcReport> {
        self.collect_garbage_boxed(options).await
    }

    fn collect_garbage_boxed(&self, options: GcOptions) -> BoxFuture<'_, Result<GcReport>> {
        Box::pin(self.collect_garbage_inner(options))
    }

    async fn collect_garbage_inner(&self, options: GcOptions) -> Result<GcReport> {
        let now = self.store_time().await?;
        let grace = options.grace.as_millis() as i64;
        // Listed before HEAD is read: what is published meanwhile is younger than the grace, or named.
        let mut files = self.list("files").await?;
        files.retain(|meta| layout::is_of_file(&meta.location));
        files.extend(self.list("uploads").await?);
        let mut manifests = self.list("manifests").await?;
        let newest = manifests.iter().filter_map(version_of).max();
        let head = self.head().await?;
        if let (Some(newest), None) = (newest, &head) {
            // Nothing would be named. The first version may be on its way.
            self.check_is_first(newest).await?;
            return Ok(GcReport::default());
        }
        manifests.retain(|meta| version_of(meta).is_some_and(|version| Some(version) != newest));
        let kept = self.kept(options.versions).await?;
        let mut named = BTreeSet::new();
        for (version, tree) in &kept {
            named.insert(layout::manifest_version_key(self.name(), *version));
            named.extend(tree.files_from("").flat_map(|file| self.keys_of(file)));
        }
        // What was uploaded may wait for its version. A version is noted with its files, or it would be there without them.
        files.retain(|meta| meta.last_modified.timestamp_millis() <= now - grace);
        let is_named = |meta: &ObjectMeta| named.contains(meta.location.as_ref());
        manifests.retain(|meta| !is_named(meta));
        files.retain(|meta| !is_named(meta));
        let (before, _) = self.noted().await?;
        let (mut noted, mut removed, mut removed_bytes) = (Noted::default(), 0, 0);
        // Old files may have been named once more since they were noted. They wait as long as the version that did so.
        let new = manifests
            .iter()
            .filter(|meta| !before.0.contains_key(meta.location.as_ref()))
            .filter_map(version_of);
        let named_of_late = self.files_of(new.collect()).await?;
        let mut take_due = |found: Vec<ObjectMeta>| {
            let mut due = Vec::new();
            for meta in found {
                let at = before
                    .0
                    .get(meta.location.as_ref())
                    .filter(|_| !named_of_late.contains(meta.location.as_ref()));
                match at {
                    Some(at) if *at <= now - grace => {
                        (removed, removed_bytes) = (removed + 1, removed_bytes + meta.size);
                        due.push(meta.location);
                    }
                    at => drop(noted.0.insert(meta.location.to_string(), at.copied().unwrap_or(now))),
                }
            }
            due
        };
        let (due_manifests, due_files) = (take_due(manifests), take_due(files));
        let removing_now: BTreeSet<String> =
            due_manifests.iter().chain(&due_files).map(ToString::to_string).collect();
        if removed > 0 {
            // First it says what it removes, then it looks at pins once more. Who pins does both the other way round, so that one of
            // them sees the other. And then at HEAD: who restores an old version holds it until HEAD names its files.
            let mut removing = noted.clone();
            removing.0.extend(removing_now.iter().map(|key| (key.clone(), REMOVING)));
            self.note(removing, &BTreeSet::new(), now).await?;
            let pinned = self.pins().await?.into_values().chain(self.held().await?);
            let is_pinned = pinned.into_iter().any(|version| !kept.contains_key(&version));
            if is_pinned || self.names_since(head.map(|head| head.version), &due_files).await? {
                self.note(noted, &removing_now, now).await?;
                return self.collect_garbage_boxed(options).await;
            }
        }
        // Nobody finds a version that is half gone.
        self.delete_all(due_manifests).await?;
        self.delete_all(due_files).await?;
        let report =
            GcReport { kept: kept.into_keys().collect(), noted: noted.0.len(), removed, removed_bytes };
        self.note(noted, &removing_now, now).await.map(|()| report)
    }

    /// The objects that a file needs.
    fn keys_of(&self, file: &File) -> impl Iterator<Item = String> + use<> {
        file.checksums_keys_in(self.name()).chain([file.key_in(self.name())])
    }

    /// The keys of the files that these versions name themselves.
    async fn files_of(&self, versions: Vec<Version>) -> Result<BTreeSet<String>> {
        let manifests = versions.into_iter().map(|version| self.manifest(version));
        let mut manifests = stream::iter(manifests).buffer_unordered(MANIFESTS_AT_ONCE);
        let mut keys = BTreeSet::new();
        while let Some(manifest) = manifests.next().await {
            match manifest {
                Err(Error::NotFound(_)) => {}
                manifest => keys.extend(manifest?.files.iter().flat_map(|file| self.keys_of(file))),
            }
        }
        Ok(keys)
    }

    /// Whether a version after this one names one of these objects.
    async fn names_since(&self, seen: Option<Version>, paths: &[Path]) -> Result<bool> {
        let mut next = self.head().await?.map(|head| head.version);
        while let Some(version) = next.filter(|version| Some(*version) > seen) {
            let tree = self.tree(version).await?;
            let named: BTreeSet<String> = tree.files_from("").map(|file| file.key_in(self.name())).collect();
            if paths.iter().any(|path| named.contains(path.as_ref())) {
                return Ok(true);
            }
            next = tree.manifest().follows;
        }
        Ok(false)
    }

    /// Writes down what was found, and forgets what was done. What others are removing stays said: they may keep less.
    async fn note(&self, mut noted: Noted, done: &BTreeSet<String>, now: i64) -> Result<()> {
        let (present, meta) = self.noted().await?;
        let is_alive = |meta: ObjectMeta| meta.last_modified.timestamp_millis() > now - REMOVING_TIME_MS;
        if meta.is_some_and(is_alive) {
            let removing = present.0.into_iter().filter(|(key, at)| *at == REMOVING && !done.contains(key));
            noted.0.extend(removing);
        }
        let (key, noted) = (self.key(NOTED), serde_json::to_vec(&noted).expect("its keys are texts"));
        self.store().put(&object(&key), noted.into()).await.map(drop).map_err(Error::store(key))
    }
}

/// The version that a manifest is of.
pub(super) fn version_of(meta: &ObjectMeta) -> Option<Version> {
    meta.location.filename()?.strip_suffix(".json.gz")?.parse().ok()
}
