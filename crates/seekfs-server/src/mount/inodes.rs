//! What the kernel knows by number.
//!
//! The number of a file is a hash of its path and of all that a reader can see of it. So a file that a version changes gets another
//! inode, as after `mv new old`, one that stays keeps its cache, and both are the same at each mount. That of a folder is a hash of its path.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use fuser::{BackingId, INodeNo};
use seekfs::layout::Version;
use seekfs::manifest::{Entry, File};
use seekfs::{BucketEntry, OpenFile};

use super::shown::Current;

/// A file or folder that the kernel knows.
pub(super) enum Node {
    /// The root, if each namespace is a folder.
    Namespaces,
    Folder(Folder),
    File(Box<FileNode>),
}

pub(super) struct Folder {
    pub(super) namespace: Arc<str>,
    /// What the paths in it begin with: its own and a slash, or nothing.
    pub(super) prefix: Arc<str>,
    /// The turn of the version whose listing the kernel keeps.
    pub(super) cached_turn: u64,
    /// Whether a handle of that turn has read: the kernel has dropped the listing before then.
    pub(super) was_listed: bool,
    /// Handles that may still add to that listing.
    pub(super) caching: u32,
}

pub(super) struct FileNode {
    pub(super) namespace: Arc<str>,
    /// What the last version with it says. Not the whole version: the kernel may keep inodes of thousands.
    pub(super) file: File,
    pub(super) version: Version,
    turn: u64,
    /// A read has shown that its key has another object by now.
    pub(super) is_replaced: bool,
    pub(super) modified_ms: Option<i64>,
    /// Bytes that this process has answered with.
    pub(super) served: u64,
    /// The bytes for which the store was waited for in vain of late, and when.
    pub(super) given_up: Vec<(Range<u64>, Instant)>,
    pub(super) open: Option<Open>,
}

/// How a file is open. The kernel refuses a mixture, so it stays the same until the last close.
pub(super) struct Open {
    pub(super) handles: u32,
    pub(super) file: OpenFile,
    /// The copy that the kernel reads by itself.
    pub(super) backing: Option<Arc<BackingId>>,
}

/// What a name stands for.
#[derive(Clone, Copy)]
pub(super) enum Found<'a> {
    /// A folder, by its prefix.
    Folder(&'a str),
    /// A file with its version, or an object of a bucket.
    File(&'a File, Option<&'a Current>),
}

impl<'a> Found<'a> {
    pub(super) fn of(entry: Entry<'a>, current: &'a Current) -> Found<'a> {
        if entry.is_folder { Found::Folder(entry.name) } else { Found::File(entry.file, Some(current)) }
    }

    pub(super) fn in_bucket(entry: &'a BucketEntry) -> Found<'a> {
        entry.file().map_or(Found::Folder(entry.key()), |object| Found::File(object, None))
    }

    fn is(self, namespace: &str, node: &Node) -> bool {
        match (self, node) {
            (Found::Folder(prefix), Node::Folder(folder)) => {
                (&*folder.namespace, &*folder.prefix) == (namespace, prefix)
            }
            (Found::File(file, _), Node::File(known)) => {
                let is_same = known.file.is_same(file) && known.file.size == file.size;
                is_same && (&*known.namespace, &known.file.path) == (namespace, &file.path)
            }
            _ => false,
        }
    }

    pub(super) fn node(self, namespace: &Arc<str>) -> Node {
        let namespace = Arc::clone(namespace);
        match self {
            Found::Folder(prefix) => Node::Folder(Folder {
                namespace,
                prefix: prefix.into(),
                cached_turn: 0,
                was_listed: false,
                caching: 0,
            }),
            Found::File(file, current) => Node::File(Box::new(FileNode {
                namespace,
                file: file.clone(),
                version: current.map_or(Version(0), |current| current.view.version()),
                turn: current.map_or(0, |current| current.turn),
                is_replaced: false,
                modified_ms: file.mtime_ms.or_else(|| current?.created_ms),
                served: 0,
                given_up: Vec::new(),
                open: None,
            })),
        }
    }
}

/// The inodes of a mount, each with the number of times that the kernel was told of it.
pub(super) struct Inodes(HashMap<INodeNo, (Node, u64)>);

impl Inodes {
    pub(super) fn new(root: Node) -> Inodes {
        Inodes(HashMap::from([(INodeNo::ROOT, (root, 1))]))
    }

    pub(super) fn get(&mut self, number: INodeNo) -> Option<&mut Node> {
        self.0.get_mut(&number).map(|known| &mut known.0)
    }

    /// The number that something has, or would get.
    pub(super) fn number_of(&self, namespace: &str, found: Found<'_>) -> INodeNo {
        let mut hasher = DefaultHasher::new();
        match found {
            Found::Folder(_) if found.is(namespace, &self.0[&INodeNo::ROOT].0) => return INodeNo::ROOT,
            Found::Folder(prefix) => (namespace, prefix).hash(&mut hasher),
            Found::File(file, _) => {
                (namespace, &file.path, file.hash, file.mode, file.mtime_ms).hash(&mut hasher)
            }
        }
        // Some programs take numbers for signed, and 0 and 1 mean something else.
        let mut number = INodeNo((hasher.finish() >> 2) + 2);
        while self.0.get(&number).is_some_and(|other| !found.is(namespace, &other.0)) {
            number.0 += 1;
        }
        number
    }

    /// Notes that the kernel is told of something.
    pub(super) fn tell(&mut self, namespace: &Arc<str>, found: Found<'_>) -> (INodeNo, &Node) {
        let number = self.number_of(namespace, found);
        let (node, told) = self.0.entry(number).or_insert_with(|| (found.node(namespace), 0));
        *told += 1;
        if let Node::File(known) = node {
            known.is_replaced = false;
        }
        // The later version may have the same bytes under another key.
        if let (Node::File(known), Found::File(file, Some(current))) = (&mut *node, found)
            && known.turn < current.turn
        {
            (known.file, known.version, known.turn) = (file.clone(), current.view.version(), current.turn);
        }
        (number, node)
    }

    /// As many numbers as there are inodes beyond a limit.
    pub(super) fn beyond(&self, limit: usize) -> Vec<INodeNo> {
        let is_closed = |node: &Node| !matches!(node, Node::File(file) if file.open.is_some());
        let closed = self.0.iter().filter(|(_, (node, _))| is_closed(node));
        closed.map(|(number, _)| *number).take(self.0.len().saturating_sub(limit)).collect()
    }

    /// Notes that the kernel has forgotten an inode so many times.
    pub(super) fn forget(&mut self, number: INodeNo, times: u64) {
        let Some(known) = self.0.get_mut(&number).filter(|_| number != INodeNo::ROOT) else { return };
        known.1 = known.1.saturating_sub(times);
        if known.1 == 0 {
            self.0.remove(&number);
        }
    }
}
