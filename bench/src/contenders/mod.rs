//! Everything that is measured, behind one door: the raw device, the peers and lsfs.

pub mod kv;
#[cfg(feature = "lsfs")]
pub mod lsfs;
#[cfg(feature = "lsfs")]
mod lsfs_log;
#[cfg(feature = "lsfs")]
mod lsfs_raft;
#[cfg(feature = "lsfs")]
mod lsfs_set;
#[cfg(feature = "okaywal")]
mod okaywal;
#[cfg(feature = "raft-engine")]
mod raft_engine;
#[cfg(feature = "raft-engine")]
mod raft_entry;
#[cfg(feature = "raft-log")]
mod raft_log;
mod raw;

use std::path::Path;

use anyhow::{Result, bail, ensure};

use crate::contender::{Contender, ContenderId, RandomReader, ReadBack, StorePlan};
use crate::measure::{self, Load};
use crate::metric::Sample;
use crate::order::Content;

/// Opens `id` in `dir`, with all preparation that the measured window must not see.
pub fn open(id: ContenderId, dir: &Path, plan: &StorePlan) -> Result<Box<dyn Contender>> {
    ensure!(plan.is_synced || id.can_leave_syncs_out(), "{} syncs each append", id.name());
    match id {
        ContenderId::RawDirect
        | ContenderId::RawDsync
        | ContenderId::RawBuffered
        | ContenderId::RawFallocated => raw::open(id, dir, plan),
        #[cfg(feature = "raft-engine")]
        ContenderId::RaftEngine => raft_engine::open(dir),
        #[cfg(feature = "raft-engine")]
        ContenderId::RaftEngineWarm => raft_engine::open_warm(dir, plan),
        #[cfg(feature = "okaywal")]
        ContenderId::Okaywal => okaywal::open(dir, plan),
        #[cfg(feature = "lsfs")]
        ContenderId::Lsfs | ContenderId::LsfsFutures => lsfs::open(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsStreams => Ok(lsfs::open_streams(dir)),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsRecycled => lsfs::open_recycled(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsRaft => lsfs_raft::open(dir),
        #[cfg(feature = "raft-log")]
        ContenderId::RaftLog => raft_log::open(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsBeside => lsfs::open_beside(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsLogBlock | ContenderId::LsfsLogMmap => lsfs_log::open(id, dir, plan),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsSet | ContenderId::LsfsSetCache => lsfs_set::open(id, dir, plan),
        id if id.is_key_value() => kv::KvContender::open(id, dir),
        _ => bail!("{} cannot be opened for appending", id.name()),
    }
}

/// Applies `load` to `id` in `dir`.
pub fn drive(id: ContenderId, dir: &Path, plan: &StorePlan, load: &Load) -> Result<Sample> {
    #[cfg(feature = "lsfs")]
    if id == ContenderId::LsfsFutures {
        return lsfs::drive_futures(dir, load);
    }
    #[cfg(feature = "lsfs")]
    if id == ContenderId::LsfsRaft {
        return lsfs_raft::drive(dir, load);
    }
    #[cfg(feature = "raft-log")]
    if id == ContenderId::RaftLog {
        return raft_log::drive(dir, load);
    }
    let contender = open(id, dir, plan)?;
    crate::disk::settle(dir)?;
    let sample = measure::drive_threads(contender.as_ref(), load)?;
    contender.close()?;
    Ok(sample)
}

/// Reads everything in `dir` back in order, verified as far as the contender verifies.
pub fn read_back(id: ContenderId, dir: &Path, is_cached: bool) -> Result<ReadBack> {
    match id {
        ContenderId::RawRead if is_cached => raw::read_cached(dir),
        ContenderId::RawRead => raw::read_back(dir),
        #[cfg(feature = "raft-engine")]
        ContenderId::RaftEngine => raft_engine::read_back(dir, is_cached),
        #[cfg(feature = "okaywal")]
        ContenderId::Okaywal => okaywal::read_back(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::Lsfs => lsfs::read_back(dir, is_cached),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsLogBlock | ContenderId::LsfsLogMmap => lsfs_log::read_back(dir),
        _ => bail!("{} cannot be read back", id.name()),
    }
}

/// Opens `id` in `dir`, which holds `content`, for reading at random.
pub fn random_reader(id: ContenderId, dir: &Path, content: &Content) -> Result<Box<dyn RandomReader>> {
    match id {
        ContenderId::RawPread => raw::random_pread(dir, content.record_bytes),
        #[cfg(feature = "raft-engine")]
        ContenderId::RaftEngine => raft_engine::random_reader(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::RawMap => lsfs::random_copies(dir, content.record_bytes),
        #[cfg(feature = "lsfs")]
        ContenderId::Lsfs => lsfs::random_reader(dir, false),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsIndexed => lsfs::random_reader(dir, true),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsLogBlock | ContenderId::LsfsLogMmap => lsfs_log::random_reader(dir),
        #[cfg(feature = "lsfs")]
        ContenderId::LsfsSet | ContenderId::LsfsSetReader => lsfs_set::random_reader(id, dir),
        _ => bail!("{} does not read at random", id.name()),
    }
}

/// Builds the index of the store in `dir` again; returns how many records it has.
pub fn build_index(id: ContenderId, dir: &Path) -> Result<u64> {
    match id {
        #[cfg(feature = "lsfs")]
        ContenderId::Lsfs => lsfs::build_index(dir),
        _ => bail!("{} builds no index of {}", id.name(), dir.display()),
    }
}

/// Keeps the indexes of the stream in `dir` until the process is killed.
pub fn keep_indexes(dir: &Path) -> Result<Sample> {
    #[cfg(feature = "lsfs")]
    lsfs::keep_indexes(dir)?;
    bail!("there is no clerk for {}", dir.display())
}

/// Reads the stream in `dir` at random until the process is killed.
pub fn read_until_killed(dir: &Path) -> Result<Sample> {
    #[cfg(feature = "lsfs")]
    lsfs::read_until_killed(dir)?;
    bail!("there is no reader for {}", dir.display())
}

/// Opens the existing store in `dir`, closes it again, and returns the seconds that opening took.
pub fn time_open(id: ContenderId, dir: &Path) -> Result<f64> {
    let plan = StorePlan { expected_bytes: 0, keeps_records: true, is_synced: true };
    let begun = std::time::Instant::now();
    let contender = open(id, dir, &plan)?;
    let seconds = begun.elapsed().as_secs_f64();
    contender.close()?;
    Ok(seconds)
}
