//! `proglog bench`: how much a server can take, measured from this machine.

use std::fmt;
use std::time::{Duration, Instant};

use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use proglog_kafka::client::{ProducerOptions, Start};
use proglog_wire::batch::NewRecord;
use serde::Serialize;

use super::{ServerArg, runtime};

/// Benchmark a server's produce and consume throughput
///
/// The command uses the Kafka protocol, so it also measures Kafka and Redpanda. Each producer has its own connection, and sends the
/// next record when the last is acknowledged, unless it has --batched. The topic is not deleted afterwards.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog bench
  proglog bench --producers 64 --size 4KiB
  proglog bench --batched --server kafka.example:9092")]
pub struct BenchArgs {
    /// The topic
    #[arg(long, value_name = "TOPIC", default_value = "bench")]
    topic: String,
    /// The number of concurrent producers
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    producers: u32,
    /// Bytes of a record's value
    #[arg(long, value_name = "SIZE", default_value = "256B")]
    size: ByteSize,
    /// How long records are produced, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Do not wait for each acknowledgement
    #[arg(long)]
    batched: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArg,
}

/// What was measured.
#[derive(Debug, Serialize)]
struct Measured {
    producers: u32,
    value_bytes: u64,
    produced_records: u64,
    produced_records_per_second: f64,
    produced_bytes_per_second: f64,
    /// Of single records; with --batched there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency_us: Option<Latency>,
    consumed_records: u64,
    consumed_bytes_per_second: f64,
}

/// Half of all records, 99 in 100 and the slowest one.
#[derive(Debug, Serialize)]
struct Latency {
    median: u64,
    p99: u64,
    max: u64,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (size, producers) = (ByteSize(self.value_bytes), self.producers);
        let rate = ByteSize(self.produced_bytes_per_second as u64);
        writeln!(
            f,
            "produced  {:.0} records/s of {size}, {rate}/s, {producers} producers",
            self.produced_records_per_second
        )?;
        if let Some(Latency { median, p99, max }) = &self.latency_us {
            writeln!(f, "latency   p50 {median} us, p99 {p99} us, max {max} us")?;
        }
        let rate = ByteSize(self.consumed_bytes_per_second as u64);
        writeln!(f, "consumed  {} records, {rate}/s", self.consumed_records)
    }
}

pub(super) fn run(args: &BenchArgs) -> anyhow::Result<()> {
    let measured = runtime()?.block_on(measure(args))?;
    match args.json {
        true => output::print_json(&measured),
        false => output::print(measured.to_string().as_bytes()),
    }
}

async fn measure(args: &BenchArgs) -> anyhow::Result<Measured> {
    args.server.announce_change()?;
    let client = args.server.client().await?;
    // Makes the topic, so that nobody measures that.
    drop(client.producer(&args.topic, ProducerOptions::default()).await?);
    let reader = client.consumer(&args.topic, Start::End).await?;
    let from = reader.positions().values().copied().min().unwrap_or(0);
    let begun = Instant::now();
    let end = begun + Duration::from_secs(args.seconds);
    let producers = (0..args.producers).map(|_| {
        let (server, topic) = (args.server.clone(), args.topic.clone());
        tokio::spawn(produce(server, topic, vec![b'x'; args.size.0 as usize], end, args.batched))
    });
    let (mut records, mut latencies) = (0, Vec::new());
    for producer in producers.collect::<Vec<_>>() {
        let (produced, times) = producer.await??;
        records += produced;
        latencies.extend(times);
    }
    let seconds = begun.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let at = |part: f64| latencies.get((latencies.len() as f64 * part) as usize).copied().unwrap_or_default();
    let latency =
        Latency { median: at(0.5), p99: at(0.99), max: latencies.last().copied().unwrap_or_default() };

    let mut consumer = client.consumer(&args.topic, Start::Offset(from)).await?;
    let ends = consumer.ends().await?;
    let (begun, mut consumed, mut bytes) = (Instant::now(), 0, 0);
    while consumer
        .positions()
        .iter()
        .any(|(partition, next)| ends.get(partition).is_some_and(|end| next < end))
    {
        let fetched = consumer.fetch().await?;
        bytes += fetched.bytes();
        fetched.each_header(|header| consumed += u64::from(header.record_count))?;
    }
    Ok(Measured {
        producers: args.producers,
        value_bytes: args.size.0,
        produced_records: records,
        produced_records_per_second: records as f64 / seconds,
        produced_bytes_per_second: (records * args.size.0) as f64 / seconds,
        latency_us: (!args.batched).then_some(latency),
        consumed_records: consumed,
        consumed_bytes_per_second: bytes as f64 / begun.elapsed().as_secs_f64(),
    })
}

/// One producer. Returns its records, and how long each took in microseconds.
async fn produce(
    server: ServerArg,
    topic: String,
    value: Vec<u8>,
    end: Instant,
    batched: bool,
) -> anyhow::Result<(u64, Vec<u64>)> {
    let client = server.client().await?;
    let mut producer = client.producer(&topic, ProducerOptions::default()).await?;
    let mut times = Vec::new();
    while Instant::now() < end {
        let timestamp = jiff::Timestamp::now().as_millisecond();
        let record = NewRecord { timestamp, value: Some(&value), ..NewRecord::default() };
        if batched {
            producer.send(&record).await?;
        } else {
            let begun = Instant::now();
            producer.append(&record).await?;
            times.push(begun.elapsed().as_micros() as u64);
        }
    }
    producer.flush().await?;
    Ok((producer.records(), times))
}
