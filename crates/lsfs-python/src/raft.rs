//! Raft logs. `lsfs.RaftLog` is a subclass, which gives names to the fields of what the methods with `_` return.

use std::path::PathBuf;

use lsfs_raft::{ClusterConfig, ClusterNode, EntryId, EntryKind, LogOptions, NewEntry, SnapshotMeta};
use lsfs_tools::kinds::RAFT_LOG;
use pyo3::exceptions::{PyIndexError, PyOverflowError, PyValueError};
use pyo3::prelude::*;

use crate::buffer::Bytes;
use crate::failure::Result;
use crate::handle::{Handle, Noun, refuse_other};
use crate::lane::{Lane, Port, Promise};
use crate::records::{CHUNK_BYTES, CHUNK_ITEMS, fill_chunk};
use crate::settings::Settings;

const KINDS: [(&str, EntryKind); 3] = [
    ("command", EntryKind::Command),
    ("term_start", EntryKind::TermStart),
    ("configuration", EntryKind::Configuration),
];

/// An index that a log can have. Any other number is an `IndexError`.
pub(crate) struct Index(u64);

impl FromPyObject<'_, '_> for Index {
    type Error = PyErr;
    const INPUT_TYPE: pyo3::inspect::PyStaticExpr = <u64 as FromPyObject>::INPUT_TYPE;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Index> {
        match object.extract::<u64>() {
            Ok(index) if index < u64::MAX => Ok(Index(index)),
            Err(error) if !error.is_instance_of::<PyOverflowError>(object.py()) => Err(error),
            _ => Err(PyIndexError::new_err(format!(
                "there is no index {}: they go from 0 to 2**64 - 2",
                *object
            ))),
        }
    }
}

/// An `lsfs.Entry` that is to be stored.
pub(crate) struct Entry(NewEntry<'static>, Bytes);

impl FromPyObject<'_, '_> for Entry {
    type Error = PyErr;
    const INPUT_TYPE: pyo3::inspect::PyStaticExpr = pyo3::type_hint_identifier!("lsfs._values", "Entry");

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Entry> {
        let (term, command, kind, leader, serial, _, _): (
            u64,
            Bytes,
            String,
            u64,
            u64,
            Bound<'_, PyAny>,
            Bound<'_, PyAny>,
        ) = object.extract()?;
        let Some(&(_, kind)) = KINDS.iter().find(|(name, _)| *name == kind) else {
            return Err(PyValueError::new_err(format!(
                "kind cannot be {kind:?}: it is one of {:?}",
                KINDS.map(|(name, _)| name)
            )));
        };
        // The log encodes it into memory of its own before it looks at it.
        Ok(Entry(NewEntry { term, leader, serial, kind, command: &[] }, command))
    }
}

impl Entry {
    fn borrowed(&self) -> NewEntry<'_> {
        NewEntry { command: &self.1, ..self.0 }
    }
}

/// The fields of `lsfs.Entry`.
type Row = (u64, Vec<u8>, &'static str, u64, u64, u64, u64);
/// Number, address, and whether it votes.
type Node = (u64, String, bool);
type Config = (Vec<Node>, Vec<(String, String)>, Option<Node>);
/// The first index, the one after the last, and their term.
type Lost = (u64, u64, Option<u64>);

fn row_of(entry: lsfs_raft::Entry) -> Row {
    let kind = KINDS.iter().find(|(_, kind)| *kind == entry.kind).map_or("", |(name, _)| name);
    (entry.term, entry.command, kind, entry.leader, entry.serial, entry.index, entry.stored_ms)
}

#[pyclass(frozen, subclass, module = "lsfs._lsfs")]
pub(crate) struct RaftLog(Handle<lsfs_raft::RaftLog>);

impl RaftLog {
    fn wait<T: Send>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&lsfs_raft::RaftLog) -> lsfs_raft::Result<T> + Send,
    ) -> Result<T> {
        py.detach(|| Ok(call(&self.0.get()?)?))
    }
}

#[pymethods]
impl RaftLog {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, settings: &Settings, first_index: u64) -> Result<RaftLog> {
        refuse_other(py, &path, &RAFT_LOG)?;
        let options = LogOptions { first_index, stream: settings.0.clone(), ..LogOptions::default() };
        let log = py.detach(|| lsfs_raft::RaftLog::open(&path, options))?;
        Ok(RaftLog(Handle::new(Noun("Raft log", "another"), &path, log)))
    }

    /// Whether it can be used in this process.
    #[getter]
    fn is_open(&self) -> bool {
        self.0.is_open()
    }

    /// Makes everything durable, and gives the directory free.
    fn close(&self, py: Python<'_>) -> Result<()> {
        self.0.close(py, |log| Ok(log.stop()?))
    }

    /// Returns when everything is durable, with the commit index and the applied index.
    fn sync(&self, py: Python<'_>) -> Result<()> {
        self.wait(py, |log| log.sync())
    }

    /// Why the node must not be used, or None.
    #[getter]
    fn broken(&self) -> Result<Option<String>> {
        Ok(self.0.get()?.broken()?)
    }

    /// Marks the node as broken. The log itself can still be used.
    fn set_broken(&self, py: Python<'_>, reason: &str) -> Result<()> {
        self.wait(py, |log| log.set_broken(reason))
    }

    /// Removes that mark.
    fn set_fixed(&self, py: Python<'_>) -> Result<()> {
        self.wait(py, |log| log.set_fixed())
    }

    /// How other nodes reach this one; empty at first.
    #[getter]
    fn uri(&self) -> Result<String> {
        Ok(self.0.get()?.uri()?)
    }

    /// Sets how other nodes reach this one.
    fn set_uri(&self, py: Python<'_>, uri: &str) -> Result<()> {
        self.wait(py, |log| log.set_uri(uri))
    }

    /// The number that stands for a node's name. A new name gets one above 0, and is durable on return.
    fn number_of(&self, py: Python<'_>, name: &str) -> Result<u64> {
        self.wait(py, |log| log.number_of(name))
    }

    /// All numbers that `number_of` has given out, with their names.
    #[getter]
    fn names(&self) -> Result<std::collections::BTreeMap<u64, String>> {
        Ok(self.0.get()?.names()?.into_iter().collect())
    }

    /// The current term; 0 at first.
    #[getter]
    fn term(&self) -> Result<u64> {
        Ok(self.0.get()?.term()?)
    }

    /// Sets a later term, which has no vote yet. An earlier one raises ValueError.
    fn set_term(&self, py: Python<'_>, term: u64) -> Result<()> {
        self.wait(py, |log| log.set_term(term))
    }

    /// Sets the next term, and returns it.
    fn increment_term(&self, py: Python<'_>) -> Result<u64> {
        self.wait(py, |log| log.increment_term())
    }

    /// Who has the vote of the current term, or None.
    #[getter]
    fn voted_for(&self) -> Result<Option<u64>> {
        Ok(self.0.get()?.voted_for()?)
    }

    /// Votes in the current term. A second candidate raises ValueError.
    fn vote_for(&self, py: Python<'_>, candidate: u64) -> Result<()> {
        self.wait(py, |log| log.vote_for(candidate))
    }

    /// Appends an entry, and returns its index.
    fn append(&self, py: Python<'_>, entry: Entry) -> Result<u64> {
        self.wait(py, |log| log.append(&entry.borrowed()))
    }

    fn _append_all(&self, py: Python<'_>, entries: Vec<Entry>) -> Result<u64> {
        self.wait(py, |log| {
            Ok(log
                .append_all(&entries.iter().map(Entry::borrowed).collect::<Vec<_>>())?
                .end
                .saturating_sub(1))
        })
    }

    fn _append_at(&self, py: Python<'_>, index: u64, entries: Vec<Entry>) -> Result<()> {
        self.wait(py, |log| log.append_at(index, &entries.iter().map(Entry::borrowed).collect::<Vec<_>>()))
    }

    fn _submit(&self, lane: &Lane, port: &Port, token: u64, entry: Entry) -> Result<()> {
        let (log, promise) = (self.0.get()?, Promise::of(port, token)?);
        if lane.is_idle()? && log.try_append_then(&entry.borrowed(), promise.callback())?.is_some() {
            return Ok(());
        }
        let entry = Entry(entry.0, Bytes::Copied(entry.1.to_vec()));
        lane.queue(promise, move |promise| {
            // One entry waits, and those after it find room and share a sync again.
            if log.try_append_then(&entry.borrowed(), promise.callback())?.is_none() {
                promise.keep_with(log.append(&entry.borrowed())?);
            }
            Ok(())
        })
    }

    /// Replaces the entry at an index, or appends it there.
    fn insert(&self, py: Python<'_>, index: Index, entry: Entry) -> Result<()> {
        self.wait(py, |log| log.insert(index.0, &entry.borrowed()))
    }

    /// Replaces the entry at an index. Later ones stay.
    fn replace(&self, py: Python<'_>, index: Index, entry: Entry) -> Result<()> {
        self.wait(py, |log| log.replace(index.0, &entry.borrowed()))
    }

    /// Writes an entry back that was lost to damage.
    fn restore(&self, py: Python<'_>, index: Index, entry: Entry) -> Result<()> {
        self.wait(py, |log| log.restore(index.0, &entry.borrowed()))
    }

    /// Deletes the entries from an index on. ValueError if one of them is committed.
    fn delete_all_from(&self, py: Python<'_>, index: Index) -> Result<()> {
        self.wait(py, |log| log.delete_all_from(index.0))
    }

    /// Drops the entries up to an index, which must be applied.
    fn purge(&self, py: Python<'_>, index: Index) -> Result<()> {
        self.wait(py, |log| log.purge(index.0))
    }

    fn _read(&self, py: Python<'_>, index: u64) -> Result<Row> {
        self.wait(py, |log| log.read(index)).map(row_of)
    }

    /// The first entries of a range.
    fn _entries(&self, py: Python<'_>, start: u64, end: u64) -> Result<Vec<Row>> {
        let mut chunk = Vec::new();
        py.detach(|| {
            let mut entries = self.0.get()?.entries(start..end)?;
            fill_chunk(&mut None, (16 * CHUNK_ITEMS, 4 * CHUNK_BYTES), || {
                let Some(entry) = entries.next_entry()? else { return Ok(None) };
                let size = entry.command.len();
                chunk.push(row_of(entry));
                Ok(Some(size))
            })
        })?;
        Ok(chunk)
    }

    /// The index of the first entry, or None.
    #[getter]
    fn first_index(&self) -> Result<Option<u64>> {
        Ok(self.0.get()?.first_index()?)
    }

    /// The index of the last entry. In an empty log it is that of the last purged one, or 0.
    #[getter]
    fn last_index(&self) -> Result<u64> {
        Ok(self.0.get()?.last_index()?)
    }

    /// The term of that entry, or 0.
    #[getter]
    fn last_term(&self) -> Result<u64> {
        Ok(self.0.get()?.last_term()?)
    }

    /// The index that the next entry will have.
    #[getter]
    fn next_index(&self) -> Result<u64> {
        Ok(self.0.get()?.next_index()?)
    }

    /// Entries below this index are durable.
    #[getter]
    fn durable_index(&self) -> Result<u64> {
        Ok(self.0.get()?.durable_index()?)
    }

    /// The term of an entry, without reading it, or None. That of the last purged entry is known, too.
    fn term_of(&self, index: Index) -> Result<Option<u64>> {
        Ok(self.0.get()?.id_of(index.0)?.map(|id| id.term))
    }

    /// The last index known to be committed, or None.
    #[getter]
    fn commit_index(&self) -> Result<Option<u64>> {
        Ok(self.0.get()?.commit_index()?)
    }

    /// Moves the commit index forward. It costs no write, and is durable with the next one.
    fn set_commit_index(&self, index: Index) -> Result<()> {
        Ok(self.0.get()?.set_commit_index(index.0)?)
    }

    /// The last index known to be applied, or None.
    #[getter]
    fn applied_index(&self) -> Result<Option<u64>> {
        Ok(self.0.get()?.applied_index()?)
    }

    /// Moves the applied index forward, as `set_commit_index` does.
    fn set_applied_index(&self, index: Index) -> Result<()> {
        Ok(self.0.get()?.set_applied_index(index.0)?)
    }

    fn _config(&self) -> Result<Option<Config>> {
        let node = |node: ClusterNode| (node.id, node.uri, node.is_voter);
        let config = self.0.get()?.cluster_config()?;
        Ok(config.map(|config| {
            (config.nodes.into_iter().map(node).collect(), config.settings, config.pending.map(node))
        }))
    }

    fn _save_config(&self, py: Python<'_>, config: Config) -> Result<()> {
        let node = |(id, uri, is_voter)| ClusterNode { id, uri, is_voter };
        let config = ClusterConfig {
            nodes: config.0.into_iter().map(node).collect(),
            settings: config.1,
            pending: config.2.map(node),
        };
        self.wait(py, |log| log.save_cluster_config(config))
    }

    /// Index and term of its last entry, and what is said about it.
    fn _snapshot(&self) -> Result<Option<(u64, u64, Vec<u8>)>> {
        let fields = |meta: SnapshotMeta| {
            (meta.last.unwrap_or_default().index, meta.last.unwrap_or_default().term, meta.about)
        };
        Ok(self.0.get()?.snapshot()?.map(fields))
    }

    fn _begin_snapshot(&self, py: Python<'_>, index: u64, term: u64, about: Bytes) -> Result<SnapshotWriter> {
        let leader = self.0.get()?.id_of(index)?.filter(|id| id.term == term).map_or(0, |id| id.leader);
        let meta = SnapshotMeta { last: Some(EntryId { index, term, leader }), about: about.to_vec() };
        let writer = self.wait(py, |log| log.begin_snapshot(meta))?;
        Ok(SnapshotWriter(Handle::new(Noun("snapshot", "another"), self.0.path(), writer)))
    }

    /// At most `size` bytes of the snapshot's data, from `offset` on.
    #[pyo3(signature = (offset=0, size=None))]
    fn read_snapshot(&self, py: Python<'_>, offset: u64, size: Option<usize>) -> Result<Vec<u8>> {
        self.wait(py, |log| Ok(log.read_snapshot()?.chunk(offset, size.unwrap_or(usize::MAX))?.bytes))
    }

    fn _check(&self, py: Python<'_>) -> Result<Vec<Lost>> {
        let log = self.0.get()?;
        let lost = py.detach(|| crate::signals::interruptible(move || Ok(log.check()?)))?;
        Ok(lost.into_iter().map(|lost| (lost.indexes.start, lost.indexes.end, lost.term)).collect())
    }

    /// The fields of `lsfs.RaftStatistics`.
    #[expect(clippy::type_complexity, reason = "Python names them")]
    fn _statistics(&self, py: Python<'_>) -> Result<(u64, u64, u64, u64, f64, Option<u64>, u64)> {
        let (of, writes) = self.wait(py, |log| Ok((log.statistics()?, log.stream_stats()?.writes)))?;
        Ok((
            of.record_count,
            of.records_since_snapshot,
            of.records_per_minute,
            of.total_bytes,
            of.capacity_left_percent,
            of.last_record_ms,
            writes,
        ))
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct SnapshotWriter(Handle<lsfs_raft::SnapshotWriter>);

#[pymethods]
impl SnapshotWriter {
    fn write(&self, py: Python<'_>, chunk: Bytes) -> Result<()> {
        for piece in chunk.chunks(8 * CHUNK_BYTES) {
            py.check_signals()?;
            py.detach(|| self.0.alone(|writer| Ok(writer.write_chunk(writer.position(), piece)?)))?;
        }
        Ok(())
    }

    fn finish(&self, py: Python<'_>, drops_entries: bool) -> Result<()> {
        self.0.close(py, |writer| Ok(if drops_entries { writer.install() } else { writer.save() }?))
    }

    /// Drops it, unless it is finished.
    fn close(&self, py: Python<'_>) -> Result<()> {
        self.0.close(py, |_writer| Ok(()))
    }
}
