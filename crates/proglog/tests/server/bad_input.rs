//! Bytes that are no request, or one that cannot be answered: the sender hears of it, and nobody else.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::JoinGroupResponse;
use kafka_protocol::protocol::Decodable;
use lsfs_proof::{Choices, budget, setting};
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::running::{PATIENCE, Running};

/// Sends bytes, and returns what comes back until the server ends the connection or says no more for a moment.
async fn send(running: &Running, bytes: &[u8], then_close: bool) -> Vec<u8> {
    let mut stream = TcpStream::connect(running.server.address()).await.unwrap();
    // The server may close before all is sent.
    let _refused = stream.write_all(bytes).await;
    if then_close {
        let _refused = stream.shutdown().await;
    }
    let mut answer = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(Ok(count @ 1..)) = timeout(Duration::from_millis(300), stream.read(&mut buffer)).await {
        answer.extend_from_slice(&buffer[..count]);
    }
    answer
}

/// Sends a request that has an answer, and returns that.
async fn ask(running: &Running, request: &[u8]) -> Vec<u8> {
    let mut stream = running.send(request).await;
    let length = timeout(PATIENCE, stream.read_u32()).await.expect("there is an answer").unwrap();
    let mut answer = length.to_be_bytes().to_vec();
    answer.resize(4 + length as usize, 0);
    stream.read_exact(&mut answer[4..]).await.unwrap();
    answer
}

/// A request with its length.
fn framed(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut request = Vec::new();
    request.extend((10 + body.len() as u32).to_be_bytes());
    request.extend(key.to_be_bytes());
    request.extend(version.to_be_bytes());
    request.extend([0, 0, 0, 9, 0xFF, 0xFF]);
    request.extend(body);
    request
}

fn batch(producer: Producer) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    builder.push(&NewRecord { timestamp: 1000, value: Some(b"value"), ..NewRecord::default() }).unwrap();
    builder.finish(producer).unwrap().to_vec()
}

/// Version 3 of Produce, to partition 0 of `default`.
fn produce(acks: i16, transactional: bool, records: &[u8]) -> Vec<u8> {
    let mut body = if transactional { vec![0, 1, b'x'] } else { vec![0xFF, 0xFF] };
    body.extend(acks.to_be_bytes());
    body.extend([0, 0, 0x75, 0x30, 0, 0, 0, 1, 0, 7]);
    body.extend(b"default");
    body.extend([0, 0, 0, 1, 0, 0, 0, 0]);
    body.extend((records.len() as u32).to_be_bytes());
    body.extend(records);
    framed(0, 3, &body)
}

/// The error of a response to [`produce`].
fn code(answer: &[u8]) -> i16 {
    // Length, number, topics, name, partitions, partition.
    i16::from_be_bytes(answer[4 + 4 + 4 + 9 + 4 + 4..][..2].try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_member_can_read_the_answer_in_every_version() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    for version in 1..=5 {
        // Group "g", a session of 10 s, as long to come back, then members and protocols that nobody has.
        let mut body = vec![0, 1, b'g', 0, 0, 0x27, 0x10, 0, 0, 0x27, 0x10, 0, 1, b'x'];
        body.extend(if version == 5 { &[0xFF, 0xFF][..] } else { &[] });
        body.extend(b"\0\x08consumer\0\0\0\x01\0\x05range\0\0\0\0");
        let answer = send(&running, &framed(11, version, &body), false).await;
        let response = JoinGroupResponse::decode(&mut &answer[8..], version).unwrap();
        assert_eq!((response.error_code, response.protocol_name.as_deref()), (25, Some("")), "{version}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_names_a_thousand_protocols_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let protocols = (0..1000u32).flat_map(|number| [b"\0\x04", &number.to_be_bytes()[..], &[0; 4]].concat());
    let mut body = b"\0\x01g\0\0\x27\x10\0\0\x27\x10\0\0\0\x08consumer\0\0\x03\xE8".to_vec();
    body.extend(protocols.map(|byte| byte & 0x7F));
    let answer = send(&running, &framed(11, 1, &body), false).await;
    assert_eq!(answer[8..10], 42i16.to_be_bytes(), "{answer:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_that_are_none_get_the_error_that_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let sound = batch(Producer::NONE);
    let changed = |at: usize, byte: u8| {
        let mut batch = sound.clone();
        batch[at] ^= byte;
        batch
    };
    let attributes = |bits: u8| {
        let mut batch = changed(22, bits);
        let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[21..]) as u32;
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        batch
    };
    // Sound but for its body, which does not decompress.
    let not_gzip = attributes(1);
    for (what, records, expected) in [
        ("sound", sound.clone(), 0),
        ("a body that is not gzip", not_gzip, 87),
        ("one byte of the value changed", changed(70, 1), 2),
        ("an old format", changed(16, 3), 87),
        ("a length that is too great", changed(11, 0x40), 87),
        ("part of a transaction", attributes(0x10), 53),
        ("a control batch", attributes(0x20), 87),
        ("two batches", [sound.clone(), sound.clone()].concat(), 87),
        ("nothing", Vec::new(), 87),
    ] {
        let answer = ask(&running, &produce(-1, false, &records)).await;
        assert_eq!(code(&answer), expected, "{what}: {answer:?}");
    }
    assert_eq!(
        code(&ask(&running, &produce(-1, true, &attributes(0x10))).await),
        53,
        "a transaction without its producer"
    );
    assert_eq!(code(&ask(&running, &produce(2, false, &sound)).await), 21, "acks of 2");
    // Who wants no answers hears by the end of the connection.
    assert_eq!(send(&running, &produce(0, false, &sound), false).await, b"");
    assert_eq!(send(&running, &produce(0, false, &changed(70, 1)), false).await, b"");
    let partition = running.node.partition("default", 0).await.unwrap();
    assert_eq!(partition.next_offset(), 2, "only the two sound ones are there");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idempotent_producer_hears_what_is_wrong_with_its_sequence() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    // Epoch, sequence, and the error: 6 asks for a retry, 45 is out of order, 47 an older self.
    for (epoch, base_sequence, expected) in [
        (0, 1, 6),
        (0, 2, 6),
        (0, 0, 0),
        (0, 2, 45),
        (0, 0, 0),
        (0, 1, 0),
        (0, 2, 0),
        (0, 3, 0),
        (0, 4, 0),
        (0, 5, 0),
        (0, 0, 45),
        (1, 3, 45),
        (1, 0, 0),
        (0, 6, 47),
    ] {
        let records = batch(Producer { id: 5, epoch, base_sequence });
        let answer = ask(&running, &produce(-1, false, &records)).await;
        assert_eq!(code(&answer), expected, "epoch {epoch}, sequence {base_sequence}");
    }
    let partition = running.node.partition("default", 0).await.unwrap();
    assert_eq!(partition.next_offset(), 7);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_not_much_larger_than_what_was_asked() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("many", 50, Vec::new(), false).await.unwrap();
    let many = [&1000u32.to_be_bytes()[..], &b"\0\x04many".repeat(1000)].concat();
    // One topic that there cannot be, and 1000 partitions of it without records.
    let mut produced = b"\xFF\xFF\xFF\xFF\0\0\x75\x30\0\0\0\x01\x75\x30".to_vec();
    produced.extend([b'n'; 30_000]);
    produced.extend(1000u32.to_be_bytes());
    produced.extend([0xFF; 8].repeat(1000));
    for (what, request) in [
        ("a topic of 50 partitions, 1000 times", framed(3, 1, &many)),
        ("a group, 1000 times", framed(15, 0, &many)),
        ("records for a topic that there cannot be", framed(0, 8, &produced)),
    ] {
        let answer = send(&running, &request, false).await;
        assert!((8..100_000).contains(&answer.len()), "{what}: {} bytes", answer.len());
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_are_none_end_their_own_connection() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let large = (101u32 << 20).to_be_bytes();
    let lying = framed(3, 1, &i32::MAX.to_be_bytes());
    for (what, bytes) in [
        ("a request over the limit", [&large[..], &[0, 0, 0, 3]].concat()),
        ("a plain request over its limit", [&(5u32 << 20).to_be_bytes()[..], &[0, 3, 0, 3]].concat()),
        ("a request that nobody knows", framed(999, 0, b"")),
        ("a version that nobody knows", framed(3, 99, b"")),
        ("a list of two billion topics", lying),
        ("a request cut short", framed(3, 1, &[0; 4])[..12].to_vec()),
    ] {
        assert_eq!(send(&running, &bytes, true).await, b"", "{what}");
    }
    let alert = send(&running, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", true).await;
    assert!(alert.starts_with(b"\x15\x03"), "TLS is refused in its own words");
    // A client that is too new is told what there is, in the oldest version.
    let answer = send(&running, &framed(18, 99, b"\0"), false).await;
    assert_eq!(i16::from_be_bytes([answer[8], answer[9]]), 35);
    assert!(answer.len() > 100, "and with the versions");
    running.client().await;
    running.stop().await;
}

/// Longer: `PROGLOG_FUZZ_ROUNDS=200000 cargo xtask test full any_bytes`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_bytes_leave_the_server_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let running = Arc::new(Running::start(dir.path()).await);
    let (rounds, seed) = (budget("PROGLOG_FUZZ_ROUNDS", 300, 3000), setting("PROGLOG_FUZZ_SEED", 1));
    eprintln!("seed {seed}");
    let mut choices = Choices::new(seed);
    // All kinds of requests, with the versions that the server has.
    let offered = send(&running, &framed(18, 0, b""), false).await;
    let apis: Vec<(i16, i16, i16)> = offered[14..]
        .as_chunks::<6>()
        .0
        .iter()
        .map(|api| {
            let number = |at: usize| i16::from_be_bytes([api[at], api[at + 1]]);
            (number(0), number(2), number(4))
        })
        .collect();
    for round in 0..rounds {
        let (key, oldest, newest) = apis[choices.below(apis.len() as u64) as usize];
        let version = oldest + choices.below((newest - oldest + 1) as u64) as i16;
        let body: Vec<u8> = (0..choices.below(120))
            .map(|_| if choices.below(4) == 0 { choices.next() as u8 } else { choices.below(3) as u8 })
            .collect();
        let mut stream = running.send(&framed(key, version, &body)).await;
        let _refused = stream.shutdown().await;
        let mut answer = Vec::new();
        let ended = timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
        assert!(ended.is_ok(), "seed {seed}, round {round}: request {key} version {version} {body:?} hangs");
    }
    running.node.wait_until_ready().await.unwrap();
    running.client().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_length_alone_takes_no_memory_from_others() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let mut guilty = Vec::new();
    for _ in 0..20 {
        let mut stream = running.send(&(100u32 << 20).to_be_bytes()).await;
        stream.write_all(&[0; 300_000]).await.unwrap();
        guilty.push(stream);
    }
    assert_eq!(code(&ask(&running, &produce(-1, false, &batch(Producer::NONE))).await), 0);
    drop(guilty);
    running.stop().await;
}
