//! Sends requests to other nodes, and counts their failures.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proglog_replication::cluster::{Lane, Link, LinkError, Peers};
use proglog_wire::threads::lock;

use super::Rpc;
use super::codec::MalformedBody;

/// Why there is no response. The request may still have taken effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error("the address of node {0} is unknown")]
    UnknownNode(u64),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("node {node} has level {level}, and the request needs level {needed}: upgrade the node")]
    Unsupported { node: u64, level: u32, needed: u32 },
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    #[error("malformed response: {0}")]
    Malformed(#[from] MalformedBody),
}

impl RpcError {
    /// The metric's label `cause`.
    fn label(&self) -> &'static str {
        match self {
            RpcError::UnknownNode(_) | RpcError::Link(LinkError::Unreachable { .. }) => "unreachable",
            RpcError::Link(LinkError::Refused { .. } | LinkError::OtherCluster { .. }) => "refused",
            RpcError::Link(LinkError::Disconnected { .. }) => "disconnected",
            RpcError::Link(LinkError::NoAnswer { .. }) => "declined",
            RpcError::Unsupported { .. } => "unsupported",
            RpcError::TimedOut(_) => "timeout",
            RpcError::Malformed(_) => "malformed",
        }
    }
}

/// Sends an encoded request on a link, and waits for the response. The future is boxed so that it is compiled once.
pub(crate) fn send(link: &Link, kind: u8, group: u64, body: Bytes) -> BoxFuture<'_, Result<Bytes, RpcError>> {
    Box::pin(async move {
        let pending = link.ask(kind, group, body.into()).await?;
        pending.wait().await.map_err(RpcError::Link)
    })
}

/// Applies a request's timeout.
pub(crate) async fn within<T>(
    timeout: Option<Duration>,
    call: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    match timeout {
        Some(time) => tokio::time::timeout(time, call).await.map_err(|_| RpcError::TimedOut(time))?,
        None => call.await,
    }
}

pub(crate) struct RpcClient {
    /// `None` for a node that is always alone.
    peers: Option<Arc<Peers>>,
    /// By request and cause.
    failures: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
}

impl RpcClient {
    pub(crate) fn new(peers: Option<Arc<Peers>>) -> RpcClient {
        RpcClient { peers, failures: Mutex::default() }
    }

    /// Sends a request about the log `group` to a node, once. A failure is counted and logged.
    pub(crate) async fn call<R: Rpc>(
        &self,
        node: u64,
        group: u64,
        request: R::Request,
    ) -> Result<R::Response, RpcError> {
        self.call_within::<R>(R::TIMEOUT, node, group, request).await
    }

    /// Like `call`, with another timeout than the request's own.
    pub(crate) async fn call_within<R: Rpc>(
        &self,
        timeout: Option<Duration>,
        node: u64,
        group: u64,
        request: R::Request,
    ) -> Result<R::Response, RpcError> {
        let link = self.peers.as_ref().and_then(|peers| peers.link(node, Lane::Entries));
        let body = match &link {
            Some(link) => within(timeout, send(link, R::KIND, group, R::encode_request(request))).await,
            None => Err(RpcError::UnknownNode(node)),
        };
        body.and_then(|body| R::decode_response(body).map_err(RpcError::Malformed))
            .map_err(|error| self.explain_by_level(error, R::LEVEL))
            .inspect_err(|error| self.count(R::NAME, error))
    }

    /// A node declines a kind that it does not know. The request is sent anyway, since the known level may predate an upgrade.
    fn explain_by_level(&self, error: RpcError, needed: u32) -> RpcError {
        let RpcError::Link(LinkError::NoAnswer { node }) = error else { return error };
        match self.peers.as_ref().and_then(|peers| peers.contacts().remove(&node)) {
            Some(contact) if contact.level < needed => {
                RpcError::Unsupported { node, level: contact.level, needed }
            }
            _ => error,
        }
    }

    pub(crate) fn count(&self, request: &'static str, error: &RpcError) {
        tracing::debug!(request, %error, "a request to another node failed");
        *lock(&self.failures).entry((request, error.label())).or_default() += 1;
    }

    pub(crate) fn failures(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        lock(&self.failures).clone()
    }
}
