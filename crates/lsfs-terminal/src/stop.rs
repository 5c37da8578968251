//! Ctrl-C, SIGTERM and SIGHUP as a request to stop in good order.

use std::io::{self, IsTerminal, PipeReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use lsfs_io::process::ignores_signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::low_level::pipe;

use crate::exit;

/// Whether somebody asked the command to stop; its descriptor becomes readable then.
#[derive(Debug)]
pub struct StopRequest {
    asked: Arc<AtomicBool>,
    wake: PipeReader,
}

impl StopRequest {
    /// Takes the signals over, but for those that the process was told to ignore, as `nohup` does. A second one ends the
    /// process at once, in case the first cannot be followed, such as when a disk hangs.
    pub fn install() -> anyhow::Result<StopRequest> {
        StopRequest::install_for(&[SIGINT, SIGTERM, SIGHUP])
    }

    /// The same for a server. Outside a terminal it goes on after SIGHUP, which tools send when they have renewed a
    /// certificate or rotated a log.
    pub fn install_for_server() -> anyhow::Result<StopRequest> {
        if is_in_terminal() || ignores_signal(SIGHUP) || crate::variables::is_on("PROGLOG_STOP_ON_SIGHUP") {
            return StopRequest::install();
        }
        flag::register(SIGHUP, Arc::default()).context("could not take over SIGHUP")?;
        StopRequest::install_for(&[SIGINT, SIGTERM])
    }

    fn install_for(signals: &[i32]) -> anyhow::Result<StopRequest> {
        const WHAT: &str = "could not take over Ctrl-C";
        let (wake, waker) = io::pipe().context(WHAT)?;
        let asked = Arc::new(AtomicBool::new(false));
        for signal in signals.iter().copied().filter(|signal| !ignores_signal(*signal)) {
            // They run in this order.
            flag::register_conditional_shutdown(signal, exit::FAILURE.into(), Arc::clone(&asked))
                .and_then(|_| flag::register(signal, Arc::clone(&asked)))
                .and_then(|_| pipe::register(signal, waker.try_clone()?))
                .context(WHAT)?;
        }
        Ok(StopRequest { asked, wake })
    }

    /// Whether the command should stop.
    pub fn is_made(&self) -> bool {
        self.asked.load(Ordering::SeqCst)
    }

    /// Waits for this time, or until the command should stop. Returns whether it should.
    pub fn wait(&self, duration: Duration) -> anyhow::Result<bool> {
        let timeout = Timespec::try_from(duration).context("this time is too long to wait")?;
        match poll(&mut [PollFd::new(self, PollFlags::IN)], Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(self.is_made()),
            Err(error) => Err(error).context("could not wait for a signal"),
        }
    }
}

/// Whether SIGHUP would mean that somebody has closed the terminal. That of a container outlives its first process.
fn is_in_terminal() -> bool {
    let uses_one = io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
    uses_one && std::process::id() != 1 && std::fs::File::open("/dev/tty").is_ok()
}

impl AsFd for StopRequest {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}
