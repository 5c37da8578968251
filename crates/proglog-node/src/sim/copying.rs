//! An application that copies each record of one topic into all partitions of another, in transactions.
//!
//! Each lane has two instances that take the work from each other. They abort, pause beyond their timeouts, go on as zombies, and send
//! messages late.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proglog_wire::batch::{BatchBuilder, BatchHeader, Compression, Marker, NewRecord, Producer};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::damage::records_in;
use super::machine::{Shared, ask};
use super::{PARTITIONS, TOPIC};
use crate::groups::{Heartbeat, JOINS, LEAVES};
use crate::meta::{Claim, CommittedOffset, Holder, Place, TransactionFault};
use crate::node::{DEFAULT_TOPIC, Node};

/// The default topic is copied into the one after it.
pub(super) const INPUT: Place = (0, 0);
pub(super) const OUTPUT: u32 = 1;
const TIMEOUT_MS: i32 = 2000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lane {
    /// Both instances have one transactional id, in either protocol.
    Kip98,
    Kip890,
    /// Each has its own, and their group fences them.
    Kip848,
}

pub(super) const LANES: [Lane; 3] = [Lane::Kip98, Lane::Kip890, Lane::Kip848];

/// What the application knows of a transaction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    NotCommitted,
    Unknown,
    Committed,
}

#[derive(Clone)]
pub(super) struct Instance {
    world: Shared,
    /// Of all transactions, by the number that their records have.
    outcomes: Rc<RefCell<Vec<Outcome>>>,
    lane: Lane,
    id: &'static str,
    group: &'static str,
    holder: Holder,
    sequence: i32,
    claim: Option<Claim>,
    position: i64,
}

impl Instance {
    pub(super) fn new(
        world: &Shared,
        outcomes: &Rc<RefCell<Vec<Outcome>>>,
        lane: Lane,
        number: u64,
    ) -> Instance {
        let group: &str = format!("{lane:?}").leak();
        let id = if lane == Lane::Kip848 { format!("{group}-{number}").leak() } else { group };
        let (world, outcomes) = (Rc::clone(world), Rc::clone(outcomes));
        Instance {
            world,
            outcomes,
            lane,
            id,
            group,
            holder: Holder::default(),
            sequence: 0,
            claim: None,
            position: 0,
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.world.borrow_mut().choices.below(bound)
    }

    async fn pause(&self, most_ms: u64) {
        sleep(Duration::from_millis(self.below(most_ms))).await;
    }

    /// Asks a node that takes itself for the leader of a partition, or of the meta log, until the answer is final. Also returns whether
    /// that was the first try.
    async fn call<T: Send + 'static, F>(
        &self,
        place: Option<Place>,
        work: impl Fn(Arc<Node>) -> F,
    ) -> (Result<T, TransactionFault>, bool)
    where
        F: Future<Output = Result<T, TransactionFault>> + Send + 'static,
    {
        use TransactionFault::{Busy, Elsewhere, Unavailable};
        for tries in 0..40 {
            let mut leaders = self.world.borrow().nodes();
            leaders.retain(|(_, node)| match place {
                Some((topic, number)) => {
                    node.replicas().partition_of(topic, number).is_ok_and(|one| one.leader_epoch().is_ok())
                }
                None => node.meta().group().leading_term().is_ok(),
            });
            let chosen = self.below(leaders.len().max(1) as u64) as usize;
            let leader = leaders.into_iter().nth(chosen).map(|(number, _)| number);
            match ask(&self.world, leader, &work).await {
                None | Some(Err(Busy | Elsewhere | Unavailable)) => self.pause(100).await,
                Some(answer) => return (answer, tries == 0),
            }
        }
        (Err(Unavailable), false)
    }

    pub(super) async fn run(mut self, until: Instant) {
        while Instant::now() < until {
            if self.begin().await.is_some() {
                while Instant::now() < until && self.copy().await.is_some() {
                    self.pause(100).await;
                }
            }
            self.pause(1500).await;
        }
    }

    /// Takes the work over, and finds out where it goes on.
    pub(super) async fn begin(&mut self) -> Option<()> {
        let Instance { id, group, .. } = *self;
        self.holder = self
            .call(None, |node| async move { node.transactions().init(id, TIMEOUT_MS, None).await })
            .await
            .0
            .ok()?;
        if self.lane == Lane::Kip848 {
            let member = self.below(u64::MAX).to_string();
            self.claim = Some(self.call(None, |node| take_over(node, group, member.clone())).await.0.ok()?);
        }
        let stable = |node: Arc<Node>| async move {
            node.transactions().confirm().await?;
            node.meta().read(|state| match state.is_pending(group, INPUT) {
                true => Err(TransactionFault::Busy),
                false => Ok(state
                    .group(group)
                    .and_then(|group| group.offsets.get(&INPUT))
                    .map_or(0, |read| read.offset)),
            })
        };
        (self.position, self.sequence) = (self.call(None, stable).await.0.ok()?, 0);
        Some(())
    }

    /// One transaction. Returns whether it has committed, and `None` if the instance must begin anew.
    pub(super) async fn copy(&mut self) -> Option<bool> {
        let (Instance { id, group, holder, position, .. }, adds) = (self.clone(), self.lane != Lane::Kip98);
        let attempt = self.outcomes.borrow().len();
        self.outcomes.borrow_mut().push(Outcome::NotCommitted);
        let read = self.call(Some(INPUT), |node| async move {
            let reader =
                node.router().reader(DEFAULT_TOPIC, 0).await.map_err(|_| TransactionFault::Unavailable)?;
            reader.fetch(position, 1, 1).await.map_err(|_| TransactionFault::Unavailable)
        });
        let mut inputs = records_in(&read.await.0.ok()?);
        let next = (position + 1 + self.below(2) as i64).min(inputs.last()?.0 + 1);
        inputs.retain(|(offset, _)| (position..next).contains(offset));
        let places = || (0..PARTITIONS as u32).map(|number| (OUTPUT, number));
        if !adds {
            let add = |node: Arc<Node>| async move {
                node.transactions()
                    .add(id, holder, places().collect(), Some(group.to_string()), Instant::now())
                    .await
            };
            self.call(None, add).await.0.ok()?;
        }
        let mut number = 0;
        for (_, input) in &inputs {
            let batch = self.batch(input, attempt);
            if self.below(16) == 0 {
                let (late, delay) = (self.clone(), Duration::from_millis(self.below(400)));
                spawn_local(async move { late.produce((OUTPUT, 0), &batch, delay).await });
                self.pause(40).await;
                return self.end(false).await.0.ok().and(None);
            }
            for sent in join_all(places().map(|place| self.produce(place, &batch, Duration::ZERO))).await {
                number = number.max(sent?);
            }
        }
        let commit = |node: Arc<Node>| {
            let (claim, offsets) =
                (self.claim.clone(), [(INPUT, CommittedOffset { offset: next, ..Default::default() })]);
            async move {
                node.transactions().commit_offsets(id, holder, (group, claim), offsets.into(), adds).await
            }
        };
        self.call(None, commit).await.0.ok()?;
        self.pause([3000, 500, 500].get(self.below(20) as usize).copied().unwrap_or(1)).await;
        let commits = self.decide(attempt, number).await?;
        self.position = if commits { next } else { position };
        Some(commits)
    }

    /// Ends the transaction that has a number, and sends its messages once more, later.
    async fn decide(&mut self, attempt: usize, number: u64) -> Option<bool> {
        let (commits, raises) = (self.below(4) > 0, self.lane != Lane::Kip98);
        let note = |outcome| {
            self.outcomes.borrow_mut()[attempt] = if commits { outcome } else { Outcome::NotCommitted }
        };
        note(Outcome::Unknown);
        let (ended, is_first) = self.end(commits).await;
        note(match ended {
            Ok(_) => Outcome::Committed,
            Err(_) if is_first => Outcome::NotCommitted,
            Err(_) => Outcome::Unknown,
        });
        // In KIP-98, an earlier try could still end the next transaction.
        let next = ended.ok().filter(|_| is_first || raises)?;
        if self.below(4) == 0 {
            let (late, Holder { id: producer_id, epoch }) = (self.clone(), self.holder);
            let marker =
                Marker { producer_id, epoch: epoch + i16::from(raises), commits, number, first_offset: None };
            spawn_local(async move {
                late.pause(300).await;
                ask(&late.world, None, async move |node| node.transactions().mark((OUTPUT, 0), marker).await)
                    .await;
                if raises {
                    let _either = late.end(commits).await;
                }
            });
        }
        (self.holder, self.sequence) = (next, if raises { 0 } else { self.sequence });
        Some(commits)
    }

    async fn end(&self, commits: bool) -> (Result<Holder, TransactionFault>, bool) {
        let (id, holder, raises) = (self.id, self.holder, self.lane != Lane::Kip98);
        self.call(None, |node| async move { node.transactions().end(id, holder, commits, raises).await })
            .await
    }

    /// All attempts at an input have the same key, so compaction must tell which one counts.
    fn batch(&mut self, input: &str, attempt: usize) -> Vec<u8> {
        let (key, mut builder) =
            (format!("{} {input}", self.group), BatchBuilder::new(Compression::None, 1 << 10));
        let value = format!("{key} {attempt}");
        builder
            .push(&NewRecord {
                timestamp: 1,
                key: Some(key.as_bytes()),
                value: Some(value.as_bytes()),
                headers: &[],
            })
            .unwrap();
        let batch = builder
            .finish(Producer { id: self.holder.id, epoch: self.holder.epoch, base_sequence: self.sequence })
            .unwrap();
        self.sequence += 1;
        BatchHeader::decode(batch).unwrap().flagged(batch, true)
    }

    /// The batch is delayed after the coordinator has agreed. Returns the number that it has said, if it was asked.
    async fn produce(&self, place: Place, batch: &[u8], delay: Duration) -> Option<u64> {
        let (id, holder, adds) = (self.id, self.holder, self.lane != Lane::Kip98);
        let append = |node: Arc<Node>| {
            let batch = batch.into();
            async move {
                let enlisted = node.transactions().enlist(id, holder, vec![place], adds).await?;
                sleep(delay).await;
                let mut appender = node.replicas().appender(TOPIC, true);
                appender.transaction = Some(&enlisted);
                let (_, producing) = appender
                    .append(place.1 as i32, batch)
                    .await
                    .map_err(|_| TransactionFault::Unavailable)?;
                producing.offset().await.map(|_| enlisted.0).map_err(|_| TransactionFault::Unavailable)
            }
        };
        self.call(Some(place), append).await.0.ok()
    }
}

/// Removes the other members, as the end of their sessions would, and joins.
async fn take_over(node: Arc<Node>, group: &str, member: String) -> Result<Claim, TransactionFault> {
    let others = node.meta().read(|state| state.assigned_groups().get(group).cloned()).unwrap_or_default();
    for member_id in others.members.into_keys() {
        let _maybe = node
            .groups()
            .hear(group, Heartbeat { member_id, epoch: LEAVES, ..Heartbeat::default() }, |_| true)
            .await;
    }
    let (topics, owned) = (Some([DEFAULT_TOPIC.to_string()].into()), Some(BTreeSet::new()));
    let beat = Heartbeat { member_id: member.clone(), epoch: JOINS, topics, owned, ..Heartbeat::default() };
    let heard = node
        .groups()
        .hear(group, beat, |_| true)
        .await
        .ok()
        .filter(|heard| heard.partitions == Some(vec![INPUT]));
    Ok(Claim { member, epoch: heard.ok_or(TransactionFault::Busy)?.epoch })
}
