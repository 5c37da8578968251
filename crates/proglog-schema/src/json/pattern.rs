//! Matches the patterns of a schema with bounded work: by `regex` where that can, and else by `fancy-regex`.

use std::collections::BTreeMap;

use super::translate::{Engine, Translated, translate};
use crate::walk::{Outcome, Walk};

const AUTOMATON_BYTES_MAX: usize = 256 << 10;
/// For each automaton. A look-around can have its own.
const COMPILE_STEPS: usize = 5_000;
const LOOK_AROUNDS: [&str; 4] = ["(?=", "(?!", "(?<", "(?>"];
/// The library does not say how much it has backtracked. So a match is tried with rising limits, and pays for the one that it needs.
const BACKTRACK_LIMITS: [usize; 4] = [1 << 8, 1 << 12, 1 << 16, 1 << 20];

/// Each is compiled when it is first needed.
#[derive(Default)]
pub(super) struct Patterns(BTreeMap<String, Pattern>);

enum Pattern {
    Unsupported,
    Linear(regex::Regex),
    Backtracking(Backtracking),
}

struct Backtracking {
    translated: Translated,
    /// Whether a look-around may be repeated, and so read the rest of the text at each of its letters.
    is_quadratic: bool,
    /// For the first of [`BACKTRACK_LIMITS`].
    by_limit: Vec<fancy_regex::Regex>,
}

impl Patterns {
    /// A pattern that cannot be decided fails the whole walk, also below `not`.
    pub(super) fn matches(&mut self, pattern: &str, text: &str, walk: &mut Walk) -> Outcome<bool> {
        walk.spend(1 + pattern.len() / 16 + 16 * text.len())?;
        if !self.0.contains_key(pattern) {
            self.0.insert(pattern.to_string(), compile(pattern, walk)?);
        }
        let (is_match, problem) = match self.0.get_mut(pattern).expect("it was inserted") {
            Pattern::Unsupported => (None, "is too large, or has unsupported syntax"),
            Pattern::Linear(regex) => return Ok(regex.is_match(text)),
            Pattern::Backtracking(regex) => (regex.matches(text, walk), "takes too many steps"),
        };
        is_match.ok_or_else(|| walk.give_up(&format!("the pattern {pattern:.80} {problem}")))
    }
}

fn compile(pattern: &str, walk: &mut Walk) -> Outcome<Pattern> {
    walk.spend(3 * COMPILE_STEPS)?;
    let Some(Translated { text, .. }) = translate(pattern, Engine::Linear) else {
        return Ok(Pattern::Unsupported);
    };
    if let Ok(regex) = regex::RegexBuilder::new(&text).size_limit(AUTOMATON_BYTES_MAX).build() {
        return Ok(Pattern::Linear(regex));
    }
    let has_any = |parts: &[&str]| parts.iter().any(|part| pattern.contains(part));
    let is_quadratic = has_any(&LOOK_AROUNDS) && has_any(&[")*", ")+", "){"]);
    for translated in
        [Engine::Backtracking, Engine::Counting].into_iter().filter_map(|it| translate(pattern, it))
    {
        if let Some(first) = build(&translated.text, BACKTRACK_LIMITS[0], walk)? {
            return Ok(Pattern::Backtracking(Backtracking {
                translated,
                is_quadratic,
                by_limit: vec![first],
            }));
        }
    }
    Ok(Pattern::Unsupported)
}

fn build(text: &str, backtrack_limit: usize, walk: &mut Walk) -> Outcome<Option<fancy_regex::Regex>> {
    walk.spend(
        COMPILE_STEPS * (1 + LOOK_AROUNDS.iter().map(|open| text.matches(open).count()).sum::<usize>()),
    )?;
    let mut builder = fancy_regex::RegexBuilder::new(text);
    Ok(builder.backtrack_limit(backtrack_limit).delegate_size_limit(AUTOMATON_BYTES_MAX).build().ok())
}

impl Backtracking {
    /// `None` if it takes too many steps.
    fn matches(&mut self, text: &str, walk: &mut Walk) -> Option<bool> {
        let attempt_steps = 1 + (text.len() + self.translated.forced_steps) / 1024;
        walk.spend(attempt_steps * if self.is_quadratic { 1 + text.len() } else { 1 }).ok()?;
        for (tier, limit) in BACKTRACK_LIMITS.into_iter().enumerate() {
            if tier == self.by_limit.len() {
                self.by_limit.push(build(&self.translated.text, limit, walk).ok()??);
            }
            walk.spend(limit / 4 * attempt_steps).ok()?;
            if let Ok(is_match) = self.by_limit[tier].is_match(text) {
                return Some(is_match);
            }
        }
        None
    }
}
