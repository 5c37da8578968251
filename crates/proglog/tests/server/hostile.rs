//! Crowds of connections that do no work. `bench/log-servers` has more kinds of them, and measures what they cost a producer.

use std::sync::Arc;
use std::time::Duration;

use proglog::batch::NewRecord;
use proglog::client::{Client, ProducerOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::command::{Serving, proglog};
use super::connections::memory_kib;
use super::running::{PATIENCE, until};

/// Without a limit, so many would take twice the memory that is allowed.
const CROWD: usize = 5000;
const GROWTH_KIB_MAX: u64 = 64 << 10;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const GET: &[u8] = b"GET /v1/topics HTTP/1.1\r\nHost: x\r\n\r\n";

/// `GET /v1/topics` on a stream of HTTP/2, with more fields.
fn get(stream: u32, more: &[u8]) -> Vec<u8> {
    let fields = [b"\x82\x86\x04\x0A/v1/topics\x01\x01x", more].concat();
    [&[0, 0, fields.len() as u8, 1, 5], &stream.to_be_bytes()[..], &fields].concat()
}

async fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let _may_be_closed = stream.write_all(bytes).await;
    stream
}

#[tokio::test]
#[ignore = "slow"]
async fn strangers_that_read_no_answers_take_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("policy.csv"), "p, root, *, admin").unwrap();
    let mut command = proglog(&["serve", "--rpc-port", "0", "--acl-policy-file", "policy.csv"]);
    let serving = Serving::spawn(command.current_dir(dir.path()));
    let is_refused = async || {
        let mut status = [0; 12];
        send(&serving.server, GET).await.read_exact(&mut status).await.unwrap();
        &status == b"HTTP/1.1 401"
    };
    until("the policy", is_refused).await;
    // Version 1 of Metadata for 1,000 topics without names, after requests for coordinators whose answers fill the socket.
    let framed =
        |parts: &[&[u8]]| [&(parts.concat().len() as u32).to_be_bytes()[..], &parts.concat()].concat();
    let find = framed(&[b"\0\x0A\0\x04\0\0\0\x01\xFF\xFF\0\0\xD1\x0F", &[1; 2000], b"\0"]);
    let metadata = framed(&[b"\0\x03\0\x01\0\0\0\x01\xFF\xFF\0\0\x03\xE8", &[0; 2000]]);
    let kafka = [find.repeat(200), metadata.repeat(64)].concat();
    // No room for any body.
    let closed_window = b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0";
    let requests: Vec<u8> = (1..400).step_by(2).flat_map(|stream| get(stream, b"")).collect();
    let http = [PREFACE, closed_window, &requests].concat();
    let (before, mut crowd) = (memory_kib(serving.process.id()), Vec::new());
    for (said, count) in [(&kafka, 30), (&http, 200)] {
        for _ in 0..count {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(4096).unwrap();
            let mut stream = socket.connect(serving.server.parse().unwrap()).await.unwrap();
            let _may_not_be_taken = timeout(Duration::from_millis(100), stream.write_all(said)).await;
            let _may_be_closed = stream.readable().await;
            assert!(is_refused().await);
            crowd.push(stream);
        }
    }
    let grown_kib = memory_kib(serving.process.id()).saturating_sub(before);
    assert!(grown_kib < GROWTH_KIB_MAX / 2, "{grown_kib} KiB more");
}

/// Many connections send the same, and then nothing. Those who work notice nothing, and new clients get in.
async fn withstands(said: Vec<u8>) {
    /// The test has few files, too.
    static ONE_AT_A_TIME: Semaphore = Semaphore::const_new(1);

    let limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|files| files < 3 * CROWD as u64) {
        return lsfs_proof::skip("the limit of open files is too low: see ulimit -Hn");
    }
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let (_turn, dir) = (ONE_AT_A_TIME.acquire().await, tempfile::tempdir().unwrap());
    let serving = Serving::start(&dir.path().join("data"), 0);
    let (address, process) = (serving.server.as_str(), serving.process.id());
    let record = NewRecord { value: Some(b"v"), ..NewRecord::default() };
    let producer = async || {
        Client::connect(address).await.unwrap().producer("default", ProducerOptions::default()).await.unwrap()
    };
    let mut old = producer().await;
    let mut quiet = send(address, &super::connections::produce(b"default", b"v")).await;
    quiet.read_u8().await.unwrap();
    let (before, mut crowd) = (memory_kib(process), Vec::new());
    for _ in 0..CROWD / 100 {
        for _ in 0..100 {
            crowd.push(send(address, &said).await);
        }
        old.append(&record).await.unwrap();
    }
    // It is taken after all others.
    let mut last = send(address, GET).await;
    timeout(PATIENCE, last.read_u8()).await.expect("a new client gets in").unwrap();
    producer().await.append(&record).await.unwrap();
    let grown_kib = memory_kib(process).saturating_sub(before);
    assert!(grown_kib < GROWTH_KIB_MAX, "{grown_kib} KiB more");
    assert_ne!(quiet.read(&mut [0; 1000]).await.unwrap(), 0);
    let is_closed = quiet.try_read(&mut [0; 1]).is_ok();
    assert!(!is_closed, "a connection of Kafka that was let in stays");
}

#[tokio::test]
#[ignore = "slow"]
async fn idle_connections_take_little_memory() {
    withstands([PREFACE, &get(1, b"")].concat()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn heads_that_never_end_take_little_memory() {
    withstands([&GET[..GET.len() - 2], b"Long: ", &[b'x'; 15_000]].concat()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn requests_that_never_end_take_little_memory() {
    withstands([&b"\x06\0\0\0\0\0\0\x07"[..], &[1; 8000]].concat()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn rapid_resets_take_little_memory() {
    let reset = |stream: u32| {
        [&get(stream, b""), &[0, 0, 4, 3, 0][..], &stream.to_be_bytes(), &[0, 0, 0, 8]].concat()
    };
    withstands(PREFACE.iter().copied().chain((1..100).step_by(2).flat_map(reset)).collect()).await;
}

#[tokio::test]
async fn a_server_without_files_ends_silent_and_idle_connections_for_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = lsfs_proof::command("sh");
    command.args(["-c", "ulimit -n 200 && exec \"$0\" serve --rpc-port 0"]).arg(proglog(&[]).get_program());
    let serving = Serving::spawn(command.current_dir(dir.path()));
    let address: Arc<str> = serving.server.as_str().into();
    let mut silent = Vec::new();
    for _ in 0..150 {
        silent.push(send(&address, b"").await);
    }
    let mut asking = JoinSet::new();
    for _ in 0..100 {
        let address = Arc::clone(&address);
        asking.spawn(async move {
            let (mut stream, mut line) = (BufReader::new(send(&address, GET).await), String::new());
            stream.read_line(&mut line).await.unwrap();
            assert_eq!(line, "HTTP/1.1 200 OK\r\n");
            stream
        });
    }
    // Those that are there would stay for half a minute or more.
    timeout(PATIENCE / 3, asking.join_all()).await.expect("all get in");
}

#[tokio::test]
async fn a_stranger_has_one_password_checked_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    // Field 23 of HPACK's table is `authorization`.
    let guess = |stream| get(stream, b"\x0F\x08\x0ABasic YTpi");
    let mut stream = send(&serving.server, &[PREFACE, &guess(1), &guess(3)].concat()).await;
    let mut heard = Vec::new();
    while !String::from_utf8_lossy(&heard).contains("is still being checked") {
        let read = timeout(PATIENCE, stream.read_buf(&mut heard)).await.expect("the second one is refused");
        assert_ne!(read.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_health_check_keeps_its_connection_where_no_name_is_needed() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let mut stream = send(&serving.server, PREFACE).await;
    for number in (1..100u32).step_by(2) {
        let fields = b"\x82\x86\x04\x08/healthz\x01\x01x";
        let request = [&[0, 0, fields.len() as u8, 1, 5], &number.to_be_bytes()[..], fields].concat();
        stream.write_all(&request).await.unwrap();
        let mut heard = Vec::new();
        while !heard.windows(3).any(|bytes| bytes == b"ok\n") {
            assert_ne!(stream.read_buf(&mut heard).await.unwrap(), 0, "stream {number}");
        }
    }
}
