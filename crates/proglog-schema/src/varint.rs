//! The signed numbers of Avro, and of the message indexes before a Protobuf record.

use prost::encoding::{decode_varint, encode_varint};

use crate::walk::Outcome;

pub(crate) const CUT_SHORT: &str = "the record is cut short";

pub(crate) fn take(bytes: &mut &[u8]) -> Outcome<i64> {
    let reason = if bytes.len() < 10 { CUT_SHORT } else { "a number has more than 64 bits" };
    let zigzag = decode_varint(bytes).map_err(|_| reason)?;
    Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

pub(crate) fn put(number: i64, out: &mut Vec<u8>) {
    encode_varint((number << 1 ^ number >> 63) as u64, out);
}
