//! `kvs cas`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use crate::{Compression, Swap};

use super::CommandResult;
use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{KEY_NOT_FOUND, output};

/// Compare and swap: change a key only if it has the expected value
///
/// Prints nothing on success. Otherwise prints the key's value (or `Key not found`), and exits with 1.
///
/// Values are compared byte for byte. A value that `kvs set KEY -` read from a pipe usually ends with a line end, which
/// $(...) drops: give it as $'me\n', or pipe the value without one, as `printf %s me` does.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs cas counter --expect 7 --set 8
  kvs cas lock --expect-missing --set me || echo taken
  kvs cas lock --expect me --rm")]
#[command(group = clap::ArgGroup::new("expected").required(true))]
#[command(group = clap::ArgGroup::new("new").required(true))]
pub(crate) struct CasArgs {
    /// The key
    key: OsString,
    /// The value that the key must have
    #[arg(long, value_name = "VALUE", group = "expected", allow_hyphen_values = true)]
    expect: Option<OsString>,
    /// The key must not exist
    #[arg(long, group = "expected")]
    expect_missing: bool,
    /// The new value
    #[arg(long, value_name = "VALUE", group = "new", allow_hyphen_values = true)]
    set: Option<OsString>,
    /// Delete the key
    #[arg(long, group = "new")]
    rm: bool,
}

/// Changes the key.
pub(crate) fn run(store_dir: &StoreDir, args: &CasArgs) -> CommandResult {
    let store = match args.expect {
        // Where nobody has set a key, none has the expected value. That must not begin a store in a mistyped directory.
        Some(_) => store_dir.open()?,
        None => Some(store_dir.create(Compression::None)?),
    };
    let Some(store) = store else {
        output::print(KEY_NOT_FOUND)?;
        return Ok(Outcome::No);
    };
    let (expected, new) = (args.expect.as_deref(), args.set.as_deref());
    let swap = store.compare_and_swap(
        args.key.as_bytes(),
        expected.map(OsStrExt::as_bytes),
        new.map(OsStrExt::as_bytes),
    )?;
    store.close()?;
    match swap {
        Swap::Done => return Ok(Outcome::Done),
        Swap::Differs { current: Some(mut current) } => {
            current.push(b'\n');
            output::show(&current)?;
        }
        Swap::Differs { current: None } => output::print(KEY_NOT_FOUND)?,
    }
    Ok(Outcome::No)
}
