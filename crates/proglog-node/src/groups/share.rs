//! Coordinates the members of share groups (KIP-932).
//!
//! Each member gets all partitions of its topics, and nothing is revoked. So the metadata log has only its subscription and its epoch,
//! whatever the number of partitions. Sessions are in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::reconciling::{JOINS, LEAVES};
use super::{Coordinator, GROUP_BYTES_MAX, GroupFault};
use crate::meta::{AssignedChange, AssignedGroup, AssignedMember, GROUP_LEVEL, MetaState};

/// The longest id of a share group. Each save of acknowledgements repeats it.
pub const SHARE_ID_BYTES_MAX: usize = 255;
/// The most that Kafka can be configured to take.
const MEMBERS_MAX: usize = 1000;
/// What the members of all share groups can take of the metadata log's state.
const BYTES_MAX: usize = 16 << 20;
/// A larger group grows only within the first half of that, so that a few of them do not lock all others out.
const SMALL_GROUP_BYTES: usize = 64 << 10;
/// What a member and a text take there, beside the letters.
const MEMBER_BYTES: usize = 128;
const TEXT_BYTES: usize = 4;
const GROUPS_EXPIRED_AT_ONCE: usize = 16;

/// What a member of a share group says. What has not changed is `None`.
#[derive(Clone, Debug, Default)]
pub struct ShareHeartbeat {
    pub member_id: String,
    pub epoch: i32,
    pub rack: Option<String>,
    pub client_id: String,
    pub host: String,
    pub topics: Option<BTreeSet<String>>,
}

/// The answer to it.
#[derive(Debug, PartialEq, Eq)]
pub struct ShareHeard {
    pub epoch: i32,
    /// The number of partitions by topic id, if the member may not know them.
    pub assignment: Option<BTreeMap<u32, u32>>,
    pub interval: Duration,
}

#[derive(Default)]
pub(super) struct ShareSessions {
    term: u64,
    /// When the sessions end, by group and member. A new timeout counts from the next heartbeat, which brings the new interval.
    deadlines: BTreeMap<String, BTreeMap<String, Instant>>,
    /// What all members take at most. It is counted anew with each look for late ones.
    bytes: usize,
    /// The table of share partitions has no room for another group.
    is_crowded: bool,
}

impl ShareSessions {
    fn count(&mut self, state: &MetaState) {
        self.bytes = share_groups(state).map(|(_, group)| bytes_of(group)).sum();
        self.is_crowded = state.share_budgets().has_too_many_partitions;
    }

    /// Lets the members of a group take more.
    fn take_room(&mut self, had: usize, wanted: usize, is_new: bool) -> Result<(), GroupFault> {
        let more = wanted.saturating_sub(had);
        let most = if wanted > SMALL_GROUP_BYTES { BYTES_MAX / 2 } else { BYTES_MAX };
        if is_new && self.is_crowded || more > 0 && (wanted > GROUP_BYTES_MAX || self.bytes + more > most) {
            return Err(GroupFault::Full);
        }
        self.bytes += more;
        Ok(())
    }

    /// The members that were silent for too long. Forgets those that are gone, and begins the sessions of those that are new here.
    fn late_in(&mut self, state: &MetaState, id: &str, group: &AssignedGroup) -> BTreeSet<String> {
        let (now, timeout) = (Instant::now(), state.group_settings(id).share_session_timeout());
        let deadlines = self.deadlines.entry(id.to_string()).or_default();
        deadlines.retain(|member, _| group.members.contains_key(member));
        let is_late = |member: &&String| *deadlines.entry((*member).clone()).or_insert(now + timeout) < now;
        group.members.keys().filter(is_late).cloned().collect()
    }
}

/// The share groups that have members.
fn share_groups(state: &MetaState) -> impl Iterator<Item = (&String, &AssignedGroup)> {
    state.assigned_groups().iter().filter(|(id, group)| !group.members.is_empty() && state.is_share_group(id))
}

/// The number of partitions of these topics, by topic id.
fn partition_counts<'a>(
    state: &MetaState,
    topics: impl IntoIterator<Item = &'a String>,
) -> BTreeMap<u32, u32> {
    topics
        .into_iter()
        .filter_map(|name| state.topic(name))
        .map(|topic| (topic.id, topic.partitions))
        .collect()
}

/// The number of partitions that a member of a share group reads, by topic id.
pub fn share_assignment(state: &MetaState, member: &AssignedMember) -> BTreeMap<u32, u32> {
    partition_counts(state, &member.subscription.topics)
}

/// The number of partitions that any member of a share group reads, by topic id.
pub fn share_subscriptions(state: &MetaState, group: &AssignedGroup) -> BTreeMap<u32, u32> {
    partition_counts(state, group.members.values().flat_map(|member| &member.subscription.topics))
}

fn bytes_of(group: &AssignedGroup) -> usize {
    let of_member = |(id, member): (&String, &AssignedMember)| {
        let texts =
            [id, &member.client_id].into_iter().chain(&member.rack).chain(&member.subscription.topics);
        MEMBER_BYTES + texts.map(|text| TEXT_BYTES + text.len()).sum::<usize>()
    };
    group.members.iter().map(of_member).sum()
}

fn begin_epoch(group: &mut AssignedGroup, state: &MetaState) {
    // As in Kafka, the first epoch is that of the empty group.
    group.epoch = group.epoch.max(1).saturating_add(1);
    group.partitions = share_subscriptions(state, group);
}

/// Whether a heartbeat changes nothing, and its member knows its partitions. `None` if there is no such member.
fn is_routine(state: &MetaState, id: &str, beat: &ShareHeartbeat) -> Option<bool> {
    let group = state.assigned_groups().get(id).filter(|_| state.is_share_group(id))?;
    let member = group.members.get(&beat.member_id)?;
    let is_known = |(id, count)| group.partitions.get(&id) == Some(&count);
    Some(
        beat.topics.is_none()
            && (beat.rack.is_none() || beat.rack == member.rack)
            && [member.epoch, group.epoch] == [beat.epoch; 2]
            && share_assignment(state, member).into_iter().all(is_known)
            && group.partitions.keys().all(|id| state.name_of(*id).is_some()),
    )
}

/// Applies a heartbeat, and returns the member's epoch and assignment.
fn hear(
    group: &mut AssignedGroup,
    state: &MetaState,
    beat: ShareHeartbeat,
) -> Result<(i32, Option<BTreeMap<u32, u32>>), GroupFault> {
    let mut member = match group.members.remove(&beat.member_id) {
        None if beat.epoch != JOINS => return Err(GroupFault::UnknownMember),
        None if group.members.len() >= MEMBERS_MAX => return Err(GroupFault::Full),
        // A member that has missed an answer still has the previous epoch.
        Some(known) if beat.epoch > JOINS && ![known.epoch, known.previous_epoch].contains(&beat.epoch) => {
            return Err(GroupFault::FencedEpoch);
        }
        known => known.unwrap_or_default(),
    };
    if beat.epoch == LEAVES {
        begin_epoch(group, state);
        return Ok((LEAVES, None));
    }
    let is_full = beat.topics.is_some();
    let new_topics = beat.topics.filter(|topics| *topics != member.subscription.topics);
    let is_new = new_topics.is_some() || member.epoch == JOINS;
    member.subscription.topics = new_topics.unwrap_or(member.subscription.topics);
    (member.client_id, member.host, member.rack) = (beat.client_id, beat.host, beat.rack.or(member.rack));
    let assignment = share_assignment(state, &member);
    group.members.insert(beat.member_id.clone(), member);
    if is_new || group.partitions != share_subscriptions(state, group) {
        begin_epoch(group, state);
    }
    let epoch = group.epoch;
    if let Some(member) = group.members.get_mut(&beat.member_id).filter(|member| member.epoch != epoch) {
        (member.previous_epoch, member.epoch) = (beat.epoch, epoch);
    }
    Ok((epoch, (is_full || epoch != beat.epoch).then_some(assignment)))
}

impl Coordinator {
    /// Refuses the requests of share groups at other nodes, and until all nodes know them.
    pub fn check_share_coordinator(&self) -> Result<(), GroupFault> {
        // First, since another node may not have heard of the level yet, and that error ends a client.
        self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        if self.meta.read(MetaState::level) < GROUP_LEVEL { Err(GroupFault::ShareLevel) } else { Ok(()) }
    }

    /// Refuses a request of consumer groups that names a share group.
    pub fn check_not_share(&self, id: &str) -> Result<(), GroupFault> {
        match self.meta.read(|state| state.is_share_group(id)) {
            true => self.check_share_coordinator().and(Err(GroupFault::IsShareGroup)),
            false => Ok(()),
        }
    }

    /// With a new leader of the metadata log, all sessions begin anew.
    fn share_sessions(&self) -> Result<MutexGuard<'_, ShareSessions>, GroupFault> {
        let term = self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        let mut sessions = lock(&self.share_sessions);
        if sessions.term != term {
            *sessions = ShareSessions { term, ..ShareSessions::default() };
            self.meta.read(|state| sessions.count(state));
        }
        Ok(sessions)
    }

    /// Lets a member of a share group join, stay or leave. The first one creates the group.
    pub async fn share_heartbeat(&self, id: &str, beat: ShareHeartbeat) -> Result<ShareHeard, GroupFault> {
        let (member_id, joins) = (beat.member_id.clone(), beat.epoch == JOINS);
        let (timeout, interval) = self.meta.read(|state| {
            let settings = state.group_settings(id);
            (settings.share_session_timeout(), settings.share_heartbeat_interval())
        });
        let note_heard = || {
            let mut sessions = self.share_sessions()?;
            let deadlines = sessions.deadlines.entry(id.to_string()).or_default();
            deadlines.insert(member_id.clone(), Instant::now() + timeout);
            Ok::<(), GroupFault>(())
        };
        let is_routine = self.meta.read(|state| is_routine(state, id, &beat));
        if is_routine.is_some() {
            // It lives, even if its new epoch cannot be written.
            note_heard()?;
        }
        let (epoch, assignment) = match is_routine {
            Some(true) => (beat.epoch, None),
            _ => {
                let _turn = self.heartbeats.turn(id).await;
                let heard =
                    self.change_share_group(id, joins, |group, state| hear(group, state, beat)).await?;
                note_heard()?;
                heard
            }
        };
        let interval = if epoch == LEAVES { Duration::ZERO } else { interval };
        Ok(ShareHeard { epoch, assignment, interval })
    }

    /// Creates a share group without members, unless it exists.
    pub async fn create_share_group(&self, id: &str) -> Result<(), GroupFault> {
        let _turn = self.heartbeats.turn(id).await;
        self.change_share_group(id, true, |_, _| Ok(())).await
    }

    /// Changes a copy of a share group, and writes what is different. The caller has the group's turn.
    async fn change_share_group<T>(
        &self,
        id: &str,
        may_create: bool,
        change: impl FnOnce(&mut AssignedGroup, &MetaState) -> Result<T, GroupFault>,
    ) -> Result<T, GroupFault> {
        self.check_share_coordinator()?;
        if id.len() > SHARE_ID_BYTES_MAX {
            return Err(GroupFault::LongShareId);
        }
        self.check_room_for(id)?;
        // The metadata log does not know a classic group whose first members are joining.
        let has_classic_members = self.has_members(id);
        let changed = self.meta.read(|state| {
            let exists = state.is_share_group(id);
            if !exists && (has_classic_members || state.group(id).is_some()) {
                return Err(GroupFault::IsConsumerGroup);
            }
            if !exists && !may_create {
                return Err(GroupFault::NoShareGroup);
            }
            let before = state.assigned_groups().get(id).cloned().unwrap_or_default();
            let mut group = before.clone();
            Ok((change(&mut group, state)?, exists, before, group))
        });
        let (result, exists, before, mut group) = match changed {
            // Some of these errors end a client, so no former leader may give them.
            Err(fault) => return self.confirm().await.and(Err(fault)),
            Ok((result, true, before, group)) if group == before => return Ok(result),
            Ok(changed) => changed,
        };
        self.share_sessions()?.take_room(bytes_of(&before), bytes_of(&group), !exists)?;
        let gone = before.members.keys().filter(|id| !group.members.contains_key(*id)).cloned().collect();
        group.members.retain(|id, member| before.members.get(id) != Some(member));
        let change = AssignedChange::ShareMembers { id: id.to_string(), now_ms: self.now_ms(), group, gone };
        // If it is refused, another change has come first, and the client asks again.
        self.meta.change_here(&change).await?.map_err(|_| GroupFault::Unavailable)?;
        Ok(result)
    }

    /// Removes the members that were silent for their group's session timeout.
    pub(crate) async fn end_share_sessions(&self) {
        let groups = stream::iter(self.share_groups_with_late_members().unwrap_or_default());
        groups.for_each_concurrent(GROUPS_EXPIRED_AT_ONCE, |id| self.remove_late_members(id)).await;
    }

    fn share_groups_with_late_members(&self) -> Result<Vec<String>, GroupFault> {
        let mut sessions = self.share_sessions()?;
        Ok(self.meta.read(|state| {
            sessions.deadlines.retain(|id, _| state.is_share_group(id) && state.members_of(id) > 0);
            sessions.count(state);
            let late =
                share_groups(state).filter(|(id, group)| !sessions.late_in(state, id, group).is_empty());
            late.map(|(id, _)| id.clone()).collect()
        }))
    }

    async fn remove_late_members(&self, id: String) {
        let _turn = self.heartbeats.turn(&id).await;
        // They may have been heard of while other groups had their turns.
        let late = self.share_sessions().ok().and_then(|mut sessions| {
            self.meta.read(|state| Some(sessions.late_in(state, &id, state.assigned_groups().get(&id)?)))
        });
        let Some(late) = late.filter(|late| !late.is_empty()) else { return };
        let remove = |group: &mut AssignedGroup, state: &MetaState| {
            group.members.retain(|member, _| !late.contains(member));
            begin_epoch(group, state);
            Ok(())
        };
        if self.change_share_group(&id, false, remove).await.is_ok() {
            tracing::info!(group = id, members = ?late, "members have not answered in time, and are removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::MetaCommand;

    fn beat(member: &str, epoch: i32, topic: Option<&str>) -> ShareHeartbeat {
        let topics = topic.map(|topic| [topic.to_string()].into());
        ShareHeartbeat { member_id: member.to_string(), epoch, topics, ..ShareHeartbeat::default() }
    }

    #[test]
    fn a_member_that_misses_answers_still_hears_its_partitions_and_none_are_stored() {
        let (mut state, mut group) = (MetaState::default(), AssignedGroup::default());
        assert_eq!(hear(&mut group, &state, beat("a", JOINS, Some("t"))), Ok((2, Some([].into()))));
        assert_eq!(hear(&mut group, &state, beat("a", 2, None)), Ok((2, None)));
        state
            .apply(MetaCommand::CreateTopic { name: "t".into(), partitions: 1000, settings: vec![] })
            .unwrap();
        let all = Some(BTreeMap::from([(state.topic("t").unwrap().id, 1000)]));
        assert_eq!(hear(&mut group, &state, beat("a", 2, None)), Ok((3, all.clone())));
        assert_eq!(hear(&mut group, &state, beat("b", JOINS, Some("t"))), Ok((4, all.clone())));
        for _answer_is_lost in 0..2 {
            assert_eq!(hear(&mut group, &state, beat("a", 2, None)), Ok((4, all.clone())));
        }
        assert!(group.members.values().all(|member| member.target.is_empty() && member.granted.is_empty()));
        for epoch in [1, 3, 5] {
            assert_eq!(
                hear(&mut group.clone(), &state, beat("a", epoch, None)),
                Err(GroupFault::FencedEpoch)
            );
        }
    }

    #[test]
    fn large_groups_leave_room_for_small_ones() {
        let mut sessions = ShareSessions::default();
        let mut count = |bytes| (0..).take_while(|_| sessions.take_room(0, bytes, true).is_ok()).count();
        assert_eq!([GROUP_BYTES_MAX + 1, GROUP_BYTES_MAX, SMALL_GROUP_BYTES].map(&mut count), [0, 2, 128]);
        assert_eq!(sessions.take_room(GROUP_BYTES_MAX, GROUP_BYTES_MAX - 1, false), Ok(()));
        let mut crowded = ShareSessions { is_crowded: true, ..ShareSessions::default() };
        assert_eq!(
            [true, false].map(|is_new| crowded.take_room(0, 1, is_new)),
            [Err(GroupFault::Full), Ok(())]
        );
    }

    #[test]
    fn a_full_group_takes_only_its_members() {
        let members =
            (0..MEMBERS_MAX).map(|number| (number.to_string(), AssignedMember::default())).collect();
        let (state, mut group) =
            (MetaState::default(), AssignedGroup { members, ..AssignedGroup::default() });
        assert_eq!(hear(&mut group, &state, beat("new", JOINS, Some("t"))), Err(GroupFault::Full));
        assert!(hear(&mut group, &state, beat("7", JOINS, Some("t"))).is_ok());
    }
}
