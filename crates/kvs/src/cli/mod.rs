//! The command `kvs`: a key-value store in the directory it is started in.
//!
//! Each command opens the store, does its work, closes the store and ends. It ends only when everything it wrote is
//! durable, and it starts no background work.
//!
//! Each has a module of its own, with its arguments (whose doc comments are the help text) and a `run` function.
//! `exit` says which error gives which exit code, and `store_dir` opens the store.

mod backup;
mod batch;
mod bench;
mod cas;
mod compact;
mod completions;
mod dump;
mod exit;
mod get;
mod list;
mod load;
mod repair;
mod restore;
mod rm;
mod set;
mod stats;
mod store_dir;
mod verify;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use lsfs_terminal::{log, output, variables};

use self::exit::Outcome;
use self::store_dir::StoreDir;

/// A durable key-value store in a directory.
///
/// Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption, 5 locked by another process.
#[derive(Debug, Parser)]
#[command(name = "kvs", version, max_term_width = 100)]
struct Cli {
    #[command(flatten)]
    store_dir: StoreDir,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(alias = "put")]
    Set(set::SetArgs),
    Get(get::GetArgs),
    #[command(aliases = ["del", "delete"])]
    Rm(rm::RmArgs),
    List(list::ListArgs),
    /// `list --keys`, for those who try this first.
    #[command(hide = true)]
    Keys(list::ListArgs),
    Cas(cas::CasArgs),
    Batch(batch::BatchArgs),
    Load(load::LoadArgs),
    Dump(dump::DumpArgs),
    Compact(compact::CompactArgs),
    Verify(verify::VerifyArgs),
    Repair(repair::RepairArgs),
    Stats(stats::StatsArgs),
    Watch(watch::WatchArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Bench(bench::BenchArgs),
    Completions(completions::CompletionsArgs),
}

/// The definition of the command line.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs the command with these arguments, of which the first is its name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let command = lsfs_terminal::commands::help_for(lsfs_terminal::commands::running(), Cli::command());
    let matches = variables::apply(command).get_matches_from(arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // Errors are said by the command itself, so the store logs only for who asks.
    let _logging = variables::find("RUST_LOG").map(|_| log::install(log::Format::Text, None, None));
    let store_dir = &cli.store_dir;
    exit::report(match cli.command {
        Command::Set(args) => set::run(store_dir, &args),
        Command::Get(args) => get::run(store_dir, &args),
        Command::Rm(args) => rm::run(store_dir, &args),
        Command::List(args) => list::run(store_dir, &args),
        Command::Keys(args) => list::run(store_dir, &args.only_keys()),
        Command::Cas(args) => cas::run(store_dir, &args),
        Command::Batch(args) => batch::run(store_dir, &args),
        Command::Load(args) => load::run(store_dir, &args),
        Command::Dump(args) => dump::run(store_dir, &args),
        Command::Compact(args) => compact::run(store_dir, &args),
        Command::Verify(args) => verify::run(store_dir, &args),
        Command::Repair(args) => repair::run(store_dir, &args),
        Command::Stats(args) => stats::run(store_dir, &args),
        Command::Watch(args) => watch::run(store_dir, &args),
        Command::Backup(args) => backup::run(store_dir, &args),
        Command::Restore(args) => restore::run(store_dir, &args),
        Command::Bench(args) => bench::run(store_dir, &args),
        Command::Completions(args) => completions::run(&args),
    })
}

/// What is printed for a key that is not there.
const KEY_NOT_FOUND: &[u8] = b"Key not found\n";

/// The result of a command.
type CommandResult = anyhow::Result<Outcome>;
