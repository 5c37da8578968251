//! `proglog group`: consumer groups and their lag.

mod offsets;
mod settings;

use hyper::Method;
use lsfs_terminal::summary::counted;
use proglog_node::api::{
    GroupDescription, GroupList, GroupOffset, GroupOverview, GroupPartition, MemberInfo,
};
use proglog_node::groups::SHARE;

use super::columns::{in_line, table};
use super::http::call;
use super::out::Out;
use super::{ServerArg, runtime};
use offsets::{
    DeleteOffsetsArgs, ResetArgs, delete_offsets, group_path, offsets_table, queue_table, reset, usage_cells,
};

/// Show consumer groups, queues and their lag; reset offsets and delete groups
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
    /// List consumer groups and queues with their state, members and lag
    ///
    /// A queue has the type `share`. Its lag is its backlog: the records that are not finished, including those in flight.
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
    /// Show a group's members, committed offsets and lag
    ///
    /// A partition without a committed offset shows `-`, and its lag counts from the start of the log. A lag of `?` is unknown,
    /// because the partition's leader is unreachable.
    #[command(after_long_help = "\
Examples:
  proglog group describe report")]
    Describe {
        /// The group's name
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Reset or shift the offsets of a group that has no members
    ///
    /// A shift leaves partitions without a committed offset as they are.
    #[command(after_long_help = "\
Examples:
  proglog group reset report --topic access --to beginning
  proglog group reset report --topic access --to 11:40
  proglog group reset report --topic access -p 0 --to +1
  proglog group reset report --topic access --shift-by -100")]
    Reset(ResetArgs),
    /// Delete a group's offsets for a topic to which no member subscribes
    #[command(
        alias = "offset-delete",
        after_long_help = "\
Examples:
  proglog group delete-offsets report --topic access --dry-run"
    )]
    DeleteOffsets(DeleteOffsetsArgs),
    /// Show or change a group's settings
    #[command(after_long_help = "\
Examples:
  proglog group settings report
  proglog group settings report -c consumer.session.timeout.ms=60s
  proglog group settings workers -c share.auto.offset.reset=earliest
  proglog group settings workers --unset share.delivery.count.limit")]
    Settings(settings::SettingsArgs),
    /// Delete a group that has no members, with its offsets
    #[command(
        visible_alias = "rm",
        after_long_help = "\
Examples:
  proglog group delete report"
    )]
    Delete {
        /// The group's name
        name: String,
        #[command(flatten)]
        server: ServerArg,
    },
}

pub(super) fn run(args: &GroupArgs) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        let Some(command) = &args.command else { return list(&args.out).await };
        match command {
            GroupCommand::List { out } => list(out).await,
            GroupCommand::Describe { name, out } => out.get(&group_path(name), describe).await,
            GroupCommand::Reset(args) => reset(args, describe).await,
            GroupCommand::DeleteOffsets(args) => delete_offsets(args).await,
            GroupCommand::Settings(args) => settings::run(args).await,
            GroupCommand::Delete { name, server } => {
                call(server, Method::DELETE, &group_path(name), None::<&()>).await.map(drop)
            }
        }
    })
}

/// A group's total lag. If some partitions are unknown, the sum of the others is only a lower bound.
pub(super) fn total_lag(records: u64, unknown_partitions: u64) -> String {
    match (records, unknown_partitions) {
        (_, 0) => records.to_string(),
        (0, _) => "?".to_string(),
        _ => format!(">={records}"),
    }
}

async fn list(out: &Out) -> anyhow::Result<()> {
    out.get("/v1/groups", |GroupList { groups }| {
        let has_queues = groups.iter().any(|group| group.usage.is_some());
        let row = |GroupOverview { summary: group, unknown_partitions, group_type, usage }: GroupOverview| {
            let lag = total_lag(group.lag, unknown_partitions);
            let mut cells = vec![group.name, group.state, group.members.to_string(), lag];
            if has_queues {
                cells.extend(group_type.into_iter().chain(usage_cells(usage, "-")));
            }
            cells
        };
        let head = ["group", "state", "members", "lag", "type", "in flight", "redeliveries"];
        table(if has_queues { &head } else { &head[..4] }, groups.into_iter().map(row))
    })
    .await
}

/// A node of an earlier release lists only committed offsets.
fn partition_of(GroupOffset { topic, partition, offset, lag }: GroupOffset) -> GroupPartition {
    // It subtracts offsets.
    let (offset, is_exact, lag) = (Some(offset), lag == 0, Some(lag));
    GroupPartition {
        topic,
        partition,
        offset,
        start_offset: None,
        end_offset: None,
        lag,
        is_exact,
        usage: None,
    }
}

/// Explains the rows whose numbers could mislead.
fn warn_about(partitions: &[GroupPartition]) {
    let warn = |applies: fn(&GroupPartition) -> bool, what: &str| {
        if let count @ 1.. = partitions.iter().filter(|row| applies(row)).count() as u64 {
            tracing::warn!("in {}, {what}", counted(count, "partition"));
        }
    };
    warn(|row| row.lag.is_none(), "the lag is unknown, because no leader answers");
    warn(
        |row| row.lag.is_some() && !row.is_exact,
        "the lag is an upper bound that may include transaction markers and compaction gaps",
    );
    warn(
        |row| row.offset.is_some_and(|offset| offset >= 0 && Some(offset) < row.start_offset),
        "records were deleted before the group read them",
    );
    warn(
        |row| row.offset.zip(row.end_offset).is_some_and(|(offset, end)| offset > end),
        "the committed offset lies beyond the last stable offset",
    );
}

fn describe(GroupDescription { info, partitions, group_type, subscriptions }: GroupDescription) -> String {
    let read_by = |member: &MemberInfo| subscriptions.get(&member.id).unwrap_or(&member.partitions).join(" ");
    let members = info
        .members
        .iter()
        .map(|member| (in_line(&member.id), in_line(&member.host), in_line(&read_by(member))))
        .map(|(id, host, partitions)| format!("  {id} at {host}: {partitions}\n"));
    let members: String = members.collect();
    let partitions = partitions.unwrap_or_else(|| info.offsets.into_iter().map(partition_of).collect());
    warn_about(&partitions);
    let (kind, table) = match group_type.as_deref() {
        Some(SHARE) => (", share group", queue_table(&partitions)),
        _ => ("", offsets_table(&partitions)),
    };
    format!("{}: {}{kind}\n{members}{table}", in_line(&info.name), info.state)
}
