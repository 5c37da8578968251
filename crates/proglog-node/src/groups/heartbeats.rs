//! Coordinates the groups of KIP-848. All that a member is told is in the meta log first; only its session is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use proglog_wire::checksum::crc32c;
use proglog_wire::threads::lock;
use regex::bytes::{Regex, RegexBuilder};
use tokio::time::Instant;

use super::reconciling::{Heartbeat, JOINS, Topics};
use super::{Coordinator, GROUP_BYTES_MAX, GroupFault};
use crate::meta::{AssignedChange, AssignedGroup, AssignedMember, MetaState, Place, TRANSACTION_LEVEL};

/// What the members of all such groups can take of the meta log's state.
const BYTES_MAX: usize = 16 << 20;
/// What a member, a text and a partition take there, beside the letters.
const MEMBER_BYTES: usize = 128;
const TEXT_BYTES: usize = 4;
const PARTITION_BYTES: usize = 20;
/// Of a pattern, and of what it is compiled to.
const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Heartbeats {
    /// The changes of a group are made one after the other.
    turns: [tokio::sync::Mutex<()>; 32],
    sessions: Mutex<Sessions>,
}

impl Heartbeats {
    pub(super) async fn turn(&self, group: &str) -> tokio::sync::MutexGuard<'_, ()> {
        self.turns[crc32c(group.as_bytes()) as usize % self.turns.len()].lock().await
    }
}

#[derive(Default)]
struct Sessions {
    term: u64,
    /// By group and member.
    all: BTreeMap<(String, String), Session>,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Session {
    heard_at: Instant,
    revoking_since: Option<Instant>,
    /// [`MetaState::changes`] when its topics were last looked up.
    changes: Option<u64>,
}

impl Default for Session {
    fn default() -> Self {
        Session { heard_at: Instant::now(), revoking_since: None, changes: None }
    }
}

/// The answer to a heartbeat.
#[derive(Debug)]
pub struct Heard {
    pub epoch: i32,
    /// The member's partitions, if it may not know them.
    pub partitions: Option<Vec<Place>>,
    /// Others still have some that it should get.
    pub is_waiting: bool,
}

/// A pattern that whole names must fit.
pub fn whole_pattern(pattern: &str) -> Result<Regex, GroupFault> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(GroupFault::Pattern(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
    }
    // As in Kafka, classes have only ASCII.
    let build =
        |pattern: &str| RegexBuilder::new(pattern).unicode(false).size_limit(COMPILED_BYTES_MAX).build();
    // First alone, since its brackets could close the one around it.
    build(pattern)
        .and_then(|_| build(&format!("^(?:{pattern})$")))
        .map_err(|error| GroupFault::Pattern(error.to_string()))
}

fn text_bytes<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
    texts.into_iter().map(|text| TEXT_BYTES + text.len()).sum()
}

/// What the members of a group have said.
fn said_bytes(group: &AssignedGroup) -> usize {
    let of_member = |(id, member): (&String, &AssignedMember)| {
        let AssignedMember { client_id, instance_id, rack, subscription, .. } = member;
        MEMBER_BYTES
            + text_bytes(
                [id, client_id, &subscription.pattern]
                    .into_iter()
                    .chain(instance_id)
                    .chain(rack)
                    .chain(&subscription.topics),
            )
    };
    group.members.iter().map(of_member).sum()
}

/// That, and what they have got.
fn bytes_of(group: &AssignedGroup) -> usize {
    let got = group
        .members
        .values()
        .map(|member| text_bytes(&member.subscription.matched) + PARTITION_BYTES * member.target.len());
    said_bytes(group) + got.sum::<usize>()
}

impl Coordinator {
    /// With a new leader of the meta log, all sessions begin anew.
    fn sessions(&self) -> Result<MutexGuard<'_, Sessions>, GroupFault> {
        let term = self.meta.coordinating_term().ok_or(GroupFault::Elsewhere)?;
        let mut sessions = lock(&self.heartbeats.sessions);
        if sessions.term != term {
            *sessions = Sessions { term, ..Sessions::default() };
        }
        Ok(sessions)
    }

    /// Lets a member join, stay or leave. It `sees` only some topics.
    pub async fn hear(
        &self,
        id: &str,
        beat: Heartbeat,
        sees: impl Fn(&str) -> bool,
    ) -> Result<Heard, GroupFault> {
        self.check_not_share(id)?;
        let (key, changes) =
            ((id.to_string(), beat.member_id.clone()), Some(self.meta.read(MetaState::changes)));
        let is_routine = self
            .meta
            .read(|state| state.assigned_groups().get(id).is_some_and(|group| group.is_routine(&beat)));
        if let Some(session) =
            self.sessions()?.all.get_mut(&key).filter(|known| is_routine && known.changes == changes)
        {
            session.heard_at = Instant::now();
            return Ok(Heard { epoch: beat.epoch, partitions: None, is_waiting: false });
        }
        self.check_room_for(id)?;
        if self.has_members(id) {
            return Err(GroupFault::Classic);
        }
        let hear = |group: &mut AssignedGroup, topics: &Topics| {
            let before = group
                .members
                .get(&beat.member_id)
                .filter(|_| beat.epoch != JOINS)
                .cloned()
                .unwrap_or_default();
            let mut matched = BTreeSet::new();
            if let Some(pattern) =
                beat.pattern.as_ref().or(Some(&before.subscription.pattern)).filter(|it| !it.is_empty())
            {
                let pattern = whole_pattern(pattern)?;
                matched.extend(
                    topics.keys().filter(|name| pattern.is_match(name.as_bytes()) && sees(name)).cloned(),
                );
            }
            group.hear(&beat, matched, topics)?;
            Ok((before, group.members.get(&beat.member_id).filter(|_| beat.epoch >= JOINS).cloned()))
        };
        let (before, after) = self.change(id, hear).await?;
        let mut sessions = self.sessions()?;
        let session = sessions.all.entry(key).or_default();
        (session.heard_at, session.changes) = (Instant::now(), changes);
        let Some(AssignedMember { epoch, target, granted, revoked, .. }) = after else {
            return Ok(Heard { epoch: beat.epoch, partitions: None, is_waiting: false });
        };
        session.revoking_since.take_if(|_| revoked != before.revoked);
        let is_news =
            beat.is_full() || epoch != beat.epoch && epoch == before.epoch || granted != before.granted;
        let is_waiting = revoked.is_empty() && granted.len() < target.len();
        Ok(Heard { epoch, partitions: is_news.then(|| granted.into_keys().collect()), is_waiting })
    }

    /// Changes a copy of a group, and writes what is different.
    async fn change<T>(
        &self,
        id: &str,
        change: impl FnOnce(&mut AssignedGroup, &Topics) -> Result<T, GroupFault>,
    ) -> Result<T, GroupFault> {
        let _turn = self.heartbeats.turn(id).await;
        let (before, topics, level) = self.meta.read(|state| {
            let topics = state.topics().map(|(name, topic)| (name.to_string(), (topic.id, topic.partitions)));
            (state.assigned_groups().get(id).cloned().unwrap_or_default(), topics.collect(), state.level())
        });
        if level < TRANSACTION_LEVEL {
            return Err(GroupFault::Level);
        }
        let mut group = before.clone();
        let result = match change(&mut group, &topics) {
            // A member that is turned away gives up its partitions, so no former leader may say that.
            Err(fault) => return self.confirm().await.and(Err(fault)),
            Ok(result) if group == before => return Ok(result),
            Ok(result) => result,
        };
        // No member is turned away because its topics have grown.
        if said_bytes(&group) > said_bytes(&before) {
            self.take_room(bytes_of(&before), bytes_of(&group))?;
        }
        let gone =
            before.members.keys().filter(|member| !group.members.contains_key(*member)).cloned().collect();
        group.members.retain(|id, member| before.members.get(id) != Some(member));
        let change = AssignedChange::Members { id: id.to_string(), now_ms: self.now_ms(), group, gone };
        // If it is refused, an earlier change that was given up has arrived after all.
        self.meta.change_here(&change).await?.map_err(|_| GroupFault::Unavailable)?;
        Ok(result)
    }

    fn take_room(&self, had: usize, wanted: usize) -> Result<(), GroupFault> {
        let (mut sessions, more) = (self.sessions()?, wanted.saturating_sub(had));
        if more > 0 && (wanted > GROUP_BYTES_MAX || sessions.bytes + more > BYTES_MAX) {
            return Err(GroupFault::Full);
        }
        sessions.bytes += more;
        Ok(())
    }

    /// Removes the members that were silent for their session, which is this long by default, or do not give up their partitions in time.
    pub(crate) async fn end_sessions(&self, timeout: Duration) {
        for (id, late) in self.late_members(timeout).unwrap_or_default() {
            let remove = |group: &mut AssignedGroup, topics: &Topics| {
                group.members.retain(|member, _| !late.contains(member));
                group.assign(topics);
                Ok(())
            };
            if self.change(&id, remove).await.is_ok() {
                tracing::info!(group = id, members = ?late, "members have not answered in time, and are removed");
            }
        }
    }

    fn late_members(&self, timeout: Duration) -> Result<BTreeMap<String, BTreeSet<String>>, GroupFault> {
        let (mut sessions, mut late) = (self.sessions()?, BTreeMap::<_, BTreeSet<_>>::new());
        let mut known = std::mem::take(&mut sessions.all);
        self.meta.read(|state| {
            let groups = state.assigned_groups().iter().filter(|(id, _)| !state.is_share_group(id));
            sessions.bytes = groups.clone().map(|(_, group)| bytes_of(group)).sum();
            for (id, group) in groups {
                let timeout = state.group_settings(id).consumer_session_timeout(timeout);
                for (member_id, member) in &group.members {
                    let key = (id.clone(), member_id.clone());
                    let mut session = known.remove(&key).unwrap_or_default();
                    session.revoking_since = (!member.revoked.is_empty())
                        .then(|| session.revoking_since.unwrap_or_else(Instant::now));
                    let allowed = Duration::from_millis(member.rebalance_timeout_ms.max(0) as u64);
                    if session.heard_at.elapsed() > timeout
                        || session.revoking_since.is_some_and(|since| since.elapsed() > allowed)
                    {
                        late.entry(id.clone()).or_default().insert(member_id.clone());
                    }
                    sessions.all.insert(key, session);
                }
            }
        });
        Ok(late)
    }
}
