//! `proglog group`: consumer groups, and how far they have read.

use hyper::Method;
use proglog_node::api::{GroupChange, GroupInfo, GroupOffset, GroupSummary, Groups};

use super::exit::{No, WrongUsage};
use super::http::{call, get, in_path};
use super::start::StartArg;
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
            GroupCommand::Reset { name, topic, to, out } => {
                // A group that was never there is more likely a wrong name.
                let _known: GroupInfo = get(&out.server, &path(name)).await?;
                let client = out.server.client().await?;
                let consumer = client.consumer(topic, to.0).await?;
                let offsets = consumer.positions().iter().map(|(partition, offset)| GroupOffset {
                    topic: topic.clone(),
                    partition: *partition as u32,
                    offset: *offset,
                    lag: 0,
                });
                let change = GroupChange { offsets: offsets.collect() };
                if change.offsets.is_empty() {
                    return Err(No(format!("topic {topic} has no partitions")).into());
                }
                if change.offsets.iter().any(|offset| offset.offset < 0) {
                    return Err(WrongUsage("an offset cannot be negative".to_string()).into());
                }
                out.call(Method::PATCH, &path(name), Some(&change), |group| describe(&group)).await
            }
            GroupCommand::Delete { name, server } => {
                call(server, Method::DELETE, &path(name), None::<&()>).await.map(drop)
            }
        }
    })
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
