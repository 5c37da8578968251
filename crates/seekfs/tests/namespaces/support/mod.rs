//! A store that does odd things, as some do.

mod s3;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use seekfs::store::S3Options;

/// Starts a server on a directory, and returns how to open its bucket.
pub(crate) async fn start_s3(dir: &std::path::Path) -> S3Options {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::fs::create_dir_all(dir.join("bucket")).unwrap();
    tokio::spawn(s3::serve(listener, dir.to_path_buf(), s3::KEYS));
    let keys = Some((s3::KEYS.0.to_string(), s3::KEYS.1.to_string()));
    let (region, bucket) = ("us-east-1".to_string(), "bucket".to_string());
    S3Options { endpoint: Some(endpoint), region, bucket, keys, retries: None }
}

/// What a store does that it should not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Oddity {
    None,
    /// Every third update is made, and answered with an error.
    SwapsAndFails,
    /// An update of HEAD is made and answered with an error, and then the store does not say what HEAD is for a while.
    SwapsAndIsAway,
    /// The connection breaks at every third write with a condition: before it is made or after it, in turn.
    BreaksConnections,
    IgnoresIfMatch,
    IgnoresIfNoneMatch,
    /// A delimited listing of this folder gets this HTTP status.
    FailsListing(&'static str, u16),
}

#[derive(Debug)]
pub(crate) struct Odd<S> {
    store: S,
    oddity: Oddity,
    updates: AtomicU64,
    /// Requests for the bytes of files, and for checksums.
    pub(crate) gets: AtomicU64,
    pub(crate) checksum_gets: AtomicU64,
    /// What goes wrong with the next requests for the bytes of files.
    pub(crate) faults: Mutex<VecDeque<GetFault>>,
    /// Nobody hears what HEAD is, or what pins name.
    pub(crate) hides_head: AtomicBool,
    /// HEAD comes after this time, and what a pin names after that one.
    pub(crate) head_delay: Mutex<Duration>,
    pub(crate) pin_delay: Mutex<Duration>,
    /// So many requests for it are refused.
    pub(crate) head_refusals: AtomicU64,
    /// The manifests that were asked for.
    pub(crate) manifests: Mutex<Vec<String>>,
    /// Nobody gets one.
    pub(crate) refuses_manifests: AtomicBool,
    /// This one comes 5 seconds later, as it was before.
    pub(crate) late_manifest: Mutex<Option<String>>,
    /// This one never comes.
    pub(crate) hides_manifest: Mutex<Option<String>>,
    /// Who holds it stops garbage collection when it is about to say what it removes.
    pub(crate) notes: tokio::sync::Mutex<()>,
    pub(crate) notes_begun: AtomicU64,
}

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GetFault {
    /// One byte is another.
    Damaged,
    /// The second half is missing.
    Cut,
    /// The server says that it is overloaded.
    Refused,
    /// The server never answers.
    Silent,
    /// A byte comes each second.
    Trickles,
}

fn refused<T>() -> Result<T> {
    Err(Error::Generic { store: "odd", source: "503 Slow Down".into() })
}

impl<S> Odd<S> {
    pub(crate) fn new(store: S, oddity: Oddity) -> Odd<S> {
        Odd {
            store,
            oddity,
            updates: AtomicU64::new(0),
            gets: AtomicU64::new(0),
            checksum_gets: AtomicU64::new(0),
            faults: Mutex::default(),
            hides_head: AtomicBool::new(false),
            head_delay: Mutex::default(),
            pin_delay: Mutex::default(),
            head_refusals: AtomicU64::new(0),
            manifests: Mutex::default(),
            refuses_manifests: AtomicBool::new(false),
            late_manifest: Mutex::default(),
            hides_manifest: Mutex::default(),
            notes: tokio::sync::Mutex::default(),
            notes_begun: AtomicU64::new(0),
        }
    }
}

impl<S: fmt::Debug> fmt::Display for Odd<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[async_trait::async_trait]
impl<S: ObjectStore> ObjectStore for Odd<S> {
    async fn put_opts(&self, path: &Path, payload: PutPayload, mut options: PutOptions) -> Result<PutResult> {
        if path.as_ref().ends_with("/garbage") {
            self.notes_begun.fetch_add(1, Ordering::Relaxed);
            let _turn = self.notes.lock().await;
        }
        let is_update = matches!(options.mode, PutMode::Update(_));
        if is_update && self.oddity == Oddity::IgnoresIfMatch
            || options.mode == PutMode::Create && self.oddity == Oddity::IgnoresIfNoneMatch
        {
            options.mode = PutMode::Overwrite;
        }
        if self.oddity == Oddity::BreaksConnections && options.mode != PutMode::Overwrite {
            let broken = || Err(Error::Generic { store: "odd", source: "connection reset by peer".into() });
            match self.updates.fetch_add(1, Ordering::Relaxed) % 6 {
                0 => return broken(),
                3 => {
                    self.store.put_opts(path, payload, options).await?;
                    return broken();
                }
                _ => {}
            }
        }
        let put = self.store.put_opts(path, payload, options).await?;
        if is_update && self.oddity == Oddity::SwapsAndIsAway && path.as_ref().ends_with("HEAD") {
            self.head_refusals.store(20, Ordering::Relaxed);
            return refused();
        }
        let is_odd = is_update && self.oddity == Oddity::SwapsAndFails && path.as_ref().ends_with("HEAD");
        match is_odd && self.updates.fetch_add(1, Ordering::Relaxed).is_multiple_of(3) {
            true => Err(Error::Generic { store: "odd", source: "500 Internal Server Error".into() }),
            false => Ok(put),
        }
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let is_hidden = path.as_ref().ends_with("/HEAD") || path.as_ref().contains("/pins/");
        if is_hidden && self.hides_head.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        if path.as_ref().ends_with("/HEAD") {
            let delay = *self.head_delay.lock().unwrap();
            tokio::time::sleep(delay).await;
            let less = |left: u64| left.checked_sub(1);
            if self.head_refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok() {
                return refused();
            }
        }
        if path.as_ref().contains("/pins/") {
            let delay = *self.pin_delay.lock().unwrap();
            tokio::time::sleep(delay).await;
        }
        if path.as_ref().contains("/manifests/") {
            self.manifests.lock().unwrap().push(path.filename().unwrap_or_default().to_string());
            if self.hides_manifest.lock().unwrap().as_deref() == path.filename() {
                std::future::pending::<()>().await;
            }
            if self.refuses_manifests.load(Ordering::Relaxed) {
                return refused();
            }
        }
        if !path.as_ref().contains("/files/") {
            let is_late = self.late_manifest.lock().unwrap().as_deref() == path.filename();
            let found = self.store.get_opts(path, options).await;
            tokio::time::sleep(if is_late { Duration::from_secs(5) } else { Duration::ZERO }).await;
            return found;
        }
        if path.as_ref().ends_with(".crc32c") {
            self.checksum_gets.fetch_add(1, Ordering::Relaxed);
            return self.store.get_opts(path, options).await;
        }
        self.gets.fetch_add(1, Ordering::Relaxed);
        // Others ask meanwhile.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let fault = self.faults.lock().unwrap().pop_front();
        if fault == Some(GetFault::Refused) {
            return refused();
        }
        if fault == Some(GetFault::Silent) {
            std::future::pending::<()>().await;
        }
        let found = self.store.get_opts(path, options).await?;
        let (meta, range, attributes) = (found.meta.clone(), found.range.clone(), found.attributes.clone());
        let mut bytes = found.bytes().await?.to_vec();
        match fault {
            Some(GetFault::Damaged) => bytes[0] ^= 1,
            Some(GetFault::Cut) => bytes.truncate(bytes.len() / 2),
            _ => {}
        }
        let stream = match fault {
            Some(GetFault::Trickles) => stream::iter(bytes)
                .then(async |byte| {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    Ok(Bytes::from(vec![byte]))
                })
                .boxed(),
            _ => stream::iter([Ok(Bytes::from(bytes))]).boxed(),
        };
        let payload = GetResultPayload::Stream(stream);
        Ok(GetResult { payload, meta, range, attributes, extensions: Default::default() })
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        if let Oddity::FailsListing(folder, status) = self.oddity
            && prefix == Some(&Path::from(folder))
        {
            let source = format!("Server returned non-2xx status code: {status}").into();
            return Err(Error::Generic { store: "odd", source });
        }
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}
