//! The command `seekfs`: publish files, read them, serve them, and look after the store.
//!
//! Each subcommand has a module of its own, with its arguments (whose doc comments are the help text) and a `run` function. All
//! read the same configuration (`settings`).

mod cache;
mod cat;
mod completions;
mod delete;
mod diff;
mod exit;
mod gc;
mod gen_manifest;
mod get;
mod ls;
mod mount;
mod node;
mod pin;
mod publish;
mod restore;
mod serve;
mod server;
mod settings;
mod stat;
mod uploading;
mod verify;
mod versions;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use lsfs_terminal::commands;
use seekfs::layout::Version;
use seekfs::{Namespace, View};

use settings::Settings;

/// How often freed memory goes back to the system.
const TIDY_EVERY: Duration = Duration::from_secs(30);

/// Versions of files in object storage, read through a cache.
///
/// Without settings, the commands use the object store of the node on this machine, which `lsfs up` starts. `lsfs seekfs serve --help`
/// lists the settings, which all commands accept.
///
/// Exit codes: 0 done, 1 the answer is no, 2 wrong usage, 3 error, 4 corruption, 5 locked by another process.
#[derive(Debug, Parser)]
#[command(name = "seekfs", version, propagate_version = true, max_term_width = 100)]
struct Cli {
    /// The log filter for standard error, as in RUST_LOG: `info`, `seekfs=debug` [default: RUST_LOG, else warnings]
    #[arg(long, global = true, value_name = "FILTER", value_parser = lsfs_terminal::log::parse_filter)]
    log: Option<String>,
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Publish(publish::PublishArgs),
    GenManifest(gen_manifest::GenManifestArgs),
    Ls(ls::LsArgs),
    Stat(stat::StatArgs),
    Versions(versions::VersionsArgs),
    Cat(cat::CatArgs),
    Get(get::GetArgs),
    Diff(diff::DiffArgs),
    Restore(restore::RestoreArgs),
    Pin(pin::PinArgs),
    Gc(gc::GcArgs),
    Delete(delete::DeleteArgs),
    Verify(verify::VerifyArgs),
    Serve(serve::ServeArgs),
    Mount(mount::MountArgs),
    Warm(server::WarmArgs),
    Health(server::HealthArgs),
    Cache(cache::CacheArgs),
    Completions(completions::CompletionsArgs),
}

/// Which namespace.
#[derive(Clone, Debug, clap::Args)]
struct NamespaceArg {
    /// The namespace: versions of files that belong together
    #[arg(long, short, env = "SEEKFS_NS", value_name = "NAME")]
    ns: String,
}

/// Which version of it.
#[derive(Clone, Debug, clap::Args)]
#[command(disable_version_flag = true)]
struct ViewArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// The version, such as v-12, or the name of a pin [default: the current version]
    #[arg(long, visible_alias = "version", value_name = "VERSION")]
    at: Option<String>,
}

impl ViewArgs {
    fn namespace(&self) -> &str {
        &self.namespace.ns
    }

    async fn open(&self, settings: &Settings) -> anyhow::Result<View> {
        view(settings, &self.namespace.ns, self.at.as_deref()).await
    }
}

/// A version by its number or the name of a pin, or the present one.
async fn view(settings: &Settings, ns: &str, at: Option<&str>) -> anyhow::Result<View> {
    let version = match at {
        None => None,
        Some(at) => Some(version_of(&settings.namespace(ns).await?, at).await?),
    };
    Ok(settings.reader().await?.view(ns, version).await?)
}

/// A version by its number or the name of a pin.
async fn version_of(namespace: &Namespace, at: &str) -> seekfs::Result<Version> {
    match at.parse() {
        Ok(version) => Ok(version),
        Err(_) => namespace.pinned(at).await,
    }
}

/// The definition of the command line.
pub fn command() -> clap::Command {
    // They are understood everywhere, but would drown the help of most commands.
    Cli::command().mut_args(Settings::hide_most)
}

/// Runs the command with these arguments, of which the first is its name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_as("seekfs", arguments)
}

/// The same as part of another program, which has this name.
pub fn run_as(program: &str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    let is_named = |name: &str| arguments.first().is_some_and(|path| Path::new(path).ends_with(name));
    let (is_helper, is_daemon) = (is_named(mount::HELPER), is_named("seekfs-daemon"));
    if is_helper || is_daemon {
        arguments.splice(..1, ["seekfs", if is_helper { "mount" } else { "serve" }].map(OsString::from));
    }
    let command =
        if arguments.iter().any(|argument| argument == "serve") { Cli::command() } else { command() };
    let command = lsfs_terminal::variables::apply(commands::help_for(commands::running(), command));
    let parse = |arguments: &[OsString]| {
        let parsed = command.clone().try_get_matches_from(arguments);
        parsed.and_then(|matches| Cli::from_arg_matches(&matches)).unwrap_or_else(|error| error.exit())
    };
    let mut cli = parse(&arguments);
    if let Command::Mount(args) = &cli.command {
        let end = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
        arguments.splice(end..end, args.flags(is_helper));
        cli = parse(&arguments);
    }
    let _logging =
        lsfs_terminal::log::install(lsfs_terminal::log::Format::Text, cli.log.as_deref(), Some("warn"));
    lsfs_terminal::exit::report(program, run_command(&cli.settings, cli.command), exit::code_of)
}

fn run_command(settings: &Settings, command: Command) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    match command {
        Command::Publish(args) => {
            let published = runtime.block_on(publish::run(settings, &args));
            // After Ctrl-C, a thread may still be hashing a large file.
            runtime.shutdown_background();
            published
        }
        Command::GenManifest(args) => runtime.block_on(gen_manifest::run(settings, &args)),
        Command::Ls(args) => runtime.block_on(ls::run(settings, &args)),
        Command::Stat(args) => runtime.block_on(stat::run(settings, &args)),
        Command::Versions(args) => runtime.block_on(versions::run(settings, &args)),
        Command::Cat(args) => runtime.block_on(cat::run(settings, &args)),
        Command::Get(args) => runtime.block_on(get::run(settings, &args)),
        Command::Diff(args) => runtime.block_on(diff::run(settings, &args)),
        Command::Restore(args) => runtime.block_on(restore::run(settings, &args)),
        Command::Pin(args) => runtime.block_on(pin::run(settings, &args)),
        Command::Gc(args) => runtime.block_on(gc::run(settings, &args)),
        Command::Delete(args) => runtime.block_on(delete::run(settings, &args)),
        Command::Verify(args) => runtime.block_on(verify::run(settings, &args)),
        Command::Serve(args) => serve::run(&runtime, settings, &args),
        Command::Mount(args) => mount::run(&runtime, settings, &args),
        Command::Warm(args) => runtime.block_on(server::warm(settings, &args)),
        Command::Health(args) => runtime.block_on(server::health(settings, &args)),
        Command::Cache(args) => runtime.block_on(cache::run(settings, &args)),
        Command::Completions(args) => completions::run(&args, &mut Cli::command()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subcommand_has_examples_that_it_understands() {
        let command = Cli::command();
        command.clone().debug_assert();
        for command in command.get_subcommands() {
            let examples = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
            let lines: Vec<&str> = examples.lines().skip(1).collect();
            let name = command.get_name();
            assert!(examples.starts_with("Examples:\n") && !lines.is_empty(), "{name}: {examples:?}");
            for line in lines {
                assert!(line.len() < 80, "{line:?} would be wrapped on a usual terminal");
                let from = line.find("seekfs ").unwrap_or_else(|| panic!("{line:?} runs no seekfs"));
                let words = line[from..].split(['|', '<', '>']).next().unwrap().split_whitespace();
                let parsed = Cli::try_parse_from(words.map(|word| word.trim_matches('\'')));
                assert!(parsed.is_ok(), "{line:?}: {}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn flags_stand_before_and_after_the_subcommand() {
        for arguments in [["--s3-endpoint", "/x", "ls"], ["ls", "--s3-endpoint", "/x"]] {
            let cli = Cli::try_parse_from(["seekfs"].iter().chain(&arguments)).unwrap();
            assert_eq!(cli.settings.config().unwrap().s3.endpoint.as_deref(), Some("/x"));
        }
    }
}
