//! The step from one version of a namespace to the next.
//!
//! [`Publisher::upload`] brings bytes into the store; nobody sees them yet. [`Publisher::publish`] writes a manifest under a number of its
//! own, and then replaces HEAD, if that still is what the publisher has seen: **this alone decides**. Who loses puts its change on
//! top of the new version, and tries again.
//!
//! **A refusal can be the echo of one's own success**: a store may replace HEAD and answer with an error, and the repeated
//! request is refused. So after anything but success, a publisher looks whether HEAD goes back to its own version.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::{ObjectStoreExt, PutMode, UpdateVersion};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::changes::{Changes, Merged};
use super::gc::{self, Garbage};
use super::local::{Content, Examined};
use super::parts::Multiparts;
use super::upload::UploadOptions;
use crate::chance::random;
use crate::error::{Error, Result};
use crate::layout::{self, FileHash, Version};
use crate::manifest::{Draft, File, Tree};
use crate::namespace::{Head, Namespace, object};

/// So many numbers are tried for a manifest before the store is asked for the greatest one.
const NUMBERS_TRIED: u32 = 4;
/// Uploads that are looked for at the same time.
const CHECKS_AT_ONCE: usize = 16;
/// A swap is sent again after this time while the store does not say what became of it.
const SWAP_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// And given up after this time.
const SWAP_TIME: Duration = Duration::from_secs(60);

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
    /// The last version that was seen. The next one probably has the same complete manifest, and that may be large.
    seen: Mutex<Option<(Tree, FileHash)>>,
    parts: Multiparts,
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
            seen: Mutex::default(),
            parts: Multiparts::default(),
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
        layout::check_path(path)?;
        let examined = content.examine(options.page_bytes).await?;
        match known.and_then(|tree| tree.file(path)).filter(|file| file.hash == examined.digested.hash) {
            // The time stays while the content does: a copy of a directory has others, and is no change.
            Some(same) => Ok(File { mode: examined.attributes.mode.or(same.mode), ..same.clone() }),
            None => self.put(path, examined, options).await,
        }
    }

    pub(super) fn put<'a>(
        &'a self,
        path: &'a str,
        examined: Examined,
        options: &'a UploadOptions,
    ) -> BoxFuture<'a, Result<File>> {
        Box::pin(async move {
            self.0.namespace.upload(path, examined, options, &self.garbage(), &self.0.parts).await
        })
    }

    pub(super) fn garbage(&self) -> Arc<Garbage> {
        Arc::clone(&self.0.garbage())
    }

    pub(super) async fn present(&self) -> Result<Option<Tree>> {
        Ok(self.0.present().await?.map(|(_, tree)| tree))
    }

    /// An upload that fails or is dropped aborts its parts in the background. This waits until no parts are left open.
    pub async fn settle(&self) {
        self.0.parts.settle().await;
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
        let changes = Changes::back_to(&old, &present);
        // HEAD may never have named it.
        self.namespace().check_there(changes.files()).await.map_err(|error| match error {
            Error::Collected(path) => not_found(format!("{path} of {version} any more"))(),
            error => error,
        })?;
        let adopted: Vec<&File> = changes.files().filter(|file| file.adopted().is_some()).collect();
        let checks = (0..adopted.len()).map(|at| self.namespace().check(adopted[at]));
        stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).try_collect::<()>().await?;
        self.publish_checked(changes, Some(present)).await
    }

    fn publish_checked(&self, changes: Changes, base: Option<Tree>) -> BoxFuture<'_, Result<Version>> {
        Box::pin(async move {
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
        })
    }
}

/// Tries both conditions on an object of its own. Some servers take them, and ignore them.
fn check_conditions(namespace: &Namespace) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let key = format!("{}uploads/try-{:016x}", layout::namespace_prefix(namespace.name()), random());
        let put = |mode| namespace.put_if(&key, "try".into(), mode);
        let Some(first) = put(PutMode::Create).await? else {
            // It was made, and the store could not say so.
            return check_conditions(namespace).await;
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
    })
}

impl Namespace {
    /// For a namespace without HEAD: checks that there never was one. The first publisher may not have come to its swap; a later one
    /// has followed a version that HEAD had named.
    pub(super) async fn check_is_first(&self, newest: Version) -> Result<()> {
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
        let uploaded: Vec<&File> = changes.files().filter(|file| file.adopted().is_none()).collect();
        let checks = (0..uploaded.len()).map(|at| self.check_upload(uploaded[at], &garbage));
        stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).try_collect().await
    }

    async fn check_upload(&self, file: &File, garbage: &Garbage) -> Result<()> {
        let (path, key) = (file.path.to_string(), file.key_in(self.namespace.name()));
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
            self.share_manifests(&waiting);
            let (head, tree) = present.unzip();
            let mut merged = Merged::onto(tree.as_ref());
            let fits: Vec<Result<()>> =
                waiting.iter().map(|one| merged.add(&one.changes, one.base.as_ref())).collect();
            let tried = match merged.draft().filter(|_| fits.iter().any(Result::is_ok)) {
                Some(draft) => self.try_publish(head, draft).await,
                None => Ok(head.map(|head| head.version)),
            };
            for (one, fit) in std::mem::take(&mut waiting).into_iter().zip(fits) {
                match fit {
                    Ok(()) => waiting.push(one),
                    Err(error) => drop(one.published.send(Err(error))),
                }
            }
            match tried {
                _ if waiting.is_empty() => return,
                Ok(Some(version)) => break Ok(version),
                Ok(None) => {}
                Err(error) => break Err(error),
            }
        };
        for one in waiting {
            let _gave_up = one.published.send(version.clone());
        }
    }

    /// A caller that also reads the namespace holds the same manifests, so the publisher needs no copies of its own.
    fn share_manifests(&self, waiting: &[Waiting]) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let base = waiting.iter().rev().find_map(|one| one.base.as_ref());
        if let (Some((tree, _)), Some(base)) = (seen.as_mut(), base) {
            tree.share_manifests(base);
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
        let seen = || self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let last = seen().clone();
        let (tree, hash) = self.namespace.tree_after(head.version, last).await?;
        *seen() = Some((tree.clone(), hash));
        Ok(Some((head, tree)))
    }

    /// Returns the new version, or `None` if HEAD has changed meanwhile.
    async fn try_publish(&self, head: Option<Head>, mut draft: Draft<'_>) -> Result<Option<Version>> {
        if head.is_none() {
            // Others may have deleted an earlier namespace since they were uploaded.
            self.namespace.check_there((0..draft.files.len()).map(|at| draft.files[at].0)).await?;
        }
        self.create_manifest(&mut draft).await?;
        let swap = self.swap(head.as_ref(), draft.head.version).await?;
        if head.is_none() && self.namespace.is_being_deleted().await? {
            // Whoever does so has not seen this HEAD.
            let key = object(&layout::manifest_head_key(self.namespace.name()));
            self.namespace.store().delete(&key).await.map_err(Error::store(&key))?;
            return Err(Error::Deleting);
        }
        Ok(matches!(swap, Swap::Done).then_some(draft.head.version))
    }

    /// Writes a manifest under the next number that nobody has taken.
    async fn create_manifest(&self, draft: &mut Draft<'_>) -> Result<()> {
        let name = self.namespace.name();
        draft.head.version = Version(draft.head.follows.map_or(1, |follows| follows.0 + 1));
        draft
            .check()
            .map_err(|fault| Error::Manifest { key: format!("the new version of {name}"), fault })?;
        let mut tries = 0..NUMBERS_TRIED;
        loop {
            let key = layout::manifest_version_key(name, draft.head.version);
            let bytes = draft.encode(name).map_err(|fault| Error::Manifest { key: key.clone(), fault })?;
            if self.namespace.put_if(&key, bytes.into(), PutMode::Create).await?.is_some() {
                return Ok(());
            }
            // A publisher that died has left it, or one is at work. A busy namespace has many manifests, so they are listed late.
            let greatest = if tries.next().is_some() { 0 } else { self.greatest_version().await?.0 };
            draft.head.version = Version(greatest.max(draft.head.version.0) + 1);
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
