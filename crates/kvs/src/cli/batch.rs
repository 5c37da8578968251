//! `kvs batch`.

use std::collections::HashSet;

use anyhow::ensure;
use lsfs_terminal::exit::{WrongUsage, message};
use lsfs_terminal::input::Input;
use lsfs_terminal::records::{BadInput, Format, InputArgs, Record, Sources, Target, bad};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;

use super::CommandResult;
use super::exit::{self, Outcome};
use super::store_dir::StoreDir;
use crate::command::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::options::SEGMENT_BYTES_MAX;
use crate::transfer::LINE_BYTES_MAX;
use crate::{Batch, Compression};

/// The longest row or line: the largest key and value, as quotes that are all doubled.
const ROW_BYTES_MAX: u64 = 2 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) as u64 + 1024;
/// What a command takes in the log at least, beside its key and value.
const COMMAND_BYTES_MIN: usize = 9;
/// What exports of a topic have, and a key-value store does not.
pub(super) const UNSUPPORTED_FIELDS: &[&str] = &["headers", "partition", "timestamp", "ts"];

/// Apply several changes from standard input atomically
///
/// Reads one JSON object per line: {"key":"k","value":"v"} sets a key, and {"key":"k","value":null} deletes it. `key_base64` and
/// `value_base64` hold bytes that are not UTF-8. After a crash, either all changes are stored or none.
#[derive(Debug, clap::Args)]
#[command(after_help = r#"Example:
  printf '%s\n' '{"key":"a","value":"1"}' '{"key":"b","value":null}' | kvs batch"#)]
pub(crate) struct BatchArgs {
    #[command(flatten)]
    input: InputArgs,
}

/// Applies the changes.
pub(crate) fn run(store_dir: &StoreDir, args: &BatchArgs) -> CommandResult {
    let sources = Sources::new(&args.input, Format::Json, Vec::new())?;
    let mut pending = AtomicBatch { changes: Changes::default(), next_check: SEGMENT_BYTES_MAX as usize };
    match sources.read_into(&mut pending, record_limit(&sources)) {
        Err(error) if error.is::<BadInput>() => {
            return Err(WrongUsage(format!("{}; nothing was stored", message(&error))).into());
        }
        read => read?,
    };
    if args.input.dry_run {
        pending.check_size()?;
        report_dry_run(&sources);
        return Ok(Outcome::Done);
    }
    let store = store_dir.create(Compression::None)?;
    store.write(&pending.changes.batch)?;
    store.close()?;
    Ok(Outcome::Done)
}

/// The most input that one record may take. An unclosed quote is buffered up to this, so only JSON gets room for its escapes.
pub(super) fn record_limit(sources: &Sources<'_>) -> ByteSize {
    let is_json = matches!(sources.format(), Format::Json | Format::Jsonl | Format::JsonArray);
    ByteSize(if is_json { LINE_BYTES_MAX } else { ROW_BYTES_MAX })
}

pub(super) fn report_dry_run(sources: &Sources<'_>) {
    exit::say(&format_args!("dry run: {}; nothing was stored", counted(sources.accepted(), "valid record")));
}

/// The key of a record that a store accepts.
pub(super) fn checked_key<'a>(record: &Record<'a>) -> anyhow::Result<&'a [u8]> {
    let key = record.key.ok_or_else(|| bad(r#"it has no key: expected a line like {"key":"k","value":"v"}, a --key-field, or a --key-delimiter in it"#))?;
    let value_bytes = record.value.map_or(0, <[u8]>::len);
    for (what, bytes, limit) in [("key", key.len(), KEY_BYTES_MAX), ("value", value_bytes, VALUE_BYTES_MAX)] {
        ensure!(bytes <= limit, bad(format!("its {what} of {bytes} bytes is over the limit of {limit}")));
    }
    Ok(key)
}

/// Records of the input, as a batch.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) batch: Batch,
    /// A lower bound for the batch's size in the log.
    pub(super) bytes: usize,
}

fn log_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    COMMAND_BYTES_MIN + key.len() + value.map_or(0, <[u8]>::len)
}

impl Changes {
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.batch.put(key, value),
            None => self.batch.delete(key),
        };
        self.bytes += log_bytes(key, value);
    }

    /// Keeps only the last change of each key, as writing the batch would.
    fn drop_replaced(&mut self) {
        let changes = &mut self.batch.changes;
        let mut later_keys = HashSet::new();
        let mut is_last =
            Vec::from_iter(changes.iter().rev().map(|(key, _)| later_keys.insert(key.as_slice())));
        changes.retain(|_| is_last.pop() == Some(true));
        self.bytes = changes.iter().map(|(key, value)| log_bytes(key, value.as_deref())).sum();
    }
}

/// The whole input, which is held in memory and so must not grow far beyond what one batch can store.
struct AtomicBatch {
    changes: Changes,
    /// The size at which to check it again.
    next_check: usize,
}

impl AtomicBatch {
    fn check_size(&mut self) -> Result<(), WrongUsage> {
        self.changes.drop_replaced();
        let limit = SEGMENT_BYTES_MAX as usize;
        self.next_check = limit.max(self.changes.bytes + limit / 4);
        if self.changes.batch.len() > 1 && self.changes.bytes > limit {
            return Err(WrongUsage(format!(
                "the batch is over the limit of {}; nothing was stored; `kvs load` stores any amount, but not atomically",
                ByteSize(SEGMENT_BYTES_MAX)
            )));
        }
        Ok(())
    }
}

impl Target for AtomicBatch {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        self.changes.push(checked_key(&record)?, record.value);
        if self.changes.bytes > self.next_check {
            self.check_size()?;
        }
        Ok(())
    }

    fn check(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        self.take(record)
    }

    fn unsupported_fields(&self) -> &'static [&'static str] {
        UNSUPPORTED_FIELDS
    }

    fn before_read(&mut self, _: &Input) -> anyhow::Result<bool> {
        Ok(true)
    }

    fn warn(&mut self, text: &str) {
        exit::say(&text);
    }
}
