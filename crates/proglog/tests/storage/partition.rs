//! A partition on a real disk: batches get offsets, and are read back, also after a restart.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lsfs::{Env, StreamOptions};
use proglog::batch::{BatchFault, Batches, Producer};
use proglog::partition::{FetchError, Partition, ProduceError, Refusal};
use proglog::raft::GroupOptions;

use crate::support::{batch, read_from, timed_batch};

async fn open(dir: &Path) -> Partition {
    let options = GroupOptions {
        env: Env::default(),
        node_id: 1,
        stream: StreamOptions::default(),
        metrics: Arc::default(),
    };
    Partition::open(dir, options, None).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_produced_is_read_back_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    assert_eq!(partition.produce(batch(Producer::NONE, &[b"a", b"b"])).await.unwrap(), 0);
    assert_eq!(partition.produce(batch(Producer::NONE, &[b"c"])).await.unwrap(), 2);
    let expected = vec![(0, b"a".to_vec()), (1, b"b".to_vec()), (2, b"c".to_vec())];
    assert_eq!(read_from(&partition, 0, 1).await, expected);
    assert_eq!(read_from(&partition, 1, 1 << 20).await, expected[1..]);
    assert!(matches!(
        partition.fetch(4, 1, 1).await,
        Err(FetchError::OutOfRange { offset: 4, start: 0, next: 3 })
    ));
    partition.stop().await.unwrap();

    let partition = open(dir.path()).await;
    assert_eq!(partition.produce(batch(Producer::NONE, &[b"d"])).await.unwrap(), 3);
    assert_eq!(read_from(&partition, 2, 1 << 20).await, [(2, b"c".to_vec()), (3, b"d".to_vec())]);
    partition.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_producers_get_dense_offsets() {
    let dir = tempfile::tempdir().unwrap();
    let partition = Arc::new(open(dir.path()).await);
    let producers = (0..16).map(|producer: usize| {
        let partition = Arc::clone(&partition);
        tokio::spawn(async move {
            let mut offsets = Vec::new();
            for n in 0..50 {
                let value = format!("{producer} {n}");
                let values = vec![value.as_bytes(); 1 + n % 3];
                let offset = partition.produce(batch(Producer::NONE, &values)).await.unwrap();
                offsets
                    .extend((offset..).take(values.len()).map(|offset| (offset, value.clone().into_bytes())));
            }
            offsets
        })
    });
    let mut produced = BTreeSet::new();
    for producer in producers.collect::<Vec<_>>() {
        produced.extend(producer.await.unwrap());
    }
    let read = read_from(&partition, 0, 3000).await;
    assert!(read.iter().map(|(offset, _)| *offset).eq(0..read.len() as i64));
    assert_eq!(read, produced.into_iter().collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_batch_gets_its_first_offset_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let producer = |base_sequence| Producer { id: 7, epoch: 0, base_sequence };
    let partition = open(dir.path()).await;
    assert_eq!(partition.produce(batch(producer(0), &[b"a"])).await.unwrap(), 0);
    assert_eq!(partition.produce(batch(producer(1), &[b"b"])).await.unwrap(), 1);
    assert_eq!(partition.produce(batch(producer(0), &[b"a"])).await.unwrap(), 0);
    partition.stop().await.unwrap();
    let partition = open(dir.path()).await;
    assert_eq!(partition.produce(batch(producer(1), &[b"b"])).await.unwrap(), 1);
    let gap = partition.produce(batch(producer(3), &[b"d"])).await;
    assert_eq!(gap, Err(ProduceError::Refused(Refusal::Gap { found: 3, expected: 2 })));
    assert_eq!(partition.produce(batch(producer(2), &[b"c"])).await.unwrap(), 2);
    assert_eq!(partition.next_offset(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_whole_and_sound_batch_is_taken() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    let sound = batch(Producer::NONE, &[b"value"]);
    let mut damaged = sound.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let refused = partition.produce(damaged).await;
    assert!(matches!(refused, Err(ProduceError::Batch(BatchFault::Checksum { .. }))), "{refused:?}");
    let mut two = sound.clone();
    two.extend_from_slice(&sound);
    assert_eq!(partition.produce(two).await, Err(ProduceError::Batch(BatchFault::Rest(sound.len()))));
    assert_eq!(partition.produce(sound).await, Ok(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_give_their_space_back() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    let value = vec![7; 1 << 20];
    for _ in 0..40 {
        partition.produce(batch(Producer::NONE, &[&value])).await.unwrap();
    }
    assert_eq!(partition.trim(30).await.unwrap(), 30);
    assert!(matches!(partition.fetch(29, 1, 1).await, Err(FetchError::OutOfRange { start: 30, .. })));
    assert_eq!(read_from(&partition, 30, 1 << 20).await.len(), 10);
    let begun = Instant::now();
    while partition.stored_bytes().unwrap() > 15 << 20 {
        assert!(begun.elapsed() < Duration::from_secs(30), "the log is not purged");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    partition.stop().await.unwrap();
    let partition = open(dir.path()).await;
    assert_eq!((partition.start_offset(), partition.next_offset()), (30, 40));
    assert_eq!(read_from(&partition, 30, 1 << 20).await.len(), 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_by_time_deletes_what_is_older() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    partition.produce(batch(Producer::NONE, &[b"a"])).await.unwrap();
    assert_eq!(partition.end_of_old(None, Some(1000)), None);
    assert_eq!(partition.start_offset(), 0, "its record is just as new as that");
    partition.trim(partition.end_of_old(None, Some(1001)).unwrap()).await.unwrap();
    assert_eq!(partition.start_offset(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_record_is_one_that_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    assert_eq!(partition.find_newest().await.unwrap(), None);
    for timestamps in [[5, 90], [80, 20], [30, 70]] {
        partition.produce(timed_batch(&timestamps)).await.unwrap();
    }
    for (start, expected) in [(0, Some(1)), (2, Some(2)), (3, Some(5)), (5, Some(5)), (6, None)] {
        partition.trim(start).await.unwrap();
        let found = partition.find_newest().await.unwrap();
        assert_eq!(found.map(|found| found.offset), expected, "from {start} on");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_epoch_ends_where_the_next_leader_begins() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    partition.produce(batch(Producer::NONE, &[b"a", b"b"])).await.unwrap();
    let first = partition.leader_epoch().unwrap();
    partition.stop().await.unwrap();
    let partition = open(dir.path()).await;
    partition.produce(batch(Producer::NONE, &[b"c"])).await.unwrap();
    let second = partition.leader_epoch().unwrap();
    assert!(second > first);
    assert_eq!(partition.end_of_epoch(first).await.unwrap(), Some((first, 2)));
    assert_eq!(partition.end_of_epoch(second).await.unwrap(), Some((second, 3)));
    assert_eq!(partition.end_of_epoch(second + 1).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_comes_back_also_if_the_node_stops_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    for _ in 0..40 {
        partition.produce(batch(Producer::NONE, &[&[7; 1 << 20]])).await.unwrap();
    }
    let before = partition.stored_bytes().unwrap();
    partition.trim(40).await.unwrap();
    partition.stop().await.unwrap();

    let partition = open(dir.path()).await;
    let begun = Instant::now();
    while partition.stored_bytes().unwrap() > before / 2 {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "{} bytes are left",
            partition.stored_bytes().unwrap()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    partition.stop().await.unwrap();
}

/// Changes some bytes of the only file that has them.
fn damage(dir: &Path, marker: &[u8]) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            return damage(&path, marker);
        }
        let mut bytes = std::fs::read(&path).unwrap();
        let Some(at) = bytes.windows(marker.len()).position(|window| window == marker) else { return false };
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        true
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_before_and_after_damaged_ones_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let partition = open(dir.path()).await;
    let value = |number: i64| format!("record {number} {}", "x".repeat(20_000)).into_bytes();
    for number in 0..60 {
        let offset = partition.produce(batch(Producer::NONE, &[&value(number)])).await.unwrap();
        assert_eq!(offset, number);
    }
    partition.stop().await.unwrap();
    assert!(damage(dir.path(), b"record 24 "));

    let partition = open(dir.path()).await;
    for (from, until) in [(0, 24), (20, 24), (25, 60), (59, 60)] {
        let mut next = from;
        while next < until {
            let fetched = partition.fetch(next, 1 << 20, 1 << 20).await.unwrap();
            for batch in Batches::new(&fetched, usize::MAX) {
                assert_eq!(batch.unwrap().header().base_offset, next);
                next += 1;
            }
        }
    }
    assert!(matches!(partition.fetch(24, 1, 1 << 20).await, Err(FetchError::Read(_))));
    partition.stop().await.unwrap();
}
