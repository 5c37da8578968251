//! The file of `--rejects`: one line of JSON for each record that could not be loaded.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Serialize;

use crate::exit::WrongUsage;

/// How a serialized [`RejectedRecord`] begins.
const FIRST_BYTES: &[u8] = br#"{"line":"#;

#[derive(Serialize)]
struct RejectedRecord<'a> {
    line: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text_base64: Option<String>,
}

/// Refuses a path at which the load would damage data, or mix its rejected records with those of another load.
pub(super) fn check_path<'a>(
    path: &Path,
    mut inputs: impl Iterator<Item = &'a Path>,
    is_resumed: bool,
) -> anyhow::Result<()> {
    let Some(own) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else { return Ok(()) };
    let refusal = |why| WrongUsage(format!("--rejects {} {why}", path.display()));
    let is_same = |input| fs::metadata(input).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino()));
    ensure!(!inputs.any(is_same), refusal("is also the input: name another file"));
    let mut start = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FIRST_BYTES.len() as u64).read_to_end(&mut start))
        .with_context(|| cannot_open(path))?;
    ensure!(FIRST_BYTES.starts_with(&start), refusal("has other data: name another file"));
    ensure!(
        start.is_empty() || is_resumed,
        refusal("has the rejected records of an earlier load: remove it, or name another file")
    );
    Ok(())
}

fn cannot_open(path: &Path) -> String {
    format!("could not open {} for --rejects", path.display())
}

#[derive(Debug)]
pub(super) struct RejectsFile {
    pub(super) path: PathBuf,
    file: File,
    /// A pipe or a device cannot be synced.
    is_regular: bool,
}

impl RejectsFile {
    /// Opens the file for appending, or creates it.
    pub(super) fn open(path: &Path) -> anyhow::Result<RejectsFile> {
        let file = File::options().append(true).create(true).open(path).with_context(|| cannot_open(path))?;
        let is_regular = file.metadata().with_context(|| cannot_open(path))?.is_file();
        Ok(RejectsFile { path: path.to_path_buf(), file, is_regular })
    }

    /// Writes without a buffer, so a killed command has recorded all that it left out.
    pub(super) fn append(
        &self,
        file: Option<&str>,
        line: u64,
        error: &str,
        bytes: &[u8],
    ) -> anyhow::Result<()> {
        let text = str::from_utf8(bytes).ok();
        let text_base64 = text.is_none().then(|| BASE64_STANDARD.encode(bytes));
        let mut json = serde_json::to_vec(&RejectedRecord { line, file, error, text, text_base64 })?;
        json.push(b'\n');
        self.write_with(|mut file| {
            let length = file.metadata()?.len();
            // A full disk must not leave half a line, to which the resumed load would append.
            file.write_all(&json).inspect_err(|_| drop(file.set_len(length)))
        })
    }

    pub(super) fn sync(&self) -> anyhow::Result<()> {
        self.write_with(|file| if self.is_regular { file.sync_data() } else { Ok(()) })
    }

    /// The cause becomes text: commands take a closed pipe for a normal end, but here it loses records.
    fn write_with(&self, write: impl FnOnce(&File) -> io::Result<()>) -> anyhow::Result<()> {
        write(&self.file).map_err(|error| {
            anyhow::anyhow!("could not write rejected records to {}: {error}", self.path.display())
        })
    }
}
