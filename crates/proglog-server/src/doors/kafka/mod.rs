//! The door for Kafka's protocol.
//!
//! [`connection`] reads requests and writes responses in their order. [`requests`] leads each one to its function; there is
//! one file for each family of them.

mod absent;
mod acls;
mod batching;
mod cluster;
mod commits;
pub(super) mod connection;
mod consumers;
mod elections;
mod faults;
mod fetch;
mod group_settings;
mod groups;
mod hints;
mod holding;
mod login;
mod offsets;
mod pages;
mod placement;
mod produce;
mod producers;
mod quorum;
mod quotas;
mod racks;
mod repeats;
mod requests;
mod row;
mod settings;
mod share_fetch;
mod share_groups;
mod share_offsets;
mod throttles;
mod topics;
mod transactions;
mod users;

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use proglog_kafka::protocol::{ErrorCode, Fault};
use proglog_node::access::{Action, Denied, Operation, Resource, ResourceKind};
use proglog_node::meta::MetaError;
use proglog_replication::metrics::TimedRequest;
use proglog_wire::parts::Parts;

use super::budget::Taken;
use super::context::Context;

/// No request waits longer, for nodes or for records.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// How long a node waits for the newest state before it says what it knows.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

impl Context {
    /// A client may have changed something through another node a moment ago. Without a leader, what is here is better than nothing.
    async fn catch_up(&self) {
        let _late = tokio::time::timeout(CATCH_UP_TIME, self.node.authorizer().hear_present_rules()).await;
    }

    /// Decides whether the client may do something.
    fn may(&self, action: impl Into<Operation>, resource: Resource<'_>) -> Result<(), ErrorCode> {
        self.node.authorizer().authorize(&self.caller, action, resource).map_err(|denied| match resource.0 {
            // Clients give up after an authorization error. After these, they retry with a new token.
            ResourceKind::Topic if login::is_expired_jwt(&self.caller, &denied) => {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            }
            ResourceKind::Group | ResourceKind::TransactionalId
                if login::is_expired_jwt(&self.caller, &denied) =>
            {
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            }
            ResourceKind::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            ResourceKind::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceKind::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceKind::Cluster | ResourceKind::Namespace | ResourceKind::Subject => {
                ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            }
        })
    }

    fn may_use_transaction(&self, action: Action, id: &str) -> Result<(), ErrorCode> {
        self.may(action, Resource::transactional_id(id))
    }

    /// Whether lists show something to the client.
    fn sees(&self, resource: Resource<'_>) -> bool {
        self.node.authorizer().permits(&self.caller, Action::Describe, resource)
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
    /// It may be meant for an earlier transaction. A client that still waits sends it again.
    #[error("the end of a transaction comes over an older connection than its beginning")]
    Overtaken,
}

/// What is sent, and the memory that it holds until then.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) frame: Parts,
    memory: Option<Taken>,
}

impl Answer {
    /// One that holds memory until it is sent.
    pub(super) fn holding(frame: Parts, taken: Option<Taken>) -> Answer {
        Answer { frame, memory: taken }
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
