//! `kvs watch`.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use crate::{FeedStart, Position};
use anyhow::Context;
use lsfs_terminal::escape::shown;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::time::{is_beginning, is_end};

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// How often it is looked whether anybody still reads.
const LOOK: Duration = Duration::from_millis(200);

/// Print changes as they are made, as lines of JSON
///
/// One line a change, in the order in which they were made, as soon as they are durable:
/// {"key":"k","value":"v","position":"..."}, with `null` for a remove, and `key_base64` or `value_base64` for other
/// bytes than UTF-8. `kvs load` and `kvs batch` read such lines. Takes no lock.
///
/// Exits with 1 if compaction has removed changes after the position: start again from a backup or a dump.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs watch                                  from now on, until Ctrl-C
  kvs watch --prefix user/ --count 10        the next ten changes of these keys
  kvs watch --from POSITION --no-wait        what was changed since, and no more")]
pub(crate) struct WatchArgs {
    /// Begin after a position of an earlier line, or at `first`, the first change ever made, or `now`
    #[arg(long, value_name = "POSITION", default_value = "now", value_parser = parse_start)]
    from: FeedStart,
    /// Only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Exit after this many changes
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Exit after the last change instead of waiting for more
    #[arg(long)]
    no_wait: bool,
}

fn parse_start(text: &str) -> crate::Result<FeedStart> {
    match text {
        _ if is_beginning(text) => Ok(FeedStart::First),
        _ if is_end(text) => Ok(FeedStart::Now),
        _ => text.parse::<Position>().map(FeedStart::At),
    }
}

/// Prints them.
pub(crate) fn run(store_dir: &StoreDir, args: &WatchArgs) -> CommandResult {
    let stop = StopRequest::install()?;
    let mut feed = store_dir.read_existing()?.changes(args.from)?;
    let prefix = args.prefix.as_ref().map_or(&b""[..], |prefix| prefix.as_bytes());
    let mut output = output::open()?;
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 && !stop.is_made() {
        let change = match args.no_wait {
            true => feed.next_change()?,
            false => feed.wait_for_change(Some(LOOK))?,
        };
        match change {
            Some(change) if change.key.starts_with(prefix) => {
                change
                    .write_line(shown(&mut output))
                    .and_then(|()| output.flush())
                    .context(output::CANNOT_WRITE)?;
                left -= 1;
            }
            Some(_) => {}
            None if args.no_wait => break,
            None if !output::sleep_while_read(&output, &stop, Duration::ZERO)
                .context(output::CANNOT_WRITE)? =>
            {
                break;
            }
            None => {}
        }
    }
    Ok(Outcome::Done)
}
