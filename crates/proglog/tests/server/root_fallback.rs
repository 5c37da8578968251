//! Tiered storage that `fa46388` wrote to the root of a bucket, though its URL had a path.

use std::sync::Arc;

use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use proglog::threads::Threads;
use proglog::tier::{Owner, StoreOptions, Tier, TierError};
use seekfs::store::{Directory, open_prefix};

type Store = Arc<dyn ObjectStore>;

async fn old_bucket() -> Store {
    let golden = Directory::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../lsfs-cli/tests/golden/0.1/lsfs-data/objects"
    ));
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

fn tier(bucket: &Store, prefix: &str, owner: Option<Owner>) -> Arc<Tier> {
    let store = open_prefix(Arc::clone(bucket), prefix).unwrap();
    Tier::new(StoreOptions::new("memory://bucket", store, Threads::here()), owner, lsfs::Env::default())
        .unwrap()
}

async fn publish(tier: &Arc<Tier>) -> Result<(), TierError> {
    let mut publication = tier.begin().await?;
    publication.put(tier.upload("new", "bytes".into(), false).await?);
    publication.publish().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_cluster_whose_id_is_at_the_root_writes_there() {
    for collects_first in [false, true] {
        let bucket = old_bucket().await;
        let (reader, before) = (tier(&bucket, "team/", None), objects(&bucket).await);
        let view = reader.present().await.unwrap().unwrap();
        let id = reader.owner_of(&view).await.unwrap().unwrap();
        for former_ids in [Vec::new(), vec![id.clone()]] {
            let other = tier(&bucket, "team/", Some(Owner { id: "other".to_string(), former_ids }));
            assert!(publish(&other).await.is_err());
            assert!(other.collect_garbage().await.is_err());
        }
        assert_eq!(objects(&bucket).await, before);

        let upgraded = tier(&bucket, "team/", Some(Owner { id, former_ids: Vec::new() }));
        if collects_first {
            upgraded.collect_garbage().await.unwrap();
        }
        publish(&upgraded).await.unwrap();
        // An old node, and a new one after a restart.
        for prefix in ["", "team/"] {
            let view = tier(&bucket, prefix, None).present().await.unwrap().unwrap();
            assert!(view.tree().file("new").is_some(), "{prefix:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_objects_of_tables_are_no_store_and_no_garbage() {
    let bucket: Store = Arc::new(InMemory::new());
    let plain =
        ["", "team/"].map(|prefix| Path::from(format!("{prefix}iceberg/orders/metadata/v1.metadata.json")));
    for path in &plain {
        bucket.put(path, "{}".into()).await.unwrap();
    }
    let cluster = tier(&bucket, "team/", Some(Owner { id: "new".to_string(), former_ids: Vec::new() }));
    publish(&cluster).await.unwrap();
    cluster.collect_garbage().await.unwrap();
    let mut others = Vec::from_iter(objects(&bucket).await.into_iter().map(|meta| meta.location));
    others.retain(|path| !path.as_ref().starts_with("team/namespaces/topics/"));
    assert_eq!(others, plain);
}
