//! What other nodes ask of this one, beside their questions about logs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_replication::cluster::{Answers, Frame, Hello, Reply, serve};
use proglog_replication::raft::{LocalGroups, Session};
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::blocking;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::meta::MetaLog;
use crate::node::admin::Admin;
use crate::node::layout::partition_of;
use crate::node::membership::Membership;
use crate::node::membership::joining::missed_by;
use crate::node::membership::peer_states::ConnectionGuard;
use crate::node::replicas::Replicas;
use crate::node::replicas::fault::PartitionFault;
use crate::node::routing::Router;
use crate::node::rpc::messages::ForwardedAppend;
use crate::node::rpc::{
    BacklogRpc, BackupLabelRpc, ChangesRpc, CleanEverywhereRpc, CleanRpc, ClearLossesRpc, DecidedRpc,
    DescribeRpc, ExplainRpc, FiguresRpc, GlanceRpc, GreetRpc, JoinRpc, MarkRpc, MembersRpc, ProduceRpc,
    PulseRpc, QuorumRpc, ReadIndexRpc, ReadRpc, RecoverRpc, ReportRpc, Rpc, ShareUsageRpc, TablesRpc,
    TransactionRpc, UpdateTableRpc, WaitRpc,
};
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
        if self.from == 0 && question.kind != JoinRpc::KIND {
            return std::future::ready(()).boxed();
        }
        if question.kind < JoinRpc::KIND {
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

impl Requests {
    /// Answers a question. `None` if there is no answer now.
    async fn answer(self: &Arc<Self>, question: Frame) -> Option<Bytes> {
        let (kind, group, body) = (question.kind, question.group, question.into_body());
        Some(match kind {
            JoinRpc::KIND => {
                let joining = JoinRpc::decode_request(body).ok()?;
                JoinRpc::encode_response(self.admin.take_in(joining).await?)
            }
            GreetRpc::KIND => {
                let admin = Arc::clone(&self.admin);
                let greeted =
                    blocking(move || GreetRpc::decode_request(body).map(|greeting| admin.greeted(greeting)));
                GreetRpc::encode_response(greeted.await.ok()?)
            }
            DescribeRpc::KIND => {
                let (topic, number) = partition_of(group)?;
                DescribeRpc::encode_response(self.router.describe_here(topic, number).await.ok()?)
            }
            ProduceRpc::KIND => {
                let (id, number) = partition_of(group)?;
                let batch = BytesMut::from(ProduceRpc::decode_request(body).ok()?);
                let appended = async {
                    let name = self.meta.read(|state| state.name_of(id).map(str::to_string));
                    let name = name.ok_or(PartitionFault::Opening)?;
                    let appended = self.replicas.append(&name, number as i32, batch).await?;
                    appended.offset().await.map_err(Into::into)
                };
                ProduceRpc::encode_response(ForwardedAppend::of(appended.await))
            }
            ReadRpc::KIND => {
                let request = ReadRpc::decode_request(body).ok()?;
                ReadRpc::encode_response(self.router.read_for(partition_of(group)?, request).await?)
            }
            WaitRpc::KIND => {
                let offset = WaitRpc::decode_request(body).ok()?;
                WaitRpc::encode_response(self.router.wait_for_other(partition_of(group)?, offset).await?)
            }
            ReportRpc::KIND => ReportRpc::encode_response(self.admin.reports()),
            ExplainRpc::KIND => {
                let offset = ExplainRpc::decode_request(body).ok()?;
                ExplainRpc::encode_response(self.admin.explain_here(partition_of(group)?, offset).await?)
            }
            ChangesRpc::KIND => ChangesRpc::encode_response(self.membership.changes_here().await?),
            MembersRpc::KIND => {
                let (topic, number) = partition_of(group)?;
                MembersRpc::encode_response(self.router.members_here(topic, number).await?)
            }
            FiguresRpc::KIND => {
                self.admin.with_figures(|figures, _| FiguresRpc::encode_response(figures)).await
            }
            GlanceRpc::KIND => {
                let glance = GlanceRpc::decode_request(body).ok()?;
                GlanceRpc::encode_response(self.admin.glance_here(partition_of(group)?, glance).await)
            }
            PulseRpc::KIND => PulseRpc::encode_response(self.admin.pulse()),
            CleanRpc::KIND => CleanRpc::encode_response(self.router.clean_here(partition_of(group)?)),
            CleanEverywhereRpc::KIND => {
                CleanEverywhereRpc::encode_response(self.router.clean_everywhere(partition_of(group)?).await?)
            }
            RecoverRpc::KIND => {
                let order = RecoverRpc::decode_request(body).ok()?;
                RecoverRpc::encode_response(self.admin.recover_here(partition_of(group)?, order).await)
            }
            ClearLossesRpc::KIND => ClearLossesRpc::encode_response(self.admin.clear_losses_here().await),
            TransactionRpc::KIND => {
                let request = TransactionRpc::decode_request(body).ok()?;
                TransactionRpc::encode_response(self.transactions.answer(request).await)
            }
            MarkRpc::KIND => {
                let marker = MarkRpc::decode_request(body).ok()?;
                self.transactions.mark_here(partition_of(group)?, marker).await?;
                MarkRpc::encode_response(())
            }
            QuorumRpc::KIND => QuorumRpc::encode_response(self.admin.quorum_here()?),
            DecidedRpc::KIND => {
                DecidedRpc::encode_response(self.router.decided_here(partition_of(group)?).await.ok()?)
            }
            TablesRpc::KIND => TablesRpc::encode_response(self.tables.list_here().await),
            UpdateTableRpc::KIND => {
                let rebuild = UpdateTableRpc::decode_request(body).ok()?;
                UpdateTableRpc::encode_response(self.tables.sync_here(partition_of(group)?.0, rebuild).await)
            }
            ReadIndexRpc::KIND => {
                ReadIndexRpc::encode_response(super::backup::read_index(&self.replicas, group).await?)
            }
            BackupLabelRpc::KIND => {
                BackupLabelRpc::encode_response(super::mixed_backups::own_label(&self.membership).await)
            }
            BacklogRpc::KIND => {
                let request = BacklogRpc::decode_request(body).ok()?;
                BacklogRpc::encode_response(self.admin.backlogs_for_peer(request).await)
            }
            ShareUsageRpc::KIND => {
                let places = ShareUsageRpc::decode_request(body).ok()?;
                ShareUsageRpc::encode_response(self.admin.share_usages_here(&places))
            }
            _ => return None,
        })
    }
}
