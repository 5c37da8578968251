//! Builds a replica from a log that has just been opened.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use lsfs_raft::{RaftLog, Vote};
use proglog_wire::threads::blocking;

use super::machine::{Shared, State, StateMachine};
use super::snapshot::io_error;
use crate::raft::entry::{Entry, LogId, NOBODY, index_after};
use crate::raft::recovery::promise::{End, Promise};
use crate::raft::replica::{LogTail, Replica};

/// Applies the entries that are known to be committed, and reads the others. This may meet damage that nobody knew of.
pub(crate) async fn load<S: State>(
    node: u64,
    log: &RaftLog,
    shared: &Arc<Shared<S>>,
    promise: &Promise,
) -> io::Result<Replica> {
    complete_snapshot(log, shared, promise).await.map_err(io_error)?;
    let (log, shared) = (log.clone(), Arc::clone(shared));
    blocking(move || {
        let tail = read_tail(&log, &shared)?;
        let term = log.term().map_err(io_error)?.max(tail.last_id().map_or(0, |last| last.term));
        let saved = log.vote().map_err(io_error)?.filter(|vote| vote.term == term);
        Ok(Replica::new(node, saved.unwrap_or(Vote { term, candidate: NOBODY, is_committed: false }), tail))
    })
    .await
}

/// Makes the log continue where its snapshot ends, and gives a purged log a snapshot for its followers.
async fn complete_snapshot<S: State>(
    log: &RaftLog,
    shared: &Shared<S>,
    promise: &Promise,
) -> lsfs_raft::Result<()> {
    let (end, applied) = (log.next_index()?, shared.applied().last);
    if let Some(lost) = log.lost()?.into_iter().find(|lost| lost.indexes.end > end) {
        // With a shorter log than it has acknowledged, the node could elect a leader that lacks committed entries.
        return Err(lsfs_raft::Error::Lost { lost });
    }
    if let Some(last) = applied.filter(|last| last.index >= end) {
        // Released nodes install a snapshot in two steps.
        log.purge_through_async(last.into())?.await?;
        promise.change(|promised| promised.held = promised.held.max(End::after(applied)));
    }
    if log.purged_id()?.is_some() && log.snapshot()?.is_none() {
        shared.save_snapshot(log).await?;
    }
    Ok(())
}

fn read_tail<S: State>(log: &RaftLog, shared: &Shared<S>) -> io::Result<LogTail> {
    let bounds = || Ok((log.purged_id()?, log.commit_index()?, log.next_index()?));
    let (purged, commit, end) = bounds().map_err(io_error)?;
    let (start, applied) = (index_after(purged.map(LogId::from)), shared.applied().next_index());
    if applied < start {
        return Err(missing(applied));
    }
    let committed = commit.map_or(0, |index| index + 1).clamp(applied, end);
    let mut entries = log.entries(applied..end).map_err(io_error)?;
    let mut read = |index: u64| {
        let entry = entries.lend_next(Entry::from_stored).map_err(io_error)?.transpose()?;
        entry.filter(|entry| entry.id.index == index).ok_or_else(|| missing(index))
    };
    for index in applied..committed {
        shared.apply(&read(index)?)?;
    }
    let terms = first_of_each_term(log, start.saturating_sub(1)..committed)?;
    let mut tail = LogTail::new(start..committed, terms, shared.applied().membership());
    for index in committed..end {
        tail.load(read(index)?);
    }
    Ok(tail)
}

/// Bisects the log's table of terms, and reads no entry.
fn first_of_each_term(log: &RaftLog, indexes: Range<u64>) -> io::Result<Vec<LogId>> {
    let id_of =
        |index: u64| log.id_of(index).map_err(io_error)?.map(LogId::from).ok_or_else(|| missing(index));
    let (mut terms, mut low) = (Vec::new(), indexes.start);
    while low < indexes.end {
        let (first, mut high) = (id_of(low)?, indexes.end);
        while low < high {
            let middle = low.midpoint(high);
            if id_of(middle)?.term == first.term { low = middle + 1 } else { high = middle }
        }
        terms.push(first);
    }
    Ok(terms)
}

fn missing(index: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("entry {index} is neither in the log nor in a snapshot"),
    )
}
