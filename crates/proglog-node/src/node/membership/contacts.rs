//! The addresses of the other nodes, kept beside the meta log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use lsfs::{Env, FinalData, FinalDataOptions};
use proglog_replication::cluster::Contact;
use proglog_wire::threads::blocking;

use super::Membership;
use crate::node::layout::CONTACTS_DIR;

/// Where the nodes of the cluster were last. A node that cannot read it finds them when they call.
pub(crate) fn read_contacts(env: &Env, dir: &Path) -> BTreeMap<u64, Contact> {
    let saved = FinalData::read_in(env.clone(), dir.join(CONTACTS_DIR)).ok().flatten();
    saved.and_then(|saved| serde_json::from_slice(&saved.bytes).ok()).unwrap_or_default()
}

fn save_contacts(env: &Env, dir: &Path, contacts: &BTreeMap<u64, Contact>) -> lsfs::Result<()> {
    if read_contacts(env, dir) == *contacts {
        return Ok(());
    }
    let file = FinalData::open_in(env.clone(), dir.join(CONTACTS_DIR), FinalDataOptions::default())?;
    file.set(&serde_json::to_vec(contacts).expect("it has only text and numbers"))?;
    file.close()
}

impl Membership {
    /// Saves where the nodes are, if that has changed. At the next start, the meta log may be damaged or lack the newest addresses.
    pub(crate) async fn note_contacts(&self) {
        let Some(peers) = &self.peers else { return };
        let mut noted = Arc::clone(&self.noted_contacts).lock_owned().await;
        let (env, dir, contacts) = (self.env.clone(), self.dir.clone(), peers.contacts());
        if *noted == contacts {
            return;
        }
        if let Err(error) =
            blocking(move || save_contacts(&env, &dir, &contacts).map(|()| *noted = contacts)).await
        {
            tracing::warn!(%error, "the addresses of the other nodes were not written down");
        }
    }
}
