//! `kvs load`.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::AsFd;
use std::time::Duration;

use crate::{Batch, Compression, JsonLines, KvStore};
use anyhow::Context;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::batch::next_line;
use super::exit::Outcome;
use super::set::parse_compression;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Bytes that become durable at a time, if the input does not pause earlier.
const BATCH_BYTES: usize = 1 << 20;
/// The input pauses when nothing comes for this long. A busy program at the other end of the pipe is faster.
const PAUSE: Duration = Duration::from_millis(10);
/// Bytes that are read at a time: as much as a pipe holds.
const READ_BYTES: usize = 64 << 10;

/// Set keys from standard input, in lines as `dump` prints them
///
/// Prints how many lines were carried out. They become durable in parts, and before it waits for more input; if the
/// command fails, those before the failing part are there.
#[derive(Debug, clap::Args)]
#[command(after_help = r#"Examples:
  kvs --dir old dump | kvs --dir new load
  kvs load --compression zstd < store.jsonl
  jq -c . pretty.json | kvs load             objects that take several lines
  sqlite3 :memory: '.import --csv users.csv t' "select json_object('key', id, 'value', name) from t" | kvs load
  jq -Rc 'capture("(?<key>.*?)\t(?<value>.*)")' table.tsv | kvs load"#)]
pub(crate) struct LoadArgs {
    /// Compress values, if that makes them shorter
    #[arg(long, value_name = "KIND", default_value = "none", value_parser = parse_compression)]
    compression: Compression,
}

/// The store, and the lines that are not in it yet.
struct Loading {
    /// `None` before the first line: wrong input creates nothing.
    store: Option<KvStore>,
    batch: Batch,
    bytes: usize,
}

impl Loading {
    /// Makes the lines durable that were read so far.
    fn write(&mut self) -> crate::Result<()> {
        if let Some(store) = &self.store
            && !self.batch.is_empty()
        {
            store.write(&self.batch)?;
            // Whoever reads beside this, or opens the store after a kill, reads the log from here on.
            store.checkpoint_if_due()?;
            (self.batch, self.bytes) = (Batch::new(), 0);
        }
        Ok(())
    }
}

/// Standard input. Before it waits, it writes the lines that were read so far.
struct Input<'a> {
    stdin: File,
    loading: &'a RefCell<Loading>,
}

impl Read for Input<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut loading = self.loading.borrow_mut();
        if !loading.batch.is_empty() {
            let pause = Timespec::try_from(PAUSE).map_err(io::Error::other)?;
            // After an error of the poll, the read says what is wrong.
            if poll(&mut [PollFd::new(&self.stdin, PollFlags::IN)], Some(&pause)) == Ok(0) {
                loading.write().map_err(io::Error::other)?;
            }
        }
        self.stdin.read(buf)
    }
}

/// Loads them.
pub(crate) fn run(store_dir: &StoreDir, args: &LoadArgs) -> CommandResult {
    let stdin = io::stdin().as_fd().try_clone_to_owned().context("could not read standard input")?;
    let loading = RefCell::new(Loading { store: None, batch: Batch::new(), bytes: 0 });
    let input = Input { stdin: stdin.into(), loading: &loading };
    let mut lines = JsonLines::new(BufReader::with_capacity(READ_BYTES, input));
    let (mut next, mut count) = (next_line(&mut lines)?, 0u64);
    loading.borrow_mut().store = Some(store_dir.create_in_order(args.compression)?);
    while let Some((key, value)) = next {
        let mut loaded = loading.borrow_mut();
        loaded.bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        match value {
            Some(value) => loaded.batch.put(key, value),
            None => loaded.batch.delete(key),
        };
        if loaded.bytes >= BATCH_BYTES {
            loaded.write()?;
        }
        drop(loaded);
        count += 1;
        next = next_line(&mut lines)?;
    }
    drop(lines);
    let mut loading = loading.into_inner();
    loading.write()?;
    if let Some(store) = loading.store {
        store.close()?;
    }
    output::print(format!("{count}\n").as_bytes())?;
    Ok(Outcome::Done)
}
