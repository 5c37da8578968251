//! Classic members of a group whose partitions the server assigns, and the conversions between the two kinds of groups. It is pure.
//!
//! A classic member is reconciled when it joins, with its generation as its epoch, and a heartbeat tells it when to join again.
//! None of them leads. The invariant of `reconciling` holds across both conversions.

use std::collections::{BTreeMap, BTreeSet};

use super::group::{ClassicSnapshot, Joined, Joining, millis};
use super::reconciling::{Heartbeat, JOINS, Topics};
use super::subscriptions::{
    TopicPartitions, decode_assignment, decode_plain_assignment, decode_subscription,
};
use super::{CONSUMER, Caller, GroupFault};
use crate::meta::{AssignedGroup, AssignedMember, ClassicMember, Place, Subscription};

/// The user data in their assignments only helps the next leader to move few partitions. librdkafka and Sarama send some.
const STICKY_ASSIGNORS: [&str; 2] = ["sticky", "cooperative-sticky"];

/// The partitions that exist.
fn places(listed: TopicPartitions, topics: &Topics) -> BTreeSet<Place> {
    let known = listed.into_iter().filter_map(|(name, numbers)| Some((*topics.get(&name)?, numbers)));
    let of_topic = |((id, count), numbers): ((u32, u32), Vec<i32>)| {
        numbers.into_iter().map(move |number| (id, number as u32)).filter(move |(_, number)| *number < count)
    };
    known.flat_map(of_topic).collect()
}

/// What a classic member would say in KIP-848. `None` if it is no consumer.
fn translate(joining: &Joining, protocol: &str, topics: &Topics) -> Option<(Heartbeat, ClassicMember)> {
    let metadata = joining.says(protocol).or(joining.protocols.first().map(|(_, metadata)| metadata))?;
    let subscription = decode_subscription(metadata).ok().filter(|_| joining.protocol_type == CONSUMER)?;
    let beat = Heartbeat {
        member_id: joining.member_id.clone(),
        epoch: JOINS,
        instance_id: joining.instance_id.clone().filter(|id| !id.is_empty()),
        rack: subscription.rack,
        client_id: joining.client_id.clone(),
        host: joining.host.clone(),
        rebalance_timeout_ms: Some(millis(joining.rebalance_timeout)),
        topics: Some(subscription.topics.into_iter().collect()),
        owned: Some(places(subscription.owned, topics)),
        ..Heartbeat::default()
    };
    let protocols = joining.protocols.iter().map(|(name, _)| name.clone()).collect();
    Some((beat, ClassicMember { session_timeout_ms: millis(joining.session_timeout), protocols }))
}

impl AssignedGroup {
    /// Takes over the members of a classic group with their partitions.
    pub(super) fn upgrade(&mut self, classic: ClassicSnapshot, topics: &Topics) -> Result<(), GroupFault> {
        assert!(self.members.is_empty(), "a group has members of one kind before its upgrade");
        let (epoch, mut assigned) = (classic.generation, BTreeSet::new());
        let is_sticky = STICKY_ASSIGNORS.contains(&classic.protocol.as_str());
        let since = |places: BTreeSet<Place>| places.into_iter().map(|place| (place, epoch)).collect();
        for (joining, assignment) in classic.members {
            let (beat, member) = translate(&joining, &classic.protocol, topics)
                .ok_or(GroupFault::NotUpgradable("a member is no consumer"))?;
            let granted = decode_plain_assignment(&assignment)
                .or_else(|| decode_assignment(&assignment).ok().filter(|_| is_sticky))
                .ok_or(GroupFault::NotUpgradable(
                    "its assignor sends data of its own, which would be lost",
                ))?;
            let granted = places(granted, topics);
            let member = AssignedMember {
                instance_id: beat.instance_id,
                rack: beat.rack,
                client_id: beat.client_id,
                host: beat.host,
                rebalance_timeout_ms: millis(joining.rebalance_timeout),
                subscription: Subscription {
                    topics: beat.topics.unwrap_or_default(),
                    ..Subscription::default()
                },
                epoch,
                previous_epoch: epoch,
                target: granted.iter().copied().filter(|place| assigned.insert(*place)).collect(),
                granted: since(granted),
                revoked: since(beat.owned.unwrap_or_default()),
                classic: Some(member),
            };
            self.members.insert(beat.member_id, member);
        }
        // Between the two rebalances of the cooperative protocol, a member may still read partitions that nobody is assigned.
        self.members
            .values_mut()
            .for_each(|member| member.revoked.retain(|place, _| !assigned.contains(place)));
        // A group in its first rebalance has generation 0, which as an epoch would mean a join.
        (self.epoch, self.partitions) = (self.epoch.max(epoch).max(1), BTreeMap::new());
        Ok(())
    }

    pub(super) fn has_classic_members(&self) -> bool {
        self.members.values().any(|member| member.classic.is_some())
    }

    /// The protocol with which the group becomes a classic one, once all members are classic and in its epoch.
    pub(super) fn downgrade_protocol(&self) -> Option<&str> {
        let is_ready =
            |it: &AssignedMember| it.classic.is_some() && it.epoch == self.epoch && it.revoked.is_empty();
        let first = self.members.values().next().filter(|_| self.members.values().all(is_ready))?;
        first.classic.as_ref()?.protocols.iter().map(String::as_str).find(|name| self.all_support(name))
    }

    fn all_support(&self, protocol: &str) -> bool {
        let mut classic = self.members.values().filter_map(|member| member.classic.as_ref());
        classic.all(|member| member.protocols.iter().any(|name| name == protocol))
    }

    /// The id of the member that a classic request names. A request without a member id names whoever has the instance id.
    pub(super) fn find_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<&String, GroupFault> {
        let found = match instance_id.filter(|id| !id.is_empty()) {
            None => self.members.get_key_value(member_id),
            instance_id => {
                self.members.iter().find(|(_, member)| member.instance_id.as_deref() == instance_id)
            }
        };
        let (id, _) = found.ok_or(GroupFault::UnknownMember)?;
        if member_id.is_empty() || id == member_id { Ok(id) } else { Err(GroupFault::Fenced) }
    }

    /// Joins a classic member, as [`Group::join`](super::group::Group::join) does. After an error, the group must be dropped.
    pub(super) fn join_classic(
        &mut self,
        mut joining: Joining,
        new_id: String,
        must_return: bool,
        topics: &Topics,
    ) -> Result<Joined, GroupFault> {
        let (is_new, is_static) =
            (joining.member_id.is_empty(), joining.instance_id.as_ref().is_some_and(|id| !id.is_empty()));
        let known = match self.find_member(&joining.member_id, joining.instance_id.as_deref()).cloned() {
            Ok(id) if !is_new && self.members[&id].classic.is_none() => {
                return Err(GroupFault::UnknownMember);
            }
            Ok(id) => self.members.remove(&id),
            // The ids that were promised are not kept.
            Err(_) if is_new || !is_static && joining.member_id.len() <= i16::MAX as usize => None,
            Err(fault) => return Err(fault),
        };
        if is_new {
            joining.member_id = new_id;
        }
        let mut names = joining.protocols.iter().map(|(name, _)| name);
        let protocol = names.find(|name| self.all_support(name)).ok_or(GroupFault::Protocol)?.clone();
        let (mut beat, classic) = translate(&joining, &protocol, topics).ok_or(GroupFault::Protocol)?;
        if is_new && must_return && !is_static {
            return Err(GroupFault::ReturnWith(joining.member_id));
        }
        if is_new {
            beat.owned = Some(BTreeSet::new());
        }
        let member_id = joining.member_id;
        self.members.extend(known.map(|member| (member_id.clone(), member)));
        self.hear(&beat, BTreeSet::new(), topics)?;
        let member = self.members.get_mut(&member_id).expect("it has just joined");
        member.classic = Some(classic);
        Ok(Joined {
            generation: member.epoch,
            protocol_type: CONSUMER.to_string(),
            protocol,
            member_id,
            ..Joined::default()
        })
    }

    /// The classic member that calls, if it is in its present generation.
    pub(super) fn classic_member(&self, caller: &Caller<'_>) -> Result<&AssignedMember, GroupFault> {
        self.find_member(caller.member_id, caller.instance_id)?;
        let member = self.members.get(caller.member_id).filter(|member| member.classic.is_some());
        let member = member.ok_or(GroupFault::UnknownMember)?;
        if member.epoch == caller.generation { Ok(member) } else { Err(GroupFault::Generation) }
    }

    /// The member that asks for its partitions. One that has to give some up must hear that before it can join again.
    pub(super) fn sync_classic(
        &self,
        caller: &Caller<'_>,
        (kind, name): (Option<&str>, Option<&str>),
    ) -> Result<&AssignedMember, GroupFault> {
        let member = self.classic_member(caller)?;
        let mut supported = member.classic.iter().flat_map(|classic| &classic.protocols);
        if kind.is_some_and(|kind| kind != CONSUMER)
            || name.is_some_and(|name| !supported.any(|it| it == name))
        {
            return Err(GroupFault::Protocol);
        }
        if member.epoch != self.epoch && member.revoked.is_empty() {
            Err(GroupFault::Rebalancing)
        } else {
            Ok(member)
        }
    }

    /// Whether a classic member is behind the group, has partitions to give up, or can now get all that it waits for.
    pub(super) fn must_rejoin(&self, member: &AssignedMember) -> bool {
        let is_free = |place| {
            !self.members.values().any(|it| it.granted.contains_key(place) || it.revoked.contains_key(place))
        };
        let mut missing = member.target.iter().filter(|place| !member.granted.contains_key(place)).peekable();
        member.epoch != self.epoch
            || !member.revoked.is_empty()
            || missing.peek().is_some() && missing.all(is_free)
    }
}
