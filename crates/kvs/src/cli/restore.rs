//! `kvs restore`.

use std::path::PathBuf;

use super::backup::shown;
use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Restore the store from a backup, into an empty or new directory
///
/// The backup is only read. Exit code 0 means that the store is verified and durable. An interrupted restore
/// cannot be opened: delete it and start again.
///
/// Prints the number of keys, and the position from which `kvs watch --from` has all changes made after the restore.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kvs --dir /srv/store restore /backups/monday")]
pub(crate) struct RestoreArgs {
    /// The backup
    backup: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Restores.
pub(crate) fn run(store_dir: &StoreDir, args: &RestoreArgs) -> CommandResult {
    let report = match crate::restore(&args.backup, store_dir.dir()) {
        // Advice to begin a store there would be wrong.
        Err(error @ crate::Error::NotAStore { .. }) => anyhow::bail!("{error}"),
        other => other?,
    };
    output::print(shown(&report, args.json).as_bytes())?;
    Ok(Outcome::Done)
}
