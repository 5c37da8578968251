//! Where each partition ended when a cluster was rescued or recovered, or a single node restored. New records reuse the offsets from there on.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use lsfs::{Env, FinalData, FinalDataOptions};

use crate::meta::{MetaState, Place};
use crate::node::layout::FORMER_ENDS_DIR;

/// By topic id, the next offset of each partition. `None` where it is unknown.
pub(in crate::node) type TopicEnds = BTreeMap<u32, Vec<Option<i64>>>;
/// By the id of the former cluster, or of the restore.
type FormerEnds = BTreeMap<String, TopicEnds>;

/// A restore keeps the id of the cluster. Its own id is this and a random number, since one backup can be restored twice.
pub(in crate::node) const RESTORE_PREFIX: &str = "restore-";

pub(in crate::node) fn topic_ends(state: &MetaState, end_of: impl Fn(Place) -> Option<i64>) -> TopicEnds {
    let mut ends = TopicEnds::new();
    for (_, topic) in state.topics() {
        ends.insert(topic.id, (0..topic.partitions).map(|number| end_of((topic.id, number))).collect());
    }
    ends
}

/// Adds the ends of one former cluster or restore to those that are stored.
pub(in crate::node) fn save_ends(
    env: &Env,
    dir: &Path,
    cluster_id: &str,
    ends: TopicEnds,
) -> lsfs::Result<()> {
    let dir = dir.join(FORMER_ENDS_DIR);
    let mut all = read(env, &dir).unwrap_or_else(|error| {
        tracing::warn!(dir = %dir.display(), %error, "the ends of earlier rescues are lost");
        FormerEnds::new()
    });
    all.insert(cluster_id.to_string(), ends);
    let file = FinalData::open_in(env.clone(), dir, FinalDataOptions::default())?;
    file.set(&encode(&all))?;
    file.close()
}

/// Lowers the offsets of a topic's partitions to the ends that are stored for these former clusters or restores.
///
/// # Errors
/// If the ends are damaged.
pub fn clamp_to_former_ends(
    env: &Env,
    dir: &Path,
    cluster_ids: &[String],
    topic: u32,
    offsets: &mut [i64],
) -> Result<(), String> {
    clamp(&read_for_observer(env, dir)?, cluster_ids, topic, offsets);
    Ok(())
}

/// The ids of the restores that the directory of a node has been through.
///
/// # Errors
/// If the ends are damaged.
pub fn stored_restores(env: &Env, dir: &Path) -> Result<Vec<String>, String> {
    Ok(read_for_observer(env, dir)?.into_keys().filter(|id| id.starts_with(RESTORE_PREFIX)).collect())
}

fn read_for_observer(env: &Env, dir: &Path) -> Result<FormerEnds, String> {
    let dir = dir.join(FORMER_ENDS_DIR);
    read(env, &dir).map_err(|error| {
        let dir = dir.display();
        format!("cannot read where the rescued or restored partitions ended: {error}; run `lsfs repair {dir}`, or remove that folder and replay the observer")
    })
}

fn clamp(all: &FormerEnds, cluster_ids: &[String], topic: u32, offsets: &mut [i64]) {
    for ends in cluster_ids.iter().filter_map(|id| all.get(id)?.get(&topic)) {
        for (number, offset) in offsets.iter_mut().enumerate() {
            // A partition that the survivor did not know starts empty if it is added again.
            if let Some(end) = ends.get(number).copied().unwrap_or(Some(0)) {
                *offset = end.min(*offset);
            }
        }
    }
}

fn encode(all: &FormerEnds) -> Vec<u8> {
    serde_json::to_vec(all).expect("maps of numbers are JSON")
}

fn read(env: &Env, dir: &Path) -> io::Result<FormerEnds> {
    if !env.disk.exists(dir) {
        return Ok(FormerEnds::new());
    }
    match FinalData::read_in(env.clone(), dir).map_err(io::Error::other)? {
        Some(saved) => serde_json::from_slice(&saved.bytes).map_err(io::Error::other),
        None => Ok(FormerEnds::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_golden_ends_apply() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/rescued");
        let (ids, mut offsets) = (["c731796db1bdd2a990267b3a".to_string()], [20, 4]);
        clamp_to_former_ends(&Env::default(), &dir, &ids, 1, &mut offsets).unwrap();
        assert_eq!(offsets, [10, 4]);
    }

    #[test]
    fn unreadable_ends_are_an_error() {
        let (env, dir) = (lsfs_proof::sim_env(&lsfs::io::SimDisk::new(1), 1), Path::new("/node"));
        let file =
            FinalData::open_in(env.clone(), dir.join(FORMER_ENDS_DIR), FinalDataOptions::default()).unwrap();
        file.set(b"{").unwrap();
        file.close().unwrap();
        let error = clamp_to_former_ends(&env, dir, &[], 1, &mut [9]).unwrap_err();
        assert!(error.contains("lsfs repair"), "{error}");
    }

    #[test]
    fn stored_ends_keep_their_bytes_and_the_lowest_applies() {
        let text = r#"{"a":{"1":[5,null,7]},"b":{"1":[8,null,3,4]}}"#;
        let all: FormerEnds = serde_json::from_str(text).unwrap();
        assert_eq!(encode(&all), text.as_bytes());
        let ids = ["a", "b", "c"].map(String::from);
        for (first, topic, expected) in
            [(0, 1, [5, 6, 3, 0]), (1, 1, [6, 6, 3, 4]), (2, 1, [6; 4]), (0, 2, [6; 4])]
        {
            let mut offsets = [6_i64; 4];
            clamp(&all, &ids[first..], topic, &mut offsets);
            assert_eq!(offsets, expected);
        }
    }
}
