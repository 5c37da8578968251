//! A directory that the storage for openraft 0.10.0-alpha.37 wrote opens under every version of openraft.
//!
//! `tests/golden/openraft-alpha/` is never written again (docs/format.md, "Golden directories"). It is node 1 after a kill.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use lsfs_proof::files_below;
use lsfs_raft::RaftLog;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf};
use openraft::impls::EmptyNode;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::{Config, Entry, EntryPayload, LogId, Membership, StoredMembership, Vote};

use crate::cluster::Cluster;
use crate::machine::{Set, Types};
use crate::storage::{LogStore, SnapshotData, SnapshotStore};
use crate::support::small_options;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../lsfs-raft/tests/golden/openraft-alpha");
const SNAPSHOT: &[u8] = b"early=1\n";

fn id(index: u64) -> LogIdOf<Types> {
    LogId::new(LeaderId { term: if index < 3 { 1 } else { 2 }, node_id: 1 }, index)
}

/// Nodes 1 to 3, with these sets of voters.
fn members(voters: &[&[u64]]) -> Membership<u64, EmptyNode> {
    Membership::new_with_defaults(
        voters.iter().map(|set| BTreeSet::from_iter(set.iter().copied())).collect(),
        1..=3,
    )
}

fn entries() -> Vec<EntryOf<Types>> {
    let set = |word: &str, number| EntryPayload::Normal(Set { word: word.to_string(), number });
    let payloads = [
        EntryPayload::Membership(members(&[&[1, 2]])),
        EntryPayload::Blank,
        set("early", 1),
        EntryPayload::Blank,
        EntryPayload::Membership(members(&[&[1, 2], &[1]])),
        EntryPayload::Membership(members(&[&[1]])),
        set("late", 2),
    ];
    payloads.into_iter().zip(0..).map(|(payload, index)| Entry { log_id: id(index), payload }).collect()
}

fn snapshot_meta() -> SnapshotMetaOf<Types> {
    let last_membership = StoredMembership::new(Some(id(0)), members(&[&[1, 2]]));
    SnapshotMetaOf::<Types> { last_log_id: Some(id(2)), last_membership }
}

fn copy(from: &Path, to: &Path) {
    let is_data = |(path, _): &(PathBuf, _)| !path.ends_with("lock") && !path.ends_with("live");
    for (path, bytes) in files_below(from).into_iter().filter(is_data) {
        let copy = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::write(copy, bytes).unwrap();
    }
}

async fn write(dir: &Path) -> RaftLog {
    let log = RaftLog::open(dir, small_options(0)).unwrap();
    let mut store = LogStore::<Types>::new(&log).unwrap();
    store.save_vote(&Vote::new_committed(2, 1)).await.unwrap();
    store.blocking_append(entries()).await.unwrap();
    store.save_committed(Some(id(5))).await.unwrap();
    let snapshots = SnapshotStore::<Types>::new(&log).unwrap();
    snapshots.build(&snapshot_meta(), |out| out.write_all(SNAPSHOT)).await.unwrap();
    store.purge(id(1)).await.unwrap();
    log
}

#[tokio::test]
#[ignore = "writes the golden directory"]
async fn write_golden_directory() {
    assert!(!Path::new(GOLDEN).exists(), "a golden directory is never written again");
    let dir = tempfile::tempdir().unwrap();
    let _open = write(dir.path()).await;
    copy(dir.path(), Path::new(GOLDEN));
}

#[tokio::test]
async fn the_directory_of_the_alpha_is_read_whole() {
    let dir = tempfile::tempdir().unwrap();
    copy(Path::new(GOLDEN), dir.path());
    let log = RaftLog::open(dir.path(), small_options(0)).unwrap();
    let mut store = LogStore::<Types>::new(&log).unwrap();
    let state = store.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1)), Some(id(6))));
    assert_eq!(store.read_committed().await.unwrap(), Some(id(5)));

    let mut reader = store.get_log_reader().await;
    assert_eq!(reader.read_vote().await.unwrap(), Some(Vote::new_committed(2, 1)));
    assert_eq!(reader.try_get_log_entries(..).await.unwrap(), entries()[2..]);

    let snapshot = SnapshotStore::<Types>::new(&log).unwrap().current().unwrap().unwrap();
    assert_eq!(snapshot.meta, snapshot_meta());
    let SnapshotData::Stored(mut data) = snapshot.snapshot else { panic!("the snapshot is not stored") };
    let mut bytes = Vec::new();
    data.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, SNAPSHOT);
}

#[tokio::test]
async fn values_are_encoded_as_the_alpha_encoded_them() {
    let dir = tempfile::tempdir().unwrap();
    copy(Path::new(GOLDEN), &dir.path().join("old"));
    let contents = |log: RaftLog| {
        let entries = log.read_range(2..7).unwrap().into_iter();
        let entries: Vec<_> = entries.map(|it| (it.term, it.leader, it.kind, it.command)).collect();
        (entries, log.vote().unwrap(), log.snapshot().unwrap())
    };
    let old = RaftLog::open(dir.path().join("old"), small_options(0)).unwrap();
    assert_eq!(contents(write(&dir.path().join("new")).await), contents(old));
}

#[tokio::test]
async fn a_node_continues_from_the_directory_of_the_alpha_and_sends_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_path_buf();
    copy(Path::new(GOLDEN), &root.join("1"));
    let open = move |node: u64| RaftLog::open(root.join(node.to_string()), small_options(0));
    let cluster = Cluster::new(Config::default(), open).unwrap();
    for node in [2, 1] {
        cluster.start(node).await.unwrap();
    }
    cluster.write(3, "new").await.unwrap();
    cluster.agree().await.unwrap();
    let numbers = cluster.network.node(2).unwrap().machine.words().numbers.clone();
    assert_eq!((numbers["early"], numbers["late"], numbers["new-2"]), (1, 2, 2));
    for node in [1, 2] {
        cluster.kill(node).await.unwrap();
    }
}
