//! The command `lsfs`: records lines and bytes durably, reads them back, and tells what a file or directory is.
//!
//! Each subcommand has a module of its own, with its arguments (whose doc comments are the help text) and a `run`
//! function. Around them: [`wait_for_log`], [`log_reader`] and [`exit`] (which error gives which exit code). What all
//! commands of the system have in common is in [`lsfs_terminal`].

mod bench;
mod block_file;
mod cat;
mod clerk;
mod completions;
mod data;
mod dump;
mod exit;
mod files;
mod inspect;
mod inspected;
mod keys;
mod kinds;
mod log_reader;
mod other_file;
mod place;
mod planned;
mod record;
mod repair;
mod report;
mod state;
mod stored;
mod stream_args;
mod truncate;
mod up;
mod verified;
mod verify;
mod wait_for_log;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use lsfs_terminal::log;

/// Durable record streams, data streams and states in plain directories.
///
/// Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption, 5 locked by another process.
#[derive(Debug, Parser)]
#[command(name = "lsfs", version, propagate_version = true, max_term_width = 100)]
pub(crate) struct Cli {
    /// What to log on standard error, as in RUST_LOG: `info`, `lsfs=debug`. Without it and RUST_LOG: warnings.
    #[arg(long, global = true, value_name = "FILTER", value_parser = log::parse_filter)]
    log: Option<String>,
    /// The form of the log: lines of text, or one JSON object a line.
    #[arg(long, global = true, env = "LSFS_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    log_format: log::Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a server for records, with everything at its default
    ///
    /// Every Kafka and gRPC client can use it, and so can `lsfs produce` and `lsfs consume`. The data is in ./lsfs-data. A
    /// setting comes from the command line, else from the environment (PROGLOG_DATA_DIR and so on), else from the
    /// configuration file, which has the names of the flags. Ctrl-C and SIGTERM stop it in good order.
    ///
    /// A browser finds the console on the same port. That also serves the files of tiered topics, and what `seekfs publish` has published, over HTTP and to S3 clients.
    #[command(after_long_help = "\
Examples:
  lsfs up
  lsfs up --data-dir /var/lib/lsfs --rpc-port 9092
  lsfs up --keys sessions=/var/lib/sessions")]
    Up(up::UpArgs),
    #[command(after_long_help = "\
Examples:
  lsfs produce access < /var/log/nginx/access.log
  tail -n 0 -F app.log | lsfs produce app")]
    Produce(proglog::cli::ProduceArgs),
    #[command(after_long_help = "\
Examples:
  lsfs consume access --from -10 --follow
  lsfs consume access --json | jq .value")]
    Consume(proglog::cli::ConsumeArgs),
    Record(record::RecordArgs),
    Cat(cat::CatArgs),
    Data(data::DataArgs),
    State(state::StateArgs),
    Inspect(inspect::InspectArgs),
    Verify(verify::VerifyArgs),
    Dump(dump::DumpArgs),
    Repair(repair::RepairArgs),
    Truncate(truncate::TruncateArgs),
    Purge(truncate::PurgeArgs),
    Bench(bench::BenchArgs),
    Clerk(clerk::ClerkArgs),
    Index(clerk::IndexArgs),
    Completions(completions::CompletionsArgs),
}

/// What the subcommands of `proglog` call this program.
const LSFS: proglog::cli::Program =
    proglog::cli::Program { name: "lsfs", start: "up", data_dir: "lsfs-data" };

fn main() -> ExitCode {
    let cli = Cli::parse();
    let of_server = matches!(cli.command, Command::Up(_)).then_some(proglog::cli::SERVER_LOG);
    let _logging = log::install(cli.log_format, cli.log.as_deref(), of_server);
    exit::report(match cli.command {
        Command::Up(args) => return up::run(LSFS, args),
        Command::Produce(args) => return proglog::cli::run_as(LSFS, proglog::cli::Command::Produce(args)),
        Command::Consume(args) => return proglog::cli::run_as(LSFS, proglog::cli::Command::Consume(args)),
        Command::Record(args) => record::run(&args),
        Command::Cat(args) => cat::run(&args),
        Command::Data(args) => data::run(&args),
        Command::State(args) => state::run(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Repair(args) => repair::run(&args),
        Command::Truncate(args) => truncate::run_truncate(&args),
        Command::Purge(args) => truncate::run_purge(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Clerk(args) => clerk::run(&args),
        Command::Index(args) => clerk::run_rebuild(&args),
        Command::Completions(args) => completions::run(&args),
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// The subcommands that do something, each with its examples.
    fn examples(command: &clap::Command) -> Vec<(String, String)> {
        let below: Vec<_> = command.get_subcommands().flat_map(examples).collect();
        let own = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        let is_root = command.get_name() == "lsfs";
        (!is_root).then(|| (command.get_name().to_string(), own)).into_iter().chain(below).collect()
    }

    #[test]
    fn every_subcommand_has_examples_that_it_understands() {
        for (name, examples) in examples(&Cli::command()) {
            let lines: Vec<&str> = examples.lines().skip(1).collect();
            assert!(examples.starts_with("Examples:\n") && !lines.is_empty(), "{name}: {examples:?}");
            for line in lines {
                assert!(line.len() < 80, "{line:?} would be wrapped on a usual terminal");
                let from = line.find("lsfs ").unwrap_or_else(|| panic!("{line:?} runs no lsfs"));
                // Up to what the shell does with it, or to the comment.
                let command = line[from..].split(['|', '<', '>']).next().unwrap();
                let command = command.split("  ").next().unwrap();
                let parsed = Cli::try_parse_from(command.split_whitespace());
                assert!(parsed.is_ok(), "{line:?}: {}", parsed.unwrap_err());
                assert!(command.contains(&format!(" {name}")), "{line:?} is not of {name}");
            }
        }
    }
}
