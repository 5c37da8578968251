//! What tells a file from a copy of it, and from an earlier version of itself.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::sys::mount_id;

/// Where a file comes from. See [`Disk::provenance`](crate::Disk::provenance).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Provenance {
    /// Differs in a copy of the file. A reboot, a rename and a snapshot keep it.
    pub file_id: u64,
    /// Differs after a reboot, and after the file system was mounted again. `None` if the file system can be rolled back while it is
    /// mounted, like ZFS and NFS, and with the portable backend.
    pub mount_id: Option<u64>,
    /// The time of the last write, in milliseconds since 1970, if the disk keeps it.
    pub modified_ms: Option<u64>,
    /// Whether the file's times, owner, mode or name were set after its last write, as `cp -a`, `tar` and `rsync` do.
    pub is_touched: bool,
}

impl Provenance {
    pub(crate) fn of(file: &fs::File, rolls_back_mounted: bool) -> io::Result<Provenance> {
        let about = file.metadata()?;
        let since_1970 = |time: io::Result<SystemTime>| time.ok()?.duration_since(UNIX_EPOCH).ok();
        let birth_ns = since_1970(about.created()).unwrap_or_default().as_nanos() as u64;
        Ok(Provenance {
            // A new file often gets the inode of one that was just removed.
            file_id: about.ino().rotate_left(32) ^ birth_ns,
            mount_id: if rolls_back_mounted { None } else { mount_id(file, about.dev()) },
            modified_ms: since_1970(about.modified()).map(|time| time.as_millis() as u64),
            is_touched: (about.ctime(), about.ctime_nsec()) != (about.mtime(), about.mtime_nsec()),
        })
    }
}
