use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Renames the directory of an open writer and opens another one at the old name. The first must go on in its own
/// directory, and must not touch anything in the other's. Dropping a writer closes it.
///
/// `root` is an empty directory on the real disk. Returns the new name of the first directory.
pub fn rename_under_writer<W>(root: &Path, open: impl Fn(&Path) -> W, work: impl Fn(&W)) -> PathBuf {
    let (dir, renamed) = (root.join("writer"), root.join("renamed"));
    let first = open(&dir);
    work(&first);
    fs::rename(&dir, &renamed).unwrap();
    let second = open(&dir);
    work(&second);
    drop(second);
    let before = files_below(&dir);
    work(&first);
    drop(first);
    let after = files_below(&dir);
    let names = |files: &BTreeMap<PathBuf, Vec<u8>>| files.keys().cloned().collect::<Vec<_>>();
    assert_eq!(
        names(&after),
        names(&before),
        "the first writer has changed names in the directory of the second"
    );
    assert!(after == before, "the first writer has changed files of the second");
    renamed
}

/// All files below a directory of the real disk, with their bytes.
pub fn files_below(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match path.is_dir() {
            true => files.append(&mut files_below(&path)),
            false => drop(files.insert(path.clone(), fs::read(&path).unwrap())),
        }
    }
    files
}
