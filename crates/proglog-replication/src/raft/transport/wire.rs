//! Raft's messages as bytes. All numbers are little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lsfs_raft::{EntryId, EntryKind, SnapshotMeta, Vote};
use proglog_wire::parts::Parts;

use super::messages::{AppendRequest, AppendResponse, TransferRequest, VoteRequest, VoteResponse};
use crate::raft::entry::{Entry, LogId, index_after};
use crate::raft::written::{WriteError, Written};

/// Commands of this length are not copied.
const LENT_BYTES: usize = 4 << 10;
/// The fixed fields of an append, which are the longest of any message, and those of each entry.
const HEAD_BYTES: usize = 55;
const ENTRY_HEAD_BYTES: usize = 21;

/// Bytes that are no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message is cut short, or none of this version")]
pub(crate) struct Malformed;

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Malformed
    }
}

type Result<T> = std::result::Result<T, Malformed>;

/// What nodes say to each other about a log.
pub(crate) trait Message: Sized {
    fn put(&self, out: &mut BytesMut);
    fn take(bytes: &mut Bytes) -> Result<Self>;

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEAD_BYTES);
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

/// A term or an index. No log reaches half of their range, so arithmetic on them cannot overflow.
fn take_counter(bytes: &mut Bytes) -> Result<u64> {
    u64::try_from(bytes.try_get_i64_le()?).map_err(|_| Malformed)
}

impl Message for Vote {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.term);
        out.put_u64_le(self.candidate);
        self.is_committed.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(Vote {
            term: take_counter(bytes)?,
            candidate: bytes.try_get_u64_le()?,
            is_committed: bool::take(bytes)?,
        })
    }
}

impl Message for LogId {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.term);
        out.put_u64_le(self.index);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(LogId { term: take_counter(bytes)?, index: take_counter(bytes)? })
    }
}

impl Message for VoteRequest {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.last.put(out);
        self.is_transfer.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(VoteRequest {
            vote: Vote::take(bytes)?,
            last: Message::take(bytes)?,
            is_transfer: bool::take(bytes)?,
        })
    }
}

impl Message for VoteResponse {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.last.put(out);
        self.is_granted.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(VoteResponse {
            vote: Vote::take(bytes)?,
            last: Message::take(bytes)?,
            is_granted: bool::take(bytes)?,
        })
    }
}

impl Message for TransferRequest {
    fn put(&self, out: &mut BytesMut) {
        self.leader.put(out);
        out.put_u64_le(self.target);
        self.last.put(out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(TransferRequest {
            leader: Vote::take(bytes)?,
            target: bytes.try_get_u64_le()?,
            last: Message::take(bytes)?,
        })
    }
}

impl Message for AppendResponse {
    fn put(&self, out: &mut BytesMut) {
        match self {
            AppendResponse::Matched(last) => {
                out.put_u8(0);
                last.put(out);
            }
            AppendResponse::Conflict(prev) => {
                out.put_u8(1);
                prev.put(out);
            }
            AppendResponse::HigherVote(vote) => {
                out.put_u8(2);
                vote.put(out);
            }
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        Ok(match bytes.try_get_u8()? {
            0 => AppendResponse::Matched(Message::take(bytes)?),
            1 => AppendResponse::Conflict(Message::take(bytes)?),
            2 => AppendResponse::HigherVote(Message::take(bytes)?),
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
    pub(crate) vote: Vote,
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
    Installed(Vote),
}

impl Message for SnapshotPart {
    fn put(&self, out: &mut BytesMut) {
        self.vote.put(out);
        self.about.last.map(LogId::from).put(out);
        out.put_u32_le(self.about.about.len() as u32);
        out.put_slice(&self.about.about);
        out.put_u64_le(self.offset);
        self.is_last.put(out);
        out.put_slice(&self.bytes);
    }

    fn take(bytes: &mut Bytes) -> Result<Self> {
        let vote = Message::take(bytes)?;
        let last: Option<LogId> = Message::take(bytes)?;
        let about = take_counted(bytes)?.to_vec();
        let last = last.map(EntryId::from);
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
pub(crate) fn encode_append(request: &AppendRequest) -> Parts {
    let copied = request.entries.iter().map(|entry| entry.data.len()).filter(|length| *length < LENT_BYTES);
    let capacity = HEAD_BYTES + ENTRY_HEAD_BYTES * request.entries.len() + copied.sum::<usize>();
    let (mut parts, mut out) = (Parts::default(), BytesMut::with_capacity(capacity));
    request.leader.put(&mut out);
    request.prev.put(&mut out);
    request.commit.put(&mut out);
    out.put_u32_le(request.entries.len() as u32);
    for Entry { id, kind, data } in &request.entries {
        id.put(&mut out);
        out.put_u8(kind.type_code() as u8);
        out.put_u32_le(data.len() as u32);
        if data.len() < LENT_BYTES {
            out.put_slice(data);
        } else {
            parts.push(out.split().freeze());
            parts.push(data.clone());
        }
    }
    parts.push(out.freeze());
    parts
}

/// Reads them. A cached entry must not keep a much larger frame in memory, so small ones are copied.
pub(crate) fn decode_append(mut bytes: Bytes) -> Result<AppendRequest> {
    let (frame_bytes, bytes) = (bytes.len(), &mut bytes);
    let (leader, prev, commit) = (Vote::take(bytes)?, Message::take(bytes)?, Message::take(bytes)?);
    let mut request = AppendRequest { leader, prev, commit, entries: Vec::new() };
    for _ in 0..bytes.try_get_u32_le()? {
        let id = LogId::take(bytes)?;
        let kind = EntryKind::from_type_code(bytes.try_get_u8()?.into()).map_err(|_| Malformed)?;
        let data = take_counted(bytes)?;
        if id.index != index_after(request.last()) || Some(id) < request.last() || id.term > leader.term {
            return Err(Malformed);
        }
        let is_lent = data.len() >= LENT_BYTES.max(frame_bytes / 8);
        let data = if is_lent { data } else { Bytes::copy_from_slice(&data) };
        request.entries.push(Entry::parse(id, kind, data).map_err(|_| Malformed)?);
    }
    if bytes.is_empty() { Ok(request) } else { Err(Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::entry::log_id;

    fn vote(term: u64, is_committed: bool) -> Vote {
        Vote { term, candidate: 3, is_committed }
    }

    /// It is read back as it was, and no part of it is taken for a message.
    fn check<M: Message>(message: &M) {
        let bytes = message.encode();
        assert_eq!(M::decode(bytes.clone()).unwrap().encode(), bytes);
        for length in 0..bytes.len() {
            assert!(M::decode(bytes.slice(..length)).is_err(), "{length} of {} bytes", bytes.len());
        }
        assert!(M::decode([&bytes[..], &[0]].concat().into()).is_err());
    }

    #[test]
    fn messages_are_read_back_and_parts_of_them_are_refused() {
        for last in [None, Some(log_id(4, 17))] {
            check(&VoteRequest { vote: vote(5, false), last, is_transfer: false });
            check(&VoteResponse { vote: vote(6, true), last, is_granted: last.is_some() });
            check(&TransferRequest { leader: vote(7, true), target: 2, last });
            check(&AppendResponse::Matched(last));
        }
        check(&AppendResponse::Conflict(log_id(1, 2)));
        check(&AppendResponse::HigherVote(vote(8, true)));
        check(&TakenPart::Next(77));
        check(&TakenPart::Installed(vote(9, true)));
    }

    #[test]
    fn entries_travel_as_they_are_stored() {
        let entry = |index, length| Entry {
            id: log_id(3, index),
            kind: if length == 0 { EntryKind::TermStart } else { EntryKind::Command },
            data: vec![7; length].into(),
        };
        let entries = vec![entry(5, 0), entry(6, 10), entry(7, 5000)];
        let request =
            AppendRequest { leader: vote(3, true), prev: Some(log_id(2, 4)), commit: None, entries };
        let bytes = encode_append(&request).into_bytes();
        assert_eq!(decode_append(bytes.clone()).unwrap(), request);
        for length in 0..bytes.len() {
            assert!(decode_append(bytes.slice(..length)).is_err(), "{length} bytes");
        }
        for (before, indexes) in [
            (None, [1, 2]),
            (Some(4), [6, 7]),
            (Some(4), [5, 7]),
            (Some(u64::MAX), [0, 1]),
            (Some(u64::MAX - 2), [u64::MAX - 1, u64::MAX]),
        ] {
            let with_gap = AppendRequest {
                prev: before.map(|index| log_id(2, index)),
                entries: indexes.map(|index| entry(index, 0)).into(),
                ..request
            };
            assert!(decode_append(encode_append(&with_gap).into_bytes()).is_err(), "{before:?} {indexes:?}");
        }
    }
}
