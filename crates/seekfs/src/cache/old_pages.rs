//! Pages as earlier caches have kept them: one file for each. They are read, never written, and left where they are.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::layout::FileHash;
use crate::manifest::{File, crc32c};

/// A directory with such files.
pub(crate) struct OldPages(PathBuf);

/// Where a page is: the hash of what it belongs to, cut into folders.
fn place(namespace: &str, path: &str, file_hash: &str, page: u32) -> PathBuf {
    let owner = format!("{namespace}|{path}|{file_hash}|");
    let name = FileHash::of(&[owner.as_bytes(), &page.to_le_bytes()].concat()).to_string();
    Path::new(&name[..2]).join(&name[2..4]).join(format!("{}.slab", &name[4..]))
}

impl OldPages {
    /// `None` if there are no such files.
    pub(crate) fn open(dir: &Path) -> Option<OldPages> {
        let is_folder = |name: &str| name.len() == 2 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut names =
            std::fs::read_dir(dir).ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names.any(|name| is_folder(&name)).then(|| OldPages(dir.to_path_buf()))
    }

    /// Where a page may be. Some have named the kind of the hash.
    fn places(&self, namespace: &str, file: &File, number: usize) -> [PathBuf; 2] {
        let hashes = [file.hash.to_string(), format!("{:?}", file.hash)];
        hashes.map(|hash| self.0.join(place(namespace, &file.path, &hash, number as u32)))
    }

    /// Whether a page seems to be there.
    pub(crate) fn has(&self, namespace: &str, file: &File, number: usize) -> bool {
        self.places(namespace, file, number).iter().any(|path| path.exists())
    }

    /// A page with the bytes that it should have.
    pub(crate) async fn read(&self, namespace: &str, file: &File, number: usize) -> Option<Bytes> {
        let (page, places) = (file.pages[number], self.places(namespace, file, number));
        let read = move || {
            let bytes = places.iter().find_map(|path| std::fs::read(path).ok())?;
            (bytes.len() == page.len as usize && crc32c(&bytes) == page.crc32c).then(|| bytes.into())
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_where_others_have_put_it() {
        // printf 'ns|a/b|00|\x01\0\0\0' | sha256sum
        let found = place("ns", "a/b", "00", 1);
        assert_eq!(
            found.to_str().unwrap(),
            "6f/a9/2010a4e607eab07fd693e13ed8600466de30235524bd06884936f164904f.slab"
        );
    }
}
