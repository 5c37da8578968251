//! `proglog quota`: byte rates by user and client id.

use clap::builder::NonEmptyStringValueParser;
use hyper::Method;
use lsfs_terminal::size::ByteSize;
use proglog_node::meta::{QuotaEntry, QuotaKey};

use super::columns::table;
use super::http::call;
use super::out::Out;
use super::{ServerArg, runtime};

const PATH: &str = "/v1/quotas";

/// Limit how fast users and client ids produce and consume
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog quota set --client-id bulk --producer-byte-rate 10MiB
  proglog quota list")]
pub struct QuotaArgs {
    #[command(subcommand)]
    command: QuotaCommand,
}

#[derive(Debug, clap::Subcommand)]
enum QuotaCommand {
    /// Set a quota; each node allows the whole rate
    #[command(after_long_help = "\
Examples:
  proglog quota set --principal shop --producer-byte-rate 10MiB
  proglog quota set --default-principal --consumer-byte-rate 50MiB")]
    Set {
        #[command(flatten)]
        entity: Entity,
        /// The produce quota, in bytes per second
        #[arg(long, value_name = "SIZE", required_unless_present = "consumer_byte_rate")]
        producer_byte_rate: Option<ByteSize>,
        /// The fetch quota, in bytes per second
        #[arg(long, value_name = "SIZE")]
        consumer_byte_rate: Option<ByteSize>,
        #[command(flatten)]
        server: ServerArg,
    },
    /// List all quotas, in bytes per second
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog quota list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Delete a quota, if it exists
    #[command(after_long_help = "\
Examples:
  proglog quota delete --client-id bulk")]
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// Delete only the limit on producing
        #[arg(long)]
        producer_byte_rate: bool,
        /// Delete only the limit on consuming
        #[arg(long)]
        consumer_byte_rate: bool,
        #[command(flatten)]
        server: ServerArg,
    },
}

// `--user` is taken: it names who runs the command.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Entity {
    /// The user whom the quota limits
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    principal: Option<String>,
    /// Each user who has no quota of their own
    #[arg(long, conflicts_with = "principal")]
    default_principal: bool,
    /// The Kafka client.id that the quota limits
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
}

impl Entity {
    fn entry(&self) -> QuotaEntry {
        // Kafka's ACLs have this prefix, and its quotas do not.
        let user = self
            .principal
            .as_deref()
            .map(|name| name.strip_prefix("User:").filter(|rest| !rest.is_empty()).unwrap_or(name));
        QuotaEntry {
            user: user.map(str::to_string).or(self.default_principal.then(String::new)),
            client_id: self.client_id.clone().or(self.default_client_id.then(String::new)),
            ..QuotaEntry::default()
        }
    }
}

#[derive(serde::Deserialize)]
struct Listed {
    quotas: Vec<QuotaEntry>,
}

impl QuotaArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub fn run(&self) -> anyhow::Result<()> {
        run(self)
    }
}

fn run(args: &QuotaArgs) -> anyhow::Result<()> {
    let (server, entry) = match &args.command {
        QuotaCommand::List { out } => return runtime()?.block_on(out.get(PATH, to_table)),
        QuotaCommand::Set { entity, producer_byte_rate, consumer_byte_rate, server } => {
            let given = QuotaKey::ALL.into_iter().zip([*producer_byte_rate, *consumer_byte_rate]);
            let rates = given.filter_map(|(key, rate)| Some((key, Some(rate?.0)))).collect();
            (server, QuotaEntry { rates, ..entity.entry() })
        }
        QuotaCommand::Delete { entity, producer_byte_rate, consumer_byte_rate, server } => {
            let named = [*producer_byte_rate, *consumer_byte_rate];
            let keys = QuotaKey::ALL.into_iter().filter(|key| named[*key as usize] || named == [false; 2]);
            (server, QuotaEntry { rates: keys.map(|key| (key, None)).collect(), ..entity.entry() })
        }
    };
    runtime()?.block_on(call(server, Method::PATCH, PATH, Some(&entry))).map(drop)
}

fn to_table(listed: Listed) -> String {
    let name = |name: &Option<String>| match name.as_deref() {
        Some("") => "(default)".to_string(),
        name => name.unwrap_or("-").to_string(),
    };
    let rows = listed.quotas.iter().map(|entry| {
        let [produce, consume] = QuotaKey::ALL.map(|key| {
            entry.rates.get(&key).copied().flatten().map_or("-".to_string(), |rate| rate.to_string())
        });
        vec![name(&entry.user), name(&entry.client_id), produce, consume]
    });
    table(&["principal", "client id", "producer_byte_rate", "consumer_byte_rate"], rows)
}
