//! The checksum of batches and frames.
//!
//! `crc_fast` is compiled into its caller, at the caller's level of optimisation. This crate is optimised in every profile.

use crc_fast::{CrcAlgorithm, Digest};

use crate::parts::Parts;

/// The CRC-32C of these bytes.
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The CRC-32C of a head and the body after it.
#[inline(never)]
pub fn crc32c_of_parts(head: &[u8], body: &Parts) -> u32 {
    let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    checksum.update(head);
    body.iter().for_each(|part| checksum.update(part));
    checksum.finalize() as u32
}
