//! A compacted topic under the same troubles: leaders change during passes, and new replicas get logs that are mostly gaps. In the end
//! each copy has the last value of each key, and nothing else.
//!
//! `PROGLOG_SIM_COMPACTED_SEEDS=1000 PROGLOG_SIM_SEED=1 cargo xtask test full sim::compacted` tries more.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use lsfs::io::{CrashStyle, Disk};
use lsfs_proof::{budget, setting, sim_env};
use proglog_partition::partition::{Partition, PartitionState};
use proglog_replication::raft::{Bug, PLANTED};
use proglog_wire::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::clients::producer_id;
use super::damage::partition_dir;
use super::machine::{Shared, ask, start, stop_by};
use super::store::SimStore;
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, begin, heal, replace, run_with, supervise, tell, trouble,
};

/// Keys and values by offset.
pub(super) type Records = BTreeMap<i64, (Vec<u8>, Option<Vec<u8>>)>;

/// Writes to keys that change as time goes by, so that some are removed for good.
pub(super) async fn produce(world: Shared, known: Rc<RefCell<Vec<Records>>>, partition: i32, until: Instant) {
    let id = producer_id(&world).await;
    let mut sequence = 0;
    while Instant::now() < until || sequence < 50 {
        let (mut builder, mut records) = (BatchBuilder::new(Compression::None, 1 << 20), Vec::new());
        for number in sequence..sequence + 3 {
            let choices = &mut world.borrow_mut().choices;
            let key = (number as u64 / 30 + choices.below(4)).to_string().into_bytes();
            let value = (choices.below(3) > 0).then(|| format!("{id}:{number}").into_bytes());
            builder
                .push(&NewRecord { timestamp: 1, key: Some(&key), value: value.as_deref(), headers: &[] })
                .unwrap();
            records.push((key, value));
        }
        let batch =
            BytesMut::from(builder.finish(Producer { id, epoch: 0, base_sequence: sequence }).unwrap());
        let offset = loop {
            let batch = batch.clone();
            match ask(&world, None, async move |node| node.append_at_leader(TOPIC, partition, batch).await)
                .await
            {
                Some(Ok(offset)) => break offset,
                _ => sleep(Duration::from_millis(10)).await,
            }
        };
        for (offset, record) in (offset..).zip(records) {
            assert_eq!(
                known.borrow_mut()[partition as usize].insert(offset, record),
                None,
                "offset {offset} is given twice"
            );
        }
        sequence += 3;
        sleep(Duration::from_millis(20)).await;
    }
}

/// All records of a copy, and its end.
async fn read(partition: &Partition) -> Option<(Records, i64)> {
    let (mut records, mut next) = (Records::new(), 0);
    while next < partition.next_offset() {
        let batches = partition.fetch(next, 1 << 20, 1 << 20).await.ok()?;
        assert!(!batches.is_empty(), "a reader would wait at {next} for ever");
        for batch in Batches::new(&batches, usize::MAX).map(Result::unwrap) {
            for record in batch.records(usize::MAX, &mut Vec::new()).unwrap().map(Result::unwrap) {
                let pair = (record.key.unwrap().to_vec(), record.value.map(<[u8]>::to_vec));
                records.insert(batch.header().offset_of(&record), pair);
            }
            next = batch.header().next_offset();
        }
    }
    Some((records, next))
}

/// What a compaction leaves in the end.
pub(super) fn last_values(records: &Records) -> Records {
    let last: BTreeMap<_, _> = records.iter().map(|(offset, (key, _))| (key, *offset)).collect();
    last.into_values()
        .map(|offset| (offset, records[&offset].clone()))
        .filter(|(_, (_, value))| value.is_some())
        .collect()
}

/// Whether all copies are complete and compacted. One that is complete must give the right values in any case.
async fn are_compacted(world: &Shared, known: &[Records]) -> bool {
    let numbers: Vec<u64> = world.borrow().nodes().into_iter().map(|(number, _)| number).collect();
    let mut are_all = numbers.len() == NODES as usize;
    for (partition, known) in (0..).zip(known) {
        assert!(known.keys().copied().eq(0..known.len() as i64), "a batch was appended twice");
        for number in &numbers {
            let copy = ask(world, Some(*number), async move |node| {
                read(&*node.partition(TOPIC, partition).await.ok()?).await
            });
            let Some((records, _)) = copy.await.flatten().filter(|(_, next)| *next == known.len() as i64)
            else {
                return false;
            };
            assert_eq!(last_values(&records), last_values(known), "node {number}, partition {partition}");
            are_all &= records == last_values(known);
        }
    }
    are_all
}

/// Compacts at once, and keeps no tombstone longer than it must.
pub(super) const EAGER: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "200"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "0"),
];
pub(super) const TIERED: [(&str, &str); 2] =
    [("remote.storage.enable", "true"), ("remote.storage.delay.ms", "100")];

async fn live(world: Shared, seed: u64) {
    let store = seed.is_multiple_of(4).then(|| SimStore::new(seed));
    world.borrow_mut().store.clone_from(&store);
    begin(&world, &[&EAGER[..], if store.is_some() { &TIERED } else { &[] }].concat()).await;

    // Tombstones go only while all is well, so that is how it begins.
    let (known, quiet) = (Rc::new(RefCell::new(vec![Records::new(); PARTITIONS as usize])), TROUBLE / 2);
    let end = Instant::now() + quiet + TROUBLE;
    let producers = (0..3)
        .map(|number| spawn_local(produce(Rc::clone(&world), Rc::clone(&known), number % PARTITIONS, end)));
    let mut clients: Vec<_> = producers.collect();
    sleep(quiet).await;
    if world.borrow().machines.len() as u64 > NODES {
        clients.push(spawn_local(replace(Rc::clone(&world))));
    }
    let supervising = spawn_local(supervise(Rc::clone(&world)));
    trouble(&world, end).await;
    heal(&world, clients).await;
    let (known, healed) = (known.take(), Instant::now());
    while !are_compacted(&world, &known).await {
        if healed.elapsed() > PATIENCE * 2 {
            tell(&world).await;
            panic!("the copies are not compacted");
        }
        // Some segments and horizons have the times of clocks that had leapt.
        world.borrow().machines.iter().for_each(|machine| machine.leap(Duration::from_secs(1800)));
        sleep(Duration::from_millis(500)).await;
    }
    let partitions =
        ask(&world, None, async |node| node.cluster_partitions().await.partitions).await.unwrap_or_default();
    assert!(
        !partitions.iter().flat_map(|partition| &partition.replicas).any(|replica| replica.differs),
        "{partitions:?}"
    );
    supervising.abort();
}

#[test]
#[ignore = "slow"]
fn all_copies_of_a_compacted_topic_end_with_the_last_values() {
    let first = setting("PROGLOG_SIM_SEED", 1);
    for seed in first..first + budget("PROGLOG_SIM_COMPACTED_SEEDS", 1, 24) {
        eprintln!("seed {seed}");
        run_with(seed, NODES + u64::from(!seed.is_multiple_of(3)), move |world| live(world, seed));
    }
}

/// Gives one key of the first partition a value, or a tombstone.
async fn set(world: &Shared, value: Option<&[u8]>) {
    append(world, &[(b"key", value)]).await;
}

/// Appends one batch to the first partition.
async fn append(world: &Shared, records: &[(&[u8], Option<&[u8]>)]) {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    for &(key, value) in records {
        builder.push(&NewRecord { timestamp: 1, key: Some(key), value, headers: &[] }).unwrap();
    }
    let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap());
    ask(world, Some(1), async |node| node.append_at_leader(TOPIC, 0, batch).await.unwrap()).await.unwrap();
}

/// The offsets in each copy of the first partition, after the nodes have had time for several passes.
async fn offsets_later(world: &Shared) -> Vec<Vec<i64>> {
    sleep(Duration::from_secs(20)).await;
    let mut copies = Vec::new();
    for number in 1..=NODES {
        let copy = ask(world, Some(number), async |node| read(&*node.partition(TOPIC, 0).await.ok()?).await);
        copies.push(copy.await.flatten().expect("it is well").0.into_keys().collect());
    }
    copies
}

#[test]
#[ignore = "slow"]
fn a_tombstone_stays_while_any_copy_has_the_value() {
    run_with(1, NODES, async |world| {
        begin(&world, &[&EAGER[..], &[("min.compaction.lag.ms", "3600000")]].concat()).await;
        sleep(Duration::from_secs(3)).await;
        world.borrow_mut().machine(NODES).stand_still(Duration::from_secs(8));
        sleep(Duration::from_secs(2)).await;
        set(&world, Some(b"value")).await;
        set(&world, None).await;
        sleep(Duration::from_secs(3)).await;
        // The last node stores the records between two leaps, so only there are they too young to be compacted.
        let leap =
            || world.borrow().machines.iter().for_each(|machine| machine.leap(Duration::from_secs(2400)));
        leap();
        sleep(Duration::from_secs(8)).await;
        leap();
        assert_eq!(offsets_later(&world).await, [vec![1], vec![1], vec![0, 1]]);
        leap();
        assert!(offsets_later(&world).await.concat().is_empty());
    });
}

#[test]
#[ignore = "slow"]
fn a_tombstone_stays_while_the_store_has_the_value() {
    run_with(1, NODES, async |world| {
        world.borrow_mut().store.insert(SimStore::new(1)).heal();
        begin(&world, &TIERED).await;
        set(&world, Some(b"value")).await;
        sleep(Duration::from_secs(3)).await;
        let change = async |settings: &[(&str, &str)]| {
            let settings =
                settings.iter().map(|(name, value)| (name.to_string(), Some(value.to_string()))).collect();
            let changing = ask(&world, Some(1), async |node| {
                let partition = node.partition(TOPIC, 0).await.unwrap();
                assert_eq!(partition.group().with_state(PartitionState::tiered).offset, 1);
                node.set_topic(TOPIC, settings, false).await.unwrap();
            });
            changing.await.unwrap();
        };
        change(&[&EAGER[..], &[("remote.storage.enable", "false")]].concat()).await;
        set(&world, None).await;
        assert_eq!(offsets_later(&world).await, [[1]; 3]);
        change(&TIERED).await;
        assert!(offsets_later(&world).await.concat().is_empty());
    });
}

#[test]
#[ignore = "slow"]
fn a_clock_that_is_ahead_removes_no_tombstone() {
    run_with(1, NODES, async |world| {
        begin(&world, &[&EAGER[..], &[("delete.retention.ms", "3600000")]].concat()).await;
        set(&world, Some(b"value")).await;
        set(&world, None).await;
        sleep(Duration::from_secs(10)).await;
        world.borrow_mut().machine(1).clock_error_ms.store(7_200_000, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(offsets_later(&world).await, [[1]; 3]);
    });
}

/// The number of records in a node's replica of the first partition.
async fn record_count(world: &Shared, number: u64) -> Option<usize> {
    let replica = ask(world, Some(number), async |node| read(&*node.partition(TOPIC, 0).await.ok()?).await);
    replica.await.flatten().map(|(records, _)| records.len())
}

async fn wait_for_record_count(world: &Shared, count: usize) {
    let begun = Instant::now();
    for number in 1..=NODES {
        while record_count(world, number).await != Some(count) {
            assert!(begun.elapsed() < PATIENCE, "node {number} does not have {count} records");
            sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn wait_until_compacted(world: &Shared, known: Records) {
    let (known, begun) = ([known], Instant::now());
    while !are_compacted(world, &known).await {
        assert!(begun.elapsed() < PATIENCE, "a replica does not catch up");
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn a_restored_node_does_not_bring_a_deleted_key_back() {
    for restarted in [NODES..=NODES, 1..=NODES] {
        run_with(1, NODES, async move |world| {
            begin(&world, &EAGER).await;
            set(&world, Some(b"value")).await;
            wait_for_record_count(&world, 1).await;
            let backup = world.borrow_mut().machine(NODES).disk.power_fail(CrashStyle::NothingUnsynced, 1);
            set(&world, None).await;
            wait_for_record_count(&world, 0).await;

            restarted.clone().for_each(|number| stop_by(&world, number, None));
            world.borrow_mut().machine(NODES).disk = backup;
            futures_util::future::join_all(restarted.map(|number| start(&world, number))).await;
            let known = Records::from([
                (0, (b"key".to_vec(), Some(b"value".to_vec()))),
                (1, (b"key".to_vec(), None)),
            ]);
            wait_until_compacted(&world, known).await;
            let health = ask(&world, Some(NODES), async |node| node.admin().health_now()).await.unwrap();
            assert_eq!(health.losses, []);
        });
    }
}

#[test]
#[should_panic = "a task has panicked"]
fn a_deleted_key_returns_if_the_restored_log_is_kept() {
    PLANTED.set(Some(Bug::KeepsRestoredLog));
    a_restored_node_does_not_bring_a_deleted_key_back();
}

/// Damages the entry of the first partition that has this value, on a machine that is off.
fn damage_value(world: &Shared, number: u64, value: &[u8]) {
    let disk = world.borrow_mut().machine(number).disk.clone();
    crate::node::replay_journal(&sim_env(&disk, 0), "/node".as_ref()).unwrap();
    let dir = Path::new(&partition_dir(0)).join("entries");
    let mut damaged = 0;
    for path in disk.list(&dir).unwrap().iter().map(|file| dir.join(&file.name)) {
        if let Some(at) = disk.contents(&path).unwrap().windows(value.len()).position(|bytes| bytes == value)
        {
            disk.flip_bit(&path, 8 * at as u64).unwrap();
            damaged += 1;
        }
    }
    assert!(damaged > 0, "no file has the value");
}

#[test]
fn a_restored_node_does_not_repair_a_compacted_entry() {
    run_with(1, NODES, async |world| {
        begin(&world, &EAGER).await;
        let records: [(&[u8], Option<&[u8]>); 3] =
            [(b"key", Some(b"value")), (b"other", Some(b"a lasting value")), (b"key", None)];
        append(&world, &records[..2]).await;
        wait_for_record_count(&world, 2).await;
        let backup = world.borrow_mut().machine(3).disk.power_fail(CrashStyle::NothingUnsynced, 1);
        append(&world, &records[2..]).await;
        wait_for_record_count(&world, 1).await;

        // Node 1 meets the damage while only the restored node can answer.
        (1..=NODES).for_each(|number| stop_by(&world, number, None));
        damage_value(&world, 1, b"a lasting value");
        world.borrow_mut().machine(3).disk = backup;
        let late = async {
            for _ in 0..5 {
                sleep(Duration::from_secs(1)).await;
                record_count(&world, 1).await;
            }
            start(&world, 2).await;
        };
        tokio::join!(start(&world, 1), start(&world, 3), late);
        let owned = records.map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)));
        wait_until_compacted(&world, (0..).zip(owned).collect()).await;
    });
}

#[test]
#[should_panic = "a task has panicked"]
fn a_deleted_key_returns_if_a_restored_log_repairs_another() {
    PLANTED.set(Some(Bug::HealsFromRestoredLog));
    a_restored_node_does_not_repair_a_compacted_entry();
}

#[test]
fn a_salvage_on_any_node_pauses_compaction_until_it_is_cleared() {
    run_with(1, NODES, async |world| {
        begin(&world, &EAGER).await;
        ask(&world, Some(1), async |node| node.replicas().plant_salvage()).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let known = Rc::new(RefCell::new(vec![Records::new()]));
        produce(Rc::clone(&world), Rc::clone(&known), 0, Instant::now()).await;
        let written = known.borrow()[0].len();
        sleep(Duration::from_secs(4)).await;
        for number in 1..=NODES {
            assert_eq!(record_count(&world, number).await, Some(written));
        }
        ask(&world, Some(1), async |node| node.admin().clear_losses().await).await.unwrap().unwrap();
        let cleared = Instant::now();
        while record_count(&world, 2).await.is_none_or(|count| count == written) {
            assert!(cleared.elapsed() < PATIENCE, "compaction does not resume");
            sleep(Duration::from_millis(500)).await;
        }
    });
}
