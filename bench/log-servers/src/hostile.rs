//! What hostile clients cost a server in memory, and a good client in time.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::door::Door;
use crate::producers::{self, Client};
use crate::servers::{Kind, Running};
use crate::{WARM_UP, percentile};

/// So many connections are being opened at once.
const OPENING_MAX: usize = 64;
/// The attack goes on for this time after its last connection was opened.
const HOLD: Duration = Duration::from_secs(2);
/// The good client is measured for this time before the attack, and as long after it.
const QUIET: Duration = Duration::from_secs(1);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// What each connection of an attack does.
#[derive(Clone)]
struct Attack {
    name: &'static str,
    /// What it sends at once. With nothing, it does not even begin TLS.
    first: Vec<u8>,
    /// It sends one more byte each second.
    trickles: bool,
}

/// `GET /v1/topics` on a stream of HTTP/2.
fn get(stream: u32) -> Vec<u8> {
    let fields = b"\x82\x86\x04\x0A/v1/topics\x01\x09localhost";
    [&[0, 0, fields.len() as u8, 1, 5], &stream.to_be_bytes()[..], fields].concat()
}

fn attacks() -> Vec<Attack> {
    let attack = |name, first: &[&[u8]], trickles| Attack { name, first: first.concat(), trickles };
    let reset =
        |stream: u32| [&get(stream), &[0, 0, 4, 3, 0][..], &stream.to_be_bytes(), &[0, 0, 0, 8]].concat();
    let resets: Vec<u8> = (1..200).step_by(2).flat_map(reset).collect();
    vec![
        attack("silent", &[], false),
        attack("idle Kafka", &[b"\0\0\0\x0A\0\x12\0\0\0\0\0\x01\xFF\xFF"], false),
        attack("idle HTTP/1", &[b"GET /v1/topics HTTP/1.1\r\nHost: localhost\r\n\r\n"], false),
        attack("idle HTTP/2", &[PREFACE, &get(1)], false),
        attack("slow headers", &[b"GET /v1/topics HTTP/1.1\r\nLong: ", &[b'x'; 15_000]], true),
        attack("slow Kafka", &[b"\x06\0\0\0\0\0\0\x07", &[0; 8000]], true),
        attack("oversized Kafka", &[b"\x06\xFF\xFF\xFF\0\0\0\x07", &[0; 8000]], false),
        attack("oversized HTTP/2", &[PREFACE, b"\xFF\xFF\xFF\x01\0\0\0\0\x01", &[0; 8000]], false),
        attack("rapid resets", &[PREFACE, &resets], false),
    ]
}

pub(crate) async fn run(kinds: &[Kind], dir: &Path, connections: usize, only: Option<&str>) -> Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    println!(
        "server    attack              took  still open  more memory  quiet p99  attacked p99  ratio  new client"
    );
    for kind in kinds {
        for attack in
            attacks().into_iter().filter(|attack| only.is_none_or(|only| attack.name.contains(only)))
        {
            measure(kind, dir, attack, connections).await?;
        }
    }
    Ok(())
}

async fn measure(kind: &Kind, dir: &Path, attack: Attack, connections: usize) -> Result<()> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut server = Running::start(kind, dir.path(), 1).await?;
    let clients = server.clients(1).await?;
    let produce = async |time| producers::run(&clients, 1, 256, time).await;
    produce(WARM_UP).await?;
    let mut quiet = produce(QUIET).await?;
    let (name, door, before, begun) = (attack.name, server.door(0), server.memory()?, Instant::now());
    let attacker = std::thread::spawn(move || {
        // It would have a machine of its own, so it gets only the time that nobody else wants.
        let thread = rustix::thread::gettid().to_string();
        ensure!(
            Command::new("chrt").args(["--idle", "--pid", "0", &thread]).status()?.success(),
            "chrt has failed"
        );
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        anyhow::Ok(runtime.block_on(open_all(door, attack, connections)))
    });
    let (mut attacked, mut most, mut newcomer) = (Vec::new(), before, Duration::ZERO);
    let good = async {
        while !attacker.is_finished() {
            attacked.extend(produce(Duration::from_millis(200)).await?);
            most = most.max(server.memory()?);
        }
        anyhow::Ok(())
    };
    let new = async {
        while !attacker.is_finished() {
            let asked = Instant::now();
            let _client: Client = server.client_of(0).await?;
            newcomer = newcomer.max(asked.elapsed());
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    };
    tokio::try_join!(good, new)?;
    let (took, open) = (begun.elapsed(), attacker.join().map_err(|_| anyhow!("the attack has failed"))??);
    sleep(WARM_UP).await;
    quiet.extend(produce(QUIET).await?);
    let (quiet, attacked) = (percentile(&mut quiet, 0.99), percentile(&mut attacked, 0.99));
    println!(
        "{:<8}  {name:<16}  {:>4.0} s  {open:>10}  {:>7.1} MiB  {quiet:>6.0} us  {attacked:>9.0} us  {:>4.1}x  {:>7} ms",
        kind.name(),
        took.as_secs_f64(),
        (most - before) as f64 / f64::from(1 << 20),
        attacked / quiet,
        newcomer.as_millis(),
    );
    drop(clients);
    server.stop().await
}

/// Opens all connections, and returns how many of them are open a little later.
async fn open_all(door: Door, attack: Attack, connections: usize) -> usize {
    let (opening, open) = (Arc::new(Semaphore::new(OPENING_MAX)), Arc::new(AtomicUsize::new(0)));
    let attack = Arc::new(attack);
    for _ in 0..connections {
        let turn = Arc::clone(&opening).acquire_owned().await;
        let (door, attack, open) = (door.clone(), Arc::clone(&attack), Arc::clone(&open));
        tokio::spawn(async move {
            let mut stream = match attack.first.is_empty() {
                true => Box::new(TcpStream::connect(&door.address).await?),
                false => door.connect().await?,
            };
            stream.write_all(&attack.first).await?;
            stream.flush().await?;
            drop(turn);
            open.fetch_add(1, Ordering::Relaxed);
            loop {
                match timeout(Duration::from_secs(1), stream.read(&mut [0; 512])).await {
                    Ok(Ok(0) | Err(_)) => break,
                    Err(_) if attack.trickles && stream.write_all(b"x").await.is_err() => break,
                    _ => {}
                }
            }
            std::io::Result::Ok(open.fetch_sub(1, Ordering::Relaxed))
        });
    }
    let _all = opening.acquire_many(OPENING_MAX as u32).await;
    sleep(HOLD).await;
    open.load(Ordering::Relaxed)
}
