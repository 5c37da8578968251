//! How far groups have read.

use std::collections::{BTreeMap, BTreeSet};

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::groups::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic, OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic, OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::{CONSUMER, Caller, GroupFault, subscribed_topics};
use proglog_node::meta::{CommittedOffset, MetaState};

use super::faults::{Coded, code_of};
use super::groups::{ID_BYTES_MAX, check_group};
use super::repeats::once;
use super::{Asked, Context};

/// The longest text that can be kept with an offset, in the letters of Java, as in Kafka.
pub(super) const METADATA_LETTERS_MAX: usize = 4096;
/// From this version on, a commit is told that its group is unknown.
const WITH_NOT_FOUND: i16 = 9;
/// From this version on, commits and questions about them name topics by their ids.
const BY_ID: i16 = 10;

/// The id and the partitions of a topic that the client may read.
pub(super) fn consumed(context: &Context, name: &str) -> Result<(u32, u32), ErrorCode> {
    context.may(Action::Consume, Resource::topic(name))?;
    let found = context.node.meta().read(|state| state.topic(name).map(|topic| (topic.id, topic.partitions)));
    found.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

/// Notes how far a group has read.
pub(super) async fn commit(
    context: &Context,
    asked: &Asked,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        generation: request.generation_id,
    };
    let write = |offsets| async {
        let is_unknown = || context.node.groups().look(&request.group_id).is_none();
        match context.node.groups().commit(&request.group_id, &caller, offsets).await {
            Err(GroupFault::Generation) if asked.version >= WITH_NOT_FOUND && is_unknown() => {
                ErrorCode::GROUP_ID_NOT_FOUND.0
            }
            outcome => code_of(&outcome),
        }
    };
    OffsetCommitResponse {
        throttle_time_ms: 0,
        topics: commit_by(context, Ok(()), &request.group_id, request.topics, asked.version >= BY_ID, write)
            .await,
    }
}

/// Checks each offset, has the sound ones written, and answers for each.
pub(super) async fn commit_by<F: Future<Output = i16>>(
    context: &Context,
    allowed: Result<(), ErrorCode>,
    group: &str,
    topics: Vec<OffsetCommitRequestTopic>,
    by_id: bool,
    write: impl FnOnce(Vec<(u32, u32, CommittedOffset)>) -> F,
) -> Vec<OffsetCommitResponseTopic> {
    let (mut offsets, mut refused) = (Vec::new(), BTreeMap::new());
    let is_member = allowed.and_then(|()| context.may(Action::Consume, Resource::group(group)));
    for (at, topic) in topics.iter().enumerate() {
        let name = if by_id { context.topic_name(topic.topic_id) } else { Ok(topic.name.clone()) };
        let known = is_member.and(name).and_then(|name| consumed(context, &name));
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let metadata = partition.committed_metadata.clone().unwrap_or_default();
            let code = match known {
                Ok((_, partitions)) if !(0..partitions as i32).contains(&index) => {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                }
                Ok(_) if metadata.encode_utf16().count() > METADATA_LETTERS_MAX => {
                    ErrorCode::OFFSET_METADATA_TOO_LARGE
                }
                Ok((id, _)) => {
                    let offset = CommittedOffset {
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata,
                    };
                    offsets.push((id, index as u32, offset));
                    continue;
                }
                Err(code) => code,
            };
            refused.insert((at, index), code.0);
        }
    }
    let code = match offsets.is_empty() {
        _ if group.len() > ID_BYTES_MAX => ErrorCode::INVALID_GROUP_ID.0,
        true => ErrorCode::NONE.0,
        false => write(offsets).await,
    };
    let topics = topics.into_iter().enumerate().map(|(at, topic)| {
        let partitions = topic.partitions.iter().map(|partition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: *refused.get(&(at, partition.partition_index)).unwrap_or(&code),
        });
        OffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        }
    });
    topics.filter(|topic| !topic.partitions.is_empty()).collect()
}

/// How far groups have read.
pub(super) async fn committed(
    context: &Context,
    asked: &Asked,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    // Only the coordinator knows the last commit.
    let confirmed = context.node.groups().confirm().await.map_err(|fault| fault.code());
    let read = |group_id: &str,
                mut wanted: Option<Vec<OffsetFetchRequestTopic>>,
                is_member: Result<(), ErrorCode>| {
        let allowed = context.may(Action::Describe, Resource::group(group_id)).and(confirmed).and(is_member);
        let (are_named, by_id) = (wanted.is_some(), asked.version >= BY_ID);
        for topic in wanted.iter_mut().flatten().filter(|_| by_id) {
            topic.name = context.topic_name(topic.topic_id).unwrap_or_default();
        }
        let mut topics = context
            .node
            .meta()
            .read(|state| offsets_of(context, state, group_id, wanted, request.require_stable));
        topics.retain(|topic| are_named || allowed.is_ok() && context.sees(Resource::topic(&topic.name)));
        for topic in &mut topics {
            let known =
                if by_id && topic.name.is_empty() { Err(ErrorCode::UNKNOWN_TOPIC_ID) } else { Ok(()) };
            let Err(code) =
                allowed.and(known).and_then(|()| context.may(Action::Describe, Resource::topic(&topic.name)))
            else {
                continue;
            };
            for partition in &mut topic.partitions {
                (partition.error_code, partition.metadata) = (code.0, Some(String::new()));
                (partition.committed_offset, partition.committed_leader_epoch) = (-1, -1);
            }
        }
        (topics, allowed.err().unwrap_or(ErrorCode::NONE).0)
    };
    if asked.version < 8 {
        let (topics, error_code) = read(&request.group_id, request.topics, Ok(()));
        return OffsetFetchResponse { topics, error_code, ..OffsetFetchResponse::default() };
    }
    let groups = once(request.groups, |group| group.group_id.clone()).into_iter().map(|group| {
        let is_member = context.node.meta().read(|state| check_member(state, &group));
        let (topics, error_code) = read(&group.group_id, group.topics, is_member);
        OffsetFetchResponseGroup { group_id: group.group_id, topics, error_code }
    });
    OffsetFetchResponse { groups: groups.collect(), ..OffsetFetchResponse::default() }
}

/// A member of KIP-848 names itself, and gets offsets only in its present epoch.
fn check_member(state: &MetaState, asking: &OffsetFetchRequestGroup) -> Result<(), ErrorCode> {
    let is_named = asking.member_id.is_some() || asking.member_epoch >= 0;
    let Some(group) = state
        .assigned_groups()
        .get(&asking.group_id)
        .filter(|_| is_named && !state.is_share_group(&asking.group_id))
    else {
        return Ok(());
    };
    let member =
        asking.member_id.as_ref().and_then(|id| group.members.get(id)).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
    if member.epoch == asking.member_epoch { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
}

/// The offsets that a group has committed: for some partitions, or all that it has.
fn offsets_of(
    context: &Context,
    state: &MetaState,
    group_id: &str,
    wanted: Option<Vec<OffsetFetchRequestTopic>>,
    must_be_stable: bool,
) -> Vec<OffsetFetchResponseTopic> {
    let none = BTreeMap::new();
    // As in Kafka, a share group has no committed offsets.
    let group = state.group(group_id).filter(|_| !state.is_share_group(group_id));
    let offsets = group.map_or(&none, |group| &group.offsets);
    let wanted = wanted.unwrap_or_else(|| {
        let of_topic = |id: u32| offsets.range((id, 0)..=(id, u32::MAX)).map(|((_, index), _)| *index as i32);
        let topics = state.topics().map(|(name, topic)| OffsetFetchRequestTopic {
            name: name.to_string(),
            topic_id: context.topic_uuid(topic.id),
            partition_indexes: of_topic(topic.id).collect(),
        });
        topics.filter(|topic| !topic.partition_indexes.is_empty()).collect()
    });
    let partition = |id: Option<u32>, index: i32| {
        let is_unstable =
            must_be_stable && id.is_some_and(|id| state.is_pending(group_id, (id, index as u32)));
        let offset = id.and_then(|id| offsets.get(&(id, index as u32))).filter(|_| !is_unstable);
        OffsetFetchResponsePartition {
            partition_index: index,
            committed_offset: offset.map_or(-1, |offset| offset.offset),
            committed_leader_epoch: offset.map_or(-1, |offset| offset.leader_epoch),
            metadata: Some(offset.map_or(String::new(), |offset| offset.metadata.clone())),
            error_code: if is_unstable { ErrorCode::UNSTABLE_OFFSET_COMMIT.0 } else { ErrorCode::NONE.0 },
        }
    };
    // Each once, since a text can go with an offset. Some clients name a topic more than once, with other partitions.
    let mut seen = BTreeMap::<_, BTreeSet<i32>>::new();
    let topics = wanted.into_iter().map(|topic| {
        let id = state.topic(&topic.name).map(|topic| topic.id);
        // By name: whether there is such a topic may be a secret.
        let seen = seen.entry((topic.name.clone(), topic.topic_id)).or_default();
        let indexes = topic.partition_indexes.into_iter().filter(|index| seen.insert(*index));
        OffsetFetchResponseTopic {
            partitions: indexes.map(|index| partition(id, index)).collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        }
    });
    topics.collect()
}

/// Forgets how far a group has read some partitions, unless its members read them.
pub(super) async fn delete(context: &Context, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    match delete_unread(context, request).await {
        Ok(topics) => OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() },
        Err(ErrorCode(error_code)) => OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() },
    }
}

async fn delete_unread(
    context: &Context,
    request: OffsetDeleteRequest,
) -> Result<Vec<OffsetDeleteResponseTopic>, ErrorCode> {
    check_group(context, Action::Delete, &request.group_id)?;
    if context.node.meta().read(|state| state.is_share_group(&request.group_id)) {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND);
    }
    let (group, _) = context.node.groups().look(&request.group_id).unwrap_or_default();
    let (members, kind) = (group.generation.members, group.generation.protocol_type);
    if !members.is_empty() && kind != CONSUMER {
        return Err(ErrorCode::NON_EMPTY_GROUP);
    }
    // A member that does not say may read any topic.
    let read: Option<Vec<_>> =
        members.iter().map(|member| subscribed_topics(&kind, &member.metadata)).collect();
    let read: Option<BTreeSet<String>> = read.map(|read| read.into_iter().flatten().collect());
    let (mut topics, mut partitions) = (Vec::new(), Vec::new());
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let known = consumed(context, &topic.name);
        let answers = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let ErrorCode(error_code) = match known {
                Err(code) => code,
                Ok((_, count)) if !(0..count as i32).contains(&partition_index) => {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                }
                Ok(_) if read.as_ref().is_none_or(|read| read.contains(&topic.name)) => {
                    ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
                }
                Ok((id, _)) => {
                    partitions.push((id, partition_index as u32));
                    ErrorCode::NONE
                }
            };
            OffsetDeleteResponsePartition { partition_index, error_code }
        });
        topics.push(OffsetDeleteResponseTopic { partitions: answers.collect(), name: topic.name });
    }
    // The meta log may not know a group whose first members are joining.
    if !partitions.is_empty() || members.is_empty() {
        let deleted = context.node.admin().delete_offsets(&request.group_id, partitions).await;
        deleted.map_err(|error| error.code())?;
    }
    Ok(topics)
}
