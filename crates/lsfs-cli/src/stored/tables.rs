//! The files of a cluster's tables. They may be the only copy of their rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use lsfs_terminal::progress;
use proglog::tier::{StoreDamage, StoreVerified, Tier, TierError};
use seekfs::layout::{manifest_head_key, manifest_version_key};
use seekfs::manifest::{File, Tree};
use seekfs::{Error, Namespace};

/// Files that are read at the same time.
const AT_ONCE: usize = 4;

/// Reads each object of the present version once. `None` if there is no such namespace. One that is not this cluster's is not read.
pub(super) async fn verify(tier: &Arc<Tier>) -> anyhow::Result<Option<StoreVerified>> {
    let options = tier.options();
    let namespace = Namespace::new(Arc::clone(&options.reading.store), &options.namespace)?;
    let (name, mut found) = (namespace.name(), StoreVerified::default());
    let view = match tier.present().await {
        Ok(Some(view)) => view,
        Ok(None) => return Ok(None),
        Err(TierError::Foreign(_)) => return Ok(Some(found)),
        Err(error) => {
            found.damage.push(damaged_version(&namespace).await.ok_or(error)?);
            return Ok(Some(found));
        }
    };
    let objects = objects_of(view.tree(), name);
    let bar = progress::bar("verifying the tables", objects.values().map(|file| file.size).sum());
    let checks = stream::iter(objects.values()).map(|file| async {
        let damage = check(&namespace, file).await;
        bar.inc(file.size);
        damage.map(|damage| (file.size, damage))
    });
    let checked = checks.buffered(AT_ONCE).try_collect::<Vec<_>>().await;
    bar.finish_and_clear();
    for (bytes, damage) in checked? {
        match damage {
            Some(damage) => found.damage.push(damage),
            None => found.bytes += bytes,
        }
    }
    if !found.damage.is_empty() {
        // A running node may have replaced a file meanwhile, and collected its object.
        let now = tier.present().await?;
        let needed = BTreeSet::from_iter(now.iter().flat_map(|now| objects_of(now.tree(), name).into_keys()));
        found.damage.retain(|damage| needed.contains(&damage.object));
    }
    Ok(Some(found))
}

/// The damage of a store that lacks the namespace of these tables.
pub(super) fn lacking(namespace: &str, tables: &[String]) -> StoreDamage {
    let reason = format!("it is gone, and with it the tables of {:.300}", tables.join(", "));
    damage(namespace, manifest_head_key(namespace), 0, reason)
}

/// By the keys of their objects. A data file has a name in `data/`, and its lasting one in `files/`, which sorts later.
fn objects_of<'a>(version: &'a Tree, namespace: &str) -> BTreeMap<String, &'a File> {
    version.files_from("").map(|file| (file.key_in(namespace), file)).collect()
}

fn damage(namespace: &str, object: String, position: u64, reason: String) -> StoreDamage {
    StoreDamage { partition: namespace.to_string(), object, position, offsets: None, reason }
}

/// What is wrong with HEAD or its manifest, unless it is the store that fails.
async fn damaged_version(namespace: &Namespace) -> Option<StoreDamage> {
    let name = namespace.name();
    let (object, error) = match namespace.head().await {
        Ok(head) => {
            let version = head?.version;
            (manifest_version_key(name, version), namespace.tree(version).await.err()?)
        }
        Err(error) => (manifest_head_key(name), error),
    };
    let is_damage =
        error.is_damage() || matches!(error, Error::Manifest { .. } | Error::NotFound(_) | Error::Name(_));
    is_damage.then(|| damage(name, object, 0, format!("no table can be read: {error}")))
}

async fn check(namespace: &Namespace, file: &File) -> seekfs::Result<Option<StoreDamage>> {
    let read = match namespace.read_back(file).await {
        // An object that was cut looks like a connection that broke.
        Err(error) if !error.is_damage() => {
            Err(namespace.check(file).await.err().filter(Error::is_damage).unwrap_or(error))
        }
        read => read,
    };
    let (position, fault) = match read {
        Ok(hash) if hash == file.hash => return Ok(None),
        Ok(_) => (0, "has another hash"),
        Err(Error::Damaged { page, .. }) => (
            file.pages.get(page).map_or(file.size, |page| page.start),
            "was cut, or a checksum does not match",
        ),
        Err(error) if error.is_unreadable() => (0, "cannot be read from the disk"),
        Err(error) if error.is_damage() => (0, "is gone"),
        Err(error) => return Err(error),
    };
    let name = namespace.name();
    Ok(Some(damage(name, file.key_in(name), position, format!("the table file {} {fault}", file.path))))
}
