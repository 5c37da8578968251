//! What a new volume holds before anybody has stored data on it.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// None ends in `-NUMBER`, as the directory of a topic does.
const SYSTEM_DIRS: &[&str] = &[
    "#recycle",
    "#snapshot",
    "$RECYCLE.BIN",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trash",
    ".Trashes",
    ".ckpt",
    ".etc",
    ".fseventsd",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".trashcan",
    ".zfs",
    "@Recently-Snapshot",
    "@Recycle",
    "@eaDir",
    "System Volume Information",
    "lost+found",
    "~snapshot",
];
const HARMLESS_FILES: &[&str] = &[
    ".DS_Store",
    ".gitignore",
    ".gitkeep",
    ".keep",
    "Thumbs.db",
    "aquota.group",
    "aquota.user",
    "desktop.ini",
];

/// Whether file systems or file servers keep a directory of this name for themselves.
pub fn is_system_dir(name: impl AsRef<OsStr>) -> bool {
    name.as_ref().to_str().is_some_and(|name| SYSTEM_DIRS.contains(&name))
}

/// Whether a directory with this entry still counts as empty.
pub fn is_harmless(name: impl AsRef<OsStr>) -> bool {
    name.as_ref().to_str().is_some_and(|name| {
        is_system_dir(name)
            || HARMLESS_FILES.contains(&name)
            || name.starts_with(".Trash-")
            || name.starts_with(".nfs")
    })
}

/// An entry that keeps a directory from counting as empty.
pub fn first_entry(dir: &Path) -> io::Result<Option<OsString>> {
    let mut names = dir.read_dir()?.map(|entry| entry.map(|entry| entry.file_name()));
    names.find(|name| !name.as_ref().is_ok_and(is_harmless)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_not_taken_for_a_part_of_the_volume() {
        assert!([".snapshot", "lost+found", ".Trash-1000", ".gitkeep"].into_iter().all(is_harmless));
        assert!(!["snapshots", ".git", ".ssh", "thesis"].into_iter().any(is_harmless));
        assert!(![".Trash-1000", ".snapshot-1", ".nfs-2"].into_iter().any(is_system_dir));
    }
}
