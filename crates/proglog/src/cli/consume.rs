//! `proglog consume`: prints records.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use lsfs_terminal::escape::shown;
use lsfs_terminal::output::{self, CANNOT_WRITE, Output};
use lsfs_terminal::stop::StopRequest;
use proglog_kafka::client::{Client, ClientError, Consumer, FetchedRecord, Start};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_partition::tier::Tier;
use proglog_server::filter::{Candidate, Filter, FilterFault};

use super::exit::WrongUsage;
use super::printed::{CSV_HEADER, Template, write_csv, write_json};
use super::schema::{Decoding, Origin};
use super::start::{StartArg, offsets};
use super::store::read_store;
use super::stored::StoreConsumer;
use super::{ServerArg, runtime, stopped, unless_stopped};

/// Print the records of a topic, one a line
///
/// Ends at the last record that is there, unless --follow asks for those that come. Records of one partition come in their
/// order, those of several are mixed. With --group, the members of the group share the partitions, and go on where the group
/// has stopped: it notes records that were printed. One that is killed is replaced after 10 seconds, and its last records may
/// come twice. Keys and values that begin with the id of a registered schema are printed as JSON.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog consume access --from -10 --follow
  proglog consume access --from 11:40 --count 3
  proglog consume access --from yesterday --until today --csv
  proglog consume access --json | jq .value
  proglog consume orders --where 'status==\"failed\"'
  proglog consume access --partition 2 --from -1
  proglog consume --from-store s3://logs access --from 7d
  proglog consume access --group report --format '{offset}\\t{value}\\n'")]
pub struct ConsumeArgs {
    /// The topic
    #[arg(default_value = DEFAULT_TOPIC)]
    topic: String,
    /// Where to begin: beginning, end, an offset, -N for the last N records of each partition, or a time: 11:40,
    /// 2026-01-31T11:40 (both as clocks show it here), @UNIX_TIME, 15m or 7d (ago). A group goes on where it has stopped
    #[arg(long, value_name = "WHERE", default_value = "beginning", allow_hyphen_values = true)]
    from: StartArg,
    /// Stop before this offset or time, which is written as for --from
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<StartArg>,
    /// Wait for records that come, until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Print at most this many records
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u64>,
    /// Only records with these words, or for which this expression in CEL holds. It sees key, value, headers, offset, partition, time,
    /// and the fields of a value in JSON
    #[arg(long = "where", value_name = "FILTER", allow_hyphen_values = true)]
    filter: Option<Filter>,
    /// Only this partition
    #[arg(long, short, value_name = "N", conflicts_with = "group")]
    partition: Option<i32>,
    /// Read as a member of this consumer group
    #[arg(long, short, value_name = "GROUP")]
    group: Option<String>,
    /// What to print of each record: {value}, {key}, {offset}, {partition}, {timestamp}, {headers}; \n, \t and \0
    #[arg(long, value_name = "TEMPLATE", default_value = "{value}\\n")]
    format: Template,
    /// One JSON object a line. Keys and values that are not UTF-8 are key_base64 and value_base64; headers are pairs. What a
    /// schema decodes is also in key_json and value_json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// A table for spreadsheets. Text that would be a formula there gets an apostrophe before it
    #[arg(long, conflicts_with_all = ["format", "json"])]
    csv: bool,
    /// Decode nothing by its schema
    #[arg(long)]
    raw: bool,
    /// Read what was uploaded to this store, without any server: s3://BUCKET/PREFIX, http://HOST:PORT/BUCKET/PREFIX or a directory
    #[arg(long, value_name = "URL", conflicts_with = "group")]
    from_store: Option<String>,
    /// With --from-store: the namespace of the cluster there [default: topics]
    #[arg(long, env = "PROGLOG_STORE_NAMESPACE", value_name = "NAME")]
    store_namespace: Option<String>,
    #[command(flatten)]
    server: ServerArg,
}

/// How often a command that follows looks for a topic that is not there.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// And for news in a store, where each look has a price.
const STORE_LOOK_EVERY: Duration = Duration::from_secs(2);

/// Prints the records that are wanted, until there were enough.
struct Printer<'a> {
    args: &'a ConsumeArgs,
    left: u64,
    decoding: Decoding,
    /// The offsets of --until, by partition.
    until: BTreeMap<i32, i64>,
    /// Whether it need not be said that the filter does not fit: it was, or it has fitted a record.
    is_told: bool,
}

impl Printer<'_> {
    fn begin<'a>(
        args: &'a ConsumeArgs,
        until: BTreeMap<i32, i64>,
        schemas: Origin,
        out: &mut Output,
    ) -> anyhow::Result<Printer<'a>> {
        if args.csv {
            out.write_all(CSV_HEADER).and_then(|()| out.flush()).context(CANNOT_WRITE)?;
        }
        Ok(Printer {
            args,
            left: args.count.unwrap_or(u64::MAX),
            decoding: Decoding::new(schemas),
            until,
            is_told: false,
        })
    }

    fn end_of(&self, partition: i32) -> i64 {
        self.until.get(&partition).copied().unwrap_or(i64::MAX)
    }

    fn wants(&self, record: &FetchedRecord) -> bool {
        self.left > 0 && record.offset < self.end_of(record.partition)
    }

    fn print(&mut self, mut record: FetchedRecord, out: &mut impl Write) -> anyhow::Result<()> {
        let decoded = if self.args.raw { [None, None] } else { self.decoding.key_and_value(&record) };
        if let Some(filter) = &self.args.filter {
            let FetchedRecord { partition, offset, timestamp, .. } = record;
            let headers =
                record.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())).collect();
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            let stored = Candidate { partition, offset, timestamp, key, value, headers };
            let [key, value] = decoded.each_ref().map(|part| part.as_ref().map(|(_, json)| json.as_str()));
            match filter.matches_decoded(&stored, [key, value]) {
                Ok(matches) => {
                    self.is_told = true;
                    if !matches {
                        return Ok(());
                    }
                }
                Err(FilterFault::Unfit(reason)) => {
                    if !std::mem::replace(&mut self.is_told, true) {
                        tracing::warn!(
                            "the filter does not fit the first record, and leaves out all like it: {reason}"
                        );
                    }
                    return Ok(());
                }
                Err(fault) => return Err(fault).context(format!("offset {offset} of partition {partition}")),
            }
        }
        self.left -= 1;
        if self.args.json {
            return write_json(&self.args.topic, &record, &decoded, &mut shown(out)).context(CANNOT_WRITE);
        }
        let [key, value] = decoded.map(|part| part.map(|(_, json)| json.into_bytes()));
        (record.key, record.value) = (key.or(record.key), value.or(record.value));
        let written = if self.args.csv {
            write_csv(&record, &mut shown(out))
        } else {
            self.args.format.write(&record, out)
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
    let stop = StopRequest::install()?;
    let runtime = runtime()?;
    let mut output = output::open()?;
    if let Some(url) = &args.from_store {
        let tier = read_store(url, args.store_namespace.as_deref(), None)?;
        return runtime.block_on(unless_stopped(&stop, print_stored(args, tier, &mut output, &stop)));
    }
    runtime.block_on(unless_stopped(&stop, async {
        let mut client = args.server.client().await?;
        if args.follow {
            client = client.with_patience(Duration::MAX);
        }
        for position in args.until.iter().chain([&args.from]) {
            position.check(&client, &args.topic, args.partition).await?;
        }
        let until = match args.until {
            Some(StartArg(until)) => offsets(&client, &args.topic, args.partition, until).await?,
            None => BTreeMap::new(),
        };
        let Some(mut consumer) = open(args, &client, args.from.0, &stop).await? else { return Ok(()) };
        if args.follow {
            consumer.set_patience(Duration::MAX);
        }
        let mut printer = Printer::begin(args, until, Origin::Server(args.server.clone()), &mut output)?;
        let printed = loop {
            let printed = print_records(args, &mut consumer, &mut output, &stop, &mut printer).await;
            let is_gone = |error: &anyhow::Error| {
                error.downcast_ref::<ClientError>().is_some_and(ClientError::is_not_found)
            };
            if !args.follow || !printed.as_ref().is_err_and(is_gone) {
                break printed;
            }
            // It was deleted, and may be created again. The others in the group need not wait for this member.
            let _too_late = consumer.abandon().await;
            let Some(again) = open(args, &client, Start::Beginning, &stop).await? else { return Ok(()) };
            consumer = again;
            consumer.set_patience(Duration::MAX);
        };
        let printed = printed.and_then(|()| output.flush().context(CANNOT_WRITE));
        if printed.is_err() {
            // The others in the group need not wait until they miss this one.
            let _too_late = consumer.abandon().await;
            return printed;
        }
        Ok(consumer.close().await?)
    }))
}

async fn print_stored(
    args: &ConsumeArgs,
    tier: Arc<Tier>,
    output: &mut Output,
    stop: &StopRequest,
) -> anyhow::Result<()> {
    let mut consumer = StoreConsumer::new(Arc::clone(&tier), &args.topic, args.partition);
    let until = consumer.begin(args.from, args.until).await?;
    if !args.follow {
        consumer.expect_topic()?;
    }
    let mut printer = Printer::begin(args, until, Origin::Store(tier, Arc::default()), output)?;
    while printer.left > 0 && !stop.is_made() {
        match consumer.fetch().await {
            Ok(Some(fetched)) => {
                let mut written = Ok(());
                fetched.each(|record| {
                    if printer.wants(&record) && written.is_ok() {
                        written = printer.print(record, output);
                    }
                })?;
                written?;
                output.flush().context(CANNOT_WRITE)?;
            }
            Ok(None) if args.follow && output::sleep_while_read(output, stop, STORE_LOOK_EVERY)? => {
                printer.decoding.note_fetch();
                if let Err(error) = consumer.look(Start::Beginning).await {
                    tracing::warn!("{error}");
                }
            }
            ended => return ended.map(drop),
        }
    }
    Ok(())
}

/// Begins to read. A command that follows waits for its topic; `None` if it was stopped meanwhile.
async fn open(
    args: &ConsumeArgs,
    client: &Client,
    start: Start,
    stop: &StopRequest,
) -> anyhow::Result<Option<Consumer>> {
    let mut is_told = false;
    loop {
        let opened = match (&args.group, args.partition) {
            (Some(group), _) => client.group_consumer(&args.topic, group, start).await,
            (None, Some(partition)) => client.partition_consumer(&args.topic, partition, start).await,
            (None, None) => client.consumer(&args.topic, start).await,
        };
        match opened {
            Err(error) if args.follow && error.is_not_found() => {}
            opened => return Ok(Some(opened?)),
        }
        if !std::mem::replace(&mut is_told, true) {
            tracing::warn!("there is no topic {} yet; waiting for it", args.topic);
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            stopped = stopped(stop) => return Ok(stopped.map(|()| None)?),
        }
    }
}

async fn print_records(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    output: &mut Output,
    stop: &StopRequest,
    printer: &mut Printer<'_>,
) -> anyhow::Result<()> {
    // Where a command that does not follow ends, by partition.
    let mut ends = BTreeMap::new();
    // A member of a group has its partitions after the first fetch. Later ones may bring others.
    let mut has_partitions = args.group.is_none();
    while printer.left > 0 && !stop.is_made() {
        if !args.follow && has_partitions {
            if !ends.keys().eq(consumer.positions().keys()) {
                ends = consumer.ends().await?;
                ends.iter_mut().for_each(|(partition, end)| *end = printer.end_of(*partition).min(*end));
                consumer.stop_at(ends.clone());
            }
            if ends.is_empty() {
                tracing::warn!("other members of the group have all partitions");
            }
            if consumer.positions().iter().all(|(partition, next)| *next >= ends[partition]) {
                return Ok(());
            }
        }
        let fetched = tokio::select! {
            fetched = consumer.fetch() => fetched?,
            stopped = stopped(stop) => return Ok(stopped?),
        };
        has_partitions = true;
        printer.decoding.note_fetch();
        let (mut written, mut not_printed) = (Ok(()), BTreeMap::new());
        fetched.each(|record| {
            let is_later = ends.get(&record.partition).is_some_and(|end| record.offset >= *end);
            if !printer.wants(&record) || written.is_err() || is_later {
                not_printed.entry(record.partition).or_insert(record.offset);
                return;
            }
            written = printer.print(record, output);
        })?;
        written?;
        // A group goes on with them.
        not_printed.into_iter().for_each(|(partition, offset)| consumer.seek(partition, offset));
        // Whoever reads this should not wait for the next record.
        output.flush().context(CANNOT_WRITE)?;
        if fetched.is_empty() && !output::sleep_while_read(output, stop, Duration::ZERO)? {
            return Ok(());
        }
    }
    Ok(())
}
