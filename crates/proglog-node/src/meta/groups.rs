//! The table of consumer groups: their members, and how far they have read.

use std::collections::{BTreeMap, BTreeSet};

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::answer::Refused;
use super::assigned::{AssignedGroup, Claim, ClassicMember, Unclaimed};
use super::group_settings::GroupSettingsTable;
use super::limits::{GROUP_IDLE_MS, GROUPS_MAX, KAFKA_LEVEL};
use super::lists::{put_list, put_text, take_list, take_partition};
use super::send_order::SendOrder;
use super::share::{ShareAnswer, ShareChange, ShareGroups, ShareSave, ShareState};
use super::stored::{Stored, stored};
use super::topic::Place;

/// How far a group has read a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: i64,
    /// The epoch of the leader that the consumer had read from; -1 if it is unknown.
    pub leader_epoch: i32,
    /// Whatever the consumer wants to remember.
    pub metadata: String,
}

impl CommittedOffset {
    /// Its replacement if it lies beyond the partition's `end`. The leader epoch belonged to a lost record.
    pub(super) fn rewound_to(&self, end: i64) -> Option<CommittedOffset> {
        (self.offset > end).then(|| CommittedOffset { offset: end, leader_epoch: -1, ..self.clone() })
    }
}

/// A generation of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generation {
    /// Its number. 0 for a group that has only offsets.
    pub number: i32,
    /// Kafka's word for what the members do: `consumer`, `connect`.
    pub protocol_type: String,
    /// How partitions are shared out.
    pub protocol: String,
    /// The member that shares them out.
    pub leader: String,
    /// All members.
    pub members: Vec<GroupMember>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMember {
    /// The id that the server gave it.
    pub id: String,
    /// The id that it gives itself, and keeps when it is restarted; empty if it has none.
    pub instance_id: String,
    /// The name of the client.
    pub client_id: String,
    /// Where it is.
    pub host: String,
    /// It is taken for dead after this time without a heartbeat.
    pub session_timeout_ms: i32,
    /// A rebalance waits this long for it.
    pub rebalance_timeout_ms: i32,
    /// What it said when it joined, in the group's protocol.
    pub metadata: Vec<u8>,
    /// The partitions that it got, in the words of the group's protocol.
    pub assignment: Vec<u8>,
}

stored!(struct CommittedOffset { offset, leader_epoch, metadata });

/// What an offset takes of the state, beside its text.
pub(crate) const OFFSET_BYTES: usize = 24;

pub type Offsets = BTreeMap<Place, CommittedOffset>;

/// What happens to a group whose partitions the server assigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AssignedChange {
    /// Of the members, `group` has those that are new or different.
    Members {
        id: String,
        now_ms: i64,
        group: AssignedGroup,
        gone: BTreeSet<String>,
    },
    Commit {
        id: String,
        now_ms: i64,
        claim: Claim,
        offsets: Offsets,
    },
    /// As `Members`, for a share group. It creates one if the name is free.
    ShareMembers {
        id: String,
        now_ms: i64,
        group: AssignedGroup,
        gone: BTreeSet<String>,
    },
}

stored!(enum AssignedChange {
    1 => Members { id, now_ms, group, gone },
    2 => Commit { id, now_ms, claim, offsets },
    3 => ShareMembers { id, now_ms, group, gone },
});

impl Generation {
    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put_u32(self.number as u32);
        [&self.protocol_type, &self.protocol, &self.leader].into_iter().for_each(|text| put_text(out, text));
        put_list(out, &self.members, |out, member| member.encode(out));
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Self, StateFault> {
        Ok(Generation {
            number: fields.u32("generation")? as i32,
            protocol_type: fields.string("protocol type")?,
            protocol: fields.string("protocol")?,
            leader: fields.string("leader of a group")?,
            members: take_list(fields, "members", GroupMember::decode)?,
        })
    }
}

impl GroupMember {
    fn encode(&self, out: &mut FieldWriter) {
        [&self.id, &self.instance_id, &self.client_id, &self.host]
            .into_iter()
            .for_each(|text| put_text(out, text));
        out.put_u32(self.session_timeout_ms as u32);
        out.put_u32(self.rebalance_timeout_ms as u32);
        out.put_bytes(&self.metadata);
        out.put_bytes(&self.assignment);
    }

    fn decode(fields: &mut FieldReader<'_>) -> Result<Self, StateFault> {
        Ok(GroupMember {
            id: fields.string("member id")?,
            instance_id: fields.string("instance id")?,
            client_id: fields.string("client id")?,
            host: fields.string("host")?,
            session_timeout_ms: fields.u32("session timeout")? as i32,
            rebalance_timeout_ms: fields.u32("rebalance timeout")? as i32,
            metadata: fields.bytes("metadata of a member")?.to_vec(),
            assignment: fields.bytes("assignment")?.to_vec(),
        })
    }
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// Who is in it.
    pub generation: Generation,
    /// How far it has read, by topic id and partition.
    pub offsets: BTreeMap<(u32, u32), CommittedOffset>,
    /// When it last committed an offset or lost its last member, in milliseconds since 1970.
    pub last_commit_ms: i64,
}

/// What the other tables say that decides how many groups there can be.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub(super) level: u32,
    pub(super) has_rules: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Groups {
    pub(super) by_id: BTreeMap<String, ConsumerGroup>,
    /// The members of those whose partitions the server assigns. Their generations have none.
    pub(super) assigned: BTreeMap<String, AssignedGroup>,
    /// The offsets of open transactions, by group and by the number of the transaction.
    pub(super) pending: BTreeMap<String, BTreeMap<u64, Offsets>>,
    /// For groups with pending offsets, from level 10 on.
    pub(super) send_orders: BTreeMap<String, SendOrder>,
    pub(super) share: ShareGroups,
    pub(super) settings: GroupSettingsTable,
}

impl Groups {
    pub(super) fn members(&self, id: &str) -> usize {
        let classic = || self.by_id.get(id).map_or(0, |group| group.generation.members.len());
        self.assigned.get(id).map_or_else(classic, |group| group.members.len())
    }

    /// Of the groups that have members of both protocols.
    pub(super) fn classic_members(&self) -> BTreeMap<String, BTreeMap<String, ClassicMember>> {
        let all = self.assigned.iter().map(|(id, group)| (id, group.classic_members()));
        all.filter(|(_, members)| !members.is_empty()).map(|(id, members)| (id.clone(), members)).collect()
    }

    pub(super) fn set_classic_members(
        &mut self,
        mut classic: BTreeMap<String, BTreeMap<String, ClassicMember>>,
    ) {
        for (id, group) in &mut self.assigned {
            group.set_classic_members(classic.remove(id).unwrap_or_default());
        }
    }

    /// A group that is used now. It is made if it is new.
    fn touch(&mut self, id: &str, now_ms: i64) -> &mut ConsumerGroup {
        let group = self.by_id.entry(id.to_string()).or_default();
        group.last_commit_ms = group.last_commit_ms.max(now_ms);
        group
    }

    pub(super) fn change_assigned(&mut self, change: AssignedChange) -> Result<(), Unclaimed> {
        let is_share = matches!(change, AssignedChange::ShareMembers { .. });
        match change {
            AssignedChange::Members { id, now_ms, mut group, gone }
            | AssignedChange::ShareMembers { id, now_ms, mut group, gone } => {
                if self.by_id.contains_key(&id) && self.share.contains(&id) != is_share {
                    return Err(Unclaimed::Stale);
                }
                let changes = self.assigned.get(&id).map(|known| known.changes);
                if changes.unwrap_or_default() != group.changes || changes.is_none() && self.members(&id) > 0
                {
                    return Err(Unclaimed::Stale);
                }
                self.touch(&id, now_ms);
                if is_share {
                    self.share.by_id.entry(id.clone()).or_default();
                }
                let mut members = self.assigned.remove(&id).unwrap_or_default().members;
                members.retain(|member, _| !gone.contains(member));
                members.append(&mut group.members);
                if members.is_empty() {
                    // An emptied map keeps a node of 3 KiB, and an empty group stays for a week.
                    members = BTreeMap::new();
                }
                self.assigned.insert(id, AssignedGroup { changes: group.changes + 1, members, ..group });
            }
            AssignedChange::Commit { id, now_ms, claim, offsets } => {
                self.check_takes_commits(&id)?;
                self.assigned.get(&id).ok_or(Unclaimed::UnknownMember)?.check(&claim, offsets.keys())?;
                self.put(&id, offsets, now_ms);
            }
        }
        Ok(())
    }

    pub(super) fn change_share(&mut self, change: ShareChange) -> ShareAnswer {
        match change {
            ShareChange::Take { group, .. }
                if self.by_id.contains_key(&group) && !self.share.contains(&group) =>
            {
                ShareAnswer::NotShareGroup
            }
            ShareChange::Take { group, place, owner, start_offset, now_ms } => {
                let committed = self.by_id.get(&group).and_then(|group| group.offsets.get(&place));
                let Some(start_offset) = committed.map(|committed| committed.offset).or(start_offset) else {
                    return ShareAnswer::Gone;
                };
                self.set_start_offset(&group, place, start_offset, now_ms);
                ShareAnswer::Taken(ShareState { start_offset, ranges: self.share.take(group, place, owner) })
            }
            ShareChange::Save { saves, now_ms } => {
                let save = |save: &ShareSave| {
                    let counts = self.share.save(save);
                    if counts {
                        self.set_start_offset(&save.group, save.place, save.state.start_offset, now_ms);
                    }
                    counts
                };
                ShareAnswer::Saved(saves.iter().map(save).collect())
            }
            ShareChange::Truncate { group, place, end } => {
                self.share.truncate(&group, place, end);
                if let Some(committed) = self.by_id.get_mut(&group).and_then(|it| it.offsets.get_mut(&place))
                {
                    committed.offset = committed.offset.min(end);
                }
                ShareAnswer::Saved(Vec::new())
            }
        }
    }

    fn set_start_offset(&mut self, id: &str, place: Place, offset: i64, now_ms: i64) {
        let committed = CommittedOffset { offset, leader_epoch: -1, metadata: String::new() };
        self.touch(id, now_ms).offsets.insert(place, committed);
    }

    /// No consumer or transaction may move the start offsets of a share group.
    pub(super) fn check_takes_commits(&self, id: &str) -> Result<(), Unclaimed> {
        if self.share.contains(id) { Err(Unclaimed::UnknownMember) } else { Ok(()) }
    }

    /// Checks that nobody else was given these partitions. The generation of a classic member may not be written yet.
    pub(super) fn check_claim(&self, id: &str, claim: &Claim, offsets: &Offsets) -> Result<(), Unclaimed> {
        match (self.assigned.get(id), self.by_id.get(id)) {
            (Some(group), _) => group.check(claim, offsets.keys()),
            (None, Some(group)) if group.generation.number > claim.epoch => Err(Unclaimed::Stale),
            (None, _) => Ok(()),
        }
    }

    /// Commits offsets. They replace those that transactions have sent before.
    fn put(&mut self, id: &str, offsets: Offsets, now_ms: i64) {
        self.drop_pending(id, |place| offsets.contains_key(place));
        self.share.clear(id, |place| offsets.contains_key(place));
        self.touch(id, now_ms).offsets.extend(offsets);
    }

    fn drop_pending(&mut self, id: &str, is_meant: impl Fn(&Place) -> bool) {
        for pending in self.pending.get_mut(id).into_iter().flat_map(BTreeMap::values_mut) {
            pending.retain(|place, _| !is_meant(place));
        }
    }

    /// By how much the state would grow with [`Groups::hold`], at most.
    pub(super) fn bytes_to_hold(&self, id: &str, transaction: u64, offsets: &Offsets) -> u64 {
        let bytes_of = |offset: &CommittedOffset| (OFFSET_BYTES + offset.metadata.len()) as u64;
        let held = self.pending.get(id).and_then(|pending| pending.get(&transaction));
        offsets
            .iter()
            .map(|(place, new)| {
                bytes_of(new).saturating_sub(held.and_then(|held| held.get(place)).map_or(0, bytes_of))
            })
            .sum()
    }

    /// Notes that these offsets are newer than all that are pending.
    pub(super) fn note_sent(&mut self, id: &str, transaction: u64, offsets: &Offsets) {
        if let Some(pending) = self.pending.get(id) {
            self.send_orders.entry(id.to_string()).or_default().note(transaction, offsets, pending);
        }
    }

    /// Keeps offsets until their transaction is decided.
    pub(super) fn hold(&mut self, id: &str, transaction: u64, offsets: Offsets, now_ms: i64) {
        self.touch(id, now_ms);
        self.pending.entry(id.to_string()).or_default().entry(transaction).or_default().extend(offsets);
    }

    pub(super) fn release(&mut self, id: &str, transaction: u64, commits: bool) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        let offsets = pending.remove(&transaction).filter(|_| commits).unwrap_or_default();
        let mut by_number = SendOrder::default();
        let order = self.send_orders.get_mut(id).unwrap_or(&mut by_number);
        // An offset that was sent earlier and commits later must not take the group back.
        for (other, theirs) in pending.iter_mut() {
            theirs.retain(|place, _| {
                !offsets.contains_key(place) || order.rank(*other, place) > order.rank(transaction, place)
            });
        }
        order.remove(transaction);
        if pending.is_empty() {
            self.pending.remove(id);
            self.send_orders.remove(id);
        }
        self.share.clear(id, |place| offsets.contains_key(place));
        self.touch(id, 0).offsets.extend(offsets);
    }

    pub(super) fn set_generation(
        &mut self,
        group: String,
        generation: Generation,
        terms: Terms,
    ) -> Result<(), Refused> {
        self.check_room_for_group(&group, 0, terms)?;
        if self.assigned.contains_key(&group) && self.members(&group) > 0 || self.share.contains(&group) {
            return Err(Refused::GroupInUse(group));
        }
        self.assigned.remove(&group);
        let left_ms = (generation.members.is_empty() && terms.level >= KAFKA_LEVEL).then(|| self.now_ms());
        let group = self.by_id.entry(group).or_default();
        (group.generation, group.last_commit_ms) = (generation, left_ms.unwrap_or(group.last_commit_ms));
        self.forget_old_groups(terms);
        Ok(())
    }

    pub(super) fn delete_offsets(&mut self, group: String, partitions: &[(u32, u32)]) -> Result<(), Refused> {
        if self.share.contains(&group) && self.members(&group) > 0 {
            return Err(Refused::GroupInUse(group));
        }
        let Some(found) = self.by_id.get_mut(&group) else { return Err(Refused::NoGroup(group)) };
        found.offsets.retain(|partition, _| !partitions.contains(partition));
        self.drop_pending(&group, |place| partitions.contains(place));
        self.share.clear(&group, |place| partitions.contains(place));
        Ok(())
    }

    pub(super) fn delete(&mut self, group: String) -> Result<(), Refused> {
        if self.members(&group) > 0 || self.pending.contains_key(&group) {
            return Err(Refused::GroupInUse(group));
        }
        self.assigned.remove(&group);
        self.share.by_id.remove(&group);
        self.by_id.remove(&group).map(drop).ok_or(Refused::NoGroup(group))
    }

    pub(super) fn forget_topic(&mut self, topic: u32) {
        self.share.by_id.values_mut().for_each(|partitions| partitions.retain(|(id, _), _| *id != topic));
        let pending = self.pending.values_mut().flat_map(BTreeMap::values_mut);
        for offsets in self.by_id.values_mut().map(|group| &mut group.offsets).chain(pending) {
            offsets.retain(|(id, _), _| *id != topic);
        }
    }

    /// Forgets all members, and takes offsets back that lie after the end of their partition.
    pub(super) fn begin_again(&mut self, end_of: impl Fn((u32, u32)) -> i64) {
        (self.assigned, self.pending, self.send_orders) = Default::default();
        for (id, group) in &mut self.by_id {
            group.generation = Generation { number: group.generation.number, ..Generation::default() };
            for (place, committed) in &mut group.offsets {
                self.share.truncate(id, *place, end_of(*place));
                if let Some(rewound) = committed.rewound_to(end_of(*place)) {
                    *committed = rewound;
                }
            }
        }
    }

    /// A commit of an earlier generation is refused, and so is one without a generation while the group has members:
    /// somebody else reads these partitions now.
    pub(super) fn commit(
        &mut self,
        id: String,
        generation: Option<i32>,
        time_ms: i64,
        offsets: Vec<(u32, u32, CommittedOffset)>,
        terms: Terms,
    ) -> Result<(), Refused> {
        let present = self.by_id.get(&id).map(|group| &group.generation);
        let has_members = present.is_some_and(|generation| !generation.members.is_empty());
        let current = present.map_or(0, |generation| generation.number);
        let is_current = match generation {
            Some(found) => has_members && found == current,
            None => self.members(&id) == 0,
        };
        if !is_current {
            return Err(Refused::Generation { group: id, found: generation.unwrap_or(-1), current });
        }
        self.check_room_for_group(&id, time_ms, terms)?;
        self.put(
            &id,
            offsets.into_iter().map(|(topic, partition, offset)| ((topic, partition), offset)).collect(),
            time_ms,
        );
        self.forget_old_groups(terms);
        Ok(())
    }

    /// The group without members that has not committed for longest.
    fn oldest_group(&self) -> Option<(&String, &ConsumerGroup)> {
        let without_members = self.by_id.iter().filter(|(_, group)| group.generation.members.is_empty());
        without_members.min_by_key(|(_, group)| group.last_commit_ms)
    }

    /// The state has no clock. It is as late as the last commit.
    fn now_ms(&self) -> i64 {
        self.by_id.values().map(|group| group.last_commit_ms).max().unwrap_or_default()
    }

    /// Below [`KAFKA_LEVEL`], a new group takes the place of the oldest. With rules, that must be idle. It is at least `time_ms`.
    fn check_room_for_group(&self, id: &str, time_ms: i64, terms: Terms) -> Result<(), Refused> {
        if self.by_id.len() < GROUPS_MAX
            || self.by_id.contains_key(id)
            || !terms.has_rules
            || terms.level >= KAFKA_LEVEL
        {
            return Ok(());
        }
        let now_ms = self.now_ms().max(time_ms);
        let idle = self.oldest_group().filter(|(_, group)| now_ms - group.last_commit_ms >= GROUP_IDLE_MS);
        idle.map(drop).ok_or(Refused::TooManyGroups)
    }

    fn forget_old_groups(&mut self, terms: Terms) {
        if self.by_id.len() > GROUPS_MAX
            && terms.level < KAFKA_LEVEL
            && let Some(oldest) = self.oldest_group().map(|(id, _)| id.clone())
        {
            self.by_id.remove(&oldest);
        }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        put_list(out, &self.by_id, |out, (id, group)| {
            put_text(out, id);
            out.put_u64(group.last_commit_ms as u64);
            group.generation.encode(out);
            put_list(out, &group.offsets, |out, ((topic, partition), offset)| {
                out.put_u32(*topic);
                out.put_u32(*partition);
                offset.put(out);
            });
        });
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Groups, StateFault> {
        let groups = take_list(fields, "groups", |fields| {
            let id = fields.string("group")?;
            let last_commit_ms = fields.u64("time of a commit")? as i64;
            let generation = Generation::decode(fields)?;
            let offsets = take_list(fields, "offsets", |fields| {
                Ok((take_partition(fields)?, CommittedOffset::take(fields, "offset")?))
            })?;
            Ok((id, ConsumerGroup { generation, offsets: offsets.into_iter().collect(), last_commit_ms }))
        })?;
        Ok(Groups { by_id: groups.into_iter().collect(), ..Groups::default() })
    }
}
