//! What all doors get from the listener.

use std::sync::{Arc, Mutex};

use proglog_node::access::Caller;
use proglog_node::api::NodeInfo;
use proglog_node::node::Node;
use tokio::sync::{oneshot, watch};

use super::Oidc;
use super::budget::Budget;
use super::pace::Pace;
use super::quota_state::Quotas;
use super::request_audit::RequestAudit;
use super::session::Session;
use super::share_session::ShareSessions;
use crate::observers::LogEventPublisher;

/// What the functions for requests need.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) node: Arc<Node>,
    pub(super) observers: Arc<LogEventPublisher>,
    pub(super) budget: Budget,
    /// The address that clients are told, as host and port.
    pub(super) address: (String, u16),
    /// The listener of a Kafka connection; `None` for the main port.
    pub(super) listener: Option<Arc<str>>,
    /// The issuer whose tokens are accepted.
    pub(super) oidc: Option<Arc<Oidc>>,
    pub(super) quotas: Arc<Quotas>,
    pub(super) audit: Arc<RequestAudit>,
    /// Who the client is. Requests of HTTP and gRPC have their own.
    pub(super) caller: Arc<Caller>,
    /// Whether topics are made when they are first used.
    pub(super) creates_topics: bool,
    /// Says when the server stops.
    pub(super) stop: watch::Receiver<bool>,
    /// What the fetches of a Kafka connection have left.
    pub(super) session: Arc<Mutex<Session>>,
    /// And its produce requests.
    pub(super) pace: Arc<Pace>,
    /// It closes when the last of them that was held back has begun.
    pub(super) held: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    pub(super) share_sessions: Arc<ShareSessions>,
    /// When the connection began.
    pub(super) connected_at: tokio::time::Instant,
}

/// Returns when the server stops.
pub(super) async fn stopping(stop: &mut watch::Receiver<bool>) {
    let _dropped = stop.wait_for(|stopping| *stopping).await;
}

/// Where the client of a request is told to reach this server. Each request has it as an extension.
#[derive(Clone)]
pub(super) struct ToldAddress {
    own: Arc<str>,
    listener: Option<Arc<str>>,
}

impl ToldAddress {
    pub(super) fn of((host, port): &(String, u16), listener: Option<Arc<str>>) -> ToldAddress {
        ToldAddress { own: proglog_wire::socket::address(host, port).into(), listener }
    }

    /// This node's address.
    pub(super) fn own(&self) -> &str {
        &self.own
    }

    /// All nodes, with their addresses on the client's listener. An unknown address is empty.
    pub(super) fn nodes(&self, node: &Node) -> Vec<NodeInfo> {
        let mut nodes = node.nodes(&self.own);
        if let Some(listener) = &self.listener {
            for other in nodes.iter_mut().filter(|other| other.id != node.identity().id) {
                other.address = node.membership().listener_address(other.id, listener).unwrap_or_default();
            }
        }
        nodes
    }
}
