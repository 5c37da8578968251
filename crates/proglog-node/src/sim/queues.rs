//! A share group whose workers accept, retry, reject, stall and die, in a cluster in all its trouble.
//!
//! **No fetch gets a record whose acceptance or rejection was confirmed before it began, and every record ends accepted or in the
//! dead-letter topic.** A confirmed release counts, and no start offset goes back.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lsfs_proof::{Choices, budget};
use proglog_replication::raft::Bug;
use proglog_wire::batch::Producer;
use proglog_wire::threads::lock;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::clients::batch_of;
use super::compacted::TIERED;
use super::damage::records_in;
use super::machine::{Shared, ask};
use super::store::SimStore;
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, begin_with, find_each, heal, plant, read_all, replace,
    run_seeds, run_with, supervise, tell, trouble,
};
use crate::meta::{DEAD_LETTERS_ENABLE, Place, alter_group_settings};
use crate::node::{Acknowledgement, Demand, Node, ShareSession};

const GROUP: &str = "workers";
const DEAD_LETTERS: &str = "dlq.jobs";
const DELIVERY_LIMIT: i16 = 3;
const LOCK: Duration = Duration::from_secs(1);

/// A partition and an offset.
type Job = (u32, i64);

/// What workers have seen. Its clock counts confirmations.
#[derive(Default)]
struct Ledger {
    clock: u64,
    produced: BTreeMap<Job, String>,
    delivered: BTreeMap<Job, String>,
    /// Whether or not that was confirmed.
    accepted: BTreeSet<Job>,
    finished_at: BTreeMap<Job, u64>,
    /// When which delivery was released.
    released_at: BTreeMap<Job, (u64, i16)>,
    /// The node that workers stay away from.
    avoided: Option<u64>,
}

impl Ledger {
    fn deliver(&mut self, job: Job, value: &str, count: i16, fetched_at: u64) {
        assert!(
            self.finished_at.get(&job).is_none_or(|at| *at > fetched_at),
            "{job:?} returns after it was finished"
        );
        let released = self.released_at.get(&job).filter(|(at, _)| *at <= fetched_at);
        assert!(released.is_none_or(|(_, before)| count > *before), "a delivery of {job:?} was not counted");
        assert!(count <= DELIVERY_LIMIT, "{job:?} is delivered {count} times");
        assert_eq!(self.delivered.entry(job).or_insert_with(|| value.to_string()), value);
    }

    fn confirm(&mut self, job: Job, count: i16, kind: Acknowledgement) {
        self.clock += 1;
        match kind {
            Acknowledgement::Release => drop(self.released_at.insert(job, (self.clock, count))),
            _ => drop(self.finished_at.entry(job).or_insert(self.clock)),
        }
    }
}

/// What a worker makes of a record.
fn verdict(value: &str, count: i16) -> Acknowledgement {
    match value.parse::<u64>().unwrap() % 16 {
        0 => Acknowledgement::Reject,
        1 => Acknowledgement::Release,
        2 | 3 if count == 1 => Acknowledgement::Release,
        _ => Acknowledgement::Accept,
    }
}

fn places(node: &Node) -> Option<Vec<Place>> {
    let id = node.meta().read(|state| Some(state.topic(TOPIC)?.id))?;
    Some((0..PARTITIONS as u32).map(|number| (id, number)).collect())
}

/// One connection of a worker, whether or not the node leads anything. It ends without a word.
async fn work_shift(node: Arc<Node>, machine: u64, ledger: Arc<Mutex<Ledger>>, seed: u64) -> Option<()> {
    let (places, mut choices) = (places(&node)?, Choices::new(seed));
    let mut session = ShareSession::new(node.share_partitions(), GROUP, &seed.to_string());
    let (mut held, rounds) = (Vec::<(Job, i16, Acknowledgement)>::new(), 1 + choices.below(12));
    for round in 0..=rounds {
        let fetched_at = lock(&ledger).clock;
        let lists = places.iter().map(|place| {
            let of_place = held.iter().filter(|((number, _), ..)| *number == place.1);
            (*place, Vec::from_iter(of_place.map(|((_, offset), _, kind)| (*offset..offset + 1, *kind))))
        });
        let lists = Vec::from_iter(lists.filter(|(_, list)| !list.is_empty()));
        lock(&ledger)
            .accepted
            .extend(held.iter().filter(|one| one.2 == Acknowledgement::Accept).map(|one| one.0));
        for (((_, number), _), outcome) in lists.iter().zip(session.begin(&lists).await) {
            let confirmed = held.iter().filter(|(job, ..)| job.0 == *number && outcome.is_ok());
            confirmed.for_each(|&(job, count, kind)| lock(&ledger).confirm(job, count, kind));
        }
        held.clear();
        let is_over = lock(&ledger).avoided == Some(machine) || round == rounds && choices.below(4) > 0;
        if is_over || session.prepare(&places).await.len() == places.len() {
            break;
        }
        let Ok(turn) = timeout(Duration::from_millis(200), session.wait()).await else { continue };
        let records = 1 + choices.below(8) as i64;
        let mut demand =
            Demand { records, bytes: 1 << 20, is_strict: seed.is_multiple_of(2), has_batch: false };
        for ((_, number), delivery) in session.deliver(turn, &mut demand).await {
            let Ok(delivery) = delivery else { continue };
            let values = BTreeMap::from_iter(records_in(&delivery.batches.concat()));
            for (offset, count) in
                delivery.acquired.iter().flat_map(|it| it.offsets.clone().map(|at| (at, it.delivery_count)))
            {
                lock(&ledger).deliver((number, offset), &values[&offset], count, fetched_at);
                held.push(((number, offset), count, verdict(&values[&offset], count)));
            }
        }
        sleep(if choices.below(40) == 0 {
            LOCK + LOCK / 5
        } else {
            Duration::from_millis(choices.below(60))
        })
        .await;
    }
    Some(())
}

async fn work(world: Shared, ledger: Arc<Mutex<Ledger>>) {
    loop {
        let (seed, ledger) = (world.borrow_mut().choices.below(u64::MAX), Arc::clone(&ledger));
        let machine = 1 + (seed >> 8) % world.borrow().machines.len() as u64;
        ask(&world, Some(machine), move |node| work_shift(node, machine, ledger, seed)).await;
        sleep(Duration::from_millis(20)).await;
    }
}

/// Cuts a node off with a backlog, and fetches from it when the others have had time to finish that.
async fn depose(world: Shared, ledger: Arc<Mutex<Ledger>>) {
    let [pause, machine, time, seed] =
        [2000, NODES, 3000, u64::MAX].map(|bound| world.borrow_mut().choices.below(bound));
    let (machine, time) = (machine + 1, Duration::from_millis(500 + time));
    sleep(Duration::from_millis(300 + pause)).await;
    lock(&ledger).avoided = Some(machine);
    sleep(Duration::from_millis(400)).await;
    for other in &world.borrow().machines {
        world.borrow().net.cut(machine, other.number);
        world.borrow().net.cut(other.number, machine);
    }
    if seed.is_multiple_of(3) {
        world.borrow_mut().machine(machine).stand_still(time);
    }
    sleep(time).await;
    lock(&ledger).avoided = None;
    ask(&world, Some(machine), move |node| work_shift(node, machine, ledger, seed)).await;
    world.borrow().net.heal();
}

async fn produce(world: Shared, ledger: Arc<Mutex<Ledger>>, partition: u32, until: Instant) {
    let mut next = 0;
    while Instant::now() < until {
        let values = next..next + 1 + world.borrow_mut().choices.below(12);
        let batch = batch_of(values.clone().map(|value| value.to_string()), Producer::NONE);
        let appending =
            ask(&world, None, async move |node| node.append_at_leader(TOPIC, partition as i32, batch).await);
        if let Some(Ok(first)) = appending.await {
            lock(&ledger).produced.extend(
                (first..).zip(values.clone()).map(|(at, value)| ((partition, at), value.to_string())),
            );
        }
        next = values.end;
        sleep(Duration::from_millis(60)).await;
    }
}

/// Moves leaders, as an operator does.
async fn transfer(world: Shared, until: Instant) {
    while Instant::now() < until {
        let [pause, partition, to] =
            [1500, PARTITIONS as u64, NODES].map(|bound| world.borrow_mut().choices.below(bound));
        sleep(Duration::from_millis(pause)).await;
        ask(&world, None, async move |node| {
            node.transfer(TOPIC, partition as u32, &(to + 1).to_string()).await
        })
        .await;
    }
}

fn start_offsets(node: &Node) -> Vec<i64> {
    let offsets =
        node.meta().read(|state| state.group(GROUP).map(|group| group.offsets.clone())).unwrap_or_default();
    offsets.values().map(|committed| committed.offset).collect()
}

async fn watch_start_offsets(world: Shared) {
    loop {
        let watching = ask(&world, None, async |node| {
            for _ in 0..100 {
                let before = start_offsets(&node);
                sleep(Duration::from_millis(10)).await;
                let after = start_offsets(&node);
                let is_sorted =
                    after.len() > before.len() || before.iter().zip(&after).all(|(old, new)| old <= new);
                assert!(is_sorted, "the start offsets go back from {before:?} to {after:?}");
            }
        });
        watching.await;
        sleep(Duration::from_millis(10)).await;
    }
}

/// The values of the dead letters and the ends of the partitions, once the group has finished all.
async fn outcome(node: Arc<Node>) -> Option<(Vec<BTreeSet<String>>, Vec<i64>)> {
    let (mut letters, mut ends) = (Vec::new(), Vec::new());
    let topics = [TOPIC, DEAD_LETTERS].map(|name| node.meta().read(|state| state.topic(name).cloned()));
    for number in 0..PARTITIONS as u32 {
        ends.push(node.router().describe(topics[0].as_ref()?, number).await.ok()?.next_offset);
    }
    (start_offsets(&node) == ends).then_some(())?;
    for number in 0..PARTITIONS {
        let end = node.router().describe(topics[1].as_ref()?, number as u32).await.ok()?.next_offset;
        let log = node.partition(DEAD_LETTERS, number).await.ok().filter(|log| log.next_offset() == end)?;
        let records = records_in(&read_all(&log).await.ok()?.concat());
        letters.push(records.into_iter().map(|(_, value)| value).collect());
    }
    Some((letters, ends))
}

async fn configure(node: Arc<Node>) {
    let enabled = vec![(DEAD_LETTERS_ENABLE.to_string(), "true".to_string())];
    node.create_topic(DEAD_LETTERS, PARTITIONS as u32, enabled, false).await.unwrap();
    let settings = [
        ("share.auto.offset.reset", "earliest".to_string()),
        ("share.record.lock.duration.ms", LOCK.as_millis().to_string()),
        ("share.delivery.count.limit", DELIVERY_LIMIT.to_string()),
        ("share.partition.max.record.locks", "100".to_string()),
        ("errors.deadletterqueue.topic.name", DEAD_LETTERS.to_string()),
        ("errors.deadletterqueue.copy.record.enable", "true".to_string()),
    ];
    let settings = settings.map(|(name, value)| (name.to_string(), Some(value))).into();
    alter_group_settings(node.meta(), GROUP, settings, Duration::from_secs(45), false).await.unwrap();
}

async fn live(world: Shared, seed: u64) -> u64 {
    let is_tiered = seed.is_multiple_of(4);
    world.borrow_mut().store = is_tiered.then(|| SimStore::new(seed));
    world.borrow_mut().replica_wait = Duration::from_millis(seed % 5 * 400);
    let tiered = TIERED.into_iter().chain([("local.retention.bytes", "0")]).filter(|_| is_tiered);
    begin_with(&world, &Vec::from_iter(tiered), seed.is_multiple_of(3)).await;
    ask(&world, Some(1), configure).await.unwrap();
    // Until all nodes know the settings.
    sleep(Duration::from_millis(300)).await;

    let (ledger, end) = (Arc::<Mutex<Ledger>>::default(), Instant::now() + TROUBLE / 2);
    let producers =
        (0..PARTITIONS as u32).map(|number| produce(Rc::clone(&world), Arc::clone(&ledger), number, end));
    let mut clients = Vec::from_iter(producers.map(spawn_local));
    clients.push(spawn_local(transfer(Rc::clone(&world), end)));
    clients.push(spawn_local(depose(Rc::clone(&world), Arc::clone(&ledger))));
    if world.borrow().machines.len() as u64 > NODES {
        clients.push(spawn_local(replace(Rc::clone(&world))));
    }
    for _ in 0..8 {
        spawn_local(work(Rc::clone(&world), Arc::clone(&ledger)));
    }
    spawn_local(watch_start_offsets(Rc::clone(&world)));
    spawn_local(supervise(Rc::clone(&world)));
    sleep(Duration::from_millis(500)).await;
    trouble(&world, end).await;
    heal(&world, clients).await;

    let healed = Instant::now();
    let (letters, ends) = loop {
        if let Some(outcome) = ask(&world, None, outcome).await.flatten() {
            break outcome;
        }
        if healed.elapsed() > PATIENCE {
            tell(&world).await;
            panic!("the group does not finish its records");
        }
        sleep(Duration::from_millis(200)).await;
    };
    let ledger = lock(&ledger);
    for (job, value) in &ledger.produced {
        assert!(job.1 < ends[job.0 as usize], "{job:?} is lost");
        assert!(ledger.delivered.get(job).is_none_or(|delivered| delivered == value));
        assert!(
            ledger.accepted.contains(job) || letters[job.0 as usize].contains(value),
            "{job:?} is neither accepted nor a dead letter"
        );
    }
    assert!(!ledger.finished_at.is_empty(), "no acknowledgement was confirmed");
    ledger.clock
}

const TEST: &str = "sim::queues::each_record_ends_and_none_returns";
const BUGS: [Bug; 3] = [Bug::ConfirmsBeforeSave, Bug::DeliversAsFormerLeader, Bug::SavesForFormerOwner];

#[test]
#[ignore = "slow"]
fn each_record_ends_and_none_returns() {
    run_seeds(TEST, budget("PROGLOG_SIM_SEEDS", 2, 100), |seed| {
        plant(&BUGS);
        run_with(seed, NODES + u64::from(seed.is_multiple_of(7)), move |world| live(world, seed))
    });
}

#[test]
#[ignore = "long"]
fn each_planted_bug_is_found_within_200_seeds() {
    find_each(TEST, &BUGS);
}
