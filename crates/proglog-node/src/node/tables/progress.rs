//! What a writer remembers of a table between two updates. It does not grow with the table.

use std::ops::Range;
use std::time::Duration;

use proglog_table::{TableState, ValueFormat};
use tokio::time::Instant;

use crate::api::TableInfo;

/// After a failure, a table waits for at most so many turns.
const PAUSE_MAX: u32 = 16;

/// For each partition, the offsets from its start to its first open transaction or its end.
pub(super) type Decided = Vec<Range<i64>>;

pub(super) struct Summary {
    updated_ms: i64,
    rows: u64,
    misfits: u64,
    files: u64,
    bytes: u64,
    pub(super) held: Vec<Range<i64>>,
    format: ValueFormat,
    pub(super) expiry_ms: Option<i64>,
}

impl Summary {
    pub(super) fn of(state: &TableState) -> Summary {
        Summary {
            updated_ms: state.updated_ms,
            rows: state.files.iter().map(|file| file.rows).sum(),
            misfits: state.files.iter().map(|file| file.misfits).sum(),
            files: state.files.len() as u64,
            bytes: state.files.iter().map(|file| file.bytes).sum(),
            held: state.held(),
            format: state.columns.format,
            expiry_ms: state.expiry_ms(),
        }
    }
}

#[derive(Default)]
pub(in crate::node) struct Progress {
    /// Of the state that this node has last read or published.
    pub(super) summary: Option<Summary>,
    pub(super) error: Option<String>,
    /// The turns until the next update, if that does not wait for `table.delay.ms`.
    pub(super) pause: Option<u32>,
    pub(in crate::node) looked_at: Option<Instant>,
    /// No file is written again for retention before this.
    pub(super) trims_from: Option<Instant>,
}

impl Progress {
    pub(in crate::node) fn is_due(&self, delay: Duration, turn: Duration) -> bool {
        self.looked_at
            .is_none_or(|at| at.elapsed() >= self.pause.map_or(delay.max(turn), |turns| turn * turns))
    }

    pub(super) fn fail(&mut self, name: &str, error: String) {
        if self.error.is_none() {
            tracing::warn!(topic = name, error, "the table is not updated");
        }
        self.pause = Some((2 * self.pause.unwrap_or(0)).clamp(1, PAUSE_MAX));
        (self.error, self.looked_at) = (Some(error), Some(Instant::now()));
    }

    pub(super) fn fill(&self, info: &mut TableInfo, decided: Option<&Decided>, format: Option<ValueFormat>) {
        info.error.clone_from(&self.error);
        let Some(summary) = &self.summary else { return };
        info.updated_ms = Some(summary.updated_ms);
        (info.rows, info.misfits) = (summary.rows, summary.misfits);
        (info.files, info.bytes) = (summary.files, summary.bytes);
        let Some(decided) = decided else { return };
        let pairs = || decided.iter().zip(summary.held.iter().chain(std::iter::repeat(&(0..0))));
        info.lag =
            Some(pairs().map(|(topic, held)| (topic.end - held.end.max(topic.start)).max(0) as u64).sum());
        let has_no_others = pairs()
            .all(|(topic, held)| held.end <= topic.end && (held.is_empty() || held.start >= topic.start));
        info.is_current = info.lag == Some(0) && has_no_others && format == Some(summary.format);
    }
}
