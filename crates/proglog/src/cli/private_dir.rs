//! Keeps other users out of a data directory that somebody else has created.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use lsfs::Env;
use lsfs::io::volume;
use lsfs_terminal::variables;
use proglog_node::node::{create_closed_dir, is_node};
use rustix::fs::{Mode, OFlags};
use rustix::process::{geteuid, umask};

use super::serve::ADDRESS_FILE;

const SETGID: u32 = 0o2000;
const STICKY: u32 = 0o1000;

/// Creates a private data directory, or makes the existing one private.
///
/// Where the directory itself must stay open, the umask of the process protects new files. It is left alone if the object
/// store is a directory elsewhere, which other users may read.
pub(super) fn prepare(dir: &Path, store_url: &str) -> anyhow::Result<()> {
    create_closed_dir(dir)?;
    // The node refuses any other directory, which must stay as it is.
    if !is_node(&Env::default(), dir)? && !matches!(volume::first_entry(dir), Ok(None)) {
        return Ok(());
    }
    if let Err(error) = restrict(dir) {
        tracing::warn!(dir = %dir.display(), %error, "could not make the data private; other users may read it");
    }
    let store = store_url.strip_prefix("file://").unwrap_or(store_url);
    let shares_store = !store.contains("://") && !Path::new(store).starts_with(std::path::absolute(dir)?);
    if !shares_store && let Some(bits) = unwanted_bits(dir.metadata()?.mode()) {
        let mask = Mode::from_raw_mode(bits as _);
        umask(umask(mask) | mask);
    }
    Ok(())
}

/// Closes a node's directory to other users. If it is another user's, or common like `/tmp`, closes what this user has in it.
pub(super) fn restrict(dir: &Path) -> io::Result<()> {
    let (about, user) = (dir.metadata()?, geteuid().as_raw());
    let Some(bits) = unwanted_bits(about.mode()) else { return Ok(()) };
    let closed = |mode: u32| Permissions::from_mode(mode & 0o7777 & !bits);
    if about.uid() == user
        && about.mode() & STICKY == 0
        && fs::set_permissions(dir, closed(about.mode())).is_ok()
    {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name == ADDRESS_FILE || volume::is_harmless(&name) {
            continue;
        }
        // Whoever can write here could put a link in place of the entry.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let Ok(file) = rustix::fs::open(dir.join(name), flags, Mode::empty()).map(File::from) else {
            continue;
        };
        let about = file.metadata()?;
        if about.uid() == user && about.mode() & bits != 0 {
            file.set_permissions(closed(about.mode()))?;
        }
    }
    Ok(())
}

/// The permissions to take away, if everybody has some. A group keeps those that it was given on purpose: more than
/// everybody has, or with setgid, as by Kubernetes' `fsGroup`.
fn unwanted_bits(mode: u32) -> Option<u32> {
    let (group, others) = ((mode >> 3) & 0o7, mode & 0o7);
    let is_for_group = group & !others != 0 || mode & SETGID != 0;
    (others != 0 && !variables::is_on("PROGLOG_KEEP_PERMISSIONS")).then_some(if is_for_group {
        0o007
    } else {
        0o077
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode_of(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn only_a_chosen_group_keeps_its_access() {
        let dir = tempfile::tempdir().unwrap();
        for (before, after) in
            [(0o755, 0o700), (0o777, 0o700), (0o750, 0o750), (0o775, 0o770), (0o2755, 0o2750)]
        {
            set_mode(dir.path(), before);
            restrict(dir.path()).unwrap();
            assert_eq!(mode_of(dir.path()), after, "{before:o}");
        }
    }

    #[test]
    fn a_common_directory_stays_open_and_links_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let paths = ["data", "data/meta", "data/.snapshot", "outside"].map(|name| root.path().join(name));
        for path in &paths {
            fs::create_dir(path).unwrap();
            set_mode(path, 0o755);
        }
        std::os::unix::fs::symlink(&paths[3], paths[0].join("link")).unwrap();
        set_mode(&paths[0], 0o1777);
        restrict(&paths[0]).unwrap();
        assert_eq!(paths.map(|path| mode_of(&path)), [0o1777, 0o700, 0o755, 0o755]);
    }

    #[test]
    fn a_directory_with_foreign_files_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis"), "x").unwrap();
        set_mode(dir.path(), 0o755);
        prepare(dir.path(), "s3://logs").unwrap();
        assert_eq!(mode_of(dir.path()), 0o755);
    }
}
