//! openraft's network on top of the links between nodes.

use std::collections::VecDeque;
use std::future::{Future, ready};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use lsfs_raft::SnapshotChunk;
use lsfs_raft::openraft::SnapshotData;
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proglog_wire::parts::Parts;
use proglog_wire::threads::{blocking, lock};

use super::entry::Types;
use super::gate::Gate;
use super::machine::BoxedSnapshot;
use super::wire::{self, Message, SnapshotPart, TakenPart};
use crate::cluster::{Answer, Lane, Peers};
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::written::{WriteError, Written};

/// What is sent of a snapshot at once.
const PART_BYTES: usize = 1 << 20;
/// Messages of a log that are on their way to one node.
const ON_THEIR_WAY: usize = 8;
/// On a crowded link, a request that only says what is committed waits this long for one with entries, which says it, too.
const COMMIT_DELAY: Duration = Duration::from_millis(250);
/// Clients wait until their node has heard of its commits.
const META_GROUP: u64 = 0;

/// How a log reaches the other nodes.
#[derive(Clone)]
pub(crate) struct Network {
    /// `None` for a node that is alone.
    pub(crate) peers: Option<Arc<Peers>>,
    /// The number of the log.
    pub(crate) group: u64,
    pub(crate) gate: Option<Arc<Gate>>,
}

/// The way to one of them.
pub(crate) struct Peer {
    network: Network,
    target: u64,
    lane: Lane,
}

/// How many entries each request of a stream has that waits for its answer.
///
/// openraft matches answers with requests by their last entry. A request without entries ends where the one before it does, so the
/// answer to that one would count for both. A leader that stood still would take an old answer for a new one, and believe that it still
/// leads. So only the later answer is passed on: it says the same.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<VecDeque<usize>>>);

impl Unanswered {
    fn push(&self, entries: usize) {
        lock(&self.0).push_back(entries);
    }

    /// Notes the next answer, and returns whether it counts for its own request alone.
    fn pop(&self) -> bool {
        let mut requests = lock(&self.0);
        requests.pop_front();
        requests.front() != Some(&0)
    }
}

/// Leaves out requests without entries that others follow soon, while `is_busy`. That saves nearly half of all messages.
fn thinned<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin>(
    requests: S,
    is_busy: impl Fn() -> bool,
) -> impl Stream<Item = AppendEntriesRequest<Types>> {
    // The first one may ask where the follower's log ends.
    stream::unfold((requests.fuse(), is_busy, true), |(mut requests, is_busy, is_first)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() && !is_first && is_busy() {
            let deadline = tokio::time::Instant::now() + COMMIT_DELAY;
            while request.entries.is_empty()
                && let Ok(Some(later)) = tokio::time::timeout_at(deadline, requests.next()).await
            {
                request = later;
            }
        }
        Some((request, (requests, is_busy, false)))
    })
}

fn unreachable(reason: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(reason.to_string())
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Peer {
        Peer { network: self.clone(), target, lane: Lane::Entries }
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Peer {
        Peer { network: self.clone(), target, lane: Lane::Votes }
    }
}

/// Sends a question after those before it.
async fn ask(
    network: Network,
    (target, lane): (u64, Lane),
    kind: RequestKind,
    body: Parts,
) -> Result<Answer, Unreachable<Types>> {
    let peers = network.peers.ok_or_else(|| unreachable("this node is the only one"))?;
    let link = peers
        .link(target, lane)
        .ok_or_else(|| unreachable(format!("nobody knows where node {target} is")))?;
    link.ask(kind.code(), network.group, body).await.map_err(unreachable)
}

/// Waits for the answer.
async fn answer<A: Message>(asked: Result<Answer, Unreachable<Types>>) -> Result<A, RPCError<Types>> {
    let answer = asked?.wait().await.map_err(unreachable)?;
    A::decode(answer).map_err(|malformed| unreachable(malformed).into())
}

/// Has the leader of a log write a command.
///
/// # Errors
/// See [`WriteError`].
pub(crate) async fn write_at(
    peers: &Peers,
    leader: u64,
    group: u64,
    command: Bytes,
) -> Result<Written, WriteError> {
    let nobody = WriteError::NotLeader { leader: None };
    let link = peers.link(leader, Lane::Entries).ok_or(nobody.clone())?;
    let asked = link.ask(RequestKind::Write.code(), group, command.into()).await.map_err(|_| nobody)?;
    let answer = asked.wait().await.map_err(|_| WriteError::Unknown)?;
    Message::decode(answer).unwrap_or(Err(WriteError::Unknown))
}

impl Peer {
    async fn call<A: Message>(
        &self,
        lane: Lane,
        kind: RequestKind,
        body: Parts,
    ) -> Result<A, RPCError<Types>> {
        answer(ask(self.network.clone(), (self.target, lane), kind, body).await).await
    }

    async fn ask_for_vote(
        &self,
        kind: RequestKind,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if self.network.gate.as_ref().is_some_and(|gate| !gate.may_ask_for_vote(self.target)) {
            return Err(unreachable("this replica may not stand for election yet").into());
        }
        self.call(Lane::Votes, kind, request.encode().into()).await
    }

    async fn send_snapshot(
        &self,
        vote: VoteOf<Types>,
        snapshot: SnapshotData,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData::Stored(mut reader) = snapshot else {
            return Err(unreachable("the snapshot is not stored yet").into());
        };
        let about = reader.meta().clone();
        // The first part has no bytes: the other side says what it has already.
        let mut part = SnapshotPart { vote, about, offset: 0, is_last: false, bytes: Bytes::new() };
        loop {
            let offset = match self.call(Lane::Entries, RequestKind::Snapshot, part.encode().into()).await? {
                TakenPart::Installed(vote) => return Ok(SnapshotResponse::new(vote)),
                TakenPart::Next(offset) => offset,
            };
            if let Some(gate) = self.network.gate.as_ref().filter(|_| offset > 0) {
                // A transfer that keeps starting over makes no progress.
                let sent = (part.about.last.map_or(0, |last| last.index), offset);
                lock(&gate.snapshots_sent)
                    .entry(self.target)
                    .and_modify(|most| *most = sent.max(*most))
                    .or_insert(sent);
            }
            let read = move || {
                let chunk = reader.chunk(offset, PART_BYTES);
                (reader, chunk)
            };
            let chunk;
            (reader, chunk) = blocking(read).await;
            let SnapshotChunk { offset, bytes, is_last } = chunk.map_err(unreachable)?;
            part = SnapshotPart { offset, is_last, bytes: bytes.into(), ..part };
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = BoxedSnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let appended: StreamAppendResult<Types> =
            self.call(self.lane, RequestKind::Heartbeat, wire::encode_append(&request)).await?;
        Ok(appended.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let (network, to) = (self.network.clone(), (self.target, self.lane));
        // openraft makes a stream of each heartbeat. The other side needs none for it.
        let (first, rest) = match self.lane {
            Lane::Entries => (RequestKind::AppendAnew, RequestKind::Append),
            Lane::Votes => (RequestKind::Heartbeat, RequestKind::Heartbeat),
        };
        let kinds = std::iter::once(first).chain(std::iter::repeat(rest));
        // One after the other is sent, and several answers are waited for.
        let unanswered = Unanswered::default();
        let sent = unanswered.clone();
        let link = network
            .peers
            .as_ref()
            .filter(|_| network.group != META_GROUP)
            .and_then(|peers| peers.link(to.0, to.1));
        let requests = thinned(requests, move || {
            link.as_ref().is_some_and(|link| link.was_crowded_within(COMMIT_DELAY))
        });
        let requests = requests.inspect(move |request| sent.push(request.entries.len()));
        let asked = requests.zip(stream::iter(kinds)).then(move |(request, kind)| {
            let network = network.clone();
            async move { ask(network, to, kind, wire::encode_append(&request)).await }
        });
        let gate = self.network.gate.clone().filter(|_| self.lane == Lane::Entries);
        let answered = asked.map(answer).buffered(ON_THEIR_WAY).inspect(move |answer| {
            if let (Err(_), Some(gate)) = (answer, &gate) {
                gate.liveness.note_miss(to.0);
            }
        });
        let answered = answered.filter(move |answer| ready(unanswered.pop() || !matches!(answer, Ok(Ok(_)))));
        ready(Ok(answered.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(RequestKind::Vote, request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(RequestKind::PreVote, request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, BoxedSnapshot>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            sent = self.send_snapshot(vote, *snapshot.snapshot) => sent,
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call(Lane::Votes, RequestKind::Transfer, request.encode().into()).await
    }
}
