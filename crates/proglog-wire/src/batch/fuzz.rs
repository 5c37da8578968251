//! Fuzz target for record batches, their compression and transaction markers.

use bytes::BytesMut;

use super::header::set_checksum;
use super::*;

const LIMIT_BYTES: usize = 1 << 16;

fn sample(compression: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new(compression, LIMIT_BYTES);
    let headers = [RecordHeader { key: b"type", value: None }];
    for timestamp in 0..3 {
        let record = NewRecord { timestamp, key: Some(b"key"), value: Some(&[b'v'; 40]), headers: &headers };
        builder.push(&record).unwrap();
    }
    builder.finish(Producer { id: 9, epoch: 1, base_sequence: 40 }).unwrap().to_vec()
}

/// Snappy in the framing of the Java client.
fn framed_snappy() -> Vec<u8> {
    let mut batch = sample(Compression::Snappy);
    let block = batch.split_off(BATCH_HEADER_BYTES);
    batch.extend(b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01");
    batch.extend((block.len() as u32).to_be_bytes());
    batch.extend(block);
    batch
}

fn check(input: &[u8]) {
    assert!(Batches::new(input, LIMIT_BYTES).flatten().count() <= each_verified(input).count());
    if input.len() < BATCH_HEADER_BYTES {
        return;
    }
    // Correct the length and the checksum, so that a mutation reaches the records.
    let mut bytes = input.to_vec();
    bytes[8..12].copy_from_slice(&(input.len() as u32 - 12).to_be_bytes());
    set_checksum(&mut bytes);
    let Ok(batch) = Batch::decode(&bytes, LIMIT_BYTES) else { return };
    let header = *batch.header();
    assert_eq!(header.flagged(&bytes, header.transactional), bytes);
    assert!(header.next_offset() >= header.base_offset && header.next_sequence() >= 0);
    if let Some(marker) = Marker::decode(&header, &bytes) {
        assert_eq!(Marker::decode(&header, &marker.encode(0)), Some(marker));
    }

    let mut buffer = Vec::new();
    if let Ok(records) = batch.records(LIMIT_BYTES, &mut buffer) {
        let records: Vec<_> = records.flatten().collect();
        let plain = BatchHeader { compression: Compression::None, ..header };
        let rebuilt = plain.with_records(records.iter().cloned(), None);
        assert_eq!(records_of(&rebuilt), records);

        let intake =
            Intake { has_transaction: true, compression: Some((Compression::None, None)), ..Intake::ANY };
        if let Ok(stored) = intake.take(BytesMut::from(&bytes[..])) {
            assert_eq!(records_of(&stored), records);
        }
    }
    assert!(buffer.capacity() <= LIMIT_BYTES + 1);
}

/// The records of a valid, uncompressed batch.
fn records_of(batch: &[u8]) -> Vec<Record<'_>> {
    let count = Batch::decode(batch, usize::MAX).unwrap().header().record_count;
    Records::new(&batch[BATCH_HEADER_BYTES..], count).map(Result::unwrap).collect()
}

#[test]
fn record_batches() {
    let marker = Marker {
        producer_id: TRANSACTIONAL_IDS.start,
        epoch: 1,
        commits: true,
        number: 2,
        first_offset: Some(3),
    };
    let mut seeds = Compression::ALL.map(sample).to_vec();
    seeds.extend([framed_snappy(), marker.encode(7)]);
    lsfs_proof::fuzz_target(&seeds, check);
}
