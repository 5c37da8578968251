//! New segments: a spare gets a header, then its name.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::codec::{Checksum, Compression, FileHeader, FileKind, StreamId};
use crate::directory;
use crate::error::{Error, Result};
use crate::segment_set::options::{PAGE_BYTES, SetOptions};
use crate::segment_set::segment::{OpenSegment, Segment, SegmentPlace};
use crate::write_path::space::Spare;
use lsfs_io::{AlignedBuf, OpenMode, WriteSync};

/// A spare that has become a segment before it is needed. Its header is durable.
pub(crate) struct NextSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) open: Arc<OpenSegment>,
    pub(super) capacity_bytes: u64,
    /// The file's name until the segment is used.
    spare_path: Option<PathBuf>,
}

/// The number of a new segment, and that of the segment before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Numbers {
    pub(crate) number: u32,
    pub(crate) previous: u32,
}

impl NextSegment {
    /// Writes the header of a new segment into a spare. The file keeps its name.
    pub(super) fn make(
        place: &SegmentPlace,
        options: &SetOptions,
        set_id: StreamId,
        epoch: u32,
        numbers: Numbers,
        spare: Spare,
    ) -> Result<NextSegment> {
        let header = FileHeader {
            kind: FileKind::SetSegment,
            checksum: Checksum::Crc32c,
            compression: Compression::None,
            block_bytes: PAGE_BYTES as u32,
            stream_id: set_id,
            segment_id: place.env.runtime.random(),
            base_index: numbers.number.into(),
            epoch,
            in_flight_bytes: options.in_flight_bytes as u32,
            record_limit_bytes: options.body_limit_bytes,
            other_file_bytes: 0,
            is_sparse: false,
            frame_layout: options.frame_layout,
        };
        let mut page = AlignedBuf::zeroed(PAGE_BYTES);
        header.encode(&mut page);
        let how = if place.is_cache { WriteSync::Later } else { WriteSync::Durable };
        spare
            .file
            .write_all_at(&page, 0, how)
            .map_err(|error| Error::write("write the header of", &spare.path, PAGE_BYTES as u64, error))?;
        let segment = Arc::new(Segment::created(place, spare.file, header, numbers.previous));
        let open = segment.open()?;
        Ok(NextSegment { segment, open, capacity_bytes: spare.len, spare_path: Some(spare.path) })
    }

    /// The same segment, written through the page cache. It stays as it is if the process has no descriptor for that.
    pub(super) fn cached(self, place: &SegmentPlace) -> Result<NextSegment> {
        let Ok(file) = place.env.disk.open_cached(self.path(), OpenMode::Write, PAGE_BYTES) else {
            return Ok(self);
        };
        let segment = Arc::new(Segment::created(place, file, self.open.header, self.segment.previous));
        Ok(NextSegment { open: segment.open()?, segment, ..self })
    }

    /// The segment and the present name of its file, if that must still be renamed. Only the first call returns it.
    pub(super) fn segment_to_name(&mut self) -> Option<(Arc<Segment>, PathBuf)> {
        Some((Arc::clone(&self.segment), self.spare_path.take()?))
    }

    /// The present name of its file.
    pub(super) fn path(&self) -> &Path {
        self.spare_path.as_deref().unwrap_or(self.segment.path())
    }
}

/// Renames the file of a new segment to its final name. The new name is not durable yet.
pub(super) fn give_name(place: &SegmentPlace, spare_path: &Path, segment: &Segment) -> Result<()> {
    let renamed = place.env.disk.rename(spare_path, segment.path());
    renamed.map_err(|error| Error::write("rename a spare to", segment.path(), 4096, error))
}

/// Turns a spare into a new segment: writes its header, then gives it its name.
pub(crate) fn create_segment(
    place: &SegmentPlace,
    options: &SetOptions,
    set_id: StreamId,
    epoch: u32,
    numbers: Numbers,
    spare: Spare,
) -> Result<Arc<Segment>> {
    let spare_path = spare.path.clone();
    let segment = NextSegment::make(place, options, set_id, epoch, numbers, spare)?.segment;
    give_name(place, &spare_path, &segment)?;
    if !place.is_cache {
        directory::sync_parent(&place.env, segment.path()).inspect_err(|_| {
            // No list names the file yet.
            let _left_to_the_next_open = place.env.disk.remove(segment.path());
        })?;
    }
    Ok(segment)
}
