//! A bucket as a tree of folders, listed a page at a time and only where somebody looks.
//!
//! A key that is also the prefix of others is a folder. Keys with a part that cannot be a file's name are not shown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::Instant;

use crate::answers::Answers;
use crate::error::{Error, Result};
use crate::manifest::File;
use crate::objects::{Objects, file_of};
use crate::open_file::OpenFile;
use crate::seekfs::SeekFs;
use crate::source::Origin;
use crate::store::Bucket;

/// The memory of an entry, beside its key.
const ENTRY_BYTES: usize = 220;
/// Names are looked up in so many pages of a folder. Later ones are asked for one by one.
const PAGES_MAX: usize = 100;
/// Objects that are asked for their ETags at the same time, if a listing has none.
const HEADS_AT_ONCE: usize = 16;
/// A file of this size is fetched whole when it is opened.
const SMALL_BYTES: u64 = 1 << 20;
/// What readers of Parquet take from the end of a larger one.
const END_BYTES: u64 = 256 << 10;
const NONE_OPENED: usize = usize::MAX;
/// From the second entry of a page that is opened, each brings some of those that follow within this reach.
const REACH: usize = 96;
/// A program that reads a folder in order then finds twice as many files ready after each round trip, and any other one causes at
/// most three times its own requests. Who lists two folders of one parent walks the tree.
const NEXT_FILES: usize = 2;
const NEXT_FOLDERS: usize = 8;

/// What a name in a folder stands for.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum BucketEntry {
    /// A prefix, with its slash.
    Folder(Box<str>),
    /// An object. Its path is its key.
    File(File),
}

impl BucketEntry {
    /// The key or the prefix.
    pub fn key(&self) -> &str {
        match self {
            BucketEntry::Folder(prefix) => prefix,
            BucketEntry::File(file) => &file.path,
        }
    }

    /// The object, unless it is a folder.
    pub fn file(&self) -> Option<&File> {
        match self {
            BucketEntry::Folder(_) => None,
            BucketEntry::File(file) => Some(file),
        }
    }
}

/// Where a page of a folder begins. The default is the first one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct PageStart {
    token: Option<Arc<str>>,
    /// The last key of the page before.
    after: Arc<str>,
}

/// Neighbouring entries of a folder.
#[derive(Debug)]
#[non_exhaustive]
pub struct FolderPage {
    /// Sorted by key.
    pub entries: Vec<BucketEntry>,
    /// The page after it, if there is one.
    pub next: Option<PageStart>,
    /// After this, the store is asked again.
    pub fresh_until: Instant,
    last_opened: AtomicUsize,
    /// For each entry, whether it was asked for.
    requested: Vec<AtomicBool>,
}

impl FolderPage {
    fn position(&self, key: &str) -> Option<usize> {
        self.entries.binary_search_by(|entry| entry.key().cmp(key)).ok()
    }

    fn reaches(&self, key: &str) -> bool {
        self.next.as_ref().is_none_or(|next| *key <= *next.after)
    }
}

/// The folders and files of a bucket, through the caches of a [`SeekFs`]. Cheap to clone.
#[derive(Clone)]
#[non_exhaustive]
pub struct BucketTree {
    fs: SeekFs,
    bucket: Arc<Bucket>,
    objects: Objects,
    pages: Arc<Pages>,
}

type Pages = Answers<(Arc<str>, PageStart), Arc<FolderPage>>;

/// The prefix of the folder that has a key.
fn folder_of(key: &str) -> Arc<str> {
    key[..key.rfind('/').map_or(0, |slash| slash + 1)].into()
}

impl BucketTree {
    /// Opens a bucket at the server of [`SeekFs::with_buckets`], and checks that it has a folder: the prefix is empty, or ends with a slash.
    ///
    /// # Errors
    /// If the bucket cannot be listed, or no key begins with the prefix.
    pub async fn open(fs: &SeekFs, bucket: &str, prefix: &str) -> Result<BucketTree> {
        let (bucket, pages) = (fs.bucket(bucket)?, Arc::new(Answers::new(fs.options().head_ttl)));
        let tree =
            BucketTree { fs: fs.clone(), objects: Objects::shared(fs, Arc::clone(&bucket)), bucket, pages };
        let first = tree.page(prefix, &PageStart::default()).await?;
        match prefix.is_empty() || !first.entries.is_empty() || tree.has_folder(prefix).await? {
            true => Ok(tree),
            false => Err(Error::NotFound(format!("object below s3://{}/{prefix}", tree.bucket.name()))),
        }
    }

    /// A page of a folder, as last seen.
    ///
    /// # Errors
    /// If the store refuses, or is unreachable and the page was never listed.
    pub async fn page(&self, prefix: &str, start: &PageStart) -> Result<Arc<FolderPage>> {
        let ask = |(prefix, start): (Arc<str>, PageStart)| {
            let tree = self.clone();
            async move {
                let page = tree.list(&prefix, &start).await?;
                let bytes: usize = page.entries.iter().map(|entry| ENTRY_BYTES + entry.key().len()).sum();
                Ok((Arc::new(page), bytes + 2 * ENTRY_BYTES + prefix.len()))
            }
        };
        self.pages.get((prefix.into(), start.clone()), ask).await
    }

    async fn has_folder(&self, prefix: &str) -> Result<bool> {
        let list = || self.bucket.list(prefix, None, [("delimiter", "/"), ("max-keys", "1")]);
        let listing = self.fs.options().retries.run(list).await?;
        Ok(listing.is_truncated || listing.names().next().is_some())
    }

    /// An object as it is now.
    async fn head(&self, key: &str) -> Result<Option<File>> {
        match self.objects.look(key).await {
            Err(Error::NotFound(_) | Error::Name(_)) => Ok(None),
            found => Ok(Some(found?.file.about().clone())),
        }
    }

    async fn list(&self, prefix: &str, start: &PageStart) -> Result<FolderPage> {
        let fresh_until = Instant::now() + self.fs.options().head_ttl;
        let list = || self.bucket.list(prefix, start.token.as_deref(), [("delimiter", "/")]);
        let listing = self.fs.options().retries.run(list).await?;
        let after: Arc<str> = listing.names().max().unwrap_or(&start.after).into();
        let hide =
            |key: &str, reason| tracing::warn!("{key:?} in {} is not shown: {reason}", self.bucket.name());
        let (mut entries, mut untagged) = (Vec::with_capacity(listing.names().count()), Vec::new());
        // The folder's own key is the marker that consoles make for it.
        for key in listing.names().filter(|key| *key != prefix) {
            let name = key[prefix.len()..].strip_suffix('/').unwrap_or(&key[prefix.len()..]);
            let (object, as_folder) =
                (listing.object(key).filter(|_| !key.ends_with('/')), format!("{key}/"));
            let may_follow = listing.is_truncated && *as_folder > *after;
            match object {
                _ if ["", ".", ".."].contains(&name) || name.contains(['\0', '/']) => {
                    hide(key, "no file can have its name")
                }
                None => entries.push(BucketEntry::Folder(key.into())),
                Some(_)
                    if listing.has_folder(&as_folder)
                        || may_follow && self.has_folder(&as_folder).await? =>
                {
                    hide(key, "a folder has the same name");
                }
                Some(object) => match &object.e_tag {
                    Some(etag) => entries.push(BucketEntry::File(file_of(
                        &self.bucket,
                        key,
                        etag,
                        object.size,
                        object.modified_ms(),
                    ))),
                    None => untagged.push(self.head(key)),
                },
            }
        }
        let tagged: Vec<Option<File>> =
            stream::iter(untagged).buffer_unordered(HEADS_AT_ONCE).try_collect().await?;
        entries.extend(tagged.into_iter().flatten().map(BucketEntry::File));
        entries.sort_by(|one, other| one.key().cmp(other.key()));
        entries.dedup_by(|one, other| one.key() == other.key());
        let next = listing
            .next_continuation_token
            .as_deref()
            .map(|token| PageStart { token: Some(token.into()), after });
        let requested = entries.iter().map(|_| AtomicBool::new(false)).collect();
        Ok(FolderPage { entries, next, fresh_until, last_opened: AtomicUsize::new(NONE_OPENED), requested })
    }

    /// Follows the known pages of a folder, however old, to the one with a key, or to the first one that is not known.
    fn seek(&self, folder: &Arc<str>, key: &str) -> Option<(PageStart, Option<Arc<FolderPage>>)> {
        let mut start = PageStart::default();
        for _ in 0..PAGES_MAX {
            match self.pages.last(&(Arc::clone(folder), start.clone())) {
                Some(page) if !page.reaches(key) => start = page.next.clone()?,
                page => return Some((start, page)),
            }
        }
        None
    }

    /// What a key without a slash at its end stands for, and until when that counts. One listing answers this for a thousand names.
    ///
    /// # Errors
    /// As for [`BucketTree::page`].
    pub async fn find(&self, key: &str) -> Result<(Option<BucketEntry>, Instant)> {
        let (folder, as_folder) = (folder_of(key), format!("{key}/"));
        if let Some((start, _)) = self.seek(&folder, key) {
            let page = self.page(&folder, &start).await?;
            let found = page.position(&as_folder).or_else(|| page.position(key));
            if found.is_some() || page.reaches(&as_folder) {
                return Ok((found.map(|at| page.entries[at].clone()), page.fresh_until));
            }
        }
        let fresh_until = Instant::now() + self.fs.options().head_ttl;
        let (is_folder, object) = tokio::join!(self.has_folder(&as_folder), self.head(key));
        let found = if is_folder? {
            Some(BucketEntry::Folder(as_folder.into()))
        } else {
            object?.map(BucketEntry::File)
        };
        Ok((found, fresh_until))
    }

    /// Lets the next look at a key ask the store: its object was replaced.
    pub fn forget(&self, key: &str) {
        let folder = folder_of(key);
        self.pages.forget_if(|(of, _), page| *of == folder && page.position(key).is_some());
    }

    /// The bytes that an object had when it was listed. Reading them fails with [`Error::Replaced`] if the store has others by then.
    pub fn file(&self, object: &File) -> OpenFile {
        self.fs.open(Origin::Object(Arc::clone(&self.bucket)), object.clone())
    }

    /// Fetches what a program that opens a file is about to read, and begins to do so for the next files.
    ///
    /// # Errors
    /// [`Error::Replaced`] if those bytes are neither cached nor in the store any more.
    pub async fn prepare_file(&self, file: &OpenFile) -> Result<()> {
        for next in self.neighbours(&file.about().path, NEXT_FILES).iter().filter_map(BucketEntry::file) {
            let next = self.file(next);
            if next.fetcher.lacks(&next.source, 0) {
                tokio::spawn(async move { load_ends(&next).await });
            }
        }
        load_ends(file).await
    }

    /// Begins to list the folders after one that a program opens. It must be called within a runtime.
    pub fn prepare_folder(&self, prefix: &str) {
        for next in self.neighbours(prefix, NEXT_FOLDERS) {
            let tree = self.clone();
            tokio::spawn(async move { tree.page(next.key(), &PageStart::default()).await });
        }
    }

    /// Entries of the same kind after one that is being opened. Each is returned once.
    fn neighbours(&self, key: &str, count: usize) -> Vec<BucketEntry> {
        let folder = folder_of(key.trim_end_matches('/'));
        let Some((_, Some(page))) = self.seek(&folder, key) else { return Vec::new() };
        let Some(at) = page.position(key) else { return Vec::new() };
        page.requested[at].store(true, Ordering::Relaxed);
        if [NONE_OPENED, at].contains(&page.last_opened.swap(at, Ordering::Relaxed)) {
            return Vec::new();
        }
        let next = page.next.clone().and_then(|start| self.pages.last(&(folder, start)));
        let following =
            [&page].into_iter().chain(&next).flat_map(|page| page.entries.iter().zip(&page.requested));
        let wanted = following.skip(at + 1).take(REACH).filter(|(entry, requested)| {
            entry.file().is_none() == key.ends_with('/') && !requested.swap(true, Ordering::Relaxed)
        });
        wanted.take(count).map(|(entry, _)| entry.clone()).collect()
    }
}

/// A small file whole, and both ends of a large one: many formats keep their index at the end.
async fn load_ends(file: &OpenFile) -> Result<()> {
    match file.about().size {
        size @ ..=SMALL_BYTES => file.load(0..size).await,
        size => tokio::try_join!(file.load(0..1), file.load(size - END_BYTES..size)).map(drop),
    }
}
