//! What other nodes ask of this one, beside their questions about logs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_replication::cluster::{Answers, Frame, Hello, Reply, serve};
use proglog_replication::raft::{LocalGroups, Session};
use proglog_wire::batch::{BatchHeader, Marker};
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::blocking;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::meta::MetaLog;
use crate::node::admin::Admin;
use crate::node::layout::partition_of;
use crate::node::membership::Membership;
use crate::node::membership::joining::missed_by;
use crate::node::membership::peer_states::ConnectionGuard;
use crate::node::membership::questions::{
    BACKUP_LABEL, CHANGES, CLEAN, CLEAN_EVERYWHERE, CLEAR_LOSSES, DECIDED, DESCRIBE, EXPLAIN, FIGURES,
    GLANCE, GREET, JOIN, MARK, MEMBERS, PRODUCE, PULSE, QUORUM, READ, READ_INDEX, RECOVER, REPORT, TABLES,
    TRANSACTION, UPDATE_TABLE, WAIT,
};
use crate::node::replicas::Replicas;
use crate::node::replicas::fault::PartitionFault;
use crate::node::routing::Router;
use crate::node::routing::forwarding::ForwardedAppend;
use crate::node::tables::Tables;
use crate::node::transactions::Transactions;

/// The most connections from other nodes.
const CONNECTIONS_MAX: usize = 512;
/// The most connections whose node is not known yet. A new one replaces the oldest.
const STRANGERS_MAX: usize = 64;

pub(super) struct Requests {
    pub(super) tables: Arc<Tables>,
    pub(super) transactions: Arc<Transactions>,
    pub(super) membership: Arc<Membership>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) admin: Arc<Admin>,
    pub(super) meta: Arc<MetaLog>,
    pub(super) local_groups: Arc<LocalGroups>,
}

/// Takes the connections of other nodes as long as this one is open.
pub(super) async fn take_connections(requests: Arc<Requests>, mut accepted: mpsc::Receiver<BoxStream>) {
    let mut connections = JoinSet::new();
    let mut strangers = VecDeque::<(AbortHandle, Arc<AtomicBool>)>::new();
    loop {
        let stream = tokio::select! {
            biased;
            stream = accepted.recv(), if connections.len() < CONNECTIONS_MAX => stream,
            Some(_ended) = connections.join_next() => continue,
        };
        let (Some(stream), requests) = (stream, Arc::clone(&requests)) else { return };
        strangers.retain(|(task, is_known)| !task.is_finished() && !is_known.load(Ordering::Relaxed));
        if strangers.len() >= STRANGERS_MAX
            && let Some((oldest, _)) = strangers.pop_front()
        {
            oldest.abort();
        }
        let is_known = Arc::<AtomicBool>::default();
        let known = Arc::clone(&is_known);
        let connection = connections.spawn(async move {
            let (identity, groups) = (&requests.membership.identity, &requests.local_groups);
            let begin = |hello: &Hello| -> Result<Box<dyn Answers>, String> {
                known.store(hello.from != 0, Ordering::Relaxed);
                let connected = (hello.from != 0)
                    .then(|| requests.membership.peer_states.connected(hello.from, hello.incarnation));
                let _connected = connected.transpose()?;
                if !groups.ledger.has_met(hello.from) {
                    requests.membership.greets_early.notify_one();
                }
                let has_left = requests.meta.read(|state| state.has_removed(hello.from));
                let logs = (!has_left).then(|| groups.session());
                Ok(Box::new(PeerConnection {
                    from: hello.from,
                    requests: Arc::clone(&requests),
                    logs,
                    _connected,
                }))
            };
            match serve(stream, (&identity.cluster_id, identity.id), begin).await {
                Ok(None) => {}
                Ok(Some(stranger)) => {
                    // All nodes were off when this one began a cluster.
                    if requests.membership.has_begun_cluster
                        && requests.membership.is_only_one()
                        && stranger.to != 0
                    {
                        let _known = requests.membership.wrong_cluster.set(missed_by(&stranger));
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
    requests: Arc<Requests>,
    /// `None` for a node that has left: with what it knows, it could lead a log that others have.
    logs: Option<Session>,
    _connected: Option<ConnectionGuard>,
}

impl Answers for PeerConnection {
    fn note_transit(&mut self, time: Duration) {
        if let Some(logs) = self.logs.as_mut().filter(|_| self.from != 0) {
            logs.note_transit(time);
        }
    }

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
        let requests = Arc::clone(&self.requests);
        tokio::spawn(async move {
            if let Some(answer) = requests.answer(question).await {
                reply.send(answer);
            }
        });
        std::future::ready(()).boxed()
    }
}

fn json(answer: &impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(answer).ok().map(Bytes::from)
}

impl Requests {
    /// Answers a question. `None` if there is no answer now.
    async fn answer(self: &Arc<Self>, question: Frame) -> Option<Bytes> {
        let (kind, group, body) = (question.kind, question.group, question.into_body());
        match kind {
            JOIN => json(&self.admin.take_in(serde_json::from_slice(&body).ok()?).await?),
            GREET => {
                let admin = Arc::clone(&self.admin);
                json(
                    &blocking(move || serde_json::from_slice(&body).map(|greeting| admin.greeted(greeting)))
                        .await
                        .ok()?,
                )
            }
            DESCRIBE => {
                let (topic, number) = partition_of(group)?;
                json(&self.router.describe_here(topic, number).await.ok()?)
            }
            CHANGES => json(&self.membership.changes_here().await?),
            READ_INDEX => json(&super::backup::read_index(&self.replicas, group).await?),
            BACKUP_LABEL => json(&super::mixed_backups::own_label(&self.membership).await),
            MEMBERS => {
                let (topic, number) = partition_of(group)?;
                json(&self.router.members_here(topic, number).await?)
            }
            PRODUCE => {
                let (id, number) = partition_of(group)?;
                let appended = async {
                    let name = self.meta.read(|state| state.name_of(id).map(str::to_string));
                    let name = name.ok_or(PartitionFault::Opening)?;
                    let appended = self.replicas.append(&name, number as i32, BytesMut::from(body)).await?;
                    appended.offset().await.map_err(Into::into)
                };
                json(&ForwardedAppend::of(appended.await))
            }
            READ => self.router.read_for(partition_of(group)?, body).await,
            WAIT => self.router.wait_for_other(partition_of(group)?, body).await,
            REPORT => json(&self.admin.reports()),
            FIGURES => self.admin.with_figures(|figures, _| json(&figures)).await,
            GLANCE => {
                json(&self.admin.glance_here(partition_of(group)?, serde_json::from_slice(&body).ok()?).await)
            }
            QUORUM => json(&self.admin.quorum_here()?),
            PULSE => json(&self.admin.pulse()),
            CLEAN => json(&self.router.clean_here(partition_of(group)?)),
            CLEAN_EVERYWHERE => json(&self.router.clean_everywhere(partition_of(group)?).await?),
            RECOVER => json(
                &self.admin.recover_here(partition_of(group)?, serde_json::from_slice(&body).ok()?).await,
            ),
            CLEAR_LOSSES => json(&self.admin.clear_losses_here().await),
            TRANSACTION => json(&self.transactions.answer(serde_json::from_slice(&body).ok()?).await),
            DECIDED => json(&self.router.decided_here(partition_of(group)?).await.ok()?),
            TABLES => json(&self.tables.list_here().await),
            UPDATE_TABLE => json(
                &self.tables.sync_here(partition_of(group)?.0, serde_json::from_slice(&body).ok()?).await,
            ),
            MARK => {
                let marker = Marker::decode(&BatchHeader::decode(&body).ok()?, &body)?;
                json(&self.transactions.mark_here(partition_of(group)?, marker).await?)
            }
            EXPLAIN => {
                let offset = { body }.try_get_i64_le().ok()?;
                json(&self.admin.explain_here(partition_of(group)?, offset).await?)
            }
            _ => None,
        }
    }
}
