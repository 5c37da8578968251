//! openraft's messages as bytes. All numbers are little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lsfs_raft::openraft::StoredEntry;
use lsfs_raft::{EntryId, EntryKind, SnapshotMeta};
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::{RaftLeaderId, RaftVote};
use proglog_wire::parts::Parts;

use super::entry::{Entry, LeaderId, Types, log_id};
use crate::raft::written::{WriteError, Written};

/// Commands of this length are not copied.
const LENT_BYTES: usize = 4 << 10;

pub(crate) use crate::raft::transport::wire::Malformed;

type Result<T> = std::result::Result<T, Malformed>;

/// What nodes say to each other about a log.
pub(crate) trait Message: Sized {
    fn put(&self, out: &mut BytesMut);
    fn take(bytes: &mut Bytes) -> Result<Self>;

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Result<Self> {
        let message = Self::take(&mut bytes)?;
        if bytes.is_empty() { Ok(message) } else { Err(Malformed) }
    }
}

/// Takes bytes after their length.
pub(crate) fn take_counted(bytes: &mut Bytes) -> Result<Bytes> {
    let length = bytes.try_get_u32_le()? as usize;
    if length > bytes.len() { Err(Malformed) } else { Ok(bytes.split_to(length)) }
}

impl Message for bool {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8((*self).into());
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        match bytes.try_get_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }
}

impl<T: Message> Message for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(if bool::take(bytes)? { Some(T::take(bytes)?) } else { None })
    }
}

impl Message for VoteOf<Types> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.leader_id().term());
        out.put_u64_le(*self.leader_id().node_id());
        self.is_committed().put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let leader = LeaderId::new(bytes.try_get_u64_le()?, bytes.try_get_u64_le()?);
        Ok(RaftVote::from_leader_id(leader, bool::take(bytes)?))
    }
}

impl Message for LogIdOf<Types> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(*self.leader_id);
        out.put_u64_le(self.index);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(log_id(bytes.try_get_u64_le()?, bytes.try_get_u64_le()?))
    }
}

impl Message for VoteRequest<Types> {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.last_log_id.put(out);
        self.leadership_transfer.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let mut request = VoteRequest::new(Message::take(bytes)?, Message::take(bytes)?);
        request.leadership_transfer = bool::take(bytes)?;
        Ok(request)
    }
}

impl Message for VoteResponse<Types> {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.last_log_id.put(out);
        self.vote_granted.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let (vote, last) = (VoteOf::<Types>::take(bytes)?, Message::take(bytes)?);
        Ok(VoteResponse::new(vote, last, bool::take(bytes)?))
    }
}

impl Message for TransferLeaderRequest<Types> {
    fn put(&self, out: &mut BytesMut) {
        self.from_leader().put(out);
        out.put_u64_le(*self.to_node_id());
        self.last_log_id().copied().put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let (from, to) = (VoteOf::<Types>::take(bytes)?, bytes.try_get_u64_le()?);
        Ok(TransferLeaderRequest::new(from, to, Message::take(bytes)?))
    }
}

impl Message for StreamAppendResult<Types> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Ok(last) => {
                out.put_u8(0);
                last.put(out);
            }
            Err(StreamAppendError::Conflict(at)) => {
                out.put_u8(1);
                at.put(out);
            }
            Err(StreamAppendError::HigherVote(vote)) => {
                out.put_u8(2);
                vote.put(out);
            }
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(match bytes.try_get_u8()? {
            0 => Ok(Message::take(bytes)?),
            1 => Err(StreamAppendError::Conflict(Message::take(bytes)?)),
            2 => Err(StreamAppendError::HigherVote(Message::take(bytes)?)),
            _ => return Err(Malformed),
        })
    }
}

impl Message for TransferLeaderResponse<Types> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Ok(()) => out.put_u8(0),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                out.put_u8(1);
                expected.put(out);
                actual.put(out);
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                out.put_u8(2);
                expected.put(out);
                actual.put(out);
            }
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(match bytes.try_get_u8()? {
            0 => Ok(()),
            1 => {
                let (expected, actual) = (Message::take(bytes)?, Message::take(bytes)?);
                Err(TransferLeaderError::VoteChanged { expected, actual })
            }
            2 => {
                let (expected, actual) = (Message::take(bytes)?, Message::take(bytes)?);
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
            _ => return Err(Malformed),
        })
    }
}

impl Message for std::result::Result<Written, WriteError> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Ok(Written { index, answer }) => {
                out.put_u8(0);
                out.put_u64_le(*index);
                out.put_slice(answer);
            }
            Err(WriteError::NotLeader { leader }) => {
                out.put_u8(1);
                // No node has the number 0.
                out.put_u64_le(leader.unwrap_or_default());
            }
            Err(WriteError::Unknown) => out.put_u8(2),
            Err(WriteError::Stopped(reason)) => {
                out.put_u8(3);
                out.put_slice(reason.as_bytes());
            }
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(match bytes.try_get_u8()? {
            0 => Ok(Written { index: bytes.try_get_u64_le()?, answer: std::mem::take(bytes) }),
            1 => Err(WriteError::NotLeader { leader: Some(bytes.try_get_u64_le()?).filter(|id| *id != 0) }),
            2 => Err(WriteError::Unknown),
            3 => Err(WriteError::Stopped(String::from_utf8_lossy(&std::mem::take(bytes)).into_owned())),
            _ => return Err(Malformed),
        })
    }
}

/// A piece of a snapshot for a node that lacks the entries before it.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotPart {
    pub(crate) vote: VoteOf<Types>,
    pub(crate) about: SnapshotMeta,
    pub(crate) offset: u64,
    pub(crate) is_last: bool,
    pub(crate) bytes: Bytes,
}

/// What becomes of it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TakenPart {
    /// The next one begins here. Some may have arrived earlier.
    Next(u64),
    /// The snapshot is installed, unless the vote is a later one.
    Installed(VoteOf<Types>),
}

impl Message for SnapshotPart {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.about.last.map(|last| log_id(last.term, last.index)).put(out);
        out.put_u32_le(self.about.about.len() as u32);
        out.put_slice(&self.about.about);
        out.put_u64_le(self.offset);
        self.is_last.put(out);
        out.put_slice(&self.bytes);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let vote = Message::take(bytes)?;
        let last: Option<LogIdOf<Types>> = Message::take(bytes)?;
        let about = take_counted(bytes)?.to_vec();
        let last = last.map(|last| EntryId { index: last.index, term: *last.leader_id, leader: 0 });
        let (offset, is_last) = (bytes.try_get_u64_le()?, bool::take(bytes)?);
        Ok(SnapshotPart {
            vote,
            about: SnapshotMeta { last, about },
            offset,
            is_last,
            bytes: std::mem::take(bytes),
        })
    }
}

impl Message for TakenPart {
    fn put(&self, out: &mut BytesMut) {
        match self {
            TakenPart::Next(offset) => {
                out.put_u8(0);
                out.put_u64_le(*offset);
            }
            TakenPart::Installed(vote) => {
                out.put_u8(1);
                vote.put(out);
            }
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        match bytes.try_get_u8()? {
            0 => Ok(TakenPart::Next(bytes.try_get_u64_le()?)),
            1 => Ok(TakenPart::Installed(Message::take(bytes)?)),
            _ => Err(Malformed),
        }
    }
}

/// Entries for a follower. Each is followed by its bytes as the log has them; large ones are sent from where they lie.
pub(crate) fn encode_append(request: &AppendEntriesRequest<Types>) -> Parts {
    let (mut parts, mut out) = (Parts::default(), BytesMut::new());
    request.vote.put(&mut out);
    request.prev_log_id.put(&mut out);
    request.leader_commit.put(&mut out);
    out.put_u32_le(request.entries.len() as u32);
    for entry in &request.entries {
        entry.log_id().put(&mut out);
        out.put_u8(entry.kind().type_code() as u8);
        let command = entry.command().unwrap_or_else(|| {
            let mut bytes = Vec::new();
            entry.encode(&mut bytes);
            bytes.into()
        });
        out.put_u32_le(command.len() as u32);
        if command.len() < LENT_BYTES {
            out.put_slice(&command);
        } else {
            parts.push(out.split().freeze());
            parts.push(command);
        }
    }
    parts.push(out.freeze());
    parts
}

/// Reads them. Each command has memory of its own: the log keeps the newest entries for a while.
pub(crate) fn decode_append(mut bytes: Bytes) -> Result<AppendEntriesRequest<Types>> {
    let bytes = &mut bytes;
    let (vote, prev_log_id, leader_commit) =
        (Message::take(bytes)?, Message::take(bytes)?, Message::take(bytes)?);
    let (count, mut entries) = (bytes.try_get_u32_le()?, Vec::new());
    for _ in 0..count {
        let log_id = Message::take(bytes)?;
        let kind = EntryKind::from_type_code(bytes.try_get_u8()?.into()).map_err(|_| Malformed)?;
        let command = take_counted(bytes)?;
        entries.push(<Entry as StoredEntry>::decode(log_id, kind, &command).map_err(|_| Malformed)?);
    }
    let request = AppendEntriesRequest::<Types> { vote, prev_log_id, entries, leader_commit };
    // openraft relies on entries without a gap.
    let mut next = request.prev_log_id.map_or(Some(0), |id| id.index.checked_add(1));
    for entry in &request.entries {
        next = next.filter(|next| *next == entry.index()).ok_or(Malformed)?.checked_add(1);
    }
    if bytes.is_empty() && next.is_some() { Ok(request) } else { Err(Malformed) }
}
