//! The door for Kafka's protocol.
//!
//! [`connection`] reads requests and writes responses in their order. [`begin`] leads each request to its function; there is
//! one file for each family of them.

mod acls;
mod cluster;
mod commits;
pub(super) mod connection;
mod faults;
mod fetch;
mod groups;
mod login;
mod offsets;
mod produce;
mod repeats;
mod settings;
mod topics;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};

use tokio::time::Instant;
use tracing::Instrument;

use super::budget::Taken;
use super::context::Context;
use crate::access::{Action, Denied, Resource, ResourceKind};
use crate::meta::{MetaError, on_behalf_of};
use crate::metrics::{Door, Kind, TimedRequest};
use crate::parts::Parts;
use crate::protocol::cluster::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeLogDirsRequest, MetadataRequest,
};
use crate::protocol::groups::{DescribeGroupsRequest, ListGroupsRequest, OffsetFetchRequest};
use crate::protocol::records::{FetchRequest, ProduceRequest};
use crate::protocol::topics::DescribeConfigsRequest;
use crate::protocol::{Api, ErrorCode, Fault, Request, RequestHeader, encode_response};
use crate::protocol::{access as a, cluster as c, groups as g, records as r, topics as t};
use crate::raft::waiting_until;

/// A request that names no time waits this long for nodes that are late: what most clients allow, less the way back.
const WAIT_USUAL: Duration = Duration::from_secs(25);
/// A look at partitions waits less, or one without a majority would hold up all others.
const WAIT_FOR_ONE_OF_MANY: Duration = Duration::from_secs(3);
/// No request waits longer, for nodes or for records.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// How long a request may wait for other nodes.
fn time_of<R: Request>(request: &R) -> Duration {
    let of_partitions =
        [MetadataRequest::API.key, r::ListOffsetsRequest::API.key, r::OffsetForLeaderEpochRequest::API.key];
    let usual = if of_partitions.contains(&R::API.key) { WAIT_FOR_ONE_OF_MANY } else { WAIT_USUAL };
    request.timeout_ms().map_or(usual, |ms| Duration::from_millis(ms.max(0) as u64).min(WAIT_MAX))
}

impl Context {
    /// Decides whether the client may do something.
    fn may(&self, action: Action, resource: Resource<'_>) -> Result<(), ErrorCode> {
        self.node.authorize(&self.caller, action, resource).map_err(|_| match resource.0 {
            ResourceKind::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceKind::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceKind::Cluster | ResourceKind::Namespace => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        })
    }

    /// Whether lists show something to the client.
    fn sees(&self, resource: Resource<'_>) -> bool {
        self.node.permits(&self.caller, Action::Describe, resource)
    }
}

/// A request that cannot be answered. It ends the connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    /// The bytes are no request.
    #[error("{name} version {version}: {fault}")]
    Fault { name: &'static str, version: i16, fault: Fault },
    /// Nobody can know how to read the answer.
    #[error("there is no request {key} version {version}")]
    Unknown { key: i16, version: i16 },
    /// Its answer is large, and clients that do not read have all the memory. Who asks again on another connection gets it.
    #[error("there is no memory for the answer; the client can ask again")]
    Busy,
    /// Batches without an answer were not appended.
    #[error("a batch of a producer that wants no answers was refused: {0}")]
    Unanswered(String),
    /// The client has not shown who it is, or that does not hold any more.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Nobody can say whether the client may change something.
    #[error(transparent)]
    Meta(MetaError),
    /// The steps of SASL have an order.
    #[error("a request is out of turn while the client logs in")]
    OutOfTurn,
}

/// What is sent, and the memory that it holds until then.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) frame: Parts,
    _taken: Option<Taken>,
}

impl Answer {
    /// One that holds memory until it is sent.
    pub(super) fn holding(frame: Parts, taken: Option<Taken>) -> Answer {
        Answer { frame, _taken: taken }
    }
}

impl From<Parts> for Answer {
    fn from(frame: Parts) -> Self {
        Answer::holding(frame, None)
    }
}

/// An answer that will be there. `None` if the client wants none.
pub(super) type Response = Pin<Box<dyn Future<Output = Result<Option<Answer>, Refused>> + Send>>;

/// Who sent a request, and how it is answered.
#[derive(Debug)]
struct Asked {
    version: i16,
    correlation_id: i32,
    client_id: String,
    /// It ends when the answer is made.
    timed: TimedRequest,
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
    let (header, api, body) = RequestHeader::decode(frame).map_err(fault("request header", 0))?;
    let RequestHeader { api_key: key, api_version: version, correlation_id, client_id } = header;
    let Some(api) = api else { return Err(Refused::Unknown { key, version }) };
    let timed =
        context.node.metrics().request(Door::Kafka, kind_of(api), api.name, Some(context.caller.address));
    let asked = Asked { version, correlation_id, client_id: client_id.unwrap_or_default(), timed };
    if !api.versions.contains(&version) {
        // A client that is too new asks again, with the first version.
        return match key == ApiVersionsRequest::API.key {
            true => Ok(Box::pin(async move { Ok(Some(cluster::refuse_version(correlation_id).into())) })),
            false => Err(Refused::Unknown { key, version }),
        };
    }
    let span = asked.timed.span.clone();
    let response = answer(context, api, asked, body, taken).instrument(span.clone()).await;
    let response = response.map_err(fault(api.name, version))?;
    Ok(if span.is_disabled() { response } else { Box::pin(response.instrument(span)) })
}

fn kind_of(api: &Api) -> Kind {
    match api.key {
        key if key == ProduceRequest::API.key => Kind::Produce,
        key if key == FetchRequest::API.key => Kind::Consume,
        _ => Kind::Other,
    }
}

/// Answers that are no larger do not count as memory.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// Requests that change nothing, with answers that can be much larger than they are.
const ONLY_READ: [i16; 6] = [
    MetadataRequest::API.key,
    DescribeLogDirsRequest::API.key,
    OffsetFetchRequest::API.key,
    ListGroupsRequest::API.key,
    DescribeGroupsRequest::API.key,
    DescribeConfigsRequest::API.key,
];

/// Requests that change topics, rules or groups as a whole.
const ADMINISTER: [i16; 10] = [
    t::CreateTopicsRequest::API.key,
    t::DeleteTopicsRequest::API.key,
    t::CreatePartitionsRequest::API.key,
    t::DeleteRecordsRequest::API.key,
    t::AlterConfigsRequest::API.key,
    t::IncrementalAlterConfigsRequest::API.key,
    a::CreateAclsRequest::API.key,
    a::DeleteAclsRequest::API.key,
    g::DeleteGroupsRequest::API.key,
    g::OffsetDeleteRequest::API.key,
];

/// Calls the function for a kind of request. Those with `[asked]` also hear who has sent it, and in which version.
macro_rules! lead {
    ($context:expr, $api:expr, $asked:ident, $body:expr; $($request:ty => $function:path $([$also:ident])?,)*) => {
        match $api.key {
            $(key if key == <$request as Request>::API.key => {
                let request = <$request as Request>::decode($body, $asked.version)?;
                let context = $context.clone();
                let can_repeat = ONLY_READ.contains(&key);
                Ok(Box::pin(async move {
                    // All of it moves here: the request is timed until its answer is made.
                    let $asked = &$asked;
                    let deadline = Instant::now() + time_of(&request);
                    if ADMINISTER.contains(&key) {
                        waiting_until(deadline, context.node.hear_present_rules()).await.map_err(Refused::Meta)?;
                    }
                    let (mut request, mut taken) = (request, context.budget.take_answer(0).await);
                    loop {
                        let again = can_repeat.then(|| request.clone());
                        let frame = {
                            let answering = waiting_until(deadline, $function(&context, $($also,)? request));
                            let response = on_behalf_of(Arc::clone(&context.caller), answering).await;
                            encode_response::<$request>(&response, $asked.version, $asked.correlation_id)
                        };
                        let bytes = frame.remaining();
                        if bytes < UNCOUNTED_BYTES || context.budget.grow_answer(&mut taken, bytes) {
                            return Ok(Some(Answer::holding(frame, Some(taken))));
                        }
                        // It is made again when there is room for it, and takes none until then.
                        drop((frame, taken));
                        request = again.ok_or(Refused::Busy)?;
                        taken = context.budget.take_answer(bytes).await;
                    }
                }))
            })*
            _ => unreachable!("every listed kind of request has a function"),
        }
    };
}

async fn answer(
    context: &Context,
    api: &Api,
    asked: Asked,
    body: Bytes,
    taken: &mut Option<Taken>,
) -> Result<Response, Fault> {
    if api.key == r::ProduceRequest::API.key {
        let (frame_bytes, request) = (body.len(), r::ProduceRequest::decode(body, asked.version)?);
        return Ok(produce::begin(context, asked, request, frame_bytes, taken.take()).await);
    }
    if api.key == r::FetchRequest::API.key {
        let (context, request) = (context.clone(), r::FetchRequest::decode(body, asked.version)?);
        return Ok(Box::pin(async move { Ok(Some(fetch::fetch(&context, &asked, request).await)) }));
    }
    lead!(context, api, asked, body;
        r::ListOffsetsRequest => offsets::list [asked],
        r::OffsetForLeaderEpochRequest => offsets::ends_of_epochs,
        r::InitProducerIdRequest => produce::producer_id,
        c::ApiVersionsRequest => api_versions,
        c::MetadataRequest => cluster::metadata [asked],
        c::FindCoordinatorRequest => cluster::coordinator [asked],
        c::DescribeClusterRequest => cluster::describe,
        c::DescribeLogDirsRequest => cluster::log_dirs,
        a::DescribeAclsRequest => acls::describe,
        a::CreateAclsRequest => acls::create,
        a::DeleteAclsRequest => acls::delete,
        g::JoinGroupRequest => groups::join [asked],
        g::SyncGroupRequest => groups::sync,
        g::HeartbeatRequest => groups::heartbeat,
        g::LeaveGroupRequest => groups::leave [asked],
        g::OffsetCommitRequest => commits::commit,
        g::OffsetFetchRequest => commits::committed [asked],
        g::ListGroupsRequest => groups::list,
        g::DescribeGroupsRequest => groups::describe,
        g::DeleteGroupsRequest => groups::delete,
        g::OffsetDeleteRequest => commits::delete,
        t::CreateTopicsRequest => topics::create,
        t::DeleteTopicsRequest => topics::delete,
        t::CreatePartitionsRequest => topics::add_partitions,
        t::DeleteRecordsRequest => topics::delete_records,
        t::DescribeConfigsRequest => settings::describe,
        t::AlterConfigsRequest => settings::replace,
        t::IncrementalAlterConfigsRequest => settings::change,
    )
}

async fn api_versions(_: &Context, _: ApiVersionsRequest) -> ApiVersionsResponse {
    cluster::versions(ErrorCode::NONE)
}
