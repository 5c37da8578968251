//! What was published is read back, whatever the store does, and nothing is fetched twice.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use lsfs_proof::SmallDisk;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use seekfs::layout::Version;
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
use seekfs::store::{Directory, open_s3};
use seekfs::{Error, Hint, Limits, Namespace, Options, SeekFs};
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use crate::support::{GetFault, Odd, Oddity};

const EXTENT: usize = 64 << 10;

fn body(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| (seed * 31 + at / 7 + at / EXTENT * 13) as u8).collect()
}

async fn publish(store: &Arc<dyn ObjectStore>, files: &[(&str, Vec<u8>)]) -> seekfs::layout::Version {
    let namespace = Namespace::new(Arc::clone(store), "ns").unwrap();
    let publisher = Publisher::new(namespace, Duration::ZERO).await.unwrap();
    let mut changes = Changes::default();
    let options = UploadOptions { page_bytes: 1 << 20, ..UploadOptions::default() };
    for (path, bytes) in files {
        let content = Content::Bytes(bytes.clone().into());
        changes.put(publisher.upload(path, content, None, &options).await.unwrap());
    }
    publisher.publish(changes, None).await.unwrap()
}

fn odd() -> (Arc<Odd<InMemory>>, Arc<dyn ObjectStore>) {
    let odd = Arc::new(Odd::new(InMemory::new(), Oddity::None));
    let store: Arc<dyn ObjectStore> = Arc::clone(&odd) as _;
    (odd, store)
}

fn small_memory() -> Options {
    Options { memory_bytes: 4 << 20, ..Options::default() }
}

#[tokio::test]
async fn every_range_of_every_file_is_as_it_was_published() {
    let (dir, bucket) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let s3 = crate::support::start_s3(bucket.path()).await;
    let stores: [Arc<dyn ObjectStore>; 3] =
        [Arc::new(InMemory::new()), Arc::new(Directory::new(dir.path())), open_s3(&s3).unwrap()];
    for store in stores {
        let lengths = [0, 1, EXTENT - 1, EXTENT, EXTENT + 1, 3 << 20, (3 << 20) + 5];
        let names: Vec<String> = lengths.iter().map(|length| format!("dir/{length}")).collect();
        let files: Vec<(&str, Vec<u8>)> =
            names.iter().zip(lengths).map(|(name, length)| (name.as_str(), body(length, length))).collect();
        publish(&store, &files).await;
        let view = SeekFs::new(store, &small_memory()).view("ns", None).await.unwrap();
        for (name, bytes) in &files {
            let file = view.file(name).unwrap();
            let length = bytes.len() as u64;
            for range in
                [0..length, 0..1, length / 2..length / 2 + 70_000, length.saturating_sub(9)..u64::MAX]
            {
                let expected = &bytes[range.start.min(length) as usize..range.end.min(length) as usize];
                assert!(file.read_whole(range.clone()).await.unwrap() == expected, "{name} {range:?}");
            }
        }
        let missing = view.file("none").map(drop).unwrap_err().to_string();
        assert!(missing.contains("file none in v-1 of ns"), "{missing}");
        assert!(matches!(view.file("../etc/passwd"), Err(Error::Name(_))));
    }
}

#[cfg(feature = "crt")]
#[tokio::test(flavor = "multi_thread")]
async fn amazons_own_client_reads_what_was_published() {
    let bucket = tempfile::tempdir().unwrap();
    let store = seekfs::store::open_crt(&crate::support::start_s3(bucket.path()).await).unwrap();
    let bytes = body(1, (20 << 20) + 5);
    publish(&store, &[("a", bytes.clone())]).await;
    let file = SeekFs::new(store, &Options::default()).view("ns", None).await.unwrap().file("a").unwrap();
    assert!(file.read_whole(100..100_000).await.unwrap() == bytes[100..100_000]);
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
}

#[tokio::test]
async fn many_cold_readers_cost_one_request() {
    let (odd, store) = odd();
    let bytes = body(1, 3 << 20);
    publish(&store, &[("a", bytes.clone())]).await;
    let file = SeekFs::new(store, &Options::default()).view("ns", None).await.unwrap().file("a").unwrap();
    let readers = (0..100).map(|reader| {
        let file = file.clone();
        tokio::spawn(async move { file.read_whole(reader * 100..reader * 100 + 4096).await.unwrap() })
    });
    for (reader, read) in readers.collect::<Vec<_>>().into_iter().enumerate() {
        assert_eq!(read.await.unwrap(), bytes[reader * 100..reader * 100 + 4096]);
    }
    assert_eq!((odd.gets.load(Ordering::Relaxed), odd.checksum_gets.load(Ordering::Relaxed)), (1, 1));
    // The whole file in order: what is there already is not requested again.
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    assert_eq!(odd.gets.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_file_that_is_larger_than_the_memory_is_read_in_large_requests() {
    let (odd, store) = odd();
    let bytes = body(1, 50 << 20);
    publish(&store, &[("a", bytes.clone())]).await;
    let options = Options { memory_bytes: 32 << 20, ..Options::default() };
    let file = SeekFs::new(store, &options).view("ns", None).await.unwrap().file("a").unwrap();
    for _ in 0..2 {
        assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    }
    let gets = odd.gets.load(Ordering::Relaxed);
    assert!(gets < 100, "{gets} requests for twice 50 MiB");
}

#[tokio::test]
async fn what_the_store_gives_wrong_is_requested_again_and_never_kept() {
    let (odd, store) = odd();
    let bytes = body(1, 300_000);
    publish(&store, &[("a", bytes.clone())]).await;
    let file = SeekFs::new(store, &Options::default()).view("ns", None).await.unwrap().file("a").unwrap();
    for (number, fault) in [GetFault::Damaged, GetFault::Cut, GetFault::Refused].into_iter().enumerate() {
        odd.faults.lock().unwrap().push_back(fault);
        let start = number * EXTENT;
        let read = file.read_whole(start as u64..start as u64 + 10).await.unwrap();
        assert_eq!(read, bytes[start..start + 10], "{fault:?}");
    }
    odd.faults.lock().unwrap().extend([GetFault::Damaged; 3]);
    let error = file.read_whole(4 * EXTENT as u64..4 * EXTENT as u64 + 10).await.unwrap_err();
    assert!(error.to_string().contains("a: page 0 is damaged"), "{error}");
    assert_eq!(
        file.read_whole(4 * EXTENT as u64..4 * EXTENT as u64 + 10).await.unwrap(),
        bytes[4 * EXTENT..][..10]
    );
}

#[tokio::test]
async fn without_the_checksums_of_extents_whole_pages_are_fetched() {
    let (odd, store) = odd();
    let bytes = body(1, (3 << 20) + 77);
    publish(&store, &[("a", bytes.clone())]).await;
    let keys: Vec<_> = store.list(None).map(|meta| meta.unwrap().location).collect().await;
    let checksums = keys.iter().find(|key| key.as_ref().ends_with(".crc32c")).unwrap();
    for damage in [Some(vec![7; 200]), Some(Vec::new()), None] {
        match damage {
            Some(wrong) => drop(store.put(checksums, wrong.into()).await.unwrap()),
            None => store.delete(checksums).await.unwrap(),
        }
        let fs = SeekFs::new(Arc::clone(&store), &Options::default());
        let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
        let before = odd.gets.load(Ordering::Relaxed);
        for start in [1_500_000, 1_100_000, 2_000_000] {
            assert_eq!(file.read_whole(start..start + 10).await.unwrap(), bytes[start as usize..][..10]);
        }
        // One that was in vain, and one for the page.
        assert_eq!(odd.gets.load(Ordering::Relaxed) - before, 2);
        assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    }
}

#[tokio::test]
async fn a_view_stays_as_it_is_and_the_last_known_version_is_served_while_the_store_is_away() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("objects");
    std::fs::create_dir(&root).unwrap();
    let store: Arc<dyn ObjectStore> = Arc::new(Directory::new(&root));
    let first = publish(&store, &[("a", body(1, 1000))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &Options { head_ttl: Duration::ZERO, ..Options::default() });
    let old = fs.view("ns", None).await.unwrap();
    let second = publish(&store, &[("a", body(2, 1000)), ("b", body(3, 1000))]).await;
    let new = fs.view("ns", None).await.unwrap();
    assert_eq!((old.version(), new.version()), (first, second));
    assert_eq!(old.file("a").unwrap().read_whole(0..1000).await.unwrap(), body(1, 1000));
    assert_eq!(new.file("a").unwrap().read_whole(0..1000).await.unwrap(), body(2, 1000));
    assert!(old.file("b").is_err());

    std::fs::rename(&root, dir.path().join("away")).unwrap();
    let known = fs.view("ns", None).await.unwrap();
    assert_eq!(known.version(), second);
    assert_eq!(known.file("a").unwrap().read_whole(0..1000).await.unwrap(), body(2, 1000));
    let cold = known.file("b").unwrap().read_whole(0..1).await.unwrap_err().to_string();
    assert!(cold.contains("is not there"), "{cold}");
    std::fs::rename(dir.path().join("away"), &root).unwrap();
    assert_eq!(known.file("b").unwrap().read_whole(0..1000).await.unwrap(), body(3, 1000));
    let gone = Path::from("namespaces/ns/HEAD");
    store.delete(&gone).await.unwrap();
    assert!(matches!(fs.view("ns", None).await, Err(Error::NotFound(_))));
}

#[tokio::test]
async fn a_reader_that_goes_away_is_not_fetched_for() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 64 << 20))]).await;
    let options = Options { request_bytes: 1 << 20, ..Options::default() };
    let file = SeekFs::new(store, &options).view("ns", None).await.unwrap().file("a").unwrap();
    let mut reading = Box::pin(file.read(0..u64::MAX));
    reading.next().await.unwrap().unwrap();
    drop(reading);
    let requested = odd.gets.load(Ordering::Relaxed);
    assert!((1..=32).contains(&requested), "{requested}");
    assert_eq!(file.read_whole(0..10).await.unwrap(), body(1, 10));
    assert_eq!(odd.gets.load(Ordering::Relaxed), requested);
}

#[tokio::test]
async fn what_was_read_is_there_after_a_restart_while_the_store_is_away() {
    let (odd, store) = odd();
    let dir = tempfile::tempdir().unwrap();
    let bytes = body(5, 5 << 20);
    publish(&store, &[("a", bytes.clone())]).await;
    let options = Options { disk: Some((dir.path().to_path_buf(), 1 << 30)), ..small_memory() };
    let open = || SeekFs::new(Arc::clone(&store), &options);
    let fs = open();
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    drop((fs, file));
    let requested = odd.gets.load(Ordering::Relaxed);
    odd.faults.lock().unwrap().extend([GetFault::Refused; 100]);
    let file = open().view("ns", None).await.unwrap().file("a").unwrap();
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    assert_eq!(odd.gets.load(Ordering::Relaxed), requested);
    drop(file);
    let metrics = open().metrics();
    let value = |name: &str| metrics.iter().find(|metric| metric.0 == name).unwrap().2;
    assert!((5 << 20..6 << 20).contains(&value("disk_segment_bytes")), "{metrics:?}");
    assert_eq!(value("disk_index_entries"), 80);
}

#[tokio::test]
async fn a_cache_is_closed_to_other_users_and_shows_no_versions_of_another_store() {
    use std::os::unix::fs::PermissionsExt;

    let ((_, store), (odd, other)) = (odd(), odd());
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("cache");
    let of = |name: &str| Options {
        disk: Some((cache.clone(), 1 << 30)),
        store_name: name.into(),
        ..small_memory()
    };
    publish(&store, &[("a", body(5, 1000))]).await;
    SeekFs::new(store, &of("one")).view("ns", None).await.unwrap();
    assert_eq!(cache.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    odd.head_refusals.store(u64::MAX, Ordering::Relaxed);
    assert!(SeekFs::new(other, &of("other")).view("ns", None).await.is_err());
}

#[tokio::test]
async fn a_namespace_that_is_made_anew_is_not_answered_from_the_old_one() {
    let (_, store) = odd();
    let dir = tempfile::tempdir().unwrap();
    let disk = Some((dir.path().to_path_buf(), 1 << 30));
    let options = Options { disk, head_ttl: Duration::ZERO, ..small_memory() };
    let mut fs = SeekFs::new(Arc::clone(&store), &options);
    for round in 0..6 {
        let versions = 1 + round % 3;
        for version in 1..=versions {
            publish(&store, &[("a", body(round, 1000 + version))]).await;
        }
        // HEAD may be written within the same millisecond only if nothing was published between.
        if round % 2 == 0 {
            drop(std::mem::replace(&mut fs, SeekFs::new(Arc::clone(&store), &options)));
        }
        for version in [None, Some(Version(1))] {
            let length = 1000 + version.map_or(versions, |_| 1);
            let file = fs.view("ns", version).await.unwrap().file("a").unwrap();
            assert!(
                file.read_whole(0..u64::MAX).await.unwrap() == body(round, length),
                "{round} {version:?}"
            );
        }
        let all: Vec<_> = store.list(None).map_ok(|meta| meta.location).try_collect().await.unwrap();
        for location in all {
            store.delete(&location).await.unwrap();
        }
    }
}

#[tokio::test]
async fn versions_that_cannot_be_written_down_are_not_mistaken_for_older_ones() {
    let Some(disk) = SmallDisk::mount("64m") else { return };
    let (odd, store) = odd();
    let options =
        Options { disk: Some((disk.path("cache"), 1 << 30)), head_ttl: Duration::ZERO, ..small_memory() };
    publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &options);
    assert_eq!(fs.view("ns", None).await.unwrap().version(), Version(1));
    disk.fill("others");
    publish(&store, &[("a", body(2, 10))]).await;
    assert_eq!(fs.view("ns", None).await.unwrap().version(), Version(2));
    drop(fs);
    odd.head_refusals.store(u64::MAX, Ordering::Relaxed);
    let fs = SeekFs::new(Arc::clone(&store), &options);
    assert!(fs.view("ns", None).await.is_err(), "the first version is not the last known one");
}

#[tokio::test]
async fn a_version_that_a_deleted_namespace_has_left_is_not_found() {
    let (_, store) = odd();
    let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
    publish(&store, &[("a", body(1, 10))]).await;
    namespace.pin("good", Some(Version(1))).await.unwrap();
    // Whoever deleted it came no further.
    store.delete(&Path::from("namespaces/ns/HEAD")).await.unwrap();
    assert_eq!(publish(&store, &[("a", body(2, 10))]).await, Version(2));
    let fs = SeekFs::new(Arc::clone(&store), &Options::default());
    assert_eq!(fs.view("ns", None).await.unwrap().version(), Version(2));
    let version = fs.pinned("ns", "good").await.unwrap();
    assert!(matches!(fs.view("ns", Some(version)).await, Err(Error::NotFound(_))));
}

/// Who has read the third version, and looks at HEAD each time.
async fn after_three_versions(store: &Arc<dyn ObjectStore>) -> SeekFs {
    for number in 1..4 {
        publish(store, &[("a", body(number, 10))]).await;
    }
    let fs = SeekFs::new(Arc::clone(store), &Options { head_ttl: Duration::ZERO, ..Options::default() });
    fs.view("ns", None).await.unwrap();
    fs
}

#[tokio::test(start_paused = true)]
async fn a_version_that_comes_late_is_not_taken_for_one_of_a_new_namespace() {
    let (odd, store) = odd();
    let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
    let fs = after_three_versions(&store).await;
    odd.late_manifest.lock().unwrap().replace("v-2.json.gz".to_string());
    let mut late = Box::pin(fs.view("ns", Some(Version(2))));
    assert!(timeout(Duration::from_secs(1), &mut late).await.is_err());
    odd.late_manifest.lock().unwrap().take();
    namespace.delete().await.unwrap();
    for number in 4..7 {
        publish(&store, &[("a", body(number, 10))]).await;
    }
    fs.view("ns", None).await.unwrap();
    assert!(matches!(late.await, Err(Error::NotFound(_))));
    let file = fs.view("ns", Some(Version(2))).await.unwrap().file("a").unwrap();
    assert_eq!(file.read_whole(0..10).await.unwrap(), body(5, 10));
}

#[tokio::test(start_paused = true)]
async fn who_asks_together_hears_together_that_the_store_hangs() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(store, &Options::default());
    odd.hides_head.store(true, Ordering::Relaxed);
    let begun = tokio::time::Instant::now();
    let views = futures_util::future::join_all((0..10).map(|_| fs.view("ns", None))).await;
    assert!(views.iter().all(Result::is_err));
    assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_old_version_that_does_not_come_holds_up_no_new_one() {
    let (odd, store) = odd();
    let fs = after_three_versions(&store).await;
    odd.hides_manifest.lock().unwrap().replace("v-2.json.gz".to_string());
    let mut hanging = Box::pin(fs.view("ns", Some(Version(2))));
    assert!(timeout(Duration::from_millis(100), &mut hanging).await.is_err());
    publish(&store, &[("b", body(3, 10))]).await;
    let begun = tokio::time::Instant::now();
    assert_eq!(fs.view("ns", None).await.unwrap().version(), Version(4));
    assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn pages_of_an_earlier_cache_are_read_where_they_are() {
    let (odd, store) = odd();
    let dir = tempfile::tempdir().unwrap();
    let bytes = body(6, (5 << 20) + 7);
    publish(&store, &[("dir/a", bytes.clone())]).await;
    let hash = hex(&Sha256::digest(&bytes));
    // As that cache did it, with pages of 1 MiB. One of them is damaged since.
    for (number, page) in bytes.chunks(1 << 20).enumerate() {
        let mut owner = format!("ns|dir/a|{hash}|").into_bytes();
        owner.extend((number as u32).to_le_bytes());
        let name = hex(&Sha256::digest(&owner));
        let folder = dir.path().join(&name[..2]).join(&name[2..4]);
        std::fs::create_dir_all(&folder).unwrap();
        let mut page = page.to_vec();
        page[0] ^= u8::from(number == 3);
        std::fs::write(folder.join(format!("{}.slab", &name[4..])), page).unwrap();
    }
    let options = Options { disk: Some((dir.path().to_path_buf(), 1 << 30)), ..small_memory() };
    let fs = SeekFs::new(store, &options);
    let file = fs.view("ns", None).await.unwrap().file("dir/a").unwrap();
    odd.gets.store(0, Ordering::Relaxed);
    for range in [0..10, (1 << 20) - 5..(1 << 20) + 5, 5 << 20..(5 << 20) + 7] {
        assert!(
            file.read_whole(range.clone()).await.unwrap() == bytes[range.start as usize..range.end as usize]
        );
    }
    assert_eq!(odd.gets.load(Ordering::Relaxed), 0);
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    assert!(odd.gets.load(Ordering::Relaxed) > 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_never_answered_is_made_twice_and_then_given_up() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 10 * EXTENT))]).await;
    let fs = SeekFs::new(store, &Options::default());
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    let read = async |extent: usize| {
        let start = (extent * EXTENT) as u64;
        file.read_whole(start..start + 10).await.map(|bytes| bytes.len())
    };
    odd.faults.lock().unwrap().push_back(GetFault::Silent);
    assert_eq!(read(0).await.unwrap(), 10);
    assert_eq!((odd.gets.load(Ordering::Relaxed), fs.stats().made_twice), (2, 1));
    // One of twenty may be made twice, so this one waits, and is repeated after its time is over.
    odd.faults.lock().unwrap().push_back(GetFault::Silent);
    assert_eq!(read(1).await.unwrap(), 10);
    assert_eq!((odd.gets.load(Ordering::Relaxed), fs.stats().made_twice), (4, 1));
    odd.faults.lock().unwrap().extend([GetFault::Silent; 3]);
    let error = read(2).await.unwrap_err().to_string();
    assert!(error.contains("stopped responding"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_trickles_is_asked_for_again() {
    let (odd, store) = odd();
    let bytes = body(1, EXTENT);
    publish(&store, &[("a", bytes.clone())]).await;
    let fs = SeekFs::new(store, &Options::default());
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    odd.faults.lock().unwrap().push_back(GetFault::Trickles);
    let begun = tokio::time::Instant::now();
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn hints_that_nobody_follows_come_to_an_end() {
    let (_, store) = odd();
    publish(&store, &[("a", body(1, 100 * EXTENT))]).await;
    let fs = SeekFs::new(store, &small_memory());
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    let ttl = Duration::from_secs(60);
    let hint = || fs.hint(Hint { ranges: vec![(file.clone(), 0..u64::MAX)], priority: 0, ttl });
    let taken = (0..1000).take_while(|_| hint().is_ok()).count();
    assert_eq!(taken, 64);
    assert!(matches!(hint(), Err(Error::Hints)));
    tokio::time::advance(ttl).await;
    hint().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_namespace_does_not_wait_for_another_one() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(store, &Options::default());
    odd.hides_head.store(true, Ordering::Relaxed);
    let mut hanging = Box::pin(fs.view("ns", None));
    assert!(futures_util::poll!(&mut hanging).is_pending());
    odd.hides_head.store(false, Ordering::Relaxed);
    let begun = tokio::time::Instant::now();
    assert!(matches!(fs.view("other", None).await, Err(Error::NotFound(_))));
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn numbers_of_versions_do_not_name_those_of_an_earlier_namespace() {
    let (_, store) = odd();
    publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &Options { head_ttl: Duration::ZERO, ..Options::default() });
    let read = async |version: Option<Version>| {
        fs.view("ns", version).await.unwrap().file("a").unwrap().read_whole(0..10).await.unwrap()
    };
    assert_eq!(read(Some(Version(1))).await, body(1, 10));
    Namespace::new(Arc::clone(&store), "ns").unwrap().delete().await.unwrap();
    publish(&store, &[("a", body(2, 10))]).await;
    // Also for who never asks for the present one, as soon as it is time to look.
    tokio::time::advance(Duration::from_millis(1100)).await;
    assert_eq!(read(Some(Version(1))).await, body(2, 10));
    assert_eq!(read(None).await, body(2, 10));
}

#[tokio::test(start_paused = true)]
async fn a_pin_that_is_removed_is_not_found_also_if_the_store_takes_long() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 10))]).await;
    let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
    namespace.pin("good", Some(Version(1))).await.unwrap();
    let fs = SeekFs::new(Arc::clone(&store), &Options { head_ttl: Duration::ZERO, ..Options::default() });
    assert_eq!(fs.pinned("ns", "good").await.unwrap(), Version(1));
    namespace.pin("good", None).await.unwrap();
    *odd.pin_delay.lock().unwrap() = Duration::from_millis(1200);
    assert_eq!(fs.pinned("ns", "good").await.unwrap(), Version(1), "the store has not answered yet");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(matches!(fs.pinned("ns", "good").await, Err(Error::NotFound(_))));
}

#[tokio::test(start_paused = true)]
async fn what_is_known_is_read_at_once_while_the_store_hangs() {
    let (odd, store) = odd();
    let dir = tempfile::tempdir().unwrap();
    for number in 1..4 {
        publish(&store, &[("a", body(number, 10))]).await;
    }
    let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
    namespace.pin("good", Some(Version(2))).await.unwrap();
    let options = Options { disk: Some((dir.path().to_path_buf(), 64 << 20)), ..Options::default() };
    let wanted = [None, Some(Version(1)), Some(Version(2))];
    for is_away in [false, true] {
        // Also after a restart.
        let fs = SeekFs::new(Arc::clone(&store), &options);
        odd.hides_head.store(is_away, Ordering::Relaxed);
        let begun = tokio::time::Instant::now();
        for version in wanted {
            let found = fs.view("ns", version).await.unwrap().version();
            assert_eq!(found, version.unwrap_or(Version(3)));
        }
        assert_eq!(fs.pinned("ns", "good").await.unwrap(), Version(2));
        // A second for HEAD, and one for the pin.
        assert!(begun.elapsed() < Duration::from_millis(2500), "{:?}", begun.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_that_is_made_anew_within_a_second_is_another_one() {
    // This store tells whole seconds, as S3 does.
    let dir = tempfile::tempdir().unwrap();
    let store = open_s3(&crate::support::start_s3(dir.path()).await).unwrap();
    let options = Options { head_ttl: Duration::ZERO, ..Options::default() };
    let fs = SeekFs::new(Arc::clone(&store), &options);
    for number in 1..4 {
        publish(&store, &[("a", body(number, 10))]).await;
        let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
        assert_eq!(file.read_whole(0..10).await.unwrap(), body(number, 10));
        Namespace::new(Arc::clone(&store), "ns").unwrap().delete().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_that_cannot_be_opened_is_not_served_yet() {
    let (odd, store) = odd();
    let first = publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &Options::default());
    fs.view("ns", None).await.unwrap();
    let second = publish(&store, &[("a", body(2, 10))]).await;
    odd.refuses_manifests.store(true, Ordering::Relaxed);
    tokio::time::advance(Duration::from_secs(11)).await;
    assert_eq!(fs.view("ns", None).await.unwrap().version(), first);
    odd.refuses_manifests.store(false, Ordering::Relaxed);
    tokio::time::advance(Duration::from_secs(11)).await;
    assert_eq!(fs.view("ns", None).await.unwrap().version(), second);
}

#[tokio::test(start_paused = true)]
async fn a_small_budget_makes_large_reads_slow_and_does_not_end_them() {
    let (_, store) = odd();
    let bytes = body(1, 60 << 20);
    publish(&store, &[("a", bytes.clone())]).await;
    let limits = Limits { bytes: Some(1 << 20), ..Limits::default() };
    let fs = SeekFs::new(store, &Options { limits, ..Options::default() });
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    let begun = tokio::time::Instant::now();
    assert!(file.read_whole(0..u64::MAX).await.unwrap() == bytes);
    assert!((50..80).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_store_that_always_takes_long_is_heard_in_the_end() {
    let (odd, store) = odd();
    let first = publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &Options::default());
    fs.view("ns", None).await.unwrap();
    let second = publish(&store, &[("a", body(2, 10))]).await;
    *odd.head_delay.lock().unwrap() = Duration::from_secs(3);
    tokio::time::advance(Duration::from_secs(11)).await;
    assert_eq!(fs.view("ns", None).await.unwrap().version(), first);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(fs.view("ns", None).await.unwrap().version(), second);
}

#[tokio::test]
async fn what_versions_have_in_common_is_fetched_once() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(Arc::clone(&store), &Options { head_ttl: Duration::ZERO, ..Options::default() });
    for number in 2..5 {
        publish(&store, &[("b", body(number, 10))]).await;
        odd.manifests.lock().unwrap().clear();
        fs.view("ns", None).await.unwrap().file("a").unwrap();
        let own = format!("v-{number}.json.gz");
        let expected = if number == 2 { vec![own, "v-1.json.gz".to_string()] } else { vec![own] };
        assert_eq!(*odd.manifests.lock().unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn neighbours_are_requested_together_and_nobody_asks_for_who_is_gone() {
    let (odd, store) = odd();
    publish(&store, &[("a", body(1, 40 * EXTENT))]).await;
    let limits = Limits { in_flight: 1, ..Limits::default() };
    let fs = SeekFs::new(store, &Options { limits, ..Options::default() });
    let file = fs.view("ns", None).await.unwrap().file("a").unwrap();
    let start = |extent: usize| (extent * EXTENT) as u64;
    let ahead = file.fetch_ahead((0..10).rev().map(|extent| start(extent)..start(extent) + 10));
    // It waits for its turn, and gives up.
    let mut other = Box::pin(file.read_whole(start(30)..start(30) + 10));
    assert!(futures_util::poll!(&mut other).is_pending());
    drop(other);
    for extent in 0..10 {
        assert_eq!(file.read_whole(start(extent)..start(extent) + 10).await.unwrap().len(), 10);
    }
    drop(ahead);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(odd.gets.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_hangs_is_waited_for_once() {
    let (odd, store) = odd();
    let version = publish(&store, &[("a", body(1, 10))]).await;
    let fs = SeekFs::new(store, &Options::default());
    fs.view("ns", None).await.unwrap();
    tokio::time::advance(Duration::from_secs(11)).await;
    odd.hides_head.store(true, Ordering::Relaxed);
    // The clock is not the real one: it stands still unless somebody waits.
    let mut waited = Vec::new();
    for _ in 0..3 {
        let begun = tokio::time::Instant::now();
        assert_eq!(fs.view("ns", None).await.unwrap().version(), version);
        waited.push(begun.elapsed().as_millis());
    }
    assert!((1000..1100).contains(&waited[0]) && waited[1..] == [0, 0], "{waited:?}");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
