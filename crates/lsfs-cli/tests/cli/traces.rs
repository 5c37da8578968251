//! The export of traces, to a receiver on loopback.
#![cfg(feature = "opentelemetry")]

use std::fs;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::routing::post;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::lsfs;
use crate::support::Scratch;
use crate::up::wait_until_up;

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
/// Stands for the URL of the receiver.
const RECEIVER: &str = "receiver";

/// What a node did while it took one record.
struct Outcome {
    /// Protobuf, in which strings are legible.
    received: String,
    log: String,
    has_export_thread: bool,
}

fn run_node(variables: &[(&str, &str)]) -> Outcome {
    let (runtime, received) = (Runtime::new().unwrap(), Arc::new(Mutex::new(Vec::new())));
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let (url, bodies) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&received));
    let receive = move |body: Bytes| async move { bodies.lock().unwrap().extend(body) };
    runtime.spawn(axum::serve(listener, Router::new().route("/v1/traces", post(receive))).into_future());

    let (_scratch, dir) = Scratch::with_path("data");
    let mut command = lsfs!("up", "--rpc-port", "0", "--data-dir", &dir).without_environment();
    for (name, value) in variables {
        command = command.with(name, if *value == RECEIVER { &url } else { *value });
    }
    let (mut node, address) = wait_until_up(command.spawn());
    lsfs!("produce", "-q", "--server", &address, "orders").input(b"a private value\n").expect(0);
    let has_export_thread = fs::read_dir(format!("/proc/{}/task", node.pid()))
        .unwrap()
        .filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok())
        .any(|name| name.starts_with("OpenTelemetry"));
    // The last spans are sent at the stop.
    node.signal(rustix::process::Signal::TERM);
    assert!(node.wait().success(), "{}", node.said());
    let received = String::from_utf8_lossy(&received.lock().unwrap()).into_owned();
    Outcome { received, log: node.said(), has_export_thread }
}

#[test]
fn spans_reach_the_receiver_also_on_a_system_without_certificates() {
    let usual = [(ENDPOINT, RECEIVER), ("OTEL_SERVICE_NAME", "broker-under-test")];
    let bare = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "/dev/null")];
    for variables in [usual.to_vec(), [usual, bare].concat()] {
        let Outcome { received, log, has_export_thread } = run_node(&variables);
        for part in ["broker-under-test", "request", "commit"] {
            assert!(received.contains(part), "{part} is missing with {variables:?}: {log}");
        }
        assert!(has_export_thread && !received.contains("a private value"));
    }
}

#[test]
fn nothing_runs_unless_the_export_is_asked_for() {
    for variables in [
        &[("OTEL_SERVICE_NAME", "broker")][..],
        &[(ENDPOINT, RECEIVER), ("OTEL_SDK_DISABLED", "true")],
        &[(ENDPOINT, RECEIVER), ("OTEL_TRACES_EXPORTER", "none")],
    ] {
        let Outcome { received, log, has_export_thread } = run_node(variables);
        assert!(received.is_empty() && !has_export_thread && !log.contains("traces"), "{variables:?}: {log}");
    }
}

#[test]
fn an_export_that_is_not_built_in_is_reported() {
    for (name, value) in [("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"), ("OTEL_TRACES_EXPORTER", "zipkin")] {
        let Outcome { received, log, .. } = run_node(&[(ENDPOINT, RECEIVER), (name, value)]);
        assert!(received.is_empty() && log.contains("no traces are sent") && log.contains(name), "{log}");
    }
}
