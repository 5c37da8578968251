//! The records of a request, with all their bytes in one buffer. Thousands of small allocations would cost a sixth of a request's time.

use std::ops::Range;

use proglog_wire::batch::RecordHeader;

/// A name and a value.
pub(super) type Header<Bytes> = (Bytes, Option<Bytes>);

/// A record's fields, with its keys and values in some form.
pub(super) struct Record<Bytes> {
    pub(super) partition: Option<i32>,
    pub(super) time_ms: Option<i64>,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<Header<Bytes>>,
}

impl<Bytes> Record<Bytes> {
    fn map<'a, Other>(&'a self, mut convert: impl FnMut(&'a Bytes) -> Other) -> Record<Other> {
        Record {
            partition: self.partition,
            time_ms: self.time_ms,
            key: self.key.as_ref().map(&mut convert),
            value: self.value.as_ref().map(&mut convert),
            headers: self
                .headers
                .iter()
                .map(|(name, value)| (convert(name), value.as_ref().map(&mut convert)))
                .collect(),
        }
    }
}

impl<'a> Record<&'a [u8]> {
    pub(super) fn headers(&self) -> Vec<RecordHeader<'a>> {
        self.headers.iter().map(|&(key, value)| RecordHeader { key, value }).collect()
    }
}

#[derive(Default)]
pub(super) struct Records {
    bytes: Vec<u8>,
    records: Vec<Record<Range<usize>>>,
}

impl Records {
    pub(super) fn of_one(record: &Record<impl AsRef<[u8]>>) -> Records {
        let mut records = Records::default();
        records.push(record);
        records
    }

    pub(super) fn push(&mut self, record: &Record<impl AsRef<[u8]>>) {
        self.records.push(record.map(|bytes| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(bytes.as_ref());
            start..self.bytes.len()
        }));
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn lack_a_time(&self) -> bool {
        self.records.iter().any(|record| record.time_ms.is_none())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Record<&[u8]>> {
        self.records.iter().map(|record| record.map(|range| &self.bytes[range.clone()]))
    }
}
