//! Deprecated names.

use crate::{RaftLog, Result, SnapshotMeta};

impl RaftLog {
    /// The snapshot whose interrupted transfer [`RaftLog::receive_snapshot`] would continue.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped).
    #[deprecated(
        note = "`receive_snapshot` continues a transfer by itself, and `SnapshotWriter::position` says where"
    )]
    pub fn incoming_snapshot(&self) -> Result<Option<SnapshotMeta>> {
        Ok(self.handle()?.shared.view().state.incoming.as_ref().map(|snapshot| snapshot.meta.clone()))
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "these names are what is tested")]
mod tests {
    use crate::{EntryId, Error, LogOptions, RaftLog, SnapshotMeta};

    #[test]
    fn incoming_snapshot_names_a_transfer_until_it_is_installed() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RaftLog::open(dir.path(), LogOptions::default()).unwrap();
        let last = Some(EntryId { index: 5, term: 2, leader: 1 });
        let meta = SnapshotMeta { last, about: b"members".to_vec() };

        let log = open();
        assert_eq!(log.incoming_snapshot().unwrap(), None);
        drop(log.receive_snapshot(meta.clone()).unwrap());
        log.stop().unwrap();
        assert!(matches!(log.incoming_snapshot(), Err(Error::Stopped { .. })));

        let log = open();
        assert_eq!(log.incoming_snapshot().unwrap(), Some(meta.clone()));
        log.receive_snapshot(meta).unwrap().install().unwrap();
        assert_eq!(log.incoming_snapshot().unwrap(), None);
    }
}
