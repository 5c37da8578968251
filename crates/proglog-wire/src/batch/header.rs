//! The header of a record batch: 61 bytes before its records.

use super::{BatchFault, Compression, Record};

/// Bytes of the header.
pub const BATCH_HEADER_BYTES: usize = 61;

/// The timestamp of a record whose producer knows no time.
pub(super) const NO_TIMESTAMP: i64 = -1;

/// Where each field begins.
const BASE_OFFSET_AT: usize = 0;
const LENGTH_AT: usize = 8;
const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const RECORD_COUNT_AT: usize = 57;

pub(super) const MAGIC: u8 = 2;
/// The length counts the bytes after its own field.
const UNCOUNTED_BYTES: usize = LEADER_EPOCH_AT;

/// Bits of the attributes.
const COMPRESSION_MASK: u16 = 0x07;
const LOG_APPEND_TIME: u16 = 0x08;
const TRANSACTIONAL: u16 = 0x10;
const CONTROL: u16 = 0x20;
const DELETE_HORIZON: u16 = 0x40;
const KNOWN_ATTRIBUTES: u16 = 0x7F;

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Bytes of the whole batch, with this header.
    pub batch_bytes: usize,
    /// The epoch of the leader that took the batch.
    pub leader_epoch: i32,
    /// CRC-32C of all bytes from the attributes on.
    pub checksum: u32,
    /// How the records are compressed.
    pub compression: Compression,
    /// All records have the time at which a server took them, which is `max_timestamp`.
    pub log_append_time: bool,
    /// The batch is part of a transaction.
    pub transactional: bool,
    /// The batch holds the end of a transaction, not a user's records.
    pub control: bool,
    /// Compaction wrote the batch, and `base_timestamp` says when its tombstones may go.
    pub delete_horizon: bool,
    /// Offset of the last record, counted from `base_offset`.
    pub last_offset_delta: u32,
    /// The time from which the records' timestamps are counted: that of the first record, as a rule.
    pub base_timestamp: i64,
    /// The greatest timestamp of the records. All are milliseconds since 1970.
    pub max_timestamp: i64,
    /// Who wrote the batch.
    pub producer: Producer,
    /// Number of records. Smaller than the offsets imply if compaction removed some.
    pub record_count: u32,
}

/// What tells a repeated batch from a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The number that a server gave to the producer.
    pub id: i64,
    /// Rises when a producer with the same id begins anew.
    pub epoch: i16,
    /// The number of the batch's first record among those that the producer sent to the partition.
    pub base_sequence: i32,
}

impl Producer {
    /// A producer without an id: repeated batches are not recognised.
    pub const NONE: Producer = Producer { id: -1, epoch: -1, base_sequence: -1 };
}

impl BatchHeader {
    /// Decodes the header at the start of `bytes`, and checks it against itself. The body need not be there.
    /// [`Batch::decode`](super::Batch::decode) verifies the checksum, too.
    pub fn decode(bytes: &[u8]) -> Result<BatchHeader, BatchFault> {
        let batch_bytes = stated_bytes(bytes)?;
        let attributes = u16::from_be_bytes(array(bytes, ATTRIBUTES_AT));
        if attributes & !KNOWN_ATTRIBUTES != 0 {
            return Err(BatchFault::Attributes { found: attributes, allowed: KNOWN_ATTRIBUTES });
        }
        let code = (attributes & COMPRESSION_MASK) as u8;
        let compression = Compression::from_code(code).ok_or(BatchFault::Compression(code))?;
        let records = i32::from_be_bytes(array(bytes, RECORD_COUNT_AT));
        let last_offset_delta = i32::from_be_bytes(array(bytes, LAST_OFFSET_DELTA_AT));
        if records < 0 || last_offset_delta < 0 || records - 1 > last_offset_delta {
            return Err(BatchFault::Count { records, last_offset_delta });
        }
        Ok(BatchHeader {
            base_offset: i64::from_be_bytes(array(bytes, BASE_OFFSET_AT)),
            batch_bytes,
            leader_epoch: i32::from_be_bytes(array(bytes, LEADER_EPOCH_AT)),
            checksum: stored_checksum(bytes),
            compression,
            log_append_time: attributes & LOG_APPEND_TIME != 0,
            transactional: attributes & TRANSACTIONAL != 0,
            control: attributes & CONTROL != 0,
            delete_horizon: attributes & DELETE_HORIZON != 0,
            last_offset_delta: last_offset_delta as u32,
            base_timestamp: i64::from_be_bytes(array(bytes, BASE_TIMESTAMP_AT)),
            max_timestamp: i64::from_be_bytes(array(bytes, MAX_TIMESTAMP_AT)),
            producer: Producer {
                id: i64::from_be_bytes(array(bytes, PRODUCER_ID_AT)),
                epoch: i16::from_be_bytes(array(bytes, PRODUCER_EPOCH_AT)),
                base_sequence: i32::from_be_bytes(array(bytes, BASE_SEQUENCE_AT)),
            },
            record_count: records as u32,
        })
    }

    /// Writes the header at the start of `batch`, whose body is there. Length and checksum are those of the bytes.
    pub(super) fn encode(&self, batch: &mut [u8]) {
        let length = (batch.len() - UNCOUNTED_BYTES) as i32;
        put(batch, BASE_OFFSET_AT, &self.base_offset.to_be_bytes());
        put(batch, LENGTH_AT, &length.to_be_bytes());
        put(batch, LEADER_EPOCH_AT, &self.leader_epoch.to_be_bytes());
        batch[MAGIC_AT] = MAGIC;
        put(batch, ATTRIBUTES_AT, &self.attributes().to_be_bytes());
        put(batch, LAST_OFFSET_DELTA_AT, &self.last_offset_delta.to_be_bytes());
        put(batch, BASE_TIMESTAMP_AT, &self.base_timestamp.to_be_bytes());
        put(batch, MAX_TIMESTAMP_AT, &self.max_timestamp.to_be_bytes());
        put(batch, PRODUCER_ID_AT, &self.producer.id.to_be_bytes());
        put(batch, PRODUCER_EPOCH_AT, &self.producer.epoch.to_be_bytes());
        put(batch, BASE_SEQUENCE_AT, &self.producer.base_sequence.to_be_bytes());
        put(batch, RECORD_COUNT_AT, &self.record_count.to_be_bytes());
        set_checksum(batch);
    }

    fn attributes(&self) -> u16 {
        let flag = |is_set, bit| if is_set { bit } else { 0 };
        u16::from(self.compression.code())
            | flag(self.log_append_time, LOG_APPEND_TIME)
            | flag(self.transactional, TRANSACTIONAL)
            | flag(self.control, CONTROL)
            | flag(self.delete_horizon, DELETE_HORIZON)
    }

    /// Checks what a producer must keep to, while a server's own batches may differ: at least one record, offsets
    /// without gaps, no attributes but the compression, and an epoch and a sequence with each producer id.
    pub fn check_produced(&self) -> Result<(), BatchFault> {
        if self.control {
            return Err(BatchFault::Control);
        }
        if self.transactional {
            return Err(BatchFault::Transactional);
        }
        if self.log_append_time || self.delete_horizon {
            return Err(BatchFault::Attributes { found: self.attributes(), allowed: COMPRESSION_MASK });
        }
        if self.record_count != self.last_offset_delta + 1 {
            let (records, last_offset_delta) = (self.record_count as i32, self.last_offset_delta as i32);
            return Err(BatchFault::Count { records, last_offset_delta });
        }
        if self.producer.id >= 0 && (self.producer.epoch < 0 || self.producer.base_sequence < 0) {
            return Err(BatchFault::Producer(self.producer));
        }
        Ok(())
    }

    /// The offset after the last record.
    pub fn next_offset(&self) -> i64 {
        self.base_offset.saturating_add(i64::from(self.last_offset_delta) + 1)
    }

    /// The base sequence of the batch that the producer sends after this one. It begins again at 0 after `i32::MAX`.
    pub fn next_sequence(&self) -> i32 {
        let next = i64::from(self.producer.base_sequence) + i64::from(self.last_offset_delta) + 1;
        (next & i64::from(i32::MAX)) as i32
    }

    /// The offset of one of the batch's records.
    pub fn offset_of(&self, record: &Record<'_>) -> i64 {
        self.base_offset.saturating_add(record.offset_delta.into())
    }

    /// The timestamp of one of the batch's records.
    pub fn timestamp_of(&self, record: &Record<'_>) -> i64 {
        match self.log_append_time {
            true => self.max_timestamp,
            false => self.base_timestamp.wrapping_add(record.timestamp_delta),
        }
    }

    /// Writes the offset of the first record into a batch. The checksum does not cover it.
    pub fn set_base_offset(batch: &mut [u8], offset: i64) {
        put(batch, BASE_OFFSET_AT, &offset.to_be_bytes());
    }

    /// Writes the leader's epoch into a batch. The checksum does not cover it.
    pub fn set_leader_epoch(batch: &mut [u8], epoch: i32) {
        put(batch, LEADER_EPOCH_AT, &epoch.to_be_bytes());
    }

    /// Gives all records of a batch the time at which the server takes them. `batch` is that batch and nothing more,
    /// since its checksum is computed anew.
    pub fn set_log_append_time(batch: &mut [u8], now: i64) {
        let attributes = u16::from_be_bytes(array(batch, ATTRIBUTES_AT)) | LOG_APPEND_TIME;
        put(batch, ATTRIBUTES_AT, &attributes.to_be_bytes());
        put(batch, BASE_TIMESTAMP_AT, &now.to_be_bytes());
        put(batch, MAX_TIMESTAMP_AT, &now.to_be_bytes());
        set_checksum(batch);
    }
}

/// Bytes of the batch at the start of `bytes`, as its header says.
pub(super) fn stated_bytes(bytes: &[u8]) -> Result<usize, BatchFault> {
    // All versions have this byte at the same place, also those whose header is shorter.
    if let Some(&magic) = bytes.get(MAGIC_AT)
        && magic != MAGIC
    {
        return Err(BatchFault::Magic(magic));
    }
    if bytes.len() < BATCH_HEADER_BYTES {
        return Err(BatchFault::Short { needed: BATCH_HEADER_BYTES, found: bytes.len() });
    }
    let length = i32::from_be_bytes(array(bytes, LENGTH_AT));
    let least = BATCH_HEADER_BYTES - UNCOUNTED_BYTES;
    match usize::try_from(length) {
        Ok(counted) if counted >= least => Ok(UNCOUNTED_BYTES + counted),
        _ => Err(BatchFault::Length { found: length, least }),
    }
}

/// Compares the checksum of a whole batch with the one in its header.
pub(super) fn verify_checksum(batch: &[u8]) -> Result<(), BatchFault> {
    let (stored, computed) = (stored_checksum(batch), checksum_of(batch));
    if stored == computed { Ok(()) } else { Err(BatchFault::Checksum { stored, computed }) }
}

pub(super) fn set_checksum(batch: &mut [u8]) {
    let checksum = checksum_of(batch);
    put(batch, CHECKSUM_AT, &checksum.to_be_bytes());
}

fn stored_checksum(batch: &[u8]) -> u32 {
    u32::from_be_bytes(array(batch, CHECKSUM_AT))
}

fn checksum_of(batch: &[u8]) -> u32 {
    crate::checksum::crc32c(&batch[ATTRIBUTES_AT..])
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[at..at + N]);
    array
}

fn put(target: &mut [u8], at: usize, bytes: &[u8]) {
    target[at..at + bytes.len()].copy_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: BatchHeader = BatchHeader {
        base_offset: 5,
        batch_bytes: BATCH_HEADER_BYTES,
        leader_epoch: 2,
        checksum: 0,
        compression: Compression::Zstd,
        log_append_time: false,
        transactional: false,
        control: false,
        delete_horizon: false,
        last_offset_delta: 2,
        base_timestamp: 1000,
        max_timestamp: 1003,
        producer: Producer { id: 1, epoch: 0, base_sequence: i32::MAX - 1 },
        record_count: 3,
    };

    fn encoded(header: BatchHeader) -> Vec<u8> {
        let mut bytes = vec![0; BATCH_HEADER_BYTES];
        header.encode(&mut bytes);
        bytes
    }

    #[test]
    fn contradictions_are_refused() {
        let with = |at: usize, bytes: &[u8]| {
            let mut header = encoded(HEADER);
            put(&mut header, at, bytes);
            BatchHeader::decode(&header).map(|_| ())
        };
        assert_eq!(with(0, &[]), Ok(()));
        assert_eq!(with(MAGIC_AT, &[1]), Err(BatchFault::Magic(1)));
        assert_eq!(with(LENGTH_AT, &[0, 0, 0, 48]), Err(BatchFault::Length { found: 48, least: 49 }));
        assert_eq!(with(LENGTH_AT, &[0xFF; 4]), Err(BatchFault::Length { found: -1, least: 49 }));
        assert_eq!(with(ATTRIBUTES_AT, &[0, 5]), Err(BatchFault::Compression(5)));
        let unknown = BatchFault::Attributes { found: 0x84, allowed: 0x7F };
        assert_eq!(with(ATTRIBUTES_AT, &[0, 0x84]), Err(unknown));
        let count = |records, last_offset_delta| Err(BatchFault::Count { records, last_offset_delta });
        assert_eq!(with(RECORD_COUNT_AT, &[0, 0, 0, 4]), count(4, 2));
        assert_eq!(with(RECORD_COUNT_AT, &[0xFF; 4]), count(-1, 2));
        assert_eq!(with(LAST_OFFSET_DELTA_AT, &[0xFF; 4]), count(3, -1));
        // A message of version 1, which is shorter than this header.
        assert_eq!(BatchHeader::decode(&[1; 40]), Err(BatchFault::Magic(1)));
    }

    #[test]
    fn a_producer_may_not_send_all_that_a_server_may() {
        let check = |header: BatchHeader| BatchHeader::decode(&encoded(header)).unwrap().check_produced();
        assert_eq!(check(HEADER), Ok(()));
        assert_eq!(check(BatchHeader { producer: Producer::NONE, ..HEADER }), Ok(()));
        assert_eq!(check(BatchHeader { transactional: true, ..HEADER }), Err(BatchFault::Transactional));
        assert_eq!(check(BatchHeader { control: true, ..HEADER }), Err(BatchFault::Control));
        let attributes = |found| Err(BatchFault::Attributes { found, allowed: 7 });
        assert_eq!(check(BatchHeader { log_append_time: true, ..HEADER }), attributes(0x0C));
        assert_eq!(check(BatchHeader { delete_horizon: true, ..HEADER }), attributes(0x44));
        for records in [0, 2] {
            let fault = BatchFault::Count { records, last_offset_delta: 2 };
            assert_eq!(check(BatchHeader { record_count: records as u32, ..HEADER }), Err(fault));
        }
        let producer = Producer { base_sequence: -1, ..HEADER.producer };
        assert_eq!(check(BatchHeader { producer, ..HEADER }), Err(BatchFault::Producer(producer)));
    }

    #[test]
    fn the_server_sets_offset_epoch_and_time() {
        let mut bytes = encoded(HEADER);
        BatchHeader::set_base_offset(&mut bytes, 70);
        BatchHeader::set_leader_epoch(&mut bytes, 4);
        assert_eq!(verify_checksum(&bytes), Ok(()));
        let header = BatchHeader::decode(&bytes).unwrap();
        assert_eq!((header.base_offset, header.leader_epoch, header.next_offset()), (70, 4, 73));
        assert_eq!(header.next_sequence(), 1, "after i32::MAX comes 0");

        BatchHeader::set_log_append_time(&mut bytes, 5000);
        assert_eq!(verify_checksum(&bytes), Ok(()));
        let header = BatchHeader::decode(&bytes).unwrap();
        assert_eq!((header.log_append_time, header.base_timestamp, header.max_timestamp), (true, 5000, 5000));
        assert_eq!((header.compression, header.record_count), (HEADER.compression, HEADER.record_count));
    }
}
