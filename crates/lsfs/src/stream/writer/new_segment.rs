//! New segments: a spare gets a header, then its name.

use std::path::Path;
use std::sync::Arc;

use crate::block::Identity;
use crate::codec::{FileHeader, FileKind, FrameLayout, StreamId};
use crate::directory;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::StatePair;
use crate::journal::image::FileImage;
use crate::stream::options::StreamOptions;
use crate::stream::segment::{OpenFiles, OpenSegment, Segment};
use crate::write_path::space::{JOURNALED_SEGMENT_BYTES, Spare};
use lsfs_io::{AlignedBuf, WriteSync};

pub(super) fn identity(options: &StreamOptions, segment_id: u64, epoch: u32) -> Identity {
    Identity { segment_id, epoch, checksum: options.checksum, block_bytes: options.block_bytes }
}

/// What a new segment's header needs besides the options.
pub(crate) struct NewSegment {
    pub(crate) stream_id: StreamId,
    pub(crate) base_index: u64,
    pub(crate) epoch: u32,
    pub(crate) files: Arc<OpenFiles>,
}

impl NewSegment {
    /// Describes the segment that `spare` will become. Writes nothing yet.
    pub(super) fn on(
        self,
        env: &Env,
        dir: &Path,
        options: &StreamOptions,
        spare: &Spare,
    ) -> (Segment, Arc<OpenSegment>) {
        let path = directory::segment_path(dir, self.base_index);
        Segment::created(env, path, Arc::clone(&spare.file), self.header(env, options), &self.files)
    }

    fn header(&self, env: &Env, options: &StreamOptions) -> FileHeader {
        FileHeader {
            kind: FileKind::Segment,
            checksum: options.checksum,
            compression: options.compression,
            block_bytes: options.block_bytes as u32,
            stream_id: self.stream_id,
            segment_id: env.runtime.random(),
            base_index: self.base_index,
            epoch: self.epoch,
            in_flight_bytes: options.in_flight_bytes as u32,
            record_limit_bytes: options.record_limit_bytes,
            other_file_bytes: 0,
            is_sparse: false,
            frame_layout: FrameLayout::Aligned,
        }
    }
}

/// Writes the header into a spare, then gives the file its durable name.
pub(super) fn establish(env: &Env, header: &FileHeader, spare: &Spare, path: &Path) -> Result<()> {
    let mut block = AlignedBuf::zeroed(header.block_bytes as usize);
    header.encode(&mut block);
    let len = block.len() as u64;
    spare
        .file
        .write_all_at(&block, 0, WriteSync::Durable)
        .map_err(|error| Error::write("write the header of", &spare.path, len, error))?;
    env.disk.rename(&spare.path, path).map_err(|error| Error::io("rename a spare to", path, error))?;
    directory::sync_parent(env, path)
}

/// Turns a spare into the segment that begins at `new.base_index`, durably.
pub(crate) fn create_segment(
    env: &Env,
    dir: &Path,
    options: &StreamOptions,
    new: NewSegment,
    spare: &Spare,
) -> Result<(Segment, Arc<OpenSegment>)> {
    let (segment, open) = new.on(env, dir, options, spare);
    establish(env, &open.header, spare, segment.path())?;
    Ok((segment, open))
}

/// Creates the first segment and the manifest's files through the journal, if that is possible. Also returns the segment's length.
pub(crate) fn create_journaled(
    env: &Env,
    dir: &Path,
    options: &StreamOptions,
    new: NewSegment,
    manifest: &mut StatePair,
) -> Result<Option<(Segment, u64)>> {
    if manifest.journal.is_none() {
        return Ok(None);
    }
    let block_bytes = options.block_bytes as u64;
    let len = (JOURNALED_SEGMENT_BYTES.min(options.segment_bytes) / block_bytes).max(4) * block_bytes;
    let (path, header) = (directory::segment_path(dir, new.base_index), new.header(env, options));
    let file = manifest.create_journaled(Some(FileImage::blank(&path, len, &header)))?;
    Ok(file.map(|file| (Segment::created(env, path, file, header, &new.files).0, len)))
}
