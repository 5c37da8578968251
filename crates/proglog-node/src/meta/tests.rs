//! The tables of transactions and of partitions, by the bytes that the log has.

use lsfs_proof::{Choices, budget};

use super::change::{Change, decode_change};
use super::*;

const PLACE: Place = (0, 0);
const INIT: Step = Step::Init { timeout_ms: 1000, expected: None };

fn change(id: &str, now_ms: i64, step: Step) -> TransactionChange {
    TransactionChange { id: id.to_string(), now_ms, step }
}

fn apply(state: &mut MetaState, step: Step) -> Changed {
    let (before, change) = (state.clone(), decode_change(&change("id", 0, step).encode()).unwrap());
    let changed: Changed = serde_json::from_slice(&change.apply(state).unwrap()).unwrap();
    assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&*state));
    assert!(changed.is_ok() || *state == before, "what is refused changes nothing");
    changed
}

fn begun() -> (MetaState, Holder) {
    let mut state = MetaState::default();
    state
        .apply(MetaCommand::CreateTopic { name: "t".to_string(), partitions: 1, settings: Vec::new() })
        .unwrap();
    let (holder, _) = apply(&mut state, INIT).unwrap();
    (state, holder)
}

fn add(holder: Holder) -> Step {
    Step::Add { holder, partitions: [PLACE].into(), group: None }
}

fn offsets(holder: Holder, offset: i64) -> Step {
    let offsets = [(PLACE, CommittedOffset { offset, ..CommittedOffset::default() })].into();
    Step::Offsets { holder, group: "g".to_string(), claim: None, adds: true, offsets }
}

fn end(holder: Holder, commits: bool) -> Step {
    Step::End { holder, commits, raises: true }
}

fn committed(state: &MetaState) -> Option<i64> {
    Some(state.group("g")?.offsets.get(&PLACE)?.offset)
}

#[test]
fn an_end_can_be_repeated_but_never_ends_the_next_transaction_also_when_epochs_run_out() {
    let (mut state, first) = begun();
    let mut holder = first;
    for _ in 0..9 {
        apply(&mut state, add(holder)).unwrap();
        let (next, number) = apply(&mut state, end(holder, true)).unwrap();
        let marker = state.transactions().get("id").unwrap().marker().unwrap();
        assert_eq!((marker.producer_id, marker.epoch), (holder.id, holder.epoch + 1));
        assert_eq!(apply(&mut state, add(next)), Err(TransactionFault::Busy));
        apply(&mut state, Step::Close { number }).unwrap();
        assert_eq!(apply(&mut state, end(holder, true)), Ok((next, number)));
        assert_eq!(apply(&mut state, end(holder, false)), Err(TransactionFault::NotOpen));
        apply(&mut state, add(next)).unwrap();
        assert_eq!(apply(&mut state, end(holder, true)), Err(TransactionFault::Fenced));
        holder = next;
    }
    assert_ne!(holder.id, first.id);
}

#[test]
fn a_producer_can_go_on_after_a_timeout_but_not_after_a_successor() {
    let (mut state, holder) = begun();
    let (_, number) = apply(&mut state, offsets(holder, 5)).unwrap();
    apply(&mut state, Step::Abort { number }).unwrap();
    assert_eq!(apply(&mut state, end(holder, true)), Err(TransactionFault::Fenced));
    let (holder, _) = apply(&mut state, end(holder, false)).unwrap();
    apply(&mut state, offsets(holder, 6)).unwrap();
    apply(&mut state, INIT).unwrap();
    for step in [end(holder, false), Step::Init { timeout_ms: 1, expected: Some(holder) }] {
        assert_eq!(apply(&mut state, step), Err(TransactionFault::Fenced));
    }
    assert_eq!((committed(&state), state.is_pending("g", PLACE)), (None, false));
}

#[test]
fn nothing_that_is_open_commits_after_entries_may_have_been_lost() {
    let (mut state, holder) = begun();
    apply(&mut state, add(holder)).unwrap();
    state.apply(MetaCommand::SkipNumbers).unwrap();
    assert_eq!(apply(&mut state, end(holder, true)), Err(TransactionFault::Fenced));
    assert!(state.transactions().owe_marker(holder.id, PLACE));
    assert_ne!(apply(&mut state, INIT).unwrap().0.id, holder.id);

    // The entry that has opened it may be among them.
    let (mut state, holder) = begun();
    state.apply(MetaCommand::SkipNumbers).unwrap();
    assert_eq!(apply(&mut state, add(holder)), Err(TransactionFault::Fenced));
}

#[test]
fn one_transaction_cannot_fill_the_state_and_repeated_offsets_count_once() {
    let (mut state, holder) = begun();
    let mut change = |step| state.change_transaction(change("id", 0, step));
    let group = |number| Step::Add { holder, partitions: [].into(), group: Some(format!("{number:9000}")) };
    assert_eq!((0..200).find_map(|number| change(group(number)).err()), Some(TransactionFault::TooLarge));
    assert!((0..1000).all(|offset| change(offsets(holder, offset)).is_ok()));
    let (holder, _) = change(end(holder, false)).unwrap();
    change(Step::Add { holder, partitions: [].into(), group: Some("g".repeat(9000)) }).unwrap();
}

#[test]
fn a_flood_of_ids_is_bounded_and_soon_forgotten_and_leaves_others_alone() {
    let (mut state, holder) = begun();
    let (holder, _) =
        apply(&mut state, offsets(holder, 1)).and(apply(&mut state, end(holder, true))).unwrap();
    let refused = (0..1_000_000)
        .find_map(|number| state.change_transaction(change(&format!("{number:900}"), 0, INIT)).err());
    assert_eq!(refused, Some(TransactionFault::TooMany));
    assert!(state.encode().len() < 17 << 20);
    state.change_transaction(change("", 60_000, Step::Expire)).unwrap();
    assert_eq!(state.transactions().all().len(), 1);
    apply(&mut state, add(holder)).unwrap();
}

/// Longer: `PROGLOG_FUZZ_ROUNDS=200000 cargo xtask test full any_order`.
#[test]
fn steps_in_any_order_change_no_decision_and_any_bytes_panic_nowhere() {
    let (mut choices, (mut state, holder)) = (Choices::new(1), begun());
    let (mut holders, mut decided) = (vec![holder], std::collections::BTreeMap::new());
    for round in 0..budget("PROGLOG_FUZZ_ROUNDS", 3000, 30_000) {
        let holder =
            *holders.iter().rev().nth(choices.below(6).saturating_sub(3) as usize).unwrap_or(&holder);
        let before = state.transactions().get("id").unwrap().clone();
        let number = before.number.saturating_sub(choices.below(2));
        let step = match choices.below(10) {
            0 => Step::Init { timeout_ms: 1, expected: (choices.below(2) == 0).then_some(holder) },
            1 | 2 => add(holder),
            3 => offsets(holder, round as i64),
            4 | 5 => Step::End { holder, commits: choices.below(2) == 0, raises: choices.below(2) == 0 },
            6 => Step::Abort { number },
            _ => Step::Close { number },
        };
        for mut bytes in [change("id", 0, step.clone()).encode(), state.encode()] {
            let at = choices.below(bytes.len() as u64) as usize;
            bytes[at] = choices.next() as u8;
            let _either_is_fine = (
                decode_change(&bytes).map(|change| change.apply(&mut state.clone())),
                MetaState::decode(&bytes),
            );
        }
        let (offset, may_commit) =
            (committed(&state), matches!(step, Step::End { commits: true, .. }) && holder == before.holder);
        holders.extend(apply(&mut state, step).map(|(holder, _)| holder));
        holders.dedup();
        let after = state.transactions().get("id").unwrap();
        assert!(may_commit || committed(&state) == offset, "round {round}");
        assert!(after.phase == Phase::Open || !state.is_pending("g", PLACE), "round {round}");
        assert!(
            before.phase != Phase::Open || after.partitions.is_superset(&before.partitions),
            "round {round}"
        );
        if let Some(marker) = after.marker() {
            assert!(may_commit || !marker.commits || decided.contains_key(&marker.number), "round {round}");
            assert_eq!(*decided.entry(marker.number).or_insert(marker), marker, "round {round}");
        }
    }
    assert!(decided.len() > 5);
}

/// Longer: as the test before.
#[test]
fn reassignments_in_any_order_keep_the_old_nodes_until_they_arrive() {
    let (mut choices, mut state) = (Choices::new(1), MetaState::default());
    let node = |key: u64| {
        let contact = proglog_replication::cluster::Contact { level: LEVEL, ..Default::default() };
        ClusterNode { key, name: key.to_string(), contact, ..ClusterNode::default() }
    };
    state.apply(MetaCommand::SetNode { id: 1, node: node(1) }).unwrap();
    for key in 2..=5 {
        state.apply(MetaCommand::AddNode { is_named: true, node: node(key) }).unwrap();
    }
    let (topic, mut settled) = ("t".to_string(), vec![3, 1]);
    let command = MetaCommand::CreateTopic { name: topic.clone(), partitions: 4, settings: Vec::new() };
    let first =
        PartitionChange::Assign { command: command.into(), topic, first: 0, nodes: vec![settled.clone(); 4] };
    state.change_partitions(first.clone()).unwrap();
    state.apply(MetaCommand::NoteBegun { topic: 0, partitions: vec![0, 1, 2, 3] }).unwrap();
    for round in 0..budget("PROGLOG_FUZZ_ROUNDS", 1000, 10_000) {
        let to: Vec<u64> =
            (1..=5).cycle().skip(choices.below(5) as usize).take(1 + choices.below(3) as usize).collect();
        let moving = state.reassignments().get(&PLACE).map(|moving| moving.to.clone());
        let change = match choices.below(4) {
            0 => PartitionChange::Reassign { targets: [(PLACE, None)].into() },
            1 => {
                settled = moving.clone().unwrap_or(settled);
                PartitionChange::Arrive { targets: [(PLACE, moving.unwrap_or(to))].into() }
            }
            _ => {
                if to.len() == settled.len() && to.iter().all(|node| settled.contains(node)) {
                    settled.clone_from(&to);
                }
                PartitionChange::Reassign { targets: [(PLACE, Some(to))].into() }
            }
        };
        for mut bytes in [change.encode(), first.encode(), state.encode()] {
            let at = choices.below(bytes.len() as u64) as usize;
            bytes[at] = choices.next() as u8;
            let _either_is_fine = (
                decode_change(&bytes).map(|change| change.apply(&mut state.clone())),
                MetaState::decode(&bytes),
            );
        }
        decode_change(&change.encode()).unwrap().apply(&mut state).unwrap();
        assert_eq!(state.apply(MetaCommand::Rebalance), Ok(MetaAnswer::Moved(0)), "round {round}");
        let nodes = state.nodes_of(PLACE);
        assert!(settled.iter().all(|node| nodes.contains(node)), "round {round}");
        assert!(nodes == settled || !state.reassignments().is_empty(), "round {round}");
        assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&state));
    }

    state.change_partitions(PartitionChange::Reassign { targets: [((0, 1), Some(vec![5]))].into() }).unwrap();
    let stored = [0, 1, 2, 3, 0, 1, 0, 1, 5, 0, 0].map(u32::to_le_bytes).concat();
    assert!(state.encode().ends_with(&stored), "its partition, old and new nodes, and no topic of offsets");
    state.apply(MetaCommand::RemoveNode { id: 5 }).unwrap();
    assert_eq!(state.nodes_of((0, 1)), [3, 1], "it is cancelled");
    state.apply(MetaCommand::RemoveNode { id: 1 }).unwrap();
    assert!(matches!(state.nodes_of((0, 1)), [3, 2 | 4]), "a node that leaves is replaced");
    let settings = vec![(REPLICATION_FACTOR.to_string(), Some("3".to_string()))];
    state.apply(MetaCommand::SetTopic { name: "t".to_string(), settings }).unwrap();
    assert_eq!(state.nodes_of((0, 1)).len(), 3);

    state.change_partitions(PartitionChange::Defer { eager_max: 0 }).unwrap();
    let (topic, dormant) = ("t".to_string(), (0, 4));
    let command = MetaCommand::AddPartitions { name: topic.clone(), partitions: 5 }.into();
    state
        .change_partitions(PartitionChange::Assign { command, topic, first: 4, nodes: vec![vec![2]] })
        .unwrap();
    state
        .change_partitions(PartitionChange::Reassign { targets: [(dormant, Some(vec![4]))].into() })
        .unwrap();
    assert_eq!(state.nodes_of(dormant), [2], "its first record does not need the new node");
    state.change_partitions(PartitionChange::Arrive { targets: [(dormant, vec![4])].into() }).unwrap();
    assert_eq!(state.nodes_of(dormant), [4]);
}

#[test]
fn a_change_of_schemas_counts_once_and_any_bytes_panic_nowhere() {
    let schema = RegisteredSchema::plain(Default::default(), "d".to_string()).into();
    let version = Some(SubjectVersion { id: 7, is_deleted: false, time_ms: None });
    let edits = vec![
        SchemaEdit::AddSchema { key: SchemaKey::new(7, ""), schema },
        SchemaEdit::SetVersion { subject: "s".to_string(), number: 1, version },
    ];
    let (mut state, bytes) =
        (MetaState::default(), schemas::SchemaChange { revision: 0, edits, event: None }.encode());
    for expected in ["true", "false"] {
        assert_eq!(decode_change(&bytes).unwrap().apply(&mut state).unwrap(), expected.as_bytes());
    }
    assert_eq!(state.schemas().next_id(), Some(8));
    lsfs_proof::fuzz(&state.encode(), |input| drop(MetaState::decode(input)));
    lsfs_proof::fuzz(&bytes, |input| {
        drop(decode_change(input).map(|change| change.apply(&mut MetaState::default())))
    });
}

/// A state of version 1 with the topic `name`. Its partitions are placed while it is decoded.
pub(super) fn state_of_version_1(partitions: u32) -> Vec<u8> {
    [1, 1, 0, 0, 0, 0, 1, 4, u32::from_le_bytes(*b"name"), 0, partitions, 0, 0].map(u32::to_le_bytes).concat()
}

#[test]
fn a_stored_topic_with_too_many_partitions_is_refused() {
    assert_eq!(MetaState::decode(&state_of_version_1(2)).unwrap().topic("name").unwrap().partitions, 2);
    for found in [PARTITIONS_MAX + 1, u32::MAX] {
        let fault = lsfs_raft::StateFault::Value { field: "partitions", found };
        assert_eq!(MetaState::decode(&state_of_version_1(found)).err(), Some(fault));
    }
}

#[test]
fn a_registration_changes_few_parts_of_a_large_state() {
    let (mut state, mut choices) = (MetaState::default(), Choices::new(1));
    let mut register = |id: i32| {
        let text = String::from_iter((0..200).map(|_| format!("{:x}", choices.next())));
        let source = proglog_schema::Source { text, ..Default::default() };
        let guid = proglog_schema::Guid(id as u128);
        let schema =
            RegisteredSchema::compressed(source, Default::default(), guid, Default::default()).into();
        let version = Some(SubjectVersion { id, is_deleted: false, time_ms: Some(1) });
        vec![
            SchemaEdit::AddSchema { key: SchemaKey::new(id, ""), schema },
            SchemaEdit::SetVersion { subject: format!("s{}", id % 7), number: id, version },
        ]
    };
    let edits = (1..4500).flat_map(&mut register).collect();
    assert!(state.change_schemas(schemas::SchemaChange { revision: 0, edits, event: None }));
    let before = state.capture();
    assert!(state.change_schemas(schemas::SchemaChange { revision: 1, edits: register(4500), event: None }));
    let (before, after) = (before.to_parts(), state.capture().to_parts());
    let is_kept = Vec::from_iter(before.iter().zip(&after).map(|(before, after)| before == after));
    assert_eq!(is_kept, [false, true, true, true, true, false, false]);
    assert!(MetaState::decode(&after.concat()).unwrap() == state);
}
