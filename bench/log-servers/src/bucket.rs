//! A bucket of S3 that costs next to no processor time: each answer comes 20 ms after its request, and a connection carries 90 MB/s.
//!
//! It reads no signatures and computes no checksums. It keeps the conditions of writes, and counts what is read of files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};

const LATENCY: Duration = Duration::from_millis(20);
const BYTES_PER_MICROSECOND: u64 = 90;
const STEP_BYTES: u64 = 512 << 10;

/// Where the bytes of an object are in the one file that has all. Its start is its ETag, too.
#[derive(Clone, Copy)]
struct Object {
    start: u64,
    bytes: u64,
    written: SystemTime,
}

pub(crate) struct Bucket {
    pub(crate) url: String,
    file: File,
    /// Whether the batches of topics are thrown away: a real store has a disk of its own for them.
    forgets_batches: bool,
    end: AtomicU64,
    objects: Mutex<BTreeMap<String, Object>>,
    gets: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Bucket {
    /// Serves until the process ends.
    pub(crate) fn start(dir: &Path, forgets_batches: bool) -> Result<Arc<Bucket>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let bucket = Arc::new(Bucket {
            url: format!("http://{}/bucket", listener.local_addr()?),
            file: tempfile::tempfile_in(dir)?,
            forgets_batches,
            end: AtomicU64::new(0),
            objects: Mutex::default(),
            gets: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        });
        let served = Arc::clone(&bucket);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let bucket = Arc::clone(&served);
                std::thread::spawn(move || {
                    let mut input = BufReader::new(&stream);
                    while stream.set_nodelay(true).is_ok() && bucket.answer(&stream, &mut input).is_ok() {}
                });
            }
        });
        Ok(bucket)
    }

    /// Requests for the files of topics since the last call, and their bytes.
    pub(crate) fn take_counts(&self) -> (u64, u64) {
        (self.gets.swap(0, Ordering::Relaxed), self.sent_bytes.swap(0, Ordering::Relaxed))
    }

    /// Writes down what the system still holds, so that it does not do so during a measurement.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn answer(&self, mut out: &TcpStream, input: &mut impl BufRead) -> Result<()> {
        let lines = input.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let lines: Vec<String> = lines.collect();
        let mut words = lines.first().context("the client has gone")?.split(' ');
        let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let target = target.replace("%2F", "/").replace("%40", "@");
        let header = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let key = target.strip_prefix("/bucket/").unwrap_or_default();
        let bytes = header("content-length").map_or(Ok(0), str::parse)?;
        std::thread::sleep(LATENCY);
        let found = self.objects.lock().unwrap().get(key).copied();
        let (status, body) = match (method, found) {
            ("PUT", _) => {
                return self.put(out, input.take(bytes), key, header("if-match"), header("if-none-match"));
            }
            ("GET" | "HEAD", Some(object)) => {
                return self.get(out, key, object, header("range"), method == "GET");
            }
            ("GET", None) if key.is_empty() => ("200 OK", self.list(&target)),
            ("POST", _) => {
                let asked = io::read_to_string(input.take(bytes))?;
                let keys = asked.split("<Key>").filter_map(|rest| Some(rest.split_once("</Key>")?.0));
                let keys = keys.filter(|key| self.objects.lock().unwrap().remove(*key).is_some());
                let deleted: String =
                    keys.map(|key| format!("<Deleted><Key>{key}</Key></Deleted>")).collect();
                ("200 OK", format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            _ => ("404 Not Found", String::new()),
        };
        Ok(out.write_all(
            format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )?)
    }

    fn list(&self, target: &str) -> String {
        let prefix =
            target.split(['?', '&']).find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
        let line = |(key, object): (&String, &Object)| {
            let time = "<LastModified>2100-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", object.bytes)
        };
        let lines: String = self
            .objects
            .lock()
            .unwrap()
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
            .map(line)
            .collect();
        format!("<ListBucketResult>{lines}</ListBucketResult>")
    }

    fn put(
        &self,
        mut out: &TcpStream,
        mut body: io::Take<impl Read>,
        key: &str,
        if_match: Option<&str>,
        if_none_match: Option<&str>,
    ) -> Result<()> {
        let bytes = body.limit();
        let start = self.end.fetch_add(bytes + 1, Ordering::Relaxed);
        let (mut buffer, is_kept) =
            (vec![0; bytes.min(STEP_BYTES) as usize], !self.forgets_batches || !key.contains(".log/"));
        at_line_speed(bytes, |at, step| {
            body.read_exact(&mut buffer[..step])?;
            if is_kept { self.file.write_all_at(&buffer[..step], start + at) } else { Ok(()) }
        })?;
        let mut objects = self.objects.lock().unwrap();
        let etag = objects.get(key).map(|object| format!("\"{}\"", object.start));
        let is_refused = if_none_match.is_some() && etag.is_some()
            || if_match.is_some_and(|named| Some(named) != etag.as_deref());
        if !is_refused {
            objects.insert(key.to_string(), Object { start, bytes, written: SystemTime::now() });
        }
        let status = if is_refused { "412 Precondition Failed" } else { "200 OK" };
        Ok(out.write_all(
            format!("HTTP/1.1 {status}\r\nETag: \"{start}\"\r\nContent-Length: 0\r\n\r\n").as_bytes(),
        )?)
    }

    fn get(
        &self,
        mut out: &TcpStream,
        key: &str,
        object: Object,
        range: Option<&str>,
        has_body: bool,
    ) -> Result<()> {
        let Object { start, bytes, written } = object;
        let (status, first, end) = match range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'))
        {
            Some((first, last)) => {
                let end = bytes.min(last.parse::<u64>()? + 1);
                (
                    format!("206 Partial Content\r\nContent-Range: bytes {first}-{}/{bytes}", end - 1),
                    first.parse()?,
                    end,
                )
            }
            None => ("200 OK".to_string(), 0, bytes),
        };
        let (length, written) = (end - first, httpdate::fmt_http_date(written));
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nETag: \"{start}\"\r\nLast-Modified: {written}\r\n\r\n"
        );
        out.write_all(head.as_bytes())?;
        if !has_body {
            return Ok(());
        }
        if key.contains(".log/") || key.contains(".index/") {
            self.gets.fetch_add(1, Ordering::Relaxed);
            self.sent_bytes.fetch_add(length, Ordering::Relaxed);
        }
        Ok(at_line_speed(length, |at, step| {
            let mut position = start + first + at;
            let end = position + step as u64;
            while position < end {
                let left = (end - position) as usize;
                rustix::fs::sendfile(out, &self.file, Some(&mut position), left)?;
            }
            Ok(())
        })?)
    }
}

/// Moves bytes step by step, each with its position and length.
fn at_line_speed(bytes: u64, mut step: impl FnMut(u64, usize) -> io::Result<()>) -> io::Result<()> {
    let begun = Instant::now();
    (0..bytes).step_by(STEP_BYTES as usize).try_for_each(|at| {
        std::thread::sleep(Duration::from_micros(at / BYTES_PER_MICROSECOND).saturating_sub(begun.elapsed()));
        step(at, STEP_BYTES.min(bytes - at) as usize)
    })
}
