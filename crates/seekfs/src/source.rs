//! A file whose bytes can be fetched, and where they come from.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sha2::{Digest, Sha256};

use crate::budget::Budget;
use crate::cache::memory::ExtentKey;
use crate::error::{Error, Result};
use crate::layout::Version;
use crate::manifest::File;
use crate::namespace::Namespace;
use crate::plan;
use crate::runs::Runs;
use crate::store::{Bucket, Directory, Exactly, Pieces};

/// Where the bytes of a file are.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// A version names them. Their checksums say whether they are the right ones.
    Published { namespace: Namespace, version: Version, key: String },
    /// Nobody has published them. Only their ETag says that.
    Object(Arc<Bucket>),
}

impl Origin {
    /// The namespace, or the bucket.
    pub(crate) fn name(&self) -> &str {
        match self {
            Origin::Published { namespace, .. } => namespace.name(),
            Origin::Object(bucket) => bucket.name(),
        }
    }
}

/// A file whose bytes can be fetched.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) origin: Origin,
    pub(crate) file: File,
    /// What its bytes are called in caches.
    pub(crate) content: u128,
    /// What its namespace may ask of the store.
    pub(crate) budget: Arc<Budget>,
    /// Who reads it in order.
    pub(crate) runs: Runs,
    /// Reads out of order that had to ask the store.
    pub(crate) scattered_misses: AtomicU64,
    /// A peer reads it. No other peer is asked then.
    pub(crate) is_for_peer: bool,
    /// The object with its checksums is missing or wrong.
    lacks_checksums: Arc<AtomicBool>,
}

impl Source {
    pub(crate) fn new(origin: Origin, file: File, budget: Arc<Budget>) -> Source {
        // Only those who publish in a namespace vouch for its hashes. They cannot name the content of an object either.
        let is_object = matches!(origin, Origin::Object(_));
        let digest = Sha256::new().chain_update(origin.name()).chain_update([is_object.into()]);
        let digest = digest.chain_update(file.hash.0).finalize();
        let content = u128::from_le_bytes(*digest.first_chunk().expect("it has 32 bytes"));
        let lacks_checksums = Arc::new(AtomicBool::new(!is_object && !file.has_checksums));
        Source {
            origin,
            file,
            content,
            budget,
            runs: Runs::default(),
            scattered_misses: AtomicU64::new(0),
            is_for_peer: false,
            lacks_checksums,
        }
    }

    pub(crate) fn for_peer(&self) -> Source {
        Source {
            origin: self.origin.clone(),
            file: self.file.clone(),
            content: self.content,
            budget: Arc::clone(&self.budget),
            runs: Runs::default(),
            scattered_misses: AtomicU64::new(0),
            is_for_peer: true,
            lacks_checksums: Arc::clone(&self.lacks_checksums),
        }
    }

    /// The key of its bytes in the store.
    pub(crate) fn key(&self) -> &str {
        match &self.origin {
            Origin::Published { key, .. } => key,
            Origin::Object(_) => &self.file.path,
        }
    }

    pub(crate) fn is_in_directory(&self) -> bool {
        let Origin::Published { namespace, .. } = &self.origin else { return false };
        self.file.adopted().is_none() && Directory::is_type_of(namespace.store().as_ref())
    }

    /// Asks the store for a range.
    pub(crate) async fn get(&self, range: Range<u64>) -> Result<Pieces> {
        match &self.origin {
            Origin::Published { namespace, .. } => namespace.bytes_of(&self.file, Some(range)).await,
            Origin::Object(bucket) => {
                let (etag, size) = (self.file.etag.as_deref().unwrap_or_default(), self.file.size);
                bucket.get(Exactly { key: self.key(), etag, size, version: None }, range).await
            }
        }
    }

    pub(crate) fn extent_key(&self, number: u32) -> ExtentKey {
        ExtentKey { content: self.content, number }
    }

    /// The checksums of a page are kept as if they were an extent, with a number that no extent has.
    pub(crate) fn checksums_key(&self, page: usize) -> ExtentKey {
        ExtentKey { content: self.content, number: u32::MAX - page as u32 }
    }

    pub(crate) fn extent_length(&self, number: u32) -> usize {
        let positions = plan::positions_of(&self.file, number);
        (positions.end - positions.start) as usize
    }

    /// Whether an extent can be fetched without the rest of its page.
    pub(crate) fn is_fetched_by_extent(&self) -> bool {
        !self.lacks_checksums.load(Ordering::Relaxed)
    }

    pub(crate) fn fetch_whole_pages(&self) {
        self.lacks_checksums.store(true, Ordering::Relaxed);
    }

    pub(crate) fn damaged(&self, page: usize) -> Error {
        Error::Damaged { path: self.file.path.to_string(), page }
    }
}
