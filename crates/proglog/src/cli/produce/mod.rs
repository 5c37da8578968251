//! `proglog produce`: lines, rows and JSON become records.

mod dry_run;
mod prepare;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use futures_util::FutureExt;
use lsfs_terminal::exit::message;
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::records::{Format, Header, InputArgs, Record, Sources, Target, bad};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, counted, transferred};
use proglog_kafka::client::{Producer, ProducerOptions};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_wire::batch::{Compression, NewRecord};
use serde::Serialize;
use tokio::runtime::Runtime;

use self::prepare::{Prepared, Preparer};
use super::exit::No;
use super::topic_limits::{TopicLimits, is_about_record};
use super::{ServerArg, runtime, unless_stopped};

/// The longest line, row or document. A server may allow less.
const RECORD_MAX: ByteSize = ByteSize(64 << 20);

/// Append lines, CSV or JSON to a topic, durably
///
/// Creates the topic if it does not exist. Without --input-format, each line is a record, byte for byte, and only `\n` ends a line.
/// Records without a timestamp get the current time. The key chooses the partition as in Kafka's Java client (for kcat:
/// -X partitioner=murmur2_random), and records without a key go to the partitions in turn. Retries never duplicate a record.
/// Exit code 0 means that all records are durable, except those in the --rejects file. Ctrl-C stops the load cleanly.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog produce access < /var/log/nginx/access.log
  tail -n 0 -F app.log | proglog produce app
  proglog produce orders orders.csv --input-format csv --key-field id
  proglog produce t t.csv --input-format csv --encoding latin1 --dry-run
  kcat -b old:9092 -t orders -CeJ | proglog produce orders --input-format json
  proglog produce orders orders.csv --input-format csv --schema orders-value
  echo 'user7:signed in' | proglog produce --key-delimiter : events")]
pub struct ProduceArgs {
    /// The topic to append to
    #[arg(default_value = DEFAULT_TOPIC)]
    topic: String,
    /// Input files [default: standard input]
    files: Vec<PathBuf>,
    /// An input file, read before the other files
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key for records that have no key
    #[arg(long, short, value_name = "TEXT", conflicts_with = "key_field")]
    key: Option<String>,
    /// A header for all records; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// The partition of all records
    #[arg(long, short, value_name = "N")]
    partition: Option<usize>,
    /// Send each exported record to its original partition
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// The compression codec for record batches
    #[arg(long, short = 'z', value_enum, ignore_case = true, default_value_t)]
    compression: Compression,
    /// Encode each value by the latest schema of this subject. The input is JSON, unless --input-format says otherwise
    #[arg(long, value_name = "SUBJECT")]
    schema: Option<String>,
    /// Use this version of the --schema subject instead of the latest
    #[arg(long, value_name = "N", requires = "schema")]
    schema_version: Option<u32>,
    /// The message of a Protobuf schema [default: the first message]
    #[arg(long, value_name = "NAME", requires = "schema")]
    message: Option<String>,
    /// Encode each key by the latest schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    key_schema: Option<String>,
    /// Write although a schema has rules. The rules are not run, so no field is masked or encrypted
    #[arg(long)]
    skip_rules: bool,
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

/// A [`Summary`] with what only `produce` reports.
#[derive(Serialize)]
struct LoadSummary<'a> {
    #[serde(flatten)]
    summary: Summary<'a>,
    rejected: u64,
    dry_run: bool,
}

impl fmt::Display for LoadSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { topic, records, bytes, .. } = self.summary;
        match self.dry_run {
            true => write!(
                f,
                "dry run: {} for {topic}, {}; nothing was stored",
                counted(records, "valid record"),
                ByteSize(bytes)
            ),
            false => write!(f, "{}", self.summary),
        }
    }
}

impl ProduceArgs {
    fn print_summary(&self, sources: &Sources<'_>, records: u64, bytes: u64, stopwatch: Stopwatch) {
        let summary = Summary { topic: &self.topic, records, bytes, seconds: stopwatch.seconds() };
        self.summary.print(&LoadSummary {
            summary,
            rejected: sources.rejected(),
            dry_run: self.input.dry_run,
        });
    }

    fn unsupported_fields(&self) -> &'static [&'static str] {
        if self.keep_partitions { &[] } else { &["partition"] }
    }
}

fn read_all(sources: &Sources<'_>, target: &mut dyn Target) -> anyhow::Result<()> {
    match sources.read_into(target, RECORD_MAX) {
        // A pipe ends when its writer is stopped, too. Of a file, somebody wants all.
        Ok(false) if !sources.is_endless() => Err(anyhow!("stopped before the end of the input")),
        read => read.map(drop),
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
        // `consume` prints such a record as an array, which must not become a record for each element.
        Some(_) if files.is_empty() && runtime.block_on(async { Preparer::takes_arrays(args) }) => {
            (&args.input.without_exports(), Format::Jsonl)
        }
        Some(_) => (&args.input.without_exports(), Format::Json),
        None => (&args.input, Format::Lines),
    };
    // Before a topic is made in vain.
    let sources = Sources::new(input, usual, files)?;
    if input.dry_run {
        return dry_run::run(args, &sources, &stop, &runtime);
    }
    args.server.announce_change()?;
    let mut options = ProducerOptions { compression: args.compression, ..ProducerOptions::default() };
    if sources.is_endless() {
        // Who writes into a pipe does not do so again.
        options.patience = Duration::MAX;
    }
    let (preparer, producer, limits) = runtime.block_on(unless_stopped(&stop, async {
        let client = args.server.client().await?.with_patience(options.patience);
        let preparer = Preparer::new(args)?;
        Ok((preparer, client.producer(topic, options).await?, TopicLimits::of(&client, topic).await))
    }))?;
    if let Some(number) = args.partition {
        ensure!(number < producer.partitions(), No(format!("topic {topic} has no partition {number}")));
    }
    // The producer has timers, also where nothing waits.
    let _context = runtime.enter();
    let appender = Appender {
        args,
        stop: &stop,
        runtime: &runtime,
        producer,
        limits,
        sent: 0,
        stopwatch: Stopwatch::start(),
    };
    let mut load = Load { preparer, appender };
    let read = read_all(&sources, &mut load);
    load.appender.finish(&sources, read)
}

struct Load<'a> {
    preparer: Preparer<'a>,
    appender: Appender<'a>,
}

impl Target for Load<'_> {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let partitions = self.appender.producer.partitions();
        self.preparer.prepare(record, partitions, |prepared| self.appender.append(&prepared))
    }

    fn unsupported_fields(&self) -> &'static [&'static str] {
        self.appender.args.unsupported_fields()
    }

    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool> {
        Ok(input.readiness(self.appender.stop, Wait::Forever)? != Readiness::Stopped)
    }

    fn warn(&mut self, text: &str) {
        tracing::warn!("{text}");
    }
}

struct Appender<'a> {
    args: &'a ProduceArgs,
    stop: &'a StopRequest,
    runtime: &'a Runtime,
    producer: Producer,
    limits: TopicLimits,
    /// Records that may have reached the log.
    sent: u64,
    stopwatch: Stopwatch,
}

impl Appender<'_> {
    fn append(&mut self, prepared: &Prepared<'_>) -> anyhow::Result<()> {
        let Prepared { partition, ref record, now_ms } = *prepared;
        let Some(doubt) = self.limits.doubt_about(record, now_ms) else {
            return self.send(partition, record);
        };
        // A refusal by the server ends the producer's work on that partition, so --rejects must decide before sending.
        let has_rejects = self.args.input.tolerates_errors();
        if has_rejects {
            self.limits.check(record, now_ms, self.args.compression).map_err(bad)?;
        }
        self.flush()?;
        match self.send(partition, record).and_then(|()| self.flush()) {
            Err(error) if !has_rejects && error.downcast_ref().is_some_and(is_about_record) => {
                self.sent = self.producer.records();
                Err(bad(format!("{doubt} ({error})")))
            }
            stored => stored,
        }
    }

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
    fn finish(mut self, sources: &Sources<'_>, read: anyhow::Result<()>) -> anyhow::Result<()> {
        let flushed = self.flush();
        self.args.print_summary(sources, self.producer.records(), self.producer.bytes(), self.stopwatch);
        let Err(error) = read.and(flushed) else { return Ok(()) };
        let stored = self.producer.records_without_gap();
        let state = match self.sent - stored {
            0 => sources.resume_hint(stored),
            unsure if stored == 0 => format!("up to {unsure} of the first records may be there or not"),
            unsure => format!(
                "{}, and may repeat up to {}",
                sources.resume_hint(stored),
                unsure + sources.rejected()
            ),
        };
        let said = format!("{}; {state}", message(&error));
        Err(error.context(said))
    }
}
