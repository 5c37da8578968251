//! Which version of each namespace a mount shows, and how it goes to the next one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use fuser::Notifier;
use seekfs::{BucketTree, Error, SeekFs, View};
use tokio::time::{Instant, sleep, timeout};

use crate::config::MountOptions;

/// How long the kernel may keep what does not change, or of whose change it is told.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// How long it may keep all else.
pub(super) const SHORT: Duration = Duration::from_secs(1);
/// How often a mount that follows looks for the next version. The store is asked no more often than `head_ttl` allows.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A version that is shown, or was.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) view: View,
    /// Greater for what was shown later. Numbers of versions begin again when a namespace is deleted.
    pub(super) turn: u64,
    /// When the version was made, in milliseconds since 1970.
    pub(super) created_ms: Option<i64>,
}

/// The versions of a mount.
pub(super) struct Shown {
    fs: SeekFs,
    /// The namespace or bucket at the root. Without one, each namespace is a folder there, and gets its version when it is first entered.
    pub(super) root: Option<Arc<str>>,
    /// What the paths at the root begin with.
    pub(super) folder: String,
    /// If the root is in a bucket. It has no versions: each name is looked up anew when its time is over.
    pub(super) bucket: Option<BucketTree>,
    pub(super) follows: bool,
    /// Whether the kernel can be told to drop all its entries.
    has_epochs: AtomicBool,
    current: RwLock<BTreeMap<Arc<str>, Current>>,
    turns: AtomicU64,
    /// The namespaces as last listed.
    listed: Mutex<Option<Vec<String>>>,
}

impl Shown {
    pub(super) async fn new(fs: &SeekFs, options: &MountOptions) -> seekfs::Result<Shown> {
        let (root, folder) = options.root().unzip();
        let bucket = match options.bucket() {
            Some(url) => Some(BucketTree::open(fs, &url.bucket, &url.prefix).await?),
            None => None,
        };
        let shown = Shown {
            fs: fs.clone(),
            root: root.map(Arc::from),
            folder: folder.unwrap_or_default(),
            follows: options.follow && bucket.is_none(),
            bucket,
            has_epochs: AtomicBool::new(false),
            current: RwLock::default(),
            turns: AtomicU64::new(1),
            listed: Mutex::default(),
        };
        let Some(name) = &shown.root else {
            if shown.namespaces().await?.is_empty() {
                tracing::warn!(
                    "nothing is published in this store yet; a bucket is mounted as it is by naming s3://BUCKET"
                );
            }
            return Ok(shown);
        };
        if shown.bucket.is_some() {
            return Ok(shown);
        }
        let version = match &options.version {
            None => None,
            Some(named) => Some(fs.version_named(name, named).await?),
        };
        let Current { view, .. } = shown.begin(name, fs.view(name, version).await?);
        if !shown.folder.is_empty() && !view.tree().has_folder(&shown.folder) {
            return Err(Error::NotFound(format!("folder {} in {} of {name}", shown.folder, view.version())));
        }
        Ok(shown)
    }

    pub(super) fn describe(&self) -> String {
        let follows = if self.follows { ", and the versions that follow," } else { "" };
        let Some(name) = &self.root else { return format!("all namespaces{follows}") };
        let path = format!("{name}/{}", self.folder);
        match self.at_hand(name) {
            Some(current) => format!("{} of {}{follows}", current.view.version(), path.trim_end_matches('/')),
            None => format!("s3://{path}"),
        }
    }

    fn all(&self) -> RwLockReadGuard<'_, BTreeMap<Arc<str>, Current>> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn next(&self, view: View) -> Current {
        let created_ms = view.tree().manifest().created_ms();
        Current { view, turn: self.turns.fetch_add(1, Ordering::Relaxed), created_ms }
    }

    /// Shows a namespace from now on, unless another request was faster.
    fn begin(&self, name: &str, view: View) -> Current {
        let mut all = self.current.write().unwrap_or_else(PoisonError::into_inner);
        all.entry(name.into()).or_insert_with(|| self.next(view)).clone()
    }

    /// What is shown of a namespace that was entered.
    pub(super) fn at_hand(&self, name: &str) -> Option<Current> {
        self.all().get(name).cloned()
    }

    /// What is shown of a namespace.
    pub(super) async fn enter(&self, name: &str) -> seekfs::Result<Current> {
        match self.at_hand(name) {
            Some(current) => Ok(current),
            None => Ok(self.begin(name, self.fs.view(name, None).await?)),
        }
    }

    /// The names of all namespaces; as last known if the store fails or takes long.
    pub(super) async fn namespaces(&self) -> seekfs::Result<Vec<String>> {
        let listed = || self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        let last = listed().clone();
        let names = match last {
            None => self.fs.namespaces().await?,
            Some(last) => {
                timeout(SHORT, self.fs.namespaces()).await.ok().and_then(Result::ok).unwrap_or(last)
            }
        };
        *listed() = Some(names.clone());
        Ok(names)
    }

    /// Files and bytes of all versions that are shown.
    pub(super) fn size(&self) -> (u64, u64) {
        let all: Vec<Current> = self.all().values().cloned().collect();
        let files = all
            .iter()
            .flat_map(|current| current.view.tree().list(&self.folder, "", ""))
            .map(|entry| entry.file);
        files.fold((0, 0), |(files, bytes), file| (files + 1, file.size.saturating_add(bytes)))
    }

    /// How long the kernel may keep what a name in a namespace stands for.
    pub(super) fn entry_ttl(&self) -> Duration {
        if !self.follows || self.has_epochs.load(Ordering::Relaxed) { LONG } else { SHORT }
    }

    /// How long it may keep the attributes of a file, or of a folder: that has the time of its version.
    pub(super) fn attribute_ttl(&self, is_folder: bool) -> Duration {
        if is_folder && (self.follows || self.root.is_none()) { SHORT } else { LONG }
    }

    /// Goes to each next version, without end.
    pub(super) async fn follow(self: Arc<Self>, kernel: Notifier) {
        self.has_epochs.store(kernel.inc_epoch().is_ok(), Ordering::Relaxed);
        let mut resting = BTreeMap::<Arc<str>, Instant>::new();
        loop {
            sleep(LOOK_EVERY).await;
            let all = self.all().clone();
            for (name, Current { view: shown, .. }) in all {
                if resting.get(&name).is_some_and(|end| *end > Instant::now()) {
                    continue;
                }
                let identity = |view: &View| (view.version(), view.tree().manifest().namespace_id.clone());
                match self.fs.view(&name, None).await {
                    Ok(view) if identity(&view) == identity(&shown) => drop(resting.remove(&name)),
                    Ok(view) => self.go_to(name, view, &kernel),
                    Err(error) => {
                        let end = Instant::now() + self.fs.options().head_ttl;
                        if resting.insert(Arc::clone(&name), end).is_none() {
                            tracing::warn!(%error, "the mount stays with {} of {name}", shown.version());
                        }
                    }
                }
            }
        }
    }

    fn go_to(&self, name: Arc<str>, view: View, kernel: &Notifier) {
        tracing::info!("the mount goes to {} of {name}", view.version());
        // Both under the lock: no answer of the new version goes out while the kernel still believes the old one.
        let mut all = self.current.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(name, self.next(view));
        // Where the kernel does not know it, entries expire.
        let _unknown = kernel.inc_epoch();
    }
}
