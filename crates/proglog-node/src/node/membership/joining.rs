//! How a new node gets its number in a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proglog_replication::cluster::{Hello, HelloRefusal, Lane, Link, LinkError, overhear, refuse};
use proglog_replication::raft::HEALING_LEVEL;
use proglog_wire::socket::BoxStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::identity::Identity;
use crate::meta::{ClusterNode, MetaError, Refused};
use crate::node::options::{ClusterOptions, NodeError};
use crate::node::rpc::client::{RpcError, send, within};
use crate::node::rpc::messages::{Joined, Joining};
use crate::node::rpc::{GreetRpc, JoinRpc, Rpc};

/// Nodes that do not answer are asked again after this time.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Rounds without an answer for each warning; the first one warns, too.
const SAY_AFTER: u32 = 20;
/// Nodes that miss another one call it several times a second.
const LISTEN_TIME: Duration = Duration::from_millis(300);
/// A caller that has not said hello by then is no node.
const HELLO_TIME: Duration = Duration::from_millis(100);
/// They greet it within this time, on one of so many connections.
const GREETING_TIME: Duration = Duration::from_secs(5);
const CALLERS_MAX: usize = 16;
const NO_DATA: &str = "this node has no data, and is in no cluster";

impl Joining {
    pub(crate) fn into_node(self) -> (bool, ClusterNode) {
        let Joining { key, name, is_named, contact, .. } = self;
        (is_named, ClusterNode { key, name, contact, is_leaving: false, is_away: true })
    }
}

/// Refuses callers, and returns the first that is a member of a cluster.
async fn next_member(accepted: &mut mpsc::Receiver<BoxStream>, refusal: &HelloRefusal) -> Hello {
    while let Some(stream) = accepted.recv().await {
        match timeout(HELLO_TIME, refuse(stream, refusal)).await {
            Ok(Some(hello)) if hello.from != 0 => return hello,
            _ => {}
        }
    }
    std::future::pending().await
}

/// Listens whether a cluster misses a node without addresses to join, and then gives it those of that cluster. A first node that has
/// lost its directory would else begin a second one.
pub(crate) async fn find_callers(options: &mut ClusterOptions) -> Result<Option<Hello>, NodeError> {
    let no_data = HelloRefusal::unspecified(NO_DATA.to_string());
    let Ok(hello) = timeout(LISTEN_TIME, next_member(&mut options.accepted, &no_data)).await else {
        return Ok(None);
    };
    let callers = stream::poll_fn(|context| options.accepted.poll_recv(context));
    let greetings =
        callers.map(|stream| overhear(stream, GreetRpc::KIND)).buffer_unordered(CALLERS_MAX).boxed();
    let mut greetings = greetings
        .filter_map(|said| std::future::ready(said.and_then(|said| GreetRpc::decode_request(said).ok())));
    let mut contacts =
        timeout(GREETING_TIME, greetings.next()).await.ok().flatten().unwrap_or_default().contacts;
    let missed = contacts
        .iter()
        .find(|(id, known)| **id == hello.to || known.nodes == options.contact.nodes)
        .map(|(id, _)| *id);
    contacts.retain(|id, known| Some(*id) != missed && known.level >= HEALING_LEVEL);
    options.join = contacts.into_values().map(|known| known.nodes).collect();
    match missed.filter(|_| !options.join.is_empty()) {
        Some(to) => Ok(Some(Hello { to, ..hello })),
        None => Err(NodeError::Missed(missed_by(&hello))),
    }
}

/// What a node is told that another cluster misses.
pub(crate) fn missed_by(Hello { cluster, from, to, .. }: &Hello) -> String {
    let (was, remove) = match to {
        0 => ("a node".to_string(), String::new()),
        _ => (format!("node {to}"), format!("run `lsfs cluster remove {to}` on another node, then ")),
    };
    format!(
        "node {from} of cluster {cluster} looks for {was} at this address, and this directory is new. If the old one is lost, {remove}start \
         this one with --start-join-addrs, the address of another node and an empty directory. If this is another node, choose another \
         --bind-addr"
    )
}

/// Asks the nodes of a cluster until one of them has a number for this node. `None` if it should begin the cluster: it is the
/// first of the addresses, and all others are new and wait for it.
pub(crate) async fn join(
    options: &mut ClusterOptions,
    asking: &Identity,
    is_named: bool,
    has_store: bool,
    missed: Option<Hello>,
) -> Result<Option<Joined>, NodeError> {
    let joining = Joining {
        key: asking.key().unwrap_or_default(),
        name: asking.name.clone(),
        is_named,
        contact: options.contact.clone(),
        has_store,
        missed_as: missed.as_ref().map(|hello| hello.to),
    };
    let others = options.join.iter().filter(|address| **address != options.contact.nodes);
    let others: Vec<_> = others.cloned().collect();
    if others.is_empty() {
        return Err(NodeError::Join(format!(
            "{} is this node itself: name another one that is in the cluster, or leave it out to begin a new cluster",
            options.contact.nodes
        )));
    }
    let hello = Hello { cluster: String::new(), from: 0, to: 0, incarnation: 0, lane: Lane::Votes };
    let links =
        others.iter().map(|address| Link::new(Arc::clone(&options.net), address.clone(), hello.clone()));
    let links: Vec<_> = links.collect();
    let waits = HelloRefusal::awaits_bootstrap(&options.join[0]);
    let request = JoinRpc::encode_request(joining);
    let may_begin = AtomicBool::new(options.join[0] == options.contact.nodes);
    let refusing = async {
        loop {
            let Hello { cluster, from, .. } = next_member(&mut options.accepted, &waits).await;
            if may_begin.swap(false, Ordering::Relaxed) {
                tracing::warn!(
                    cluster,
                    node = from,
                    "an existing cluster calls this address, so this node will not begin a new one; if that cluster is obsolete, stop it and restart this node"
                );
            }
        }
    };
    let asking = async {
        for turn in 1u32.. {
            let mut all_wait = true;
            for link in &links {
                let sent = within(JoinRpc::TIMEOUT, send(link, JoinRpc::KIND, 0, request.clone())).await;
                let error = match sent.map(JoinRpc::decode_response) {
                    Ok(Ok(response)) => return response.map(Some),
                    Ok(Err(malformed)) => return Err(malformed.to_string()),
                    Err(RpcError::Link(error)) => error,
                    Err(_) => link.silent(),
                };
                all_wait &= matches!(&error, LinkError::Refused { code, .. } if *code == waits.code);
                if turn % SAY_AFTER == 1 {
                    tracing::warn!(%error, "no node takes this one into its cluster yet; it goes on asking. The first node of a new cluster starts without --start-join-addrs");
                }
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
            if all_wait && may_begin.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(None)
    };
    let joined = tokio::select! {
        biased;
        joined = asking => joined,
        never = refusing => never,
    };
    joined.map_err(|refused| match missed {
        Some(hello) => NodeError::Missed(format!("{} ({refused})", missed_by(&hello))),
        None => NodeError::Join(refused),
    })
}

/// What a node is told that cannot join. `None` if it can ask again.
pub(crate) fn refusal(error: &MetaError) -> Option<String> {
    match error {
        MetaError::Refused(
            Refused::NodeName { .. } | Refused::Level(_) | Refused::StoreLevel(_) | Refused::Setting(_),
        )
        | MetaError::Full => Some(error.to_string()),
        MetaError::Refused(_) | MetaError::NoLeader | MetaError::Write(_) | MetaError::EventsWait => None,
    }
}
