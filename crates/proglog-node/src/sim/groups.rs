//! The group coordinator while the metadata log cannot commit.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::machine::{Shared, ask, stop_by};
use super::storage::Trial;
use super::{NODES, PATIENCE, run_with};
use crate::groups::{Caller, GroupFault, Joined, Joining};
use crate::meta::{Generation, MetaCommand};

const GROUP: &str = "readers";
const SECOND: Duration = Duration::from_secs(1);

fn caller(joined: &Joined) -> Caller<'_> {
    Caller { member_id: &joined.member_id, instance_id: None, generation: joined.generation }
}

fn joining(instance: Option<&str>) -> Joining {
    Joining {
        instance_id: instance.map(String::from),
        session_timeout: SECOND,
        rebalance_timeout: SECOND,
        protocols: vec![("range".to_string(), Bytes::new())],
        protocol_type: "consumer".to_string(),
        ..Joining::default()
    }
}

/// Kills one follower, and pauses the other.
fn lose_quorum(world: &Shared, leader: u64, time: Duration) {
    stop_by(world, (leader + 1) % 3 + 1, None);
    world.borrow_mut().machine(leader % 3 + 1).stand_still(time);
}

/// Also returns the coordinator's machine.
async fn join(world: &Shared, instance: Option<&'static str>) -> (u64, Joined) {
    for machine in 1..=3 {
        let joined = ask(world, Some(machine), async move |node| {
            let joined = node.groups().join(GROUP, joining(instance), false).await.ok()?;
            node.groups().sync(GROUP, &caller(&joined), (None, None), Vec::new()).await.unwrap();
            Some(joined)
        });
        if let Some(joined) = joined.await.flatten() {
            return (machine, joined);
        }
    }
    panic!("no node coordinates groups");
}

async fn committed(world: &Shared, machine: u64, group: &'static str) -> Generation {
    let reading = ask(world, Some(machine), async move |node| {
        node.meta().read(|state| state.group(group).unwrap().generation.clone())
    });
    reading.await.unwrap()
}

#[test]
fn a_member_whose_expiry_commits_late_is_told_to_join_again() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND).await > 0);
        let (coordinator, joined) = join(&trial.world, None).await;
        let generation = joined.generation;
        // It keeps its term and drops its groups after 10 s. The write of the expiry still waits when it loads them again.
        lose_quorum(&trial.world, coordinator, 11 * SECOND);
        sleep(11 * SECOND).await;
        let mut answers = Vec::new();
        for _ in 0..400 {
            let joined = joined.clone();
            let heartbeat = ask(&trial.world, Some(coordinator), async move |node| {
                node.groups().heartbeat(GROUP, &caller(&joined))
            });
            answers.push(heartbeat.await.unwrap());
            sleep(SECOND / 100).await;
        }
        answers.dedup();
        assert_eq!(answers, [Err(GroupFault::Elsewhere), Ok(()), Err(GroupFault::UnknownMember)]);
        assert_eq!(committed(&trial.world, coordinator, GROUP).await.number, generation + 1);
        assert_eq!(join(&trial.world, None).await.1.generation, generation + 2);
    });
}

#[test]
fn a_restarted_static_member_gets_only_an_id_that_is_committed() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND).await > 0);
        let (coordinator, first) = join(&trial.world, Some("instance")).await;
        let restart = || {
            ask(&trial.world, Some(coordinator), async |node| {
                let joined = node.groups().join(GROUP, joining(Some("instance")), false).await.ok()?;
                let saved = node.meta().read(|state| state.group(GROUP).unwrap().generation.clone());
                assert_eq!(saved.members[0].id, joined.member_id);
                Some(joined.generation)
            })
        };
        assert_eq!(restart().await.flatten(), Some(first.generation));
        lose_quorum(&trial.world, coordinator, PATIENCE);
        assert_eq!(restart().await.flatten(), None, "the join waits for a quorum");
    });
}

#[test]
fn members_that_only_the_log_has_expire() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND).await > 0);
        let (coordinator, _) = join(&trial.world, None).await;
        let generation = committed(&trial.world, coordinator, GROUP).await;
        assert_eq!(generation.members.len(), 1);
        let command = MetaCommand::SetGeneration { group: "late".to_string(), generation };
        let writing =
            ask(&trial.world, Some(coordinator), async move |node| node.meta().write(&command).await);
        writing.await.unwrap().unwrap();
        let expiring = async {
            while !committed(&trial.world, coordinator, "late").await.members.is_empty() {
                sleep(SECOND / 10).await;
            }
        };
        timeout(PATIENCE, expiring).await.expect("the member expires");
    });
}
