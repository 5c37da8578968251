//! The group coordinator while the metadata log cannot commit.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::machine::{Shared, ask};
use super::storage::Trial;
use super::{NODES, PATIENCE, run_with};
use crate::groups::{Caller, GroupFault, Joined, Joining};
use crate::meta::MetaCommand;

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

fn cut_all(world: &Shared) {
    for from in 1..=3 {
        (1..=3).filter(|to| *to != from).for_each(|to| world.borrow().net.cut(from, to));
    }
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

#[test]
fn a_member_whose_expiry_commits_late_is_told_to_join_again() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND).await > 0);
        let (coordinator, joined) = join(&trial.world, None).await;
        let generation = joined.generation;
        // The coordinator keeps its term, and hears its followers again before they have stored the expiry.
        cut_all(&trial.world);
        sleep(14 * SECOND).await;
        trial.world.borrow().net.heal();
        for follower in (1..=3).filter(|machine| *machine != coordinator) {
            trial.world.borrow_mut().machine(follower).hold_disk(SECOND);
        }
        let heartbeats = ask(&trial.world, Some(coordinator), async move |node| {
            let mut answers = Vec::new();
            for _ in 0..4000 {
                answers.push(node.groups().heartbeat(GROUP, &caller(&joined)));
                sleep(SECOND / 1000).await;
            }
            answers.dedup();
            (answers, node.meta().read(|state| state.group(GROUP).unwrap().generation.number))
        });
        let (answers, committed) = heartbeats.await.unwrap();
        assert_eq!(answers, [Err(GroupFault::Elsewhere), Ok(()), Err(GroupFault::UnknownMember)]);
        assert_eq!(committed, generation + 1);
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
                let joined = node.groups().join(GROUP, joining(Some("instance")), false).await?;
                let saved = node.meta().read(|state| state.group(GROUP).unwrap().generation.clone());
                assert_eq!(saved.members[0].id, joined.member_id);
                Ok(joined.generation)
            })
        };
        assert_eq!(restart().await, Some(Ok(first.generation)));
        cut_all(&trial.world);
        let refused = restart().await;
        assert!(matches!(refused, Some(Err(GroupFault::Elsewhere | GroupFault::Unavailable))), "{refused:?}");
        trial.world.borrow().net.heal();
    });
}

#[test]
fn members_that_only_the_log_has_expire() {
    run_with(1, NODES, async |world| {
        let trial = Trial::begin(world).await;
        assert!(trial.write_for(SECOND).await > 0);
        let (coordinator, _) = join(&trial.world, None).await;
        let expiring = ask(&trial.world, Some(coordinator), async |node| {
            let generation = node.meta().read(|state| state.group(GROUP).unwrap().generation.clone());
            node.meta()
                .write(&MetaCommand::SetGeneration { group: "late".to_string(), generation })
                .await
                .unwrap();
            assert_eq!(node.meta().read(|state| state.members_of("late")), 1);
            while node.meta().read(|state| state.members_of("late")) > 0 {
                sleep(SECOND / 10).await;
            }
        });
        timeout(PATIENCE, expiring).await.expect("the member expires").unwrap();
    });
}
