//! The least that a broker can do for a Kafka producer, as a bound for those that sync.
//!
//! `minimal-broker PORT DIR` reads the requests that have arrived into an aligned buffer, appends it to a file in `DIR` by one direct
//! and synced write, and acknowledges them. It verifies nothing, keeps no offsets, and nobody can fetch the records. A topic has as
//! many partitions as the number at the end of its name.

mod protocol;

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, Mode, OFlags};

const BLOCK_BYTES: usize = 4096;
/// The most that one read takes.
const READ_BYTES: usize = 1 << 20;
/// Room for a read, and for the rest of the request in which it ends.
const BUFFER_BYTES: usize = 4 << 20;
/// A file's space is allocated in such steps.
const STEP_BYTES: u64 = 256 << 20;

fn main() -> io::Result<()> {
    let mut args = std::env::args().skip(1);
    let (Some(Ok(port)), Some(dir)) = (args.next().map(|port| port.parse::<u16>()), args.next()) else {
        return Err(io::Error::other("usage: minimal-broker PORT DIR"));
    };
    for (number, socket) in TcpListener::bind((Ipv4Addr::LOCALHOST, port))?.incoming().enumerate() {
        let (socket, path) = (socket?, PathBuf::from(&dir).join(format!("connection-{number}")));
        std::thread::spawn(move || {
            let Err(error) = serve(socket, &path);
            eprintln!("connection {number} has ended: {error}");
        });
    }
    Ok(())
}

fn serve(mut socket: TcpStream, path: &Path) -> io::Result<std::convert::Infallible> {
    socket.set_nodelay(true)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::DIRECT | OFlags::DSYNC;
    let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
    let mut memory = vec![0; BUFFER_BYTES + BLOCK_BYTES];
    let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);
    let (buffer, port) = (&mut memory[aligned..][..BUFFER_BYTES], socket.local_addr()?.port());
    let (mut end, mut allocated, mut responses) = (0, 0, Vec::new());
    loop {
        let bytes =
            read_requests(&mut socket, buffer, |request| protocol::respond(request, port, &mut responses))?;
        let blocks = &buffer[..bytes.next_multiple_of(BLOCK_BYTES)];
        if end + blocks.len() as u64 > allocated {
            rustix::fs::fallocate(&file, FallocateFlags::empty(), allocated, STEP_BYTES)?;
            allocated += STEP_BYTES;
        }
        file.write_all_at(blocks, end)?;
        end += blocks.len() as u64;
        socket.write_all(&responses)?;
        responses.clear();
    }
}

/// Reads all requests that have begun to arrive, at least one, and returns their size.
fn read_requests(
    socket: &mut TcpStream,
    buffer: &mut [u8],
    mut take: impl FnMut(&[u8]) -> Option<()>,
) -> io::Result<usize> {
    let mut filled = socket.read(&mut buffer[..READ_BYTES])?;
    let mut fill = |buffer: &mut [u8], wanted: usize| {
        let start = filled;
        filled = filled.max(wanted);
        socket.read_exact(buffer.get_mut(start..filled).ok_or(ErrorKind::InvalidData)?).map(|()| filled)
    };
    let mut start = 0;
    loop {
        fill(buffer, start + 4)?;
        let length = u32::from_be_bytes(*buffer[start..].first_chunk().expect("they were read"));
        let request = start + 4..start + 4 + length as usize;
        start = request.end;
        let is_last = fill(buffer, start)? == start;
        take(&buffer[request]).ok_or(ErrorKind::InvalidData)?;
        if is_last {
            return Ok(start);
        }
    }
}
