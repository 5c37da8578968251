//! One consumer group: who is in it, and how its partitions are shared out.
//!
//! A pure state machine. Calls bring the time; what a member waits for comes through a channel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::GroupFault;
use super::subscribed_topics;
use crate::meta::{Generation, GroupMember};

/// A first member waits this long for others, so that they share partitions at once.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// The most members of a group.
const MEMBERS_MAX: usize = 10_000;
/// What a member takes beside what it says, and a promised id in all.
const MEMBER_BYTES: usize = 512;

/// A member that wants to join, and what it says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joining {
    /// The id that it was given; empty at first.
    pub member_id: String,
    /// The id that it gives itself, if it has one.
    pub instance_id: Option<String>,
    /// The name of the client.
    pub client_id: String,
    /// Where it is.
    pub host: String,
    /// It is taken for dead after this time without a heartbeat.
    pub session_timeout: Duration,
    /// A rebalance waits this long for it.
    pub rebalance_timeout: Duration,
    /// What kind of members the group has.
    pub protocol_type: String,
    /// Ways to share partitions out, the best first, with what the member says for each.
    pub protocols: Vec<(String, Bytes)>,
    /// Whether the member understands that it leads and yet has nothing to share out.
    pub can_skip_assignment: bool,
}

impl Joining {
    pub(super) fn says(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, says)| says)
    }

    fn topics(&self, protocol: &str) -> Option<BTreeSet<String>> {
        subscribed_topics(&self.protocol_type, self.says(protocol)?)
    }

    /// Memory that the member takes.
    pub fn bytes(&self) -> usize {
        let said = self.protocols.iter().map(|(name, says)| name.len() + says.len());
        let names = [&self.member_id, &self.client_id, &self.protocol_type];
        let ids = names.iter().map(|name| name.len()).sum::<usize>();
        MEMBER_BYTES + ids + self.instance_id.as_ref().map_or(0, String::len) + said.sum::<usize>()
    }
}

/// What a member is told when it has joined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    /// The member that shares partitions out.
    pub leader: String,
    pub member_id: String,
    /// All members with what they say, for the leader alone.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// The leader has nothing to share out: everybody keeps what it has.
    pub skip_assignment: bool,
}

/// What a member is told when partitions are shared out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// A classic group at the moment of its upgrade.
#[derive(Debug, Default)]
pub(super) struct ClassicSnapshot {
    pub(super) generation: i32,
    pub(super) protocol: String,
    /// Each with its last assignment.
    pub(super) members: Vec<(Joining, Bytes)>,
}

pub(super) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

/// Where an answer goes.
pub(crate) type Answer<T> = oneshot::Sender<Result<T, GroupFault>>;

/// A connection that is gone needs no answer.
fn tell<T>(answer: Option<Answer<T>>, what: Result<T, GroupFault>) {
    if let Some(answer) = answer {
        let _gone = answer.send(what);
    }
}

/// Answers a call from which nothing follows.
fn answer_at_once<T>(answer: Answer<T>, what: Result<T, GroupFault>) -> Todo {
    tell(Some(answer), what);
    Todo::Nothing
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Everybody has partitions, or there is nobody.
    Stable,
    /// Members join until all are there, or until this time.
    Joining { until: Duration, is_first: bool },
    /// The members wait for their partitions until this time.
    Syncing { until: Duration },
    /// The partitions are shared out, and being written down.
    Saving,
}

#[derive(Debug)]
struct Member {
    joining: Joining,
    /// Its partitions in the present generation.
    assignment: Bytes,
    /// When it is taken for dead.
    expires: Duration,
    /// Where the answer to its `join` goes.
    join_answer: Option<Answer<Joined>>,
    /// Where the answer to its `sync` goes.
    sync_answer: Option<Answer<Assigned>>,
}

impl Member {
    fn is_waiting(&self) -> bool {
        self.join_answer.is_some() || self.sync_answer.is_some()
    }

    fn assigned(&self, protocol_type: &str, protocol: &str) -> Assigned {
        let (protocol_type, protocol) = (protocol_type.to_string(), protocol.to_string());
        Assigned { protocol_type, protocol, assignment: self.assignment.clone() }
    }

    /// Answers its `sync`, if it waits. Only then does its session begin anew: it could send no heartbeats meanwhile.
    fn answer_sync(&mut self, now: Duration, what: Result<Assigned, GroupFault>) {
        if self.sync_answer.is_some() {
            self.expires = now + self.joining.session_timeout;
            tell(self.sync_answer.take(), what);
        }
    }

    /// Answers whatever it waits for with a fault.
    fn turn_away(&mut self, fault: GroupFault) {
        tell(self.join_answer.take(), Err(fault.clone()));
        tell(self.sync_answer.take(), Err(fault));
    }
}

/// A consumer group that is in use.
///
/// **Invariant.** In `Stable`, the generation is the one of the meta log.
#[derive(Debug)]
pub(crate) struct Group {
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    phase: Phase,
    members: BTreeMap<String, Member>,
    /// Ids that were given to clients which have not come back with them yet, and when that is too late.
    promised: BTreeMap<String, Duration>,
}

/// What the caller must do after a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Todo {
    /// Nothing.
    Nothing,
    /// Write the generation into the meta log, and then call [`Group::saved`]. After a join that is not needed: it asks for
    /// this only if a static member is replaced, and the group stays stable.
    Save(Generation),
}

impl Group {
    /// The group as the meta log has it. Its members have a whole session timeout to be heard of again.
    #[doc(hidden)]
    pub(crate) fn new(saved: &Generation, now: Duration) -> Group {
        let member = |member: &GroupMember| {
            let session_timeout = Duration::from_millis(member.session_timeout_ms.max(0) as u64);
            let joining = Joining {
                member_id: member.id.clone(),
                instance_id: Some(member.instance_id.clone()).filter(|id| !id.is_empty()),
                client_id: member.client_id.clone(),
                host: member.host.clone(),
                session_timeout,
                rebalance_timeout: Duration::from_millis(member.rebalance_timeout_ms.max(0) as u64),
                protocol_type: saved.protocol_type.clone(),
                protocols: vec![(saved.protocol.clone(), member.metadata.clone().into())],
                can_skip_assignment: false,
            };
            let assignment = member.assignment.clone().into();
            let expires = now + session_timeout;
            (member.id.clone(), Member { joining, assignment, expires, join_answer: None, sync_answer: None })
        };
        let mut group = Group {
            generation: saved.number,
            protocol_type: saved.protocol_type.clone(),
            protocol: saved.protocol.clone(),
            leader: saved.leader.clone(),
            phase: Phase::Stable,
            members: saved.members.iter().map(member).collect(),
            promised: BTreeMap::new(),
        };
        if group.is_leaderless() {
            group.rebalance(now);
        }
        group
    }

    /// Whether it was just converted from a group of KIP-848. Its members were not told its protocol then.
    fn is_leaderless(&self) -> bool {
        self.has_members() && self.leader.is_empty()
    }

    pub(super) fn snapshot(&self) -> ClassicSnapshot {
        let members = self.members.values().map(|member| (member.joining.clone(), member.assignment.clone()));
        ClassicSnapshot {
            generation: self.generation,
            protocol: self.protocol.clone(),
            members: members.collect(),
        }
    }

    /// Ends a group that was upgraded. The members that wait join again.
    pub(super) fn dissolve(mut self) {
        self.members.values_mut().for_each(|member| member.turn_away(GroupFault::Rebalancing));
    }

    /// Memory that the group takes.
    #[doc(hidden)]
    pub(crate) fn bytes(&self) -> usize {
        let members = self.members.values().map(|member| member.joining.bytes() + member.assignment.len());
        MEMBER_BYTES * (1 + self.promised.len()) + members.sum::<usize>()
    }

    /// Memory that a member takes. `None` if there is no such member.
    pub(crate) fn bytes_of(&self, member_id: &str) -> Option<usize> {
        self.members.get(member_id).map(|member| member.joining.bytes())
    }

    /// Whether nobody is in the group, or about to be.
    #[doc(hidden)]
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.promised.is_empty() && self.phase == Phase::Stable
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// The generation of a group that has members and is not rebalancing.
    pub(crate) fn stable_generation(&self) -> Option<i32> {
        (self.phase == Phase::Stable && self.has_members()).then_some(self.generation)
    }

    /// Whether the last member has gone, and the meta log does not know that yet.
    pub(crate) fn is_emptying(&self) -> bool {
        self.members.is_empty() && self.phase == Phase::Saving
    }

    /// Checks what a member takes for the type and the name of the group's protocol.
    pub(crate) fn check_protocol(
        &self,
        (kind, name): (Option<&str>, Option<&str>),
    ) -> Result<(), GroupFault> {
        let fits = kind.is_none_or(|kind| kind == self.protocol_type)
            && name.is_none_or(|name| name == self.protocol || self.is_leaderless());
        if fits { Ok(()) } else { Err(GroupFault::Protocol) }
    }

    /// The group's state in Kafka's words.
    #[doc(hidden)]
    pub(crate) fn state(&self) -> &'static str {
        match self.phase {
            _ if self.members.is_empty() => "Empty",
            Phase::Stable => "Stable",
            Phase::Joining { .. } => "PreparingRebalance",
            Phase::Syncing { .. } | Phase::Saving => "CompletingRebalance",
        }
    }

    /// The generation as the meta log should have it.
    pub(crate) fn saved_generation(&self) -> Generation {
        let members = self.members.iter().map(|(id, member)| GroupMember {
            id: id.clone(),
            instance_id: member.joining.instance_id.clone().unwrap_or_default(),
            client_id: member.joining.client_id.clone(),
            host: member.joining.host.clone(),
            session_timeout_ms: millis(member.joining.session_timeout),
            rebalance_timeout_ms: millis(member.joining.rebalance_timeout),
            metadata: member.joining.says(&self.protocol).map(|says| says.to_vec()).unwrap_or_default(),
            assignment: member.assignment.to_vec(),
        });
        Generation {
            number: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        }
    }

    /// Joins a member. A new one without an id of its own is first promised `new_id`, if `must_return` says so: then a client
    /// that never comes back is no member.
    #[doc(hidden)]
    pub(crate) fn join(
        &mut self,
        now: Duration,
        mut joining: Joining,
        new_id: String,
        must_return: bool,
        answer: Answer<Joined>,
    ) -> Todo {
        if joining.protocols.is_empty() || joining.protocol_type.is_empty() || !self.fits(&joining) {
            return answer_at_once(answer, Err(GroupFault::Protocol));
        }
        let of_instance = self.id_of_instance(joining.instance_id.as_deref());
        if joining.member_id.is_empty() {
            if self.members.len() + self.promised.len() >= MEMBERS_MAX {
                return answer_at_once(answer, Err(GroupFault::Full));
            }
            joining.member_id = new_id;
            match of_instance {
                Some(older) => return self.replace_instance(now, &older, joining, answer),
                None if joining.instance_id.is_none() && must_return => {
                    self.promised.insert(joining.member_id.clone(), now + joining.session_timeout);
                    return answer_at_once(answer, Err(GroupFault::ReturnWith(joining.member_id)));
                }
                None => {}
            }
        } else if of_instance.as_ref().is_some_and(|id| *id != joining.member_id) {
            return answer_at_once(answer, Err(GroupFault::Fenced));
        } else if self.lacks_instance(joining.instance_id.as_deref())
            || !self.members.contains_key(&joining.member_id)
                && self.promised.remove(&joining.member_id).is_none()
        {
            return answer_at_once(answer, Err(GroupFault::UnknownMember));
        }
        let id = joining.member_id.clone();
        let present = self.members.get(&id);
        let is_unchanged =
            present.is_some_and(|member| member.joining.says(&self.protocol) == joining.says(&self.protocol));
        let expires = now + joining.session_timeout;
        if is_unchanged
            && (matches!(self.phase, Phase::Syncing { .. })
                || matches!(self.phase, Phase::Stable | Phase::Saving) && id != self.leader)
        {
            // It did not hear the answer, or asks once more.
            return answer_at_once(answer, Ok(self.joined(&id, false)));
        }
        let assignment = present.map(|member| member.assignment.clone()).unwrap_or_default();
        if self.members.is_empty() {
            (self.leader, self.protocol_type) = (id.clone(), joining.protocol_type.clone());
        }
        let member = Member { joining, assignment, expires, join_answer: Some(answer), sync_answer: None };
        if let Some(mut older) = self.members.insert(id, member) {
            older.turn_away(GroupFault::Rebalancing);
        }
        self.rebalance(now);
        self.step(now)
    }

    /// Whether the group and a member have a way to share partitions out.
    fn fits(&self, joining: &Joining) -> bool {
        let others = || self.members.values().filter(|member| member.joining.member_id != joining.member_id);
        let all_understand = |name: &str| others().all(|member| member.joining.says(name).is_some());
        others().all(|member| member.joining.protocol_type == joining.protocol_type)
            && joining.protocols.iter().any(|(name, _)| all_understand(name))
    }

    fn id_of_instance(&self, instance_id: Option<&str>) -> Option<String> {
        let instance_id = instance_id?;
        let has_it = |member: &&Member| member.joining.instance_id.as_deref() == Some(instance_id);
        self.members.values().find(has_it).map(|member| member.joining.member_id.clone())
    }

    /// Whether a caller names an instance that is no member. The meta log keeps an empty name as none.
    fn lacks_instance(&self, instance_id: Option<&str>) -> bool {
        instance_id.is_some_and(|id| !id.is_empty()) && self.id_of_instance(instance_id).is_none()
    }

    /// A member that was restarted takes the place of its older self, with its partitions.
    fn replace_instance(
        &mut self,
        now: Duration,
        older: &str,
        joining: Joining,
        answer: Answer<Joined>,
    ) -> Todo {
        let Some(mut member) = self.members.remove(older) else { return Todo::Nothing };
        member.turn_away(GroupFault::Fenced);
        // The rest of what it says differs after each restart.
        let has_same_topics = member.joining.topics(&self.protocol) == joining.topics(&self.protocol);
        let was_leader = self.leader == older;
        let id = joining.member_id.clone();
        if was_leader {
            self.leader.clone_from(&id);
        }
        member.expires = now + joining.session_timeout;
        member.joining = joining;
        self.members.insert(id.clone(), member);
        if self.phase == Phase::Stable && has_same_topics && self.choose_protocol() == self.protocol {
            let mut joined = self.joined(&id, true);
            if was_leader && !joined.skip_assignment {
                // Not as the leader: it would share out anew.
                joined.leader = older.to_string();
                joined.members.clear();
            }
            tell(Some(answer), Ok(joined));
            return Todo::Save(self.saved_generation());
        }
        self.members.entry(id).and_modify(|member| member.join_answer = Some(answer));
        self.rebalance(now);
        self.step(now)
    }

    /// What a member is told of the present generation.
    fn joined(&self, id: &str, keeps_assignment: bool) -> Joined {
        let is_leader = id == self.leader;
        let can_skip = self.members.get(id).is_some_and(|member| member.joining.can_skip_assignment);
        let member = |(id, member): (&String, &Member)| {
            let says = member.joining.says(&self.protocol).cloned().unwrap_or_default();
            (id.clone(), member.joining.instance_id.clone(), says)
        };
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: id.to_string(),
            members: if is_leader { self.members.iter().map(member).collect() } else { Vec::new() },
            skip_assignment: is_leader && keeps_assignment && can_skip,
        }
    }

    /// Begins to gather all members anew, if that is not going on.
    fn rebalance(&mut self, now: Duration) {
        if matches!(self.phase, Phase::Joining { .. }) {
            return;
        }
        let is_first = self.members.values().all(|member| member.join_answer.is_some());
        let longest = self.members.values().map(|member| member.joining.rebalance_timeout).max();
        let wait = if is_first { FIRST_WAIT } else { longest.unwrap_or_default() };
        self.phase = Phase::Joining { until: now + wait, is_first };
        self.members.values_mut().for_each(|member| member.answer_sync(now, Err(GroupFault::Rebalancing)));
    }

    /// Does what is due.
    #[doc(hidden)]
    pub(crate) fn step(&mut self, now: Duration) -> Todo {
        self.promised.retain(|_, until| *until > now);
        if self.phase == Phase::Saving {
            // Nothing changes until that is done.
            return Todo::Nothing;
        }
        let count = self.members.len();
        self.members.retain(|_, member| member.is_waiting() || member.expires > now);
        let somebody_is_gone = self.members.len() < count;
        match self.phase {
            Phase::Joining { until, is_first } => {
                let all_are_there = self.members.values().all(|member| member.join_answer.is_some());
                if until <= now || all_are_there && !is_first {
                    return self.begin_generation(now);
                }
            }
            Phase::Syncing { until } if until <= now => {
                // A member that has not asked for partitions is left out.
                self.members.retain(|_, member| member.sync_answer.is_some());
                return self.begin_anew(now);
            }
            Phase::Syncing { .. } | Phase::Stable if somebody_is_gone => return self.begin_anew(now),
            Phase::Syncing { .. } | Phase::Stable | Phase::Saving => {}
        }
        Todo::Nothing
    }

    /// Gathers the members that are left.
    fn begin_anew(&mut self, now: Duration) -> Todo {
        if self.members.is_empty() {
            return self.begin_generation(now);
        }
        self.rebalance(now);
        Todo::Nothing
    }

    /// Begins a generation with those who have joined. Static members stay until their sessions end.
    fn begin_generation(&mut self, now: Duration) -> Todo {
        self.members.retain(|_, member| member.join_answer.is_some() || member.joining.instance_id.is_some());
        let joined = self.members.iter().filter(|(_, member)| member.join_answer.is_some());
        let ids: Vec<String> = joined.map(|(id, _)| id.clone()).collect();
        let longest = self.members.values().map(|member| member.joining.rebalance_timeout).max();
        if let Some(longest) = longest.filter(|_| ids.is_empty()) {
            // Nobody could share out.
            self.phase = Phase::Joining { until: now + longest.max(FIRST_WAIT), is_first: false };
            return Todo::Nothing;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        if self.members.is_empty() {
            self.leader.clear();
            self.protocol.clear();
            self.phase = Phase::Saving;
            return Todo::Save(self.saved_generation());
        }
        if !ids.contains(&self.leader) {
            self.leader.clone_from(&ids[0]);
        }
        self.protocol = self.choose_protocol();
        self.phase = Phase::Syncing { until: now + longest.unwrap_or_default() };
        for id in ids {
            let joined = self.joined(&id, false);
            if let Some(member) = self.members.get_mut(&id) {
                member.expires = now + member.joining.session_timeout;
                tell(member.join_answer.take(), Ok(joined));
            }
        }
        Todo::Nothing
    }

    /// The way to share out that most members like best, of those that all understand.
    fn choose_protocol(&mut self) -> String {
        let mut votes = BTreeMap::<&str, usize>::new();
        for member in self.members.values() {
            self.protocol_type.clone_from(&member.joining.protocol_type);
            let names = member.joining.protocols.iter().map(|(name, _)| name.as_str());
            let mut common =
                names.filter(|name| self.members.values().all(|other| other.joining.says(name).is_some()));
            if let Some(best) = common.next() {
                *votes.entry(best).or_default() += 1;
            }
        }
        votes
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(name, _)| name.to_string())
            .unwrap_or_default()
    }

    /// Checks that a call comes from a present member.
    #[doc(hidden)]
    pub(crate) fn check(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<(), GroupFault> {
        if self.id_of_instance(instance_id).is_some_and(|id| id != member_id) {
            return Err(GroupFault::Fenced);
        }
        if self.lacks_instance(instance_id) || !self.members.contains_key(member_id) {
            return Err(GroupFault::UnknownMember);
        }
        if generation != self.generation {
            return Err(GroupFault::Generation);
        }
        Ok(())
    }

    /// Takes the partitions of all members from the leader, and gives each its own.
    #[doc(hidden)]
    pub(crate) fn sync(
        &mut self,
        now: Duration,
        member_id: &str,
        assignments: Vec<(String, Bytes)>,
        answer: Answer<Assigned>,
    ) -> Todo {
        let Some(member) = self.members.get_mut(member_id) else {
            return answer_at_once(answer, Err(GroupFault::UnknownMember));
        };
        match self.phase {
            Phase::Joining { .. } => return answer_at_once(answer, Err(GroupFault::Rebalancing)),
            Phase::Stable => {
                member.expires = now + member.joining.session_timeout;
                return answer_at_once(answer, Ok(member.assigned(&self.protocol_type, &self.protocol)));
            }
            Phase::Syncing { .. } | Phase::Saving => {}
        }
        member.expires = now + member.joining.session_timeout;
        tell(member.sync_answer.replace(answer), Err(GroupFault::Rebalancing));
        if self.phase == Phase::Saving || member_id != self.leader {
            return Todo::Nothing;
        }
        self.members.values_mut().for_each(|member| member.assignment = Bytes::new());
        for (id, assignment) in assignments {
            if let Some(member) = self.members.get_mut(&id) {
                // Copied, since it would hold the whole request.
                member.assignment = Bytes::copy_from_slice(&assignment);
            }
        }
        self.phase = Phase::Saving;
        Todo::Save(self.saved_generation())
    }

    /// Goes on when a generation is in the meta log, or could not be written.
    pub(crate) fn saved(&mut self, now: Duration, generation: i32, result: Result<(), GroupFault>) -> Todo {
        if self.phase != Phase::Saving || generation != self.generation {
            return Todo::Nothing;
        }
        self.phase = Phase::Stable;
        for member in self.members.values_mut() {
            let assigned = member.assigned(&self.protocol_type, &self.protocol);
            member.answer_sync(now, result.clone().map(|()| assigned));
        }
        if result.is_err() && self.has_members() {
            self.rebalance(now);
        }
        self.step(now)
    }

    /// Notes that a member lives.
    #[doc(hidden)]
    pub(crate) fn heartbeat(&mut self, now: Duration, member_id: &str) -> Result<(), GroupFault> {
        let member = self.members.get_mut(member_id).ok_or(GroupFault::UnknownMember)?;
        member.expires = now + member.joining.session_timeout;
        match self.phase {
            Phase::Joining { .. } => Err(GroupFault::Rebalancing),
            Phase::Stable | Phase::Syncing { .. } | Phase::Saving => Ok(()),
        }
    }

    /// Whether members may commit offsets now. While they wait for their partitions, they have none.
    pub(crate) fn check_commit(&self) -> Result<(), GroupFault> {
        match self.phase {
            Phase::Syncing { .. } | Phase::Saving => Err(GroupFault::Rebalancing),
            Phase::Stable | Phase::Joining { .. } => Ok(()),
        }
    }

    /// Removes a member that leaves; by its own id if it has one.
    #[doc(hidden)]
    pub(crate) fn leave(
        &mut self,
        now: Duration,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> (Result<(), GroupFault>, Todo) {
        let id = match self.id_of_instance(instance_id) {
            Some(id) if !member_id.is_empty() && id != member_id => {
                return (Err(GroupFault::Fenced), Todo::Nothing);
            }
            Some(id) => id,
            None if self.lacks_instance(instance_id) => {
                return (Err(GroupFault::UnknownMember), Todo::Nothing);
            }
            None => member_id.to_string(),
        };
        let Some(mut member) = self.members.remove(&id) else {
            let was_promised = self.promised.remove(&id).is_some();
            return (if was_promised { Ok(()) } else { Err(GroupFault::UnknownMember) }, Todo::Nothing);
        };
        member.turn_away(GroupFault::UnknownMember);
        let todo = match self.phase {
            Phase::Joining { .. } => self.step(now),
            Phase::Stable | Phase::Syncing { .. } | Phase::Saving => self.begin_anew(now),
        };
        (Ok(()), todo)
    }

    /// When the next step is due. `None` if nothing is.
    pub(crate) fn next_step(&self) -> Option<Duration> {
        let phase = match self.phase {
            Phase::Joining { until, .. } | Phase::Syncing { until } => Some(until),
            Phase::Stable => None,
            // Nobody is left out meanwhile.
            Phase::Saving => return None,
        };
        let members =
            self.members.values().filter(|member| !member.is_waiting()).map(|member| member.expires);
        members.chain(self.promised.values().copied()).chain(phase).min()
    }
}
