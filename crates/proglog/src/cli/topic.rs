//! `proglog topic`: what topics there are, and changes to them.

use std::fmt::Write;

use hyper::{Method, StatusCode};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::{counted, spaced};
use lsfs_terminal::time::milliseconds;
use proglog_node::api::{
    NewTopic, PartitionDescription, TableInfo, TopicChange, TopicDescription, TopicSummary, Topics,
    in_largest_unit,
};
use proglog_node::meta::{REPLICATION_FACTOR, Setting, TABLE_ENABLE, Values, words_of};
use proglog_node::node::DEFAULT_TOPIC;

use super::columns::{in_line, table};
use super::http::{Refusal, call, in_path};
use super::out::Out;
use super::trim::{self, TrimArgs};
use super::{ServerArg, runtime};

/// List, create, alter and delete topics
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog topic
  proglog topic create orders --partitions 3"
)]
pub struct TopicArgs {
    #[command(subcommand)]
    command: Option<TopicCommand>,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Subcommand)]
enum TopicCommand {
    Create(CreateArgs),
    /// List all topics
    ///
    /// The size is that of one replica, on disk and in tiered storage. "in now" is records per second, by the timestamps of the last
    /// five seconds. The topic `default` is listed once it has records.
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog topic list
  proglog topic list --json | jq -r .topics[].name"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Show a topic's partitions, leaders, in-sync replicas, settings and defaults
    #[command(after_long_help = "\
Examples:
  proglog topic describe orders")]
    Describe {
        /// The topic name
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Change a topic's settings, or add partitions
    ///
    /// retention.ms deletes records by their time, and retention.bytes the oldest of each partition.
    #[command(after_long_help = "\
Examples:
  proglog topic alter logs --config retention.ms=7d
  proglog topic alter logs --config retention.bytes=10GiB
  proglog topic alter logs -c remote.storage.enable=true
  proglog topic alter logs -c local.retention.ms=6h
  proglog topic alter logs --unset retention.bytes --partitions 6")]
    Alter {
        /// The topic name
        name: String,
        /// The new total number of partitions
        #[arg(long, short, value_name = "N")]
        partitions: Option<u32>,
        /// A topic setting, under Kafka's name; times and sizes may have units
        #[arg(long = "config", short = 'c', value_name = "KEY=VALUE", value_parser = setting)]
        settings: Vec<(String, String)>,
        /// Reset this setting to its default
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
        #[command(flatten)]
        out: Out,
    },
    /// Delete a topic with all its records
    #[command(
        visible_alias = "rm",
        after_long_help = "\
Examples:
  proglog topic delete orders"
    )]
    Delete {
        /// The topic name
        name: String,
        #[command(flatten)]
        server: ServerArg,
    },
    #[command(alias = "trim-prefix")]
    Trim(TrimArgs),
}

/// Create a topic
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog topic create orders --partitions 3 --if-not-exists
  proglog topic create logs --config retention.ms=7d")]
struct CreateArgs {
    /// The topic name
    name: String,
    /// The number of partitions [default: 1]
    #[arg(long, short, value_name = "N")]
    partitions: Option<u32>,
    /// The number of replicas of each partition, as far as the cluster has nodes
    #[arg(long, short, alias = "replicas", value_name = "N")]
    replication_factor: Option<u32>,
    /// A topic setting, under Kafka's name; times and sizes may have units
    #[arg(long = "config", short = 'c', value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Succeed if the topic exists. It is not changed, and differences from these flags are reported
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    out: Out,
}

pub(super) fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as retention.ms=7d")?;
    let (key, value) = (key.trim(), value.trim());
    let has_unit = value.starts_with(|first: char| first.is_ascii_digit()) && value.parse::<i64>().is_err();
    // What is none of these goes to the server, which says what it expects.
    let plain = match Setting::of(key).map(|setting| setting.values) {
        _ if has_unit && key.ends_with(".bytes") => value.parse::<ByteSize>()?.0.to_string(),
        _ if key.ends_with(".ms") => match milliseconds(value) {
            Some(ms) => format!("{ms:.0}"),
            None if has_unit => {
                return Err("expected milliseconds, or a unit as in 30s, 15m, 12h, 7d or 2w".to_string());
            }
            None => value.to_string(),
        },
        Ok(Values::OneOf(known) | Values::SomeOf(known)) => {
            let spelled =
                |word| known.iter().copied().find(|known| known.eq_ignore_ascii_case(word)).unwrap_or(word);
            Vec::from_iter(words_of(value.trim_matches(['[', ']'])).into_iter().map(spelled)).join(",")
        }
        _ => value.to_string(),
    };
    Ok((key.to_string(), plain))
}

fn path(name: &str) -> String {
    format!("/v1/topics/{}", in_path(name))
}

pub(super) fn run(args: &TopicArgs) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        let Some(command) = &args.command else { return list(&args.out).await };
        match command {
            TopicCommand::Create(args) => create(args).await,
            TopicCommand::List { out } => list(out).await,
            TopicCommand::Describe { name, out } => {
                out.get(&path(name), |topic: TopicDescription| describe(&topic) + &defaults(&topic)).await
            }
            TopicCommand::Alter { name, partitions, settings, unset, out } => {
                let set = settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
                let all = set.chain(unset.iter().map(|name| (name.clone(), None))).collect();
                let change = TopicChange { partitions: *partitions, settings: all };
                out.call(Method::PATCH, &path(name), Some(&change), |topic| describe(&topic)).await?;
                wait_for_table(&out.server, name, settings).await;
                Ok(())
            }
            TopicCommand::Delete { name, server } => {
                call(server, Method::DELETE, &path(name), None::<&()>).await.map(drop)
            }
            TopicCommand::Trim(args) => trim::run(args).await,
        }
    })
}

async fn create(args: &CreateArgs) -> anyhow::Result<()> {
    let CreateArgs { name, partitions, replication_factor, settings, if_not_exists, out } = args;
    let factor = replication_factor.map(|factor| (REPLICATION_FACTOR.to_string(), factor.to_string()));
    let all = settings.iter().cloned().chain(factor).collect();
    let new = NewTopic { name: name.clone(), partitions: partitions.unwrap_or(1), settings: all };
    let Err(error) = out.call(Method::POST, "/v1/topics", Some(&new), |topic| describe(&topic)).await else {
        wait_for_table(&out.server, name, settings).await;
        return Ok(());
    };
    if !*if_not_exists || !matches!(error.downcast_ref(), Some(Refusal(StatusCode::CONFLICT, _))) {
        return Err(error);
    }
    // A conflict can have other causes, so the topic is looked up.
    let answer = call(&out.server, Method::GET, &path(name), None::<&()>).await.map_err(|_| error)?;
    let existing: TopicDescription = answer.read()?;
    if let Some(wanted) = partitions.filter(|wanted| *wanted as usize != existing.partitions.len()) {
        let count = counted(existing.partitions.len() as u64, "partition");
        tracing::warn!("topic {name} exists with {count}, not {wanted}; it was not changed");
    }
    for (key, wanted) in &new.settings {
        let Ok(setting) = Setting::of(key) else { continue };
        let found = existing.settings.get(key).or(existing.defaults.get(key));
        let found = found.map_or(setting.default, String::as_str);
        if setting.normal(found).ok() != setting.normal(wanted).ok() {
            tracing::warn!("topic {name} exists with {key}={found}, not {wanted}; it was not changed");
        }
    }
    out.print(&answer, || Ok(describe(&existing)))
}

/// If these settings turn a table on, waits for its first version, so that the next command can read it.
async fn wait_for_table(server: &ServerArg, name: &str, settings: &[(String, String)]) {
    if settings.iter().any(|(key, value)| key == TABLE_ENABLE && value.eq_ignore_ascii_case("true")) {
        let answer =
            call(server, Method::POST, &format!("/v1/tables/{}/sync", in_path(name)), None::<&()>).await;
        match answer.and_then(|answer| answer.read::<TableInfo>()) {
            Ok(table) if table.is_current => {}
            Ok(_) => tracing::warn!(
                "the table does not have all records yet: `lsfs tables sync {name}` waits for them"
            ),
            Err(error) => tracing::warn!("the setting is saved, but {error}"),
        }
    }
}

async fn list(out: &Out) -> anyhow::Result<()> {
    let answer = call(&out.server, Method::GET, "/v1/topics?usage=true", None::<&()>).await?;
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let row = |TopicSummary { name, partitions, records, usage, .. }: TopicSummary| {
        let usage = usage.unwrap_or_default();
        let oldest = usage.oldest_ms.map_or("-".to_string(), |time_ms| age(now_ms.saturating_sub(time_ms)));
        let size = ByteSize(usage.bytes).to_string();
        vec![name, partitions.to_string(), spaced(records), size, spaced(usage.records_a_second), oldest]
    };
    out.print(&answer, || {
        let Topics { mut topics, .. } = answer.read()?;
        topics.retain(|topic| topic.name != DEFAULT_TOPIC || topic.records > 0 || topic.fault.is_some());
        let head = ["topic", "partitions", "records", "size", "in now", "oldest"];
        let fault =
            |topic: &TopicSummary| Some(format!("\n{}: {}\n", topic.name, in_line(topic.fault.as_ref()?)));
        let faults: String = topics.iter().filter_map(fault).collect();
        Ok(table(&head, topics.into_iter().map(row)) + &faults)
    })
}

pub(super) fn age(ms: i64) -> String {
    let (count, unit) = in_largest_unit(ms, ["d", "h", "min", "s"]);
    format!("{count} {unit}")
}

/// The settings that the topic does not set. An older node does not report them.
fn defaults(topic: &TopicDescription) -> String {
    let lines: String =
        topic.defaults.iter().map(|(name, value)| format!("  {name} = {value} (default)\n")).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

fn describe(topic: &TopicDescription) -> String {
    let mut text = format!("{}\n", topic.name);
    for (name, value) in &topic.settings {
        let _written = writeln!(text, "  {name} = {value}");
    }
    let rows =
        topic.partitions.iter().map(|PartitionDescription { info, leader, in_sync_replicas, .. }| {
            // An older node reports neither.
            let (leader, in_sync) = match in_sync_replicas {
                Some(nodes) if nodes.is_empty() => (leader.as_deref().unwrap_or("none"), "-".to_string()),
                Some(nodes) => (leader.as_deref().unwrap_or("none"), nodes.join(", ")),
                None => ("?", "?".to_string()),
            };
            let newest = info.newest_timestamp.and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
            vec![
                format!("  {}", info.partition),
                info.start_offset.to_string(),
                info.next_offset.to_string(),
                ByteSize(info.stored_bytes).to_string(),
                newest.map_or("-".to_string(), |time| time.to_string()),
                info.nodes.join(", "),
                leader.to_string(),
                in_sync,
                info.fault.clone().unwrap_or_default(),
            ]
        });
    let head = [
        "  partition",
        "first offset",
        "next offset",
        "on disk",
        "newest record",
        "replicas",
        "leader",
        "in-sync replicas",
        "",
    ];
    text += &table(&head, rows);
    let is_tiered = topic.settings.get("remote.storage.enable").is_some_and(|value| value == "true");
    let tiered = topic
        .partitions
        .iter()
        .map(|partition| &partition.info)
        .filter(|info| is_tiered || info.tiered_offset > info.start_offset)
        .map(|info| {
            let (start, end) = (info.start_offset, info.tiered_offset.max(info.start_offset));
            let stored = if start < end { format!("{start} to {}", end - 1) } else { "-".to_string() };
            vec![
                format!("  {}", info.partition),
                stored,
                (info.next_offset - end).to_string(),
                info.local_start_offset.to_string(),
            ]
        });
    match tiered.collect::<Vec<_>>() {
        rows if rows.is_empty() => text,
        rows => text + "\n" + &table(&["  partition", "in the store", "not yet", "on disk from"], rows),
    }
}

#[cfg(test)]
mod tests {
    use super::setting;

    #[test]
    fn settings_may_have_units() {
        for (given, value) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms=90 min", "5400000"),
            ("retention.ms=1000", "1000"),
            ("retention.ms = 7D", "604800000"),
            ("cleanup.policy=[Compact, DELETE]", "compact,delete"),
            ("message.timestamp.type=logappendtime", "LogAppendTime"),
            ("retention.ms=-1", "-1"),
            ("retention.bytes=10GiB", "10737418240"),
            ("retention.bytes=-1", "-1"),
            ("cleanup.policy=delete", "delete"),
            ("retention.ms=soon", "soon"),
        ] {
            assert_eq!(setting(given).unwrap().1, value, "{given}");
        }
        assert!(setting("retention.ms").is_err() && setting("retention.ms=6M").is_err());
    }
}
