//! Producers: each has one record on its way.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
#[cfg(feature = "nats")]
use async_nats::{Subject, jetstream};
use bytes::Bytes;
use proglog_kafka::client::ProducerOptions;
use proglog_wire::batch::NewRecord;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// The subject, stream or key that is written.
pub(crate) const NAME: &str = "bench";

/// A connection that producers can share.
#[derive(Clone)]
pub(crate) enum Client {
    Proglog(Channel),
    /// proglog and a topic, with Kafka's protocol: `log.v1` has only one log.
    Kafka(proglog_kafka::client::Client, String),
    #[cfg(feature = "nats")]
    Nats(jetstream::Context, Subject),
    Etcd(Channel),
}

/// `log.v1.Record`
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    value: Bytes,
}

/// `log.v1.ProduceRequest`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProduceRequest {
    #[prost(message, optional, tag = "1")]
    record: Option<Record>,
}

/// `log.v1.ProduceResponse`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProduceResponse {
    #[prost(uint64, tag = "1")]
    offset: u64,
}

/// `etcdserverpb.PutRequest`
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `log.v1.GetServersResponse`
#[derive(Clone, PartialEq, Message)]
struct Servers {
    #[prost(message, repeated, tag = "1")]
    servers: Vec<Server>,
}

/// `log.v1.Server`
#[derive(Clone, PartialEq, Message)]
struct Server {
    #[prost(string, tag = "2")]
    address: String,
    #[prost(bool, tag = "3")]
    is_leader: bool,
}

/// `etcdserverpb.StatusResponse`
#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<StatusHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// `etcdserverpb.ResponseHeader`
#[derive(Clone, PartialEq, Message)]
struct StatusHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// What is not looked at.
#[derive(Clone, PartialEq, Message)]
struct Anything {}

impl Client {
    pub(crate) async fn proglog(channel: Channel) -> Result<Client> {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await?;
        let path = http::uri::PathAndQuery::from_static("/log.v1.Log/GetServers");
        grpc.unary(Request::new(Anything {}), path, ProstCodec::<Anything, Anything>::default()).await?;
        Ok(Client::Proglog(channel))
    }

    pub(crate) async fn etcd(channel: Channel) -> Result<Client> {
        put(&mut Grpc::new(channel.clone()), "ready", Bytes::new()).await?;
        Ok(Client::Etcd(channel))
    }

    #[cfg(feature = "nats")]
    pub(crate) async fn nats(address: &str, nodes: usize) -> Result<Client> {
        let context = jetstream::new(async_nats::connect(address).await?);
        nats_stream(&context, NAME, nodes).await?;
        Ok(Client::Nats(context, NAME.into()))
    }
}

#[cfg(feature = "nats")]
async fn nats_stream(
    context: &jetstream::Context,
    name: &str,
    nodes: usize,
) -> Result<jetstream::stream::Stream> {
    let config = jetstream::stream::Config {
        name: name.to_string(),
        subjects: vec![name.to_string()],
        storage: jetstream::stream::StorageType::File,
        num_replicas: nodes,
        ..Default::default()
    };
    Ok(context.get_or_create_stream(config).await?)
}

/// The number of the node that leads a stream, which is made if there is none. Nodes are called after theirs.
#[cfg(feature = "nats")]
pub(crate) async fn nats_leader(address: &str, name: &str, nodes: usize) -> Result<usize> {
    let context = jetstream::new(async_nats::connect(address).await?);
    // What is asked before the nodes have a leader is never answered.
    let mut stream =
        tokio::time::timeout(Duration::from_millis(500), nats_stream(&context, name, nodes)).await??;
    if nodes == 1 {
        return Ok(0);
    }
    let cluster = stream.info().await?.cluster.clone().context("no cluster")?;
    if cluster.replicas.iter().filter(|replica| replica.current).count() + 1 < nodes {
        return Err(anyhow!("some nodes are not there yet"));
    }
    let leader = cluster.leader.context("no leader")?;
    Ok(leader.trim_start_matches('n').parse()?)
}

/// The port of the node that leads the default topic, once all nodes can take its place.
pub(crate) async fn proglog_leader(channel: Channel, nodes: usize) -> Result<u16> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let path = http::uri::PathAndQuery::from_static("/log.v1.Log/GetServers");
    let codec = ProstCodec::<Anything, Servers>::default();
    let Servers { servers } = grpc.unary(Request::new(Anything {}), path, codec).await?.into_inner();
    let leader = servers.iter().find(|server| server.is_leader && servers.len() == nodes);
    let leader = leader.context("some nodes are not there yet")?;
    Ok(leader.address.rsplit_once(':').context("no port")?.1.parse()?)
}

/// Whether a node of etcd leads it.
pub(crate) async fn leads_etcd(channel: Channel) -> Result<bool> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
    let codec = ProstCodec::<Anything, Status>::default();
    let status = grpc.unary(Request::new(Anything {}), path, codec).await?.into_inner();
    Ok(status.leader != 0 && status.header.is_some_and(|header| header.member == status.leader))
}

async fn put(grpc: &mut Grpc<Channel>, key: &str, value: Bytes) -> Result<()> {
    grpc.ready().await?;
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Put");
    let request = PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value };
    grpc.unary(Request::new(request), path, ProstCodec::<PutRequest, Anything>::default()).await?;
    Ok(())
}

/// A record of this moment.
pub(crate) fn record(value: &[u8]) -> NewRecord<'_> {
    let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
    NewRecord { timestamp, value: Some(value), ..NewRecord::default() }
}

/// One producer.
pub(crate) enum Producer {
    Proglog(mpsc::Sender<ProduceRequest>, Box<Streaming<ProduceResponse>>),
    Kafka(Box<proglog_kafka::client::Producer>),
    #[cfg(feature = "nats")]
    Nats(jetstream::Context, Subject),
    /// With the next key: each record is one of its own, as in a log.
    Etcd(Grpc<Channel>, usize, u64),
}

impl Producer {
    pub(crate) async fn new(client: &Client, number: usize) -> Result<Producer> {
        Ok(match client {
            Client::Proglog(channel) => {
                let (sender, requests) = mpsc::channel(1);
                let mut grpc = Grpc::new(channel.clone());
                grpc.ready().await?;
                let path = http::uri::PathAndQuery::from_static("/log.v1.Log/ProduceStream");
                let requests = Request::new(ReceiverStream::new(requests));
                let codec = ProstCodec::<ProduceRequest, ProduceResponse>::default();
                let responses = grpc.streaming(requests, path, codec).await?.into_inner();
                Producer::Proglog(sender, Box::new(responses))
            }
            Client::Kafka(client, topic) => {
                Producer::Kafka(Box::new(client.producer(topic, ProducerOptions::default()).await?))
            }
            #[cfg(feature = "nats")]
            Client::Nats(context, subject) => Producer::Nats(context.clone(), subject.clone()),
            Client::Etcd(channel) => Producer::Etcd(Grpc::new(channel.clone()), number, 0),
        })
    }

    pub(crate) async fn append(&mut self, value: Bytes) -> Result<()> {
        match self {
            Producer::Proglog(requests, responses) => {
                requests
                    .send(ProduceRequest { record: Some(Record { value }) })
                    .await
                    .map_err(|_| anyhow!("closed"))?;
                responses.next().await.context("the stream has ended")??;
            }
            Producer::Kafka(producer) => {
                producer.append(&record(&value)).await?;
            }
            #[cfg(feature = "nats")]
            Producer::Nats(context, subject) => {
                context.publish(subject.clone(), value).await?.await?;
            }
            Producer::Etcd(grpc, number, next) => {
                *next += 1;
                put(grpc, &format!("{number}/{next}"), value).await?;
            }
        }
        Ok(())
    }
}

/// Lets producers append for some time, and returns how long each record took in microseconds.
pub(crate) async fn run(
    clients: &[Client],
    producers: usize,
    size: usize,
    time: Duration,
) -> Result<Vec<u32>> {
    let end = Instant::now() + time;
    let value = Bytes::from(vec![b'x'; size]);
    let tasks: Vec<_> = (0..producers)
        .map(|number| {
            let (client, value) = (clients[number % clients.len()].clone(), value.clone());
            tokio::spawn(async move {
                let mut producer = Producer::new(&client, number).await?;
                let mut times = Vec::new();
                while Instant::now() < end {
                    let begun = Instant::now();
                    producer.append(value.clone()).await?;
                    times.push(begun.elapsed().as_micros() as u32);
                }
                anyhow::Ok(times)
            })
        })
        .collect();
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await??);
    }
    Ok(times)
}
