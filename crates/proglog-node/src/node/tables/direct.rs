//! `table.direct`: a copy of a table's Iceberg metadata as plain objects, which name the data files by their keys in the store.
//!
//! The copy follows from a listing and the present version alone, so any writer can complete what another one has begun.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use proglog_partition::tier::StoreOptions;
use proglog_table::{VERSION_HINT, relocate};

use super::Tables;
use super::error::{Fallible, TableError};

/// An object that shows a folder to be a copy. Nothing is written or removed in a folder with others but this one.
const MARKER: &str = "lsfs-table";
/// A file names only those of the kinds before it.
const KINDS: [&str; 4] = ["metadata/manifest-", "metadata/snap-", "metadata/v", VERSION_HINT];

fn kind_of(path: &str) -> Option<usize> {
    KINDS.iter().rposition(|kind| path.starts_with(kind))
}

/// What engines call the root of the store.
fn root_url(StoreOptions { url, .. }: &StoreOptions) -> String {
    let root = match url.split_once("://") {
        Some(("http" | "https", rest)) => {
            format!("s3://{}", rest.split_once('/').map_or("", |(_, bucket)| bucket))
        }
        Some(_) => url.clone(),
        None => format!("file://{}", std::path::absolute(url).unwrap_or_else(|_| url.into()).display()),
    };
    root.trim_end_matches('/').to_string()
}

/// The folder of a copy, and its objects with their sizes.
struct Mirror<'a> {
    store: &'a dyn ObjectStore,
    folder: String,
    objects: BTreeMap<String, u64>,
}

impl Mirror<'_> {
    fn key(&self, path: &str) -> Path {
        format!("{}/{path}", self.folder).into()
    }

    async fn put(&mut self, path: &str, bytes: Vec<u8>) -> Fallible<()> {
        let size = bytes.len() as u64;
        self.store.put(&self.key(path), bytes.into()).await?;
        self.objects.insert(path.to_string(), size);
        Ok(())
    }

    /// Removes metadata files, each before those that it names.
    async fn retain(&self, stays: impl Fn(&str) -> bool) -> Fallible<()> {
        let mut gone =
            Vec::from_iter(self.objects.keys().filter(|path| kind_of(path).is_some() && !stays(path)));
        gone.sort_by_key(|path| kind_of(path));
        for path in gone.into_iter().rev() {
            self.delete(path).await?;
        }
        Ok(())
    }

    async fn delete(&self, path: &str) -> Fallible<()> {
        match self.store.delete(&self.key(path)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

impl Tables {
    async fn list_mirror(&self, name: &str) -> Fallible<Mirror<'_>> {
        let store = &*self.store()?.options().writing.store;
        let folder = format!("{}iceberg/{name}", self.namespace.strip_suffix("tables").unwrap_or_default());
        let listed: Vec<_> = store.list(Some(&folder.as_str().into())).try_collect().await?;
        let objects = listed.iter().filter_map(|it| {
            Some((it.location.as_ref().strip_prefix(&folder)?.strip_prefix('/')?.to_string(), it.size))
        });
        Ok(Mirror { store, objects: objects.collect(), folder })
    }

    pub(super) async fn mirror(&self, name: &str) -> Fallible<()> {
        // The listing comes first: so the version has what a faster writer has copied, and none of that is removed.
        let (tier, mut mirror) = (self.store()?, self.list_mirror(name).await?);
        let Some(view) = tier.present().await? else { return Ok(()) };
        if mirror.objects.is_empty() {
            mirror.put(MARKER, b"This folder is written by lsfs.\n".to_vec()).await?;
        } else if !mirror.objects.contains_key(MARKER) {
            return Err(TableError::DirectFolderTaken(mirror.folder));
        }
        let (root, prefix) = (root_url(tier.options()), format!("{name}/"));
        let [from, to] = [format!("s3://{}/{name}", self.namespace), format!("{root}/{}", mirror.folder)];
        let files = view.tree().files_from(&prefix).map_while(|file| file.path.strip_prefix(&prefix));
        let mut paths = Vec::from_iter(files.filter(|path| kind_of(path).is_some()).map(str::to_string));
        paths.sort_by_key(|path| (kind_of(path), path.len()));
        for path in &paths {
            if mirror.objects.contains_key(path) && path != VERSION_HINT {
                continue;
            }
            let bytes =
                tier.whole(&view, &format!("{prefix}{path}"), |it| Ok::<_, String>(it.to_vec())).await?;
            let locate = |path: &str| match kind_of(path) {
                Some(_) => Some((format!("{to}/{path}"), *mirror.objects.get(path)?)),
                None => {
                    let file = view.tree().file(&format!("{prefix}{path}"))?;
                    Some((format!("{root}/{}", file.key_in(&self.namespace)), file.size))
                }
            };
            let relocated = relocate(path, &bytes.unwrap_or_default(), [&from, &to], &locate)?;
            mirror.put(path, relocated).await?;
        }
        mirror.retain(|path| view.tree().file(&format!("{prefix}{path}")).is_some()).await
    }

    pub(super) async fn remove_mirror(&self, name: &str) -> Fallible<()> {
        let mirror = self.list_mirror(name).await?;
        if mirror.objects.contains_key(MARKER) {
            mirror.retain(|_| false).await?;
            mirror.delete(MARKER).await?;
        }
        Ok(())
    }
}
