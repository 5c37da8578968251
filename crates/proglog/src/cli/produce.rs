//! `proglog produce`: lines, rows and JSON become records.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use futures_util::FutureExt;
use lsfs_terminal::exit::message;
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::records::{Format, Header, InputArgs, Record, Sources, Target, bad, way_on};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, transferred};
use proglog_kafka::client::{Producer, ProducerOptions};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_schema::Encoder;
use proglog_wire::batch::{Compression, NewRecord, RecordHeader};
use serde::Serialize;
use tokio::runtime::Runtime;

use super::exit::No;
use super::schema::encoder;
use super::topic_limits::{TopicLimits, is_about_record};
use super::{ServerArg, runtime, unless_stopped};

/// The longest line, row or document. A server may allow less.
const RECORD_MAX: ByteSize = ByteSize(64 << 20);

/// Append lines, CSV or JSON to a topic, durably
///
/// The topic is made if there is none. Without --input-format, lines are bytes: only `\n` ends one, and a last line without it is a record, too.
/// Records get the present time, unless they bring one. Those with the same key go to the same partition, the one that Java's clients choose (for kcat:
/// -X partitioner=murmur2_random), the others to one partition after the other. Each record is there once, also when the
/// connection breaks meanwhile. When the command ends with 0, all are durable; Ctrl-C ends it in good order.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog produce access < /var/log/nginx/access.log
  tail -n 0 -F app.log | proglog produce app
  proglog produce orders orders.csv --input-format csv --key-field id
  proglog produce orders export.json --input-format json
  proglog produce orders orders.csv --input-format csv --schema orders-value
  echo 'user7:signed in' | proglog produce --key-delimiter : events")]
pub struct ProduceArgs {
    /// The topic
    #[arg(default_value = DEFAULT_TOPIC)]
    topic: String,
    /// What to read instead of standard input
    files: Vec<PathBuf>,
    /// A file to read before those
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key of all records that bring none
    #[arg(long, short, value_name = "TEXT", conflicts_with = "key_field")]
    key: Option<String>,
    /// A header for all records; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// The partition of all records
    #[arg(long, short, value_name = "N")]
    partition: Option<usize>,
    /// With what `consume --json` has printed: give each record the partition that it had
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// How batches are compressed
    #[arg(long, short = 'z', value_enum, ignore_case = true, default_value_t)]
    compression: Compression,
    /// Encode each value by the latest schema of this subject. The input is JSON, unless --input-format says otherwise
    #[arg(long, value_name = "SUBJECT")]
    schema: Option<String>,
    /// Take this version of the subject instead
    #[arg(long, value_name = "N", requires = "schema")]
    schema_version: Option<u32>,
    /// The message of a Protobuf schema [default: its first]
    #[arg(long, value_name = "NAME", requires = "schema")]
    message: Option<String>,
    /// Encode each key by the latest schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    key_schema: Option<String>,
    #[command(flatten)]
    input: InputArgs,
    #[command(flatten)]
    server: ServerArg,
    #[command(flatten)]
    summary: SummaryArgs,
}

pub(super) fn header(text: &str) -> Result<Header, &'static str> {
    let (name, value) = text.split_once('=').or(text.split_once(':')).ok_or("expected NAME=VALUE")?;
    Ok((name.to_string(), Some(value.into())))
}

/// What was done.
#[derive(Debug, Serialize)]
pub(super) struct Summary<'a> {
    pub(super) topic: &'a str,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) seconds: f64,
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { topic, records, bytes, seconds } = self;
        f.write_str(&transferred(topic, *records, "record", *bytes, *seconds))
    }
}

pub(super) fn run(args: &ProduceArgs) -> anyhow::Result<()> {
    let stop = StopRequest::install()?;
    let runtime = runtime()?;
    let (topic, files) = (&args.topic, Vec::from_iter(args.file.iter().chain(&args.files).cloned()));
    if files.is_empty() && Path::new(topic).is_file() {
        tracing::warn!(
            "{topic} is the topic here, and standard input is read; --file {topic} reads the file"
        );
    }
    let (input, usual) = match args.schema {
        Some(_) => (&args.input.without_exports(), Format::Json),
        None => (&args.input, Format::Lines),
    };
    // Before a topic is made in vain.
    let sources = Sources::new(input, usual, files)?;
    let mut options = ProducerOptions { compression: args.compression, ..ProducerOptions::default() };
    if sources.is_endless() {
        // Who writes into a pipe does not do so again.
        options.patience = Duration::MAX;
    }
    let ([key_encoder, encoder], producer, limits) = runtime.block_on(unless_stopped(&stop, async {
        let client = args.server.client().await?.with_patience(options.patience);
        let of_subject =
            |subject| encoder(&args.server, subject, args.schema_version, args.message.as_deref());
        let key_encoder =
            args.key_schema.as_deref().map(|it| encoder(&args.server, it, None, None)).transpose()?;
        let encoder = args.schema.as_deref().map(of_subject).transpose()?;
        Ok((
            [key_encoder, encoder],
            client.producer(topic, options).await?,
            TopicLimits::of(&client, topic).await,
        ))
    }))?;
    if let Some(number) = args.partition {
        ensure!(number < producer.partitions(), No(format!("topic {topic} has no partition {number}")));
    }
    // The producer has timers, also where nothing waits.
    let _context = runtime.enter();
    let mut appending = Appending {
        args,
        stop: &stop,
        runtime: &runtime,
        key_encoder,
        encoder,
        producer,
        limits,
        sent: 0,
        stopwatch: Stopwatch::start(),
    };
    let read = match sources.read_into(&mut appending, RECORD_MAX) {
        // A pipe ends when its writer is stopped, too. Of a file, somebody wants all.
        Ok(false) if !sources.is_endless() => Err(anyhow!("stopped before the end of the input")),
        read => read.map(drop),
    };
    appending.finish(read)
}

struct Appending<'a> {
    args: &'a ProduceArgs,
    stop: &'a StopRequest,
    runtime: &'a Runtime,
    key_encoder: Option<Encoder>,
    encoder: Option<Encoder>,
    producer: Producer,
    limits: TopicLimits,
    /// Records that may have reached the log.
    sent: u64,
    stopwatch: Stopwatch,
}

impl Target for Appending<'_> {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let (args, now_ms) = (self.args, jiff::Timestamp::now().as_millisecond());
        let partition = match record.partition {
            _ if !args.keep_partitions => args.partition,
            Some(number) if number < self.producer.partitions() => Some(number),
            Some(number) => {
                return Err(bad(format!(
                    "topic {} has no partition {number}: add it with `proglog topic alter`",
                    args.topic
                )));
            }
            None => return Err(bad("it names no partition for --keep-partitions")),
        };
        let encoded = self
            .encoder
            .as_ref()
            .zip(record.value)
            .map(|(it, json)| it.encode(json, args.input.gives_rows()));
        let encoded = encoded.transpose().map_err(bad)?;
        let key = record.key.or(args.key.as_deref().map(str::as_bytes));
        let encoded_key = self.key_encoder.as_ref().zip(key).map(|(it, key)| it.encode_key(key));
        let encoded_key = encoded_key.transpose().map_err(|reason| bad(format!("its key: {reason}")))?;
        let headers = record.headers.iter().chain(&args.headers);
        let record = NewRecord {
            timestamp: record.timestamp.unwrap_or(now_ms),
            key: encoded_key.as_deref().or(key),
            value: encoded.as_deref().or(record.value),
            headers: &Vec::from_iter(
                headers.map(|(name, value)| RecordHeader { key: name.as_bytes(), value: value.as_deref() }),
            ),
        };
        let Some(doubt) = self.limits.doubt_about(&record, now_ms) else {
            return self.send(partition, &record);
        };
        self.flush()?;
        match self.send(partition, &record).and_then(|()| self.flush()) {
            Err(error) if error.downcast_ref().is_some_and(is_about_record) => {
                self.sent = self.producer.records();
                Err(bad(format!("{doubt} ({error})")))
            }
            stored => stored,
        }
    }

    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool> {
        Ok(input.readiness(self.stop, Wait::Forever)? != Readiness::Stopped)
    }

    fn warn(&mut self, text: &str) {
        tracing::warn!("{text}");
    }
}

impl Appending<'_> {
    fn send(&mut self, partition: Option<usize>, record: &NewRecord<'_>) -> anyhow::Result<()> {
        // Mostly there is room, and then nothing waits.
        match self.producer.send_to(partition, record).now_or_never() {
            Some(sent) => sent?,
            None => {
                let sending = async { Ok(self.producer.send_to(partition, record).await?) };
                self.runtime.block_on(unless_stopped(self.stop, sending))?;
            }
        }
        self.sent += 1;
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        self.runtime.block_on(unless_stopped(self.stop, async { Ok(self.producer.flush().await?) }))
    }

    /// Waits until everything is durable, and says what was done.
    fn finish(mut self, read: anyhow::Result<()>) -> anyhow::Result<()> {
        let flushed = self.flush();
        self.args.summary.print(&Summary {
            topic: &self.args.topic,
            records: self.producer.records(),
            bytes: self.producer.bytes(),
            seconds: self.stopwatch.seconds(),
        });
        let Err(error) = read.and(flushed) else { return Ok(()) };
        let (skipped, stored) = (self.args.input.skip, self.producer.records_without_gap());
        let state = match self.sent - stored {
            0 => way_on(skipped, stored),
            unsure if stored == 0 => format!("up to {unsure} of the first records may be there or not"),
            unsure => format!("{}, and may repeat up to {unsure}", way_on(skipped, stored)),
        };
        let said = format!("{}; {state}", message(&error));
        Err(error.context(said))
    }
}
