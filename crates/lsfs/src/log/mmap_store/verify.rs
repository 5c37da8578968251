//! Reading a mapped store without changing it.

use std::path::{Path, PathBuf};

use crate::codec::{MAPPED_FRAME_HEADER_BYTES, MappedFrameLook};
use crate::{Corruption, Env, Error, Progress, Result, VerifyReport};

use super::files::MappedFile;
use super::segment::{OpenSegments, Place, damage};
use super::{MmapOptions, is_written, recovery};
use crate::log::LogOptions;

/// A mapped log and its segments.
#[derive(Clone, Debug)]
pub struct MmapInfo {
    /// Lowest offset.
    pub first_offset: u64,
    /// Offset after the last record.
    pub next_offset: u64,
    /// Segments, oldest first; the last is active.
    pub segments: Vec<MmapSegmentInfo>,
    /// Whether a writer has the log open now.
    pub is_open: bool,
    /// Whether a torn write has left bytes after the last record. The next writer clears them.
    pub has_torn_tail: bool,
}

/// One segment of a mapped log.
#[derive(Clone, Debug)]
pub struct MmapSegmentInfo {
    /// Its data file.
    pub path: PathBuf,
    /// First offset of the segment's range.
    pub base_offset: u64,
    /// Offset after the segment's range.
    pub next_offset: u64,
    /// Bytes of frames.
    pub used_bytes: u64,
    /// Length of the data file.
    pub file_bytes: u64,
    /// Bytes the file system has allocated for it.
    pub allocated_bytes: u64,
    /// Whether the segment is sealed: it gets no more records.
    pub is_sealed: bool,
    /// Whether it was rewritten, and may have gaps.
    pub is_sparse: bool,
}

fn options() -> MmapOptions {
    LogOptions::default().mmap()
}

/// Describes the mapped log in `dir` without a lock.
///
/// # Errors
/// [`Error::NotFound`] if there is none; [`Error::Corrupt`] if the frames of a segment cannot be walked.
pub fn inspect_mmap(env: &Env, dir: &Path) -> Result<MmapInfo> {
    let options = options();
    let (sealed, active) = recovery::load(env, dir, &options)?;
    let is_open = is_written(env, dir)?;
    let entries = env.disk.list(dir).map_err(|error| Error::io("list", dir, error))?;
    let sizes = |path: &Path| {
        let entry = entries.iter().find(|entry| path.ends_with(&entry.name));
        entry.map_or((0, 0), |entry| (entry.len, entry.allocated))
    };
    let kept = OpenSegments::default();
    let mut segments = Vec::with_capacity(sealed.len() + 1);
    for sealed in &sealed {
        let open = sealed.open(env, dir, options.record_limit_bytes, &kept)?;
        let (file_bytes, allocated_bytes) = sizes(&sealed.log_path);
        segments.push(MmapSegmentInfo {
            path: sealed.log_path.clone(),
            base_offset: sealed.base,
            next_offset: sealed.next,
            used_bytes: open.used_bytes()?,
            file_bytes,
            allocated_bytes,
            is_sealed: true,
            is_sparse: open.is_sparse(),
        });
    }
    let (file_bytes, allocated_bytes) = sizes(&active.log.path);
    segments.push(MmapSegmentInfo {
        path: active.log.path.to_path_buf(),
        base_offset: active.base,
        next_offset: active.next(),
        used_bytes: active.end,
        file_bytes,
        allocated_bytes,
        is_sealed: false,
        is_sparse: false,
    });
    Ok(MmapInfo {
        first_offset: segments[0].base_offset,
        next_offset: active.next(),
        has_torn_tail: !is_open && active.at_end != MappedFrameLook::Free,
        segments,
        is_open,
    })
}

/// Walks all frames of the mapped log in `dir`, and compares them with names, indexes and tables. Takes no lock.
///
/// This layout has no checksums, so a changed payload is not noticed. A torn frame at the very end is not damage.
///
/// # Errors
/// If there is no mapped log, or if a file cannot be read.
pub fn verify_mmap(env: &Env, dir: &Path, mut progress: impl FnMut(Progress)) -> Result<VerifyReport> {
    let options = options();
    let limit_bytes = options.record_limit_bytes;
    let mut report = VerifyReport::default();
    let (sealed, active) = match recovery::load(env, dir, &options) {
        Err(Error::Corrupt(damage)) => {
            report.damage.push(*damage);
            return Ok(report);
        }
        other => other?,
    };
    let (kept, total_bytes) = (OpenSegments::default(), sealed.len() as u64 + 1);
    for (at, segment) in sealed.iter().enumerate() {
        let open = match segment.open(env, dir, limit_bytes, &kept) {
            Err(Error::Corrupt(damage)) => {
                report.damage.push(*damage);
                continue;
            }
            // The segment was dropped meanwhile.
            Err(Error::Gone { .. }) if !env.disk.exists(&segment.log_path) => continue,
            other => other?,
        };
        let (table, at_end, end) =
            match open.walk().and_then(|walked| read_pages(&open.log, walked.2).map(|()| walked)) {
                Err(Error::Corrupt(damage)) => {
                    report.damage.push(*damage);
                    continue;
                }
                other => other?,
            };
        let count = table.len() as u64;
        report.records += count;
        report.stored_bytes += end - count * MAPPED_FRAME_HEADER_BYTES;
        if count < open.expected_count() || at_end != MappedFrameLook::Free {
            let next = table.last().map_or(segment.base, |entry| entry.offset + 1);
            push_corruption(
                &mut report,
                damage(&segment.log_path, Place { offset: next, position: end }, at_end, limit_bytes),
            );
        } else if count > open.expected_count() {
            let path = segment.log_path.clone();
            let reason = format!("{count} frames, but the next segment begins at {}", segment.next);
            let records = Some(segment.next..segment.base + count);
            report.damage.push(Corruption { path, position: end, records, reason });
        }
        progress(Progress { done_bytes: at as u64 + 1, total_bytes });
    }
    report.records += active.positions.len() as u64;
    report.stored_bytes += active.end - active.positions.len() as u64 * MAPPED_FRAME_HEADER_BYTES;
    if let Err(error) = active.check_end(limit_bytes).and_then(|()| read_pages(&active.log, active.end)) {
        push_corruption(&mut report, error);
    }
    progress(Progress { done_bytes: total_bytes, total_bytes });
    Ok(report)
}

/// Reads every page before `end`. A walk over the frames skips those within payloads.
fn read_pages(file: &MappedFile, end: u64) -> Result<()> {
    file.map.fetch(0..end);
    (0..end).step_by(crate::io::ANY_UNIT_BYTES).try_for_each(|position| file.read(position, &mut [0]))
}

fn push_corruption(report: &mut VerifyReport, error: Error) {
    if let Error::Corrupt(damage) = error {
        report.damage.push(*damage);
    }
}
