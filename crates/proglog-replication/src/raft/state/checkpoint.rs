//! Checkpoints: a state with the entry up to which it is, so that an open applies few entries again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use lsfs::{Env, FinalData, FinalDataOptions};
use lsfs_raft::{FieldReader, FieldWriter, RaftLog, StateFault};

use super::machine::{Applied, Shared, State};
use crate::raft::configuration::Configuration;
use crate::raft::entry::{LogId, LoggedConfiguration, log_id};
use crate::raft::error::GroupError;

/// Directory of the checkpoint in that of the group. It is made after the log; for a partition, at the first save.
pub const CHECKPOINT_DIR: &str = "checkpoint";
/// The layout of a checkpoint.
const VERSION: u32 = 1;
/// The same, followed by the indexes of damaged entries. It is written only if there are any.
const VERSION_WITH_DAMAGE: u32 = 2;
/// The most of them that a checkpoint lists.
const DAMAGED_MAX: usize = 64;
/// Bytes of a membership in a checkpoint, at least.
const MEMBERSHIP_BYTES: usize = 24;

/// The last checkpoint of a group, in a directory of its own.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    env: Env,
    dir: PathBuf,
    /// `None` until the first save of a partition without a checkpoint.
    files: Option<FinalData>,
    /// Bytes of the log up to it.
    pub(crate) log_bytes: u64,
    /// [`Applied::landmarks`] up to it.
    landmarks: u64,
    /// The first entry of each lost range that it covers. An open applies none of them, so it would not find the damage again.
    pub(crate) damaged: Vec<u64>,
}

impl Checkpoint {
    /// Opens the checkpoint of the group in `group_dir`, and reads what it says. A damaged one is replaced: the log says it all.
    pub(crate) fn open<S: State>(
        env: &Env,
        group_dir: &Path,
    ) -> Result<(Checkpoint, Option<Applied<S>>), GroupError> {
        let dir = group_dir.join(CHECKPOINT_DIR);
        if env.disk.is_lean() && !env.disk.exists(&dir) {
            let (files, log_bytes, landmarks, damaged) = Default::default();
            return Ok((Checkpoint { env: env.clone(), dir, files, log_bytes, landmarks, damaged }, None));
        }
        let open = || FinalData::open_in(env.clone(), &dir, FinalDataOptions::default());
        let files = match open() {
            Err(error) if error.is_corruption() => {
                tracing::warn!(%error, "the checkpoint is damaged; the log is applied from its beginning");
                remove_checkpoint(env, group_dir)?;
                open()?
            }
            opened => opened?,
        };
        let saved = files.get().and_then(|saved| {
            let decoded = decode::<S>(&saved.bytes);
            decoded
                .inspect_err(
                    |error| tracing::warn!(dir = %dir.display(), %error, "the checkpoint is of no use"),
                )
                .ok()
        });
        let (saved, damaged) = saved.map_or_else(Default::default, |(saved, damaged)| (Some(saved), damaged));
        let log_bytes = saved.as_ref().map_or(0, |saved| saved.state.log_bytes());
        let landmarks = saved.as_ref().map_or(0, Applied::landmarks);
        Ok((Checkpoint { env: env.clone(), dir, files: Some(files), log_bytes, landmarks, damaged }, saved))
    }

    /// Bytes of the log since the checkpoint.
    pub(crate) fn age_bytes<S: State>(&self, shared: &Shared<S>) -> u64 {
        shared.applied().state.log_bytes().saturating_sub(self.log_bytes)
    }

    /// Whether members have changed since, or the state wants a checkpoint. If the end of the log is lost with that change, the node must not believe the rest: it could take
    /// itself for the only member.
    pub(crate) fn lacks_landmarks<S: State>(&self, shared: &Shared<S>) -> bool {
        shared.applied().landmarks() > self.landmarks
            || shared.wanted_index.load(Ordering::SeqCst) > shared.saved_index.load(Ordering::SeqCst)
    }

    /// Whether damage was found since, which a restart would forget.
    pub(crate) fn lacks_damage<S: State>(&self, log: &RaftLog, shared: &Shared<S>) -> bool {
        let next_index = shared.applied().next_index();
        damaged_entries(log).iter().any(|index| *index < next_index && !self.damaged.contains(index))
    }

    /// Saves the present state.
    pub(crate) fn save<S: State>(&mut self, log: &RaftLog, shared: &Shared<S>) -> Result<(), GroupError> {
        self.damaged = damaged_entries(log);
        let (encode, log_bytes, landmarks, next_index) = {
            let applied = shared.applied();
            self.damaged.retain(|index| *index < applied.next_index());
            (
                encode(&applied, &self.damaged),
                applied.state.log_bytes(),
                applied.landmarks(),
                applied.next_index(),
            )
        };
        // Also if it fails: the next one is due after as much again, not with the next entry.
        self.log_bytes = log_bytes;
        // First the log. With a checkpoint of entries that a power failure has taken, the replica would take them for
        // purged.
        log.sync()?;
        let open = || FinalData::open_in(self.env.clone(), &self.dir, FinalDataOptions::default());
        let files = self.files.take().map_or_else(open, Ok)?;
        self.files.insert(files).set(&encode())?;
        self.landmarks = landmarks;
        shared.saved_index.store(next_index, Ordering::SeqCst);
        Ok(())
    }

    /// Closes its files.
    pub(crate) fn close(self) -> Result<(), GroupError> {
        Ok(self.files.map_or(Ok(()), FinalData::close)?)
    }
}

fn damaged_entries(log: &RaftLog) -> Vec<u64> {
    log.lost().unwrap_or_default().iter().map(|lost| lost.indexes.start).take(DAMAGED_MAX).collect()
}

/// The first entry of the log in `dir` that its checkpoint does not cover. 0 if there is none that can be read.
pub(crate) fn covered_by_checkpoint(env: &Env, dir: &Path) -> lsfs::Result<u64> {
    let saved = match FinalData::read_in(env.clone(), dir.join(CHECKPOINT_DIR)) {
        Err(error) if error.is_corruption() => None,
        saved => saved?,
    };
    Ok(saved.map_or(0, |saved| {
        let mut fields = FieldReader::new(&saved.bytes);
        let last = fields.u32("version of a checkpoint").and_then(|_| take_log_id(&mut fields));
        last.ok().flatten().map_or(0, |last| last.index + 1)
    }))
}

/// Removes the checkpoint of the group in `dir`. The log says it all.
pub(crate) fn remove_checkpoint(env: &Env, dir: &Path) -> lsfs::Result<()> {
    let dir = dir.join(CHECKPOINT_DIR);
    if !env.disk.exists(&dir) {
        return Ok(());
    }
    env.disk.remove_dir_all(&dir).map_err(|source| lsfs::Error::io("remove", &dir, source))
}

fn put_log_id(out: &mut FieldWriter, log_id: Option<LogId>) {
    out.put_u32(log_id.is_some().into());
    out.put_u64(log_id.map_or(0, |log_id| log_id.term));
    out.put_u64(log_id.map_or(0, |log_id| log_id.index));
}

fn take_log_id(fields: &mut FieldReader<'_>) -> Result<Option<LogId>, StateFault> {
    let is_there = fields.truth("whether there is an entry")?;
    let (term, index) = (fields.u64("term of an entry")?, fields.u64("index of an entry")?);
    // Callers compute the index of the next entry.
    if index == u64::MAX {
        return Err(StateFault::Value { field: "index of an entry", found: u32::MAX });
    }
    Ok(is_there.then(|| log_id(term, index)))
}

/// The returned work needs no lock on the state.
pub(crate) fn encode<S: State>(applied: &Applied<S>, damaged: &[u64]) -> impl FnOnce() -> Vec<u8> + use<S> {
    let mut out = FieldWriter::default();
    out.put_u32(if damaged.is_empty() { VERSION } else { VERSION_WITH_DAMAGE });
    put_log_id(&mut out, applied.last);
    out.put_u32(applied.memberships.len() as u32);
    for membership in &applied.memberships {
        put_log_id(&mut out, membership.id);
        out.put_bytes(&membership.members.encode());
    }
    let (state, damaged) = (applied.state.deferred_encode(), damaged.to_vec());
    move || {
        out.put_bytes(&state());
        if !damaged.is_empty() {
            out.put_u32(damaged.len() as u32);
            damaged.iter().for_each(|index| out.put_u64(*index));
        }
        out.into_bytes()
    }
}

pub(crate) fn decode<S: State>(bytes: &[u8]) -> io::Result<(Applied<S>, Vec<u64>)> {
    let invalid = |fault: StateFault| io::Error::new(io::ErrorKind::InvalidData, fault);
    let mut fields = FieldReader::new(bytes);
    let has_damage = match fields.u32("version of a checkpoint").map_err(invalid)? {
        VERSION => false,
        VERSION_WITH_DAMAGE => true,
        found => return Err(invalid(StateFault::Value { field: "version of a checkpoint", found })),
    };
    let last = take_log_id(&mut fields).map_err(invalid)?;
    let mut memberships = Vec::new();
    for _ in 0..fields.count(MEMBERSHIP_BYTES, "memberships").map_err(invalid)? {
        let since = take_log_id(&mut fields).map_err(invalid)?;
        let members = Configuration::decode(fields.bytes("membership").map_err(invalid)?)?;
        memberships.push(LoggedConfiguration { id: since, members });
    }
    let state = S::decode(fields.bytes("state").map_err(invalid)?)?;
    let count = if has_damage { fields.count(8, "damaged entries").map_err(invalid)? } else { 0 };
    let damaged =
        (0..count).map(|_| fields.u64("damaged entry").map_err(invalid)).collect::<io::Result<_>>()?;
    fields.end().map_err(invalid)?;
    Ok((Applied { state, last, memberships }, damaged))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::Words;

    #[test]
    fn an_index_without_a_successor_is_refused() {
        for (index, next) in [(u64::MAX - 1, Some(u64::MAX)), (u64::MAX, None)] {
            let saved = Applied::<Words> { last: Some(log_id(1, index)), ..Applied::default() };
            assert_eq!(decode::<Words>(&encode(&saved, &[])()).ok().map(|read| read.0.next_index()), next);
        }
    }
}
