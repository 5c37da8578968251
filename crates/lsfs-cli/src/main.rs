//! The command `lsfs`: the whole system in one file. By another name, it is that product's command ([`products`]).
//!
//! Each subcommand has a module of its own, with its arguments (whose doc comments are the help text) and a `run`
//! function; [`command_line`] puts them together. Around them: [`wait_for_log`], [`log_reader`] and [`exit`] (which error gives
//! which exit code). What all commands of the system have in common is in [`lsfs_terminal`].

#[cfg(target_os = "linux")]
mod allocator;
mod backup;
mod bench;
mod cat;
mod clerk;
mod command_line;
mod completions;
mod config;
mod data;
mod dump;
mod exit;
mod files;
mod flag_order;
mod inspect;
mod keys;
mod log_reader;
mod man;
mod products;
mod record;
#[cfg(test)]
mod reference;
mod repair;
mod state;
mod stored;
mod stream_args;
mod truncate;
mod up;
mod verify;
mod wait_for_log;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches;
use lsfs_terminal::{hints, log, variables};
use proglog::cli::{Command as OfNode, run_as};

use command_line::{Cli, Command, OF_FILES};
use products::Product;
use up::LSFS;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    allocator::configure();
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let started_as = arguments.first().and_then(Product::started_as);
    completions::answer_shell(|| {
        started_as.map_or_else(command_line::command, |product| (product.command)())
    });
    if let Some(product) = started_as {
        return (product.run)(arguments);
    }
    if let Some(product) = arguments.get(1).and_then(Product::named) {
        return (product.run)(arguments.split_off(1));
    }
    let command = variables::apply(command_line::command());
    let parse = |arguments: &[OsString]| command.clone().try_get_matches_from(arguments);
    let mut parsed = parse(&arguments);
    if parsed.as_ref().is_err_and(clap::Error::use_stderr)
        && let Some(reordered) = flag_order::with_flags_last(&command, &arguments)
    {
        (parsed, arguments) = (parse(&reordered), reordered);
    }
    let matches = parsed.unwrap_or_else(|error| {
        let word = arguments.get(1).and_then(|word| word.to_str()).unwrap_or_default();
        let is_of_kafka = [
            "-",
            "produce",
            "consume",
            "top",
            "group",
            "transaction",
            "cluster",
            "status",
            "acl",
            "user",
            "quota",
        ]
        .iter()
        .any(|start| word.starts_with(start));
        if is_of_kafka { hints::for_kafka_users(error) } else { error }.exit()
    });
    match matches.subcommand_name() {
        Some(name) if OF_FILES.contains(&name) => return seekfs_server::cli::run_as(LSFS.name, arguments),
        Some(name) if Product::named(name).is_some() => {
            return exit::report(Err(exit::WrongUsage(format!("flags come after the word {name}")).into()));
        }
        _ => {}
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let of_server = matches!(cli.command, Command::Up(_)).then_some(proglog::cli::SERVER_LOG);
    let _logging = log::install(cli.log_format, cli.log.as_deref(), of_server);
    exit::report(match cli.command {
        Command::Up(args) => return up::run(args),
        Command::Status(args) => return run_as(LSFS, OfNode::Status(args)),
        Command::Produce(args) => return run_as(LSFS, OfNode::Produce(args)),
        Command::Consume(args) => return run_as(LSFS, OfNode::Consume(args)),
        Command::Topics(args) => return run_as(LSFS, OfNode::Topic(args)),
        Command::Groups(args) => return run_as(LSFS, OfNode::Group(args)),
        Command::Tables(args) => return proglog::cli::report(LSFS, args.run()),
        Command::Schemas(args) => return proglog::cli::report(LSFS, args.run()),
        Command::Transactions(args) => return proglog::cli::report(LSFS, args.run()),
        Command::Cluster(args) => return run_as(LSFS, OfNode::Cluster(args)),
        Command::Top(args) => return run_as(LSFS, OfNode::Top(args)),
        Command::User(args) => return run_as(LSFS, OfNode::User(args)),
        Command::Acl(args) => return run_as(LSFS, OfNode::Acl(args)),
        Command::Cert(args) => return run_as(LSFS, OfNode::Cert(args)),
        Command::Quota(args) => return proglog::cli::report(LSFS, args.run()),
        Command::Profile(args) => return proglog::cli::report(LSFS, args.run()),
        Command::Recover(args) => return run_as(LSFS, OfNode::Recover(args)),
        Command::Config(args) => {
            return config::run(args, matches.subcommand_matches("config").unwrap_or(&matches));
        }
        Command::Record(args) => record::run(&args),
        Command::Cat(args) => cat::run(&args),
        Command::Data(args) => data::run(&args),
        Command::State(args) => state::run(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Repair(args) => repair::run(&args),
        Command::Truncate(args) => truncate::run_truncate(&args),
        Command::Purge(args) => truncate::run_purge(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Clerk(args) => clerk::run(&args),
        Command::Index(args) => clerk::run_rebuild(&args),
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run(&args, command_line::command()),
    })
}
