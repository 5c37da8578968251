//! Standard input without a buffer of its own, so that its pauses can be seen.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::stop::StopRequest;

/// What to say when standard input cannot be read.
pub const CANNOT_READ: &str = "could not read standard input";

/// Whether a read failed only because it was disturbed, or because there is nothing yet and somebody made the input
/// non-blocking.
pub fn is_no_input_yet(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock)
}

/// Standard input.
#[derive(Debug)]
pub struct Input {
    file: File,
}

/// What reading would find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Bytes, the end, or an error: reading does not wait.
    Ready,
    /// Nothing yet.
    Paused,
    /// Somebody asked the command to stop.
    Stopped,
}

/// Whether [`Input::readiness`] may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Return at once.
    No,
    /// Wait for input or a request to stop.
    Forever,
}

impl Input {
    /// Opens standard input.
    pub fn open() -> anyhow::Result<Input> {
        let descriptor = io::stdin().as_fd().try_clone_to_owned().context(CANNOT_READ)?;
        Ok(Input { file: File::from(descriptor) })
    }

    /// Opens a file in its place.
    pub fn of_file(path: &Path) -> anyhow::Result<Input> {
        Ok(Input { file: File::open(path).with_context(|| format!("could not read {}", path.display()))? })
    }

    /// Whether nothing comes for so long. After an error, a read says what is wrong.
    pub fn pauses_for(&self, time: Duration) -> bool {
        Timespec::try_from(time)
            .is_ok_and(|time| poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&time)) == Ok(0))
    }

    /// What reading would find.
    pub fn readiness(&self, stop: &StopRequest, wait: Wait) -> anyhow::Result<Readiness> {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timeout = (wait == Wait::No).then_some(&zero);
        loop {
            if stop.is_made() {
                return Ok(Readiness::Stopped);
            }
            let mut watched = [PollFd::new(&self.file, PollFlags::IN), PollFd::new(stop, PollFlags::IN)];
            match poll(&mut watched, timeout) {
                Ok(0) => return Ok(Readiness::Paused),
                Ok(_) if !watched[1].revents().is_empty() => return Ok(Readiness::Stopped),
                Ok(_) => return Ok(Readiness::Ready),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(io::Error::from(error)).context(CANNOT_READ),
            }
        }
    }

    /// Bytes that are left, if the input is a file.
    pub fn remaining_bytes(&mut self) -> Option<u64> {
        let metadata = self.file.metadata().ok().filter(|metadata| metadata.is_file())?;
        let position = self.file.stream_position().ok()?;
        Some(metadata.len().saturating_sub(position))
    }

    /// Passes over the first `count` bytes: by seeking in a file, by reading anything else.
    pub fn skip(&mut self, count: u64) -> anyhow::Result<()> {
        let skipped = match self.remaining_bytes() {
            Some(remaining) if remaining >= count => {
                let offset = i64::try_from(count).context(CANNOT_READ)?;
                self.file.seek(SeekFrom::Current(offset)).context(CANNOT_READ)?;
                count
            }
            Some(remaining) => remaining,
            None => io::copy(&mut self.by_ref().take(count), &mut io::sink()).context(CANNOT_READ)?,
        };
        if skipped < count {
            bail!("the input has only {skipped} bytes, {count} are already durable: is it the same input?");
        }
        Ok(())
    }
}

impl Read for Input {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read(buf)
    }
}
