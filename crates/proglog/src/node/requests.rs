//! What other nodes ask of this one, beside their questions about logs.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::joining::missed_by;
use super::partitions::partition_of;
use super::peer_states::ConnectionGuard;
use super::questions::{
    CHANGES, CLEAN, CLEAN_EVERYWHERE, CLEAR_LOSSES, DESCRIBE, EXPLAIN, FIGURES, GLANCE, GREET, JOIN, MEMBERS,
    PRODUCE, PULSE, READ, RECOVER, REPORT, WAIT,
};
use super::{AppendFault, Node, PartitionFault};
use crate::cluster::{Answers, Frame, Hello, Reply, serve};
use crate::partition::ProduceError;
use crate::raft::{LocalGroups, Session, WriteError};
use crate::socket::BoxStream;

/// The most connections from other nodes.
const CONNECTIONS_MAX: usize = 512;
/// The most connections whose node is not known yet. A new one replaces the oldest.
const STRANGERS_MAX: usize = 64;

/// Takes the connections of other nodes as long as this one is open.
pub(super) async fn take_connections(
    node: Weak<Node>,
    local_groups: Arc<LocalGroups>,
    mut accepted: mpsc::Receiver<BoxStream>,
) {
    let mut connections = JoinSet::new();
    let mut strangers = VecDeque::<(AbortHandle, Arc<AtomicBool>)>::new();
    loop {
        let stream = tokio::select! {
            biased;
            stream = accepted.recv(), if connections.len() < CONNECTIONS_MAX => stream,
            Some(_ended) = connections.join_next() => continue,
        };
        let (Some(stream), Some(present)) = (stream, node.upgrade()) else { return };
        let identity = present.identity.clone();
        let (node, there, groups) = (node.clone(), node.clone(), Arc::clone(&local_groups));
        strangers.retain(|(task, is_known)| !task.is_finished() && !is_known.load(Ordering::Relaxed));
        if strangers.len() >= STRANGERS_MAX
            && let Some((oldest, _)) = strangers.pop_front()
        {
            oldest.abort();
        }
        let is_known = Arc::<AtomicBool>::default();
        let known = Arc::clone(&is_known);
        let connection = connections.spawn(async move {
            let begin = |hello: &Hello| -> Result<Box<dyn Answers>, String> {
                known.store(hello.from != 0, Ordering::Relaxed);
                let present = node.upgrade().filter(|_| hello.from != 0);
                let connected = present.map(|node| node.peer_states.connected(hello.from, hello.incarnation));
                let _connected = connected.transpose()?;
                if let Some(node) = node.upgrade().filter(|_| !groups.ledger.has_met(hello.from)) {
                    node.greets_early.notify_one();
                }
                let has_left = |node: Arc<Node>| node.meta.read(|state| state.has_removed(hello.from));
                let logs = (!node.upgrade().is_some_and(has_left)).then(|| groups.session());
                Ok(Box::new(PeerConnection { from: hello.from, node, logs, _connected }))
            };
            match serve(stream, (&identity.cluster_id, identity.id), begin).await {
                Ok(None) => {}
                Ok(Some(stranger)) => {
                    // All nodes were off when this one began a cluster.
                    if let Some(node) = there.upgrade()
                        && node.has_begun_cluster
                        && node.is_only_one()
                        && stranger.to != 0
                    {
                        let _known = node.wrong_cluster.set(missed_by(&stranger));
                    }
                }
                Err(error) => tracing::debug!(%error, "a connection of another node ended"),
            }
        });
        strangers.push_back((connection, is_known));
    }
}

/// One connection of another node.
struct PeerConnection {
    /// Who asks. 0 has no number yet.
    from: u64,
    node: Weak<Node>,
    /// `None` for a node that has left: with what it knows, it could lead a log that others have.
    logs: Option<Session>,
    _connected: Option<ConnectionGuard>,
}

impl Answers for PeerConnection {
    fn take<'a>(&'a mut self, question: Frame, reply: Reply) -> BoxFuture<'a, ()> {
        if self.from == 0 && question.kind != JOIN {
            return std::future::ready(()).boxed();
        }
        if question.kind < JOIN {
            return match &mut self.logs {
                Some(logs) => logs.take(question, reply),
                None => std::future::ready(()).boxed(),
            };
        }
        let Some(node) = self.node.upgrade() else { return std::future::ready(()).boxed() };
        tokio::spawn(async move {
            if let Some(answer) = node.answer(question).await {
                reply.send(answer);
            }
        });
        std::future::ready(()).boxed()
    }
}

/// What became of a batch that was passed on to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ForwardedAppend {
    /// Its first record has this offset.
    Appended(i64),
    /// It was not taken now. It can be sent again.
    NotNow,
    /// It may be in the log or not.
    Unknown,
    /// The leader's disk is nearly full.
    DiskFull,
    /// It was refused.
    Refused(String),
}

impl ForwardedAppend {
    fn of(appended: Result<i64, AppendFault>) -> ForwardedAppend {
        match appended {
            Ok(offset) => ForwardedAppend::Appended(offset),
            Err(
                AppendFault::Partition(_)
                | AppendFault::Produce(ProduceError::Write(WriteError::NotLeader { .. })),
            ) => ForwardedAppend::NotNow,
            Err(AppendFault::Produce(ProduceError::Write(_))) => ForwardedAppend::Unknown,
            Err(AppendFault::DiskFull) => ForwardedAppend::DiskFull,
            Err(fault) => ForwardedAppend::Refused(fault.to_string()),
        }
    }
}

fn json(answer: &impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(answer).ok().map(Bytes::from)
}

impl Node {
    /// Answers a question. `None` if there is no answer now.
    async fn answer(self: &Arc<Self>, question: Frame) -> Option<Bytes> {
        let (kind, group, body) = (question.kind, question.group, question.into_body());
        match kind {
            JOIN => json(&self.take_in(serde_json::from_slice(&body).ok()?).await?),
            GREET => json(&self.greeted(serde_json::from_slice(&body).ok()?)),
            DESCRIBE => {
                let (topic, number) = partition_of(group)?;
                json(&self.describe_here(topic, number).await.ok()?)
            }
            CHANGES => json(&self.changes_here().await?),
            MEMBERS => {
                let (topic, number) = partition_of(group)?;
                json(&self.members_here(topic, number).await?)
            }
            PRODUCE => {
                let (id, number) = partition_of(group)?;
                let appended = async {
                    let name = self.meta.read(|state| state.name_of(id).map(str::to_string));
                    let name = name.ok_or(PartitionFault::Opening)?;
                    let appended = self.append(&name, number as i32, BytesMut::from(body)).await?;
                    appended.offset().await.map_err(Into::into)
                };
                json(&ForwardedAppend::of(appended.await))
            }
            READ => self.read_for(partition_of(group)?, body).await,
            WAIT => self.wait_for_other(partition_of(group)?, body).await,
            REPORT => json(&self.reports()),
            FIGURES => self.with_figures(|figures, _| json(&figures)).await,
            GLANCE => {
                json(&self.glance_here(partition_of(group)?, serde_json::from_slice(&body).ok()?).await)
            }
            PULSE => json(&self.pulse()),
            CLEAN => json(&self.clean_here(partition_of(group)?)),
            CLEAN_EVERYWHERE => json(&self.clean_everywhere(partition_of(group)?).await?),
            RECOVER => {
                json(&self.recover_here(partition_of(group)?, serde_json::from_slice(&body).ok()?).await)
            }
            CLEAR_LOSSES => json(&self.clear_losses_here().await),
            EXPLAIN => {
                let offset = { body }.try_get_i64_le().ok()?;
                json(&self.explain_here(partition_of(group)?, offset).await?)
            }
            _ => None,
        }
    }
}
