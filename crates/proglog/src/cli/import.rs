//! `proglog import`: the records of a log in a directory become records of a topic.

use std::path::PathBuf;

use lsfs_log::{Log, LogRecords};
use lsfs_terminal::progress;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs};

use super::produce::Summary;
use super::{ServerArg, runtime};
use crate::batch::{NewRecord, RecordHeader};
use crate::client::ProducerOptions;
use crate::node::DEFAULT_TOPIC;

/// Append the records of a log on this machine to a topic
///
/// DIR holds a log in plain, memory-mapped frames, or a record stream of lsfs; nothing in it is changed. A type code other
/// than 0 becomes the record header `type`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog import /var/lib/old-log orders")]
pub struct ImportArgs {
    /// The log's directory
    dir: PathBuf,
    /// The topic
    #[arg(default_value = DEFAULT_TOPIC)]
    topic: String,
    #[command(flatten)]
    server: ServerArg,
    #[command(flatten)]
    summary: SummaryArgs,
}

pub(super) fn run(args: &ImportArgs) -> anyhow::Result<()> {
    let stopwatch = Stopwatch::start();
    let log = Log::open_read_only(&args.dir)?;
    let bar = progress::bar("importing", log.total_bytes()?);
    let mut records: Box<dyn LogRecords> = log.iter(..)?;
    let mut bytes = 0;
    let produced = runtime()?.block_on(async {
        let client = args.server.client().await?;
        let mut producer = client.producer(&args.topic, ProducerOptions::default()).await?;
        while let Some(record) = records.next_record()? {
            let type_text = record.type_code.to_string();
            let header = [RecordHeader { key: b"type", value: Some(type_text.as_bytes()) }];
            let headers = if record.type_code == 0 { &header[..0] } else { &header[..] };
            let timestamp = jiff::Timestamp::now().as_millisecond();
            producer.send(&NewRecord { timestamp, key: None, value: Some(&record.payload), headers }).await?;
            bytes += record.payload.len() as u64;
            bar.set_position(bytes);
        }
        producer.flush().await?;
        anyhow::Ok(producer.records())
    })?;
    bar.finish_and_clear();
    let seconds = stopwatch.seconds();
    args.summary.print(&Summary { topic: &args.topic, records: produced, bytes, seconds });
    Ok(())
}
