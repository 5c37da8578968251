//! A disk that a test can fill.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

/// A small file system of its own, in memory. It is unmounted on drop.
pub struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts it with a size such as `24m`. Says why not on standard error if that is impossible here.
    ///
    /// # Panics
    /// If there is no room for an empty directory.
    pub fn mount(size: &str) -> Option<SmallDisk> {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let options = CString::new(format!("size={size}")).expect("a size has no zeros");
        match mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), options.as_c_str()) {
            Ok(()) => Some(SmallDisk(dir)),
            Err(error) => {
                crate::skip(&format!("cannot mount a tmpfs here ({error}); this test needs to be root"));
                None
            }
        }
    }

    /// A path in it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Gives it another size.
    ///
    /// # Panics
    /// If it has more in it.
    pub fn remount(&self, is_read_only: bool, size: &str) {
        let flags = if is_read_only { MountFlags::RDONLY } else { MountFlags::empty() };
        mount_remount(self.0.path(), flags, format!("size={size}")).expect("it can be mounted again");
    }

    /// Takes all the room that is left.
    ///
    /// # Panics
    /// If that does not fill it.
    pub fn fill(&self, name: &str) {
        let mut file = File::create(self.path(name)).expect("a file can be made");
        for size in [1 << 20, 4096, 1] {
            while file.write_all(&vec![7; size]).is_ok() {}
        }
        let full = file.write_all(b"1").map_err(|error| error.kind());
        assert_eq!(full, Err(io::ErrorKind::StorageFull));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = unmount(self.0.path(), UnmountFlags::DETACH);
        unmounted.unwrap_or_else(|error| eprintln!("could not unmount {:?}: {error}", self.0.path()));
    }
}
