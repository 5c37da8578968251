//! Puts the records of a journal back into the segments that have lost them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::patch::{PATCH, Patch};
use super::planted::JournalBug;
use crate::codec::FileHeader;
use crate::directory::segment_path;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::read_state;
use crate::stream::segment::read_file_header;
use crate::stream::{Cursor, MANIFEST_STEM, decode_manifest};
use lsfs_io::{ANY_UNIT_BYTES, AlignedBuf, File, OpenMode, WriteSync, parent_of};

/// One pass over a journal.
pub(super) struct Replay<'a> {
    pub(super) env: &'a Env,
    pub(super) dir: &'a Path,
    /// With [`OpenMode::Read`], it only compares.
    pub(super) mode: OpenMode,
}

/// The active segment of a stream.
struct Target {
    file: Arc<dyn File>,
    header: FileHeader,
    epoch: u32,
    has_lacked: bool,
}

impl Replay<'_> {
    /// Replays what verifies of these records, for the streams that are wanted. Returns whether each of those has lacked
    /// anything, or why it is still not whole.
    pub(super) fn run(
        &self,
        mut records: Range<u64>,
        read: impl Fn(Range<u64>) -> Result<Cursor>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<String, Result<bool>>> {
        let mut targets = BTreeMap::<String, Result<Option<Target>>>::new();
        let (mut cursor, mut damage) = (read(records.clone())?, None);
        loop {
            let record = match cursor.next_record() {
                Ok(Some(record)) => record,
                Ok(None) => break,
                // Later records are still right, and their watermarks show a stream what it lacks.
                Err(Error::Corrupt(found)) => {
                    records.start =
                        found.records.as_ref().map_or(0, |lost| lost.end).max(cursor.position() + 1);
                    cursor = read(records.clone())?;
                    damage.get_or_insert(Error::Corrupt(found));
                    continue;
                }
                Err(error) => return Err(error),
            };
            let patch = Patch::decode(&record.payload).filter(|_| record.type_code == PATCH);
            let patch = patch.ok_or_else(|| self.foreign(record.index))?;
            if !is_wanted(patch.name) {
                continue;
            }
            let target = targets.entry(patch.name.to_string()).or_insert_with(|| self.open(patch.name));
            if let Ok(Some(open)) = target
                && let Err(error) = self.apply(open, &patch, record.index)
            {
                *target = Err(error);
            }
        }
        if let Some(error) = damage {
            tracing::error!(%error, "a journal is damaged; after a power failure, its streams may lack their last records");
        }
        let finish =
            |target: Result<Option<Target>>| target?.map_or(Ok(false), |target| self.finish(&target));
        Ok(targets.into_iter().map(|(name, target)| (name, finish(target))).collect())
    }

    fn foreign(&self, index: u64) -> Error {
        let reason = format!("record {index} is none that this version writes");
        Error::NotFound { path: self.dir.to_path_buf(), expected: "a journal", reason }
    }

    /// `None` for a stream that is closed, removed, or too damaged to say where it ends. Its own open reports that.
    fn open(&self, name: &str) -> Result<Option<Target>> {
        let dir = parent_of(self.dir).join(name);
        let open = || {
            let Some(state) = read_state(self.env, &dir, MANIFEST_STEM)? else { return Ok(None) };
            let manifest = decode_manifest(&dir, &state.bytes)?;
            let Some(active) = manifest.segments.last().filter(|_| !manifest.closed) else { return Ok(None) };
            let path = segment_path(&dir, active.base_index);
            let failed = |error| Error::io("open", &path, error);
            // For writing, this also drops the pages that a failed sync has left in the cache.
            let direct = self.env.disk.open(&path, self.mode, ANY_UNIT_BYTES).map_err(failed)?;
            let header = read_file_header(&*direct, ANY_UNIT_BYTES)?;
            let file =
                self.env.disk.open_cached(&path, self.mode, header.block_bytes as usize).map_err(failed)?;
            let target = Target { file, header, epoch: manifest.epoch, has_lacked: false };
            Ok(Some(target).filter(|_| header.segment_id == active.segment_id))
        };
        match open() {
            Err(Error::Io { source, .. })
                if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) if error.is_corruption() || error.is_foreign() => Ok(None),
            opened => opened,
        }
    }

    fn apply(&self, target: &mut Target, patch: &Patch<'_>, index: u64) -> Result<()> {
        let (file, header) = (&target.file, &target.header);
        let (segment_id, first, epoch) = patch.place().ok_or_else(|| self.foreign(index))?;
        if segment_id != header.segment_id
            || epoch != target.epoch && !JournalBug::ReplaysOldEpochs.is_planted()
        {
            return Ok(());
        }
        let position = u64::from(first) * u64::from(header.block_bytes);
        let mut images = AlignedBuf::zeroed(patch.blocks.len() * header.block_bytes as usize);
        file.read_full_at(&mut images, position).map_err(|error| Error::io("read", file.path(), error))?;
        let found = images.to_vec();
        patch.apply(&mut images, header).ok_or_else(|| self.foreign(index))?;
        if images[..] == found {
            return Ok(());
        }
        target.has_lacked = true;
        if self.mode == OpenMode::Write {
            let written = file.write_all_at(&images, position, WriteSync::Later);
            written.map_err(|error| Error::write("write", file.path(), images.len() as u64, error))?;
        }
        Ok(())
    }

    /// Also a file that has lacked nothing: after a kill, the page cache has it all.
    fn finish(&self, Target { file, has_lacked, .. }: &Target) -> Result<bool> {
        if self.mode == OpenMode::Write && !JournalBug::ReplaysUnsynced.is_planted() {
            file.sync().map_err(|error| Error::io("sync", file.path(), error))?;
        }
        Ok(*has_lacked)
    }
}
