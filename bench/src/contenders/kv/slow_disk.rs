//! The system's disk, on which each sync takes longer, as on one that is reached over a network.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lsfs::io::{
    Access, DirEntry, Disk, File, FileMap, LockError, LockGuard, OpenMode, SharedPage, WriteSync,
};

const DELAY: Duration = Duration::from_millis(2);

/// A disk or a file whose syncs are slow.
#[derive(Debug)]
pub struct Slow<T: ?Sized>(pub Arc<T>);

fn late<T>(outcome: T) -> T {
    std::thread::sleep(DELAY);
    outcome
}

/// Methods that are left as they are.
macro_rules! passed_on {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) $(-> $outcome:ty)?;)*) => {
        $(fn $name(&self, $($argument: $kind),*) $(-> $outcome)? { self.0.$name($($argument),*) })*
    };
}

impl Disk for Slow<dyn Disk> {
    passed_on! {
        fn create_dir_all(dir: &Path) -> io::Result<()>;
        fn rename(from: &Path, to: &Path) -> io::Result<()>;
        fn remove(path: &Path) -> io::Result<()>;
        fn list(dir: &Path) -> io::Result<Vec<DirEntry>>;
        fn list_dirs(dir: &Path) -> io::Result<Vec<String>>;
        fn remove_dir(dir: &Path) -> io::Result<()>;
        fn exists(path: &Path) -> bool;
        fn lock(path: &Path) -> Result<Box<dyn LockGuard>, LockError>;
        fn is_locked(path: &Path) -> io::Result<bool>;
        fn shared_page(path: &Path, writable: bool) -> io::Result<Box<dyn SharedPage>>;
        fn free_bytes(path: &Path) -> io::Result<u64>;
    }

    fn hold(&self, dir: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(Slow(self.0.hold(dir)?)))
    }

    fn open(&self, path: &Path, mode: OpenMode, unit_bytes: usize) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Slow(self.0.open(path, mode, unit_bytes)?)))
    }

    fn open_cached(&self, path: &Path, mode: OpenMode, unit_bytes: usize) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Slow(self.0.open_cached(path, mode, unit_bytes)?)))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        late(self.0.sync_dir(dir))
    }
}

impl File for Slow<dyn File> {
    passed_on! {
        fn read_at(buf: &mut [u8], position: u64) -> io::Result<usize>;
        fn start_writing(range: Range<u64>);
        fn allocate(len: u64) -> io::Result<()>;
        fn set_len(len: u64) -> io::Result<()>;
        fn release(range: Range<u64>) -> io::Result<()>;
        fn len() -> io::Result<u64>;
        fn unit_bytes() -> usize;
        fn access() -> Access;
        fn path() -> &Path;
        fn is_linked() -> io::Result<bool>;
        fn map(len: u64) -> io::Result<Box<dyn FileMap>>;
        fn map_mut(len: u64) -> io::Result<Box<dyn FileMap>>;
    }

    fn write_at(&self, buf: &[u8], position: u64, sync: WriteSync) -> io::Result<usize> {
        let written = self.0.write_at(buf, position, sync);
        if sync == WriteSync::Durable { late(written) } else { written }
    }

    fn sync(&self) -> io::Result<()> {
        late(self.0.sync())
    }
}
