//! What retention deletes, also while a clock is wrong.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proglog_wire::batch::Producer;
use tokio::time::sleep;

use super::clients::batch_of;
use super::machine::{Shared, ask, start, stop_by};
use super::{NODES, TOPIC, begin, run_with};
use crate::node::{AppendError, Node};

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// All nodes greet each other in the first time, and apply retention in the second.
const GREETINGS: Duration = Duration::from_secs(2);
const ROUND: Duration = Duration::from_secs(11);
const ONE_DAY: [(&str, &str); 2] =
    [("retention.ms", "86400000"), ("message.timestamp.type", "LogAppendTime")];

fn node(world: &Shared, machine: u64) -> Arc<Node> {
    world.borrow_mut().machine(machine).node().unwrap()
}

fn set_clock(world: &Shared, machine: u64, days: i64) {
    world.borrow_mut().machine(machine).clock_error_ms.store(days * DAY_MS, Ordering::Relaxed);
}

/// Appends a batch of a little more than 1,000 bytes.
async fn append(world: &Shared) {
    let batch = batch_of(["r".repeat(1000)].into_iter(), Producer::NONE);
    ask(world, None, async |node| node.append_at_leader(TOPIC, 0, batch).await.unwrap()).await.unwrap();
}

async fn start_offset(world: &Shared) -> i64 {
    ask(world, None, async |node| node.partition(TOPIC, 0).await.unwrap().start_offset()).await.unwrap()
}

async fn leader(world: &Shared) -> u64 {
    ask(world, None, async |node| node.partition(TOPIC, 0).await.unwrap().group().leader().unwrap().0)
        .await
        .unwrap()
}

async fn clock_alarms(world: &Shared, machine: u64) -> Vec<String> {
    let findings = ask(world, Some(machine), async |node| node.health().await.findings).await.unwrap();
    findings.into_iter().filter(|it| it.is_alarm && it.text.contains("clock")).map(|it| it.text).collect()
}

#[test]
fn one_wrong_clock_of_three_deletes_nothing_and_is_reported() {
    run_with(1, NODES, async |world| {
        begin(&world, &ONE_DAY).await;
        sleep(GREETINGS).await;
        let wrong = leader(&world).await;
        let right = wrong % NODES + 1;
        // A timestamp from a clock that is behind would have expired at once.
        for (days, words, time) in [(-30, "30 days behind", GREETINGS), (30, "30 days ahead", ROUND)] {
            set_clock(&world, wrong, days);
            assert!((node(&world, wrong).now_ms() - node(&world, right).now_ms()).abs() < 1000);
            append(&world).await;
            sleep(time).await;
            let (alarms, expected) =
                (clock_alarms(&world, right).await, format!("The clock of {wrong} is {words}"));
            assert!(matches!(&alarms[..], [alarm] if alarm.starts_with(&expected)), "{alarms:?}");
        }
        assert_eq!((leader(&world).await, start_offset(&world).await), (wrong, 0));
        // A leader whose clock is behind does not hold retention up.
        (1..=NODES).for_each(|machine| set_clock(&world, machine, if machine == wrong { 0 } else { 2 }));
        sleep(ROUND).await;
        assert_eq!(start_offset(&world).await, 2);
        set_clock(&world, wrong, 2);
        sleep(GREETINGS).await;
        assert!(clock_alarms(&world, right).await.is_empty());
    });
}

#[test]
fn a_wrong_clock_deletes_nothing_when_only_two_nodes_have_restarted() {
    run_with(1, NODES, async |world| {
        begin(&world, &ONE_DAY).await;
        sleep(GREETINGS).await;
        append(&world).await;
        sleep(GREETINGS).await;
        (1..=NODES).for_each(|machine| stop_by(&world, machine, None));
        tokio::join!(start(&world, 1), start(&world, 2));
        sleep(2 * GREETINGS).await;
        set_clock(&world, leader(&world).await, 30);
        sleep(ROUND).await;
        assert_eq!((start_offset(&world).await, clock_alarms(&world, 1).await.len()), (0, 2));

        // A record stamped by the slow clock would expire once that is corrected.
        set_clock(&world, 1, -30);
        set_clock(&world, 2, 0);
        sleep(ROUND).await;
        let batch = batch_of([String::new()].into_iter(), Producer::NONE);
        let refused = ask(&world, Some(1), async move |node| {
            node.replicas().appender(TOPIC, true).append(0, batch).await.err()
        });
        assert!(matches!(refused.await, Some(Some(AppendError::ClockBehind { .. }))));
        node(&world, 2).replicas().check_clock(TOPIC).unwrap();
        set_clock(&world, 1, 0);
        append(&world).await;
    });
}

#[test]
fn audit_events_wait_while_the_clock_may_be_far_behind() {
    run_with(1, NODES, async |world| {
        begin(&world, &ONE_DAY).await;
        (1..=NODES).for_each(|machine| node(&world, machine).authorizer().want_audit());
        sleep(2 * GREETINGS).await;
        (1..=NODES).for_each(|machine| stop_by(&world, machine, None));
        tokio::join!(start(&world, 1), start(&world, 2));
        sleep(ROUND).await;
        let slow = ask(&world, Some(1), async |node| node.meta().group().leader().unwrap().0).await.unwrap();
        let waiting = || node(&world, slow).meta().read(|state| state.events().waiting().count());
        set_clock(&world, slow, -100);
        let written = ask(&world, Some(slow), async |node| {
            let event = serde_json::json!({"event": "test"});
            node.meta().write_event(event).await.is_ok()
        });
        assert_eq!(written.await, Some(true));
        sleep(GREETINGS).await;
        assert_eq!(waiting(), 1);
        set_clock(&world, slow, 0);
        sleep(GREETINGS).await;
        assert_eq!(waiting(), 0);
    });
}

#[test]
fn a_quiet_partition_keeps_just_the_batches_that_fill_retention_bytes() {
    run_with(1, NODES, async |world| {
        begin(&world, &[("retention.bytes", "3000")]).await;
        sleep(GREETINGS).await;
        for (batches, start) in [(10, 7), (1, 8)] {
            for _ in 0..batches {
                append(&world).await;
            }
            sleep(ROUND).await;
            assert_eq!(start_offset(&world).await, start);
        }
        // Only a failed scan gives `None`, and is repeated.
        let scan = ask(&world, None, async |node| {
            node.partition(TOPIC, 0).await.unwrap().end_of_excess(3000, u64::MAX).await
        });
        assert_eq!(scan.await, Some(Some(8)));
    });
}

#[test]
fn a_salvage_on_any_node_pauses_retention_until_it_is_cleared() {
    run_with(1, NODES, async |world| {
        begin(&world, &[("retention.bytes", "3000")]).await;
        sleep(GREETINGS).await;
        let follower = Some(leader(&world).await % NODES + 1);
        ask(&world, follower, async |node| node.replicas().plant_salvage()).await.unwrap();
        sleep(GREETINGS).await;
        for _ in 0..10 {
            append(&world).await;
        }
        sleep(ROUND).await;
        assert_eq!(start_offset(&world).await, 0);
        ask(&world, follower, async |node| node.admin().clear_losses().await).await.unwrap().unwrap();
        sleep(GREETINGS + ROUND).await;
        assert_eq!(start_offset(&world).await, 7);
    });
}
