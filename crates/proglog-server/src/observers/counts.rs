//! The observer `metrics`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cursor::ObserverError;
use super::field::Field;
use super::life::LogObserver;
use super::progress::{Progress, bytes_of, state_of};
use crate::filter::Candidate;

/// The series of records without the field, and of those that there is no room for.
const MISSING: &str = "_missing";
const OTHER: &str = "_other";

/// Counts records by a field, for `/metrics`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Counts {
    /// The field.
    pub by: Field,
    /// So many of its values get a series, the first that come.
    #[serde(default = "usual_series")]
    pub max_series: u16,
}

fn usual_series() -> u16 {
    100
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    counts: BTreeMap<String, u64>,
}

impl Counts {
    /// An observer that goes on from a state.
    ///
    /// # Errors
    /// If the state is that of another kind.
    pub fn open(&self, state: &[u8]) -> Result<impl LogObserver + use<>, ObserverError> {
        Ok(Counting { settings: self.clone(), state: state_of(state)? })
    }
}

struct Counting {
    settings: Counts,
    state: State,
}

impl LogObserver for Counting {
    fn observe(&mut self, record: &Candidate<'_>, _: &mut Progress) -> Result<(), ObserverError> {
        let counts = &mut self.state.counts;
        let is_full = || {
            let own = [MISSING, OTHER].iter().filter(|name| counts.contains_key(**name)).count();
            counts.len() - own >= self.settings.max_series.into()
        };
        // People read metrics in terminals.
        let name = match self.settings.by.of(record).map(|text| text.replace(char::is_control, "\u{FFFD}")) {
            Some(text) if counts.contains_key(&text) || !is_full() => text,
            Some(_) => OTHER.to_string(),
            None => MISSING.to_string(),
        };
        *counts.entry(name).or_default() += 1;
        Ok(())
    }

    fn state(&self) -> Vec<u8> {
        bytes_of(&self.state)
    }

    fn report(&self) -> serde_json::Value {
        serde_json::json!(self.state)
    }

    fn series(&self) -> Vec<(String, u64)> {
        self.state.counts.clone().into_iter().collect()
    }
}
