//! Makes one batch of records that arrive together. While one batch is being written, the next one fills.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use proglog_node::node::{AppendError, DEFAULT_TOPIC};
use proglog_replication::metrics::{Door, Kind, TRACE, TimedRequest};
use proglog_wire::batch::{BatchBuilder, Compression, NewRecord, Producer, RecordHeader};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::Status;
use tracing::{Instrument, Span};

use super::service::{ProduceRequest, Record};
use super::{TYPE_HEADER, default_partition, status_of};
use crate::doors::budget::Taken;
use crate::doors::context::Context;

/// Records that wait to become part of a batch.
const WAITING_MAX: usize = 4096;
/// A batch takes no more records once it is this large.
const BATCH_BYTES: usize = 1 << 20;
/// Records wait this long for a leader.
const LEADER_TIME: Duration = Duration::from_secs(30);
pub(super) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(10);
/// With more records, a writer takes another id.
const SEQUENCE_MAX: i32 = 1 << 30;
/// What a record takes beside its value, at most.
const AROUND_BYTES: usize = 100;

type Offset = Result<u64, Status>;

/// A record on its way to a batch.
struct Waiting {
    record: Record,
    offset: oneshot::Sender<Offset>,
    _taken: Option<Taken>,
    /// The span of its request.
    span: Span,
}

/// Takes records from all streams and calls.
#[derive(Clone)]
pub(super) struct Combiner {
    context: Arc<Context>,
    records: mpsc::Sender<Waiting>,
}

/// A record that will have an offset.
pub(super) struct Appended {
    offset: oneshot::Receiver<Offset>,
    _timed: Option<TimedRequest>,
}

impl Appended {
    pub(super) async fn wait(self) -> Offset {
        self.offset.await.unwrap_or_else(|_| Err(Status::unavailable("the server is stopping")))
    }
}

impl Combiner {
    /// Works on the thread of the connections whose records it takes.
    pub(super) fn new(context: Arc<Context>, runtime: &Handle) -> Combiner {
        let (records, waiting) = mpsc::channel(WAITING_MAX);
        runtime.spawn(write_batches(Arc::clone(&context), waiting));
        Combiner { context, records }
    }

    /// Puts a record into the next batch. The memory that was taken for a large one is given back when it is written.
    pub(super) async fn append(
        &self,
        request: ProduceRequest,
        taken: Option<Taken>,
    ) -> Result<Appended, Status> {
        let record = request.record.ok_or_else(|| Status::invalid_argument("the request has no record"))?;
        let (found, limit) =
            (record.value.len(), self.context.node.replicas().batch_bytes_max(DEFAULT_TOPIC));
        if found > limit {
            return Err(status_of(&AppendError::TooLarge { found, limit }));
        }
        let (sender, offset) = oneshot::channel();
        let waiting = Waiting { record, offset: sender, _taken: taken, span: Span::current() };
        let sent = self.records.send(waiting).await;
        sent.map_err(|_| Status::unavailable("the server is stopping"))?;
        Ok(Appended { offset, _timed: None })
    }

    /// The same for a record of a stream, which counts as a request of its own.
    pub(super) async fn append_streamed(
        &self,
        request: ProduceRequest,
        taken: Option<Taken>,
    ) -> Result<Appended, Status> {
        let metrics = self.context.node.metrics();
        let timed = metrics.request(Door::Grpc, Kind::Produce, "/log.v1.Log/ProduceStream", None);
        let appended = self.append(request, taken).instrument(timed.span.clone()).await?;
        Ok(Appended { _timed: Some(timed), ..appended })
    }
}

/// Who writes the batches. A leader that is asked again recognises what it has.
#[derive(Default)]
struct Writer {
    /// Its id among producers. `None` until it has one, and after a batch that was not acknowledged.
    id: Option<i64>,
    next_sequence: i32,
}

async fn write_batches(context: Arc<Context>, mut records: mpsc::Receiver<Waiting>) {
    let (mut next, mut writer) = (None, Writer::default());
    loop {
        if next.is_none() {
            next = records.recv().await;
        }
        let Some(first) = next.take() else { return };
        // Who was answered just now sends its next record in a moment.
        tokio::task::yield_now().await;
        let limit = BATCH_BYTES.min(context.node.replicas().batch_bytes_max(DEFAULT_TOPIC));
        let mut bytes = first.record.value.len() + AROUND_BYTES;
        let mut together = vec![first];
        while let Ok(record) = records.try_recv() {
            bytes += record.record.value.len() + AROUND_BYTES;
            if bytes > limit {
                next = Some(record);
                break;
            }
            together.push(record);
        }
        // A span has one parent, so the commit is a part of the first request.
        let first_offset = writer.append(&context, &together).instrument(together[0].span.clone()).await;
        tell(together, first_offset);
    }
}

/// Tells each producer the offset of its record.
fn tell(records: Vec<Waiting>, first_offset: Result<i64, Status>) {
    let status = first_offset.as_ref().err().cloned();
    for (offset, waiting) in (first_offset.unwrap_or_default()..).zip(records) {
        if status.is_none() {
            waiting.span.in_scope(|| tracing::debug!(target: TRACE, offset, "appended"));
        }
        let _gone = waiting.offset.send(status.clone().map_or(Ok(offset as u64), Err));
    }
}

impl Writer {
    /// Appends records as one batch, and returns the offset of the first. Waits for a leader if there is none.
    async fn append(&mut self, context: &Context, records: &[Waiting]) -> Result<i64, Status> {
        let deadline = Instant::now() + LEADER_TIME;
        context
            .node
            .replicas()
            .check_clock(DEFAULT_TOPIC)
            .map_err(|fault| Status::unavailable(fault.to_string()))?;
        let now = context.node.now_ms();
        let producer = self.producer(context).await?;
        // As long as the batch may be in the log, other records with its numbers would be taken for it.
        self.id = None;
        loop {
            default_partition(context, None).await?;
            let batch = build(records, producer, now).map_err(|fault| status_of(&fault))?;
            match context.node.router().append_at_leader(DEFAULT_TOPIC, 0, batch).await {
                Ok(offset) => {
                    self.id = Some(producer.id);
                    self.next_sequence += records.len() as i32;
                    return Ok(offset);
                }
                Err(fault) if fault.is_passing() && Instant::now() < deadline => {
                    tokio::time::sleep(ASK_AGAIN_AFTER).await;
                }
                Err(fault) => return Err(status_of(&fault)),
            }
        }
    }

    async fn producer(&mut self, context: &Context) -> Result<Producer, Status> {
        if self.id.is_none() || self.next_sequence > SEQUENCE_MAX {
            let id = context.node.producer_id().await;
            self.id = Some(id.map_err(|error| Status::unavailable(error.to_string()))?);
            self.next_sequence = 0;
        }
        Ok(Producer { id: self.id.unwrap_or_default(), epoch: 0, base_sequence: self.next_sequence })
    }
}

fn build(records: &[Waiting], producer: Producer, now: i64) -> Result<BytesMut, AppendError> {
    let values: usize = records.iter().map(|waiting| waiting.record.value.len() + AROUND_BYTES).sum();
    let limit = values + proglog_wire::batch::BATCH_HEADER_BYTES;
    let mut builder = BatchBuilder::new(Compression::None, limit);
    for Waiting { record, .. } in records {
        let type_text = record.r#type.to_string();
        let header = [RecordHeader { key: TYPE_HEADER, value: Some(type_text.as_bytes()) }];
        let headers = if record.r#type == 0 { &header[..0] } else { &header[..] };
        let new =
            NewRecord { timestamp: now, value: Some(&record.value[..]), headers, ..NewRecord::default() };
        builder.push(&new).map_err(|full| AppendError::TooLarge { found: full.needed, limit })?;
    }
    Ok(BytesMut::from(builder.finish(producer).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::doors::budget::Budget;
    use proglog_node::node::{Node, NodeOptions};
    use proglog_wire::threads::Threads;

    #[tokio::test]
    async fn the_numbers_of_a_batch_without_an_answer_are_not_used_again() {
        let dir = tempfile::tempdir().unwrap();
        let options = NodeOptions {
            store: None,
            env: lsfs::Env::default(),
            dir: dir.path().to_path_buf(),
            name: None,
            threads: Threads::here(),
            scrub_days: 0,
            cluster: None,
        };
        let node = Node::open(options).await.unwrap();
        let context = Context {
            listener: None,
            oidc: None,
            quotas: Arc::default(),
            audit: Arc::default(),
            session: Arc::default(),
            pace: Arc::default(),
            held: Arc::default(),
            share_sessions: Arc::default(),
            connected_at: tokio::time::Instant::now(),
            observers: crate::observers::LogEventPublisher::new(Arc::clone(&node)),
            node: Arc::clone(&node),
            budget: Budget::new(1 << 20),
            address: ("localhost".to_string(), 1),
            caller: Arc::new(proglog_node::access::Caller::anonymous("127.0.0.1:1".parse().unwrap())),
            creates_topics: true,
            stop: watch::channel(false).1,
        };
        let record = Record { value: b"one".to_vec().into(), ..Record::default() };
        let records = [Waiting { record, offset: oneshot::channel().0, _taken: None, span: Span::none() }];
        let mut writer = Writer::default();
        for offset in 0..2 {
            assert_eq!(writer.append(&context, &records).await.unwrap(), offset);
        }
        assert!(writer.id.is_some(), "the next batch goes on with its numbers");
        node.stop().await.unwrap();
        writer.append(&context, &records).await.unwrap_err();
        assert_eq!(writer.id, None);
    }
}
