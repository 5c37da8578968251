//! Overrides: entries that replace others.
//!
//! The stream of entries is append-only. So an entry that replaces another one, or restores a lost one, is written to a
//! second stream. A map in memory says which record counts for which index. Opening a log builds the map: it reads all
//! records since the last purge. A deletion of entries is a record here, too. The ids of the records are written a
//! second time, to the stream of names: damage to one stream is found with the other.

use std::path::{Path, PathBuf};

use lsfs::{Corruption, Env, Record, RecordStream, StreamOptions};

use crate::entry::EntryId;
use crate::error::{EntryFault, Error, Result};
use crate::options::LogOptions;
use crate::override_ids::{self, OverrideMap, OverrideOp, PREFIX_BYTES, Salvage, number_at};

/// The record of the entry that counts for an index.
#[derive(Clone, Debug)]
pub(crate) struct Override {
    stream: RecordStream,
    record: u64,
}

impl Override {
    pub(crate) fn read(&self) -> Result<Record> {
        Ok(self.stream.read(self.record)?)
    }

    /// Whether this is the same record of an index.
    pub(crate) fn is_same(&self, other: &Override) -> bool {
        self.record == other.record
    }

    /// The kind and the payload of the entry in such a record.
    pub(crate) fn split(index: u64, record: &Record) -> Result<(u64, &[u8])> {
        let prefix = record.payload.first_chunk::<PREFIX_BYTES>();
        let fault = EntryFault::Short { field: "replaced index" };
        let prefix = prefix.ok_or(Error::Entry { index, fault })?;
        Ok((number_at(prefix, 8), &record.payload[PREFIX_BYTES..]))
    }
}

/// Encodes the record of an override.
pub(crate) fn record_of(id: EntryId, kind: u64, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + payload.len());
    bytes.extend(id.index.to_le_bytes());
    bytes.extend(kind.to_le_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// The error for a stream that should have records and has none.
fn damaged(path: PathBuf, reason: String) -> Error {
    let damage = Corruption { path, position: 0, records: None, reason };
    Error::Engine(lsfs::Error::Corrupt(Box::new(damage)))
}

/// The two streams. A record and its id have the same number.
#[derive(Clone, Debug)]
pub(crate) struct Streams {
    entries: RecordStream,
    names: RecordStream,
}

impl Streams {
    fn open(env: &Env, dirs: &Directories, options: &LogOptions, create: bool) -> Result<Streams> {
        let open = |dir: &Path| {
            let options = StreamOptions { create, ..options.small_stream() };
            match RecordStream::open_in(env.clone(), dir, options) {
                Err(lsfs::Error::NotFound { path, reason, .. }) if !create => Err(damaged(path, reason)),
                other => Ok(other?),
            }
        };
        Ok(Streams { entries: open(&dirs.entries)?, names: open(&dirs.names)? })
    }

    /// Bytes of the entries on the disk.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.entries.stats().live_bytes
    }

    /// Writes an override; durable on return. Readers see it after [`Overrides::set`].
    pub(crate) fn write(&self, id: EntryId, kind: u64, payload: &[u8]) -> Result<u64> {
        self.append(OverrideOp::Put(id), &record_of(id, kind, payload))
    }

    /// Ends all overrides from an index on; durable on return. The entries themselves must be deleted already.
    pub(crate) fn write_cut(&self, index: u64) -> Result<()> {
        self.append(OverrideOp::CutFrom(index), &index.to_le_bytes())?;
        Ok(())
    }

    /// The id is written second. So an id without its record means that the record is lost.
    fn append(&self, name: OverrideOp, payload: &[u8]) -> Result<u64> {
        let record = self.entries.append(name.type_code(), payload)?;
        let named = self.names.append(name.type_code(), &name.encode())?;
        debug_assert_eq!(record, named, "an id has the number of its record");
        Ok(record)
    }

    /// Whether each record has its id, and each id its record.
    pub(crate) fn is_in_step(&self) -> bool {
        self.entries.next_index() == self.names.next_index()
    }

    /// Whether a failed write has stopped one of the streams.
    pub(crate) fn failure(&self) -> Option<lsfs::Error> {
        self.entries.failure().or_else(|| self.names.failure())
    }

    pub(crate) fn purge_before(&self, record: u64) -> Result<()> {
        self.entries.purge_before(record)?;
        Ok(self.names.purge_before(record)?)
    }

    pub(crate) fn close(&self) -> Result<()> {
        let entries = self.entries.close();
        self.names.close().and(entries).map_err(Error::from)
    }
}

/// The directories of the two streams.
#[derive(Clone, Debug)]
struct Directories {
    entries: PathBuf,
    names: PathBuf,
}

impl Directories {
    fn of(dir: &Path, number: u32) -> Directories {
        let at = |what| dir.join(format!("{what}-{number}"));
        Directories { entries: at("replaced"), names: at("names") }
    }
}

/// All overrides of a log, by index.
#[derive(Debug)]
pub(crate) struct Overrides {
    env: Env,
    dirs: Directories,
    options: LogOptions,
    /// `None` before the first override.
    streams: Option<Streams>,
    current: OverrideMap,
}

impl Overrides {
    fn none(env: &Env, dir: &Path, number: u32, options: &LogOptions) -> Overrides {
        Overrides {
            env: env.clone(),
            dirs: Directories::of(dir, number),
            options: options.clone(),
            streams: None,
            current: OverrideMap::new(),
        }
    }

    /// Opens the streams with this number in the directory of a log, and reads them.
    ///
    /// # Errors
    /// A corruption if they are damaged, or missing although they are expected.
    pub(crate) fn open(
        env: &Env,
        dir: &Path,
        number: u32,
        options: &LogOptions,
        is_expected: bool,
    ) -> Result<Overrides> {
        let mut overrides = Overrides::none(env, dir, number, options);
        if !env.disk.exists(&overrides.dirs.entries) && !is_expected {
            return Ok(overrides);
        }
        let streams = Streams::open(env, &overrides.dirs, options, !is_expected)?;
        let (next, named) = (streams.entries.next_index(), streams.names.next_index());
        if is_expected && next == 0 {
            return Err(damaged(overrides.dirs.entries, "it has no records".to_string()));
        }
        if named > next {
            let reason = format!("its records from {next} to {} are missing", named - 1);
            return Err(damaged(overrides.dirs.entries, reason));
        }
        let mut names = streams.names.iter(..);
        while names.next_record()?.is_some() {}
        let mut cursor = streams.entries.iter(..);
        while let Some(record) = cursor.next_record()? {
            let record = record.into_owned();
            let name = OverrideOp::of_replaced(&record)?;
            override_ids::replay(&mut overrides.current, record.index, name);
            if record.index >= named {
                // The machine stopped between a record and its name.
                streams.names.append(name.type_code(), &name.encode())?;
            }
        }
        overrides.streams = Some(streams);
        Ok(overrides)
    }

    /// Reads what is left of damaged streams. All their indexes are within `reach`.
    pub(crate) fn salvage(env: &Env, dir: &Path, number: u32, reach: Option<(u64, u64)>) -> Result<Salvage> {
        let dirs = Directories::of(dir, number);
        override_ids::salvage(env, &dirs.entries, &dirs.names, reach)
    }

    /// Copies the readable overrides into new streams; durable on return. Records of an earlier attempt are dropped.
    pub(crate) fn renew(
        env: &Env,
        dir: &Path,
        number: u32,
        options: &LogOptions,
        salvage: &Salvage,
    ) -> Result<Overrides> {
        let mut overrides = Overrides::none(env, dir, number, options);
        if let Some(reader) = &salvage.entries {
            let streams = overrides.streams()?;
            overrides.keep(&streams);
            for stream in [&streams.entries, &streams.names] {
                if stream.next_index() > 0 {
                    stream.reset_to(0)?;
                }
            }
            for &(record, id) in salvage.current.values() {
                let payload = reader.read(record)?.payload;
                let name = OverrideOp::Put(id);
                let record = streams.entries.append_buffered(name.type_code(), &payload)?;
                streams.names.append_buffered(name.type_code(), &name.encode())?;
                overrides.set(record, id);
            }
            streams.entries.sync()?;
            streams.names.sync()?;
        }
        Ok(overrides)
    }

    pub(crate) fn place_of(&self, index: u64) -> Option<Override> {
        let &(record, _) = self.current.get(&index)?;
        let stream = self.streams.as_ref()?.entries.clone();
        Some(Override { stream, record })
    }

    pub(crate) fn id_of(&self, index: u64) -> Option<EntryId> {
        self.current.get(&index).map(|&(_, id)| id)
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = u64> {
        self.current.keys().copied()
    }

    /// The indexes of a range that have an override.
    pub(crate) fn within(&self, range: std::ops::Range<u64>) -> impl Iterator<Item = u64> {
        self.current.range(range).map(|(index, _)| *index)
    }

    /// Lowest and highest index with an override.
    pub(crate) fn reach_of(&self) -> Option<(u64, u64)> {
        let (low, _) = self.current.first_key_value()?;
        let (high, _) = self.current.last_key_value()?;
        Some((*low, *high))
    }

    /// The streams; creates them if necessary.
    pub(crate) fn streams(&self) -> Result<Streams> {
        self.opened().map_or_else(|| Streams::open(&self.env, &self.dirs, &self.options, true), Ok)
    }

    /// Keeps what [`Overrides::streams`] has returned. That is a call of its own, so that readers go on while files are made.
    pub(crate) fn keep(&mut self, streams: &Streams) {
        self.streams.get_or_insert_with(|| streams.clone());
    }

    pub(crate) fn opened(&self) -> Option<Streams> {
        self.streams.clone()
    }

    pub(crate) fn set(&mut self, record: u64, id: EntryId) {
        override_ids::replay(&mut self.current, record, OverrideOp::Put(id));
    }

    /// Whether there is an override at or after this index.
    pub(crate) fn reach(&self, index: u64) -> bool {
        self.current.range(index..).next().is_some()
    }

    pub(crate) fn cut_from(&mut self, index: u64) {
        self.current.split_off(&index);
    }

    /// Forgets overrides before an index. If records can be purged now, returns the streams and the first record still
    /// needed.
    pub(crate) fn cut_before(&mut self, index: u64) -> Option<(Streams, u64)> {
        self.current = self.current.split_off(&index);
        let streams = self.streams.as_ref()?;
        let next = streams.entries.next_index();
        let needed = self.current.values().map(|&(record, _)| record).min().unwrap_or(next);
        (needed > streams.entries.first_index()).then(|| (streams.clone(), needed))
    }
}
