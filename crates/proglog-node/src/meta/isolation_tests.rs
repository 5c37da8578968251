//! What one client does to the metadata leaves the others alone, from level 10 on. Older entries keep their outcome.

use std::collections::BTreeMap;

use lsfs_proof::Choices;
use proglog_replication::cluster::Contact;

use super::activation::Activation;
use super::change::{Change, decode_change};
use super::*;

const INIT: Step = Step::Init { timeout_ms: 1000, expected: None };
const HOUR_MS: i64 = 3_600_000;

fn activated(mut state: MetaState) -> MetaState {
    decode_change(&Activation::Level10.encode()).unwrap().apply(&mut state).unwrap();
    reloaded(&state)
}

fn reloaded(state: &MetaState) -> MetaState {
    let read = MetaState::decode(&state.encode()).unwrap();
    assert!(read == *state, "the state is another one after a restart");
    read
}

fn node(key: u64) -> ClusterNode {
    let contact = Contact { level: LEVEL, ..Contact::default() };
    ClusterNode { key, name: key.to_string(), contact, ..ClusterNode::default() }
}

fn cluster(nodes: u64) -> MetaState {
    let mut state = MetaState::default();
    state.apply(MetaCommand::SetNode { id: 1, node: node(1) }).unwrap();
    for key in 2..=nodes {
        state.apply(MetaCommand::AddNode { is_named: true, node: node(key) }).unwrap();
    }
    state
}

fn create(state: &mut MetaState, name: &str, partitions: u32) {
    let command = MetaCommand::CreateTopic { name: name.to_string(), partitions, settings: Vec::new() };
    if let Ok(MetaAnswer::Topic(topic)) = state.apply(command) {
        state.apply(MetaCommand::NoteBegun { topic, partitions: (0..partitions).collect() }).unwrap();
    }
}

fn replicas(state: &MetaState) -> BTreeMap<Place, Vec<u64>> {
    let places = state.topics().flat_map(|(_, topic)| (0..topic.partitions).map(|number| (topic.id, number)));
    places.map(|place| (place, state.nodes_of(place).to_vec())).collect()
}

fn leader_counts(state: &MetaState, topic: &str) -> [usize; 3] {
    let replicas = &state.topic(topic).unwrap().replicas;
    [1, 2, 3].map(|node| replicas.iter().filter(|replicas| replicas[0] == node).count())
}

#[test]
fn changes_of_topics_move_no_other_leader_or_replica() {
    for seed in 2..=6 {
        let (mut choices, mut state) = (Choices::new(seed), activated(cluster(seed)));
        for round in 0..200 {
            let (before, name) = (replicas(&state), choices.below(12).to_string());
            let partitions = 1 + choices.below(9) as u32;
            match choices.below(5) {
                0 => drop(state.apply(MetaCommand::DeleteTopic { name })),
                1 => drop(state.apply(MetaCommand::AddPartitions { name, partitions })),
                2 => {
                    let _refused = state.apply(MetaCommand::SetLeader { topic: name, partition: 0, node: 2 });
                    continue;
                }
                _ => create(&mut state, &name, partitions),
            }
            for (place, after) in replicas(&state) {
                assert_eq!(before.get(&place).unwrap_or(&after), &after, "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn leaders_are_spread_for_new_topics_for_new_nodes_and_on_request() {
    let mut state = activated(cluster(1));
    ["a", "b"].into_iter().for_each(|name| create(&mut state, name, 6));
    for key in [2, 3] {
        state.apply(MetaCommand::AddNode { is_named: true, node: node(key) }).unwrap();
    }
    assert_eq!(["a", "b"].map(|name| leader_counts(&state, name)), [[2; 3]; 2]);
    for partition in 0..6 {
        state.apply(MetaCommand::SetLeader { topic: "a".to_string(), partition, node: 1 }).unwrap();
    }
    create(&mut state, "c", 6);
    assert_eq!(["a", "c"].map(|name| leader_counts(&state, name)), [[6, 0, 0], [2; 3]]);
    state.apply(MetaCommand::Rebalance).unwrap();
    assert_eq!(["a", "b", "c"].map(|name| leader_counts(&state, name)), [[2; 3]; 3]);

    let before = replicas(&state);
    for is_away in [true, false] {
        state.apply(MetaCommand::SetNode { id: 2, node: ClusterNode { is_away, ..node(2) } }).unwrap();
    }
    state.apply(MetaCommand::Rebalance).unwrap();
    assert_eq!(replicas(&state), before);
    state.apply(MetaCommand::RemoveNode { id: 2 }).unwrap();
    assert_eq!(replicas(&state).values().filter(|replicas| replicas[0] == 1).count(), 9);
}

#[test]
fn a_joining_node_takes_the_leaders_of_the_last_topics() {
    let mut state = activated(cluster(1));
    ["a", "b"].into_iter().for_each(|name| create(&mut state, name, 1));
    state.apply(MetaCommand::AddNode { is_named: true, node: node(2) }).unwrap();
    assert_eq!(["a", "b"].map(|name| leader_counts(&state, name)), [[1, 0, 0], [0, 1, 0]]);
}

#[test]
fn entries_before_the_activation_move_leaders_as_older_nodes_do() {
    let mut state = cluster(3);
    ["orders", "audit"].into_iter().for_each(|name| create(&mut state, name, 1));
    assert_eq!(state.nodes_of((0, 0)), [2, 1, 3]);
    assert_eq!(replicas(&activated(state.clone())), replicas(&state));
}

fn step(state: &mut MetaState, id: &str, now_ms: i64, step: Step) -> Changed {
    state.change_transaction(TransactionChange { id: id.to_string(), now_ms, step })
}

fn holder(state: &MetaState, id: &str) -> Holder {
    state.transactions().get(id).unwrap().holder
}

fn send(state: &mut MetaState, id: &str, place: Place, offset: i64) {
    let offsets = [(place, CommittedOffset { offset, ..CommittedOffset::default() })].into();
    let holder = holder(state, id);
    step(state, id, 0, Step::Offsets { holder, group: "g".to_string(), claim: None, adds: true, offsets })
        .unwrap();
}

fn end(state: &mut MetaState, id: &str, now_ms: i64, commits: bool) {
    let holder = holder(state, id);
    step(state, id, now_ms, Step::End { holder, commits, raises: true }).unwrap();
}

#[test]
fn the_offset_that_was_sent_last_wins() {
    let (mut choices, mut state) = (Choices::new(1), activated(MetaState::default()));
    create(&mut state, "t", 2);
    let ids = ["a", "b", "c", "d"];
    assert!(ids.iter().all(|id| step(&mut state, id, 0, INIT).is_ok()));
    // Offsets fall with time, so the one that was sent last is the lowest.
    let (mut pending, mut expected) = (BTreeMap::<&str, BTreeMap<Place, i64>>::new(), BTreeMap::new());
    for offset in (0..2000).rev() {
        let (id, place) = (ids[choices.below(4) as usize], (0, choices.below(2) as u32));
        if choices.below(3) > 0 {
            send(&mut state, id, place, offset);
            pending.entry(id).or_default().insert(place, offset);
        } else if let Some(sent) = pending.remove(id) {
            let commits = choices.below(4) > 0;
            end(&mut state, id, 0, commits);
            for (place, offset) in sent.into_iter().filter(|_| commits) {
                let last = expected.entry(place).or_insert(offset);
                *last = offset.min(*last);
            }
            let found = state.group("g").unwrap().offsets.iter().map(|(place, one)| (*place, one.offset));
            assert_eq!(BTreeMap::from_iter(found), expected, "at offset {offset}");
        }
        state = reloaded(&state);
    }
    lsfs_proof::fuzz(&state.encode(), |input| drop(MetaState::decode(input)));
}

#[test]
fn a_full_table_evicts_only_as_many_of_the_oldest_ids_as_needed() {
    let mut state = activated(MetaState::default());
    let name = |number: i64| format!("{:900}", 1_000_000 - number);
    for id in ["open", "quiet"] {
        step(&mut state, id, 0, INIT).unwrap();
        send(&mut state, id, (0, 0), 1);
    }
    end(&mut state, "quiet", 1000, true);
    let count = (0..).find(|number| step(&mut state, &name(*number), *number, INIT).is_err()).unwrap();
    assert!(!state.has_expired_transactional_ids(2 * HOUR_MS));
    step(&mut state, "", 2 * HOUR_MS, Step::Expire).unwrap();
    step(&mut state, &name(1), 2 * HOUR_MS, INIT).unwrap();
    state = reloaded(&state);
    for number in count..count + 2 {
        step(&mut state, &name(number), 2 * HOUR_MS, INIT).unwrap();
    }
    let is_known = |id: &str| state.transactions().get(id).is_some();
    assert_eq!([0, 1, 2, 3].map(|number| is_known(&name(number))), [false, true, false, true]);
    assert_eq!(state.transactions().all().len() as i64, count + 2);

    step(&mut state, "", (7 * 24 + 1) * HOUR_MS, Step::Expire).unwrap();
    assert_eq!(reloaded(&state).transactions().all().len(), 4, "the open one, and three of the last week");
}

#[test]
fn a_clock_that_is_ahead_evicts_no_protected_id() {
    let mut state = activated(MetaState::default());
    step(&mut state, "quiet", 0, INIT).unwrap();
    send(&mut state, "quiet", (0, 0), 1);
    end(&mut state, "quiet", 0, true);
    let name = |number: i64| format!("{number:900}");
    let new = (0..).map(name).find(|id| step(&mut state, id, 1, INIT).is_err()).unwrap();
    let first = |now_ms: i64, reached_ms: i64| {
        state.evictions_for(&new, now_ms, reached_ms).map(|ids| ids[0].1.clone())
    };
    assert_eq!(first(2 * HOUR_MS, 1), Err(TransactionFault::TooMany));
    assert_eq!(first(2 * HOUR_MS, HOUR_MS / 2), Err(TransactionFault::Unavailable));
    assert_eq!(first(HOUR_MS / 2, HOUR_MS / 2), Ok(name(0)));
    assert_eq!(first(2 * HOUR_MS, 2 * HOUR_MS), Ok("quiet".to_string()));
}
