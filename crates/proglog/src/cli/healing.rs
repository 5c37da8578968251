//! `proglog cluster recover` and `proglog cluster losses`.

use hyper::Method;
use lsfs_terminal::exit::with_own_commands;
use proglog_node::api::{Health, LostRecords, PartitionRecovery, RecoverPartition};

use super::columns::in_line;
use super::exit::No;
use super::http::{Answer, call, get, post_unannounced};
use super::out::Out;
use super::partition_arg::PartitionArg;

pub(super) const HEALTH_PATH: &str = "/v1/cluster/health";

/// Force a leader for an offline partition (unclean election; may lose records)
///
/// The partition resumes from the most complete replica that responds, and the other replicas copy it. First start all nodes that may
/// have more records. Offsets that are known to be lost are not reused.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog cluster recover orders/0
  proglog cluster recover orders/0 --yes")]
pub(super) struct RecoverArgs {
    /// The partition, as TOPIC/NUMBER
    #[arg(required_unless_present = "all")]
    partition: Option<PartitionArg>,
    /// Recover all offline partitions
    #[arg(long, conflicts_with = "partition")]
    all: bool,
    /// Apply the change (default: dry run)
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    out: Out,
}

/// List the records that the cluster has lost
///
/// The exit code is 1 if there are losses. Until the list is cleared, `lsfs status` reports them too. `lsfs proglog import` appends
/// records that a node has kept aside to a topic.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog cluster losses
  proglog cluster losses --clear")]
pub(super) struct LossesArgs {
    /// Clear the list. Records that are kept aside stay until you remove their directory
    #[arg(long)]
    clear: bool,
    #[command(flatten)]
    out: Out,
}

pub(super) async fn recover(RecoverArgs { partition, yes, out, .. }: &RecoverArgs) -> anyhow::Result<()> {
    let partitions: Vec<PartitionArg> = match partition {
        Some(partition) => vec![partition.clone()],
        None => {
            get::<Health>(&out.server, HEALTH_PATH).await?.down.iter().flat_map(|name| name.parse()).collect()
        }
    };
    if partitions.is_empty() {
        return Err(No("no partition is offline".to_string()).into());
    }
    if *yes {
        out.server.confirm_change()?;
    }
    let mut outcome = Ok(());
    for PartitionArg { topic, number } in partitions {
        let mut asked = RecoverPartition::default();
        (asked.topic, asked.partition, asked.apply) = (topic, number, *yes);
        let answer = post_unannounced(&out.server, "/v1/cluster/recover", &asked).await;
        if let Err(error) = answer.and_then(|answer| out.print(&answer, || answer.read().map(in_words)))
            && let Err(earlier) = std::mem::replace(&mut outcome, Err(error))
        {
            tracing::error!("{earlier}");
        }
    }
    outcome
}

fn in_words(recovery: PartitionRecovery) -> String {
    let PartitionRecovery {
        topic,
        partition,
        node,
        next_offset,
        needs_repair,
        lost,
        may_lose_from,
        deleted_keys_may_return,
        silent,
        is_applied,
        ..
    } = recovery;
    let resumes = if is_applied { "resumes" } else { "would resume" };
    let state = match needs_repair {
        true => "with all that a repair finds in its damaged log".to_string(),
        false => format!("which ends before offset {next_offset}"),
    };
    let mut lines =
        vec![format!("{topic}/{partition} {resumes} from the replica on {}, {state}", in_line(&node))];
    lines.extend(lost.iter().map(|(first, next)| format!("LOST: the records {first} to {}", next - 1)));
    if needs_repair {
        lines.push(with_own_commands(
            "MAY BE LOST: any or all records; afterwards, `lsfs cluster losses` names which".to_string(),
        ));
    } else if let Some(first) = may_lose_from {
        lines.push(format!(
            "MAY BE LOST: records from offset {first} on, since its nodes cannot say which they had"
        ));
    } else if lost.is_empty() {
        lines.push("no acknowledged record is lost".to_string());
    }
    if deleted_keys_may_return {
        lines.push(
            "DELETED KEYS MAY RETURN in this compacted topic, if tombstones are lost or a replica was restored from a backup"
                .to_string(),
        );
    }
    let more = if may_lose_from.is_none() && lost.is_empty() { "" } else { ", and may have more" };
    lines.extend(silent.iter().map(|node| format!("{} does not answer{more}", in_line(node))));
    lines.extend((!is_applied).then(|| "Nothing was changed. To apply this, add --yes".to_string()));
    lines.join("\n  ") + "\n"
}

pub(super) async fn losses(LossesArgs { clear, out }: &LossesArgs) -> anyhow::Result<()> {
    if *clear {
        out.server.confirm_change()?;
    }
    let (method, path) =
        if *clear { (Method::POST, "/v1/cluster/losses/clear") } else { (Method::GET, HEALTH_PATH) };
    let answer = call(&out.server, method, path, None::<&()>).await.map_err(|error| match error.is::<No>() {
        true => error.context("this node is too old to list losses; ask an upgraded one"),
        false => error,
    });
    let Health { losses, .. } = answer?.read()?;
    let line = |loss: &LostRecords| {
        let time = jiff::Timestamp::from_millisecond(loss.time_ms as i64).unwrap_or_default();
        format!("{time:.0}  {}\n", in_line(&loss.to_string()))
    };
    let text = if losses.is_empty() {
        "the list of losses is empty\n".to_string()
    } else {
        losses.iter().map(line).collect()
    };
    out.print(&Answer::of(&serde_json::json!({"losses": losses}))?, || Ok(text))?;
    match (losses.is_empty(), clear) {
        (true, _) => Ok(()),
        (false, true) => Err(No("these stay, since their node does not answer".to_string()).into()),
        (false, false) => {
            Err(No("once these are dealt with: `lsfs cluster losses --clear`".to_string()).into())
        }
    }
}

/// What `cluster status` says of the health, beside its tables.
pub(super) fn troubles(health: &Health) -> String {
    let slow = health.slow_disks.iter().map(|node| format!("THE DISK IS SLOW on {node}"));
    let few = health
        .below_min_insync
        .iter()
        .map(|name| format!("WRITES ARE REFUSED by {name}: too few replicas for min.insync.replicas"));
    let lost = health
        .losses
        .first()
        .map(|_| with_own_commands("RECORDS WERE LOST: see `lsfs cluster losses`".to_string()));
    let alarms = health.findings.iter().filter(|it| it.is_alarm).map(|it| it.text.clone());
    slow.chain(few).chain(lost).chain(alarms).map(|line| in_line(&line) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_warns_of_deleted_keys_even_if_no_record_is_lost() {
        let mut recovery = PartitionRecovery::default();
        assert!(!in_words(recovery.clone()).contains("DELETED KEYS"));
        recovery.deleted_keys_may_return = true;
        assert!(in_words(recovery).contains("DELETED KEYS MAY RETURN"));
    }
}
