//! The mount: versions or a bucket as a read-only file system. docs/semantics.md says what it promises.
//!
//! `point` checks the directory, `shown` knows which versions are shown, `inodes` what the kernel knows of them, and `requests`
//! answers the kernel from `filesystem`. `hot` has copies of files that the kernel reads by itself.
//!
//! **Invariants.** An inode stands for a path and its content, so the kernel's cache of it is never out of date. No thread that takes the
//! kernel's requests waits for the store, and this process never uses its own mount.

mod error;
mod filesystem;
mod hot;
mod inodes;
mod listing;
mod point;
mod prune;
mod requests;
mod shown;

use std::io::{self, PipeReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;

use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use seekfs::SeekFs;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::config::MountOptions;
pub use error::MountError;
use filesystem::Files;
use hot::HotFiles;
use point::MountPoint;
use requests::Requests;
use shown::Shown;

/// What stands for all namespaces where the name of one is expected.
pub const ALL: &str = "*";
/// The kernel reads this far ahead, in requests of 1 MiB at most. A fault in a mapping reads as much around itself.
const READ_AHEAD_KIB: u32 = 1024;
/// Threads that take the kernel's requests.
const THREADS_MAX: usize = 8;

/// A mounted file system. It is unmounted on drop, also under readers: what they have open fails from then on.
pub struct Mount {
    /// The number that the kernel has given it, as in `0:52`.
    device: Option<String>,
    files: Arc<Files>,
    unmounter: SessionUnmounter,
    /// Ends when the kernel has no more requests.
    ended: PipeReader,
    upkeep: Option<JoinHandle<()>>,
    description: String,
}

impl Mount {
    /// Mounts, and returns when the tree is there. Copies of hot files may take `passthrough_bytes` beside the disk cache. It must not be
    /// called by a thread of the runtime.
    ///
    /// # Errors
    /// If there is no such version, or the directory cannot be used.
    pub fn start(
        fs: &SeekFs,
        options: &MountOptions,
        passthrough_bytes: u64,
        runtime: &Handle,
    ) -> Result<Mount, MountError> {
        let point = MountPoint::find(&options.path)?;
        let turn = point.prepare()?;
        let shown = Arc::new(runtime.block_on(Shown::new(fs, options))?);
        let files = Arc::new(Files::new(fs, Arc::clone(&shown), options, runtime.clone()));
        let refused = |error: io::Error| MountError::System {
            path: point.path().to_path_buf(),
            reason: error.to_string().trim().to_string(),
        };
        let cache = place_for_copies(fs, passthrough_bytes);
        let requests = Requests { files: Arc::clone(&files), cache: cache.clone().ok() };
        let mut session = Session::new(requests, point.path(), &config_of(options)).map_err(refused)?;
        let device = point.device();
        drop(turn);
        if let Some(device) = &device {
            // Only root may, and without it reads are smaller.
            let _refused =
                std::fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB.to_string());
        }
        let hot = cache.and_then(|dir| HotFiles::new(dir, passthrough_bytes, session.as_fd()));
        let reads = match hot {
            Ok(hot) => {
                files.pass_through(hot);
                "the kernel reads hot files by itself (passthrough)".to_string()
            }
            Err(reason) => format!("this process answers all reads: {reason}"),
        };
        let upkeep = match shown.bucket {
            Some(_) => Some(runtime.spawn(prune::keep_few(Arc::clone(&files), session.notifier()))),
            None => options.follow.then(|| runtime.spawn(Arc::clone(&shown).follow(session.notifier()))),
        };
        let (unmounter, (ended, running)) = (session.unmount_callable(), io::pipe().map_err(refused)?);
        let run = move || {
            if let Err(error) = session.run() {
                tracing::warn!(%error, "the mount has ended");
            }
            drop(running);
        };
        std::thread::Builder::new().name("seekfs-mount".to_string()).spawn(run).map_err(refused)?;
        let description = format!("{} at {}; {reads}", shown.describe(), point.path().display());
        Ok(Mount { device, files, unmounter, ended, upkeep, description })
    }

    /// What is mounted where, and who answers reads.
    pub fn description(&self) -> &str {
        &self.description
    }
}

/// Fails in a build without the mount.
pub(crate) fn check_supported(_options: &MountOptions) -> Result<(), MountError> {
    Ok(())
}

/// Where copies of hot files can be, or why there are none.
fn place_for_copies(fs: &SeekFs, passthrough_bytes: u64) -> Result<PathBuf, String> {
    match &fs.options().disk {
        _ if passthrough_bytes == 0 => Err("cache.passthrough_gib is 0".to_string()),
        Some((dir, _)) => Ok(dir.clone()),
        None => Err("there is no disk cache (--cache-l2-segment-path)".to_string()),
    }
}

fn config_of(options: &MountOptions) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::RO,
        MountOption::DefaultPermissions,
        // `mount -a` knows by this name that its line of fstab is done.
        MountOption::FSName(options.ns.as_deref().unwrap_or(ALL).replace([',', '\\'], "_")),
        MountOption::CUSTOM(format!("subtype={}", point::SUBTYPE)),
    ];
    config.mount_options.extend(options.noexec.then_some(MountOption::NoExec));
    config.acl = if options.allow_other { SessionACL::All } else { SessionACL::Owner };
    config.n_threads =
        Some(std::thread::available_parallelism().map_or(2, usize::from).clamp(2, THREADS_MAX));
    // They share one descriptor. qemu lacks the ioctl of `clone_fd`, and the mount would end at once.
    config
}

/// It becomes readable when somebody else has unmounted.
impl AsFd for Mount {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ended.as_fd()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.upkeep.iter().for_each(JoinHandle::abort);
        self.files.close();
        let has_ended =
            poll(&mut [PollFd::new(&self.ended, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
        let removed = self.device.as_deref().map(|device| point::remove(device, has_ended));
        // Without the table of mounts, it is where it was.
        if !matches!(removed, Some(Ok(())))
            && let Err(error) = self.unmounter.unmount()
        {
            tracing::warn!(%error, "could not unmount {}", self.description);
        }
    }
}
