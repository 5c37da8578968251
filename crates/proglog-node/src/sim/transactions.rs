//! Clusters in all their trouble, on which `copying` runs. By the seed, its output is compacted, tiered, both or neither.
//!
//! **No aborted or undecided record is read, no committed one is lost, and none counts twice.** When the trouble is over, every
//! transaction ends by its coordinator, and new ones commit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lsfs_proof::budget;
use proglog_partition::partition::{Isolation, Served};
use proglog_replication::raft::Bug;
use proglog_wire::batch::{BatchHeader, Producer, TRANSACTIONAL_IDS, each_verified};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::clients::batch_of;
use super::compacted::{EAGER, TIERED};
use super::copying::{INPUT, Instance, LANES, OUTPUT, Outcome};
use super::damage::records_in;
use super::machine::{Shared, ask};
use super::store::SimStore;
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, begin, find_each, heal, plant, replace, run_seeds, run_with,
    supervise, tell, trouble,
};
use crate::node::DEFAULT_TOPIC;

/// All that readers were given.
#[derive(Clone)]
struct Witness {
    world: Shared,
    outcomes: Rc<RefCell<Vec<Outcome>>>,
    seen: Rc<RefCell<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// The transaction that has copied each input of a lane.
    attempts: BTreeMap<String, usize>,
    offsets: [BTreeMap<String, i64>; PARTITIONS as usize],
    inputs: [BTreeMap<i64, String>; PARTITIONS as usize],
}

/// The records that a client of Kafka takes from an answer.
fn committed_in(Served { batches, aborted }: &Served) -> Vec<(i64, String)> {
    let (mut aborted, mut records) = (aborted.clone(), Vec::new());
    for (header, batch) in each_verified(batches) {
        let is_its = |(id, first): &(i64, i64)| {
            header.transactional && *id == header.producer.id && *first <= header.base_offset
        };
        match header.control {
            true => aborted.retain(|one| !is_its(one)),
            false if aborted.iter().any(is_its) => {}
            false => records.extend(records_in(batch)),
        }
    }
    records
}

impl Witness {
    /// Reads and checks records: at a leader as Kafka's clients do, and elsewhere as all others. Returns them and the next offset.
    async fn read(
        &self,
        machine: Option<u64>,
        partition: usize,
        from: i64,
        bytes: usize,
    ) -> Option<(Vec<String>, i64)> {
        let reading = ask(&self.world, machine, async move |node| {
            let here = node.partition(TOPIC, partition as i32).await.ok()?;
            match here.leader_epoch() {
                Ok(_) => here.fetch_from_leader(from, bytes, true, Isolation::Committed).await.ok(),
                Err(_) => {
                    Some(Served { batches: here.fetch(from, bytes, bytes).await.ok()?, aborted: Vec::new() })
                }
            }
        });
        let served = reading.await??;
        let next = each_verified(&served.batches).last().map_or(from, |(header, _)| header.next_offset());
        let (seen, mut inputs) = (&mut *self.seen.borrow_mut(), Vec::new());
        for (offset, value) in committed_in(&served) {
            let (input, attempt) = value
                .rsplit_once(' ')
                .map(|(input, attempt)| (input.to_string(), attempt.parse::<usize>().unwrap()))
                .unwrap();
            assert!(
                self.outcomes.borrow()[attempt] != Outcome::NotCommitted,
                "{value} at {partition}/{offset} is not committed"
            );
            assert!(
                *seen.attempts.entry(input.clone()).or_insert(attempt) == attempt,
                "{input} was copied twice"
            );
            assert!(
                *seen.offsets[partition].entry(input.clone()).or_insert(offset) == offset,
                "{input} has two offsets"
            );
            assert!(
                *seen.inputs[partition].entry(offset).or_insert(input.clone()) == input,
                "{offset} has two records"
            );
            inputs.push(input);
        }
        assert!(
            seen.inputs[partition].range(from..next).count() == inputs.len(),
            "{partition}/{from}..{next} lacks records"
        );
        Some((inputs, next))
    }

    async fn follow(self, partition: usize, until: Instant) {
        let (below, mut next) = (|bound| self.world.borrow_mut().choices.below(bound), 0);
        while Instant::now() < until {
            let from = if below(4) == 0 { below(next as u64 + 1) as i64 } else { next };
            next = self
                .read(None, partition, from, 1 << below(14))
                .await
                .map_or(next, |(_, after)| after.max(next));
            sleep(Duration::from_millis(30)).await;
        }
    }

    /// The inputs that the groups have committed, once no transaction is left.
    async fn copied(&self) -> Option<BTreeSet<String>> {
        let asked = ask(&self.world, None, async |node| {
            node.transactions().confirm().await.ok()?;
            node.meta().read(|state| {
                let inputs = state.groups().flat_map(|(lane, group)| {
                    (0..group.offsets[&INPUT].offset).map(move |input| format!("{lane} {input}"))
                });
                (state.transactions().busy().count() == 0).then(|| inputs.collect())
            })
        });
        asked.await?
    }

    /// Checks that each replica has just those. `None` if one is not ready.
    async fn check_all(&self) -> Option<()> {
        let (copied, machines) = (
            self.copied().await?,
            Vec::from_iter(self.world.borrow().nodes().into_iter().map(|(number, _)| number)),
        );
        for (machine, partition) in machines
            .iter()
            .flat_map(|machine| (0..PARTITIONS as usize).map(|number| (Some(*machine), number)))
        {
            let end = ask(&self.world, machine, async move |node| {
                assert!(
                    node.transactions().orphaned.load(Ordering::Relaxed) == 0,
                    "a transaction was left hanging"
                );
                let topic = node.meta().read(|state| state.topic(TOPIC).cloned())?;
                Some(node.router().describe(&topic, partition as u32).await.ok()?.next_offset)
            });
            let (end, mut next, mut found) = (end.await??, 0, BTreeSet::new());
            while next < end {
                let (inputs, after) =
                    self.read(machine, partition, next, 1 << 20).await.filter(|(_, after)| *after > next)?;
                found.extend(inputs);
                next = after;
            }
            assert!(found == copied, "records and offsets of groups differ in {:?}", &found ^ &copied);
        }
        (machines.len() == NODES as usize).then_some(())
    }
}

pub(super) async fn write_inputs(world: &Shared) {
    for first in (0..1000).step_by(100) {
        let batch = batch_of(
            (first..first + 100).map(|input| input.to_string()),
            Producer { id: 1, epoch: 0, base_sequence: first },
        );
        while ask(world, None, |node| {
            let batch = batch.clone();
            async move { node.append_at_leader(DEFAULT_TOPIC, 0, batch).await.is_ok() }
        })
        .await
            != Some(true)
        {}
    }
}

async fn live(world: Shared, seed: u64) -> u64 {
    let (is_tiered, is_compacted) = (seed % 2 == 1, seed % 4 >= 2);
    world.borrow_mut().store = is_tiered.then(|| SimStore::new(seed));
    world.borrow_mut().replica_wait = Duration::from_millis(seed % 5 * 400);
    let tiered = TIERED.into_iter().chain([("local.retention.bytes", "0")]).filter(|_| is_tiered);
    begin(&world, &Vec::from_iter(tiered.chain(EAGER.into_iter().filter(|_| is_compacted)))).await;
    write_inputs(&world).await;
    let witness = Witness { world: Rc::clone(&world), outcomes: Rc::default(), seen: Rc::default() };
    let (quiet, instance) =
        (TROUBLE / 6, |lane, number| Instance::new(&world, &witness.outcomes, lane, number));
    let end = Instant::now() + quiet + TROUBLE / 2;
    let mut clients = Vec::from_iter(
        (0..6).map(|number| spawn_local(instance(LANES[number as usize / 2], number).run(end))),
    );
    clients.extend(
        (0..PARTITIONS as usize).map(|partition| spawn_local(witness.clone().follow(partition, end))),
    );
    if world.borrow().machines.len() as u64 > NODES {
        clients.push(spawn_local(replace(Rc::clone(&world))));
    }
    spawn_local(supervise(Rc::clone(&world)));
    sleep(quiet).await;
    trouble(&world, end).await;
    heal(&world, clients).await;
    let last = LANES.map(|lane| instance(lane, 6)).map(|mut one| {
        spawn_local(async move { while one.begin().await.is_none() || one.copy().await != Some(true) {} })
    });
    heal(&world, last.into()).await;
    let healed = Instant::now();
    while witness.check_all().await.is_none() {
        if healed.elapsed() > PATIENCE {
            tell(&world).await;
            panic!("readers do not get to the end");
        }
        sleep(Duration::from_millis(100)).await;
    }
    let read = BTreeSet::from_iter(witness.seen.take().attempts.into_values());
    for (attempt, outcome) in witness.outcomes.borrow().iter().enumerate() {
        assert!(
            *outcome == Outcome::Unknown || read.contains(&attempt) == (*outcome == Outcome::Committed),
            "{attempt} was {outcome:?}"
        );
    }
    read.len() as u64
}

const TEST: &str = "sim::transactions::each_input_is_copied_once";
const BUGS: [Bug; 8] = [
    Bug::TakesLateMarkers,
    Bug::TakesLateBatches,
    Bug::ReadsUndecided,
    Bug::KeepsAborted,
    Bug::UploadsAborted,
    Bug::ServesZombies,
    Bug::IgnoresPendingOffsets,
    Bug::ClosesUnmarked,
];

#[test]
#[ignore = "slow"]
fn each_input_is_copied_once() {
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

#[test]
fn a_transaction_that_the_coordinator_has_lost_is_aborted_and_a_long_one_is_not() {
    run_with(1, 1, async |world| {
        super::start_all(&world, 1).await;
        let opening = ask(&world, None, async |node| {
            node.create_topic(TOPIC, 1, Vec::new(), false).await.unwrap();
            let holder = node.transactions().init("long", 60_000, None).await.unwrap();
            let enlisted = node.transactions().enlist("long", holder, vec![(OUTPUT, 0)], true).await.unwrap();
            let mut appender = node.replicas().appender(TOPIC, true);
            appender.transaction = Some(&enlisted);
            for id in [TRANSACTIONAL_IDS.end - 1, holder.id] {
                let batch =
                    batch_of([String::new()].into_iter(), Producer { id, epoch: 0, base_sequence: 0 });
                let batch = BatchHeader::decode(&batch).unwrap().flagged(&batch, true);
                appender.append(0, batch[..].into()).await.unwrap().1.offset().await.unwrap();
            }
        });
        opening.await.unwrap();
        sleep(Duration::from_secs(10)).await;
        let looking = ask(&world, None, async |node| {
            let partition = node.partition(TOPIC, 0).await.unwrap();
            (partition.stable_offset(), records_in(&partition.fetch(0, 1 << 20, 1 << 20).await.unwrap()))
        });
        assert_eq!(looking.await, Some((1, Vec::new())));
    });
}
