//! Small write buffers that all streams of a process share. Aligned memory is slow to allocate, and a thousand streams
//! cannot each keep their own.

use std::sync::{Mutex, MutexGuard, PoisonError};

use lsfs_io::AlignedBuf;

const SMALLEST_BYTES: usize = 4 << 10;
/// The most that is kept of each size.
const KEPT_BYTES: usize = 2 << 20;
/// Free buffers of 4 to 128 KiB, by the power of two.
static FREE: [Mutex<Vec<AlignedBuf>>; 6] = [const { Mutex::new(Vec::new()) }; 6];

fn free_of(bytes: usize) -> Option<MutexGuard<'static, Vec<AlignedBuf>>> {
    let free =
        FREE.get((bytes / SMALLEST_BYTES).checked_ilog2()? as usize).filter(|_| bytes.is_power_of_two())?;
    Some(free.lock().unwrap_or_else(PoisonError::into_inner))
}

/// A buffer with any bytes in it.
pub(crate) fn take(bytes: usize) -> AlignedBuf {
    free_of(bytes).and_then(|mut free| free.pop()).unwrap_or_else(|| AlignedBuf::zeroed(bytes))
}

pub(crate) fn give_back(buffer: AlignedBuf) {
    if let Some(mut free) = free_of(buffer.len()).filter(|free| free.len() * buffer.len() < KEPT_BYTES) {
        free.push(buffer);
    }
}
