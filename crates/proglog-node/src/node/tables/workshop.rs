//! The one thread that converts records. It starts with the first table, and gives way to those that serve clients.

use std::time::{Duration, Instant};

use proglog_wire::threads::{Threads, is_simulated};
use tokio::task::JoinSet;

use super::error::TableError;
use crate::schedstat::wait_time;

const NICENESS: i32 = 10;
/// Reads and uploads run on other threads, which a low priority does not hold back. So after each piece of work, the table rests
/// so many times as long as this thread has waited for a processor.
const REST_FACTOR: u32 = 16;
/// The table's own reads make it wait, too. So waits up to this part of its working time do not count.
const OWN_WAIT_DIVISOR: u32 = 16;
const OWN_WAIT_MAX: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Workshop {
    thread: Option<Threads>,
    /// How much of the thread's waiting is rested for, or does not count.
    waited: Duration,
}

impl Workshop {
    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TableError> {
        let thread = match &mut self.thread {
            _ if is_simulated() => return Ok(work()),
            Some(thread) => thread,
            none => {
                let thread = none.insert(
                    Threads::start_named("tables", 1)
                        .map_err(|error| TableError::Worker(error.to_string()))?,
                );
                thread.next().spawn(async { lsfs::io::process::lower_thread_priority(NICENESS) });
                thread
            }
        };
        // Dropping the set cancels work that has not begun, so callers that give up leave no queue behind.
        let mut task = JoinSet::new();
        let begun = Instant::now();
        task.spawn_on(async { (work(), wait_time()) }, thread.next());
        let (done, waited) = task
            .join_next()
            .await
            .expect("the set has a task")
            .map_err(|panic| TableError::Worker(panic.to_string()))?;
        let waited = waited.unwrap_or_default();
        self.waited = (self.waited + begun.elapsed() / OWN_WAIT_DIVISOR).min(waited + OWN_WAIT_MAX);
        let lately = waited.saturating_sub(self.waited);
        // A timer takes a millisecond, so shorter waits add up first.
        if lately >= Duration::from_millis(1) {
            self.waited += lately;
            tokio::time::sleep(REST_MAX.min(lately * REST_FACTOR)).await;
        }
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn abandoned_work_never_begins() {
        let (mut workshop, (release, released), (begin, begun)) =
            (Workshop::default(), mpsc::channel::<()>(), mpsc::channel());
        let begin_first = begin.clone();
        let mut first = Box::pin(workshop.run(move || {
            begin_first.send("first").unwrap();
            released.recv().map_err(|error| error.to_string())
        }));
        assert!(first.as_mut().now_or_never().is_none());
        assert_eq!(begun.recv(), Ok("first"));
        drop(first);
        let second = workshop.run(move || begin.send("second").map_err(|error| error.to_string()));
        assert!(second.now_or_never().is_none());
        release.send(()).unwrap();
        assert_eq!(workshop.run(|| 3).await.unwrap(), 3);
        assert_eq!(begun.recv(), Err(mpsc::RecvError));
    }
}
