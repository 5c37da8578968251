//! `kvs load`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use lsfs_terminal::exit::{WrongUsage, message};
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::records::{BadInput, Format, InputArgs, Record, Sources, Target};
use lsfs_terminal::stop::StopRequest;

use super::batch::{Changes, UNSUPPORTED_FIELDS, checked_key, record_limit, report_dry_run};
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
/// Reads what `dump` prints, unless --input-format or --key-delimiter is given, and prints the number of stored records. Records
/// become durable in batches, and whenever the input pauses. After a failure, the message says how to resume.
#[derive(Debug, clap::Args)]
#[command(after_help = r"Examples:
  kvs --dir old dump | kvs --dir new load
  kvs load --compression zstd store.jsonl
  kvs load users.csv --input-format csv --key-field id
  kvs load users.csv --input-format csv --key-field id --rejects rejected.jsonl
  kvs load users.json --key-field id --value-field name
  kvs load pairs.txt --input-format text -K '\t'")]
pub(crate) struct LoadArgs {
    /// Input files [default: standard input]
    files: Vec<PathBuf>,
    /// The compression codec for values: none, lz4 or zstd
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
    /// Whether each record should add a key: --key-field is given, and the store was empty.
    expects_new_keys: bool,
    changes: Changes,
    stored: u64,
    stop: StopRequest,
}

impl Loading<'_> {
    fn open(&mut self) -> anyhow::Result<()> {
        if self.store.is_none() {
            let store = self.store_dir.create_in_order(self.compression)?;
            self.expects_new_keys = self.expects_new_keys && store.stats().keys == 0;
            self.store = Some(store);
        }
        Ok(())
    }

    /// Makes the records durable that were read so far.
    fn write(&mut self) -> crate::Result<()> {
        let changes = std::mem::take(&mut self.changes);
        if let Some(store) = &self.store
            && !changes.batch.is_empty()
        {
            store.write(&changes.batch)?;
            self.stored += changes.batch.len() as u64;
            // Whoever reads beside this, or opens the store after a kill, reads the log from here on.
            store.checkpoint_if_due()?;
        }
        Ok(())
    }

    /// A column that is not unique makes rows replace each other. In a store that had keys, that looks like an update.
    fn warn_of_repeated_keys(&self) {
        let keys = self.store.as_ref().filter(|_| self.expects_new_keys).map(|store| store.stats().keys);
        if let Some(keys) = keys.filter(|keys| *keys < self.stored) {
            exit::say(&format_args!(
                "the store has a key for only {keys} of the {} records: where --key-field repeats, the last record wins",
                self.stored
            ));
        }
    }
}

impl Target for Loading<'_> {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let key = checked_key(&record)?;
        self.open()?;
        // The largest value fits only into a batch of its own.
        if record.value.is_some_and(|value| value.len() >= BATCH_BYTES) {
            self.write()?;
        }
        self.changes.push(key, record.value);
        if self.changes.bytes >= BATCH_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn check(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        checked_key(&record).map(drop)
    }

    fn unsupported_fields(&self) -> &'static [&'static str] {
        UNSUPPORTED_FIELDS
    }

    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool> {
        if !self.changes.batch.is_empty() && input.pauses_for(PAUSE) {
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
        expects_new_keys: args.input.has_key_field(),
        changes: Changes::default(),
        stored: 0,
        stop: StopRequest::install()?,
    };
    let read = sources.read_into(&mut loading, record_limit(&sources));
    let loaded = loading.write().map_err(anyhow::Error::from).and(read);
    let way_on = sources.resume_hint(loading.stored);
    match loaded {
        Ok(true) if args.input.dry_run => {
            report_dry_run(&sources);
            return Ok(Outcome::Done);
        }
        Ok(true) => loading.open()?,
        Ok(false) => bail!("stopped before the end of the input; {way_on}"),
        Err(error) if error.is::<BadInput>() => bail!(WrongUsage(format!("{}; {way_on}", message(&error)))),
        Err(error) if loading.stored == 0 => return Err(error),
        Err(error) => {
            let said = format!("{}; {way_on}", message(&error));
            return Err(error.context(said));
        }
    }
    loading.warn_of_repeated_keys();
    loading.store.as_ref().map(KvStore::close).transpose()?;
    output::print(format!("{}\n", loading.stored).as_bytes())?;
    Ok(Outcome::Done)
}
