//! Appends that are larger than the memory they pass through. Commands of this test cannot be decoded, so that only entries
//! kept as they were given can be read.

use std::io;
use std::pin::pin;

use futures_util::{FutureExt, StreamExt};
use lsfs::StreamOptions;
use lsfs_raft::openraft::{LogStore, Stored};
use lsfs_raft::{LogOptions, RaftLog};
use openraft::alias::{EntryOf, LeaderIdOf};
use openraft::entry::RaftEntry;
use openraft::impls::EmptyNode;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::vote::RaftLeaderId;
use openraft::{Entry, LogId};

const COMMAND_BYTES: usize = 1 << 10;
/// The cache has room for about four commands.
const CACHE_BYTES: usize = 4 << 10;

#[derive(Clone, Debug)]
struct Opaque;

impl std::fmt::Display for Opaque {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{COMMAND_BYTES} bytes")
    }
}

impl Stored for Opaque {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend([0; COMMAND_BYTES]);
    }

    fn decode(_bytes: &[u8]) -> io::Result<Self> {
        Err(io::Error::other("a command was decoded"))
    }
}

openraft::declare_raft_types!(
    Types:
        D = Opaque,
        R = (),
        Node = EmptyNode,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

async fn append(store: &mut LogStore<Types>, indexes: std::ops::Range<u64>) {
    let leader = LeaderIdOf::<Types>::new(1, 1).to_committed();
    let entries: Vec<EntryOf<Types>> =
        indexes.map(|index| Entry::new_normal(LogId::new(leader, index), Opaque)).collect();
    store.append(entries, IOFlushed::noop()).await.unwrap();
}

fn open(dir: &tempfile::TempDir, stream: StreamOptions) -> LogStore<Types> {
    let options = LogOptions { first_index: 0, stream, ..LogOptions::default() };
    LogStore::new(&RaftLog::open(dir.path().join("log"), options).unwrap()).unwrap()
}

#[tokio::test]
async fn entries_are_kept_until_the_state_machine_has_read_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(&dir, StreamOptions { cache_bytes: CACHE_BYTES, ..StreamOptions::default() });
    let mut reader = store.get_log_reader().await;

    append(&mut store, 0..200).await;
    // Replication reads first; what it has read is still to be applied.
    assert_eq!(reader.limited_get_log_entries(0, 200).await.unwrap().len(), 200);
    let applied: Vec<_> = reader.entries_stream(0..200).await.collect().await;
    assert!(applied.len() == 200 && applied.iter().all(Result::is_ok), "{applied:?}");

    assert!(reader.try_get_log_entries(0..1).await.is_err(), "an applied entry takes memory");
    assert!(reader.try_get_log_entries(199..200).await.is_ok(), "the newest entry is not in the cache");

    // A state machine that lags does not hold the whole log in memory.
    for first in (200..70_000).step_by(1000) {
        append(&mut store, first..first + 1000).await;
    }
    assert!(
        reader.try_get_log_entries(200..201).await.is_err(),
        "unread entries take memory without a limit"
    );
}

#[tokio::test]
async fn an_append_of_several_buffers_does_not_block_the_executor() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(&dir, StreamOptions { in_flight_bytes: 16 << 10, ..StreamOptions::default() });
    // The first entry of a term is always written by another thread.
    append(&mut store, 0..1).await;
    for first in (1..2000).step_by(40) {
        let mut append = pin!(append(&mut store, first..first + 40));
        // The other thread may have written all of it before the first poll, but not every time.
        if append.as_mut().now_or_never().is_none() {
            return append.await;
        }
    }
    panic!("every append wrote to the disk on the executor's thread");
}

#[tokio::test]
async fn replication_gets_nothing_of_a_range_whose_start_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(&dir, StreamOptions::default());
    let mut reader = store.get_log_reader().await;
    let id = |index| LogId::new(LeaderIdOf::<Types>::new(1, 1).to_committed(), index);
    store
        .append((0..10).map(|index| EntryOf::<Types>::new_blank(id(index))), IOFlushed::noop())
        .await
        .unwrap();
    store.purge(id(4)).await.unwrap();
    for (start, count) in [(3, 0), (5, 5)] {
        assert_eq!(reader.limited_get_log_entries(start, 10).await.unwrap().len(), count, "from {start}");
    }
}
