//! Input for small parsers.

use crate::{Choices, budget, setting};

/// Calls `check` with many damaged copies of a sample: pieces are removed, repeated and moved, and bytes changed.
/// `PROGLOG_FUZZ_ROUNDS` makes it longer, and `LSFS_SEED` gives other input.
pub fn fuzz(sample: &[u8], mut check: impl FnMut(&[u8])) {
    let seed = setting("LSFS_SEED", 1);
    eprintln!("seed {seed}");
    let mut choices = Choices::new(seed);
    let mut up_to = |most: usize| choices.below(most as u64 + 1) as usize;
    for _ in 0..budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000) {
        let mut input = sample.to_vec();
        for _ in 0..=up_to(3) {
            let (at, from) = (up_to(input.len()), up_to(sample.len()));
            let piece = match up_to(2) {
                0 => vec![up_to(255) as u8],
                1 => sample[from..sample.len().min(from + up_to(20))].to_vec(),
                _ => Vec::new(),
            };
            input.splice(at..input.len().min(at + up_to(4)), piece);
        }
        check(&input);
    }
}
