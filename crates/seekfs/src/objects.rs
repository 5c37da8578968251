//! Objects that nobody has published, read through the same caches.
//!
//! No manifest names their bytes, so their ETag does: it is part of what they are called in caches, and each request for bytes
//! names it. What the store says about an object, or lists, counts for `head_ttl`, or until the other of the two contradicts it.

use std::sync::Arc;

use bytes::Bytes;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::header::{self, HeaderMap};
use reqwest::{Method, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::answers::Answers;
use crate::error::{Error, Result};
use crate::layout::FileHash;
use crate::manifest::File;
use crate::open_file::OpenFile;
use crate::seekfs::SeekFs;
use crate::silence::{SILENCE_MAX, unless_silent};
use crate::source::Origin;
use crate::store::{Bucket, BucketRequest, Listing};

/// The memory for what is known of an object, beside its key and headers.
const OBJECT_BYTES: usize = 800;

/// The objects of a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Objects(Arc<Inner>);

struct Inner {
    fs: SeekFs,
    bucket: Arc<Bucket>,
    /// Questions at the same time. They do not count as requests a second: a warm object needs one each `head_ttl`.
    turns: Semaphore,
    objects: Answers<Box<str>, Arc<Object>>,
    listings: Answers<Vec<(String, String)>, Arc<Listed>>,
}

/// A listing that was passed on, and what it says about keys.
struct Listed {
    reply: Reply,
    listing: Option<Listing>,
    prefix: String,
    delimiter: String,
    /// It has all keys after this one, up to the last one if more follow.
    after: String,
    last: Option<String>,
}

impl Listed {
    fn new(query: &[(String, String)], reply: Reply) -> Listed {
        let asked =
            |wanted: &str| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        let listing = Listing::parse(&reply.xml).ok();
        let names = || listing.iter().flat_map(Listing::names);
        let after = match asked("continuation-token") {
            Some(_) => Some(names().min().map_or(char::MAX.to_string(), str::to_string)),
            None => asked("start-after").or_else(|| asked("marker")),
        };
        let goes_on = listing.as_ref().is_some_and(|listing| listing.is_truncated);
        let last = goes_on.then(|| names().max().unwrap_or_default().to_string());
        let [prefix, delimiter, after] =
            [asked("prefix"), asked("delimiter"), after].map(Option::unwrap_or_default);
        Listed { reply, listing, prefix, delimiter, after, last }
    }

    /// Whether it says otherwise than that a key has this object, or none.
    fn contradicts(&self, key: &str, object: Option<&File>) -> bool {
        let (Some(listing), Some(rest)) = (&self.listing, key.strip_prefix(&self.prefix)) else {
            return false;
        };
        let covers = |name: &str| *name > *self.after && self.last.as_deref().is_none_or(|last| name <= last);
        if let Some(end) = rest.find(&self.delimiter).filter(|_| !self.delimiter.is_empty()) {
            let folder = &key[..self.prefix.len() + end + self.delimiter.len()];
            return object.is_some() && covers(folder) && !listing.has_folder(folder);
        }
        match (listing.object(key), object) {
            (Some(listed), Some(object)) => !listed.is(object),
            (Some(_), None) => true,
            (None, object) => object.is_some() && covers(key),
        }
    }
}

/// An object as a file. Its hash stands for where it is and what the store calls it.
pub(crate) fn file_of(bucket: &Bucket, key: &str, etag: &str, size: u64, mtime_ms: Option<i64>) -> File {
    File {
        path: key.into(),
        size,
        hash: FileHash::of(format!("{}\0{etag}\0{size}\0{key}", bucket.url()).as_bytes()),
        pages: Arc::default(),
        key: None,
        has_checksums: false,
        etag: Some(etag.into()),
        mode: None,
        mtime_ms,
    }
}

/// An object, as it was when the store was asked.
pub struct Object {
    /// Its bytes. Reading them fails with [`Error::Replaced`] if the store has others by then.
    pub file: OpenFile,
    /// What its writer has said about it: type, encoding, `x-amz-meta-*`.
    pub headers: HeaderMap,
}

/// What the store has answered to a request that lists or writes: S3's XML, also for a refusal.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The status.
    pub status: StatusCode,
    /// The headers. A listing has none.
    pub headers: HeaderMap,
    /// The body.
    pub xml: Bytes,
}

impl Objects {
    /// Reads a bucket through the caches of `fs`.
    pub fn new(fs: &SeekFs, bucket: Bucket) -> Objects {
        Objects::shared(fs, Arc::new(bucket))
    }

    pub(crate) fn shared(fs: &SeekFs, bucket: Arc<Bucket>) -> Objects {
        let (objects, listings) = (Answers::new(fs.options().head_ttl), Answers::new(fs.options().head_ttl));
        let turns = Semaphore::new(fs.options().limits.in_flight.max(1) as usize);
        Objects(Arc::new(Inner { fs: fs.clone(), bucket, turns, objects, listings }))
    }

    /// An object, as last seen.
    ///
    /// # Errors
    /// If there is none, or the store is away and nothing is known of it.
    pub async fn object(&self, key: &str) -> Result<Arc<Object>> {
        let ask = |key: Box<str>| {
            let inner = Arc::clone(&self.0);
            async move {
                let found = inner.look(&key).await;
                if matches!(found, Ok(_) | Err(Error::NotFound(_))) {
                    let now = found.as_ref().ok().map(|object| object.file.about());
                    inner.listings.forget_if(|_, listed| listed.contradicts(&key, now));
                }
                let object = found?;
                let headers = object.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
                let bytes = OBJECT_BYTES + 2 * key.len() + headers.sum::<usize>();
                Ok((Arc::new(object), bytes))
            }
        };
        self.0.objects.get(key.into(), ask).await
    }

    /// An object as it is now.
    pub(crate) async fn look(&self, key: &str) -> Result<Object> {
        self.0.look(key).await
    }

    /// Lets the next reader of an object ask the store: it was replaced.
    pub fn forget(&self, key: &str) {
        self.0.objects.forget(Some(&key.into()));
    }

    /// The store's answer to `ListObjects` or `ListObjectsV2` with this query, as last seen.
    ///
    /// # Errors
    /// If the store is away and was never asked this.
    pub async fn list(&self, query: Vec<(String, String)>) -> Result<Reply> {
        let ask = |query: Vec<(String, String)>| {
            let inner = Arc::clone(&self.0);
            async move {
                let listed =
                    Listed::new(&query, inner.ask(inner.bucket.name(), || inner.list(&query)).await?);
                inner.objects.forget_if(|key, object| listed.contradicts(key, Some(object.file.about())));
                let bytes = query.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
                let bytes = OBJECT_BYTES + 2 * (bytes + listed.reply.xml.len());
                Ok((Arc::new(listed), bytes))
            }
        };
        Ok(self.0.listings.get(query, ask).await?.reply.clone())
    }

    /// Passes a request that writes on to the store. Who reads here after the answer sees what it has done.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn write(&self, request: BucketRequest<'_>) -> Result<Reply> {
        let key = request.key.map(Box::from);
        let answer = self.0.bucket.send(request).await?;
        // A multipart upload says 200 at once, and is complete at the end of the answer.
        let (status, headers) = (answer.status(), answer.headers().clone());
        let xml = self.0.bucket.body_of(answer).await?;
        // While the store is away, what is known is all that readers have.
        if !status.is_server_error() {
            self.0.objects.forget(key.as_ref());
            self.0.listings.forget(None);
        }
        Ok(Reply { status, headers, xml })
    }
}

impl Inner {
    async fn look(&self, key: &str) -> Result<Object> {
        self.object_of(key, self.ask(key, || self.bucket.object(Method::HEAD, key)).await?.headers())
    }

    async fn ask<T, F: Future<Output = Result<T>>>(
        &self,
        about: &str,
        question: impl Fn() -> F,
    ) -> Result<T> {
        let _turn = timeout(SILENCE_MAX, self.turns.acquire())
            .await
            .map_err(|_| Error::Busy(self.bucket.name().into()))?;
        let attempt = || async { unless_silent(about, question()).await? };
        self.fs.options().retries.run(attempt).await
    }

    fn object_of(&self, key: &str, found: &HeaderMap) -> Result<Object> {
        let text = |name| found.get(name).and_then(|value| value.to_str().ok());
        // Extents have numbers of 32 bits.
        let size = text(header::CONTENT_LENGTH).and_then(|size| size.parse().ok());
        let (Some(etag), Some(size)) = (text(header::ETAG), size.filter(|size: &u64| *size < 1 << 47)) else {
            return Err(Error::broken(key, "the store does not tell its ETag and its size"));
        };
        let written = text(header::LAST_MODIFIED).map(|time| DateTimeParser::new().parse_timestamp(time));
        let file = file_of(
            &self.bucket,
            key,
            etag,
            size,
            written.and_then(|time| Some(time.ok()?.as_millisecond())),
        );
        let is_of_writer = |name: &str| {
            let of_content = ["content-type", "content-encoding", "content-language", "content-disposition"];
            of_content.contains(&name) || name == "cache-control" || name.starts_with("x-amz-meta-")
        };
        // Copies: the values are slices of a connection's large buffer.
        let headers = found.iter().filter(|(name, _)| is_of_writer(name.as_str()));
        let headers =
            headers.filter_map(|(name, value)| Some((name.clone(), value.as_bytes().try_into().ok()?)));
        let file = self.fs.open(Origin::Object(Arc::clone(&self.bucket)), file);
        Ok(Object { file, headers: headers.collect() })
    }

    async fn list(&self, query: &[(String, String)]) -> Result<Reply> {
        let answer = self.bucket.send(BucketRequest { query, ..Default::default() }).await?;
        let status = answer.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(Error::broken(self.bucket.name(), format!("the store answers {status}")));
        }
        Ok(Reply { status, headers: HeaderMap::new(), xml: self.bucket.body_of(answer).await? })
    }
}
