//! Keeps the number of inodes small, although a bucket may have any number of objects.
//!
//! This process must remember each inode that the kernel knows. By itself the kernel forgets them only when memory is short;
//! since Linux 6.18 it can be asked to.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use super::filesystem::Files;

const INODES_MAX: usize = 100_000;
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// `FUSE_NOTIFY_PRUNE`, which `fuser` lacks. Unlike the invalidation of an entry, it waits for no lock that a request may hold.
const PRUNE: u32 = 9;

/// Runs until the mount with this device ends, or the kernel refuses.
pub(super) async fn keep_few(files: Arc<Files>, device: OwnedFd) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let surplus = files.inodes().beyond(INODES_MAX);
        for inodes in surplus.chunks(1024) {
            if rustix::io::write(&device, &notification(inodes)).is_err() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}

/// `fuse_out_header`, `fuse_notify_prune_out`, and the numbers.
#[allow(clippy::host_endian_bytes, reason = "it is for the kernel of this machine")]
fn notification(inodes: &[u64]) -> Vec<u8> {
    let count = inodes.len() as u32;
    let head = [32 + 8 * count, PRUNE, 0, 0, count, 0, 0, 0].into_iter().flat_map(u32::to_ne_bytes);
    head.chain(inodes.iter().copied().flat_map(u64::to_ne_bytes)).collect()
}
