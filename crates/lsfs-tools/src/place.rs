//! What lies at a path: a directory of a kind that we know, or a file.

use std::io;
use std::path::Path;

use anyhow::{Context, bail};

use crate::kinds::{self, Kind};

/// What a path leads to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    /// A directory of this kind.
    Directory(&'static Kind),
    /// A file.
    File,
}

/// Looks what lies at `path`.
///
/// # Errors
/// If nothing does, or nothing of ours; the message says what to do.
pub fn look(path: &Path) -> anyhow::Result<Place> {
    let shown = path.display();
    let metadata = match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!(
                "{shown} does not exist; check the path, or begin a record stream there with: lsfs record {shown}"
            )
        }
        other => other.with_context(|| format!("could not look at {shown}"))?,
    };
    if !metadata.is_dir() {
        return Ok(Place::File);
    }
    if let Some(kind) = kinds::of(path)? {
        return Ok(Place::Directory(kind));
    }
    match lsfs::io::volume::first_entry(path).with_context(|| format!("could not list {shown}"))? {
        Some(entry) => bail!(
            "{shown} holds {}, and nothing that lsfs, kvs or a Raft log has written; name their directory itself",
            entry.display()
        ),
        None => bail!("{shown} is empty; begin a record stream in it with: lsfs record {shown}"),
    }
}

/// For a command that may create the directory: refuses one of another kind. What is missing or foreign passes: the engine
/// creates the one and refuses the other.
pub fn refuse_other(path: &Path, wanted: &Kind) -> anyhow::Result<()> {
    match path.exists() {
        true => look(path).map_or(Ok(()), |place| place.expect(path, wanted)),
        false => Ok(()),
    }
}

/// For a command that drops or repairs records: refuses a part of a Raft log. Only the whole knows that a node which has lost an entry
/// or a vote must not take part in elections.
pub fn refuse_part(path: &Path) -> anyhow::Result<()> {
    let whole = path.canonicalize().with_context(|| format!("could not look at {}", path.display()))?;
    let is_log = |dir: &&Path| kinds::of(dir).is_ok_and(|kind| kind == Some(&kinds::RAFT_LOG));
    match whole.parent().filter(|_| whole.ends_with("entries") || whole.ends_with("state")).filter(is_log) {
        Some(log) => bail!(
            "{} is part of a Raft log; if that is damaged, use: lsfs repair {}",
            path.display(),
            log.display()
        ),
        None => Ok(()),
    }
}

/// For a command that needs a directory of this kind.
pub fn require(path: &Path, wanted: &Kind) -> anyhow::Result<()> {
    look(path)?.expect(path, wanted)
}

impl Place {
    /// Refuses another kind, with the command that shows what is there.
    fn expect(self, path: &Path, wanted: &Kind) -> anyhow::Result<()> {
        match self {
            Place::Directory(found) if found != wanted => {
                let (shown, look_into) = (path.display(), found.look_into(path));
                let (found, wanted) = (found.name, wanted.name);
                bail!(
                    "{shown} is a {found}, not a {wanted}; choose another directory, or look at it with: {look_into}"
                )
            }
            Place::File => bail!("{} is a file, not a directory", path.display()),
            Place::Directory(_) => Ok(()),
        }
    }
}
