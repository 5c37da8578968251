//! `proglog import`: the records of a log in a directory become records of a topic.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hyper::Method;
use lsfs_log::{Log, LogRecords};
use lsfs_terminal::progress;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs};
use proglog_kafka::client::{Producer, ProducerOptions};
use proglog_node::api::{NewTopic, TopicChange};
use proglog_node::meta::{CLEANUP_POLICY, REMOTE_ENABLE};
use proglog_node::node::{DEFAULT_TOPIC, partition_of};
use proglog_partition::partition::{Command, DECOMPRESSED_BYTES_MAX};
use proglog_replication::raft::{ASIDE_MARK, REPLACED_LOG_SUFFIX};
use proglog_server::observers::{BackupReader, ObserverError};
use proglog_wire::batch::{Batch, Compression, NewRecord, RecordHeader};

use super::exit::WrongUsage;
use super::http::{call, in_path};
use super::produce::Summary;
use super::{ServerArg, runtime};

/// Append the records of a log on this machine to a topic
///
/// DIR holds a log in plain, memory-mapped frames, or a record stream of lsfs; nothing in it is changed. A type code other
/// than 0 becomes the record header `type`.
///
/// If DIR holds an observer's backup, records keep their keys, headers, timestamps and partitions, and a new topic gets as many
/// partitions as the old topic had. The same holds for records that a node has kept aside: see `lsfs cluster losses`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog import /var/lib/old-log orders
  proglog import /mnt/backups/orders orders")]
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
    args.server.announce_change()?;
    anyhow::ensure!(
        !is_replaced_log(&args.dir),
        "{} holds the Raft entries of a replaced log, not records; `lsfs dump` shows them",
        args.dir.display()
    );
    let stopwatch = Stopwatch::start();
    if let Some(backup) = BackupReader::open(&args.dir).map_err(typed)? {
        let (records, bytes) = runtime()?.block_on(restore(args, backup))?;
        args.summary.print(&Summary { topic: &args.topic, records, bytes, seconds: stopwatch.seconds() });
        return Ok(());
    }
    let log = Log::open_read_only(&args.dir)?;
    let mut all: Box<dyn LogRecords> = log.iter(..)?;
    let first = all.next_record()?;
    if let Some(group) = first.and_then(|first| first.payload.strip_prefix(ASIDE_MARK)?.try_into().ok()) {
        let (records, bytes) = runtime()?.block_on(bring_back(args, u64::from_le_bytes(group), all))?;
        args.summary.print(&Summary { topic: &args.topic, records, bytes, seconds: stopwatch.seconds() });
        return Ok(());
    }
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

/// Whether this is `aside/LOG-damaged/TERM-RANDOM` of a node.
fn is_replaced_log(dir: &Path) -> bool {
    let dir = dir.canonicalize().unwrap_or_default();
    let mut names = dir.iter().rev().skip(1).map(|name| name.as_encoded_bytes());
    names.next().is_some_and(|name| name.ends_with(REPLACED_LOG_SUFFIX.as_bytes()))
        && names.next().is_some_and(|name| name == b"aside")
}

/// The exit code goes by the type of an error.
fn typed(error: ObserverError) -> anyhow::Error {
    error.downcast::<lsfs::Error>().map_or_else(anyhow::Error::from_boxed, |error| (*error).into())
}

/// Appends the records of a backup. Returns how many, and their bytes.
async fn restore(args: &ImportArgs, mut backup: BackupReader) -> anyhow::Result<(u64, u64)> {
    let (client, partitions) = (args.server.client().await?, backup.partitions());
    let (mut settings, mut later) = (backup.settings().clone(), BTreeMap::new());
    // Old records may have no keys, so the topic is compacted only afterwards. Until then none must leave the node: it would never be
    // compacted.
    if settings.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact")) {
        later.insert(CLEANUP_POLICY.to_string(), settings.remove(CLEANUP_POLICY));
        later.insert(
            REMOTE_ENABLE.to_string(),
            settings.insert(REMOTE_ENABLE.to_string(), "false".to_string()),
        );
    }
    let new = NewTopic { name: args.topic.clone(), partitions: partitions.max(1) as u32, settings };
    let created = call(&args.server, Method::POST, "/v1/topics", Some(&new)).await;
    let is_new =
        created.inspect_err(|error| tracing::debug!(%error, "no topic was created; it may exist")).is_ok();
    if !is_new && !later.is_empty() {
        let topic = &args.topic;
        tracing::warn!(
            "{topic} keeps its settings, though the backup is of a compacted topic; an import that was cut short leaves it neither compacted nor tiered"
        );
    }
    // A large record may have fitted into its topic only so.
    let options = ProducerOptions { compression: Compression::Zstd, ..ProducerOptions::default() };
    let mut producer = client.producer(&args.topic, options).await?;
    let keeps_partitions = producer.partitions() == partitions;
    if !keeps_partitions {
        let (topic, found) = (&args.topic, producer.partitions());
        tracing::warn!(
            "{topic} has {found} partitions, and the backup {partitions}: only records of one key keep their order"
        );
    }
    let mut decompressed = Vec::new();
    while let Some((partition, batch)) = backup.next_batch().map_err(typed)? {
        send(&mut producer, keeps_partitions.then_some(partition), &batch, &mut decompressed).await?;
    }
    producer.flush().await?;
    if is_new && !later.is_empty() {
        let change = TopicChange { partitions: None, settings: later };
        call(&args.server, Method::PATCH, &format!("/v1/topics/{}", in_path(&args.topic)), Some(&change))
            .await?;
    }
    Ok((producer.records(), producer.bytes()))
}

/// Appends the records that a node has kept aside, to their partition if the topic has it.
async fn bring_back(
    args: &ImportArgs,
    group: u64,
    mut commands: Box<dyn LogRecords + '_>,
) -> anyhow::Result<(u64, u64)> {
    let no_records =
        || WrongUsage(format!("{} holds changes of the metadata log, and no records", args.dir.display()));
    let (_, number) = partition_of(group).ok_or_else(no_records)?;
    let options = ProducerOptions { compression: Compression::Zstd, ..ProducerOptions::default() };
    let client = args.server.client().await?;
    let mut producer = client.producer(&args.topic, options).await?;
    let partition = number.try_into().ok().filter(|number| *number < producer.partitions());
    let mut decompressed = Vec::new();
    while let Some(command) = commands.next_record()? {
        if let Command::Batch(_) = Command::decode(&command.payload)? {
            send(&mut producer, partition, &Batch::decode(&command.payload, usize::MAX)?, &mut decompressed)
                .await?;
        }
    }
    producer.flush().await?;
    Ok((producer.records(), producer.bytes()))
}

async fn send(
    producer: &mut Producer,
    partition: Option<usize>,
    batch: &Batch<'_>,
    decompressed: &mut Vec<u8>,
) -> anyhow::Result<()> {
    for record in batch.records(2 * DECOMPRESSED_BYTES_MAX, decompressed)? {
        let record = record?;
        let (timestamp, headers) = (batch.header().timestamp_of(&record), Vec::from_iter(record.headers));
        let record = NewRecord { timestamp, key: record.key, value: record.value, headers: &headers };
        producer.send_to(partition, &record).await?;
    }
    Ok(())
}
