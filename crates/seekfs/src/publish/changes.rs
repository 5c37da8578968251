//! What a new version changes, and the manifest that comes of it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::chance::random;
use crate::error::{Error, Result};
use crate::layout::Version;
use crate::manifest::{Draft, File, Folders, Manifest, Tree, folders};

/// A change with this many paths, or a hundredth of all files if that is more, becomes a complete manifest.
const CHANGED_MAX: usize = 1000;
const CHANGED_PART: usize = 100;

/// What a new version changes.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    paths: BTreeMap<Box<str>, Option<Arc<File>>>,
    /// Their permissions, or `None` for those that are no longer recorded.
    pub(super) folders: BTreeMap<Box<str>, Option<u32>>,
    is_complete: bool,
}

impl Changes {
    /// Adds a file, or replaces it.
    pub fn put(&mut self, file: File) {
        self.put_shared(Arc::new(file));
    }

    pub(super) fn put_shared(&mut self, file: Arc<File>) {
        self.paths.insert(file.path.clone(), Some(file));
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &File> {
        self.paths.values().filter_map(Option::as_deref)
    }

    /// What makes the present version show the same as an older one.
    pub(super) fn back_to(old: &Tree, present: &Tree) -> Changes {
        let mut changes = Changes::default();
        for file in present.files_from("").filter(|file| old.file(&file.path).is_none()) {
            changes.remove(&file.path);
        }
        for file in old.files_from("") {
            match present.file(&file.path).filter(|here| here.hash == file.hash && here.adopted().is_none()) {
                Some(here) if here.is_same(file) => {}
                // The newer object stays: it may have replaced a damaged one.
                Some(here) => changes.put(File { mode: file.mode, mtime_ms: file.mtime_ms, ..here.clone() }),
                None => changes.put(file.clone()),
            }
        }
        changes.folders.extend(present.recorded_folders("").map(|(path, _)| (path.into(), None)));
        changes.folders.extend(old.recorded_folders("").map(|(path, mode)| (path.into(), Some(mode))));
        changes
    }

    /// Removes a file.
    pub fn remove(&mut self, path: &str) {
        self.paths.insert(path.into(), None);
    }

    /// Asks for a manifest that has no parent. Garbage collection keeps the files of a parent, also those that were removed since.
    pub fn make_complete(&mut self) {
        self.is_complete = true;
    }

    /// Whether a path is changed.
    pub fn has(&self, path: &str) -> bool {
        self.paths.contains_key(path)
    }

    /// Whether no path is changed.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// How many paths are changed.
    pub fn len(&self) -> usize {
        self.paths.len()
    }
}

fn are_same(one: Option<&File>, other: Option<&File>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.is_same(other),
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// Tells a namespace from another one that had its name before.
fn new_id() -> Option<String> {
    Some(format!("{:016x}", random()))
}

fn folders_of(tree: Option<&Tree>) -> Folders {
    tree.into_iter()
        .flat_map(|tree| tree.recorded_folders(""))
        .map(|(path, mode)| (path.into(), mode))
        .collect()
}

/// The changes of several callers, on top of the present version.
pub(super) struct Merged<'a> {
    present: Option<&'a Tree>,
    paths: BTreeMap<&'a str, Option<&'a File>>,
    folders: Folders,
    is_complete: bool,
}

impl<'a> Merged<'a> {
    pub(super) fn onto(present: Option<&'a Tree>) -> Merged<'a> {
        Merged { present, paths: BTreeMap::new(), folders: folders_of(present), is_complete: false }
    }

    /// Adds changes, unless somebody else has changed one of their paths since `base`.
    pub(super) fn add(&mut self, changes: &'a Changes, base: Option<&Tree>) -> Result<()> {
        self.check_conflicts(changes, base)?;
        self.check_folders(changes)?;
        self.paths.extend(changes.paths.iter().map(|(path, file)| (&**path, file.as_deref())));
        for (path, mode) in &changes.folders {
            match mode {
                Some(mode) => self.folders.insert(path.clone(), *mode),
                None => self.folders.remove(path),
            };
        }
        self.is_complete |= changes.is_complete;
        Ok(())
    }

    fn check_conflicts(&self, changes: &Changes, base: Option<&Tree>) -> Result<()> {
        let id = |tree: &Tree| tree.manifest().namespace_id.clone();
        if base.is_some_and(|base| self.present.map(id) != Some(id(base))) {
            return Err(Error::Deleted);
        }
        for (path, wanted) in &changes.paths {
            let (found, wanted) = (self.present.and_then(|tree| tree.file(path)), wanted.as_deref());
            let seen = base.map_or(found, |base| base.file(path));
            let is_free = are_same(found, seen) || are_same(found, wanted);
            // Of changes that come together, the first one counts.
            let is_taken = self.paths.get(&**path).is_some_and(|other| !are_same(*other, wanted));
            if !is_free || is_taken {
                let version = self.present.map_or(Version(0), |tree| tree.manifest().version);
                return Err(Error::Conflict { path: path.to_string(), version });
            }
        }
        Ok(())
    }

    /// Checks that no path would be a file and a folder.
    fn check_folders(&self, changes: &Changes) -> Result<()> {
        let is_file = |path: &str| {
            let changed = changes
                .paths
                .get(path)
                .map(Option::is_some)
                .or_else(|| self.paths.get(path).map(Option::is_some));
            changed.unwrap_or_else(|| self.present.is_some_and(|tree| tree.file(path).is_some()))
        };
        let new_folders = changes.folders.iter().filter(|(_, mode)| mode.is_some()).map(|(path, _)| path);
        let new_paths = changes.files().map(|file| &file.path).chain(new_folders);
        if let Some(folder) = new_paths.flat_map(|path| folders(path)).find(|folder| is_file(folder)) {
            return Err(Error::Folder(folder.to_string()));
        }
        for File { path, .. } in changes.files() {
            let below = format!("{path}/");
            let present =
                self.present.into_iter().flat_map(|tree| tree.list(&below, "", "")).map(|entry| entry.name);
            let merged = self
                .paths
                .range::<str, _>((Bound::Included(&*below), Bound::Unbounded))
                .map(|(path, _)| *path);
            if present.chain(merged.take_while(|path| path.starts_with(&below))).any(is_file) {
                return Err(Error::Folder(path.to_string()));
            }
        }
        Ok(())
    }

    /// The next manifest: a change of the last complete one, or complete itself. `None` if the present version has all of it.
    pub(super) fn draft(self) -> Option<Draft<'a>> {
        let Merged { present, mut paths, folders, is_complete } = self;
        paths.retain(|path, new| {
            let old = present.and_then(|tree| tree.file(path));
            // The same bytes may have been uploaded anew, to another place.
            !are_same(old, *new) || old.zip(*new).is_some_and(|(old, new)| !old.is_stored_as(new))
        });
        if present.is_some() && paths.is_empty() && !is_complete && folders == folders_of(present) {
            return None;
        }
        for (path, file) in present.into_iter().flat_map(Tree::changes) {
            paths.entry(path).or_insert(file);
        }
        let complete = present.map(Tree::complete);
        let parent = complete
            .filter(|base| !is_complete && paths.len() <= CHANGED_MAX.max(base.files.len() / CHANGED_PART));
        for file in complete.filter(|_| parent.is_none()).into_iter().flat_map(|base| &base.files) {
            paths.entry(&file.path).or_insert(Some(file));
        }
        let tombstones =
            paths.iter().filter(|(path, file)| file.is_none() && parent.is_some_and(|base| base.has(path)));
        let now = jiff::Timestamp::now();
        let head = Manifest {
            version: Version(0),
            parent: parent.map(|base| base.version),
            tombstones: tombstones.map(|(path, _)| path.to_string()).collect(),
            files: Vec::new(),
            created_at: Some(now.to_string()),
            follows: present.map(|tree| tree.manifest().version),
            namespace_id: present.map_or_else(new_id, |tree| tree.manifest().namespace_id.clone()),
        };
        let published = |file: &File| match present.and_then(|tree| Some((tree, tree.file(&file.path)?))) {
            Some((tree, old)) if old.hash == file.hash => tree.published(&file.path),
            // HTTP tells whole seconds, and the clock of the last publisher may be ahead.
            Some((tree, old)) => tree.published_ms(old).map(|ms| ms / 1000 + 1).max(Some(now.as_second())),
            None => Some(now.as_second()),
        };
        let inherited = folders_of(parent.and(present).map(Tree::of_complete).as_ref());
        let files = paths.into_values().flatten().map(|file| (file, published(file))).collect();
        Some(Draft { head, files, folders: (folders != inherited).then_some(folders) })
    }
}
