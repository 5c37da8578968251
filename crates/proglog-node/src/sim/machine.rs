//! Machines with or without power. Each has a clock of its own, so it can stand still while the others go on.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use lsfs::Env;
use lsfs::io::{CrashStyle, SimDisk, SimRuntime};
use lsfs_proof::Choices;
use proglog_partition::partition::PartitionState;
use proglog_replication::cluster::Contact;
use proglog_replication::raft::is_checkpoint_ahead;
use proglog_wire::threads::Threads;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep, sleep_until, timeout};

use super::net::SimNet;
use super::store::SimStore;
use super::wall_clock::WallClockRuntime;
use crate::meta::LEVEL;
use crate::node::{ClusterOptions, Node, NodeError, NodeOptions};

/// How far all clocks go at once.
pub(super) const STEP: Duration = Duration::from_millis(1);
/// The directory of a partition on each machine.
pub(super) const FIRST_PARTITION: &str = "/node/topics/t-1/0";
/// How long a client waits for an answer.
const ANSWER_TIME: Duration = Duration::from_secs(3);

pub(super) struct Machine {
    pub(super) number: u64,
    pub(super) disk: SimDisk,
    /// Whether it has left the cluster, and stays off.
    pub(super) is_gone: bool,
    /// How far its wall clock is ahead.
    pub(super) clock_error_ms: Arc<AtomicI64>,
    life: u64,
    running: Option<Rc<Running>>,
}

/// What a machine with power has.
struct Running {
    tasks: Runtime,
    /// What background threads would do.
    work: SimRuntime,
    began: Instant,
    state: RefCell<Progress>,
}

#[derive(Default)]
struct Progress {
    node: Option<Arc<Node>>,
    lived: Duration,
    /// It does nothing for so long.
    still: Duration,
    /// Its disk does nothing for so long.
    disk_still: Duration,
    /// So many more times, it answers once and then does nothing for so long.
    disk_slow: (u32, Duration),
}

pub(super) struct World {
    pub(super) net: SimNet,
    pub(super) machines: Vec<Machine>,
    pub(super) choices: Choices,
    /// Whether a machine has lost something that does not come back. Another one must not, then.
    pub(super) has_lost: bool,
    /// Nodes that start remove others that are away for this long.
    pub(super) remove_after: Option<Duration>,
    /// How long replicas wait for the last of the others after a power failure.
    pub(super) replica_wait: Duration,
    /// All machines are told all addresses, as the pods of a StatefulSet are.
    pub(super) has_one_list: bool,
    /// Where old records go, if anywhere.
    pub(super) store: Option<Arc<SimStore>>,
    age: Duration,
    /// Lives that are over. Their tasks are dropped between two steps.
    ended: Vec<Rc<Running>>,
}

pub(super) type Shared = Rc<RefCell<World>>;

/// A runtime that waits for nobody: when all tasks wait, its clock goes on to what comes next.
#[cfg_attr(not(tokio_unstable), expect(unused_variables, reason = "only then does Tokio take one"))]
pub(super) fn runtime(seed: u64) -> Runtime {
    let mut runtime = Builder::new_current_thread();
    // Without it, Tokio draws some numbers itself.
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    runtime.enable_time().start_paused(true).build().unwrap()
}

fn address(number: u64) -> String {
    format!("machine-{number}:8401")
}

impl Machine {
    pub(super) fn new(number: u64, seed: u64) -> Machine {
        Machine {
            number,
            disk: SimDisk::new(seed),
            is_gone: false,
            clock_error_ms: Arc::default(),
            life: 0,
            running: None,
        }
    }

    /// Its node, once it is open.
    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.running.as_ref()?.state.borrow().node.clone()
    }

    pub(super) fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Everything in it stands still for a time, and finds then that this time has passed.
    pub(super) fn stand_still(&self, time: Duration) {
        if let Some(running) = &self.running {
            running.state.borrow_mut().still = time;
        }
    }

    /// Its disk answers late.
    pub(super) fn hold_disk(&self, time: Duration) {
        if let Some(running) = &self.running {
            running.state.borrow_mut().disk_still = time;
        }
    }

    /// Each of the next writes to its disk takes a time.
    pub(super) fn slow_disk(&self, writes: u32, time: Duration) {
        if let Some(running) = &self.running {
            running.state.borrow_mut().disk_slow = (writes, time);
        }
    }

    /// Its clock leaps.
    pub(super) fn leap(&self, time: Duration) {
        if let Some(running) = &self.running {
            running.work.advance(time);
        }
    }
}

impl Running {
    fn step(&self) {
        let (slept, until, is_disk_still) = {
            let state = &mut *self.state.borrow_mut();
            state.lived += STEP;
            if let Some(left) = state.still.checked_sub(STEP) {
                state.still = left;
                return;
            }
            let is_disk_still = !state.disk_still.is_zero();
            state.disk_still = state.disk_still.saturating_sub(STEP);
            if let (false, (writes @ 1.., time)) = (is_disk_still, state.disk_slow) {
                (state.disk_still, state.disk_slow) = (time, (writes - 1, time));
            }
            (self.began + state.lived - STEP, self.began + state.lived, is_disk_still)
        };
        self.tasks.block_on(async {
            let leap = slept.saturating_duration_since(Instant::now());
            if !leap.is_zero() {
                advance(leap).await;
                self.work.advance(leap);
            }
            sleep_until(until).await;
            self.work.advance(STEP);
            if !is_disk_still {
                self.work.run_outstanding();
            }
        });
    }
}

impl World {
    pub(super) fn new(net: SimNet, machines: u64, mut choices: Choices) -> World {
        let machines = (1..=machines).map(|number| Machine::new(number, choices.next())).collect();
        World {
            net,
            machines,
            choices,
            has_lost: false,
            remove_after: None,
            replica_wait: Duration::from_secs(20),
            has_one_list: false,
            store: None,
            age: Duration::ZERO,
            ended: Vec::new(),
        }
    }

    pub(super) fn machine(&mut self, number: u64) -> &mut Machine {
        &mut self.machines[number as usize - 1]
    }

    pub(super) fn nodes(&self) -> Vec<(u64, Arc<Node>)> {
        self.machines.iter().filter_map(|machine| Some((machine.number, machine.node()?))).collect()
    }
}

/// Lets all machines live for a step.
pub(super) fn step(world: &Shared) {
    let ended = std::mem::take(&mut world.borrow_mut().ended);
    drop(ended);
    world.borrow_mut().age += STEP;
    let running: Vec<Rc<Running>> =
        world.borrow().machines.iter().filter_map(|machine| machine.running.clone()).collect();
    running.iter().for_each(|running| running.step());
}

/// Switches a machine on, and once more if its node does not open: its disk may fail at any moment.
pub(super) async fn start(world: &Shared, number: u64) {
    while let Err(error) = try_start(world, number).await {
        tracing::info!(number, %error, "a machine does not start");
        assert!(!error.to_string().contains("panicked"), "node {number}: {error}");
        stop(world, number);
        sleep(Duration::from_millis(500)).await;
    }
}

async fn try_start(world: &Shared, number: u64) -> Result<(), NodeError> {
    let (running, opening) = {
        let world = &mut *world.borrow_mut();
        let (seed, others) = (world.choices.next(), world.machines.len() as u64);
        let machine = &mut world.machines[number as usize - 1];
        if machine.is_gone || machine.is_on() {
            return Ok(());
        }
        machine.life += 1;
        let (net, accepted) = world.net.begin((number, machine.life), &address(number));
        let join = (1..=others).filter(|other| *other != number || world.has_one_list).map(address);
        let work = SimRuntime::new(seed);
        let cluster = ClusterOptions {
            may_be_missed: true,
            net: Arc::new(net),
            accepted,
            contact: Contact { nodes: address(number), level: LEVEL, ..Contact::default() },
            remove_after: world.remove_after,
            join: if (number, machine.life) == (1, 1) && !world.has_one_list {
                Vec::new()
            } else {
                join.collect()
            },
        };
        let clock = WallClockRuntime {
            inner: work.clone(),
            booted_at: world.age,
            error_ms: Arc::clone(&machine.clock_error_ms),
        };
        let env = Env { disk: Arc::new(machine.disk.clone()), runtime: Arc::new(clock) };
        let (tasks, store, replica_wait) = (runtime(seed), world.store.clone(), world.replica_wait);
        let opening = tasks.spawn(async move {
            let options = NodeOptions {
                env,
                dir: "/node".into(),
                name: Some(number.to_string()),
                threads: Threads::here(),
                scrub_days: 1,
                cluster: Some(cluster),
                store: store.map(|store| store.options()),
            };
            Node::open(options).await.inspect(|node| node.set_replica_wait(replica_wait))
        });
        let began = {
            let _its_clock = tasks.enter();
            Instant::now()
        };
        let running = Rc::new(Running { tasks, work, began, state: RefCell::default() });
        let ends_with_its_power = Rc::downgrade(&running);
        machine.running = Some(running);
        (ends_with_its_power, opening)
    };
    match opening.await {
        Ok(node) => {
            let node = node?;
            if let Some(running) = running.upgrade() {
                running.state.borrow_mut().node = Some(node);
            }
        }
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_its_power_is_gone) => {}
    }
    Ok(())
}

/// Takes a machine's power, or only ends its process. What it has not synced may be lost then.
pub(super) fn stop(world: &Shared, number: u64) {
    let style = world.borrow_mut().choices.below(3 * CrashStyle::ALL.len() as u64 / 2) as usize;
    stop_by(world, number, CrashStyle::ALL.get(style));
}

/// The same with this power failure, or with none.
pub(super) fn stop_by(world: &Shared, number: u64, style: Option<&CrashStyle>) {
    let world = &mut *world.borrow_mut();
    let seed = world.choices.next();
    let machine = &mut world.machines[number as usize - 1];
    let Some(running) = machine.running.take() else { return };
    world.net.end((number, machine.life));
    machine.disk = match style {
        Some(style) => {
            if !world.has_lost {
                // The others would mend it, so no client notices unless it happens to most nodes at once.
                let disk = Arc::new(machine.disk.power_fail(*style, seed));
                let env = Env { disk, runtime: Arc::new(SimRuntime::new(seed)) };
                crate::node::replay_journal(&env, "/node".as_ref()).unwrap();
                let is_ahead = is_checkpoint_ahead::<PartitionState>(FIRST_PARTITION.as_ref(), env);
                assert!(!is_ahead, "a checkpoint of node {number} is ahead of its log");
            }
            let image = machine.disk.power_fail(*style, seed);
            let _ended = machine.disk.restart();
            image
        }
        None => machine.disk.restart(),
    };
    world.ended.push(running);
}

/// Asks a node for something, or any node. No answer comes if there is none, or if it takes too long; it may be done all the same.
pub(super) async fn ask<T, F>(
    world: &Shared,
    number: Option<u64>,
    work: impl FnOnce(Arc<Node>) -> F,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let asked = {
        let world = &mut *world.borrow_mut();
        let nodes = world.nodes();
        let (number, node) = match number {
            Some(number) => nodes.into_iter().find(|(of, _)| *of == number)?,
            None => {
                let at = world.choices.below(nodes.len().max(1) as u64) as usize;
                nodes.into_iter().nth(at)?
            }
        };
        let running = Rc::clone(world.machine(number).running.as_ref()?);
        running.tasks.spawn(work(node))
    };
    match timeout(ANSWER_TIME, asked).await {
        Ok(Ok(answer)) => Some(answer),
        Ok(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        _ => None,
    }
}
