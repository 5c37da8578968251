//! Which read statistics a caller may see.

use std::collections::hash_map::{Entry, HashMap};

use seekfs::layout::FileHash;
use seekfs::{FileUse, SeekFs, View};

use crate::paths::Paths;

/// The first of these files that a caller may know of.
///
/// Statistics outlive their files, and do not say whose a file was. So a path that may have had another owner is named only for the
/// file that is there now, and not while the store fails to tell.
pub(super) async fn first_shown(
    fs: &SeekFs,
    paths: &Paths,
    files: &[(FileUse, FileHash)],
    most: usize,
) -> Vec<FileUse> {
    let (mut shown, mut heads) = (Vec::new(), HashMap::<&str, Option<View>>::new());
    for (file, hash) in files {
        let (namespace, path) = (file.namespace.as_str(), file.path.as_str());
        if shown.len() == most {
            break;
        }
        if !paths.shows(namespace, path) {
            continue;
        }
        if paths.may_hide(namespace, path) {
            let head = match heads.entry(namespace) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(fs.view(namespace, None).await.ok()),
            };
            let Some(head) = head else { continue };
            if !paths.open(namespace, head, path).await.is_ok_and(|present| present.about().hash == *hash) {
                continue;
            }
        }
        shown.push(file.clone());
    }
    shown
}
