//! What is stored of a batch, and what a fetch brings.

use fetch_request::FetchPartition;
use proglog::batch::{BatchHeader, Batches};

use super::wire::{connect, hear, send};
use super::*;
use crate::command::{self, Serving};
use crate::running::until;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

pub(super) fn from(offset: i64) -> FetchPartition {
    with!(FetchPartition, fetch_offset: offset, partition_max_bytes: 1 << 20)
}

pub(super) fn fetching(topic: &str, partitions: Vec<FetchPartition>) -> FetchRequest {
    with!(FetchRequest, session_id: -1, topics: one!(fetch_request::FetchTopic, topic: name(topic), partitions: partitions))
}

pub(super) async fn fetch(at: &str, topic: &str, asked: FetchPartition) -> fetch_response::PartitionData {
    call(at, 12, fetching(topic, vec![asked])).await.responses.remove(0).partitions.remove(0)
}

/// Each batch with the times of its records.
pub(super) fn batches(data: &fetch_response::PartitionData) -> Vec<(BatchHeader, Vec<i64>)> {
    let batches =
        Batches::new(data.records.as_deref().unwrap(), usize::MAX).map(Result::unwrap).map(|batch| {
            let (header, mut buffer) = (*batch.header(), Vec::new());
            (
                header,
                batch
                    .records(usize::MAX, &mut buffer)
                    .unwrap()
                    .map(|record| header.timestamp_of(&record.unwrap()))
                    .collect(),
            )
        });
    batches.collect()
}

/// The error, the offset and its epoch.
pub(super) async fn look_up(at: &str, timestamp: i64, epoch: i32) -> (String, i64, i32) {
    let asked =
        one!(list_offsets_request::ListOffsetsPartition, timestamp: timestamp, current_leader_epoch: epoch);
    let request = with!(ListOffsetsRequest, topics: one!(list_offsets_request::ListOffsetsTopic, name: name("t"), partitions: asked));
    let found = call(at, 6, request).await.topics.remove(0).partitions.remove(0);
    (said(found.error_code), found.offset, found.leader_epoch)
}

pub(super) fn trimming(topic: &str, offsets: &[i64]) -> DeleteRecordsRequest {
    let partitions =
        offsets.iter().map(|offset| with!(delete_records_request::DeleteRecordsPartition, offset: *offset));
    with!(DeleteRecordsRequest, topics: one!(delete_records_request::DeleteRecordsTopic, name: name(topic), partitions: partitions.collect()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_keep_their_times_whatever_the_header_says() {
    let (_dir, running, at) = start().await;
    let now = running.node.now_ms();
    let claiming = |newest: i64, times: &[i64]| {
        let mut batch = batch_at(times);
        batch[35..43].copy_from_slice(&newest.to_be_bytes());
        let checksum = crc_fast::crc32_iscsi(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        batch
    };
    create(&at, "t", "").await;
    for newest in [-1, 10, now + DAY_MS] {
        let offset = produce(&at, "t", claiming(newest, &[10, 50, 20])).await.base_offset;
        let (header, times) = batches(&fetch(&at, "t", from(offset)).await).remove(0);
        assert_eq!((header.max_timestamp, times), (50, vec![10, 50, 20]));
    }
    assert_eq!(
        said(produce(&at, "t", claiming(10, &[10, now + DAY_MS])).await.error_code),
        "InvalidTimestamp"
    );
    let offset = produce(&at, "t", batch_at(&[-1])).await.base_offset;
    let (header, times) = batches(&fetch(&at, "t", from(offset)).await).remove(0);
    assert!(times == [-1] && header.max_timestamp >= now, "retention needs a time: {header:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_bad_record_is_named() {
    let (_dir, running, at) = start().await;
    let (now, key) = (running.node.now_ms(), Some("key"));
    create(
        &at,
        "t",
        "cleanup.policy=compact message.timestamp.before.max.ms=3600000 max.decompressed.message.bytes=1100",
    )
    .await;
    for (records, error, named) in [
        ([(None, now), (key, now), (None, now)], "InvalidRecord", [0, 2]),
        ([(key, now), (None, now), (key, now - DAY_MS)], "InvalidTimestamp", [1, 2]),
        ([(Some(&"k".repeat(200)[..]), now), (key, now + DAY_MS), (key, now)], "InvalidTimestamp", [0, 1]),
    ] {
        let answer = produce(&at, "t", batch_of(Compression::Lz4, Producer::NONE, &records)).await;
        assert_eq!(said(answer.error_code), error);
        assert!(answer.record_errors.iter().map(|error| error.batch_index).eq(named), "{answer:?}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_stores_batches_in_its_compression() {
    let (_dir, running, at) = start().await;
    let batch = |compression| batch_of(compression, Producer::NONE, &[(None, 9), (None, 5)]);
    for (topic, wanted) in ["uncompressed", "gzip", "snappy", "lz4", "zstd"].into_iter().zip(Compression::ALL)
    {
        create(&at, topic, &format!("compression.type={topic} compression.gzip.level=9")).await;
        for sent in Compression::ALL {
            let offset = produce(&at, topic, batch(sent)).await.base_offset;
            let (header, times) = batches(&fetch(&at, topic, from(offset)).await).remove(0);
            assert_eq!((header.compression, times), (wanted, vec![9, 5]));
        }
    }
    create(&at, "small", "compression.type=uncompressed max.message.bytes=500").await;
    assert_eq!(said(produce(&at, "small", batch(Compression::Zstd)).await.error_code), "MessageTooLarge");
    let too_old = call(&at, 6, producing("zstd", 0, batch(Compression::Zstd))).await;
    assert_eq!(said(produced(too_old).error_code), "UnsupportedCompressionType");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_batch_exceeds_the_limits_of_a_fetch() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    for index in [0, 0, 1, 1] {
        call(&at, 9, producing("t", index, batch_at(&[1]))).await;
    }
    for (first, of_each, of_all, expected) in [
        (0, 10, 9000, [1, 0]),
        (0, 1500, 9000, [1, 1]),
        (0, 9000, 2500, [2, 0]),
        (0, 9000, 3500, [2, 1]),
        (2, 0, 0, [0, 1]),
    ] {
        let both =
            [from(first), from(0).with_partition(1)].map(|asked| asked.with_partition_max_bytes(of_each));
        let answer = call(&at, 12, fetching("t", both.into()).with_max_bytes(of_all)).await;
        let counts: Vec<_> = answer.responses[0].partitions.iter().map(|data| batches(data).len()).collect();
        assert_eq!(counts, expected, "{of_each} of each, {of_all} of all");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_topic_keeps_its_last_values_and_sends_no_empty_batches() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0").await;
    for (base_sequence, key) in (0..).zip(["first", "k", "k", "k", "k"]) {
        produce(
            &at,
            "t",
            batch_of(Compression::None, Producer { id: 1, epoch: 0, base_sequence }, &[(Some(key), 1)]),
        )
        .await;
    }
    let offsets = async |asked| {
        batches(&fetch(&at, "t", asked).await)
            .iter()
            .map(|(header, _)| header.base_offset)
            .collect::<Vec<_>>()
    };
    until("the compaction", async || offsets(from(0)).await == [0, 4]).await;
    assert_eq!(offsets(from(1).with_partition_max_bytes(1)).await, [4]);
    assert_eq!(
        said(call(&at, 2, trimming("t", &[-1])).await.topics[0].partitions[0].error_code),
        "PolicyViolation"
    );
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_allow_trimming_compacted_topics() {
    let dir = tempfile::tempdir().unwrap();
    let mut serve = command::proglog(&["serve", "--rpc-port", "0", "--trim-compacted", "true"]);
    let serving = Serving::spawn(serve.arg("--data-dir").arg(dir.path()));
    let at = &serving.server;
    create(at, "t", "cleanup.policy=compact").await;
    let batch = batch_of(Compression::None, Producer::NONE, &[(Some("a"), 1), (Some("b"), 1)]);
    assert_eq!(said(produce(at, "t", batch).await.error_code), "ok");
    let trimmed = call(at, 2, trimming("t", &[1])).await.topics.remove(0).partitions.remove(0);
    assert_eq!((trimmed.error_code, trimmed.low_watermark), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn epochs_are_those_of_the_records_and_of_the_leader() {
    let (dir, running, at) = start().await;
    create(&at, "t", "").await;
    produce(&at, "t", batch_at(&[1, 2])).await;
    let (_, _, first) = look_up(&at, -1, -1).await;
    running.stop().await;
    let running = Running::start(dir.path()).await;
    let at = running.address();
    produce(&at, "t", batch_at(&[3, 4])).await;
    let (_, _, second) = look_up(&at, -1, -1).await;
    assert_eq!(look_up(&at, -2, second).await, ("ok".to_string(), 0, first));
    assert_eq!(look_up(&at, -3, second).await.0, "UnsupportedVersion");
    for (epoch, error) in [(first, "FencedLeaderEpoch"), (second, "ok"), (second + 1, "UnknownLeaderEpoch")] {
        assert_eq!(look_up(&at, -1, epoch).await.0, error);
        assert_eq!(said(fetch(&at, "t", from(0).with_current_leader_epoch(epoch)).await.error_code), error);
    }
    assert_eq!(batches(&fetch(&at, "t", from(2).with_last_fetched_epoch(first)).await).len(), 1);
    let end = fetch(&at, "t", from(3).with_last_fetched_epoch(first)).await.diverging_epoch;
    assert_eq!((end.epoch, end.end_offset), (first, 2));
    call(&at, 2, trimming("t", &[4, 2])).await;
    assert_eq!(look_up(&at, -2, -1).await, ("ok".to_string(), 2, second), "the last entry counts");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_does_not_overtake_an_earlier_request() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    produce(&at, "t", batch_at(&[1])).await;
    let mut stream = connect(&running).await;
    send(&mut stream, 12, &fetching("t", vec![from(1)]).with_max_wait_ms(200).with_min_bytes(1)).await;
    send(&mut stream, 2, &trimming("t", &[-1])).await;
    send(&mut stream, 9, &producing("t", 0, batch_at(&[2]))).await;
    hear::<FetchRequest>(&mut stream, 12).await;
    assert_eq!(
        hear::<DeleteRecordsRequest>(&mut stream, 2).await.unwrap().topics[0].partitions[0].low_watermark,
        1
    );
    let last = produced(hear::<ProduceRequest>(&mut stream, 9).await.unwrap());
    assert_eq!((last.base_offset, last.log_start_offset), (1, 1));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn retention_acts_on_a_quiet_topic() {
    let (_dir, running, at) = start().await;
    let now = running.node.now_ms();
    create(&at, "t", "retention.ms=3600000").await;
    for time in [now - DAY_MS, now - DAY_MS, -1, now - DAY_MS, now] {
        produce(&at, "t", batch_at(&[time])).await;
    }
    until("the first two are deleted", async || look_up(&at, -2, -1).await.1 == 2).await;
    running.stop().await;
}
