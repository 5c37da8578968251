//! Keeps the number of inodes small, although a bucket may have any number of objects.
//!
//! This process must remember each inode that the kernel knows. By itself the kernel forgets them only when memory is short;
//! since Linux 6.18 it can be asked to.

use std::sync::Arc;
use std::time::Duration;

use fuser::Notifier;

use super::filesystem::Files;

const INODES_MAX: usize = 100_000;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Runs until the mount ends, or the kernel refuses.
pub(super) async fn keep_few(files: Arc<Files>, notifier: Notifier) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let surplus = files.inodes().beyond(INODES_MAX);
        for inodes in surplus.chunks(1024) {
            // Unlike the invalidation of an entry, this waits for no lock that a request may hold.
            if notifier.prune(inodes).is_err() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}
