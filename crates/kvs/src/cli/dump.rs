//! `kvs dump`.

use std::io::{self, Write};

use crate::transfer::write_json_line;
use anyhow::Context;
use lsfs_terminal::escape::shown;

use super::exit::{self, Outcome};
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Print all keys and values as lines of JSON, in the order of the keys
///
/// Takes no lock: it works while another process writes, and prints the store as it was at one moment. If the writer
/// compacts data that the dump still needs, the exit code is 3: run it again. Corrupt values are skipped and reported on
/// standard error, and the exit code is 4.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs dump > store.jsonl
  kvs dump --position > store.jsonl 2> position
  kvs dump | jq -r .key")]
pub(crate) struct DumpArgs {
    /// Print on standard error the position from which `kvs watch --from` has all later changes
    #[arg(long)]
    position: bool,
}

/// Prints them.
pub(crate) fn run(store_dir: &StoreDir, args: &DumpArgs) -> CommandResult {
    let Some(store) = store_dir.read()? else { return Ok(Outcome::Done) };
    // The position is taken first: the feed may repeat a change that the dump has, and misses none.
    let position = store.position()?;
    let (mut output, mut outcome) = (shown(output::open()?), Outcome::Done);
    for pair in store.iter()? {
        match pair {
            Ok((key, value)) => {
                write_json_line(&mut output, &key, Some(&value)).context(output::CANNOT_WRITE)?;
            }
            Err(damage) if damage.is_corruption() => {
                output.flush().context(output::CANNOT_WRITE)?;
                exit::say(&damage);
                outcome = Outcome::Damaged;
            }
            Err(error) => return Err(error.into()),
        }
    }
    output.flush().context(output::CANNOT_WRITE)?;
    if args.position {
        let _closed = writeln!(io::stderr(), "{position}");
    }
    Ok(outcome)
}
