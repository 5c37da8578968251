//! The answers to the kernel's requests. It refuses all writes itself: the mount is read-only.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::{
    Errno, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenAccMode, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyXattr, Request,
};
use tokio::time::Instant;

use super::filesystem::{BLOCK_BYTES, Files};
use super::hot;
use super::inodes::{Found, Node};
use super::listing::{Line, Listing};

/// The longest name. FUSE allows it, and no path of a version is as long.
const NAME_BYTES_MAX: u32 = 1024;
/// Reads that the kernel may have on their way. Others would wait in the kernel, before their deadline begins.
const BACKGROUND_MAX: u16 = 1024;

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
            match files.look_up(parent, &name).await {
                Ok((Some(found), ttl)) => {
                    reply.entry_with_ttls(&files.attribute_ttl(&found), &ttl, &found, Generation(0))
                }
                // The number 0 lets the kernel remember that there is none.
                Ok((None, ttl)) => {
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
        self.files.run(async move |files| {
            match files.bytes_of(inode).await.and_then(|file| files.open_file(inode, file, &reply)) {
                Ok(Some(backing)) => {
                    reply.opened_passthrough(FileHandle(0), FopenFlags::FOPEN_NOFLUSH, &backing)
                }
                Ok(None) => {
                    reply.opened(FileHandle(0), FopenFlags::FOPEN_NOFLUSH | FopenFlags::FOPEN_KEEP_CACHE)
                }
                Err(errno) => reply.error(errno),
            }
        });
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
        self.files.run(async move |files| {
            let (listing, page) = match files.listing(inode, handle, place).await {
                Ok(found) => found,
                Err(errno) => return reply.error(errno),
            };
            let dots =
                files.dots(inode, &listing, place).map(|(place, name, dot)| (dot.ino, place, dot.kind, name));
            let lines = listing.lines(place, page.as_ref()).map(|Line { place, name, namespace, found }| {
                let kind = if matches!(found, Found::Folder(_)) {
                    FileType::Directory
                } else {
                    FileType::RegularFile
                };
                (files.inodes().number_of(&namespace, found), place, kind, name)
            });
            let _is_full =
                dots.chain(lines).any(|(inode, place, kind, name)| reply.add(inode, place, kind, name));
            reply.ok();
        });
    }

    fn readdirplus(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        place: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        self.files.run(async move |files| {
            let (listing, page) = match files.listing(inode, handle, place).await {
                Ok(found) => found,
                Err(errno) => return reply.error(errno),
            };
            let of_page = page.as_ref().map(|(_, page)| page.fresh_until - Instant::now());
            for (place, name, dot) in files.dots(inode, &listing, place) {
                let _has_room = reply.add(place, name, &Duration::ZERO, &dot, Generation(0));
            }
            for Line { place, name, namespace, found } in listing.lines(place, page.as_ref()) {
                let told = files.tell(&namespace, found);
                let ttl = of_page.unwrap_or_else(|| files.attribute_ttl(&told));
                if reply.add(place, name, &ttl, &told, Generation(0)) {
                    files.inodes().forget(told.ino, 1);
                    break;
                }
            }
            reply.ok();
        });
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
        let name = name.to_owned();
        self.files.run(async move |files| {
            let find = |all: Vec<(&'static str, String)>| {
                all.into_iter().find(|(known, _)| name == *known).ok_or(Errno::NO_XATTR)
            };
            reply_xattr(reply, room, files.xattrs(inode).await.and_then(find).map(|(_, value)| value));
        });
    }

    fn listxattr(&self, _: &Request, inode: INodeNo, room: u32, reply: ReplyXattr) {
        self.files.run(async move |files| {
            let names =
                files.xattrs(inode).await.map(|all| all.iter().flat_map(|(name, _)| [name, "\0"]).collect());
            reply_xattr(reply, room, names);
        });
    }
}
