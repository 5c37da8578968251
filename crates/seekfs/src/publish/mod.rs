//! Publishing: new versions of a namespace.
//!
//! [`Publisher::upload`] brings bytes into the store; nobody sees them yet. [`Publisher::publish`] writes a manifest under a number of its
//! own, and then replaces HEAD, if that still is what the publisher has seen: **this alone decides**. Who loses puts its change on
//! top of the new version, and tries again.
//!
//! **A refusal can be the echo of one's own success**: a store may replace HEAD and answer with an error, and the repeated
//! request is refused. So after anything but success, a publisher looks whether HEAD goes back to its own version.

mod gc;
mod upload;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::{ObjectStoreExt, PutMode, UpdateVersion};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::chance::random;
use crate::error::{Error, Result};
use crate::layout::{self, Version};
use crate::manifest::{File, Manifest, Tree, folders};
use crate::namespace::{Head, Namespace, object};

use gc::Garbage;
pub use gc::{GcOptions, GcReport};
pub use upload::{Content, UploadOptions};

/// A change with this many paths, or a hundredth of all files if that is more, becomes a complete manifest.
const CHANGED_MAX: usize = 1000;
const CHANGED_PART: usize = 100;
/// So many numbers are tried for a manifest before the store is asked for the greatest one.
const NUMBERS_TRIED: u32 = 4;
/// Uploads that are looked for at the same time.
const CHECKS_AT_ONCE: usize = 16;
/// A swap is sent again after this time while the store does not say what became of it.
const SWAP_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// And given up after this time.
const SWAP_TIME: Duration = Duration::from_secs(60);

/// What a new version changes.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    paths: BTreeMap<Box<str>, Option<File>>,
    is_complete: bool,
}

impl Changes {
    /// Adds a file, or replaces it.
    pub fn put(&mut self, file: File) {
        self.paths.insert(file.path.clone(), Some(file));
    }

    /// Removes a file.
    pub fn remove(&mut self, path: &str) {
        self.paths.insert(path.into(), None);
    }

    /// Asks for a manifest that has no parent. Garbage collection keeps the files of a parent, also those that were removed since.
    pub fn make_complete(&mut self) {
        self.is_complete = true;
    }

    /// Whether a path is changed.
    pub fn has(&self, path: &str) -> bool {
        self.paths.contains_key(path)
    }

    /// Whether no path is changed.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// How many paths are changed.
    pub fn len(&self) -> usize {
        self.paths.len()
    }
}

/// A call that waits for its version.
struct Waiting {
    changes: Changes,
    /// What the caller has seen. The present version otherwise.
    base: Option<Tree>,
    published: oneshot::Sender<Result<Version>>,
}

/// Publishes versions of a namespace. Clones share their swaps: changes that come while one is on its way go into the next
/// version together.
#[derive(Clone)]
pub struct Publisher(Arc<Inner>);

struct Inner {
    namespace: Namespace,
    /// When garbage was last collected before this publisher began.
    collected_at: Option<i64>,
    /// What uploads must not rely on.
    garbage: Mutex<Arc<Garbage>>,
    /// Who has it reads that again, for all who wait.
    reading_garbage: tokio::sync::Mutex<()>,
    waiting: Mutex<Vec<Waiting>>,
    /// The complete manifest of the last version that was seen. The next one probably has the same, and it may be large.
    complete: Mutex<Option<Arc<Manifest>>>,
    /// Who has it publishes for all that wait. It says when HEAD was last replaced.
    turn: tokio::sync::Mutex<Option<Instant>>,
    /// The shortest time between two swaps.
    pace: Duration,
}

impl Publisher {
    /// A publisher for a namespace. Some stores take no more than one write a second to one object: `pace` waits as long.
    ///
    /// # Errors
    /// If the store does not keep conditions: updates would get lost.
    pub async fn new(namespace: Namespace, pace: Duration) -> Result<Publisher> {
        crate::layout::check_new_namespace(namespace.name())?;
        check_conditions(&namespace).await?;
        let garbage = namespace.garbage().await?;
        Ok(Publisher(Arc::new(Inner {
            namespace,
            collected_at: garbage.collected_at,
            garbage: Mutex::new(Arc::new(garbage)),
            reading_garbage: tokio::sync::Mutex::default(),
            waiting: Mutex::default(),
            complete: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            pace,
        })))
    }

    /// The namespace.
    pub fn namespace(&self) -> &Namespace {
        &self.0.namespace
    }

    /// Uploads a file, unless `known` has the same bytes under this path already. A version can name it then.
    ///
    /// # Errors
    /// If it cannot be read, changes meanwhile, or the store does not take it.
    pub async fn upload(
        &self,
        path: &str,
        content: Content,
        known: Option<&Tree>,
        options: &UploadOptions,
    ) -> Result<File> {
        let garbage = Arc::clone(&*self.0.garbage());
        self.0.namespace.upload(path, content, known, options, &garbage).await
    }

    /// Makes a version with these changes, and returns its number when HEAD names it or a later one. The files must be uploaded.
    /// `base` is the version that the caller has looked at; without one, the present one counts.
    ///
    /// # Errors
    /// [`Error::Conflict`] if somebody else has changed one of the paths since `base`, and [`Error::Collected`] if uploads have waited for
    /// so long that garbage collection took them.
    pub async fn publish(&self, changes: Changes, base: Option<Tree>) -> Result<Version> {
        self.0.check_uploads(&changes).await?;
        self.publish_checked(changes, base).await
    }

    /// Publishes the files of an older version again. Nothing is sent.
    ///
    /// # Errors
    /// If there is no such version, or somebody else publishes meanwhile.
    pub async fn restore(&self, version: Version) -> Result<Version> {
        // Garbage collection may be about to remove it.
        let hold = self.namespace().hold(version).await?;
        let restored = self.publish_again(version).await;
        if let Err(error) = self.namespace().store().delete(&hold).await {
            tracing::warn!(%error, "{version} is kept for some days");
        }
        restored
    }

    async fn publish_again(&self, version: Version) -> Result<Version> {
        let not_found = |what: String| move || Error::NotFound(what);
        let name = self.namespace().name();
        let (_, present) = self.0.present().await?.ok_or_else(not_found(format!("namespace {name}")))?;
        let old = self.namespace().tree(version).await?;
        if old.manifest().namespace_id != present.manifest().namespace_id {
            return Err(not_found(format!("version {version} of {name}"))());
        }
        let mut changes = Changes::default();
        for file in present.files_from("").filter(|file| old.file(&file.path).is_none()) {
            changes.remove(&file.path);
        }
        let is_other = |file: &&File| present.file(&file.path).is_none_or(|here| here.hash != file.hash);
        old.files_from("").filter(is_other).for_each(|file| changes.put(file.clone()));
        // HEAD may never have named it.
        self.namespace().check_there(changes.paths.values().flatten()).await.map_err(
            |error| match error {
                Error::Collected(path) => not_found(format!("{path} of {version} any more"))(),
                error => error,
            },
        )?;
        self.publish_checked(changes, Some(present)).await
    }

    async fn publish_checked(&self, changes: Changes, base: Option<Tree>) -> Result<Version> {
        let (published, version) = oneshot::channel();
        self.0.waiting().push(Waiting { changes, base, published });
        let inner = Arc::clone(&self.0);
        // It goes on if this caller gives up: the others wait for it.
        tokio::spawn(async move {
            let mut turn = inner.turn.lock().await;
            let together = std::mem::take(&mut *inner.waiting());
            if together.is_empty() {
                return;
            }
            if let Some(last) = *turn {
                tokio::time::sleep_until(last + inner.pace).await;
            }
            inner.publish_together(together).await;
            *turn = Some(Instant::now());
        });
        version.await.unwrap_or_else(|_| unreachable!("whoever takes a change answers"))
    }
}

/// Tells a namespace from another one that had its name before.
fn new_id() -> Option<String> {
    Some(format!("{:016x}", random()))
}

/// Tries both conditions on an object of its own. Some servers take them, and ignore them.
async fn check_conditions(namespace: &Namespace) -> Result<()> {
    let key = format!("{}uploads/try-{:016x}", layout::namespace_prefix(namespace.name()), random());
    let put = |mode| namespace.put_if(&key, "try".into(), mode);
    let Some(first) = put(PutMode::Create).await? else {
        // It was made, and the store could not say so.
        return Box::pin(check_conditions(namespace)).await;
    };
    let first = UpdateVersion::from(first);
    let other = UpdateVersion { e_tag: Some("\"other\"".to_string()), version: Some("1".to_string()) };
    let again = put(PutMode::Create).await?;
    let (of_other, of_first) =
        (put(PutMode::Update(other)).await?, put(PutMode::Update(first.clone())).await?);
    let last = namespace.store().head(&object(&key)).await.map_err(Error::store(&key))?;
    namespace.store().delete(&object(&key)).await.map_err(Error::store(&key))?;
    // It may have been replaced although the store could not say so.
    let is_replaced = of_first.is_some() || last.e_tag != first.e_tag;
    match (again, of_other) {
        (None, None) if is_replaced => Ok(()),
        (Some(_), ..) => Err(Error::Unconditional("If-None-Match")),
        _ => Err(Error::Unconditional("If-Match")),
    }
}

impl Namespace {
    /// For a namespace without HEAD: checks that there never was one. The first publisher may not have come to its swap; a later one
    /// has followed a version that HEAD had named.
    async fn check_is_first(&self, newest: Version) -> Result<()> {
        match self.manifest(newest).await?.follows {
            Some(_) => Err(Error::NoHead { head: layout::manifest_head_key(self.name()), newest }),
            None => Ok(()),
        }
    }
}

/// What was tried with HEAD.
enum Swap {
    Done,
    /// Somebody else was faster.
    Lost,
}

impl Inner {
    fn waiting(&self) -> std::sync::MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn garbage(&self) -> std::sync::MutexGuard<'_, Arc<Garbage>> {
        self.garbage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that everything is still there, if garbage was collected since it may have been uploaded.
    async fn check_uploads(&self, changes: &Changes) -> Result<()> {
        let known = Arc::clone(&self.garbage());
        if !self.namespace.is_still(&known).await? {
            let _alone = self.reading_garbage.lock().await;
            let known = Arc::clone(&self.garbage());
            if !self.namespace.is_still(&known).await? {
                let read = Arc::new(self.namespace.garbage().await?);
                *self.garbage() = read;
            }
        }
        let garbage = Arc::clone(&self.garbage());
        if garbage.collected_at == self.collected_at {
            return Ok(());
        }
        let name = self.namespace.name();
        let uploaded =
            changes.paths.values().flatten().map(|file| (file.path.to_string(), file.key_in(name)));
        let uploaded: Vec<_> = uploaded.collect();
        let checks = uploaded.into_iter().map(|(path, key)| self.check_upload(path, key, &garbage));
        stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).try_collect().await
    }

    async fn check_upload(&self, path: String, key: String, garbage: &Garbage) -> Result<()> {
        if garbage.keys.contains(&key) {
            return Err(Error::Collected(path));
        }
        match self.namespace.store().head(&object(&key)).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Collected(path)),
            found => found.map(drop).map_err(Error::store(key)),
        }
    }

    /// Makes one version of several changes. Each that does not fit fails alone.
    async fn publish_together(&self, mut waiting: Vec<Waiting>) {
        let version = loop {
            let present = match self.present().await {
                Ok(present) => present,
                Err(error) => break Err(error),
            };
            let mut together = Changes::default();
            let mut fitting = Vec::with_capacity(waiting.len());
            for one in waiting {
                match fit(present.as_ref().map(|(_, tree)| tree), &one, &together) {
                    Ok(()) => {
                        together.paths.extend(one.changes.paths.clone());
                        together.is_complete |= one.changes.is_complete;
                        fitting.push(one);
                    }
                    Err(error) => drop(one.published.send(Err(error))),
                }
            }
            waiting = fitting;
            match self.try_publish(present, together).await {
                Ok(Some(version)) => break Ok(version),
                Ok(None) => {}
                Err(error) => break Err(error),
            }
        };
        for one in waiting {
            let _gave_up = one.published.send(version.clone());
        }
    }

    async fn present(&self) -> Result<Option<(Head, Tree)>> {
        let Some(head) = self.namespace.head().await? else {
            if self.namespace.is_being_deleted().await? {
                return Err(Error::Deleting);
            }
            let newest = self.greatest_version().await?;
            if newest.0 > 0 {
                self.namespace.check_is_first(newest).await?;
            }
            return Ok(None);
        };
        let complete = || self.complete.lock().unwrap_or_else(PoisonError::into_inner);
        let known = complete().clone();
        let (tree, _) = self.namespace.tree_beside(head.version, known.as_slice()).await?;
        *complete() = Some(Arc::clone(tree.complete()));
        Ok(Some((head, tree)))
    }

    /// Returns the new version, or `None` if HEAD has changed meanwhile.
    async fn try_publish(
        &self,
        present: Option<(Head, Tree)>,
        mut changes: Changes,
    ) -> Result<Option<Version>> {
        let (head, tree) = present.unzip();
        if head.is_none() {
            // Others may have deleted an earlier namespace since they were uploaded.
            self.namespace.check_there(changes.paths.values().flatten()).await?;
        }
        changes.paths.retain(|path, file| {
            let (old, new) = (tree.as_ref().and_then(|tree| tree.file(path)), file.as_ref());
            // The same bytes may have been uploaded anew, to another place.
            !are_same(old, new) || old.map(|file| &file.key) != new.map(|file| &file.key)
        });
        if let Some(head) = head.as_ref().filter(|_| changes.is_empty() && !changes.is_complete) {
            return Ok(Some(head.version));
        }
        let mut manifest = next_manifest(tree.as_ref(), changes);
        manifest.follows = head.as_ref().map(|head| head.version);
        self.create_manifest(&mut manifest).await?;
        let swap = self.swap(head.as_ref(), manifest.version).await?;
        if head.is_none() && self.namespace.is_being_deleted().await? {
            // Whoever does so has not seen this HEAD.
            let key = object(&layout::manifest_head_key(self.namespace.name()));
            self.namespace.store().delete(&key).await.map_err(Error::store(&key))?;
            return Err(Error::Deleting);
        }
        Ok(matches!(swap, Swap::Done).then_some(manifest.version))
    }

    /// Writes a manifest under the next number that nobody has taken.
    async fn create_manifest(&self, manifest: &mut Manifest) -> Result<()> {
        let name = self.namespace.name();
        manifest.version = Version(manifest.follows.map_or(1, |follows| follows.0 + 1));
        manifest
            .check()
            .map_err(|fault| Error::Manifest { key: format!("the new version of {name}"), fault })?;
        let mut tries = 0..NUMBERS_TRIED;
        loop {
            let key = layout::manifest_version_key(name, manifest.version);
            let bytes = manifest.encode(name).map_err(|fault| Error::Manifest { key: key.clone(), fault })?;
            if self.namespace.put_if(&key, bytes.into(), PutMode::Create).await?.is_some() {
                return Ok(());
            }
            // A publisher that died has left it, or one is at work. A busy namespace has many manifests, so they are listed late.
            let greatest = if tries.next().is_some() { 0 } else { self.greatest_version().await?.0 };
            manifest.version = Version(greatest.max(manifest.version.0) + 1);
        }
    }

    async fn greatest_version(&self) -> Result<Version> {
        let prefix = layout::manifests_prefix(self.namespace.name());
        let listed = self.namespace.store().list(Some(&object(&prefix)));
        let greatest = listed.try_fold(0, async |greatest, meta| {
            Ok(gc::version_of(&meta).map_or(greatest, |version| greatest.max(version.0)))
        });
        greatest.await.map(Version).map_err(Error::store(prefix))
    }

    /// Lets HEAD name a version, if it still is what we have seen.
    async fn swap(&self, seen: Option<&Head>, version: Version) -> Result<Swap> {
        let key = layout::manifest_head_key(self.namespace.name());
        let mode = || match seen {
            Some(head) => PutMode::Update(head.seen.clone()),
            None => PutMode::Create,
        };
        let begun = Instant::now();
        loop {
            let text = format!("{version}\n");
            let error = match self.namespace.store().put_opts(&object(&key), text.into(), mode().into()).await
            {
                Ok(_) => return Ok(Swap::Done),
                Err(error) => error,
            };
            // Whatever the store says: HEAD tells who has won.
            let found = async {
                let now = self.namespace.head().await?;
                let has_won = self.goes_back_to(now.as_ref(), version).await?;
                Ok::<_, Error>((has_won, now.as_ref() == seen))
            };
            let found = found.await;
            match &found {
                Ok((true, _)) => return Ok(Swap::Done),
                Ok((false, false)) => return Ok(Swap::Lost),
                _ if begun.elapsed() <= SWAP_TIME => tokio::time::sleep(SWAP_AGAIN_AFTER).await,
                Ok(_) => return Err(Error::store(key)(error)),
                Err(_) => return Err(Error::Unclear { version, source: Arc::new(error) }),
            }
        }
    }

    /// Whether a version is HEAD, or was so before.
    async fn goes_back_to(&self, head: Option<&Head>, version: Version) -> Result<bool> {
        let mut at = head.map(|head| head.version);
        while let Some(later) = at.filter(|at| *at > version) {
            at = self.namespace.manifest(later).await?.follows;
        }
        Ok(at == Some(version))
    }
}

fn are_same(one: Option<&File>, other: Option<&File>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.is_same(other),
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// Checks that a change fits the present version: nobody else has changed its paths since its base.
fn fit(present: Option<&Tree>, one: &Waiting, together: &Changes) -> Result<()> {
    let id = |tree: &Tree| tree.manifest().namespace_id.clone();
    if one.base.as_ref().is_some_and(|base| present.map(id) != Some(id(base))) {
        return Err(Error::Deleted);
    }
    for (path, wanted) in &one.changes.paths {
        let found = present.and_then(|tree| tree.file(path));
        let seen = one.base.as_ref().map_or(found, |base| base.file(path));
        let version = present.map_or(Version(0), |tree| tree.manifest().version);
        let is_free = are_same(found, seen) || are_same(found, wanted.as_ref());
        // Of changes that come together, the first one counts.
        let is_taken =
            together.paths.get(path).is_some_and(|other| !are_same(other.as_ref(), wanted.as_ref()));
        if !is_free || is_taken {
            return Err(Error::Conflict { path: path.to_string(), version });
        }
    }
    let is_there = |path: &str| match one.changes.paths.get(path).or_else(|| together.paths.get(path)) {
        Some(change) => change.is_some(),
        None => present.is_some_and(|tree| tree.file(path).is_some()),
    };
    for path in one.changes.paths.iter().filter_map(|(path, wanted)| wanted.as_ref().and(Some(path))) {
        if let Some(folder) = folders(path).find(|folder| is_there(folder)) {
            return Err(Error::Folder(folder.to_string()));
        }
        let below = format!("{path}/");
        let in_tree = present.into_iter().flat_map(|tree| tree.files_from(&below)).map(|file| &file.path);
        let in_changes = |changes: &Changes| {
            let from = changes
                .paths
                .range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded))
                .map(|(path, _)| path);
            from.take_while(|path| path.starts_with(&below)).any(|path| is_there(path))
        };
        if in_tree.take_while(|path| path.starts_with(&below)).any(|path| is_there(path))
            || in_changes(&one.changes)
            || in_changes(together)
        {
            return Err(Error::Folder(path.to_string()));
        }
    }
    Ok(())
}

/// The manifest of a version with these changes: a change of the last complete one, or complete itself.
fn next_manifest(tree: Option<&Tree>, changes: Changes) -> Manifest {
    let base = tree.map(|tree| tree.complete());
    let mut all = tree.map(Tree::changes).unwrap_or_default();
    all.extend(changes.paths);
    let limit = base.map_or(0, |base| CHANGED_MAX.max(base.files.len() / CHANGED_PART));
    let is_change = base.is_some() && all.len() <= limit && !changes.is_complete;
    if !is_change && let Some(base) = base {
        for file in &base.files {
            all.entry(file.path.clone()).or_insert_with(|| Some(file.clone()));
        }
    }
    let is_gone = |path: &str| is_change && base.is_some_and(|base| base.has(path));
    let tombstones = all.iter().filter(|(path, file)| file.is_none() && is_gone(path));
    Manifest {
        version: Version(0),
        parent: base.filter(|_| is_change).map(|base| base.version),
        tombstones: tombstones.map(|(path, _)| path.to_string()).collect(),
        files: all.into_values().flatten().collect(),
        created_at: Some(jiff::Timestamp::now().to_string()),
        follows: None,
        namespace_id: tree.map_or_else(new_id, |tree| tree.manifest().namespace_id.clone()),
    }
}
