//! What must hold for the records in the store.

use std::sync::Arc;
use std::time::Duration;

use lsfs::io::SimDisk;
use lsfs_proof::sim_env;
use tokio::time::{Instant, sleep};

use super::clients::SharedKnown;
use super::machine::{Shared, ask, start, stop};
use super::store::SimStore;
use super::{PARTITIONS, TOPIC};
use crate::node::Recovery;

/// Looks again and again whether the store has all that any node says it has, or has given up.
pub(super) async fn watch(world: Shared, known: SharedKnown, store: Arc<SimStore>, until: Instant) {
    let observer = store.observer();
    while Instant::now() < until {
        sleep(Duration::from_millis(25)).await;
        let mut said = Vec::new();
        for (number, node) in world.borrow().nodes() {
            for partition in 0..PARTITIONS {
                let Ok(here) = node.replicas().partition_now(TOPIC, partition) else { continue };
                let given_up = here.only_stored().map_or(0, |(offsets, _)| offsets.end);
                said.push((
                    number,
                    partition,
                    given_up.max(here.group().with_state(|state| state.tiered().offset)),
                ));
            }
        }
        let stored = match observer.present().await.unwrap() {
            Some(view) => observer.partitions(&view, Some(TOPIC)).await.unwrap(),
            None => Vec::new(),
        };
        for (number, partition, offset) in said {
            let end = stored
                .iter()
                .find(|found| found.number == partition as u32)
                .map_or(0, |found| found.ends.next_offset);
            assert!(
                offset <= end,
                "node {number} relies on the store for {partition} up to {offset}; it ends at {end}"
            );
            let tiered = &mut known.borrow_mut().tiered[partition as usize];
            *tiered = offset.max(*tiered);
        }
    }
}

/// Whether all records have left all nodes.
pub(super) fn have_moved(world: &Shared) -> bool {
    world.borrow().nodes().into_iter().all(|(_, node)| {
        let has_moved = |partition| {
            let here = node.replicas().partition_now(TOPIC, partition);
            here.is_ok_and(|here| {
                here.group().with_state(|state| state.local_start_offset() == state.next_offset())
            })
        };
        (0..PARTITIONS).all(has_moved)
    })
}

/// Loses all machines, and starts a new one from the store. It must have what any node has said to be there.
pub(super) async fn recover(world: &Shared, known: &SharedKnown, store: &Arc<SimStore>) {
    let machines = world.borrow().machines.len() as u64;
    for number in 1..=machines {
        world.borrow_mut().machine(number).is_gone = number != 1;
        stop(world, number);
    }
    let observer = store.observer();
    let view = observer.present().await.unwrap().expect("something was uploaded");
    let verified = observer.verify(&view, |_| ()).await.unwrap();
    assert!(verified.damage.is_empty(), "{verified:?}");
    assert!(view.tree().file("@cluster/state").is_some());
    let disk = SimDisk::new(0);
    let recovery = Recovery::read(&observer).await.unwrap().unwrap();
    recovery.write(&sim_env(&disk, 0), "/node".as_ref(), Some("1")).unwrap();
    world.borrow_mut().machine(1).disk = disk;
    start(world, 1).await;
    for partition in 0..PARTITIONS {
        let reading = ask(world, Some(1), async move |node| {
            let here = node.partition(TOPIC, partition).await.unwrap();
            (here.start_offset(), super::read_all(&here).await.unwrap())
        });
        let (start, all) = reading.await.expect("the new node answers");
        let known = &mut *known.borrow_mut();
        assert!(start <= known.trimmed[partition as usize], "the records before {start} are gone");
        let end = all.iter().fold(start, |next, batches| known.see_all(partition, next, batches));
        assert!(end >= known.tiered[partition as usize], "{partition} is recovered only up to {end}");
    }
}
