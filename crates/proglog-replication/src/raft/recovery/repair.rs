//! Puts back what a log has lost: other nodes have the same entries.
//!
//! What was lost is known by index and term, and an entry with these is the same everywhere. So it does not matter who gives it, or
//! whether that node leads.

use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lsfs_raft::{EntryId, EntryKind, LostRange, NewEntry, RaftLog, Vote};
use proglog_wire::threads::blocking;
use tokio::time::timeout;

use super::promise::End;
use crate::cluster::Peers;
use crate::raft::transport::messages::{VoteRequest, VoteResponse};
use crate::raft::transport::network::call;
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::transport::wire::{Malformed, Message, take_counted};

/// An answer has no more entries once it has this many bytes.
const ANSWER_BYTES: usize = 1 << 20;

/// A leader needs less time to leave a node out.
const READMIT_TIME: Duration = Duration::from_secs(10);

/// Why a log still lacks entries.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The log itself.
    #[error(transparent)]
    Log(#[from] lsfs_raft::Error),
    /// No node that answers has them.
    #[error(
        "{lost}: no other node that can be reached has them now; start any node that is down, or see `lsfs cluster recover --help`"
    )]
    Missing {
        /// What is lost.
        lost: LostRange,
    },
    /// The others have deleted them.
    #[error("{lost}: the other nodes have deleted them")]
    Deleted {
        /// What is lost.
        lost: LostRange,
    },
    /// The log may be lost, so the node has to begin anew, and no leader agrees now.
    #[error(
        "this node has lost a log, and needs the log's leader to take it in again: start the other nodes, or see `lsfs cluster rescue --help` if most of them are damaged"
    )]
    NotReadmitted,
    /// They were never committed: the others have written something else there.
    #[error("{lost}: the other nodes have other entries there")]
    Replaced {
        /// What is lost.
        lost: LostRange,
    },
}

impl RepairError {
    /// Whether nobody will ever have what is lost.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, RepairError::Deleted { .. } | RepairError::Replaced { .. })
    }
}

/// The question for entries that a node has lost.
pub(crate) struct LostEntries {
    indexes: Range<u64>,
    /// Their term, if it is known.
    term: Option<u64>,
    /// The node has compacted them. A restored replica must not answer: it may have values whose tombstones are gone.
    pub(crate) are_compacted: bool,
}

impl LostEntries {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.indexes.start);
        out.put_u64_le(self.indexes.end);
        self.term.iter().for_each(|term| out.put_u64_le(*term));
        if self.are_compacted {
            // Older nodes ignore it.
            out.put_u8(1);
        }
        out.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<LostEntries, Malformed> {
        let indexes = bytes.try_get_u64_le()?..bytes.try_get_u64_le()?;
        let term = bytes.try_get_u64_le().ok();
        Ok(LostEntries { indexes, term, are_compacted: bytes.first() == Some(&1) })
    }
}

/// An entry as another node has it.
pub(crate) struct Copied {
    index: u64,
    pub(crate) term: u64,
    pub(crate) kind: EntryKind,
    pub(crate) command: Bytes,
}

/// Where this log begins, and its entries that another node has lost. Only those before `committed` are the same for ever; of the others
/// the term tells that they are those.
pub(crate) fn copy_entries(log: &RaftLog, lost: &LostEntries, committed: u64) -> lsfs_raft::Result<Bytes> {
    let mut out = BytesMut::new();
    let next = log.next_index()?;
    let first = log.first_index()?.unwrap_or(next);
    out.put_u64_le(first);
    let from = lost.indexes.start.max(first);
    let mut entries = log.entries(from..lost.indexes.end.min(next).max(from))?;
    while out.len() < ANSWER_BYTES {
        let copied = entries.lend_next(|entry| {
            let EntryId { index, term, .. } = entry.id();
            if index >= committed && lost.term != Some(term) {
                return false;
            }
            out.put_u64_le(index);
            out.put_u64_le(term);
            out.put_u8(entry.kind.type_code() as u8);
            out.put_u32_le(entry.command.len() as u32);
            out.put_slice(entry.command);
            true
        });
        match copied {
            Ok(Some(true)) => {}
            // Those before the damage here are of use, too.
            Err(error) if out.len() == size_of::<u64>() => return Err(error),
            _ => break,
        }
    }
    Ok(out.freeze())
}

pub(crate) fn read_copied(mut bytes: Bytes) -> Option<(u64, Vec<Copied>)> {
    let (first, mut entries) = (bytes.try_get_u64_le().ok()?, Vec::new());
    while !bytes.is_empty() {
        let (index, term) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let kind = EntryKind::from_type_code(bytes.try_get_u8().ok()?.into()).ok()?;
        entries.push(Copied { index, term, kind, command: take_counted(&mut bytes).ok()? });
    }
    Some((first, entries))
}

/// Where the log of another node begins, and its entry at an index if that is committed.
pub(crate) async fn committed_entry(
    peers: &Peers,
    node: u64,
    group: u64,
    index: u64,
) -> Option<(u64, Option<Copied>)> {
    let question = LostEntries { indexes: index..index + 1, term: None, are_compacted: false }.encode();
    let (first, mut entries) = read_copied(call(peers, node, RequestKind::Entries, group, question).await?)?;
    Some((first, entries.pop()))
}

/// Asks the other nodes for lost entries from an index on, until one has the first of them.
async fn find(
    peers: &Peers,
    group: u64,
    from: u64,
    lost: &LostRange,
    compacted_before: u64,
) -> Result<Vec<Copied>, RepairError> {
    let mut is_deleted = false;
    let are_compacted = from < compacted_before;
    let question = LostEntries { indexes: from..lost.indexes.end, term: lost.term, are_compacted }.encode();
    for node in peers.others() {
        let answer = call(peers, node, RequestKind::Entries, group, question.clone()).await;
        let Some((first, entries)) = answer.and_then(read_copied) else { continue };
        if entries.first().is_some_and(|entry| entry.index == from) {
            return Ok(entries);
        }
        is_deleted |= first > from;
    }
    let lost = lost.clone();
    Err(if is_deleted { RepairError::Deleted { lost } } else { RepairError::Missing { lost } })
}

/// The index after the last entry that may have lost records by compaction, here or before it was received.
pub(crate) async fn compacted_before(
    log: &RaftLog,
    received_compacted: Option<u64>,
) -> lsfs_raft::Result<u64> {
    let Some(received_compacted) = received_compacted else { return Ok(0) };
    let log = log.clone();
    Ok(blocking(move || log.rewritten_before()).await?.max(received_compacted))
}

/// Puts back all entries that are known to be lost. Returns how many these were.
/// `received_compacted` is the [`compacted_before`](crate::raft::state::machine::State::compacted_before) of the log's state.
///
/// # Errors
/// If other nodes do not have them now. It can be tried again.
pub(crate) async fn restore(
    log: &RaftLog,
    received_compacted: Option<u64>,
    group: u64,
    peers: &Peers,
) -> Result<u64, RepairError> {
    let (mut restored, mut first_error) = (0, None);
    'ranges: for lost in log.lost()? {
        let compacted_before = compacted_before(log, received_compacted).await?;
        let mut next = lost.indexes.start;
        while next < lost.indexes.end {
            let entries = match find(peers, group, next, &lost, compacted_before).await {
                Ok(entries) => entries,
                Err(error) => {
                    // A range that no node has must not keep later ones from healing.
                    first_error.get_or_insert(error);
                    continue 'ranges;
                }
            };
            let log = log.clone();
            let put = move || entries.iter().try_fold(next, |_, entry| put_back(&log, entry));
            let after = match blocking(put).await {
                Err(lsfs_raft::Error::NotLost { .. }) => return Err(RepairError::Replaced { lost }),
                put => put?,
            };
            restored += after - next;
            next = after;
        }
        tracing::warn!(dir = %log.dir().display(), "{lost}: lost, and restored from another node");
    }
    first_error.map_or(Ok(restored), Err)
}

/// Puts back each lost entry that another node has, also after one that nobody has, and also from a restored replica.
pub(crate) async fn restore_each(log: &RaftLog, group: u64, peers: &Peers) -> Result<u64, RepairError> {
    let mut restored = 0;
    for lost in log.lost()? {
        let mut next = lost.indexes.start;
        while next < lost.indexes.end {
            let (log, mut entries) =
                (log.clone(), find(peers, group, next, &lost, 0).await.unwrap_or_default());
            entries.retain(|entry| lost.term.is_none_or(|term| term == entry.term));
            restored += entries.len() as u64;
            next =
                blocking(move || entries.iter().try_fold(next + 1, |_, entry| put_back(&log, entry))).await?;
        }
    }
    Ok(restored)
}

/// Goes on with what there is, when no other node has the log: empty entries take the places of those that are still lost, and a doubt about
/// its end means nothing.
pub(crate) fn do_without_lost(log: &RaftLog) -> lsfs_raft::Result<()> {
    if log.broken()?.is_some() {
        log.set_fixed()?;
    }
    for lost in log.lost()? {
        let before = lost.indexes.start.checked_sub(1).map(|before| log.id_of(before)).transpose()?.flatten();
        let term = lost.term.or(before.map(|before| before.term)).unwrap_or_default();
        for index in lost.indexes.clone() {
            put_back(log, &Copied { index, term, kind: EntryKind::TermStart, command: Bytes::new() })?;
        }
        tracing::error!(dir = %log.dir().display(), "{lost}: lost for ever, since no other node has the log");
    }
    Ok(())
}

/// Empties all commands from an index on: without those that were lost before them, they would mean something else.
pub(crate) fn empty_from(log: &RaftLog, first: u64) -> lsfs_raft::Result<()> {
    for index in first..log.next_index()? {
        let entry = log.read(index)?;
        if entry.kind == EntryKind::Command {
            let term = entry.id().term;
            log.replace(
                index,
                &NewEntry { term, leader: 0, serial: 0, kind: EntryKind::TermStart, command: b"" },
            )?;
        }
    }
    Ok(())
}

/// Puts an entry back, and returns the index after it.
fn put_back(log: &RaftLog, entry: &Copied) -> lsfs_raft::Result<u64> {
    let new = NewEntry { term: entry.term, leader: 0, serial: 0, kind: entry.kind, command: &entry.command };
    match entry.index < log.next_index()? {
        true => log.restore(entry.index, &new)?,
        // The end of the log is missing.
        false => log.append_at(entry.index, &[new])?,
    }
    Ok(entry.index + 1)
}

/// Asks the leader of a log to commit an entry without this node. The log up to there holds all that this node may have promised.
/// Returns that end.
pub(crate) async fn readmit(peers: &Peers, leader: u64, group: u64) -> Option<End> {
    let ask = async |kind, body| timeout(READMIT_TIME, call(peers, leader, kind, group, body)).await.ok()?;
    // The last byte says that it can stay a voter meanwhile. An older leader takes it out all the same.
    let mut answer =
        ask(RequestKind::Readmit, [&peers.node().to_le_bytes()[..], &[1]].concat().into()).await?;
    let next = answer.try_get_u64_le().ok()?.saturating_add(1);
    if let Ok(term) = answer.try_get_u64_le() {
        return Some(End { term, next });
    }
    // An older node tells its last term only when it refuses a vote.
    let vote = Vote { term: 0, candidate: peers.node(), is_committed: false };
    let refusal =
        ask(RequestKind::PreVote, VoteRequest { vote, last: None, is_transfer: false }.encode()).await?;
    Some(End { next, ..End::after(VoteResponse::decode(refusal).ok()?.last) })
}
