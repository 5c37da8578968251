//! `kvs verify`.

use std::path::Path;

use crate::VerifyReport;
use serde_json::json;

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Read the whole store and verify its checksums
///
/// Prints one line for each corruption, and exits with 4 if there is any.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kvs verify || echo damaged")]
pub(crate) struct VerifyArgs {
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

fn in_words(report: &VerifyReport) -> String {
    let VerifyReport { commands, live, damage, .. } = report;
    let text: String = damage.iter().map(|damage| format!("{damage}\n")).collect();
    text + &format!("{commands} commands, {live} of them in use, {} damaged\n", damage.len())
}

fn as_json(dir: &Path, report: &VerifyReport) -> String {
    let damage = report.damage.iter().map(|error| {
        let (file, position) = error.damaged_place(dir).unzip();
        json!({"file": file, "position": position, "reason": error.to_string()})
    });
    let damage: Vec<_> = damage.collect();
    json!({"commands": report.commands, "live_commands": report.live, "damage": damage}).to_string() + "\n"
}

/// Verifies.
pub(crate) fn run(store_dir: &StoreDir, args: &VerifyArgs) -> CommandResult {
    let store = store_dir.open_existing()?;
    let report = store.verify()?;
    let text = if args.json { as_json(store_dir.dir(), &report) } else { in_words(&report) };
    output::print(text.as_bytes())?;
    Ok(if report.damage.is_empty() { Outcome::Done } else { Outcome::Damaged })
}
