//! Fuzz target for metadata commands and states, and for a node's identity. The first byte selects the parser.

use proglog_replication::cluster::Contact;

use super::activation::Activation;
use super::change::{Change, decode_change};
use super::quotas::QuotaChange;
use super::schemas::SchemaChange;
use super::tests::state_of_version_1;
use super::throttles::ThrottleChange;
use super::*;
use crate::access::{ClusterKey, Policy, Secret};
use crate::node::Identity;

const COMMAND: u8 = 0;
const STATE: u8 = 1;
const IDENTITY: u8 = 2;

fn apply(state: &mut MetaState, command: &[u8]) -> Vec<u8> {
    decode_change(command).unwrap().apply(state).unwrap()
}

fn node(key: u64) -> ClusterNode {
    let contact = Contact { level: LEVEL, ..Contact::default() };
    ClusterNode { key, name: key.to_string(), contact, ..ClusterNode::default() }
}

fn create_topic(name: &str) -> MetaCommand {
    let settings = vec![("retention.ms".to_string(), "1000".to_string())];
    MetaCommand::CreateTopic { name: name.to_string(), partitions: 1, settings }
}

fn transaction(step: Step) -> TransactionChange {
    TransactionChange { id: "id".to_string(), now_ms: 1, step }
}

/// A state with a node, a topic and a transactional producer.
fn base_state() -> (MetaState, Holder) {
    let mut state = MetaState::default();
    state.apply(MetaCommand::SetNode { id: 1, node: node(1) }).unwrap();
    apply(&mut state, &Activation::Level10.encode());
    state.apply(create_topic("t")).unwrap();
    state.apply(MetaCommand::NoteBegun { topic: 0, partitions: vec![0] }).unwrap();
    let init = transaction(Step::Init { timeout_ms: 1000, expected: None });
    let (holder, _) = state.change_transaction(init).unwrap();
    (state, holder)
}

fn schema_change() -> Vec<u8> {
    let schema = RegisteredSchema::plain(Default::default(), "d".to_string()).into();
    let version = Some(SubjectVersion { id: 7, is_deleted: false, time_ms: None });
    let edits = vec![
        SchemaEdit::AddSchema { key: SchemaKey::new(7, ""), schema },
        SchemaEdit::SetVersion { subject: "s".to_string(), number: 1, version },
    ];
    SchemaChange { revision: 0, edits, event: None }.encode()
}

/// The edits of level 12.
fn contract_change() -> Vec<u8> {
    let contract = serde_json::from_str(
        r#"{"metadata":{"properties":{"a":"b"}},"ruleSet":{"domainRules":[{"name":"r"}]}}"#,
    );
    let (digests, guid) = (["d", "r"].map(str::to_string), proglog_schema::Guid(1));
    let schema = RegisteredSchema::compressed(Default::default(), digests, guid, contract.unwrap()).into();
    let (subject, version) =
        (":.c:s".to_string(), Some(SubjectVersion { id: 7, is_deleted: false, time_ms: Some(1) }));
    let edits = vec![
        SchemaEdit::AddSchema { key: SchemaKey::new(7, &subject), schema },
        SchemaEdit::SetVersion { subject: subject.clone(), number: 1, version },
        SchemaEdit::SetConfig { subject, config: Some(Default::default()) },
    ];
    SchemaChange { revision: 1, edits, event: None }.encode()
}

/// Commands for each table of the state.
fn commands(holder: Holder) -> Vec<Vec<u8>> {
    let (group, offset) = (|| "g".to_string(), CommittedOffset::default);
    let offsets = [((0, 0), offset())].into();
    let generation = Generation { number: 1, members: vec![GroupMember::default()], ..Generation::default() };
    let members = [("m".to_string(), AssignedMember::default())].into();
    let assigned = AssignedGroup { members, ..AssignedGroup::default() };
    let ranges = vec![StateRange { first: 2, end: 4, state: RecordState::Finished, deliveries: 0 }];
    let state = ShareState { start_offset: 1, ranges };
    let save = ShareSave { group: "s".to_string(), place: (0, 0), owner: 1, number: 1, state };
    let (mixed, classic) = (assigned.clone(), [("m".to_string(), ClassicMember::default())].into());
    let settings = [("share.isolation.level".to_string(), Some("read_committed".to_string()))].into();
    let key = ClusterKey::default();
    let secret = Secret::decoy("root", &key);
    let user = AccessChange::AddSecret { user: "root".to_string(), secret, replaces: false, time_ms: 1, key };
    let policy = Policy::parse("p, root, cluster, admin").unwrap();
    let acls = MetaCommand::Access(AccessChange::SetPolicy { node: 1, policy });
    vec![
        schema_change(),
        contract_change(),
        create_topic("u").encode(),
        MetaCommand::AddNode { is_named: true, node: node(2) }.encode(),
        PartitionChange::Reassign { targets: [((0, 0), Some(vec![1]))].into() }.encode(),
        transaction(Step::Offsets { holder, group: group(), claim: None, adds: true, offsets }).encode(),
        MetaCommand::CommitOffsets {
            group: group(),
            generation: None,
            time_ms: 1,
            offsets: vec![(0, 0, offset())],
        }
        .encode(),
        MetaCommand::SetGeneration { group: group(), generation }.encode(),
        AssignedChange::Members { id: "h".to_string(), now_ms: 1, group: assigned, gone: [].into() }.encode(),
        ShareChange::Take {
            group: "s".to_string(),
            place: (0, 0),
            owner: 1,
            start_offset: Some(0),
            now_ms: 1,
        }
        .encode(),
        ShareChange::Save { saves: vec![save], now_ms: 1 }.encode(),
        GroupChange::Settings { id: group(), changes: settings, event: None }.encode(),
        GroupChange::Members {
            id: "m".to_string(),
            now_ms: 1,
            group: mixed,
            gone: [].into(),
            classic,
            upgrades: Some(Default::default()),
        }
        .encode(),
        GroupChange::Downgrade { id: "h".to_string(), changes: 1, generation: Generation::default() }
            .encode(),
        GroupChange::Delete { id: "h".to_string(), event: Some("{}".to_string()) }.encode(),
        MetaCommand::Access(user).encode(),
        MetaCommand::Audited { event: "{}".to_string(), command: Some(Box::new(acls)) }.encode(),
        IdSkip::After { rollback: Rollback::Downtime { ms: 1 }, random: 1 }.encode(),
        QuotaChange { entry: quotas::tests::entry(Some("u"), Some(""), Some(1)), event: None }.encode(),
        ThrottleChange { entry: throttles::tests::entry(Some(1), Some(1)), event: None }.encode(),
    ]
}

fn check(base: &MetaState, input: &[u8]) {
    match input {
        [COMMAND, bytes @ ..] => {
            let Ok(change) = decode_change(bytes) else { return };
            let encoded = change.encode();
            assert_eq!(decode_change(&encoded).unwrap().encode(), encoded);
            for mut state in [MetaState::default(), base.clone()] {
                apply(&mut state, bytes);
                MetaState::decode(&state.encode()).unwrap();
            }
        }
        [STATE, bytes @ ..] => {
            let Ok(state) = MetaState::decode(bytes) else { return };
            MetaState::decode(&state.encode()).unwrap();
        }
        [IDENTITY, bytes @ ..] => {
            let Ok(identity) = Identity::decode(bytes) else { return };
            assert_eq!(Identity::decode(&identity.encode()), Ok(identity));
        }
        _ => {}
    }
}

#[test]
fn commands_states_and_identities() {
    let (base, holder) = base_state();
    let (mut full, mut seeds) = (base.clone(), Vec::<Vec<u8>>::new());
    for command in commands(holder) {
        apply(&mut full, &command);
        seeds.push([vec![COMMAND], command].concat());
    }
    for state in [full.encode(), state_of_version_1(2)] {
        seeds.push([vec![STATE], state].concat());
    }
    let identity = Identity { former_ids: vec!["c".to_string()], ..Identity::asking(Some("n"), 7) };
    seeds.push([vec![IDENTITY], identity.encode()].concat());
    let rounds = 6 * lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000);
    lsfs_proof::fuzz_with_rounds(&seeds, rounds, |input| check(&base, input));
}
