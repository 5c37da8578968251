//! Copies of hot files, which the kernel reads without this process (passthrough).
//!
//! A file is hot when it is opened again after as many bytes as it has were read of it. It is then written out from the caches, and its
//! hash compared. The copy has no name, so nobody cuts it, and it is gone with the process.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fuser::{BackingId, INodeNo, ReplyOpen};
use futures_util::StreamExt;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, getrlimit};
use seekfs::OpenFile;
use seekfs::layout::FileHash;
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// A smaller file is one request anyway.
const FILE_BYTES_MIN: u64 = 1 << 20;
/// Each copy holds a descriptor until it is first opened. They take at most this part of those that the process may have.
const DESCRIPTORS_PART: u64 = 8;
/// A copy makes room for another one when it was not opened for this long. So a set of files that is larger than the budget is not copied
/// round after round.
const IDLE_TIME: Duration = Duration::from_secs(600);
/// What `statfs` says of overlayfs.
const OVERLAY: u64 = 0x794c_7630;

/// The copies of a mount.
pub(super) struct HotFiles {
    dir: PathBuf,
    budget_bytes: u64,
    copies: Mutex<Copies>,
    /// One file is written at a time.
    writing: Semaphore,
}

#[derive(Default)]
struct Copies {
    /// By inode and content: the kernel may forget an inode, and another file get its number.
    of: HashMap<(INodeNo, FileHash), HotFile>,
    bytes: u64,
    unopened: usize,
    searched_at: Option<Instant>,
}

struct HotFile {
    state: State,
    bytes: u64,
    opened_at: Instant,
}

enum State {
    Writing,
    Written(File),
    /// The kernel has it.
    Backing(Arc<BackingId>),
    /// It is tried again when it has made room.
    Failed,
}

/// How many layers of file systems the mount is, with the one below. At two, no overlay can be put on top of it.
pub(super) fn stack_depth(dir: &Path) -> u32 {
    1 + u32::from(rustix::fs::statfs(dir).is_ok_and(|about| u64::try_from(about.f_type) == Ok(OVERLAY)))
}

fn nameless(dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(rustix::fs::open(dir, flags, Mode::RUSR)?.into())
}

impl HotFiles {
    /// Tries whether the kernel takes a file of a directory for the mount with this device, or says why not.
    pub(super) fn new(dir: PathBuf, budget_bytes: u64, device: BorrowedFd<'_>) -> Result<HotFiles, String> {
        let empty = nameless(&dir).map_err(|error| format!("{} takes no copies: {error}", dir.display()))?;
        let refused = |error| format!("passthrough needs CAP_SYS_ADMIN and Linux 6.9: {error}");
        BackingId::create_raw(device, empty).map_err(refused)?;
        Ok(HotFiles { dir, budget_bytes, copies: Mutex::default(), writing: Semaphore::new(1) })
    }

    fn copies(&self) -> MutexGuard<'_, Copies> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The copy of a file that is being opened, if there is one.
    pub(super) fn backing(
        &self,
        inode: INodeNo,
        file: &OpenFile,
        reply: &ReplyOpen,
    ) -> Option<Arc<BackingId>> {
        let Copies { of, unopened, .. } = &mut *self.copies();
        let copy = of.get_mut(&(inode, file.about().hash))?;
        if let State::Written(written) = &copy.state {
            copy.state =
                reply.open_backing(written).map_or(State::Failed, |backing| State::Backing(backing.into()));
            *unopened -= 1;
        }
        let State::Backing(backing) = &copy.state else { return None };
        copy.opened_at = Instant::now();
        Some(Arc::clone(backing))
    }

    /// Begins to copy a file that is being opened, if it is hot and there is room.
    pub(super) fn consider(self: &Arc<Self>, inode: INodeNo, file: &OpenFile, served: u64, runtime: &Handle) {
        let (key, bytes) = ((inode, file.about().hash), file.about().size);
        if bytes < FILE_BYTES_MIN || served < bytes {
            return;
        }
        let mut copies = self.copies();
        if copies.of.contains_key(&key) || !copies.make_room(bytes, self.budget_bytes) {
            return;
        }
        copies.of.insert(key, HotFile { state: State::Writing, bytes, opened_at: Instant::now() });
        (copies.bytes, copies.unopened) = (copies.bytes + bytes, copies.unopened + 1);
        let (hot, file) = (Arc::clone(self), file.clone());
        runtime.spawn(async move {
            let _turn = hot.writing.acquire().await;
            let (written, path) = (hot.write(&file).await, &file.about().path);
            let Copies { of, unopened, .. } = &mut *hot.copies();
            let Some(copy) = of.get_mut(&key) else { return };
            copy.state = match written {
                Ok(written) => {
                    tracing::info!("{path} is hot: the kernel will read it by itself");
                    State::Written(written)
                }
                Err(error) => {
                    tracing::warn!(%error, "{path} is hot, and could not be copied");
                    *unopened -= 1;
                    State::Failed
                }
            };
        });
    }

    async fn write(&self, file: &OpenFile) -> io::Result<File> {
        let (about, free) = (file.about(), rustix::fs::statvfs(&self.dir)?);
        // The disk cache matters more.
        if free.f_bavail.saturating_mul(free.f_frsize) / 2 < about.size {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // An object of a bucket has no pages, and no hash of its bytes.
        let (mut copy, mut hash) = (nameless(&self.dir)?, (!about.pages.is_empty()).then(Sha256::new));
        let mut steps = Box::pin(file.read(0..about.size).chunks(32));
        while let Some(pieces) = steps.next().await {
            let write = move || {
                let pieces = pieces.into_iter().collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
                // In one write, so that the system keeps it in large pages.
                let bytes = pieces.concat();
                hash.iter_mut().for_each(|hash| hash.update(&bytes));
                copy.write_all(&bytes).map(|()| (copy, hash))
            };
            (copy, hash) = tokio::task::spawn_blocking(write).await??;
        }
        if hash.is_some_and(|hash| FileHash(hash.finalize().into()) != about.hash) {
            return Err(io::Error::other("its bytes have another hash than its version says"));
        }
        // A write that fails later would leave other bytes, and nobody verifies them again.
        tokio::task::spawn_blocking(move || copy.sync_data().map(|()| copy)).await?
    }
}

impl Copies {
    /// Whether one more copy fits, once idle ones are gone.
    fn make_room(&mut self, bytes: u64, budget_bytes: u64) -> bool {
        let unopened_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_PART;
        let fits =
            |copies: &Copies| copies.bytes + bytes <= budget_bytes && (copies.unopened as u64) < unopened_max;
        if !fits(self) && self.searched_at.is_none_or(|at| at.elapsed() > IDLE_TIME / 100) {
            self.searched_at = Some(Instant::now());
            self.of.retain(|_, copy| match &copy.state {
                State::Writing => true,
                State::Backing(backing) if Arc::strong_count(backing) > 1 => true,
                _ => copy.opened_at.elapsed() < IDLE_TIME,
            });
            let is_unopened = |copy: &&HotFile| matches!(copy.state, State::Writing | State::Written(_));
            self.unopened = self.of.values().filter(is_unopened).count();
            self.bytes = self.of.values().map(|copy| copy.bytes).sum();
        }
        fits(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_idle_copies_make_room() {
        let Some(long_ago) = Instant::now().checked_sub(2 * IDLE_TIME) else { return };
        let mut copies = Copies { bytes: 30, unopened: 1, ..Copies::default() };
        let states = [(State::Writing, long_ago), (State::Failed, long_ago), (State::Failed, Instant::now())];
        for (number, (state, opened_at)) in (2..).zip(states) {
            copies.of.insert((INodeNo(number), FileHash([0; 32])), HotFile { state, bytes: 10, opened_at });
        }
        assert!(copies.make_room(5, 35) && copies.of.len() == 3);
        assert!(copies.make_room(15, 35) && copies.bytes == 20);
        assert!(!copies.make_room(16, 35));
    }
}
