//! `kvs load`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use lsfs_terminal::exit::{WrongUsage, message};
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::records::{BadInput, Format, InputArgs, Record, Sources, Target, way_on};
use lsfs_terminal::stop::StopRequest;

use super::batch::{Changes, RECORD_MAX};
use super::exit::{self, Outcome};
use super::set::parse_compression;
use super::store_dir::StoreDir;
use super::{CommandResult, output};
use crate::{Compression, KvStore};

/// Bytes that become durable at a time, if the input does not pause earlier.
const BATCH_BYTES: usize = 1 << 20;
/// The input pauses when nothing comes for this long. A busy program at the other end of the pipe is faster.
const PAUSE: Duration = Duration::from_millis(10);

/// Set keys from files or standard input
///
/// Reads what `dump` prints, unless --input-format or --key-delimiter is given, and prints how many records were carried out. They
/// become durable in parts, and before it waits for more input. If the command fails, it says how many are there.
#[derive(Debug, clap::Args)]
#[command(after_help = r"Examples:
  kvs --dir old dump | kvs --dir new load
  kvs load --compression zstd store.jsonl
  kvs load users.csv --input-format csv --key-field id
  kvs load users.json --key-field id --value-field name
  kvs load pairs.txt --input-format text -K '\t'")]
pub(crate) struct LoadArgs {
    /// What to read instead of standard input
    files: Vec<PathBuf>,
    /// Compress values, if that makes them shorter
    #[arg(long, value_name = "KIND", default_value = "none", value_parser = parse_compression)]
    compression: Compression,
    #[command(flatten)]
    input: InputArgs,
}

/// The store, and the records that are not in it yet.
struct Loading<'a> {
    store_dir: &'a StoreDir,
    compression: Compression,
    /// `None` before the first record: wrong input creates nothing.
    store: Option<KvStore>,
    changes: Changes,
    stored: u64,
    stop: StopRequest,
}

impl Loading<'_> {
    fn open(&mut self) -> anyhow::Result<()> {
        if self.store.is_none() {
            self.store = Some(self.store_dir.create_in_order(self.compression)?);
        }
        Ok(())
    }

    /// Makes the records durable that were read so far.
    fn write(&mut self) -> crate::Result<()> {
        let changes = std::mem::take(&mut self.changes);
        if let Some(store) = &self.store
            && changes.count > 0
        {
            store.write(&changes.batch)?;
            self.stored += changes.count;
            // Whoever reads beside this, or opens the store after a kill, reads the log from here on.
            store.checkpoint_if_due()?;
        }
        Ok(())
    }
}

impl Target for Loading<'_> {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        self.changes.take(record)?;
        self.open()?;
        if self.changes.bytes >= BATCH_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool> {
        if self.changes.count > 0 && input.pauses_for(PAUSE) {
            self.write()?;
        }
        Ok(input.readiness(&self.stop, Wait::Forever)? != Readiness::Stopped)
    }

    fn warn(&mut self, text: &str) {
        exit::say(&text);
    }
}

/// Loads them.
pub(crate) fn run(store_dir: &StoreDir, args: &LoadArgs) -> CommandResult {
    let sources = Sources::new(&args.input, Format::Json, args.files.clone())?;
    let mut loading = Loading {
        store_dir,
        compression: args.compression,
        store: None,
        changes: Changes::default(),
        stored: 0,
        stop: StopRequest::install()?,
    };
    let read = sources.read_into(&mut loading, RECORD_MAX);
    let loaded = loading.write().map_err(anyhow::Error::from).and(read);
    let way_on = way_on(args.input.skip, loading.stored);
    match loaded {
        Ok(true) => loading.open()?,
        Ok(false) => bail!("stopped before the end of the input; {way_on}"),
        Err(error) if error.is::<BadInput>() => bail!(WrongUsage(format!("{}; {way_on}", message(&error)))),
        Err(error) if loading.stored == 0 => return Err(error),
        Err(error) => {
            let said = format!("{}; {way_on}", message(&error));
            return Err(error.context(said));
        }
    }
    loading.store.as_ref().map(KvStore::close).transpose()?;
    output::print(format!("{}\n", loading.stored).as_bytes())?;
    Ok(Outcome::Done)
}
