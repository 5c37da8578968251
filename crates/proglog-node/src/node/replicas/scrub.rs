//! Reads everything once in a while, so that damage is found while other nodes still have what is lost.

use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use lsfs_raft::{Entries, RaftLog};
use proglog_partition::partition::Partition;
use proglog_replication::raft::RepairError;
use proglog_wire::threads::blocking;

use super::Replicas;
use crate::api::{Finding, Findings};

/// What is read at least in one turn.
const TURN_BYTES_MIN: u64 = 1 << 20;
/// About what an entry takes in its file besides its command.
const FRAMING_BYTES: u64 = 64;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Where reading goes on.
#[derive(Default)]
pub(crate) struct Scrubber {
    /// The partition, and the next entry. `None` before the first turn.
    at: Option<((u32, u32), u64)>,
}

impl Scrubber {
    /// Reads on for one turn. With a turn each `every`, all is read in `days`.
    pub(crate) async fn turn(&mut self, replicas: &Replicas, days: u32, every: Duration) {
        let partitions = replicas.partitions.all();
        let stored = partitions.iter().map(|(_, partition)| partition.stored_bytes().unwrap_or_default());
        let turns = (DAY * days).as_secs() / every.as_secs().max(1);
        let mut left = (stored.sum::<u64>() / turns.max(1)).max(TURN_BYTES_MIN);
        let (from, index) =
            self.at.replace(Default::default()).unwrap_or_else(|| anywhere(replicas, &partitions));
        for (place, partition) in partitions.into_iter().filter(|(place, _)| *place >= from) {
            let begin = if place == from { index } else { 0 };
            let log = partition.group().log().clone();
            let (next, bytes) = blocking(move || read_on(&log, begin, left)).await;
            left = left.saturating_sub(bytes);
            mend(&partition).await;
            if let Some(next) = next {
                self.at = Some((place, next));
                return;
            }
        }
    }
}

impl Replicas {
    /// The number of places that a verification has found damaged.
    pub fn count_findings(&self) -> u64 {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Drops the findings about those segments of a log that were replaced.
    pub(crate) async fn forget_replaced_findings(&self, log: &Path) {
        let mut damage = self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        damage.retain(|finding| {
            let file = self.dir.join(&finding.place);
            finding.is_stored || !file.starts_with(log.join("entries")) || self.env.disk.exists(&file)
        });
        self.take_findings(Findings { damage, has_read_store: true }).await;
    }

    /// Takes what a verification has found. Damaged entries are read, so that they are put back now and not within a week.
    pub async fn take_findings(&self, Findings { mut damage, has_read_store }: Findings) {
        {
            let mut kept = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
            damage.extend(kept.drain(..).filter(|finding| finding.is_stored && !has_read_store));
            damage.truncate(Findings::MAX);
            kept.clone_from(&damage);
        }
        let meta = self.meta.group().log();
        let is_of_meta =
            |finding: &&Finding| self.dir.join(&finding.place).starts_with(meta.dir().join("entries"));
        for index in Vec::from_iter(damage.iter().filter(is_of_meta).filter_map(|finding| finding.first)) {
            let log = meta.clone();
            blocking(move || read_on(&log, index, 1)).await;
        }
        for (_, partition) in self.partitions.all() {
            let (mut own, entries) = (Vec::new(), partition.dir().join("entries"));
            for finding in &damage {
                let file = self.dir.join(&finding.place);
                if finding.is_stored && partition.folder().is_ok_and(|folder| folder.name() == finding.place)
                {
                    own.push(finding.clone());
                } else if !finding.is_stored && file.starts_with(partition.dir()) {
                    // Its other files count their own records.
                    own.push(Finding {
                        first: finding
                            .first
                            .filter(|_| file.starts_with(&entries) && finding.place.ends_with(".seg")),
                        ..finding.clone()
                    });
                }
            }
            for index in own.iter().filter(|finding| !finding.is_stored).filter_map(|finding| finding.first) {
                let log = partition.group().log().clone();
                blocking(move || read_on(&log, index, 1)).await;
            }
            partition.set_findings(own);
        }
    }
}

/// Where the first turn begins. A node that is restarted every few days would else read the same beginning for ever.
fn anywhere(replicas: &Replicas, partitions: &[((u32, u32), Arc<Partition>)]) -> ((u32, u32), u64) {
    let below = |count: u64| replicas.env.runtime.random() % count.max(1);
    let chosen = partitions.get(below(partitions.len() as u64) as usize);
    chosen.map_or_else(Default::default, |(place, partition)| {
        let log = partition.group().log();
        let first = log.first_index().ok().flatten().unwrap_or_default();
        (*place, first + below(log.next_index().unwrap_or_default().saturating_sub(first)))
    })
}

/// Reads entries until they have this many bytes. Returns the next one, if there are more.
pub(crate) fn read_on(log: &RaftLog, from: u64, most: u64) -> (Option<u64>, u64) {
    let first = log.first_index().ok().flatten().unwrap_or_default();
    let Ok(mut entries) = log.entries(from.max(first)..).map(Entries::skip_gaps) else { return (None, 0) };
    // The count below is an estimate, and nothing that this turn reads may come from the cache.
    log.drop_cached(from.max(first), most * 2);
    let mut bytes = 0;
    while bytes < most {
        match entries.lend_next(|entry| entry.command.len() as u64) {
            Ok(Some(read)) => bytes += read + FRAMING_BYTES,
            Ok(None) => return (None, bytes),
            // The log knows now that it is lost.
            Err(error) if error.is_corruption() => entries.skip_to(entries.next_index() + 1),
            Err(_) => return (None, bytes),
        }
    }
    (Some(entries.next_index()), bytes)
}

/// Puts back what is known to be lost of a partition, if other nodes have it.
pub(crate) async fn mend(partition: &Arc<Partition>) {
    match partition.group().restore_lost().await {
        // A stopped one was deleted, or has moved.
        Ok(_) | Err(RepairError::Log(lsfs_raft::Error::Stopped { .. })) => {}
        Err(error) => tracing::error!(dir = %partition.dir().display(), %error, "records are lost here"),
    }
}
