//! What a writer remembers of a table between two updates. It does not grow with the table.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use proglog_table::{Notice, TableState};
use tokio::time::Instant;

use super::error::TableError;
use super::settings::TableSettings;
use crate::api::TableInfo;

/// After a failure, a table waits for at most so many turns.
const PAUSE_MAX: u32 = 16;
/// After files were written again, such work rests so many times as long as it has taken. That bounds what a producer can cause.
const REST_FACTOR: u32 = 20;

/// For each partition, the offsets from its start to its first open transaction or its end.
pub(super) type Decided = Vec<Range<i64>>;

pub(super) struct Summary {
    pub(super) updated_ms: i64,
    pub(super) rows: u64,
    pub(super) misfits: u64,
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The offsets of the rows that go with their records, up to the cursors.
    pub(super) held: Vec<Range<i64>>,
    pub(super) notice: Option<(Notice, i64)>,
    /// The settings that the last update has applied in full. `None` while a rebuild is due or in progress.
    pub(super) applied: Option<TableSettings>,
    /// When a snapshot or a file expires next.
    pub(super) expiry_ms: Option<i64>,
}

impl Summary {
    /// The rows of files older than `expired_before_ms` go with their records.
    pub(super) fn of(state: &TableState, expired_before_ms: i64) -> Summary {
        let table = &state.current;
        Summary {
            updated_ms: state.updated_ms,
            rows: table.total(|file| file.rows),
            misfits: table.total(|file| file.misfits),
            files: table.files.len() as u64,
            bytes: table.total(|file| file.bytes),
            held: table.held(expired_before_ms),
            notice: state.notice,
            applied: None,
            expiry_ms: None,
        }
    }

    pub(super) fn notice_since(&self, since_ms: i64) -> Option<Notice> {
        self.notice.filter(|(_, ms)| *ms >= since_ms).map(|(notice, _)| notice)
    }
}

/// The pause after a kind of work that writes files again.
#[derive(Clone, Copy, Default)]
pub(super) struct Rest {
    until: Option<Instant>,
    /// Of work that has not ended yet.
    spent: Duration,
}

impl Rest {
    pub(super) fn is_over(&self) -> bool {
        self.until <= Some(Instant::now())
    }

    pub(super) fn add_work(&mut self, begun: Instant) {
        self.spent += begun.elapsed();
    }

    pub(super) fn begin(&mut self) {
        self.until = Some(Instant::now() + std::mem::take(&mut self.spent) * (REST_FACTOR - 1));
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
    /// For retention and for upserts.
    pub(super) rewrite_rest: Rest,
    /// For the rebuilds that wider types call for.
    pub(super) rebuild_rest: Rest,
    /// Whether the plain objects of `table.direct` are known to match the last publication.
    pub(super) is_mirrored: bool,
    pub(super) scrubbed_at: Option<Instant>,
    /// The objects of its damaged data files and state, by their paths in its folder.
    pub(super) damaged: BTreeMap<String, String>,
}

impl Progress {
    pub(in crate::node) fn is_due(&self, delay: Duration, turn: Duration) -> bool {
        self.looked_at
            .is_none_or(|at| at.elapsed() >= self.pause.map_or(delay.max(turn), |turns| turn * turns))
    }

    pub(super) fn fail(&mut self, name: &str, error: &TableError) {
        if self.error.is_none() {
            tracing::warn!(topic = name, %error, "the table is not updated");
        }
        self.pause = Some((2 * self.pause.unwrap_or(0)).clamp(1, PAUSE_MAX));
        (self.error, self.looked_at) = (Some(error.to_string()), Some(Instant::now()));
    }

    pub(super) fn fill(
        &self,
        info: &mut TableInfo,
        decided: Option<&Decided>,
        settings: Option<&TableSettings>,
    ) {
        let advice = "unless the topic has its records, put it back from a backup";
        let damage =
            || Some(format!("{} is damaged in the object store; {advice}", self.damaged.values().next()?));
        info.error = self.error.clone().or_else(damage);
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
        let is_applied = settings.is_some() && settings == summary.applied.as_ref();
        info.is_current = info.lag == Some(0) && has_no_others && is_applied;
    }
}
