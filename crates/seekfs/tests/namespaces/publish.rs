//! Publishers that race, die and are told the wrong thing: nothing is lost, and nobody is told that it failed when it has won.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use seekfs::layout::Version;
use seekfs::manifest::Tree;
use seekfs::publish::{Changes, Content, GcOptions, Publisher, UploadOptions};
use seekfs::store::{Directory, open_s3};
use seekfs::{Error, Namespace};

use crate::support::{Odd, Oddity};

async fn publisher(store: Arc<dyn ObjectStore>) -> Publisher {
    Publisher::new(Namespace::new(store, "ns").unwrap(), Duration::ZERO).await.unwrap()
}

async fn upload(publisher: &Publisher, path: &str, text: &str) -> seekfs::manifest::File {
    let content = Content::Bytes(text.as_bytes().to_vec().into());
    publisher.upload(path, content, None, &UploadOptions::default()).await.unwrap()
}

async fn put(publisher: &Publisher, path: &str, text: &str) -> Result<Version, Error> {
    let mut changes = Changes::default();
    changes.put(upload(publisher, path, text).await);
    publisher.publish(changes, None).await
}

async fn present(publisher: &Publisher) -> Tree {
    let head = publisher.namespace().head().await.unwrap().unwrap();
    publisher.namespace().tree(head.version).await.unwrap()
}

/// Each path with its text, read from the store.
async fn read_all(publisher: &Publisher) -> BTreeMap<String, String> {
    let (tree, mut all) = (present(publisher).await, BTreeMap::new());
    for file in tree.files_from("") {
        let key = Path::parse(file.key_in("ns")).unwrap();
        let bytes = publisher.namespace().store().get(&key).await.unwrap().bytes().await.unwrap();
        all.insert(file.path.to_string(), String::from_utf8(bytes.to_vec()).unwrap());
    }
    all
}

#[tokio::test]
async fn versions_follow_one_another_and_old_ones_stay() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    assert_eq!(publisher.namespace().head().await.unwrap(), None);
    let first = put(&publisher, "a", "1").await.unwrap();
    let second = put(&publisher, "b/c", "2").await.unwrap();
    assert_eq!(put(&publisher, "b/c", "2").await.unwrap(), second, "nothing has changed");
    let mut changes = Changes::default();
    changes.remove("a");
    changes.put(upload(&publisher, "a/x", "3").await);
    let third = publisher.publish(changes, None).await.unwrap();
    assert!(first < second && second < third);
    let expected = [("a/x", "3"), ("b/c", "2")].map(|(path, text)| (path.to_string(), text.to_string()));
    assert_eq!(read_all(&publisher).await, BTreeMap::from(expected));
    let old = publisher.namespace().tree(first).await.unwrap();
    assert!(old.file("a").is_some() && old.file("b/c").is_none());
    let newest = present(&publisher).await;
    assert_eq!(newest.manifest().parent, Some(first), "small changes name the complete one");
    let refused = put(&publisher, "b/c/d", "4").await.unwrap_err().to_string();
    assert!(refused.contains("b/c would be a file"), "{refused}");
}

#[tokio::test]
async fn a_change_of_a_path_that_somebody_else_has_changed_fails_alone() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    put(&publisher, "a", "1").await.unwrap();
    let seen = present(&publisher).await;
    put(&publisher, "a", "2").await.unwrap();
    let change = async |path: &str, text| {
        let mut changes = Changes::default();
        changes.put(upload(&publisher, path, text).await);
        publisher.publish(changes, Some(seen.clone())).await
    };
    assert!(matches!(change("a", "3").await, Err(Error::Conflict { .. })));
    change("a", "2").await.unwrap();
    change("b", "3").await.unwrap();
    assert_eq!(read_all(&publisher).await.len(), 2);
}

/// 20 publishers, each with its own view, on a store that does odd things.
async fn race(store: Arc<dyn ObjectStore>) {
    let count = lsfs_proof::budget("SEEKFS_PUBLISHERS", 6, 20) as usize;
    let publishers = (0..count).map(|number| {
        let store = Arc::clone(&store);
        tokio::spawn(async move {
            let publisher = publisher(store).await;
            for turn in 0..3 {
                let (path, text) = (format!("{number}/{turn}"), format!("{number} {turn}"));
                put(&publisher, &path, &text).await.unwrap_or_else(|error| panic!("{path}: {error}"));
            }
        })
    });
    for publisher in publishers.collect::<Vec<_>>() {
        publisher.await.unwrap();
    }
    let all = read_all(&publisher(store).await).await;
    assert_eq!(all.len(), 3 * count);
    assert!(all.iter().all(|(path, text)| path.replace('/', " ") == *text));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_publishers_lose_nothing_in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    race(Arc::new(Directory::new(dir.path()))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_publishers_lose_nothing_on_an_s3_server() {
    let dir = tempfile::tempdir().unwrap();
    race(open_s3(&crate::support::start_s3(dir.path()).await).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swap_that_succeeds_and_is_answered_with_an_error_has_won() {
    race(Arc::new(Odd::new(InMemory::new(), Oddity::SwapsAndFails))).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_away_after_a_swap_is_waited_for() {
    let publisher = publisher(Arc::new(Odd::new(InMemory::new(), Oddity::SwapsAndIsAway))).await;
    put(&publisher, "a", "1").await.unwrap();
    assert_eq!(put(&publisher, "a", "2").await.unwrap(), Version(2));
}

#[tokio::test]
async fn nothing_is_published_into_a_namespace_that_was_deleted_meanwhile() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    put(&publisher, "a", "1").await.unwrap();
    let base = present(&publisher).await;
    let mut changes = Changes::default();
    changes.put(upload(&publisher, "b", "2").await);
    publisher.namespace().delete().await.unwrap();
    let deleted = publisher.publish(changes.clone(), Some(base.clone())).await;
    assert!(matches!(deleted, Err(Error::Deleted)), "{deleted:?}");
    put(&publisher, "a", "of others").await.unwrap();
    let deleted = publisher.publish(changes, Some(base)).await;
    assert!(matches!(deleted, Err(Error::Deleted)), "{deleted:?}");
}

#[tokio::test]
async fn what_is_being_removed_cannot_be_pinned() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    for text in ["1", "2"] {
        put(&publisher, "a", text).await.unwrap();
    }
    // As garbage collection says it.
    let removing = Path::from("namespaces/ns/garbage");
    let key = "{\"namespaces/ns/manifests/v-1.json.gz\": 0}";
    namespace.store().put(&removing, key.into()).await.unwrap();
    assert!(matches!(namespace.pin("old", Some(Version(1))).await, Err(Error::NotFound(_))));
    namespace.pin("new", Some(Version(2))).await.unwrap();
    assert_eq!(namespace.pins().await.unwrap().into_keys().collect::<Vec<_>>(), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn connections_that_break_stop_no_publisher() {
    let store = Arc::new(Odd::new(InMemory::new(), Oddity::BreaksConnections));
    for number in 0..20 {
        let publisher = publisher(Arc::clone(&store) as _).await;
        put(&publisher, &number.to_string(), "text").await.unwrap();
        assert_eq!(read_all(&publisher).await.len(), number + 1);
    }
}

#[tokio::test]
async fn a_publisher_that_dies_before_its_swap_leaves_a_number_that_nobody_names() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let publisher = publisher(Arc::clone(&store)).await;
    let first = put(&publisher, "a", "1").await.unwrap();
    for version in [1, 3, 4, 5, 6, 7, 20].map(|later| first.0 + later) {
        let key = seekfs::layout::manifest_version_key("ns", seekfs::layout::Version(version));
        let key = Path::parse(key).unwrap();
        store.put_opts(&key, "left behind".into(), PutMode::Create.into()).await.unwrap();
    }
    // The next few numbers are tried, and then one above all.
    assert_eq!(put(&publisher, "b", "2").await.unwrap().0, first.0 + 2);
    assert_eq!(put(&publisher, "c", "3").await.unwrap().0, first.0 + 21);
    assert_eq!(read_all(&publisher).await.len(), 3);
}

#[tokio::test]
async fn a_store_that_ignores_conditions_is_refused() {
    for (oddity, name) in
        [(Oddity::IgnoresIfMatch, "If-Match"), (Oddity::IgnoresIfNoneMatch, "If-None-Match")]
    {
        let namespace = Namespace::new(Arc::new(Odd::new(InMemory::new(), oddity)), "ns").unwrap();
        let refused = Publisher::new(namespace, Duration::ZERO).await.map(drop).unwrap_err().to_string();
        assert!(refused.contains(name), "{refused}");
    }
}

#[tokio::test]
async fn a_large_file_goes_up_in_parts_and_one_that_changes_meanwhile_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("large");
    let bytes: Vec<u8> = (0..40_000_000u32).map(|at| (at / 3) as u8).collect();
    std::fs::write(&path, &bytes).unwrap();
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    let options = UploadOptions::default();
    let file = publisher.upload("large", Content::File(path.clone()), None, &options).await.unwrap();
    assert_eq!((file.size, file.pages.len(), file.has_checksums), (40_000_000, 5, true));
    let key = Path::parse(file.key_in("ns")).unwrap();
    assert!(namespace.store().get(&key).await.unwrap().bytes().await.unwrap() == bytes);
    let checksums = Path::parse(seekfs::layout::checksums_key(key.as_ref())).unwrap();
    assert_eq!(namespace.store().head(&checksums).await.unwrap().size, 4 * 40_000_000u64.div_ceil(65_536));
    // What an interrupted publisher has left is used.
    let again = publisher.upload("large", Content::File(path.clone()), None, &options).await.unwrap();
    assert_eq!(again, file);
    // An object that is older, and that nobody names, may be about to be removed.
    let options = UploadOptions { resume_within: Duration::ZERO, ..options };
    let again = publisher.upload("large", Content::File(path), None, &options).await.unwrap();
    assert!(again.key_in("ns").ends_with("-2"));
}

#[tokio::test]
async fn garbage_goes_and_what_versions_and_pins_name_stays() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    let first = put(&publisher, "a", "1").await.unwrap();
    let second = put(&publisher, "a", "2").await.unwrap();
    for text in ["3", "4"] {
        put(&publisher, "a", text).await.unwrap();
    }
    upload(&publisher, "b", "nobody names it").await;
    // A publisher was killed while it tried what the store can do.
    let tried = Path::from("namespaces/ns/uploads/try-0123456789abcdef");
    namespace.store().put(&tried, "1".into()).await.unwrap();
    namespace.pin("model", Some(first)).await.unwrap();
    let count = async || namespace.store().list(None).count().await;
    let options = GcOptions { grace: Duration::from_secs(3600), versions: 0 };
    let report = namespace.collect_garbage(options).await.unwrap();
    assert_eq!((report.noted, report.removed), (2, 0), "two versions are old, and all files are young");
    let options = GcOptions { grace: Duration::ZERO, ..options };
    let report = namespace.collect_garbage(options).await.unwrap();
    assert!(report.noted > 0 && report.removed == 2, "{report:?}");
    let before = count().await;
    let report = namespace.collect_garbage(options).await.unwrap();
    assert_eq!((report.noted, before - count().await), (0, report.removed));
    assert!(namespace.store().head(&tried).await.is_err());
    assert_eq!(read_all(&publisher).await["a"], "4");
    assert!(namespace.tree(first).await.unwrap().file("a").is_some(), "it is pinned");
    assert!(matches!(namespace.tree(second).await, Err(Error::NotFound(_))));
    assert_eq!(namespace.pins().await.unwrap()["model"], first);
    namespace.pin("model", None).await.unwrap();
    assert!(matches!(namespace.pin("model", None).await, Err(Error::NotFound(_))));
    assert!(matches!(namespace.pin("x", Some(second)).await, Err(Error::NotFound(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_restored_is_whole_also_beside_garbage_collection() {
    let (mut restored, rounds) = (0, lsfs_proof::budget("SEEKFS_RESTORES", 20, 200));
    for _ in 0..rounds {
        let publisher = publisher(Arc::new(InMemory::new())).await;
        for text in ["1", "2", "3"] {
            for path in ["a", "b"] {
                put(&publisher, path, text).await.unwrap();
            }
        }
        let namespace = publisher.namespace().clone();
        let options = GcOptions { grace: Duration::ZERO, versions: 0 };
        namespace.collect_garbage(options).await.unwrap();
        let collecting = tokio::spawn(async move { namespace.collect_garbage(options).await });
        let version = publisher.restore(Version(2)).await;
        collecting.await.unwrap().unwrap();
        match &version {
            Ok(_) => assert_eq!(read_all(&publisher).await.into_values().collect::<Vec<_>>(), ["1", "1"]),
            Err(error) => assert!(matches!(error, Error::NotFound(_)), "{error}"),
        }
        restored += usize::from(version.is_ok());
        assert_eq!(publisher.namespace().pins().await.unwrap().len(), 0);
    }
    eprintln!("{restored} of {rounds} were restored");
}

#[tokio::test]
async fn what_was_restored_while_garbage_was_looked_for_is_none() {
    let store = Arc::new(Odd::new(InMemory::new(), Oddity::None));
    let publisher = publisher(Arc::clone(&store) as _).await;
    for text in ["1", "2", "3"] {
        put(&publisher, "a", text).await.unwrap();
    }
    let namespace = publisher.namespace().clone();
    let options = GcOptions { grace: Duration::ZERO, versions: 0 };
    namespace.collect_garbage(options).await.unwrap();
    let (stopped, begun) = (store.notes.lock().await, store.notes_begun.load(Ordering::Relaxed));
    let collecting = tokio::spawn(async move { namespace.collect_garbage(options).await });
    while store.notes_begun.load(Ordering::Relaxed) == begun {
        tokio::task::yield_now().await;
    }
    publisher.restore(Version(2)).await.unwrap();
    drop(stopped);
    collecting.await.unwrap().unwrap();
    assert_eq!(read_all(&publisher).await["a"], "2");
}

#[tokio::test]
async fn what_was_restored_waits_as_long_as_other_old_versions() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    for text in ["1", "2", "3"] {
        put(&publisher, "a", text).await.unwrap();
    }
    let options = GcOptions { grace: Duration::ZERO, versions: 0 };
    namespace.collect_garbage(options).await.unwrap();
    let restored = publisher.restore(Version(2)).await.unwrap();
    put(&publisher, "a", "4").await.unwrap();
    namespace.collect_garbage(options).await.unwrap();
    // Its manifest is there, so its files must be.
    let tree = namespace.tree(restored).await.unwrap();
    namespace.read_back(tree.file("a").unwrap()).await.unwrap();
    namespace.collect_garbage(options).await.unwrap();
    assert!(matches!(namespace.tree(restored).await, Err(Error::NotFound(_))));
}

#[tokio::test]
async fn a_version_whose_files_are_gone_is_not_restored() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    put(&publisher, "a", "1").await.unwrap();
    put(&publisher, "a", "2").await.unwrap();
    let old = namespace.tree(Version(1)).await.unwrap().file("a").unwrap().key_in("ns");
    namespace.store().delete(&Path::from(old)).await.unwrap();
    assert!(matches!(publisher.restore(Version(1)).await, Err(Error::NotFound(_))));
    assert_eq!(read_all(&publisher).await["a"], "2");
    let left = namespace.store().list(Some(&Path::from("namespaces/ns/uploads"))).count().await;
    assert_eq!(left, 0, "the version is let go");
}

#[tokio::test]
async fn nothing_is_published_into_a_namespace_that_is_half_deleted() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let store = publisher.namespace().store();
    put(&publisher, "a", "1").await.unwrap();
    // As `delete` does it, and no further.
    store.put(&Path::from("namespaces/ns/deleting"), "now".into()).await.unwrap();
    store.delete(&Path::from("namespaces/ns/HEAD")).await.unwrap();
    assert!(matches!(put(&publisher, "b", "2").await, Err(Error::Deleting)));
    publisher.namespace().delete().await.unwrap();
    assert_eq!(store.list(None).count().await, 0);
    assert_eq!(put(&publisher, "b", "2").await.unwrap(), Version(1));
}

#[tokio::test]
async fn what_one_collection_removes_is_not_kept_by_another() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    let namespace = publisher.namespace();
    for text in ["1", "2", "3"] {
        put(&publisher, "a", text).await.unwrap();
    }
    let key = "{\"namespaces/ns/manifests/v-2.json.gz\": 0}";
    namespace.store().put(&Path::from("namespaces/ns/garbage"), key.into()).await.unwrap();
    namespace.collect_garbage(GcOptions::default()).await.unwrap();
    assert!(matches!(namespace.pin("old", Some(Version(2))).await, Err(Error::NotFound(_))));
}

#[tokio::test]
async fn uploads_that_were_collected_before_they_were_published_are_noticed() {
    let publisher = publisher(Arc::new(InMemory::new())).await;
    put(&publisher, "a", "1").await.unwrap();
    let mut changes = Changes::default();
    changes.put(upload(&publisher, "b", "2").await);
    let options = GcOptions { grace: Duration::ZERO, versions: 0 };
    for _noted_then_removed in 0..2 {
        publisher.namespace().collect_garbage(options).await.unwrap();
        let error = publisher.publish(changes.clone(), None).await.unwrap_err();
        assert!(matches!(&error, Error::Collected(path) if path == "b"), "{error}");
    }
    put(&publisher, "b", "2").await.unwrap();
    assert_eq!(read_all(&publisher).await["b"], "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_collected_beside_publishers_and_nothing_named_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> = Arc::new(Directory::new(dir.path()));
    let collecting = {
        let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
        tokio::spawn(async move {
            // Longer than an upload waits here for its version.
            let options = GcOptions { grace: Duration::from_secs(60), versions: 3 };
            loop {
                namespace.collect_garbage(options).await.unwrap();
            }
        })
    };
    race(Arc::clone(&store)).await;
    assert!(!collecting.is_finished(), "it has failed");
    collecting.abort();
    let publisher = publisher(store).await;
    let all = read_all(&publisher).await;
    for _ in 0..2 {
        let options = GcOptions { grace: Duration::ZERO, versions: 0 };
        publisher.namespace().collect_garbage(options).await.unwrap();
    }
    assert_eq!(read_all(&publisher).await, all);
}
