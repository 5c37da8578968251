//! Clients of other people, unmodified: kcat, Python's and Java's Kafka clients, and gRPC stubs for Python.
//!
//! `cargo xtask test interop --install` installs them.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lsfs_proof::{has_programs, installed, python};
use proglog::client::Start;
use tokio::time::timeout;

use super::command::Serving;
use super::running::{PATIENCE, Running, stop_all};

/// Runs a command that must succeed, and returns what it has printed.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out.into_owned()
}

pub(crate) fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/foreign")
}

/// Lets partitions change hands all the time, until some work is done.
async fn while_leaders_change<T: Send + 'static>(
    nodes: &[Running],
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let working = tokio::task::spawn_blocking(work);
    while !working.is_finished() {
        for node in nodes {
            super::cluster::hand_partitions_over(node).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
    working.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn kcat_goes_on_while_leaders_change() {
    if !has_programs(&["kcat"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let nodes = super::cluster::start(dir.path(), 3).await;
    let kcat = format!("kcat -b {} -t lines", nodes[0].address());
    let slowly = "for line in $(seq 200); do seq -f \"$line %g\" 1000; sleep 0.01; done";
    let script = format!("{slowly} | {kcat} -P -X enable.idempotence=true && {kcat} -C -e -q");
    let read =
        while_leaders_change(&nodes, move || run(lsfs_proof::command("sh").args(["-c", &script]))).await;
    let written = (1..=200).flat_map(|line| (1..=1000).map(move |part| format!("{line} {part}")));
    assert!(read.lines().eq(written), "{} lines", read.lines().count());
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn kcat_produces_and_consumes_with_each_compression() {
    if !has_programs(&["kcat"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let server = running.address();
    let lines: String = (0..20_000).map(|line| format!("line {line}\n")).collect();
    let input = dir.path().join("input");
    std::fs::write(&input, &lines).unwrap();
    let read = move || {
        for compression in ["none", "gzip", "snappy", "lz4", "zstd"] {
            let topic = format!("with-{compression}");
            run(lsfs_proof::command("kcat")
                .args(["-b", &server, "-t", &topic, "-P", "-z", compression, "-l"])
                .arg(&input));
            let read = run(lsfs_proof::command("kcat").args(["-b", &server, "-t", &topic, "-C", "-e", "-q"]));
            assert!(read == lines, "{compression}: {} of {} bytes", read.len(), lines.len());
        }
        let last =
            run(lsfs_proof::command("kcat")
                .args(["-b", &server, "-t", "with-lz4", "-C", "-e", "-q", "-o", "-2"]));
        assert_eq!(last, "line 19998\nline 19999\n");
    };
    tokio::task::spawn_blocking(read).await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn python_clients_do_all_that_they_can() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let (server, stubs) = (running.address(), dir.path().join("stubs"));
    let work = move || {
        compile_stubs(&python, &stubs);
        for script in ["grpc_stubs.py", "kafka_python.py", "confluent.py"] {
            let said = run(lsfs_proof::command(&python)
                .arg(sources().join(script))
                .arg(&server)
                .env("PYTHONPATH", &stubs));
            assert!(said.ends_with("done\n"), "{script}: {said}");
        }
    };
    tokio::task::spawn_blocking(work).await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop, alone"]
async fn python_clients_go_on_while_leaders_change() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let nodes = super::cluster::start(dir.path(), 3).await;
    let stubs = dir.path().join("stubs");
    compile_stubs(&python, &stubs);
    for (script, node) in ["grpc_stubs.py", "kafka_python.py", "confluent.py"].into_iter().zip(&nodes) {
        let mut command = lsfs_proof::command(&python);
        command.arg(sources().join(script)).arg(node.address()).env("PYTHONPATH", &stubs);
        let said = while_leaders_change(&nodes, move || run(&mut command)).await;
        // Groups change hands once: a new coordinator waits for silent members anew.
        node.node.hand_over().await;
        assert!(said.ends_with("done\n"), "{script}: {said}");
    }
    stop_all(nodes).await;
}

/// Compiles the service for Python.
pub(crate) fn compile_stubs(python: &Path, stubs: &Path) {
    std::fs::create_dir(stubs).unwrap();
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let mut compile = lsfs_proof::command(python);
    compile.args(["-m", "grpc_tools.protoc", "log/v1/log.proto"]).arg(format!("-I{}", proto.display()));
    compile
        .arg(format!("--python_out={}", stubs.display()))
        .arg(format!("--grpc_python_out={}", stubs.display()));
    run(&mut compile);
}

#[test]
#[ignore = "interop"]
fn a_busy_server_takes_topics_away_and_stops_in_good_order() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let stubs = dir.path().join("stubs");
    compile_stubs(&python, &stubs);
    let serving = Serving::start(&dir.path().join("data"), 0);
    let mut busy = lsfs_proof::command(&python)
        .arg(sources().join("grpc_busy.py"))
        .arg(&serving.server)
        .env("PYTHONPATH", &stubs)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    BufReader::new(busy.stdout.take().unwrap()).read_line(&mut said).unwrap();
    assert_eq!(said, "busy\n");
    let begun = Instant::now();
    assert_eq!(serving.stop(), Some(0));
    assert!(begun.elapsed() < Duration::from_secs(10), "a stop takes {:?}", begun.elapsed());
    busy.kill().unwrap();
    busy.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn streams_that_nobody_reads_stop_no_reader() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(&dir.path().join("data"), 16 << 20).await;
    let stubs = dir.path().join("stubs");
    compile_stubs(&python, &stubs);
    let mut command = lsfs_proof::command(&python);
    command.arg(sources().join("grpc_stuck.py")).arg(running.address()).env("PYTHONPATH", &stubs);
    let mut stuck = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(stuck.stdout.take().unwrap()).lines().map(Result::unwrap);
    for expected in ["stuck", "read"] {
        let line;
        (line, said) = tokio::task::spawn_blocking(move || (said.next(), said)).await.unwrap();
        assert_eq!(line.as_deref(), Some(expected));
        let mut consumer = running.client().await.consumer("default", Start::Beginning).await.unwrap();
        let fetched =
            timeout(PATIENCE, consumer.fetch()).await.expect("a reader waits for those who do not read");
        assert!(!fetched.unwrap().is_empty());
    }
    stuck.kill().unwrap();
    stuck.wait().unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn the_java_client_produces_consumes_and_administers() {
    if !has_programs(&["java", "javac"]) {
        return;
    }
    let Some(jars) = installed("java") else { return };
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let server = running.address();
    let work = move || {
        // Java runs a program from its source.
        let mut java = lsfs_proof::command("java");
        java.arg("-cp")
            .arg(format!("{}/*", jars.display()))
            .arg(sources().join("JavaClient.java"))
            .arg(server);
        let said = run(&mut java);
        assert!(said.ends_with("done\n"), "{said}");
    };
    tokio::task::spawn_blocking(work).await.unwrap();
    running.stop().await;
}
