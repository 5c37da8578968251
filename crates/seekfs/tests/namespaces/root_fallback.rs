//! A store with the prefix `team/`, in a bucket whose root `fa46388` may have used instead.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use seekfs::layout::Version;
use seekfs::publish::{Changes, Content, GcOptions, Publisher, UploadOptions};
use seekfs::store::{Directory, open_prefix};
use seekfs::{Namespace, namespaces};

use crate::support::{Odd, Oddity};

type Store = Arc<dyn ObjectStore>;

const USE_ROOT: &str = "team/namespaces/.use-root";
const USE_PREFIX: &str = "team/namespaces/.use-prefix";

/// Has three versions of the namespace `data` at its root.
async fn old_bucket() -> Store {
    let golden =
        Directory::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../seekfs-server/tests/golden/layout-1"));
    let (bucket, mut objects) = (InMemory::new(), golden.list(Some(&Path::from("namespaces"))));
    while let Some(meta) = objects.try_next().await.unwrap() {
        let bytes = golden.get(&meta.location).await.unwrap().bytes().await.unwrap();
        bucket.put(&meta.location, bytes.into()).await.unwrap();
    }
    Arc::new(bucket)
}

async fn objects(bucket: &Store) -> Vec<ObjectMeta> {
    bucket.list(None).try_collect().await.unwrap()
}

fn team(bucket: &Store) -> Store {
    open_prefix(Arc::clone(bucket), "team/").unwrap()
}

fn data(store: &Store) -> Namespace {
    Namespace::new(Arc::clone(store), "data").unwrap()
}

async fn head(store: &Store) -> Option<u64> {
    data(store).head().await.unwrap().map(|head| head.version.0)
}

async fn create(bucket: &Store, key: &str) {
    bucket.put(&Path::from(key), "".into()).await.unwrap();
}

async fn publish(store: &Store, path: &str) -> seekfs::Result<u64> {
    let (publisher, mut changes) = (Publisher::new(data(store), Duration::ZERO).await?, Changes::default());
    changes.put(publisher.upload(path, Content::Bytes("new".into()), None, &UploadOptions::default()).await?);
    Ok(publisher.publish(changes, None).await?.0)
}

#[tokio::test]
async fn an_unclaimed_root_is_read_and_never_changed() {
    let bucket = old_bucket().await;
    let (store, before) = (team(&bucket), objects(&bucket).await);
    assert_eq!(namespaces(&*store).await.unwrap(), ["data"]);
    let tree = data(&store).tree(Version(3)).await.unwrap();
    let file = tree.file("a").unwrap();
    assert_eq!(data(&store).read_back(file).await.unwrap(), file.hash);
    for error in [
        publish(&store, "x").await.unwrap_err(),
        data(&store).pin("kept", Some(Version(3))).await.unwrap_err(),
        data(&store).collect_garbage(GcOptions { grace: Duration::ZERO, versions: 0 }).await.unwrap_err(),
        data(&store).delete().await.unwrap_err(),
    ] {
        let text = error.to_string();
        assert!(text.contains(USE_ROOT) && text.contains(USE_PREFIX) && !error.is_temporary(), "{text}");
    }
    assert_eq!(objects(&bucket).await, before);
}

#[tokio::test]
async fn a_claimed_root_is_shared_with_writers_that_ignore_the_prefix() {
    let bucket = old_bucket().await;
    let store = team(&bucket);
    assert_eq!(head(&store).await, Some(3));
    create(&bucket, USE_ROOT).await;
    assert_eq!(publish(&store, "x").await.unwrap(), 4);
    assert_eq!(publish(&bucket, "y").await.unwrap(), 5);
    assert_eq!(head(&team(&bucket)).await, Some(5));
    data(&store).delete().await.unwrap();
    assert_eq!(objects(&bucket).await.len(), 1, "only the marker is left");

    create(&bucket, "team/namespaces/other/HEAD").await;
    assert!(data(&team(&bucket)).head().await.unwrap_err().to_string().contains("has one, too"));
}

#[tokio::test(start_paused = true)]
async fn a_used_prefix_is_separate_from_the_root() {
    for key in [USE_PREFIX, "team/namespaces/other/HEAD"] {
        let bucket = old_bucket().await;
        let reader = team(&bucket);
        assert_eq!(head(&reader).await, Some(3));
        create(&bucket, key).await;
        let mut before = objects(&bucket).await;
        assert_eq!(publish(&team(&bucket), "x").await.unwrap(), 1);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(head(&reader).await, Some(1));
        data(&team(&bucket)).delete().await.unwrap();
        assert_eq!(head(&team(&bucket)).await, None);
        let mut after = objects(&bucket).await;
        for listed in [&mut before, &mut after] {
            listed.retain(|meta| meta.location != Path::from(USE_PREFIX));
        }
        assert_eq!(after, before);
    }
}

#[tokio::test]
async fn a_prefix_stays_separate_after_its_last_namespace_is_deleted() {
    let bucket = old_bucket().await;
    create(&bucket, "team/namespaces/data/HEAD").await;
    data(&team(&bucket)).delete().await.unwrap();
    assert_eq!(publish(&team(&bucket), "x").await.unwrap(), 1);
    assert_eq!(head(&bucket).await, Some(3));
}

#[tokio::test]
async fn a_root_of_a_later_release_is_another_store() {
    let bucket = old_bucket().await;
    assert_eq!(publish(&bucket, "x").await.unwrap(), 4);
    create(&bucket, "namespaces/foreign/pod.yaml").await;
    assert_eq!(publish(&team(&bucket), "y").await.unwrap(), 1);
    assert_eq!(head(&bucket).await, Some(4));
}

#[tokio::test]
async fn a_denied_listing_is_passed_over_and_a_failed_one_is_not() {
    let failing = |bucket: &Store, folder, status| {
        open_prefix(Arc::new(Odd::new(Arc::clone(bucket), Oddity::FailsListing(folder, status))), "team/")
            .unwrap()
    };
    for status in [401, 403] {
        let bucket = old_bucket().await;
        assert!(data(&failing(&bucket, "namespaces", 500)).head().await.unwrap_err().is_temporary());
        assert_eq!(publish(&failing(&bucket, "namespaces", status), "x").await.unwrap(), 1);
        assert_eq!(head(&failing(&bucket, "team/namespaces", status)).await, Some(1));

        let bucket = old_bucket().await;
        create(&bucket, USE_ROOT).await;
        assert_eq!(head(&failing(&bucket, "team/namespaces", status)).await, Some(3));
    }
}
