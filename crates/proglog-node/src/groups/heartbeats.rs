//! Coordinates the groups of KIP-848. All that a member is told is in the meta log first; only its session is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proglog_wire::checksum::crc32c;
use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::group::ClassicSnapshot;
use super::reconciling::{Heartbeat, JOINS, Topics};
use super::{Coordinator, GROUP_BYTES_MAX, GroupFault};
use crate::meta::{
    AssignedChange, AssignedGroup, AssignedMember, GenerationStamp, GroupChange, Place, Subscription,
    TRANSACTION_LEVEL,
};

/// What the members of all such groups can take of the meta log's state.
const BYTES_MAX: usize = 16 << 20;
/// What a member, a text and a partition take there, beside the letters.
const MEMBER_BYTES: usize = 128;
const TEXT_BYTES: usize = 4;
const PARTITION_BYTES: usize = 20;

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
    /// The group's setting at its last heartbeat. Only with the next one does it learn the interval for a shorter session.
    timeout: Option<Duration>,
    /// For a classic member, since when it knows that it must join again.
    revoking_since: Option<Instant>,
    /// [`MetaState::changes`](crate::meta::MetaState::changes) when its topics were last looked up.
    changes: Option<u64>,
}

impl Default for Session {
    fn default() -> Self {
        Session { heard_at: Instant::now(), timeout: None, revoking_since: None, changes: None }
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

fn text_bytes<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
    texts.into_iter().map(|text| TEXT_BYTES + text.len()).sum()
}

/// What the members of a group have said.
fn said_bytes(group: &AssignedGroup) -> usize {
    let of_member = |(id, member): (&String, &AssignedMember)| {
        let AssignedMember { client_id, instance_id, rack, subscription, classic, .. } = member;
        MEMBER_BYTES
            + text_bytes(
                [id, client_id, &subscription.pattern]
                    .into_iter()
                    .chain(instance_id)
                    .chain(rack)
                    .chain(&subscription.topics)
                    .chain(classic.iter().flat_map(|classic| &classic.protocols)),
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

    /// Notes that a classic member lives. Its rebalance timeout runs from when it is first told to join again.
    pub(super) fn renew_session(
        &self,
        id: &str,
        member_id: &str,
        must_rejoin: bool,
    ) -> Result<(), GroupFault> {
        let mut sessions = self.sessions()?;
        let session = sessions.all.entry((id.to_string(), member_id.to_string())).or_default();
        session.heard_at = Instant::now();
        session.revoking_since = must_rejoin.then(|| session.revoking_since.unwrap_or_else(Instant::now));
        Ok(())
    }

    /// Lets a member join, stay or leave. It `sees` only some topics.
    pub async fn hear(
        self: &Arc<Self>,
        id: &str,
        beat: Heartbeat,
        sees: impl Fn(&str) -> bool,
    ) -> Result<Heard, GroupFault> {
        self.check_not_share(id)?;
        let key = (id.to_string(), beat.member_id.clone());
        let (changes, timeout, is_routine) = self.meta.read(|state| {
            let is_routine = state.assigned_groups().get(id).is_some_and(|group| group.is_routine(&beat));
            (Some(state.changes()), state.group_settings(id).explicit_consumer_session_timeout(), is_routine)
        });
        let mut has_same_topics = false;
        if let Some(session) = self.sessions()?.all.get_mut(&key).filter(|known| known.changes == changes) {
            if is_routine {
                (session.heard_at, session.timeout) = (Instant::now(), timeout);
                return Ok(Heard { epoch: beat.epoch, partitions: None, is_waiting: false });
            }
            has_same_topics = true;
        }
        self.check_room_for(id)?;
        let (pattern, mut matched) = self.match_topics(id, &beat, has_same_topics).await?;
        matched.retain(|name| sees(name));
        let _turn = self.heartbeats.turn(id).await;
        let upgrade = if beat.epoch == JOINS { self.plan_upgrade(id)? } else { None };
        let hear = |group: &mut AssignedGroup, topics: &Topics| {
            let known = group.members.get(&beat.member_id).filter(|_| beat.epoch != JOINS);
            // Another heartbeat of the member has overtaken this one.
            if beat.epoch > JOINS
                && beat.pattern.is_none()
                && known.is_some_and(|known| known.subscription.pattern != pattern)
            {
                return Err(GroupFault::Unavailable);
            }
            let before = known.cloned().unwrap_or_default();
            group.hear(&beat, matched, topics)?;
            Ok((before, group.members.get(&beat.member_id).filter(|_| beat.epoch >= JOINS).cloned()))
        };
        let upgrades = upgrade.is_some();
        let (before, after) = self.change_in_turn(id, upgrade, hear).await?;
        if upgrades {
            tracing::info!(
                group = id,
                "a member has group.protocol=consumer, so the server assigns the partitions from now on"
            );
        }
        if beat.epoch == JOINS {
            self.follow_conversion(id);
        }
        let mut sessions = self.sessions()?;
        let session = sessions.all.entry(key).or_default();
        (session.heard_at, session.timeout, session.changes) = (Instant::now(), timeout, changes);
        let Some(AssignedMember { epoch, target, granted, revoked, .. }) = after else {
            return Ok(Heard { epoch: beat.epoch, partitions: None, is_waiting: false });
        };
        session.revoking_since.take_if(|_| revoked != before.revoked);
        let is_news =
            beat.is_full() || epoch != beat.epoch && epoch == before.epoch || granted != before.granted;
        let is_waiting = revoked.is_empty() && granted.len() < target.len();
        Ok(Heard { epoch, partitions: is_news.then(|| granted.into_keys().collect()), is_waiting })
    }

    /// A member's pattern after a heartbeat, and the topics that it matches.
    async fn match_topics(
        &self,
        id: &str,
        beat: &Heartbeat,
        has_same_topics: bool,
    ) -> Result<(String, BTreeSet<String>), GroupFault> {
        let known = self.meta.read(|state| {
            let member = state.assigned_groups().get(id)?.members.get(&beat.member_id)?;
            (beat.epoch > JOINS).then(|| member.subscription.clone())
        });
        let Subscription { pattern: before, matched, .. } = known.unwrap_or_default();
        let pattern = beat.pattern.clone().unwrap_or_else(|| before.clone());
        let matched = if pattern.is_empty() || beat.epoch < JOINS {
            BTreeSet::new()
        } else if has_same_topics && pattern == before {
            matched
        } else {
            let names = self.meta.read(|state| state.topics().map(|(name, _)| name.to_string()).collect());
            self.matcher.filter(&pattern, names).await?
        };
        Ok((pattern, matched))
    }

    /// Changes a copy of a group, and writes what is different, together with its upgrade. The caller has the group's turn.
    pub(super) async fn change_in_turn<T>(
        &self,
        id: &str,
        upgrade: Option<(GenerationStamp, ClassicSnapshot)>,
        change: impl FnOnce(&mut AssignedGroup, &Topics) -> Result<T, GroupFault>,
    ) -> Result<T, GroupFault> {
        let (before, topics, level) = self.meta.read(|state| {
            let topics = state.topics().map(|(name, topic)| (name.to_string(), (topic.id, topic.partitions)));
            (state.assigned_groups().get(id).cloned().unwrap_or_default(), topics.collect(), state.level())
        });
        if level < TRANSACTION_LEVEL {
            return Err(GroupFault::Level);
        }
        let mut group = before.clone();
        let (upgrades, classic) = upgrade.unzip();
        let upgraded = classic.map_or(Ok(()), |classic| group.upgrade(classic, &topics));
        let result = match upgraded.and_then(|()| change(&mut group, &topics)) {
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
        let (id, now_ms, classic) = (id.to_string(), self.now_ms(), group.classic_members());
        let is_written = match classic.is_empty() && upgrades.is_none() {
            true => {
                self.meta.change_here(&AssignedChange::Members { id, now_ms, group, gone }).await?.is_ok()
            }
            false => self
                .meta
                .change_here(&GroupChange::Members { id, now_ms, group, gone, classic, upgrades })
                .await?
                .is_ok(),
        };
        // If it is refused, an earlier change that was given up, or a classic generation, has arrived meanwhile.
        if is_written { Ok(result) } else { Err(GroupFault::Unavailable) }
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
                if late.iter().any(|member| group.members.contains_key(member)) {
                    group.members.retain(|member, _| !late.contains(member));
                    group.assign(topics);
                }
                Ok(())
            };
            let _turn = self.heartbeats.turn(&id).await;
            if self.change_in_turn(&id, None, remove).await.is_ok() {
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
                let explicit = state.group_settings(id).explicit_consumer_session_timeout();
                for (member_id, member) in &group.members {
                    let key = (id.clone(), member_id.clone());
                    let mut session = known
                        .remove(&key)
                        .unwrap_or_else(|| Session { timeout: explicit, ..Session::default() });
                    let timeout = if let Some(classic) = &member.classic {
                        Duration::from_millis(classic.session_timeout_ms.max(0) as u64)
                    } else {
                        session.revoking_since = (!member.revoked.is_empty())
                            .then(|| session.revoking_since.unwrap_or_else(Instant::now));
                        session.timeout.unwrap_or(timeout)
                    };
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
