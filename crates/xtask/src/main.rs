//! Tasks of this repository that cargo does not have: the tiers of the tests, fuzzing, and the packages.

mod dist;
mod fuzz;
mod image;
mod materials;
mod notices;
mod packages;
mod queue;
mod schedule;
mod system;
mod tiers;
mod tools;
mod wheels;

use std::env;
use std::path::Path;
use std::process::ExitCode;

use dist::dist;

const USAGE: &str = "\
usage: cargo xtask test quick|slow|seeds|interop|full|long [OPTIONS] [FILTER] [-- OPTIONS OF THE TEST PROGRAMS]
       cargo xtask fuzz [--seconds N] [--jobs N] [--optimised] [--install] [FILTER]
       cargo xtask install [--core]
       cargo xtask dist [--binary FILE]

  quick          the tests of `cargo test` and of lsfs-proof, without the doctests
  slow           the tests that are too slow for `cargo test`: mutants, exhaustive faults, long timeouts
  seeds          further fixed seeds of each cluster simulation
  interop        the tests with other programs: foreign clients, mounts, strace, a browser, the guides
  full           the tests of `cargo test` and the slow ones, optimised and with large counts
  long           all tests, optimised and with counts that take hours
  fuzz           run each fuzz target under libFuzzer for N seconds, 300 by default
  install        install the programs of the interop tests, and run no test
  --heavy        run only the tests that need the machine alone, those in a browser, and the packages
  --core         run all but those
  --install      install those programs first, and fail if one is missing; `interop` without a filter
                 then also tests the Python package and the Debian package
  --optimised    use the build and the counts of `full`
  --crate NAME   run only the tests of crates/NAME
  --save-times   update .ci/test-times, by which the longest tests start first
  FILTER         run only the tests whose name contains this
  --binary FILE  pack this build of lsfs, and build none: into target/trial-packages, with a wheel that is not optimised";

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let done = match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["dist"] => Some(dist(None)),
        ["dist", "--binary", file] => Some(dist(Some(Path::new(file)))),
        ["fuzz", rest @ ..] => fuzz::FuzzRequest::parse(rest).map(|request| request.run()),
        ["install"] => Some(tools::install(tools::Toolset::All)),
        ["install", "--core"] => Some(tools::install(tools::Toolset::Core)),
        ["test", rest @ ..] => tiers::Request::parse(rest).map(|request| request.run()),
        _ => None,
    };
    let Some(done) = done else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    done.inspect_err(|error| eprintln!("xtask: {error}")).map_or(ExitCode::from(3), |()| ExitCode::SUCCESS)
}
