//! Records for one stream of a reader.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use proglog_node::node::Reader;
use proglog_partition::partition::{DECOMPRESSED_BYTES_MAX, look_into};
use proglog_wire::batch::{Batch, BatchHeader, Batches, Compression, RecordHeader};
use proglog_wire::threads::lock;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Status;

use super::service::{ConsumeResponse, Record};
use super::{TYPE_HEADER, fetch_status};
use crate::doors::budget::{Budget, Taken};
use crate::doors::context::stopping;
use crate::doors::quotas::OnThrottle;

/// What a stream reads at once.
const READ_BYTES: usize = 64 << 10;
/// Records that a stream has in memory, and their bytes. Of a batch with more, the rest is read again.
const RECORDS_MAX: usize = 10_000;
const RECORDS_BYTES: usize = 1 << 20;
/// What a record takes in memory beside its value.
const RECORD_BYTES: usize = 128;
/// If others need the memory, records that no reader has taken for this long are dropped, and read again later.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Records that were read ahead of their reader.
#[derive(Default)]
struct Ahead {
    records: std::vec::IntoIter<ConsumeResponse>,
    /// The offset after them. `None` if they were dropped.
    next: Option<i64>,
    _taken: Option<Taken>,
    /// The reader has taken one since the last look.
    is_read: bool,
}

struct Subscriber {
    budget: Budget,
    /// Says when the server stops.
    stop: watch::Receiver<bool>,
    partition: Reader,
    /// The offset of the next record to be sent.
    next: i64,
    ahead: Arc<Mutex<Ahead>>,
}

/// Records that are being read. That goes on without the stream: nobody polls one whose client takes nothing, and it would keep
/// memory, or its turn to get some, from others. It ends with whoever wants them.
struct Reading(JoinHandle<Result<(), Status>>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// All records from an offset on, also those that come later.
pub(super) fn subscribe(
    budget: Budget,
    stop: watch::Receiver<bool>,
    partition: Reader,
    offset: i64,
) -> (impl Stream<Item = Result<ConsumeResponse, Status>> + Send, OnThrottle) {
    let ahead = Arc::new(Mutex::new(Ahead::default()));
    tokio::spawn(drop_untaken(budget.clone(), Arc::downgrade(&ahead)));
    let on_throttle = drop_when_throttled(budget.clone(), Arc::downgrade(&ahead));
    let subscriber = Subscriber { budget, stop, partition, next: offset, ahead };
    let records = stream::unfold(Some(subscriber), |subscriber| async {
        let mut subscriber = subscriber?;
        let record = subscriber.record().await;
        let goes_on = record.is_ok().then_some(subscriber);
        Some((record, goes_on))
    });
    (records, on_throttle)
}

/// A throttled reader may never stand still for [`PAUSE_MAX`], and yet keep its records for long.
fn drop_when_throttled(budget: Budget, ahead: Weak<Mutex<Ahead>>) -> OnThrottle {
    OnThrottle(Arc::new(move || {
        if let Some(ahead) = ahead.upgrade().filter(|_| budget.is_short_of_streams()) {
            *lock(&ahead) = Ahead::default();
        }
    }))
}

/// A reader that stands still holds no memory that others need.
async fn drop_untaken(budget: Budget, ahead: Weak<Mutex<Ahead>>) {
    loop {
        tokio::time::sleep(PAUSE_MAX).await;
        let Some(ahead) = ahead.upgrade() else { return };
        let mut ahead = lock(&ahead);
        if !ahead.is_read && budget.is_short_of_streams() {
            *ahead = Ahead::default();
        }
        ahead.is_read = false;
    }
}

impl Subscriber {
    /// The next record, when it is there.
    async fn record(&mut self) -> Result<ConsumeResponse, Status> {
        loop {
            if let Some(record) = self.take() {
                return Ok(record);
            }
            tokio::select! {
                // An offset that is not there yet will be.
                () = self.partition.wait_for(self.next) => {}
                () = stopping(&mut self.stop) => return Err(Status::unavailable("the server is stopping")),
            }
            if self.partition.is_stopped() {
                return Err(Status::unavailable("the topic was deleted, or the server is stopping"));
            }
            let read = read(self.budget.clone(), self.partition.clone(), Arc::clone(&self.ahead), self.next);
            let mut reading = Reading(tokio::spawn(read));
            let ended = (&mut reading.0).await;
            ended.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))?;
        }
    }

    /// A record that was read already.
    fn take(&mut self) -> Option<ConsumeResponse> {
        let mut ahead = lock(&self.ahead);
        ahead.is_read = true;
        let record = ahead.records.next();
        match &record {
            Some(response) => {
                self.next = response.record.as_ref().map_or(self.next, |record| record.offset as i64 + 1);
            }
            // Offsets may end without records.
            None => {
                self.next = ahead.next.unwrap_or(self.next);
                *ahead = Ahead::default();
            }
        }
        record
    }
}

/// Reads records ahead of a subscriber.
async fn read(budget: Budget, partition: Reader, ahead: Arc<Mutex<Ahead>>, from: i64) -> Result<(), Status> {
    let mut taken = match partition.is_only_stored(from) {
        true => budget.take_stored(RECORDS_BYTES).await,
        false => budget.take_for_stream(RECORDS_BYTES).await,
    };
    let batches = partition.fetch(from, READ_BYTES, 2 * READ_BYTES).await;
    let batches = batches.map_err(|error| fetch_status(&error))?;
    let (records, next) = records_of(batches, from).await?;
    let values = records.iter().filter_map(|response| response.record.as_ref());
    taken.shrink_to(values.map(|record| record.value.len() + RECORD_BYTES).sum());
    let records = records.into_iter();
    *lock(&ahead) = Ahead { records, next: Some(next), _taken: Some(taken), is_read: true };
    Ok(())
}

/// Records from an offset on, and the offset after them.
pub(super) async fn records_of(batches: Bytes, from: i64) -> Result<(Vec<ConsumeResponse>, i64), Status> {
    let is_plain = |batch: Result<Batch<'_>, _>| {
        batch.is_ok_and(|batch| batch.header().compression == Compression::None)
    };
    match Batches::new(&batches, usize::MAX).all(is_plain) {
        true => decode_records(&batches, from),
        false => look_into(move || decode_records(&batches, from)).await,
    }
}

fn decode_records(batches: &[u8], from: i64) -> Result<(Vec<ConsumeResponse>, i64), Status> {
    let (mut records, mut buffer, mut next, mut bytes) = (Vec::new(), Vec::new(), from, 0);
    for batch in Batches::new(batches, usize::MAX) {
        let batch = batch.map_err(|fault| Status::data_loss(fault.to_string()))?;
        let header = batch.header();
        let read = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer);
        for record in read.map_err(|fault| Status::data_loss(fault.to_string()))? {
            let record = record.map_err(|fault| Status::data_loss(fault.to_string()))?;
            let offset = header.offset_of(&record);
            if offset < from {
                continue;
            }
            if records.len() == RECORDS_MAX || bytes > RECORDS_BYTES {
                return Ok((records, next));
            }
            bytes += record.value.map_or(0, <[u8]>::len);
            next = offset + 1;
            records.push(ConsumeResponse { record: Some(to_message(header, &record)) });
        }
        next = header.next_offset();
    }
    Ok((records, next))
}

fn to_message(header: &BatchHeader, record: &proglog_wire::batch::Record<'_>) -> Record {
    let is_type = |header: &RecordHeader<'_>| header.key == TYPE_HEADER;
    let type_text = record.headers.clone().find(is_type).and_then(|header| header.value);
    Record {
        value: Bytes::copy_from_slice(record.value.unwrap_or_default()),
        offset: header.offset_of(record) as u64,
        term: header.leader_epoch as u64,
        r#type: type_text.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;
    use proglog_partition::partition::Partition;
    use proglog_wire::batch::{BatchBuilder, NewRecord, Producer};

    #[test]
    fn a_batch_of_many_records_is_read_in_parts() {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for _ in 0..=RECORDS_MAX {
            builder.push(&NewRecord { value: Some(b"v"), ..NewRecord::default() }).unwrap();
        }
        let batch = builder.finish(Producer::NONE).unwrap();
        let most = RECORDS_MAX as i64;
        let (records, next) = decode_records(batch, 0).unwrap();
        assert_eq!((records.len(), next), (RECORDS_MAX, most));
        let (records, next) = decode_records(batch, next).unwrap();
        assert_eq!((records.len(), next), (1, most + 1));
    }

    #[tokio::test]
    async fn readers_that_stand_still_hold_no_memory_that_others_need() {
        let dir = tempfile::tempdir().unwrap();
        let stream = lsfs::StreamOptions::default();
        let options = proglog_replication::raft::GroupOptions {
            env: lsfs::Env::default(),
            node_id: 1,
            stream,
            metrics: Arc::default(),
        };
        let partition = Arc::new(Partition::open(dir.path(), options, None).await.unwrap());
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for _ in 0..100 {
            builder.push(&NewRecord { value: Some(&[7; 1000]), ..NewRecord::default() }).unwrap();
        }
        let batch = builder.finish(Producer::NONE).unwrap();
        partition.produce(bytes::BytesMut::from(batch)).await.unwrap();

        // Nothing else takes time, so the clock goes on as soon as all wait.
        tokio::time::pause();
        let budget = Budget::new(8 * RECORDS_BYTES);
        let (_stop, stopping) = watch::channel(false);
        let open = || subscribe(budget.clone(), stopping.clone(), Reader::Local(Arc::clone(&partition)), 0);

        // A throttled reader gives its memory back at once, and continues where it was.
        let (records, OnThrottle(throttle)) = open();
        let mut throttled = Box::pin(records);
        assert!(throttled.next().await.unwrap().is_ok());
        let others = budget.take_for_stream(RECORDS_BYTES / 2).await;
        assert!(budget.is_short_of_streams());
        throttle();
        assert!(!budget.is_short_of_streams());
        drop(others);
        assert_eq!(throttled.next().await.unwrap().unwrap().record.unwrap().offset, 1);
        drop(throttled);

        let mut readers: Vec<_> = (0..30).map(|_| Box::pin(open().0)).collect();
        for reader in &mut readers {
            assert!(reader.next().await.unwrap().is_ok());
        }
        // Nothing was lost.
        for reader in &mut readers {
            for expected in 1..100 {
                let record = reader.next().await.unwrap().unwrap().record.unwrap();
                assert_eq!((record.offset, record.value.len()), (expected, 1000));
            }
        }
        partition.stop().await.unwrap();
    }
}
