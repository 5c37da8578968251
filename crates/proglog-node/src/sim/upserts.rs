//! A compacted topic with a table, under all troubles, while compaction removes records and tombstones at once.
//!
//! **Each version of the table has the last value of each key before its cursors, and nothing else.**

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lsfs_proof::budget;
use parquet::record::RowAccessor;
use proglog_partition::tier::Tier;
use proglog_table::{STATE_FILE, TableState};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::compacted::{EAGER, Records, last_values, produce};
use super::machine::{Shared, ask};
use super::store::SimStore;
use super::tables::{TABLE, rival, rows_in};
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, begin, heal, run_seeds, run_with, supervise, trouble,
};

/// The cursor and the rows of each partition.
type Version = Vec<(i64, Records)>;

async fn read_table(tier: &Arc<Tier>, versions: &mut BTreeMap<u64, Version>) -> Option<()> {
    let view = tier.present().await.unwrap().filter(|view| !versions.contains_key(&view.version().0))?;
    let state =
        tier.whole(&view, &format!("{TOPIC}/{STATE_FILE}"), TableState::decode).await.unwrap()?.unwrap();
    let mut version = Version::from_iter(state.current.cursors.iter().map(|it| (it.next, Records::new())));
    for file in view.tree().files_from("").filter(|file| file.path.contains("/data/")) {
        for row in rows_in(&view, &file.path).await {
            let [key, value] = [3, 5].map(|column| row.get_bytes(column).unwrap().data().to_vec());
            let (_, rows) = &mut version[row.get_long(0).unwrap() as usize];
            assert_eq!(
                rows.insert(row.get_long(1).unwrap(), (key, Some(value))),
                None,
                "a row is there twice"
            );
        }
    }
    versions.insert(view.version().0, version);
    Some(())
}

async fn live(world: Shared, seed: u64) -> u64 {
    let store = SimStore::new(seed);
    world.borrow_mut().store = Some(Arc::clone(&store));
    begin(&world, &[&EAGER[..], &TABLE, &[("table.format", "bytes")]].concat()).await;
    let (known, quiet) = (Rc::new(RefCell::new(vec![Records::new(); PARTITIONS as usize])), TROUBLE / 4);
    let (tier, end) = (store.observer_of("tables"), Instant::now() + quiet + TROUBLE / 3);
    let producers =
        (0..PARTITIONS).map(|at| spawn_local(produce(Rc::clone(&world), Rc::clone(&known), at, end)));
    let mut clients = Vec::from_iter(producers);
    clients.extend(seed.is_multiple_of(3).then(|| spawn_local(rival(Rc::clone(&world), end))));
    spawn_local(supervise(Rc::clone(&world)));
    let mut versions = BTreeMap::new();
    let audit = async {
        while Instant::now() < end {
            sleep(Duration::from_millis(100)).await;
            read_table(&tier, &mut versions).await;
        }
    };
    tokio::join!(audit, async {
        sleep(quiet).await;
        trouble(&world, end).await;
    });
    heal(&world, clients).await;
    let (known, healed) = (known.take(), Instant::now());
    let is_complete =
        |version: &Version| version.iter().zip(&known).all(|((next, _), all)| *next == all.len() as i64);
    while !versions.values().next_back().is_some_and(is_complete) {
        let tables = ask(&world, None, async |node| node.tables().list().await).await;
        assert!(healed.elapsed() < PATIENCE, "the table does not get to the end: {tables:?}");
        sleep(Duration::from_millis(100)).await;
        read_table(&tier, &mut versions).await;
    }
    for (number, version) in &versions {
        for ((next, rows), all) in version.iter().zip(&known) {
            let before =
                Records::from_iter(all.range(..next).map(|(offset, record)| (*offset, record.clone())));
            assert_eq!(*rows, last_values(&before), "version {number}");
        }
    }
    versions.len() as u64
}

#[test]
#[ignore = "slow"]
fn each_version_has_the_last_value_of_each_key() {
    run_seeds(
        "sim::upserts::each_version_has_the_last_value_of_each_key",
        budget("PROGLOG_SIM_SEEDS", 2, 100),
        |seed| run_with(seed, NODES, move |world| live(world, seed)),
    );
}
