//! The records that a node has moved to its store, for `lsfs verify`.

use std::path::Path;

use lsfs::Env;
use lsfs_terminal::progress;
use lsfs_terminal::summary::counted;
use lsfs_tools::report::Damage;
use lsfs_tools::verified::Verified;
use proglog::cli::read_store;
use proglog::node::{files_of, only_stored};
use proglog::tier::{OWN_STORE_DIR, StoreOptions, TierError};

use crate::exit::WrongUsage;

/// Reads all records in a store, and looks there for those that have left the node. The store is the one that is named, else the node's
/// own. `None` if there is none.
pub(crate) fn verify(
    dir: &Path,
    url: Option<&str>,
    namespace: Option<&str>,
) -> anyhow::Result<Option<Verified>> {
    let (own, mut verified) = (dir.join(OWN_STORE_DIR), Verified::new(dir));
    let files = files_of(&Env::default(), dir)?;
    // Before the store is read: a node that runs goes on to give records up.
    let left = only_stored(&Env::default(), &files);
    if url.is_none() && !own.is_dir() {
        say_unread(left.len(), &own);
        return Ok(None);
    }
    let tier = read_store(url.unwrap_or(&own.display().to_string()), namespace, files.identity.as_ref())?;
    let StoreOptions { url: named, namespace, reading, .. } = tier.options();
    let present = match reading.threads.next().block_on(tier.present()) {
        // Somebody has published files under that name, or the node has missed a rescue.
        Err(TierError::Foreign(_)) if url.is_none() => None,
        present => present?,
    };
    let mut found = match present {
        Some(view) => {
            let bar = progress::bar(
                "verifying the object store",
                view.tree().files_from("").map(|file| file.size).sum(),
            );
            let found = reading.threads.next().block_on(tier.verify(&view, |bytes| bar.inc(bytes)));
            bar.finish_and_clear();
            found?
        }
        None if url.is_some() => {
            return Err(WrongUsage(format!("there is no namespace {namespace} in {named}")).into());
        }
        None => {
            say_unread(left.len(), &own);
            return Ok(None);
        }
    };
    let lacking: Vec<_> = left.into_iter().filter_map(|records| found.lacking(records)).collect();
    match url {
        Some(_) => found.damage.extend(lacking),
        // The folder may be left from before the node got another store.
        None => say_unread(lacking.len(), &own),
    }
    (verified.records, verified.stored_bytes) = (found.records, found.bytes);
    verified.damage = found.damage.into_iter().map(|damage| Damage::in_store(named, damage)).collect();
    Ok(Some(verified))
}

fn say_unread(partitions: usize, own: &Path) {
    if partitions > 0 {
        let (partitions, own) = (counted(partitions as u64, "partition"), own.display());
        eprintln!(
            "lsfs: tiered records of {partitions} were not read, since they are not in {own}; name their object store with --store"
        );
    }
}
