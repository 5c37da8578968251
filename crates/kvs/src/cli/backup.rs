//! `kvs backup`.

use std::path::PathBuf;

use crate::BackupReport;
use serde_json::json;

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Back up a snapshot of the store into an empty or new directory
///
/// Takes no lock: other processes can keep writing. Exit code 0 means that the backup is verified and durable. An
/// interrupted backup cannot be opened: delete it and start again. A backup is itself a store, so
/// `kvs --dir BACKUP get KEY` reads it.
///
/// Prints the number of keys, and the position from which `kvs watch --from` has all later changes.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs backup /backups/monday
  kvs --dir /srv/store backup --json /backups/monday")]
pub(crate) struct BackupArgs {
    /// The directory for the backup
    target: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Copies.
pub(crate) fn run(store_dir: &StoreDir, args: &BackupArgs) -> CommandResult {
    let report = store_dir.read_existing()?.backup(&args.target)?;
    output::print(shown(&report, args.json).as_bytes())?;
    Ok(Outcome::Done)
}

/// What was copied, in words or as JSON.
pub(crate) fn shown(report: &BackupReport, json: bool) -> String {
    let BackupReport { keys, log_bytes, position } = report;
    match json {
        true => json!({"keys": keys, "log_bytes": log_bytes, "position": position}).to_string() + "\n",
        false => format!("{keys} keys, {log_bytes} bytes, up to position {position}\n"),
    }
}
