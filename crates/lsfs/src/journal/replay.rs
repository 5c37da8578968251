//! Puts the records of a journal back into the segments that have lost them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::dirty::DirtyFiles;
use super::image::{CREATION, FileImage, IMAGES, ImageRecord};
use super::parallel::{self, REPLAY_THREADS};
use super::patch::{PATCH, Patch};
use super::planted::JournalBug;
use super::revocation::has_marker;
use crate::block::BlockReader;
use crate::codec::FileHeader;
use crate::directory::segment_path;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::read_state;
use crate::stream::segment::read_file_header;
use crate::stream::{Cursor, MANIFEST_STEM, decode_manifest};
use crate::unreadable;
use lsfs_io::{ANY_UNIT_BYTES, AlignedBuf, File, OpenMode, WriteSync, parent_of};

/// One pass over a journal.
pub(super) struct Replay<'a> {
    pub(super) env: &'a Env,
    pub(super) dir: &'a Path,
    /// With [`OpenMode::Read`], it only compares.
    pub(super) mode: OpenMode,
    pub(super) skips_unreadable: bool,
    /// The journal's records that a repair has named as lost.
    pub(super) given_up: Vec<Range<u64>>,
}

/// The result of one pass over a journal.
pub(super) struct Replayed<T> {
    /// By the names of their directories.
    pub(super) streams: BTreeMap<String, T>,
    /// Whether records of the journal were skipped. They may belong to any stream.
    pub(super) is_damaged: bool,
}

/// Whether the error is damage that a replay passes.
pub(super) fn is_skipped(error: &Error, skips_unreadable: bool) -> bool {
    (error.is_corruption() || error.is_foreign()) && (skips_unreadable || !error.is_unreadable())
}

/// Records of all streams are collected up to this size, and then applied in parallel.
const BACKLOG_BYTES_MAX: usize = 8 << 20;

/// The records of one stream that are not applied yet, with their indexes.
#[derive(Default)]
struct Backlog {
    /// `None` until the first of them are applied.
    target: Option<Result<Option<Target>>>,
    records: Vec<(u64, Vec<u8>)>,
}

/// The active segment of a stream.
struct Target {
    file: Arc<dyn File>,
    header: FileHeader,
    /// A torn write may have left it within a block.
    file_bytes: u64,
    /// Earlier patches are in the file, or abandoned. One that is later than the manifest shows that the journal has lost the
    /// manifest of an open. With its blocks, the stream reports that, and a repair keeps the records.
    first_epoch: u32,
    has_lacked: bool,
    /// The blocks that the disk cannot read, as far as the journal has their bytes.
    rebuilt: BTreeMap<u32, Vec<u8>>,
    /// The block of the last patch, if it had only one. Small patches change the same block many times.
    patched: Option<(u32, AlignedBuf)>,
}

impl Target {
    fn position_of(&self, block: u32) -> u64 {
        u64::from(block) * u64::from(self.header.block_bytes)
    }

    /// Reads blocks, with the rebuilt ones in the place of those that are unreadable.
    fn read(&mut self, first: u32, count: usize) -> Result<AlignedBuf> {
        let block_bytes = self.header.block_bytes as usize;
        let mut images = AlignedBuf::zeroed(count * block_bytes);
        // Many records change the same block, and a failed read can take seconds.
        if count > 1 || !self.rebuilt.contains_key(&first) {
            let read = unreadable::read_filling(&*self.file, &mut images, self.position_of(first));
            read.map_err(|error| Error::io("read", self.file.path(), error))?;
        }
        for (image, number) in images.chunks_exact_mut(block_bytes).zip(first..=u32::MAX) {
            self.rebuilt.get(&number).inspect(|rebuilt| image.copy_from_slice(rebuilt));
        }
        Ok(images)
    }

    /// Whether the first of two blocks has all its slices. A write that bypassed the journal may have added some, so the
    /// second block must follow from it.
    fn is_complete(&self, images: &[u8], number: u32) -> bool {
        let reader = BlockReader::of(&self.header);
        let (image, next) = images.split_at(reader.block_bytes);
        let (Ok(header), Ok(next_header)) = (reader.header(image, number), reader.header(next, number + 1))
        else {
            return false;
        };
        let (Some(Ok(last)), Some(Ok(first))) =
            (reader.slices(image, header).last(), reader.slices(next, next_header).next())
        else {
            return false;
        };
        let expected = if last.is_last { (last.index + 1, 0) } else { (last.index, last.number + 1) };
        next_header.epoch == header.epoch && (first.index, first.number) == expected
    }
}

impl Replay<'_> {
    /// The newest image of each file that is not revoked, by directory. They must be written back before [`Replay::run`].
    pub(super) fn images(
        &self,
        records: Range<u64>,
        read: impl Fn(Range<u64>) -> Result<Cursor>,
    ) -> Result<Replayed<DirtyFiles>> {
        if has_marker(self.env, self.dir)? {
            return Ok(Replayed { streams: BTreeMap::new(), is_damaged: false });
        }
        let mut newest = BTreeMap::<String, BTreeMap<String, (u64, FileImage)>>::new();
        // The records of creations that are not revoked.
        let mut created = BTreeMap::<String, u64>::new();
        let damage = self.scan(records, read, |index, type_code, payload| {
            if type_code != IMAGES {
                return (type_code == PATCH).then_some(());
            }
            let ImageRecord { name, revokes_below, images } = ImageRecord::decode(payload)?;
            if revokes_below == CREATION {
                created.insert(name.to_string(), index);
            } else if created.get(name).is_some_and(|index| *index < revokes_below) {
                created.remove(name);
            }
            let files = newest.entry(name.to_string()).or_default();
            files.retain(|_, (index, _)| *index >= revokes_below);
            files.extend(images.into_iter().map(|image| (image.file_name.clone(), (index, image))));
            Some(())
        })?;
        let dirty = newest.into_iter().map(|(name, files)| {
            let (dir, images) =
                (parent_of(self.dir).join(&name), files.into_values().map(|(_, image)| image));
            let dirty = DirtyFiles::new(self.env, dir, images.collect());
            if created.contains_key(&name) {
                dirty.note_new_names();
            }
            (name, dirty)
        });
        Ok(Replayed { streams: dirty.collect(), is_damaged: damage.is_some() })
    }

    /// Replays the patches that verify among these records, for the streams that are wanted. Returns whether each of those has lacked
    /// anything, or why it is still not whole.
    pub(super) fn run(
        &self,
        records: Range<u64>,
        read: impl Fn(Range<u64>) -> Result<Cursor>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Replayed<Result<bool>>> {
        let (mut backlogs, mut bytes) = (BTreeMap::<String, Backlog>::new(), 0);
        let damage = self.scan(records, read, |index, type_code, payload| {
            if type_code == IMAGES {
                return Some(());
            }
            let patch = Patch::decode(payload).filter(|_| type_code == PATCH)?;
            if is_wanted(patch.name) {
                let backlog = match backlogs.get_mut(patch.name) {
                    Some(backlog) => backlog,
                    None => backlogs.entry(patch.name.to_string()).or_default(),
                };
                backlog.records.push((index, payload.to_vec()));
                bytes += payload.len();
            }
            if bytes >= BACKLOG_BYTES_MAX {
                parallel::map(self.env, REPLAY_THREADS, backlogs.iter_mut(), |(name, backlog)| {
                    backlog.target = Some(self.catch_up(name, std::mem::take(backlog)));
                });
                bytes = 0;
            }
            Some(())
        })?;
        if let Some(error) = &damage {
            tracing::error!(%error, "a journal is damaged; after a power failure, its streams may lack their last records");
        }
        let is_damaged = damage.is_some() || !self.given_up.is_empty();
        let finished = parallel::map(self.env, REPLAY_THREADS, backlogs.into_iter(), |(name, backlog)| {
            let target = self.catch_up(&name, backlog);
            if is_damaged
                && matches!(target, Ok(None))
                && self.env.disk.exists(&parent_of(&parent_of(self.dir).join(&name)))
            {
                tracing::error!(stream = %name, "a stream lacks its manifest or segment, so its records in the damaged journal are lost");
            }
            (name, target.and_then(|target| target.map_or(Ok(false), |target| self.finish(target))))
        });
        Ok(Replayed { streams: finished.into_iter().collect(), is_damaged })
    }

    /// Applies the records of a backlog.
    fn catch_up(&self, name: &str, backlog: Backlog) -> Result<Option<Target>> {
        let Some(mut target) = backlog.target.unwrap_or_else(|| self.open(name))? else { return Ok(None) };
        for (index, payload) in backlog.records {
            self.apply(&mut target, &Patch::decode(&payload).expect("the scan has decoded it"), index)?;
        }
        Ok(Some(target))
    }

    /// Shows index, type code and payload of each record that verifies to `visit`, which refuses one with `None`. Returns the
    /// first damage that was passed.
    fn scan(
        &self,
        mut records: Range<u64>,
        read: impl Fn(Range<u64>) -> Result<Cursor>,
        mut visit: impl FnMut(u64, u64, &[u8]) -> Option<()>,
    ) -> Result<Option<Error>> {
        let (mut cursor, mut damage) = (read(records.clone())?, None);
        loop {
            let position = cursor.position();
            let record = match cursor.next_record() {
                Ok(Some(record)) => record,
                Ok(None) => return Ok(damage),
                Err(error)
                    if !is_skipped(&error, self.skips_unreadable)
                        && !self.given_up.iter().any(|lost| lost.contains(&position)) =>
                {
                    return Err(error);
                }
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
            visit(record.index, record.type_code, &record.payload)
                .ok_or_else(|| self.foreign(record.index))?;
        }
    }

    fn foreign(&self, index: u64) -> Error {
        let reason = format!("record {index} is none that this version writes");
        Error::NotFound { path: self.dir.to_path_buf(), expected: "a journal", reason }
    }

    /// `None` for a stream that is removed, or too damaged to say where it ends. Its own open reports that.
    fn open(&self, name: &str) -> Result<Option<Target>> {
        let dir = parent_of(self.dir).join(name);
        let open = || {
            let Some(state) = read_state(self.env, &dir, MANIFEST_STEM)? else { return Ok(None) };
            let manifest = decode_manifest(&dir, &state.bytes)?;
            let Some(active) = manifest.segments.last() else { return Ok(None) };
            let path = segment_path(&dir, active.base_index);
            let failed = |error| Error::io("open", &path, error);
            // For writing, this also drops the pages that a failed sync has left in the cache.
            let direct = self.env.disk.open(&path, self.mode, ANY_UNIT_BYTES).map_err(failed)?;
            let header = read_file_header(&*direct, ANY_UNIT_BYTES)?;
            let file =
                self.env.disk.open_cached(&path, self.mode, header.block_bytes as usize).map_err(failed)?;
            let first_epoch = manifest.epoch.saturating_add(manifest.closed.into());
            let target = Target {
                file_bytes: file.len().map_err(failed)?,
                file,
                header,
                first_epoch,
                has_lacked: false,
                rebuilt: BTreeMap::new(),
                patched: None,
            };
            Ok((header.segment_id == active.segment_id).then_some(target))
        };
        match open() {
            Err(Error::Io { source, .. })
                if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) if is_skipped(&error, self.skips_unreadable) => Ok(None),
            opened => opened,
        }
    }

    fn apply(&self, target: &mut Target, patch: &Patch<'_>, index: u64) -> Result<()> {
        let header = target.header;
        let (segment_id, first, epoch) = patch.place().ok_or_else(|| self.foreign(index))?;
        if segment_id != header.segment_id
            || epoch < target.first_epoch && !JournalBug::ReplaysOldEpochs.is_planted()
        {
            return Ok(());
        }
        let block_bytes = header.block_bytes as usize;
        let mut images = match target.patched.take() {
            Some((number, images)) if (number, 1) == (first, patch.blocks.len()) => images,
            _ => target.read(first, patch.blocks.len())?,
        };
        let found = images.to_vec();
        patch.apply(&mut images, &header).ok_or_else(|| self.foreign(index))?;
        for ((image, found), number) in images.chunks(block_bytes).zip(found.chunks(block_bytes)).zip(first..)
        {
            if unreadable::is_filled(found) || target.rebuilt.contains_key(&number) {
                target.rebuilt.insert(number, image.to_vec());
            } else if image != found || target.position_of(number + 1) > target.file_bytes {
                self.write(target, number, image)?;
            }
        }
        target.patched = (patch.blocks.len() == 1).then_some((first, images));
        Ok(())
    }

    fn write(&self, target: &mut Target, block: u32, image: &[u8]) -> Result<()> {
        target.has_lacked = true;
        target.file_bytes = target.file_bytes.max(target.position_of(block) + image.len() as u64);
        if self.mode == OpenMode::Write {
            let written = target.file.write_all_at(image, target.position_of(block), WriteSync::Later);
            written.map_err(|error| Error::write("write", target.file.path(), image.len() as u64, error))?;
        }
        Ok(())
    }

    /// Writes the rebuilt blocks that are complete, and syncs the file. Also one that has lacked nothing: after a kill, the page
    /// cache has it all.
    fn finish(&self, mut target: Target) -> Result<bool> {
        let mut damage = None;
        for number in Vec::from_iter(target.rebuilt.keys().copied()) {
            let images = target.read(number, 2)?;
            if target.is_complete(&images, number) {
                self.write(&mut target, number, &images[..images.len() / 2])?;
            } else if !self.skips_unreadable {
                damage.get_or_insert(unreadable::damage(target.file.path(), target.position_of(number)));
            }
        }
        if self.mode == OpenMode::Write && !JournalBug::ReplaysUnsynced.is_planted() {
            target.file.sync().map_err(|error| Error::io("sync", target.file.path(), error))?;
        }
        damage.map_or(Ok(target.has_lacked), Err)
    }
}
