//! Short-lived idempotent producers that pipeline their batches, and read error codes as Java's producer does.
//!
//! The limit of five requests in flight holds for each connection. So later batches go to a new leader while the first ones still wait
//! at the old one.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use proglog_partition::partition::{ProduceError, Refusal};
use proglog_replication::raft::Bug;
use proglog_wire::batch::Producer;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::clients::{FALSE_DUPLICATE, SharedKnown, batch_of, producer_id};
use super::machine::{Shared, ask};
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, agree, begin_with, budget, heal, plant, run_apart,
    run_seeds, run_with, supervise, trouble,
};

/// Each producer sends so many batches, of one record each.
const BATCHES: i32 = 14;
const IN_FLIGHT_MAX: usize = 5;
const NEW_PRODUCER_EVERY: Duration = Duration::from_millis(500);
const POLL_EVERY: Duration = Duration::from_millis(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const METADATA_MAX_AGE: Duration = Duration::from_millis(200);
/// The application closes a producer whose sends have not succeeded by then.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The error codes that Java's producer tells apart.
enum Response {
    Offset(i64),
    DuplicateSequence,
    OutOfOrderSequence,
    Retriable,
}

struct Request {
    batch: i32,
    epoch: i16,
    /// `None` if the request has timed out, or the node is gone.
    response: JoinHandle<Option<Response>>,
}

/// A node handles and answers the requests of a connection in order.
#[derive(Default)]
struct Connection {
    requests: VecDeque<Request>,
    /// Closes when the node has queued or refused the last batch.
    last_begun: Option<oneshot::Receiver<()>>,
}

struct PipeliningProducer {
    world: Shared,
    known: SharedKnown,
    partition: i32,
    id: i64,
    epoch: i16,
    /// The batch that has sequence 0 in this epoch.
    first_of_epoch: i32,
    next_batch: i32,
    last_acknowledged: i32,
    /// Batches that were sent and not acknowledged. Those that are not in flight have the time of their retry.
    pending: BTreeMap<i32, Option<Instant>>,
    connections: BTreeMap<u64, Connection>,
}

impl PipeliningProducer {
    fn value(&self, batch: i32) -> String {
        format!("pipelined {}:{batch}", self.id)
    }

    /// A retry waits until its batch is the oldest, and new batches wait for all retries.
    fn sendable(&self) -> Option<i32> {
        match self.pending.first_key_value() {
            Some((oldest, Some(retry_at))) => (*retry_at <= Instant::now()).then_some(*oldest),
            _ if self.pending.values().any(Option::is_some) => None,
            _ => (self.next_batch < BATCHES).then_some(self.next_batch),
        }
    }

    fn send(&mut self, machine: u64, batch: i32) {
        let (world, partition, epoch) = (Rc::clone(&self.world), self.partition, self.epoch);
        let producer = Producer { id: self.id, epoch, base_sequence: batch - self.first_of_epoch };
        let bytes = batch_of([self.value(batch)].into_iter(), producer);
        let connection = self.connections.entry(machine).or_default();
        if connection.requests.len() == IN_FLIGHT_MAX {
            return;
        }
        let (beginning, begun) = oneshot::channel();
        let previous = connection.last_begun.replace(begun);
        let response = spawn_local(async move {
            let asking = ask(&world, Some(machine), async move |node| {
                if let Some(previous) = previous {
                    let _closed = previous.await;
                }
                let queued = node.replicas().appender(TOPIC, true).append(partition, bytes).await;
                if queued.is_err() {
                    node.replicas().note_refused(TOPIC, partition, producer);
                }
                drop(beginning);
                let Ok((_, producing)) = queued else { return Response::Retriable };
                match producing.offset().await {
                    Ok(offset) => Response::Offset(offset),
                    Err(ProduceError::Refused(Refusal::Old { .. })) => Response::DuplicateSequence,
                    Err(ProduceError::Refused(Refusal::Gap { .. })) => Response::OutOfOrderSequence,
                    Err(_) => Response::Retriable,
                }
            });
            asking.await
        });
        connection.requests.push_back(Request { batch, epoch, response });
        self.pending.insert(batch, None);
        self.next_batch = self.next_batch.max(batch + 1);
    }

    async fn receive(&mut self) {
        let mut responses = Vec::new();
        for connection in self.connections.values_mut() {
            while connection.requests.front().is_some_and(|request| request.response.is_finished()) {
                let Request { batch, epoch, response } = connection.requests.pop_front().unwrap();
                let response = response.await.unwrap();
                if response.is_none() {
                    // The client disconnects. The node may still append what it was sent.
                    let lost = std::mem::take(connection).requests;
                    responses.extend(lost.iter().map(|lost| (lost.batch, lost.epoch, Response::Retriable)));
                }
                responses.push((batch, epoch, response.unwrap_or(Response::Retriable)));
            }
        }
        for (batch, epoch, response) in responses {
            self.handle(batch, epoch, response);
        }
    }

    fn handle(&mut self, batch: i32, epoch: i16, response: Response) {
        let value = self.value(batch);
        match response {
            Response::Offset(offset) => self.known.borrow_mut().acknowledge((self.partition, offset), &value),
            Response::DuplicateSequence => self.known.borrow_mut().called_duplicates.push(value),
            Response::OutOfOrderSequence | Response::Retriable => {
                let is_next = epoch == self.epoch && batch == self.last_acknowledged + 1;
                if is_next && matches!(response, Response::OutOfOrderSequence) {
                    // No earlier batch explains the gap, so the pending ones are renumbered in a new epoch.
                    self.epoch += 1;
                    self.first_of_epoch = *self.pending.keys().next().unwrap();
                }
                self.pending.insert(batch, Some(Instant::now() + RETRY_BACKOFF));
                return;
            }
        }
        self.pending.remove(&batch);
        self.last_acknowledged = self.last_acknowledged.max(batch);
    }

    async fn run(mut self, leader: Rc<Cell<u64>>) {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        while (self.next_batch < BATCHES || !self.pending.is_empty()) && Instant::now() < deadline {
            if let Some(batch) = self.sendable() {
                self.send(leader.get(), batch);
            }
            sleep(POLL_EVERY).await;
            self.receive().await;
        }
    }
}

/// Keeps asking any node which machine leads a partition.
async fn refresh_metadata(world: Shared, partition: i32, leader: Rc<Cell<u64>>) {
    let newest_epoch = Rc::new(Cell::new(0));
    loop {
        let (world, leader, newest_epoch) = (Rc::clone(&world), Rc::clone(&leader), Rc::clone(&newest_epoch));
        spawn_local(async move {
            let asking = ask(&world, None, async move |node| {
                let topic = node.meta().read(|state| Some(state.topic(TOPIC)?.id))?;
                let (id, epoch) = node.router().leader_of(topic, partition as u32)?;
                node.meta().read(|state| Some((state.nodes().get(&id)?.name.parse::<u64>().ok()?, epoch)))
            });
            if let Some(Some((machine, epoch))) = asking.await
                && epoch >= newest_epoch.get()
            {
                newest_epoch.set(epoch);
                leader.set(machine);
            }
        });
        sleep(METADATA_MAX_AGE).await;
    }
}

/// Starts one producer after the other. No records may be deleted meanwhile: only the log tells what became of a failed send.
pub(super) async fn produce_pipelined(world: Shared, known: SharedKnown, partition: i32, until: Instant) {
    let (leader, mut producers) = (Rc::new(Cell::new(1)), Vec::new());
    let refreshing = spawn_local(refresh_metadata(Rc::clone(&world), partition, Rc::clone(&leader)));
    while Instant::now() < until {
        let id = producer_id(&world).await;
        sleep(NEW_PRODUCER_EVERY).await;
        let producer = PipeliningProducer {
            world: Rc::clone(&world),
            known: Rc::clone(&known),
            partition,
            id,
            epoch: 0,
            first_of_epoch: 0,
            next_batch: 0,
            last_acknowledged: -1,
            pending: BTreeMap::new(),
            connections: BTreeMap::new(),
        };
        producers.push(spawn_local(producer.run(Rc::clone(&leader))));
    }
    for producer in producers {
        producer.await.unwrap();
    }
    refreshing.abort();
}

async fn live(world: Shared, seed: u64) -> u64 {
    world.borrow_mut().replica_wait = Duration::from_millis(seed % 5 * 400);
    begin_with(&world, &[], seed.is_multiple_of(3)).await;
    let (known, end) = (SharedKnown::default(), Instant::now() + TROUBLE);
    let start =
        |partition| spawn_local(produce_pipelined(Rc::clone(&world), Rc::clone(&known), partition, end));
    let clients = (0..PARTITIONS).map(start).collect();
    let supervising = spawn_local(supervise(Rc::clone(&world)));
    trouble(&world, end).await;
    heal(&world, clients).await;
    let healed = Instant::now();
    while world.borrow().nodes().len() < NODES as usize || !agree(&world, &known).await {
        assert!(healed.elapsed() < PATIENCE, "the replicas do not converge");
        sleep(Duration::from_millis(200)).await;
    }
    supervising.abort();
    let known = known.borrow();
    known.check();
    known.acknowledged.len() as u64
}

const TEST: &str = "sim::pipelining::pipelined_batches_are_stored_once_and_in_order";

#[test]
fn pipelined_batches_are_stored_once_and_in_order() {
    run_seeds(TEST, budget("PROGLOG_SIM_SEEDS", 2, 200), |seed| {
        plant(&[Bug::FalseDuplicate]);
        run_with(seed, NODES, move |world| live(world, seed))
    });
}

#[test]
#[ignore = "long"]
fn the_false_duplicate_is_found_within_200_seeds() {
    // Other seeds notice only that a batch has overtaken another.
    let finds = |seed: &u64| {
        run_apart(TEST, *seed, Some(Bug::FalseDuplicate)).is_err_and(|said| said.contains(FALSE_DUPLICATE))
    };
    let seed = (1..=200).find(finds).expect("the false duplicate is not found");
    run_apart(TEST, seed, None).expect("the seed passes without the bug");
    eprintln!("FalseDuplicate: seed {seed}");
}
