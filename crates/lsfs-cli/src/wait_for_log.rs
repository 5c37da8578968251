//! Waits for a log that nobody has begun yet, as `tail -F` waits for a file.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use lsfs::{Error, Reader};
use lsfs_terminal::output::{self, Output};
use lsfs_terminal::stop::StopRequest;
use lsfs_tools::kinds::{self, RECORD_STREAM};

/// What the wait came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waited {
    /// Something was there from the beginning.
    No,
    /// A writer has begun a log.
    UntilBegun,
    /// The command should end: somebody said so, or nobody reads its output any more.
    ToTheEnd,
}

const PAUSE: Duration = Duration::from_millis(20);
/// How often an unfinished stream is looked at, which is ten seconds. A writer takes milliseconds to create one; but one
/// of a newer format looks unfinished for ever.
const CREATION_LOOKS_MAX: u32 = 500;

/// Waits until there is a log in `dir`, or something else, which the caller refuses. Says once that it waits.
pub(crate) fn wait_for_log(dir: &Path, output: &Output, stop: &StopRequest) -> anyhow::Result<Waited> {
    let (mut waited, mut creation_looks) = (Waited::No, 0);
    loop {
        if is_vacant(dir)? {
            if waited == Waited::No {
                let found = if dir.exists() { "holds no records yet" } else { "does not exist yet" };
                let _closed =
                    writeln!(io::stderr(), "lsfs: {} {found}; waiting for its writer", dir.display());
            }
            waited = Waited::UntilBegun;
        } else if creation_looks < CREATION_LOOKS_MAX && is_being_created(dir)? {
            creation_looks += 1;
        } else {
            return Ok(waited);
        }
        if !output::sleep_while_read(output, stop, PAUSE).context(output::CANNOT_WRITE)? {
            return Ok(Waited::ToTheEnd);
        }
    }
}

/// Whether nothing is there yet, or only the first files of a writer, which do not tell what it writes.
pub(crate) fn is_vacant(dir: &Path) -> anyhow::Result<bool> {
    let cannot_look = || format!("could not look at {}", dir.display());
    if !dir.try_exists().with_context(cannot_look)? {
        return Ok(true);
    }
    if !dir.is_dir() || kinds::of(dir)?.is_some() {
        return Ok(false);
    }
    let mut entries = dir.read_dir().with_context(cannot_look)?;
    // A writer creates its lock before it takes it.
    let is_no_data = |name: std::ffi::OsString| name == "lock" || lsfs::io::volume::is_system_dir(name);
    let is_empty = entries.all(|entry| entry.is_ok_and(|entry| is_no_data(entry.file_name())));
    Ok(is_empty || kinds::writer_of(dir)?.is_some())
}

/// Whether a writer has made files of a record stream, but not yet its first manifest.
fn is_being_created(dir: &Path) -> anyhow::Result<bool> {
    Ok(dir.is_dir()
        && kinds::of(dir)?.is_some_and(|kind| *kind == RECORD_STREAM)
        && matches!(Reader::open(dir), Err(Error::NotFound { .. }))
        && kinds::writer_of(dir)?.is_some())
}
