//! The observer `analytics`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::cursor::ObserverError;
use super::field::Field;
use super::life::LogObserver;
use super::progress::{Progress, bytes_of, state_of};
use super::windows::{Period, Windows};
use crate::filter::Candidate;

/// A window counts this many times as many values as it shows.
const COUNTERS_FOR_EACH_SHOWN: usize = 20;
/// So many windows at the end are likely to get more records, and keep all their counters.
const OPEN_WINDOWS: usize = 2;

/// Counts records, bytes and the most frequent values of a field, in windows by the records' own times.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Analytics {
    /// The field. The default is the key.
    pub by: Field,
    /// The length of a window.
    pub window: Period,
    /// How many windows are kept.
    pub windows: u16,
    /// How many values are shown for each.
    pub top: u8,
}

impl Default for Analytics {
    fn default() -> Self {
        Analytics { by: Field::default(), window: Period::MINUTE, windows: 60, top: 10 }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    records: u64,
    bytes: u64,
    /// Records that were older than all windows.
    late: u64,
    windows: Windows<Window>,
}

#[derive(Default, Serialize, Deserialize)]
struct Window {
    records: u64,
    bytes: u64,
    counts: BTreeMap<String, u64>,
    /// No count is too high, and none is too low by more than this.
    error: u64,
}

impl Window {
    /// The summary of Misra and Gries: a value without room takes one from each counter.
    fn count(&mut self, value: String, counters: usize) {
        if self.counts.len() < counters || self.counts.contains_key(&value) {
            *self.counts.entry(value).or_default() += 1;
            return;
        }
        self.error += 1;
        self.counts.retain(|_, count| {
            *count -= 1;
            *count > 0
        });
    }

    fn by_frequency(&self) -> Vec<(&String, &u64)> {
        let mut counts: Vec<_> = self.counts.iter().collect();
        counts.sort_by_key(|(_, count)| Reverse(**count));
        counts
    }

    fn keep_top(&mut self, top: usize) {
        let counts = self.by_frequency();
        let error = counts.get(top).map_or(0, |(_, count)| **count);
        self.counts = counts.into_iter().take(top).map(|(value, count)| (value.clone(), *count)).collect();
        self.error += error;
    }
}

impl Analytics {
    /// An observer that goes on from a state.
    ///
    /// # Errors
    /// If the state is that of another kind.
    pub fn open(&self, state: &[u8]) -> Result<impl LogObserver + use<>, ObserverError> {
        Ok(Analysing { settings: self.clone(), state: state_of(state)? })
    }
}

struct Analysing {
    settings: Analytics,
    state: State,
}

impl LogObserver for Analysing {
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError> {
        let (Analytics { by, window, windows, top }, state) = (&self.settings, &mut self.state);
        let bytes = [record.key, record.value].iter().flatten().map(|part| part.len() as u64).sum::<u64>();
        (state.records, state.bytes) = (state.records + 1, state.bytes + bytes);
        // Times of the future would push out the windows of the present.
        let time_ms = record.timestamp.min(progress.now_ms());
        let Some(window) = state.windows.at(time_ms, *window, (*windows).into()) else {
            state.late += 1;
            return Ok(());
        };
        (window.records, window.bytes) = (window.records + 1, window.bytes + bytes);
        if let Some(value) = by.of(record) {
            window.count(value, usize::from(*top) * COUNTERS_FOR_EACH_SHOWN);
        }
        Ok(())
    }

    fn flush(&mut self, progress: &mut Progress) -> Result<(), ObserverError> {
        let top = usize::from(self.settings.top);
        // Before the end, another partition may still be in any window.
        let closed =
            self.state.windows.0.values_mut().rev().skip(OPEN_WINDOWS).filter(|_| progress.is_at_end());
        closed.filter(|window| window.counts.len() > top).for_each(|window| window.keep_top(top));
        Ok(())
    }

    fn state(&self) -> Vec<u8> {
        bytes_of(&self.state)
    }

    fn report(&self) -> serde_json::Value {
        let (State { records, bytes, late, windows }, window_ms) = (&self.state, self.settings.window.ms());
        let windows = windows.0.iter().map(|(start_ms, window)| {
            let top = window.by_frequency().into_iter().take(self.settings.top.into());
            json!({
                "start_ms": start_ms,
                "records": window.records,
                "bytes": window.bytes,
                "records_per_second": window.records as f64 * 1000.0 / window_ms as f64,
                "top": top.map(|(value, count)| json!({"value": value, "count": count})).collect::<Vec<_>>(),
                "top_error": window.error,
            })
        });
        let windows: Vec<_> = windows.collect();
        json!({"records": records, "bytes": bytes, "late": late, "window_ms": window_ms, "windows": windows})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_frequent_values_are_within_their_error() {
        let (mut window, mut choices) = (Window::default(), lsfs_proof::Choices::new(1));
        let mut exact = BTreeMap::<String, u64>::new();
        for round in 0..20_000 {
            let most = 1 << choices.below(14);
            let value = choices.below(most).to_string();
            *exact.entry(value.clone()).or_default() += 1;
            window.count(value, 50);
            assert!(window.counts.len() <= 50);
            if round == 10_000 {
                window.keep_top(3);
            }
        }
        for (value, count) in exact {
            let found = window.counts.get(&value).copied().unwrap_or(0);
            assert!((found..=found + window.error).contains(&count), "{value}: {found} of {count}");
        }
        assert!(window.error < 1000 && window.by_frequency()[0].0 == "0", "{}", window.error);
    }
}
