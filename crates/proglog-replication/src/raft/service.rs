//! What one replicated log answers to other nodes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
use lsfs_raft::{RaftLog, SnapshotWriter};
use proglog_wire::threads::blocking;
use tokio::time::timeout;

use super::consensus::Consensus;
use super::entry::LogId;
use super::planted::Bug;
use super::recovery::gate::Gate;
use super::recovery::ledger::Ledger;
use super::recovery::repair::{LostEntries, compacted_before, copy_entries};
use super::recovery::standing::{Detail, Standing};
use super::state::machine::{Shared, State};
use super::state::snapshot::configuration_of;
use super::transport::request_kind::RequestKind;
use super::transport::wire::{self, Malformed, Message, SnapshotPart, TakenPart};
use super::writer::Writing;
use crate::cluster::Reply;

/// A change of members that takes longer waits for nodes that have gone. A later leader ends it.
pub const CHANGE_TIME: Duration = Duration::from_secs(5);

/// A log of this node, whatever its state is.
pub(crate) trait LocalGroup: Send + Sync {
    /// Takes a request that steps Raft, without waiting, so that appends keep their order.
    fn step(&self, _kind: RequestKind, _body: Bytes, _reply: Reply) -> Result<(), Malformed> {
        Ok(())
    }
    /// How it stands, if it runs.
    fn standing(&self, _detail: Detail) -> BoxFuture<'_, Option<Standing>> {
        std::future::ready(None).boxed()
    }
    /// Answers any other question; `kind` is `None` if it is unknown. Returns `None` if there is no answer now.
    fn answer(
        self: Arc<Self>,
        kind: Option<RequestKind>,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, Malformed>>;
}

/// Answers for a log that runs.
pub(crate) struct GroupService<S: State> {
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) log: RaftLog,
    pub(crate) gate: Arc<Gate>,
    pub(crate) shared: Arc<Shared<S>>,
    /// The offset after the last record when the log was opened.
    pub(crate) opened_at: u64,
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// The snapshot that is on its way to this node.
    pub(crate) receiving: tokio::sync::Mutex<Option<Box<SnapshotWriter>>>,
}

impl<S: State> LocalGroup for GroupService<S> {
    fn standing(&self, detail: Detail) -> BoxFuture<'_, Option<Standing>> {
        self.look_at_itself(detail).boxed()
    }

    fn step(&self, kind: RequestKind, body: Bytes, reply: Reply) -> Result<(), Malformed> {
        match kind {
            RequestKind::Vote | RequestKind::PreVote => {
                self.consensus.take_vote(kind, Message::decode(body)?, reply)
            }
            RequestKind::Transfer => self.consensus.take_transfer(Message::decode(body)?, reply),
            _ => self.consensus.take_append(wire::decode_append(body)?, reply),
        }
        Ok(())
    }

    fn answer(
        self: Arc<Self>,
        kind: Option<RequestKind>,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, Malformed>> {
        async move {
            let kind = kind.ok_or(Malformed)?;
            Ok(match kind {
                RequestKind::Write if S::takes(&body) => {
                    Some(Writing::<S>::write(&self.consensus, body).await.encode())
                }
                RequestKind::Entries => self.entries(LostEntries::decode(body)?).await,
                RequestKind::Readmit => {
                    let mut body = body;
                    let node = body.try_get_u64_le()?;
                    let last = if body.is_empty() {
                        self.readmit(node).await
                    } else {
                        self.commit_without_caller().await
                    };
                    last.map(|last| [last.index, last.term].map(u64::to_le_bytes).concat().into())
                }
                RequestKind::Snapshot => {
                    let part = SnapshotPart::decode(body)?;
                    if !self.gate.may_follow(part.vote, part.about.last.map(LogId::from)) {
                        return Ok(None);
                    }
                    let taken = self.take_part(part).await;
                    let warn = |error: &io::Error| {
                        tracing::warn!(%error, "a snapshot of another node was not taken");
                    };
                    taken.inspect_err(warn).ok().map(|taken| taken.encode())
                }
                // An invalid command, or a request that takes another way.
                _ => return Err(Malformed),
            })
        }
        .boxed()
    }
}

impl<S: State> GroupService<S> {
    /// How this replica stands, once its writes of this moment are durable: the one that asks may have acknowledged them already.
    async fn look_at_itself(&self, detail: Detail) -> Option<Standing> {
        let voters = self.consensus.read(|replica| replica.members().voter_sets.clone());
        let synced =
            timeout(CHANGE_TIME, join(self.consensus.sync(), self.gate.promise.written())).await.ok()?.0;
        let voters = synced.ok().map(|()| voters);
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
    async fn commit_without_caller(&self) -> Option<LogId> {
        self.consensus.confirm_lead().await.ok()?;
        let _turn = self.changing.lock().await;
        timeout(CHANGE_TIME, self.consensus.reconfigure(|_, _| {})).await.ok()?.ok()
    }

    /// Leaves a member of an older release out, which comes back as a new one. Returns the last entry of the log once that is so.
    async fn readmit(&self, node: u64) -> Option<LogId> {
        // A leader that others have replaced does not know who counts on that node.
        self.consensus.confirm_lead().await.ok()?;
        let _turn = self.changing.lock().await;
        let (committed, mut others, has_something, heard) = self.consensus.read(|replica| {
            // Before that, a leader does not know all changes of members.
            let committed =
                replica.log().id_before(replica.committed()).filter(|_| replica.is_established())?;
            let voters: BTreeSet<u64> = replica.members().voters().collect();
            Some((committed, voters, replica.matched(node).is_some(), self.gate.liveness.heard(replica)))
        })?;
        let is_voter = others.remove(&node);
        if !is_voter && !has_something {
            // It is new, and nobody has counted on it.
            return Some(committed);
        }
        let there = others.iter().filter(|other| heard.contains(other) || *other == &self.consensus.node);
        if there.count() <= others.len().div_ceil(2) {
            // They could not go on without it.
            return None;
        }
        // Wholly, and at once: what it had is not what it will have.
        let removed = self.consensus.reconfigure(|voters, nodes| {
            voters.remove(&node);
            nodes.remove(&node);
        });
        let last = timeout(CHANGE_TIME, removed).await.ok()?.ok()?;
        tracing::warn!(
            node,
            "a node may have forgotten what it has promised, and comes back as a new member"
        );
        Some(last)
    }

    /// Takes a piece of a snapshot.
    async fn take_part(&self, part: SnapshotPart) -> io::Result<TakenPart> {
        let SnapshotPart { vote, about, offset, is_last, bytes } = part;
        let mut receiving = self.receiving.lock().await;
        let mut writer = match receiving.take().filter(|writer| *writer.meta() == about) {
            Some(known) => *known,
            None => {
                configuration_of(&about)?;
                let log = self.log.clone();
                blocking(move || log.receive_snapshot(about)).await.map_err(io::Error::other)?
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
            *receiving = Some(Box::new(writer));
            return Ok(TakenPart::Next(next));
        }
        self.consensus.take_snapshot(vote, Box::new(writer)).await.map(TakenPart::Installed)
    }
}

/// A log that cannot run before it has its lost entries. It gives others theirs meanwhile: each copy may be damaged in another place.
pub(crate) struct DamagedLog {
    pub(crate) log: RaftLog,
    pub(crate) group: u64,
    pub(crate) ledger: Arc<Ledger>,
}

impl LocalGroup for DamagedLog {
    fn answer(
        self: Arc<Self>,
        kind: Option<RequestKind>,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, Malformed>> {
        async move {
            if kind != Some(RequestKind::Entries) {
                return Ok(None);
            }
            let lost = LostEntries::decode(body)?;
            let copy = move || {
                if lost.are_compacted && self.ledger.may_be_restored(&self.ledger.promise(self.group).get()) {
                    return None;
                }
                copy_entries(&self.log, &lost, 0).ok()
            };
            Ok(blocking(copy).await)
        }
        .boxed()
    }
}
