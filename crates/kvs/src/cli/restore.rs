//! `kvs restore`.

use std::path::PathBuf;

use super::backup::shown;
use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Make the store from a backup; its directory must be empty or not there
///
/// The backup is only read. The store is verified and durable when the command ends with 0; one that was cut short
/// cannot be opened, remove it and begin again.
///
/// Prints how many keys it has, and the position from which `kvs watch --from` has all changes made after the restore.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kvs --dir /srv/store restore /backups/monday")]
pub(crate) struct RestoreArgs {
    /// The backup
    backup: PathBuf,
    /// As one line of JSON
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
