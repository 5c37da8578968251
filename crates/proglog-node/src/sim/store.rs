//! A store that is slow, refuses, loses its answers and goes away.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::BoxStream;
use lsfs::io::SimDisk;
use lsfs_proof::{Choices, sim_env};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use proglog_partition::tier::{NAMESPACE, StoreOptions, Tier};
use proglog_wire::threads::Threads;
use tokio::time::sleep;

#[derive(Debug)]
pub(super) struct SimStore {
    objects: Arc<InMemory>,
    /// `None` once all is well.
    faults: Mutex<Option<Faults>>,
}

#[derive(Debug)]
struct Faults {
    choices: Choices,
    /// So many requests are refused.
    away_for: u64,
}

impl fmt::Display for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated store")
    }
}

impl SimStore {
    pub(super) fn new(seed: u64) -> Arc<SimStore> {
        let faults = Faults { choices: Choices::new(seed), away_for: 0 };
        Arc::new(SimStore { objects: Arc::default(), faults: Mutex::new(Some(faults)) })
    }

    pub(super) fn heal(&self) {
        *self.faults.lock().unwrap() = None;
    }

    /// The settings of a node that uses it.
    pub(super) fn options(self: &Arc<Self>) -> StoreOptions {
        let usual = StoreOptions::new("sim://store", Arc::clone(self) as _, Threads::here());
        StoreOptions { pace: Duration::from_millis(50), cache_bytes: 16 << 20, ..usual }
    }

    /// A way to look at it that nothing disturbs, and that has no cache yet.
    pub(super) fn observer(&self) -> Arc<Tier> {
        self.observer_of(NAMESPACE)
    }

    pub(super) fn observer_of(&self, namespace: &str) -> Arc<Tier> {
        let options = StoreOptions::new("sim://store", Arc::clone(&self.objects) as _, Threads::here());
        Tier::new(
            StoreOptions { cache_bytes: 16 << 20, namespace: namespace.to_string(), ..options },
            None,
            sim_env(&SimDisk::new(0), 0),
        )
        .unwrap()
    }

    /// The way to the store, or back.
    async fn travel(&self) -> Result<()> {
        let (ms, is_lost) = match &mut *self.faults.lock().unwrap() {
            None => return Ok(()),
            Some(Faults { choices, away_for }) => {
                *away_for =
                    if choices.below(1500) == 0 { choices.below(40) } else { away_for.saturating_sub(1) };
                let most = if choices.below(150) == 0 { 1500 } else { 4 };
                (choices.below(most), *away_for > 0 || choices.below(80) == 0)
            }
        };
        sleep(Duration::from_millis(ms)).await;
        if is_lost { Err(Error::Generic { store: "sim", source: "503 Slow Down".into() }) } else { Ok(()) }
    }
}

#[async_trait::async_trait]
impl ObjectStore for SimStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.travel().await?;
        let put = self.objects.put_opts(path, payload, options).await;
        self.travel().await.and(put)
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.travel().await?;
        let mut found = self.objects.get_opts(path, options).await;
        if let Ok(found) = &mut found {
            // The real clock must not decide anything: all objects are younger than it.
            found.meta.last_modified = (std::time::UNIX_EPOCH + Duration::from_secs(1 << 36)).into();
        }
        self.travel().await.and(found)
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}
