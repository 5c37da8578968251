//! Old records in a store: real nodes, and a directory that goes away, fills up, and is changed by a foreign hand.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use lsfs::Env;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use proglog::api::{StoreFigures, StoreTrouble};
use proglog::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};
use proglog::client::Start;
use proglog::meta::{CommittedOffset, MetaCommand};
use proglog::node::{Node, Recovery};
use proglog::partition::{Control, FetchError, Partition, PartitionState, Tiered};
use proglog::threads::Threads;
use proglog::tier::{StoreOptions, Tier};
use proglog_node::node::clamp_to_former_ends;
use seekfs::View;
use seekfs::store::Directory;
use tempfile::TempDir;

use super::running::{Running, until};

const TOPIC: &str = "orders";
/// All records go to the store at once, and leave the nodes.
const AT_ONCE: &str = "remote.storage.enable=true remote.storage.delay.ms=0 local.retention.bytes=0";
/// They go there, and stay on the nodes.
const COPIED: &str = "remote.storage.enable=true remote.storage.delay.ms=0";
const RECORD_BYTES: usize = 10_000;

/// The directories of some nodes, and their store.
pub(crate) struct Site(TempDir);

impl Site {
    pub(crate) fn new() -> Site {
        let site = Site(tempfile::tempdir().unwrap());
        fs::create_dir(site.path("store")).unwrap();
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn options_in(&self, dir: &str) -> StoreOptions {
        let (dir, pace) = (self.path(dir), Duration::from_millis(10));
        StoreOptions {
            pace,
            ..StoreOptions::new(&dir.display().to_string(), Arc::new(Directory::new(&dir)), Threads::here())
        }
    }

    fn options(&self) -> StoreOptions {
        self.options_in("store")
    }

    pub(crate) async fn start(&self, name: &str, join: &[&str]) -> Running {
        Running::with_store(&self.path(name), name, join, Some(self.options())).await.unwrap()
    }

    pub(crate) async fn start_with_level(&self, level: u32, name: &str, join: &[&str]) -> Running {
        Running::with_store_and_level(level, &self.path(name), name, join, Some(self.options()))
            .await
            .unwrap()
    }

    /// Makes the store a symbolic link, in one step. A link to itself is an outage that no write in flight can undo.
    fn link_store(&self, target: &str) {
        std::os::unix::fs::symlink(target, self.path("link")).unwrap();
        fs::rename(self.path("link"), self.path("store")).unwrap();
    }

    /// Starts the node `a` on a store that can be slowed down, and that is a link to `objects`.
    async fn start_throttled(&self, grace: Duration) -> (Arc<Node>, Arc<ThrottledStore<Directory>>) {
        let dir = self.path("store");
        fs::rename(&dir, self.path("objects")).unwrap();
        self.link_store("objects");
        let store = Arc::new(ThrottledStore::new(Directory::new(&dir), ThrottleConfig::default()));
        let options = StoreOptions::new(&dir.display().to_string(), Arc::clone(&store) as _, Threads::here());
        let options = StoreOptions { pace: self.options().pace, grace, ..options };
        (Running::with_store(&self.path("a"), "a", &[], Some(options)).await.unwrap().node, store)
    }

    /// Leaves the node `a` stopped, with ten records that have moved to the store.
    async fn leave_ten_records(&self) {
        let running = self.start("a", &[]).await;
        let here = create(&running.node, AT_ONCE).await;
        append(&running.node, 1, 0..10).await;
        until_moved(&here, 10).await;
        drop(here);
        running.stop().await;
    }

    fn reader(&self) -> Arc<Tier> {
        Tier::new(self.options(), None, Env::default()).unwrap()
    }

    async fn view(&self) -> Option<View> {
        self.reader().present().await.unwrap()
    }

    /// The files of the topic with this ending, each with the place of its bytes.
    async fn files(&self, ending: &str) -> Vec<(String, PathBuf)> {
        let Some(view) = self.view().await else { return Vec::new() };
        let files = view
            .tree()
            .files_from("")
            .filter(|file| file.path.starts_with(TOPIC) && file.path.ends_with(ending));
        files.map(|file| (file.path.to_string(), self.path("store").join(file.key_in("topics")))).collect()
    }

    /// How many records the store has, and what is damaged there.
    async fn verify(&self) -> (u64, Vec<String>) {
        let reader = self.reader();
        let found = reader.verify(&reader.present().await.unwrap().unwrap(), |_| ()).await.unwrap();
        (found.records, found.damage.iter().map(|damage| format!("{damage:?}")).collect())
    }
}

fn settings(text: &str) -> Vec<(String, String)> {
    text.split_whitespace()
        .map(|pair| pair.split_once('=').map(|(name, value)| (name.into(), value.into())).unwrap())
        .collect()
}

async fn create(node: &Node, text: &str) -> Arc<Partition> {
    node.create_topic(TOPIC, 1, settings(text), false).await.unwrap();
    partition(node).await
}

async fn partition(node: &Node) -> Arc<Partition> {
    until("the topic is known", async || node.partition(TOPIC, 0).await.is_ok()).await;
    node.partition(TOPIC, 0).await.unwrap()
}

async fn set(node: &Node, text: &str) {
    let settings = settings(text).into_iter().map(|(name, value)| (name, Some(value))).collect();
    node.set_topic(TOPIC, settings, false).await.unwrap();
}

/// The value of a record says its offset, and which life of the topic it is of.
fn value(life: u8, offset: i64) -> Vec<u8> {
    let mut value = vec![life; RECORD_BYTES];
    value[..8].copy_from_slice(&offset.to_le_bytes());
    value
}

/// Appends batches of two records, with the timestamps that their offsets have.
async fn append_timed(node: &Node, life: u8, offsets: std::ops::Range<i64>, time: impl Fn(i64) -> i64) {
    for first in offsets.step_by(2) {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for offset in [first, first + 1] {
            let value = value(life, offset);
            builder
                .push(&NewRecord { timestamp: time(offset), value: Some(&value), ..NewRecord::default() })
                .unwrap();
        }
        let batch = BytesMut::from(
            builder.finish(Producer { id: life.into(), epoch: 0, base_sequence: first as i32 }).unwrap(),
        );
        until("a batch is taken", async || {
            node.append_at_leader(TOPIC, 0, batch.clone()).await.is_ok_and(|at| at == first)
        })
        .await;
    }
}

async fn append(node: &Node, life: u8, offsets: std::ops::Range<i64>) {
    append_timed(node, life, offsets, |offset| 1000 + offset).await;
}

async fn read(partition: &Partition, life: u8, offsets: std::ops::Range<i64>) -> Result<(), FetchError> {
    let (mut next, mut buffer) = (offsets.start, Vec::new());
    while next < offsets.end {
        let (batches, before) = (partition.fetch(next, 300_000, 300_000).await?, next);
        assert!(batches.len() <= 300_000);
        for batch in Batches::new(&batches, usize::MAX).map(Result::unwrap) {
            for record in batch.records(usize::MAX, &mut buffer).unwrap().map(Result::unwrap) {
                if (next..offsets.end).contains(&batch.header().offset_of(&record)) {
                    assert!(record.value == Some(&value(life, next)), "offset {next} is another record");
                    next += 1;
                }
            }
        }
        assert!(next > before, "nothing comes at {next}");
    }
    Ok(())
}

fn local_start(partition: &Partition) -> i64 {
    partition.group().with_state(PartitionState::local_start_offset)
}

async fn until_tiered(partition: &Partition, offset: i64) {
    until("records are in the store", async || {
        partition.group().with_state(PartitionState::tiered).offset == offset
    })
    .await;
}

async fn until_moved(partition: &Partition, offset: i64) {
    until("records have left the node", async || local_start(partition) == offset).await;
}

pub(super) async fn figures(node: &Arc<Node>) -> StoreFigures {
    let nodes = node.cluster_figures().await.nodes;
    nodes.into_iter().find(|figures| figures.id == node.identity().id).unwrap().store.unwrap()
}

pub(super) async fn until_trouble(node: &Arc<Node>, words: &str) -> StoreTrouble {
    let trouble = async || figures(node).await.trouble.filter(|trouble| trouble.reason.contains(words));
    loop {
        until(words, async || trouble().await.is_some()).await;
        if let Some(trouble) = trouble().await {
            return trouble;
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    assert!(lsfs_proof::command("cp").arg("-r").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_leave_the_disk_and_are_read_as_before_also_after_a_restart() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let here = create(&running.node, "segment.bytes=1048576").await;
    // One record is far ahead of its time.
    let time = |offset| if offset == 501 { 9000 } else { 1000 + offset };
    append_timed(&running.node, 1, 0..2000, time).await;
    let (before, first) = (here.stored_bytes().unwrap(), here.fetch(0, 1 << 20, 1 << 20).await.unwrap());
    set(&running.node, "remote.storage.enable=true remote.storage.delay.ms=0 local.retention.bytes=3000000")
        .await;
    until("the disk is freed", async || here.stored_bytes().unwrap() < before / 2).await;
    assert!((1000..=1700).contains(&local_start(&here)), "{}", local_start(&here));
    let logs = site.files(".log").await;
    assert_eq!(logs[0].0, "orders/0/00000000000000000000.log");
    assert!(fs::read(&logs[0].1).unwrap() == first, "a file is the batches, and nothing else");
    assert_eq!(site.verify().await, (2000, Vec::new()));
    drop(here);
    running.stop().await;

    let running = site.start("a", &[]).await;
    let here = partition(&running.node).await;
    assert!(here.start_offset() == 0 && local_start(&here) >= 1000);
    read(&here, 1, 0..2000).await.unwrap();
    read(&here, 1, 777..779).await.unwrap();
    for (time, offset) in
        [(0, Some(0)), (1333, Some(333)), (1502, Some(501)), (2999, Some(501)), (9001, None)]
    {
        assert_eq!(here.find_time(time).await.unwrap().map(|found| found.offset), offset, "{time}");
    }
    assert_eq!(here.find_newest().await.unwrap().unwrap().offset, 501);
    let (_, end) = here.end_of_epoch(0).await.unwrap().unwrap();
    assert!(end >= local_start(&here), "a consumer of old records must not take them for lost");
    let place = running.node.explain(TOPIC, 0, 333).await.unwrap().store.unwrap();
    let object = fs::read(site.path("store").join(&place.object)).unwrap();
    let batch = Batches::new(&object[place.range.0 as usize..place.range.1 as usize], usize::MAX)
        .next()
        .unwrap()
        .unwrap();
    assert_eq!((batch.header().base_offset, batch.header().checksum), (332, place.checksum));
    let mut consumer = running.client().await.consumer(TOPIC, Start::Time(1100)).await.unwrap();
    assert_eq!(consumer.fetch().await.unwrap().records().unwrap()[0].value, Some(value(1, 100)));
    // Deleted records are not found, though their file stays.
    running.node.trim(TOPIC, 0, 502).await.unwrap();
    assert_eq!(here.find_time(1400).await.unwrap().unwrap().offset, 502);
    assert!(matches!(here.fetch(501, 1, 1).await, Err(FetchError::OutOfRange { start: 502, .. })));
    until("their files go", async || site.files(".log").await[0].0 == "orders/0/00000000000000000416.log")
        .await;
    read(&here, 1, 502..2000).await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_old_record_costs_little_and_a_second_reader_nothing() {
    let site = Site::new();
    let node = site.start("a", &[]).await.node;
    let here = create(&node, "").await;
    append(&node, 1, 0..2000).await;
    set(&node, AT_ONCE).await;
    until_moved(&here, 2000).await;
    let before = figures(&node).await;
    here.fetch(1234, 1 << 20, 1 << 20).await.unwrap();
    let after = figures(&node).await;
    assert!(
        after.reads - before.reads <= 2 && after.read_bytes - before.read_bytes <= 200 << 10,
        "{after:?}"
    );
    read(&here, 1, 0..2000).await.unwrap();
    let reads = figures(&node).await.reads;
    assert!(reads < 40, "{reads} requests for 20 MB");
    read(&here, 1, 0..2000).await.unwrap();
    assert_eq!(figures(&node).await.reads, reads);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_fetch_asks_the_store_for_its_partitions_side_by_side_and_new_records_do_not_wait_for_it() {
    const STORED: i32 = 8;
    let site = Site::new();
    let store = Arc::new(ThrottledStore::new(Directory::new(site.path("store")), ThrottleConfig::default()));
    let options = StoreOptions::new("slow", Arc::clone(&store) as _, Threads::here());
    let options = StoreOptions { pace: site.options().pace, ..options };
    let running = Running::with_store(&site.path("a"), "a", &[], Some(options)).await.unwrap();
    let node = &running.node;
    node.create_topic(TOPIC, STORED as u32 + 1, settings(AT_ONCE), false).await.unwrap();
    let append = async |number: i32| {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        builder.push(&NewRecord { value: Some(&value(number as u8, 0)), ..NewRecord::default() }).unwrap();
        let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap());
        until("a batch is taken", async || node.append_at_leader(TOPIC, number, batch.clone()).await.is_ok())
            .await;
    };
    for number in 0..STORED {
        append(number).await;
        until_moved(&node.partition(TOPIC, number).await.unwrap(), 1).await;
    }
    let before = figures(node).await;
    store.config_mut(|config| config.wait_get_per_call = Duration::from_secs(8));
    append(STORED).await;
    let mut consumer = running.client().await.consumer(TOPIC, Start::Offset(0)).await.unwrap();
    let records = consumer.fetch().await.unwrap().records().unwrap();
    assert_eq!(records.iter().map(|record| record.partition).collect::<Vec<_>>(), [STORED]);
    until("all are asked for", async || figures(node).await.reads - before.reads >= STORED as u64).await;
    assert!(figures(node).await.read_bytes - before.read_bytes < RECORD_BYTES as u64, "one has come first");
    store.config_mut(|config| config.wait_get_per_call = Duration::ZERO);
    while consumer.positions().values().any(|position| *position == 0) {
        for record in consumer.fetch().await.unwrap().records().unwrap() {
            assert_eq!(record.value, Some(value(record.partition as u8, 0)));
        }
    }
    // A reader that is not known gets what the cache has with its first answer: its next fetch may be far off.
    until("a first answer has all", async || {
        let mut consumer = running.client().await.consumer(TOPIC, Start::Offset(0)).await.unwrap();
        consumer.fetch().await.unwrap().records().unwrap().len() == STORED as usize + 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_stays_while_a_partition_cannot_say_what_it_has_in_the_store() {
    let site = Site::new();
    let start = async |name: &str, join: &[&str]| {
        let options = StoreOptions { grace: Duration::from_millis(500), ..site.options() };
        Running::with_store(&site.path(name), name, join, Some(options)).await.unwrap()
    };
    let first = start("a", &[]).await;
    let (second, third) =
        (start("b", &[&first.nodes_address]).await, start("c", &[&first.nodes_address]).await);
    until("one node may fail", async || first.node.cluster_partitions().await.may_fail == 1).await;
    first
        .node
        .create_topic(TOPIC, 3, settings(&format!("{AT_ONCE} replication.factor=1")), false)
        .await
        .unwrap();
    // What it has in the store stays there.
    set(&first.node, "remote.storage.enable=false").await;
    first.node.create_topic("other", 1, settings(AT_ONCE), false).await.unwrap();
    third.stop().await;
    let is_held = async |node| {
        figures(node)
            .await
            .trouble
            .is_some_and(|trouble| trouble.reason.contains("garbage stays in the object store while orders/"))
    };
    until("garbage is held", async || is_held(&first.node).await || is_held(&second.node).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_is_well_once_garbage_may_go_however_long_that_takes() {
    let site = Site::new();
    let (node, store) = site.start_throttled(Duration::from_secs(3)).await;
    let here = create(&node, AT_ONCE).await;
    append(&node, 1, 0..10).await;
    until_moved(&here, 10).await;
    fs::write(&site.files(".log").await[0].1, "cut").unwrap();
    until("the file and the collection fail", async || {
        figures(&node).await.trouble.is_some_and(|trouble| trouble.count >= 2)
    })
    .await;
    // The next collection does not end.
    store.config_mut(|config| config.wait_list_per_call = Duration::from_secs(3600));
    node.trim(TOPIC, 0, 10).await.unwrap();
    until("all is well", async || figures(&node).await.trouble.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outages_are_reported_and_the_state_is_copied_during_a_long_collection() {
    let site = Site::new();
    // Without a grace period, a collection is always due.
    let (node, store) = site.start_throttled(Duration::ZERO).await;
    let here = create(&node, AT_ONCE).await;
    append(&node, 1, 0..10).await;
    until_moved(&here, 10).await;
    // The next collection does not end.
    store.config_mut(|config| config.wait_list_per_call = Duration::from_secs(3600));
    let state = async || Some(site.view().await?.tree().file("@cluster/state")?.key_in("topics"));
    for topic in ["second", "third", "fourth"] {
        site.link_store("store");
        until("the outage is reported", async || figures(&node).await.trouble.is_some()).await;
        site.link_store("objects");
        until("the node is healthy", async || figures(&node).await.trouble.is_none()).await;
        let before = state().await;
        node.create_topic(topic, 1, Vec::new(), false).await.unwrap();
        until("the state is copied", async || state().await != before).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_before_one_that_cannot_be_uploaded_are_published() {
    let site = Site::new();
    let node = site.start("a", &[]).await.node;
    let here = create(&node, "segment.bytes=1048576").await;
    append(&node, 1, 0..500).await;
    // A link that leads nowhere lies where the folder of the third object must be.
    let blocked = site.path("store/namespaces/topics/files/orders/0/00000000000000000208.log");
    fs::create_dir_all(blocked.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/proc/none", &blocked).unwrap();
    set(&node, AT_ONCE).await;
    until_tiered(&here, 208).await;
    fs::remove_file(blocked).unwrap();
    until_moved(&here, 500).await;
    assert_eq!(site.verify().await, (500, Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_stays_while_a_file_is_damaged() {
    let site = Site::new();
    let options = StoreOptions { grace: Duration::from_secs(3), ..site.options() };
    let node = Running::with_store(&site.path("a"), "a", &[], Some(options)).await.unwrap().node;
    let here = create(&node, AT_ONCE).await;
    append(&node, 1, 0..10).await;
    until_moved(&here, 10).await;
    fs::write(&site.files(".log").await[0].1, "cut").unwrap();
    until("the file and the collection fail", async || {
        figures(&node).await.trouble.is_some_and(|trouble| trouble.count >= 2)
    })
    .await;
    node.trim(TOPIC, 0, 10).await.unwrap();
    until("all is well", async || figures(&node).await.trouble.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_collected_while_the_store_is_verified_is_no_damage() {
    let site = Site::new();
    let options = StoreOptions { grace: Duration::from_millis(500), ..site.options() };
    let node = Running::with_store(&site.path("a"), "a", &[], Some(options)).await.unwrap().node;
    let here = create(&node, "segment.bytes=1048576").await;
    append(&node, 1, 0..500).await;
    set(&node, AT_ONCE).await;
    until_moved(&here, 500).await;
    let (reader, (_, last)) = (site.reader(), site.files(".log").await.pop().unwrap());
    let mut deletion = Some(async {
        node.trim(TOPIC, 0, 500).await.unwrap();
        until("the last object is gone", async || !last.exists()).await;
    });
    let after_a_file = |_| {
        let run = |deletion| tokio::runtime::Handle::current().block_on(deletion);
        tokio::task::block_in_place(|| deletion.take().map(run));
    };
    let found = reader.verify(&reader.present().await.unwrap().unwrap(), after_a_file).await.unwrap();
    assert!(found.damage.is_empty() && found.records < 500, "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn retention_counts_both_places_together_and_garbage_goes() {
    let site = Site::new();
    let options = StoreOptions { grace: Duration::from_millis(500), ..site.options() };
    let node = Running::with_store(&site.path("a"), "a", &[], Some(options)).await.unwrap().node;
    let here = create(&node, "segment.bytes=1048576").await;
    append(&node, 1, 0..1000).await;
    set(&node, AT_ONCE).await;
    until_moved(&here, 1000).await;
    // Files have 104 records, and a little more than a million bytes.
    assert_eq!(here.end_of_old(Some(20_000_000), Some(1000)), None);
    assert_eq!(here.end_of_old(Some(3_000_000), None), Some(624));
    assert_eq!(
        (here.end_of_old(None, Some(1207)), here.end_of_old(None, Some(1208))),
        (Some(104), Some(208))
    );
    assert_eq!(here.end_of_old(None, Some(5000)), Some(1000));
    let logs = site.files(".log").await;
    set(&node, "retention.bytes=3000000").await;
    until("old objects are removed", async || !logs[0].1.exists() && !logs[5].1.exists()).await;
    assert_eq!(here.start_offset(), 624);
    read(&here, 1, 624..1000).await.unwrap();
    node.delete_topic(TOPIC).await.unwrap();
    until("all objects are removed", async || logs.iter().all(|(_, object)| !object.exists())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_the_store_is_away_new_records_are_served_and_stay() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let node = Arc::clone(&running.node);
    let here = create(&node, AT_ONCE).await;
    append(&node, 1, 0..100).await;
    until_moved(&here, 100).await;
    let left_at = node.now_ms();
    fs::rename(site.path("store"), site.path("elsewhere")).unwrap();
    append(&node, 1, 100..200).await;
    let trouble = until_trouble(&node, "cannot be used now").await;
    assert!((left_at - 10..=node.now_ms()).contains(&trouble.since_ms));
    assert_eq!((figures(&node).await.waiting_records, local_start(&here)), (100, 100));
    read(&here, 1, 100..200).await.unwrap();
    let Err(FetchError::Read(error)) = read(&here, 1, 0..100).await else { panic!("it was read") };
    assert!(!error.is_corruption() && error.to_string().contains("is not there"), "{error}");
    let page = running.http("GET /metrics HTTP/1.0\r\n\r\n").await;
    let of_store: Vec<_> = page.lines().filter(|line| line.starts_with("proglog_store_")).collect();
    assert!(of_store.len() == 5 && of_store.iter().all(|line| !line.ends_with(" 0")), "{of_store:?}");
    fs::rename(site.path("elsewhere"), site.path("store")).unwrap();
    until_moved(&here, 200).await;
    until("all is well", async || figures(&node).await.trouble.is_none()).await;
    read(&here, 1, 0..200).await.unwrap();
}

fn damage(number: usize, object: &Path) {
    let (mut bytes, written) = (fs::read(object).unwrap(), object.metadata().unwrap().modified().unwrap());
    match number % 3 {
        0 => return fs::remove_file(object).unwrap(),
        1 => bytes.truncate(bytes.len() / 2),
        // The offset of the first batch, which its own checksum does not cover.
        _ => bytes[7] ^= 1,
    }
    fs::write(object, bytes).unwrap();
    fs::File::open(object).unwrap().set_modified(written).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_objects_are_uploaded_again_while_a_node_has_them_and_named_after_that() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let here = create(&running.node, "segment.bytes=1048576").await;
    append(&running.node, 1, 0..1000).await;
    set(&running.node, COPIED).await;
    until_tiered(&here, 1000).await;
    drop(here);
    running.stop().await;
    let (logs, indexes) = (site.files(".log").await, site.files(".index").await);
    logs[..3]
        .iter()
        .chain(&indexes[3..6])
        .enumerate()
        .for_each(|(number, (_, object))| damage(number, object));
    assert_eq!(site.verify().await.1.len(), 6);
    fs::remove_file(&site.files(".json").await[0].1).unwrap();

    let running = site.start("a", &[]).await;
    set(&running.node, AT_ONCE).await;
    until_moved(&*partition(&running.node).await, 1000).await;
    until("all is mended", async || site.verify().await == (1000, Vec::new())).await;
    running.stop().await;

    let logs = site.files(".log").await;
    logs[..3].iter().enumerate().for_each(|(number, (_, object))| damage(number, object));
    let node = site.start("a", &[]).await.node;
    let here = partition(&node).await;
    for (first, (path, _)) in (0..).step_by(104).zip(&logs[..3]) {
        let Err(FetchError::Read(error)) = read(&here, 1, first..first + 104).await else {
            panic!("{path} was read")
        };
        assert!(error.is_corruption() && error.to_string().contains(path), "{error}");
    }
    read(&here, 1, 312..1000).await.unwrap();
    until_trouble(&node, "is damaged in the object store").await;
    node.trim(TOPIC, 0, 312).await.unwrap();
    until("they are given up", async || figures(&node).await.trouble.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_made_again_has_nothing_of_the_first_one() {
    let site = Site::new();
    let node = site.start("a", &[]).await.node;
    for (life, records) in [(1, 300), (2, 20), (3, 100)] {
        let here = create(&node, AT_ONCE).await;
        append(&node, life, 0..records).await;
        until_moved(&here, records).await;
        read(&here, life, 0..records).await.unwrap();
        assert_eq!(site.verify().await, (records as u64, Vec::new()));
        node.delete_topic(TOPIC).await.unwrap();
    }
    create(&node, "").await;
    until("its files go", async || site.files("").await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_cluster_uploads_nothing_and_says_whose_the_namespace_is() {
    let site = Site::new();
    let (first, second) = (site.start("a", &[]).await.node, site.start("b", &[]).await.node);
    let here = create(&first, AT_ONCE).await;
    append(&first, 1, 0..10).await;
    until_moved(&here, 10).await;
    let there = create(&second, AT_ONCE).await;
    append(&second, 2, 0..20).await;
    until_trouble(&second, &format!("belongs to the cluster {}", first.identity().cluster_id)).await;
    assert_eq!((figures(&second).await.uploaded_bytes, local_start(&there)), (0, 0));
    read(&here, 1, 0..10).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_the_wrong_store_keeps_its_records_and_says_what_is_missing() {
    let site = Site::new();
    site.leave_ten_records().await;
    fs::create_dir(site.path("empty")).unwrap();
    let node =
        Running::with_store(&site.path("a"), "a", &[], Some(site.options_in("empty"))).await.unwrap().node;
    let here = partition(&node).await;
    append(&node, 1, 10..20).await;
    until_trouble(&node, "has no namespace topics").await;
    assert_eq!(fs::read_dir(site.path("empty")).unwrap().count(), 0, "the right one can be copied there");
    assert!(read(&here, 1, 0..10).await.is_err() && local_start(&here) == 10);
    node.trim(TOPIC, 0, 10).await.unwrap();
    until_moved(&here, 20).await;
    read(&here, 1, 10..20).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_head_has_gone_back_nothing_is_published_or_collected_until_it_is_put_right() {
    let site = Site::new();
    let options = StoreOptions { grace: Duration::from_secs(2), ..site.options() };
    let running = Running::with_store(&site.path("a"), "a", &[], Some(options.clone())).await.unwrap();
    let (head, here) = (site.path("store/namespaces/topics/HEAD"), create(&running.node, AT_ONCE).await);
    append(&running.node, 1, 0..10).await;
    until_moved(&here, 10).await;
    let old = fs::read(&head).unwrap();
    append(&running.node, 1, 10..20).await;
    until_moved(&here, 20).await;
    drop(here);
    running.stop().await;
    let right = fs::read(&head).unwrap();
    fs::write(&head, &old).unwrap();
    let node = Running::with_store(&site.path("a"), "a", &[], Some(options)).await.unwrap().node;
    append(&node, 1, 20..30).await;
    until("all work fails", async || figures(&node).await.trouble.is_some_and(|trouble| trouble.count >= 2))
        .await;
    until_trouble(&node, "has gone back").await;
    assert_eq!(fs::read(&head).unwrap(), old);
    fs::write(&head, right).unwrap();
    let here = partition(&node).await;
    until_moved(&here, 30).await;
    read(&here, 1, 0..30).await.unwrap();

    // An earlier version that has all records that have left is good enough: the rest is uploaded again.
    node.set_topic(TOPIC, vec![("local.retention.bytes".to_string(), None)], false).await.unwrap();
    let enough = fs::read(&head).unwrap();
    append(&node, 1, 30..40).await;
    until_tiered(&here, 40).await;
    fs::write(&head, enough).unwrap();
    append(&node, 1, 40..50).await;
    until_tiered(&here, 50).await;
    assert_eq!(site.verify().await, (50, Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescued_node_follows_deletions_and_replaces_topics_that_it_has_missed() {
    for is_made_again in [false, true] {
        let site = Site::new();
        site.leave_ten_records().await;
        copy_dir(&site.path("a"), &site.path("b"));
        let running = site.start("a", &[]).await;
        if is_made_again {
            running.node.delete_topic(TOPIC).await.unwrap();
            create(&running.node, AT_ONCE).await;
            append(&running.node, 1, 0..10).await;
        }
        for offsets in [10..20, 20..30] {
            append(&running.node, 1, offsets.clone()).await;
            until_moved(&*partition(&running.node).await, offsets.end).await;
        }
        running.node.trim(TOPIC, 0, 20).await.unwrap();
        until("files go", async || site.verify().await.0 == 10).await;
        running.stop().await;

        let running = Running::with_store(&site.path("b"), "a", &[], None).await.unwrap();
        running.node.meta().write(&MetaCommand::SkipNumbers).await.unwrap();
        if is_made_again {
            running.node.delete_topic(TOPIC).await.unwrap();
            create(&running.node, AT_ONCE).await;
            append(&running.node, 2, 0..10).await;
        }
        append(&running.node, 2, 10..14).await;
        running.stop().await;
        let node = Running::with_store(&site.path("b"), "a", &[], Some(site.options())).await.unwrap().node;
        let here = partition(&node).await;
        until_moved(&here, 14).await;
        assert_eq!(here.start_offset(), if is_made_again { 0 } else { 10 });
        read(&here, 2, here.start_offset()..14).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_has_lost_its_end_replaces_what_the_store_has_there_and_a_pin_keeps_that() {
    let site = Site::new();
    site.leave_ten_records().await;
    copy_dir(&site.path("a"), &site.path("b"));
    let running = site.start("a", &[]).await;
    append(&running.node, 1, 10..20).await;
    until_moved(&*partition(&running.node).await, 20).await;
    running.stop().await;

    // The old copy is rescued, and gives the same offsets to other records before it sees the store.
    proglog::node::leave_old_cluster(&Env::default(), &site.path("b")).unwrap();
    let running = Running::with_store(&site.path("b"), "a", &[], None).await.unwrap();
    append(&running.node, 2, 10..30).await;
    running.stop().await;
    let node = Running::with_store(&site.path("b"), "a", &[], Some(site.options())).await.unwrap().node;
    let here = partition(&node).await;
    until_moved(&here, 30).await;
    read(&here, 1, 0..10).await.unwrap();
    read(&here, 2, 10..30).await.unwrap();
    assert_eq!(fs::read_dir(site.path("store/namespaces/topics/pins")).unwrap().count(), 1);
    until_trouble(
        &site.start("a", &[]).await.node,
        &format!("belongs to the cluster {}", node.identity().cluster_id),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_begins_and_ends_within_a_file_keeps_the_beginning_of_that_file() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let here = create(&running.node, "").await;
    append(&running.node, 1, 0..1000).await;
    set(&running.node, AT_ONCE).await;
    until_moved(&here, 1000).await;
    drop(here);
    running.stop().await;
    // As a replica that had got only so far when it was rescued: it has given up the first 500 records, and has 100 more.
    let running = Running::with_store(&site.path("b"), "b", &[], None).await.unwrap();
    let here = create(&running.node, "").await;
    let tiered = Control::Tiered(Tiered { offset: 500, version: 1 }).encode();
    here.group().write(tiered.to_vec().into()).await.unwrap();
    drop(here);
    running.stop().await;
    fs::remove_dir_all(site.path("a/topics/orders-1/0")).unwrap();
    copy_dir(&site.path("b/topics/orders-1/0"), &site.path("a/topics/orders-1/0"));
    fs::remove_dir_all(site.path("a/promises")).unwrap();
    let running = Running::with_store(&site.path("a"), "a", &[], None).await.unwrap();
    append(&running.node, 2, 500..600).await;
    running.stop().await;

    let node = site.start("a", &[]).await.node;
    let here = partition(&node).await;
    until_moved(&here, 600).await;
    read(&here, 1, 0..500).await.unwrap();
    read(&here, 2, 500..600).await.unwrap();
    assert_eq!(site.verify().await, (600, Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_gets_only_the_local_part_and_needs_a_store_that_all_reach() {
    let site = Site::new();
    let own = StoreOptions { is_own: true, ..site.options() };
    let first = Running::with_store(&site.path("a"), "a", &[], Some(own.clone())).await.unwrap();
    let here = create(&first.node, AT_ONCE).await;
    append(&first.node, 1, 0..1000).await;
    until_moved(&here, 1000).await;
    until("the log is purged", async || {
        here.group().log().first_index().unwrap().is_none_or(|first| first > 450)
    })
    .await;
    let refused = async |first: &Running, store| {
        let joined = Running::with_store(&site.path("b"), "b", &[&first.nodes_address], store).await;
        joined.err().expect("it has joined").to_string()
    };
    assert!(refused(&first, Some(site.options())).await.contains("aws s3 sync"));
    drop(here);
    first.stop().await;

    copy_dir(&site.path("store"), &site.path("shared"));
    let shared = || Some(site.options_in("shared"));
    let first = Running::with_store(&site.path("a"), "a", &[], shared()).await.unwrap();
    assert!(refused(&first, Some(own)).await.contains("start this node with --store"));
    let second = Running::with_store(&site.path("b"), "b", &[&first.nodes_address], shared()).await.unwrap();
    let there = partition(&second.node).await;
    append(&first.node, 1, 1000..1010).await;
    until_moved(&there, 1010).await;
    assert!(there.log_bytes() > 10_000_000 && there.stored_bytes().unwrap() < 2_000_000);
    read(&there, 1, 0..1010).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_do_not_know_stores_keep_a_topic_from_being_tiered() {
    let site = Site::new();
    let first = site.start("a", &[]).await;
    let join = async |name: &str| {
        Running::join_with_level(2, "127.0.0.1:0", &site.path(name), name, &[&first.nodes_address]).await
    };
    let _old = join("b").await.unwrap();
    let refused = first.node.create_topic(TOPIC, 1, settings(COPIED), false).await.unwrap_err();
    assert!(refused.to_string().contains("upgrade all nodes"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_cluster_comes_back_with_topics_settings_and_offsets() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let (node, here) = (&running.node, create(&running.node, "max.message.bytes=777777").await);
    append(node, 1, 0..100).await;
    node.trim(TOPIC, 0, 11).await.unwrap();
    for (group, offset) in [("slow", 50), ("fast", 120)] {
        let offsets = vec![(1, 0, CommittedOffset { offset, ..CommittedOffset::default() })];
        let commit =
            MetaCommand::CommitOffsets { group: group.into(), generation: None, time_ms: 0, offsets };
        node.meta().write(&commit).await.unwrap();
    }
    let (producer, epoch) = (node.producer_id().await.unwrap(), here.leader_epoch().unwrap());
    set(node, COPIED).await;
    until_tiered(&here, 100).await;
    until("the state is copied", async || site.view().await.unwrap().tree().file("@cluster/state").is_some())
        .await;
    drop(here);
    running.stop().await;

    let recovery = Recovery::read(&site.reader()).await.unwrap().unwrap();
    let found = recovery.partitions.iter().find(|found| found.topic == TOPIC).unwrap();
    assert_eq!(
        (found.start_offset, found.next_offset, found.newest_timestamp, found.lost_records),
        (11, 100, Some(1099), 20)
    );
    assert!(
        recovery
            .write(&Env::default(), &site.path("a"), None)
            .unwrap_err()
            .to_string()
            .contains("empty directory")
    );
    let identity = recovery.write(&Env::default(), &site.path("b"), Some("b")).unwrap();
    // The stored ends rewind an observer that had read lost records.
    for (mut cursor, expected) in [([50_i64], [50_i64]), ([120], [100])] {
        clamp_to_former_ends(&Env::default(), &site.path("b"), &identity.former_ids, 1, &mut cursor).unwrap();
        assert_eq!(cursor, expected);
    }
    // Without the file that says so, the last one of the partition tells where it ends.
    fs::remove_file(&site.files(".json").await[0].1).unwrap();
    let again = Recovery::read(&site.reader()).await.unwrap().unwrap();
    assert!(again.partitions.iter().any(|found| found.topic == TOPIC && found.next_offset == 100));
    // Nor do the records need the files of the cluster.
    fs::remove_dir_all(site.path("store/namespaces/topics/files/@cluster")).unwrap();
    let bare = Recovery::read(&site.reader()).await.unwrap().unwrap();
    assert!(
        bare.state_ms.is_none() && bare.partitions[0].lacks_settings && bare.partitions[0].next_offset == 100
    );
    let node = site.start("b", &[]).await.node;
    let here = partition(&node).await;
    assert!(here.start_offset() == 11 && here.leader_epoch().unwrap() > epoch);
    assert!(node.producer_id().await.unwrap() >= producer + 1_000_000);
    node.meta().read(|state| {
        assert_eq!(state.topic(TOPIC).unwrap().settings.max_message_bytes(), 777_777);
        assert_eq!(
            ["slow", "fast"].map(|group| state.group(group).unwrap().offsets[&(1, 0)].offset),
            [50, 100]
        );
    });
    append(&node, 1, 100..110).await;
    until_tiered(&here, 110).await;
    read(&here, 1, 11..110).await.unwrap();
    assert_eq!(site.verify().await, (100, Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_and_aborted_records_are_no_lag_after_a_recovery() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let here = create(&running.node, COPIED).await;
    until("it has a leader", async || here.leader_epoch().is_ok()).await;
    super::lag::transact(&here, 1, 3, Some(false)).await;
    super::lag::transact(&here, 2, 2, Some(true)).await;
    until_tiered(&here, 7).await;
    drop(here);
    running.stop().await;

    let recovery = Recovery::read(&site.reader()).await.unwrap().unwrap();
    recovery.write(&Env::default(), &site.path("b"), Some("b")).unwrap();
    let running = site.start("b", &[]).await;
    let here = partition(&running.node).await;
    for (offset, records) in [(0, 2), (5, 1), (6, 0)] {
        until(&format!("a lag of {records} at offset {offset}"), async || {
            let backlog =
                here.backlog(offset, false, tokio::time::Instant::now() + super::running::PATIENCE).await;
            (backlog.end_offset, backlog.records, backlog.is_exact) == (7, records, true)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_files_of_a_compacted_topic_are_uploaded_again() {
    let site = Site::new();
    let running = site.start("one", &[]).await;
    let eager = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0 delete.retention.ms=0";
    let partition = create(&running.node, &format!("{AT_ONCE} {eager}")).await;
    for round in 0..6u8 {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for key in round..10 {
            // The last round removes its keys.
            let value = (round < 5).then_some(&[7; 1000][..]);
            builder.push(&NewRecord { timestamp: 1, key: Some(&[key]), value, headers: &[] }).unwrap();
        }
        let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap());
        running.node.append_at_leader(TOPIC, 0, batch).await.unwrap();
        let tiered = || partition.group().with_state(PartitionState::tiered).offset;
        until("the store has the batch", async || tiered() == partition.next_offset()).await;
    }
    until("the store has only the last values", async || site.verify().await == (5, Vec::new())).await;
    let mut consumer = running.client().await.consumer(TOPIC, Start::Beginning).await.unwrap();
    let records = consumer.fetch().await.unwrap().records().unwrap();
    assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), [0, 10, 19, 27, 34]);
    running.stop().await;
}
