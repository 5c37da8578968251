//! Extents in memory.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Lifecycle, OptionsBuilder, Weighter};
use tokio::sync::OwnedSemaphorePermit;

use crate::manifest::EXTENT_BYTES;

/// Which extent: of which content, and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ExtentKey {
    /// 128 bits that stand for the bytes of a file in its namespace.
    pub(crate) content: u128,
    pub(crate) number: u32,
}

/// The part of the cache for what was read more than once.
const HOT_PART: f64 = 0.6;
/// What an extent takes beside its bytes.
const AROUND_BYTES: u64 = 100;

#[derive(Clone)]
struct Kept {
    extent: Bytes,
    expected: Option<Arc<Expected>>,
}

/// The room that an extent takes which somebody is going to read. Until then, it makes no room for others.
#[derive(Debug)]
pub(crate) struct Expected(Mutex<Option<OwnedSemaphorePermit>>);

impl Expected {
    /// It was read, or nobody expects that any more.
    pub(crate) fn end(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn is_unread(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }
}

#[derive(Clone)]
struct ByLength;

impl Weighter<ExtentKey, Kept> for ByLength {
    fn weight(&self, _: &ExtentKey, kept: &Kept) -> u64 {
        kept.extent.len() as u64 + AROUND_BYTES
    }
}

#[derive(Clone)]
struct UntilRead;

impl Lifecycle<ExtentKey, Kept> for UntilRead {
    type RequestState = ();

    fn is_pinned(&self, _: &ExtentKey, kept: &Kept) -> bool {
        kept.expected.as_ref().is_some_and(|expected| expected.is_unread())
    }
}

/// The extents that were read not long ago, up to a number of bytes.
pub(crate) struct MemoryCache(Cache<ExtentKey, Kept, ByLength, DefaultHashBuilder, UntilRead>);

impl MemoryCache {
    pub(crate) fn new(bytes: u64) -> MemoryCache {
        let mut options = OptionsBuilder::new();
        options.estimated_items_capacity((bytes / EXTENT_BYTES).max(1) as usize).weight_capacity(bytes);
        // The rest is for what was not read twice: what was fetched ahead must find its reader.
        let options = options.hot_allocation(HOT_PART).build().expect("all options are set");
        MemoryCache(Cache::with_options(options, ByLength, DefaultHashBuilder::default(), UntilRead))
    }

    pub(crate) fn get(&self, key: &ExtentKey) -> Option<Bytes> {
        let Kept { extent, expected } = self.0.get(key)?;
        if let Some(expected) = expected {
            expected.end();
        }
        Some(extent)
    }

    /// Whether it is there. That does not count as a use.
    pub(crate) fn has(&self, key: &ExtentKey) -> bool {
        self.0.peek(key).is_some()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.weight()
    }

    pub(crate) fn insert(&self, key: ExtentKey, extent: Bytes) {
        self.0.insert(key, Kept { extent, expected: None });
    }

    /// Keeps an extent until it is read, or somebody ends that.
    pub(crate) fn insert_expected(
        &self,
        key: ExtentKey,
        extent: Bytes,
        room: OwnedSemaphorePermit,
    ) -> Weak<Expected> {
        let expected = Arc::new(Expected(Mutex::new(Some(room))));
        let ended = Arc::downgrade(&expected);
        self.0.insert(key, Kept { extent, expected: Some(expected) });
        ended
    }
}
