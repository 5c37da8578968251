//! `proglog consume`: prints records.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use lsfs_terminal::escape::shown;
use lsfs_terminal::output::{self, CANNOT_WRITE, Output};
use lsfs_terminal::stop::StopRequest;
use proglog_kafka::client::{Consumer, FetchedRecord, ShareConsumer, Start};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_partition::tier::Tier;
use proglog_server::filter::{Filter, FilterFault};

use super::exit::WrongUsage;
use super::printed::{CSV_HEADER, Template, candidate, write_cell, write_csv, write_json};
use super::schema::{Decoding, Origin};
use super::start::{StartArg, offsets};
use super::store::read_store;
use super::stored::StoreConsumer;
use super::{ServerArg, runtime, stopped, unless_stopped};

/// Print the records of topics, one per line
///
/// The command ends at the last record, unless it has --follow. The records of one partition come in order; partitions and topics
/// are interleaved. Keys and values that begin with the id of a registered schema are printed as JSON.
///
/// With --group, the members of the group share the partitions, resume at the committed offsets, and commit what they have printed.
/// A member that is killed is replaced after 10 seconds, and its last records may be printed twice.
///
/// With --queue, any number of workers share the records, in no order. The command accepts each record once it is printed, and ends
/// when no record is available. A new queue starts at the end of the topic, unless its share.auto.offset.reset says otherwise.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog consume access --from -10 --follow
  proglog consume access --from 11:40 --count 3
  proglog consume access --from yesterday --until today --csv
  proglog consume access --json | jq .value
  proglog consume orders --where 'status==\"failed\"'
  proglog consume orders refunds --format '{topic}\\t{value}\\n'
  proglog consume access --partition 2 --from -1
  proglog consume --from-store s3://logs access --from 7d
  proglog consume access --group report --format '{offset}\\t{value}\\n'
  proglog consume jobs --queue workers --follow")]
pub struct ConsumeArgs {
    /// The topics to read
    #[arg(id = "topic", value_name = "TOPIC", default_value = DEFAULT_TOPIC, value_delimiter = ',', value_parser = topic_name)]
    topics: Vec<String>,
    /// The start position: beginning, end, an offset, -N for the last N offsets of each partition, or a time: 11:40, 2026-01-31T11:40
    /// (both in local time), @UNIX_TIME, 15m or 7d (ago). A group's committed offsets take precedence
    #[arg(long, value_name = "WHERE", default_value = "beginning", allow_hyphen_values = true)]
    from: StartArg,
    /// Stop before this offset or time, which is written as for --from
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<StartArg>,
    /// Wait for new records until Ctrl-C, also for topics that do not exist yet
    #[arg(long, short)]
    follow: bool,
    /// Print at most this many records
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u64>,
    /// Only records with these words, or for which this expression in CEL holds. It sees key, value, headers, offset, partition, time,
    /// and the fields of a value in JSON
    #[arg(long = "where", value_name = "FILTER", allow_hyphen_values = true)]
    filter: Option<Filter>,
    /// Read only this partition of each topic
    #[arg(long, short, value_name = "N", conflicts_with = "group")]
    partition: Option<i32>,
    /// Read as a member of this consumer group
    #[arg(long, short, value_name = "GROUP")]
    group: Option<String>,
    /// Read as a worker of this queue, which is a share group
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["group", "from", "until", "filter", "partition", "from_store"])]
    queue: Option<String>,
    /// The output template: {value}, {key}, {topic}, {partition}, {offset}, {timestamp}, {headers}, and escapes such as \n, \t and \x1f
    #[arg(long, value_name = "TEMPLATE", default_value = "{value}\\n")]
    format: Template,
    /// Print one JSON object per line. Keys and values that are not UTF-8 are key_base64 and value_base64; headers are pairs. Data that
    /// a schema decodes is also in key_json and value_json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Print CSV for spreadsheets, with a first column `topic` for several topics. Text that would be a formula is prefixed with an
    /// apostrophe
    #[arg(long, conflicts_with_all = ["format", "json"])]
    csv: bool,
    /// Do not decode keys and values by their schemas
    #[arg(long)]
    raw: bool,
    /// The context of the schema registry that ids are in [default: the context with the subject TOPIC-key or TOPIC-value]
    #[arg(long, value_name = "NAME", conflicts_with = "raw")]
    schema_context: Option<String>,
    /// Read tiered records from this object store, without a server: s3://BUCKET/PREFIX, http://HOST:PORT/BUCKET/PREFIX or a directory
    #[arg(long, value_name = "URL", conflicts_with = "group")]
    from_store: Option<String>,
    /// With --from-store: the cluster's namespace in the object store [default: topics]
    #[arg(long, env = "PROGLOG_STORE_NAMESPACE", value_name = "NAME")]
    store_namespace: Option<String>,
    #[command(flatten)]
    server: ServerArg,
}

/// Catches kcat's `-f FORMAT`, which would else be taken for --follow and a topic.
fn topic_name(text: &str) -> Result<String, &'static str> {
    match text.contains(['%', '{']) {
        true => Err(
            "this is no topic name; -f is --follow here, and a template is given as --format '{key} {value}\\n'",
        ),
        false => Ok(text.to_string()),
    }
}

/// An offset for each partition of each topic, in the order of the topics.
type TopicOffsets = Vec<BTreeMap<i32, i64>>;

/// How often a command that follows looks for new files in an object store, where each request has a price.
const STORE_LOOK_EVERY: Duration = Duration::from_secs(2);

/// Prints the records that are wanted, until there were enough.
struct Printer<'a> {
    args: &'a ConsumeArgs,
    topics: &'a [&'a str],
    left: u64,
    decoding: Decoding,
    /// The offsets of --until; empty without it.
    until: TopicOffsets,
    /// Whether the user was warned of a record that the filter does not apply to.
    is_told: bool,
}

impl Printer<'_> {
    fn begin<'a>(
        args: &'a ConsumeArgs,
        topics: &'a [&'a str],
        until: TopicOffsets,
        schemas: Origin,
        out: &mut Output,
    ) -> anyhow::Result<Printer<'a>> {
        if args.csv {
            let topic: &[u8] = if topics.len() > 1 { b"topic," } else { b"" };
            out.write_all(&[topic, CSV_HEADER].concat()).and_then(|()| out.flush()).context(CANNOT_WRITE)?;
        }
        Ok(Printer {
            args,
            topics,
            left: args.count.unwrap_or(u64::MAX),
            decoding: Decoding::new(schemas, args.schema_context.as_deref()),
            until,
            is_told: false,
        })
    }

    fn end_of(&self, topic: usize, partition: i32) -> i64 {
        self.until.get(topic).and_then(|until| until.get(&partition)).copied().unwrap_or(i64::MAX)
    }

    fn wants(&self, topic: usize, record: &FetchedRecord) -> bool {
        self.left > 0 && record.offset < self.end_of(topic, record.partition)
    }

    fn print(&mut self, topic: usize, mut record: FetchedRecord, out: &mut impl Write) -> anyhow::Result<()> {
        let topic = self.topics[topic];
        let decoded = if self.args.raw { [None, None] } else { self.decoding.key_and_value(topic, &record) };
        if let Some(filter) = &self.args.filter {
            let FetchedRecord { partition, offset, .. } = record;
            let [key, value] = decoded.each_ref().map(|part| part.as_ref().map(|(_, json)| json.as_str()));
            match filter.matches_decoded(&candidate(&record), [key, value]) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                // A tombstone has no field that could have matched.
                Err(FilterFault::Unfit(_)) if record.value.is_none() => return Ok(()),
                Err(FilterFault::Unfit(reason)) => {
                    if !std::mem::replace(&mut self.is_told, true) {
                        tracing::warn!(
                            "the filter does not apply to record {partition}/{offset} of {topic}, \
                             and leaves out all like it: {reason}"
                        );
                    }
                    return Ok(());
                }
                Err(fault) => {
                    return Err(fault)
                        .context(format!("offset {offset} of partition {partition} of {topic}"));
                }
            }
        }
        self.left -= 1;
        if self.args.json {
            return write_json(topic, &record, &decoded, &mut shown(out)).context(CANNOT_WRITE);
        }
        let [key, value] = decoded.map(|part| part.map(|(_, json)| json.into_bytes()));
        (record.key, record.value) = (key.or(record.key), value.or(record.value));
        let written = if self.args.csv {
            if self.topics.len() > 1 {
                write_cell(topic, out).and_then(|()| out.write_all(b",")).context(CANNOT_WRITE)?;
            }
            write_csv(&record, &mut shown(out))
        } else {
            self.args.format.write(topic, &record, out)
        };
        written.context(CANNOT_WRITE)
    }
}

pub(super) fn run(args: &ConsumeArgs) -> anyhow::Result<()> {
    if !args.format.has_fields() {
        tracing::warn!(
            "--format prints nothing of the records: write {{key}} and {{value}} in it, or give --json or --csv instead"
        );
    }
    if let (Start::Time(from), Some(Start::Time(until))) | (Start::Offset(from), Some(Start::Offset(until))) =
        (args.from.0, args.until.map(|until| until.0))
    {
        ensure!(
            from <= until,
            WrongUsage(
                "--until is before --from; a time of day that is still to come means yesterday".to_string()
            )
        );
    }
    let mut seen = BTreeSet::new();
    let topics = Vec::from_iter(args.topics.iter().map(String::as_str).filter(|topic| seen.insert(*topic)));
    let stop = StopRequest::install()?;
    let runtime = runtime()?;
    let mut output = output::open()?;
    if let Some(url) = &args.from_store {
        let tier = read_store(url, args.store_namespace.as_deref(), None)?;
        return runtime
            .block_on(unless_stopped(&stop, print_stored(args, &topics, tier, &mut output, &stop)));
    }
    if args.group.is_some() || args.queue.is_some() {
        args.server.announce_change()?;
    }
    runtime.block_on(unless_stopped(&stop, async {
        let mut client = args.server.client().await?;
        if args.follow {
            client = client.with_patience(Duration::MAX);
        }
        if let Some(queue) = &args.queue {
            let mut worker = ShareConsumer::join(client, queue, &topics, args.follow).await?;
            let printed = print_queue(args, &topics, &mut worker, &mut output, &stop).await;
            let closed = worker.close().await;
            return printed.and(closed.map_err(Into::into));
        }
        let mut until = TopicOffsets::new();
        for topic in &topics {
            for position in args.until.iter().chain([&args.from]) {
                position.check(&client, topic, args.partition).await?;
            }
            if let Some(StartArg(position)) = args.until {
                until.push(offsets(&client, topic, args.partition, position).await?);
            }
        }
        let consumer = Consumer::of_topics(client, &topics, args.from.0)
            .with_partition(args.partition)
            .with_group(args.group.as_deref());
        let consumer = if args.follow { consumer.following() } else { consumer };
        let mut consumer = consumer.begin().await?;
        let mut printer =
            Printer::begin(args, &topics, until, Origin::Server(Box::new(args.server.clone())), &mut output)?;
        let printed = print_records(args, &mut consumer, &mut output, &stop, &mut printer).await;
        let printed = printed.and_then(|()| output.flush().context(CANNOT_WRITE));
        if printed.is_err() {
            // The others in the group need not wait until they miss this one.
            let _too_late = consumer.abandon().await;
            return printed;
        }
        Ok(consumer.close().await?)
    }))
}

/// Accepts records only after they were flushed. After an error, the caller releases them.
async fn print_queue(
    args: &ConsumeArgs,
    topics: &[&str],
    worker: &mut ShareConsumer,
    output: &mut Output,
    stop: &StopRequest,
) -> anyhow::Result<()> {
    let mut new_topics = worker.new_topics().await?;
    let schemas = Origin::Server(Box::new(args.server.clone()));
    let mut printer = Printer::begin(args, topics, TopicOffsets::new(), schemas, output)?;
    // A fetch is short, and is not cancelled: its records would use up a delivery.
    while printer.left > 0 && !stop.is_made() {
        let mut locked = worker.fetch(printer.left).await?;
        let mut records = locked.take();
        records.truncate(usize::try_from(printer.left).unwrap_or(usize::MAX));
        let (printed, is_last) = (records.len(), locked.is_drained() && !args.follow);
        // A queue that starts at the beginning needs no hint.
        new_topics.retain(|name| records.iter().all(|(topic, _)| topics[*topic] != name));
        if locked.is_drained() {
            for topic in new_topics.drain(..) {
                tracing::warn!(
                    "the queue is new to {topic}, and by default skips the records that are there; `lsfs groups reset` moves its start"
                );
            }
        }
        printer.decoding.note_fetch();
        records.into_iter().try_for_each(|(topic, record)| printer.print(topic, record, output))?;
        output.flush().context(CANNOT_WRITE)?;
        worker.acknowledge(locked, printed).await?;
        // Nor does it take more records for a reader that has gone.
        if is_last || !output::sleep_while_read(output, stop, Duration::ZERO)? {
            break;
        }
    }
    Ok(())
}

async fn print_stored(
    args: &ConsumeArgs,
    topics: &[&str],
    tier: Arc<Tier>,
    output: &mut Output,
    stop: &StopRequest,
) -> anyhow::Result<()> {
    let (mut consumers, mut until) = (Vec::new(), TopicOffsets::new());
    for topic in topics {
        let mut consumer = StoreConsumer::new(Arc::clone(&tier), topic, args.partition);
        until.push(consumer.begin(args.from, args.until).await?);
        if !args.follow {
            consumer.expect_topic()?;
        }
        consumers.push(consumer);
    }
    let mut printer = Printer::begin(args, topics, until, Origin::Store(tier, Arc::default()), output)?;
    loop {
        let mut has_fetched = false;
        for (topic, consumer) in consumers.iter_mut().enumerate() {
            if printer.left == 0 || stop.is_made() {
                return Ok(());
            }
            let Some(fetched) = consumer.fetch().await? else { continue };
            has_fetched = true;
            let mut written = Ok(());
            fetched.each(|record| {
                if printer.wants(topic, &record) && written.is_ok() {
                    written = printer.print(topic, record, output);
                }
            })?;
            written?;
            output.flush().context(CANNOT_WRITE)?;
        }
        if has_fetched {
            continue;
        }
        if !args.follow || !output::sleep_while_read(output, stop, STORE_LOOK_EVERY)? {
            return Ok(());
        }
        printer.decoding.note_fetch();
        for consumer in &mut consumers {
            if let Err(error) = consumer.look(Start::Beginning).await {
                tracing::warn!("{error}");
            }
        }
    }
}

/// Whether all partitions are read up to `ends`. Those are looked up first for topics whose partitions have changed.
async fn is_at_end(
    consumer: &mut Consumer,
    printer: &Printer<'_>,
    ends: &mut TopicOffsets,
) -> anyhow::Result<bool> {
    let mut is_at_end = true;
    for (topic, ends) in ends.iter_mut().enumerate() {
        if !ends.keys().eq(consumer.positions_in(topic).keys()) {
            *ends = consumer.ends_in(topic).await?;
            ends.iter_mut().for_each(|(partition, end)| *end = printer.end_of(topic, *partition).min(*end));
            consumer.stop_in(topic, ends.clone());
        }
        is_at_end &= consumer.positions_in(topic).iter().all(|(partition, next)| *next >= ends[partition]);
    }
    if ends.iter().all(BTreeMap::is_empty) {
        tracing::warn!("other members of the group have all partitions");
    }
    Ok(is_at_end)
}

async fn print_records(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    output: &mut Output,
    stop: &StopRequest,
    printer: &mut Printer<'_>,
) -> anyhow::Result<()> {
    // Where a command that does not follow ends.
    let mut ends = vec![BTreeMap::new(); printer.topics.len()];
    // A member of a group has its partitions after the first fetch. Later ones may bring others.
    let mut has_partitions = args.group.is_none();
    while printer.left > 0 && !stop.is_made() {
        if !args.follow && has_partitions && is_at_end(consumer, printer, &mut ends).await? {
            return Ok(());
        }
        let fetched = tokio::select! {
            fetched = consumer.fetch() => fetched?,
            stopped = stopped(stop) => return Ok(stopped?),
        };
        has_partitions = true;
        printer.decoding.note_fetch();
        let (mut written, mut not_printed) = (Ok(()), BTreeMap::new());
        fetched.each_with_topic(|topic, record| {
            let is_later = ends[topic].get(&record.partition).is_some_and(|end| record.offset >= *end);
            if !printer.wants(topic, &record) || written.is_err() || is_later {
                not_printed.entry((topic, record.partition)).or_insert(record.offset);
                return;
            }
            written = printer.print(topic, record, output);
        })?;
        written?;
        // A group resumes with them.
        for ((topic, partition), offset) in not_printed {
            consumer.seek_in(topic, partition, offset);
        }
        // Whoever reads this should not wait for the next record.
        output.flush().context(CANNOT_WRITE)?;
        if fetched.is_empty() && !output::sleep_while_read(output, stop, Duration::ZERO)? {
            return Ok(());
        }
    }
    Ok(())
}
