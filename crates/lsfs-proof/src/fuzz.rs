//! Fuzz targets, and the seeded mutations that `cargo test` gives them.

use std::env::var_os;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::{Choices, budget, fuzz_guided, setting};

/// Calls `check`, which panics at a defect, with the seeds and with mutations of them.
///
/// Under `cargo test`, each seed gets `PROGLOG_FUZZ_ROUNDS` mutations, drawn from `LSFS_SEED`. Under `cargo xtask fuzz`,
/// libFuzzer chooses the input and ends the process. So a test has `fuzz` in its path, calls this once, and makes its
/// assertions in `check`.
pub fn fuzz_target(seeds: &[impl AsRef<[u8]>], check: impl FnMut(&[u8])) {
    fuzz_with_rounds(seeds, seeds.len() as u64 * budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000), check);
}

/// [`fuzz_target`] with one seed.
pub fn fuzz(seed: &[u8], check: impl FnMut(&[u8])) {
    fuzz_target(&[seed], check);
}

/// [`fuzz_target`] for a slow check: `cargo test` makes `rounds` mutations of all seeds together.
pub fn fuzz_with_rounds(seeds: &[impl AsRef<[u8]>], rounds: u64, check: impl FnMut(&[u8])) {
    fuzz_for(seeds, rounds, Duration::ZERO, check);
}

/// [`fuzz_with_rounds`] that goes on until `time` has passed, too.
///
/// # Panics
/// If there is no seed.
pub fn fuzz_for(seeds: &[impl AsRef<[u8]>], rounds: u64, time: Duration, mut check: impl FnMut(&[u8])) {
    let seeds: Vec<&[u8]> = seeds.iter().map(AsRef::as_ref).collect();
    assert!(!seeds.is_empty(), "a fuzz target needs a seed");
    if let Some(file) = var_os("LSFS_FUZZ_INPUT") {
        fuzz_guided::replay(Path::new(&file), &mut check);
    } else if let Some(dir) = var_os("LSFS_FUZZ_DIR") {
        fuzz_guided::run(Path::new(&dir), &seeds, &mut check);
    } else {
        check_mutations(&seeds, rounds, time, &mut check);
    }
}

fn check_mutations(seeds: &[&[u8]], rounds: u64, time: Duration, check: &mut dyn FnMut(&[u8])) {
    let random_seed = setting("LSFS_SEED", 1);
    eprintln!("seed {random_seed}");
    let (mut choices, started) = (Choices::new(random_seed), Instant::now());
    let mutations = (0u64..)
        .take_while(|&round| round < rounds || started.elapsed() < time)
        .map(|round| mutate(seeds[round as usize % seeds.len()], &mut choices));
    for input in seeds.iter().map(|seed| seed.to_vec()).chain(mutations) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(&input))) {
            eprintln!("failing input: b\"{}\"", input.escape_ascii());
            resume_unwind(panic);
        }
    }
}

/// Makes up to four edits.
fn mutate(seed: &[u8], choices: &mut Choices) -> Vec<u8> {
    const BOUNDARIES: [u64; 12] =
        [0, 1, 7, 50, 255, 512, 4096, 65_535, 1 << 31, u32::MAX as u64, 1 << 63, u64::MAX];
    let mut up_to = |most: usize| choices.below(most as u64 + 1) as usize;
    let mut input = seed.to_vec();
    for _ in 0..=up_to(3) {
        let (at, from) = (up_to(input.len()), up_to(seed.len()));
        let (removed, inserted) = match up_to(15) {
            0..=2 => (up_to(4), vec![up_to(255) as u8]),
            3..=5 => (up_to(4), seed[from..seed.len().min(from + up_to(20))].to_vec()),
            6..=8 => (up_to(4), Vec::new()),
            // These two keep the positions of the fields in a binary layout.
            9..=11 => {
                let width = 1 << up_to(3);
                (width, BOUNDARIES[up_to(BOUNDARIES.len() - 1)].to_le_bytes()[..width].to_vec())
            }
            12..=13 => (1, Vec::from_iter(input.get(at).map(|byte| byte ^ (1 << up_to(7))))),
            14 => (input.len(), Vec::new()),
            _ => (0, vec![up_to(255) as u8; up_to(100)]),
        };
        input.splice(at..input.len().min(at + removed), inserted);
    }
    input
}
