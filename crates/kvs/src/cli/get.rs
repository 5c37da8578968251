//! `kvs get`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use super::CommandResult;
use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{KEY_NOT_FOUND, output};

/// Print the value of a key
///
/// Takes no lock: it works while another process writes. For a missing key, prints `Key not found` and exits
/// with 0, or with 1 if -e is given.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs get user/7
  kvs --dir /srv/store get -n picture > picture.png   the bytes of the value and no more
  PORT=$(kvs get -e http/port) || PORT=8080           a default in a script")]
pub(crate) struct GetArgs {
    /// The key
    key: OsString,
    /// Exit with 1 if the key does not exist
    #[arg(short, long)]
    exit_code: bool,
    /// Print no line end after the value
    #[arg(short = 'n', long)]
    no_newline: bool,
}

/// Prints the value.
pub(crate) fn run(store_dir: &StoreDir, args: &GetArgs) -> CommandResult {
    let value = match store_dir.read()? {
        Some(store) => store.get_bytes(args.key.as_bytes())?,
        None => None,
    };
    match value {
        Some(mut value) => {
            if !args.no_newline {
                value.push(b'\n');
            }
            output::show(&value)?;
            Ok(Outcome::Done)
        }
        None => {
            output::print(KEY_NOT_FOUND)?;
            Ok(if args.exit_code { Outcome::No } else { Outcome::Done })
        }
    }
}
