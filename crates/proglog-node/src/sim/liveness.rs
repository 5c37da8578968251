//! When logs get new leaders, and when they keep theirs.

use std::time::Duration;

use lsfs::io::{DiskFault, FaultKind};
use proglog_replication::raft::{Bug, PLANTED};
use tokio::time::sleep;

use super::machine::{Shared, ask};
use super::storage::Trial;
use super::{NODES, PARTITIONS, TOPIC, run_with};

const SECOND: Duration = Duration::from_secs(1);

/// The leader and the term of each partition and of the meta log, as a machine knows them.
async fn leaders(world: &Shared, machine: u64) -> Vec<Option<(u64, u64)>> {
    let asking = ask(world, Some(machine), async |node| {
        let of = |number| node.replicas().partition_now(TOPIC, number).ok()?.group().leader();
        (0..PARTITIONS).map(of).chain([node.meta().group().leader()]).collect()
    });
    asking.await.unwrap()
}

#[test]
fn nodes_150_ms_apart_keep_their_leaders_and_replace_one_that_hangs() {
    run_with(1, NODES, async |world| {
        let Trial { world, .. } = Trial::begin(world).await;
        world.borrow().net.set_distance(Duration::from_millis(75));
        sleep(2 * SECOND).await;
        let before = leaders(&world, 2).await;
        let made =
            ask(&world, Some(2), async |node| node.create_topic("a", 1, Vec::new(), false).await.map(drop));
        made.await.unwrap().unwrap();
        sleep(4 * SECOND).await;
        assert_eq!(leaders(&world, 2).await, before);
        world.borrow_mut().machine(1).stand_still(60 * SECOND);
        sleep(2 * SECOND).await;
        let after = leaders(&world, 2).await;
        assert!(after.iter().all(|leader| matches!(leader, Some((2 | 3, _)))), "{after:?}");
    });
}

#[test]
fn a_leader_that_hangs_or_is_cut_off_in_one_direction_is_replaced_within_a_second() {
    for how in ["hangs", "is mute", "is deaf"] {
        run_with(1, NODES, async move |world| {
            let Trial { world, .. } = Trial::begin(world).await;
            sleep(SECOND).await;
            for other in [2, 3] {
                match how {
                    "hangs" => world.borrow_mut().machine(1).stand_still(60 * SECOND),
                    "is mute" => world.borrow().net.cut(1, other),
                    _ => world.borrow().net.cut(other, 1),
                }
            }
            sleep(SECOND).await;
            let after = leaders(&world, 2).await;
            assert!(after.iter().all(|leader| matches!(leader, Some((2 | 3, _)))), "{how}: {after:?}");
        });
    }
}

#[test]
fn a_node_that_greets_but_answers_no_ping_is_down() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        let is_alive = || ask(&trial.world, Some(1), async |node| node.membership().is_alive(3));
        sleep(SECOND).await;
        trial.world.borrow().net.cut(1, 3);
        sleep(SECOND).await;
        assert_eq!(is_alive().await, Some(true), "a short silence costs only elections");
        sleep(4 * SECOND).await;
        for _ in 0..10 {
            sleep(SECOND / 5).await;
            assert_eq!(is_alive().await, Some(false));
        }
        trial.world.borrow().net.heal();
        sleep(3 * SECOND).await;
        assert_eq!(is_alive().await, Some(true));
    });
}

#[test]
fn a_follower_that_has_stood_still_disturbs_no_leader() {
    run_with(1, NODES, async |world| {
        let Trial { world, .. } = Trial::begin(world).await;
        sleep(SECOND).await;
        let meta = leaders(&world, 1).await.pop();
        world.borrow_mut().machine(3).stand_still(2 * SECOND);
        sleep(4 * SECOND).await;
        assert_eq!(leaders(&world, 3).await.pop(), meta);
    });
}

#[test]
fn a_log_that_fails_on_a_living_node_gets_another_leader() {
    for bug in [None, Some(Bug::TrustsLivingNodes)] {
        PLANTED.set(bug);
        run_with(1, NODES, async move |world| {
            let trial = Trial::begin(world).await;
            sleep(SECOND).await;
            let (first, _) = leaders(&trial.world, 1).await[0].unwrap();
            let segment = "t-1/0/entries/00000000000000000000.seg";
            trial.disk(first).inject(DiskFault::nth(0, segment, FaultKind::Eio).forever());
            trial.write_for(2 * SECOND).await;
            let (second, _) = leaders(&trial.world, first % NODES + 1).await[0].unwrap();
            assert_eq!(second == first, bug.is_some());
        });
    }
}
