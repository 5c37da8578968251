//! The objects below a prefix of a bucket, for `--adopt`.

use anyhow::ensure;
use futures_util::TryStreamExt;
use seekfs::Namespace;
use seekfs::manifest::Tree;
use seekfs::publish::BucketObject;
use seekfs::store::S3Url;

use super::selection::{SelectedFolder, Selection};
use crate::cli::exit::WrongUsage;

/// Selects them. `store` is the bucket and prefix with the namespaces, which are not the user's objects.
pub(super) async fn select(
    namespace: &Namespace,
    url: &S3Url,
    store: Option<&str>,
    selection: &mut Selection<'_, BucketObject>,
) -> anyhow::Result<()> {
    let own = store.and_then(|store| {
        Some(format!("{store}/namespaces/").strip_prefix(&format!("{}/", url.bucket))?.to_string())
    });
    if let Some(own) = own.as_ref().filter(|own| own.starts_with(&url.prefix)) {
        let reason = "the store lies among the objects to adopt; name a --store outside their prefix";
        ensure!(url.prefix.is_empty(), WrongUsage(reason.to_string()));
        tracing::warn!("{own} is left out: this command writes to it");
    }
    let (mut objects, mut markers) = (namespace.objects_below(url), Vec::new());
    while let Some(object) = objects.try_next().await? {
        let path = &object.key[url.prefix.len()..];
        // Consoles make an empty object for each folder.
        let marked = path.strip_suffix('/').filter(|_| object.size == 0);
        let is_excluded = path.match_indices('/').any(|(end, _)| selection.excludes(&path[..end], true))
            || selection.excludes(path, false)
            || own.as_ref().is_some_and(|own| object.key.starts_with(own));
        if path.is_empty() && object.size == 0 || is_excluded || !selection.admits(marked.unwrap_or(path))? {
            continue;
        }
        match marked {
            Some(_) => markers.push(path.to_string()),
            None => selection.files.push((path.into(), object)),
        }
    }
    markers.sort();
    let mut files = std::mem::take(&mut selection.files);
    files.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let has_files = |folder: &str| {
        files
            .get(files.partition_point(|(path, _)| **path < *folder))
            .is_some_and(|(path, _)| path.starts_with(folder))
    };
    let has_markers = |folder: &str| {
        markers
            .get(markers.partition_point(|path| **path < *folder))
            .is_some_and(|path| path.starts_with(folder))
    };
    let is_folder: Vec<bool> = files
        .iter()
        .map(|(path, _)| format!("{path}/"))
        .map(|path| has_files(&path) || has_markers(&path))
        .collect();
    let folder = |path: String| SelectedFolder { is_empty: !has_files(&path), path, mode: Tree::FOLDER_MODE };
    selection.folders = markers.into_iter().map(folder).collect();
    let mut is_folder = is_folder.into_iter();
    files.retain(|(path, object)| {
        let is_folder = is_folder.next() == Some(true);
        // Hadoop and older versions of s3fs mark a folder by an empty object without the slash.
        if is_folder && object.size > 0 {
            selection.refuse(
                path,
                "it is an object and also a folder, and a pattern that ends with / names only the folder",
            );
        }
        !is_folder
    });
    selection.files = files;
    Ok(())
}
