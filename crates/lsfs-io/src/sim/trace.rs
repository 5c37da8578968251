//! Recorded runs, and the disks after a power failure during them.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use super::SimDisk;
use super::crash::CrashStyle;
use super::fault::OpKind;
use super::medium::{Effect, Medium, NameOp};

/// One operation of a recorded run.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) kind: OpKind,
    pub(super) path: Arc<Path>,
    pub(super) effect: Effect,
}

/// A recorded run of a [`SimDisk`]. It can make the disk as it would be after a power failure at any moment.
///
/// Operations are counted from the start of the recording, including failed ones. *Crash point* `c` means that power
/// failed during operation `c`. The operations before it have returned, it has not, and no later one has begun. So if a
/// caller got a result when [`SimDisk::trace_len`] was `n`, the images of all crash points from `n` on must agree with
/// it.
#[derive(Clone, Debug)]
pub struct Trace {
    inner: Arc<Recording>,
}

#[derive(Clone, Debug)]
pub(super) struct Recording {
    pub(super) base: Medium,
    /// The number of the first operation.
    pub(super) first: u64,
    pub(super) events: Vec<Event>,
    pub(super) capacity: u64,
}

impl Trace {
    pub(super) fn new(recording: Recording) -> Self {
        Trace { inner: Arc::new(recording) }
    }

    /// Number of recorded operations. The crash points are `0..=len()`. The last one is after all operations.
    pub fn len(&self) -> usize {
        self.inner.events.len()
    }

    /// Whether nothing was recorded.
    pub fn is_empty(&self) -> bool {
        self.inner.events.is_empty()
    }

    /// The kind of the operation under way at this crash point; `None` at the last one.
    pub fn kind(&self, crash_point: usize) -> Option<OpKind> {
        self.inner.events.get(crash_point).map(|event| event.kind)
    }

    /// The operation under way at this crash point, for messages.
    pub fn describe(&self, crash_point: usize) -> String {
        match self.inner.events.get(crash_point) {
            Some(event) => format!("op {crash_point}: {event}"),
            None => format!("op {crash_point}: (end of the trace)"),
        }
    }

    /// An iterator-like walk over the crash points, to make many images.
    pub fn images(&self) -> CrashImages {
        CrashImages { trace: self.clone(), medium: self.inner.base.clone(), point: 0 }
    }

    /// The disk after a power failure at `crash_point`. This replays the run from its start, so for many points
    /// [`Trace::images`] is faster.
    ///
    /// # Panics
    /// If `crash_point > len()`.
    pub fn image(&self, crash_point: usize, style: CrashStyle, seed: u64) -> SimDisk {
        let mut images = self.images();
        images.seek(crash_point);
        images.image(style, seed)
    }
}

/// A walk over the crash points of a [`Trace`] in increasing order. It keeps the state of the medium between the
/// points, so an image costs little more than a pointer per page.
#[derive(Clone, Debug)]
pub struct CrashImages {
    trace: Trace,
    medium: Medium,
    point: usize,
}

impl CrashImages {
    /// The present crash point; 0 at first.
    pub fn crash_point(&self) -> usize {
        self.point
    }

    /// Goes to the next crash point. `false` if this is the last.
    pub fn advance(&mut self) -> bool {
        let Some(event) = self.trace.inner.events.get(self.point) else { return false };
        self.medium.apply(self.trace.inner.first + self.point as u64, &event.effect);
        self.point += 1;
        true
    }

    /// Goes to a crash point. Going back starts again from the first.
    ///
    /// # Panics
    /// If the trace has no such crash point.
    pub fn seek(&mut self, crash_point: usize) {
        assert!(crash_point <= self.trace.len(), "crash point {crash_point} of {}", self.trace.len());
        if crash_point < self.point {
            *self = self.trace.images();
        }
        while self.point < crash_point {
            self.advance();
        }
    }

    /// Number of changes that could be lost here, including the operation under way. If there are none, all styles and
    /// seeds give the same files (apart from shared pages), so one image is enough.
    pub fn unsynced(&self) -> usize {
        let unfinished = match self.trace.inner.events.get(self.point).map(|event| &event.effect) {
            None | Some(Effect::Nothing | Effect::Sync { .. } | Effect::SyncDir { .. }) => 0,
            Some(Effect::Damage { .. } | Effect::SyncFailed { write: None, .. }) => 0,
            Some(_) => 1,
        };
        self.medium.unsynced() + unfinished
    }

    /// The disk after a power failure here. Nobody holds a lock, nothing is pending, operations are counted from zero,
    /// and there are no faults.
    pub fn image(&self, style: CrashStyle, seed: u64) -> SimDisk {
        let recording = &self.trace.inner;
        let effect = recording.events.get(self.point).map(|event| &event.effect);
        let medium = self.medium.after_crash(recording.first + self.point as u64, effect, style, seed);
        SimDisk::from_medium(medium, recording.capacity, seed)
    }

    /// The machine after all processes were killed here, without a power failure. Programs see the unsynced changes,
    /// which are still unsynced. The seed decides how much of the write under way was done. That part is unsynced even
    /// if it was a durable write, because nobody received its result.
    pub fn killed(&self, seed: u64) -> SimDisk {
        let recording = &self.trace.inner;
        let number = recording.first + self.point as u64;
        let mut medium = self.medium.clone();
        medium.break_off(number, recording.events.get(self.point).map(|event| &event.effect), seed);
        SimDisk::from_medium(medium, recording.capacity, seed)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.path.display())?;
        match &self.effect {
            Effect::Nothing => write!(f, " (no effect)"),
            Effect::Write { patch, durable, .. } => {
                let how = if *durable { " durable" } else { "" };
                write!(f, " {}..{}{how}", patch.position, patch.end)
            }
            Effect::Release { range, .. } => write!(f, " {}..{}", range.start, range.end),
            Effect::SyncFailed { .. } => write!(f, " (failed)"),
            Effect::Allocate { len, .. } | Effect::SetLen { len, .. } => write!(f, " {len}"),
            Effect::Name(NameOp::Rename { to, .. }) => write!(f, " to {}", to.display()),
            Effect::Damage { damage, .. } => write!(f, " {damage:?}"),
            Effect::Name(_)
            | Effect::Sync { .. }
            | Effect::SyncDir { .. }
            | Effect::CreateDirs { .. }
            | Effect::CreateDirUnsynced { .. }
            | Effect::RemoveDir { .. } => Ok(()),
        }
    }
}
