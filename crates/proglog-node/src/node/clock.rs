//! Cluster time: this node's system clock, unless a majority of the nodes outvotes it.
//!
//! [`ClusterClock`] is the runtime of the node's [`Env`], so every timestamp and every expiry uses cluster time. Peers' clocks are kept
//! as offsets to the monotonic clock. A step of the system clock is therefore outvoted at its first reading, also while peers are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lsfs::Env;
use lsfs::io::{Background, Runtime, Task};
use proglog_wire::threads::lock;

/// Clocks that differ by at most this much agree.
const TOLERANCE_MS: i64 = 5000;
/// A slower response does not tell when the peer has read its clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// Peers' readings are capped, so that no sum overflows.
const TIME_MAX_MS: u64 = 1 << 60;

/// Milliseconds since 1970.
pub(super) fn now_ms(env: &Env) -> i64 {
    env.runtime.wall_clock_ms() as i64
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerClock {
    /// The peer has not answered this process yet.
    Unknown,
    /// The peer runs a release that does not send its time, and so has no vote.
    Unsupported,
    /// The peer's system clock minus this node's monotonic clock, in milliseconds.
    Offset(i64),
}

/// The peers' clocks that are known.
struct Votes {
    /// Offsets with their nodes, the earliest first.
    offsets: Vec<(i64, u64)>,
    /// A majority of the nodes that have a vote, including this node.
    majority: usize,
}

impl Votes {
    fn of(peers: &BTreeMap<u64, PeerClock>) -> Votes {
        let mut offsets = Vec::from_iter(peers.iter().filter_map(|(node, clock)| match clock {
            PeerClock::Offset(offset) => Some((*offset, *node)),
            PeerClock::Unknown | PeerClock::Unsupported => None,
        }));
        offsets.sort_unstable();
        let voters = 1 + peers.values().filter(|clock| **clock != PeerClock::Unsupported).count();
        Votes { offsets, majority: voters / 2 + 1 }
    }
}

/// How this node's system clock differs from that of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockSkew {
    pub(super) peer: u64,
    /// Negative if this node is behind.
    pub(super) ahead_ms: i64,
    /// Whether the node uses the time of the majority instead.
    pub(super) is_outvoted: bool,
}

/// A runtime whose wall clock shows cluster time.
#[derive(Debug)]
pub(super) struct ClusterClock {
    system: Arc<dyn Runtime>,
    peers: Mutex<BTreeMap<u64, PeerClock>>,
    /// A majority of the nodes has at least the first offset, and a majority at most the second. Appends read them without a lock.
    earliest: AtomicI64,
    latest: AtomicI64,
    /// The latest offset among the earliest known peers that this node needs for a majority. `i64::MIN` if there are none.
    needed: AtomicI64,
    /// Whether the last log message about the clock was a warning.
    pub(super) has_warned: AtomicBool,
}

impl ClusterClock {
    pub(super) fn new(system: Arc<dyn Runtime>) -> ClusterClock {
        ClusterClock {
            system,
            peers: Mutex::default(),
            earliest: AtomicI64::new(i64::MIN),
            latest: AtomicI64::new(i64::MAX),
            needed: AtomicI64::new(i64::MIN),
            has_warned: AtomicBool::new(false),
        }
    }

    /// The uncorrected system clock, which is this node's vote.
    pub(super) fn system_ms(&self) -> u64 {
        self.system.wall_clock_ms()
    }

    fn monotonic_ms(&self) -> i64 {
        self.system.now().as_millis() as i64
    }

    /// Sets the other members of the cluster.
    pub(super) fn set_peers(&self, members: &BTreeSet<u64>) {
        let mut peers = lock(&self.peers);
        let known = |node: &u64| (*node, peers.get(node).copied().unwrap_or(PeerClock::Unknown));
        *peers = members.iter().map(known).collect();
        self.update_bounds(&peers);
    }

    /// Records the system time in a peer's response to a request that was sent at `sent_at` by [`Runtime::now`].
    pub(super) fn record(&self, node: u64, system_ms: Option<u64>, sent_at: Duration) {
        let (now, mut peers) = (self.system.now(), lock(&self.peers));
        let Some(clock) = peers.get_mut(&node).filter(|_| now.saturating_sub(sent_at) <= ROUND_TRIP_MAX)
        else {
            return;
        };
        let offset = |ms: u64| PeerClock::Offset(ms.min(TIME_MAX_MS) as i64 - now.as_millis() as i64);
        *clock = system_ms.map_or(PeerClock::Unsupported, offset);
        self.update_bounds(&peers);
    }

    fn update_bounds(&self, peers: &BTreeMap<u64, PeerClock>) {
        let Votes { offsets, majority } = Votes::of(peers);
        let (earliest, latest) = match offsets.len().checked_sub(majority) {
            Some(spare) => (offsets[spare].0, offsets[majority - 1].0),
            None => (i64::MIN, i64::MAX),
        };
        assert!(earliest <= latest, "two majorities share a node");
        self.earliest.store(earliest, Ordering::Relaxed);
        self.latest.store(latest, Ordering::Relaxed);
        let needed = offsets.iter().take(majority - 1).map(|(offset, _)| *offset).max();
        self.needed.store(needed.unwrap_or(i64::MIN), Ordering::Relaxed);
    }

    /// The offset that replaces the system clock's, if that is outvoted.
    fn correction(&self, own: i64) -> Option<i64> {
        let bounded = own.max(self.earliest.load(Ordering::Relaxed)).min(self.latest.load(Ordering::Relaxed));
        ((bounded - own).abs() > TOLERANCE_MS).then_some(bounded)
    }

    /// The time that a majority of the nodes has reached, by which data may be deleted. It is before cluster time if too few clocks
    /// are known to tell which is wrong, and `None` if no majority is known at all.
    pub(super) fn reached_ms(&self) -> Option<i64> {
        let Votes { offsets, majority } = Votes::of(&lock(&self.peers));
        let (own_ms, monotonic_ms) = (self.system_ms() as i64, self.monotonic_ms());
        let mut times =
            Vec::from_iter(offsets.iter().map(|(offset, _)| monotonic_ms + offset).chain([own_ms]));
        times.sort_unstable();
        Some(times[times.len().checked_sub(majority)?])
    }

    /// How far cluster time is behind a peer's clock that no majority outvotes, if it is.
    pub(super) fn behind_ms(&self) -> Option<i64> {
        let needed = Some(self.needed.load(Ordering::Relaxed)).filter(|offset| *offset != i64::MIN)?;
        Some(self.monotonic_ms() + needed - self.wall_clock_ms() as i64).filter(|ms| *ms > TOLERANCE_MS)
    }

    /// Whether a majority of the nodes has reached cluster time.
    pub(super) fn is_confirmed(&self) -> bool {
        self.reached_ms().is_some_and(|reached_ms| self.wall_clock_ms() as i64 - reached_ms <= TOLERANCE_MS)
    }

    /// `None` if a majority of the nodes agrees with the system clock, or no known clock differs from it.
    pub(super) fn skew(&self) -> Option<ClockSkew> {
        let Votes { offsets, majority } = Votes::of(&lock(&self.peers));
        let own = self.system_ms() as i64 - self.monotonic_ms();
        let (agreeing, differing): (Vec<_>, Vec<_>) =
            offsets.into_iter().partition(|(offset, _)| (offset - own).abs() <= TOLERANCE_MS);
        let (offset, peer) = differing.into_iter().min_by_key(|(_, node)| *node)?;
        let is_outvoted = self.correction(own).is_some();
        (1 + agreeing.len() < majority).then_some(ClockSkew { peer, ahead_ms: own - offset, is_outvoted })
    }
}

impl Runtime for ClusterClock {
    fn wall_clock_ms(&self) -> u64 {
        let own_ms = self.system_ms();
        if self.latest.load(Ordering::Relaxed) == i64::MAX {
            return own_ms;
        }
        let monotonic_ms = self.monotonic_ms();
        self.correction(own_ms as i64 - monotonic_ms)
            .map_or(own_ms, |offset| (monotonic_ms + offset).max(0) as u64)
    }

    fn now(&self) -> Duration {
        self.system.now()
    }

    fn random(&self) -> u64 {
        self.system.random()
    }

    fn spawn(&self, name: &str, task: Task) -> std::io::Result<Box<dyn Background>> {
        self.system.spawn(name, task)
    }

    fn yield_now(&self) {
        self.system.yield_now();
    }

    fn sleep(&self, duration: Duration) {
        self.system.sleep(duration);
    }

    fn run_instead_of_waiting(&self) -> bool {
        self.system.run_instead_of_waiting()
    }

    fn run_in_parallel(&self, threads: usize, work: &(dyn Fn() + Sync)) {
        self.system.run_in_parallel(threads, work);
    }
}

#[cfg(test)]
mod tests {
    use lsfs::io::SimRuntime;

    use super::PeerClock::{Offset, Unknown, Unsupported};
    use super::*;

    /// A clock whose peers are so many seconds ahead of it.
    fn among(peers: &[PeerClock]) -> ClusterClock {
        let clock = ClusterClock::new(Arc::new(SimRuntime::new(1)));
        clock.set_peers(&(0..peers.len() as u64).collect());
        for (node, peer) in (0..).zip(peers) {
            match peer {
                Unknown => {}
                Unsupported => clock.record(node, None, clock.now()),
                Offset(seconds) => {
                    clock.record(node, clock.system_ms().checked_add_signed(seconds * 1000), clock.now())
                }
            }
        }
        clock
    }

    #[test]
    fn a_majority_decides_the_time_and_what_may_be_deleted() {
        for (peers, time, reached, is_skewed) in [
            (vec![], 0, Some(0), false),
            (vec![Offset(2), Offset(3)], 0, Some(2), false),
            (vec![Offset(0), Offset(90)], 0, Some(0), false),
            (vec![Offset(0), Offset(-90)], 0, Some(0), false),
            (vec![Offset(90), Offset(91)], 90, Some(90), true),
            (vec![Offset(-90), Offset(-91)], -90, Some(-90), true),
            (vec![Offset(-90), Unknown], 0, Some(-90), true),
            (vec![Offset(90)], 0, Some(0), true),
            (vec![Unknown, Unknown], 0, None, false),
            (vec![Unsupported, Unsupported], 0, Some(0), false),
            (vec![Offset(0), Offset(-90), Offset(-90)], 0, Some(-90), true),
            (vec![Offset(0), Offset(-90), Offset(-90), Offset(-90)], -90, Some(-90), true),
        ] {
            let clock = among(&peers);
            let seconds = |ms: i64| (ms - clock.system_ms() as i64) / 1000;
            assert_eq!(seconds(clock.wall_clock_ms() as i64), time, "{peers:?}");
            assert_eq!(clock.reached_ms().map(seconds), reached, "{peers:?}");
            assert_eq!(clock.is_confirmed(), reached >= Some(time), "{peers:?}");
            assert_eq!(clock.skew().is_some(), is_skewed, "{peers:?}");
        }
    }

    #[test]
    fn cluster_time_is_behind_only_a_clock_that_is_not_outvoted() {
        for (peers, behind) in [
            (vec![], None),
            (vec![Unknown], None),
            (vec![Offset(3)], None),
            (vec![Offset(-90)], None),
            (vec![Offset(90)], Some(90)),
            (vec![Offset(90), Unknown], Some(90)),
            (vec![Offset(90), Offset(0)], None),
            (vec![Offset(90), Offset(91)], None),
            (vec![Offset(0), Offset(90), Offset(90)], Some(90)),
        ] {
            assert_eq!(among(&peers).behind_ms().map(|ms| ms / 1000), behind, "{peers:?}");
        }
    }

    #[test]
    fn late_responses_and_former_members_have_no_vote() {
        let clock = among(&[Offset(0), Offset(0)]);
        let (sent_at, system_ms) = (clock.now(), clock.system_ms());
        clock.sleep(Duration::from_secs(60));
        (0..2).for_each(|node| clock.record(node, Some(system_ms), sent_at));
        assert_eq!(clock.skew(), None);
        (0..2).for_each(|node| clock.record(node, Some(u64::MAX), clock.now()));
        assert!(clock.skew().is_some());
        clock.set_peers(&BTreeSet::new());
        assert_eq!(clock.wall_clock_ms(), clock.system_ms());
    }
}
