//! Nodes ping each other, and say whom each of their replicas follows. Where two agree, that stands in for a heartbeat and its answer.
//!
//! A ping names the version of the sender's table, and carries the table until the answer names that version. A node of an older
//! release neither sends nor answers any, so it gets heartbeats. The layout is in docs/design/0028-liveness.md.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use proglog_wire::threads::lock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::busy::{Busy, NO_GROUP, Watchdog, decode_notice};
use crate::cluster::{Lane, Peers};
use crate::raft::random::random;
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::transport::wire::Malformed;

const PING_EVERY: Duration = Duration::from_millis(50);
/// A node is down after this much silence. With many logs it takes longer, since a false alarm costs an election for each.
pub(crate) const SILENCE: Duration = Duration::from_millis(300);
const SILENCE_FOR_EACH_LOG: Duration = Duration::from_micros(100);
/// A busy node gets three times its longest recent pause, up to this.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// After so many rounds, each replica checks what it says.
const CHECK_ROUNDS: u64 = 20;
/// A replica that has missed more checks in a row is stuck with its thread, and the pings stop vouching for it.
const MISSED_CHECKS_MAX: u32 = 4;
const UNANSWERED_MAX: usize = 40;

/// A node, and the term in which it leads.
pub(crate) type Leader = (u64, u64);

#[derive(Default)]
pub struct Pings(Mutex<Tables>, Arc<Busy>);

#[derive(Default)]
struct Tables {
    own: BTreeMap<u64, LocalReplica>,
    version: u64,
    peers: BTreeMap<u64, Peer>,
}

struct LocalReplica {
    follows: Option<Leader>,
    timer: Waker,
    missed_checks: u32,
}

#[derive(Default)]
struct Peer {
    /// Whom its replicas follow, and since when this node knows that.
    table: BTreeMap<u64, (Leader, Instant)>,
    version: u64,
    /// The version of this node's table that it has.
    knows: Option<u64>,
    /// Its last ping and its last answer. Both count, because a network may fail in one direction.
    signs: [Sign; 2],
    up_since: Option<Instant>,
    longest_pause: Duration,
    round_trip: Duration,
}

#[derive(Clone, Copy, Default)]
struct Sign {
    at: Option<Instant>,
    /// Counted in rounds, so that a node which has stood still does not blame the others.
    silence: Duration,
}

/// What the pings say of the replica of a log on another node.
#[derive(Clone, Copy)]
pub(crate) struct Seen {
    pub(crate) follows: Option<Leader>,
    /// Since when the node is up and says so. `None` if it is down.
    pub(crate) steady_since: Option<Instant>,
    pub(crate) heard_at: Instant,
    /// The silence after which it is down.
    pub(crate) patience: Duration,
}

impl Peer {
    fn patience(&self, logs: usize) -> Duration {
        (SILENCE + SILENCE_FOR_EACH_LOG * logs as u32).max(3 * self.longest_pause).min(SILENCE_MAX)
    }

    fn note(&mut self, sign: usize) {
        let last = std::mem::replace(
            &mut self.signs[sign],
            Sign { at: Some(Instant::now()), silence: Duration::ZERO },
        );
        if self.up_since.is_some() {
            self.longest_pause = self.longest_pause.max(last.silence);
        }
    }

    fn expect_pause(&mut self, pause: Duration) {
        if self.up_since.is_some() {
            self.longest_pause = self.longest_pause.max(pause);
        }
    }

    /// Counts a round, and returns whether the node has gone or come.
    fn age(&mut self, logs: usize) -> bool {
        let is_up = self.signs.iter().all(|sign| sign.at.is_some() && sign.silence < self.patience(logs));
        self.signs.iter_mut().for_each(|sign| sign.silence += PING_EVERY);
        self.longest_pause -= self.longest_pause / 64;
        let was_up = self.up_since.is_some();
        self.up_since = is_up.then(|| self.up_since.unwrap_or_else(Instant::now));
        is_up != was_up
    }
}

impl Tables {
    fn encode(&self, from: u64, to: u64) -> Bytes {
        let mut ping = [from, self.version].map(u64::to_le_bytes).concat();
        let has_table =
            self.peers.get(&to).and_then(|peer| peer.knows).is_some_and(|known| known != self.version);
        ping.put_u8(has_table.into());
        for (group, LocalReplica { follows: leader, .. }) in self.own.iter().take_while(|_| has_table) {
            ping.extend(
                leader.iter().flat_map(|(node, term)| [*group, *node, *term]).flat_map(u64::to_le_bytes),
            );
        }
        ping.into()
    }
}

impl Pings {
    pub fn busy(&self) -> &Busy {
        &self.1
    }

    /// Pings all other nodes, until the future is dropped.
    pub async fn keep_sending(self: Arc<Self>, peers: Arc<Peers>) {
        // The others may remember a version of an earlier life.
        lock(&self.0).version = random();
        let mut unanswered = BTreeMap::<u64, JoinSet<Option<()>>>::new();
        let mut watchdog = None;
        for round in 0..=u64::MAX {
            let others: Vec<u64> = peers.others().collect();
            unanswered.retain(|node, _| others.contains(node));
            if others.is_empty() != watchdog.is_none() {
                watchdog =
                    (!others.is_empty()).then(|| Watchdog::start(Arc::clone(&self.1), Arc::clone(&peers)));
            }
            watchdog.iter_mut().for_each(Watchdog::propagate_panic);
            for node in &others {
                if let Some(link) = peers.link(*node, Lane::Entries) {
                    self.busy().note_transit(link.take_transit());
                }
                let pings = unanswered.entry(*node).or_default();
                while pings.try_join_next().is_some() {}
                if pings.len() < UNANSWERED_MAX {
                    pings.spawn(Arc::clone(&self).send(Arc::clone(&peers), *node));
                }
            }
            self.end_round(round % CHECK_ROUNDS == 0);
            sleep(if others.is_empty() { SILENCE } else { PING_EVERY }).await;
        }
    }

    async fn send(self: Arc<Self>, peers: Arc<Peers>, node: u64) -> Option<()> {
        let ping = lock(&self.0).encode(peers.node(), node);
        let asked =
            peers.link(node, Lane::Votes)?.ask(RequestKind::Ping.code(), NO_GROUP, ping.into()).await.ok()?;
        let sent_at = Instant::now();
        let knows = asked.wait().await.ok()?.try_get_u64_le().ok()?;
        let mut tables = lock(&self.0);
        let peer = tables.peers.entry(node).or_default();
        (peer.knows, peer.round_trip) = (Some(knows), sent_at.elapsed());
        peer.note(1);
        Some(())
    }

    fn end_round(&self, checks: bool) {
        let Tables { own, peers, version } = &mut *lock(&self.0);
        for replica in own.values_mut().take_while(|_| checks) {
            replica.missed_checks = replica.missed_checks.saturating_add(1);
            if replica.missed_checks > MISSED_CHECKS_MAX && replica.follows.take().is_some() {
                *version = version.wrapping_add(1);
            }
        }
        let (mut wakes, pause) = (checks, self.busy().note_round());
        peers.values_mut().for_each(|peer| peer.expect_pause(pause));
        peers.values_mut().for_each(|peer| wakes |= peer.age(own.len()));
        own.values().take_while(|_| wakes).for_each(|replica| replica.timer.wake_by_ref());
    }

    /// Takes the notice of a node whose pings are held up.
    pub(crate) fn hear_busy(&self, notice: Bytes) -> Result<(), Malformed> {
        let (from, pause) = decode_notice(notice)?;
        lock(&self.0).peers.entry(from).and_modify(|peer| peer.expect_pause(pause));
        Ok(())
    }

    /// Takes a ping, and returns the answer.
    pub(crate) fn hear(&self, mut ping: Bytes) -> Result<Bytes, Malformed> {
        let (from, version, has_table) = (ping.try_get_u64_le()?, ping.try_get_u64_le()?, ping.try_get_u8()?);
        if has_table > 1 || !ping.len().is_multiple_of(24) || has_table == 0 && !ping.is_empty() {
            return Err(Malformed);
        }
        let Tables { own, peers, .. } = &mut *lock(&self.0);
        let peer = peers.entry(from).or_default();
        peer.note(0);
        if version != peer.version {
            let (mut before, now) = (std::mem::take(&mut peer.table), Instant::now());
            let wake = |group: &u64| own.get(group).map_or((), |replica| replica.timer.wake_by_ref());
            while !ping.is_empty() {
                let (group, leader) = (ping.get_u64_le(), (ping.get_u64_le(), ping.get_u64_le()));
                let same = before.remove(&group).filter(|(known, _)| *known == leader);
                peer.table.insert(group, same.unwrap_or((leader, now)));
                if same.is_none() {
                    wake(&group);
                }
            }
            before.keys().for_each(wake);
            peer.version = if has_table == 1 { version } else { !version };
        }
        Ok(Bytes::copy_from_slice(&peer.version.to_le_bytes()))
    }

    /// Says whom a replica follows, if it does. Its timer is woken when others say something new of the log.
    pub(crate) fn tell(&self, group: u64, follows: Option<Leader>, timer: &Waker) {
        let mut tables = lock(&self.0);
        let replica = LocalReplica { follows, timer: timer.clone(), missed_checks: 0 };
        if tables.own.insert(group, replica).and_then(|before| before.follows) != follows {
            tables.version = tables.version.wrapping_add(1);
        }
    }

    /// Ends what [`Pings::tell`] began for this timer.
    pub(crate) fn withdraw(&self, group: u64, timer: &Waker) {
        let mut tables = lock(&self.0);
        if tables.own.get(&group).is_some_and(|known| known.timer.data() == timer.data()) {
            tables.own.remove(&group);
            tables.version = tables.version.wrapping_add(1);
        }
    }

    /// The earlier of a node's last ping and its last answer, but not before `since`. `None` if neither has come after that.
    pub fn heard_at(&self, node: u64, since: Option<Instant>) -> Option<Instant> {
        let [ping, answer] = lock(&self.0).peers.get(&node)?.signs.map(|sign| sign.at);
        ping.min(answer).max(since).filter(|_| ping.max(answer) > since)
    }

    /// `None` for a node that has never pinged and answered.
    pub(crate) fn seen(&self, node: u64, group: u64) -> Option<Seen> {
        let tables = lock(&self.0);
        let peer = tables.peers.get(&node)?;
        let (follows, said_at) = peer.table.get(&group).copied().unzip();
        Some(Seen {
            follows,
            steady_since: peer.up_since.and(peer.up_since.max(said_at)),
            heard_at: peer.signs[0].at.min(peer.signs[1].at)?,
            patience: peer.patience(tables.own.len()),
        })
    }

    /// The longest round trip to a node that is up, and how many logs may need an election at once.
    pub(crate) fn load(&self) -> (Duration, u32) {
        let tables = lock(&self.0);
        let round_trips = tables.peers.values().filter_map(|peer| peer.up_since.and(Some(peer.round_trip)));
        (round_trips.max().unwrap_or_default().min(SILENCE_MAX), tables.own.len() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 pings node 2. Returns the length of the ping, and what node 2 knows of log 7 then.
    fn exchange(one: &Pings, two: &Pings) -> (usize, Option<Leader>) {
        let ping = lock(&one.0).encode(1, 2);
        lock(&one.0).peers.entry(2).or_default().knows = Some(two.hear(ping.clone()).unwrap().get_u64_le());
        (ping.len(), lock(&two.0).peers[&1].table.get(&7).map(|(leader, _)| *leader))
    }

    #[test]
    fn a_table_travels_only_when_the_other_node_lacks_it() {
        let (one, timer) = (Pings::default(), Waker::noop().clone());
        one.tell(7, Some((3, 5)), &timer);
        let lives = [Pings::default(), Pings::default()];
        for two in &lives {
            assert_eq!(
                [(); 3].map(|()| exchange(&one, two)),
                [(17, None), (41, Some((3, 5))), (17, Some((3, 5)))]
            );
        }
        one.withdraw(7, &timer);
        assert_eq!(exchange(&one, &lives[1]), (17, None));
    }

    #[test]
    fn pings_do_not_vouch_for_a_replica_whose_thread_is_stuck() {
        let (one, two, leader) = (Pings::default(), Pings::default(), Some((1, 5)));
        let heard = || [(); 2].map(|()| exchange(&one, &two))[1].1;
        for (missed, expected) in [(MISSED_CHECKS_MAX, leader), (MISSED_CHECKS_MAX + 1, None), (0, leader)] {
            one.tell(7, leader, Waker::noop());
            (0..missed).for_each(|_| one.end_round(true));
            assert_eq!(heard(), expected, "{missed}");
        }
    }

    #[test]
    fn a_silent_node_that_says_it_is_busy_gets_more_time_but_not_for_ever() {
        for (pause_ms, expected) in [(0, SILENCE), (u64::MAX, SILENCE_MAX)] {
            let pings = Pings::default();
            (0..2).for_each(|sign| lock(&pings.0).peers.entry(2).or_default().note(sign));
            let rounds = (0..1000u32).find(|_| {
                pings.hear_busy([2, pause_ms].map(u64::to_le_bytes).concat().into()).unwrap();
                pings.end_round(false);
                pings.seen(2, 7).unwrap().steady_since.is_none()
            });
            assert_eq!(PING_EVERY * rounds.unwrap(), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_ping_is_refused_or_answered(mut ping: Vec<u8>, has_table in 0..3u8) {
            ping.iter_mut().skip(16).take(1).for_each(|flag| *flag = has_table);
            let is_whole = has_table < 2 && ping.len() == 17 || has_table == 1 && ping.len() % 24 == 17;
            assert_eq!(Pings::default().hear(ping.into()).is_ok(), is_whole);
        }
    }
}
