//! Who a node is: final data in its directory. While it is open, no other process can use the directory.

use std::path::Path;

use lsfs::{Env, FinalData, FinalDataOptions};
use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_partition::tier::Owner;

use super::contacts::read_contacts;
use crate::meta::FIRST_NODE;
use crate::node::layout::{META_DIR, NODE_DIR, TOPICS_DIR};
use crate::node::options::NodeError;

/// The layout of the identity, and of everything in the directory of a node.
const VERSION: u32 = 1;
/// It is written once the cluster has had another id.
const VERSION_WITH_FORMER: u32 = 2;

/// Who a node is. It never changes, once it is in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its number in the cluster. 0 while it asks to join one.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// The id of the cluster, which no other cluster has. While it asks, the key of its request.
    pub cluster_id: String,
    /// The clusters from which this node was rescued or recovered. It may take their namespace in a store.
    pub former_ids: Vec<String>,
}

impl Identity {
    /// Whose namespace in a store the node may use.
    #[doc(hidden)]
    pub fn owner(&self) -> Owner {
        Owner { id: self.cluster_id.clone(), former_ids: self.former_ids.clone() }
    }

    /// The first node of a new cluster.
    pub(crate) fn first(env: &Env, name: Option<&str>) -> Identity {
        Identity { id: FIRST_NODE, cluster_id: new_cluster_id(env), ..Identity::asking(name, 0) }
    }

    /// A node that wants to join a cluster.
    pub(crate) fn asking(name: Option<&str>, key: u64) -> Identity {
        let name = name.map_or_else(machine_name, str::to_string);
        Identity { id: 0, name, cluster_id: format!("{key:016x}"), former_ids: Vec::new() }
    }

    /// The key of its request, if it has asked to join a cluster and has no answer.
    pub(crate) fn key(&self) -> Option<u64> {
        u64::from_str_radix(&self.cluster_id, 16).ok().filter(|_| self.id == 0)
    }

    #[doc(hidden)]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        out.put_u32(if self.former_ids.is_empty() { VERSION } else { VERSION_WITH_FORMER });
        out.put_u64(self.id);
        out.put_bytes(self.name.as_bytes());
        out.put_bytes(self.cluster_id.as_bytes());
        if !self.former_ids.is_empty() {
            out.put_u32(self.former_ids.len() as u32);
            self.former_ids.iter().for_each(|id| out.put_bytes(id.as_bytes()));
        }
        out.into_bytes()
    }

    #[doc(hidden)]
    pub fn decode(bytes: &[u8]) -> Result<Identity, StateFault> {
        let mut fields = FieldReader::new(bytes);
        let has_former = match fields.u32("version of a node")? {
            VERSION => false,
            VERSION_WITH_FORMER => true,
            found => return Err(StateFault::Value { field: "version of a node", found }),
        };
        let identity = Identity {
            id: fields.u64("node id")?,
            name: fields.string("node name")?,
            cluster_id: fields.string("cluster id")?,
            former_ids: match has_former {
                true => (0..fields.count(4, "former clusters")?)
                    .map(|_| fields.string("cluster id"))
                    .collect::<Result<_, _>>()?,
                false => Vec::new(),
            },
        };
        fields.end()?;
        Ok(identity)
    }
}

pub(crate) fn new_cluster_id(env: &Env) -> String {
    format!("{:016x}{:08x}", env.runtime.random(), env.runtime.random() as u32)
}

/// The file with the identity, and the right to use the directory.
#[derive(Debug)]
pub(crate) struct IdentityFile(FinalData);

impl IdentityFile {
    /// Takes the directory, and reads the identity. A new node has none.
    pub(crate) fn open(
        env: &Env,
        dir: &Path,
        name: Option<&str>,
    ) -> Result<(IdentityFile, Option<Identity>), NodeError> {
        let refused = |reason| NodeError::Directory { dir: dir.to_path_buf(), reason };
        if let Some(foreign) =
            foreign_entry(env, dir).map_err(|source| NodeError::Io { dir: dir.to_path_buf(), source })?
        {
            return Err(refused(format!(
                "it holds {foreign}, and no node has written it; choose another directory"
            )));
        }
        // Else the open would call the journal's marker a foreign file, and advise an empty directory.
        if env.disk.exists(&dir.join(NODE_DIR)) && !FinalData::is_in(env, &dir.join(NODE_DIR))? {
            expect_new(env, dir)?;
        }
        let file = FinalData::open_in(env.clone(), dir.join(NODE_DIR), FinalDataOptions::default())?;
        let Some(saved) = file.get() else {
            expect_new(env, dir)?;
            return Ok((IdentityFile(file), None));
        };
        let identity = Identity::decode(&saved.bytes).map_err(|fault| refused(fault.to_string()))?;
        if identity.id == 0 {
            return Ok((IdentityFile(file), Some(identity)));
        }
        if let Some(name) = name.filter(|name| *name != identity.name) {
            return Err(refused(format!(
                "it belongs to the node {:?}, not to {name:?}; choose another directory, or leave the name out",
                identity.name
            )));
        }
        // Other nodes have it, too.
        if !env.disk.exists(&dir.join(META_DIR)) && read_contacts(env, dir).len() <= 1 {
            return Err(refused(format!(
                "its directory {META_DIR} is missing, which says what topics there are; restore it from a copy"
            )));
        }
        Ok((IdentityFile(file), Some(identity)))
    }

    /// Writes the identity, if it is another one than before.
    pub(crate) fn save(&self, identity: &Identity) -> Result<(), lsfs::Error> {
        let bytes = identity.encode();
        match self.0.get() {
            Some(saved) if *saved.bytes == bytes => Ok(()),
            _ => self.0.set(&bytes).map(drop),
        }
    }

    pub(crate) fn close(self) -> Result<(), lsfs::Error> {
        self.0.close()
    }
}

/// Checks that a node without an identity has never run: the first topic gets its directory only after the identity is durable.
pub(crate) fn expect_new(env: &Env, dir: &Path) -> lsfs::Result<()> {
    if env.disk.exists(&dir.join(TOPICS_DIR)) {
        let reason = "no saved identity verifies, and the node has topics";
        return Err(lsfs::Error::corrupt(&dir.join(NODE_DIR), 0, None, reason));
    }
    Ok(())
}

/// Something in a directory that no node has put there. A directory with a node in it may have more.
fn foreign_entry(env: &Env, dir: &Path) -> std::io::Result<Option<String>> {
    if !env.disk.exists(dir) || env.disk.exists(&dir.join(NODE_DIR)) {
        return Ok(None);
    }
    let files = env.disk.list(dir)?.into_iter().map(|entry| entry.name);
    Ok(files.chain(env.disk.list_dirs(dir)?).find(|name| !lsfs::io::volume::is_harmless(name)))
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_document_is_what_is_written() {
        let identity =
            Identity { id: 1, name: "n".to_string(), cluster_id: "c".to_string(), former_ids: Vec::new() };
        let bytes = identity.encode();
        assert_eq!(bytes, lsfs_proof::format_examples("node example")["identity"]);
        assert_eq!(Identity::decode(&bytes).as_ref(), Ok(&identity));
        let rescued = Identity { former_ids: vec!["a".to_string(), "b".to_string()], ..identity };
        assert_eq!(Identity::decode(&rescued.encode()), Ok(rescued));
        assert!(Identity::decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
