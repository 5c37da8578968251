//! `proglog produce`: lines become records.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::FutureExt;
use indicatif::ProgressBar;
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::lines::LineReader;
use lsfs_terminal::progress;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, transferred};
use proglog_kafka::client::{Producer, ProducerOptions};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_wire::batch::{Compression, NewRecord};
use serde::Serialize;
use tokio::runtime::Runtime;

use super::{ServerArg, runtime, unless_stopped};

/// The longest line. A server may allow less.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// Append each line of standard input to a topic, durably
///
/// The topic is made if there is none. Lines are bytes: only `\n` ends one, and a last line without it is a record, too.
/// Records get the present time. Those with the same key go to the same partition, the one that Java's clients choose (for kcat:
/// -X partitioner=murmur2_random), the others to one partition after the other. Each record is there once, also when the
/// connection breaks meanwhile. When the command ends with 0, all are durable; Ctrl-C ends it in good order.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog produce access < /var/log/nginx/access.log
  tail -n 0 -F app.log | proglog produce app
  echo 'user7:signed in' | proglog produce --key-delimiter : events")]
pub struct ProduceArgs {
    /// The topic
    #[arg(default_value = DEFAULT_TOPIC)]
    topic: String,
    /// What is before this text in a line is the record's key; `\t` is a tab. Lines without it have none
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = unescape)]
    key_delimiter: Option<String>,
    /// A key with nothing after its delimiter gets no value: that removes the key from a compacted topic
    #[arg(long, short = 'Z', requires = "key_delimiter")]
    tombstones: bool,
    /// Read a file instead of standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How batches are compressed
    #[arg(long, short = 'z', value_enum, default_value_t)]
    compression: Compression,
    #[command(flatten)]
    server: ServerArg,
    #[command(flatten)]
    summary: SummaryArgs,
}

fn unescape(text: &str) -> Result<String, String> {
    match text {
        "" => Err("an empty text is in every line".to_string()),
        text => Ok(text.replace("\\t", "\t")),
    }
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
    // Before a topic is made in vain.
    let file = args.file.as_ref().map(|path| open(path)).transpose()?;
    let mut input = Input::open()?;
    if file.is_none() && Path::new(&args.topic).is_file() {
        let topic = &args.topic;
        tracing::warn!(
            "{topic} is the topic here, and standard input is read; --file {topic} reads the file"
        );
    }
    let mut options = ProducerOptions { compression: args.compression, ..ProducerOptions::default() };
    let is_endless = file.is_none() && input.remaining_bytes().is_none();
    if is_endless {
        // Who writes into a pipe does not do so again.
        options.patience = Duration::MAX;
    }
    let producer = runtime.block_on(unless_stopped(&stop, async {
        let client = args.server.client().await?.with_patience(options.patience);
        Ok(client.producer(&args.topic, options).await?)
    }))?;
    let mut appending =
        Appending { args, stop: &stop, runtime, producer, bytes: 0, stopwatch: Stopwatch::start() };
    let result = match file {
        Some((file, length)) => {
            let lines = LineReader::new(file, LINE_BYTES_MAX);
            appending.append_lines(lines, Some(length), |_| Ok(!stop.is_made()))
        }
        None => {
            let length = input.remaining_bytes();
            appending.append_lines(LineReader::new(input, LINE_BYTES_MAX), length, |input| {
                Ok(input.readiness(&stop, Wait::Forever)? != Readiness::Stopped)
            })
        }
    };
    appending.finish(result)
}

fn open(path: &Path) -> anyhow::Result<(File, u64)> {
    let cannot_read = || format!("could not read {}", path.display());
    let file = File::open(path).with_context(cannot_read)?;
    let length = file.metadata().with_context(cannot_read)?.len();
    Ok((file, length))
}

struct Appending<'a> {
    args: &'a ProduceArgs,
    stop: &'a StopRequest,
    runtime: Runtime,
    producer: Producer,
    bytes: u64,
    stopwatch: Stopwatch,
}

impl Appending<'_> {
    /// Appends all lines, until there are no more or `wait` says that the command should stop.
    fn append_lines<R: Read>(
        &mut self,
        mut lines: LineReader<R>,
        length: Option<u64>,
        wait: impl Fn(&R) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        // The producer has timers, also where nothing waits.
        let runtime = self.runtime.handle().clone();
        let _context = runtime.enter();
        let bar = length.map_or_else(ProgressBar::hidden, |length| progress::bar("producing", length));
        loop {
            while let Some(line) = lines.next_read()? {
                self.bytes += line.len() as u64 + 1;
                self.append(line)?;
            }
            bar.set_position(self.bytes);
            if lines.is_at_end() || !wait(lines.input())? {
                bar.finish_and_clear();
                // A pipe ends when its writer is stopped, too. Of a file, somebody wants all.
                return match length.filter(|_| !lines.is_at_end()) {
                    Some(_) => Err(anyhow!("stopped before the end of the input")),
                    None => Ok(()),
                };
            }
            lines.read_more().context("could not read the input")?;
        }
    }

    fn append(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let delimiter = self.args.key_delimiter.as_deref().map(str::as_bytes);
        let split = delimiter.and_then(|delimiter| {
            let at = memchr::memmem::find(line, delimiter)?;
            Some((&line[..at], &line[at + delimiter.len()..]))
        });
        let (key, value) = split.map_or((None, line), |(key, value)| (Some(key), value));
        let timestamp = jiff::Timestamp::now().as_millisecond();
        let is_tombstone = self.args.tombstones && key.is_some() && value.is_empty();
        let record = NewRecord { timestamp, key, value: (!is_tombstone).then_some(value), headers: &[] };
        // Mostly there is room, and then nothing waits.
        match self.producer.send(&record).now_or_never() {
            Some(sent) => sent?,
            None => {
                let sending = async { Ok(self.producer.send(&record).await?) };
                self.runtime.block_on(unless_stopped(self.stop, sending))?;
            }
        }
        Ok(())
    }

    /// Waits until everything is durable, and says what was done.
    fn finish(mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let flushing = async { Ok(self.producer.flush().await?) };
        let flushed = self.runtime.block_on(unless_stopped(self.stop, flushing));
        self.args.summary.print(&Summary {
            topic: &self.args.topic,
            records: self.producer.records(),
            bytes: self.producer.bytes(),
            seconds: self.stopwatch.seconds(),
        });
        result?;
        flushed.context("records after these may be there or not")
    }
}
