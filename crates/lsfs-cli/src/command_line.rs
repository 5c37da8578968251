//! All subcommands of `lsfs`, also those that products define. Help, completions and man pages come from here.

use clap::{CommandFactory, Parser, Subcommand};
use lsfs_terminal::log;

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
  up        Start one: records, files and a console, on one port
  status    Say whether the cluster is healthy
  produce   Append lines to a topic
  consume   Print the records of a topic
  topics    Show, make and change topics
  groups    Show and move consumer groups
  schemas   Show, register and check schemas
  cluster   Show and change which node has what
  publish   Make a directory the next version of a namespace
  mount     Show published files and old records as a file system
  backup    Copy its directory
  config    Print all settings, and where each comes from
  And: tables, transactions

Directories, without a node:
  inspect   Say what a directory is
  verify    Read every byte, and name what is damaged
  repair    Repair it
  recover   Make a node from the store of a cluster that is lost
  record    Append lines to a record stream
  cat       Print them
  And: data, state, dump, truncate, purge, index, clerk, bench

Products, also under their own names:
  kvs       A key-value store
  proglog   Users, ACLs, certificates and observers
  seekfs    Versions of files, caches and S3

For your shell: completions, man. `lsfs COMMAND --help` has examples.
Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption,
5 locked by another process.";

/// Durable records, keys and files, in one program. Begin with: lsfs up
#[derive(Debug, Parser)]
#[command(name = "lsfs", version, propagate_version = true, max_term_width = 100)]
#[command(long_version = concat!(env!("CARGO_PKG_VERSION"), " (", env!("LSFS_BUILT_COMMIT"), ")"))]
pub(crate) struct Cli {
    /// What to log on standard error, as in RUST_LOG: `info`, `lsfs=debug`. Without it and RUST_LOG: warnings.
    #[arg(long, global = true, value_name = "FILTER", value_parser = log::parse_filter)]
    pub(crate) log: Option<String>,
    /// The form of the log: lines of text, or one JSON object a line.
    #[arg(long, global = true, env = "LSFS_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub(crate) log_format: log::Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a node, with everything at its default
    ///
    /// Every Kafka and gRPC client can use it, and so can `lsfs produce` and `lsfs consume`. A browser finds the console on the same port.
    /// That also serves what `lsfs publish` has published, and the files of old records, over HTTP and to S3 clients.
    ///
    /// The data is in ./lsfs-data. A setting comes from the command line, else from the environment, else from the configuration
    /// file: `lsfs config` shows all. Ctrl-C and SIGTERM stop it in good order.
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
    Recover(proglog::cli::RecoverArgs),
    /// Print all settings, and where each comes from
    ///
    /// It takes the flags of `lsfs up`, and shows what that would use. What it prints is a configuration file in which all defaults are
    /// comments. Secrets are hidden: fill them in, or the file is refused.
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
        .mut_subcommands(with_own_examples)
        .subcommands(PRODUCTS.iter().map(|product| (product.command)()))
        .help_template(HELP)
        .after_help(COMMANDS)
}

/// Products write their own name into their examples.
fn with_own_examples(command: clap::Command) -> clap::Command {
    const NAMES: [(&str, &str); 8] = [
        ("/var/lib/proglog", "/var/lib/lsfs"),
        ("proglog topic", "lsfs topics"),
        ("proglog group", "lsfs groups"),
        ("proglog transaction", "lsfs transactions"),
        ("proglog schema", "lsfs schemas"),
        ("proglog table", "lsfs tables"),
        ("proglog ", "lsfs "),
        ("seekfs ", "lsfs "),
    ];
    let Some(examples) = command.get_after_long_help().map(ToString::to_string) else {
        return command.mut_subcommands(with_own_examples);
    };
    let examples = NAMES.iter().fold(examples, |text, (theirs, ours)| text.replace(theirs, ours));
    command.after_long_help(examples).mut_subcommands(with_own_examples)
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
