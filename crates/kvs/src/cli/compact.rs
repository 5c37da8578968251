//! `kvs compact`.

use std::io::{self, IsTerminal, Write};

use serde_json::json;

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Reclaim the disk space of overwritten and deleted values
///
/// Prints the bytes of the log before and after.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs compact
  kvs --dir /srv/store compact --quiet")]
pub(crate) struct CompactArgs {
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Compacts.
pub(crate) fn run(store_dir: &StoreDir, args: &CompactArgs) -> CommandResult {
    let store = store_dir.open_existing()?;
    let before = store.stats().log_bytes;
    let shows_progress = !args.quiet && io::stderr().is_terminal();
    store.compact(|segments| {
        if shows_progress {
            // A terminal that went away does not stop the work.
            let _gone = write!(io::stderr(), "\r{segments} segments compacted");
        }
        true
    })?;
    if shows_progress {
        let _gone = writeln!(io::stderr());
    }
    let after = store.stats().log_bytes;
    store.close()?;
    let text = match args.json {
        true => json!({"log_bytes_before": before, "log_bytes": after}).to_string() + "\n",
        false => format!("{before} bytes before, {after} after\n"),
    };
    output::print(text.as_bytes())?;
    Ok(Outcome::Done)
}
