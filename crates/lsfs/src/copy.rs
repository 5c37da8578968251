//! Copies streams and final data beside their writer, without a lock.
//!
//! A [`Moment`] notes what is durable, which is quick. A [`Copier`] then copies exactly that, unless the writer drops a segment
//! first. It keeps the sealed segments that it has, so an attempt with a later moment copies little.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::codec::{Manifest, SegmentEntry};
use crate::directory::{self, MARK_STEM};
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::{FinalDataOptions, STATE_STEM, State, StatePair, read_state};
use crate::stream::probe::StreamProbe;
use crate::stream::recovery::{Layout, clean_end, end_copy};
use crate::stream::{Extent, MANIFEST_LIMIT_BLOCKS, MANIFEST_STEM, decode_manifest};
use crate::unreadable;
use lsfs_io::{AlignedBuf, OpenMode, WriteSync};

/// What is read at once: a multiple of every block size.
const PIECE_BYTES: u64 = 1 << 20;

/// What was durable in a record stream, a data stream or final data at one moment.
#[derive(Debug)]
#[non_exhaustive]
pub struct Moment {
    dir: PathBuf,
    state: Option<State>,
    mark: Option<State>,
    stream: Option<StreamProbe>,
}

impl Moment {
    /// Looks at a directory. If it holds none of the three, its copy is empty.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a state or the end of the stream does not verify.
    pub fn of(env: &Env, dir: &Path) -> Result<Moment> {
        let read = |stem: &str| -> Result<Option<State>> {
            if StatePair::exists(env, dir, stem)? { read_state(env, dir, stem) } else { Ok(None) }
        };
        // The mark comes before the records that it counts.
        let (state, mark) = (read(STATE_STEM)?, read(MARK_STEM)?);
        let stream = match StreamProbe::at(env, dir) {
            Err(Error::NotFound { .. }) => None,
            probe => Some(probe?),
        };
        if let Some(damage) = stream.as_ref().and_then(|stream| stream.layout.damage.clone()) {
            return Err(Error::Corrupt(Box::new(damage)));
        }
        Ok(Moment { dir: dir.to_path_buf(), state, mark, stream })
    }
}

/// Writes copies of [`Moment`]s. It checks only the end of a stream: [`verify`](crate::verify()) the copy for the rest.
#[derive(Debug)]
#[non_exhaustive]
pub struct Copier {
    env: Env,
    /// The sealed segments that it has written, each with the epoch that its stream had.
    sealed: BTreeMap<PathBuf, (u32, SegmentEntry)>,
}

impl Copier {
    /// A copier that has written nothing yet.
    pub fn new(env: &Env) -> Copier {
        Copier { env: env.clone(), sealed: BTreeMap::new() }
    }

    /// Makes `to` a durable, closed copy, and **removes all other files there**. Indexes are left out, and the versions of final
    /// data begin again. `progress` gets the bytes of each piece, and ends the copy by an error.
    ///
    /// # Errors
    /// [`Error::Gone`] if the writer has dropped records of this moment: call it again with a new one. After any error, `to` is of
    /// use only for that.
    pub fn copy(
        &mut self,
        moment: &Moment,
        to: &Path,
        progress: &dyn Fn(u64) -> io::Result<()>,
    ) -> Result<()> {
        directory::create(&self.env, to)?;
        let kept = self.clear(to, moment.stream.as_ref())?;
        if let Some(stream) = &moment.stream {
            // First the active segment: the longer it waits, the more likely it is sealed and rewritten.
            self.copy_segment(&moment.dir, &stream.manifest, &stream.layout.active, to, progress)?;
            let mut gone = None;
            for extent in stream.layout.sealed.iter().filter(|extent| !kept.contains(&extent.entry())) {
                match self.copy_segment(&moment.dir, &stream.manifest, extent, to, progress) {
                    Ok(path) => {
                        self.sealed.insert(path, (stream.manifest.epoch, extent.entry()));
                    }
                    // The next attempt needs the others, and is short if it has them.
                    Err(error @ Error::Gone { .. }) => gone = Some(error),
                    Err(error) if error.is_corruption() && is_given_up(&stream.manifest, extent) => {}
                    Err(error) => return Err(error),
                }
            }
            if let Some(error) = gone {
                return Err(error);
            }
            self.close_stream(stream, to)?;
        }
        for (stem, state) in [(STATE_STEM, &moment.state), (MARK_STEM, &moment.mark)] {
            if let Some(state) = state {
                self.write_state(to, stem, &state.bytes)?;
            }
        }
        self.env.disk.sync_dir(to).map_err(|error| Error::io("sync directory", to, error))
    }

    /// Removes all files but the sealed segments of this stream, and returns those.
    fn clear(&mut self, to: &Path, stream: Option<&StreamProbe>) -> Result<Vec<SegmentEntry>> {
        let mut kept = Vec::new();
        for file in directory::list(&self.env, to)? {
            let path = to.join(&file.name);
            match (self.sealed.get(&path).copied(), stream) {
                (Some((epoch, entry)), Some(stream))
                    if epoch == stream.manifest.epoch && stream.manifest.segments.contains(&entry) =>
                {
                    kept.push(entry);
                }
                _ => {
                    self.sealed.remove(&path);
                    self.env.disk.remove(&path).map_err(|error| Error::io("remove", &path, error))?;
                }
            }
        }
        Ok(kept)
    }

    /// Copies a segment, and checks that it was the stream's all the time. Returns the new file.
    fn copy_segment(
        &mut self,
        from: &Path,
        manifest: &Manifest,
        extent: &Extent,
        to: &Path,
        progress: &dyn Fn(u64) -> io::Result<()>,
    ) -> Result<PathBuf> {
        let (copied, entry) = (self.copy_blocks(extent, to, progress), extent.entry());
        // The manifest decides first, so a file that it still names in the same epoch was neither recycled nor truncated.
        let now = read_state(&self.env, from, MANIFEST_STEM)?;
        let now = now.map(|state| decode_manifest(from, &state.bytes)).transpose()?;
        let is_named = now.is_some_and(|now| {
            now.epoch == manifest.epoch
                && now.segments.iter().any(|named| named.segment_id == entry.segment_id)
        });
        match copied {
            _ if !is_named => Err(Error::Gone { path: extent.segment.path().to_path_buf() }),
            Err(Error::Gone { path }) => {
                let records = Some(entry.base_index..entry.next_index);
                Err(Error::corrupt(&path, 0, records, "the segment's file is missing, or is another one"))
            }
            copied => copied,
        }
    }

    /// The new file is as long as the old one, with a hole after the last block that has a record.
    fn copy_blocks(
        &mut self,
        extent: &Extent,
        to: &Path,
        progress: &dyn Fn(u64) -> io::Result<()>,
    ) -> Result<PathBuf> {
        let segment = &extent.segment;
        let open = segment.open()?;
        let path = to.join(segment.path().file_name().expect("a segment has a name"));
        self.sealed.remove(&path);
        let end = segment.position_of(extent.last_block() + 1);
        let unread = |error: io::Error| Error::io("read", segment.path(), error);
        let unwritten = |error: io::Error| Error::write("write", &path, end, error);
        let file = self.env.disk.open(&path, OpenMode::CreateNew, segment.block_bytes).map_err(unwritten)?;
        let mut buffer = AlignedBuf::zeroed(end.min(PIECE_BYTES) as usize);
        for position in (0..end).step_by(PIECE_BYTES as usize) {
            let piece = &mut buffer[..(end - position).min(PIECE_BYTES) as usize];
            let count = unreadable::read_filling(&*open.file, piece, position).map_err(unread)?;
            piece[count..].fill(0);
            file.write_all_at(piece, position, WriteSync::Later).map_err(unwritten)?;
            progress(count as u64).map_err(|error| Error::io("copy", segment.path(), error))?;
        }
        file.set_len(open.file.len().map_err(unread)?).map_err(unwritten)?;
        file.sync().map_err(unwritten)?;
        Ok(path)
    }

    /// Ends the copy where the stream ended at its moment, and leaves it as a recovery and a close would.
    fn close_stream(&self, stream: &StreamProbe, to: &Path) -> Result<()> {
        let (mut manifest, wanted) = (stream.manifest.clone(), &stream.layout.active);
        let named = Layout::named(&self.env, to, &manifest, OpenMode::Write)?;
        end_copy(&named.active.segment, wanted.end_position, wanted.next_index)?;
        let Layout { active, damage, .. } = Layout::find(&self.env, to, &manifest, OpenMode::Write)?;
        if let Some(damage) = damage {
            return Err(Error::Corrupt(Box::new(damage)));
        }
        if active.next_index < wanted.next_index {
            let (records, reason) = (active.next_index..wanted.next_index, "durable records do not verify");
            return Err(Error::corrupt(wanted.segment.path(), active.end_position, Some(records), reason));
        }
        clean_end(&active.segment, active.end_position)?;
        manifest.epoch = directory::next_epoch(to, manifest.epoch)?;
        manifest.closed = true;
        manifest.segments.pop();
        manifest.segments.push(active.entry());
        self.write_state(to, MANIFEST_STEM, &manifest.encode())
    }

    fn write_state(&self, to: &Path, stem: &str, bytes: &[u8]) -> Result<()> {
        let options = match stem {
            STATE_STEM => FinalDataOptions::default(),
            _ => FinalDataOptions { limit_blocks: MANIFEST_LIMIT_BLOCKS, ..FinalDataOptions::default() },
        };
        let mut pair = StatePair::open(self.env.clone(), to, stem, options)?;
        pair.set(bytes)?;
        pair.close()
    }
}

/// Whether a sealed segment needs no file: its records are purged, or a repair has named them as lost.
fn is_given_up(manifest: &Manifest, extent: &Extent) -> bool {
    let held = extent.segment.base_index.max(manifest.first_index)..extent.next_index;
    held.is_empty() || manifest.lost.iter().any(|lost| lost.start <= held.start && held.end <= lost.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RecordStream, StreamOptions};

    #[test]
    fn a_copy_has_the_records_of_its_moment_unless_they_are_dropped_first() {
        let (env, dir) = (Env::default(), tempfile::tempdir().unwrap());
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        let options =
            StreamOptions { segment_bytes: 1 << 20, in_flight_bytes: 64 << 10, ..StreamOptions::default() };
        let stream = RecordStream::open(&from, options.clone()).unwrap();
        let append = |count: usize, bytes: usize| {
            for _ in 0..count {
                stream.append(0, &vec![7; bytes]).unwrap();
            }
        };
        append(40, 100_000);
        let (mut copier, early) = (Copier::new(&env), Moment::of(&env, &from).unwrap());
        stream.purge_before(20).unwrap();
        assert!(matches!(copier.copy(&early, &to, &|_| Ok(())), Err(Error::Gone { .. })));

        let (moment, next) = (Moment::of(&env, &from).unwrap(), stream.next_index());
        // These rewrite the last block, with later watermarks.
        append(3, 10);
        copier.copy(&moment, &to, &|_| Ok(())).unwrap();
        let copy = RecordStream::open(&to, options).unwrap();
        assert_eq!((copy.first_index(), copy.next_index()), (20, next));
        assert!((20..next).all(|index| copy.read(index).unwrap().payload.len() == 100_000));
    }
}
