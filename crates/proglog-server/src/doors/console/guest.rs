//! People who watch are guests on a busy node: their work has one thread with a low priority, and a budget.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use futures_util::stream;
use proglog_wire::threads::Threads;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::doors::context::stopping;
use crate::doors::http::Failed;

/// What all of them may read.
const BYTES_A_SECOND: f64 = (32 << 20) as f64;
/// Filters may take one of this many parts of a processor.
const PROCESSOR_PARTS: u32 = 5;
/// What was not used of the budget is kept for this long.
const SAVED: Duration = Duration::from_secs(1);
/// What a question costs that reads nothing, and one that reads from the last place on.
pub(super) const GLANCE_BYTES: u64 = 2 << 10;
pub(super) const SEARCH_BYTES: u64 = 256 << 10;
const NICENESS: i32 = 10;
const STREAMS_MAX: usize = 64;
/// Memory for values that are being saved. A larger one takes all of it.
const HELD_BYTES: usize = 64 << 20;
/// Requests that are worked on at the same time. Others wait.
const TURNS: usize = 8;

pub(super) struct Guest {
    thread: Threads,
    /// Up to then, the budget is used up.
    paid_until: Mutex<Instant>,
    turns: Semaphore,
    streams: Arc<Semaphore>,
    too_many_streams: String,
    held: Arc<Semaphore>,
    stop: watch::Receiver<bool>,
}

impl Guest {
    pub(super) fn start(stop: watch::Receiver<bool>) -> io::Result<Guest> {
        Guest::start_named(
            "proglog-console",
            STREAMS_MAX,
            "streams are open on this node: close some pages",
            stop,
        )
    }

    /// `too_many` follows the number of streams in the error for one more.
    pub(super) fn start_named(
        name: &str,
        streams_max: usize,
        too_many: &str,
        stop: watch::Receiver<bool>,
    ) -> io::Result<Guest> {
        let thread = Threads::start_named(name, 1)?;
        // On Linux this is about the thread alone, and those that it starts to read the disk.
        thread.next().spawn(async { lsfs::io::process::lower_thread_priority(NICENESS) });
        let paid_until = Mutex::new(Instant::now().checked_sub(SAVED).unwrap_or_else(Instant::now));
        Ok(Guest {
            thread,
            paid_until,
            turns: Semaphore::new(TURNS),
            streams: Arc::new(Semaphore::new(streams_max)),
            too_many_streams: format!("{streams_max} {too_many}"),
            held: Arc::new(Semaphore::new(HELD_BYTES)),
            stop,
        })
    }

    /// Does something until it is done, or the server stops.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut stop = self.stop.clone();
        self.thread.next().spawn(async move {
            tokio::select! {
                () = work => {}
                () = stopping(&mut stop) => {}
            }
        });
    }

    /// Works on a request as long as its client waits.
    pub(super) async fn answer(
        &self,
        work: impl Future<Output = Response> + Send + 'static,
    ) -> Result<Response, Failed> {
        let _turn = self.turns.acquire().await;
        let (mut answer, answered) = oneshot::channel();
        self.spawn(async move {
            tokio::select! {
                response = work => drop(answer.send(response)),
                () = answer.closed() => {}
            }
        });
        answered.await.map_err(|_| Failed::unavailable("the node is stopping"))
    }

    /// Sends events as long as the client takes them.
    pub(super) fn stream<T: Serialize + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        send: impl FnOnce(mpsc::Sender<T>) -> F,
    ) -> Result<Response, Failed> {
        let mut events = self.channel(send)?;
        Ok(console::events(stream::poll_fn(move |context| events.poll_recv(context))))
    }

    /// Runs `send` as one of the streams, until the receiver is dropped.
    pub(super) fn channel<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        send: impl FnOnce(mpsc::Sender<T>) -> F,
    ) -> Result<mpsc::Receiver<T>, Failed> {
        let seat = Arc::clone(&self.streams).try_acquire_owned();
        let seat = seat.map_err(|_| Failed(StatusCode::TOO_MANY_REQUESTS, self.too_many_streams.clone()))?;
        let (sender, receiver) = mpsc::channel(1);
        let sending = send(sender.clone());
        self.spawn(async move {
            let _seat = seat;
            tokio::select! {
                () = sending => {}
                () = sender.closed() => {}
            }
        });
        Ok(receiver)
    }

    /// Takes memory for an answer. Nobody waits for it: a client may never read what it has asked for.
    pub(super) fn hold(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failed> {
        let taken = Arc::clone(&self.held).try_acquire_many_owned(bytes.min(HELD_BYTES) as u32);
        taken.map_err(|_| {
            Failed(
                StatusCode::TOO_MANY_REQUESTS,
                "too many values are being downloaded: try again later".to_string(),
            )
        })
    }

    fn paid_until(&self) -> MutexGuard<'_, Instant> {
        self.paid_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until what was done before is paid for. So who hangs up leaves no debts but those of one step.
    pub(super) async fn wait(&self) {
        loop {
            let until = *self.paid_until();
            if until <= Instant::now() {
                return tokio::task::yield_now().await;
            }
            sleep_until(until).await;
        }
    }

    /// Counts what was read, or the time that it took to look through it, whichever is more.
    pub(super) fn charge(&self, bytes: u64, worked: Duration) {
        let cost =
            Duration::from_secs_f64(bytes as f64 / BYTES_A_SECOND).max(worked.min(SAVED) * PROCESSOR_PARTS);
        let mut until = self.paid_until();
        *until = Instant::now().checked_sub(SAVED).map_or(*until, |saved| saved.max(*until)) + cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn guests_get_their_bytes_a_second_however_long_they_were_away() {
        let (_running, stop) = watch::channel(false);
        let guest = Guest::start(stop).unwrap();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let begun = Instant::now();
        for _ in 0..=11 * 32 {
            guest.wait().await;
            guest.charge(1 << 20, Duration::ZERO);
        }
        assert_eq!(begun.elapsed().as_secs(), 10);
        guest.charge(0, Duration::from_secs(1));
        guest.wait().await;
        assert_eq!(begun.elapsed().as_secs(), 15);
    }
}
