//! The group coordinator while the metadata log cannot commit.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::machine::{Shared, ask};
use super::storage::Trial;
use super::{NODES, run_with};
use crate::groups::{Caller, GroupFault, Joined, Joining};

const GROUP: &str = "readers";
const SECOND: Duration = Duration::from_secs(1);

fn caller(joined: &Joined) -> Caller<'_> {
    Caller { member_id: &joined.member_id, instance_id: None, generation: joined.generation }
}

/// Joins with a session of one second, and returns the coordinator's machine.
async fn join(world: &Shared) -> (u64, Joined) {
    for machine in 1..=3 {
        let joined = ask(world, Some(machine), async |node| {
            let joining = Joining {
                session_timeout: SECOND,
                rebalance_timeout: SECOND,
                protocols: vec![("range".to_string(), Bytes::new())],
                protocol_type: "consumer".to_string(),
                ..Joining::default()
            };
            let joined = node.groups().join(GROUP, joining, false).await.ok()?;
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
        let (coordinator, joined) = join(&trial.world).await;
        let generation = joined.generation;
        // The coordinator keeps its term, and hears its followers again before they have stored the expiry.
        for machine in 1..=3 {
            (1..=3).filter(|to| *to != machine).for_each(|to| trial.world.borrow().net.cut(machine, to));
        }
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
        assert_eq!(join(&trial.world).await.1.generation, generation + 2);
    });
}
