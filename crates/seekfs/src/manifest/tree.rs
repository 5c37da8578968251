//! All files of a version, also of one that is only a change.

use std::ops::Bound;
use std::sync::Arc;

use super::{Annex, File, Folders, Manifest, ManifestFault, folders, is_below};

/// The files of a version: those of its manifest, and those of the parent that it has not changed.
#[derive(Clone, Debug)]
pub struct Tree {
    own: Arc<Manifest>,
    parent: Option<Arc<Manifest>>,
    /// That of its own manifest, and that of the complete one.
    annexes: [Arc<Annex>; 2],
}

/// A line of a listing: a file, or a folder that stands for all files in it.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The path of the file, or that of the folder with the delimiter at its end.
    pub name: &'a str,
    /// The file, or the first one in the folder.
    pub file: &'a File,
    /// Which of both it is.
    pub is_folder: bool,
}

impl<'a> Entry<'a> {
    /// The entry under which a file is listed. `None` if it does not begin with the prefix.
    pub fn of(file: &'a File, prefix: &str, delimiter: &str) -> Option<Entry<'a>> {
        let rest = file.path.strip_prefix(prefix)?;
        let end = rest.find(delimiter).filter(|_| !delimiter.is_empty());
        let name = end.map_or(&*file.path, |end| &file.path[..prefix.len() + end + delimiter.len()]);
        Some(Entry { name, file, is_folder: end.is_some() })
    }
}

impl Tree {
    /// The permissions of a folder for which none are recorded.
    pub const FOLDER_MODE: u32 = 0o755;

    /// Puts a manifest and its parent together.
    ///
    /// # Errors
    /// If the parent is a change itself, or a file of one has the name of a folder of the other.
    pub fn new(own: Arc<Manifest>, parent: Option<Arc<Manifest>>) -> Result<Tree, ManifestFault> {
        let tree = Tree { own, parent, annexes: Default::default() };
        let Some(parent) = &tree.parent else { return Ok(tree) };
        if parent.parent.is_some() {
            return Err(ManifestFault::ParentIsChange(parent.version));
        }
        for file in &tree.own.files {
            if let Some(folder) = folders(&file.path).find(|folder| tree.file(folder).is_some()) {
                return Err(ManifestFault::Folder(folder.to_string()));
            }
            let below = format!("{}/", file.path);
            if tree.files_from(&below).next().is_some_and(|next| is_below(&next.path, &file.path)) {
                return Err(ManifestFault::Folder(file.path.to_string()));
            }
        }
        Ok(tree)
    }

    /// The manifest of the version.
    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.own
    }

    /// The complete manifest that the version is made of.
    pub(crate) fn complete(&self) -> &Arc<Manifest> {
        self.parent.as_ref().unwrap_or(&self.own)
    }

    /// A manifest as it was stored, on top of its parent.
    pub(crate) fn stored(
        (own, annex): (Manifest, Annex),
        parent: Option<Tree>,
    ) -> Result<Tree, ManifestFault> {
        let annex = Arc::new(annex);
        let of_complete = Arc::clone(parent.as_ref().map_or(&annex, |parent| &parent.annexes[0]));
        Ok(Tree {
            annexes: [annex, of_complete],
            ..Tree::new(Arc::new(own), parent.map(|parent| parent.own))?
        })
    }

    /// The version that the complete manifest is by itself.
    pub(crate) fn of_complete(&self) -> Tree {
        Tree {
            own: Arc::clone(self.complete()),
            parent: None,
            annexes: [&self.annexes[1]; 2].map(Arc::clone),
        }
    }

    /// What has changed since that one; `None` for a path that is gone.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&str, Option<&File>)> {
        self.parent.iter().flat_map(|_| {
            let gone = self.own.tombstones.iter().map(|path| (path.as_str(), None));
            gone.chain(self.own.files.iter().map(|file| (&*file.path, Some(file))))
        })
    }

    /// Replaces its manifests by equal ones of another tree, so that each is in memory once.
    pub(crate) fn share_manifests(&mut self, other: &Tree) {
        for ours in std::iter::once(&mut self.own).chain(self.parent.as_mut()) {
            for theirs in [&other.own, other.complete()] {
                if !Arc::ptr_eq(&*ours, theirs) && **ours == **theirs {
                    *ours = Arc::clone(theirs);
                }
            }
        }
    }

    /// The second since 1970 at which a path got its bytes, if its manifest says so.
    pub(crate) fn published(&self, path: &str) -> Option<i64> {
        let number = self.number_of(path)?;
        let (annex, at) = number.checked_sub(self.own.files.len()).map_or((0, number), |at| (1, at));
        self.annexes[annex].published.get(at).copied().filter(|second| *second > 0)
    }

    /// When the path of a file got these bytes, in milliseconds since 1970. It moves forward by at least a second whenever they
    /// change, whatever time the file itself has. For a file that 0.1 has published, it is that time.
    pub fn published_ms(&self, file: &File) -> Option<i64> {
        let recorded = self.published(&file.path).map(|second| second.saturating_mul(1000));
        recorded.or(file.mtime_ms).or_else(|| self.own.created_ms())
    }

    fn folders(&self) -> Option<&Folders> {
        self.annexes.iter().find_map(|annex| annex.folders.as_ref())
    }

    /// The folders that are empty or have unusual permissions, as far as they begin with a prefix: their paths, which end with a
    /// slash, and their permissions.
    pub fn recorded_folders<'a, 'b>(
        &'a self,
        prefix: &'b str,
    ) -> impl Iterator<Item = (&'a str, u32)> + use<'a, 'b> {
        let from = self.folders().map(|all| all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)));
        let below = from.into_iter().flatten().take_while(move |(path, _)| path.starts_with(prefix));
        // A file that is published later takes the place of an empty folder.
        let there = below.filter(|(path, _)| folders(path).all(|folder| self.file(folder).is_none()));
        there.map(|(path, mode)| (&**path, mode & 0o777))
    }

    /// Whether there is a folder, as in `a/b/`.
    pub fn has_folder(&self, path: &str) -> bool {
        self.list(path, "", "").next().is_some() || self.recorded_folders(path).next().is_some()
    }

    /// The permissions of a folder, as in `a/b/`.
    pub fn folder_mode(&self, path: &str) -> u32 {
        self.folders().and_then(|all| all.get(path)).map_or(Tree::FOLDER_MODE, |mode| mode & 0o777)
    }

    /// The file with this path.
    pub fn file(&self, path: &str) -> Option<&File> {
        let of_parent = || self.parent.as_ref()?.find(path).filter(|_| !self.own.is_deleted(path));
        self.own.find(path).or_else(of_parent)
    }

    /// The last file whose path is this one or comes before it.
    pub fn floor(&self, path: &str) -> Option<&File> {
        let until = |manifest: &'_ Manifest| manifest.files.partition_point(|file| *file.path <= *path);
        let own = self.own.files[..until(&self.own)].last();
        let inherited = self.parent.as_deref().map_or(&[][..], |parent| &parent.files[..until(parent)]);
        let mut later = inherited.iter().rev().take_while(|file| own.is_none_or(|own| file.path > own.path));
        later.find(|file| !self.own.is_deleted(&file.path)).or(own)
    }

    /// The files from a path on, in their order.
    pub fn files_from(&self, path: &str) -> impl Iterator<Item = &File> + use<'_> {
        self.files_past(path, false)
    }

    /// What begins with a prefix and comes after a name, in the order of names. Paths that have the delimiter after the prefix are
    /// one folder, which costs no more than a file.
    pub fn list<'a, 'b>(
        &'a self,
        prefix: &'b str,
        delimiter: &'b str,
        after: &'b str,
    ) -> impl Iterator<Item = Entry<'a>> + use<'a, 'b> {
        let mut files = self.files_past(after.max(prefix), false);
        let entries = std::iter::from_fn(move || {
            let entry = Entry::of(files.next()?, prefix, delimiter)?;
            if entry.is_folder {
                files = self.files_past(entry.name, true);
            }
            Some(entry)
        });
        entries.filter(move |entry| entry.name > after)
    }

    /// A number for a file of this version, by which [`Tree::numbered`] finds it again.
    pub fn number_of(&self, path: &str) -> Option<usize> {
        let of_parent = || Some(self.own.files.len() + self.parent.as_ref()?.position(path)?);
        self.own.position(path).or_else(of_parent)
    }

    /// The file with a number of [`Tree::number_of`].
    pub fn numbered(&self, number: usize) -> Option<&File> {
        let of_parent = || self.parent.as_ref()?.files.get(number - self.own.files.len());
        self.own.files.get(number).or_else(of_parent)
    }

    /// The files from a path on, or after all that begin with it.
    fn files_past<'a>(&'a self, path: &str, skips_prefix: bool) -> impl Iterator<Item = &'a File> + use<'a> {
        let is_before = |file: &File| *file.path < *path || skips_prefix && file.path.starts_with(path);
        let from = |manifest: &'_ Manifest| manifest.files.partition_point(is_before);
        let mut own = self.own.files[from(&self.own)..].iter().peekable();
        let inherited = self.parent.as_deref().map_or(&[][..], |parent| &parent.files[from(parent)..]);
        let is_kept = |file: &&File| !self.own.is_deleted(&file.path) && self.own.find(&file.path).is_none();
        let mut inherited = inherited.iter().filter(is_kept).peekable();
        std::iter::from_fn(move || match (own.peek(), inherited.peek()) {
            (Some(first), Some(other)) if other.path < first.path => inherited.next(),
            (Some(_), _) => own.next(),
            (None, _) => inherited.next(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::layout::{FileHash, Version};

    fn file(path: &str, size: u64) -> File {
        File {
            path: path.into(),
            size,
            hash: FileHash([0; 32]),
            pages: Arc::default(),
            key: None,
            has_checksums: false,
            etag: None,
            mode: None,
            mtime_ms: None,
        }
    }

    fn manifest(
        version: u64,
        files: &[(&str, u64)],
        tombstones: &[&str],
        parent: Option<u64>,
    ) -> Arc<Manifest> {
        Arc::new(Manifest {
            version: Version(version),
            files: files.iter().map(|(path, size)| file(path, *size)).collect(),
            parent: parent.map(Version),
            tombstones: tombstones.iter().map(ToString::to_string).collect(),
            created_at: None,
            follows: None,
            namespace_id: None,
        })
    }

    #[test]
    fn a_file_and_a_folder_of_one_name_are_refused_also_across_versions() {
        let parent = || Some(manifest(1, &[("a", 0), ("b/c", 0)], &[], None));
        let change = |files: &[(&str, u64)], gone: &[&str]| {
            Tree::new(manifest(2, files, gone, Some(1)), parent())
                .map(drop)
                .map_err(|fault| fault.to_string())
        };
        assert!(change(&[("a/x", 0)], &[]).unwrap_err().contains("a is a file"));
        assert!(change(&[("b", 0)], &[]).unwrap_err().contains("b is a file"));
        assert_eq!(change(&[("a/x", 0), ("b", 0)], &["a", "b/c"]), Ok(()));
        let grandchild = Tree::new(manifest(3, &[], &[], Some(2)), Some(manifest(2, &[], &[], Some(1))));
        assert!(matches!(grandchild, Err(ManifestFault::ParentIsChange(Version(2)))));
    }

    #[test]
    fn only_equal_manifests_are_shared() {
        let tree = |size: u64| {
            let parent = manifest(1, &[("a", 0)], &[], None);
            Tree::new(manifest(2, &[("b", size)], &[], Some(1)), Some(parent)).unwrap()
        };
        for size in [0, 1] {
            let (mut ours, theirs) = (tree(0), tree(size));
            ours.share_manifests(&theirs);
            assert!(Arc::ptr_eq(ours.complete(), theirs.complete()));
            assert_eq!(Arc::ptr_eq(ours.manifest(), theirs.manifest()), size == 0);
        }
    }

    proptest! {
        /// Looking through a change is like looking at one sorted list.
        #[test]
        fn a_change_and_its_parent_are_one(
            parent in proptest::collection::btree_map("[a-d]{1,3}", 0..100u64, 0..20),
            changed in proptest::collection::btree_map("[a-d]{1,3}", proptest::option::of(0..100u64), 0..20),
            asked in "[a-d]{1,3}",
            (prefix, delimiter, after) in ("[a-d]?", "[a-d]{0,2}", "[a-d]{0,3}"),
        ) {
            let mut expected: BTreeMap<&str, u64> = parent.iter().map(|(path, size)| (path.as_str(), *size)).collect();
            for (path, change) in &changed {
                match change {
                    Some(size) => drop(expected.insert(path, *size)),
                    None => drop(expected.remove(path.as_str())),
                }
            }
            let files: Vec<(&str, u64)> = parent.iter().map(|(path, size)| (path.as_str(), *size)).collect();
            let complete = manifest(1, &files, &[], None);
            let own: Vec<(&str, u64)> =
                changed.iter().filter_map(|(path, size)| Some((path.as_str(), (*size)?))).collect();
            let gone: Vec<&str> = changed.iter().filter(|(_, size)| size.is_none()).map(|(path, _)| path.as_str()).collect();
            let tree = Tree::new(manifest(2, &own, &gone, Some(1)), Some(complete)).unwrap();

            let seen = |file: &File| (file.path.to_string(), file.size);
            let of = |(path, size): (&&str, &u64)| (path.to_string(), *size);
            prop_assert_eq!(tree.file(&asked).map(seen), expected.get_key_value(asked.as_str()).map(of));
            prop_assert_eq!(tree.floor(&asked).map(seen), expected.range(..=asked.as_str()).next_back().map(of));
            let from: Vec<_> = tree.files_from(&asked).map(seen).collect();
            prop_assert_eq!(from, expected.range(asked.as_str()..).map(of).collect::<Vec<_>>());

            let name_of = |path: &&str| {
                let rest = path.strip_prefix(&prefix)?;
                let folder = rest.split_once(&delimiter).filter(|_| !delimiter.is_empty());
                Some(folder.map_or(path.to_string(), |(name, _)| format!("{prefix}{name}{delimiter}")))
            };
            let mut names: Vec<String> = expected.keys().filter_map(name_of).filter(|name| *name > after).collect();
            names.dedup();
            let listed: Vec<Entry<'_>> = tree.list(&prefix, &delimiter, &after).collect();
            prop_assert_eq!(listed.iter().map(|entry| entry.name).collect::<Vec<_>>(), names);
            for Entry { file, .. } in listed {
                prop_assert_eq!(tree.numbered(tree.number_of(&file.path).unwrap()), Some(file));
            }
        }
    }
}
