//! Deprecated names.

use crate::codec::{FrameHeader, FrameIdentity};
use crate::{Clerk, Result, SegmentSet};

impl Clerk {
    /// Another name of [`Clerk::wake`].
    #[deprecated(note = "use `wake`")]
    pub fn kick(&self) {
        self.wake();
    }
}

impl FrameHeader {
    /// Another name of [`FrameHeader::set_sync_marker`].
    #[deprecated(note = "use `set_sync_marker`")]
    pub fn set_witness(target: &mut [u8], identity: &FrameIdentity, position: u64) {
        FrameHeader::set_sync_marker(target, identity, position);
    }
}

impl SegmentSet {
    /// Reads a segment from a position on into the page cache, and returns up to where. The rest of an active segment is
    /// in the memory of this process. This only affects speed.
    ///
    /// # Errors
    /// [`Error::Gone`](crate::Error::Gone) if the segment was reclaimed.
    #[deprecated(note = "use `prefetch` and `load_missed`")]
    pub fn load_from(&self, segment: u32, position: u32) -> Result<u32> {
        Ok(self.writer().segment(segment)?.load_from(position.into()) as u32)
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "these names are what is tested")]
mod tests {
    use std::io::{self, ErrorKind};
    use std::path::Path;
    use std::sync::Arc;

    use crate::codec::{FrameHeader, FrameIdentity, FrameLayout, piece_checksums};
    use crate::io::{DirEntry, Disk, File, LockError, LockGuard, OpenMode, SharedPage, SimDisk, SimRuntime};
    use crate::{
        Clerk, Durability, Env, Error, Log, LogOptions, RecordStream, SegmentSet, SetOptions, StoreKind,
        StreamOptions,
    };

    const DIR: &str = "/data";

    /// A disk with only the required methods, which locks nothing but files.
    #[derive(Debug)]
    struct PlainDisk(SimDisk);

    impl Disk for PlainDisk {
        fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
            self.0.create_dir_all(dir)
        }
        fn open(&self, path: &Path, mode: OpenMode, unit_bytes: usize) -> io::Result<Arc<dyn File>> {
            self.0.open(path, mode, unit_bytes)
        }
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.0.rename(from, to)
        }
        fn remove(&self, path: &Path) -> io::Result<()> {
            self.0.remove(path)
        }
        fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
            self.0.list(dir)
        }
        fn exists(&self, path: &Path) -> bool {
            self.0.exists(path)
        }
        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            self.0.sync_dir(dir)
        }
        fn lock(&self, path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
            if self.0.list(path).is_ok() {
                return Err(LockError::Io(ErrorKind::IsADirectory.into()));
            }
            self.0.lock(path)
        }
        fn is_locked(&self, path: &Path) -> io::Result<bool> {
            self.0.is_locked(path)
        }
        fn shared_page(&self, path: &Path, writable: bool) -> io::Result<Box<dyn SharedPage>> {
            self.0.shared_page(path, writable)
        }
        fn free_bytes(&self, path: &Path) -> io::Result<u64> {
            self.0.free_bytes(path)
        }
    }

    fn plain_env() -> Env {
        Env { disk: Arc::new(PlainDisk(SimDisk::new(1))), runtime: Arc::new(SimRuntime::always_inline(1)) }
    }

    #[test]
    fn a_disk_with_only_the_required_methods_keeps_a_log_with_one_writer() {
        for store in [StoreKind::Block, StoreKind::Mmap] {
            let env = plain_env();
            let options = LogOptions { store, segment_bytes: 1 << 20, ..LogOptions::default() };
            let open = || Log::open_in(env.clone(), DIR, options.clone());
            let log = open().unwrap();
            assert_eq!(log.append(0, b"kept").unwrap(), 0);
            assert!(matches!(open(), Err(Error::Locked { .. })), "{store:?}");
            log.close().unwrap();
            assert_eq!(open().unwrap().read(0).unwrap().payload, b"kept");
        }
    }

    #[test]
    fn such_a_disk_refuses_what_it_cannot_do_and_removes_nothing() {
        let (env, dir) = (plain_env(), Path::new(DIR));
        RecordStream::open_in(env.clone(), dir, StreamOptions::default()).unwrap().close().unwrap();
        let files = env.disk.list(dir).unwrap().len();
        assert_eq!(env.disk.hold(dir).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(env.disk.list_dirs(dir).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(env.disk.remove_dir(dir).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(env.disk.remove_dir_all(dir).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(env.disk.list(dir).unwrap().len(), files);
        assert!(Arc::ptr_eq(&env.hold(dir).unwrap().disk, &env.disk));
    }

    #[test]
    fn kick_has_a_clerk_read_new_records() {
        let env = plain_env();
        let stream = RecordStream::open_in(env.clone(), DIR, StreamOptions::default()).unwrap();
        let clerk = Clerk::start_in(env, DIR).unwrap();
        stream.append(0, b"new").unwrap();
        assert_eq!(clerk.report().held, 0..0);
        clerk.kick();
        assert_eq!(clerk.report().held, 0..1);
    }

    #[test]
    fn set_witness_makes_a_sync_marker() {
        let identity = FrameIdentity::new(7, 1 << 20, FrameLayout::Aligned);
        let header =
            FrameHeader { more: false, sync_marker: false, footer: false, kind: 1, epoch: 0, body_bytes: 4 };
        let mut bytes = vec![0; identity.layout.header_bytes(4)];
        header.encode(&mut bytes, &identity, 4096, piece_checksums(b"body"));
        FrameHeader::set_witness(&mut bytes, &identity, 4096);
        assert_eq!(
            FrameHeader::decode(&bytes, &identity, 4096),
            Ok(FrameHeader { sync_marker: true, ..header })
        );
    }

    #[test]
    fn load_from_ends_with_the_entries_of_a_sealed_segment() {
        let dir = tempfile::tempdir().unwrap();
        let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
        let pointer = set.append(0, &[7; 1000], Durability::Buffer).unwrap();
        set.seal().unwrap();
        let end = set.load_from(pointer.segment, 0).unwrap();
        assert_eq!(u64::from(end), pointer.end());
        assert_eq!(set.load_from(pointer.segment, end).unwrap(), end);
        assert!(matches!(set.load_from(99, 0), Err(Error::Gone { .. })));
    }

    #[test]
    fn prefetch_takes_collections_and_iterators_that_cannot_be_cloned() {
        let set = SegmentSet::open_in(plain_env(), DIR, SetOptions::default()).unwrap();
        let pointer = set.append(0, b"entry", Durability::Buffer).unwrap();
        let places = vec![(pointer.segment, pointer.position), (99, 0)];
        let mut taken = 0;
        set.prefetch(places.iter().copied().inspect(|_| taken += 1));
        assert_eq!(taken, 2);
        set.prefetch(places);
    }
}
