//! `lsfs state`: a complete state, replaced as a whole.

use std::fmt;
use std::io::{self, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use lsfs::{FinalData, FinalDataOptions};
use lsfs_terminal::input::CANNOT_READ;
use lsfs_terminal::output;
use lsfs_terminal::summary::SummaryArgs;
use lsfs_tools::kinds::FINAL_DATA;
use lsfs_tools::place;
use serde::Serialize;

use crate::exit::No;

/// Set and get a state: final data, replaced as a whole
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs state set settings < settings.toml
  lsfs state get settings")]
pub(crate) struct StateArgs {
    #[command(subcommand)]
    command: StateCommand,
}

#[derive(Debug, Subcommand)]
enum StateCommand {
    Set(SetArgs),
    Get(GetArgs),
}

/// Replace the state by standard input, durably
///
/// The change is atomic: after an interruption, the state is either the old or the new value.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs state set settings < settings.toml")]
struct SetArgs {
    /// The state's directory; created if missing
    dir: PathBuf,
    #[command(flatten)]
    summary: SummaryArgs,
}

/// Print the latest state, byte for byte
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs state get settings > settings.toml
  lsfs state get --json settings | jq .version")]
struct GetArgs {
    /// The state's directory
    dir: PathBuf,
    /// Print one JSON object: version and state, or state_base64 if the state is not UTF-8
    #[arg(long)]
    json: bool,
}

/// Sets or gets.
pub(crate) fn run(args: &StateArgs) -> anyhow::Result<()> {
    match &args.command {
        StateCommand::Set(args) => set(args),
        StateCommand::Get(args) => get(args),
    }
}

fn set(args: &SetArgs) -> anyhow::Result<()> {
    place::refuse_other(&args.dir, &FINAL_DATA)?;
    let options = FinalDataOptions::default();
    let limit_bytes = u64::from(options.state_limit_bytes);
    let mut bytes = Vec::new();
    io::stdin().lock().take(limit_bytes + 1).read_to_end(&mut bytes).context(CANNOT_READ)?;
    ensure!(bytes.len() as u64 <= limit_bytes, "the state is over the limit of {limit_bytes} bytes");
    let data = FinalData::open(&args.dir, options)?;
    let version = data.set(&bytes)?;
    data.close()?;
    args.summary.print(&Summary { version, bytes: bytes.len() as u64 });
    Ok(())
}

/// What was set.
#[derive(Debug, Serialize)]
struct Summary {
    version: u64,
    bytes: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state version {}, {} bytes", self.version, self.bytes)
    }
}

/// A state as JSON.
#[derive(Serialize)]
struct StateLine<'a> {
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_base64: Option<String>,
}

fn get(args: &GetArgs) -> anyhow::Result<()> {
    place::require(&args.dir, &FINAL_DATA)?;
    let state = FinalData::read(&args.dir)?;
    let state = state.ok_or_else(|| No(format!("no state was ever set in {}", args.dir.display())))?;
    if !args.json {
        return output::show(&state.bytes);
    }
    let text = std::str::from_utf8(&state.bytes).ok();
    let state_base64 = text.is_none().then(|| STANDARD.encode(&state.bytes));
    output::print_json(&StateLine { version: state.version, state: text, state_base64 })
}
