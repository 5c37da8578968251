//! `kvs batch`.

use anyhow::ensure;
use lsfs_terminal::exit::{WrongUsage, message};
use lsfs_terminal::input::Input;
use lsfs_terminal::records::{BadInput, Format, InputArgs, Record, Sources, Target, bad};
use lsfs_terminal::size::ByteSize;

use super::CommandResult;
use super::exit::{self, Outcome};
use super::store_dir::StoreDir;
use crate::command::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::transfer::LINE_BYTES_MAX;
use crate::{Batch, Compression};

pub(super) const RECORD_MAX: ByteSize = ByteSize(LINE_BYTES_MAX);

/// Carry out several commands from standard input as one
///
/// One JSON object a line: {"key":"k","value":"v"} sets, {"key":"k","value":null} removes; `key_base64` and
/// `value_base64` are for other bytes than UTF-8. After a crash all of them were carried out, or none.
#[derive(Debug, clap::Args)]
#[command(after_help = r#"Example:
  printf '%s\n' '{"key":"a","value":"1"}' '{"key":"b","value":null}' | kvs batch"#)]
pub(crate) struct BatchArgs {
    #[command(flatten)]
    input: InputArgs,
}

/// Carries them out.
pub(crate) fn run(store_dir: &StoreDir, args: &BatchArgs) -> CommandResult {
    let mut changes = Changes::default();
    match Sources::new(&args.input, Format::Json, Vec::new())?.read_into(&mut changes, RECORD_MAX) {
        Err(error) if error.is::<BadInput>() => {
            return Err(WrongUsage(format!("{}; nothing was stored", message(&error))).into());
        }
        read => read?,
    };
    let store = store_dir.create(Compression::None)?;
    store.write(&changes.batch)?;
    store.close()?;
    Ok(Outcome::Done)
}

/// Records of the input, as a batch.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) batch: Batch,
    pub(super) count: u64,
    pub(super) bytes: usize,
}

impl Target for Changes {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let key = record.key.ok_or_else(|| bad(r#"it has no key: expected a line like {"key":"k","value":"v"}, a --key-field, or a --key-delimiter in it"#))?;
        let value_bytes = record.value.map_or(0, <[u8]>::len);
        for (what, bytes, limit) in
            [("key", key.len(), KEY_BYTES_MAX), ("value", value_bytes, VALUE_BYTES_MAX)]
        {
            ensure!(bytes <= limit, bad(format!("its {what} of {bytes} bytes is over the limit of {limit}")));
        }
        match record.value {
            Some(value) => self.batch.put(key, value),
            None => self.batch.delete(key),
        };
        (self.count, self.bytes) = (self.count + 1, self.bytes + key.len() + value_bytes);
        Ok(())
    }

    fn before_read(&mut self, _: &Input) -> anyhow::Result<bool> {
        Ok(true)
    }

    fn warn(&mut self, text: &str) {
        exit::say(&text);
    }
}
