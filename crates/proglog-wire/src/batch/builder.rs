//! Building batches.

use super::{BATCH_HEADER_BYTES, BatchHeader, Compression, NewRecord, Producer};

/// Builds one batch after the other, in the same buffers.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    compression: Compression,
    limit_bytes: usize,
    /// Room for the header, then the records so far.
    plain: Vec<u8>,
    record_count: u32,
    base_timestamp: i64,
    max_timestamp: i64,
    /// The batch that was finished last.
    finished: Vec<u8>,
    /// The size of the largest recent batch, which decays with each batch after it.
    peak_bytes: usize,
}

/// Buffers do not shrink below this size.
const KEPT_BYTES_MIN: usize = 64 << 10;

/// The record does not fit into the batch. If that is empty, the record fits into none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("with this record, the batch would have {needed} bytes, the limit is {limit}")]
pub struct BatchFull {
    /// Bytes of the batch with the record.
    pub needed: usize,
    /// The builder's limit.
    pub limit: usize,
}

impl BatchBuilder {
    /// A builder of batches with at most `limit_bytes`, before compression.
    pub fn new(compression: Compression, limit_bytes: usize) -> BatchBuilder {
        let mut builder = BatchBuilder {
            compression,
            limit_bytes: 0,
            plain: vec![0; BATCH_HEADER_BYTES],
            record_count: 0,
            base_timestamp: 0,
            max_timestamp: 0,
            finished: Vec::new(),
            peak_bytes: 0,
        };
        builder.set_limit(limit_bytes);
        builder
    }

    /// Adds a record, or leaves the batch as it is if the record does not fit.
    pub fn push(&mut self, record: &NewRecord<'_>) -> Result<(), BatchFull> {
        let is_first = self.record_count == 0;
        let base_timestamp = if is_first { record.timestamp } else { self.base_timestamp };
        let timestamp_delta = record.timestamp.wrapping_sub(base_timestamp);
        let needed = self.plain.len() + record.encoded_bytes(timestamp_delta, self.record_count);
        if needed > self.limit_bytes {
            return Err(BatchFull { needed, limit: self.limit_bytes });
        }
        record.encode(timestamp_delta, self.record_count, &mut self.plain);
        self.max_timestamp =
            if is_first { record.timestamp } else { self.max_timestamp.max(record.timestamp) };
        self.base_timestamp = base_timestamp;
        self.record_count += 1;
        Ok(())
    }

    /// Changes the limit, also for the batch that was begun.
    pub fn set_limit(&mut self, limit_bytes: usize) {
        // Lengths and counts have 31 bits.
        self.limit_bytes = limit_bytes.min(i32::MAX as usize);
    }

    /// Number of records in the batch so far.
    pub fn record_count(&self) -> u32 {
        self.record_count
    }

    /// Bytes of the batch so far. Compression can only make it shorter.
    pub fn batch_bytes(&self) -> usize {
        self.plain.len()
    }

    /// Finishes the batch and returns it, or `None` if it has no records. The next record begins a new batch.
    ///
    /// The records are left uncompressed if compression would not make them shorter.
    pub fn finish(&mut self, producer: Producer) -> Option<&[u8]> {
        let last_offset_delta = self.record_count.checked_sub(1)?;
        self.peak_bytes = self.plain.len().max(self.peak_bytes - self.peak_bytes / 16);
        let compression = if self.compression.shortens(&self.plain, &mut self.finished) {
            self.compression
        } else {
            std::mem::swap(&mut self.plain, &mut self.finished);
            Compression::None
        };
        let header = BatchHeader {
            base_offset: 0,
            batch_bytes: self.finished.len(),
            leader_epoch: -1,
            checksum: 0,
            compression,
            log_append_time: false,
            transactional: false,
            control: false,
            delete_horizon: false,
            last_offset_delta,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer,
            record_count: self.record_count,
        };
        header.encode(&mut self.finished);
        self.record_count = 0;
        self.plain.clear();
        self.plain.resize(BATCH_HEADER_BYTES, 0);
        if self.peak_bytes < KEPT_BYTES_MIN / 4 {
            self.plain.shrink_to(KEPT_BYTES_MIN);
            self.finished.shrink_to(KEPT_BYTES_MIN);
        }
        Some(&self.finished)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{Batch, RecordHeader};

    const LIMIT_BYTES: usize = 1 << 20;

    type Field = Option<Vec<u8>>;

    /// Short or long, with repetitions or without.
    fn field() -> impl Strategy<Value = Field> {
        let bytes = prop::collection::vec(any::<u8>(), 0..80);
        prop::option::of((bytes, 1..40usize).prop_map(|(bytes, times)| bytes.repeat(times)))
    }

    fn record() -> impl Strategy<Value = (i64, Field, Field, Vec<(Vec<u8>, Field)>)> {
        let timestamp = prop_oneof![0..2000i64, any::<i64>()];
        let header = (prop::collection::vec(any::<u8>(), 0..9), field());
        (timestamp, field(), field(), prop::collection::vec(header, 0..3))
    }

    #[test]
    fn buffers_shrink_only_after_many_small_batches() {
        let mut builder = BatchBuilder::new(Compression::None, LIMIT_BYTES);
        let mut capacity_after = |batches, value: &[u8]| {
            for _ in 0..batches {
                builder.push(&NewRecord { value: Some(value), ..NewRecord::default() }).unwrap();
                builder.finish(Producer::NONE).unwrap();
            }
            builder.plain.capacity() + builder.finished.capacity()
        };
        let after_burst = capacity_after(2, &vec![0; LIMIT_BYTES / 2]);
        assert_eq!(capacity_after(10, b"small"), after_burst);
        assert_eq!(capacity_after(100, b"small"), 2 * KEPT_BYTES_MIN);
    }

    proptest! {
        #[test]
        fn batches_are_read_back(
            records in prop::collection::vec(record(), 1..20),
            code in 0..5u8,
            id in any::<i64>(),
        ) {
            let producer = Producer { id, epoch: 7, base_sequence: 11 };
            let mut builder = BatchBuilder::new(Compression::from_code(code).unwrap(), LIMIT_BYTES);
            // The second batch finds what the first one left in the buffers.
            for records in [&records[..], &records[records.len() / 2..]] {
                for (timestamp, key, value, headers) in records {
                    let headers: Vec<_> = headers.iter().map(as_header).collect();
                    let (key, value) = (key.as_deref(), value.as_deref());
                    builder.push(&NewRecord { timestamp: *timestamp, key, value, headers: &headers }).unwrap();
                }
                let plain_bytes = builder.batch_bytes();
                let bytes = builder.finish(producer).unwrap();
                prop_assert!(bytes.len() <= plain_bytes);

                let batch = Batch::decode(bytes, LIMIT_BYTES).unwrap();
                prop_assert_eq!(batch.bytes(), bytes);
                prop_assert_eq!(batch.header().check_produced(), Ok(()));
                prop_assert_eq!(batch.header().producer, producer);
                prop_assert_eq!(batch.header().max_timestamp, records.iter().map(|record| record.0).max().unwrap());
                let mut buffer = Vec::new();
                prop_assert_eq!(batch.check_records(LIMIT_BYTES, &mut buffer), Ok(()));
                let found: Vec<_> = batch.records(LIMIT_BYTES, &mut buffer).unwrap().map(Result::unwrap).collect();
                prop_assert_eq!(found.len(), records.len());
                for (found, (timestamp, key, value, headers)) in found.iter().zip(records) {
                    prop_assert_eq!(batch.header().timestamp_of(found), *timestamp);
                    prop_assert_eq!((found.key, found.value), (key.as_deref(), value.as_deref()));
                    prop_assert!(found.headers.clone().eq(headers.iter().map(as_header)));
                }
            }
        }
    }

    fn as_header((key, value): &(Vec<u8>, Field)) -> RecordHeader<'_> {
        RecordHeader { key, value: value.as_deref() }
    }

    #[test]
    fn a_record_that_does_not_fit_is_refused() {
        let record = NewRecord { value: Some(&[7; 100]), ..NewRecord::default() };
        // Lengths of record and value have 2 bytes each; 5 others follow or precede them.
        let limit = BATCH_HEADER_BYTES + 2 * 109;
        let mut builder = BatchBuilder::new(Compression::None, limit);
        assert_eq!(builder.finish(Producer::NONE), None, "a batch without records");
        builder.push(&record).unwrap();
        builder.push(&record).unwrap();
        assert_eq!(builder.batch_bytes(), limit);
        let one_more = builder.push(&NewRecord::default());
        assert_eq!(one_more, Err(BatchFull { needed: limit + 7, limit }));
        assert_eq!(builder.finish(Producer::NONE).map(<[u8]>::len), Some(limit));
        assert_eq!((builder.record_count(), builder.batch_bytes()), (0, BATCH_HEADER_BYTES));
    }
}
