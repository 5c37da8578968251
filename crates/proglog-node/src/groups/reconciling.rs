//! What a heartbeat of KIP-848 does to its group. A pure state machine.
//!
//! **Invariant.** A partition is granted only after its owner has released it, or is gone.

use std::collections::{BTreeMap, BTreeSet};

use super::GroupFault;
use super::assignors::{ASSIGNORS, Share, range, uniform};
use crate::meta::{AssignedGroup, AssignedMember, Place};

/// Epochs by which a member joins and leaves. A static one can also pause, and keeps its partitions for a session.
pub const JOINS: i32 = 0;
pub const LEAVES: i32 = -1;
pub const PAUSES: i32 = -2;
const MEMBERS_MAX: usize = 10_000;

/// The id and the number of partitions of topics, by name.
pub(super) type Topics = BTreeMap<String, (u32, u32)>;

/// What a member says. What has not changed is `None`.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub member_id: String,
    pub epoch: i32,
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub host: String,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<String>>,
    pub pattern: Option<String>,
    pub assignor: Option<String>,
    pub owned: Option<BTreeSet<Place>>,
}

impl Heartbeat {
    /// Whether it says all, as a member does after an answer was lost.
    pub(super) fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some() && self.owned.is_some()
    }

    fn may_own(&self, partitions: &BTreeMap<Place, i32>) -> bool {
        partitions.keys().any(|place| self.owned.as_ref().is_none_or(|owned| owned.contains(place)))
    }
}

impl AssignedGroup {
    /// In Kafka's words.
    pub fn state(&self) -> &'static str {
        match self.members.values().all(|member| self.is_settled(member)) {
            _ if self.members.is_empty() => "Empty",
            true => "Stable",
            false => "Reconciling",
        }
    }

    fn is_settled(&self, member: &AssignedMember) -> bool {
        member.epoch == self.epoch && member.revoked.is_empty() && member.granted.len() == member.target.len()
    }

    /// The one that most members ask for.
    pub fn assignor(&self) -> &'static str {
        let wishes = self.members.values().filter_map(|member| member.subscription.assignor.as_deref());
        let [usual, other] = ASSIGNORS.map(|name| wishes.clone().filter(|wish| *wish == name).count());
        ASSIGNORS[usize::from(other > usual)]
    }

    /// Whether a heartbeat changes nothing, as long as the topics are the same.
    pub(super) fn is_routine(&self, beat: &Heartbeat) -> bool {
        let is_silent = beat.topics.is_none()
            && beat.pattern.is_none()
            && beat.assignor.is_none()
            && beat.rebalance_timeout_ms.is_none();
        let member = self
            .members
            .get(&beat.member_id)
            .filter(|member| member.classic.is_none())
            .filter(|member| beat.instance_id.is_none() || member.instance_id == beat.instance_id);
        is_silent && beat.epoch == self.epoch && member.is_some_and(|member| self.is_settled(member))
    }

    /// `matched` are the topics that fit the member's pattern. After an error, the group must be dropped.
    pub(super) fn hear(
        &mut self,
        beat: &Heartbeat,
        matched: BTreeSet<String>,
        topics: &Topics,
    ) -> Result<(), GroupFault> {
        let known = self.take_member(beat)?;
        let (wanted, mut member) =
            (known.as_ref().map(|known| known.subscription.clone()), known.unwrap_or_default());
        match beat.epoch {
            LEAVES => self.assign(topics),
            PAUSES => {
                (member.epoch, member.revoked) = (PAUSES, BTreeMap::new());
                self.members.insert(beat.member_id.clone(), member);
            }
            _ => {
                member.note(beat.clone(), matched);
                let wants_other = wanted.as_ref() != Some(&member.subscription);
                self.members.insert(beat.member_id.clone(), member);
                if wants_other {
                    self.assign(topics);
                } else {
                    self.follow_topics(topics);
                }
                self.reconcile(beat, topics);
            }
        }
        Ok(())
    }

    /// Takes out the member that calls, or the one whose place it takes. `None` if it is new.
    fn take_member(&mut self, beat: &Heartbeat) -> Result<Option<AssignedMember>, GroupFault> {
        let of_instance = self
            .members
            .iter()
            .find(|(_, member)| beat.instance_id.is_some() && member.instance_id == beat.instance_id);
        let id = match of_instance {
            Some((id, _)) if *id == beat.member_id => id,
            Some(_) if beat.epoch != JOINS || self.members.contains_key(&beat.member_id) => {
                return Err(GroupFault::Fenced);
            }
            Some((id, member)) if member.epoch == PAUSES || member.classic.is_some() => id,
            Some(_) => return Err(GroupFault::Unreleased),
            None if beat.instance_id.is_some() && beat.epoch != JOINS => {
                return Err(GroupFault::UnknownMember);
            }
            None => &beat.member_id,
        };
        let has_missed_answer = |member: &AssignedMember| {
            let is_granted = |place| member.granted.contains_key(place);
            beat.epoch == member.previous_epoch
                && member.epoch != PAUSES
                && beat.owned.as_ref().is_some_and(|owned| owned.iter().all(is_granted))
        };
        match self.members.remove(&id.clone()) {
            None if beat.epoch != JOINS => Err(GroupFault::UnknownMember),
            Some(member) if beat.epoch != JOINS && member.classic.is_some() => Err(GroupFault::UnknownMember),
            None if self.members.len() >= MEMBERS_MAX => Err(GroupFault::Full),
            Some(member)
                if beat.epoch > JOINS && beat.epoch != member.epoch && !has_missed_answer(&member) =>
            {
                Err(GroupFault::FencedEpoch)
            }
            member => Ok(member),
        }
    }

    fn partitions_in(&self, topics: &Topics) -> BTreeMap<u32, u32> {
        let names = self.members.values().flat_map(|member| member.subscription.names());
        names.filter_map(|name| topics.get(name).copied()).collect()
    }

    /// Begins an epoch if topics of the members have come, grown or gone.
    pub(super) fn follow_topics(&mut self, topics: &Topics) {
        if self.partitions != self.partitions_in(topics) {
            self.assign(topics);
        }
    }

    /// Begins an epoch with new targets.
    pub(super) fn assign(&mut self, topics: &Topics) {
        // As in Kafka, the first epoch is that of the empty group.
        (self.epoch, self.partitions) = (self.epoch.max(1).saturating_add(1), self.partitions_in(topics));
        let assignor = if self.assignor() == ASSIGNORS[0] { uniform } else { range };
        let mut members: Vec<_> = self.members.values_mut().collect();
        // A static member comes back with another id.
        members.sort_by(|one, other| one.instance_id.cmp(&other.instance_id));
        let shares = members.into_iter().map(|AssignedMember { subscription, target, .. }| Share {
            topics: subscription.names().filter_map(|name| Some(topics.get(name)?.0)).collect(),
            target,
        });
        assignor(&self.partitions, &mut shares.collect::<Vec<_>>());
    }

    /// Takes a member one step towards its target: first it gives up, and then it gets what is free.
    fn reconcile(&mut self, beat: &Heartbeat, topics: &Topics) {
        let others = self.members.iter().filter(|(id, _)| **id != beat.member_id);
        let held: BTreeSet<Place> =
            others.flat_map(|(_, other)| other.granted.keys().chain(other.revoked.keys())).copied().collect();
        let Some(member) = self.members.get_mut(&beat.member_id) else { return };
        if beat.may_own(&member.revoked) {
            // While it gives up partitions, it only loses the topics from which it has unsubscribed.
            let subscribed: BTreeSet<u32> =
                member.subscription.names().filter_map(|name| Some(topics.get(name)?.0)).collect();
            member
                .revoked
                .extend(member.granted.iter().filter(|((topic, _), _)| !subscribed.contains(topic)));
            member.granted.retain(|(topic, _), _| subscribed.contains(topic));
            return;
        }
        (member.granted, member.revoked) = std::mem::take(&mut member.granted)
            .into_iter()
            .partition(|(place, _)| member.target.contains(place));
        if beat.may_own(&member.revoked) {
            return;
        }
        member.revoked.clear();
        if member.epoch != self.epoch {
            (member.previous_epoch, member.epoch) = (beat.epoch, self.epoch);
        }
        for free in member.target.difference(&held) {
            member.granted.entry(*free).or_insert(self.epoch);
        }
    }
}

impl AssignedMember {
    fn note(&mut self, beat: Heartbeat, matched: BTreeSet<String>) {
        let wanted = &mut self.subscription;
        if beat.epoch == JOINS {
            (*wanted, self.instance_id, self.classic) = (Default::default(), beat.instance_id, None);
        }
        (self.client_id, self.host, wanted.matched) = (beat.client_id, beat.host, matched);
        self.rack = beat.rack.or(self.rack.take());
        self.rebalance_timeout_ms = beat.rebalance_timeout_ms.unwrap_or(self.rebalance_timeout_ms);
        wanted.topics = beat.topics.unwrap_or(std::mem::take(&mut wanted.topics));
        wanted.pattern = beat.pattern.unwrap_or(std::mem::take(&mut wanted.pattern));
        wanted.assignor = beat.assignor.or(wanted.assignor.take());
    }
}

#[cfg(test)]
mod tests {
    use lsfs_proof::Choices;

    use super::*;

    /// A member as it sees itself, which hears only some of its answers.
    fn call(group: &mut AssignedGroup, member: &mut Heartbeat, topics: &Topics, hears: bool) {
        let mut changed = group.clone();
        match changed.hear(member, BTreeSet::new(), topics).map(|()| *group = changed) {
            Ok(()) if member.epoch >= JOINS && !hears => {}
            Ok(()) if member.epoch >= JOINS => {
                let told = &group.members[&member.member_id];
                (member.epoch, member.owned) = (told.epoch, Some(told.granted.keys().copied().collect()));
            }
            _ => (member.epoch, member.owned) = (JOINS, Some(BTreeSet::new())),
        }
    }

    fn member(number: u64, assignor: &str) -> Heartbeat {
        let (topics, owned) = (Some(["a".to_string(), "b".to_string()].into()), Some(BTreeSet::new()));
        let instance_id = number.is_multiple_of(2).then(|| number.to_string());
        Heartbeat {
            member_id: number.to_string(),
            instance_id,
            assignor: Some(assignor.to_string()),
            topics,
            owned,
            ..Heartbeat::default()
        }
    }

    fn settle(group: &mut AssignedGroup, members: &mut [Heartbeat], topics: &Topics) -> Vec<BTreeSet<Place>> {
        (0..5).for_each(|_| members.iter_mut().for_each(|member| call(group, member, topics, true)));
        assert_eq!(group.state(), "Stable");
        members.iter().map(|member| member.owned.clone().unwrap()).collect()
    }

    fn topics(a: u32, b: u32) -> Topics {
        [("a".to_string(), (0, a)), ("b".to_string(), (1, b))].into()
    }

    #[test]
    fn no_partition_ever_has_two_owners_and_each_gets_one() {
        for seed in 0..100 {
            let (mut choices, mut group, mut count) = (Choices::new(seed), AssignedGroup::default(), 1);
            let mut members: Vec<_> =
                (0..5).map(|number| member(number, ASSIGNORS[seed as usize % 2])).collect();
            for _ in 0..100 {
                let at = choices.below(5) as usize;
                match choices.below(20) {
                    0 => members[at].epoch = LEAVES,
                    1 if members[at].instance_id.is_some() => members[at].epoch = PAUSES,
                    2 if at > 0 => {
                        members[at].topics = Some([["a", "b"][choices.below(2) as usize].to_string()].into())
                    }
                    3 => count += 1,
                    _ => {}
                }
                call(&mut group, &mut members[at], &topics(count, 7), choices.below(4) > 0);
                let owned: Vec<_> = members.iter().flat_map(|member| member.owned.iter().flatten()).collect();
                assert_eq!(BTreeSet::from_iter(&owned).len(), owned.len(), "seed {seed}");
            }
            let owned = settle(&mut group, &mut members, &topics(count, 7));
            assert_eq!(owned.iter().flatten().count() as u32, count + 7, "seed {seed}");
        }
    }

    #[test]
    fn a_new_member_gets_its_share_and_nothing_else_moves() {
        let (mut group, mut members) =
            (AssignedGroup::default(), [0, 1, 2].map(|number| member(number, "uniform")));
        let before = settle(&mut group, &mut members[..2], &topics(6, 6));
        let after = settle(&mut group, &mut members, &topics(6, 6));
        assert!(after.iter().all(|owned| owned.len() == 4), "{after:?}");
        assert!(before.iter().zip(&after).all(|(before, after)| after.is_subset(before)));
    }

    #[test]
    fn a_member_that_gives_up_partitions_loses_a_topic_from_which_it_unsubscribes() {
        let (mut group, [mut first, mut second]) =
            (AssignedGroup::default(), [1, 3].map(|number| member(number, "range")));
        call(&mut group, &mut first, &topics(2, 2), true);
        call(&mut group, &mut second, &topics(2, 2), true);
        call(&mut group, &mut first, &topics(2, 2), false);
        first.topics = Some(["a".to_string()].into());
        call(&mut group, &mut first, &topics(2, 2), true);
        assert_eq!((first.owned, group.members["1"].revoked.len()), (Some([(0, 0)].into()), 3));
    }

    #[test]
    fn ranges_of_two_topics_go_together() {
        let owned = settle(
            &mut AssignedGroup::default(),
            &mut [1, 3].map(|number| member(number, "range")),
            &topics(3, 3),
        );
        assert_eq!(owned, [[(0, 0), (0, 1), (1, 0), (1, 1)].into(), [(0, 2), (1, 2)].into()]);
    }
}
