//! Whole clusters in one thread, whose disks, network, clocks and chances come from one seed.
//!
//! Three nodes run as they do everywhere, but for their doors. Clients use any of them while machines lose their power, stand still,
//! leave and join, connections are cut, disks fail and bits flip. What was acknowledged must stay, once, in order, and the same on
//! all nodes. With every second seed, records move to a store that fails, too; at the end a new node is recovered from it.
//! `storage` also damages the files of any nodes, so that records can be lost for good.
//!
//! `PROGLOG_SIM_SEEDS=2000 PROGLOG_SIM_SEED=1 cargo xtask test full sim:: -- --nocapture` tries more, from a seed on.

mod clients;
mod compacted;
mod copying;
mod damage;
mod groups;
mod healing;
mod liveness;
mod machine;
mod net;
mod pipelining;
mod queues;
mod readiness;
mod restore;
mod retention;
mod storage;
mod store;
mod tables;
mod tiered;
mod transactions;
mod upserts;
mod waking;
mod wall_clock;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Once;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use lsfs::io::{Disk, DiskFault, FaultKind, SimDisk};
use lsfs_proof::{Choices, budget, setting};
use proglog_partition::partition::{FetchError, Partition};
use proglog_replication::raft::{Bug, PLANTED, simulate};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::meta::MetaCommand;
use clients::{Known, SharedKnown, ask_for_ends, commit, consume, produce, produce_plainly, rejoin, trim};
use machine::{FIRST_PARTITION, STEP, Shared, World, ask, runtime, start, step, stop};
use net::SimNet;
use store::SimStore;

/// As many are members. One more may take the place of another.
const NODES: u64 = 3;
const TOPIC: &str = "t";
const PARTITIONS: i32 = 2;
/// How long things go wrong, and how long it may take until all is well again.
const TROUBLE: Duration = Duration::from_secs(12);
const PATIENCE: Duration = Duration::from_secs(120);

/// A file with entries on a machine.
fn some_entries(disk: &SimDisk, choices: &mut Choices) -> Option<PathBuf> {
    let is_one = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "seg");
    let files: Vec<PathBuf> = disk.paths().into_iter().filter(is_one).collect();
    let at = choices.below(files.len().max(1) as u64) as usize;
    files.get(at).cloned()
}

/// Stops a machine, sometimes in good order, and starts it a little later.
fn restart(world: &Shared, number: u64) {
    let (pause, is_planned) = {
        let choices = &mut world.borrow_mut().choices;
        (choices.below(1500), choices.below(4) == 0)
    };
    let world = Rc::clone(world);
    spawn_local(async move {
        if is_planned {
            let _late = ask(&world, Some(number), async |node| node.stop().await).await;
        }
        stop(&world, number);
        sleep(Duration::from_millis(pause)).await;
        start(&world, number).await;
    });
}

/// Lets things go wrong, never on most machines in a way that loses data.
async fn trouble(world: &Shared, until: Instant) {
    while Instant::now() < until {
        let (pause, what, number, other) = {
            let world = &mut *world.borrow_mut();
            let (choices, count) = (&mut world.choices, world.machines.len() as u64);
            // Often one thing follows the other.
            let most = if choices.below(3) == 0 { 50 } else { 1000 };
            (choices.below(most), choices.below(18), 1 + choices.below(count), 1 + choices.below(count))
        };
        sleep(Duration::from_millis(pause)).await;
        let is_up = world.borrow_mut().machine(number).node().is_some();
        let mut has_lost = world.borrow().has_lost;
        if matches!(what, 9 | 10) && !has_lost {
            // Not before the others could go on without it.
            let asked = ask(world, None, async |node| node.cluster_partitions().await.may_fail);
            has_lost = asked.await.is_none_or(|may_fail| may_fail == 0) || world.borrow().has_lost;
        }
        match what {
            0..=3 if world.borrow_mut().machine(number).is_on() => restart(world, number),
            4 | 5 => {
                let world = world.borrow();
                world.net.cut(number, other);
                if what == 4 {
                    world.net.cut(other, number);
                }
            }
            6 | 7 | 16 => world.borrow().net.heal(),
            8 if is_up => {
                let world = &mut *world.borrow_mut();
                let nth = world.choices.below(20);
                let (suffix, kind) =
                    [("entries", FaultKind::Eio), (".seg", FaultKind::SyncError)][other as usize % 2];
                world.machine(number).disk.inject(DiskFault::nth(nth, suffix, kind));
            }
            9 if is_up && !has_lost => {
                let world = &mut *world.borrow_mut();
                world.has_lost = true;
                let disk = world.machine(number).disk.clone();
                if let Some(path) = some_entries(&disk, &mut world.choices) {
                    let bits = disk.contents(&path).map_or(0, |bytes| bytes.len() as u64 * 8);
                    let _beyond = disk.flip_bit(&path, world.choices.below(bits.max(1)));
                }
            }
            10 if is_up && !has_lost => {
                // What says how a node has voted for a partition is gone, and sometimes all that it had of it.
                world.borrow_mut().has_lost = true;
                stop(world, number);
                let disk = world.borrow_mut().machine(number).disk.clone();
                if world.borrow_mut().choices.below(2) == 0 {
                    let _never_there = disk.remove_dir_all(FIRST_PARTITION.as_ref());
                }
                for path in disk
                    .paths()
                    .into_iter()
                    .filter(|path| path.starts_with(format!("{FIRST_PARTITION}/state")))
                {
                    disk.put(&path, b"damaged").unwrap();
                }
                start(world, number).await;
            }
            11 => {
                // All lose their power at once, sometimes while their disks are late: what was acknowledged must be there already.
                let late = {
                    let world = &mut *world.borrow_mut();
                    let late = Duration::from_millis(world.choices.below(600).saturating_sub(300));
                    world.machines.iter().for_each(|machine| machine.hold_disk(late));
                    late
                };
                sleep(late).await;
                let world_now = world.borrow();
                let on = world_now.machines.iter().filter(|machine| machine.is_on());
                let numbers: Vec<u64> = on.map(|machine| machine.number).collect();
                drop(world_now);
                numbers.into_iter().for_each(|number| restart(world, number));
            }
            12 | 13 => {
                let world = &mut *world.borrow_mut();
                let time = Duration::from_millis(world.choices.below(if what == 12 { 5000 } else { 500 }));
                let machine = world.machine(number);
                if what == 12 { machine.stand_still(time) } else { machine.hold_disk(time) }
            }
            14 => {
                let world = &mut *world.borrow_mut();
                let time = Duration::from_secs(world.choices.below(3600));
                world.machine(number).leap(time);
            }
            17 if is_up => {
                // The others commit what its disk has not got, and then its power fails.
                let late = Duration::from_millis(world.borrow_mut().choices.below(1500));
                world.borrow_mut().machine(number).hold_disk(late * 2);
                sleep(late).await;
                restart(world, number);
            }
            15 => {
                // Only clients reach it.
                let world = world.borrow();
                for other in &world.machines {
                    world.net.cut(number, other.number);
                    world.net.cut(other.number, number);
                }
            }
            _ => {}
        }
    }
}

/// Starts a server again whose log of topics has stopped: it ends then.
async fn supervise(world: Shared) {
    loop {
        sleep(Duration::from_secs(1)).await;
        let nodes = world.borrow().nodes();
        let failed = nodes.into_iter().find(|(_, node)| node.meta().fault().is_some());
        if let Some((number, node)) = failed {
            drop(node);
            stop(&world, number);
            start(&world, number).await;
        }
    }
}

/// Lets a new machine take the place of another one, whatever happens meanwhile.
async fn replace(world: Shared) {
    let (number, pause) = {
        let choices = &mut world.borrow_mut().choices;
        (1 + choices.below(NODES), choices.below(TROUBLE.as_millis() as u64))
    };
    sleep(Duration::from_millis(pause)).await;
    start(&world, NODES + 1).await;
    // What the old one has is needed until others have it.
    world.borrow_mut().has_lost = true;
    if pause % 2 == 0 {
        sleep(Duration::from_secs(2)).await;
        let _maybe = ask(&world, None, async |node| node.rebalance().await).await;
        sleep(Duration::from_millis(pause % 1000)).await;
    }
    for turn in (0..6).filter(|_| pause % 4 == 1) {
        sleep(Duration::from_millis(pause % 700)).await;
        let reassigning = ask(&world, None, async move |node| {
            let (topic, nodes) = node.meta().read(|state| {
                Some((state.topic(TOPIC)?.id, Vec::from_iter(state.nodes().keys().copied())))
            })?;
            let target = |number| {
                nodes.iter().copied().cycle().skip(turn + number as usize).take(NODES as usize).collect()
            };
            // Each third time, they are cancelled.
            let moves = turn % 3 < 2 && nodes.len() > NODES as usize;
            node.admin()
                .reassign(
                    (0..PARTITIONS as u32)
                        .map(|number| ((topic, number), moves.then(|| target(number))))
                        .collect(),
                )
                .await
                .ok()
        });
        let _maybe = reassigning.await;
    }
    loop {
        let left = ask(&world, Some(NODES + 1), async move |node| {
            let (new, old) = ((NODES + 1).to_string(), number.to_string());
            let is_member =
                |name: &str| node.meta().read(|state| state.nodes().values().any(|known| known.name == name));
            if is_member(&new)
                && is_member(&old)
                && let Err(fault) = node.remove_node(&old).await
            {
                tracing::info!(%fault, "a node does not leave yet");
            }
            is_member(&new) && !is_member(&old)
        });
        if left.await == Some(true) {
            break;
        }
        sleep(Duration::from_millis(500)).await;
    }
    world.borrow_mut().machine(number).is_gone = true;
    stop(&world, number);
}

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a cluster, and returns a number that says all that has happened.
fn run(seed: u64) -> u64 {
    run_with(seed, NODES + u64::from(seed.is_multiple_of(3)), move |world| live(world, seed))
}

/// Lets something happen in a world with this many machines.
fn run_with<F: Future + 'static>(seed: u64, machines: u64, live: impl FnOnce(Shared) -> F) -> F::Output {
    static NOTE_PANICS: Once = Once::new();
    NOTE_PANICS.call_once(|| {
        if let Ok(filter) = std::env::var("PROGLOG_SIM_LOG") {
            let _logging = lsfs_terminal::log::install(lsfs_terminal::log::Format::Text, Some(&filter), None);
        }
        // Else a task that panics is only one that has ended.
        let tell = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |about| {
            HAS_PANICKED.set(true);
            tell(about);
        }));
    });
    simulate(seed);
    let (clients, local) = (runtime(seed), LocalSet::new());
    let choices = Choices::new(seed);
    let net = SimNet::new(seed, clients.handle().clone());
    let world: Shared = Rc::new(RefCell::new(World::new(net, machines, choices)));
    let (living, mut now) =
        local.block_on(&clients, async { (spawn_local(live(Rc::clone(&world))), Instant::now()) });
    while !living.is_finished() && !HAS_PANICKED.get() {
        now += STEP;
        local.block_on(&clients, async { sleep_until(now).await });
        step(&world);
    }
    assert!(!HAS_PANICKED.get(), "a task has panicked, as said above");
    local.block_on(&clients, living).unwrap()
}

/// Starts the first machines, one after the other.
async fn start_all(world: &Shared, machines: u64) {
    for number in 1..=machines {
        start(world, number).await;
    }
}

/// Starts the members, and makes the topic.
async fn begin(world: &Shared, settings: &[(&str, &str)]) {
    begin_with(world, settings, false).await;
}

async fn begin_with(world: &Shared, settings: &[(&str, &str)], is_dormant: bool) {
    start_all(world, NODES).await;
    let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let created = ask(world, Some(1), async move |node| {
        if is_dormant {
            node.meta()
                .change_partitions(&crate::meta::PartitionChange::Defer { eager_max: 0 })
                .await
                .unwrap();
        }
        node.create_topic(TOPIC, PARTITIONS as u32, settings, false).await.unwrap();
    });
    created.await.expect("a node that is up answers");
}

/// Ends all trouble, and waits for the clients.
async fn heal(world: &Shared, clients: Vec<JoinHandle<()>>) {
    world.borrow().store.iter().for_each(|store| store.heal());
    world.borrow().net.heal();
    world.borrow().machines.iter().for_each(|machine| machine.disk.clear_faults());
    for client in clients {
        if timeout(PATIENCE, client).await.map(Result::unwrap).is_err() {
            tell(world).await;
            panic!("the cluster does not recover");
        }
    }
}

async fn live(world: Shared, seed: u64) -> u64 {
    let store = seed.is_multiple_of(2).then(|| SimStore::new(seed));
    world.borrow_mut().store.clone_from(&store);
    // Without damage that looks whole, no wait is needed for safety.
    world.borrow_mut().replica_wait = Duration::from_millis(seed % 5 * 400);
    let tiered = [
        ("remote.storage.enable", "true"),
        ("remote.storage.delay.ms", "100"),
        ("local.retention.bytes", "0"),
    ];
    begin_with(&world, if store.is_some() { &tiered } else { &[] }, seed.is_multiple_of(3)).await;
    let known = SharedKnown::default();
    let end = Instant::now() + TROUBLE;
    let producers =
        (0..4).map(|number| spawn_local(produce(Rc::clone(&world), Rc::clone(&known), number, end)));
    let mut clients: Vec<_> = producers.collect();
    clients.extend((0..2).map(|_| spawn_local(consume(Rc::clone(&world), Rc::clone(&known), end))));
    // What was deleted proves nothing about the store.
    if !seed.is_multiple_of(4) {
        clients.push(spawn_local(trim(Rc::clone(&world), Rc::clone(&known), end)));
    } else {
        clients.push(spawn_local(pipelining::produce_pipelined(
            Rc::clone(&world),
            Rc::clone(&known),
            0,
            end,
        )));
    }
    clients.extend(
        store
            .clone()
            .map(|store| spawn_local(tiered::watch(Rc::clone(&world), Rc::clone(&known), store, end))),
    );
    clients.push(spawn_local(produce_plainly(Rc::clone(&world), Rc::clone(&known), end)));
    clients.push(spawn_local(ask_for_ends(Rc::clone(&world), Rc::clone(&known), end)));
    clients.push(spawn_local(rejoin(Rc::clone(&world), end)));
    clients.push(spawn_local(commit(Rc::clone(&world), end)));
    if world.borrow().machines.len() as u64 > NODES {
        clients.push(spawn_local(replace(Rc::clone(&world))));
    }
    let supervising = spawn_local(supervise(Rc::clone(&world)));
    trouble(&world, end).await;
    heal(&world, clients).await;
    let healed = Instant::now();
    while world.borrow().nodes().len() < NODES as usize
        || store.is_some() && !tiered::have_moved(&world)
        || !agree(&world, &known).await
    {
        if healed.elapsed() > PATIENCE {
            tell(&world).await;
            panic!("the nodes do not come to the same");
        }
        sleep(Duration::from_millis(200)).await;
    }
    supervising.abort();
    if let Some(store) = &store {
        tiered::recover(&world, &known, store).await;
    }
    let known = known.borrow();
    known.check();
    let last: Vec<u64> =
        world.borrow().machines.iter().map(|machine| machine.number ^ machine.disk.op_count()).collect();
    let all = known.acknowledged.iter().flat_map(|((partition, offset), value)| {
        [*partition as u64, *offset as u64, value.bytes().map(u64::from).sum()]
    });
    all.chain(last).fold(0xCBF2_9CE4_8422_2325, |hash: u64, word| (hash ^ word).wrapping_mul(0x100_0000_01B3))
}

/// Says what each node thinks of the cluster.
async fn tell(world: &Shared) {
    let numbers: Vec<u64> = world.borrow().machines.iter().map(|machine| machine.number).collect();
    for number in numbers {
        let told = ask(world, Some(number), async move |node| {
            eprintln!("node {number}: {:?}", node.meta().read(|state| state.nodes().clone()));
            eprintln!("node {number}: {:?}", node.admin().with_figures(|figures, _| figures.store).await);
            eprintln!("node {number}: {:?}, {:?}", node.admin().health_now(), node.meta().group().promised());
            for partition in node.cluster_partitions().await.partitions {
                eprintln!("node {number}: {}", serde_json::to_string(&partition).unwrap());
            }
            for (topic, partition) in (0..PARTITIONS).map(|number| (TOPIC, number)).chain([("default", 0)]) {
                match node.partition(topic, partition).await {
                    Ok(here) => {
                        let lost = here.group().log().lost();
                        let ends = (here.start_offset(), here.only_stored(), here.next_offset());
                        let status = (here.group().status(), here.group().promised());
                        eprintln!("  {topic}/{partition}: {ends:?}, lost {lost:?}, {status:?}");
                    }
                    Err(fault) => eprintln!("  {topic}/{partition}: {fault}"),
                }
            }
        });
        if told.await.is_none() {
            eprintln!("node {number} is not up, or does not answer");
        }
    }
}

/// All batches of a partition.
async fn read_all(partition: &Partition) -> Result<Vec<Bytes>, FetchError> {
    let (mut next, mut all) = (partition.start_offset(), Vec::new());
    loop {
        let batches = partition.fetch(next, 1 << 20, 1 << 20).await?;
        if batches.is_empty() {
            return Ok(all);
        }
        next = Known::default().see_all(0, next, &batches);
        all.push(batches);
    }
}

/// Whether all nodes have all records. Each is asked for everything that it has.
async fn agree(world: &Shared, known: &RefCell<Known>) -> bool {
    let nodes: Vec<u64> = world.borrow().nodes().into_iter().map(|(number, _)| number).collect();
    for partition in 0..PARTITIONS {
        let mut ends = BTreeSet::new();
        for number in &nodes {
            let reading = ask(world, Some(*number), async move |node| {
                let here = node.partition(TOPIC, partition).await.ok()?;
                Some((here.start_offset(), read_all(&here).await.ok()?))
            });
            let Some(Some((start, all))) = reading.await else { return false };
            let mut known = known.borrow_mut();
            let trimmed = known.trimmed[partition as usize];
            assert!(start <= trimmed, "the records before {start} are gone");
            let end = all.iter().fold(start, |next, batches| known.see_all(partition, next, batches));
            ends.insert(end);
        }
        let last = known.borrow().last(partition);
        if ends.len() > 1 || last.is_some_and(|last| !ends.iter().all(|end| *end > last)) {
            return false;
        }
    }
    true
}

/// Runs a seed of a test in a process of its own, and returns the number of the run or what it has said. Tokio counts its tasks for the
/// whole process, so a second run in the same one would be another.
fn run_apart(test: &str, seed: u64, bug: Option<Bug>) -> Result<String, String> {
    let mut command = lsfs_proof::command(std::env::current_exe().unwrap());
    command
        .args([test, "--nocapture", "--include-ignored"])
        .envs(bug.map(|bug| ("PROGLOG_SIM_BUG", format!("{bug:?}"))));
    let output =
        command.env("PROGLOG_SIM_SEEDS", "1").env("PROGLOG_SIM_SEED", seed.to_string()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let number = said.lines().find_map(|line| line.strip_prefix("run ")).filter(|_| output.status.success());
    number
        .map(str::to_string)
        .ok_or_else(|| format!("{said}\nPROGLOG_SIM_SEEDS=1 PROGLOG_SIM_SEED={seed} does so again"))
}

/// The body of a test that tries so many seeds.
fn run_seeds(test: &str, seeds: u64, run: fn(u64) -> u64) {
    let first = setting("PROGLOG_SIM_SEED", 1);
    if seeds == 1 {
        return eprintln!("run {:x}", run(first));
    }
    let processors = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for processor in 0..processors {
            let mut seeds = (first..first + seeds).skip(processor).step_by(processors);
            scope.spawn(move || {
                seeds.find_map(|seed| run_apart(test, seed, None).err()).inspect(|said| panic!("{said}"))
            });
        }
    });
}

/// Plants the one of these bugs that `run_apart` has asked for.
fn plant(bugs: &[Bug]) {
    PLANTED.set(bugs.iter().copied().find(|bug| std::env::var("PROGLOG_SIM_BUG") == Ok(format!("{bug:?}"))));
}

/// Checks that a test finds each bug within 200 seeds.
fn find_each(test: &str, bugs: &[Bug]) {
    for &bug in bugs {
        let found = (1..=200).find_map(|seed| Some((seed, run_apart(test, seed, Some(bug)).err()?)));
        let (seed, said) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        run_apart(test, seed, None).expect("the seed passes without the bug");
        let why = said.lines().skip_while(|line| !line.contains("panicked")).nth(1).unwrap_or_default();
        eprintln!("{bug:?}: seed {seed}: {why:.80}");
    }
}

const MAIN_TEST: &str = "sim::clusters_keep_what_they_have_acknowledged";

#[test]
fn clusters_keep_what_they_have_acknowledged() {
    run_seeds(MAIN_TEST, budget("PROGLOG_SIM_SEEDS", 2, 200), run);
}

#[test]
#[ignore = "slow"]
fn a_node_that_stays_away_is_removed_if_that_is_wanted_and_three_are_left() {
    let limit = Some(Duration::from_secs(10));
    for (machines, remove_after, expected) in [(4, limit, 3), (4, None, 4), (3, limit, 3)] {
        run_with(1, machines, async move |world| {
            world.borrow_mut().remove_after = remove_after;
            start_all(&world, machines).await;
            sleep(Duration::from_secs(5)).await;
            stop(&world, 1);
            for expected in [machines, expected] {
                sleep(Duration::from_secs(9)).await;
                let nodes = ask(&world, Some(2), async |node| node.nodes("").len() as u64);
                assert_eq!(nodes.await, Some(expected), "of {machines}, with {remove_after:?}");
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_comes_back_while_it_is_being_removed_stays() {
    run_with(1, 5, async |world| {
        world.borrow_mut().remove_after = Some(Duration::from_secs(5));
        for number in 1..=5 {
            start(&world, number).await;
            sleep(Duration::from_secs(3)).await;
        }
        // The first topic needs one of them, so neither can be removed.
        stop(&world, 1);
        stop(&world, 2);
        sleep(Duration::from_secs(9)).await;
        tokio::join!(start(&world, 1), start(&world, 2));
        sleep(Duration::from_secs(10)).await;
        assert_eq!(ask(&world, Some(3), async |node| node.nodes("").len()).await, Some(5));
    });
}

#[test]
fn a_log_does_not_come_to_depend_on_a_node_that_has_just_failed() {
    run_with(1, NODES, async |world| {
        start_all(&world, NODES).await;
        sleep(Duration::from_secs(5)).await;
        stop(&world, 2);
        let status = ask(&world, Some(1), async |node| {
            let (group, voters) = (node.meta().group(), BTreeSet::from([1, 2]));
            assert_eq!(group.status().leader, Some(1));
            let _late = timeout(Duration::from_secs(2), group.step_to(&voters, &BTreeSet::new())).await;
            group.status()
        });
        assert!(!status.await.unwrap().is_changing, "nothing can be written without node 2");
    });
}

#[test]
fn partitions_with_slow_heartbeats_do_not_wait_for_a_node_that_is_gone() {
    run_with(1, NODES, async |world| {
        start_all(&world, NODES).await;
        sleep(Duration::from_secs(5)).await;
        let made = ask(&world, Some(1), async |node| {
            // The heartbeat is one for a thousand partitions. Those are gone before any node looks.
            let create = |name: &str, partitions| MetaCommand::CreateTopic {
                name: name.to_string(),
                partitions,
                settings: Vec::new(),
            };
            let commands = [
                create("many", 1000),
                create(TOPIC, 6),
                MetaCommand::DeleteTopic { name: "many".to_string() },
            ];
            try_join_all(commands.iter().map(|command| node.meta().write(command))).await
        });
        made.await.unwrap().unwrap();
        sleep(Duration::from_secs(10)).await;
        stop(&world, 1);
        sleep(Duration::from_millis(2500)).await;
        let seen =
            ask(&world, Some(2), async |node| node.cluster_partitions().await.partitions).await.unwrap();
        assert!(seen.iter().all(|partition| partition.leader.is_some()), "{seen:?}");
    });
}

#[test]
#[cfg_attr(
    not(tokio_unstable),
    ignore = "RUSTFLAGS has replaced the `--cfg tokio_unstable` of .cargo/config.toml"
)]
#[ignore = "slow"]
fn a_seed_decides_everything() {
    let seed = setting("PROGLOG_SIM_SEED", 1);
    thread::scope(|scope| {
        let other = scope.spawn(|| run_apart(MAIN_TEST, seed, None).unwrap());
        assert_eq!(run_apart(MAIN_TEST, seed, None).unwrap(), other.join().unwrap());
    });
}
