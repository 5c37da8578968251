//! The members of a Raft group. docs/format.md has their bytes.

use std::collections::BTreeSet;
use std::io;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

/// The default has no members. It belongs to a replica that has no entry yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Configuration {
    /// One set, or the old and the new one in a joint configuration.
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub(crate) nodes: BTreeSet<u64>,
}

impl Configuration {
    pub(crate) fn of_voters(voters: impl IntoIterator<Item = u64>) -> Configuration {
        let nodes = BTreeSet::from_iter(voters);
        Configuration { voter_sets: vec![nodes.clone()], nodes }
    }

    pub(crate) fn is_joint(&self) -> bool {
        self.voter_sets.len() > 1
    }

    pub(crate) fn is_voter(&self, node: u64) -> bool {
        self.voter_sets.iter().any(|voters| voters.contains(&node))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().copied().filter(|node| self.is_voter(*node))
    }

    pub(crate) fn learners(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().copied().filter(|node| !self.is_voter(*node))
    }

    /// Whether the nodes that `agrees` accepts are a majority of each set of voters.
    pub(crate) fn is_quorum(&self, agrees: impl Fn(u64) -> bool) -> bool {
        let has_majority =
            |voters: &BTreeSet<u64>| voters.iter().filter(|node| agrees(**node)).count() > voters.len() / 2;
        !self.voter_sets.is_empty() && self.voter_sets.iter().all(has_majority)
    }

    /// The next configuration on the way to these voters. It shares a set with this one, so their quorums intersect.
    /// Voters that are left out become learners.
    pub(crate) fn toward(&self, voters: &BTreeSet<u64>) -> Configuration {
        let old = self.voter_sets.last().filter(|_| !self.voter_sets.contains(voters));
        Configuration {
            voter_sets: old.into_iter().chain([voters]).cloned().collect(),
            nodes: &self.nodes | voters,
        }
    }

    /// The voters once a change that has begun is complete.
    pub(crate) fn new_voters(&self) -> BTreeSet<u64> {
        self.voter_sets.last().cloned().unwrap_or_default()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.voter_sets.len() <= 2
            && self.voter_sets.iter().all(|voters| !voters.is_empty() && voters.is_subset(&self.nodes))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        out.put_u32(self.voter_sets.len() as u32);
        for voters in &self.voter_sets {
            out.put_u32(voters.len() as u32);
            voters.iter().for_each(|voter| out.put_u64(*voter));
        }
        out.put_u32(self.nodes.len() as u32);
        for node in &self.nodes {
            out.put_u64(*node);
            // Addresses are in the metadata log.
            out.put_bytes(&[]);
        }
        out.into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Configuration> {
        Configuration::take_rest(FieldReader::new(bytes))
            .map_err(|fault| io::Error::new(io::ErrorKind::InvalidData, fault))
    }

    /// Reads a configuration that ends where the fields do.
    pub(crate) fn take_rest(mut fields: FieldReader<'_>) -> Result<Configuration, StateFault> {
        let mut read = Configuration::default();
        for _ in 0..fields.count(4, "configurations")? {
            let voters = (0..fields.count(8, "voters")?).map(|_| fields.u64("voter"));
            read.voter_sets.push(voters.collect::<Result<_, _>>()?);
        }
        for _ in 0..fields.count(12, "nodes")? {
            read.nodes.insert(fields.u64("node id")?);
            FieldReader::new(fields.bytes("node")?).end()?;
        }
        fields.end()?;
        match read.is_valid() {
            true => Ok(read),
            false => Err(StateFault::Value { field: "sets of voters", found: read.voter_sets.len() as u32 }),
        }
    }
}
