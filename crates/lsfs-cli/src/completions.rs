//! `lsfs completions`: a shell asks this program what may come next, also which topics, groups and keys there are.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use anyhow::Context;
use clap::builder::PossibleValuesParser;
use clap::{Arg, Command};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate};
use kvs::KvReader;
use lsfs_terminal::output;
use proglog::cli::{group_names_in, profile_names, topic_names_in};

/// The shell sets it when it asks.
const VARIABLE: &str = "LSFS_COMPLETE";
const KEYS_MAX: usize = 200;

/// Print a completion script for a shell
///
/// The script also completes topics, consumer groups, profiles, and the keys of a key-value store.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs completions bash > ~/.local/share/bash-completion/completions/lsfs
  lsfs completions zsh > ~/.zfunc/_lsfs
  lsfs completions fish kvs > ~/.config/fish/completions/kvs.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell
    #[arg(value_parser = PossibleValuesParser::new(Shells::builtins().names()))]
    shell: String,
    /// The command to complete: lsfs, or a link to lsfs
    #[arg(default_value = "lsfs", value_parser = ["lsfs", "kvs", "proglog", "seekfs"])]
    command: String,
}

/// Prints the script.
pub(crate) fn run(CompletionsArgs { shell, command }: &CompletionsArgs) -> anyhow::Result<()> {
    let (shells, mut script) = (Shells::builtins(), Vec::new());
    let shell = shells.completer(shell).context("there is no such shell")?;
    shell.write_registration(VARIABLE, command, command, command, &mut script)?;
    output::print(&script)
}

/// If a shell asks, this answers and ends the process.
pub(crate) fn answer_shell(command: impl Fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(command(), "")).var(VARIABLE).complete();
}

/// Lets the arguments that name something offer what there is. `above` is the command that this one belongs to.
fn with_names(command: Command, above: &str) -> Command {
    let name = command.get_name().to_string();
    let offering = |argument: Arg| {
        let names: fn(&OsStr) -> Vec<String> = match (above.trim_end_matches('s'), argument.get_id().as_str())
        {
            (_, "topic") | ("topic", "name") if name != "create" => {
                |_| topic_names_in(flag("--server").as_deref(), flag("--profile").as_deref())
            }
            (_, "group") | ("group", "name") => {
                |_| group_names_in(flag("--server").as_deref(), flag("--profile").as_deref())
            }
            (_, "profile") => |_| profile_names(),
            ("profile", "name") if name != "create" => |_| profile_names(),
            (_, "key" | "prefix") if above == "kvs" => |prefix| keys(prefix).unwrap_or_default(),
            _ => return argument,
        };
        argument.add(ArgValueCompleter::new(move |begun: &OsStr| {
            let offered =
                names(begun).into_iter().filter(|name| name.as_bytes().starts_with(begun.as_bytes()));
            // Others choose these names, and a shell puts them into the line as they are.
            let is_plain = |letter: char| letter.is_alphanumeric() || "._-/:@+=,".contains(letter);
            offered
                .filter(|name| name.chars().all(is_plain))
                .map(CompletionCandidate::new)
                .collect::<Vec<_>>()
        }))
    };
    command.mut_args(offering).mut_subcommands(|below| with_names(below, &name))
}

/// The value of a flag in the line that is being typed. Bash makes words of `=` and `:`.
fn flag(name: &str) -> Option<String> {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let line = words.join("\n").replace("\n:\n", ":").replace("\n=\n", "=");
    let (_, rest) = line.split_once(&format!("\n{name}"))?;
    Some(rest.strip_prefix(['\n', '='])?.lines().next()?.to_string())
}

fn keys(prefix: &OsStr) -> kvs::Result<Vec<String>> {
    let dir = flag("--dir").or_else(|| lsfs_terminal::variables::text("KVS_DIR"));
    let keys = KvReader::open(dir.as_deref().unwrap_or("."))?.prefix(prefix.as_bytes())?.keys();
    Ok(keys.take(KEYS_MAX).flatten().filter_map(|key| String::from_utf8(key).ok()).collect())
}
