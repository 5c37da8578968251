//! What `lsfs inspect`, `verify`, `repair` and `dump` know of directories and files. The Python package uses it, too.
//!
//! [`kinds`] has a row for each kind of directory, and [`place`] says what lies at a path. The other modules hold what was found, as
//! text and as JSON.

mod block_file;
pub mod inspected;
#[cfg(feature = "node")]
pub mod journal;
pub mod kinds;
mod other_file;
pub mod place;
pub mod planned;
pub mod report;
pub mod verified;

use std::path::Path;

use inspected::Inspected;
use kinds::Kind;
use place::Place;

/// How often a directory is looked at while its writer removes segments.
const LOOKS_MAX: usize = 20;

/// Describes what lies at a path, without a lock.
///
/// # Errors
/// If nothing of ours lies there, or it cannot be read.
pub fn inspect(path: &Path) -> anyhow::Result<Inspected> {
    if let Place::Directory(kind) = place::look(path)? {
        return inspect_directory(path, kind);
    }
    if let Some(inspected) = other_file::inspect(path)? {
        return Ok(inspected);
    }
    let report = inspected::of_file(path, &block_file::read(path)?);
    Inspected::of(&report, &report.health)
}

fn inspect_directory(dir: &Path, kind: &Kind) -> anyhow::Result<Inspected> {
    for _ in 1..LOOKS_MAX {
        match (kind.inspect)(dir) {
            Err(error) if matches!(error.downcast_ref(), Some(lsfs::Error::Gone { .. })) => {}
            other => return other,
        }
    }
    (kind.inspect)(dir)
}
