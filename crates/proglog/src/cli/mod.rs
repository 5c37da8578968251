//! The command `proglog`: a server, and everything that a shell does with one.
//!
//! Each subcommand has a module of its own, with its arguments (whose doc comments are the help text) and a `run` function.
//! `produce`, `consume` and `bench` use the [client](proglog_kafka::client), the others the HTTP interface (`http`). The command
//! `lsfs` has some of them, too: hence [`Program`].

mod acl;
mod address;
mod bench;
mod cert;
mod cluster;
mod columns;
mod completions;
mod config;
mod connection;
mod consume;
mod dev_cluster;
mod exit;
mod fsck;
mod group;
mod healing;
mod http;
mod import;
mod listener_spec;
mod listeners;
mod memory_trim;
mod names;
mod observer;
mod observer_config;
mod oidc;
mod out;
mod partition_arg;
mod port_owner;
mod principals;
mod printed;
mod private_dir;
mod produce;
mod profile;
mod quota;
mod recover;
mod schema;
mod security;
mod serve;
mod server_arg;
mod servers;
mod start;
mod status;
mod store;
mod stored;
mod tables;
mod top;
mod topic;
mod topic_limits;
mod transaction;
mod trim;
mod user;
mod verified;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use lsfs_terminal::commands;
use lsfs_terminal::stop::StopRequest;
use proglog_partition::tier::StoreOptions;
use proglog_server::doors::{OtherDoors, Signers};
use tokio::net::unix::pipe;

use server_arg::ServerArg;

pub use cluster::ClusterArgs;
pub use consume::ConsumeArgs;
pub use group::GroupArgs;
pub use names::{group_names, topic_names};
pub use produce::ProduceArgs;
pub use recover::RecoverArgs;
pub use schema::SchemaArgs;
pub use serve::ServeArgs;
pub use status::StatusArgs;
pub use store::read_store;
pub use tables::TableArgs;
pub use topic::TopicArgs;
pub use transaction::TransactionArgs;
pub use verified::tell_node;
// Only for the command `lsfs`.
#[doc(hidden)]
pub use {
    acl::AclArgs,
    cert::CertArgs,
    names::{group_names_in, profile_names, topic_names_in},
    profile::ProfileArgs,
    quota::QuotaArgs,
    top::TopArgs,
    user::UserArgs,
};

/// The program that runs a subcommand, as it calls itself.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Its name.
    pub name: &'static str,
    /// The subcommand that starts a server.
    pub start: &'static str,
    /// Where a server keeps its data if nobody says.
    pub data_dir: &'static str,
    /// Whether its server also serves files. New topics are tiered then, unless somebody says no.
    pub has_files: bool,
}

impl Program {
    /// What starts it again in another terminal, for commands that people copy.
    pub fn as_typed(self) -> String {
        let (own, path) = (std::env::current_exe().ok(), std::env::var_os("PATH").unwrap_or_default());
        let found = std::env::split_paths(&path).find_map(|dir| dir.join(self.name).canonicalize().ok());
        let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        match (words.next(), words.next()) {
            (Some(first), Some(second)) if second == self.name => format!("{first} {second}"),
            (Some(first), _) if found != own => first,
            _ => self.name.to_string(),
        }
    }

    /// A suggested command of `lsfs` or `proglog`, as people type it with this program.
    fn command(self, line: &str) -> String {
        let line = commands::spelled_for(self.name, line);
        match line.strip_prefix(self.name) {
            Some(arguments) => self.as_typed() + arguments,
            None => line,
        }
    }
}

/// `proglog` itself.
const PROGLOG: Program =
    Program { name: "proglog", start: "serve", data_dir: "proglog-data", has_files: false };

/// What a server logs unless somebody asks for more: nobody else says its errors.
pub const SERVER_LOG: &str = "warn";

/// A durable commit log for every Kafka and gRPC client.
///
/// Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption, 5 locked by another process.
#[derive(Debug, Parser)]
#[command(name = "proglog", version, propagate_version = true, max_term_width = 100)]
struct Cli {
    /// The log filter for standard error, as in RUST_LOG: `info`, `proglog=debug` [default: RUST_LOG, else warnings]
    #[arg(long, global = true, value_name = "FILTER", value_parser = lsfs_terminal::log::parse_filter)]
    log: Option<String>,
    /// The log format: text, or one JSON object per line
    #[arg(long, global = true, env = "PROGLOG_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    log_format: lsfs_terminal::log::Format,
    #[command(subcommand)]
    command: AnyCommand,
}

// `Command` is released, and cannot grow.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "there is one in a process")]
enum AnyCommand {
    #[command(flatten)]
    Released(Command),
    #[command(alias = "transactions")]
    Transaction(TransactionArgs),
    #[command(alias = "schemas")]
    Schema(SchemaArgs),
    #[command(alias = "tables")]
    Table(TableArgs),
    #[command(alias = "quotas")]
    Quota(QuotaArgs),
    #[command(alias = "profiles")]
    Profile(ProfileArgs),
}

/// What the command can do.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "each has its help text")]
#[allow(clippy::large_enum_variant, reason = "there is one in a process")]
pub enum Command {
    Serve(ServeArgs),
    Status(StatusArgs),
    Produce(ProduceArgs),
    Consume(ConsumeArgs),
    #[command(alias = "topics")]
    Topic(TopicArgs),
    #[command(alias = "groups")]
    Group(GroupArgs),
    Observer(observer::ObserverArgs),
    Servers(servers::ServersArgs),
    Cluster(ClusterArgs),
    Explain(cluster::ExplainArgs),
    Top(top::TopArgs),
    DevCluster(dev_cluster::DevClusterArgs),
    Cert(cert::CertArgs),
    User(user::UserArgs),
    Acl(acl::AclArgs),
    Fsck(fsck::FsckArgs),
    Recover(RecoverArgs),
    Bench(bench::BenchArgs),
    Import(import::ImportArgs),
    Completions(completions::CompletionsArgs),
}

/// The definition of the command line.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs the command with these arguments, of which the first is its name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let command = commands::help_for(commands::running(), Cli::command());
    let matches = lsfs_terminal::variables::apply(command).try_get_matches_from(arguments);
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => lsfs_terminal::hints::for_kafka_users(error).exit(),
    };
    let is_server = matches!(cli.command, AnyCommand::Released(Command::Serve(_)));
    let _logging =
        lsfs_terminal::log::install(cli.log_format, cli.log.as_deref(), is_server.then_some(SERVER_LOG));
    match cli.command {
        AnyCommand::Released(command) => run_as(PROGLOG, command),
        AnyCommand::Quota(args) => report(PROGLOG, args.run()),
        AnyCommand::Profile(args) => report(PROGLOG, args.run()),
        AnyCommand::Schema(args) => report(PROGLOG, args.run()),
        AnyCommand::Table(args) => report(PROGLOG, args.run()),
        AnyCommand::Transaction(args) => report(PROGLOG, args.run()),
    }
}

/// Runs a subcommand as part of another program, which has started its log.
pub fn run_as(program: Program, command: Command) -> ExitCode {
    let result = match command {
        Command::Serve(args) => args
            .with_file()
            .and_then(|(args, _)| serve::run(program, args, Box::new(|_, _| Ok(OtherDoors::default())))),
        Command::Status(args) => return status::run(program, &args),
        Command::Produce(args) => produce::run(&args),
        Command::Consume(args) => consume::run(&args),
        Command::Topic(args) => topic::run(&args),
        Command::Group(args) => group::run(&args),
        Command::Observer(args) => observer::run(&args),
        Command::Servers(args) => servers::run(&args),
        Command::Cluster(args) => cluster::run(program, &args),
        Command::Explain(args) => cluster::explain(&args),
        Command::Top(args) => top::run(&args),
        Command::DevCluster(args) => dev_cluster::run(program, &args),
        Command::Cert(args) => cert::run(&args),
        Command::User(args) => user::run(&args),
        Command::Acl(args) => acl::run(&args),
        Command::Fsck(args) => fsck::run(&args),
        Command::Recover(args) => recover::run(program, &args),
        Command::Bench(args) => bench::run(&args),
        Command::Import(args) => import::run(&args),
        Command::Completions(args) => completions::run(&args, &mut Cli::command()),
    };
    report(program, result)
}

/// Says the error of a subcommand, if there is one, and returns the exit code.
pub fn report(program: Program, result: anyhow::Result<()>) -> ExitCode {
    lsfs_terminal::exit::report(program.name, result, exit::code_of)
}

/// Runs a server as part of another program, with the settings of [`ServeArgs::with_file`]. `doors` makes what else that serves on the
/// same port.
pub fn serve_as(
    program: Program,
    args: ServeArgs,
    doors: impl FnOnce(&StoreOptions, Signers) -> anyhow::Result<OtherDoors>,
) -> ExitCode {
    report(program, serve::run(program, args, Box::new(doors)))
}

/// Who is asked to stop waits so long for a server.
const LAST_WAIT: Duration = Duration::from_secs(3);

/// Returns when the command should stop.
async fn stopped(stop: &StopRequest) -> io::Result<()> {
    let request = pipe::Receiver::from_owned_fd(stop.as_fd().try_clone_to_owned()?)?;
    request.readable().await
}

/// Does what may wait for a server, unless the command should stop and none answers.
async fn unless_stopped<T>(
    stop: &StopRequest,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let given_up = async {
        stopped(stop).await?;
        tokio::time::sleep(LAST_WAIT).await;
        anyhow::Ok(())
    };
    tokio::select! {
        biased;
        done = work => done,
        given_up = given_up => {
            given_up?;
            bail!("stopped before the server had an answer")
        }
    }
}

/// A runtime for what a client does.
fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examples(command: &clap::Command) -> Vec<(String, String)> {
        let below: Vec<_> = command.get_subcommands().flat_map(examples).collect();
        let own = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        let has_own = command.get_name() != "proglog" && !command.has_subcommands();
        has_own.then(|| (command.get_name().to_string(), own)).into_iter().chain(below).collect()
    }

    #[test]
    fn every_subcommand_has_examples_that_it_understands() {
        for (name, examples) in examples(&Cli::command()) {
            let lines: Vec<&str> = examples.lines().skip(1).collect();
            assert!(examples.starts_with("Examples:\n") && !lines.is_empty(), "{name}: {examples:?}");
            for line in lines {
                assert!(line.len() < 80, "{line:?} would be wrapped on a usual terminal");
                let from = line.find("proglog ").unwrap_or_else(|| panic!("{line:?} runs no proglog"));
                let command = line[from..].split(['|', '<', '>']).next().unwrap();
                let words = command.split_whitespace().map(|word| word.trim_matches('\''));
                let parsed = Cli::try_parse_from(words);
                assert!(parsed.is_ok(), "{line:?}: {}", parsed.unwrap_err());
            }
        }
    }
}
