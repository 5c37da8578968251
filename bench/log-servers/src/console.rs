//! What it costs producers that somebody has the console open: its overview, and the tail of their topic.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::producers;
use crate::servers::{Kind, Running};
use crate::{Args, WARM_UP, median};

const PRODUCERS: usize = 64;
/// What both pages ask for, and after how many milliseconds they ask again. Streams do not end.
const ASKED: [(&str, u64); 14] = [
    ("live", 0),
    ("parts", 10_000),
    ("history?seconds=300", 15_000),
    ("storage?limit=8", 3000),
    ("lags?limit=6", 1000),
    ("cluster", 700),
    ("cluster/map?limit=48", 700),
    ("live", 0),
    ("parts", 10_000),
    ("topics/default/tail", 0),
    ("topics/default?limit=16", 5000),
    ("storage?topic=default", 2000),
    ("topics/default/timeline", 5000),
    ("lags?topic=default", 2000),
];

async fn watch(address: String, path: &str, every_ms: u64) -> Result<()> {
    loop {
        let (mut socket, mut status) = (TcpStream::connect(&address).await?, [0; 12]);
        socket.write_all(format!("GET /v1/{path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        socket.read_exact(&mut status).await?;
        ensure!(status.ends_with(b"200"), "{path}: {}", status.escape_ascii());
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
        ensure!(every_ms > 0, "{path} has ended");
        tokio::time::sleep(Duration::from_millis(every_ms)).await;
    }
}

/// Records a second with and without a watcher, by turns on one node.
pub(crate) async fn produce(args: &Args, kind: &Kind) -> Result<()> {
    println!("bytes  records/s unwatched   watched  watched to unwatched");
    for &size in &args.sizes {
        let dir = tempfile::tempdir_in(&args.dir)?;
        let mut server = Running::start_with(kind, dir.path(), args.nodes, &[]).await?;
        let (address, clients) =
            (server.door(server.leader).address, server.clients(args.connections).await?);
        producers::run(&clients, PRODUCERS, size, WARM_UP * 2).await?;
        let mut rounds = Vec::new();
        for round in 0..args.rounds {
            let mut both = [0.0; 2];
            for is_watched in [round % 2 == 0, round % 2 == 1] {
                let mut pages = JoinSet::new();
                for (path, every_ms) in ASKED.into_iter().filter(|_| is_watched) {
                    pages.spawn(watch(address.clone(), path, every_ms));
                }
                let records =
                    producers::run(&clients, PRODUCERS, size, Duration::from_secs_f64(args.seconds)).await?;
                both[usize::from(is_watched)] = records.len() as f64 / args.seconds;
                pages.try_join_next().transpose()?.transpose()?;
            }
            rounds.push(both);
        }
        let of = |figure: fn(&[f64; 2]) -> f64| median(rounds.iter().map(figure));
        let ratios: Vec<String> = rounds.iter().map(|both| format!("{:.2}", both[1] / both[0])).collect();
        let (without, with, ratio) = (of(|both| both[0]), of(|both| both[1]), of(|both| both[1] / both[0]));
        println!("{size:>5}  {without:>19.0}  {with:>8.0}  {ratio:>19.2}x  (rounds: {})", ratios.join(" "));
        drop(clients);
        server.stop().await?;
    }
    Ok(())
}
