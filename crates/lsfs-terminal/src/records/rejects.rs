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

#[derive(Debug)]
pub(super) struct RejectsFile {
    pub(super) path: PathBuf,
    file: File,
    /// A pipe or a device can be neither truncated nor synced.
    is_regular: bool,
}

impl RejectsFile {
    /// Opens or creates the file, and leaves its content. An input, or a file with other content, is refused.
    pub(super) fn open<'a>(
        path: &Path,
        mut inputs: impl Iterator<Item = &'a Path>,
    ) -> anyhow::Result<RejectsFile> {
        let cannot_open = || format!("could not open {} for --rejects", path.display());
        let file = File::options().append(true).create(true).open(path).with_context(cannot_open)?;
        let own = file.metadata().with_context(cannot_open)?;
        if own.is_file() {
            let refusal = |why| WrongUsage(format!("--rejects {} {why}: name another file", path.display()));
            let is_same =
                |input| fs::metadata(input).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino()));
            ensure!(!inputs.any(is_same), refusal("is also the input"));
            let mut start = Vec::new();
            File::open(path)
                .and_then(|file| file.take(FIRST_BYTES.len() as u64).read_to_end(&mut start))
                .with_context(cannot_open)?;
            ensure!(FIRST_BYTES.starts_with(&start), refusal("would overwrite other data"));
        }
        Ok(RejectsFile { path: path.to_path_buf(), file, is_regular: own.is_file() })
    }

    pub(super) fn truncate(&self) -> anyhow::Result<()> {
        self.write_with(|file| if self.is_regular { file.set_len(0) } else { Ok(()) })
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
        self.write_with(|mut file| file.write_all(&json))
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
