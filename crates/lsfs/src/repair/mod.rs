//! Repair: makes a damaged directory usable again, on request, without dropping a record that verifies.
//!
//! [`plan`] only reads. The [`RepairPlan`] says what is damaged, which records are lost, and what each step of
//! [`RepairPlan::apply`] will do. Damaged bytes stay where they are, and their records stay named as lost
//! ([`RecordStream::lost_ranges`](crate::RecordStream::lost_ranges)). New records are appended after them. A torn tail
//! is not damage: the next open drops it, as always.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path().join("events");
//! # lsfs::RecordStream::open(&dir, lsfs::StreamOptions::default())?.append(1, b"kept")?;
//! use lsfs::repair::{RepairMode, plan};
//!
//! let plan = plan(&lsfs::Env::default(), &dir, RepairMode::Keep)?;
//! if !plan.steps.is_empty() {
//!     plan.apply()?;
//! }
//! let stream = lsfs::RecordStream::open(&dir, lsfs::StreamOptions::default())?;
//! assert_eq!(stream.lost_ranges(), []);
//! # Ok(())
//! # }
//! ```
//!
//! docs/durability.md, "Repair", has the order of the steps, and says why a crash between them is harmless.

mod apply;
mod choose;
mod decide;
mod examine;
mod found;
mod rebuild;
mod segment_set;
mod steps;

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::codec::{FileHeader, Manifest, SegmentList};
use crate::directory::{self, MARK_STEM, WriterLock, is_written};
use crate::env::Env;
use crate::error::{Corruption, Error, Result};
use crate::final_data::{STATE_STEM, State, StatePair, salvage};
use crate::segment_set::{SegmentSet, SegmentSetReader};
use crate::verify::Progress;
use lsfs_io::ANY_UNIT_BYTES;

/// What happens to the records after lost ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RepairMode {
    /// Every record that verifies is kept. Lost records stay named, and their indexes are not used again. If the end of the
    /// stream is unknown, a finding says so.
    #[default]
    Keep,
    /// The stream ends before the first lost record. Everything that is cut is copied first.
    Cut,
}

/// The steps of a repair, and the reasons for them.
#[derive(Clone, Debug)]
pub struct RepairPlan {
    env: Env,
    dir: PathBuf,
    mode: RepairMode,
    is_beyond_repair: bool,
    segment_set: Option<SegmentSetReader>,
    /// Everything that does not verify, in the order it was found. Includes damage that no step can repair. Of a segment
    /// set, only what keeps writers out: its reader ([`RepairPlan::segment_set`]) finds damaged entries.
    pub findings: Vec<Corruption>,
    /// The steps of [`RepairPlan::apply`], in order; empty if there is nothing to repair.
    pub steps: Vec<RepairStep>,
    /// Records that will be lost, in order.
    pub lost: Vec<Range<u64>>,
    /// Records that [`RepairMode::Cut`] removes, lost ones included.
    pub cut: Option<Range<u64>>,
    /// Records that the stream will hold, lost ones included; `None` for final data and segment sets.
    pub records: Option<Range<u64>>,
}

/// One step of a repair. Each is durable before the next begins, and can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairStep {
    /// Copies bytes of a file before anything changes.
    Copy {
        /// The file.
        from: PathBuf,
        /// The range of bytes.
        bytes: Range<u64>,
        /// The new file.
        to: PathBuf,
    },
    /// Writes this plan as text into the directory of the copies.
    Describe {
        /// The new file.
        to: PathBuf,
    },
    /// Rewrites the file header of a segment from what its blocks and the manifest say.
    RewriteHeader {
        /// The segment.
        path: PathBuf,
        /// Its header.
        header: FileHeader,
    },
    /// Rewrites the tailer of a block from the block's header and slices.
    MendTailer {
        /// The segment.
        path: PathBuf,
        /// The block.
        block: u32,
    },
    /// Creates an empty segment in which the stream or set continues.
    BeginSegment {
        /// Its file.
        path: PathBuf,
        /// Its header. The segment id is chosen when it is created.
        header: FileHeader,
    },
    /// Writes the manifest, which makes the repair take effect. The new segment, if there is one, gets its id there.
    SetManifest {
        /// The manifest.
        manifest: Manifest,
        /// Whether both files of the manifest are replaced, because they do not verify.
        anew: bool,
    },
    /// Replaces the segment list, which makes the repair of a segment set take effect. The new segment gets its id there.
    SetSegmentList {
        /// The list.
        list: SegmentList,
    },
    /// Rewrites the last block of a cut stream without the bytes after its end.
    CleanEnd {
        /// The segment.
        path: PathBuf,
        /// Position after the last record.
        position: u64,
    },
    /// Removes a segment that the manifest no longer names.
    Remove {
        /// Its file.
        path: PathBuf,
    },
    /// Replaces both files of final data, or of a data stream's marks, with one file that holds this state.
    RewriteState {
        /// The name of both files without `.a` and `.b`.
        stem: &'static str,
        /// The state.
        state: State,
    },
}

/// Plans the repair of the record stream, data stream, final data or segment set in `dir`. Changes nothing.
///
/// It reads every byte; of a segment set, only what is needed to find its end. No writer may have the directory open.
///
/// # Errors
/// [`Error::Locked`] if a writer has it open; [`Error::NotFound`] if `dir` holds none of these; [`Error::Corrupt`] if
/// too little is left for a repair; [`Error::Format`] if its format is newer than this program.
pub fn plan(env: &Env, dir: impl AsRef<Path>, mode: RepairMode) -> Result<RepairPlan> {
    plan_with_progress(env, dir, mode, |_| {})
}

/// As [`plan`], and reports progress.
///
/// # Errors
/// As for [`plan`].
pub fn plan_with_progress(
    env: &Env,
    dir: impl AsRef<Path>,
    mode: RepairMode,
    progress: impl FnMut(Progress),
) -> Result<RepairPlan> {
    let dir = dir.as_ref();
    if is_written(env, dir)? {
        return Err(Error::Locked { path: dir.to_path_buf(), pid: None });
    }
    make_plan(env, dir, mode, progress)
}

fn make_plan(env: &Env, dir: &Path, mode: RepairMode, progress: impl FnMut(Progress)) -> Result<RepairPlan> {
    let mut plan = RepairPlan {
        env: env.clone(),
        dir: dir.to_path_buf(),
        mode,
        is_beyond_repair: false,
        segment_set: None,
        findings: Vec::new(),
        steps: Vec::new(),
        lost: Vec::new(),
        cut: None,
        records: None,
    };
    // If the directory cannot be listed, what follows says why.
    if SegmentSet::is_in(env, dir).unwrap_or(false) {
        segment_set::for_set(&mut plan)?;
    } else if StatePair::exists(env, dir, STATE_STEM)? {
        plan.mend_state(STATE_STEM)?;
    } else {
        let mark = match StatePair::exists(env, dir, MARK_STEM)? {
            true => plan.mend_state(MARK_STEM)?,
            false => None,
        };
        decide::for_stream(&mut plan, mark.as_ref(), progress)?;
    }
    if plan.steps.iter().any(|step| !matches!(step, RepairStep::Copy { .. })) {
        plan.describe_after_copies();
    }
    Ok(plan)
}

impl RepairPlan {
    /// The segment set as it will be after the repair. `None` if the directory holds something else, or a set whose
    /// creation was interrupted.
    pub fn segment_set(&self) -> Option<&SegmentSetReader> {
        self.segment_set.as_ref()
    }

    /// Carries out the plan. Holds the directory's lock meanwhile.
    ///
    /// A crash at any time loses nothing: plan and apply again to complete the repair.
    ///
    /// # Errors
    /// [`Error::Locked`] if a writer has the directory open. [`Error::PlanOutdated`] if the directory has changed since
    /// the plan was made; then nothing is changed.
    pub fn apply(&self) -> Result<()> {
        let (_lock, env) = WriterLock::acquire(&self.env, &self.dir)?;
        let now = make_plan(&env, &self.dir, self.mode, |_| {})?;
        if now.steps != self.steps {
            return Err(Error::PlanOutdated { path: self.dir.clone() });
        }
        apply::steps(&env, self)
    }

    /// Where the copies are put: a directory inside the repaired one, which is new or empty.
    pub fn workplace(&self) -> PathBuf {
        let numbered = |number: u32| self.dir.join(format!("{WORKPLACE_PREFIX}{number:04}"));
        let is_free = |dir: &Path| {
            !self.env.disk.exists(dir) || self.env.disk.list(dir).is_ok_and(|entries| entries.is_empty())
        };
        let free = (1..u32::MAX).find(|number| is_free(&numbered(*number)));
        numbered(free.unwrap_or(u32::MAX))
    }

    /// Whether there is damage that no step repairs. Restore it from a copy.
    pub fn is_beyond_repair(&self) -> bool {
        self.is_beyond_repair || (self.steps.is_empty() && !self.findings.is_empty())
    }

    /// Total size of the copies in bytes.
    pub fn copied_bytes(&self) -> u64 {
        let bytes = self.steps.iter().map(|step| match step {
            RepairStep::Copy { bytes, .. } => bytes.end - bytes.start,
            _ => 0,
        });
        bytes.sum()
    }

    /// Plans to keep a pair of final data readable; returns the state that it will hold.
    fn mend_state(&mut self, stem: &'static str) -> Result<Option<State>> {
        let left = salvage(&self.env, &self.dir, stem)?;
        if left.damage.is_empty() {
            return Ok(left.state);
        }
        self.findings.extend(left.damage.iter().cloned());
        let Some(state) = &left.state else {
            // Neither file verifies, so there is no state to write.
            self.is_beyond_repair = true;
            return Ok(None);
        };
        let was_lost = left.watermark > state.version + 1;
        let version = if was_lost { left.next_version() } else { state.version };
        let state = State { version, bytes: state.bytes.clone() };
        self.copy_pair(stem)?;
        self.steps.push(RepairStep::RewriteState { stem, state: state.clone() });
        Ok(Some(state))
    }

    /// Plans copies of both files of a pair. Either may be missing.
    fn copy_pair(&mut self, stem: &str) -> Result<()> {
        let entries = directory::list(&self.env, &self.dir)?;
        for end in ["a", "b"] {
            let name = format!("{stem}.{end}");
            if let Some(entry) = entries.iter().find(|entry| entry.name == name) {
                self.copy(&name, 0..entry.len);
            }
        }
        Ok(())
    }

    /// Plans a copy of a range of one of the directory's files.
    fn copy(&mut self, name: &str, bytes: Range<u64>) {
        if bytes.is_empty() {
            return;
        }
        let to = self.workplace().join(format!("{name}.{}-{}", bytes.start, bytes.end));
        let step = RepairStep::Copy { from: self.dir.join(name), bytes, to };
        if !self.steps.contains(&step) {
            self.steps.push(step);
        }
    }

    /// Plans a copy of bytes that will be overwritten, extended to whole pages.
    fn copy_part(&mut self, name: &str, bytes: Range<u64>) {
        let page = ANY_UNIT_BYTES as u64;
        let (start, end) = (bytes.start / page * page, bytes.end.next_multiple_of(page));
        self.copy(name, start..end);
    }

    /// Puts the copies first, then the description. All of them are durable before anything else changes.
    fn describe_after_copies(&mut self) {
        let to = self.workplace().join("plan.txt");
        self.steps.sort_by_key(|step| !matches!(step, RepairStep::Copy { .. }));
        let copies = self.steps.iter().take_while(|step| matches!(step, RepairStep::Copy { .. })).count();
        self.steps.insert(copies, RepairStep::Describe { to });
    }
}

/// Prefix of the directories that hold the copies of a repair.
const WORKPLACE_PREFIX: &str = "repair-";

impl fmt::Display for RepairPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(
                f,
                "found: {} at byte {}: {}",
                finding.path.display(),
                finding.position,
                finding.reason
            )?;
        }
        for range in &self.lost {
            writeln!(f, "lost: records {} to {} (exclusive)", range.start, range.end)?;
        }
        if let Some(cut) = &self.cut {
            writeln!(f, "cut: records {} to {} (exclusive)", cut.start, cut.end)?;
        }
        self.steps.iter().try_for_each(|step| writeln!(f, "step: {step}"))?;
        match &self.records {
            Some(records) => writeln!(f, "then: records {} to {} (exclusive)", records.start, records.end),
            None => Ok(()),
        }
    }
}

impl fmt::Display for RepairStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RepairStep::Copy { from, bytes, to } => {
                let (from, to) = (from.display(), to.display());
                write!(f, "copy bytes {} to {} of {from} to {to}", bytes.start, bytes.end)
            }
            RepairStep::Describe { to } => write!(f, "write this plan to {}", to.display()),
            RepairStep::RewriteHeader { path, header } => {
                write!(
                    f,
                    "write the file header of {} again: segment {:#018x}",
                    path.display(),
                    header.segment_id
                )
            }
            RepairStep::MendTailer { path, block } => {
                write!(f, "write the tailer of block {block} of {} again", path.display())
            }
            RepairStep::BeginSegment { path, .. } => write!(f, "begin the segment {}", path.display()),
            RepairStep::SetManifest { manifest, anew } => {
                let active = manifest.active();
                let how = if *anew { "replace both manifest files" } else { "set the manifest" };
                write!(
                    f,
                    "{how}: epoch {}, {} segments, records {} to {} (exclusive), {} lost ranges",
                    manifest.epoch,
                    manifest.segments.len(),
                    manifest.first_index,
                    active.next_index,
                    manifest.lost.len()
                )
            }
            RepairStep::SetSegmentList { list } => {
                let (epoch, segments) = (list.epoch, list.segments.len());
                write!(f, "replace the segment list: epoch {epoch}, {segments} segments")
            }
            RepairStep::CleanEnd { path, position } => {
                write!(f, "end {} at byte {position}", path.display())
            }
            RepairStep::Remove { path } => write!(f, "remove {}", path.display()),
            RepairStep::RewriteState { stem, state } => {
                let (version, bytes) = (state.version, state.bytes.len());
                write!(f, "replace {stem}.a and {stem}.b by version {version}, {bytes} bytes")
            }
        }
    }
}
