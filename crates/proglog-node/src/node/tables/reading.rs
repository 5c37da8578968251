//! Reads the committed records of a topic for its table.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use proglog_partition::partition::FetchError;
use proglog_table::{Cursor, RecordSink, Stretch, fingerprint, scan};
use proglog_wire::batch::{BatchHeader, each_verified};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Tables;
use super::error::{Fallible, TableError};
use super::workshop::Workshop;

const READ_BYTES: usize = 2 << 20;
/// More than a row group, which is read while the one before it is converted.
const READS_AHEAD: usize = 8;
/// A replica gets what its leader has decided within this time.
const FOLLOW_TIME: Duration = Duration::from_secs(5);
/// A read may wait for the object store.
const READ_TIME: Duration = Duration::from_secs(60);

enum Read {
    Batches(Bytes),
    /// Retention has just deleted the records before this offset.
    BeginsAt(i64),
}

/// Offsets to read. The partition whose last batch was the oldest comes first, so that a file covers a short time.
#[derive(Clone)]
pub(super) struct Backlog(BinaryHeap<Reverse<(Option<i64>, Stretch)>>);

impl Backlog {
    pub(super) fn new(stretches: Vec<Stretch>, cursors: &[Cursor]) -> Backlog {
        Backlog(
            stretches.into_iter().map(|it| Reverse((cursors[it.partition as usize].time_ms, it))).collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn pop(&mut self) -> Option<Stretch> {
        self.0.pop().map(|Reverse((_, stretch))| stretch)
    }

    /// Puts back the rest of a stretch, whose last batch that was read has this time.
    fn resume(&mut self, stretch: Stretch, from: i64, time_ms: Option<i64>) {
        self.0.extend((from < stretch.until).then_some(Reverse((time_ms, Stretch { from, ..stretch }))));
    }
}

/// Hears how far a partition was read, and of the batches on the way.
pub(super) type Observer<'a> = &'a mut (dyn FnMut(u32, Cursor, &[BatchHeader]) + Send);

#[derive(Clone, Copy)]
pub(super) struct TopicReader<'a> {
    pub(super) tables: &'a Tables,
    pub(super) name: &'a str,
    pub(super) id: u32,
}

impl TopicReader<'_> {
    /// Committed batches from an offset on, which the partition's leader has decided.
    async fn read(&self, partition: u32, offset: i64, bytes: usize) -> Fallible<Read> {
        let failed = |cause: &dyn ToString| TableError::Read { partition, offset, cause: cause.to_string() };
        let reader =
            self.tables.router.reader(self.name, partition as i32).await.map_err(|it| failed(&it))?;
        self.tables.with_topic(self.id, |_, _| ()).ok_or(TableError::Removed)?;
        let followed = timeout(FOLLOW_TIME, reader.wait_for(offset)).await;
        followed.map_err(|_| failed(&"no replica that is in reach has it"))?;
        match timeout(READ_TIME, reader.peek(offset, bytes)).await.map_err(|it| failed(&it))? {
            Err(FetchError::OutOfRange { start, .. }) if start > offset => Ok(Read::BeginsAt(start)),
            Ok(Ok(batches)) if batches.is_empty() => Err(failed(&"the replica has no batch there")),
            Ok(Ok(batches)) => Ok(Read::Batches(batches)),
            Ok(Err(damage)) => Err(failed(&damage)),
            Err(error) => Err(failed(&error)),
        }
    }

    /// That of the batch with an offset. `None` if it is deleted.
    pub(super) async fn header_at(&self, partition: u32, offset: i64) -> Fallible<Option<BatchHeader>> {
        let Read::Batches(batches) = self.read(partition, offset, 1).await? else { return Ok(None) };
        let header = BatchHeader::decode(&batches);
        header.map(Some).map_err(|it| TableError::Read { partition, offset, cause: it.to_string() })
    }

    /// Whether the batch before a cursor is still the one that was read, as far as the topic can tell.
    pub(super) async fn continues(&self, partition: u32, cursor: &Cursor) -> Fallible<bool> {
        Ok(self
            .header_at(partition, cursor.next - 1)
            .await?
            .is_none_or(|found| cursor.last_batch == Some(fingerprint(&found))))
    }

    /// Reads as [`scan`] will follow it, unless its sink gets full.
    async fn read_ahead(&self, mut backlog: Backlog, reads: mpsc::Sender<(Stretch, Fallible<Read>)>) {
        while let Some(wanted) = backlog.pop() {
            let read = self.read(wanted.partition, wanted.from, READ_BYTES).await;
            match &read {
                Ok(Read::BeginsAt(start)) => backlog.resume(wanted, *start, None),
                Ok(Read::Batches(batches)) => {
                    let last = each_verified(batches).last();
                    last.inspect(|(last, _)| {
                        backlog.resume(wanted, last.next_offset(), Some(last.max_timestamp))
                    });
                }
                Err(_) => backlog.0.clear(),
            }
            if reads.send((wanted, read)).await.is_err() {
                return;
            }
        }
    }

    /// Takes from the backlog until it is empty, or the sink is full.
    pub(super) async fn fill<S: RecordSink + Send + 'static>(
        &self,
        mut sink: S,
        backlog: &mut Backlog,
        workshop: &mut Workshop,
        observe: Observer<'_>,
    ) -> Fallible<S> {
        let (sender, mut reads) = mpsc::channel(READS_AHEAD);
        let reading = self.read_ahead(backlog.clone(), sender).then(|()| std::future::pending());
        let filling = async {
            while !sink.is_full()
                && let Some(wanted @ Stretch { partition, from, until }) = backlog.pop()
            {
                let (stretch, read) = reads.recv().await.expect("each stretch of the backlog is read");
                assert_eq!(stretch, wanted, "reads follow the backlog");
                let (cursor, headers) = match read? {
                    Read::BeginsAt(start) => {
                        (Cursor { next: start.min(until), ..Cursor::default() }, Vec::new())
                    }
                    Read::Batches(batches) => {
                        let scanned = batches.clone();
                        let (found, returned) =
                            workshop.run(move || (scan(&mut sink, wanted, &scanned), sink)).await?;
                        sink = returned;
                        let no_batch = || TableError::Read {
                            partition,
                            offset: from,
                            cause: "it is in no batch".into(),
                        };
                        let cursor = found?.ok_or_else(no_batch)?;
                        let headers = each_verified(&batches).map(|(header, _)| header);
                        (cursor, headers.take_while(|header| header.next_offset() <= cursor.next).collect())
                    }
                };
                observe(partition, cursor, &headers);
                backlog.resume(wanted, cursor.next, cursor.time_ms);
            }
            Ok(sink)
        };
        tokio::select! {
            biased;
            filled = filling => filled,
            never = reading => never,
        }
    }
}
