//! Checks and encodes the records of a request, chooses their partitions, and packs them into batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::http::StatusCode;
use bytes::BytesMut;
use proglog_kafka::client::partition_for_key;
use proglog_node::access::Caller;
use proglog_node::meta::{MetaError, Refused};
use proglog_node::node::Node;
use proglog_schema::RecordPart;
use proglog_wire::batch::{BatchBuilder, BatchFull, Compression, Intake, NewRecord, Producer, Rejected};

use super::records::Record;
use super::request::{ProduceRequest, SchemaChoice, in_list};
use crate::doors::http::Failed;
use crate::doors::registry::View;

/// A schema's defaults can make records much larger than their JSON.
const ENCODED_BYTES_MAX: usize = 16 << 20;

/// The batches of a valid request.
pub(super) struct Plan {
    pub(super) topic: String,
    pub(super) is_list: bool,
    pub(super) record_count: usize,
    pub(super) partitions: BTreeMap<u32, Vec<PlannedBatch>>,
}

pub(super) struct PlannedBatch {
    pub(super) bytes: BytesMut,
    /// Where its records stand in the request.
    pub(super) indexes: Vec<usize>,
}

/// Chooses the partition for the keyless records of a request. Topics share a fixed number of counters.
#[derive(Default)]
pub(super) struct RoundRobin([AtomicU32; 32]);

impl RoundRobin {
    /// Like Kafka's producer, it skips partitions without a leader.
    fn next(&self, node: &Node, topic_id: u32, partitions: u32) -> u32 {
        let first = self.0[topic_id as usize % self.0.len()].fetch_add(1, Ordering::Relaxed) % partitions;
        let has_leader = |partition: &u32| node.router().leader_of(topic_id, *partition).is_some();
        (first..partitions).chain(0..first).find(has_leader).unwrap_or(first)
    }
}

/// The batches of one partition, of which the last is still open.
struct PartitionBuilder {
    open: BatchBuilder,
    open_indexes: Vec<usize>,
    closed: Vec<PlannedBatch>,
}

impl PartitionBuilder {
    fn new(batch_bytes_max: usize) -> PartitionBuilder {
        let open = BatchBuilder::new(Compression::None, batch_bytes_max);
        PartitionBuilder { open, open_indexes: Vec::new(), closed: Vec::new() }
    }

    fn push(&mut self, index: usize, record: &NewRecord<'_>) -> Result<(), BatchFull> {
        if self.open.push(record).is_err() {
            self.close();
            self.open.push(record)?;
        }
        self.open_indexes.push(index);
        Ok(())
    }

    fn close(&mut self) {
        if let Some(bytes) = self.open.finish(Producer::NONE) {
            let indexes = std::mem::take(&mut self.open_indexes);
            self.closed.push(PlannedBatch { bytes: BytesMut::from(bytes), indexes });
        }
    }
}

fn misfit(part: &str, reason: &str) -> Failed {
    Failed(StatusCode::UNPROCESSABLE_ENTITY, format!("the {part} does not fit its schema: {reason}"))
}

impl Plan {
    pub(super) fn new(
        node: &Arc<Node>,
        caller: &Arc<Caller>,
        topic: String,
        request: ProduceRequest,
        round_robin: &RoundRobin,
    ) -> Result<Plan, Failed> {
        let ProduceRequest { records, is_list, key_schema, value_schema } = request;
        let now_ms = node.now_ms();
        let (topic_id, partition_count, intake) = node
            .meta()
            .read(|state| state.topic(&topic).map(|it| (it.id, it.partitions, it.settings.intake(now_ms))))
            .ok_or_else(|| MetaError::Refused(Refused::NoTopic(topic.clone())))?;
        if records.lack_a_time() {
            node.replicas().check_clock(&topic).map_err(Failed::unavailable)?;
        }
        let encoder = |choice: SchemaChoice| {
            let SchemaChoice { subject, version, message, skip_rules } = choice;
            View::new(node, caller).encoder(&subject, version, message.as_deref(), skip_rules)
        };
        let (key_encoder, value_encoder) =
            (key_schema.map(encoder).transpose()?, value_schema.map(encoder).transpose()?);
        let at_record = |index: usize, failed: Failed| if is_list { in_list(index, failed) } else { failed };

        let (record_count, batch_bytes_max) = (records.len(), node.replicas().batch_bytes_max(&topic));
        let (mut builders, mut keyless_partition, mut encoded_bytes) = (BTreeMap::new(), None, 0);
        let mut add = |index: usize, record: Record<&[u8]>| {
            let (named_partition, timestamp) = (record.partition, record.time_ms.unwrap_or(now_ms));
            if timestamp < 0 {
                let reason = format!("invalid time_ms {timestamp}: expected milliseconds since 1970");
                return Err(Failed(StatusCode::BAD_REQUEST, reason));
            }
            let key = key_encoder.as_ref().zip(record.key).map(|(encoder, key)| encoder.encode_key(key));
            let key = key.transpose().map_err(|reason| misfit("key", &reason))?;
            let value =
                value_encoder.as_ref().zip(record.value).map(|(encoder, json)| encoder.encode(json, false));
            let value = value.transpose().map_err(|reason| misfit("value", &reason))?;
            let stale = [
                key.as_ref().map(|_| RecordPart::Key.header()),
                value.as_ref().map(|_| RecordPart::Value.header()),
            ];
            let (key, value) = (key.as_deref().or(record.key), value.as_deref().or(record.value));
            encoded_bytes += key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
            if encoded_bytes > ENCODED_BYTES_MAX {
                let reason =
                    format!("the encoded records exceed {ENCODED_BYTES_MAX} bytes: send fewer at once");
                return Err(Failed(StatusCode::PAYLOAD_TOO_LARGE, reason));
            }
            let partition = match (named_partition, key) {
                (Some(named), _) => {
                    u32::try_from(named).ok().filter(|it| *it < partition_count).ok_or_else(|| {
                        let last = partition_count - 1;
                        let reason = format!(
                            "invalid partition {named}: topic {topic} has the partitions 0 to {last}"
                        );
                        Failed(StatusCode::BAD_REQUEST, reason)
                    })?
                }
                (None, Some(key)) => partition_for_key(key, partition_count as usize) as u32,
                (None, None) => *keyless_partition
                    .get_or_insert_with(|| round_robin.next(node, topic_id, partition_count)),
            };
            let mut headers = record.headers();
            headers.retain(|header| !stale.contains(&Some(header.key)));
            let record = NewRecord { timestamp, key, value, headers: &headers };
            let builder = builders.entry(partition).or_insert_with(|| PartitionBuilder::new(batch_bytes_max));
            builder.push(index, &record).map_err(|BatchFull { needed, limit }| {
                let reason = format!("the record needs {needed} bytes, and max.message.bytes is {limit}");
                Failed(StatusCode::PAYLOAD_TOO_LARGE, reason)
            })
        };
        for (index, record) in records.iter().enumerate() {
            add(index, record).map_err(|failed| at_record(index, failed))?;
        }

        // The leaders check the batches too, but by then other partitions would have stored theirs.
        let intake = Intake { compression: None, ..intake };
        let mut partitions = BTreeMap::new();
        for (partition, mut builder) in builders {
            builder.close();
            for batch in &builder.closed {
                intake.take(batch.bytes.clone()).map_err(|rejected| {
                    let (position, reason) = match rejected {
                        Rejected::Records(bad) => (bad[0].0 as usize, bad[0].1.to_string()),
                        Rejected::Batch(error) => (0, error.to_string()),
                    };
                    let reason = format!("topic {topic} refuses the record: {reason}");
                    at_record(batch.indexes[position], Failed(StatusCode::BAD_REQUEST, reason))
                })?;
            }
            partitions.insert(partition, builder.closed);
        }
        Ok(Plan { topic, is_list, record_count, partitions })
    }
}
