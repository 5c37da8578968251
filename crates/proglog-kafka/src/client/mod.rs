//! A client for servers that speak Kafka's protocol: this one, and others.
//!
//! A [`Client`] knows the nodes of a cluster. A [`Producer`] appends records to a topic, each of them once, also when a
//! connection breaks meanwhile. A [`Consumer`] reads the partitions of a topic, alone or as a member of a group.
//!
//! ```no_run
//! # mod proglog { pub use proglog_kafka::*; pub use proglog_wire::*; }
//! use proglog::batch::NewRecord;
//! use proglog::client::{Client, ProducerOptions, Start};
//!
//! # async fn run() -> Result<(), proglog::client::ClientError> {
//! let client = Client::connect("127.0.0.1:8400").await?;
//!
//! let mut producer = client.producer("orders", ProducerOptions::default()).await?;
//! let place = producer.append(&NewRecord { value: Some(b"paid"), ..NewRecord::default() }).await?;
//! println!("partition {}, offset {}", place.partition, place.offset); // durable now
//!
//! let mut consumer = client.consumer("orders", Start::Beginning).await?;
//! let fetched = consumer.fetch().await?;
//! for record in fetched.records()? {
//!     println!("{} {:?}", record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```

mod aborted;
mod connection;
mod consumer;
mod last_records;
mod member;
mod producer;
mod security;
mod share_consumer;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use proglog_wire::batch::{BatchFault, BatchFull};
use proglog_wire::socket::address;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::protocol::cluster::{FindCoordinatorRequest, MetadataRequest, MetadataRequestTopic};
use crate::protocol::topics::{DescribeConfigsRequest, DescribeConfigsResource};
use crate::protocol::{ErrorCode, Request};
use crate::token_source::TokenSource;
use connection::Connection;

pub use consumer::{Consumer, Fetched, FetchedRecord};
#[doc(hidden)]
pub use last_records::LastRecords;
#[doc(hidden)]
pub use producer::ProducerIdentity;
#[doc(hidden)]
pub use producer::partition_for_key;
pub use producer::{Place, Producer, ProducerOptions};
pub use proglog_wire::start::Start;
pub use security::{Credentials, Security};
#[doc(hidden)]
pub use share_consumer::{LockedRecords, ShareConsumer};

/// What the client calls itself.
const CLIENT_ID: &str = "proglog";
/// Calls are tried again for this long.
const PATIENCE: Duration = Duration::from_secs(30);
/// A node has this much time to take a connection before the next one is tried, too.
const HEAD_START: Duration = Duration::from_millis(250);
/// If something does not succeed for this long, somebody should know.
const TOLD_AFTER: Duration = Duration::from_secs(2);
/// The time before a call is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How often producers and consumers look whether their topic has more partitions.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The leader's node id, by partition.
type Leaders = BTreeMap<i32, i32>;

/// Why a call has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// Nobody listens there.
    #[error("could not connect to {address}: {source}; is the server running?")]
    Connect {
        /// Host and port.
        address: String,
        /// What the system says.
        source: Arc<io::Error>,
    },
    /// The connection broke. What was asked may have happened or not.
    #[error("the connection to {address} broke: {reason}")]
    Broken {
        /// Host and port.
        address: String,
        /// Why.
        reason: String,
    },
    /// One side does not trust the other, or only one speaks TLS.
    #[error("no secure connection to {address}: {reason}")]
    Insecure {
        /// Host and port.
        address: String,
        /// Why.
        reason: String,
    },
    /// The server speaks only other versions of the protocol.
    #[error("{address} has no version of {request} that this client speaks")]
    Version {
        /// Host and port.
        address: String,
        /// The kind of request.
        request: &'static str,
    },
    /// The server refuses.
    #[error("{what}: {}", reason.clone().unwrap_or_else(|| explain(*code)))]
    Refused {
        /// What was asked for.
        what: String,
        /// Kafka's number for the error.
        code: i16,
        /// What the server says about it.
        reason: Option<String>,
    },
    /// A record does not fit into a batch.
    #[error(transparent)]
    TooLarge(#[from] BatchFull),
    /// What the server has sent is no batch.
    #[error("the server has sent a damaged batch: {0}")]
    Batch(#[from] BatchFault),
}

/// What an error means, if the server has not said it.
fn explain(code: i16) -> String {
    let code = ErrorCode(code);
    match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "there is no such topic or partition".to_string(),
        ErrorCode::INVALID_TOPIC_EXCEPTION => {
            "no topic can have this name: use letters, digits, '.', '_' and '-'".to_string()
        }
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            "it is a queue, which `consume --queue` reads, or its members use another protocol or assignor"
                .to_string()
        }
        ErrorCode::MESSAGE_TOO_LARGE => "a record is larger than the topic allows".to_string(),
        ErrorCode::KAFKA_STORAGE_ERROR => format!(
            "the server answers {}: its disk may be full or damaged, or its object store unreachable",
            code.name()
        ),
        ErrorCode::CORRUPT_MESSAGE => "the batch is damaged".to_string(),
        ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::GROUP_AUTHORIZATION_FAILED => {
            format!(
                "not allowed ({}): log in, or ask for a rule. A new topic needs `create`, too. The topic _audit says what is missing",
                code.name()
            )
        }
        other => format!("the server answers {}", other.name()),
    }
}

impl ClientError {
    fn refused(what: impl Into<String>, code: i16, reason: Option<String>) -> ClientError {
        ClientError::Refused { what: what.into(), code, reason }
    }

    /// Whether there is no such topic, partition or group.
    pub fn is_not_found(&self) -> bool {
        let not_found = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0, ErrorCode::GROUP_ID_NOT_FOUND.0];
        matches!(self, ClientError::Refused { code, .. } if not_found.contains(code))
    }

    /// Whether records were found damaged.
    pub fn is_corruption(&self) -> bool {
        match self {
            ClientError::Batch(_) => true,
            ClientError::Refused { code, .. } => *code == ErrorCode::CORRUPT_MESSAGE.0,
            _ => false,
        }
    }

    /// Whether the same call can succeed a moment later.
    fn is_passing(&self) -> bool {
        match self {
            ClientError::Broken { .. } | ClientError::Connect { .. } => true,
            ClientError::Refused { code, .. } => ErrorCode(*code).is_passing(),
            _ => false,
        }
    }
}

/// A cluster that can be reached.
///
/// ```no_run
/// # use proglog_kafka as proglog;
/// use std::time::Duration;
///
/// use proglog::client::Client;
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::connect("node-1:8400,node-2:8400").await?.with_patience(Duration::from_secs(5));
/// println!("cluster {:?}", client.cluster_id().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    patience: Duration,
    pub(crate) token_source: Option<Arc<TokenSource>>,
}

/// The connection to an address, once there is one. It is locked while it is opened.
type Opened = Arc<Mutex<Option<Arc<Connection>>>>;

struct Shared {
    /// Where the cluster was found.
    bootstrap: Vec<String>,
    security: Security,
    /// By address. A node that does not answer holds up only those who want it.
    connections: std::sync::Mutex<HashMap<String, Opened>>,
    known: std::sync::Mutex<Known>,
}

/// What the nodes have said of each other.
#[derive(Default)]
struct Known {
    /// Their addresses, by id. Clients of the same cluster share them: the member of a group never asks for them itself.
    nodes: watch::Sender<BTreeMap<i32, String>>,
    /// The one that has answered last.
    present: Option<String>,
    /// The one that coordinates the client's group.
    coordinator: Option<String>,
}

impl Client {
    /// Connects to a cluster by one of its nodes, given as host and port, or by several with commas between them.
    ///
    /// # Errors
    /// If nobody there speaks Kafka's protocol.
    pub async fn connect(addresses: &str) -> Result<Client, ClientError> {
        Client::connect_with(addresses, Security::default()).await
    }

    /// The same with TLS, or as a user.
    ///
    /// # Errors
    /// Also if one side does not trust the other.
    pub async fn connect_with(addresses: &str, security: Security) -> Result<Client, ClientError> {
        let client = Client::new(addresses.split(',').map(str::to_string).collect(), security);
        client.anyone().await?;
        Ok(client)
    }

    fn new(bootstrap: Vec<String>, security: Security) -> Client {
        let shared = Shared {
            bootstrap,
            security,
            connections: std::sync::Mutex::default(),
            known: std::sync::Mutex::default(),
        };
        Client { shared: Arc::new(shared), patience: PATIENCE, token_source: None }
    }

    /// Tries calls again for this long; 30 seconds otherwise.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Client {
        Client { patience, ..self }
    }

    fn known(&self) -> std::sync::MutexGuard<'_, Known> {
        self.shared.known.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The same cluster, by connections of its own: answers come in the order of requests, and a group lets its members wait.
    fn separate(&self) -> Client {
        let separate = Client::new(self.shared.bootstrap.clone(), self.shared.security.clone());
        separate.known().nodes = self.known().nodes.clone();
        Client { token_source: self.token_source.clone(), ..separate }
    }

    async fn open_connection(&self, address: &str) -> Result<Connection, ClientError> {
        let mut security = self.shared.security.clone();
        if let Some(token) = self.token_source.as_deref().and_then(TokenSource::token) {
            security.credentials = Some(Credentials::Token(token));
        }
        Connection::open(address, &security).await
    }

    /// A connection to the node that has answered last, or to any other if that one is gone.
    async fn anyone(&self) -> Result<Arc<Connection>, ClientError> {
        let mut addresses = Vec::new();
        {
            let known = self.known();
            let nodes = known.nodes.borrow();
            let all = known.present.iter().chain(&self.shared.bootstrap).chain(nodes.values());
            all.for_each(|address| {
                if !addresses.contains(address) {
                    addresses.push(address.clone());
                }
            });
        }
        let (mut left, mut tries, mut failed) = (addresses.into_iter(), FuturesUnordered::new(), None);
        loop {
            if let Some(address) = left.next() {
                tries.push(
                    async move { self.connection(&address).await.map(|connection| (connection, address)) },
                );
            }
            // One that is cut off says nothing for long. The next one is tried meanwhile.
            match timeout(HEAD_START, tries.next()).await {
                Ok(Some(Ok((connection, address)))) => {
                    self.known().present = Some(address);
                    return Ok(connection);
                }
                Ok(Some(Err(error))) => drop(failed.get_or_insert(error)),
                Ok(None) => {
                    let nowhere =
                        || ClientError::refused("the cluster", ErrorCode::UNKNOWN_SERVER_ERROR.0, None);
                    return Err(failed.unwrap_or_else(nowhere));
                }
                Err(_late) => {}
            }
        }
    }

    /// The connection to an address. A broken one is replaced.
    async fn connection(&self, address: &str) -> Result<Arc<Connection>, ClientError> {
        let known = {
            let connections = self.shared.connections.lock();
            let mut connections = connections.unwrap_or_else(std::sync::PoisonError::into_inner);
            Arc::clone(connections.entry(address.to_string()).or_default())
        };
        let mut known = known.lock().await;
        if let Some(connection) = known.as_ref().filter(|connection| connection.is_whole()) {
            return Ok(Arc::clone(connection));
        }
        let connection = Arc::new(self.open_connection(address).await?);
        *known = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// A connection of its own to a node: one that waits for records must not hold up other calls.
    async fn own_connection(&self, node: i32) -> Result<Connection, ClientError> {
        self.open_connection(&self.address_of(node)?).await
    }

    /// Where a node is. Partitions without a leader are said to be on node -1.
    fn address_of(&self, node: i32) -> Result<String, ClientError> {
        let address = self.known().nodes.borrow().get(&node).cloned();
        address.ok_or_else(|| ClientError::refused("the partition", ErrorCode::LEADER_NOT_AVAILABLE.0, None))
    }

    /// Asks any node, as often as it takes.
    async fn ask<R: Request>(
        &self,
        what: &str,
        request: &R,
        refusal: impl Fn(&R::Response) -> (i16, Option<String>),
    ) -> Result<R::Response, ClientError> {
        retry(what, self.patience, || async {
            let response = self.anyone().await?.call(request).await?;
            accept(what, response, &refusal)
        })
        .await
    }

    /// Asks the leader of a partition, as often as it takes.
    async fn ask_leader<R: Request>(
        &self,
        (topic, partition): (&str, i32),
        request: &R,
        refusal: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let what = format!("{topic} partition {partition}");
        retry(&what, self.patience, || async {
            let leaders = self.leaders(topic, false).await?;
            let leader = self.address_of(*leaders.get(&partition).unwrap_or(&-1))?;
            let response = self.connection(&leader).await?.call(request).await?;
            accept(&what, response, |response| (refusal(response), None))
        })
        .await
    }

    /// Asks the node that coordinates a group, as often as it takes.
    async fn ask_coordinator<R: Request>(
        &self,
        group: &str,
        request: &R,
        refusal: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let what = format!("group {group}");
        retry(&what, self.patience, || async {
            let known = self.known().coordinator.take();
            let coordinator = match known {
                Some(address) => address,
                None => self.find_coordinator(group).await?,
            };
            let response = self.connection(&coordinator).await?.call(request).await?;
            let accepted = accept(&what, response, |response| (refusal(response), None));
            // Only who refuses may be the wrong one.
            if !accepted.as_ref().is_err_and(ClientError::is_passing) {
                self.known().coordinator = Some(coordinator);
            }
            accepted
        })
        .await
    }

    async fn find_coordinator(&self, group: &str) -> Result<String, ClientError> {
        let (key, coordinator_keys) = (group.to_string(), vec![group.to_string()]);
        let request = FindCoordinatorRequest { key, key_type: 0, coordinator_keys };
        let found = self.anyone().await?.call(&request).await?;
        // The version decides where it is.
        let one = (found.error_code, found.host, found.port);
        let several = found.coordinators.into_iter().next();
        let (code, host, port) = several.map_or(one, |found| (found.error_code, found.host, found.port));
        match code {
            0 => Ok(address(&host, port)),
            code => Err(ClientError::refused(format!("group {group}"), code, None)),
        }
    }

    /// Asks which node leads each partition of a topic. With `may_create`, the server may make the topic.
    async fn leaders(&self, topic: &str, may_create: bool) -> Result<BTreeMap<i32, i32>, ClientError> {
        Ok(self.look_up(topic, may_create).await?.1)
    }

    /// The id of a topic, and the leaders of its partitions. One that is created again has another id; servers that know none say 0.
    fn look_up<'a>(
        &'a self,
        topic: &'a str,
        may_create: bool,
    ) -> BoxFuture<'a, Result<(u128, Leaders), ClientError>> {
        Box::pin(async move {
            let wanted = MetadataRequestTopic { topic_id: 0, name: Some(topic.to_string()) };
            let request = MetadataRequest {
                topics: Some(vec![wanted]),
                allow_auto_topic_creation: may_create,
                ..MetadataRequest::default()
            };
            let what = format!("topic {topic}");
            let response = self
                .ask(&what, &request, |response| {
                    (response.topics.first().map_or(0, |topic| topic.error_code), None)
                })
                .await?;
            let nodes =
                response.brokers.into_iter().map(|node| (node.node_id, address(&node.host, node.port)));
            self.known().nodes.send_replace(nodes.collect());
            let id = response.topics.first().map_or(0, |topic| topic.topic_id);
            let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
            Ok((id, partitions.map(|partition| (partition.partition_index, partition.leader_id)).collect()))
        })
    }

    /// The id of the cluster, if it has one.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn cluster_id(&self) -> Result<Option<String>, ClientError> {
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        Ok(self.ask("the cluster", &request, |_| (0, None)).await?.cluster_id)
    }

    /// A setting of a topic, if the server says it.
    #[doc(hidden)]
    pub async fn setting<T: std::str::FromStr>(&self, topic: &str, name: &str) -> Option<T> {
        const TOPIC: i8 = 2;
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: topic.to_string(),
            configuration_keys: Some(vec![name.to_string()]),
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.anyone().await.ok()?.call(&request).await.ok()?;
        response.results.first()?.configs.first()?.value.as_ref()?.parse().ok()
    }

    /// Appends records to a topic, which is made if there is none.
    ///
    /// # Errors
    /// If the server does not allow it.
    pub async fn producer(&self, topic: &str, options: ProducerOptions) -> Result<Producer, ClientError> {
        Ok(Producer::open(self.clone(), topic, options, None).await?.0)
    }

    /// Reads all partitions of a topic.
    ///
    /// # Errors
    /// If there is no such topic.
    pub async fn consumer(&self, topic: &str, start: Start) -> Result<Consumer, ClientError> {
        Consumer::open(self.clone(), topic, None, start).await
    }

    /// Reads one partition of a topic.
    ///
    /// # Errors
    /// If there is no such topic or partition.
    pub async fn partition_consumer(
        &self,
        topic: &str,
        partition: i32,
        start: Start,
    ) -> Result<Consumer, ClientError> {
        Consumer::open(self.clone(), topic, Some(partition), start).await
    }

    /// Reads a topic as a member of a group: its members share the partitions. The group goes on where it has committed, and
    /// begins at `start` elsewhere.
    ///
    /// # Errors
    /// If there is no such topic, or the group does not take the member.
    pub async fn group_consumer(
        &self,
        topic: &str,
        group: &str,
        start: Start,
    ) -> Result<Consumer, ClientError> {
        Consumer::open_in_group(self.clone(), topic, group, start).await
    }
}

/// The response, unless it says that something was refused.
fn accept<R>(
    what: &str,
    response: R,
    refusal: impl Fn(&R) -> (i16, Option<String>),
) -> Result<R, ClientError> {
    match refusal(&response) {
        (0, _) => Ok(response),
        (code, reason) => Err(ClientError::refused(what, code, reason)),
    }
}

/// Calls again while an error may pass.
async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
    what: &str,
    patience: Duration,
    mut call: impl FnMut() -> F,
) -> Result<T, ClientError> {
    let begun = tokio::time::Instant::now();
    let (mut wait, mut is_told) = (RETRY_AFTER, false);
    loop {
        match call().await {
            Err(error) if error.is_passing() && begun.elapsed() + wait < patience => {
                tracing::debug!(%error, what, "trying again");
                if !is_told && begun.elapsed() > TOLD_AFTER {
                    is_told = true;
                    tracing::warn!("{error}; trying again");
                }
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(Duration::from_secs(1));
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_of_a_group_hears_of_new_nodes() {
        let client = Client::new(vec!["old:8400".to_string()], Security::default());
        let member = client.separate();
        client.known().nodes.send_replace([(4, "new:8400".to_string())].into());
        assert_eq!(member.address_of(4).unwrap(), "new:8400");
    }
}
