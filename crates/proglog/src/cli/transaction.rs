//! `proglog transaction`: which transactions readers wait for.

use hyper::Method;
use proglog_node::api::{TransactionInfo, Transactions};

use super::columns::{in_line, table};
use super::http::{call, in_path};
use super::out::Out;
use super::{ServerArg, runtime};

/// List and abort the transactions of Kafka producers
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog transaction
  proglog transaction abort billing-1"
)]
#[non_exhaustive]
pub struct TransactionArgs {
    #[command(subcommand)]
    command: Option<TransactionCommand>,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Subcommand)]
enum TransactionCommand {
    /// List all transactional ids; the oldest open transaction comes first
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog transaction list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Show a transaction with its partitions and groups
    #[command(after_long_help = "\
Examples:
  proglog transaction describe billing-1")]
    Describe {
        /// The transactional id
        id: String,
        #[command(flatten)]
        out: Out,
    },
    /// Abort an open transaction, as its timeout would
    #[command(after_long_help = "\
Examples:
  proglog transaction abort billing-1")]
    Abort {
        /// The transactional id
        id: String,
        #[command(flatten)]
        server: ServerArg,
    },
}

impl TransactionArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub fn run(&self) -> anyhow::Result<()> {
        let path = |id: &str| format!("/v1/transactions/{}", in_path(id));
        runtime()?.block_on(async {
            match &self.command {
                None => list(&self.out).await,
                Some(TransactionCommand::List { out }) => list(out).await,
                Some(TransactionCommand::Describe { id, out }) => {
                    out.get(&path(id), |one| describe(&one)).await
                }
                Some(TransactionCommand::Abort { id, server }) => {
                    server.confirm_change()?;
                    call(server, Method::POST, &format!("{}/abort", path(id)), None::<&()>).await.map(drop)
                }
            }
        })
    }
}

fn seconds(ms: i64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

async fn list(out: &Out) -> anyhow::Result<()> {
    let head = ["transactional id", "state", "open for", "timeout", "partitions"];
    let row = |one: TransactionInfo| {
        vec![
            one.id,
            one.state,
            one.open_ms.map_or("-".to_string(), seconds),
            seconds(one.timeout_ms.into()),
            one.partitions.len().to_string(),
        ]
    };
    out.get("/v1/transactions?all=true", |all: Transactions| {
        table(&head, all.transactions.into_iter().map(row))
    })
    .await
}

fn describe(one: &TransactionInfo) -> String {
    let TransactionInfo { state, producer_id, producer_epoch, .. } = one;
    let (id, timeout) = (in_line(&one.id), seconds(one.timeout_ms.into()));
    let age = one.open_ms.map(|ms| format!(", open for {}", seconds(ms))).unwrap_or_default();
    let lists = [("partitions", &one.partitions), ("groups", &one.groups)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty());
    let lists: String =
        lists.map(|(what, names)| format!("  {what}: {}\n", in_line(&names.join(" ")))).collect();
    format!(
        "{id}: {state}{age}\n  producer {producer_id}, epoch {producer_epoch}, timeout {timeout}\n{lists}"
    )
}
