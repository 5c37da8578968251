//! What Metadata says of topics, page by page.

use std::collections::BTreeSet;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::cluster::{MetadataRequestTopic, MetadataResponsePartition};
use proglog_kafka::protocol::placement::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribedPartition,
    DescribedTopic,
};
use proglog_node::access::Resource;

use super::Context;
use super::cluster::{all_topics, find};

/// As in Kafka.
const PAGE_PARTITIONS_MAX: i32 = 2000;

pub(super) async fn describe(
    context: &Context,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let (mut names, mut page) = (
        BTreeSet::from_iter(request.topics.into_iter().map(|topic| topic.name)),
        DescribeTopicPartitionsResponse::default(),
    );
    let is_astray = |cursor: &Cursor| {
        cursor.partition_index < 0 || !names.is_empty() && !names.contains(&cursor.topic_name)
    };
    if request.cursor.as_deref().is_some_and(is_astray) {
        let refuse = |name| DescribedTopic {
            name: Some(name),
            error_code: ErrorCode::INVALID_REQUEST.0,
            ..Default::default()
        };
        page.topics = names.into_iter().map(refuse).collect();
        return page;
    }
    context.catch_up().await;
    if names.is_empty() {
        names.extend(all_topics(context).await.into_iter().map(|(name, _)| name));
    }
    let (cursor, mut room) = (
        request.cursor.unwrap_or_default(),
        request.response_partition_limit.clamp(1, PAGE_PARTITIONS_MAX) as usize,
    );
    for name in names.split_off(&cursor.topic_name) {
        let first = if name == cursor.topic_name { cursor.partition_index } else { 0 };
        let mut next = Some(first);
        if room > 0 {
            let found =
                find(context, MetadataRequestTopic { topic_id: 0, name: Some(name.clone()) }, false).await;
            let mut rest = found.partitions.into_iter().skip(first as usize);
            let partitions: Vec<_> =
                rest.by_ref().take(room).map(|found| described(context, found)).collect();
            (room, next) = (room - partitions.len(), rest.next().map(|next| next.partition_index));
            page.topics.push(DescribedTopic {
                error_code: found.error_code,
                name: found.name,
                topic_id: found.topic_id,
                is_internal: found.is_internal,
                partitions,
                topic_authorized_operations: context.operations(true, Resource::topic(&name)),
            });
        }
        if let Some(partition_index) = next {
            page.next_cursor = Some(Box::new(Cursor { topic_name: name, partition_index }));
            break;
        }
    }
    page
}

/// Here it is no error to have no leader, or one without the client's listener.
fn described(context: &Context, found: MetadataResponsePartition) -> DescribedPartition {
    let MetadataResponsePartition {
        partition_index,
        leader_id,
        leader_epoch,
        replica_nodes,
        isr_nodes,
        offline_replicas,
        ..
    } = found;
    let leader_id = if context.has_listener(leader_id as u64) { leader_id } else { -1 };
    DescribedPartition {
        partition_index,
        leader_id,
        leader_epoch,
        replica_nodes,
        isr_nodes,
        offline_replicas,
        ..Default::default()
    }
}
