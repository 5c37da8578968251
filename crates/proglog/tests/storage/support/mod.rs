//! Batches, and reading them back.

use bytes::BytesMut;
use proglog::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};
use proglog::partition::Partition;

/// More than any batch or fetch of the tests.
const LIMIT_BYTES: usize = 64 << 20;

/// A batch of one record for each value.
pub(crate) fn batch(producer: Producer, values: &[&[u8]]) -> BytesMut {
    let mut builder = BatchBuilder::new(Compression::None, LIMIT_BYTES);
    for value in values {
        builder.push(&NewRecord { timestamp: 1000, value: Some(value), ..NewRecord::default() }).unwrap();
    }
    BytesMut::from(builder.finish(producer).unwrap())
}

/// A batch of one record for each timestamp.
#[allow(dead_code, reason = "not every test binary needs it")]
pub(crate) fn timed_batch(timestamps: &[i64]) -> BytesMut {
    let mut builder = BatchBuilder::new(Compression::None, LIMIT_BYTES);
    for timestamp in timestamps {
        builder
            .push(&NewRecord { timestamp: *timestamp, value: Some(b"v"), ..NewRecord::default() })
            .unwrap();
    }
    BytesMut::from(builder.finish(Producer::NONE).unwrap())
}

/// Reads all records from an offset on.
pub(crate) async fn read_from(
    partition: &Partition,
    mut offset: i64,
    max_bytes: usize,
) -> Vec<(i64, Vec<u8>)> {
    let (mut records, mut buffer) = (Vec::new(), Vec::new());
    loop {
        let fetched = partition.fetch(offset, max_bytes, max_bytes).await.unwrap();
        if fetched.is_empty() {
            return records;
        }
        for batch in Batches::new(&fetched, LIMIT_BYTES) {
            let batch = batch.unwrap();
            for record in batch.records(LIMIT_BYTES, &mut buffer).unwrap() {
                let record = record.unwrap();
                let at = batch.header().offset_of(&record);
                if at >= offset {
                    records.push((at, record.value.unwrap().to_vec()));
                }
            }
            offset = offset.max(batch.header().next_offset());
        }
    }
}
