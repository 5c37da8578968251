//! Logs of the `mmap` store: plain frames in mapped files, with neither identity nor checksums.

use std::fmt;
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs_log::{MmapInfo, inspect_mmap, is_mmap_log, verify_mmap};
use serde::Serialize;

use super::{Kind, dump_engine_file};
use crate::inspected::Inspected;
use crate::kinds::writer_of;
use crate::planned::Planned;
use crate::report::{Health, Segment, StreamContents, field};
use crate::verified::Verified;

/// A log of memory-mapped frames.
pub static MAPPED_LOG: Kind = Kind {
    name: "log in memory-mapped frames",
    id: "mapped_log",
    look_with: "lsfs cat {}",
    lock_dir: "",
    is_in: |env, dir| Ok(is_mmap_log(env, dir)?),
    inspect,
    // There are no checksums: frames, indexes and names are compared.
    verify: |dir| Verified::with_bar(dir, |progress| verify_mmap(&Env::default(), dir, progress)),
    plan_repair: |dir, _mode| Ok(Planned::without_repair((MAPPED_LOG.verify)(dir)?)),
    dump: dump_engine_file,
};

/// What is known of a log.
#[derive(Debug, Serialize)]
struct MappedReport {
    path: PathBuf,
    kind: &'static str,
    #[serde(flatten)]
    contents: StreamContents,
    health: Health,
}

fn inspect(dir: &Path) -> anyhow::Result<Inspected> {
    let MmapInfo { first_offset, next_offset, segments, is_open, has_torn_tail, .. } =
        inspect_mmap(&Env::default(), dir)?;
    let health = match (is_open, has_torn_tail) {
        (true, _) => Health::Open { pid: writer_of(dir)?.and_then(|writer| writer.pid) },
        (false, true) => Health::TornTail,
        (false, false) => Health::Intact,
    };
    let report = MappedReport {
        path: dir.to_path_buf(),
        kind: MAPPED_LOG.id,
        contents: StreamContents {
            first_index: first_offset,
            next_index: next_offset,
            byte_count: None,
            lost: Vec::new(),
            segments: segments.iter().map(Segment::mapped).collect(),
        },
        health,
    };
    Inspected::of(&report, &report.health)
}

impl fmt::Display for MappedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.path.display(), MAPPED_LOG.name)?;
        field(f, "format", "plain frames and index entries, no checksums")?;
        field(f, "access", "memory-mapped")?;
        self.contents.fmt_fields(f)?;
        field(f, "health", &self.health)?;
        self.contents.fmt_segments(f)
    }
}
