//! Parquet's hybrid of run-length encoding and bit packing, for levels and for the indexes of a dictionary.

/// A shorter run is packed with its neighbours.
const RUN_MIN: usize = 16;
/// Values are packed in groups of this many.
const GROUP: usize = 8;

/// The bits for numbers up to this one.
pub(super) fn bit_width(greatest: usize) -> u32 {
    greatest.max(1).ilog2() + 1
}

pub(super) fn encode<T: Copy + Eq + Into<u64>>(values: &[T], width: u32, out: &mut Vec<u8>) {
    let (mut packed_from, mut at) = (0, 0);
    while let Some(first) = values.get(at) {
        let run = values[at..].iter().take_while(|value| *value == first).count();
        if run < RUN_MIN {
            at += GROUP;
            continue;
        }
        put_packed(&values[packed_from..at], width, out);
        put_varint(run << 1, out);
        out.extend_from_slice(&(*first).into().to_le_bytes()[..width.div_ceil(8) as usize]);
        at += run;
        packed_from = at;
    }
    put_packed(&values[packed_from..], width, out);
}

fn put_packed<T: Copy + Into<u64>>(values: &[T], width: u32, out: &mut Vec<u8>) {
    if !values.is_empty() {
        put_varint(values.len().div_ceil(GROUP) << 1 | 1, out);
        pack(values, width, out);
    }
}

/// The first value takes the lowest bits, and zeros fill the last group. `width` is at most 16.
pub(super) fn pack<T: Copy + Into<u64>>(values: &[T], width: u32, out: &mut Vec<u8>) {
    for group in values.chunks(GROUP) {
        let bits = group.iter().rfold(0u128, |bits, value| bits << width | u128::from((*value).into()));
        out.extend_from_slice(&bits.to_le_bytes()[..width as usize]);
    }
}

fn put_varint(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
