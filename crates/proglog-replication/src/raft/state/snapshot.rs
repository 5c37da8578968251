//! Snapshots: a state with its last entry and its configuration. docs/format.md has their bytes.

use std::io::{self, Read};

use lsfs_raft::{FieldReader, FieldWriter, RaftLog, SnapshotMeta, StateFault};

use crate::raft::configuration::Configuration;
use crate::raft::entry::{LogId, LoggedConfiguration, log_id};

pub(crate) struct Snapshot {
    pub(crate) last: Option<LogId>,
    pub(crate) configuration: LoggedConfiguration,
    pub(crate) state: Vec<u8>,
}

/// Damage becomes invalid data.
pub(crate) fn io_error(error: lsfs_raft::Error) -> io::Error {
    io::Error::new(
        if error.is_corruption() { io::ErrorKind::InvalidData } else { io::ErrorKind::Other },
        error,
    )
}

impl Snapshot {
    /// Reads the current snapshot of a log, if it has one.
    pub(crate) fn read(log: &RaftLog) -> io::Result<Option<Snapshot>> {
        let mut reader = match log.read_snapshot() {
            Err(lsfs_raft::Error::NoSnapshot) => return Ok(None),
            reader => reader.map_err(io_error)?,
        };
        let (configuration, mut state) = (configuration_of(reader.meta())?, Vec::new());
        reader.read_to_end(&mut state)?;
        Ok(Some(Snapshot { last: reader.meta().last.map(LogId::from), configuration, state }))
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        let (LoggedConfiguration { id, members }, mut about) = (&self.configuration, FieldWriter::default());
        about.put_u32(id.is_some().into());
        id.map_or([0; 3], |id| [id.index, id.term, 0]).into_iter().for_each(|number| about.put_u64(number));
        SnapshotMeta {
            last: self.last.map(LogId::into),
            about: [about.into_bytes(), members.encode()].concat(),
        }
    }
}

pub(crate) fn configuration_of(meta: &SnapshotMeta) -> io::Result<LoggedConfiguration> {
    const FIELD: &str = "entry of the configuration";
    let decode = || {
        let mut about = FieldReader::new(&meta.about);
        let (has_id, index, term, _leader) =
            (about.truth(FIELD)?, about.u64(FIELD)?, about.u64(FIELD)?, about.u64(FIELD)?);
        Ok(LoggedConfiguration {
            id: has_id.then(|| log_id(term, index)),
            members: Configuration::take_rest(about)?,
        })
    };
    decode().map_err(|fault: StateFault| io::Error::new(io::ErrorKind::InvalidData, fault))
}
