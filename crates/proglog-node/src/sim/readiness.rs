//! When a node is ready, and what the other nodes say of its replicas.

use std::time::Duration;

use proglog_partition::partition::FetchError;
use proglog_wire::batch::Producer;
use tokio::time::{Instant, sleep, timeout};

use super::clients::batch_of;
use super::machine::{Shared, ask, start, stop_by};
use super::storage::Trial;
use super::{NODES, PATIENCE, TOPIC, run_with};
use crate::node::{DEFAULT_TOPIC, Glance, ReadRequest, ReadResponse};

const SECOND: Duration = Duration::from_secs(1);

/// The end of the first partition on a machine, if that is ready.
async fn end_if_ready(trial: &Trial, machine: u64) -> Option<i64> {
    let asking = ask(&trial.world, Some(machine), async |node| {
        node.admin().readiness().await.ok()?;
        Some(node.replicas().partition_now(TOPIC, 0).unwrap().next_offset())
    });
    asking.await.flatten()
}

async fn end_when_ready(trial: &Trial, machine: u64) -> i64 {
    let waiting = async {
        loop {
            match end_if_ready(trial, machine).await {
                Some(end) => return end,
                None => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    timeout(PATIENCE, waiting).await.expect("the node becomes ready")
}

#[test]
fn a_node_that_returns_is_ready_only_with_the_records_that_it_has_missed() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        end_when_ready(&trial, 3).await;
        for absence in ["restart", "pause", "cut"] {
            match absence {
                "restart" => stop_by(&trial.world, 3, None),
                "pause" => trial.world.borrow_mut().machine(3).stand_still(8 * SECOND),
                _ => [1, 2].into_iter().for_each(|other| trial.world.borrow().net.cut(other, 3)),
            }
            assert!(trial.write_for(2 * SECOND).await > 0);
            sleep(if absence == "restart" { SECOND } else { 5 * SECOND }).await;
            let end = end_if_ready(&trial, 1).await.expect("the others stay ready");
            trial.world.borrow().net.heal();
            trial.world.borrow_mut().machine(3).hold_disk(2 * SECOND);
            if absence == "restart" {
                trial.start(3);
            }
            assert!(end_when_ready(&trial, 3).await >= end, "after a {absence}");
        }
    });
}

#[test]
fn a_stopped_replica_does_not_take_its_end_for_that_of_the_partition() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND / 2).await > 0);
        let stopping = ask(&trial.world, Some(3), async |node| {
            let reader = node.router().reader(TOPIC, 0).await.unwrap();
            let replica = node.replicas().partition_now(TOPIC, 0).unwrap();
            replica.stop().await.unwrap();
            (reader, replica.next_offset())
        });
        let (reader, end) = stopping.await.unwrap();
        assert!(trial.write_for(3 * SECOND).await > 0);
        let reading = ask(&trial.world, Some(3), async move |node| {
            let router = node.router();
            assert!(!router.catch_up(&reader, (TOPIC, 0), i64::MAX).await.unwrap());
            let place = node.replicas().find(TOPIC, 0, |topic| topic.id).unwrap();
            let (_, latest) = node.admin().glance::<(i64, i64)>(place, Glance::Ends).await.unwrap();
            assert!(latest > end, "{latest} after {end}");
            assert!(node.admin().glance_here(place, Glance::Ends).await.is_err());
            router.wait_for_replica(place, end).await.unwrap();
            assert!(router.wait_for_replica(place, latest).await.unwrap_err().contains("stopped"));
            [
                router.wait_for_offset(&reader, (TOPIC, 0), end + 1).await,
                router.catch_up(&reader, (TOPIC, 0), end).await.map(drop),
            ]
        });
        for result in reading.await.unwrap() {
            assert!(
                matches!(&result, Err(FetchError::Elsewhere(why)) if why.contains("stopped")),
                "{result:?}"
            );
        }
    });
}

#[test]
fn a_leader_that_is_cut_off_tells_no_other_node_that_its_partition_ends() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND / 2).await > 0);
        sleep(SECOND / 2).await;
        let read_at_end = |machine: u64, is_watching: bool| {
            ask(&trial.world, Some(machine), async move |node| {
                let place = node.replicas().find(TOPIC, 0, |topic| topic.id).unwrap();
                let offset = node.replicas().partition_now(TOPIC, 0).unwrap().next_offset();
                let request = ReadRequest { offset, enough: 1024, most: 1024, is_watching };
                node.router().read_for(place, request).await
            })
        };
        let mut leaders = Vec::new();
        for machine in 1..=3 {
            if let Some(response) = read_at_end(machine, false).await.flatten() {
                assert_eq!(response, ReadResponse::Batches(bytes::Bytes::new()));
                leaders.push(machine);
            }
        }
        let [leader] = leaders[..] else { panic!("the machines {leaders:?} answer") };
        for other in (1..=3).filter(|other| *other != leader) {
            trial.world.borrow().net.cut(leader, other);
            trial.world.borrow().net.cut(other, leader);
        }
        sleep(SECOND / 100).await;
        assert_eq!(read_at_end(leader, false).await.flatten(), None);
        assert!(read_at_end(leader, true).await.flatten().is_some(), "the console needs no quorum");
        trial.world.borrow().net.heal();
    });
}

#[test]
#[ignore = "slow"]
fn a_replica_that_lacks_a_few_entries_for_long_is_out_of_sync_in_every_report() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        // A partition that the stalled machine leads would stay empty, and then no replica lacks a record.
        assert!(trial.write_for(SECOND / 2).await > 0);
        trial.world.borrow_mut().machine(3).hold_disk(32 * SECOND);
        assert!(trial.write_for(SECOND).await > 0);
        sleep(29 * SECOND).await;
        let asking = ask(&trial.world, Some(2), async |node| {
            let figures = node.cluster_figures().await;
            let counted: u64 = figures.nodes.iter().map(|node| node.logs().under_replicated).sum();
            (node.admin().replica_report().await, counted, node.admin().health_now())
        });
        let (report, counted, health) = asking.await.unwrap();
        assert_eq!(report.partitions.may_fail, 0);
        let at = report.partitions.partitions.iter().position(|it| it.topic == TOPIC).unwrap();
        assert_eq!(report.out_of_sync[&at].len(), 1);
        assert!(report.under_replicated.unwrap().contains(&"t/0".to_string()) && counted >= 2, "{counted}");
        assert!(
            health.findings.iter().any(|it| it.is_alarm && it.text.contains("out of sync")),
            "{health:?}"
        );
        assert_eq!(end_if_ready(&trial, 3).await, None);
        trial.until_well(false).await;
        sleep(2 * SECOND).await;
        assert_eq!(trial.health(2).await.unwrap().findings, []);
    });
}

#[test]
fn missing_replicas_raise_an_alarm_at_once_and_a_stuck_learner_later() {
    run_with(1, NODES, async |world| {
        start(&world, 1).await;
        let writing = ask(&world, Some(1), async |node| {
            let batch = || batch_of(["one".to_string()].into_iter(), Producer::NONE);
            while node.append_at_leader(DEFAULT_TOPIC, 0, batch()).await.is_err() {
                sleep(SECOND / 10).await;
            }
        });
        timeout(PATIENCE, writing).await.unwrap().unwrap();
        start(&world, 2).await;
        world.borrow_mut().machine(2).hold_disk(10 * PATIENCE);
        let first = alarms_when(&world, |alarms| alarms.contains("default/0 are on too few nodes")).await;
        assert!(!first.contains("no progress"), "{first}");
        alarms_when(&world, |alarms| alarms.contains("2 makes no progress in copying")).await;
        world.borrow_mut().machine(2).hold_disk(Duration::ZERO);
        alarms_when(&world, str::is_empty).await;
    });
}

/// Waits until the alarms on the first machine meet a condition, and returns them.
async fn alarms_when(world: &Shared, condition: impl Fn(&str) -> bool) -> String {
    let begun = Instant::now();
    loop {
        let health = ask(world, Some(1), async |node| node.admin().health_now()).await.unwrap();
        let alarms: String =
            health.findings.into_iter().filter(|it| it.is_alarm).map(|it| it.text + "\n").collect();
        if condition(&alarms) {
            return alarms;
        }
        assert!(begun.elapsed() < PATIENCE, "the alarms stay: {alarms}");
        sleep(SECOND / 10).await;
    }
}
