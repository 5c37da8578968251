//! The files and folders of a mount: what a name stands for, what is open, and the bytes.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, INodeNo, ReplyOpen};
use futures_util::FutureExt;
use seekfs::manifest::Tree;
use seekfs::{Error, OpenFile, ScatteredReads, SeekFs};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::hot::HotFiles;
use super::inodes::{Found, Inodes, Node, Open};
use super::listing::{DOTS, Listing, PageAt};
use super::shown::{Current, SHORT, Shown};
use crate::config::MountOptions;

/// What programs are told to read at a time.
pub(super) const BLOCK_BYTES: u32 = 128 << 10;
/// A store that is away is asked again after this time, until the deadline.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The kernel asks again for what has failed. For a moment, reads of those bytes have only this long, or the deadline would count twice.
const DEADLINE_AFTER_FAILURE: Duration = Duration::from_millis(250);
const OF_VERSIONS: [&str; 3] = ["user.seekfs.namespace", "user.seekfs.version", "user.seekfs.hash"];

/// The state of a mount.
pub(super) struct Files {
    pub(super) shown: Arc<Shown>,
    inodes: Mutex<Inodes>,
    listings: Mutex<HashMap<FileHandle, Arc<Listing>>>,
    pub(super) handles: AtomicU64,
    hot: OnceLock<Arc<HotFiles>>,
    scattered: ScatteredReads,
    /// User and group of all files.
    owner: (u32, u32),
    mounted_at: SystemTime,
    deadline: Duration,
    /// `None` after the unmount: the runtime may end while files are still open.
    runtime: RwLock<Option<Handle>>,
}

impl Files {
    pub(super) fn new(fs: &SeekFs, shown: Arc<Shown>, options: &MountOptions, runtime: Handle) -> Files {
        let root =
            shown.root.as_ref().map_or(Node::Namespaces, |name| Found::Folder(&shown.folder).node(name));
        let (user, group) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
        Files {
            shown,
            inodes: Mutex::new(Inodes::new(root)),
            listings: Mutex::default(),
            handles: AtomicU64::new(1),
            hot: OnceLock::new(),
            scattered: ScatteredReads::new(fs),
            owner: (options.uid.unwrap_or(user), options.gid.unwrap_or(group)),
            mounted_at: SystemTime::now(),
            deadline: options.deadline,
            runtime: RwLock::new(Some(runtime)),
        }
    }

    pub(super) fn pass_through(&self, hot: HotFiles) {
        self.hot.get_or_init(|| Arc::new(hot));
    }

    /// Lets all reads fail from now on.
    pub(super) fn close(&self) {
        self.runtime.write().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn runtime(&self) -> RwLockReadGuard<'_, Option<Handle>> {
        self.runtime.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn inodes(&self) -> MutexGuard<'_, Inodes> {
        self.inodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn listings(&self) -> MutexGuard<'_, HashMap<FileHandle, Arc<Listing>>> {
        self.listings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does work on this thread as far as nothing must be waited for, and the rest on the runtime.
    pub(super) fn run<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Files>) -> F,
    ) {
        // A reply that is dropped is EIO.
        let Some(runtime) = &*self.runtime() else { return };
        let _entered = runtime.enter();
        let mut work = Box::pin(work(Arc::clone(self)));
        if work.as_mut().now_or_never().is_none() {
            runtime.spawn(work);
        }
    }

    /// Namespace and prefix of a folder. `None` for the root that has the namespaces.
    fn folder(&self, inode: INodeNo) -> Result<Option<[Arc<str>; 2]>, Errno> {
        match self.inodes().get(inode).ok_or(Errno::ESTALE)? {
            Node::Namespaces => Ok(None),
            Node::Folder(folder) => Ok(Some([&folder.namespace, &folder.prefix].map(Arc::clone))),
            Node::File(_) => Err(Errno::ENOTDIR),
        }
    }

    async fn enter(&self, namespace: &str) -> Result<Current, Errno> {
        let reason = match timeout(self.deadline, self.shown.enter(namespace)).await {
            Ok(Ok(current)) => return Ok(current),
            Ok(Err(Error::NotFound(_) | Error::Name(_))) => return Err(Errno::ENOENT),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the store has not answered within {:?}", self.deadline),
        };
        tracing::warn!("EIO for the namespace {namespace}: {reason}");
        Err(Errno::EIO)
    }

    pub(super) fn attributes(&self, inode: INodeNo, node: &Node) -> FileAttr {
        let (kind, size, mode, modified_ms) = match node {
            Node::Namespaces => (FileType::Directory, 0, 0o755, None),
            Node::Folder(folder) => {
                let current = self.shown.at_hand(&folder.namespace);
                let mode = current.as_ref().map(|current| current.view.tree().folder_mode(&folder.prefix));
                (
                    FileType::Directory,
                    0,
                    mode.unwrap_or(Tree::FOLDER_MODE),
                    current.and_then(|current| current.created_ms),
                )
            }
            Node::File(node) => {
                (FileType::RegularFile, node.file.size, node.file.mode.unwrap_or(0o644), node.modified_ms)
            }
        };
        let time = |ms: i64| SystemTime::UNIX_EPOCH + Duration::from_millis(ms.max(0) as u64);
        let time = modified_ms.map_or(self.mounted_at, time);
        FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(512),
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm: (mode & 0o777) as u16,
            // For a folder, 1 tells `find` that its folders were not counted.
            nlink: 1,
            uid: self.owner.0,
            gid: self.owner.1,
            rdev: 0,
            blksize: BLOCK_BYTES,
            flags: 0,
        }
    }

    /// Notes that the kernel is told of something, and returns what.
    pub(super) fn tell(&self, namespace: &Arc<str>, found: Found<'_>) -> FileAttr {
        let mut inodes = self.inodes();
        let (inode, node) = inodes.tell(namespace, found);
        self.attributes(inode, node)
    }

    pub(super) fn attribute_ttl(&self, attributes: &FileAttr) -> Duration {
        self.shown.attribute_ttl(attributes.kind == FileType::Directory)
    }

    /// What a name stands for, if anything, and how long the kernel may keep that.
    pub(super) async fn look_up(
        &self,
        parent: INodeNo,
        name: &str,
    ) -> Result<(Option<FileAttr>, Duration), Errno> {
        let Some([namespace, prefix]) = self.folder(parent)? else {
            self.enter(name).await?;
            return Ok((Some(self.tell(&name.into(), Found::Folder(""))), self.shown.entry_ttl()));
        };
        if let Some(bucket) = &self.shown.bucket {
            let key = format!("{prefix}{name}");
            let (entry, fresh_until) =
                persist(self.deadline, || bucket.find(&key)).await.map_err(|failure| failure.report(&key))?;
            let told = entry.map(|entry| self.tell(&namespace, Found::in_bucket(&entry)));
            return Ok((told, fresh_until - tokio::time::Instant::now()));
        }
        let current = self.enter(&namespace).await?;
        let (tree, below) = (current.view.tree(), format!("{prefix}{name}/"));
        let found = match tree.file(&below[..below.len() - 1]) {
            Some(file) => Some(Found::File(file, Some(&current))),
            None => tree.has_folder(&below).then_some(Found::Folder(&below)),
        };
        Ok((found.map(|found| self.tell(&namespace, found)), self.shown.entry_ttl()))
    }

    pub(super) async fn open_folder(&self, inode: INodeNo) -> Result<(Listing, FopenFlags), Errno> {
        let Some([namespace, prefix]) = self.folder(inode)? else {
            let names = self.shown.namespaces().await.map_err(|_| Errno::EIO)?;
            return Ok((Listing::Namespaces(names), FopenFlags::empty()));
        };
        if let Some(tree) = self.shown.bucket.clone() {
            tree.prepare_folder(&prefix);
            return Ok((
                Listing::Bucket { name: namespace, prefix, tree, paging: Default::default() },
                FopenFlags::empty(),
            ));
        }
        let current = self.enter(&namespace).await?;
        let mut flags = FopenFlags::empty();
        // The kernel keeps one listing for all handles. While those of another version may add to it, this one goes without.
        if let Some(Node::Folder(folder)) = self.inodes().get(inode)
            && (folder.cached_turn == current.turn || folder.caching == 0)
        {
            flags = FopenFlags::FOPEN_CACHE_DIR;
            folder.was_listed &= folder.cached_turn == current.turn;
            flags.set(FopenFlags::FOPEN_KEEP_CACHE, folder.was_listed);
            (folder.cached_turn, folder.caching) = (current.turn, folder.caching + 1);
        }
        Ok((Listing::of_version(namespace, prefix, current, !flags.is_empty()), flags))
    }

    /// The listing of a handle that is being read from a place on.
    pub(super) async fn listing(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        place: u64,
    ) -> Result<(Arc<Listing>, Option<PageAt>), Errno> {
        let listing = self.listings().get(&handle).cloned().ok_or(Errno::EBADF)?;
        if let Listing::Folder { is_caching: true, .. } = *listing
            && let Some(Node::Folder(folder)) = self.inodes().get(inode)
        {
            folder.was_listed = true;
        }
        let page = persist(self.deadline, || listing.page(place))
            .await
            .map_err(|failure| failure.report("a listing"))?;
        Ok((listing, page))
    }

    /// `.` and `..`, as far as they come after a place.
    pub(super) fn dots(
        &self,
        inode: INodeNo,
        listing: &Listing,
        place: u64,
    ) -> impl Iterator<Item = (u64, &str, FileAttr)> {
        let parent = match listing {
            Listing::Folder { namespace, prefix, .. } | Listing::Bucket { name: namespace, prefix, .. }
                if **prefix != self.shown.folder =>
            {
                let end = prefix[..prefix.len() - 1].rfind('/').map_or(0, |slash| slash + 1);
                self.inodes().number_of(namespace, Found::Folder(&prefix[..end]))
            }
            _ => INodeNo::ROOT,
        };
        // The kernel takes only their numbers.
        let dots = [(1, ".", inode), (DOTS, "..", parent)].into_iter().filter(move |(at, ..)| *at > place);
        dots.map(|(at, name, inode)| (at, name, self.attributes(inode, &Node::Namespaces)))
    }

    /// The bytes of a file that is being opened. After `ESTALE`, the kernel looks its name up again, and finds the new object.
    pub(super) async fn bytes_of(&self, inode: INodeNo) -> Result<OpenFile, Errno> {
        let file = {
            let mut inodes = self.inodes();
            let Some(Node::File(node)) = inodes.get(inode) else { return Err(Errno::ESTALE) };
            match (&node.open, &self.shown.bucket) {
                _ if node.is_replaced => return Err(Errno::ESTALE),
                (Some(open), _) => open.file.clone(),
                (None, Some(bucket)) => bucket.file(&node.file),
                (None, None) => {
                    let view = self.shown.at_hand(&node.namespace).ok_or(Errno::ESTALE)?.view;
                    let is_same = |file: &OpenFile| {
                        (file.about().hash, file.about().size) == (node.file.hash, node.file.size)
                    };
                    view.file(&node.file.path)
                        .ok()
                        .filter(is_same)
                        .unwrap_or_else(|| view.file_of(node.version, &node.file))
                }
            }
        };
        // Any other failure is left to the reads.
        if let Some(bucket) = &self.shown.bucket
            && let Ok(Err(Error::Replaced(key))) =
                timeout(self.deadline.min(SHORT), bucket.prepare_file(&file)).await
        {
            bucket.forget(&key);
            return Err(Errno::ESTALE);
        }
        Ok(file)
    }

    pub(super) fn open_file(
        &self,
        inode: INodeNo,
        file: OpenFile,
        reply: &ReplyOpen,
    ) -> Result<Option<Arc<fuser::BackingId>>, Errno> {
        let mut inodes = self.inodes();
        let Some(Node::File(node)) = inodes.get(inode) else { return Err(Errno::ESTALE) };
        let open = match &mut node.open {
            Some(open) => open,
            closed => {
                let backing = self.hot.get().and_then(|hot| hot.backing(inode, &file, reply));
                closed.insert(Open { handles: 0, file, backing })
            }
        };
        open.handles += 1;
        if let (Some(hot), None) = (self.hot.get(), &open.backing) {
            hot.consider(inode, &open.file, node.served, &Handle::current());
        }
        Ok(open.backing.clone())
    }

    pub(super) async fn read(&self, inode: INodeNo, range: Range<u64>) -> Result<Bytes, Errno> {
        let (namespace, file, has_failed): (_, OpenFile, _) = {
            let mut inodes = self.inodes();
            let Some(Node::File(node)) = inodes.get(inode) else { return Err(Errno::ESTALE) };
            node.served += range.end - range.start;
            let file = node.open.as_ref().ok_or(Errno::EBADF)?.file.clone();
            node.given_up.retain(|(_, at)| at.elapsed() < SHORT);
            let is_again =
                |(failed, _): &(Range<u64>, _)| failed.start < range.end && range.start < failed.end;
            (Arc::clone(&node.namespace), file, node.given_up.iter().any(is_again))
        };
        let deadline = if has_failed { DEADLINE_AFTER_FAILURE } else { self.deadline };
        self.scattered.note(&file, &range);
        let failure = match persist(deadline, || file.read_whole(range.clone())).await {
            Ok(bytes) => return Ok(bytes),
            Err(failure) => failure,
        };
        if let Some(Node::File(node)) = self.inodes().get(inode) {
            node.served = 0;
            match (&failure, &self.shown.bucket) {
                (Failure::GivenUp(_), _) if !has_failed => {
                    node.given_up.push((range.clone(), Instant::now()))
                }
                (Failure::Final(Error::Replaced(key)), Some(bucket)) => {
                    bucket.forget(key);
                    node.is_replaced = true;
                }
                _ => {}
            }
        }
        let page = file.about().page_at(range.start).map(|(page, _)| format!(" page {page},"));
        Err(failure.report(&format!(
            "{} of {namespace},{} bytes {range:?}",
            file.about().path,
            page.unwrap_or_default()
        )))
    }

    /// The names and values of an inode's extended attributes.
    pub(super) async fn xattrs(&self, inode: INodeNo) -> Result<Vec<(&'static str, String)>, Errno> {
        if let Some(Node::File(node)) = self.inodes().get(inode) {
            let values =
                [node.namespace.to_string(), node.version.to_string(), format!("{:?}", node.file.hash)];
            return Ok(match self.shown.bucket {
                Some(_) => node
                    .file
                    .etag
                    .iter()
                    .map(|etag| ("user.seekfs.etag", etag.trim_matches('"').to_string()))
                    .collect(),
                None => OF_VERSIONS.into_iter().zip(values).collect(),
            });
        }
        let Some([namespace, _]) = self.folder(inode)?.filter(|_| self.shown.bucket.is_none()) else {
            return Ok(Vec::new());
        };
        let values = [namespace.to_string(), self.enter(&namespace).await?.view.version().to_string()];
        Ok(OF_VERSIONS.into_iter().zip(values).collect())
    }
}

enum Failure {
    Final(Error),
    /// The deadline is over; with the last reason.
    GivenUp(String),
}

impl Failure {
    /// Logs it, since a program hears only a number.
    fn report(self, what: &str) -> Errno {
        let (errno, name, reason) = match self {
            Failure::Final(error @ Error::Replaced(_)) => (Errno::ESTALE, "ESTALE", error.to_string()),
            Failure::Final(error) => (Errno::EIO, "EIO", error.to_string()),
            Failure::GivenUp(reason) => (Errno::EIO, "EIO", reason),
        };
        tracing::warn!("{name} for {what}: {reason}");
        errno
    }
}

/// Programs do not ask again after an error, so a store that is unreachable is waited for until the deadline.
async fn persist<T, F: Future<Output = seekfs::Result<T>>>(
    deadline: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut reason = None;
    let trying = async {
        loop {
            match attempt().await {
                Err(error) if error.is_temporary() => reason = Some(error.to_string()),
                done => return done.map_err(Failure::Final),
            }
            sleep(AGAIN_AFTER).await;
        }
    };
    let done = timeout(deadline, trying).await;
    let reason = reason.as_deref().unwrap_or("the store does not answer, or throttles");
    done.map_err(|_| Failure::GivenUp(format!("{reason}; given up after {deadline:?}")))?
}
