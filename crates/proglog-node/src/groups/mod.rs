//! Consumer groups: members that share the partitions of topics.
//!
//! [`Coordinator`] is what the doors call. Each `group::Group` is a state machine without I/O. Its generations and the
//! offsets that it commits are in the meta log, so a restart loses neither: members have a whole session timeout to be
//! heard of again, and nothing is shared out anew. Only heartbeats are in memory alone.
//!
//! That is the classic protocol. `heartbeats` coordinates the groups of KIP-848. `migration` converts between the two while
//! members run.
//!
//! `share` has the members of share groups. A name belongs to a consumer group or a share group until that is deleted.
//!
//! **Invariants.** A member hears its partitions only when the generation is durable. A rebalance always ends: who has not
//! joined, or not asked for its partitions, within the rebalance timeout is left out. A static member need not join.

mod assignors;
mod expiry;
mod group;
mod heartbeats;
mod migration;
mod mixed;
#[cfg(test)]
mod mixed_tests;
mod pattern;
mod reconciling;
pub(crate) mod records;
mod share;
mod subscriptions;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use lsfs::io::Runtime;
use proglog_replication::raft::{deadline_after, waiting_until};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, oneshot};

use crate::meta::{
    AssignedChange, Claim, CommittedOffset, ConsumerGroup, Generation, MetaCommand, MetaError, MetaLog,
    Refused, TRANSACTION_LEVEL, Unclaimed,
};
use group::{Group, Todo};

pub use assignors::ASSIGNORS;
pub use group::{Assigned, Joined, Joining};
pub use heartbeats::Heard;
pub use pattern::Matcher;
pub use reconciling::{Heartbeat, JOINS, LEAVES, PAUSES};
pub use share::{SHARE_ID_BYTES_MAX, ShareHeard, ShareHeartbeat, share_assignment, share_subscriptions};
pub use subscriptions::subscribed_topics;
pub(crate) use subscriptions::{may_subscribe_to, partitions_read};
pub use view::{SHARE, SHARE_ASSIGNOR, by_topic, group_type, share_state};

/// What all groups that are in use can take. Beyond that, nobody new can join.
const BYTES_MAX: usize = 64 << 20;
/// And a single one, with what its leader shares out.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// A leader can share out this much in any case.
const SHARES_BYTES: usize = 4 << 10;

/// The type of groups whose members read topics.
pub const CONSUMER: &str = "consumer";

/// Why a member is not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupFault {
    /// The member must join with this id.
    #[error("join again with the id {0}")]
    ReturnWith(String),
    /// The group has no such member, or not any more.
    #[error("the group has no such member")]
    UnknownMember,
    /// A newer client has the same instance id.
    #[error("a newer member has the same instance id")]
    Fenced,
    /// Partitions were shared out anew since the member was told its own.
    #[error("the generation is not the current one")]
    Generation,
    /// Partitions are being shared out.
    #[error("the group is rebalancing")]
    Rebalancing,
    /// The members have no way to share partitions out that all understand.
    #[error("the members have no protocol in common")]
    Protocol,
    /// There are too many members.
    #[error("the group is full")]
    Full,
    /// Another node coordinates groups, or none at the moment.
    #[error("this node does not coordinate groups")]
    Elsewhere,
    /// The meta log did not take it.
    #[error("the metadata log is unavailable")]
    Unavailable,
    #[error("the group has members of the classic protocol: stop them first, or upgrade all nodes")]
    Classic,
    #[error(
        "the classic group cannot change its protocol while it runs, because {0}: stop its members first"
    )]
    NotUpgradable(&'static str),
    #[error("the member that has this instance id has not left")]
    Unreleased,
    /// It must give up its partitions, and join again.
    #[error("the member has another epoch")]
    FencedEpoch,
    /// It can ask again after its next heartbeat.
    #[error("the member has a newer epoch")]
    StaleEpoch,
    #[error("{0}")]
    Pattern(String),
    #[error("group.protocol=consumer needs level {TRANSACTION_LEVEL}: upgrade all nodes first")]
    Level,
    #[error("share groups need a newer cluster level: upgrade all nodes first")]
    ShareLevel,
    #[error("the group is a share group, not a consumer group")]
    IsShareGroup,
    #[error("the group is a consumer group, not a share group")]
    IsConsumerGroup,
    #[error("there is no such share group")]
    NoShareGroup,
    #[error("the id of a share group has at most {SHARE_ID_BYTES_MAX} bytes")]
    LongShareId,
}

impl From<MetaError> for GroupFault {
    fn from(error: MetaError) -> Self {
        if error == MetaError::NoLeader { GroupFault::Elsewhere } else { GroupFault::Unavailable }
    }
}

/// The consumer groups that are in use.
pub struct Coordinator {
    meta: Arc<MetaLog>,
    runtime: Arc<dyn Runtime>,
    in_use: Mutex<InUse>,
    heartbeats: heartbeats::Heartbeats,
    matcher: Matcher,
    share_sessions: Mutex<share::ShareSessions>,
    /// Something is due earlier than the timer knows.
    is_sooner: Notify,
    /// A generation was written, or could not be.
    is_saved: Notify,
    /// The meta log has no room for new groups.
    is_crowded: AtomicBool,
}

#[derive(Default)]
struct InUse {
    /// The term of the meta log in which this node coordinates them. 0 if it does not.
    term: u64,
    groups: BTreeMap<String, Group>,
    /// What they take at most: it grows with each join, and is counted anew when it is too much.
    bytes: usize,
    /// When the timer looks for what is due.
    wakes_at: Duration,
}

impl Coordinator {
    /// Coordinates the groups of the meta log as long as this node leads it.
    pub(crate) fn new(meta: Arc<MetaLog>, runtime: Arc<dyn Runtime>) -> Arc<Coordinator> {
        Arc::new(Coordinator {
            meta,
            runtime,
            in_use: Mutex::default(),
            heartbeats: Default::default(),
            matcher: Matcher::default(),
            share_sessions: Mutex::default(),
            is_sooner: Notify::new(),
            is_saved: Notify::new(),
            is_crowded: AtomicBool::new(false),
        })
    }

    /// The groups in use, if this node coordinates them. A new leader of the meta log takes them over as they are written there.
    ///
    /// # Errors
    /// [`GroupFault::Elsewhere`]. Callers that wait for an answer hear it, too.
    fn in_use(&self) -> Result<MutexGuard<'_, InUse>, GroupFault> {
        let term = self.meta.coordinating_term().unwrap_or(0);
        let mut in_use = lock(&self.in_use);
        if in_use.term != term {
            let now = self.runtime.now();
            let groups = self.meta.read(|state| {
                let in_use =
                    state.groups().filter(|(_, group)| term != 0 && !group.generation.members.is_empty());
                in_use.map(|(id, group)| (id.to_string(), Group::new(&group.generation, now))).collect()
            });
            *in_use = InUse { term, groups, bytes: 0, wakes_at: now };
        }
        if term == 0 { Err(GroupFault::Elsewhere) } else { Ok(in_use) }
    }

    /// What runs the patterns of clients on this node.
    pub fn matcher(&self) -> &Matcher {
        &self.matcher
    }

    /// Makes sure that this node coordinates groups now, and knows all that they have committed.
    pub async fn confirm(&self) -> Result<(), GroupFault> {
        self.meta.group().confirm_lead().await.map_err(|_| GroupFault::Elsewhere)
    }

    /// Does something with a group, and then what follows from it. One that was upgraded gives [`GroupFault::Rebalancing`].
    fn with<T>(
        self: &Arc<Self>,
        id: &str,
        act: impl FnOnce(&mut Group, Duration) -> (T, Todo),
    ) -> Result<T, GroupFault> {
        let now = self.runtime.now();
        let (result, todo) = {
            let mut in_use = self.in_use()?;
            let InUse { groups, wakes_at, .. } = &mut *in_use;
            if self.is_assigned(id) {
                groups.remove(id).into_iter().for_each(Group::dissolve);
                return Err(GroupFault::Rebalancing);
            }
            // A write from before a loss of the quorum can commit after the group was read from the log again.
            if let Some(stable) = groups.get(id).and_then(Group::stable_generation)
                && self.meta.read(|state| state.group(id).map(|saved| saved.generation.number))
                    != Some(stable)
            {
                groups.remove(id);
            }
            let group = groups.entry(id.to_string()).or_insert_with(|| {
                self.meta.read(|state| {
                    let saved = state.group(id).map(|group| group.generation.clone()).unwrap_or_default();
                    Group::new(&saved, now)
                })
            });
            let done = act(group, now);
            if group.next_step().is_some_and(|due| due < *wakes_at) {
                self.is_sooner.notify_one();
            }
            if group.is_empty() {
                groups.remove(id);
            }
            done
        };
        self.follow(id, todo);
        Ok(result)
    }

    /// Writes a generation down, and goes on after that.
    fn follow(self: &Arc<Self>, id: &str, todo: Todo) {
        let Todo::Save(generation) = todo else { return };
        let (coordinator, id) = (Arc::clone(self), id.to_string());
        let deadline = deadline_after(Duration::ZERO);
        tokio::spawn(async move {
            let number = generation.number;
            let saved = waiting_until(deadline, coordinator.save(&id, generation)).await;
            let _elsewhere = coordinator.with(&id, |group, now| ((), group.saved(now, number, saved)));
            // If the meta log still has the last members, they are read from it, and expire again.
            let _elsewhere = coordinator.with(&id, |_, _| ((), Todo::Nothing));
            coordinator.is_saved.notify_waiters();
        });
    }

    async fn save(&self, id: &str, generation: Generation) -> Result<(), GroupFault> {
        let command = MetaCommand::SetGeneration { group: id.to_string(), generation };
        self.meta.write_here(&command).await.map(drop).map_err(|error| {
            tracing::warn!(group = id, %error, "a generation was not written");
            GroupFault::Unavailable
        })
    }

    /// Joins a member, and returns when all are there.
    pub async fn join(
        self: &Arc<Self>,
        id: &str,
        joining: Joining,
        must_return: bool,
    ) -> Result<Joined, GroupFault> {
        // Kafka's error for this request.
        self.check_not_share(id).map_err(|fault| match fault {
            GroupFault::IsShareGroup => GroupFault::Protocol,
            fault => fault,
        })?;
        // The writes for restarted static members share a generation number, so they take turns. An upgrade does, too.
        let instance = joining.instance_id.clone().filter(|_| joining.member_id.is_empty());
        let turn = self.heartbeats.turn(id).await;
        self.check_room_for(id)?;
        let client = joining.client_id.chars().take(100).collect::<String>();
        let new_id = format!("{client}-{:016x}{:016x}", self.runtime.random(), self.runtime.random());
        if self.is_assigned(id) {
            return self.join_assigned(id, joining, new_id, must_return).await;
        }
        if !self.in_use()?.can_join(id, &joining) {
            return Err(GroupFault::Full);
        }
        let (answer, joined) = oneshot::channel();
        let todo = self.with(id, |group, now| {
            (group.join(now, joining.clone(), new_id.clone(), must_return, answer), Todo::Nothing)
        })?;
        // A restarted static member gets its new id only once that is durable, or the next coordinator would fence it.
        if let Todo::Save(generation) = todo {
            let caller = Caller {
                member_id: &new_id,
                instance_id: instance.as_deref(),
                generation: generation.number,
            };
            self.save(id, generation).await?;
            // The group may have been read from the log again meanwhile.
            self.with(id, |group, _| (caller.check(group), Todo::Nothing))?
                .map_err(|_| GroupFault::Unavailable)?;
        }
        drop(turn);
        let joined = joined.await.unwrap_or(Err(GroupFault::Elsewhere));
        if joined != Err(GroupFault::Rebalancing) {
            return joined;
        }
        // If an upgrade has ended the wait, the join goes on. librdkafka would hand the error to the application.
        let _turn = self.heartbeats.turn(id).await;
        if !self.is_assigned(id) {
            return joined;
        }
        let member_id = if joining.member_id.is_empty() { new_id.clone() } else { joining.member_id.clone() };
        self.join_assigned(id, Joining { member_id, ..joining }, new_id, false).await
    }

    /// Takes the partitions from the leader, and returns those of the member.
    pub async fn sync(
        self: &Arc<Self>,
        id: &str,
        member: &Caller<'_>,
        protocol: (Option<&str>, Option<&str>),
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Assigned, GroupFault> {
        if let Some(assigned) = self.sync_assigned(id, member, protocol) {
            return assigned;
        }
        let bytes = assignments.iter().map(|(member, assignment)| member.len() + assignment.len()).sum();
        if bytes > GROUP_BYTES_MAX || bytes > SHARES_BYTES && !self.in_use()?.has_room(bytes) {
            return Err(GroupFault::Full);
        }
        let (answer, assigned) = oneshot::channel();
        self.with(id, |group, now| {
            match member.check(group).and_then(|()| group.check_protocol(protocol)) {
                Ok(()) => (Ok(()), group.sync(now, member.member_id, assignments, answer)),
                Err(fault) => (Err(fault), Todo::Nothing),
            }
        })??;
        assigned.await.unwrap_or(Err(GroupFault::Elsewhere))
    }

    /// Notes that a member lives.
    pub fn heartbeat(self: &Arc<Self>, id: &str, member: &Caller<'_>) -> Result<(), GroupFault> {
        if let Some(alive) = self.heartbeat_assigned(id, member) {
            return alive;
        }
        self.with(id, |group, now| {
            let alive = member.check(group).and_then(|()| group.heartbeat(now, member.member_id));
            (alive, Todo::Nothing)
        })?
    }

    /// Removes a member. After the last one, the group can be deleted or reset when this returns.
    pub async fn leave(
        self: &Arc<Self>,
        id: &str,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), GroupFault> {
        let turn = self.heartbeats.turn(id).await;
        if self.is_assigned(id) {
            return self.leave_assigned(id, member_id, instance_id).await;
        }
        self.with(id, |group, now| group.leave(now, member_id, instance_id))??;
        drop(turn);
        loop {
            let saved = self.is_saved.notified();
            if !self.in_use()?.groups.get(id).is_some_and(Group::is_emptying) {
                return Ok(());
            }
            saved.await;
        }
    }

    /// Whether this node coordinates a group that has classic members.
    pub(crate) fn has_members(&self, id: &str) -> bool {
        self.in_use().is_ok_and(|in_use| in_use.groups.get(id).is_some_and(Group::has_members))
    }

    /// Whether a group has members of KIP-848.
    fn is_assigned(&self, id: &str) -> bool {
        self.meta.read(|state| state.assigned_groups().get(id).is_some_and(|group| !group.members.is_empty()))
    }

    fn now_ms(&self) -> i64 {
        self.runtime.wall_clock_ms() as i64
    }

    /// Checks the member for which a transaction commits offsets, if it names one. The meta log checks the claim again, in its order.
    pub fn claim(self: &Arc<Self>, id: &str, member: &Caller<'_>) -> Result<Option<Claim>, GroupFault> {
        self.check_not_share(id)?;
        self.check_room_for(id)?;
        if member.generation < 0 && member.member_id.is_empty() && member.instance_id.is_none() {
            return Ok(None);
        }
        if !self.is_assigned(id) {
            let is_known = self.meta.read(|state| state.group(id).is_some());
            let check = |group: &Group| match group.has_members() {
                false if member.generation < 0 => Ok(false),
                false if !is_known => Err(GroupFault::Generation),
                _ => member.check(group).map(|()| true),
            };
            match self.with(id, |group, _| (check(group), Todo::Nothing)) {
                Err(GroupFault::Rebalancing) => {}
                checked => return Ok(checked??.then(|| member.claim())),
            }
        }
        Ok(Some(member.claim()))
    }

    /// Notes how far a group has read. A generation below 0 is that of a consumer that shares nothing.
    pub async fn commit(
        self: &Arc<Self>,
        id: &str,
        member: &Caller<'_>,
        offsets: Vec<(u32, u32, CommittedOffset)>,
    ) -> Result<(), GroupFault> {
        self.check_not_share(id)?;
        self.check_room_for(id)?;
        let was_assigned = self.is_assigned(id);
        match self.commit_once(id, member, &offsets, was_assigned).await {
            // A conversion has overtaken the commit.
            Err(_) if self.is_assigned(id) != was_assigned => {
                self.commit_once(id, member, &offsets, !was_assigned).await
            }
            outcome => outcome,
        }
    }

    /// Whether a group has this member, and it speaks KIP-848. Classic members have other errors.
    pub fn has_modern_member(&self, id: &str, member_id: &str) -> bool {
        self.meta.read(|state| {
            let member = state.assigned_groups().get(id).and_then(|group| group.members.get(member_id));
            member.is_some_and(|member| member.classic.is_none())
        })
    }

    async fn commit_once(
        self: &Arc<Self>,
        id: &str,
        member: &Caller<'_>,
        offsets: &[(u32, u32, CommittedOffset)],
        is_assigned: bool,
    ) -> Result<(), GroupFault> {
        let offsets = offsets.to_vec();
        if is_assigned {
            let offsets =
                offsets.into_iter().map(|(topic, number, offset)| ((topic, number), offset)).collect();
            let commit = AssignedChange::Commit {
                id: id.to_string(),
                now_ms: self.now_ms(),
                claim: member.claim(),
                offsets,
            };
            return self.meta.change_here(&commit).await?.map_err(|refused| match refused {
                Unclaimed::UnknownMember => GroupFault::UnknownMember,
                Unclaimed::Stale if self.has_modern_member(id, member.member_id) => GroupFault::StaleEpoch,
                Unclaimed::Stale => GroupFault::Generation,
            });
        }
        let (is_member, generation) = self.with(id, |group, now| {
            // A rebalance that was begun again has left a generation out. The meta log knows only the one before.
            let saved = self.meta.read(|state| {
                let generation = &state.group(id)?.generation;
                Some((!generation.members.is_empty()).then_some(generation.number))
            });
            let may = match saved {
                _ if member.generation < 0 && !group.has_members() => Ok((false, None)),
                None if group.is_empty() => Err(GroupFault::Generation),
                _ => {
                    member.check(group).and_then(|()| group.check_commit()).map(|()| (true, saved.flatten()))
                }
            };
            // A member that commits lives.
            let _rebalancing = group.heartbeat(now, member.member_id);
            (may, Todo::Nothing)
        })??;
        let command =
            MetaCommand::CommitOffsets { group: id.to_string(), generation, time_ms: self.now_ms(), offsets };
        match self.meta.write_here(&command).await {
            Ok(_) => Ok(()),
            // Its own generation was still being written.
            Err(MetaError::Refused(Refused::Generation { current, .. })) if current == member.generation => {
                Err(GroupFault::Rebalancing)
            }
            Err(MetaError::Refused(Refused::Generation { .. })) if is_member => Err(GroupFault::Generation),
            Err(MetaError::Refused(Refused::TooManyGroups)) => Err(GroupFault::Full),
            Err(MetaError::Refused(_)) => Err(GroupFault::UnknownMember),
            Err(error) => Err(error.into()),
        }
    }

    /// A group with the members that it has at this moment, and its state in Kafka's words.
    pub fn look(&self, id: &str) -> Option<(ConsumerGroup, &'static str)> {
        let in_use = self.in_use();
        let saved = self.meta.read(|state| view::saved(state, id));
        seen(saved, in_use.ok().as_ref().and_then(|in_use| in_use.groups.get(id)))
    }

    /// All groups, by name.
    pub fn look_at_all(&self) -> Vec<(String, ConsumerGroup, &'static str)> {
        let in_use = self.in_use().ok();
        let none = BTreeMap::new();
        let in_use = in_use.as_ref().map_or(&none, |in_use| &in_use.groups);
        let mut groups: BTreeMap<String, Option<_>> = in_use.keys().map(|id| (id.clone(), None)).collect();
        self.meta.read(|state| {
            groups.extend(state.groups().map(|(id, _)| (id.to_string(), view::saved(state, id))));
        });
        let groups = groups.into_iter().filter_map(|(id, saved)| {
            let (group, state) = seen(saved, in_use.get(&id))?;
            Some((id, group, state))
        });
        groups.collect()
    }
}

/// What the meta log and the members in memory make of a group. `None` if neither has anything.
fn seen(
    saved: Option<(ConsumerGroup, &'static str)>,
    in_use: Option<&Group>,
) -> Option<(ConsumerGroup, &'static str)> {
    let Some(group) = in_use else { return saved };
    Some((
        ConsumerGroup { generation: group.saved_generation(), ..saved.unwrap_or_default().0 },
        group.state(),
    ))
}

impl InUse {
    /// Whether there is memory for somebody who wants to join. Members can always do so again, if they say no more than before.
    fn can_join(&mut self, id: &str, joining: &Joining) -> bool {
        let group = self.groups.get(id);
        let before = group.and_then(|group| group.bytes_of(&joining.member_id)).unwrap_or(0);
        let more = (id.len() + joining.bytes()).saturating_sub(before);
        before > 0 && joining.bytes() <= before
            || group.map_or(0, Group::bytes) + more <= GROUP_BYTES_MAX && self.has_room(more)
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes > BYTES_MAX {
            let present = self.groups.iter().map(|(id, group)| id.len() + group.bytes());
            self.bytes = bytes + present.sum::<usize>();
        }
        self.bytes <= BYTES_MAX
    }
}

/// The member that calls.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
    pub generation: i32,
}

impl Caller<'_> {
    fn claim(&self) -> Claim {
        Claim { member: self.member_id.to_string(), epoch: self.generation }
    }

    fn check(&self, group: &Group) -> Result<(), GroupFault> {
        group.check(self.member_id, self.instance_id, self.generation)
    }
}

/// Calls each group when something is due, until nobody needs the groups any more.
pub(crate) async fn keep_time(coordinator: Weak<Coordinator>) {
    /// Looks whether the coordinator is still there.
    const LONGEST_SLEEP: Duration = Duration::from_secs(1);

    while let Some(present) = coordinator.upgrade() {
        let now = present.runtime.now();
        let due = |group: &Group| group.next_step().is_some_and(|due| due <= now);
        let ids: Vec<String> = {
            let Ok(in_use) = present.in_use() else {
                drop(present);
                tokio::time::sleep(LONGEST_SLEEP).await;
                continue;
            };
            in_use.groups.iter().filter(|(_, group)| due(group)).map(|(id, _)| id.clone()).collect()
        };
        for id in ids {
            let _elsewhere = present.with(&id, |group, now| ((), group.step(now)));
        }
        let sleep = {
            let Ok(mut in_use) = present.in_use() else { continue };
            let (now, next) =
                (present.runtime.now(), in_use.groups.values().filter_map(Group::next_step).min());
            let sleep = next.map_or(LONGEST_SLEEP, |next| next.saturating_sub(now)).min(LONGEST_SLEEP);
            in_use.wakes_at = now + sleep;
            sleep
        };
        tokio::select! {
            biased;
            // A millisecond more: timers are not finer, and an early wake-up would find nothing due.
            () = tokio::time::sleep(sleep + Duration::from_millis(1)) => {}
            () = present.is_sooner.notified() => {}
        }
    }
}
