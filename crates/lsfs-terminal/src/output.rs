//! Standard output without the line buffering of the standard library.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::escape::escaped;
use crate::stop::StopRequest;

const BUFFER_BYTES: usize = 1 << 20;

/// Standard output with a large buffer; the caller flushes it.
pub type Output = BufWriter<File>;

/// Opens standard output.
pub fn open() -> anyhow::Result<Output> {
    let descriptor = io::stdout().as_fd().try_clone_to_owned().context("could not open standard output")?;
    Ok(BufWriter::with_capacity(BUFFER_BYTES, File::from(descriptor)))
}

/// What to say when standard output cannot be written.
pub const CANNOT_WRITE: &str = "could not write to standard output";

/// Prints a whole result. If nobody reads it any more, the command goes on: its exit code says what it found.
pub fn print(bytes: &[u8]) -> anyhow::Result<()> {
    let mut output = open()?;
    match output.write_all(bytes).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed.context(CANNOT_WRITE),
    }
}

/// The same for stored text, whose control characters are escaped on a terminal.
pub fn show(bytes: &[u8]) -> anyhow::Result<()> {
    if io::stdout().is_terminal() { print(escaped(bytes).as_bytes()) } else { print(bytes) }
}

/// Prints a value as one line of JSON.
pub fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    show(&line)
}

/// Sleeps, or returns `false` early when the reader of standard output has closed its pipe, or the command should stop.
pub fn sleep_while_read(output: &Output, stop: &StopRequest, duration: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(duration).map_err(io::Error::other)?;
    let mut watched = [PollFd::new(output.get_ref(), PollFlags::empty()), PollFd::new(stop, PollFlags::IN)];
    match poll(&mut watched, Some(&timeout)) {
        Ok(_) => Ok(!watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) && !stop.is_made()),
        Err(rustix::io::Errno::INTR) => Ok(!stop.is_made()),
        Err(error) => Err(error.into()),
    }
}
