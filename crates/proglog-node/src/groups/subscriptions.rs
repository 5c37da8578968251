//! Which partitions a consumer group reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proglog_wire::codec::{Fault, Field, Reader};

use super::CONSUMER;
use crate::meta::{ConsumerGroup, Generation, MetaState, Place};

/// The topics that a member reads. `None` if it is no consumer, or does not say.
pub fn subscribed_topics(protocol_type: &str, says: &[u8]) -> Option<BTreeSet<String>> {
    let said = &mut Reader::new(Bytes::copy_from_slice(says), 0, false);
    let _version = i16::read(said).ok().filter(|_| protocol_type == CONSUMER)?;
    Vec::<String>::read(said).ok().map(BTreeSet::from_iter)
}

/// The names of topics, each with numbers of partitions.
pub(super) type TopicPartitions = Vec<(String, Vec<i32>)>;

/// What a classic consumer says when it joins.
pub(super) struct ClassicSubscription {
    pub(super) topics: Vec<String>,
    /// The partitions that it keeps during the rebalance.
    pub(super) owned: TopicPartitions,
    pub(super) rack: Option<String>,
}

fn read_partitions(fields: &mut Reader) -> Result<TopicPartitions, Fault> {
    (0..i32::read(fields)?).map(|_| Ok((String::read(fields)?, Vec::<i32>::read(fields)?))).collect()
}

pub(super) fn decode_subscription(metadata: &Bytes) -> Result<ClassicSubscription, Fault> {
    let fields = &mut Reader::new(metadata.clone(), 0, false);
    let (version, topics) = (i16::read(fields)?, Vec::<String>::read(fields)?);
    let mut subscription = ClassicSubscription { topics, owned: Vec::new(), rack: None };
    if version >= 1 {
        let _user_data = Option::<Bytes>::read(fields)?;
        subscription.owned = read_partitions(fields)?;
    }
    if version >= 3 {
        let _generation = i32::read(fields)?;
        subscription.rack = Option::<String>::read(fields)?.filter(|rack| !rack.is_empty());
    }
    Ok(subscription)
}

/// Decodes the assignment of a classic consumer into topics and their partitions.
pub(super) fn decode_assignment(assignment: &[u8]) -> Result<TopicPartitions, Fault> {
    let fields = &mut Reader::new(Bytes::copy_from_slice(assignment), 0, false);
    let _version = i16::read(fields)?;
    read_partitions(fields)
}

/// The same, but `None` if the assignment has anything else. It is empty before the member's first one.
pub(super) fn decode_plain_assignment(assignment: &Bytes) -> Option<TopicPartitions> {
    if assignment.is_empty() {
        return Some(Vec::new());
    }
    let fields = &mut Reader::new(assignment.clone(), 0, false);
    let partitions = i16::read(fields).and_then(|_version| read_partitions(fields)).ok()?;
    Option::<Bytes>::read(fields).ok()?.is_none_or(|user_data| user_data.is_empty()).then_some(partitions)
}

/// Whether a member subscribes to a topic, or does not say to which ones.
pub(crate) fn may_subscribe_to(generation: &Generation, topic: &str) -> bool {
    generation.members.iter().any(|member| {
        subscribed_topics(&generation.protocol_type, &member.metadata).is_none_or(|all| all.contains(topic))
    })
}

/// The partitions that count for a group's lag.
pub(crate) struct ReadPartitions {
    /// Each has its committed offset, if there is one.
    pub(crate) offsets: BTreeMap<Place, Option<i64>>,
    /// The ids of topics that have committed offsets, but that the current members are known not to read.
    pub(crate) unsubscribed: BTreeSet<u32>,
    /// By topic id, the number of partitions that were left out of `offsets` for lack of room.
    pub(crate) omitted: BTreeMap<u32, usize>,
}

/// The partitions that a group has committed, is assigned, or subscribes to.
///
/// A group whose members have left keeps all partitions of its committed topics, since it will read them when it returns. A group that
/// never had members belongs to consumers that choose their own partitions, so only its commits count. A share group reads only the
/// partitions that have a start offset, since a fetch has yet to choose that of the others.
///
/// The uncommitted partitions of a group without members take nothing in the metadata log, so its size does not bound them. They are
/// subtracted from `room`, and omitted if they exceed it.
pub(crate) fn partitions_read(
    state: &MetaState,
    name: &str,
    group: &ConsumerGroup,
    room: &mut usize,
) -> ReadPartitions {
    let (generation, server_assigned) = (&group.generation, state.assigned_groups().get(name));
    let (mut topics, mut partitions) = (BTreeSet::<String>::new(), BTreeSet::<Place>::new());
    for member in server_assigned.into_iter().flat_map(|group| group.members.values()) {
        topics.extend(member.subscription.names().cloned());
        partitions.extend(member.granted.keys());
    }
    let mut is_known = true;
    for member in &generation.members {
        let Some(subscribed) = subscribed_topics(&generation.protocol_type, &member.metadata) else {
            is_known = false;
            continue;
        };
        topics.extend(subscribed);
        // A custom assignor may hand out partitions of other topics, or use a format of its own.
        for (topic, numbers) in decode_assignment(&member.assignment).unwrap_or_default() {
            let Some(topic) = state.topic(&topic) else { continue };
            let numbers = numbers.into_iter().filter_map(|number| u32::try_from(number).ok());
            partitions.extend(numbers.filter(|number| *number < topic.partitions).map(|it| (topic.id, it)));
        }
    }
    let mut committed: BTreeSet<u32> = group.offsets.keys().map(|(topic, _)| *topic).collect();
    let has_members = state.members_of(name) > 0;
    let mut omitted = BTreeMap::new();
    let is_share = state.is_share_group(name);
    if !has_members && !is_share && (generation.number > 0 || server_assigned.is_some()) {
        for topic in committed.iter().filter_map(|id| state.topic(state.name_of(*id)?)) {
            let commits = group.offsets.range((topic.id, 0)..=(topic.id, u32::MAX)).count();
            let uncommitted = (topic.partitions as usize).saturating_sub(commits);
            if uncommitted > *room {
                omitted.insert(topic.id, uncommitted);
            } else {
                *room -= uncommitted;
                partitions.extend((0..topic.partitions).map(|number| (topic.id, number)));
            }
        }
    }
    for topic in topics.iter().filter_map(|name| state.topic(name)) {
        committed.remove(&topic.id);
        if !is_share {
            partitions.extend((0..topic.partitions).map(|number| (topic.id, number)));
        }
    }
    let is_read = |id: u32| partitions.range((id, 0)..=(id, u32::MAX)).next().is_some();
    committed.retain(|id| has_members && is_known && !is_read(*id));
    let mut offsets: BTreeMap<_, _> = partitions.into_iter().map(|place| (place, None)).collect();
    offsets.extend(group.offsets.iter().map(|(place, committed)| (*place, Some(committed.offset))));
    ReadPartitions { offsets, unsubscribed: committed, omitted }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{CommittedOffset, GroupMember, MetaCommand};

    const SUBSCRIBES_TO_A: &[u8] = b"\0\0\0\0\0\x01\0\x01a\xff\xff\xff\xff";
    /// Partitions 1 and 9 of topic `b`.
    const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01b\0\0\0\x02\0\0\0\x01\0\0\0\x09\xff\xff\xff\xff";

    #[test]
    fn a_group_reads_what_it_subscribes_to_is_assigned_or_has_committed() {
        let mut state = MetaState::default();
        for name in ["a", "b", "c"] {
            let (name, settings) = (name.to_string(), Vec::new());
            state.apply(MetaCommand::CreateTopic { name, partitions: 2, settings }).unwrap();
        }
        let [a, b, c] = ["a", "b", "c"].map(|name| state.topic(name).unwrap().id);
        let read_after = |state: &mut MetaState, command| {
            state.apply(command).unwrap();
            let read = partitions_read(state, "g", state.group("g").unwrap(), &mut 1);
            (Vec::from_iter(read.offsets), Vec::from_iter(read.unsubscribed))
        };
        let offsets = vec![(c, 0, CommittedOffset { offset: 5, ..CommittedOffset::default() })];
        let commit = MetaCommand::CommitOffsets { group: "g".into(), generation: None, time_ms: 0, offsets };
        assert_eq!(read_after(&mut state, commit), (vec![((c, 0), Some(5))], vec![]));

        let generation = |number, members| MetaCommand::SetGeneration {
            group: "g".into(),
            generation: Generation {
                number,
                protocol_type: CONSUMER.into(),
                members,
                ..Generation::default()
            },
        };
        let (metadata, assignment) = (SUBSCRIBES_TO_A.to_vec(), ASSIGNMENT.to_vec());
        let joined = generation(1, vec![GroupMember { metadata, assignment, ..GroupMember::default() }]);
        let expected = vec![((a, 0), None), ((a, 1), None), ((b, 1), None), ((c, 0), Some(5))];
        assert_eq!(read_after(&mut state, joined), (expected, vec![c]));
        let expected = vec![((c, 0), Some(5)), ((c, 1), None)];
        assert_eq!(read_after(&mut state, generation(2, Vec::new())), (expected, vec![]));

        let mut room = 1;
        for (listed, omitted) in [(2, None), (1, Some(&1))] {
            let read = partitions_read(&state, "g", state.group("g").unwrap(), &mut room);
            assert_eq!((read.offsets.len(), read.omitted.get(&c)), (listed, omitted));
        }
    }

    #[test]
    fn fuzz_subscriptions_and_assignments() {
        lsfs_proof::fuzz_target(&[SUBSCRIBES_TO_A, ASSIGNMENT], |input| {
            assert!(subscribed_topics(CONSUMER, input).unwrap_or_default().len() <= input.len());
            let bytes = Bytes::copy_from_slice(input);
            assert!(
                decode_subscription(&bytes).map_or(0, |it| it.topics.len() + it.owned.len()) <= input.len()
            );
            assert!(
                decode_plain_assignment(&bytes)
                    .is_none_or(|it| it == decode_assignment(input).unwrap_or_default())
            );
            let assigned = decode_assignment(input).unwrap_or_default();
            let bytes = assigned.iter().map(|(_, numbers)| 6 + 4 * numbers.len());
            assert!(bytes.sum::<usize>() <= input.len());
        });
    }
}
