//! `kvs rm`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use super::CommandResult;
use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{KEY_NOT_FOUND, output};

/// Remove a key
///
/// For a missing key, prints `Key not found` and exits with 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs rm user/7
  kvs rm -- -key                                     a key that begins with a dash")]
pub(crate) struct RmArgs {
    /// The key
    key: OsString,
}

/// Removes the key.
pub(crate) fn run(store_dir: &StoreDir, args: &RmArgs) -> CommandResult {
    if let Some(store) = store_dir.open()? {
        let was_there = store.delete(args.key.as_bytes())?;
        store.close()?;
        if was_there {
            return Ok(Outcome::Done);
        }
    }
    output::print(KEY_NOT_FOUND)?;
    Ok(Outcome::No)
}
