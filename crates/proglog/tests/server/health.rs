//! What probes are told.

use proglog_wire::batch::{
    BatchBuilder, BatchHeader, Compression, Marker, NewRecord, Producer, TRANSACTIONAL_IDS,
};
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::cluster::{ready, start};
use super::console::get;
use super::http::{JSON, call};
use super::running::{Running, stop_all, until};

/// Whether `/readyz`, gRPC and the metrics say that all works.
pub(crate) async fn probe(running: &Running) -> [bool; 3] {
    let fields = b"\x83\x86\x04\x1c/grpc.health.v1.Health/Check\x01\x01x\x0f\x10\x10application/grpc";
    let frame = |kind, flags, stream, body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream], body].concat()
    };
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let call = [preface, frame(4, 0, 0, b""), frame(1, 4, 1, fields), frame(0, 1, 1, &[0; 5])].concat();
    let (mut stream, mut heard) = (running.send(&call).await, Vec::new());
    let is_serving = loop {
        assert_ne!(stream.read_buf(&mut heard).await.unwrap(), 0, "{heard:?}");
        if let Some(message) = heard.windows(7).find(|bytes| bytes.starts_with(&[0, 0, 0, 0, 2, 8])) {
            break message[6] == 1;
        }
    };
    let get = async |path| {
        running.http(&format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
    };
    [
        get("/readyz").await.ends_with("ok\n"),
        is_serving,
        get("/metrics").await.contains("proglog_cluster_works 1\n"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_ready_beside_a_partition_that_refuses_records_but_not_without_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let settings = vec![("min.insync.replicas".to_string(), "3".to_string())];
    nodes[0].node.create_topic("strict", 1, settings, false).await.unwrap();
    ready(&nodes).await;
    until("all works", async || probe(&nodes[0]).await == [true; 3]).await;
    nodes.pop().unwrap().stop().await;
    until("one topic refuses", async || nodes[0].node.health().await.below_min_insync == ["strict/0"]).await;
    until("only the cluster is not ready", async || probe(&nodes[0]).await == [true, true, false]).await;
    assert!(nodes[0].http("GET /readyz?scope=cluster HTTP/1.0\r\n\r\n").await.contains(" 503 "));
    nodes[1].node.admin().watch_part("proglog table list", || Some("A part fails".to_string()));
    until("another node names the part", async || {
        get(&nodes[0], "/v1/status").await.to_string().contains("A part fails on n2")
    })
    .await;
    until("it is counted", async || {
        nodes[0].http("GET /metrics HTTP/1.0\r\n\r\n").await.contains("proglog_cluster_alarms 1\n")
    })
    .await;
    nodes[0].node.delete_topic("strict").await.unwrap();
    until("the rest works", async || probe(&nodes[0]).await == [true; 3]).await;
    nodes.pop().unwrap().stop().await;
    until("nothing works", async || probe(&nodes[0]).await == [false; 3]).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_and_aborted_records_are_no_consumer_lag() {
    // More than a survey reads of its own accord.
    const PARTITIONS: i32 = 10;
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("t", PARTITIONS as u32, Vec::new(), false).await.unwrap();
    let record = NewRecord { timestamp: running.node.now_ms() - 3_600_000, ..NewRecord::default() };
    for number in 0..PARTITIONS {
        let partition = running.node.partition("t", number).await.unwrap();
        for (id, commits) in TRANSACTIONAL_IDS.zip([Some(true), Some(false), None]) {
            let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
            builder.push(&record).unwrap();
            let batch = builder.finish(Producer { id, epoch: 0, base_sequence: 0 }).unwrap();
            let batch = BatchHeader::decode(batch).unwrap().flagged(batch, true);
            let delivery = proglog_partition::partition::Delivery::Sequential;
            partition
                .put_taken(batch[..].into(), 0, Some(1), delivery)
                .await
                .unwrap()
                .offset()
                .await
                .unwrap();
            if let Some(commits) = commits {
                partition
                    .mark(Marker { producer_id: id, epoch: 0, commits, number: 1, first_offset: None })
                    .await
                    .unwrap();
            }
        }
    }
    for (group, offset, is_behind) in [("done", 1, false), ("late", 0, true)] {
        let offsets: Vec<_> =
            (0..PARTITIONS).map(|it| json!({"topic": "t", "partition": it, "offset": offset})).collect();
        let (path, body) = (format!("/v1/groups/{group}"), json!({"offsets": offsets}));
        assert_eq!(call(&running, "PATCH", &path, JSON, &body).await.0, 200);
        until("the lag is known", async || {
            let lag = get(&running, &format!("/v1/lags?group={group}")).await["lags"][0].clone();
            if is_behind {
                lag["lag_ms"].as_i64() >= Some(3_600_000)
            } else {
                lag["lag_ms"] == 0 && lag["records"] == 0
            }
        })
        .await;
    }
    running.stop().await;
}
