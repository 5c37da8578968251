//! Test drivers for every crate that stores bytes through the engine.
//!
//! - [`crash_images`]: power failures and kills at every operation of a recorded [`Workload`].
//! - [`strike_everywhere`]: an I/O fault at every operation.
//! - [`thread_rounds`]: random calls from real threads, with a watchdog that names the calls that hang.
//! - [`close_at_once`]: a writer that several threads close.
//! - [`rename_under_writer`]: a directory that is renamed while a writer has it open.
//! - [`format_examples`]: what docs/format.md says that bytes look like.
//! - [`fuzz_target`]: mutated input for a parser, from a seeded loop or from libFuzzer.
//! - [`SmallDisk`]: a disk that can be filled.
//! - [`command`]: a child process that ends with its test.
//!
//! All of them draw from a seed ([`Choices`]), and an error names it. The tier and the environment set how long they
//! run ([`budget`]). `docs/design/0010-proof-kit.md` says why there are these drivers, and which known defects they
//! must find.

mod children;
mod close;
mod crash;
mod faults;
mod format;
mod fuzz;
mod fuzz_guided;
mod rename;
mod rounds;
mod small_disk;
mod tier;
mod watchdog;

use std::sync::Arc;

use lsfs::Env;
use lsfs::io::{SimDisk, SimRuntime};

pub use children::command;
pub use close::close_at_once;
pub use crash::{Workload, crash_everywhere, crash_images, rising_seeds};
pub use faults::{Strike, strike_everywhere};
pub use format::{format_document, format_examples};
pub use fuzz::{fuzz, fuzz_for, fuzz_target, fuzz_with_rounds};
pub use rename::{files_below, rename_under_writer};
pub use rounds::{Doing, Subject, thread_round, thread_rounds};
pub use small_disk::SmallDisk;
pub use tier::{budget, has_programs, installed, lacks, python, setting, skip};

/// The simulated disk with a runtime without threads. Each open needs its own seed, since random ids are drawn from it.
pub fn sim_env(disk: &SimDisk, seed: u64) -> Env {
    Env { disk: Arc::new(disk.clone()), runtime: Arc::new(SimRuntime::new(seed)) }
}

/// Seeded choices (splitmix64, public domain by Sebastiano Vigna).
#[derive(Clone, Debug)]
pub struct Choices(u64);

impl Choices {
    /// Choices from a seed. The same seed gives the same choices.
    pub fn new(seed: u64) -> Self {
        Choices(seed)
    }

    /// Any number.
    #[expect(clippy::should_implement_trait, reason = "it never ends")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}
