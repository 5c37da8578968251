//! The store that all caches read from: objects of a directory as S3 serves them, each answer some time after its request, and counted.
//!
//! It reads no signatures, and only what caches ask for: objects, their heads, and listings.

use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::net::SendFlags;

use crate::head::Head;
use crate::listing::Keys;
use crate::sendfile;

/// The bucket that all objects are in.
pub(crate) const BUCKET: &str = "bucket";

/// What was asked of the store.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Requests for bytes of objects.
    gets: AtomicU64,
    /// Bytes of objects that were sent.
    bytes: AtomicU64,
}

/// A store that runs in this process.
pub(crate) struct Origin {
    pub(crate) address: SocketAddr,
    counts: Arc<Counts>,
}

impl Origin {
    /// Serves a directory, until the process ends. Each connection brings at most `line_mb` MB a second.
    pub(crate) fn start(dir: PathBuf, latency: Duration, line_mb: Option<u64>) -> Result<Origin> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let counts = Arc::new(Counts::default());
        let keys = Arc::new(Keys::of(&dir)?);
        let counted = Arc::clone(&counts);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (dir, keys, counts) = (dir.clone(), Arc::clone(&keys), Arc::clone(&counted));
                std::thread::spawn(move || {
                    let _gone = answer_all(&stream, &dir, &keys, latency, line_mb, &counts);
                });
            }
        });
        Ok(Origin { address, counts })
    }

    /// Requests and bytes since the last call.
    pub(crate) fn take_counts(&self) -> (u64, u64) {
        (self.counts.gets.swap(0, Ordering::Relaxed), self.counts.bytes.swap(0, Ordering::Relaxed))
    }
}

fn answer_all(
    stream: &TcpStream,
    dir: &std::path::Path,
    keys: &Keys,
    latency: Duration,
    line_mb: Option<u64>,
    counts: &Counts,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    while let Some(head) = Head::read(&mut input)? {
        std::thread::sleep(latency);
        let key = head.path.trim_start_matches('/').strip_prefix(BUCKET).unwrap_or_default();
        let path = dir.join(key.trim_start_matches('/'));
        let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file);
        let Some(metadata) = metadata else {
            let (status, body) = match key.trim_matches('/').is_empty() {
                true => ("200 OK", keys.list(&head.query)),
                false => (
                    "404 Not Found",
                    "<?xml version=\"1.0\"?><Error><Code>NoSuchKey</Code></Error>".to_string(),
                ),
            };
            let length = body.len();
            let body = if head.method == "HEAD" { "" } else { &body };
            (&*stream).write_all(
                format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
            )?;
            continue;
        };
        let (length, modified) = (metadata.len(), httpdate::fmt_http_date(metadata.modified()?));
        let (first, last) = head.range.unwrap_or((0, None));
        let range = first..last.map_or(length, |last| (last + 1).min(length));
        let status = match head.range {
            Some(_) => {
                format!("206 Partial Content\r\nContent-Range: bytes {first}-{}/{length}", range.end - 1)
            }
            None => "200 OK".to_string(),
        };
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\nETag: \"{length:x}\"\r\nLast-Modified: {modified}\r\n\
             Accept-Ranges: bytes\r\nContent-Type: application/octet-stream\r\n\r\n",
            range.end - range.start
        );
        rustix::net::send(stream, answer.as_bytes(), SendFlags::empty())?;
        if head.method != "HEAD" {
            counts.gets.fetch_add(1, Ordering::Relaxed);
            counts.bytes.fetch_add(range.end - range.start, Ordering::Relaxed);
            let (file, begun) = (File::open(&path)?, Instant::now());
            let step = if line_mb.is_some() { 256 << 10 } else { length.max(1) };
            for start in range.clone().step_by(step as usize) {
                let due = Duration::from_micros(line_mb.map_or(0, |rate| (start - range.start) / rate));
                std::thread::sleep(due.saturating_sub(begun.elapsed()));
                sendfile::send(stream, &file, start..range.end.min(start + step))?;
            }
        }
    }
    Ok(())
}
