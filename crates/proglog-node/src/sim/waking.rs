//! Many dormant partitions that are wanted at once.

use std::time::Duration;

use tokio::time::sleep;

use super::machine::{STEP, Shared, ask, stop_by};
use super::storage::Trial;
use super::{NODES, run_with};
use crate::meta::{PartitionChange, Place};
use crate::node::WAKING_MAX;

const MANY: usize = 3 * WAKING_MAX;

/// Creates a topic of dormant partitions on these nodes.
async fn dormant(world: &Shared, nodes: Vec<Vec<u64>>) -> Vec<Place> {
    let creating = ask(world, Some(1), async move |node| {
        node.meta().change_partitions(&PartitionChange::Defer { eager_max: 0 }).await.unwrap();
        node.admin().create_topic("many", nodes.len() as u32, nodes, Vec::new(), false).await.unwrap()
    });
    let topic = creating.await.unwrap();
    (0..topic.partitions).map(|number| (topic.id, number)).collect()
}

#[test]
fn partitions_wake_a_few_at_a_time_in_the_order_of_their_requests_with_one_election_each() {
    run_with(1, NODES, async |world| {
        let Trial { world, .. } = Trial::begin(world).await;
        let mut places = dormant(&world, vec![vec![1, 2, 3]; MANY]).await;
        places.reverse();
        let waking = ask(&world, Some(1), async move |node| {
            let replicas = node.replicas();
            places.iter().for_each(|place| replicas.want_log(*place));
            while places.iter().any(|place| replicas.awaits_log(*place)) {
                let electing = places
                    .iter()
                    .filter(|it| replicas.awaits_log(**it) && !replicas.is_dormant(**it))
                    .count();
                assert!(electing <= WAKING_MAX, "{electing} elections");
                assert!(places.is_sorted_by_key(|place| replicas.is_dormant(*place)));
                sleep(STEP).await;
            }
            Vec::from_iter(places.iter().map(|place| node.router().leader_of(place.0, place.1)))
        });
        assert_eq!(waking.await.unwrap(), [Some((1, 1)); MANY]);
    });
}

#[test]
fn partitions_without_a_quorum_do_not_keep_others_dormant() {
    run_with(1, NODES, async |world| {
        let Trial { world, .. } = Trial::begin(world).await;
        let places = dormant(&world, [vec![vec![1, 3]; MANY], vec![vec![1, 2]]].concat()).await;
        stop_by(&world, 3, None);
        sleep(Duration::from_secs(1)).await;
        let waking = ask(&world, Some(1), async move |node| {
            places.iter().for_each(|place| node.replicas().want_log(*place));
            node.replicas().wake(places[MANY]).await.unwrap();
            assert!(node.replicas().awaits_log(places[0]));
        });
        waking.await.expect("the last partition gets a leader");
    });
}

#[test]
fn partitions_do_not_wait_for_a_preferred_leader_that_is_down() {
    run_with(1, NODES, async |world| {
        let Trial { world, .. } = Trial::begin(world).await;
        let places = dormant(&world, vec![vec![3, 1, 2]; MANY]).await;
        stop_by(&world, 3, None);
        sleep(Duration::from_secs(1)).await;
        let waking = ask(&world, Some(1), async move |node| {
            places.iter().for_each(|place| node.replicas().want_log(*place));
            node.replicas().wake(places[MANY - 1]).await.unwrap();
        });
        waking.await.expect("the last partition gets a leader before the client gives up");
    });
}
