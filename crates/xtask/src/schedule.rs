//! What the queue knows of single tests: how long they take, and how much of the machine.

use std::collections::BTreeMap;
use std::{fs, thread};

use crate::queue::Outcome;
use crate::system::Result;

/// The cluster simulations, each with its number of seeds in the tier `seeds`. A simulation uses all processors.
pub(crate) const SIMULATIONS: [(&str, u64); 7] = [
    ("sim::clusters_keep_what_they_have_acknowledged", 8),
    ("sim::compacted::all_copies_of_a_compacted_topic_end_with_the_last_values", 2),
    ("sim::pipelining::pipelined_batches_are_stored_once_and_in_order", 6),
    ("sim::storage::damaged_clusters_heal_or_name_their_losses", 8),
    ("sim::tables::no_record_is_missing_or_twice", 4),
    ("sim::transactions::each_input_is_copied_once", 4),
    ("sim::upserts::each_version_has_the_last_value_of_each_key", 2),
];

/// Each line has seconds and a test. It only orders the queue, so a stale line does no harm.
const TIMES: &str = ".ci/test-times";
const SAVED_FROM_SECONDS: u64 = 10;

pub(crate) fn simulation_seeds(test: &str) -> Option<u64> {
    SIMULATIONS.iter().find(|(name, _)| *name == test).map(|(_, seeds)| *seeds)
}

/// How many of `all` slots a test takes, unless it is marked to run alone.
pub(crate) fn slots(test: &str, all: usize) -> usize {
    if simulation_seeds(test).is_some() {
        thread::available_parallelism().map_or(1, usize::from)
    } else if test.starts_with("hostile::") && test.ends_with("take_little_memory") {
        // Each opens thousands of connections. Their own lock keeps them apart only within one process.
        all / 2 + 1
    } else if test.ends_with("::answers_differ_from_kafkas_recorded_ones_only_as_listed") {
        // Its scenarios have deadlines, but the mark `alone` would take it out of the core.
        all
    } else {
        1
    }
}

pub(crate) fn saved_times() -> BTreeMap<String, u64> {
    let text = fs::read_to_string(TIMES).unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    pairs.filter_map(|(seconds, name)| Some((name.into(), seconds.parse().ok()?))).collect()
}

/// Replaces the times of these tests, and keeps those of others.
pub(crate) fn save_times(outcomes: &[Outcome]) -> Result<()> {
    let mut times = saved_times();
    times.extend(outcomes.iter().map(|outcome| (outcome.name.clone(), outcome.wall.as_secs())));
    times.retain(|_, seconds| *seconds >= SAVED_FROM_SECONDS);
    let lines: Vec<String> = times.iter().map(|(name, seconds)| format!("{seconds} {name}\n")).collect();
    Ok(fs::write(TIMES, lines.concat())?)
}
