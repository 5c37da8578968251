//! The records in a batch's body, once that is decompressed.

/// A record as it lies in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// No bit has a meaning yet.
    pub attributes: u8,
    /// Milliseconds after the batch's base timestamp. [`BatchHeader::timestamp_of`](super::BatchHeader::timestamp_of)
    /// returns the timestamp.
    pub timestamp_delta: i64,
    /// The record's offset, counted from the batch's base offset.
    pub offset_delta: u32,
    /// `None` is null, which is not the same as empty.
    pub key: Option<&'a [u8]>,
    /// `None` is null: a tombstone, where a topic is compacted.
    pub value: Option<&'a [u8]>,
    /// Headers, in the order in which they were written.
    pub headers: RecordHeaders<'a>,
}

/// A name and a value that travel with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader<'a> {
    /// Text in UTF-8, though nobody checks that.
    pub key: &'a [u8],
    /// `None` is null.
    pub value: Option<&'a [u8]>,
}

/// Why bytes are not records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// The bytes end within a number.
    #[error("the bytes end where a number is expected")]
    Short,
    /// A number is longer than its type.
    #[error("a number does not fit {bits} bits")]
    Number {
        /// Of the type.
        bits: u32,
    },
    /// A length or a count lies.
    #[error("a length or count is {found}, and {left} bytes are left")]
    Length {
        /// In the record.
        found: i32,
        /// Bytes after it.
        left: usize,
    },
    /// Bytes are left where a record or the batch should end.
    #[error("{0} bytes follow the end")]
    Trailing(usize),
    /// It has no key, and needs one.
    #[error("it has no key, and the topic is compacted: it keeps the last record of each key")]
    NoKey,
    /// The offsets have a gap, or are out of order.
    #[error("offset delta is {found}, expected {expected}")]
    OffsetDelta {
        /// In the record.
        found: u32,
        /// Number of the record in its batch.
        expected: u32,
    },
}

/// The records of a body. Ends after the first fault.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    input: Input<'a>,
    /// Records that are still to come.
    left: u32,
}

impl<'a> Records<'a> {
    /// The records of an uncompressed `body`, whose batch says that there are `count`.
    pub fn new(body: &'a [u8], count: u32) -> Records<'a> {
        Records { input: Input(body), left: count }
    }

    /// Bytes of the records that are still to come.
    pub fn bytes(&self) -> usize {
        self.input.0.len()
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordFault>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = match self.left.checked_sub(1) {
            Some(left) => {
                self.left = left;
                Record::decode(&mut self.input)
            }
            None if self.input.0.is_empty() => return None,
            None => Err(RecordFault::Trailing(self.input.0.len())),
        };
        if record.is_err() {
            *self = Records::new(&[], 0);
        }
        Some(record)
    }
}

/// The headers of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeaders<'a> {
    input: Input<'a>,
    left: u32,
}

impl<'a> Iterator for RecordHeaders<'a> {
    type Item = RecordHeader<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        // Always there: `Record::decode` has decoded all headers once.
        RecordHeader::decode(&mut self.input).ok()
    }
}

impl<'a> Record<'a> {
    fn decode(input: &mut Input<'a>) -> Result<Record<'a>, RecordFault> {
        let record_bytes = input.int()?;
        let mut input = Input(input.take(record_bytes)?);
        let attributes = input.byte()?;
        let timestamp_delta = input.number(i64::BITS)?;
        let offset_delta = input.count()?;
        let key = input.nullable()?;
        let value = input.nullable()?;
        let count = input.count()?;
        let headers = RecordHeaders { input: input.clone(), left: count };
        for _ in 0..count {
            RecordHeader::decode(&mut input)?;
        }
        match input.0.len() {
            0 => Ok(Record { attributes, timestamp_delta, offset_delta, key, value, headers }),
            more => Err(RecordFault::Trailing(more)),
        }
    }
}

impl Record<'_> {
    /// Appends the record's bytes, with its time counted from another base.
    pub(super) fn encode(&self, timestamp_delta: i64, out: &mut Vec<u8>) {
        let RecordHeaders { input: Input(headers), left: count } = self.headers;
        let numbers = [timestamp_delta, self.offset_delta.into(), count.into()].map(number_bytes);
        let fields = [self.key, self.value].map(nullable_bytes);
        put_number(out, (1 + numbers.iter().chain(&fields).sum::<usize>() + headers.len()) as i64);
        out.push(self.attributes);
        put_number(out, timestamp_delta);
        put_number(out, self.offset_delta.into());
        put_nullable(out, self.key);
        put_nullable(out, self.value);
        put_number(out, count.into());
        out.extend_from_slice(headers);
    }
}

impl<'a> RecordHeader<'a> {
    fn decode(input: &mut Input<'a>) -> Result<RecordHeader<'a>, RecordFault> {
        let key_bytes = input.int()?;
        Ok(RecordHeader { key: input.take(key_bytes)?, value: input.nullable()? })
    }
}

/// Bytes that are not decoded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn byte(&mut self) -> Result<u8, RecordFault> {
        let (byte, rest) = self.0.split_first().ok_or(RecordFault::Short)?;
        self.0 = rest;
        Ok(*byte)
    }

    /// A number in groups of 7 bits, the lowest first. Its lowest bit is the sign.
    #[inline]
    fn number(&mut self, bits: u32) -> Result<i64, RecordFault> {
        // Nearly all numbers of a record have one or two bytes.
        let (zigzag, rest) = match self.0 {
            [only @ ..0x80, rest @ ..] => (i64::from(*only), rest),
            [low, high @ ..0x80, rest @ ..] => (i64::from(low & 0x7F) | i64::from(*high) << 7, rest),
            _ => return self.long_number(bits),
        };
        self.0 = rest;
        Ok(zigzag >> 1 ^ -(zigzag & 1))
    }

    fn long_number(&mut self, bits: u32) -> Result<i64, RecordFault> {
        let mut zigzag = 0;
        for shift in (0..bits).step_by(7) {
            let byte = self.byte()?;
            zigzag |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        Err(RecordFault::Number { bits })
    }

    #[inline]
    fn int(&mut self) -> Result<i32, RecordFault> {
        i32::try_from(self.number(i32::BITS)?).map_err(|_| RecordFault::Number { bits: i32::BITS })
    }

    #[inline]
    fn count(&mut self) -> Result<u32, RecordFault> {
        let found = self.int()?;
        u32::try_from(found).map_err(|_| RecordFault::Length { found, left: self.0.len() })
    }

    #[inline]
    fn take(&mut self, len: i32) -> Result<&'a [u8], RecordFault> {
        let split = usize::try_from(len).ok().and_then(|len| self.0.split_at_checked(len));
        let (taken, rest) = split.ok_or(RecordFault::Length { found: len, left: self.0.len() })?;
        self.0 = rest;
        Ok(taken)
    }

    /// Bytes after their length. Null has length -1.
    #[inline]
    fn nullable(&mut self) -> Result<Option<&'a [u8]>, RecordFault> {
        match self.int()? {
            -1 => Ok(None),
            len => self.take(len).map(Some),
        }
    }
}

/// A record to be put into a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// `None` is null, which is not the same as empty.
    pub key: Option<&'a [u8]>,
    /// `None` is null.
    pub value: Option<&'a [u8]>,
    /// Headers, of which several may have the same key.
    pub headers: &'a [RecordHeader<'a>],
}

impl NewRecord<'_> {
    /// Bytes after the record's length.
    fn counted_bytes(&self, timestamp_delta: i64, offset_delta: u32) -> usize {
        let numbers = [timestamp_delta, offset_delta.into(), self.headers.len() as i64];
        let headers = self.headers.iter().flat_map(|header| [Some(header.key), header.value]);
        let fields = [self.key, self.value].into_iter().chain(headers);
        1 + numbers.map(number_bytes).iter().sum::<usize>() + fields.map(nullable_bytes).sum::<usize>()
    }

    /// Bytes of the record in a batch.
    pub(super) fn encoded_bytes(&self, timestamp_delta: i64, offset_delta: u32) -> usize {
        let counted = self.counted_bytes(timestamp_delta, offset_delta);
        number_bytes(counted as i64) + counted
    }

    pub(super) fn encode(&self, timestamp_delta: i64, offset_delta: u32, out: &mut Vec<u8>) {
        put_number(out, self.counted_bytes(timestamp_delta, offset_delta) as i64);
        out.push(0); // attributes
        put_number(out, timestamp_delta);
        put_number(out, offset_delta.into());
        put_nullable(out, self.key);
        put_nullable(out, self.value);
        put_number(out, self.headers.len() as i64);
        for header in self.headers {
            put_nullable(out, Some(header.key));
            put_nullable(out, header.value);
        }
    }
}

fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

fn number_bytes(value: i64) -> usize {
    let bits = u64::BITS - (zigzag(value) | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

fn put_number(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn nullable_bytes(field: Option<&[u8]>) -> usize {
    field.map_or(1, |bytes| number_bytes(bytes.len() as i64) + bytes.len())
}

fn put_nullable(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_number(out, field.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fault of a body that should have one record.
    fn fault(body: &[u8]) -> RecordFault {
        let mut records = Records::new(body, 1);
        let fault = records.find_map(|record| record.err()).expect("a fault");
        assert!(records.next().is_none(), "nothing follows a fault");
        fault
    }

    #[test]
    fn numbers_have_the_length_that_is_reserved_for_them() {
        let edges = [0, 1, 63, 64, 8191, 8192, i32::MAX.into(), i64::MAX];
        for value in edges.into_iter().flat_map(|edge| [edge, -edge, !edge]) {
            let mut bytes = Vec::new();
            put_number(&mut bytes, value);
            assert_eq!(bytes.len(), number_bytes(value), "{value}");
            assert_eq!(Input(&bytes).number(64), Ok(value));
            assert_eq!(Input(&bytes).int().ok(), i32::try_from(value).ok(), "{value}");
        }
        // From the documentation of protocol buffers, which have the same numbers.
        for (value, byte) in [(0, 0), (-1, 1), (1, 2), (-2, 3)] {
            assert_eq!(Input(&[byte]).int(), Ok(value));
        }
        assert_eq!(Input(&[0x80; 11]).number(64), Err(RecordFault::Number { bits: 64 }));
        assert_eq!(Input(&[0x80; 11]).int(), Err(RecordFault::Number { bits: 32 }));
    }

    #[test]
    fn lengths_that_lie_are_refused() {
        // Length 6, attributes, timestamp, offset, null key, null value, no headers.
        let plain = [12, 0, 0, 0, 1, 1, 0];
        assert_eq!(Records::new(&plain, 1).count(), 1);
        let with = |at: usize, byte: u8| {
            let mut body = plain;
            body[at] = byte;
            fault(&body)
        };
        assert_eq!(with(0, 14), RecordFault::Length { found: 7, left: 6 });
        assert_eq!(with(0, 10), RecordFault::Short, "the number of headers lies outside the record");
        assert_eq!(with(3, 1), RecordFault::Length { found: -1, left: 3 }, "an offset before the batch's");
        assert_eq!(with(4, 3), RecordFault::Length { found: -2, left: 2 }, "only -1 is null");
        assert_eq!(with(4, 6), RecordFault::Length { found: 3, left: 2 });
        assert_eq!(with(6, 1), RecordFault::Length { found: -1, left: 0 });
        assert_eq!(with(6, 2), RecordFault::Short, "a header that is not there");
        assert_eq!(fault(&[14, 0, 0, 0, 1, 1, 0, 9]), RecordFault::Trailing(1), "in the record");
        assert_eq!(fault(&[12, 0, 0, 0, 1, 1, 0, 9, 9]), RecordFault::Trailing(2), "in the body");
        assert_eq!(
            fault(&[16, 0, 0, 0, 1, 1, 2, 1, 1]),
            RecordFault::Length { found: -1, left: 1 },
            "null name"
        );
    }
}
