//! What the comparison with Kafka cannot show of transactions and of the groups of KIP-848.

use proglog::batch::BatchHeader;
use proglog::client::Start;
use tokio::net::TcpStream;

use super::wire::{ask, connect, hear, send};
use super::*;
use crate::clients::read_all;
use crate::running::{stop_all, until};

/// A producer that writes to partition 0 of `t`.
pub(crate) struct Transactional {
    stream: TcpStream,
    id: &'static str,
    pub(super) producer: Producer,
}

fn initing(id: &str, timeout_ms: i32) -> InitProducerIdRequest {
    with!(InitProducerIdRequest, transactional_id: Some(name(id)), transaction_timeout_ms: timeout_ms)
}

impl Transactional {
    pub(crate) async fn new(running: &Running, id: &'static str, timeout_ms: i32) -> Transactional {
        let given = call(&running.address(), 5, initing(id, timeout_ms)).await;
        assert_eq!(said(given.error_code), "ok");
        let producer = Producer { id: given.producer_id.0, epoch: given.producer_epoch, base_sequence: 0 };
        Transactional { stream: connect(running).await, id, producer }
    }

    /// Goes on after a restart of the node.
    pub(crate) async fn reconnect(&mut self, running: &Running) {
        self.stream = connect(running).await;
    }

    /// The offset, or the error.
    pub(crate) async fn write(&mut self, value: &str) -> Result<i64, String> {
        self.write_to("t", value).await
    }

    /// The same for the transaction's first record in any topic.
    pub(crate) async fn write_first(&mut self, topic: &str, value: &str) -> Result<i64, String> {
        self.producer.base_sequence = 0;
        self.write_to(topic, value).await
    }

    async fn write_to(&mut self, topic: &str, value: &str) -> Result<i64, String> {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        builder
            .push(&NewRecord { timestamp: 1, value: Some(value.as_bytes()), ..NewRecord::default() })
            .unwrap();
        let batch = builder.finish(self.producer).unwrap();
        let mut request = producing(topic, 0, BatchHeader::decode(batch).unwrap().flagged(batch, true));
        request.transactional_id = Some(name(self.id));
        self.producer.base_sequence += 1;
        let answer = produced(ask(&mut self.stream, 12, &request).await.unwrap());
        assert_eq!(answer.error_code != 0, answer.base_offset == -1);
        if answer.error_code == 0 { Ok(answer.base_offset) } else { Err(said(answer.error_code)) }
    }

    /// For the group `readers`.
    pub(crate) async fn commit_offset(&mut self, offset: i64) {
        use txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
        let topics = one!(TxnOffsetCommitRequestTopic, name: name("t"), partitions: one!(TxnOffsetCommitRequestPartition, committed_offset: offset));
        let request = with!(TxnOffsetCommitRequest, transactional_id: name(self.id), group_id: name("readers"),
            producer_id: self.producer.id.into(), producer_epoch: self.producer.epoch, topics: topics);
        assert_eq!(ask(&mut self.stream, 5, &request).await.unwrap().topics[0].partitions[0].error_code, 0);
    }

    fn ending(&self, commits: bool) -> EndTxnRequest {
        with!(EndTxnRequest, transactional_id: name(self.id), producer_id: self.producer.id.into(), producer_epoch: self.producer.epoch, committed: commits)
    }

    pub(crate) async fn end(&mut self, commits: bool) -> String {
        let request = self.ending(commits);
        let answer = ask(&mut self.stream, 5, &request).await.unwrap();
        if answer.error_code == 0 {
            self.producer =
                Producer { id: answer.producer_id.0, epoch: answer.producer_epoch, base_sequence: 0 };
        }
        said(answer.error_code)
    }
}

/// The first heartbeat of a member of the group `members`, which reads `t`.
pub(crate) fn joining(member: &str, rebalance_timeout_ms: i32) -> ConsumerGroupHeartbeatRequest {
    with!(ConsumerGroupHeartbeatRequest, group_id: name("members"), member_id: name(member), rebalance_timeout_ms: rebalance_timeout_ms,
        subscribed_topic_names: Some(vec![name("t")]), topic_partitions: Some(Vec::new()))
}

async fn http(running: &Running, request: &str) -> String {
    running.http(&format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n")).await
}

/// The values that the client reads. HTTP must show as many.
async fn values(running: &Running) -> Vec<String> {
    let records = read_all(&mut running.client().await.consumer("t", Start::Beginning).await.unwrap()).await;
    let shown = http(running, "GET /v1/topics/t/records?offset=0").await;
    assert_eq!(shown.matches(r#""time_ms""#).count(), records.len(), "{shown}");
    records.into_iter().map(|record| String::from_utf8(record.value.unwrap()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_only_what_is_committed_also_after_a_restart() {
    let (dir, running, at) = start().await;
    create(&at, "t", "").await;
    let (mut slow, mut quick) = (
        Transactional::new(&running, "slow", 600_000).await,
        Transactional::new(&running, "quick", 600_000).await,
    );
    slow.write("first").await.unwrap();
    for (value, commits) in [("aborted", false), ("second", true)] {
        quick.write(value).await.unwrap();
        assert_eq!(quick.end(commits).await, "ok");
    }
    running.stop().await;
    let running = Running::start(dir.path()).await;
    assert_eq!(values(&running).await, [""; 0]);
    assert!(http(&running, "GET /metrics").await.contains("proglog_transactions_open 1"));
    assert!(http(&running, "GET /v1/transactions").await.contains(r#""partitions":["t/0"]"#));

    // The marker is smaller than what this reader waits for, and the records before it are not.
    let topics = one!(fetch_request::FetchTopic, topic: name("t"), partitions: one!(fetch_request::FetchPartition, partition_max_bytes: 9999));
    let mut reader = connect(&running).await;
    send(
        &mut reader,
        12,
        &with!(FetchRequest, isolation_level: 1, min_bytes: 300, max_wait_ms: 300_000, topics: topics),
    )
    .await;
    slow.stream = connect(&running).await;
    assert_eq!(slow.end(true).await, "ok");
    let read = hear::<FetchRequest>(&mut reader, 12).await.unwrap().responses.remove(0).partitions.remove(0);
    assert_eq!((read.last_stable_offset, read.aborted_transactions.unwrap()[0].first_offset), (6, 1));
    assert_eq!(values(&running).await, ["first", "second"]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_ends_by_its_timeout_or_an_operator_or_without_its_topic() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let (mut late, mut stuck) =
        (Transactional::new(&running, "late", 1).await, Transactional::new(&running, "stuck", 600_000).await);
    let _may_be_too_late = late.write("late").await;
    stuck.write("stuck").await.unwrap();
    for (id, status) in [("stuck", "200"), ("stuck", "409"), ("other", "404")] {
        assert_eq!(&http(&running, &format!("POST /v1/transactions/{id}/abort")).await[9..12], status);
    }
    let none_is_left = async || http(&running, "GET /v1/transactions").await.contains(r#""total":0"#);
    until("both have ended", none_is_left).await;
    assert_eq!(late.write("more").await, Err("InvalidProducerEpoch".to_string()));
    assert_eq!(
        [late.end(true).await, stuck.end(true).await, stuck.end(false).await],
        ["ProducerFenced", "ProducerFenced", "ok"]
    );
    assert_eq!(values(&running).await, [""; 0]);
    stuck.write("gone").await.unwrap();
    running.node.delete_topic("t").await.unwrap();
    assert_eq!(stuck.end(true).await, "ok");
    until("it has ended", none_is_left).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_producer_does_not_abort_the_transaction_of_its_successor() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let Producer { id, epoch, .. } = Transactional::new(&running, "id", 600_000).await.producer;
    let mut successor = Transactional::new(&running, "id", 600_000).await;
    successor.write("kept").await.unwrap();
    let again = initing("id", 600_000).with_producer_id(id.into()).with_producer_epoch(epoch);
    assert_eq!(said(call(&at, 5, again).await.error_code), "ProducerFenced");
    assert_eq!(successor.end(true).await, "ok");
    assert_eq!(values(&running).await, ["kept"]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_gives_producers_new_ids_at_its_first_start() {
    let (dir, running, _) = start().await;
    let mut ids = vec![Transactional::new(&running, "id", 1000).await.producer.id];
    let (copy, program) = (
        tempfile::tempdir().unwrap(),
        std::path::Path::new(env!("CARGO_BIN_EXE_proglog")).with_file_name("lsfs"),
    );
    let backup = copy.path().join("backup");
    crate::foreign::run(lsfs_proof::command(program).arg("backup").arg(dir.path()).arg(&backup));
    running.stop().await;
    for _ in 0..2 {
        let running = Running::start(&backup).await;
        ids.push(Transactional::new(&running, "id", 1000).await.producer.id);
        running.stop().await;
        crate::running::rule_out_snapshots_if_portable(&backup);
    }
    assert!(ids[0] != ids[1] && ids[1] == ids[2], "{ids:?}");
}

/// KAFKA-17754: the producer has given up a connection on which its commit is still under way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_end_of_kip_98_does_not_end_the_next_transaction() {
    let (_dir, running, _) = start().await;
    let mut old = Transactional::new(&running, "id", 600_000).await;
    let adding = with!(AddOffsetsToTxnRequest, transactional_id: name("id"), group_id: name("g"), producer_id: old.producer.id.into());
    assert_eq!(ask(&mut old.stream, 3, &adding).await.unwrap().error_code, 0);
    let (commit, mut new) = (old.ending(true), connect(&running).await);
    assert_eq!(ask(&mut new, 3, &commit).await.unwrap().error_code, 0);
    assert_eq!(ask(&mut new, 3, &adding).await.unwrap().error_code, 0);
    assert_eq!(ask(&mut old.stream, 3, &commit).await, None);
    assert_eq!(ask(&mut new, 3, &old.ending(false)).await.unwrap().error_code, 0);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_outlasts_a_restart_but_not_its_time_to_give_up_partitions() {
    let (dir, running, at) = start().await;
    create(&at, "t", "").await;
    let epoch = call(&at, 1, joining("deaf", 1)).await.member_epoch;
    running.stop().await;
    let running = Running::start(dir.path()).await;
    let described = http(&running, "GET /v1/groups/members").await;
    assert!(described.contains(r#"["t/0","t/1"]"#), "{described}");
    assert!(
        described.contains(r#"{"topic":"t","partition":1,"offset":null,"#),
        "its lag counts: {described}"
    );
    let granted = async || {
        call(&running.address(), 1, joining("new", 60_000)).await.assignment.unwrap().topic_partitions
    };
    assert_eq!(granted().await, []);
    let beat = with!(ConsumerGroupHeartbeatRequest, group_id: name("members"), member_id: name("deaf"), member_epoch: epoch);
    until("it is removed", async || {
        said(call(&running.address(), 1, beat.clone()).await.error_code) == "UnknownMemberId"
    })
    .await;
    assert_eq!(granted().await[0].partitions, [0, 1]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_wait_for_the_last_old_node_and_then_keep_old_ones_out() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let join = async |level, node| {
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join(node), node, &[&first.nodes_address])
            .await
    };
    let (old, at) = (join(5, "n2").await.unwrap(), first.address());
    assert_eq!(said(call(&at, 5, initing("id", 1000)).await.error_code), "CoordinatorNotAvailable");
    assert_eq!(said(call(&at, 1, joining("a", 1000)).await.error_code), "UnsupportedVersion");
    assert_eq!(call(&at, 3, with!(ApiVersionsRequest)).await.finalized_features, []);
    old.stop().await;
    let new = join(proglog::meta::LEVEL, "n2").await.unwrap();
    let serves = async |node: &Running| call(&node.address(), 5, initing("id", 1000)).await.error_code == 0;
    until("there are transactions", async || serves(&first).await || serves(&new).await).await;
    assert!(join(5, "n3").await.err().unwrap().to_string().contains("level 6"));
    stop_all([first, new]).await;
}
