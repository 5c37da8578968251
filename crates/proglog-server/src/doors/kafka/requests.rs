//! The table of all requests that the server answers, and the way from a frame to the function of its row.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use proglog_kafka::protocol::cluster::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse, Feature};
use proglog_kafka::protocol::{Api, ErrorCode, Fault, Request, RequestHeader, encode_response};
use proglog_kafka::protocol::{
    absent as n, access as a, cluster as c, consumers as m, groups as g, placement as p, quotas as q,
    records as r, share as s, topics as t, transactions as x,
};
use proglog_node::meta::{GROUP_LEVEL, MetaState, TRANSACTION_LEVEL, on_behalf_of};
use proglog_replication::metrics::{Door, Kind};
use proglog_replication::raft::waiting_until;
use proglog_wire::parts::Parts;
use tokio::time::Instant;
use tracing::Instrument;

use super::row::{Rights, Row, UNCOUNTED_BYTES, handle, requests, time_of};
use super::{Answer, Asked, Context, Refused, Response, Taken};
use super::{
    absent, acls, cluster, commits, consumers, elections, fetch, groups, offsets, pages, placement, produce,
    producers, quorum, quotas, settings, share_fetch, share_groups, share_offsets, topics, transactions,
    users,
};

// In the order of their numbers: message, versions, `Rights`, flags of `Row`, and how `handle!` calls which function.
requests! {
    r::ProduceRequest, 0..=13, Known => begins(produce::begin);
    r::FetchRequest, 4..=18, Known => answers(fetch::fetch);
    r::ListOffsetsRequest, 1..=11, Known, is_brief => calls_with_asked(offsets::list);
    c::MetadataRequest, 0..=13, Open, can_repeat, is_brief => calls_with_asked(cluster::metadata);
    g::OffsetCommitRequest, 2..=10, Known => calls_with_asked(commits::commit);
    g::OffsetFetchRequest, 1..=10, Known, can_repeat => calls_with_asked(commits::committed);
    c::FindCoordinatorRequest, 0..=6, Open => calls_with_asked(cluster::coordinator);
    g::JoinGroupRequest, 0..=9, Known => calls_with_asked(groups::join);
    g::HeartbeatRequest, 0..=4, Known => calls(groups::heartbeat);
    g::LeaveGroupRequest, 0..=5, Known => calls_with_asked(groups::leave);
    g::SyncGroupRequest, 0..=5, Known => calls(groups::sync);
    g::DescribeGroupsRequest, 0..=6, Known, can_repeat => calls_with_asked(groups::describe);
    g::ListGroupsRequest, 0..=5, Known, can_repeat => calls(groups::list);
    a::SaslHandshakeRequest, 0..=1, Open => logs_in();
    c::ApiVersionsRequest, 0..=5, Open => calls(api_versions);
    t::CreateTopicsRequest, 2..=7, Fresh => calls(topics::create);
    t::DeleteTopicsRequest, 1..=6, Fresh => calls(topics::delete);
    t::DeleteRecordsRequest, 0..=2, Fresh => calls(topics::delete_records);
    r::InitProducerIdRequest, 0..=5, Known => calls_with_asked(transactions::producer_id);
    r::OffsetForLeaderEpochRequest, 2..=4, Known, is_brief => calls(offsets::ends_of_epochs);
    x::AddPartitionsToTxnRequest, 0..=5, Known => calls_with_asked(transactions::add_partitions);
    x::AddOffsetsToTxnRequest, 0..=4, Known => calls_with_asked(transactions::add_group);
    x::EndTxnRequest, 0..=5, Known => begins(transactions::end);
    x::WriteTxnMarkersRequest, 1..=2, Fresh => calls(producers::abort);
    x::TxnOffsetCommitRequest, 0..=6, Known => calls_with_asked(transactions::commit_offsets);
    a::DescribeAclsRequest, 1..=3, Known => calls(acls::describe);
    a::CreateAclsRequest, 1..=3, Fresh => calls(acls::create);
    a::DeleteAclsRequest, 1..=3, Fresh => calls(acls::delete);
    t::DescribeConfigsRequest, 1..=4, Known, can_repeat => calls(settings::describe);
    t::AlterConfigsRequest, 0..=2, Fresh => calls(settings::replace);
    n::AlterReplicaLogDirsRequest, 1..=2, Known => calls(absent::move_replicas);
    c::DescribeLogDirsRequest, 1..=5, Known, can_repeat => calls(cluster::log_dirs);
    a::SaslAuthenticateRequest, 0..=2, Open => logs_in();
    t::CreatePartitionsRequest, 0..=3, Fresh => calls(topics::add_partitions);
    n::CreateDelegationTokenRequest, 1..=3, Known => calls(absent::create_token);
    n::RenewDelegationTokenRequest, 1..=2, Known => calls(absent::change_token);
    n::ExpireDelegationTokenRequest, 1..=2, Known => calls(absent::change_token);
    n::DescribeDelegationTokenRequest, 1..=3, Known => calls(absent::describe_tokens);
    g::DeleteGroupsRequest, 0..=3, Fresh => calls(groups::delete);
    p::ElectLeadersRequest, 0..=2, Fresh => calls(elections::elect);
    t::IncrementalAlterConfigsRequest, 0..=1, Fresh => calls(settings::change);
    p::AlterPartitionReassignmentsRequest, 0..=1, Fresh => calls(placement::reassign);
    p::ListPartitionReassignmentsRequest, 0..=0, Fresh, can_repeat => calls(placement::list);
    g::OffsetDeleteRequest, 0..=0, Fresh => calls(commits::delete);
    q::DescribeClientQuotasRequest, 0..=1, Known, can_repeat => calls(quotas::describe);
    q::AlterClientQuotasRequest, 0..=1, Fresh => calls(quotas::alter);
    a::DescribeUserScramCredentialsRequest, 0..=0, Fresh, can_repeat => calls(users::describe);
    a::AlterUserScramCredentialsRequest, 0..=0, Fresh => calls(users::change);
    p::DescribeQuorumRequest, 0..=2, Known => calls(quorum::describe);
    n::UpdateFeaturesRequest, 0..=2, Known => calls(absent::change_features);
    c::DescribeClusterRequest, 0..=2, Known => calls(cluster::describe);
    x::DescribeProducersRequest, 0..=0, Known, can_repeat, is_brief => calls(producers::of_partitions);
    x::DescribeTransactionsRequest, 0..=0, Known, can_repeat => calls(producers::describe);
    x::ListTransactionsRequest, 0..=2, Known, can_repeat => calls(producers::list);
    m::ConsumerGroupHeartbeatRequest, 0..=1, Known => calls_with_asked(consumers::heartbeat);
    m::ConsumerGroupDescribeRequest, 0..=1, Known, can_repeat => calls(consumers::describe);
    t::ListConfigResourcesRequest, 0..=1, Known, can_repeat => calls(settings::list);
    p::DescribeTopicPartitionsRequest, 0..=0, Known, can_repeat, is_brief => calls(pages::describe);
    s::ShareGroupHeartbeatRequest, 1..=1, Known => calls_with_asked(share_groups::heartbeat);
    s::ShareGroupDescribeRequest, 1..=1, Known, can_repeat => calls(share_groups::describe);
    s::ShareFetchRequest, 1..=2, Known => answers(share_fetch::fetch);
    s::ShareAcknowledgeRequest, 1..=2, Known => calls(share_fetch::acknowledge);
    s::DescribeShareGroupOffsetsRequest, 0..=1, Known, can_repeat, is_brief => calls_with_asked(share_offsets::describe);
    s::AlterShareGroupOffsetsRequest, 0..=0, Fresh => calls(share_offsets::alter);
    s::DeleteShareGroupOffsetsRequest, 0..=0, Fresh => calls(share_offsets::delete);
}

pub(super) fn row_of(key: i16) -> Option<&'static Row> {
    REQUESTS.iter().find(|row| row.api.key == key)
}

/// Reads the header of a request, and returns its row and what follows.
pub(super) fn read_header(frame: Bytes) -> Result<(RequestHeader, Option<&'static Row>, Bytes), Fault> {
    let (header, body) = RequestHeader::decode(frame, |key| Some(&row_of(key)?.api))?;
    let row = row_of(header.api_key);
    Ok((header, row, body))
}

/// Begins to answer a request. What must happen in the order of requests has happened when this returns. Its memory is held until it
/// is answered, unless that is taken.
pub(super) async fn begin(
    context: &Context,
    frame: Bytes,
    taken: &mut Option<Taken>,
) -> Result<Response, Refused> {
    context.node.metrics().door(Door::Kafka).received_bytes.inc_by((size_of::<u32>() + frame.len()) as u64);
    let fault = |name, version| move |fault| Refused::Fault { name, version, fault };
    let (header, row, body) = read_header(frame).map_err(fault("request header", 0))?;
    let RequestHeader { api_key: key, api_version: version, correlation_id, client_id } = header;
    let Some(row @ Row { api, .. }) = row else { return Err(Refused::Unknown { key, version }) };
    let timed =
        context.node.metrics().request(Door::Kafka, kind_of(api), api.name, Some(context.caller.address));
    let asked = Asked { version, correlation_id, client_id: client_id.unwrap_or_default(), timed };
    if !api.versions.contains(&version) {
        // A client that is too new asks again, with the first version.
        return match key == ApiVersionsRequest::API.key {
            true => Ok(Box::pin(async move { Ok(Some(refuse_version(correlation_id).into())) })),
            false => Err(Refused::Unknown { key, version }),
        };
    }
    let span = asked.timed.span.clone();
    let response = answer(context, row, asked, body, taken).instrument(span.clone()).await;
    let response = response.map_err(fault(api.name, version))?;
    Ok(if span.is_disabled() { response } else { Box::pin(response.instrument(span)) })
}

fn kind_of(api: &Api) -> Kind {
    match api.key {
        key if key == r::ProduceRequest::API.key => Kind::Produce,
        key if key == r::FetchRequest::API.key || key == s::ShareFetchRequest::API.key => Kind::Consume,
        _ => Kind::Other,
    }
}

async fn api_versions(context: &Context, request: ApiVersionsRequest) -> ApiVersionsResponse {
    // A client may say whom it expects at this address.
    match (request.cluster_id, request.node_id) {
        (None, -1) => {}
        (None, _) | (_, -1) => return versions(ErrorCode::INVALID_REQUEST),
        (Some(cluster), node)
            if cluster == context.node.identity().cluster_id && node == context.node_id() => {}
        _ => return versions(ErrorCode::REBOOTSTRAP_REQUIRED),
    }
    let feature = |&(name, level, _): &(&str, i16, u32)| Feature {
        name: name.to_string(),
        min_version: level,
        max_version: level,
    };
    let supported_features = Some(absent::FEATURES.iter().map(feature).collect());
    let mut answer = ApiVersionsResponse { supported_features, ..versions(ErrorCode::NONE) };
    // A client that hears of these from one node expects them of all.
    let level = context.node.meta().read(MetaState::level);
    answer.api_keys.retain(|api| level_needed_by(api.api_key) <= level);
    let finalized = absent::FEATURES.iter().filter(|(_, _, needed)| *needed <= level);
    if let Some(epoch) = finalized.clone().map(|(_, _, needed)| *needed).max() {
        answer.finalized_features_epoch = Some(epoch.into());
        answer.finalized_features = Some(finalized.map(feature).collect());
    }
    answer
}

/// The level that all nodes must have before a request is offered.
fn level_needed_by(key: i16) -> u32 {
    match key {
        _ if key == m::ConsumerGroupHeartbeatRequest::API.key => TRANSACTION_LEVEL,
        _ if s::KEYS.contains(&key) => GROUP_LEVEL,
        _ => 0,
    }
}

/// The versions of requests that the server understands.
fn versions(code: ErrorCode) -> ApiVersionsResponse {
    let api_keys = REQUESTS.iter().map(|Row { api, .. }| ApiVersion {
        api_key: api.key,
        min_version: *api.versions.start(),
        max_version: *api.versions.end(),
    });
    ApiVersionsResponse { error_code: code.0, api_keys: api_keys.collect(), ..Default::default() }
}

/// The answer to a client that asks in a version which is too new: one that every client can read.
fn refuse_version(correlation_id: i32) -> Parts {
    encode_response::<ApiVersionsRequest>(&versions(ErrorCode::UNSUPPORTED_VERSION), 0, correlation_id)
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_request_is_listed_once_and_in_order() {
        assert!(super::REQUESTS.is_sorted_by(|one, next| one.api.key < next.api.key));
    }
}
