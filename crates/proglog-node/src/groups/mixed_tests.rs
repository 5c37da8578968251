//! Clients of both protocols against a group that changes its protocol, with the state of the metadata log read back after each write.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use lsfs_proof::Choices;

use super::group::{ClassicSnapshot, Group, Joining};
use super::migration::plan_downgrade;
use super::reconciling::{Heartbeat, JOINS, Topics};
use super::view::written;
use super::{CONSUMER, Caller, GroupFault};
use crate::meta::{AssignedGroup, GenerationStamp, GroupChange, MetaCommand, MetaState, Place};

const PARTITIONS: u32 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Eager,
    Cooperative,
    Modern,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Join,
    Sync,
    Heartbeat,
}

#[derive(Debug)]
struct Client {
    kind: Kind,
    id: String,
    instance_id: Option<String>,
    epoch: i32,
    owned: BTreeSet<Place>,
    next: Step,
}

fn topics() -> Topics {
    [("t".to_string(), (0, PARTITIONS))].into()
}

/// A subscription of version 1, or an assignment.
fn encoded(is_subscription: bool, places: &BTreeSet<Place>, user_data: &'static [u8]) -> Bytes {
    let (topic, user_data) = ("t".to_string(), Bytes::from_static(user_data));
    Bytes::from(written(1, |out| {
        if is_subscription {
            out.put(&vec![topic.clone()]);
            out.put(&user_data);
        }
        out.put(&1_i32);
        out.put(&topic);
        out.put(&places.iter().map(|(_, number)| *number as i32).collect::<Vec<_>>());
        if !is_subscription {
            out.put(&user_data);
        }
    }))
}

impl Client {
    fn new(kind: Kind, id: String, instance_id: Option<String>) -> Client {
        Client { kind, id, instance_id, epoch: JOINS, owned: BTreeSet::new(), next: Step::Join }
    }

    fn joining(&self) -> Joining {
        Joining {
            member_id: if self.epoch == JOINS { String::new() } else { self.id.clone() },
            instance_id: self.instance_id.clone(),
            protocol_type: CONSUMER.to_string(),
            protocols: vec![("range".to_string(), encoded(true, &self.owned, b""))],
            session_timeout: Duration::from_secs(9),
            ..Joining::default()
        }
    }

    fn caller(&self) -> Caller<'_> {
        Caller { member_id: &self.id, instance_id: self.instance_id.as_deref(), generation: self.epoch }
    }

    /// Sends its next request. If the answer is lost, it sends the same one again.
    fn call(&mut self, group: &mut AssignedGroup, hears: bool) {
        match self.next {
            _ if self.kind == Kind::Modern => {
                let beat = Heartbeat {
                    member_id: self.id.clone(),
                    epoch: self.epoch,
                    instance_id: self.instance_id.clone(),
                    topics: Some(["t".to_string()].into()),
                    owned: Some(self.owned.clone()),
                    ..Heartbeat::default()
                };
                let mut changed = group.clone();
                match changed.hear(&beat, BTreeSet::new(), &topics()).map(|()| *group = changed) {
                    Ok(()) if hears => {
                        let member = &group.members[&self.id];
                        (self.epoch, self.owned) = (member.epoch, member.granted.keys().copied().collect());
                    }
                    Ok(()) => {}
                    Err(GroupFault::FencedEpoch) => (self.epoch, self.owned) = (JOINS, BTreeSet::new()),
                    Err(fault) => panic!("{fault}"),
                }
            }
            Step::Join => {
                self.owned.retain(|_| self.kind == Kind::Cooperative);
                let joined = group.join_classic(self.joining(), self.id.clone(), false, &topics()).unwrap();
                if hears || self.epoch == JOINS {
                    (self.epoch, self.next) = (joined.generation, Step::Sync);
                }
            }
            _ if !hears => {}
            Step::Sync => match group.sync_classic(&self.caller(), (Some(CONSUMER), Some("range"))) {
                Ok(member) => {
                    let assigned = member.granted.keys().copied().collect();
                    self.next = if self.owned.is_subset(&assigned) { Step::Heartbeat } else { Step::Join };
                    self.owned = assigned;
                }
                Err(fault) => {
                    assert_eq!(fault, GroupFault::Rebalancing);
                    self.next = Step::Join;
                }
            },
            Step::Heartbeat if group.must_rejoin(group.classic_member(&self.caller()).unwrap()) => {
                self.next = Step::Join
            }
            Step::Heartbeat => {}
        }
    }
}

/// A classic group in generation 3. Some cooperative members have not yet heard that they lose a partition.
fn classic_group(choices: &mut Choices, kind: Kind) -> (Vec<Client>, ClassicSnapshot) {
    let (mut clients, mut members) = (Vec::new(), Vec::new());
    for at in 0..3 {
        let mut client = Client::new(kind, format!("first {at}"), (at > 0).then(|| at.to_string()));
        client.owned = (0..PARTITIONS).filter(|number| number % 3 == at).map(|number| (0, number)).collect();
        (client.epoch, client.next) = (3, Step::Heartbeat);
        let mut assigned = client.owned.clone();
        if kind == Kind::Cooperative && choices.below(2) == 0 {
            assigned.pop_last();
            client.next = Step::Sync;
        }
        members.push((client.joining(), encoded(false, &assigned, b"")));
        clients.push(client);
    }
    (clients, ClassicSnapshot { generation: 3, protocol: "range".to_string(), members })
}

fn apply(state: &mut MetaState, change: GroupChange) -> bool {
    let is_applied = state.change_group(change).is_ok();
    assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(&*state));
    is_applied
}

fn upgrade(group: AssignedGroup, upgrades: GenerationStamp) -> GroupChange {
    let (id, classic) = ("g".to_string(), group.classic_members());
    GroupChange::Members { id, now_ms: 1, group, gone: BTreeSet::new(), classic, upgrades: Some(upgrades) }
}

fn state_with_topic() -> MetaState {
    let mut state = MetaState::default();
    state
        .apply(MetaCommand::CreateTopic {
            name: "t".to_string(),
            partitions: PARTITIONS,
            settings: Vec::new(),
        })
        .unwrap();
    state
}

#[test]
fn no_partition_has_two_owners_while_a_group_changes_its_protocol() {
    for seed in 0..300 {
        let (choices, classic) =
            (&mut Choices::new(seed), [Kind::Eager, Kind::Cooperative][seed as usize % 2]);
        let ((mut clients, snapshot), mut group) =
            (classic_group(choices, classic), AssignedGroup::default());
        group.upgrade(snapshot, &topics()).unwrap();
        clients.push(Client::new(Kind::Modern, "new".to_string(), None));
        clients[3].call(&mut group, true);
        for round in 0..120 {
            let at = choices.below(4) as usize;
            if choices.below(15) == 0 {
                // It is restarted. A static classic member does not leave, and any member may replace it.
                let (old, kind) = (&clients[at], [classic, Kind::Modern][choices.below(2) as usize]);
                if old.instance_id.is_none() || old.kind == Kind::Modern {
                    group.members.remove(&old.id);
                    group.assign(&topics());
                }
                clients[at] = Client::new(kind, round.to_string(), old.instance_id.clone());
            }
            clients[at].call(&mut group, choices.below(4) > 0);
            let owned: Vec<_> = clients.iter().flat_map(|client| &client.owned).collect();
            assert_eq!(BTreeSet::from_iter(&owned).len(), owned.len(), "seed {seed}: {clients:?}");
        }
        (0..15).for_each(|_| clients.iter_mut().for_each(|client| client.call(&mut group, true)));
        let shares: Vec<_> = clients.iter().map(|client| client.owned.len()).collect();
        assert!(group.state() == "Stable" && !shares.contains(&0), "seed {seed}: {clients:?}");
        assert_eq!(shares.iter().sum::<usize>(), PARTITIONS as usize, "seed {seed}");

        let state = &mut state_with_topic();
        assert!(apply(state, upgrade(group, GenerationStamp::default())));
        let downgrade = plan_downgrade(state, "g");
        assert_eq!(downgrade.is_some(), clients.iter().all(|client| client.kind == classic), "seed {seed}");
        let Some(downgrade) = downgrade else { continue };
        assert!(apply(state, downgrade.clone()) && !apply(state, downgrade));
        let mut group = Group::new(&state.group("g").unwrap().generation, Duration::ZERO);
        for client in &clients {
            assert_eq!(client.caller().check(&group), Ok(()), "seed {seed}");
            assert_eq!(group.heartbeat(Duration::ZERO, &client.id), Err(GroupFault::Rebalancing));
        }
    }
}

#[test]
fn an_upgrade_is_refused_after_another_generation_was_saved() {
    let (state, mut group) = (&mut state_with_topic(), AssignedGroup::default());
    group.upgrade(classic_group(&mut Choices::new(0), Kind::Eager).1, &topics()).unwrap();
    let mut stamps = Vec::new();
    for id in ["a static member", "its successor"] {
        let members = vec![crate::meta::GroupMember { id: id.to_string(), ..Default::default() }];
        let generation = crate::meta::Generation { number: 3, members, ..Default::default() };
        stamps.push(GenerationStamp::of(&generation));
        state.apply(MetaCommand::SetGeneration { group: "g".to_string(), generation }).unwrap();
    }
    let applied: Vec<_> =
        stamps.into_iter().map(|stamp| apply(state, upgrade(group.clone(), stamp))).collect();
    assert_eq!((applied, state.members_of("g")), (vec![false, true], 3));
}

#[test]
fn the_user_data_of_a_sticky_assignor_does_not_prevent_an_upgrade() {
    let (mut snapshot, mut group) =
        (classic_group(&mut Choices::new(0), Kind::Eager).1, AssignedGroup::default());
    snapshot.protocol = "cooperative-sticky".to_string();
    snapshot.members[0].1 = encoded(false, &[(0, 3)].into(), b"the previous assignment");
    group.upgrade(snapshot, &topics()).unwrap();
    assert_eq!(group.members["first 0"].granted, [((0, 3), 3)].into());
}

#[test]
fn a_group_that_the_server_cannot_assign_is_not_upgraded() {
    let snapshot = || classic_group(&mut Choices::new(0), Kind::Eager).1;
    let (mut of_connect, mut with_data) = (snapshot(), snapshot());
    of_connect.members[0].0.protocol_type = "connect".to_string();
    with_data.members[1].1 = encoded(false, &BTreeSet::new(), b"tasks");
    for snapshot in [of_connect, with_data] {
        assert!(matches!(
            AssignedGroup::default().upgrade(snapshot, &topics()),
            Err(GroupFault::NotUpgradable(_))
        ));
    }
}
