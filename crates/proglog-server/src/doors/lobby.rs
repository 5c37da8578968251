//! Connections that take memory and do no work. When there are too many, the one that has waited longest goes.
//!
//! A *stranger* has not made a request with a name, or with none where none is needed. An *idle* connection of HTTP or gRPC has, and has no request now; hyper keeps some
//! 25 KiB for it. Idle connections of Kafka cost little, and stay.
//!
//! Connections that cannot be told to go are *pinned*. They leave a reserve free, so that probes reach a full node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// A stranger stays for some time, and new ones wait: else a crowd of good clients would push each other out. That time gets shorter
/// with each one that has to go, and longer with each that is let in. So nobody waits long after a flood.
const GRACE_MAX: Duration = Duration::from_secs(1);
const GRACE_MIN: Duration = Duration::from_millis(100);
const GRACE_STEP: Duration = Duration::from_millis(10);
/// No stranger stays longer.
const STRANGER_TIME: Duration = Duration::from_secs(60);
/// HTTP/2 keeps a kilobyte for each stream that was open at one time, and a stranger need not read its answers.
const STREAMS_OF_STRANGER_MAX: u64 = 16;
/// This many strangers enter in one moment. Requests of others get their turn between them.
const AT_ONCE: usize = 4;
const MOMENT: Duration = Duration::from_millis(1);
/// The reserve is an eighth of all connections, and at most this many.
const RESERVE_MAX: usize = 256;

/// Since when each connection waits, and how it is told to go, in the order in which they came.
type Queue = BTreeMap<u64, (Instant, Arc<Notify>)>;

pub(super) struct Lobby {
    /// Seats for strangers, and as many for idle connections.
    seats: usize,
    queues: Mutex<Queues>,
}

#[derive(Default)]
struct Queues {
    last: u64,
    /// All connections, in a queue or not.
    open: usize,
    pinned_max: Option<usize>,
    grace: Duration,
    strangers: Queue,
    idle: Queue,
    /// Idle ones that were asked to end. They have seats of strangers, so that not many can linger.
    leaving: Queue,
    /// Those that were told to go at once. They keep their seats until they have gone.
    going: BTreeSet<u64>,
}

/// What the lobby knows of one connection.
pub(super) struct Seat {
    lobby: Arc<Lobby>,
    entered_at: Instant,
    dismissal: Arc<Notify>,
    state: Mutex<SeatState>,
    /// It is held while a password of this connection is checked.
    pub(super) guessing: tokio::sync::Mutex<()>,
}

struct SeatState {
    /// Its key in a queue.
    number: u64,
    requests: usize,
    streams: u64,
    is_admitted: bool,
}

/// A request of HTTP or gRPC, until its answer has ended. A connection that has one is not idle.
pub(super) struct Busy(Arc<Seat>);

impl Queues {
    /// Asks the oldest idle connection to end in good order.
    fn dismiss_idle(&mut self) {
        if let Some((number, (_, dismissal))) = self.idle.pop_first() {
            dismissal.notify_one();
            self.leaving.insert(number, (Instant::now(), dismissal));
        }
    }

    /// Tells one connection to go, if one has had its time.
    fn make_room(&mut self, is_full: bool) {
        let take_oldest = |queue: &mut Queue, after| {
            queue
                .first_entry()
                .filter(|oldest| oldest.get().0.elapsed() >= after)
                .map(|oldest| oldest.remove_entry())
        };
        let oldest = take_oldest(&mut self.leaving, GRACE_MIN).or_else(|| {
            let oldest = take_oldest(&mut self.strangers, self.grace)?;
            self.grace = (self.grace - GRACE_STEP).max(GRACE_MIN);
            Some(oldest)
        });
        if let Some((number, (_, dismissal))) = oldest {
            dismissal.notify_one();
            self.going.insert(number);
        } else if is_full && self.leaving.is_empty() && self.going.is_empty() {
            self.dismiss_idle();
        }
    }

    fn seats_taken(&self) -> usize {
        self.strangers.len() + self.leaving.len() + self.going.len()
    }

    fn has_only_reserve(&self) -> bool {
        self.pinned_max
            .is_some_and(|max| self.open.saturating_sub(self.seats_taken() + self.idle.len()) >= max)
    }

    fn remove(&mut self, number: u64) {
        let Queues { strangers, idle, leaving, going, .. } = self;
        [idle, strangers, leaving].into_iter().find_map(|queue| queue.remove(&number));
        going.remove(&number);
    }
}

impl Lobby {
    pub(super) fn new(seats: usize) -> Arc<Lobby> {
        Arc::new(Lobby { seats, queues: Mutex::new(Queues { grace: GRACE_MAX, ..Queues::default() }) })
    }

    /// [`Lobby::enter`] for a server that has `open` connections, and may have `max`.
    pub(super) fn enter_within(self: &Arc<Self>, open: usize, max: usize) -> Option<Arc<Seat>> {
        lock(&self.queues).pinned_max = Some(max - (max / 8).min(RESERVE_MAX));
        self.enter(open >= max)
    }

    /// A seat for a new connection. If there is none, or the server `is_full`, another connection may be told to go.
    pub(super) fn enter(self: &Arc<Self>, is_full: bool) -> Option<Arc<Seat>> {
        let mut queues = lock(&self.queues);
        if queues.strangers.values().nth_back(AT_ONCE - 1).is_some_and(|(since, _)| since.elapsed() < MOMENT)
        {
            return None;
        }
        if is_full || queues.seats_taken() >= self.seats {
            queues.make_room(is_full);
            return None;
        }
        queues.last += 1;
        queues.open += 1;
        let (number, dismissal) = (queues.last, Arc::<Notify>::default());
        queues.strangers.insert(number, (Instant::now(), Arc::clone(&dismissal)));
        let state = Mutex::new(SeatState { number, requests: 0, streams: 0, is_admitted: false });
        Some(Arc::new(Seat {
            lobby: Arc::clone(self),
            entered_at: Instant::now(),
            dismissal,
            state,
            guessing: Default::default(),
        }))
    }
}

impl Seat {
    /// Returns when the connection has to go: a stranger at once, an idle one in good order, and at once when it is told again.
    pub(super) async fn dismissed(&self) {
        let told = timeout_at(self.entered_at + STRANGER_TIME, self.dismissal.notified()).await;
        if told.is_err() && !self.is_stranger() {
            self.dismissal.notified().await;
        }
        // That wait is not the client's fault. In a large crowd, nobody would ever get in.
        drop(self.guessing.lock().await);
    }

    /// Returns when the connection has to go, unless it has been let in by then.
    pub(super) async fn dismissed_as_stranger(&self) {
        self.dismissed().await;
        if !self.is_stranger() {
            std::future::pending().await
        }
    }

    /// The connection is no stranger any more, unless it is in the reserve.
    pub(super) fn admit(&self) {
        let mut state = lock(&self.state);
        if !state.is_admitted {
            let mut queues = lock(&self.lobby.queues);
            if queues.has_only_reserve() {
                return;
            }
            state.is_admitted = true;
            queues.remove(state.number);
            queues.grace = (queues.grace + GRACE_STEP).min(GRACE_MAX);
        }
    }

    /// A stream of HTTP/2 was answered. A stranger has to go after a few.
    pub(super) fn count_stream(&self) {
        let mut state = lock(&self.state);
        state.streams += 1;
        if !state.is_admitted && state.streams > STREAMS_OF_STRANGER_MAX {
            self.dismissal.notify_one();
        }
    }

    pub(super) fn begin_request(self: &Arc<Self>) -> Busy {
        let mut state = lock(&self.state);
        state.requests += 1;
        if state.requests == 1 && state.is_admitted {
            lock(&self.lobby.queues).remove(state.number);
        }
        Busy(Arc::clone(self))
    }

    pub(super) fn is_stranger(&self) -> bool {
        !lock(&self.state).is_admitted
    }

    /// Whether this new connection could only stay as a stranger.
    pub(super) fn is_in_reserve(&self) -> bool {
        lock(&self.lobby.queues).has_only_reserve()
    }

    pub(super) fn is_busy(&self) -> bool {
        lock(&self.state).requests > 0
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let number = lock(&self.state).number;
        let mut queues = lock(&self.lobby.queues);
        queues.open -= 1;
        queues.remove(number);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Seat { lobby, dismissal, state, .. } = &*self.0;
        let mut state = lock(state);
        state.requests -= 1;
        if state.requests == 0 && state.is_admitted {
            let mut queues = lock(&lobby.queues);
            if queues.idle.len() >= lobby.seats {
                queues.dismiss_idle();
            }
            queues.last += 1;
            state.number = queues.last;
            queues.idle.insert(state.number, (Instant::now(), Arc::clone(dismissal)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures_util::FutureExt;

    use super::*;

    fn is_dismissed(seat: &Seat) -> bool {
        tokio::task::coop::unconstrained(seat.dismissed()).now_or_never().is_some()
    }

    fn dismissed(seats: &[Arc<Seat>]) -> Vec<usize> {
        (0..seats.len()).filter(|at| is_dismissed(&seats[*at])).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn pinned_connections_leave_a_reserve() {
        let lobby = Lobby::new(16);
        let admitted = |open| lobby.enter_within(open, 16).inspect(|seat| seat.admit()).unwrap();
        let mut seats: Vec<_> = (0..16).map(admitted).collect();
        assert_eq!(seats.iter().position(|seat| seat.is_stranger()), Some(14));
        tokio::time::sleep(GRACE_MAX).await;
        assert!(seats[15].is_in_reserve() && lobby.enter_within(16, 16).is_none());
        assert_eq!(dismissed(&seats), [14]);
        seats.remove(0);
        assert!(!seats[14].is_in_reserve());
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_stranger_makes_room_once_it_has_had_its_time() {
        let lobby = Lobby::new(3);
        let seats: Vec<_> = (0..3).map(|_| lobby.enter(false).unwrap()).collect();
        assert!(lobby.enter(false).is_none() && dismissed(&seats).is_empty(), "all have just come");
        seats[0].admit();
        let _next = lobby.enter(false).unwrap();
        let _refused = seats[1].begin_request();
        tokio::time::sleep(GRACE_MAX - MOMENT).await;
        assert!(lobby.enter(false).is_none() && dismissed(&seats).is_empty());
        tokio::time::sleep(MOMENT).await;
        let (checking, told) = (seats[1].guessing.lock().await, seats[1].dismissed());
        tokio::pin!(told);
        assert!(
            lobby.enter(false).is_none() && told.as_mut().now_or_never().is_none(),
            "its password is checked first"
        );
        drop(checking);
        assert!(told.now_or_never().is_some() && dismissed(&seats).is_empty());
        seats[1].admit();
        assert!(lobby.enter(false).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_let_through_soon_and_evenly() {
        let (lobby, begun, mut flood, mut count) = (Lobby::new(800), Instant::now(), VecDeque::new(), 0);
        while count < 10_000 {
            let before = count;
            for _ in 0..100 {
                flood.extend(lobby.enter(false).inspect(|_| count += 1));
                if is_dismissed(&flood[0]) {
                    flood.pop_front();
                }
            }
            assert!(count - before <= AT_ONCE && flood.len() <= 800);
            tokio::time::sleep(MOMENT).await;
        }
        assert!(begun.elapsed() < 4 * GRACE_MAX, "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_is_asked_to_go_and_then_made_to() {
        let lobby = Lobby::new(2);
        let admitted = |_| lobby.enter(false).inspect(|seat| seat.admit()).unwrap();
        let mut seats: Vec<_> = (0..4).map(admitted).collect();
        let _working = seats[3].begin_request();
        [3, 0, 1, 0, 2].into_iter().for_each(|at| drop(seats[at].begin_request()));
        assert_eq!(dismissed(&seats), [1]);
        tokio::time::sleep(GRACE_MIN).await;
        assert!(lobby.enter(true).is_none());
        assert_eq!(dismissed(&seats), [1]);
        seats.remove(1);
        let _stranger = lobby.enter(false).unwrap();
        assert!(lobby.enter(true).is_none());
        assert_eq!(dismissed(&seats), [0], "a full server has no room for idle ones");
    }
}
