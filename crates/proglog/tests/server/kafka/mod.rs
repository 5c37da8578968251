//! Answers that are Kafka's. `beside` asks Kafka itself; the others have what it said, and need only Rust.

mod beside;
mod cluster;
mod dormant;
mod groups;
mod idempotence;
mod migration;
pub(crate) mod operators;
mod queues;
mod quotas;
mod racks;
mod records;
pub(crate) mod restore;
mod sessions;
mod share_groups;
mod throttles;
mod topics;
pub(crate) mod transactions;
pub(crate) mod wire;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};

use crate::running::Running;
use wire::{call, name, one, with};

/// A node, and its address.
async fn start() -> (tempfile::TempDir, Running, String) {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let address = running.address();
    (dir, running, address)
}

/// The name of an error.
fn said(code: i16) -> String {
    ResponseError::try_from_code(code).map_or("ok".to_string(), |error| format!("{error:?}"))
}

/// A topic of two partitions, with settings as `a=1 b=2`. One without `=` is null.
fn new_topic(topic: &str, settings: &str) -> create_topics_request::CreatableTopic {
    let configs = settings.split_whitespace().map(|setting| {
        let (key, value) =
            setting.split_once('=').map_or((setting, None), |(key, value)| (key, Some(name(value))));
        with!(create_topics_request::CreatableTopicConfig, name: name(key), value: value)
    });
    with!(create_topics_request::CreatableTopic, name: name(topic), num_partitions: 2, replication_factor: -1, configs: configs.collect())
}

async fn create(at: &str, topic: &str, settings: &str) {
    let made = call(at, 7, with!(CreateTopicsRequest, topics: vec![new_topic(topic, settings)])).await;
    assert_eq!(made.topics[0].error_message, None);
}

/// A batch with a record for each key and time.
fn batch_of(compression: Compression, producer: Producer, records: &[(Option<&str>, i64)]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(compression, 1 << 20);
    for &(key, timestamp) in records {
        builder
            .push(&NewRecord {
                timestamp,
                key: key.map(str::as_bytes),
                value: Some(&[7; 1000]),
                headers: &[],
            })
            .unwrap();
    }
    builder.finish(producer).unwrap().to_vec()
}

fn batch_at(times: &[i64]) -> Vec<u8> {
    batch_of(
        Compression::None,
        Producer::NONE,
        &times.iter().map(|time| (Some("key"), *time)).collect::<Vec<_>>(),
    )
}

fn producing(topic: &str, index: i32, batch: Vec<u8>) -> ProduceRequest {
    let data = one!(produce_request::PartitionProduceData, index: index, records: Some(batch.into()));
    with!(ProduceRequest, acks: -1, timeout_ms: 60_000, topic_data: one!(produce_request::TopicProduceData, name: name(topic), partition_data: data))
}

fn produced(mut answer: ProduceResponse) -> produce_response::PartitionProduceResponse {
    answer.responses.remove(0).partition_responses.remove(0)
}

async fn produce(at: &str, topic: &str, batch: Vec<u8>) -> produce_response::PartitionProduceResponse {
    produced(call(at, 9, producing(topic, 0, batch)).await)
}

fn describing(topic: &str) -> MetadataRequest {
    with!(MetadataRequest, allow_auto_topic_creation: false, topics: Some(one!(metadata_request::MetadataRequestTopic, name: Some(name(topic)))))
}

async fn describe(at: &str, topic: &str) -> metadata_response::MetadataResponseTopic {
    call(at, 12, describing(topic)).await.topics.remove(0)
}

/// All settings of a topic (2) or a broker (4) as `name=value`, after a `*` if a user has set them.
async fn settings(at: &str, kind: i8, of: &str) -> Vec<String> {
    let resource =
        one!(describe_configs_request::DescribeConfigsResource, resource_type: kind, resource_name: name(of));
    let shown =
        call(at, 4, with!(DescribeConfigsRequest, resources: resource)).await.results.remove(0).configs;
    let mark = |source| if source == 1 { "*" } else { "" };
    shown
        .into_iter()
        .map(|it| format!("{}{}={}", mark(it.config_source), it.name, it.value.unwrap_or_default()))
        .collect()
}
