//! Many connections, and some that misbehave: nobody else notices.

use std::time::Duration;

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{JoinGroupRequest, SyncGroupRequest};
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use proglog::client::{Client, ProducerOptions, Start};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::command::Serving;
use super::kafka::wire::{call, name, one, with};
use super::running::{PATIENCE, Running, record_of};

/// Connections that come and go. Longer: `PROGLOG_CONNECTIONS=10000 cargo xtask test full memory_behind`.
fn connections() -> usize {
    lsfs_proof::budget("PROGLOG_CONNECTIONS", 200, 1000) as usize
}

pub(crate) fn memory_kib(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// A request for the records of partition 0 from offset 0 on, or for news within this time: version 4 of Fetch.
pub(crate) fn fetch(topic: &[u8], max_wait_ms: i32) -> Vec<u8> {
    fetch_at_least(topic, max_wait_ms, 1)
}

fn fetch_at_least(topic: &[u8], max_wait_ms: i32, min_bytes: i32) -> Vec<u8> {
    let mut fetch = vec![0, 0, 0, 0, 0, 1, 0, 4, 0, 0, 0, 1, 0xFF, 0xFF];
    fetch.extend((-1i32).to_be_bytes());
    fetch.extend(max_wait_ms.to_be_bytes());
    fetch.extend(min_bytes.to_be_bytes());
    fetch.extend([0x7F, 0xFF, 0xFF, 0xFF, 0]);
    fetch.extend([0, 0, 0, 1]);
    fetch.extend((topic.len() as i16).to_be_bytes());
    fetch.extend(topic);
    fetch.extend([0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x7F, 0xFF, 0xFF, 0xFF]);
    let length = fetch.len() as u32 - 4;
    fetch[..4].copy_from_slice(&length.to_be_bytes());
    fetch
}

/// Asks for news, and returns the connection when it is certain that the server waits for some.
async fn waiting(running: &Running, max_wait_ms: i32) -> TcpStream {
    running.node.wait_until_ready().await.unwrap();
    let mut stream = running.send(&fetch(b"default", max_wait_ms)).await;
    assert!(timeout(Duration::from_millis(300), stream.read_u8()).await.is_err(), "there is no news");
    stream
}

async fn come_and_go(address: &str, count: usize) {
    for _ in 0..count / 50 {
        let together = (0..50).map(|_| async {
            let client = Client::connect(address).await.unwrap();
            let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
            producer.append(&record_of(b"v")).await.unwrap();
        });
        futures_util::future::join_all(together).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_are_gone_leave_no_memory_behind() {
    let dir = tempfile::tempdir().unwrap();
    // In a process of its own, whose memory nobody else uses.
    let serving = Serving::start(&dir.path().join("data"), 0);
    let process = serving.process.id();
    come_and_go(&serving.server, 500).await;
    let before = memory_kib(process);
    come_and_go(&serving.server, connections()).await;
    let grown_kib = memory_kib(process).saturating_sub(before);
    eprintln!("{before} KiB, then {grown_kib} KiB more");
    // The table of producers has a few bytes for each of them, and the log's own cache fills up.
    assert!(grown_kib < 8 << 10, "{grown_kib} KiB more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_does_not_read_or_finish_holds_up_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(dir.path(), 8 << 20).await;
    let client = running.client().await;
    let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let value = vec![7; 500_000];
    let record = record_of(&value);
    for _ in 0..20 {
        producer.append(&record).await.unwrap();
    }
    // Who wants more than fits into an answer gets what fits, and does not wait for more records.
    let mut greedy = running.send(&fetch_at_least(b"t", 300_000, i32::MAX)).await;
    let length = timeout(PATIENCE, greedy.read_u32()).await.expect("the answer comes at once").unwrap();
    assert!(length > 500_000, "{length}");

    let mut guilty = Vec::new();
    for _ in 0..50 {
        // Waits for news, and has asked for old records meanwhile. They cannot be sent yet.
        guilty.push(running.send(&[fetch(b"default", 300_000), fetch(b"t", 0)].concat()).await);
    }
    let mut consumer = client.consumer("t", Start::Beginning).await.unwrap();
    let read = timeout(PATIENCE, super::clients::read_all(&mut consumer)).await;
    assert_eq!(read.expect("a reader waits for those who wait").len(), 20);
    for _ in 0..20 {
        // Asks for all records, and never reads them.
        let mut stream = TcpStream::connect(running.server.address()).await.unwrap();
        for _ in 0..50 {
            stream.write_all(&fetch(b"t", 0)).await.unwrap();
        }
        guilty.push(stream);
    }
    let answered = timeout(PATIENCE, producer.append(&record)).await;
    assert!(answered.is_ok_and(|appended| appended.is_ok()), "a producer waits for those who do not read");
    drop(guilty);
    running.stop().await;
}

/// A request with one record for partition 0: version 3 of Produce.
pub(crate) fn produce(topic: &[u8], value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    builder.push(&NewRecord { value: Some(value), ..NewRecord::default() }).unwrap();
    let batch = builder.finish(Producer::NONE).unwrap();
    let mut produce = vec![0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 1, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF];
    produce.extend(30_000i32.to_be_bytes());
    produce.extend([0, 0, 0, 1]);
    produce.extend((topic.len() as i16).to_be_bytes());
    produce.extend(topic);
    produce.extend([0, 0, 0, 1, 0, 0, 0, 0]);
    produce.extend((batch.len() as i32).to_be_bytes());
    produce.extend(batch);
    let length = produce.len() as u32 - 4;
    produce[..4].copy_from_slice(&length.to_be_bytes());
    produce
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_durable_hold_no_memory_until_they_can_be_answered() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(dir.path(), 8 << 20).await;
    let client = running.client().await;
    let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let value = vec![7; 60_000];
    let record = record_of(&value);
    producer.append(&record).await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..4 {
        let mut stream = running.send(&fetch(b"default", 300_000)).await;
        let produced = timeout(PATIENCE, stream.write_all(&produce(b"t", &value).repeat(50))).await;
        produced.expect("the server takes them").unwrap();
        waiting.push(stream);
    }
    let answered = timeout(PATIENCE, producer.append(&record)).await;
    answered.expect("a producer waits for those who wait for news").unwrap();
    drop(waiting);
    running.stop().await;
}

/// Asks for topics that cannot be: version 0 of Metadata, of some 60 kB.
fn large_request() -> Vec<u8> {
    let name = [&30_000u16.to_be_bytes()[..], &[b'n'; 30_000]].concat();
    let body = [&[0, 3, 0, 0, 0, 0, 0, 1, 0xFF, 0xFF, 0, 0, 0, 2][..], &name, &name].concat();
    [&(body.len() as u32).to_be_bytes()[..], &body].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_behind_an_answer_that_nobody_reads_hold_up_no_producer() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(dir.path(), 8 << 20).await;
    let mut producer = running.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    let value = vec![7; 60_000];
    let record = record_of(&value);
    for _ in 0..10 {
        producer.append(&record).await.unwrap();
    }
    let mut guilty = Vec::new();
    for _ in 0..4 {
        // More answers than the system keeps for it, and then requests that hold memory until they are answered.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut stream = socket.connect(running.server.address()).await.unwrap();
        let requests = [fetch(b"t", 0).repeat(50), large_request().repeat(13)].concat();
        let _may_not_be_taken = timeout(Duration::from_millis(200), stream.write_all(&requests)).await;
        guilty.push(stream);
    }
    let answered = timeout(PATIENCE, producer.append(&record)).await;
    answered.expect("a producer waits for those who do not read").unwrap();
    drop(guilty);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_takes_large_answers_slowly_holds_up_no_small_ones() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(dir.path(), 2 << 20).await;
    // A stable group whose member says 400 kB, for DescribeGroups.
    let protocols = one!(JoinGroupRequestProtocol, name: name("range"), metadata: vec![b't'; 400_000].into());
    let join = with!(JoinGroupRequest, group_id: name("g"), session_timeout_ms: 1_800_000, protocol_type: name("consumer"), protocols: protocols);
    let joined = call(&running.address(), 0, join).await;
    assert_eq!(joined.members[0].metadata.len(), 400_000, "it leads");
    call(
        &running.address(),
        0,
        with!(SyncGroupRequest, group_id: name("g"), generation_id: 1, member_id: joined.member_id),
    )
    .await;
    let describe = b"\0\0\0\x11\0\x0F\0\0\0\0\0\x01\xFF\xFF\0\0\0\x01\0\x01g";
    let mut slow = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut stream = socket.connect(running.server.address()).await.unwrap();
        stream.write_all(&describe.repeat(60)).await.unwrap();
        slow.spawn(async move {
            // Never so slowly that it is ended.
            while stream.read(&mut [0; 2048]).await.is_ok_and(|read| read > 0) {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }
    // Until there is no memory for one more such answer.
    let mut waiting = TcpStream::connect(running.server.address()).await.unwrap();
    loop {
        waiting.write_all(describe).await.unwrap();
        let Ok(length) = timeout(Duration::from_millis(500), waiting.read_u32()).await else { break };
        assert!(length.as_ref().is_ok_and(|length| *length > 400_000), "{length:?}");
        waiting.read_exact(&mut vec![0; length.unwrap() as usize]).await.unwrap();
    }
    for _ in 0..20 {
        let connected = timeout(PATIENCE, async {
            running.client().await.producer("t", ProducerOptions::default()).await.unwrap()
        });
        connected.await.expect("who asks for a topic waits for those who ask for groups");
    }
    drop(slow);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn requests_that_are_only_announced_hold_up_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::with_memory(dir.path(), 8 << 20).await;
    let mut guilty = Vec::new();
    for number in 0..300 {
        // 7 MB for Produce are to come. Some send a part of them.
        let mut stream = running.send(&[0, 0x70, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0xFF, 0xFF]).await;
        let _may_not_be_taken =
            timeout(Duration::from_millis(1), stream.write_all(&vec![0; number % 3 * 70_000])).await;
        guilty.push(stream);
    }
    let mut producer = running.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    let value = vec![7; 60_000];
    let record = record_of(&value);
    for _ in 0..10 {
        let answered = timeout(PATIENCE, producer.append(&record)).await;
        assert!(
            answered.is_ok_and(|appended| appended.is_ok()),
            "a producer waits for those who send nothing"
        );
    }
    drop(guilty);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_records_hears_of_the_first_one() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut waiting = waiting(&running, 300_000).await;
    let mut producer = running.client().await.producer("default", ProducerOptions::default()).await.unwrap();
    producer.append(&NewRecord { value: Some(b"news"), ..NewRecord::default() }).await.unwrap();
    let length = timeout(PATIENCE, waiting.read_u32()).await.expect("the answer comes at once").unwrap();
    assert!(length > 60, "it has the record");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_answers_what_was_asked() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut waiting = waiting(&running, 300_000).await;
    running.stop().await;
    assert!(waiting.read_u32().await.unwrap() > 0);
}

#[tokio::test]
async fn who_never_asks_anything_is_ended_after_a_minute() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut silent = running.send(b"").await;
    // HTTP/2 begins with this text and empty settings. The server answers with its own.
    let mut greeted = running.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    greeted.read_u8().await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(61)).await;
    tokio::time::resume();
    for stream in [&mut silent, &mut greeted] {
        let ended = timeout(Duration::from_secs(15), stream.read_to_end(&mut Vec::new())).await;
        ended.expect("the server ends it").unwrap();
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_answers_who_waits_for_other_members() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.wait_until_ready().await.unwrap();
    let mut member = running.client().await.group_consumer("default", "g", Start::End).await.unwrap();
    member.fetch().await.unwrap();
    // Version 1 of JoinGroup, with 10 seconds of session. The other member does not come back meanwhile.
    let mut joining = TcpStream::connect(running.server.address()).await.unwrap();
    let request = b"\0\x0B\0\x01\0\0\0\x01\xFF\xFF\0\x01g\0\0\x27\x10\0\0\x27\x10\0\0\0\x08consumer\0\0\0\x01\0\x05range\0\0\0\0";
    joining.write_all(&[&(request.len() as u32).to_be_bytes()[..], request].concat()).await.unwrap();
    assert!(timeout(Duration::from_millis(300), joining.read_u8()).await.is_err(), "it waits");
    timeout(Duration::from_secs(4), running.stop()).await.expect("a stop waits for nobody");
    let mut answer = Vec::new();
    joining.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer[8..10], 15i16.to_be_bytes(), "the coordinator is not available");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_ends_silent_connections() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut silent = TcpStream::connect(running.server.address()).await.unwrap();
    let mut waiting = running.client().await.consumer("default", proglog::client::Start::End).await.unwrap();
    waiting.fetch().await.unwrap();
    timeout(Duration::from_secs(10), running.stop()).await.expect("a stop ends within 10 seconds");
    assert_eq!(silent.read(&mut [0; 1]).await.unwrap(), 0);
}
