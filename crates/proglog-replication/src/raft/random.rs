//! Random numbers that spread elections. They keep no secrets, and in simulations they come from a seed.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};

thread_local! {
    static STATE: Cell<u64> = Cell::new(RandomState::new().hash_one(0));
}

/// Lets everything on this thread depend on a seed.
#[cfg(feature = "testing")]
pub fn simulate(seed: u64) {
    STATE.set(seed);
    proglog_wire::threads::have_one();
    seekfs::simulate(seed);
}

/// splitmix64, public domain by Sebastiano Vigna.
pub(crate) fn random() -> u64 {
    let state = STATE.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
    STATE.set(state);
    let mixed = (state ^ state >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ mixed >> 31
}
