//! What probes are told.

use tokio::io::AsyncReadExt;

use super::cluster::{ready, start};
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
async fn all_probes_fail_while_a_partition_refuses_records_or_most_nodes_are_away() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let settings = vec![("min.insync.replicas".to_string(), "3".to_string())];
    nodes[0].node.create_topic("strict", 1, settings, false).await.unwrap();
    ready(&nodes).await;
    until("all works", async || probe(&nodes[0]).await == [true; 3]).await;
    nodes.pop().unwrap().stop().await;
    until("one topic refuses", async || nodes[0].node.health().await.below_min_insync == ["strict/0"]).await;
    assert_eq!(probe(&nodes[0]).await, [false; 3]);
    nodes[0].node.delete_topic("strict").await.unwrap();
    until("the rest works", async || probe(&nodes[0]).await == [true; 3]).await;
    nodes.pop().unwrap().stop().await;
    until("nothing works", async || probe(&nodes[0]).await == [false; 3]).await;
    stop_all(nodes).await;
}
