//! Small buffers that all streams of a process share. Aligned memory is slow to allocate, and a thousand streams
//! cannot each keep their own.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use lsfs_io::AlignedBuf;

const SMALLEST_BYTES: usize = 4 << 10;
/// Sizes are the powers of two from 4 to 128 KiB. A larger buffer may be a piece of a huge page, and keep all of that.
const SIZES: usize = 6;
/// The most that is kept of all sizes together.
const KEPT_BYTES: usize = 12 << 20;

static POOL: Mutex<Pool> = Mutex::new(Pool::new());

struct Pool {
    free: [Vec<AlignedBuf>; SIZES],
    bytes: usize,
}

impl Pool {
    const fn new() -> Pool {
        Pool { free: [const { Vec::new() }; SIZES], bytes: 0 }
    }

    fn pop(&mut self, size: usize) -> Option<AlignedBuf> {
        self.free[size].pop().inspect(|buffer| self.bytes -= buffer.len())
    }

    /// Drops a buffer of the size that takes the most, so that a past load does not keep the pool from the present one.
    fn shrink(&mut self) {
        let most = (0..SIZES).max_by_key(|size| self.free[*size].len() << size).expect("there are sizes");
        self.pop(most);
    }

    fn push(&mut self, size: usize, buffer: AlignedBuf) {
        self.bytes += buffer.len();
        self.free[size].push(buffer);
        while self.bytes > KEPT_BYTES {
            self.shrink();
        }
    }
}

fn pool() -> MutexGuard<'static, Pool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pooled_size(bytes: usize) -> Option<usize> {
    let size = (bytes / SMALLEST_BYTES).checked_ilog2()? as usize;
    (size < SIZES && bytes.is_power_of_two()).then_some(size)
}

/// A buffer with any bytes in it.
pub(crate) fn take(bytes: usize) -> AlignedBuf {
    pooled_size(bytes).and_then(|size| pool().pop(size)).unwrap_or_else(|| AlignedBuf::zeroed(bytes))
}

pub(crate) fn give_back(buffer: AlignedBuf) {
    if let Some(size) = pooled_size(buffer.len()) {
        pool().push(size, buffer);
    }
}

/// Frees one buffer. Each stream calls this now and then, so the pool follows a load that has fallen.
pub(crate) fn shrink() {
    pool().shrink();
}

/// A buffer that goes back to the pool when it is dropped.
#[derive(Debug)]
pub(crate) struct PooledBuf(AlignedBuf);

impl PooledBuf {
    /// As [`take`].
    pub(crate) fn take(bytes: usize) -> PooledBuf {
        PooledBuf(take(bytes))
    }
}

impl Deref for PooledBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for PooledBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for PooledBuf {
    fn drop(&mut self) {
        give_back(std::mem::replace(&mut self.0, AlignedBuf::zeroed(0)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_makes_room_for_another_size() {
        let mut pool = Pool::new();
        for (size, bytes) in [(0, 2 * KEPT_BYTES), (3, KEPT_BYTES / 4)] {
            let len = SMALLEST_BYTES << size;
            (0..bytes / len).for_each(|_| pool.push(size, AlignedBuf::zeroed(len)));
        }
        let kept = [0, 3].map(|size| pool.free[size].len() * (SMALLEST_BYTES << size));
        assert_eq!((kept, pool.bytes), ([KEPT_BYTES / 4 * 3, KEPT_BYTES / 4], KEPT_BYTES));
    }
}
