//! Where a backup goes. It grows in a folder there, and no command takes the destination for a node until it is whole.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use anyhow::Context;
use lsfs::Env;

use super::{IDENTITY, plain};
use crate::exit::WrongUsage;

const UNFINISHED_DIR: &str = "unfinished";

/// A directory that was empty. What is unfinished there is removed when this is dropped.
pub(super) struct Destination {
    dir: PathBuf,
    workplace: PathBuf,
}

impl Destination {
    /// Takes a new or empty directory outside the source, and closes it to other users.
    pub(super) fn claim(source: &Path, named: &Path) -> anyhow::Result<Destination> {
        let shown = named.display();
        let failed = || format!("could not create a backup in {shown}");
        let dir = resolved(named).with_context(failed)?;
        // A folder of the node may be a link to another disk.
        let mut own =
            plain::list(source)?.into_iter().map(|name| source.join(name)).chain([source.to_path_buf()]);
        if own.any(|own| own.canonicalize().is_ok_and(|own| dir.starts_with(own))) {
            let reason = format!("{shown} lies inside {}; choose a directory outside it", source.display());
            return Err(WrongUsage(reason).into());
        }
        if dir.exists() && (!dir.is_dir() || !plain::list(&dir)?.iter().all(lsfs::io::volume::is_harmless)) {
            return Err(WrongUsage(format!("{shown} is not an empty directory; choose a new one")).into());
        }
        Env::default().disk.create_dir_all(&dir).with_context(failed)?;
        fs::set_permissions(&dir, Permissions::from_mode(0o700)).with_context(failed)?;
        let workplace = dir.join(UNFINISHED_DIR);
        // Of two commands with one destination, one fails here.
        fs::create_dir(&workplace).with_context(failed)?;
        Ok(Destination { dir, workplace })
    }

    /// Where the copy is made.
    pub(super) fn workplace(&self) -> &Path {
        &self.workplace
    }

    /// Moves the copy into place. The identity goes last: without it, the rest is refused as foreign files.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        for name in plain::list(&self.workplace)?.iter().filter(|name| *name != IDENTITY) {
            fs::rename(self.workplace.join(name), self.dir.join(name))?;
        }
        plain::sync(&self.dir)?;
        fs::rename(self.workplace.join(IDENTITY), self.dir.join(IDENTITY))?;
        fs::remove_dir(&self.workplace)?;
        plain::sync(&self.dir)
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        let removed =
            plain::remove(&self.workplace.join(IDENTITY)).and_then(|()| plain::remove(&self.workplace));
        if let Err(error) = removed {
            eprintln!("lsfs: {error:#}");
        }
    }
}

/// A path without links and `..`, whose end need not exist.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let mut whole = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        if part == Component::ParentDir {
            whole.pop();
        } else {
            whole.push(part);
        }
        if whole.try_exists()? {
            whole = whole.canonicalize()?;
        }
    }
    Ok(whole)
}
