//! The clients: some that read at random places, or one that reads a file from its beginning to its end.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::load::Load;
use crate::servers::Running;

const CLIENTS: usize = 16;
/// What an item of a readv has.
const ITEM_BYTES: u64 = 4 << 10;

/// Files, and the length of each.
#[derive(Clone, Copy)]
pub(crate) struct Files {
    pub(crate) count: usize,
    pub(crate) bytes: u64,
}

/// Reads for some time, and returns how many ranges were read.
///
/// One thread has all connections, and asks on each before it reads the first answer: with a thread for each, the system would be
/// busy with waking them.
pub(crate) fn run(server: &Running, load: &Load, files: Files, time: Duration) -> Result<u64> {
    let (end, mut random) = (Instant::now() + time, Random(1));
    if let Some(mount) = &server.mount {
        return run_on_mount(mount, load, files, end);
    }
    let mut connections: Vec<Connection> =
        (0..CLIENTS).map(|_| Connection::open(server)).collect::<Result<_>>()?;
    let mut reads = 0;
    while Instant::now() < end {
        let mut asked = Vec::with_capacity(CLIENTS);
        for connection in &mut connections {
            let (request, ranges, bytes) = match load {
                Load::Range(length) => {
                    let (file, start) = random.place(files, *length);
                    (server.range_request(file, start, *length), 1, *length)
                }
                Load::Readv(count) => {
                    let items: Vec<_> = (0..*count).map(|_| random.place(files, ITEM_BYTES)).collect();
                    (server.readv_request(&items, ITEM_BYTES), *count as u64, *count as u64 * ITEM_BYTES)
                }
            };
            connection.ask(&request)?;
            asked.push((ranges, bytes));
        }
        for (connection, (ranges, bytes)) in connections.iter_mut().zip(asked) {
            connection.answer(bytes)?;
            reads += ranges;
        }
    }
    Ok(reads)
}

/// Reads a mount with a thread for each client.
fn run_on_mount(mount: &Path, load: &Load, files: Files, end: Instant) -> Result<u64> {
    let Load::Range(length) = load else { bail!("a mount takes no requests") };
    let read = |seed: u64| -> Result<u64> {
        let open = |number: usize| File::open(mount.join(number.to_string()));
        let opened: Vec<File> = (0..files.count).map(open).collect::<Result<_, _>>()?;
        let (mut random, mut body, mut reads) = (Random(seed << 32), vec![0; *length as usize], 0);
        while Instant::now() < end {
            let (file, start) = random.place(files, *length);
            opened[file].read_exact_at(&mut body, start)?;
            reads += 1;
        }
        Ok(reads)
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || read(number as u64))).collect();
        clients.into_iter().map(|client| client.join().expect("clients do not panic")).sum()
    })
}

/// splitmix64
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    }

    /// A file, and a position in it.
    fn place(&mut self, files: Files, length: u64) -> (usize, u64) {
        (self.next() as usize % files.count, self.next() % (files.bytes / length) * length)
    }
}

/// Reads a file in order, in steps of this many bytes. A mount is always read in steps of 1 MiB.
pub(crate) fn read_file(server: &Running, file: usize, bytes: u64, step: u64) -> Result<()> {
    if let Some(mount) = &server.mount {
        let (mut file, mut body) = (File::open(mount.join(file.to_string()))?, vec![0; 1 << 20]);
        return (0..bytes >> 20).try_for_each(|_| Ok(file.read_exact(&mut body)?));
    }
    let mut connection = Connection::open(server)?;
    (0..bytes / step).try_for_each(|number| {
        connection.ask(&server.range_request(file, number * step, step))?;
        connection.answer(step)
    })
}

struct Connection {
    input: BufReader<TcpStream>,
    body: Vec<u8>,
}

impl Connection {
    fn open(server: &Running) -> Result<Connection> {
        let stream = TcpStream::connect(server.address())?;
        stream.set_nodelay(true)?;
        Ok(Connection { input: BufReader::with_capacity(64 << 10, stream), body: Vec::new() })
    }

    fn ask(&mut self, request: &str) -> Result<()> {
        Ok(self.input.get_mut().write_all(request.as_bytes())?)
    }

    fn answer(&mut self, bytes: u64) -> Result<()> {
        let Connection { input, body } = self;
        let (mut length, mut line) = (None, String::new());
        loop {
            line.clear();
            input.read_line(&mut line)?;
            if line.trim_end().is_empty() {
                break;
            }
            if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case("content-length")
            {
                length = Some(value.trim().parse::<u64>()?);
            }
        }
        let length = length.context("an answer without a length")?;
        // Not all of a large answer at once: that would measure how fast this process gets memory.
        let mut left = length;
        while left > 0 {
            body.resize(left.min(1 << 20) as usize, 0);
            input.read_exact(body)?;
            left -= body.len() as u64;
        }
        if length != bytes {
            bail!(
                "{length} bytes instead of {bytes}: {}",
                String::from_utf8_lossy(&body[..body.len().min(200)])
            );
        }
        Ok(())
    }
}
