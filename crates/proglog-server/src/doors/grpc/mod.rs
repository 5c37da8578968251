//! The door for gRPC: the service `log.v1.Log`, whose records are those of one partition.

mod combine;
mod health;
mod messages;
mod permit;
mod subscriber;

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use futures_util::{Stream, StreamExt};
use proglog_node::access::{Action, Caller};
use proglog_node::api::NodeInfo;
use proglog_node::meta::on_behalf_of;
use proglog_node::node::{AppendError, DEFAULT_TOPIC, PartitionFault, Reader};
use proglog_partition::partition::{FetchError, ProduceError};
use proglog_replication::raft::WriteError;
use proglog_wire::batch::{BadRecord, Rejected};
use prost::Message;
use tokio::runtime::Handle;
use tonic::{Code, Request, Response, Status, Streaming};

use super::context::{Context, ToldAddress, stopping};
use super::guard::is_grpc;
use super::quotas;
use combine::{ASK_AGAIN_AFTER, Combiner};
use messages::Held;
use permit::while_permitted;
use service::log_server::{Log, LogServer};
use service::{
    ConsumeRequest, ConsumeResponse, GetServersRequest, GetServersResponse, ProduceRequest, ProduceResponse,
    Server,
};

/// What is made of `proto/`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub(crate) mod service {
    tonic::include_proto!("log.v1");

    /// The description that clients can ask for.
    pub(super) const DESCRIPTION: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/log.v1.bin"));
}

/// The record header that holds the type of a record.
const TYPE_HEADER: &[u8] = b"type";
/// The largest record, with some room for what is around it.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Records of one stream that wait for their offsets.
const ON_THEIR_WAY_MAX: usize = 1024;

/// The routes of the service, with health and description.
pub(super) async fn routes(context: Arc<Context>, runtime: &Handle) -> Router {
    let combiner = Combiner::new(Arc::clone(&context), runtime);
    let (shared, health) = (Arc::clone(&context), health::routes(Arc::clone(&context)));
    let log = LogServer::new(LogDoor { context, combiner })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(service::DESCRIPTION)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let mut routes = tonic::service::Routes::new(log);
    // Clients ask in the newer version first, and many know only the older one.
    if let (Ok(newer), Ok(older)) = (describe().build_v1(), describe().build_v1alpha()) {
        routes = routes.add_service(newer).add_service(older);
    }
    routes
        .into_axum_router()
        .reset_fallback()
        .layer(middleware::from_fn_with_state(shared, receive))
        .merge(health)
}

/// Takes memory for large messages, and lets no web page call a method. Browsers say whose page it is, and that it speaks gRPC only
/// after asking.
async fn receive(
    State(context): State<Arc<Context>>,
    mut request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let headers = request.headers();
    if !is_grpc(headers) {
        return StatusCode::UNSUPPORTED_MEDIA_TYPE.into_response();
    }
    // A name that somebody else controls could lead here, and then even the type is allowed.
    if headers.contains_key(header::ORIGIN) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let held = Held::default();
    request.extensions_mut().insert(held.clone());
    let request = request.map(|body| messages::received(body, context.budget.clone(), held));
    quotas::enforce(State(context), request, next).await
}

/// The memory of large messages of a call.
fn held_by<T>(request: &Request<T>) -> Held {
    request.extensions().get::<Held>().cloned().unwrap_or_default()
}

/// Whom the guard has let in.
fn caller_of<T>(request: &Request<T>) -> Result<Arc<Caller>, Status> {
    request.extensions().get().cloned().ok_or_else(|| Status::internal("the request has no caller"))
}

struct LogDoor {
    context: Arc<Context>,
    combiner: Combiner,
}

impl LogDoor {
    /// A message may come long after the guard has seen the head of its call.
    fn check_again<T>(&self, request: &Request<T>, action: Action) -> Result<Arc<Caller>, Status> {
        let caller = caller_of(request)?;
        permit::check(&self.context.node, &caller, action).map(|()| caller)
    }
}

/// The partition that this service reads and writes, when it can be used. If it was deleted, it is made for the caller, as other
/// topics are when they are used.
async fn default_partition(context: &Context, caller: Option<&Arc<Caller>>) -> Result<Reader, Status> {
    loop {
        match (context.node.router().reader(DEFAULT_TOPIC, 0).await, caller) {
            // The caller waits as long as its deadline says.
            (Err(PartitionFault::Opening | PartitionFault::NotKnownYet), _) => {
                tokio::time::sleep(ASK_AGAIN_AFTER).await
            }
            (Err(PartitionFault::NoTopic(_)), Some(caller)) if context.creates_topics => {
                context.node.authorizer().hear_present_rules().await.map_err(unavailable)?;
                permit::check(&context.node, caller, Action::Create)?;
                let made =
                    on_behalf_of(Arc::clone(caller), context.node.admin().use_topic(DEFAULT_TOPIC)).await;
                made.map_err(unavailable)?;
            }
            (other, _) => return other.map_err(unavailable),
        }
    }
}

/// Makes the topic before a record is put with those of other callers.
async fn use_default_topic(context: &Context, caller: &Arc<Caller>) -> Result<(), Status> {
    if context.node.meta().read(|state| state.topic(DEFAULT_TOPIC).is_none()) {
        Box::pin(default_partition(context, Some(caller))).await?;
    }
    Ok(())
}

fn unavailable(reason: impl ToString) -> Status {
    Status::unavailable(reason.to_string())
}

fn status_of(fault: &AppendError) -> Status {
    let code = match fault {
        AppendError::TooLarge { .. }
        | AppendError::Rejected(Rejected::Batch(_))
        | AppendError::Produce(ProduceError::Batch(_)) => Code::InvalidArgument,
        AppendError::Rejected(Rejected::Records(bad)) => match bad[0].1 {
            BadRecord::NoKey | BadRecord::Ahead { .. } => Code::InvalidArgument,
            BadRecord::Behind { .. } | BadRecord::TooLarge { .. } => Code::FailedPrecondition,
        },
        AppendError::DiskFull => Code::ResourceExhausted,
        AppendError::Refused(_) | AppendError::TooFewReplicas { .. } | AppendError::ClockBehind { .. } => {
            Code::FailedPrecondition
        }
        AppendError::Partition(_)
        | AppendError::Produce(ProduceError::Write(WriteError::NotLeader { .. })) => Code::Unavailable,
        AppendError::Produce(ProduceError::Write(WriteError::Unknown)) => Code::Unknown,
        AppendError::Produce(_) => Code::Internal,
    };
    Status::new(code, fault.to_string())
}

/// `google.rpc.Status` and what it carries, as clients look for it in the details of an error.
#[derive(Clone, PartialEq, Message)]
struct DetailedStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`
#[derive(Clone, PartialEq, Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.LocalizedMessage`
#[derive(Clone, PartialEq, Message)]
struct LocalizedMessage {
    #[prost(string, tag = "1")]
    locale: String,
    #[prost(string, tag = "2")]
    message: String,
}

/// There is no record with this offset.
fn out_of_range(error: &impl ToString) -> Status {
    let localized = LocalizedMessage { locale: "en-US".to_string(), message: error.to_string() };
    let detail = Detail {
        type_url: "type.googleapis.com/google.rpc.LocalizedMessage".to_string(),
        value: localized.encode_to_vec(),
    };
    let (code, message) = (Code::OutOfRange, error.to_string());
    let status = DetailedStatus { code: code as i32, message: message.clone(), details: vec![detail] };
    Status::with_details(code, message, status.encode_to_vec().into())
}

fn fetch_status(error: &FetchError) -> Status {
    match error {
        FetchError::OutOfRange { .. } => out_of_range(error),
        FetchError::NotLeader(_) | FetchError::Elsewhere(_) => unavailable(error),
        FetchError::Read(read) if !read.is_corruption() => unavailable(error),
        FetchError::Read(_) => Status::data_loss(error.to_string()),
    }
}

/// Methods name this and not their associated type, for which rustc would spend seconds proving that the whole node is `Sync`.
type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Log for LogDoor {
    async fn produce(&self, request: Request<ProduceRequest>) -> Result<Response<ProduceResponse>, Status> {
        use_default_topic(&self.context, &self.check_again(&request, Action::Produce)?).await?;
        let taken = held_by(&request).take();
        let offset = self.combiner.append(request.into_inner(), taken).await?;
        Ok(Response::new(ProduceResponse { offset: offset.wait().await? }))
    }

    async fn consume(&self, request: Request<ConsumeRequest>) -> Result<Response<ConsumeResponse>, Status> {
        let caller = self.check_again(&request, Action::Consume)?;
        let offset = i64::try_from(request.into_inner().offset).unwrap_or(i64::MAX);
        let partition = default_partition(&self.context, Some(&caller)).await?;
        // What was acknowledged anywhere is read everywhere.
        let known = self.context.node.router().wait_for_offset(&partition, (DEFAULT_TOPIC, 0), offset).await;
        known.map_err(|error| fetch_status(&error))?;
        // The whole batch is read for one record.
        let (budget, bytes) =
            (&self.context.budget, self.context.node.replicas().batch_bytes_max(DEFAULT_TOPIC));
        let _taken = match partition.is_only_stored(offset) {
            true => budget.take_stored(bytes).await,
            false => budget.take_answer(bytes).await,
        };
        // In a gap that compaction has left, the answer is the next record.
        let (mut from, mut checked_end) = (offset, None);
        loop {
            let batches = partition.fetch(from, 0, 0).await.map_err(|error| fetch_status(&error))?;
            let (records, next) = subscriber::records_of(batches, from).await?;
            match records.into_iter().next() {
                Some(record) => return Ok(Response::new(record)),
                None if next > from => from = next,
                None => {
                    let catching_up =
                        self.context.node.router().catch_up(&partition, (DEFAULT_TOPIC, 0), from);
                    if checked_end.replace(from) != Some(from)
                        && catching_up.await.map_err(|error| fetch_status(&error))?
                    {
                        continue;
                    }
                    return Err(out_of_range(&format!(
                        "there is no committed record from offset {offset} on"
                    )));
                }
            }
        }
    }

    type ConsumeStreamStream = Responses<ConsumeResponse>;

    async fn consume_stream(
        &self,
        request: Request<ConsumeRequest>,
    ) -> Result<Response<Responses<ConsumeResponse>>, Status> {
        let (node, caller) = (Arc::clone(&self.context.node), caller_of(&request)?);
        let offset = i64::try_from(request.into_inner().offset).unwrap_or(i64::MAX);
        let partition = default_partition(&self.context, Some(&caller)).await?;
        let (records, on_throttle) =
            subscriber::subscribe(self.context.budget.clone(), self.context.stop.clone(), partition, offset);
        let mut response: Response<Responses<ConsumeResponse>> =
            Response::new(Box::pin(while_permitted(node, caller, Action::Consume, records)));
        response.extensions_mut().insert(on_throttle);
        Ok(response)
    }

    type ProduceStreamStream = Responses<ProduceResponse>;

    async fn produce_stream(
        &self,
        request: Request<Streaming<ProduceRequest>>,
    ) -> Result<Response<Responses<ProduceResponse>>, Status> {
        let (node, caller) = (Arc::clone(&self.context.node), caller_of(&request)?);
        let (combiner, held) = (self.combiner.clone(), held_by(&request));
        let mut stop = self.context.stop.clone();
        // What came before is answered when the server stops.
        let requests = request.into_inner().take_until(async move { stopping(&mut stop).await });
        let requests = while_permitted(node, Arc::clone(&caller), Action::Produce, requests);
        let shared = Arc::new((Arc::clone(&self.context), caller, combiner));
        let appended = requests.then(move |request| {
            let (shared, taken) = (Arc::clone(&shared), held.take());
            async move {
                let ((context, caller, combiner), request) = (&*shared, request?);
                use_default_topic(context, caller).await?;
                combiner.append_streamed(request, taken).await
            }
        });
        let offsets =
            appended.map(|appended| async move { Ok(ProduceResponse { offset: appended?.wait().await? }) });
        Ok(Response::new(Box::pin(offsets.buffered(ON_THEIR_WAY_MAX))))
    }

    async fn get_servers(
        &self,
        request: Request<GetServersRequest>,
    ) -> Result<Response<GetServersResponse>, Status> {
        default_partition(&self.context, Some(&caller_of(&request)?)).await?;
        let told = request.extensions().get::<ToldAddress>();
        let node = &self.context.node;
        let topic = node.meta().read(|state| state.topic(DEFAULT_TOPIC).map(|topic| topic.id));
        let leader = topic.and_then(|topic| node.router().leader_of(topic, 0)).map(|(leader, _)| leader);
        let nodes = told.map(|told| told.nodes(node)).unwrap_or_default();
        // Who can take another one's place.
        let ready = nodes.into_iter().filter(|node| node.is_ready && !node.address.is_empty());
        let servers = ready.map(|NodeInfo { id, name, address, .. }| Server {
            id: name,
            rpc_addr: address,
            is_leader: leader == Some(id),
        });
        Ok(Response::new(GetServersResponse { servers: servers.collect() }))
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;

    use proglog_partition::partition::ReadError;

    use super::*;

    #[test]
    fn a_failure_without_damage_is_no_data_loss() {
        let full = lsfs::Error::io("write", Path::new("log"), ErrorKind::StorageFull.into());
        assert_eq!(fetch_status(&FetchError::Read(ReadError::Log(full.into()))).code(), Code::Unavailable);
    }
}
