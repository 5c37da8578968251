//! A store that is slow, refuses, loses its answers and goes away; and what must hold for the records in it.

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
use tokio::time::{Instant, sleep};

use super::clients::SharedKnown;
use super::machine::{Shared, ask, start, stop};
use super::{PARTITIONS, TOPIC};
use crate::node::Recovery;
use crate::threads::Threads;
use crate::tier::{StoreOptions, Tier};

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
    fn observer(&self) -> Arc<Tier> {
        let options = StoreOptions::new("sim://store", Arc::clone(&self.objects) as _, Threads::here());
        Tier::new(StoreOptions { cache_bytes: 16 << 20, ..options }, None, sim_env(&SimDisk::new(0), 0))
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

/// Looks again and again whether the store has all that any node says it has, or has given up.
pub(super) async fn watch(world: Shared, known: SharedKnown, store: Arc<SimStore>, until: Instant) {
    let observer = store.observer();
    while Instant::now() < until {
        sleep(Duration::from_millis(25)).await;
        let mut said = Vec::new();
        for (number, node) in world.borrow().nodes() {
            for partition in 0..PARTITIONS {
                let Ok(here) = node.partition_now(TOPIC, partition) else { continue };
                let given_up = here.only_stored().map_or(0, |(offsets, _)| offsets.end);
                said.push((
                    number,
                    partition,
                    given_up.max(here.group().with_state(|state| state.tiered().offset)),
                ));
            }
        }
        let stored = match observer.present().await.unwrap() {
            Some(view) => observer.partitions(&view, Some(TOPIC)).await.unwrap(),
            None => Vec::new(),
        };
        for (number, partition, offset) in said {
            let end = stored
                .iter()
                .find(|found| found.number == partition as u32)
                .map_or(0, |found| found.ends.next_offset);
            assert!(
                offset <= end,
                "node {number} relies on the store for {partition} up to {offset}; it ends at {end}"
            );
            let tiered = &mut known.borrow_mut().tiered[partition as usize];
            *tiered = offset.max(*tiered);
        }
    }
}

/// Whether all records have left all nodes.
pub(super) fn have_moved(world: &Shared) -> bool {
    world.borrow().nodes().into_iter().all(|(_, node)| {
        let has_moved = |partition| {
            let here = node.partition_now(TOPIC, partition);
            here.is_ok_and(|here| {
                here.group().with_state(|state| state.local_start_offset() == state.next_offset())
            })
        };
        (0..PARTITIONS).all(has_moved)
    })
}

/// Loses all machines, and starts a new one from the store. It must have what any node has said to be there.
pub(super) async fn recover(world: &Shared, known: &SharedKnown, store: &Arc<SimStore>) {
    let machines = world.borrow().machines.len() as u64;
    for number in 1..=machines {
        world.borrow_mut().machine(number).is_gone = number != 1;
        stop(world, number);
    }
    let observer = store.observer();
    let view = observer.present().await.unwrap().expect("something was uploaded");
    let verified = observer.verify(&view, |_| ()).await.unwrap();
    assert!(verified.damage.is_empty(), "{verified:?}");
    assert!(view.tree().file("@cluster/state").is_some());
    let disk = SimDisk::new(0);
    let recovery = Recovery::read(&observer).await.unwrap().unwrap();
    recovery.write(&sim_env(&disk, 0), "/node".as_ref(), Some("1")).unwrap();
    world.borrow_mut().machine(1).disk = disk;
    start(world, 1).await;
    for partition in 0..PARTITIONS {
        let reading = ask(world, Some(1), async move |node| {
            let here = node.partition(TOPIC, partition).await.unwrap();
            (here.start_offset(), super::read_all(&here).await.unwrap())
        });
        let (start, all) = reading.await.expect("the new node answers");
        let known = &mut *known.borrow_mut();
        assert!(start <= known.trimmed[partition as usize], "the records before {start} are gone");
        let end = all.iter().fold(start, |next, batches| known.see_all(partition, next, batches));
        assert!(end >= known.tiered[partition as usize], "{partition} is recovered only up to {end}");
    }
}
