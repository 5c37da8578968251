//! A journaled stream starts its unsynced blocks for the device in pieces, so that its next sync has little to wait for.
//!
//! Each stream's pieces end at other positions. Streams with the same load would otherwise all start theirs at the same moment,
//! and the journal's next sync would wait for all of them.

use crate::codec::{BLOCK_BYTES_MAX, crc32c};

const PIECE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Pieces {
    /// They end this much before the multiples of their size, and never within a block.
    shift: u64,
}

impl Pieces {
    pub(super) fn of(stream_name: &str) -> Pieces {
        Pieces { shift: u64::from(crc32c(0, stream_name.as_bytes())) * BLOCK_BYTES_MAX as u64 % PIECE_BYTES }
    }

    /// The end of the last piece that is complete at this position of a segment, or 0.
    pub(super) fn end_before(self, position: u64) -> u64 {
        ((position + self.shift) / PIECE_BYTES * PIECE_BYTES).saturating_sub(self.shift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_with_the_same_load_take_turns() {
        let streams = Vec::from_iter((0..64).map(|number| Pieces::of(&format!("topics/7/{number}/entries"))));
        let step = BLOCK_BYTES_MAX as u64;
        let ending = Vec::from_iter((1..=3 * PIECE_BYTES / step).map(|steps| {
            streams.iter().filter(|pieces| pieces.end_before(steps * step) == steps * step).count()
        }));
        assert_eq!(ending.iter().sum::<usize>(), 3 * streams.len());
        assert!(ending.iter().all(|count| *count <= streams.len() / 8), "{ending:?}");
    }
}
