//! How a new node gets its number in a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::questions::JOIN;
use super::{ClusterOptions, Identity, NodeError};
use crate::cluster::{Contact, Hello, Lane, Link, LinkError, refuse};
use crate::meta::{ClusterNode, MetaError, Refused};
use crate::socket::BoxStream;

/// Nodes that do not answer are asked again after this time.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// An answer may wait until there is a leader.
const ANSWER_TIME: Duration = Duration::from_secs(12);
/// Rounds without an answer for each warning; the first one warns, too.
const SAY_AFTER: u32 = 20;

/// What a new node says.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Joining {
    pub(super) key: u64,
    pub(super) name: String,
    /// Whether somebody wants exactly this name.
    pub(super) is_named: bool,
    pub(super) contact: Contact,
    /// Whether it has a store that other nodes may reach.
    #[serde(default)]
    pub(super) has_store: bool,
}

/// What it is told.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Joined {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) cluster_id: String,
    /// Where the others are.
    pub(super) contacts: BTreeMap<u64, Contact>,
}

impl Joining {
    pub(super) fn into_node(self) -> (bool, ClusterNode) {
        let Joining { key, name, is_named, contact, .. } = self;
        (is_named, ClusterNode { key, name, contact, is_leaving: false, is_away: true })
    }
}

/// Nodes that miss another one call it several times a second.
const LISTEN_TIME: Duration = Duration::from_millis(300);
/// A caller that has not said hello by then is no node.
const HELLO_TIME: Duration = Duration::from_millis(100);

/// Makes sure that no cluster misses this node. One that has lost its directory would begin a second cluster, at the same address.
pub(super) async fn check_new(accepted: &mut mpsc::Receiver<BoxStream>) -> Result<(), NodeError> {
    let listening = async {
        while let Some(stream) = accepted.recv().await {
            let refused = refuse(stream, "this node has no data, and is in no cluster");
            match timeout(HELLO_TIME, refused).await {
                Ok(Some(hello)) if hello.from != 0 => return Some(hello),
                _ => {}
            }
        }
        None
    };
    match timeout(LISTEN_TIME, listening).await {
        Ok(Some(hello)) => Err(NodeError::Missed(missed_by(&hello))),
        _ => Ok(()),
    }
}

/// What a node is told that another cluster misses.
pub(super) fn missed_by(Hello { cluster, from, to, .. }: &Hello) -> String {
    let (was, remove) = match to {
        0 => ("a node".to_string(), String::new()),
        _ => (format!("node {to}"), format!("run `proglog cluster remove {to}` on another node, then ")),
    };
    format!(
        "node {from} of cluster {cluster} looks for {was} at this address, and this directory is new. If the old one is lost, {remove}start \
         this one with --start-join-addrs, the address of another node and an empty directory. If this is another node, choose another \
         --bind-addr"
    )
}

/// Asks the nodes of a cluster until one of them has a number for this node.
pub(super) async fn join(
    options: &ClusterOptions,
    asking: &Identity,
    is_named: bool,
    has_store: bool,
) -> Result<Joined, NodeError> {
    let joining = Joining {
        key: asking.key().unwrap_or_default(),
        name: asking.name.clone(),
        is_named,
        contact: options.contact.clone(),
        has_store,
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
    for turn in 1u32.. {
        for link in &links {
            let asked = timeout(ANSWER_TIME, ask(link, &joining)).await;
            match asked.unwrap_or_else(|_| Err(link.silent())) {
                Ok(Ok(joined)) => return Ok(joined),
                Ok(Err(refused)) => return Err(NodeError::Join(refused)),
                Err(error) if turn % SAY_AFTER == 1 => {
                    tracing::warn!(%error, "no node takes this one into its cluster yet; it goes on asking. The first node of a new cluster starts without --start-join-addrs");
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
    unreachable!("somebody answers, or it goes on asking")
}

async fn ask(link: &Link, joining: &Joining) -> Result<Result<Joined, String>, LinkError> {
    let question = serde_json::to_vec(joining).expect("it has only text and numbers");
    let answer = link.ask(JOIN, 0, Bytes::from(question).into()).await?.wait().await?;
    Ok(serde_json::from_slice(&answer).unwrap_or_else(|error| Err(error.to_string())))
}

/// What a node is told that cannot join. `None` if it can ask again.
pub(super) fn refusal(error: &MetaError) -> Option<String> {
    match error {
        MetaError::Refused(
            Refused::NodeName { .. } | Refused::Level(_) | Refused::StoreLevel(_) | Refused::Setting(_),
        )
        | MetaError::Full => Some(error.to_string()),
        MetaError::Refused(_) | MetaError::NoLeader | MetaError::Write(_) | MetaError::EventsWait => None,
    }
}
