//! Warnings about values that fit their schema, but may not be stored as they were meant.

use std::collections::BTreeSet;
use std::fmt::LowerExp;

/// Collects at most one warning for each field, over any number of records.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Warnings {
    fields: BTreeSet<String>,
    has_repeated: bool,
    /// Each with its field. The warning of a repeated field has none.
    new: Vec<(Option<String>, String)>,
}

impl Warnings {
    /// The warnings since the last call.
    pub fn take_new(&mut self) -> Vec<String> {
        self.new.drain(..).map(|(_, warning)| warning).collect()
    }

    /// Adds the warnings of a trial encoding that was chosen.
    pub(crate) fn absorb(&mut self, trial: Warnings) {
        for (field, warning) in trial.new {
            let is_first = match &field {
                Some(field) => self.fields.insert(field.clone()),
                None => !std::mem::replace(&mut self.has_repeated, true),
            };
            self.new.extend(is_first.then_some((field, warning)));
        }
    }

    /// Warns only of the first field that repeats, since the keys of a map are unbounded.
    pub(crate) fn note_repeated(&mut self, field: &str) {
        if !std::mem::replace(&mut self.has_repeated, true) {
            self.new
                .push((None, format!("field {field:.80}: it repeats, and only its last value is stored")));
        }
    }

    /// Runs `find` unless the field has a warning already.
    pub(crate) fn check(&mut self, field: &str, find: impl FnOnce() -> Option<String>) {
        if !self.fields.contains(field)
            && let Some(warning) = find()
        {
            self.fields.insert(field.to_string());
            let warning = if field.is_empty() { warning } else { format!("field {field:.80}: {warning}") };
            self.new.push((Some(field.to_string()), warning));
        }
    }
}

/// A warning if `stored` does not have all digits of the decimal `text` from which it was parsed.
/// Its type keeps any number of `exact_digits`.
pub(crate) fn rounding(
    text: &str,
    stored: impl LowerExp + Into<f64> + Copy,
    exact_digits: usize,
) -> Option<String> {
    fn digits(number: &str) -> impl Iterator<Item = u8> {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit)
    }
    let count = digits(text).count();
    if count == 0 || count <= exact_digits && stored.into() != 0.0 {
        return None;
    }
    // The shortest form need not be the nearest one of its length. A double has fewer than 800 digits.
    let is_kept = digits(text).eq(digits(&format!("{stored:e}")))
        || digits(text).eq(digits(&format!("{stored:.*e}", count.min(800) - 1)));
    (!is_kept).then(|| format!("{text:.60} is rounded to {stored:e}, since its type has too few digits"))
}
