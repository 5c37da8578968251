//! The real disk, with a page cache that loses pages only when the engine asks for it.
//!
//! Proactive reclaim (DAMON) evicts unmapped pages at any time, however much memory is free. So this disk keeps mapped
//! whatever is read or written through the page cache. `mlock` would need a higher limit than most users have.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use lsfs::Env;
use lsfs::io::{
    Access, DirEntry, Disk, File, FileMap, LockError, LockGuard, MapAdvice, OpenMode, OsDisk, Provenance,
    SharedPage, WriteSync,
};

/// Mappings by inode.
type Pins = Arc<Mutex<HashMap<u64, Vec<Box<dyn FileMap>>>>>;

#[derive(Clone, Debug)]
pub(super) struct PinningDisk {
    inner: Arc<dyn Disk>,
    pins: Pins,
}

#[derive(Debug)]
struct PinningFile {
    inner: Arc<dyn File>,
    inode: u64,
    pins: Pins,
}

impl PinningDisk {
    pub(super) fn new(disk: OsDisk) -> Self {
        PinningDisk { inner: Arc::new(disk), pins: Pins::default() }
    }

    pub(super) fn env(&self) -> Env {
        Env { disk: Arc::new(self.clone()), ..Env::default() }
    }

    pub(super) fn unpin_all(&self) {
        self.pins.lock().unwrap().clear();
    }

    fn wrap(&self, inner: Arc<dyn File>) -> io::Result<Arc<dyn File>> {
        let inode = std::fs::metadata(inner.path())?.ino();
        Ok(Arc::new(PinningFile { inner, inode, pins: Arc::clone(&self.pins) }))
    }
}

impl PinningFile {
    fn pin(&self, position: u64, count: usize) -> io::Result<usize> {
        if self.inner.access() == Access::Buffered && count > 0 {
            let end = position + count as u64;
            let map = self.inner.map(end)?;
            // No readahead: pinning must not cache more than the engine did.
            map.advise(MapAdvice::Random);
            assert!(map.is_readable(position..end));
            self.pins.lock().unwrap().entry(self.inode).or_default().push(map);
        }
        Ok(count)
    }
}

/// Passes methods on to `self.inner`.
macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($argument: $kind),*) $(-> $result)? {
            self.inner.$name($($argument),*)
        })*
    };
}

impl Disk for PinningDisk {
    fn hold(&self, dir: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(PinningDisk { inner: self.inner.hold(dir)?, pins: Arc::clone(&self.pins) }))
    }

    fn open(&self, path: &Path, mode: OpenMode, unit_bytes: usize) -> io::Result<Arc<dyn File>> {
        let file = self.wrap(self.inner.open(path, mode, unit_bytes)?)?;
        // `OsDisk` has dropped the cached pages in these cases, except for the pinned ones.
        if mode == OpenMode::Write || file.access() == Access::Buffered {
            file.drop_cached(0..file.len()?);
        }
        Ok(file)
    }

    fn open_cached(&self, path: &Path, mode: OpenMode, unit_bytes: usize) -> io::Result<Arc<dyn File>> {
        self.wrap(self.inner.open_cached(path, mode, unit_bytes)?)
    }

    forward! {
        create_dir_all(dir: &Path) -> io::Result<()>;
        rename(from: &Path, to: &Path) -> io::Result<()>;
        remove(path: &Path) -> io::Result<()>;
        list(dir: &Path) -> io::Result<Vec<DirEntry>>;
        list_dirs(dir: &Path) -> io::Result<Vec<String>>;
        remove_dir(dir: &Path) -> io::Result<()>;
        exists(path: &Path) -> bool;
        sync_dir(dir: &Path) -> io::Result<()>;
        lock(path: &Path) -> Result<Box<dyn LockGuard>, LockError>;
        is_locked(path: &Path) -> io::Result<bool>;
        shared_page(path: &Path, writable: bool) -> io::Result<Box<dyn SharedPage>>;
        free_bytes(path: &Path) -> io::Result<u64>;
        total_bytes(path: &Path) -> io::Result<u64>;
        cache_id(path: &Path) -> io::Result<u64>;
        provenance(path: &Path) -> io::Result<Provenance>;
    }
}

impl File for PinningFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.pin(position, self.inner.read_at(buf, position)?)
    }

    fn write_at(&self, buf: &[u8], position: u64, sync: WriteSync) -> io::Result<usize> {
        self.pin(position, self.inner.write_at(buf, position, sync)?)
    }

    fn drop_cached(&self, range: Range<u64>) {
        self.pins.lock().unwrap().remove(&self.inode);
        self.inner.drop_cached(range);
    }

    forward! {
        read_from_device_at(buf: &mut [u8], position: u64) -> io::Result<usize>;
        read_from_memory_at(buf: &mut [u8], position: u64) -> io::Result<Option<usize>>;
        sync() -> io::Result<()>;
        start_writing(range: Range<u64>);
        expect_scan();
        allocate(len: u64) -> io::Result<()>;
        set_len(len: u64) -> io::Result<()>;
        release(range: Range<u64>) -> io::Result<()>;
        len() -> io::Result<u64>;
        unit_bytes() -> usize;
        access() -> Access;
        path() -> &Path;
        is_linked() -> io::Result<bool>;
        map(len: u64) -> io::Result<Box<dyn FileMap>>;
        map_mut(len: u64) -> io::Result<Box<dyn FileMap>>;
    }
}
