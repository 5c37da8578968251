//! The stamp: a file by which a starting node tells a restart from a copy of its directory, and from a possible rollback.

use std::io;
use std::path::Path;

use lsfs::Env;
use lsfs::io::{AlignedBuf, OpenMode, Provenance, WriteSync};
use proglog_replication::raft::has_exact_promise;
use serde::{Deserialize, Serialize};

use super::layout::{COPIED_FILE, META_DIR, META_GROUP, segment_files};
use super::options::NodeError;
use crate::meta::Rollback;

/// In the directory of a node.
#[doc(hidden)]
pub const STAMP_FILE: &str = "stamp";
/// By this file, the operator promises that neither the disk nor the machine is rolled back to a snapshot.
const NO_SNAPSHOTS_FILE: &str = "no-snapshots";
const STAMP_BYTES: usize = 4096;
/// A stamp that was modified later than this after its time was written by another program.
const WRITE_MS_MAX: u64 = 1000;

/// Stored as JSON, and padded with spaces. The ids are those of the stamp's own file.
#[derive(Serialize, Deserialize)]
struct Stamp {
    file_id: u64,
    mount_id: Option<u64>,
    time_ms: u64,
    /// Opening the node removes the signs of a rollback, so the stamp keeps the verdict until ids are skipped.
    pending: Option<Rollback>,
}

impl Stamp {
    fn is_overwritten(&self, file: &Provenance) -> bool {
        file.is_touched || file.modified_ms.is_some_and(|ms| ms > self.time_ms.saturating_add(WRITE_MS_MAX))
    }
}

/// `cp` and `rsync` sync nothing, so a power failure could take files that the node relies on. Call it before the stamp is renewed.
pub(super) fn sync_if_copied(env: &Env, dir: &Path) -> Result<(), NodeError> {
    let path = dir.join(STAMP_FILE);
    let has_own_stamp = env.disk.provenance(&path).is_ok_and(|file| {
        read(env, &path).is_ok_and(|stamp| file.file_id == stamp.file_id && !stamp.is_overwritten(&file))
    });
    if has_own_stamp && !env.disk.exists(&dir.join(COPIED_FILE)) && touched_metadata_ms(env, dir).is_none() {
        return Ok(());
    }
    match env.disk.sync_tree(dir) {
        Err(source) if source.kind() != io::ErrorKind::Unsupported => {
            Err(NodeError::Io { dir: dir.to_path_buf(), source })
        }
        _ => Ok(()),
    }
}

/// Judges the directory before any of its logs is opened, and stamps it.
pub(super) fn check_at_start(env: &Env, dir: &Path, is_new: bool) -> Option<Rollback> {
    let rollback = if is_new { None } else { detect(env, dir) };
    renew(env, dir, rollback);
    rollback
}

fn detect(env: &Env, dir: &Path) -> Option<Rollback> {
    if env.disk.exists(&dir.join(COPIED_FILE)) {
        return Some(Rollback::Restored);
    }
    let path = dir.join(STAMP_FILE);
    let (file, stamp) = match env.disk.provenance(&path).and_then(|file| Ok((file, read(env, &path)?))) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return None,
        // Older releases write no stamp, and operators remove it from a directory that they have moved.
        Err(_) => return (!has_exact_promise(env, dir, META_GROUP)).then_some(Rollback::Unknown),
    };
    if file.file_id != stamp.file_id {
        return Some(Rollback::Restored);
    }
    let is_same_mount = file.mount_id.is_some() && file.mount_id == stamp.mount_id;
    let touched_ms = touched_metadata_ms(env, dir);
    let is_restart = (is_same_mount || !may_have_snapshots(env, dir))
        && !stamp.is_overwritten(&file)
        && touched_ms.is_none();
    if is_restart {
        return stamp.pending;
    }
    // Metadata that was put back without the stamp is older than the stamp says.
    let since_ms = touched_ms.filter(|_| !file.is_touched).map_or(stamp.time_ms, |ms| ms.min(stamp.time_ms));
    match (env.runtime.wall_clock_ms().checked_sub(since_ms), stamp.pending) {
        // A lost history may have made the pending jump, so this one must go further.
        (Some(ms), Some(Rollback::Downtime { ms: pending_ms })) => {
            Some(Rollback::Downtime { ms: ms.saturating_add(pending_ms) })
        }
        (Some(ms), pending) => Some(Rollback::Downtime { ms }).max(pending),
        (None, pending) => Some(Rollback::Unknown).max(pending),
    }
}

pub(super) fn may_have_snapshots(env: &Env, dir: &Path) -> bool {
    !env.disk.exists(&dir.join(NO_SNAPSHOTS_FILE))
}

/// When the metadata log was last written, if another program has touched it since. `rsync` puts back only the files that differ,
/// and the stamp may not be among them.
fn touched_metadata_ms(env: &Env, dir: &Path) -> Option<u64> {
    let (_, active) = segment_files(env, &dir.join(META_DIR)).ok()?.into_iter().max()?;
    let file = env.disk.provenance(&active).ok()?;
    file.is_touched.then_some(file.modified_ms.unwrap_or_default())
}

fn read(env: &Env, path: &Path) -> io::Result<Stamp> {
    let mut bytes = AlignedBuf::zeroed(STAMP_BYTES);
    let count = env.disk.open(path, OpenMode::Read, STAMP_BYTES)?.read_full_at(&mut bytes, 0)?;
    Ok(serde_json::from_slice(&bytes[..count])?)
}

/// Notes that the node runs in this directory now. A failure stops nothing: the next start only skips more ids.
pub(super) fn renew(env: &Env, dir: &Path, pending: Option<Rollback>) {
    let mut done = write(env, dir, pending);
    if pending.is_none() && env.disk.exists(&dir.join(COPIED_FILE)) {
        done = env.disk.remove(&dir.join(COPIED_FILE)).and_then(|()| env.disk.sync_dir(dir)).and(done);
    }
    if let Some(error) = done.err().filter(|error| error.kind() != io::ErrorKind::Unsupported) {
        tracing::warn!(dir = %dir.display(), %error, "could not write the file {STAMP_FILE}, so the next start may skip ids");
    }
}

fn write(env: &Env, dir: &Path, pending: Option<Rollback>) -> io::Result<()> {
    let path = dir.join(STAMP_FILE);
    let mode = if env.disk.exists(&path) { OpenMode::Write } else { OpenMode::CreateNew };
    let file = env.disk.open(&path, mode, STAMP_BYTES)?;
    let (own, time_ms) = (env.disk.provenance(&path)?, env.runtime.wall_clock_ms());
    let text = serde_json::to_vec(&Stamp { file_id: own.file_id, mount_id: own.mount_id, time_ms, pending })?;
    let mut bytes = AlignedBuf::zeroed(STAMP_BYTES);
    bytes.fill(b' ');
    bytes[..text.len()].copy_from_slice(&text);
    file.write_all_at(&bytes, 0, WriteSync::Durable)?;
    if mode == OpenMode::CreateNew { env.disk.sync_dir(dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use lsfs::io::{Disk, SimDisk};
    use lsfs_proof::sim_env;

    use super::*;

    #[test]
    fn only_a_restart_is_trusted_and_a_verdict_outlasts_a_crash() {
        type Edit = fn(&mut Stamp);
        let edits: [(Edit, _); 5] = [
            (|_| (), None),
            (|stamp| stamp.file_id ^= 1, Some(Rollback::Restored)),
            (|stamp| (stamp.mount_id, stamp.time_ms) = (Some(0), u64::MAX), Some(Rollback::Unknown)),
            (
                |stamp| (stamp.mount_id, stamp.time_ms) = (Some(0), stamp.time_ms - 60_000),
                Some(Rollback::Downtime { ms: 60_000 }),
            ),
            (
                |stamp| {
                    (stamp.mount_id, stamp.time_ms) = (Some(0), stamp.time_ms - 60_000);
                    stamp.pending = Some(Rollback::Downtime { ms: 90_000 });
                },
                Some(Rollback::Downtime { ms: 150_000 }),
            ),
        ];
        for (edit, expected) in edits {
            let (disk, dir) = (SimDisk::new(1), Path::new("/node"));
            let (env, path) = (sim_env(&disk, 1), dir.join(STAMP_FILE));
            disk.create_dir_all(dir).unwrap();
            assert_eq!(detect(&env, dir), Some(Rollback::Unknown));
            assert_eq!(check_at_start(&env, dir, true), None);
            let mut stamp = read(&env, &path).unwrap();
            edit(&mut stamp);
            let mut bytes = AlignedBuf::zeroed(STAMP_BYTES);
            bytes.copy_from_slice(
                format!("{:STAMP_BYTES$}", serde_json::to_string(&stamp).unwrap()).as_bytes(),
            );
            let file = disk.open(&path, OpenMode::Write, STAMP_BYTES).unwrap();
            file.write_all_at(&bytes, 0, WriteSync::Durable).unwrap();
            // Without snapshots, another mount proves nothing, but a copy and a pending verdict still count.
            drop(disk.open(&dir.join(NO_SNAPSHOTS_FILE), OpenMode::CreateNew, STAMP_BYTES).unwrap());
            assert_eq!(detect(&env, dir), expected.filter(|it| *it == Rollback::Restored).or(stamp.pending));
            disk.remove(&dir.join(NO_SNAPSHOTS_FILE)).unwrap();
            for _ in 0..2 {
                let found = check_at_start(&env, dir, false).map(|found| match found {
                    Rollback::Downtime { ms } => Rollback::Downtime { ms: ms / 1000 * 1000 },
                    other => other,
                });
                assert_eq!(found, expected);
            }
            renew(&env, dir, None);
            assert_eq!(detect(&env, dir), None);
        }
    }
}
