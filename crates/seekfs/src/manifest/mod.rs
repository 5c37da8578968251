//! What a version consists of: its files, their pages, and where their bytes are.
//!
//! A [`Manifest`] is one object in the store (`encoding`). One without a parent is complete. One with a parent says what has
//! changed against it, and a [`Tree`] shows both as one.
//!
//! **Invariants.** Files and tombstones are sorted by path, and no path is also a folder. Pages follow one another from 0 to
//! the file's end, and each begins at an extent. What breaks this is refused by name when it is read.

mod encoding;
mod storage;
mod tree;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crc_fast::CrcAlgorithm;

use crate::layout::{FileHash, NameFault, Version};

pub(crate) use encoding::{Draft, has_layout_field};
pub(crate) use storage::Adopted;
pub use tree::{Entry, Tree};

/// The unit of fetching, caching and verifying.
pub const EXTENT_BYTES: u64 = 64 << 10;
/// The largest page. Without checksums of its extents, a page is fetched whole.
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// One version, or what has changed in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Its number.
    pub version: Version,
    /// Files, by path.
    pub files: Vec<File>,
    /// The complete version to which this one is a change.
    pub parent: Option<Version>,
    /// Paths of the parent that are gone.
    pub tombstones: Vec<String>,
    /// When it was made, as text for people.
    pub created_at: Option<String>,
    /// What HEAD named before.
    pub follows: Option<Version>,
    /// The same for all versions, until the namespace is deleted and made anew: then they begin again at v-1.
    pub namespace_id: Option<String>,
}

/// The permissions of folders, by their paths with a slash at the end.
pub(crate) type Folders = BTreeMap<Box<str>, u32>;

/// What layout 2 adds to a [`Manifest`], whose fields are final.
#[derive(Debug, Default)]
pub(crate) struct Annex {
    /// For each file, the second since 1970 at which its path got these bytes, or 0 if that is unknown.
    published: Vec<i64>,
    /// All folders that the files do not imply. `None` for those of the parent.
    folders: Option<Folders>,
}

/// A file of a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its path in the namespace.
    pub path: Box<str>,
    /// Its length in bytes.
    pub size: u64,
    /// The hash of its bytes.
    pub hash: FileHash,
    /// The parts whose checksums the manifest has.
    pub pages: Arc<[Page]>,
    /// The key of its bytes. `None` if it is the usual one: see [`file_key`](crate::layout::file_key).
    pub key: Option<Box<str>>,
    /// Whether there is an object with the checksums of its extents.
    pub has_checksums: bool,
    /// What the store called the bytes when they were sent.
    pub etag: Option<Box<str>>,
    /// Type and permissions, as in Unix.
    pub mode: Option<u32>,
    /// When its content last changed, in milliseconds since 1970.
    pub mtime_ms: Option<i64>,
}

/// A part of a file with its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// Where it begins.
    pub start: u64,
    /// Its length in bytes.
    pub len: u32,
    /// CRC-32C of its bytes.
    pub crc32c: u32,
}

impl Page {
    /// The position after it.
    pub fn end(&self) -> u64 {
        self.start + u64::from(self.len)
    }
}

/// Why bytes are no manifest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestFault {
    /// It does not decompress.
    #[error("the manifest does not decompress: {0}")]
    Gzip(String),
    /// It decompresses to more than anybody should keep in memory.
    #[error("the manifest decompresses to more than {0} bytes")]
    TooLarge(u64),
    /// It is no JSON, or says something else.
    #[error("the manifest cannot be read: {0}")]
    Json(String),
    /// It is that of another version.
    #[error("the manifest says that it is version {found}, not {expected}")]
    Version {
        /// What it says.
        found: Version,
        /// Under which it was found.
        expected: Version,
    },
    /// A path is none.
    #[error(transparent)]
    Path(#[from] NameFault),
    /// Files are not sorted, or one is there twice.
    #[error("{path} follows {before}, so the files are not sorted")]
    Order {
        /// A path.
        path: String,
        /// The one before it.
        before: String,
    },
    /// A file has the name of a folder.
    #[error("{0} is a file, and a folder with files in it")]
    Folder(String),
    /// The pages of a file do not cover it.
    #[error("{path}: page {page} {reason}")]
    Page {
        /// The file.
        path: String,
        /// The number of the page.
        page: usize,
        /// What is wrong with it.
        reason: String,
    },
    /// A change has one parent, which is complete.
    #[error("the manifest has {0} parents; one is possible")]
    Parents(usize),
    /// A change names a parent that is itself a change.
    #[error("the parent {0} is not complete")]
    ParentIsChange(Version),
}

impl File {
    /// Checks the pages: each begins where the one before ends, and at an extent.
    fn check_pages(&self) -> Result<(), ManifestFault> {
        let fault = |page, reason| ManifestFault::Page { path: self.path.to_string(), page, reason };
        let mut end = 0;
        for (number, page) in self.pages.iter().enumerate() {
            if page.start != end {
                return Err(fault(number, format!("begins at {}, not at {end}", page.start)));
            }
            if !page.start.is_multiple_of(EXTENT_BYTES) {
                return Err(fault(number, format!("begins at {}, within an extent", page.start)));
            }
            if page.len == 0 || u64::from(page.len) > PAGE_BYTES_MAX {
                return Err(fault(number, format!("has {} bytes", page.len)));
            }
            end = page.end();
        }
        match end == self.size {
            true => Ok(()),
            false => Err(fault(self.pages.len(), format!("is missing: the file has {} bytes", self.size))),
        }
    }

    /// Whether two files say the same to readers, wherever their bytes are.
    pub fn is_same(&self, other: &File) -> bool {
        (self.hash, self.mode, self.mtime_ms) == (other.hash, other.mode, other.mtime_ms)
    }

    /// The page with this position, and its number.
    pub fn page_at(&self, position: u64) -> Option<(usize, Page)> {
        let after = self.pages.partition_point(|page| page.start <= position);
        let number = after.checked_sub(1)?;
        Some((number, self.pages[number])).filter(|(_, page)| position < page.end())
    }
}

/// The checksum of pages and extents.
#[inline(never)]
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// The checksum of two neighbours.
pub(crate) fn combined_crc32c(first: u32, second: u32, second_bytes: u64) -> u32 {
    /// What becomes of each bit of a checksum when an extent follows. It takes 20 us to find that out, and files have many.
    static BEFORE_EXTENT: LazyLock<[u32; 32]> =
        LazyLock::new(|| std::array::from_fn(|bit| combine(1 << bit, 0, EXTENT_BYTES)));

    fn combine(first: u32, second: u32, second_bytes: u64) -> u32 {
        let (first, second) = (first.into(), second.into());
        crc_fast::checksum_combine(CrcAlgorithm::Crc32Iscsi, first, second, second_bytes) as u32
    }

    match second_bytes {
        EXTENT_BYTES => {
            let bits = BEFORE_EXTENT.iter().enumerate().filter(|(bit, _)| first >> bit & 1 == 1);
            bits.fold(second, |sum, (_, becomes)| sum ^ becomes)
        }
        _ => combine(first, second, second_bytes),
    }
}

/// The folders that a path lies in, the outermost first.
pub(crate) fn folders(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

impl Manifest {
    /// Checks everything that readers rely on.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn check(&self) -> Result<(), ManifestFault> {
        let mut before = None::<&str>;
        for file in &self.files {
            let path = &*file.path;
            crate::layout::check_path(path)?;
            if let Some(before) = before.filter(|before| *before >= path) {
                return Err(ManifestFault::Order { path: path.to_string(), before: before.to_string() });
            }
            // Those that the path before lies in, too, were looked for already.
            let is_new = |folder: &&str| !before.is_some_and(|before| is_below(before, folder));
            if let Some(folder) = folders(path).filter(is_new).find(|folder| self.find(folder).is_some()) {
                return Err(ManifestFault::Folder(folder.to_string()));
            }
            file.check_pages()?;
            before = Some(path);
        }
        let mut pairs = self.tombstones.windows(2);
        if let Some(pair) = pairs.find(|pair| pair[0] >= pair[1]) {
            return Err(ManifestFault::Order { path: pair[1].clone(), before: pair[0].clone() });
        }
        Ok(())
    }

    /// When it was made, in milliseconds since 1970, if it says so.
    pub fn created_ms(&self) -> Option<i64> {
        Some(self.created_at.as_ref()?.parse::<jiff::Timestamp>().ok()?.as_millisecond())
    }

    fn position(&self, path: &str) -> Option<usize> {
        self.files.binary_search_by(|file| (*file.path).cmp(path)).ok()
    }

    /// The file with this path, if the manifest itself has it.
    fn find(&self, path: &str) -> Option<&File> {
        self.position(path).map(|at| &self.files[at])
    }

    /// Whether the manifest itself has a file with this path.
    pub(crate) fn has(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    fn is_deleted(&self, path: &str) -> bool {
        self.tombstones.binary_search_by(|gone| gone.as_str().cmp(path)).is_ok()
    }
}

/// Whether a path lies in a folder.
fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}
