//! Client quotas. The rates are so low that a throttled client stays throttled until its quota is removed.

use std::time::Duration;

use kafka_protocol::messages::*;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::records::{fetch, from};
use super::wire::{ask, call, connect, hear, name, one, send, with};
use super::{batch_at, create, produce, producing, said, start};
use crate::command::pipe;
use crate::http::{self, JSON};
use crate::running::{PATIENCE, Running, stop_all, until};

const PRODUCE: &str = "producer_byte_rate";
const CONSUME: &str = "consumer_byte_rate";

type Entity<'a> = &'a [(&'a str, Option<&'a str>)];

const DEFAULT_USER: Entity<'static> = &[("user", None)];

fn altering(entity: Entity<'_>, key: &str, value: Option<f64>) -> AlterClientQuotasRequest {
    let parts = entity.iter().map(|&(kind, named)| {
        with!(alter_client_quotas_request::EntityData, entity_type: name(kind), entity_name: named.map(name))
    });
    let ops = one!(alter_client_quotas_request::OpData, key: name(key), value: value.unwrap_or(0.0), remove: value.is_none());
    with!(AlterClientQuotasRequest, entries: one!(alter_client_quotas_request::EntryData, entity: parts.collect(), ops: ops))
}

async fn alter(at: &str, entity: Entity<'_>, key: &str, value: Option<f64>) -> String {
    said(call(at, 1, altering(entity, key, value)).await.entries[0].error_code)
}

/// The rates that match a filter, or the error.
async fn rates(at: &str, kind: &str, match_type: i8, named: Option<&str>, strict: bool) -> String {
    let filter = one!(describe_client_quotas_request::ComponentData, entity_type: name(kind), match_type: match_type, _match: named.map(name));
    let found = call(at, 1, with!(DescribeClientQuotasRequest, components: filter, strict: strict)).await;
    let Some(entries) = found.entries else { return said(found.error_code) };
    entries.iter().map(|entry| entry.values[0].value.to_string()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn quotas_are_validated_filtered_and_survive_a_restart() {
    let (dir, running, at) = start().await;
    let shop = ("user", Some("shop"));
    assert_eq!(alter(&at, &[("user", None)], PRODUCE, Some(1.0)).await, "ok");
    assert_eq!(alter(&at, &[shop], CONSUME, Some(2.0)).await, "ok");
    assert_eq!(alter(&at, &[shop, ("client-id", None)], PRODUCE, Some(3.0)).await, "ok");
    for value in [0.0, -1.0, 1.5, 1e30, f64::NAN] {
        assert_eq!(alter(&at, &[shop], PRODUCE, Some(value)).await, "InvalidRequest", "{value}");
    }
    for entity in [vec![], vec![("user", Some(""))], vec![("team", None)], vec![("ip", None)]] {
        assert_eq!(alter(&at, &entity, PRODUCE, Some(1.0)).await, "InvalidRequest", "{entity:?}");
    }
    let refused = call(&at, 0, altering(&[shop], "request_percentage", Some(1.0))).await;
    assert!(refused.entries[0].error_message.as_deref().unwrap().contains("request_percentage"));
    let checked = call(&at, 1, altering(&[shop], CONSUME, Some(9.0)).with_validate_only(true)).await;
    assert_eq!(checked.entries[0].error_code, 0);
    running.stop().await;

    let running = Running::start(dir.path()).await;
    for (kind, match_type, named, strict, expected) in [
        ("user", 2, None, false, "1 2 3"),
        ("user", 1, None, false, "1"),
        ("user", 0, Some("shop"), true, "2"),
        ("client-id", 1, None, false, "3"),
        ("ip", 2, None, false, ""),
        ("user", 0, None, false, "InvalidRequest"),
        ("team", 2, None, false, "UnsupportedVersion"),
    ] {
        assert_eq!(rates(&running.address(), kind, match_type, named, strict).await, expected);
    }
    running.stop().await;
}

#[tokio::test]
async fn a_producer_is_told_its_delay_and_muted_until_its_quota_is_removed() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let (mut stream, request) = (connect(&running).await, producing("t", 0, batch_at(&[1])));
    assert_eq!(alter(&at, &[("client-id", Some("other"))], PRODUCE, Some(1.0)).await, "ok");
    assert_eq!(ask(&mut stream, 9, &request).await.unwrap().throttle_time_ms, 0);

    let anonymous = [("user", Some("ANONYMOUS"))];
    assert_eq!(alter(&at, &anonymous, PRODUCE, Some(1.0)).await, "ok");
    assert!(ask(&mut stream, 9, &request).await.unwrap().throttle_time_ms > 0);
    send(&mut stream, 9, &request).await.unwrap();
    let mut response = Box::pin(hear::<ProduceRequest>(&mut stream, 9));
    assert!(timeout(Duration::from_millis(100), &mut response).await.is_err());
    let (_, metrics) = http::call(&running, "GET", "/metrics", "", &Value::Null).await;
    let counted = "proglog_quota_throttles_total{quota=\"producer_byte_rate\"} 1\n";
    assert!(metrics.as_str().unwrap().contains(counted));

    assert_eq!(alter(&at, &anonymous, PRODUCE, None).await, "ok");
    assert_eq!(timeout(PATIENCE, response).await.unwrap().unwrap().throttle_time_ms, 0);
    running.stop().await;
}

#[tokio::test]
async fn a_throttled_consumer_gets_no_records_and_keeps_its_session() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    produce(&at, "t", batch_at(&[1])).await;
    assert_eq!(alter(&at, &[("client-id", None)], CONSUME, Some(1.0)).await, "ok");
    let partitions = one!(fetch_request::FetchPartition, partition_max_bytes: 1 << 20);
    let topics = one!(fetch_request::FetchTopic, topic: name("t"), partitions: partitions);
    let (full, mut stream) = (with!(FetchRequest, topics: topics, session_epoch: 0), connect(&running).await);
    let has_records =
        |response: &FetchResponse| !response.responses[0].partitions[0].records.as_ref().unwrap().is_empty();
    let first = ask(&mut stream, 12, &full).await.unwrap();
    assert!(first.throttle_time_ms > 0 && has_records(&first));

    let next = |epoch: i32| with!(FetchRequest, session_id: first.session_id, session_epoch: epoch);
    for empty in [call(&at, 12, full).await, ask(&mut stream, 12, &next(1)).await.unwrap()] {
        assert!(empty.error_code == 0 && empty.throttle_time_ms > 0 && empty.responses.is_empty());
    }
    assert_eq!(alter(&at, &[("client-id", None)], CONSUME, None).await, "ok");
    assert!(has_records(&ask(&mut stream, 12, &next(2)).await.unwrap()));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_quota_from_the_cli_holds_over_grpc_and_http() {
    let (_dir, running, at) = start().await;
    let quota = |line: &str| pipe(&format!("quota {line} --server {at}").split(' ').collect::<Vec<_>>(), b"");
    quota("set --default-principal --producer-byte-rate 1 --consumer-byte-rate 1");
    assert!(quota("list").contains("(default)"));
    let head =
        format!("Host: {at}\r\nConnection: close\r\nContent-Type: application/grpc\r\nContent-Length: 109");
    let message = format!("\0\0\0\0\x68\x0a\x66\x0a\x64{}", "v".repeat(100));
    running.http(&format!("POST /log.v1.Log/Produce HTTP/1.1\r\n{head}\r\n\r\n{message}")).await;

    let (path, record) = ("/v1/topics/default/records", json!({}));
    assert_eq!(http::call(&running, "POST", path, JSON, &record).await.0, 429);
    assert_eq!(http::call(&running, "GET", path, "", &Value::Null).await.0, 200);
    quota("delete --default-principal --producer-byte-rate");
    assert_eq!(http::call(&running, "POST", path, JSON, &record).await.0, 201);
    assert_eq!(http::call(&running, "GET", path, "", &Value::Null).await.0, 429);
    quota("delete --default-principal");
    assert_eq!(quota("list --json"), "{\"quotas\":[]}\n");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_wait_for_the_last_old_node_and_then_keep_old_ones_out() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let join = async |level: u32, node: &str| {
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join(node), node, &[&first.nodes_address])
            .await
    };
    let (old, at, all) = (join(10, "n2").await.unwrap(), first.address(), [("user", None)]);
    assert_eq!(alter(&at, &all, PRODUCE, Some(7.0)).await, "InvalidRequest");
    assert_eq!(alter(&at, &all, PRODUCE, None).await, "ok");
    old.stop().await;
    let new = join(proglog::meta::LEVEL, "n2").await.unwrap();
    until("the quota is accepted", async || alter(&at, &all, PRODUCE, Some(7.0)).await == "ok").await;
    until("all nodes know it", async || rates(&new.address(), "user", 1, None, true).await == "7").await;
    assert!(join(10, "n3").await.err().unwrap().to_string().contains("level 11"));
    stop_all([first, new]).await;
}

/// Starts a gRPC call whose body will have `length` bytes, and sends the first of them.
async fn grpc(running: &Running, method: &str, length: usize, first: &str) -> TcpStream {
    let head =
        format!("Host: {}\r\nContent-Type: application/grpc\r\nContent-Length: {length}", running.address());
    running.send(format!("POST /log.v1.Log/{method} HTTP/1.1\r\n{head}\r\n\r\n{first}").as_bytes()).await
}

/// Reads on until the values of `count` records of [`batch_at`] have passed.
async fn read_values(stream: &mut TcpStream, count: usize) {
    let (mut missing, mut buffer) = (count * 1000, [0u8; 1000]);
    while missing > 0 {
        let part = &mut buffer[..missing.min(1000)];
        timeout(PATIENCE, stream.read_exact(part)).await.unwrap().unwrap();
        missing -= part.iter().map(|byte| usize::from(*byte == 7)).sum::<usize>();
    }
}

/// A stream of 200 records that has used up its quota, and of which less than 50 were read.
async fn throttled_stream(running: &Running) -> TcpStream {
    let at = running.address();
    until("the batch is written", async || {
        produce(&at, "default", batch_at(&[1; 200])).await.error_code == 0
    })
    .await;
    assert_eq!(alter(&at, DEFAULT_USER, CONSUME, Some(1.0)).await, "ok");
    let mut stream = grpc(running, "ConsumeStream", 5, "\0\0\0\0\0").await;
    read_values(&mut stream, 1).await;
    assert!(timeout(Duration::from_millis(100), read_values(&mut stream, 49)).await.is_err());
    stream
}

/// A connection whose second produce request waits for the quota.
async fn muted_producer(running: &Running) -> TcpStream {
    create(&running.address(), "t", "").await;
    assert_eq!(alter(&running.address(), DEFAULT_USER, PRODUCE, Some(1.0)).await, "ok");
    let (mut stream, request) = (connect(running).await, producing("t", 0, batch_at(&[1])));
    assert!(ask(&mut stream, 9, &request).await.unwrap().throttle_time_ms > 0);
    send(&mut stream, 9, &request).await.unwrap();
    stream
}

#[tokio::test]
async fn a_raised_quota_frees_a_producer_and_a_grpc_consumer() {
    let (_dir, running, at) = start().await;
    let (mut consumer, mut producer) = (throttled_stream(&running).await, muted_producer(&running).await);
    for key in [PRODUCE, CONSUME] {
        assert_eq!(alter(&at, DEFAULT_USER, key, Some(1e9)).await, "ok");
    }
    let response = timeout(PATIENCE, hear::<ProduceRequest>(&mut producer, 9)).await.unwrap();
    assert_eq!(response.unwrap().throttle_time_ms, 0);
    read_values(&mut consumer, 150).await;
    drop(consumer);
    running.stop().await;
}

#[tokio::test]
async fn a_stop_ends_the_pauses_of_throttled_clients() {
    let (_dir, running, _) = start().await;
    let (mut consumer, _producer) = (throttled_stream(&running).await, muted_producer(&running).await);
    // A stream that the stop had to wait for would be cut off before these records.
    let reading = async move {
        read_values(&mut consumer, 100).await;
        drop(consumer);
    };
    let (stopped, ()) = tokio::join!(timeout(PATIENCE, running.stop()), reading);
    stopped.unwrap();
}

#[tokio::test]
async fn a_grpc_producer_stream_obeys_a_later_quota_until_it_is_removed() {
    let (_dir, running, at) = start().await;
    let message = format!("\0\0\0\0\x68\x0a\x66\x0a\x64{}", "v".repeat(100));
    let end = async || fetch(&at, "default", from(0)).await.high_watermark;
    let mut stream = grpc(&running, "ProduceStream", 3 * message.len(), &message).await;
    until("the first record", async || end().await == 1).await;
    assert_eq!(alter(&at, DEFAULT_USER, PRODUCE, Some(1.0)).await, "ok");
    stream.write_all(message.as_bytes()).await.unwrap();
    until("the record that exceeds the quota", async || end().await == 2).await;

    stream.write_all(message.as_bytes()).await.unwrap();
    let mut third = Box::pin(until("the third record", async || end().await == 3));
    assert!(timeout(Duration::from_millis(100), &mut third).await.is_err());
    assert_eq!(alter(&at, DEFAULT_USER, PRODUCE, None).await, "ok");
    third.await;
    drop(stream);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_reads_all_batches_though_each_exceeds_its_quota() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    for _ in 0..2 {
        assert_eq!(produce(&at, "t", batch_at(&[1])).await.error_code, 0);
    }
    assert_eq!(alter(&at, DEFAULT_USER, CONSUME, Some(900.0)).await, "ok");
    assert_eq!(pipe(&["consume", "t", "--format", "{offset} ", "--server", &at], b""), "0 1 ");
    // This one starts in debt, with an empty response.
    assert_eq!(pipe(&["consume", "t", "-n", "1", "--format", "{offset} ", "--server", &at], b""), "0 ");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_holds_and_can_be_removed_after_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    assert_eq!(alter(&first.address(), DEFAULT_USER, PRODUCE, Some(1.0)).await, "ok");
    let second = Running::join(&dir.path().join("n2"), "n2", &[&first.nodes_address]).await;
    let third = Running::join(&dir.path().join("n3"), "n3", &[&first.nodes_address]).await;
    until("one node may fail", async || first.node.cluster_partitions().await.may_fail == 1).await;
    // Without a handover.
    first.server.stop().await;
    first.node.stop().await.unwrap();

    let survivors = [second.address(), third.address()];
    let leader_throttles = async || {
        for at in &survivors {
            let response = call(at, 9, producing("default", 0, batch_at(&[1]))).await;
            if response.responses[0].partition_responses[0].error_code == 0 {
                return Some(response.throttle_time_ms > 0);
            }
        }
        None
    };
    until("the new leader throttles", async || leader_throttles().await == Some(true)).await;
    until("the removal", async || alter(&survivors[0], DEFAULT_USER, PRODUCE, None).await == "ok").await;
    until("the throttling ends", async || leader_throttles().await == Some(false)).await;
    stop_all([second, third]).await;
}
