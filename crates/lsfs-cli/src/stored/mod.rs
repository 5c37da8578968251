//! What a node has in its store, for `lsfs verify`: the records that it has moved there, and its tables.

mod tables;

use std::path::Path;

use lsfs::Env;
use lsfs_terminal::progress;
use lsfs_terminal::summary::counted;
use lsfs_tools::report::Damage;
use lsfs_tools::verified::Verified;
use proglog::cli::read_store;
use proglog::node::{files_of, only_stored, stored_tables};
use proglog::tier::{OWN_STORE_DIR, StoreOptions, StoreVerified, TierError};

use crate::exit::WrongUsage;

/// What was found in a store.
pub(crate) struct Stored {
    pub(crate) verified: Verified,
    /// The namespace of the tiered records, if it was read.
    pub(crate) namespace: Option<String>,
}

/// Reads all records and tables in a store, and looks there for the records that have left the node. The store is the one that is
/// named, else the node's own. `None` if there is none.
pub(crate) fn verify(
    dir: &Path,
    url: Option<&str>,
    namespace: Option<&str>,
) -> anyhow::Result<Option<Stored>> {
    let (own, mut verified) = (dir.join(OWN_STORE_DIR), Verified::new(dir));
    let files = files_of(&Env::default(), dir)?;
    // Before the store is read: a node that runs goes on to give records up.
    let left = only_stored(&Env::default(), &files);
    if url.is_none() && !own.is_dir() {
        say_unread(left.len(), &own);
        return Ok(None);
    }
    let own_url = own.display().to_string();
    let open = |namespace| read_store(url.unwrap_or(&own_url), namespace, files.identity.as_ref());
    let tier = open(namespace)?;
    let StoreOptions { url: named, namespace, reading, .. } = tier.options();
    let thread = reading.threads.next();
    let present = match thread.block_on(tier.present()) {
        // Somebody has published files under that name, or the node has missed a rescue.
        Err(TierError::Foreign(_)) if url.is_none() => None,
        present => present?,
    };
    let mut found = match &present {
        Some(view) => {
            let bar = progress::bar(
                "verifying the object store",
                view.tree().files_from("").map(|file| file.size).sum(),
            );
            let found = thread.block_on(tier.verify(view, |bytes| bar.inc(bytes)));
            bar.finish_and_clear();
            found?
        }
        None => StoreVerified::default(),
    };
    let lacking: Vec<_> = left.into_iter().filter_map(|records| found.lacking(records)).collect();
    match url {
        Some(_) => found.damage.extend(lacking),
        // The folder may be left from before the node got another store.
        None => say_unread(lacking.len(), &own),
    }
    let tables_namespace = tier.options().tables_namespace();
    let tables = match seekfs::layout::check_new_namespace(&tables_namespace) {
        Ok(()) => thread.block_on(tables::verify(&open(Some(&tables_namespace))?))?,
        // The name is too long, so this cluster can have no tables.
        Err(_) => Some(StoreVerified::default()),
    };
    match (tables, &present) {
        (Some(tables), _) => {
            found.bytes += tables.bytes;
            found.damage.extend(tables.damage);
        }
        (None, Some(view)) => {
            let expected = thread.block_on(stored_tables(&tier, view))?;
            if !expected.is_empty() {
                found.damage.push(tables::lacking(&tables_namespace, &expected));
            }
        }
        (None, None) if url.is_some() => {
            return Err(WrongUsage(format!("there is no namespace {namespace} in {named}")).into());
        }
        (None, None) => return Ok(None),
    }
    (verified.records, verified.stored_bytes) = (found.records, found.bytes);
    verified.damage = found.damage.into_iter().map(|damage| Damage::in_store(named, damage)).collect();
    Ok(Some(Stored { verified, namespace: present.map(|_| namespace.clone()) }))
}

fn say_unread(partitions: usize, own: &Path) {
    if partitions > 0 {
        let (partitions, own) = (counted(partitions as u64, "partition"), own.display());
        eprintln!(
            "lsfs: tiered records of {partitions} were not read, since they are not in {own}; name their object store with --store"
        );
    }
}
