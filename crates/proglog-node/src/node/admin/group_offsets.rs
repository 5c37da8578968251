//! An operator's changes to the committed offsets of a consumer group: resets, shifts and deletions.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_wire::start::Start;
use serde_json::json;

use super::Admin;
use super::consumer_lag::{LAG_REQUEST_TIME, reads_uncommitted};
use crate::api::{DeleteOffsets, DeletedOffsets, GroupOffset, OffsetChange, OffsetChanges, ResetOffsets};
use crate::groups::may_subscribe_to;
use crate::meta::{CommittedOffset, ConsumerGroup, MetaCommand, MetaError, Place, Refused, Topic};
use crate::node::clock::now_ms;
use crate::node::replicas::fault::PartitionFault;
use crate::node::routing::ENDS_AT_ONCE;
use crate::node::rpc::messages::{Glance, ReadPosition};

/// Why the offsets of a group were not changed.
#[derive(Debug, thiserror::Error)]
pub enum OffsetError {
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    /// The request contradicts itself or the log.
    #[error("{0}")]
    Invalid(String),
    #[error("group {group} has no committed offset in {place}")]
    NoOffset { group: String, place: String },
    #[error("group {group} has members that subscribe to {topic}: stop them first")]
    Subscribed { group: String, topic: String },
    #[error(
        "the offsets of {topic}/{partition} are unknown ({cause}), so nothing was changed: try again, or name only the other partitions"
    )]
    Unavailable { topic: String, partition: u32, cause: String },
}

#[derive(Clone, Copy)]
enum ResetTarget {
    To(Start),
    ShiftBy(i64),
}

/// The offsets of a log at one moment, in rising order.
#[derive(Clone, Copy)]
struct LogBounds {
    start: i64,
    stable: i64,
    high_watermark: i64,
}

impl LogBounds {
    fn clamp(self, offset: i64) -> i64 {
        offset.max(self.start).min(self.stable)
    }

    /// A `read_uncommitted` consumer may have committed beyond the last stable offset. A shift forward must not take it back there.
    fn shift(self, committed: i64, distance: i64) -> i64 {
        let from = committed.max(self.start).min(self.high_watermark);
        from.saturating_add(distance).max(self.start).min(self.stable.max(from))
    }
}

/// The partitions that a request names, or all.
fn chosen(name: &str, topic: &Topic, named: Option<&[u32]>) -> Result<BTreeSet<u32>, OffsetError> {
    let Some(named) = named else { return Ok((0..topic.partitions).collect()) };
    match named.iter().max() {
        None => {
            Err(OffsetError::Invalid("`partitions` is empty: leave it out for all partitions".to_string()))
        }
        Some(last) if *last >= topic.partitions => Err(no_partition(name, topic, *last)),
        Some(_) => Ok(named.iter().copied().collect()),
    }
}

fn no_partition(name: &str, topic: &Topic, number: u32) -> OffsetError {
    let partition = i32::try_from(number).unwrap_or(i32::MAX);
    PartitionFault::NoPartition { topic: name.to_string(), partition, partitions: topic.partitions }.into()
}

/// Refuses an offset that lies on the same side outside all logs. It is more likely a timestamp or a typing error than an end.
fn check_in_log(topic: &str, offset: i64, changes: &[OffsetChange]) -> Result<(), OffsetError> {
    let start = changes.iter().map(|change| change.start_offset).min().unwrap_or(0);
    let end = changes.iter().map(|change| change.end_offset).max().unwrap_or(0);
    if offset == 0 || (start..=end).contains(&offset) {
        return Ok(());
    }
    Err(OffsetError::Invalid(format!(
        "offset {offset} is outside {topic}, which goes from {start} to {end}: reset to the beginning, the end or a time instead"
    )))
}

impl Admin {
    fn topic_named(&self, name: &str) -> Result<Topic, MetaError> {
        let topic = self.meta.read(|state| state.topic(name).cloned());
        topic.ok_or_else(|| Refused::NoTopic(name.to_string()).into())
    }

    fn group_named(&self, name: &str) -> Result<ConsumerGroup, MetaError> {
        let (group, _) = self.groups.look(name).ok_or_else(|| Refused::NoGroup(name.to_string()))?;
        Ok(group)
    }

    /// Commits offsets for a group without members, and creates the group if it is new.
    pub async fn set_offsets(&self, group: &str, offsets: &[GroupOffset]) -> Result<(), OffsetError> {
        let names: BTreeSet<&str> = offsets.iter().map(|offset| offset.topic.as_str()).collect();
        let mut topics = BTreeMap::new();
        for name in &names {
            topics.insert(*name, self.topic_named(name)?);
        }
        if self.meta.read(|state| state.is_share_group(group)) && offsets.iter().any(|it| it.offset < 0) {
            return Err(OffsetError::Invalid(
                "the start offset of a share group cannot be negative".to_string(),
            ));
        }
        let before = self.meta.read(|state| state.group(group).map(|group| group.offsets.clone()));
        let (before, mut commits, mut moves) = (before.unwrap_or_default(), Vec::new(), Vec::new());
        for GroupOffset { topic: name, partition, offset, .. } in offsets {
            let topic = &topics[name.as_str()];
            if *partition >= topic.partitions {
                return Err(no_partition(name, topic, *partition));
            }
            let from = before.get(&(topic.id, *partition)).map(|committed| committed.offset);
            moves.push(json!({"topic": name, "partition": partition, "from": from, "to": offset}));
            let committed = CommittedOffset { offset: *offset, leader_epoch: -1, metadata: String::new() };
            commits.push((topic.id, *partition, committed));
        }
        let event = json!({"event": "group.reset", "group": group, "topics": names, "offsets": moves});
        let (group, time_ms) = (group.to_string(), now_ms(&self.env));
        let command = MetaCommand::CommitOffsets { group, generation: None, time_ms, offsets: commits };
        match self.meta.write_with_event(&command, event).await {
            Ok(_) => Ok(()),
            Err(MetaError::Refused(Refused::Generation { group, .. })) => {
                Err(MetaError::Refused(Refused::GroupInUse(group)).into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Resets or shifts a group in one topic. Either all chosen partitions change, or none.
    pub fn reset_offsets<'a>(
        &'a self,
        group: &'a str,
        request: &'a ResetOffsets,
    ) -> BoxFuture<'a, Result<OffsetChanges, OffsetError>> {
        Box::pin(async move {
            let target = match (request.to, request.shift_by) {
                (Some(start), None) => ResetTarget::To(start),
                (None, Some(distance)) => ResetTarget::ShiftBy(distance),
                _ => return Err(OffsetError::Invalid("a reset needs either `to` or `shift_by`".to_string())),
            };
            let (name, found) = (request.topic.as_str(), self.group_named(group)?);
            let topic = &self.topic_named(name)?;
            let numbers = chosen(name, topic, request.partitions.as_deref())?;
            let committed = |number| found.offsets.get(&(topic.id, number)).map(|committed| committed.offset);
            let mut old: Vec<_> = numbers.into_iter().map(|number| (number, committed(number))).collect();
            if let ResetTarget::ShiftBy(_) = target
                && let Some(&(uncommitted, _)) = old.iter().find(|(_, offset)| offset.is_none())
            {
                // Where such a partition begins depends on the consumers' `auto.offset.reset`, so it stays as it is.
                old.retain(|(_, offset)| offset.is_some());
                if old.is_empty() || request.partitions.is_some() {
                    return Err(OffsetError::Invalid(format!(
                        "group {group} has no committed offset in {name}/{uncommitted} to shift: reset it to an offset instead"
                    )));
                }
            }
            let changes = stream::iter(old).map(|(partition, old_offset)| async move {
                let planned = self.plan_reset(name, topic, partition, old_offset, target).await;
                planned.map_err(|cause| OffsetError::Unavailable {
                    topic: name.to_string(),
                    partition,
                    cause,
                })
            });
            let mut changes: Vec<OffsetChange> = changes.buffered(ENDS_AT_ONCE).try_collect().await?;
            if let (ResetTarget::To(Start::Offset(offset)), false) = (target, request.clamp) {
                check_in_log(name, offset, &changes)?;
            }
            self.count_moved_records(group, topic.id, &mut changes).await;
            self.count_finished_records(group, topic.id, &mut changes);
            let has_members = !found.generation.members.is_empty();
            if !request.dry_run {
                // Members may have committed and left since the old offsets were read.
                if has_members && request.shift_by.is_some() {
                    return Err(MetaError::Refused(Refused::GroupInUse(group.to_string())).into());
                }
                self.set_offsets(group, &Vec::from_iter(changes.iter().map(OffsetChange::outcome))).await?;
            }
            let is_blocked = request.dry_run && has_members;
            let blocked_by = is_blocked.then(|| Refused::GroupInUse(group.to_string()).to_string());
            Ok(OffsetChanges { dry_run: request.dry_run, blocked_by, changes })
        })
    }

    /// Finds the new offset in one partition. The error is the reason why its log cannot be asked.
    async fn plan_reset(
        &self,
        name: &str,
        topic: &Topic,
        partition: u32,
        old_offset: Option<i64>,
        target: ResetTarget,
    ) -> Result<OffsetChange, String> {
        let place = (topic.id, partition);
        let info = self.router.describe(topic, partition).await.map_err(|fault| fault.to_string())?;
        // The local replica answers the next questions, so it must have what the leader has confirmed.
        self.router.wait_for_replica(place, info.next_offset).await?;
        let (start, stable) = match info.next_offset {
            0 => (0, 0),
            _ => self.glance::<(i64, i64)>(place, Glance::Ends).await?,
        };
        let start = start.max(info.start_offset);
        let stable = stable.max(start);
        let log = LogBounds { start, stable, high_watermark: info.next_offset.max(stable) };
        let new_offset = match target {
            ResetTarget::To(Start::Beginning) => log.start,
            ResetTarget::To(Start::End) => log.stable,
            ResetTarget::To(Start::Offset(offset)) => log.clamp(offset),
            ResetTarget::To(Start::Last(count)) => log.clamp(log.stable.saturating_sub(count)),
            ResetTarget::To(Start::Time(_)) if log.start == log.stable => log.start,
            ResetTarget::To(Start::Time(time_ms)) => {
                log.clamp(self.glance::<i64>(place, Glance::OffsetAt { time_ms: time_ms.max(0) }).await?)
            }
            ResetTarget::ShiftBy(distance) => log.shift(old_offset.unwrap_or(log.start), distance),
        };
        Ok(OffsetChange::by_offsets(name, partition, old_offset, new_offset, log.start..log.stable))
    }

    /// Replaces differences of offsets with counts of records, where those are exact.
    async fn count_moved_records(&self, group: &str, topic_id: u32, changes: &mut [OffsetChange]) {
        let reads_uncommitted = self.meta.read(|state| reads_uncommitted(state, group));
        let positions =
            |change: &OffsetChange| {
                [change.old_offset.unwrap_or(change.new_offset), change.new_offset].map(|offset| {
                    ReadPosition { topic_id, partition: change.partition, offset, reads_uncommitted }
                })
            };
        let all = changes.iter().flat_map(positions).collect();
        let backlogs = self.backlogs(all, LAG_REQUEST_TIME).await;
        for change in changes {
            let [old, new] = positions(change).map(|position| backlogs.get(&position));
            change.lag = new.map_or(change.lag, |new| new.records);
            // Records that arrive between the two counts would distort their difference.
            let counts = old
                .zip(new)
                .filter(|(old, new)| old.is_exact && new.is_exact && old.end_offset == new.end_offset);
            change.is_exact = counts.is_some();
            if let (Some(old_offset), Some((old, new))) = (change.old_offset, counts) {
                match change.new_offset.cmp(&old_offset) {
                    Ordering::Less => change.read_again = Some(new.records.saturating_sub(old.records)),
                    _ => change.skipped = Some(old.records.saturating_sub(new.records)),
                }
            }
        }
    }

    /// A reset makes a share group read its finished records again, and skipping those loses nothing.
    fn count_finished_records(&self, group: &str, topic_id: u32, changes: &mut [OffsetChange]) {
        self.meta.read(|state| {
            for change in changes {
                let Some(stored) = state.share_partition(group, (topic_id, change.partition)) else {
                    continue;
                };
                let again = stored.finished_in(change.new_offset..change.end_offset) as u64;
                let passed = stored.finished_in(change.start_offset..change.new_offset) as u64;
                change.read_again = change.read_again.map(|count| count + again);
                change.skipped = change.skipped.map(|count| count.saturating_sub(passed));
            }
        });
    }

    /// Deletes a group's offsets in one topic. As in Kafka, a consumer group may have members if none of them subscribes to the topic.
    pub fn delete_topic_offsets<'a>(
        &'a self,
        group: &'a str,
        request: &'a DeleteOffsets,
    ) -> BoxFuture<'a, Result<DeletedOffsets, OffsetError>> {
        Box::pin(async move {
            let (name, topic) = (request.topic.as_str(), self.topic_named(&request.topic)?);
            let numbers = chosen(name, &topic, request.partitions.as_deref())?;
            let lags = self.consumer_lags(Some(group), LAG_REQUEST_TIME).await;
            let rows = lags.iter().filter(|lag| lag.topic_id == topic.id).flat_map(|lag| lag.rows());
            let offsets: Vec<_> =
                rows.filter(|row| row.offset.is_some() && numbers.contains(&row.partition)).collect();
            let is_subscribed = may_subscribe_to(&self.group_named(group)?.generation, name);
            if offsets.is_empty() {
                let place = match request.partitions {
                    Some(_) => format!("these partitions of {name}"),
                    None => name.to_string(),
                };
                return Err(OffsetError::NoOffset { group: group.to_string(), place });
            }
            let blocked = is_subscribed.then(|| match self.meta.read(|state| state.is_share_group(group)) {
                true => MetaError::Refused(Refused::GroupInUse(group.to_string())).into(),
                false => OffsetError::Subscribed { group: group.to_string(), topic: name.to_string() },
            });
            let blocked_by = match (blocked, request.dry_run) {
                (blocked, true) => blocked.map(|error| error.to_string()),
                (Some(error), false) => return Err(error),
                (None, false) => {
                    let partitions = offsets.iter().map(|row| (topic.id, row.partition)).collect();
                    self.delete_offsets(group, partitions).await?;
                    None
                }
            };
            Ok(DeletedOffsets { dry_run: request.dry_run, blocked_by, offsets })
        })
    }

    /// Deletes committed offsets, and audits those that existed. The caller has checked that no member reads these partitions.
    pub async fn delete_offsets(&self, group: &str, partitions: Vec<Place>) -> Result<(), MetaError> {
        let event = self.meta.read(|state| {
            let committed = &state.group(group)?.offsets;
            let (mut topics, mut offsets) = (BTreeSet::new(), Vec::new());
            for place in &partitions {
                if let (Some(topic), Some(from)) = (state.name_of(place.0), committed.get(place)) {
                    topics.insert(topic);
                    offsets.push(json!({"topic": topic, "partition": place.1, "from": from.offset}));
                }
            }
            (!offsets.is_empty()).then(|| {
                json!({"event": "group.delete_offsets", "group": group, "topics": topics, "offsets": offsets})
            })
        });
        let command = MetaCommand::DeleteOffsets { group: group.to_string(), partitions };
        match event {
            Some(event) => self.meta.write_with_event(&command, event).await.map(drop),
            None => self.meta.write(&command).await.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shift_stays_in_the_log_and_never_goes_the_other_way_in_it() {
        let log = LogBounds { start: 10, stable: 20, high_watermark: 30 };
        for (committed, distance, expected) in [
            (15, 1, 16),
            (15, i64::MAX, 20),
            (15, i64::MIN, 10),
            (i64::MIN, 1, 11),
            (25, 1, 25),
            (25, -1, 24),
            (99, -1, 29),
        ] {
            assert_eq!(log.shift(committed, distance), expected, "{committed} {distance:+}");
        }
    }
}
