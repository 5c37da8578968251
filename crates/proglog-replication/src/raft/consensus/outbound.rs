//! Sends a replica's requests, and hands it their responses.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::Wake;

use bytes::{Buf, Bytes};
use lsfs_raft::{SnapshotChunk, SnapshotReader, Vote};
use proglog_wire::parts::Parts;
use proglog_wire::threads::{blocking, lock};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::{Consensus, Core};
use crate::cluster::{CATCH_UP_BYTES, Lane, Link, LinkError};
use crate::raft::entry::{Entry, LogId};
use crate::raft::replica::{Action, BATCH_BYTES, Replica, RequestId};
use crate::raft::state::snapshot::io_error;
use crate::raft::transport::network::call;
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::transport::wire::{Message, SnapshotPart, TakenPart, encode_append};

/// What is sent of a snapshot at once.
const PART_BYTES: usize = 1 << 20;
/// Smaller requests also go to a congested link. A group has few in flight.
const SMALL_BYTES: usize = 4 << 10;

impl Consensus {
    pub(super) fn link(&self, node: u64, lane: Lane) -> Option<Arc<Link>> {
        self.around.peers.as_ref()?.link(node, lane)
    }

    /// Carries out the replica's actions. `permit` is held until the last one has its response.
    pub(super) fn send(
        self: &Arc<Self>,
        core: &mut Core,
        now: Instant,
        mut permit: Option<OwnedSemaphorePermit>,
    ) {
        let mut actions = core.replica.take_actions().into_iter();
        while let Some((id, action)) = actions.next() {
            let body: Parts = match action {
                Action::Append(request) => encode_append(&request),
                Action::Vote(request) if self.gate.may_ask_for_vote(id.to) => request.encode().into(),
                Action::Vote(_) => continue,
                Action::Transfer(request) => request.encode().into(),
                Action::Read(indexes) => {
                    self.spawn(Arc::clone(self).catch_up(id, indexes));
                    continue;
                }
                Action::Snapshot(leader) => {
                    self.spawn(Arc::clone(self).send_snapshot(id, leader));
                    continue;
                }
            };
            let (this, permit) = (Arc::downgrade(self), permit.take_if(|_| actions.len() == 0));
            let on_response = Box::new(move |response: Result<Bytes, LinkError>| {
                drop(permit);
                if let Some(this) = this.upgrade() {
                    let _stopped = this.step(|replica| this.take_response(replica, id, now, response.ok()));
                }
            });
            match self.link(id.to, id.kind.lane()) {
                Some(link) if body.remaining() < SMALL_BYTES || !self.leaves_behind(&core.replica, id.to) => {
                    link.send(id.kind.code(), self.gate.liveness.group, body, on_response)
                }
                _ => self.take_response(&mut core.replica, id, now, None),
            }
        }
    }

    /// Whether a follower is so slow that it must catch up from the disk. If no quorum is faster, the writers wait instead, and
    /// the node's budget for their requests bounds the backlog.
    fn leaves_behind(&self, replica: &Replica, follower: u64) -> bool {
        let is_congested = |node: u64| self.link(node, Lane::Entries).is_some_and(|link| link.is_congested());
        is_congested(follower)
            && replica
                .members()
                .is_quorum(|node| node == self.node || !is_congested(node) && !replica.is_unreachable(node))
    }

    fn take_response(&self, replica: &mut Replica, id: RequestId, sent_at: Instant, body: Option<Bytes>) {
        match id.kind {
            RequestKind::Transfer => {}
            RequestKind::Vote | RequestKind::PreVote => {
                if let Some(Ok(response)) = body.map(Message::decode) {
                    replica.on_vote_response(id, sent_at, response);
                }
            }
            _ => {
                let response = body.and_then(|body| Message::decode(body).ok());
                replica.on_append_response(id, sent_at, response);
                if response.is_none() || replica.is_unreachable(id.to) {
                    self.signals.wake_by_ref();
                }
            }
        }
    }

    /// Sends a follower entries that have left the cache.
    async fn catch_up(self: Arc<Self>, id: RequestId, indexes: Range<u64>) -> io::Result<()> {
        let is_wanted = |replica: &Replica| replica.is_current(id) && replica.log().start() <= indexes.start;
        let is_charged = self.wait_for_throttles(id, indexes.start, is_wanted).await;
        let mut reserved = BATCH_BYTES;
        let (entries, permit) = loop {
            let permit = match self.link(id.to, Lane::Entries) {
                Some(link) => link.reserve_catch_up(reserved).await,
                None => None,
            };
            let entries = match self.read(is_wanted) {
                true => self.read_entries(indexes.clone()).await,
                false => Ok(Vec::new()),
            };
            let bytes = entries.iter().flatten().map(Entry::size).sum::<usize>().min(CATCH_UP_BYTES);
            if bytes <= 2 * reserved {
                break (entries, permit.and_then(|mut permit| permit.split(bytes.min(reserved))));
            }
            // A large entry is read again within its budget. Waiting for more while holding some could deadlock.
            reserved = bytes;
        };
        let bytes = entries.iter().flatten().map(Entry::size).sum();
        self.settle_throttles(id.to, indexes.start, bytes, is_charged);
        let sent = self.update(|core| {
            let entries = if is_wanted(&core.replica) { entries? } else { Vec::new() };
            core.replica.on_entries_read(id, entries);
            self.send(core, Instant::now(), permit);
            Ok(())
        });
        sent.unwrap_or(Ok(()))
    }

    async fn send_snapshot(self: Arc<Self>, id: RequestId, leader: Vote) -> io::Result<()> {
        let log = self.gate.log.clone();
        let reader = blocking(move || log.read_snapshot()).await.map_err(io_error)?;
        let response = match self.send_parts(id, leader, reader).await {
            Err(error) if !error.is_corruption() => {
                tracing::warn!(dir = %self.gate.log.dir().display(), %error, "a snapshot cannot be read now, and is sent again");
                None
            }
            // The next open copies a damaged one from the other replicas.
            response => response.map_err(io_error)?,
        };
        let _stopped = self.step(|replica| replica.on_snapshot_response(id, response));
        self.signals.wake_by_ref();
        Ok(())
    }

    /// Returns the snapshot's last entry and the follower's vote, or `None` if the transfer is interrupted.
    async fn send_parts(
        &self,
        id: RequestId,
        vote: Vote,
        mut reader: SnapshotReader,
    ) -> lsfs_raft::Result<Option<(LogId, Vote)>> {
        let about = reader.meta().clone();
        let Some((peers, last)) = self.around.peers.as_ref().zip(about.last) else { return Ok(None) };
        // The first part has no bytes: the follower says what it has already.
        let mut part = SnapshotPart { vote, about, offset: 0, is_last: false, bytes: Bytes::new() };
        while self.check().is_ok() && self.read(|replica| replica.is_current(id)) {
            let response = call(peers, id.to, id.kind, self.gate.liveness.group, part.encode()).await;
            let offset = match response.map(TakenPart::decode) {
                Some(Ok(TakenPart::Installed(vote))) => return Ok(Some((last.into(), vote))),
                Some(Ok(TakenPart::Next(offset))) if offset <= reader.byte_count() => offset,
                _ => break,
            };
            if offset > 0 {
                // A transfer that keeps starting over makes no progress.
                let mut sent = lock(&self.snapshots_sent);
                let most = sent.entry(id.to).or_default();
                *most = (last.index, offset).max(*most);
            }
            let chunk;
            (chunk, reader) = blocking(move || (reader.chunk(offset, PART_BYTES), reader)).await;
            let SnapshotChunk { offset, bytes, is_last } = chunk?;
            part = SnapshotPart { offset, is_last, bytes: bytes.into(), ..part };
        }
        Ok(None)
    }
}
