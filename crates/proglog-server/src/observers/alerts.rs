//! The observer `alerts`.
//!
//! **Invariant.** An alert is saved, with the cursor and the counts that have led to it, before it is sent. So it is never raised
//! again under another id, and never forgotten.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proglog_wire::checksum::crc32c;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cursor::{Cursor, ObserverError};
use super::delivery::{Delivery, parse_url};
use super::field::text_of;
use super::life::LogObserver;
use super::progress::{Progress, bytes_of, state_of};
use super::publisher::LogEventPublisher;
use super::windows::{Period, Windows};
use crate::filter::{Candidate, Filter, FilterFault};

/// With so many alerts waiting, they are sent before the next record is read.
const WAITING_MAX: usize = 16;
/// An alert shows so much of a key and of a value.
const SHOWN_BYTES: usize = 1000;
/// Partitions are read by turns, so records of many windows come mixed. At the end of the topic, only late ones do.
const WINDOWS: usize = 10_000;
const WINDOWS_AT_END: usize = 100;
/// A filter that is too slow for so many records in a row rests for a minute. Else no other rule would get on.
const SLOW_MAX: u32 = 3;

/// Raises alerts by rules, and sends them to a webhook, to a command, or else to the log.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Alerts {
    /// The rules.
    pub rules: Vec<Rule>,
    /// Each alert is posted to this URL.
    pub webhook: Option<String>,
    /// Or this program is run, with its arguments and the alert on standard input.
    pub command: Option<Vec<String>>,
    /// Either has this much time.
    #[serde(default = "usual_timeout")]
    pub timeout: Period,
}

/// When an alert is raised: for each record that matches, for too many of them, or for none.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Rule {
    /// It is a part of each alert's id.
    pub name: String,
    /// The records that count. Without it, all do.
    #[serde(rename = "match")]
    pub filter: Option<Filter>,
    /// One alert for each window with more records than these.
    pub more_than: Option<u64>,
    /// The length of those windows; a minute without it.
    pub within: Option<Period>,
    /// One alert when no record has come for this long.
    pub silent_for: Option<Period>,
    /// Further alerts about the records of one minute are only counted.
    #[serde(default = "usual_limit")]
    pub max_per_minute: u64,
}

fn usual_timeout() -> Period {
    Period::TEN_SECONDS
}

fn usual_limit() -> u64 {
    60
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    rules: BTreeMap<String, RuleState>,
    /// Alerts that were not sent yet, with their ids.
    waiting: VecDeque<(String, Value)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RuleState {
    raised: u64,
    suppressed: u64,
    /// Those of them that no alert has told of yet.
    untold: u64,
    /// Records that its filter does not fit, and why the last one does not. A misspelt field shows here.
    unfit: u64,
    unfit_reason: String,
    alerts_by_minute: Windows<u64>,
    records_by_window: Windows<u64>,
    /// When the last record was seen, and whether the silence since has had its alert.
    heard_ms: i64,
    is_silent: bool,
    /// The last records for which its filter was too slow, and the time before which it is not tried.
    slow: u32,
    rests_until_ms: i64,
}

impl Alerts {
    /// Checks what the types do not.
    ///
    /// # Errors
    /// What contradicts itself.
    pub fn check(&self) -> Result<(), ObserverError> {
        match (&self.webhook, &self.command) {
            (Some(_), Some(_)) => {
                return Err("alerts go to a webhook or to a command; use two observers for both".into());
            }
            (Some(url), None) => drop(parse_url(url)?),
            (None, Some(words)) if words.is_empty() => return Err("command needs a program".into()),
            (None, _) => {}
        }
        let mut names = BTreeSet::new();
        for Rule { name, more_than, within, silent_for, .. } in &self.rules {
            LogEventPublisher::check_name(name)?;
            let wrong = match (more_than, within, silent_for) {
                _ if !names.insert(name) => "is there twice",
                (Some(_), _, Some(_)) => "has more-than and silent-for; use two rules for both",
                (None, Some(_), _) => "has within, and needs more-than for that",
                _ => continue,
            };
            return Err(format!("rule {name} {wrong}").into());
        }
        Ok(())
    }

    /// An observer that goes on from a state.
    ///
    /// # Errors
    /// As for [`Alerts::check`], or if the state is that of another kind.
    pub fn open(&self, state: &[u8]) -> Result<impl LogObserver + use<>, ObserverError> {
        self.check()?;
        let patience = self.timeout.duration();
        let delivery = match (&self.webhook, &self.command) {
            (Some(url), _) => Delivery::webhook(url, patience)?,
            (None, Some(words)) => Delivery::Command { words: words.clone(), patience },
            (None, None) => Delivery::Log,
        };
        let mut state: State = state_of(state)?;
        state.rules = self
            .rules
            .iter()
            .map(|rule| (rule.name.clone(), state.rules.remove(&rule.name).unwrap_or_default()))
            .collect();
        Ok(Alerting { rules: self.rules.clone(), delivery, state })
    }
}

impl Rule {
    /// What an alert about this record says, if it raises one.
    fn judge(&self, state: &mut RuleState, record: &Candidate<'_>, now_ms: i64) -> Option<String> {
        if now_ms < state.rests_until_ms {
            return None;
        }
        let matches = self.filter.as_ref().map_or(Ok(true), |filter| filter.matches(record));
        state.slow = if matches == Err(FilterFault::TooSlow) { state.slow + 1 } else { 0 };
        match matches {
            Ok(true) => {}
            Ok(false) => return None,
            Err(FilterFault::Unfit(reason)) => {
                (state.unfit, state.unfit_reason) = (state.unfit + 1, reason);
                return None;
            }
            Err(fault) if state.slow < SLOW_MAX => return Some(fault.to_string()),
            Err(fault) => {
                state.rests_until_ms = now_ms + Period::MINUTE.ms();
                return Some(format!("{fault}; the rule sees no records for a minute"));
            }
        }
        if self.silent_for.is_some() {
            (state.heard_ms, state.is_silent) = (now_ms, false);
            return None;
        }
        // Times of the future would push out the windows of the present.
        let time_ms = record.timestamp.min(now_ms);
        let text = match (self.more_than, self.within.unwrap_or(Period::MINUTE)) {
            (Some(most), within) => {
                let records = state.records_by_window.at(time_ms, within, WINDOWS)?;
                *records += 1;
                (*records - 1 == most)
                    .then(|| format!("more than {most} records within {:?}", within.duration()))?
            }
            (None, _) => "a record matches".to_string(),
        };
        // A record before all minutes that are kept counts for the first of them.
        let minutes = &mut state.alerts_by_minute;
        let first_ms = minutes
            .0
            .first_key_value()
            .filter(|_| minutes.0.len() == WINDOWS)
            .map_or(i64::MIN, |(first, _)| *first);
        let alerts = minutes.at(time_ms.max(first_ms), Period::MINUTE, WINDOWS)?;
        *alerts += 1;
        if *alerts > self.max_per_minute {
            (state.suppressed, state.untold) = (state.suppressed + 1, state.untold + 1);
            return None;
        }
        Some(text)
    }

    fn raise(
        &self,
        state: &mut RuleState,
        progress: &Progress,
        (event, text): (String, String),
        record: Value,
    ) -> (String, Value) {
        let (observer, rule) = (progress.name(), &self.name);
        let id = format!("{observer}/{rule}/{event}");
        state.raised += 1;
        let alert = json!({
            "id": id,
            "observer": observer,
            "rule": rule,
            "topic": progress.topic(),
            "time_ms": progress.now_ms(),
            "text": format!("{rule} in {}: {text}", progress.topic()),
            "suppressed": std::mem::take(&mut state.untold),
            "record": record,
        });
        (id, alert)
    }
}

/// Tells a record from the lost ones that had its offset. A count of the losses would go back with a restore of the node.
fn checksum_of(record: &Candidate<'_>) -> u32 {
    let headers = record.headers.iter().flat_map(|&(key, value)| [Some(key), value]);
    let mut checksums = record.timestamp.to_be_bytes().to_vec();
    for part in [record.key, record.value].into_iter().chain(headers) {
        checksums.extend(part.map_or(-1, |bytes| i64::from(crc32c(bytes))).to_be_bytes());
    }
    crc32c(&checksums)
}

struct Alerting {
    rules: Vec<Rule>,
    delivery: Delivery,
    state: State,
}

impl LogObserver for Alerting {
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError> {
        let (Candidate { partition, offset, timestamp, key, value, .. }, now_ms) =
            (record, progress.now_ms());
        for rule in &self.rules {
            let Some(state) = self.state.rules.get_mut(&rule.name) else { continue };
            let Some(text) = rule.judge(state, record, now_ms) else { continue };
            let Cursor { cluster_id, topic_id, .. } = progress.cursor();
            let mut event = format!("{cluster_id:.8}-{}-{partition}-{offset}", topic_id.unwrap_or_default());
            if progress.is_reused(*partition as usize, *offset) {
                event = format!("{event}-{:08x}", checksum_of(record));
            }
            let [key, value] = [key, value].map(|part| part.map(|bytes| text_of(bytes, SHOWN_BYTES)));
            let shown = json!({"partition": partition, "offset": offset, "time_ms": timestamp, "key": key, "value": value});
            self.state.waiting.push_back(rule.raise(state, progress, (event, text), shown));
        }
        if self.state.waiting.len() >= WAITING_MAX { self.flush(progress) } else { Ok(()) }
    }

    fn flush(&mut self, progress: &mut Progress) -> Result<(), ObserverError> {
        let now_ms = progress.now_ms();
        for state in self.state.rules.values_mut().filter(|_| progress.is_at_end()) {
            state.alerts_by_minute.keep(WINDOWS_AT_END);
            state.records_by_window.keep(WINDOWS_AT_END);
        }
        for rule in &self.rules {
            let Some((period, state)) = rule.silent_for.zip(self.state.rules.get_mut(&rule.name)) else {
                continue;
            };
            if state.heard_ms == 0 {
                state.heard_ms = now_ms;
            }
            let due_ms = state.heard_ms.max(state.rests_until_ms).saturating_add(period.ms());
            if !state.is_silent && now_ms >= due_ms && progress.confirm_until(due_ms) {
                state.is_silent = true;
                let about =
                    (format!("since-{}", state.heard_ms), format!("no record for {:?}", period.duration()));
                self.state.waiting.push_back(rule.raise(state, progress, about, Value::Null));
            }
        }
        if !self.state.waiting.is_empty() {
            progress.save(&self.state())?;
        }
        while let Some((id, alert)) = self.state.waiting.pop_front() {
            self.delivery.send(&id, &alert.to_string(), progress)?;
            progress.save(&self.state())?;
        }
        Ok(())
    }

    fn state(&self) -> Vec<u8> {
        bytes_of(&self.state)
    }

    fn report(&self) -> Value {
        let rules = self.state.rules.iter().map(|(name, RuleState { raised, suppressed, unfit, unfit_reason, is_silent, .. })| {
            (name, json!({"raised": raised, "suppressed": suppressed, "unfit": unfit, "unfit_reason": unfit_reason, "is_silent": is_silent}))
        });
        json!({"rules": rules.collect::<BTreeMap<_, _>>()})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_counts_the_records_of_partitions_that_are_read_long_after_each_other() {
        let rule: Rule = serde_json::from_value(json!({"name": "flood", "more-than": 1})).unwrap();
        let (mut state, minutes) = (RuleState::default(), 0..3 * WINDOWS_AT_END as i64);
        for (partition, alerts) in [(0, 0), (1, minutes.end)] {
            let raised = minutes.clone().filter_map(|minute| {
                let record = Candidate { partition, timestamp: minute * 60_000, ..Candidate::default() };
                rule.judge(&mut state, &record, i64::MAX)
            });
            assert_eq!(raised.count() as i64, alerts);
        }
    }
}
