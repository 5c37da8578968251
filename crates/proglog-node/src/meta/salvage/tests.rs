//! Loses each entry of a log in turn, and compares the salvaged state with the true one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proglog_replication::cluster::Contact;
use proglog_schema::{Reference, Source};
use proglog_wire::batch::Marker;
use serde_json::Value;

use super::{Evidence, LogFragment, PartitionLogs, PartitionProducers, TopicFolder, salvage};
use crate::access::{ClusterKey, Policy, Secret};
use crate::meta::audit::{event_of, sign};
use crate::meta::change::{Change, decode_change};
use crate::meta::quotas::QuotaChange;
use crate::meta::schemas::SchemaChange;
use crate::meta::throttles::ThrottleChange;
use crate::meta::*;

/// A log, its true state, and what it has left in the partitions.
#[derive(Default)]
struct History {
    log: Vec<Vec<u8>>,
    state: MetaState,
    markers: Vec<(Place, Marker)>,
    /// The producer id and epoch of the transaction that is open in a partition.
    open: BTreeMap<Place, (i64, i16)>,
    may_lag: bool,
    audit: BTreeMap<u64, Value>,
}

impl PartitionLogs for History {
    fn producers(&self, partition: Place) -> Option<PartitionProducers> {
        let markers = self.markers.iter().filter(|it| it.0 == partition);
        Some(PartitionProducers {
            open_epochs: self.open.get(&partition).copied().into_iter().collect(),
            last_markers: markers.map(|(_, marker)| (marker.producer_id, marker.number)).collect(),
        })
    }

    fn marker_after(&self, partition: Place, producer_id: i64, after: u64) -> Option<Marker> {
        let mut markers = self.markers.iter().filter(|it| it.0 == partition).map(|it| it.1);
        markers.find(|marker| marker.producer_id == producer_id && marker.number > after)
    }

    fn audit_events(&self, first: u64) -> BTreeMap<u64, Value> {
        self.audit.clone().split_off(&first)
    }
}

fn offset(offset: i64) -> CommittedOffset {
    CommittedOffset { offset, ..CommittedOffset::default() }
}

fn committed(state: &MetaState, place: Place) -> Option<i64> {
    Some(state.group("g")?.offsets.get(&place)?.offset)
}

impl History {
    /// Returns the index of the entry, as the functions below do.
    fn write(&mut self, change: impl Change) -> usize {
        self.log.push(change.encode());
        Box::new(change).apply(&mut self.state).unwrap();
        self.log.len() - 1
    }

    fn create(&mut self, name: &str, partitions: u32) -> usize {
        let settings = vec![("retention.ms".to_string(), "1000".to_string())];
        let index = self.write(MetaCommand::CreateTopic { name: name.to_string(), partitions, settings });
        let topic = self.state.topic(name).unwrap().id;
        self.write(MetaCommand::NoteBegun { topic, partitions: vec![0] });
        index
    }

    fn access(&mut self, change: AccessChange) -> usize {
        let command = MetaCommand::Access(change);
        let event = event_of(&command, self.state.access(), self.state.nodes()).unwrap();
        let event = sign(event, 1, self.log.len() as u64);
        self.audit.insert(self.audit.len() as u64, serde_json::from_str(&event).unwrap());
        let index = self.write(MetaCommand::Audited { event, command: Some(Box::new(command)) });
        self.write(MetaCommand::NoteCopied { next: self.audit.len() as u64 });
        index
    }

    fn acls(&mut self, add: &str, remove: &str) -> usize {
        let [add, remove] =
            [add, remove].map(|text| Policy::parse(text).map(|it| it.rules).unwrap_or_default());
        self.access(AccessChange::ChangeRules { by: "root".to_string(), add, remove })
    }

    fn token(&mut self, user: &str, replaces: bool) -> usize {
        let (secret, key) = (Secret::new_token(user, None).1, ClusterKey::random());
        self.access(AccessChange::AddSecret { user: user.to_string(), secret, replaces, time_ms: 0, key })
    }

    fn register(&mut self, subject: &str, id: i32, refers_to: Option<&str>) -> usize {
        let reference = |to: &str| Reference { name: to.to_string(), subject: to.to_string(), version: 1 };
        let source =
            Source { references: refers_to.map(reference).into_iter().collect(), ..Source::default() };
        let schema = Arc::new(RegisteredSchema::plain(source, subject.to_string()));
        let version = Some(SubjectVersion { id, is_deleted: false, time_ms: None });
        let edits = vec![
            SchemaEdit::AddSchema { key: SchemaKey::new(id, ""), schema },
            SchemaEdit::SetVersion { subject: subject.to_string(), number: 1, version },
        ];
        self.write(SchemaChange { revision: id as u64 - 1, edits, event: None })
    }

    fn step(&mut self, step: Step) -> usize {
        self.write(TransactionChange { id: "t".to_string(), now_ms: 1, step })
    }

    fn transaction(&self) -> &Transaction {
        self.state.transactions().get("t").unwrap()
    }

    /// Writes to a partition and sends its offset. Returns the index of the latter.
    fn begin(&mut self, place: Place) -> usize {
        let (holder, offsets) = (self.transaction().holder, [(place, offset(7))].into());
        self.step(Step::Add { holder, partitions: [place].into(), group: Some("g".to_string()) });
        self.step(Step::Offsets { holder, group: "g".to_string(), claim: None, adds: false, offsets })
    }

    fn with_producer() -> History {
        let mut history = History::default();
        history.create("orders", 2);
        history.step(Step::Init { timeout_ms: 1000, expected: None });
        history
    }

    /// Adds a partition to the transaction, and writes to it.
    fn produce(&mut self, place: Place) -> usize {
        let holder = self.transaction().holder;
        self.open.insert(place, (holder.id, holder.epoch));
        self.step(Step::Add { holder, partitions: [place].into(), group: None })
    }

    fn mark(&mut self, place: Place, marker: Marker) {
        self.open.remove(&place);
        self.markers.push((place, marker));
    }

    /// Whether a salvage without these entries commits what is open in a partition, and whether its report names the partition.
    fn outcome(&self, lost: &[usize], place: Place) -> (bool, bool) {
        let ((state, report), (producer_id, _)) = (self.without(lost), self.open[&place]);
        let owed = state.transactions().get("t").and_then(Transaction::marker);
        let commits = state.transactions().owe_marker(producer_id, place)
            && owed.is_some_and(|it| {
                it.commits && self.marker_after(place, producer_id, it.number - 1).is_none()
            });
        (commits, report.contains(&format!("orders/{} (producer {producer_id})", place.1)))
    }

    fn end(&mut self, commits: bool, raises: bool) -> Marker {
        self.step(Step::End { holder: self.transaction().holder, commits, raises });
        self.transaction().marker().unwrap()
    }

    /// Salvages the log without these entries, on the last node that joined.
    fn without(&self, lost: &[usize]) -> (MetaState, String) {
        let (mut state, mut tail) = (MetaState::default(), Vec::new());
        for (index, command) in self.log.iter().enumerate() {
            match tail.last_mut() {
                Some(LogFragment::Gap(gap)) if lost.contains(&index) => gap.end += 1,
                _ if lost.contains(&index) => tail.push(LogFragment::Gap(index as u64..index as u64 + 1)),
                Some(_) => tail.push(LogFragment::Command(command.clone().into())),
                None => drop(decode_change(command).unwrap().apply(&mut state)),
            }
        }
        let folder = |(name, topic): (&str, &Topic)| TopicFolder {
            id: topic.id,
            name: format!("{name:.240}"),
            is_name_cut: name.len() >= 240,
            is_deleted: false,
            partitions: (0..topic.partitions)
                .filter(|number| !self.state.is_dormant((topic.id, *number)))
                .collect(),
        };
        let mut folders: Vec<_> =
            self.state.topics().map(folder).filter(|it| !it.partitions.is_empty()).collect();
        folders.sort_by_key(|folder| folder.id);
        let contacts = self.state.nodes().iter().map(|(id, node)| (*id, node.contact.clone())).collect();
        let node_id = self.state.nodes().keys().copied().max().unwrap_or(1);
        let evidence = Evidence {
            node_id,
            node_name: "own",
            contacts,
            folders: &folders,
            may_lag: self.may_lag,
            logs: self,
        };
        let (state, report) = salvage(state, &tail, &evidence).unwrap();
        (MetaState::decode(&state.encode()).unwrap(), report)
    }

    /// Each entry, each pair of entries, and each run of entries.
    fn losses(&self) -> BTreeSet<Vec<usize>> {
        let pairs = (0..self.log.len()).flat_map(|last| (0..=last).map(move |first| (first, last)));
        pairs.flat_map(|(first, last)| [vec![first, last], (first..=last).collect()]).collect()
    }
}

#[test]
fn topics_keep_their_ids_and_offsets_whatever_is_lost() {
    let mut history = History::default();
    let delete = |name: &str| MetaCommand::DeleteTopic { name: name.to_string() };
    history.create("again", 1);
    history.create("gone", 1);
    let created = history.create("orders", 2);
    history.write(delete("again"));
    history.create("orders", 2);
    history.create("again", 3);
    history.write(delete("gone"));
    history.write(MetaCommand::AddPartitions { name: "orders".to_string(), partitions: 4 });
    history.create("later", 1);
    let generation = Generation { number: 3, members: vec![GroupMember::default()], ..Generation::default() };
    history.write(MetaCommand::SetGeneration { group: "g".to_string(), generation });
    let offsets = (2..5).map(|id| (id, 0, offset(id.into()))).collect();
    let commit = history.write(MetaCommand::CommitOffsets {
        group: "g".to_string(),
        generation: Some(3),
        time_ms: 1,
        offsets,
    });
    let shape = |state: &MetaState| {
        Vec::from_iter(state.topics().map(|(name, it)| (name.to_string(), it.id, it.partitions)))
    };
    for lost in history.losses() {
        let (mut state, _) = history.without(&lost);
        assert_eq!(shape(&state), shape(&history.state), "{lost:?}");
        for id in 2..5 {
            assert_eq!(
                committed(&state, (id, 0)),
                (!lost.contains(&commit)).then_some(id.into()),
                "{lost:?}"
            );
        }
        state.apply(delete("orders")).unwrap();
        assert!(state.has_deleted(2) && state.next_topic_id() > 5, "{lost:?}");
    }
    let (state, report) = history.without(&[created]);
    let retention = ["orders", "later"].map(|name| state.topic(name).unwrap().settings.retention_ms());
    assert_eq!(retention, [None, Some(1000)], "a refused creation sets nothing");
    assert!(report.contains("need a check: orders."), "{report}");
}

#[test]
fn a_topic_never_gets_the_folder_of_another() {
    let (mut history, long) = (History::default(), "x".repeat(240));
    let created = history.create(&format!("{long}a"), 1);
    history.create(&format!("{long}b"), 1);
    history.write(PartitionChange::Defer { eager_max: 100 });
    history.write(MetaCommand::CreateTopic {
        name: "dormant".to_string(),
        partitions: 200,
        settings: Vec::new(),
    });
    let (state, _) = history.without(&[created, 4]);
    assert_eq!(
        [0, 1].map(|id| state.name_of(id).unwrap().to_string()),
        [0, 1].map(|id| format!("{long}-{id}"))
    );
    let dormant = state.topic("dormant").unwrap().id;
    assert!(dormant > 2 && state.is_dormant((dormant, 0)));
}

#[test]
fn a_rescued_node_keeps_its_id_and_its_replicas() {
    let mut history = History::default();
    let node = |key: u64| {
        let contact = Contact { nodes: key.to_string(), level: LEVEL, ..Contact::default() };
        ClusterNode { key, name: key.to_string(), contact, ..ClusterNode::default() }
    };
    history.write(MetaCommand::SetNode { id: 1, node: node(1) });
    for key in [2, 3] {
        history.write(MetaCommand::AddNode { is_named: true, node: node(key) });
    }
    history.create("orders", 1);
    for lost in history.losses() {
        let (state, _) = history.without(&lost);
        assert!(state.nodes().iter().all(|(id, node)| node.contact.nodes == id.to_string()), "{lost:?}");
        assert!(state.nodes().contains_key(&3) && state.nodes_of((0, 0)).contains(&3), "{lost:?}");
    }
}

#[test]
fn no_loss_widens_access() {
    let mut history = History::default();
    history.acls("p, root, *, admin\np, *, *, consume\np, eve, orders, produce", "");
    for user in ["eve", "bob", "ann"] {
        history.token(user, false);
    }
    history.acls("p, \"Doe, J.\", secret, consume, deny", "p, eve, orders, produce");
    history.access(AccessChange::RemoveUser("eve".to_string()));
    history.token("bob", true);
    history.token("ann", false);
    history.access(AccessChange::KeepNewest("ann".to_string()));
    history.access(AccessChange::SetPolicy {
        node: 1,
        policy: Policy::parse("p, bob, *, admin, deny").unwrap(),
    });
    let truth = history.state.access();
    for lost in history.losses() {
        let (state, _) = history.without(&lost);
        assert!(state.access().listed().eq(truth.listed()), "{lost:?}");
        for (user, secrets) in state.access().users() {
            assert_eq!(secrets, truth.secrets(user), "{user} without {lost:?}");
        }
        assert_eq!(state.events(), history.state.events(), "{lost:?}");
    }
}

#[test]
fn a_node_that_has_lost_its_only_acl_and_the_event_denies_all() {
    let mut history = History::default();
    let only = history.acls("p, root, *, admin", "");
    history.audit.clear();
    let (state, report) = history.without(&[only]);
    assert!(!state.access().rules().admit_strangers() && report.contains("All access is denied"), "{report}");
}

#[test]
fn a_lost_acl_change_without_an_event_is_reported() {
    let mut history = History::default();
    history.acls("p, root, *, admin\np, eve, orders, produce", "");
    let revoked = history.acls("", "p, eve, orders, produce");
    assert!(!history.without(&[revoked]).1.contains("cannot be restored"));
    history.audit.remove(&1);
    assert!(history.without(&[revoked]).1.contains("cannot be restored"));
    // Nothing shows any more that there was an event.
    assert!(history.without(&[revoked, revoked + 1]).1.contains("revoked access may work again"));
}

#[test]
fn a_schema_id_keeps_its_schema_or_has_none() {
    let mut history = History::default();
    history.register("a", 1, None);
    history.register("b", 2, None);
    // It is refused, and tried again.
    history.register("c", 2, None);
    history.register("c", 3, None);
    history.register("d", 4, Some("a"));
    for (lost, kept) in
        [&[2, 3][..], &[1, 3, 4], &[1, 2, 3, 4], &[1, 2, 4], &[1, 2, 3]].into_iter().enumerate()
    {
        let (state, _) = history.without(&[lost]);
        let (found, truth) = (state.schemas(), history.state.schemas());
        assert!(found.keys().map(|key| &key.id).eq(kept) && found.last_id >= 4, "{lost}");
        assert!(found.keys().all(|key| found.get(key) == truth.get(key)), "{lost}");
    }
    assert!(history.without(&[1]).1.contains("Lost schema ids: 2."));
}

#[test]
fn a_lost_schema_that_no_later_id_shows_is_reported() {
    let mut history = History::default();
    let unrelated = history.write(MetaCommand::TakeProducerIds);
    let (first, last) = (history.register("a", 1, None), history.register("b", 2, None));
    assert!(!history.without(&[unrelated]).1.contains("registry changes may be lost"));
    assert!(history.without(&[first, last]).1.contains("may be lost: since the registry was empty."));
    assert!(history.without(&[last]).1.contains("may be lost: since id 1 was registered."));
    history.write(SchemaChange { revision: 2, edits: Vec::new(), event: None });
    assert!(history.without(&[last]).1.contains("may be lost: since id 1 was registered."));
    let event = serde_json::json!({"event": "schema.register", "subject": "b", "version": 1, "id": 2});
    history.audit.insert(0, event);
    assert!(history.without(&[last]).1.contains("Lost schema ids: 2 (b version 1)."));
}

#[test]
fn transactions_keep_their_outcomes() {
    for raises in [false, true] {
        let (mut history, mut sent) = (History::default(), Vec::new());
        history.create("orders", 6);
        history.write(MetaCommand::TakeProducerIds);
        for (number, commits) in (0..).zip([true, false, true, true, false]) {
            if number % 3 == 0 {
                history.step(Step::Init { timeout_ms: 1000, expected: None });
            }
            sent.push(((0, number), commits, history.begin((0, number))));
            let marker = history.end(commits, raises);
            history.markers.push(((0, number), marker));
            history.step(Step::Close { number: marker.number });
        }
        let last = history.begin((0, 5));
        for lost in history.losses() {
            let (state, _) = history.without(&lost);
            for (place, commits, index) in &sent {
                let is_kept = *commits && !lost.contains(index);
                let found = committed(&state, *place).is_some();
                assert!(found == is_kept || !found && lost.len() > 1, "{place:?} without {lost:?}");
            }
            assert_eq!(committed(&state, (0, 5)), None, "{lost:?}");
            let owed = state.transactions().get("t").and_then(Transaction::marker);
            assert!(
                owed.is_none_or(|it| !it.commits || it.number <= 5),
                "the open one commits without {lost:?}"
            );
            assert!(state.next_producer_id > history.state.next_producer_id);
        }
        // The last one is committed, and its partition has no marker yet.
        let truth = history.end(true, raises);
        for lost in (0..last - 1).chain([last]) {
            let (state, _) = history.without(&[lost]);
            let owed = state.transactions().get("t").and_then(Transaction::marker).unwrap();
            assert_eq!(Marker { number: owed.number.min(truth.number), ..owed }, truth, "{lost}");
            assert!(state.transactions().owe_marker(truth.producer_id, (0, 5)), "{lost}");
        }
    }
}

#[test]
fn a_crash_between_markers_tears_no_transaction_in_silence() {
    for (raises, marked) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let (mut history, open) = (History::with_producer(), (0, 1 - marked));
        let added = [history.produce((0, 0)), history.produce((0, 1))];
        let (ended, marker) = (history.log.len(), history.end(true, raises));
        history.mark((0, marked), marker);
        for lost in history.losses().into_iter().filter(|lost| lost[0] >= added[0]) {
            let (commits, is_named) = history.outcome(&lost, open);
            // Otherwise the open records could be those of the producer's next transaction.
            let is_provable = raises || !lost.contains(&ended) || lost[0] > added[open.1 as usize];
            assert!(commits != is_named && (commits || !is_provable), "{raises} {marked} {lost:?}");
        }
        history.may_lag = true;
        assert_eq!(history.outcome(&added, open), (false, true));
    }
}

#[test]
fn an_undecided_transaction_never_gets_the_commit_of_an_earlier_one() {
    for raises in [false, true] {
        let mut history = History::with_producer();
        let first = history.log.len();
        for place in [(0, 0), (0, 1)] {
            history.produce(place);
            let marker = history.end(true, raises);
            history.mark(place, marker);
            history.step(Step::Close { number: marker.number });
        }
        let last = history.produce((0, 0));
        for mask in 1..1u32 << (last - first + 1) {
            let lost: Vec<_> = (first..=last).filter(|index| (mask >> (index - first)) & 1 == 1).collect();
            assert!(!history.outcome(&lost, (0, 0)).0, "{raises} {lost:?}");
        }
    }
}

#[test]
fn a_refused_commit_does_not_override_a_lost_abort() {
    let mut history = History::with_producer();
    history.produce((0, 0));
    history.produce((0, 1));
    let holder = history.transaction().holder;
    let aborted = history.step(Step::Abort { number: 1 });
    history.mark((0, 0), history.transaction().marker().unwrap());
    history.step(Step::End { holder, commits: true, raises: false });
    assert!(!history.outcome(&[aborted], (0, 1)).0);
}

#[test]
fn aborted_offsets_are_not_committed_with_the_next_transaction() {
    let mut history = History::with_producer();
    history.produce((0, 0));
    let sent = history.begin((0, 0));
    let marker = history.end(false, false);
    history.mark((0, 0), marker);
    history.step(Step::Close { number: marker.number });
    history.begin((0, 1));
    history.end(true, false);
    let (state, _) = history.without(&[sent - 1, sent + 1]);
    assert_eq!([0, 1].map(|number| committed(&state, (0, number))), [None, Some(7)]);
}

mod fuzz {
    use super::History;

    #[test]
    fn no_audit_event_panics_a_salvage() {
        let mut history = History::default();
        history.acls("p, root, orders, consume, deny\np, root, cluster, admin", "");
        let sample = history.audit[&0].to_string();
        lsfs_proof::fuzz_target(&[sample], |input| {
            if let Ok(event) = serde_json::from_slice(input) {
                history.audit.insert(0, event);
                history.without(&[0]);
            }
        });
    }
}

#[test]
fn a_lost_quota_change_is_redone_from_its_audit_event() {
    let (mut history, mut indexes) = (History::default(), Vec::new());
    history.token("root", false);
    for (user, rate) in [("a", Some(1)), ("b", Some(2)), ("a", None), ("b", Some(3))] {
        let entry = crate::meta::quotas::tests::entry(Some(user), None, rate);
        let event = sign(entry.audit_event(), 1, history.log.len() as u64);
        history.audit.insert(history.audit.len() as u64, serde_json::from_str(&event).unwrap());
        indexes.push(history.write(QuotaChange { entry, event: Some(event) }));
    }
    for lost in indexes {
        let (state, report) = history.without(&[lost]);
        assert_eq!(state.quotas, history.state.quotas);
        assert!(report.contains("quota.alter"), "{report}");
    }
}

#[test]
fn a_lost_throttle_change_is_redone_from_its_audit_event() {
    let (mut history, mut indexes) = (History::default(), Vec::new());
    history.token("root", false);
    for (node, rate) in [(None, Some(1)), (Some(1), Some(2)), (None, None), (Some(1), Some(3))] {
        let entry = crate::meta::throttles::tests::entry(node, rate);
        let event = sign(entry.audit_event(), 1, history.log.len() as u64);
        history.audit.insert(history.audit.len() as u64, serde_json::from_str(&event).unwrap());
        indexes.push(history.write(ThrottleChange { entry, event: Some(event) }));
    }
    for lost in indexes {
        let (state, report) = history.without(&[lost]);
        assert_eq!(state.throttles, history.state.throttles);
        assert!(report.contains("throttle.alter"), "{report}");
    }
}

#[test]
fn lost_group_settings_are_redone_from_their_audit_event() {
    let (mut history, mut indexes) = (History::default(), Vec::new());
    history.token("root", false);
    for (id, limit) in [("a", Some("2")), ("b", Some("3")), ("a", None), ("b", Some("4"))] {
        let changes = [("share.delivery.count.limit".to_string(), limit.map(str::to_string))].into();
        let change =
            crate::meta::group_change::GroupChange::Settings { id: id.to_string(), changes, event: None };
        let event = sign(change.audit_event(&history.state).unwrap(), 1, history.log.len() as u64);
        history.audit.insert(history.audit.len() as u64, serde_json::from_str(&event).unwrap());
        indexes.push(history.write(change.with_event(&event).unwrap()));
    }
    for lost in indexes {
        let (state, report) = history.without(&[lost]);
        assert_eq!(["a", "b"].map(|id| state.group_settings(id).delivery_count_limit()), [5, 4]);
        assert!(report.contains("group.alter"), "{report}");
    }
}

#[test]
fn a_save_counts_without_its_take_unless_its_owner_was_replaced() {
    let mut history = History::default();
    history.create("t", 1);
    let (group, place) = (|| "g".to_string(), (history.state.topic("t").unwrap().id, 0));
    let take = |owner| ShareChange::Take { group: group(), place, owner, start_offset: Some(0), now_ms: 1 };
    let save = |owner, number, start_offset| {
        let state = ShareState { start_offset, ranges: Vec::new() };
        ShareChange::Save {
            saves: vec![ShareSave { group: group(), place, owner, number, state }],
            now_ms: 1,
        }
    };
    let changes = [take(1), save(1, 1, 3), take(2), save(2, 1, 9), save(1, 2, 4)];
    let indexes = changes.map(|change| history.write(change));
    for lost in &indexes[..3] {
        assert_eq!(committed(&history.without(&[*lost]).0, place), Some(9), "{lost}");
    }
}
