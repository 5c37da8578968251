//! The backup of a node's own object store. Objects are written once, before anything names them, and the node collects none while
//! the directory is locked. So a copy is whole if it has the heads and pins from before it began.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use lsfs_terminal::progress;
use proglog::tier::NAMESPACE;
use seekfs::Namespace;
use seekfs::store::Directory;

use super::{Progress, plain};
use crate::exit::DamageFound;

/// The objects that name versions, by their keys.
pub(super) struct Heads {
    store: PathBuf,
    objects: BTreeMap<PathBuf, Vec<u8>>,
    /// The directory with its shared lock, if the node has one.
    _lock: Option<fs::File>,
}

impl Heads {
    /// Reads them, but for namespaces that are being deleted.
    pub(super) fn of(store: &Path) -> anyhow::Result<Heads> {
        let lock = plain::if_there(store, fs::File::open(store))?;
        if let Some(Err(error)) = lock.as_ref().map(fs::File::lock_shared) {
            tracing::warn!(%error, "{} cannot be locked, so the backup may fail if records are deleted meanwhile", store.display());
        }
        let mut objects = BTreeMap::new();
        for folder in folders(store)?.iter().filter(|folder| !store.join(folder).join("deleting").exists()) {
            for key in keys(store, folder)? {
                let path = store.join(&key);
                objects.extend(plain::if_there(&path, fs::read(&path))?.map(|bytes| (key, bytes)));
            }
        }
        Ok(Heads { store: store.to_path_buf(), objects, _lock: lock })
    }

    /// Whether there is a namespace of tables. Its name depends on `--store-namespace`, which a directory does not tell.
    pub(super) fn has_tables(&self) -> bool {
        let mut names = self.objects.keys().filter_map(|key| key.iter().nth(1)?.to_str());
        names.any(|name| name == "tables" || name.ends_with("-tables"))
    }

    /// Copies the store with these heads. Those that are deleted meanwhile are left out, since their objects may be.
    pub(super) fn copy_store(&self, to: &Path, progress: Progress<'_>) -> anyhow::Result<()> {
        plain::copy_volume(&self.store, to, progress)?;
        let now = Heads::of(&self.store)?;
        for folder in folders(to)? {
            for key in keys(to, &folder)? {
                let path = to.join(&key);
                match self.objects.get(&key).filter(|_| now.objects.contains_key(&key)) {
                    Some(bytes) => {
                        fs::write(&path, bytes)
                            .with_context(|| format!("could not write {}", path.display()))?;
                        plain::sync(&path)?;
                    }
                    None => plain::remove(&path)?,
                }
            }
            plain::sync(&to.join(&folder))?;
        }
        Ok(())
    }
}

/// The folders of the namespaces, from the store on.
fn folders(store: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let all = Path::new("namespaces");
    let folders = plain::list(&store.join(all))?.into_iter().map(|name| all.join(name));
    Ok(folders.filter(|folder| store.join(folder).is_dir()).collect())
}

/// The keys of a namespace's pins and head.
fn keys(store: &Path, folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let pins = folder.join("pins");
    let names = plain::list(&store.join(&pins))?;
    Ok(names.into_iter().map(|name| pins.join(name)).chain([folder.join("HEAD")]).collect())
}

/// Reads the files of the present version of each namespace.
pub(super) fn verify_published(dir: &Path, has_read_topics: bool) -> anyhow::Result<()> {
    if !dir.is_dir() {
        return Ok(());
    }
    let store = Arc::new(Directory::new(dir));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let names = runtime.block_on(seekfs::namespaces(&*store))?;
    for name in names.iter().filter(|name| !has_read_topics || name.as_str() != NAMESPACE) {
        match runtime.block_on(read_files(&Namespace::new(store.clone(), name)?)) {
            Err(error)
                if error.is_damage()
                    || matches!(error, seekfs::Error::Manifest { .. } | seekfs::Error::NotFound(_)) =>
            {
                return Err(
                    DamageFound(format!("{error}; check it with: lsfs seekfs verify --ns {name}")).into()
                );
            }
            read => read?,
        }
    }
    Ok(())
}

async fn read_files(namespace: &Namespace) -> seekfs::Result<()> {
    let Some(head) = namespace.head().await? else { return Ok(()) };
    let tree = namespace.tree(head.version).await?;
    let bar = progress::bar("verifying files", tree.files_from("").map(|file| file.size).sum());
    for file in tree.files_from("") {
        namespace.read_back(file).await?;
        bar.inc(file.size);
    }
    bar.finish_and_clear();
    Ok(())
}
