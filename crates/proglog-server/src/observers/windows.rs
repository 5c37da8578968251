//! Time in equal pieces.

use std::collections::BTreeMap;

pub use lsfs_terminal::time::milliseconds;
use serde::{Deserialize, Serialize};

/// A length of time, written as `500ms`, `30s`, `5m`, `2h` or `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Period(i64);

impl Period {
    pub(super) const MINUTE: Period = Period(60_000);
    pub(super) const TEN_SECONDS: Period = Period(10_000);

    pub(super) fn ms(self) -> i64 {
        self.0
    }

    /// The same as a duration.
    pub fn duration(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0 as u64)
    }
}

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Period, String> {
        let ms = milliseconds(&text).filter(|ms| *ms >= 1.0);
        ms.map(|ms| Period(ms as i64))
            .ok_or_else(|| format!("{text:?} is no length of time, such as 30s, 5m or 2h"))
    }
}

/// Something for each of the latest windows that had records, by their start in milliseconds since 1970.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Windows<T>(pub(super) BTreeMap<i64, T>);

impl<T: Default> Windows<T> {
    /// The window of a time, unless `kept` later ones are there.
    pub(super) fn at(&mut self, time_ms: i64, width: Period, kept: usize) -> Option<&mut T> {
        let start = time_ms.saturating_sub(time_ms.rem_euclid(width.0));
        self.0.entry(start).or_default();
        self.keep(kept);
        self.0.get_mut(&start)
    }

    /// Forgets all but the latest ones.
    pub(super) fn keep(&mut self, kept: usize) {
        while self.0.len() > kept {
            self.0.pop_first();
        }
    }
}
