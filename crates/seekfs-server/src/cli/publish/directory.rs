//! The files of a directory of this machine. Links are followed.

use std::fs::{self, DirEntry};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use lsfs::{Env, FinalData};
use seekfs::layout;

use super::selection::{SelectedFolder, Selection};

/// Whether a directory is that of a node, or its namespace in a store. Who could read its files would need no ACL, and have the S3
/// secrets of all users.
pub(super) fn is_node(dir: &Path) -> bool {
    dir.join("files").join(layout::CLUSTER_ID).is_dir()
        || dir.join("meta").is_dir() && FinalData::is_in(&Env::default(), &dir.join("node")).unwrap_or(false)
}

/// Selects files with their lengths. All directories are named by their paths without links.
pub(super) struct Walk<'a, 'b> {
    pub(super) selection: &'b mut Selection<'a, u64>,
    /// What this command writes to, the store above all. It is no part of the tree.
    pub(super) own: Vec<PathBuf>,
    /// The directories that lead to the present one.
    pub(super) entered: Vec<PathBuf>,
    /// Unreadable paths and invalid names are refused even so, since they may hold data.
    pub(super) skip_unsupported: bool,
}

impl Walk<'_, '_> {
    /// Adds what is in a directory, whose path in the source is `prefix`.
    pub(super) fn enter(&mut self, dir: &Path, prefix: &str) -> anyhow::Result<()> {
        self.entered.push(dir.to_path_buf());
        let entries = fs::read_dir(dir).map_err(|error| self.selection.refuse(dir, error));
        for entry in entries.into_iter().flatten() {
            match entry {
                Ok(entry) => self.add(&entry, prefix)?,
                Err(error) => self.selection.refuse(dir, error),
            }
        }
        self.entered.pop();
        Ok(())
    }

    fn add(&mut self, entry: &DirEntry, prefix: &str) -> anyhow::Result<()> {
        let (name, is_link) = (entry.file_name(), entry.file_type().is_ok_and(|kind| kind.is_symlink()));
        let path = format!("{prefix}{}", name.to_string_lossy());
        let real = if is_link { entry.path().canonicalize() } else { Ok(entry.path()) };
        let found = real.and_then(|real| Ok((real.metadata()?, real)));
        if self.selection.excludes(&path, found.as_ref().is_ok_and(|(about, _)| about.is_dir())) {
            return Ok(());
        }
        let reason = match found {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                self.selection.refuse(path, error);
                return Ok(());
            }
            Err(_) if is_link => "it is a link to nothing",
            Err(_) => "it was removed while the directory was read",
            Ok((_, real))
                if self.own.iter().any(|own| *own == real || own.starts_with(&real) && is_node(&real)) =>
            {
                tracing::warn!("{path} is left out: this command writes to it");
                return Ok(());
            }
            Ok((about, real))
                if is_link && real.ancestors().any(is_node) || about.is_dir() && is_node(&real) =>
            {
                "it belongs to the directory of a node, with its secrets"
            }
            Ok((_, real)) if is_link && self.entered.iter().any(|dir| dir.starts_with(&real)) => {
                "it is a link to a folder that it lies in, which is a loop"
            }
            Ok(_) if name.to_str().is_none() => {
                self.selection.refuse(path, "its name is not UTF-8");
                return Ok(());
            }
            Ok(_) if !self.selection.admits(&path)? => return Ok(()),
            Ok((about, real)) if about.is_dir() => {
                return self.add_folder(&real, path + "/", about.mode() & 0o777);
            }
            Ok((about, _)) if about.is_file() => {
                self.selection.files.push((path.into(), about.len()));
                return Ok(());
            }
            Ok(_) => "it is a socket, a pipe or a device",
        };
        if self.skip_unsupported {
            tracing::warn!("{path:?} is left out: {reason}");
        } else {
            self.selection.refuse(path, reason);
        }
        Ok(())
    }

    fn add_folder(&mut self, dir: &Path, path: String, mode: u32) -> anyhow::Result<()> {
        let count = |selection: &Selection<'_, u64>| selection.files.len() + selection.folders.len();
        let before = count(self.selection);
        self.enter(dir, &path)?;
        let is_empty = count(self.selection) == before;
        self.selection.folders.push(SelectedFolder { path, mode, is_empty });
        Ok(())
    }
}
