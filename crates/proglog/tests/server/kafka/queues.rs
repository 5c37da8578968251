//! Records of share groups where they meet other features. The comparison with Kafka has the rules of single requests.

use std::ops::RangeInclusive;

use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use tokio::net::TcpStream;

use super::records::{batches, fetch, from};
use super::transactions::Transactional;
use super::wire::{ask, connect, hear, send};
use super::*;
use crate::command::pipe;
use crate::running::{stop_all, until};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const EARLIEST: &str = "share.auto.offset.reset=earliest";

type Acquired = Vec<(RangeInclusive<i64>, i16)>;

/// A member of the group `q` that reads partition 0 of `t`.
struct Worker {
    stream: TcpStream,
    request: ShareFetchRequest,
}

impl Worker {
    async fn new(running: &Running, member: &str) -> Worker {
        let topic_id = describe(&running.address(), "t").await.topic_id;
        let topics = one!(FetchTopic, topic_id: topic_id, partitions: vec![FetchPartition::default()]);
        let request = with!(ShareFetchRequest, group_id: Some(name("q")), member_id: Some(name(member)), topics: topics);
        Worker { stream: connect(running).await, request }
    }

    fn next(&mut self, max_records: i32, max_wait_ms: i32) -> ShareFetchRequest {
        let request = self.request.clone().with_max_records(max_records).with_max_wait_ms(max_wait_ms);
        self.request.share_session_epoch += 1;
        request
    }

    async fn fetch_within(&mut self, max_records: i32, max_wait_ms: i32) -> Result<Acquired, String> {
        let request = self.next(max_records, max_wait_ms);
        acquired(ask(&mut self.stream, 1, &request).await.unwrap())
    }

    /// Waits for records.
    async fn fetch(&mut self, max_records: i32) -> Acquired {
        self.fetch_within(max_records, 60_000).await.unwrap()
    }

    async fn acknowledge(&mut self, offsets: RangeInclusive<i64>, kind: i8) -> String {
        let mut request = self.next(0, 0);
        request.topics[0].partitions[0].acknowledgement_batches = one!(AcknowledgementBatch, first_offset: *offsets.start(), last_offset: *offsets.end(), acknowledge_types: vec![kind]);
        said(
            ask(&mut self.stream, 1, &request).await.unwrap().responses[0].partitions[0]
                .acknowledge_error_code,
        )
    }
}

fn acquired(response: ShareFetchResponse) -> Result<Acquired, String> {
    assert_eq!(said(response.error_code), "ok");
    let Some(partition) = response.responses.first().map(|topic| &topic.partitions[0]) else {
        return Ok(Vec::new());
    };
    let ranges =
        partition.acquired_records.iter().map(|it| (it.first_offset..=it.last_offset, it.delivery_count));
    if partition.error_code == 0 { Ok(ranges.collect()) } else { Err(said(partition.error_code)) }
}

async fn configure(at: &str, settings: &[&str]) {
    use incremental_alter_configs_request::*;
    let configs = settings.iter().map(|setting| setting.split_once('=').unwrap());
    let configs =
        configs.map(|(key, value)| with!(AlterableConfig, name: name(key), value: Some(name(value))));
    let resources =
        one!(AlterConfigsResource, resource_type: 32, resource_name: name("q"), configs: configs.collect());
    let altered = call(at, 1, with!(IncrementalAlterConfigsRequest, resources: resources)).await;
    assert_eq!(altered.responses[0].error_message, None);
}

fn start_offset(running: &Running) -> Option<i64> {
    running.node.meta().read(|state| Some(state.group("q")?.offsets.values().next()?.offset))
}

async fn with_records(settings: &[&str], batches: &[usize]) -> (tempfile::TempDir, Running, String) {
    let (dir, running, at) = start().await;
    create(&at, "t", "").await;
    configure(&at, settings).await;
    for records in batches {
        produce(&at, "t", batch_at(&vec![1; *records])).await;
    }
    (dir, running, at)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_dies_loses_its_records_and_gets_no_more() {
    let (_dir, running, at) = with_records(&[EARLIEST], &[3]).await;
    let (mut dying, mut other) = (Worker::new(&running, "a").await, Worker::new(&running, "b").await);
    assert_eq!(dying.fetch(10).await, [(0..=2, 1)]);
    assert_eq!(other.fetch_within(10, 0).await.unwrap(), []);
    assert_eq!(other.acknowledge(0..=2, ACCEPT).await, "InvalidRecordState");
    let waiting = dying.next(10, 60_000);
    send(&mut dying.stream, 1, &waiting).await;
    drop(dying);
    assert_eq!(other.fetch(10).await, [(0..=2, 2)]);
    produce(&at, "t", batch_at(&[1])).await;
    assert_eq!(other.fetch(10).await, [(3..=3, 1)]);

    let metrics = running.http("GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await;
    for (event, records) in [("delivered", 4), ("expired", 3), ("redelivered", 3)] {
        assert!(
            metrics.contains(&format!("proglog_share_records_total{{event=\"{event}\"}} {records}\n")),
            "{event}"
        );
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_never_acknowledges_holds_a_bounded_window_until_its_locks_end() {
    let settings = [EARLIEST, "share.partition.max.record.locks=100"];
    let (_dir, running, at) = with_records(&settings, &[50; 4]).await;
    let (mut stuck, mut other) = (Worker::new(&running, "a").await, Worker::new(&running, "b").await);
    assert_eq!(stuck.fetch(500).await, [(0..=99, 1)]);
    assert_eq!(other.fetch_within(500, 0).await.unwrap(), []);
    configure(&at, &["share.record.lock.duration.ms=1000"]).await;
    assert_eq!(stuck.acknowledge(0..=99, RELEASE).await, "ok");
    assert_eq!(stuck.fetch(500).await, [(0..=99, 2)]);
    assert_eq!(other.fetch(500).await, [(0..=99, 3)]);
    assert_eq!(stuck.acknowledge(0..=99, ACCEPT).await, "InvalidRecordState");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_knows_what_was_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 3).await;
    create(&nodes[0].address(), "t", "").await;
    configure(&nodes[0].address(), &[EARLIEST]).await;
    pipe(
        &["produce", "t", "--partition", "0", "--server", &nodes[0].address()],
        "job\n".repeat(9).as_bytes(),
    );
    let at_leader = async |nodes: &[Running]| loop {
        for (index, running) in nodes.iter().enumerate() {
            let mut worker = Worker::new(running, "a").await;
            match worker.fetch_within(100, 60_000).await {
                Ok(records) => return (index, worker, records),
                Err(error) => assert_eq!(error, "NotLeaderOrFollower"),
            }
        }
    };
    let (leader, mut worker, records) = at_leader(&nodes).await;
    assert_eq!(records, [(0..=8, 1)]);
    assert_eq!(
        [worker.acknowledge(3..=5, ACCEPT).await, worker.acknowledge(6..=8, RELEASE).await],
        ["ok"; 2]
    );
    nodes.remove(leader).stop().await;
    let (_, mut worker, records) = at_leader(&nodes).await;
    assert_eq!(records, [(0..=2, 1), (6..=8, 2)], "a delivery that the node has ended does not count");
    assert_eq!(worker.acknowledge(3..=5, ACCEPT).await, "InvalidRecordState");
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_and_aborted_records_are_finished_without_a_worker() {
    for (isolation, expected) in
        [("read_committed", vec![(2..=2, 1)]), ("read_uncommitted", vec![(0..=0, 1), (2..=2, 1), (4..=4, 1)])]
    {
        let (_dir, running, _) =
            with_records(&[EARLIEST, &format!("share.isolation.level={isolation}")], &[]).await;
        let mut producer = Transactional::new(&running, "x", 60_000).await;
        for commits in [false, true] {
            producer.write("decided").await.unwrap();
            assert_eq!(producer.end(commits).await, "ok");
        }
        producer.write("open").await.unwrap();
        let mut worker = Worker::new(&running, "a").await;
        assert_eq!(worker.fetch(100).await, expected);
        for (offsets, _) in expected {
            assert_eq!(worker.acknowledge(offsets, ACCEPT).await, "ok");
        }
        assert_eq!(producer.end(false).await, "ok");
        let waiting = worker.next(100, 60_000);
        send(&mut worker.stream, 1, &waiting).await;
        until("the group is at the end", async || start_offset(&running) == Some(6)).await;
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_window_follows_a_trim_a_reset_and_the_deletion_of_its_topic() {
    let (_dir, running, at) = with_records(&[EARLIEST], &[5, 5]).await;
    let mut worker = Worker::new(&running, "a").await;
    assert_eq!(worker.fetch(1).await, [(0..=4, 1)]);
    running.node.trim("t", 0, 7).await.unwrap();
    assert_eq!(worker.fetch(1).await, [(7..=9, 1)]);
    assert_eq!([worker.acknowledge(0..=4, ACCEPT).await, worker.acknowledge(8..=9, ACCEPT).await], ["ok"; 2]);
    pipe(&["group", "reset", "q", "--topic", "t", "--to", "beginning", "--server", &at], b"");
    assert_eq!(worker.acknowledge(7..=7, ACCEPT).await, "InvalidRecordState");
    assert_eq!(worker.fetch(1).await, [(7..=9, 1)]);

    let waiting = worker.next(1, 60_000);
    send(&mut worker.stream, 1, &waiting).await;
    running.node.delete_topic("t").await.unwrap();
    assert!(acquired(hear::<ShareFetchRequest>(&mut worker.stream, 1).await.unwrap()).is_err());
    assert_eq!(start_offset(&running), None);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dormant_partition_stays_so_and_its_first_records_are_delivered() {
    let (_dir, running, at) = start().await;
    running.node.create_topic("t", 200, Vec::new(), false).await.unwrap();
    let place = (running.node.meta().read(|state| state.topic("t").unwrap().id), 0);
    assert_eq!(Worker::new(&running, "a").await.fetch_within(1, 0).await.unwrap(), []);
    assert!(running.node.replicas().is_dormant(place));
    let mut worker = Worker::new(&running, "b").await;
    let (records, _) = tokio::join!(worker.fetch(1), produce(&at, "t", batch_at(&[1, 1])));
    assert_eq!(records, [(0..=1, 1)]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_wait_for_their_topic_across_a_restart_and_the_status_says_so() {
    let settings = [
        EARLIEST,
        "share.delivery.count.limit=2",
        "errors.deadletterqueue.topic.name=dlq.t",
        "errors.deadletterqueue.copy.record.enable=true",
    ];
    let (dir, running, _) = with_records(&settings, &[3]).await;
    let mut worker = Worker::new(&running, "a").await;
    assert_eq!(worker.fetch(10).await, [(0..=2, 1)]);
    for (offset, kind) in [(0, REJECT), (1, ACCEPT), (2, RELEASE)] {
        assert_eq!(worker.acknowledge(offset..=offset, kind).await, "ok");
    }
    assert_eq!(worker.fetch(10).await, [(2..=2, 2)]);
    assert_eq!(worker.acknowledge(2..=2, RELEASE).await, "ok");
    running.stop().await;

    let running = Running::start(dir.path()).await;
    let health = async || serde_json::to_string(&running.node.health().await).unwrap();
    until("a warning", async || health().await.contains("create topic dlq.t")).await;
    assert_eq!(start_offset(&running), Some(0));
    create(&running.address(), "dlq.t", "errors.deadletterqueue.group.enable=true").await;
    until("the group goes on", async || {
        start_offset(&running) == Some(3) && !health().await.contains("dlq.t")
    })
    .await;
    let letters = pipe(&["consume", "dlq.t", "--json", "--server", &running.address()], b"");
    let letters: Vec<&str> = letters.lines().collect();
    assert_eq!(letters.len(), 2);
    for (letter, cause) in letters.iter().zip(["rejected by client", "delivery count exceeded"]) {
        assert!(letter.contains(cause) && letter.contains("\"key\""), "{letter}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_records_are_finished_without_a_worker() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0").await;
    configure(&at, &[EARLIEST]).await;
    for keys in [&["k", "a", "k", "b", "c", "k"][..], &["k"], &["k"], &["k"], &["k"]] {
        let records = Vec::from_iter(keys.iter().map(|key| (Some(*key), 1)));
        produce(&at, "t", batch_of(Compression::None, Producer::NONE, &records)).await;
    }
    until("the compaction", async || batches(&fetch(&at, "t", from(0)).await).len() == 2).await;
    let mut worker = Worker::new(&running, "a").await;
    let no_bytes = worker.next(10, 0).with_max_bytes(0);
    assert_eq!(acquired(ask(&mut worker.stream, 1, &no_bytes).await.unwrap()).unwrap(), []);
    let request = worker.next(10, 60_000);
    let response = ask(&mut worker.stream, 1, &request).await.unwrap();
    let records = response.responses[0].partitions[0].records.clone().unwrap();
    assert_eq!(proglog_wire::batch::each_verified(&records).count(), 2);
    let left = acquired(response).unwrap();
    assert_eq!(left, [(1..=1, 1), (3..=4, 1), (9..=9, 1)]);
    for (offsets, _) in left {
        assert_eq!(worker.acknowledge(offsets, ACCEPT).await, "ok");
    }
    assert_eq!(start_offset(&running), Some(10));
    running.stop().await;
}

#[test]
fn a_queue_is_drained_on_a_disk_that_others_have_filled() {
    let Some(disk) = lsfs_proof::SmallDisk::mount("200m") else { return };
    let serving = crate::command::Serving::start(&disk.path("data"), 0);
    let run = |args: &[&str], input: &[u8]| pipe(&[args, &["--server", &serving.server]].concat(), input);
    run(&["group", "settings", "q", "-c", EARLIEST], b"");
    run(&["produce", "t"], b"one\ntwo\n");
    assert_eq!(run(&["consume", "t", "--queue", "q", "--count", "1"], b""), "one\n");
    disk.fill("other");
    assert_eq!(run(&["consume", "t", "--queue", "q", "--count", "1"], b""), "two\n");
    std::fs::remove_file(disk.path("other")).unwrap();
    run(&["produce", "t"], b"three\n");
    assert_eq!(run(&["consume", "t", "--queue", "q", "--count", "1"], b""), "three\n");
}
