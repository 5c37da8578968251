//! `proglog consume`: prints records.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lsfs_terminal::output::{self, CANNOT_WRITE, Output};
use lsfs_terminal::stop::StopRequest;
use proglog_kafka::client::{Client, ClientError, Consumer, FetchedRecord, Start};
use proglog_node::node::DEFAULT_TOPIC;
use proglog_server::filter::{Candidate, Filter, FilterFault};
use serde::Serialize;

use super::start::StartArg;
use super::store::read_store;
use super::stored::StoreConsumer;
use super::{ServerArg, runtime, stopped, unless_stopped};

/// Print the records of a topic, one a line
///
/// Ends at the last record that is there, unless --follow asks for those that come. Records of one partition come in their
/// order, those of several are mixed. With --group, the members of the group share the partitions, and go on where the group
/// has stopped: it notes records that were printed. One that is killed is replaced after 10 seconds, and its last records may
/// come twice.
#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog consume access --from -10 --follow
  proglog consume access --from 11:40 --count 3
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
    /// 2026-01-31T11:40 (both as clocks show it here), 15m or 7d (ago). A group goes on where it has stopped
    #[arg(long, value_name = "WHERE", default_value = "beginning", allow_hyphen_values = true)]
    from: StartArg,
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
    /// One JSON object a line. Keys and values that are not UTF-8 are key_base64 and value_base64; headers are pairs
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Read what was uploaded to this store, without any server: s3://BUCKET, http://HOST:PORT/BUCKET or a directory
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

/// A part of what is printed of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Value,
    Key,
    Offset,
    Partition,
    Timestamp,
    Headers,
}

/// What is printed of each record.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Template(Vec<Part>);

impl std::str::FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Template, String> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some(first) = rest.chars().next() {
            let (part, length) = match first {
                '{' => {
                    let end = rest.find('}').ok_or("a { has no }; write \\{ for the character itself")?;
                    let part = match &rest[1..end] {
                        "value" => Part::Value,
                        "key" => Part::Key,
                        "offset" => Part::Offset,
                        "partition" => Part::Partition,
                        "timestamp" => Part::Timestamp,
                        "headers" => Part::Headers,
                        other => {
                            return Err(format!(
                                "there is no {{{other}}}, but {{value}}, {{key}}, {{offset}}, {{partition}}, {{timestamp}} and \
                             {{headers}}"
                            ));
                        }
                    };
                    (part, end + 1)
                }
                '\\' => {
                    let escaped = rest[1..].chars().next().ok_or("a \\ at the end stands for nothing")?;
                    let text = match escaped {
                        'n' => "\n".to_string(),
                        't' => "\t".to_string(),
                        '0' => "\0".to_string(),
                        other => other.to_string(),
                    };
                    (Part::Text(text.into_bytes()), 1 + escaped.len_utf8())
                }
                _ => {
                    let end = rest.find(['{', '\\']).unwrap_or(rest.len());
                    (Part::Text(rest.as_bytes()[..end].to_vec()), end)
                }
            };
            parts.push(part);
            rest = &rest[length..];
        }
        Ok(Template(parts))
    }
}

impl Template {
    fn write(&self, record: &FetchedRecord, out: &mut impl Write) -> io::Result<()> {
        for part in &self.0 {
            match part {
                Part::Text(text) => out.write_all(text)?,
                Part::Value => out.write_all(record.value.as_deref().unwrap_or_default())?,
                Part::Key => out.write_all(record.key.as_deref().unwrap_or_default())?,
                Part::Offset => write!(out, "{}", record.offset)?,
                Part::Partition => write!(out, "{}", record.partition)?,
                Part::Timestamp => write!(out, "{}", record.timestamp)?,
                Part::Headers => {
                    for (at, (name, value)) in record.headers.iter().enumerate() {
                        let comma = if at == 0 { "" } else { "," };
                        write!(out, "{comma}{name}=")?;
                        out.write_all(value.as_deref().unwrap_or_default())?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// A record as JSON.
#[derive(Debug, Serialize)]
struct Line<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Null for a record without a value.
    #[serde(skip_serializing_if = "Omitted::is_omitted")]
    value: Omitted<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// Names and values: a name can come more than once.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(&'a str, Option<String>)>,
}

/// A text, null, or not even that.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Omitted<'a> {
    There(Option<&'a str>),
    Omitted,
}

impl Omitted<'_> {
    fn is_omitted(&self) -> bool {
        matches!(self, Omitted::Omitted)
    }
}

/// Bytes as text, or in base64 if they are none.
fn text_or_base64(bytes: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(bytes).map_err(|_| STANDARD.encode(bytes))
}

fn write_json(topic: &str, record: &FetchedRecord, out: &mut impl Write) -> io::Result<()> {
    let key = record.key.as_deref().map(text_or_base64);
    let value = record.value.as_deref().map(text_or_base64);
    let headers = record.headers.iter().map(|(name, value)| {
        let value =
            value.as_deref().map(|value| text_or_base64(value).map_or_else(|base64| base64, str::to_string));
        (name.as_str(), value)
    });
    let line = Line {
        topic,
        partition: record.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: key.clone().and_then(Result::ok),
        key_base64: key.and_then(Result::err),
        value: match &value {
            Some(Err(_)) => Omitted::Omitted,
            other => Omitted::There(other.as_ref().and_then(|value| value.as_ref().ok().copied())),
        },
        value_base64: value.and_then(Result::err),
        headers: headers.collect(),
    };
    serde_json::to_writer(&mut *out, &line)?;
    out.write_all(b"\n")
}

/// Prints the records that are wanted, until there were enough.
struct Printer<'a> {
    args: &'a ConsumeArgs,
    left: u64,
    /// Whether it need not be said that the filter does not fit: it was, or it has fitted a record.
    is_told: bool,
}

impl Printer<'_> {
    fn new(args: &ConsumeArgs) -> Printer<'_> {
        Printer { args, left: args.count.unwrap_or(u64::MAX), is_told: false }
    }

    fn print(&mut self, record: &FetchedRecord, out: &mut impl Write) -> anyhow::Result<()> {
        if let Some(filter) = &self.args.filter {
            let FetchedRecord { partition, offset, timestamp, .. } = *record;
            let headers =
                record.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())).collect();
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            match filter.matches(&Candidate { partition, offset, timestamp, key, value, headers }) {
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
        let ConsumeArgs { json, topic, format, .. } = self.args;
        if *json { write_json(topic, record, out) } else { format.write(record, out) }.context(CANNOT_WRITE)
    }
}

pub(super) fn run(args: &ConsumeArgs) -> anyhow::Result<()> {
    let stop = StopRequest::install()?;
    let runtime = runtime()?;
    let mut output = output::open()?;
    if let Some(url) = &args.from_store {
        let consumer = StoreConsumer::new(
            read_store(url, args.store_namespace.as_deref(), None)?,
            &args.topic,
            args.partition,
        );
        return runtime.block_on(unless_stopped(&stop, print_stored(args, consumer, &mut output, &stop)));
    }
    runtime.block_on(unless_stopped(&stop, async {
        let mut client = args.server.client().await?;
        if args.follow {
            client = client.with_patience(Duration::MAX);
        }
        let StartArg(start) = args.from;
        let Some(mut consumer) = open(args, &client, start, &stop).await? else { return Ok(()) };
        if args.follow {
            consumer.set_patience(Duration::MAX);
        }
        if let Start::Offset(offset) = start
            && args.group.is_none()
            && consumer.positions().values().all(|position| *position < offset)
        {
            tracing::warn!("{}: there is no offset {offset} yet; reading begins at the end", args.topic);
        }
        let mut printer = Printer::new(args);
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
    mut consumer: StoreConsumer,
    output: &mut Output,
    stop: &StopRequest,
) -> anyhow::Result<()> {
    consumer.look(args.from.0).await?;
    if !args.follow {
        consumer.expect_topic()?;
    }
    let mut printer = Printer::new(args);
    while printer.left > 0 && !stop.is_made() {
        match consumer.fetch().await {
            Ok(Some(fetched)) => {
                let mut written = Ok(());
                fetched.each(|record| {
                    if printer.left > 0 && written.is_ok() {
                        written = printer.print(&record, output);
                    }
                })?;
                written?;
                output.flush().context(CANNOT_WRITE)?;
            }
            Ok(None) if args.follow && output::sleep_while_read(output, stop, STORE_LOOK_EVERY)? => {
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
        let (mut written, mut not_printed) = (Ok(()), BTreeMap::new());
        fetched.each(|record| {
            let is_later = ends.get(&record.partition).is_some_and(|end| record.offset >= *end);
            if printer.left == 0 || written.is_err() || is_later {
                not_printed.entry(record.partition).or_insert(record.offset);
                return;
            }
            written = printer.print(&record, output);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> FetchedRecord {
        FetchedRecord {
            partition: 1,
            offset: 7,
            timestamp: 1000,
            key: Some(b"k".to_vec()),
            value: Some(b"\xff".to_vec()),
            headers: vec![("a".to_string(), Some(b"1".to_vec())), ("b".to_string(), None)],
        }
    }

    #[test]
    fn templates_say_what_is_printed() {
        let template: Template = "{partition}/{offset}\\t{key} {headers} {timestamp}\\{x\\n".parse().unwrap();
        let mut out = Vec::new();
        template.write(&record(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "1/7\tk a=1,b= 1000{x\n");
        for (text, hint) in [("{valeu}", "{value}"), ("{value", "no }"), ("x\\", "at the end")] {
            assert!(text.parse::<Template>().unwrap_err().contains(hint), "{text}");
        }
    }

    #[test]
    fn json_has_text_or_base64_or_null() {
        let mut out = Vec::new();
        write_json("t", &record(), &mut out).unwrap();
        let expected = "{\"topic\":\"t\",\"partition\":1,\"offset\":7,\"timestamp\":1000,\"key\":\"k\",\"value_base64\":\"/w==\",\
                        \"headers\":[[\"a\",\"1\"],[\"b\",null]]}\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        let mut out = Vec::new();
        write_json("t", &FetchedRecord::default(), &mut out).unwrap();
        let expected = "{\"topic\":\"t\",\"partition\":0,\"offset\":0,\"timestamp\":0,\"value\":null}\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
