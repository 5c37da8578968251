//! `proglog topic trim`: deletes the oldest records of a topic.

use std::collections::BTreeMap;

use anyhow::ensure;
use hyper::Method;
use lsfs_terminal::output;
use proglog_kafka::client::{Client, Start};
use proglog_node::api::{Trim, Trimmed};
use serde_json::json;

use super::columns::table;
use super::exit::{No, WrongUsage};
use super::http::in_path;
use super::out::Out;
use super::start::{StartArg, offsets};

/// Delete the records before an offset or a time
///
/// The records become unreadable at once, and their disk space is freed in steps of about 4 MiB.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").args(["before", "all"]).required(true), after_long_help = "\
Examples:
  proglog topic trim orders --before 11:40 --dry-run
  proglog topic trim orders --partition 2 --before 1000
  proglog topic trim orders --all")]
pub(super) struct TrimArgs {
    /// The topic name
    name: String,
    /// Trim only this partition
    #[arg(long, short, value_name = "N")]
    partition: Option<i32>,
    /// The first record to keep: an offset, -N for the last N offsets of each partition, or a time, as for `consume --from`.
    /// Transactions and compaction leave offsets without records
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
    before: Option<StartArg>,
    /// Delete all records
    #[arg(long)]
    all: bool,
    /// Show which offsets would be deleted, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    out: Out,
}

pub(super) async fn run(args: &TrimArgs) -> anyhow::Result<()> {
    let TrimArgs { name, out, .. } = args;
    let start = args.before.map_or(Start::End, |StartArg(start)| start);
    ensure!(
        !matches!(start, Start::Time(time) if time > jiff::Timestamp::now().as_millisecond()),
        WrongUsage("this time is still to come; --all deletes all records".to_string())
    );
    let client = out.server.client().await?;
    let new_starts = plan(&client, args, start).await?;
    if args.dry_run {
        return preview(&offsets(&client, name, args.partition, Start::Beginning).await?, &new_starts, out);
    }
    out.server.confirm_change()?;
    let path = format!("/v1/topics/{}/trim", in_path(name));
    for (number, before) in new_starts {
        let trim = Trim { partition: number as u32, before: Some(before) };
        let in_words = |Trimmed { start_offset, .. }| {
            format!("{name} partition {number} begins with offset {start_offset}\n")
        };
        out.call(Method::POST, &path, Some(&trim), in_words).await?;
    }
    Ok(())
}

/// The first offset that stays, by partition.
async fn plan(client: &Client, args: &TrimArgs, start: Start) -> anyhow::Result<BTreeMap<i32, i64>> {
    let TrimArgs { name, partition, .. } = args;
    let consumer = client.consumer(name, start).await?;
    if let Some(number) = partition.filter(|number| !consumer.positions().contains_key(number)) {
        return Err(No(format!("topic {name} has no partition {number}")).into());
    }
    let is_wanted = |(number, _): &(i32, i64)| partition.is_none_or(|only| only == *number);
    if let Start::Offset(_) = start {
        let ends = consumer.ends().await?.into_iter().filter(is_wanted).map(|(_, end)| end);
        let checked = StartArg(start).check_against(name, ends);
        checked.map_err(|reason| WrongUsage(format!("{reason}; --all deletes all records")))?;
    }
    Ok(consumer.positions().clone().into_iter().filter(is_wanted).collect())
}

/// Prints what a trim would do. It counts offsets, which compaction and transaction markers can make more than records.
fn preview(starts: &BTreeMap<i32, i64>, new_starts: &BTreeMap<i32, i64>, out: &Out) -> anyhow::Result<()> {
    let mut rows = new_starts.iter().map(|(partition, new)| {
        let old = *starts.get(partition).unwrap_or(new);
        let new = old.max(*new);
        [i64::from(*partition), old, new, new - old]
    });
    if out.json {
        return rows.try_for_each(|[partition, _, start_offset, deleted]| {
            output::print_json(
                &json!({"partition": partition, "start_offset": start_offset, "deleted_offsets": deleted, "dry_run": true}),
            )
        });
    }
    let head = ["partition", "first offset", "new first offset", "offsets to delete"];
    let text = table(&head, rows.map(|row| row.map(|number| number.to_string()).to_vec()));
    output::print((text + "Nothing was changed: this is a dry run.\n").as_bytes())
}
