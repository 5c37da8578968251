//! How much of a damaged frame's body its checksums still confirm.

use super::frame::SHORT_CHECKSUM_SUFFIX_BYTES;
use super::{FRAME_PIECE_BYTES, FrameFault, FrameHeader, FrameIdentity, check_pieces};

/// That of CRC-32C, with its bits reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// The bytes at the start of the body that are as they were written: the pieces that verify, and the next one up to its
/// wrong byte, if a single one explains its checksum. `frame` is the whole frame at `position`.
pub(crate) fn intact_body_bytes(frame: &[u8], identity: &FrameIdentity, position: u64) -> usize {
    let Ok(header) = FrameHeader::fields(frame, identity) else { return 0 };
    let body_bytes = header.body_bytes as usize;
    let Some(body_start) = frame.len().checked_sub(body_bytes) else { return 0 };
    let checked = FrameHeader::decode(frame, identity, position)
        .and_then(|_| check_pieces(header.stored_checksums(frame, identity.layout), 0, &frame[body_start..]));
    match checked {
        Ok(()) => body_bytes,
        Err(FrameFault::Checksum { stored, computed }) if identity.layout.is_short(header.body_bytes) => {
            let wrong = wrong_byte(stored ^ computed, body_bytes + SHORT_CHECKSUM_SUFFIX_BYTES);
            wrong.filter(|at| *at < body_bytes).unwrap_or(0)
        }
        Err(FrameFault::Piece { piece, stored, computed }) => {
            let start = piece * FRAME_PIECE_BYTES;
            start + wrong_byte(stored ^ computed, FRAME_PIECE_BYTES.min(body_bytes - start)).unwrap_or(0)
        }
        Err(_) => 0,
    }
}

/// The first of `len` bytes that could alone have changed their CRC by this difference.
///
/// A CRC is linear, so the difference is the change of that byte, shifted through the register once for each later bit.
fn wrong_byte(mut difference: u32, len: usize) -> Option<usize> {
    let mut first = None;
    for at in (0..len).rev() {
        for _ in 0..u8::BITS {
            difference =
                if difference >> 31 == 1 { (difference ^ POLYNOMIAL) << 1 | 1 } else { difference << 1 };
        }
        if difference <= u8::MAX.into() {
            first = Some(at);
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::super::{FrameLayout, piece_checksums};
    use super::*;

    #[test]
    fn a_body_is_confirmed_up_to_one_wrong_byte_and_else_by_whole_pieces() {
        const POSITION: u64 = 4096;
        for layout in [FrameLayout::Packed, FrameLayout::Aligned] {
            for len in [40, 2000, FRAME_PIECE_BYTES + 40] {
                let identity = FrameIdentity::new(7, 1 << 20, layout);
                let body: Vec<u8> = (0..len).map(|at| at as u8).collect();
                let (more, sync_marker, footer, body_bytes) = (false, false, false, len as u32);
                let header = FrameHeader { more, sync_marker, footer, kind: 1, epoch: 0, body_bytes };
                let start = (identity.body_position(POSITION, body_bytes) - POSITION) as usize;
                let mut frame = [&vec![0; start], &body[..]].concat();
                header.encode(&mut frame, &identity, POSITION, piece_checksums(&body));
                let intact_with = |changes: &[(usize, u8)]| {
                    let mut frame = frame.clone();
                    changes.iter().for_each(|(at, bits)| frame[*at] ^= bits);
                    intact_body_bytes(&frame, &identity, POSITION)
                };
                assert_eq!(intact_with(&[]), len);
                for (at, bits) in [(0, 1), (17, 0x80), (len - 9, 0xFF), (len - 1, 0x35)] {
                    assert_eq!(intact_with(&[(start + at, bits)]), at, "{layout:?}, {len} bytes");
                }
                let two = [(start + len - 30, 1), (start + len - 2, 1)];
                assert_eq!(intact_with(&two), len / FRAME_PIECE_BYTES * FRAME_PIECE_BYTES);
                for at in 0..layout.header_bytes(body_bytes) {
                    assert_eq!(intact_with(&[(at, 1)]), 0, "{layout:?}, {len} bytes, header byte {at}");
                }
            }
        }
    }
}
