//! The mount in a build that has none: on macOS, and with the feature `no-mount`. The API is the same, and every mount is refused.

mod error;

use std::convert::Infallible;
use std::os::fd::{AsFd, BorrowedFd};

use seekfs::SeekFs;
use tokio::runtime::Handle;

use crate::config::MountOptions;
pub use error::MountError;

/// What stands for all namespaces where the name of one is expected.
pub const ALL: &str = "*";

/// A mounted file system. This build cannot create one.
pub struct Mount(Infallible);

impl Mount {
    /// Refuses to mount.
    ///
    /// # Errors
    /// Always [`MountError::Point`].
    pub fn start(
        _fs: &SeekFs,
        options: &MountOptions,
        _passthrough_bytes: u64,
        _runtime: &Handle,
    ) -> Result<Mount, MountError> {
        Err(refusal(options))
    }

    /// What is mounted where, and who answers reads.
    pub fn description(&self) -> &str {
        match self.0 {}
    }
}

impl AsFd for Mount {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self.0 {}
    }
}

pub(crate) fn check_supported(options: &MountOptions) -> Result<(), MountError> {
    Err(refusal(options))
}

fn refusal(options: &MountOptions) -> MountError {
    let reason = "this build cannot mount, which needs Linux and a build without the feature no-mount; \
        read the files with `seekfs get`, or over HTTP or S3";
    MountError::Point { path: options.path.clone(), reason: reason.to_string() }
}
