//! `proglog group`: consumer groups, and how far they have read.

use anyhow::{bail, ensure};
use hyper::Method;
use lsfs_terminal::output;
use proglog_kafka::client::{Client, Start};
use proglog_node::api::{GroupChange, GroupInfo, GroupOffset, GroupSummary, Groups};

use super::exit::{No, WrongUsage};
use super::http::{call, get, in_path};
use super::start::{StartArg, clamps_offsets, offsets};
use super::topic::{Out, in_line, table};
use super::{ServerArg, runtime};

/// Show consumer groups; move and delete them
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog group
  proglog group describe report"
)]
pub struct GroupArgs {
    #[command(subcommand)]
    command: Option<GroupCommand>,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Subcommand)]
enum GroupCommand {
    /// Show all groups
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog group list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Show a group's members, and how far it has read
    #[command(after_long_help = "\
Examples:
  proglog group describe report")]
    Describe {
        /// Its name
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Reset the offsets of a group; it must have no members
    #[command(after_long_help = "\
Examples:
  proglog group reset report --topic access --to beginning
  proglog group reset report --topic access --to 11:40")]
    Reset {
        /// Its name
        name: String,
        /// The topic
        #[arg(long, value_name = "TOPIC")]
        topic: String,
        /// Where it goes on: as with `consume --from`
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        to: StartArg,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        out: Out,
    },
    /// Forget a group; it must have no members
    #[command(
        visible_alias = "rm",
        after_long_help = "\
Examples:
  proglog group delete report"
    )]
    Delete {
        /// Its name
        name: String,
        #[command(flatten)]
        server: ServerArg,
    },
}

pub(super) fn run(args: &GroupArgs) -> anyhow::Result<()> {
    let path = |name: &str| format!("/v1/groups/{}", in_path(name));
    runtime()?.block_on(async {
        let Some(command) = &args.command else { return list(&args.out).await };
        match command {
            GroupCommand::List { out } => list(out).await,
            GroupCommand::Describe { name, out } => out.get(&path(name), |group| describe(&group)).await,
            GroupCommand::Reset { name, topic, to, dry_run, out } => {
                // A group that was never there is more likely a wrong name.
                let group: GroupInfo = get(&out.server, &path(name)).await?;
                let change = plan(&out.server.client().await?, topic, *to).await?;
                if *dry_run {
                    return preview(group, change, out);
                }
                out.call(Method::PATCH, &path(name), Some(&change), |group| describe(&group)).await
            }
            GroupCommand::Delete { name, server } => {
                call(server, Method::DELETE, &path(name), None::<&()>).await.map(drop)
            }
        }
    })
}

async fn plan(client: &Client, topic: &str, to: StartArg) -> anyhow::Result<GroupChange> {
    // 0 is a usual word for the beginning.
    if let Start::Offset(offset @ 1..) = to.0
        && !clamps_offsets()
        && let Some(first) = offsets(client, topic, None, Start::Beginning).await?.into_values().min()
        && offset < first
    {
        bail!(WrongUsage(format!(
            "{topic} begins at offset {first}, after {offset}; that is written as `beginning`, and a time as 2026-01-31T11:40 or 15m"
        )));
    }
    if matches!(to.0, Start::Time(time) if time > jiff::Timestamp::now().as_millisecond()) {
        tracing::warn!("this time is still to come, so it means the end of {topic}");
    }
    let consumer = client.consumer(topic, to.0).await?;
    let ends = consumer.ends().await?;
    ensure!(!ends.is_empty(), No(format!("topic {topic} has no partitions")));
    if !clamps_offsets() {
        to.check_against(topic, ends.values().copied())?;
    }
    let offsets = consumer.positions().iter().map(|(partition, offset)| GroupOffset {
        topic: topic.to_string(),
        partition: *partition as u32,
        offset: *offset,
        lag: (ends[partition] - offset).max(0) as u64,
    });
    Ok(GroupChange { offsets: offsets.collect() })
}

fn preview(group: GroupInfo, change: GroupChange, out: &Out) -> anyhow::Result<()> {
    if !group.members.is_empty() {
        tracing::warn!("the group has members, which must stop before a reset");
    }
    if out.json {
        return output::print_json(&GroupInfo { offsets: change.offsets, ..group });
    }
    let row = |new: &GroupOffset| {
        let old = group.offsets.iter().find(|old| (&old.topic, old.partition) == (&new.topic, new.partition));
        let old = old.map(|old| old.offset);
        let moved = |sign: i64| old.map(|old| (sign * (new.offset - old)).max(0));
        let numbers = [Some(new.partition.into()), old, Some(new.offset), moved(-1), moved(1)];
        [new.topic.clone()]
            .into_iter()
            .chain(numbers.map(|number| number.map_or("-".to_string(), |number| number.to_string())))
            .collect()
    };
    let head = ["topic", "partition", "offset now", "new offset", "read again", "skipped"];
    output::print(
        (table(&head, change.offsets.iter().map(row)) + "Nothing was changed: this is a dry run.\n")
            .as_bytes(),
    )
}

async fn list(out: &Out) -> anyhow::Result<()> {
    let row =
        |group: GroupSummary| vec![group.name, group.state, group.members.to_string(), group.lag.to_string()];
    let head = ["group", "state", "members", "lag"];
    out.get("/v1/groups", |Groups { groups }| table(&head, groups.into_iter().map(row))).await
}

fn describe(group: &GroupInfo) -> String {
    let members = group
        .members
        .iter()
        .map(|member| (in_line(&member.id), in_line(&member.host), in_line(&member.partitions.join(" "))))
        .map(|(id, host, partitions)| format!("  {id} at {host}: {partitions}\n"));
    let rows = group.offsets.iter().map(|offset| {
        vec![
            format!("  {}", offset.topic),
            offset.partition.to_string(),
            offset.offset.to_string(),
            offset.lag.to_string(),
        ]
    });
    format!(
        "{}: {}\n{}{}",
        in_line(&group.name),
        group.state,
        members.collect::<String>(),
        table(&["  topic", "partition", "next offset", "lag"], rows)
    )
}
