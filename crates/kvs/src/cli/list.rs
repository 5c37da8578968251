//! `kvs list`.

use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;

use crate::transfer::write_json_line;
use crate::{Error, Range, end_of_prefix};
use anyhow::Context;
use lsfs_terminal::escape::shown;

use super::exit::{self, Outcome};
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Print keys and values in the order of the keys
///
/// A line for each key: the key, a tab, the value. Keys are compared as bytes. Takes no lock: it works while another
/// process writes, and shows the store as it was at the start; if the writer compacts meanwhile, later keys may
/// show a newer state. A corrupt value is reported on standard error, and the exit code is 4.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs list user/                                     keys that begin with it
  kvs list --from b --to d --keys
  kvs list --reverse -n 10                           the last ten
  kvs list -0 --keys | xargs -0 -n 1 kvs rm")]
pub(crate) struct ListArgs {
    /// Only keys with this prefix
    prefix: Option<OsString>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    from: Option<OsString>,
    /// Stop before this key (exclusive)
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    to: Option<OsString>,
    /// The maximum number of keys
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<u64>,
    /// List in descending key order
    #[arg(short, long)]
    reverse: bool,
    /// Only keys, no values
    #[arg(short, long)]
    keys: bool,
    /// Lines of JSON, as `dump` prints them
    #[arg(long, conflicts_with = "null")]
    json: bool,
    /// A zero byte after each key and each value, instead of tab and line end
    #[arg(short = '0', long)]
    null: bool,
}

impl ListArgs {
    /// As if `--keys` had been given.
    pub(crate) fn only_keys(self) -> ListArgs {
        ListArgs { keys: true, ..self }
    }
}

/// A key, and its value unless only keys are asked for.
type Pair = (Vec<u8>, Option<Vec<u8>>);

/// Prints them.
pub(crate) fn run(store_dir: &StoreDir, args: &ListArgs) -> CommandResult {
    let Some(store) = store_dir.read()? else { return Ok(Outcome::Done) };
    let (mut output, mut outcome) = (shown(output::open()?), Outcome::Done);
    let (mut lower, mut upper) = bounds(args);
    let mut left = args.limit.unwrap_or(u64::MAX);
    'view: while left > 0 {
        for pair in pairs(args, store.range::<Vec<u8>>((lower.clone(), upper.clone()))?) {
            match pair {
                Ok((key, value)) => {
                    print(&mut output, args, &key, value.as_deref()).context(output::CANNOT_WRITE)?;
                    *(if args.reverse { &mut upper } else { &mut lower }) = Bound::Excluded(key);
                }
                // It goes on where it was, with the store as it is now.
                Err(Error::Outdated { .. }) => continue 'view,
                Err(damage) if damage.is_corruption() => {
                    output.flush().context(output::CANNOT_WRITE)?;
                    exit::say(&damage);
                    outcome = Outcome::Damaged;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            left -= 1;
            if left == 0 {
                break;
            }
        }
        break;
    }
    output.flush().context(output::CANNOT_WRITE)?;
    Ok(outcome)
}

/// The bounds that prefix, `--from` and `--to` give together.
fn bounds(args: &ListArgs) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let bytes = |key: &Option<OsString>| key.as_ref().map(|key| key.as_bytes().to_vec());
    let prefix = bytes(&args.prefix);
    let end = prefix.as_deref().and_then(end_of_prefix);
    let lower = prefix.into_iter().chain(bytes(&args.from)).max();
    let upper = end.into_iter().chain(bytes(&args.to)).min();
    (lower.map_or(Bound::Unbounded, Bound::Included), upper.map_or(Bound::Unbounded, Bound::Excluded))
}

fn pairs(args: &ListArgs, range: Range) -> Box<dyn Iterator<Item = crate::Result<Pair>>> {
    let with_value = |pair: crate::Result<(Vec<u8>, Vec<u8>)>| pair.map(|(key, value)| (key, Some(value)));
    let without = |key: crate::Result<Vec<u8>>| key.map(|key| (key, None));
    match (args.keys, args.reverse) {
        (false, false) => Box::new(range.map(with_value)),
        (false, true) => Box::new(range.rev().map(with_value)),
        (true, false) => Box::new(range.keys().map(without)),
        (true, true) => Box::new(range.keys().rev().map(without)),
    }
}

fn print(output: &mut impl Write, args: &ListArgs, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
    if args.json {
        return write_json_line(output, key, value);
    }
    let (between, end) = if args.null { (b"\0", b"\0") } else { (b"\t", b"\n") };
    output.write_all(key)?;
    if let Some(value) = value {
        output.write_all(between)?;
        output.write_all(value)?;
    }
    output.write_all(end)
}
