//! What one replicated log answers to other nodes.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream as Requests};
use futures_util::{FutureExt, StreamExt};
use lsfs_raft::RaftLog;
use lsfs_raft::openraft::{SnapshotData, SnapshotStore, SnapshotWriter};
use openraft::ChangeMembers;
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use proglog_wire::threads::{blocking, lock};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::consensus::Consensus;
use super::entry::{Types, log_id};
use super::gate::Gate;
use super::machine::{Shared, State};
use super::wire::{self, Malformed, Message, SnapshotPart, TakenPart};
use super::writer::Writer;
use crate::cluster::Reply;
use crate::raft::planted::Bug;
use crate::raft::recovery::repair::{LostEntries, compacted_before, copy_entries};
use crate::raft::recovery::standing::{Detail, Standing};
pub(crate) use crate::raft::service::{CHANGE_TIME, LocalGroup};
use crate::raft::transport::request_kind::RequestKind;

pub(crate) type Append = AppendEntriesRequest<Types>;

/// Answers for a log that runs.
pub(crate) struct GroupService<S: State> {
    pub(crate) consensus: Arc<Consensus<S>>,
    pub(crate) writer: Arc<Writer<S>>,
    pub(crate) snapshots: SnapshotStore<Types>,
    pub(crate) log: RaftLog,
    pub(crate) gate: Arc<Gate>,
    pub(crate) shared: Arc<Shared<S>>,
    /// The offset after the last record when the log was opened.
    pub(crate) opened_at: u64,
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// The snapshot that is on its way to this node, and what openraft is told of it.
    pub(crate) receiving: tokio::sync::Mutex<Option<(SnapshotMetaOf<Types>, SnapshotWriter)>>,
}

impl<S: State> LocalGroup for GroupService<S> {
    fn standing(&self, detail: Detail) -> BoxFuture<'_, Option<Standing>> {
        self.look_at_itself(detail).boxed()
    }

    fn step(self: Arc<Self>, kind: RequestKind, body: Bytes, reply: Reply) -> Result<(), Malformed> {
        tokio::spawn(async move {
            if let Ok(Some(answer)) = self.answer(Some(kind), body).await {
                reply.send(answer);
            }
        });
        Ok(())
    }

    fn stream(self: Arc<Self>) -> Option<mpsc::UnboundedSender<(Bytes, Reply)>> {
        let (requests, receiver) = mpsc::unbounded_channel();
        tokio::spawn(take_entries(self, receiver));
        Some(requests)
    }

    fn answer(
        self: Arc<Self>,
        kind: Option<RequestKind>,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, Malformed>> {
        async move {
            let kind = kind.ok_or(Malformed)?;
            Ok(match kind {
                RequestKind::Heartbeat => {
                    let request = wire::decode_append(body)?;
                    let before = request.prev_log_id;
                    if !request.entries.is_empty() {
                        return Err(Malformed);
                    }
                    if !self.gate.may_append(&request) {
                        return Ok(None);
                    }
                    let Ok(raft) = self.consensus.raft().await else { return Ok(None) };
                    let response = raft.append_entries(request).await.ok();
                    response.map(|response| response.into_stream_result(before, before).encode())
                }
                RequestKind::Vote | RequestKind::PreVote => {
                    let request = Message::decode(body)?;
                    if !self.gate.may_vote_for(&request) {
                        return Ok(None);
                    }
                    let response = self.vote(request, kind == RequestKind::PreVote).await;
                    if let Some(granted) = response
                        .as_ref()
                        .filter(|response| kind == RequestKind::Vote && response.vote_granted)
                    {
                        let is_saved =
                            || self.log.term().ok().is_none_or(|saved| saved >= granted.vote.leader_id.term);
                        debug_assert!(is_saved(), "a vote is granted before it is durable");
                    }
                    response.map(|response| response.encode())
                }
                RequestKind::Transfer => {
                    let request = TransferLeaderRequest::<Types>::decode(body)?;
                    if request.to_node_id() == &self.consensus.node && !self.gate.may_stand() {
                        return Ok(None);
                    }
                    let Ok(raft) = self.consensus.raft().await else { return Ok(None) };
                    let handled = raft.handle_transfer_leader(request).await;
                    handled.ok().map(|response| response.encode())
                }
                RequestKind::Write if S::takes(&body) => Some(self.writer.write(body).await.encode()),
                RequestKind::Entries => self.entries(LostEntries::decode(body)?).await,
                RequestKind::Readmit => {
                    let mut body = body;
                    let node = body.try_get_u64_le()?;
                    let last = if body.is_empty() {
                        self.readmit(node).await
                    } else {
                        self.commit_without_caller().await
                    };
                    last.map(|last| [last.index, *last.leader_id].map(u64::to_le_bytes).concat().into())
                }
                RequestKind::Snapshot => {
                    let part = SnapshotPart::decode(body)?;
                    if !self
                        .gate
                        .may_follow(part.vote, part.about.last.map(|last| log_id(last.term, last.index)))
                    {
                        return Ok(None);
                    }
                    let taken = self.take_part(part).await;
                    let warn = |error: &io::Error| {
                        tracing::warn!(%error, "a snapshot of another node was not taken");
                    };
                    taken.inspect_err(warn).ok().map(|taken| taken.encode())
                }
                // An invalid command, or a request that the session answers itself.
                RequestKind::Write
                | RequestKind::Append
                | RequestKind::AppendAnew
                | RequestKind::Standing
                | RequestKind::Ping
                | RequestKind::Busy => return Err(Malformed),
            })
        }
        .boxed()
    }
}

impl<S: State> GroupService<S> {
    fn append(&self, requests: Requests<'static, Append>) -> Requests<'static, StreamAppendResult<Types>> {
        let gate = Arc::downgrade(&self.gate);
        let requests = requests.take_while(move |request| {
            std::future::ready(gate.upgrade().is_some_and(|gate| gate.may_append(request)))
        });
        let consensus = Arc::clone(&self.consensus);
        let results = async move {
            let Ok(raft) = consensus.raft().await else { return stream::empty().boxed() };
            raft.stream_append(requests).filter_map(|result| std::future::ready(result.ok())).boxed()
        };
        results.flatten_stream().boxed()
    }

    /// Answers a candidate. openraft's lease never ends by itself, so it is decided here whether there is a leader.
    async fn vote(&self, mut request: VoteRequest<Types>, is_pre_vote: bool) -> Option<VoteResponse<Types>> {
        let raft = self.consensus.raft().await.ok()?;
        let (vote, last) =
            raft.with_raft_state(|state| *state.vote_ref()).await.ok().zip(self.log.last_id().ok())?;
        let (liveness, last) = (&self.gate.liveness, last.map(|id| log_id(id.term, id.index)));
        let has_leader = match self.gate.leader_after(vote.leader_id.term.saturating_sub(1)) {
            _ if self.consensus.leading_term().is_ok() => {
                liveness.has_lease(&raft.metrics().borrow_watched())
            }
            // Less patient than with its own candidacy: the candidate may have noticed the silence first.
            Some(leader) => {
                leader.0 != request.vote.leader_id.voted_for
                    && liveness.patience_with(leader).is_some_and(|it| it.since.elapsed() < it.time * 2 / 3)
            }
            None => false,
        };
        if has_leader && !request.leadership_transfer {
            return Some(VoteResponse::new(vote, last, false));
        }
        if is_pre_vote {
            let can_win = request.last_log_id >= last;
            liveness.alert(|notes| notes.candidate_can_win = Some(can_win));
            return Some(VoteResponse::new(vote, last, can_win && request.vote >= vote));
        }
        request.leadership_transfer = true;
        raft.vote(request).await.ok()
    }

    /// How this replica stands, once its writes of this moment are durable: the one that asks may have acknowledged them already.
    async fn look_at_itself(&self, detail: Detail) -> Option<Standing> {
        // Raft answers after the entries that it has sent are handed to the log.
        let voters = match self.consensus.running() {
            Some(raft) => raft
                .with_raft_state(|state| state.membership_state.effective().get_joint_config().clone())
                .await
                .ok(),
            None => self.consensus.check().ok().map(|()| vec![BTreeSet::from([self.consensus.node])]),
        };
        timeout(CHANGE_TIME, self.gate.promise.written()).await.ok()?;
        let of_log = match detail {
            Detail::Promises => Standing { promised: self.gate.promise.get(), ..Standing::default() },
            Detail::Compaction => {
                let received = self.shared.applied().state.compacted_before();
                let compacted_before = Some(compacted_before(&self.log, received).await.ok()?);
                Standing { promised: self.gate.promise.get(), compacted_before, ..Standing::default() }
            }
            Detail::Offsets => {
                let (log, base) = (self.log.clone(), self.shared.applied().state.offsets().start);
                let promise = Arc::clone(&self.gate.promise);
                blocking(move || Standing::of_log::<S>(&log, base, &promise)).await.ok()?
            }
        };
        let runs = voters.is_some() && self.log.is_running() && self.log.failure().is_none();
        Some(Standing {
            voters: voters.unwrap_or_default(),
            leads: self.consensus.leading_term().is_ok(),
            runs,
            ..of_log
        })
    }

    /// Entries for a node that has lost them.
    async fn entries(&self, lost: LostEntries) -> Option<Bytes> {
        let gate = &self.gate;
        let is_outdated = gate.ledger.may_be_restored(&gate.promise.get()) || gate.has_given_way();
        if lost.are_compacted && is_outdated && !Bug::HealsFromRestoredLog.is_planted() {
            return None;
        }
        let log = self.log.clone();
        let committed = self.shared.applied().next_index();
        blocking(move || copy_entries(&log, &lost, committed)).await.ok()
    }

    /// Commits an entry that changes nothing, while the member that asks takes none. So this leader has all that the member may have
    /// acknowledged, and nobody that it may have voted for can still win.
    async fn commit_without_caller(&self) -> Option<LogIdOf<Types>> {
        let raft = self.consensus.raft().await.ok()?;
        self.consensus.confirm_lead().await.ok()?;
        let _turn = self.changing.lock().await;
        let same = raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true);
        Some(timeout(CHANGE_TIME, same).await.ok()?.ok()?.log_id)
    }

    /// Leaves a member of an older release out, which comes back as a new one. Returns the last entry of the log once that is so.
    async fn readmit(&self, node: u64) -> Option<LogIdOf<Types>> {
        // A leader that others have replaced does not know who counts on that node.
        let raft = self.consensus.raft().await.ok()?;
        self.consensus.confirm_lead().await.ok()?;
        let _turn = self.changing.lock().await;
        let (committed, others, is_voter, has_something) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            // Before that, a leader does not know all changes of members.
            let committed = metrics.last_applied.filter(|last| *last.leader_id == metrics.current_term)?;
            let mut others: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
            let is_voter = others.remove(&node);
            let copied = metrics.replication.as_ref().and_then(|copied| copied.get(&node));
            (committed, others, is_voter, copied.is_some_and(Option::is_some))
        };
        if !is_voter && !has_something {
            // It is new, and nobody has counted on it.
            return Some(committed);
        }
        let heard = self.gate.liveness.heard(&raft.metrics().borrow_watched());
        let there = others.iter().filter(|other| heard.contains(other) || *other == &self.consensus.node);
        if there.count() <= others.len().div_ceil(2) {
            // They could not go on without it.
            return None;
        }
        // Wholly, and at once: what it had is not what it will have.
        let (gone, keeps) = match is_voter {
            true => (ChangeMembers::RemoveVoters(BTreeSet::from([node])), false),
            false => (ChangeMembers::RemoveNodes(BTreeSet::from([node])), true),
        };
        let changed = timeout(CHANGE_TIME, raft.change_membership(gone, keeps)).await;
        let changed = changed.ok()?.ok()?;
        tracing::warn!(
            node,
            "a node may have forgotten what it has promised, and comes back as a new member"
        );
        Some(changed.log_id)
    }

    /// Takes a piece of a snapshot.
    async fn take_part(&self, part: SnapshotPart) -> io::Result<TakenPart> {
        let SnapshotPart { vote, about, offset, is_last, bytes } = part;
        let mut receiving = self.receiving.lock().await;
        let (meta, mut writer) = match receiving.take().filter(|(_, writer)| *writer.meta() == about) {
            Some(known) => known,
            None => {
                let snapshots = self.snapshots.clone();
                blocking(move || snapshots.receive_described(about)).await?
            }
        };
        let is_next = offset == writer.position();
        if is_next && !bytes.is_empty() {
            let written;
            (writer, written) = writer.write_chunk_async(offset, bytes.into()).await;
            written.map_err(io::Error::other)?;
        }
        if !is_next || !is_last {
            let next = writer.position();
            *receiving = Some((meta, writer));
            return Ok(TakenPart::Next(next));
        }
        self.drop_entries_against(&meta, vote).await?;
        let snapshot = SnapshotOf::<Types, _> { meta, snapshot: Box::new(SnapshotData::Received(writer)) };
        let installed = self
            .consensus
            .raft()
            .await
            .map_err(io::Error::other)?
            .install_full_snapshot(vote, snapshot)
            .await;
        installed.map(|response| TakenPart::Installed(response.vote)).map_err(io::Error::other)
    }

    /// Removes entries that lie before the end of a snapshot and have a later term, and so were never committed. openraft looks for them
    /// only in a log that reaches the snapshot's end, and takes a shorter one that has them for the newer of both.
    async fn drop_entries_against(
        &self,
        meta: &SnapshotMetaOf<Types>,
        vote: VoteOf<Types>,
    ) -> io::Result<()> {
        let Some(last) = meta.last_log_id else { return Ok(()) };
        let is_later = |index: &u64| {
            self.log.id_of(*index).is_ok_and(|id| id.is_some_and(|id| id.term > *last.leader_id))
        };
        let end = self.log.next_index().map_err(io::Error::other)?.min(last.index);
        if let Some(first) = (0..end).rev().take_while(is_later).last() {
            // openraft cuts the log where it differs from what a leader says.
            let prev_log_id = Some(log_id(*last.leader_id, first));
            let request =
                AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            self.consensus
                .raft()
                .await
                .map_err(io::Error::other)?
                .append_entries(request)
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }
}

/// Passes entries on, and answers as they are durable.
async fn take_entries<S: State>(
    group: Arc<GroupService<S>>,
    requests: mpsc::UnboundedReceiver<(Bytes, Reply)>,
) {
    let replies = Arc::new(Mutex::new(VecDeque::new()));
    // The requests outlive the results if the log fails. The leader must hear then that no answer comes.
    let waiting = Arc::downgrade(&replies);
    let requests = stream::unfold((requests, waiting), async |(mut requests, waiting)| {
        let (request, reply) = requests.recv().await?;
        lock(&*waiting.upgrade()?).push_back(reply);
        Some((wire::decode_append(request).ok()?, (requests, waiting)))
    });
    let mut results = group.append(requests.boxed());
    // The log may be deleted while nobody sends anything. Its files are closed then.
    drop(group);
    while let Some(result) = results.next().await {
        let reply = lock(&replies).pop_front();
        if let Some(reply) = reply {
            reply.send(result.encode());
        }
    }
}
