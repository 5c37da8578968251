//! Reading back everything that was written, with one consumer.

use anyhow::Result;
use proglog_kafka::client::Start;
use prost::Message;
use prost::bytes::Bytes;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

/// Keys in one answer of etcd.
const PAGE: i64 = 1000;

/// `etcdserverpb.RangeRequest`
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    limit: i64,
}

/// `mvccpb.KeyValue`
#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

/// `etcdserverpb.RangeResponse`
#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    more: bool,
}

/// Bytes of all values in proglog's default topic.
pub(crate) async fn proglog(client: proglog_kafka::client::Client) -> Result<u64> {
    let mut consumer = client.consumer("default", Start::Beginning).await?;
    let (ends, mut bytes) = (consumer.ends().await?, 0);
    while consumer.positions() != &ends {
        let fetched = consumer.fetch().await?;
        fetched.each(|record| bytes += record.value.map_or(0, |value| value.len() as u64))?;
    }
    Ok(bytes)
}

/// Bytes of all messages in the stream.
#[cfg(feature = "nats")]
pub(crate) async fn nats(address: &str) -> Result<u64> {
    use anyhow::Context;
    use async_nats::jetstream::{self, consumer};
    use tokio_stream::StreamExt;

    use crate::producers::NAME;

    let context = jetstream::new(async_nats::connect(address).await?);
    let mut stream = context.get_stream(NAME).await?;
    let mut left = stream.info().await?.state.messages;
    let config =
        consumer::pull::Config { ack_policy: consumer::AckPolicy::None, ..consumer::pull::Config::default() };
    let consumer = stream.create_consumer(config).await?;
    let mut messages = consumer.stream().max_messages_per_batch(2000).messages().await?;
    let mut bytes = 0;
    while left > 0 {
        let message = messages.next().await.context("the messages end too early")??;
        (bytes, left) = (bytes + message.payload.len() as u64, left - 1);
    }
    Ok(bytes)
}

/// Bytes of all values, page by page.
pub(crate) async fn etcd(channel: Channel) -> Result<u64> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(64 << 20);
    let (mut from, mut bytes) = (vec![0], 0);
    loop {
        grpc.ready().await?;
        let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Range");
        let request = RangeRequest { key: from, range_end: vec![0], limit: PAGE };
        let codec = ProstCodec::<RangeRequest, RangeResponse>::default();
        let page = grpc.unary(Request::new(request), path, codec).await?.into_inner();
        bytes += page.kvs.iter().map(|pair| pair.value.len() as u64).sum::<u64>();
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(bytes) };
        // The next possible key.
        from = [&last.key[..], &[0]].concat();
    }
}
