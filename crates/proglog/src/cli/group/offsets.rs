//! `proglog group reset` and `delete-offsets`: changes to a group's committed offsets, and their previews.

use std::str::FromStr;

use anyhow::{bail, ensure};
use hyper::{Method, StatusCode};
use lsfs_terminal::output;
use lsfs_terminal::summary::counted;
use proglog_kafka::client::{Client, Start};
use proglog_node::api::{
    DeleteOffsets, DeletedOffsets, GroupChange, GroupDescription, GroupInfo, GroupPartition, OffsetChange,
    OffsetChanges, ResetOffsets, ShareUsage,
};

use crate::cli::columns::{in_line, table};
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::{Refusal, get, in_path, post_unannounced};
use crate::cli::out::Out;
use crate::cli::start::{StartArg, clamps_offsets, offsets};

const DRY_RUN: &str = "Nothing was changed: this is a dry run.\n";

/// `TOPIC`, or `TOPIC:0,1` as in Kafka's tools. No topic's name has a colon.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicPartitionsArg {
    name: String,
    partitions: Vec<u32>,
}

impl FromStr for TopicPartitionsArg {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((name, numbers)) = text.split_once(':') else {
            return Ok(TopicPartitionsArg { name: text.to_string(), partitions: Vec::new() });
        };
        let partitions: Result<_, _> = numbers.split(',').map(|number| number.trim().parse()).collect();
        let partitions = partitions.map_err(|_| "expected TOPIC or TOPIC:PARTITIONS, such as orders:0,2")?;
        Ok(TopicPartitionsArg { name: name.to_string(), partitions })
    }
}

/// A position as `consume --from` takes it, or `+N`. Here too, `-N` means the last N offsets, as it did in all releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResetArg {
    To(StartArg),
    ShiftBy(i64),
}

impl FromStr for ResetArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse()? {
            StartArg(Start::Offset(distance)) if text.trim().starts_with('+') => {
                Ok(ResetArg::ShiftBy(distance))
            }
            start => Ok(ResetArg::To(start)),
        }
    }
}

/// The offsets that a command is about.
#[derive(Debug, clap::Args)]
struct OffsetSelection {
    /// The group's name
    name: String,
    /// The topic, or TOPIC:0,2 for some of its partitions
    #[arg(long, value_name = "TOPIC")]
    topic: TopicPartitionsArg,
    /// Change only these partitions [default: all]
    #[arg(long, short, alias = "partitions", value_name = "N", value_delimiter = ',')]
    partition: Vec<u32>,
}

impl OffsetSelection {
    fn partitions(&self) -> Result<Option<Vec<u32>>, WrongUsage> {
        match (&self.topic.partitions[..], &self.partition[..]) {
            ([], []) => Ok(None),
            (named, []) | ([], named) => Ok(Some(named.to_vec())),
            _ => Err(WrongUsage("name the partitions either in --topic or with --partition".to_string())),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct ResetArgs {
    #[command(flatten)]
    selection: OffsetSelection,
    /// Where the group resumes: beginning, end, an offset, a time, -N for the last N offsets, or +N to skip N
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true, required_unless_present = "shift_by")]
    to: Option<ResetArg>,
    /// Move each committed offset forward by N, or back if N is negative, but not out of the log
    #[arg(long, value_name = "N", allow_negative_numbers = true, conflicts_with = "to")]
    shift_by: Option<i64>,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Args)]
pub(super) struct DeleteOffsetsArgs {
    #[command(flatten)]
    selection: OffsetSelection,
    /// Show what would be deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    out: Out,
}

pub(super) fn group_path(name: &str) -> String {
    format!("/v1/groups/{}", in_path(name))
}

fn older_node(what: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the node runs an earlier release, which cannot {what}: upgrade it, or name an upgraded node with --server"
    )
}

/// The node plans the reset, and the planned offsets are then committed. A request that is sent again therefore never shifts twice.
pub(super) async fn reset(args: &ResetArgs, describe: fn(GroupDescription) -> String) -> anyhow::Result<()> {
    let ResetArgs { selection, out, .. } = args;
    let (to, shift_by) = match args.to {
        Some(ResetArg::To(StartArg(start))) => (Some(start), None),
        Some(ResetArg::ShiftBy(distance)) => (None, Some(distance)),
        None => (None, args.shift_by),
    };
    let (path, topic) = (group_path(&selection.name), selection.topic.name.clone());
    let partitions = selection.partitions()?;
    let request = ResetOffsets { topic, partitions, to, shift_by, clamp: true, dry_run: true };
    // A group that does not exist is more likely a typing error.
    let group: GroupDescription = get(&out.server, &path).await?;
    // Before the plan is made, so that it is fresh when it is committed.
    if !args.dry_run {
        out.server.confirm_change()?;
    }
    let changes = if group.partitions.is_some() {
        let plan = post_unannounced(&out.server, &format!("{path}/reset"), &request).await?;
        let OffsetChanges { blocked_by, changes, .. } = plan.read()?;
        // Members may commit and leave before the plan is committed, and a shift would then start from outdated offsets.
        if let Some(reason) = blocked_by.filter(|_| shift_by.is_some() && !args.dry_run) {
            bail!(Refusal(StatusCode::CONFLICT, reason));
        }
        changes
    } else {
        plan_on_older_node(&out.server.client().await?, &group.info, &request).await?
    };
    check_plan(&request, &changes)?;
    if args.dry_run {
        return preview(group.info, &changes, out);
    }
    let change = GroupChange { offsets: changes.iter().map(OffsetChange::outcome).collect() };
    out.call(Method::PATCH, &path, Some(&change), describe).await
}

/// Keeps the released `reset --to` working during a rolling upgrade.
async fn plan_on_older_node(
    client: &Client,
    group: &GroupInfo,
    request: &ResetOffsets,
) -> anyhow::Result<Vec<OffsetChange>> {
    let (Some(to), None) = (request.to, &request.partitions) else {
        return Err(older_node("shift offsets or reset single partitions"));
    };
    let topic = &request.topic;
    let starts = offsets(client, topic, None, Start::Beginning).await?;
    let targets = offsets(client, topic, None, to).await?;
    let ends = offsets(client, topic, None, Start::End).await?;
    let changes = starts.iter().filter_map(|(number, start)| {
        let (partition, log) = (*number as u32, *start..*ends.get(number)?);
        let old = group.offsets.iter().find(|old| old.topic == *topic && old.partition == partition);
        Some(OffsetChange::by_offsets(
            topic,
            partition,
            old.map(|old| old.offset),
            *targets.get(number)?,
            log,
        ))
    });
    Ok(changes.collect())
}

/// Refuses an offset outside the log, and warns if the plan differs from what was asked.
fn check_plan(request: &ResetOffsets, changes: &[OffsetChange]) -> anyhow::Result<()> {
    let topic = &request.topic;
    ensure!(!changes.is_empty(), No(format!("topic {topic} has no partitions")));
    match (request.to, request.shift_by) {
        // 0 is a usual word for the beginning.
        (Some(to @ Start::Offset(offset @ 1..)), _) if !clamps_offsets() => {
            let first = changes.iter().map(|change| change.start_offset).min().unwrap_or(0);
            if offset < first {
                bail!(WrongUsage(format!(
                    "{topic} begins at offset {first}, after {offset}; that is written as `beginning`, and a time as 2026-01-31T11:40 or 15m"
                )));
            }
            StartArg(to).check_against(topic, changes.iter().map(|change| change.end_offset))?;
        }
        (Some(Start::Time(time)), _) if time > jiff::Timestamp::now().as_millisecond() => {
            tracing::warn!("this time is in the future, so it means the end of {topic}");
        }
        (_, Some(distance)) => {
            let is_clamped = |change: &&OffsetChange| {
                change.old_offset.and_then(|old| old.checked_add(distance)) != Some(change.new_offset)
            };
            if let clamped @ 1.. = changes.iter().filter(is_clamped).count() as u64 {
                tracing::warn!("the shift is clamped to the log in {}", counted(clamped, "partition"));
            }
            let passes_no_record = |change: &&OffsetChange| {
                let is_in_log = |old: i64| (change.start_offset..=change.end_offset).contains(&old);
                let has_moved =
                    distance != 0 && !is_clamped(change) && change.old_offset.is_some_and(is_in_log);
                has_moved && change.skipped == Some(0) && change.read_again == Some(0)
            };
            if let idle @ 1.. = changes.iter().filter(passes_no_record).count() as u64 {
                tracing::warn!(
                    "in {}, the shift passes no record, but only transaction markers, aborted records or compaction gaps: shift further",
                    counted(idle, "partition")
                );
            }
        }
        _ => {}
    }
    Ok(())
}

fn preview(group: GroupInfo, changes: &[OffsetChange], out: &Out) -> anyhow::Result<()> {
    if !group.members.is_empty() {
        tracing::warn!("the group has members, which must stop before a reset");
    }
    let may_be_less =
        |change: &&OffsetChange| !change.is_exact && change.read_again.max(change.skipped) > Some(0);
    if let inexact @ 1.. = changes.iter().filter(may_be_less).count() as u64 {
        tracing::warn!(
            "in {}, the counts are upper bounds that may include transaction markers and compaction gaps",
            counted(inexact, "partition")
        );
    }
    if out.json {
        #[derive(serde::Serialize)]
        struct Preview<'a> {
            #[serde(flatten)]
            group: GroupInfo,
            changes: &'a [OffsetChange],
        }
        let group = GroupInfo { offsets: changes.iter().map(OffsetChange::outcome).collect(), ..group };
        return output::print_json(&Preview { group, changes });
    }
    let row = |change: &OffsetChange| {
        vec![
            change.topic.clone(),
            change.partition.to_string(),
            number_or(change.old_offset, "-"),
            change.new_offset.to_string(),
            number_or(change.read_again, "-"),
            number_or(change.skipped, "-"),
        ]
    };
    let head = ["topic", "partition", "offset now", "new offset", "read again", "skipped"];
    output::print((table(&head, changes.iter().map(row)) + DRY_RUN).as_bytes())
}

fn number_or(number: Option<impl ToString>, missing: &str) -> String {
    number.map_or_else(|| missing.to_string(), |number| number.to_string())
}

/// A table of committed offsets and lags. `-` stands for no commit, and `?` for an unknown lag.
pub(super) fn offsets_table(partitions: &[GroupPartition]) -> String {
    let row = |row: &GroupPartition| {
        let topic = format!("  {}", row.topic);
        vec![topic, row.partition.to_string(), number_or(row.offset, "-"), number_or(row.lag, "?")]
    };
    table(&["  topic", "partition", "next offset", "lag"], partitions.iter().map(row))
}

/// The records in flight, and the redeliveries.
pub(super) fn usage_cells(usage: Option<ShareUsage>, missing: &str) -> [String; 2] {
    [usage.map(|it| it.in_flight), usage.map(|it| it.redeliveries)].map(|number| number_or(number, missing))
}

/// As [`offsets_table`], for a share group.
pub(super) fn queue_table(partitions: &[GroupPartition]) -> String {
    let row = |row: &GroupPartition| {
        let topic = format!("  {}", row.topic);
        let cells = [topic, row.partition.to_string(), number_or(row.offset, "-"), number_or(row.lag, "?")];
        cells.into_iter().chain(usage_cells(row.usage, "?")).collect::<Vec<_>>()
    };
    let head = ["  topic", "partition", "start offset", "backlog", "in flight", "redeliveries"];
    table(&head, partitions.iter().map(row))
}

pub(super) async fn delete_offsets(args: &DeleteOffsetsArgs) -> anyhow::Result<()> {
    let DeleteOffsetsArgs { selection, dry_run, out } = args;
    let (path, topic) = (group_path(&selection.name), selection.topic.name.clone());
    let request = DeleteOffsets { topic, partitions: selection.partitions()?, dry_run: *dry_run };
    if get::<GroupDescription>(&out.server, &path).await?.partitions.is_none() {
        return Err(older_node("delete offsets over HTTP"));
    }
    if !*dry_run {
        out.server.confirm_change()?;
    }
    let answer = post_unannounced(&out.server, &format!("{path}/delete-offsets"), &request).await?;
    let DeletedOffsets { blocked_by, offsets: deleted, .. } = answer.read()?;
    if let Some(reason) = blocked_by {
        tracing::warn!("{}", in_line(&reason));
    }
    let (verb, last_line) = if *dry_run { ("Would delete", DRY_RUN) } else { ("Deleted", "") };
    let (count, group) = (counted(deleted.len() as u64, "offset"), in_line(&selection.name));
    out.print(&answer, || Ok(format!("{verb} {count} of {group}:\n{}{last_line}", offsets_table(&deleted))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plus_sign_shifts() {
        for (text, expected) in [
            (" +1", ResetArg::ShiftBy(1)),
            ("1", ResetArg::To(StartArg(Start::Offset(1)))),
            ("-1", ResetArg::To(StartArg(Start::Last(1)))),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn fuzz_reset_arguments() {
        lsfs_proof::fuzz_target(&["orders", "orders:0,2", "+1", "-10"], |input| {
            let text = String::from_utf8_lossy(input);
            if let Ok(ResetArg::ShiftBy(distance)) = text.parse() {
                assert_eq!(text.trim().parse(), Ok(distance));
            }
            if let Ok(TopicPartitionsArg { name, partitions }) = text.parse() {
                assert_eq!(partitions.is_empty(), name == text);
            }
        });
    }
}
