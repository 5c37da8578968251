//! Where the hashes of published files are kept: one file for each source, in the user's cache. Without it, files are read again.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use seekfs::layout::FileHash;
use seekfs::publish::KnownHashes;

/// The file of a source that was not published for this long is removed.
const KEPT_FOR: Duration = Duration::from_secs(90 * 24 * 60 * 60);

pub(super) fn directory() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    Some(named.or_else(|| Some(std::env::home_dir()?.join(".cache")))?.join("lsfs/hashes"))
}

fn name_of(source: &Path) -> String {
    FileHash::of(source.as_os_str().as_encoded_bytes()).to_string()
}

pub(super) fn load(source: &Path) -> KnownHashes {
    KnownHashes::decode(
        &directory().and_then(|dir| fs::read(dir.join(name_of(source))).ok()).unwrap_or_default(),
    )
}

pub(super) fn save(source: &Path, known: KnownHashes) -> io::Result<()> {
    let dir = directory().ok_or(io::ErrorKind::NotFound)?;
    fs::create_dir_all(&dir)?;
    let mut file = tempfile::NamedTempFile::new_in(&dir)?;
    file.write_all(&known.encode())?;
    file.persist(dir.join(name_of(source)))?;
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > KEPT_FOR) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
