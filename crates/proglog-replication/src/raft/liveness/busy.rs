//! Tells a node that is busy with a large batch from one that has failed.
//!
//! Such a batch holds up the thread that sends pings, fills the network's queues, and takes long to sync. A watchdog on a thread of its
//! own tells the other nodes how long a pause to expect. A process that hangs or is cut off says nothing, and is given up as soon as ever.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use proglog_wire::threads::{Threads, is_simulated, lock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Lane, Peers};
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::transport::wire::Malformed;

pub(crate) const NO_GROUP: u64 = u64::MAX;
const TICK: Duration = Duration::from_millis(50);
/// Rounds of pings have the same pace, so two ticks can fall between two of them.
const TICKS_ON_TIME: u32 = 2;
/// No longer pause is announced or believed.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A smaller write gets no more time than any other.
const LARGE_WRITE_BYTES: usize = 2 << 20;
/// What even a slow disk writes.
const DISK_BYTES_PER_MS: u64 = 10_000;

#[derive(Default)]
pub struct Busy {
    /// Counted in ticks, so that a process which was stopped as a whole announces nothing.
    ticks_since_round: AtomicU32,
    /// The longest time that a frame has been in transit, since the last round and since the last tick.
    transit: Mutex<[Duration; 2]>,
    /// The time that the largest recent write may take, and until when that counts.
    large_write: Mutex<Option<(Duration, Instant)>>,
}

/// The sender of a notice, and its pause.
pub(crate) fn decode_notice(mut notice: Bytes) -> Result<(u64, Duration), Malformed> {
    Ok((notice.try_get_u64_le()?, Duration::from_millis(notice.try_get_u64_le()?).min(PAUSE_MAX)))
}

impl Busy {
    /// Notes a frame to or from this node that has been in transit for so long, and still moves.
    pub(crate) fn note_transit(&self, time: Duration) {
        lock(&self.transit).iter_mut().for_each(|longest| *longest = time.min(PAUSE_MAX).max(*longest));
    }

    /// Notes a round of pings, and returns the pause that this node's own traffic may cause in those of others.
    pub(crate) fn note_round(&self) -> Duration {
        self.ticks_since_round.store(0, Ordering::Relaxed);
        std::mem::take(&mut lock(&self.transit)[0])
    }

    pub(crate) fn note_write(&self, bytes: usize) {
        let time = Duration::from_millis(bytes as u64 / DISK_BYTES_PER_MS);
        if bytes >= LARGE_WRITE_BYTES && time >= self.write_allowance() {
            *lock(&self.large_write) = Some((time, Instant::now() + 2 * (time + PAUSE_MAX)));
        }
    }

    /// How much longer than usual any write may take now, since it shares the disk with a large one.
    pub fn write_allowance(&self) -> Duration {
        let large_write = *lock(&self.large_write);
        large_write.filter(|(_, until)| Instant::now() < *until).map_or(Duration::ZERO, |(time, _)| time)
    }

    /// Returns the pause to announce, which is zero while pings are on time.
    fn tick(&self) -> Duration {
        let ticks = self.ticks_since_round.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        // The next notice may be late, too.
        let late = if ticks > TICKS_ON_TIME { 2 * TICK * ticks } else { Duration::ZERO };
        late.max(std::mem::take(&mut lock(&self.transit)[1])).min(PAUSE_MAX)
    }
}

/// Announces the pauses of this node, until it is dropped.
pub(crate) struct Watchdog {
    task: JoinSet<()>,
    _thread: Threads,
}

impl Watchdog {
    pub(crate) fn start(busy: Arc<Busy>, peers: Arc<Peers>) -> Watchdog {
        let thread = match is_simulated() {
            true => Threads::here(),
            false => Threads::start_named("proglog-watchdog", 1).unwrap_or_else(|error| {
                tracing::warn!(%error, "the watchdog has no thread, so a large batch can cause elections");
                Threads::here()
            }),
        };
        let mut task = JoinSet::new();
        task.spawn_on(keep_announcing(busy, peers), thread.next());
        Watchdog { task, _thread: thread }
    }

    /// Continues a panic of the watchdog in the calling task, which is supervised.
    pub(crate) fn propagate_panic(&mut self) {
        if let Some(Err(error)) = self.task.try_join_next()
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

async fn keep_announcing(busy: Arc<Busy>, peers: Arc<Peers>) {
    // The usual connections belong to the thread that may be held up.
    let (own, mut sending) = (peers.without_links(), JoinSet::new());
    loop {
        sleep(TICK).await;
        while sending.try_join_next().is_some() {}
        let pause = busy.tick();
        if pause.is_zero() {
            continue;
        }
        let contacts = peers.contacts();
        own.others().filter(|node| !contacts.contains_key(node)).for_each(|node| own.forget(node));
        contacts.into_iter().for_each(|(node, contact)| own.learn(node, contact));
        let notice = Bytes::from([own.node(), pause.as_millis() as u64].map(u64::to_le_bytes).concat());
        for link in own.others().filter_map(|node| own.link(node, Lane::Votes)) {
            let notice = notice.clone();
            sending.spawn(async move {
                let _next_tick =
                    timeout(PAUSE_MAX, link.ask(RequestKind::Busy.code(), NO_GROUP, notice.into())).await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::cluster::memory::Memory;
    use crate::cluster::{Answers, Contact, Frame, Reply, serve};

    struct Listener(mpsc::Sender<Frame>);

    impl Answers for Listener {
        fn take<'a>(&'a mut self, question: Frame, _: Reply) -> BoxFuture<'a, ()> {
            let _ended = self.0.send(question);
            std::future::ready(()).boxed()
        }
    }

    #[tokio::test]
    async fn a_node_whose_thread_is_held_up_announces_its_pause() {
        let (net, (heard, notices)) = (Memory::default(), mpsc::channel());
        let (mut accepted, other) = (net.listen("two"), Threads::start_named("two", 1).unwrap());
        other.next().spawn(async move {
            while let Some(stream) = accepted.recv().await {
                let listener = Listener(heard.clone());
                let _broken = serve(stream, ("c", 2), move |_| Ok(Box::new(listener))).await;
            }
        });
        let peers = Arc::new(Peers::new(Arc::new(net), "c", 1, 1));
        peers.learn(2, Contact { nodes: "two".to_string(), ..Contact::default() });
        let _watchdog = Watchdog::start(Arc::default(), peers);
        let notice = notices.recv_timeout(Duration::from_secs(60)).unwrap().into_body();
        assert!(matches!(decode_notice(notice), Ok((1, pause)) if pause > 2 * TICK));
    }

    #[tokio::test]
    #[should_panic(expected = "in the watchdog")]
    async fn a_panic_of_the_watchdog_reaches_its_owner() {
        let mut watchdog = Watchdog { task: JoinSet::new(), _thread: Threads::here() };
        watchdog.task.spawn(async { panic!("in the watchdog") });
        while !watchdog.task.is_empty() {
            tokio::task::yield_now().await;
            watchdog.propagate_panic();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_recent_large_write_gives_the_disk_more_time() {
        let busy = Busy::default();
        for (bytes, seconds) in [(1_000_000, 0), (100_000_000, 10), (8_000_000, 10)] {
            busy.note_write(bytes);
            assert_eq!(busy.write_allowance(), Duration::from_secs(seconds));
        }
        sleep(Duration::from_secs(30)).await;
        assert_eq!(busy.write_allowance(), Duration::ZERO);
    }

    proptest::proptest! {
        #[test]
        fn any_notice_is_refused_or_bounded(notice: Vec<u8>) {
            assert!(decode_notice(notice.into()).ok().is_none_or(|(_, pause)| pause <= PAUSE_MAX));
        }
    }
}
