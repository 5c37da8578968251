//! All subcommands of `lsfs`, also those that products define. Help, completions and man pages come from here.

use clap::{CommandFactory, Parser, Subcommand};
use lsfs_terminal::{commands, log};

use crate::products::PRODUCTS;
use crate::{
    backup, bench, cat, clerk, completions, config, data, dump, inspect, man, record, repair, state,
    truncate, up, verify,
};

/// Subcommands of `seekfs` that `lsfs` has, too. It reads their arguments itself.
pub(crate) const OF_FILES: [&str; 2] = ["publish", "mount"];

const HELP: &str = "{about}\n\n{usage-heading} {usage}{after-help}\n\nOptions:\n{options}\n";

/// In groups, which clap cannot make. A test checks that none is missing.
const COMMANDS: &str = "\
A running node:
  up            Start a node (a Kafka broker)
  status, top   Check the cluster's health; watch its rates and lag
  produce       Write lines, CSV or JSON to a topic
  consume       Print the records of topics
  topics        List, create, alter and delete topics
  groups        Show consumer groups and reset their offsets
  schemas       List, register and check schemas
  tables        Show and update the Iceberg tables of topics
  transactions  List and abort transactions
  cluster       Show and change nodes, replicas and leaders
  user, acl     Manage users and ACLs
  cert, quota   Create TLS certificates; limit byte rates
  profile       Save connection settings, and switch between clusters
  publish       Publish a directory as the next version of a namespace
  mount         Mount published files and tiered storage, read-only
  backup        Back up a node's data directory
  config        Print all settings, with the source of each

Directories, without a node:
  inspect       Show the kind, size and health of a directory
  verify        Verify all checksums, and report corruption
  repair        Repair a corrupt directory
  recover       Restore a lost cluster from its object store
  And: record, cat, data, state, dump, truncate, purge, index, clerk, bench

Products, also under their own names:
  kvs           An embedded key-value store
  proglog       More broker commands, such as observer and fsck
  seekfs        Versioned files, caches and S3

For your shell: completions, man. `lsfs COMMAND --help` has examples.
Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption,
5 locked by another process.";

/// Durable records, keys and files, in one program. Begin with: lsfs up
#[derive(Debug, Parser)]
#[command(name = "lsfs", version, propagate_version = true, max_term_width = 100)]
#[command(long_version = concat!(env!("CARGO_PKG_VERSION"), " (", env!("LSFS_BUILT_COMMIT"), ")"))]
pub(crate) struct Cli {
    /// The log filter for standard error, as in RUST_LOG: `info`, `lsfs=debug` [default: RUST_LOG, else warnings]
    #[arg(long, global = true, value_name = "FILTER", value_parser = log::parse_filter)]
    pub(crate) log: Option<String>,
    /// The log format: text, or one JSON object per line
    #[arg(long, global = true, env = "LSFS_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub(crate) log_format: log::Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a node (a Kafka broker)
    ///
    /// One port serves Kafka and gRPC clients, HTTP and the web console. It also serves published files and the files of tiered
    /// storage, over HTTP and to S3 clients.
    ///
    /// The data directory is ./lsfs-data. A flag overrides its environment variable, which overrides the configuration file; `lsfs
    /// config` shows all settings. Ctrl-C and SIGTERM shut the node down gracefully.
    #[command(after_long_help = "\
Examples:
  lsfs up
  lsfs up --data-dir /var/lib/lsfs --rpc-port 9092
  lsfs up --store s3://logs
  lsfs up --keys sessions=/var/lib/sessions
  lsfs up --bind-addr 10.0.0.2 --start-join-addrs 10.0.0.1:8401 --insecure")]
    Up(up::UpArgs),
    Status(proglog::cli::StatusArgs),
    Produce(proglog::cli::ProduceArgs),
    Consume(proglog::cli::ConsumeArgs),
    #[command(alias = "topic")]
    Topics(proglog::cli::TopicArgs),
    #[command(alias = "group")]
    Groups(proglog::cli::GroupArgs),
    #[command(alias = "transaction")]
    Transactions(proglog::cli::TransactionArgs),
    #[command(alias = "schema")]
    Schemas(proglog::cli::SchemaArgs),
    #[command(alias = "table")]
    Tables(proglog::cli::TableArgs),
    Cluster(proglog::cli::ClusterArgs),
    Top(proglog::cli::TopArgs),
    #[command(alias = "users")]
    User(proglog::cli::UserArgs),
    #[command(alias = "acls")]
    Acl(proglog::cli::AclArgs),
    #[command(alias = "certs")]
    Cert(proglog::cli::CertArgs),
    #[command(alias = "quotas")]
    Quota(proglog::cli::QuotaArgs),
    #[command(alias = "profiles")]
    Profile(proglog::cli::ProfileArgs),
    Recover(proglog::cli::RecoverArgs),
    /// Print all settings, with the source of each
    ///
    /// The command takes the flags of `lsfs up`, and shows the settings that the node would use. The output is a configuration file in
    /// which the defaults are comments. Secrets are hidden: fill them in, or the file is refused.
    #[command(after_long_help = "\
Examples:
  lsfs config
  lsfs config --config /etc/lsfs/lsfs.toml --json
  lsfs config --rpc-port 9092 > lsfs.toml")]
    Config(config::ConfigArgs),
    Record(record::RecordArgs),
    Cat(cat::CatArgs),
    Data(data::DataArgs),
    State(state::StateArgs),
    Inspect(inspect::InspectArgs),
    Verify(verify::VerifyArgs),
    Backup(backup::BackupArgs),
    Dump(dump::DumpArgs),
    Repair(repair::RepairArgs),
    Truncate(truncate::TruncateArgs),
    Purge(truncate::PurgeArgs),
    Bench(bench::BenchArgs),
    Clerk(clerk::ClerkArgs),
    Index(clerk::IndexArgs),
    Completions(completions::CompletionsArgs),
    Man(man::ManArgs),
}

/// The definition of the command line.
pub(crate) fn command() -> clap::Command {
    let seekfs = seekfs_server::cli::command();
    let settings = || seekfs.get_arguments().filter(|argument| argument.get_id() != "log");
    let of_files = seekfs.get_subcommands().filter(|command| OF_FILES.contains(&command.get_name()));
    Cli::command()
        .subcommands(of_files.map(|command| command.clone().args(settings())))
        .mut_subcommands(|command| commands::help_for("lsfs", command))
        .subcommands(PRODUCTS.iter().map(|product| (product.command)()))
        .help_template(HELP)
        .after_help(COMMANDS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::products::Product;

    /// These subcommands and those below them, each with its examples. Products test their own.
    fn examples(command: &clap::Command) -> Vec<(String, String)> {
        let own = command.get_subcommands().filter(|command| Product::named(command.get_name()).is_none());
        let with_below = |command: &clap::Command| {
            let text = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
            let own = (command.get_name() != "cluster").then(|| (command.get_name().to_string(), text));
            own.into_iter().chain(examples(command)).collect::<Vec<_>>()
        };
        own.flat_map(with_below).collect()
    }

    #[test]
    fn every_subcommand_has_examples_that_it_understands() {
        command().debug_assert();
        for (name, examples) in examples(&command()) {
            let lines: Vec<&str> = examples.lines().skip(1).collect();
            assert!(examples.starts_with("Examples:\n") && !lines.is_empty(), "{name}: {examples:?}");
            for line in lines {
                assert!(line.len() < 80, "{line:?} would be wrapped on a usual terminal");
                let from = line.find("lsfs ").unwrap_or_else(|| panic!("{line:?} runs no lsfs"));
                // Up to what the shell does with it, or to the comment.
                let words = line[from..].split(['|', '<', '>', ')']).next().unwrap();
                let words = words.split("  ").next().unwrap();
                let parsed = command()
                    .try_get_matches_from(words.split_whitespace().map(|word| word.trim_matches('\'')));
                assert!(parsed.is_ok(), "{line:?}: {}", parsed.unwrap_err());
                assert!(words.contains(&format!(" {name}")), "{line:?} is not of {name}");
            }
        }
    }

    #[test]
    fn the_examples_of_a_rescue_have_one_directory() {
        let (_, rescue) = examples(&command()).into_iter().find(|(name, _)| name == "rescue").unwrap();
        assert!(rescue.lines().skip(1).all(|line| line.contains(" /var/lib/lsfs")), "{rescue}");
    }

    #[test]
    fn keys_are_among_the_general_options_of_up() {
        let command = command();
        let up = command.find_subcommand("up").unwrap();
        let keys = up.get_arguments().find(|argument| argument.get_id() == "keys").unwrap();
        assert_eq!(keys.get_help_heading(), None);
    }

    #[test]
    fn the_help_names_every_subcommand() {
        let named: Vec<&str> = COMMANDS.split([' ', ',', '.', '\n']).collect();
        for subcommand in command().get_subcommands() {
            assert!(named.contains(&subcommand.get_name()), "{}", subcommand.get_name());
        }
    }
}
