//! Hands the records of some batches to what collects them.

use proglog_wire::batch::{Batches, DECOMPRESSED_BYTES_MAX, Record};

use crate::cursor::{Cursor, fingerprint};
use crate::data_file::Stretch;
use crate::error::FormatError;

pub trait RecordSink {
    fn take(
        &mut self,
        partition: u32,
        offset: i64,
        time_ms: i64,
        record: Record<'_>,
    ) -> Result<(), FormatError>;

    /// Announces the offsets of the records that follow.
    fn cover(&mut self, _stretch: Stretch) {}

    fn is_full(&self) -> bool {
        false
    }
}

/// Hands over the wanted records, or only the first batches if they fill the sink. Returns where to continue, unless there was no batch.
pub fn scan(
    sink: &mut impl RecordSink,
    wanted: Stretch,
    batches: &[u8],
) -> Result<Option<Cursor>, FormatError> {
    let (Stretch { partition, from, until }, mut buffer, mut cursor) = (wanted, Vec::new(), None);
    for batch in Batches::new(batches, usize::MAX) {
        let batch = batch.map_err(unreadable)?;
        let header = batch.header();
        let (start, next) =
            (cursor.map_or(from, |it: Cursor| it.next), header.next_offset().clamp(from, until));
        if next > start {
            sink.cover(Stretch { partition, from: start, until: next });
            cursor = Some(Cursor {
                next,
                last_batch: Some(fingerprint(header)),
                time_ms: Some(header.max_timestamp),
            });
        }
        for record in batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            let offset = header.offset_of(&record);
            if (from..until).contains(&offset) {
                sink.take(partition, offset, header.timestamp_of(&record), record)?;
            }
        }
        if next == until || sink.is_full() {
            break;
        }
    }
    Ok(cursor)
}

fn unreadable(fault: impl ToString) -> FormatError {
    FormatError::Batch(fault.to_string())
}
