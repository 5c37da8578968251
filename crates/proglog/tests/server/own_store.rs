//! A node's own object store shares its disk: deleted records leave it soon, and the status counts it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use proglog::api::Status;
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use proglog::threads::Threads;
use proglog::tier::{Owner, StoreOptions, Tier};
use seekfs::store::Directory;

use super::running::{Running, record_of, until};
use super::tiering::{Site, figures, until_trouble};

const TIERED: [(&str, &str); 2] = [("remote.storage.enable", "true"), ("remote.storage.delay.ms", "0")];
const RECORD_BYTES: u64 = 100_000;
const GRACE: Duration = Duration::from_millis(100);

fn own_store(dir: &Path) -> StoreOptions {
    let usual = StoreOptions::new(&dir.display().to_string(), Arc::new(Directory::new(dir)), Threads::here());
    StoreOptions { is_own: true, pace: Duration::from_millis(50), grace: GRACE, ..usual }
}

async fn start(site: &Site) -> Running {
    Running::with_store(&site.path("a"), "a", &[], Some(own_store(&site.path("store")))).await.unwrap()
}

async fn create(running: &Running, topic: &str, settings: &[(&str, &str)]) {
    let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    running.node.create_topic(topic, 1, settings, false).await.unwrap();
}

/// Appends a record that does not compress, always with the same key.
async fn append(running: &Running, topic: &str, bytes: u64) {
    let (mut builder, mut choices) =
        (BatchBuilder::new(Compression::None, 1 << 20), lsfs_proof::Choices::new(1));
    let value = Vec::from_iter((0..bytes).map(|_| choices.next() as u8));
    builder.push(&NewRecord { key: Some(b"key"), ..record_of(&value) }).unwrap();
    let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap());
    until("a batch is taken", async || running.node.append_at_leader(topic, 0, batch.clone()).await.is_ok())
        .await;
}

/// The finished objects below a folder that are large enough to hold a record.
fn large_objects(dir: &Path) -> Vec<PathBuf> {
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => large_objects(&entry.path()),
        Ok(about) if about.len() >= RECORD_BYTES && !entry.file_name().to_string_lossy().contains('#') => {
            vec![entry.path()]
        }
        _ => Vec::new(),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().flat_map(of_entry).collect()
}

async fn until_objects(site: &Site, count: usize) {
    until(&format!("{count} objects are left"), async || large_objects(&site.path("store")).len() == count)
        .await;
}

/// Creates a tiered topic whose only record is in the object store.
async fn upload(running: &Running, topic: &str, settings: &[(&str, &str)]) {
    create(running, topic, &[&TIERED[..], settings].concat()).await;
    append(running, topic, RECORD_BYTES).await;
    let partition = running.node.partition(topic, 0).await.unwrap();
    until("it is uploaded", async || partition.group().with_state(|state| state.tiered().offset) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_deletion_frees_its_objects() {
    let site = Site::new();
    let running = start(&site).await;
    let compacted = [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
    for (topic, settings) in
        [("deleted", &[][..]), ("trimmed", &[]), ("compacted", &compacted), ("kept", &[])]
    {
        upload(&running, topic, settings).await;
    }
    create(&running, "table", &[("table.enable", "true"), ("table.delay.ms", "3600000")]).await;
    append(&running, "table", RECORD_BYTES).await;
    assert_eq!(running.node.tables().sync("table", None).await.unwrap().rows, 1);
    until_objects(&site, 5).await;
    running.node.delete_topic("deleted").await.unwrap();
    running.node.trim("trimmed", 0, 1).await.unwrap();
    running.node.trim("table", 0, 1).await.unwrap();
    until_objects(&site, 2).await;
    append(&running, "compacted", 1).await;
    until_objects(&site, 1).await;
    assert_eq!(large_objects(&site.path("store/namespaces/topics/files/kept")).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_files_are_copied_early_only_if_the_log_then_drops_them() {
    let site = Site::new();
    let running = start(&site).await;
    for (topic, local) in
        [("kept", ("local.retention.bytes", "1073741824")), ("moved", ("local.retention.ms", "0"))]
    {
        create(&running, topic, &[TIERED[0], ("segment.bytes", "1048576"), local]).await;
        for _ in 0..60 {
            append(&running, topic, RECORD_BYTES).await;
        }
    }
    let moved = running.node.partition("moved", 0).await.unwrap();
    until("the log drops what is copied", async || moved.only_stored().is_some()).await;
    assert_eq!(large_objects(&site.path("store/namespaces/topics/files/kept")), [] as [PathBuf; 0]);
    let kept = running.node.partition("kept", 0).await.unwrap();
    assert_eq!(kept.group().with_state(|state| state.tiered().offset), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_copy_is_reported_while_clients_are_busy() {
    let site = Site::new();
    let running = start(&site).await;
    let settings = [TIERED[0], ("segment.bytes", "1048576"), ("local.retention.ms", "0")];
    create(&running, "moved", &settings).await;
    // The first file needs a directory of this name. A plain file would be collected as garbage.
    let blocker = site.path("store/namespaces/topics/files/moved/0/00000000000000000000.log");
    fs::create_dir_all(blocker.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("nowhere", &blocker).unwrap();
    for _ in 0..60 {
        append(&running, "moved", RECORD_BYTES).await;
    }
    until_trouble(&running.node, "moved/0").await;
    // These are twice as many turns as lie between two tries.
    for _ in 0..32 {
        append(&running, "moved", RECORD_BYTES).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(figures(&running.node).await.trouble.is_some());
    }
    fs::remove_file(blocker).unwrap();
    until("the copy succeeds", async || figures(&running.node).await.trouble.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_outlasts_a_backup_and_goes_after_a_restart() {
    let site = Site::new();
    let running = start(&site).await;
    upload(&running, "t", &[]).await;
    let backup = fs::File::open(site.path("store")).unwrap();
    backup.lock_shared().unwrap();
    running.node.delete_topic("t").await.unwrap();
    tokio::time::sleep(10 * GRACE).await;
    assert_eq!(large_objects(&site.path("store")).len(), 1);
    running.stop().await;
    drop(backup);
    let _running = start(&site).await;
    until_objects(&site, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_is_slower_than_the_grace_period_is_published() {
    let site = Site::new();
    let owner = Owner { id: "cluster".to_string(), former_ids: Vec::new() };
    let tier = Tier::new(own_store(&site.path("store")), Some(owner), lsfs::Env::default()).unwrap();
    let mut publication = tier.begin().await.unwrap();
    publication.put(tier.upload("slow", "bytes".into(), false).await.unwrap());
    for _ in 0..2 {
        tokio::time::sleep(2 * GRACE).await;
        tier.collect_garbage().await.unwrap();
    }
    publication.publish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_counts_the_folder_and_it_shrinks_after_others_have_joined() {
    const PUBLISHED_BYTES: usize = 8 << 20;
    let site = Site::new();
    let first = start(&site).await;
    for topic in ["deleted", "trimmed", "kept"] {
        upload(&first, topic, &[]).await;
    }
    let store = Some(own_store(&site.path("store-b")));
    let second = Running::with_store(&site.path("b"), "b", &[&first.nodes_address], store).await.unwrap();
    first.node.delete_topic("deleted").await.unwrap();
    until("the leader trims", async || {
        first.node.trim("trimmed", 0, 1).await.is_ok() || second.node.trim("trimmed", 0, 1).await.is_ok()
    })
    .await;
    until_objects(&site, 1).await;
    let mut choices = lsfs_proof::Choices::new(1);
    let published = Vec::from_iter((0..PUBLISHED_BYTES / 8).map(|_| choices.next().to_le_bytes()));
    fs::write(site.path("store/published"), published.as_flattened()).unwrap();
    for running in [&first, &second] {
        until("the status counts the folder", async || {
            let answer = running.http("GET /v1/status HTTP/1.0\r\n\r\n").await;
            let status: Status = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
            status.cluster.unwrap().stored_bytes > PUBLISHED_BYTES as u64
        })
        .await;
    }
}
