//! The error of a mount, which builds without one have too.

use std::path::PathBuf;

/// Why nothing was mounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The version cannot be had.
    #[error(transparent)]
    Version(#[from] seekfs::Error),
    /// The directory cannot be a mountpoint.
    #[error("{}: {reason}", path.display())]
    Point {
        /// The directory.
        path: PathBuf,
        /// Why not, and what to do.
        reason: String,
    },
    /// Another process serves it.
    #[error("{0} is mounted already; unmount it first with: fusermount3 -u {0}")]
    Busy(String),
    /// The system refuses.
    #[error("could not mount {}: {reason}; a mount needs /dev/fuse, and root or fusermount3 (the package fuse3)", path.display())]
    System {
        /// The directory.
        path: PathBuf,
        /// What the system says.
        reason: String,
    },
}
