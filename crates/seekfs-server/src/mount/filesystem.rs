//! The answers to the kernel's requests. It refuses all writes itself: the mount is read-only.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenAccMode, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyXattr, Request,
};
use futures_util::FutureExt;
use seekfs::manifest::Entry;
use seekfs::{Error, OpenFile};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::hot::{self, HotFiles};
use super::inodes::{Found, Inodes, Node, Open};
use super::shown::{Current, SHORT, Shown};
use crate::config::MountOptions;

/// The longest name. FUSE allows it, and no path of a version is as long.
const NAME_BYTES_MAX: u32 = 1024;
/// What programs are told to read at a time.
const BLOCK_BYTES: u32 = 128 << 10;
/// Reads that the kernel may have on their way. Others would wait in the kernel, before their deadline begins.
const BACKGROUND_MAX: u16 = 1024;
/// A store that is away is asked again after this time, until the deadline.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The kernel asks again for what has failed. For a moment, reads of those bytes have only this long, or the deadline would count twice.
const DEADLINE_AFTER_FAILURE: Duration = Duration::from_millis(250);
/// Places in a listing that `.` and `..` take.
const DOTS: u64 = 2;
const XATTRS: [&str; 3] = ["user.seekfs.namespace", "user.seekfs.version", "user.seekfs.hash"];

/// The state of a mount.
pub(super) struct Files {
    shown: Arc<Shown>,
    inodes: Mutex<Inodes>,
    listings: Mutex<HashMap<FileHandle, Arc<Listing>>>,
    handles: AtomicU64,
    hot: OnceLock<Arc<HotFiles>>,
    /// User and group of all files.
    owner: (u32, u32),
    mounted_at: SystemTime,
    deadline: Duration,
    /// `None` after the unmount: the runtime may end while files are still open.
    runtime: RwLock<Option<Handle>>,
}

/// A folder that is open. It keeps its version.
enum Listing {
    Namespaces(Vec<String>),
    Folder { namespace: Arc<str>, prefix: Arc<str>, current: Current, is_caching: bool },
}

/// A line of a listing.
struct Line<'a> {
    /// Where the listing goes on after it.
    place: u64,
    name: &'a str,
    namespace: Arc<str>,
    found: Found<'a>,
}

impl Listing {
    /// The lines after a place. A place is the number of a file in its version, so a reader can go back to any.
    fn lines(&self, place: u64) -> Box<dyn Iterator<Item = Line<'_>> + '_> {
        let done = place.saturating_sub(DOTS) as usize;
        match self {
            Listing::Namespaces(names) => {
                Box::new((DOTS + 1..).zip(names).skip(done).map(|(place, name)| Line {
                    place,
                    name,
                    namespace: name.as_str().into(),
                    found: Found::Folder(""),
                }))
            }
            Listing::Folder { namespace, prefix, current, .. } => {
                let tree = current.view.tree();
                let last = |number| Some(Entry::of(tree.numbered(number)?, prefix, "/")?.name);
                let after = done.checked_sub(1).map_or(Some(""), last);
                let entries = after.into_iter().flat_map(|after| tree.list(prefix, "/", after));
                Box::new(entries.filter_map(|entry| {
                    Some(Line {
                        place: DOTS + 1 + tree.number_of(&entry.file.path)? as u64,
                        name: entry.name[prefix.len()..].trim_end_matches('/'),
                        namespace: Arc::clone(namespace),
                        found: Found::of(entry, current),
                    })
                }))
            }
        }
    }
}

impl Files {
    pub(super) fn new(shown: Arc<Shown>, options: &MountOptions, runtime: Handle) -> Files {
        let root = shown.root.as_ref().map_or(Node::Namespaces, |name| Found::Folder("").node(name));
        let (user, group) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
        Files {
            shown,
            inodes: Mutex::new(Inodes::new(root)),
            listings: Mutex::default(),
            handles: AtomicU64::new(1),
            hot: OnceLock::new(),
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

    fn inodes(&self) -> MutexGuard<'_, Inodes> {
        self.inodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listings(&self) -> MutexGuard<'_, HashMap<FileHandle, Arc<Listing>>> {
        self.listings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does work on this thread as far as nothing must be waited for, and the rest on the runtime.
    fn run<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, work: impl FnOnce(Arc<Files>) -> F) {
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

    fn attributes(&self, inode: INodeNo, node: &Node) -> FileAttr {
        let (kind, size, mode, modified_ms) = match node {
            Node::Namespaces => (FileType::Directory, 0, 0o755, None),
            Node::Folder(folder) => {
                let created_ms = self.shown.at_hand(&folder.namespace).and_then(|current| current.created_ms);
                (FileType::Directory, 0, 0o755, created_ms)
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
    fn tell(&self, namespace: &Arc<str>, found: Found<'_>) -> FileAttr {
        let mut inodes = self.inodes();
        let (inode, node) = inodes.tell(namespace, found);
        self.attributes(inode, node)
    }

    fn attribute_ttl(&self, attributes: &FileAttr) -> Duration {
        self.shown.attribute_ttl(attributes.kind == FileType::Directory)
    }

    /// What a name stands for. `None` if its version has no such name.
    async fn look_up(&self, parent: INodeNo, name: &str) -> Result<Option<FileAttr>, Errno> {
        let Some([namespace, prefix]) = self.folder(parent)? else {
            self.enter(name).await?;
            return Ok(Some(self.tell(&name.into(), Found::Folder(""))));
        };
        let current = self.enter(&namespace).await?;
        let (tree, below) = (current.view.tree(), format!("{prefix}{name}/"));
        let found = match tree.file(&below[..below.len() - 1]) {
            Some(file) => Some(Found::File(file, &current)),
            None => tree.list(&below, "", "").next().map(|_| Found::Folder(&below)),
        };
        Ok(found.map(|found| self.tell(&namespace, found)))
    }

    async fn open_folder(&self, inode: INodeNo) -> Result<(Listing, FopenFlags), Errno> {
        let Some([namespace, prefix]) = self.folder(inode)? else {
            let names = self.shown.namespaces().await.map_err(|_| Errno::EIO)?;
            return Ok((Listing::Namespaces(names), FopenFlags::empty()));
        };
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
        Ok((Listing::Folder { namespace, prefix, current, is_caching: !flags.is_empty() }, flags))
    }

    /// The listing of a handle that is being read.
    fn listing(&self, inode: INodeNo, handle: FileHandle) -> Option<Arc<Listing>> {
        let listing = self.listings().get(&handle).cloned()?;
        if let Listing::Folder { is_caching: true, .. } = *listing
            && let Some(Node::Folder(folder)) = self.inodes().get(inode)
        {
            folder.was_listed = true;
        }
        Some(listing)
    }

    /// `.` and `..`, as far as they come after a place.
    fn dots(
        &self,
        inode: INodeNo,
        listing: &Listing,
        place: u64,
    ) -> impl Iterator<Item = (u64, &str, FileAttr)> {
        let parent = match listing {
            Listing::Folder { namespace, prefix, .. } if !prefix.is_empty() => {
                let end = prefix[..prefix.len() - 1].rfind('/').map_or(0, |slash| slash + 1);
                self.inodes().number_of(namespace, Found::Folder(&prefix[..end]))
            }
            _ => INodeNo::ROOT,
        };
        // The kernel takes only their numbers.
        let dots = [(1, ".", inode), (DOTS, "..", parent)].into_iter().filter(move |(at, ..)| *at > place);
        dots.map(|(at, name, inode)| (at, name, self.attributes(inode, &Node::Namespaces)))
    }

    fn open_file(&self, inode: INodeNo, reply: &ReplyOpen) -> Result<Option<Arc<fuser::BackingId>>, Errno> {
        let runtime = self.runtime().clone().ok_or(Errno::EIO)?;
        let mut inodes = self.inodes();
        let Some(Node::File(node)) = inodes.get(inode) else { return Err(Errno::ESTALE) };
        let open = match &mut node.open {
            Some(open) => open,
            closed => {
                let view = self.shown.at_hand(&node.namespace).ok_or(Errno::ESTALE)?.view;
                let present = view.file(&node.file.path).ok();
                let present = present.filter(|file| {
                    (file.about().hash, file.about().size) == (node.file.hash, node.file.size)
                });
                let file = present.unwrap_or_else(|| view.file_of(node.version, &node.file));
                let backing = self.hot.get().and_then(|hot| hot.backing(inode, &file, reply));
                closed.insert(Open { handles: 0, file, backing })
            }
        };
        open.handles += 1;
        if let (Some(hot), None) = (self.hot.get(), &open.backing) {
            hot.consider(inode, &open.file, node.served, &runtime);
        }
        Ok(open.backing.clone())
    }

    /// Reads a range. Programs do not ask again after an error, so a store that is away is waited for until the deadline.
    async fn read(&self, inode: INodeNo, range: Range<u64>) -> Result<Bytes, Errno> {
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
        let mut reason = "the store does not answer".to_string();
        let reading = async {
            loop {
                match file.read_whole(range.clone()).await {
                    Err(error) if error.is_temporary() => reason = error.to_string(),
                    read => return read,
                }
                sleep(AGAIN_AFTER).await;
            }
        };
        let read = timeout(deadline, reading).await;
        let is_given_up = read.is_err() && !has_failed;
        let reason = match read {
            Ok(Ok(bytes)) => return Ok(bytes),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{reason}; given up after {deadline:?}"),
        };
        if let Some(Node::File(node)) = self.inodes().get(inode) {
            node.served = 0;
            if is_given_up {
                node.given_up.push((range.clone(), Instant::now()));
            }
        }
        let (path, page) =
            (&file.about().path, file.about().page_at(range.start).map_or(0, |(page, _)| page));
        tracing::warn!("EIO for {path} of {namespace}, page {page}, bytes {range:?}: {reason}");
        Err(Errno::EIO)
    }

    /// The values of [`XATTRS`] that an inode has.
    async fn xattrs(&self, inode: INodeNo) -> Result<Vec<String>, Errno> {
        if let Some(Node::File(node)) = self.inodes().get(inode) {
            return Ok(vec![
                node.namespace.to_string(),
                node.version.to_string(),
                format!("{:?}", node.file.hash),
            ]);
        }
        let Some([namespace, _]) = self.folder(inode)? else { return Ok(Vec::new()) };
        Ok(vec![namespace.to_string(), self.enter(&namespace).await?.view.version().to_string()])
    }
}

/// Answers with the length if there is no room at all, as `getxattr` does.
fn reply_xattr(reply: ReplyXattr, room: u32, value: Result<String, Errno>) {
    match value {
        Err(errno) => reply.error(errno),
        Ok(value) if room == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() > room as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(value.as_bytes()),
    }
}

/// Takes the kernel's requests.
pub(super) struct Requests {
    pub(super) files: Arc<Files>,
    /// Where copies of hot files would be.
    pub(super) cache: Option<PathBuf>,
}

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // An older kernel is slower without them, and that is all.
        let mut wanted = InitFlags::FUSE_PARALLEL_DIROPS;
        // The kernel gives what it lists the epoch of the moment after the answer: files of the last version could stay.
        wanted.set(InitFlags::FUSE_DO_READDIRPLUS, !self.files.shown.follows);
        if let Some(cache) = &self.cache {
            wanted |= InitFlags::FUSE_PASSTHROUGH;
            let _too_deep = config.set_max_stack_depth(hot::stack_depth(cache));
        }
        let _unknown = config.add_capabilities(wanted & config.capabilities());
        let _zero = config.set_max_background(BACKGROUND_MAX);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = match name.to_str() {
            _ if name.len() > NAME_BYTES_MAX as usize => return reply.error(Errno::ENAMETOOLONG),
            None => return reply.error(Errno::ENOENT),
            Some(name) => name.to_string(),
        };
        self.files.run(async move |files| {
            let ttl = files.shown.entry_ttl();
            match files.look_up(parent, &name).await {
                Ok(Some(found)) => {
                    reply.entry_with_ttls(&files.attribute_ttl(&found), &ttl, &found, Generation(0))
                }
                // The number 0 lets the kernel remember that there is none.
                Ok(None) => {
                    reply.entry(&ttl, &files.attributes(INodeNo(0), &Node::Namespaces), Generation(0))
                }
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn forget(&self, _: &Request, inode: INodeNo, times: u64) {
        self.files.inodes().forget(inode, times);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = self.files.inodes().get(inode).map(|node| self.files.attributes(inode, node));
        match attributes {
            Some(attributes) => reply.attr(&self.files.attribute_ttl(&attributes), &attributes),
            None => reply.error(Errno::ESTALE),
        }
    }

    fn open(&self, _: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        // Root can make any mount writable, and the kernel would write into a copy.
        if flags.acc_mode() != OpenAccMode::O_RDONLY {
            return reply.error(Errno::EROFS);
        }
        match self.files.open_file(inode, &reply) {
            Ok(Some(backing)) => reply.opened_passthrough(FileHandle(0), FopenFlags::FOPEN_NOFLUSH, &backing),
            Ok(None) => reply.opened(FileHandle(0), FopenFlags::FOPEN_NOFLUSH | FopenFlags::FOPEN_KEEP_CACHE),
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        start: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.files.run(async move |files| {
            match files.read(inode, start..start.saturating_add(length.into())).await {
                Ok(bytes) => reply.data(&bytes),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if let Some(Node::File(node)) = self.files.inodes().get(inode) {
            node.open.take_if(|open| {
                open.handles -= 1;
                open.handles == 0
            });
        }
        reply.ok();
    }

    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.files.run(async move |files| match files.open_folder(inode).await {
            Ok((listing, flags)) => {
                let handle = FileHandle(files.handles.fetch_add(1, Ordering::Relaxed));
                files.listings().insert(handle, Arc::new(listing));
                reply.opened(handle, flags);
            }
            Err(errno) => reply.error(errno),
        });
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        place: u64,
        mut reply: ReplyDirectory,
    ) {
        let Some(listing) = self.files.listing(inode, handle) else {
            return reply.error(Errno::EBADF);
        };
        let dots = self
            .files
            .dots(inode, &listing, place)
            .map(|(place, name, dot)| (dot.ino, place, dot.kind, name));
        let lines = listing.lines(place).map(|Line { place, name, namespace, found }| {
            let kind =
                if matches!(found, Found::Folder(_)) { FileType::Directory } else { FileType::RegularFile };
            (self.files.inodes().number_of(&namespace, found), place, kind, name)
        });
        let _is_full =
            dots.chain(lines).any(|(inode, place, kind, name)| reply.add(inode, place, kind, name));
        reply.ok();
    }

    fn readdirplus(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        place: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let files = &self.files;
        let Some(listing) = files.listing(inode, handle) else { return reply.error(Errno::EBADF) };
        for (place, name, dot) in files.dots(inode, &listing, place) {
            let _has_room = reply.add(dot.ino, place, name, &Duration::ZERO, &dot, Generation(0));
        }
        for Line { place, name, namespace, found } in listing.lines(place) {
            let told = files.tell(&namespace, found);
            if reply.add(told.ino, place, name, &files.attribute_ttl(&told), &told, Generation(0)) {
                files.inodes().forget(told.ino, 1);
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, inode: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        let listing = self.files.listings().remove(&handle);
        if let Some(Listing::Folder { is_caching: true, .. }) = listing.as_deref()
            && let Some(Node::Folder(folder)) = self.files.inodes().get(inode)
        {
            folder.caching -= 1;
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        const UNIT: u32 = 4096;

        let (files, bytes) = self.files.shown.size();
        reply.statfs(bytes.div_ceil(UNIT.into()), 0, 0, files, 0, BLOCK_BYTES, NAME_BYTES_MAX, UNIT);
    }

    fn getxattr(&self, _: &Request, inode: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        // `ls -l` asks each file for its ACL and its label, until it hears this.
        if !name.as_encoded_bytes().starts_with(b"user.") {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let Some(at) = XATTRS.iter().position(|known| name == *known) else {
            return reply.error(Errno::NO_XATTR);
        };
        self.files.run(async move |files| {
            let value = files
                .xattrs(inode)
                .await
                .and_then(|values| values.into_iter().nth(at).ok_or(Errno::NO_XATTR));
            reply_xattr(reply, room, value);
        });
    }

    fn listxattr(&self, _: &Request, inode: INodeNo, room: u32, reply: ReplyXattr) {
        let count = match self.files.inodes().get(inode) {
            Some(Node::File(_)) => 3,
            Some(Node::Folder(_)) => 2,
            _ => 0,
        };
        reply_xattr(reply, room, Ok(XATTRS[..count].iter().flat_map(|name| [name, "\0"]).collect()));
    }
}
