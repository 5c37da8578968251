//! `proglog observer`: the observers of a node, and how far they have come.

use hyper::Method;
use proglog_kafka::client::Start;
use proglog_node::api::{ObserverInfo, Observers, Replay};

use super::columns::{in_line, table};
use super::http::{call, get, in_path};
use super::out::Out;
use super::start::{StartArg, clamps_offsets};
use super::{ServerArg, runtime};

/// List, replay and remove a node's observers
///
/// Observers are consumers inside the server: analytics, alerts, backup, metrics and forward. Each is a table in its configuration file:
///
///   [observers.traffic]
///   kind = "analytics"
///   topic = "access"
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
#[allow(rustdoc::broken_intra_doc_links, reason = "it is a help text")]
pub struct ObserverArgs {
    #[command(subcommand)]
    command: ObserverCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ObserverCommand {
    /// List all observers
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog observer list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Show an observer's offsets and report
    #[command(after_long_help = "\
Examples:
  proglog observer describe traffic")]
    Describe {
        /// The observer name
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Reset an observer's counters, and resume at another offset
    #[command(after_long_help = "\
Examples:
  proglog observer replay traffic --from beginning
  proglog observer replay pager --from 11:40")]
    Replay {
        /// The observer name
        name: String,
        /// The new position, as for `consume --from`
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        from: StartArg,
        #[command(flatten)]
        out: Out,
    },
    /// Stop an observer and delete its cursor. If the configuration still has the observer, it is recreated at the next start
    #[command(
        visible_alias = "rm",
        after_long_help = "\
Examples:
  proglog observer remove traffic"
    )]
    Remove {
        /// The observer name
        name: String,
        #[command(flatten)]
        server: ServerArg,
    },
}

pub(super) fn run(args: &ObserverArgs) -> anyhow::Result<()> {
    let path = |name| format!("/v1/observers/{}", in_path(name));
    runtime()?.block_on(async {
        match &args.command {
            ObserverCommand::List { out } => {
                out.get("/v1/observers", |all: Observers| list(&all.observers)).await
            }
            ObserverCommand::Describe { name, out } => out.get(&path(name), describe).await,
            ObserverCommand::Replay { name, from, out } => {
                if matches!(from.0, Start::Offset(_)) && !clamps_offsets() {
                    let ObserverInfo { topic, offsets, lag, .. } = get(&out.server, &path(name)).await?;
                    // No partition ends later.
                    from.check_against(
                        &topic,
                        offsets.iter().filter_map(|offset| offset.checked_add_unsigned(lag?)),
                    )?;
                }
                out.call(Method::PATCH, &path(name), Some(&Replay { from: from.0 }), describe).await
            }
            ObserverCommand::Remove { name, server } => {
                call(server, Method::DELETE, &path(name), None::<&()>).await.map(drop)
            }
        }
    })
}

fn list(observers: &[ObserverInfo]) -> String {
    let row = |ObserverInfo { name, topic, state, lag, observed, skipped, restarts, .. }: &ObserverInfo| {
        let lag = lag.map_or("-".to_string(), |lag| lag.to_string());
        let counts = [observed, skipped, restarts].map(u64::to_string);
        [name.clone(), topic.clone(), state.to_string(), lag].into_iter().chain(counts).collect::<Vec<_>>()
    };
    let reasons =
        observers.iter().filter_map(|one| Some(format!("{}: {}\n", one.name, in_line(one.reason.as_ref()?))));
    let head = ["observer", "topic", "state", "lag", "observed", "skipped", "restarts"];
    table(&head, observers.iter().map(row)) + &reasons.collect::<String>()
}

fn describe(observer: ObserverInfo) -> String {
    let offsets: Vec<String> = observer.offsets.iter().map(i64::to_string).collect();
    let report = if observer.report.is_null() { String::new() } else { format!("{:#}\n", observer.report) };
    format!("{}next offsets: {}\n{report}", list(&[observer]), offsets.join(" "))
}
