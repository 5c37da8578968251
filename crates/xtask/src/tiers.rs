//! `cargo xtask test`: the tiers of the tests, which CONTRIBUTING.md describes.
//!
//! A test that `cargo test` leaves out names its tier as the reason: `#[ignore = "interop"]`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::queue::{Job, Queue};
use crate::schedule::{self, SIMULATIONS, simulation_seeds};
use crate::system::{Result, enter_workspace, run, show};
use crate::tools::{self, Toolset};

/// After the tier, this marks a test that needs the processors to keep its clients' deadlines. No other runs beside it.
const ALONE: &str = ", alone";

/// How the reasons begin of those ignored tests that check nothing, and are run by hand.
const MANUAL: [&str; 2] = ["a measurement", "writes "];

/// The first seed of the tier `seeds`. The quick and the slow tier have those before it.
const FIRST_FURTHER_SEED: &str = "3";

/// The counts of the long tier. A variable that is set already keeps its value.
const LONG: [(&str, &str); 25] = [
    ("KVS_FAULTS", "all"),
    ("KVS_KILLS", "500"),
    ("KVS_KILL_IMAGES", "1000000"),
    ("KVS_TRANSFERS", "1000000"),
    ("LSFS_CLERK_CASES", "5000"),
    ("LSFS_CLERK_READS", "100000"),
    ("LSFS_CLERK_RECORDS", "10000000"),
    ("LSFS_CLERK_SEEDS", "2000"),
    ("LSFS_CRASH_IMAGES", "5000000"),
    ("LSFS_DAMAGE", "all"),
    ("LSFS_FUZZ_SECONDS", "600"),
    ("LSFS_RAFT_CRASH_IMAGES", "1000000"),
    ("LSFS_RAFT_FAULT_SEEDS", "20"),
    ("LSFS_RAFT_THREAD_SECONDS", "600"),
    ("LSFS_ROUND_SECONDS", "600"),
    ("LSFS_TEST_SECONDS", "86400"),
    ("LSFS_TIERED_MB", "2000"),
    ("PROGLOG_CONNECTIONS", "10000"),
    ("PROGLOG_CRASH_IMAGES", "20000"),
    ("PROGLOG_FILE_MB", "1100"),
    ("PROGLOG_FUZZ_ROUNDS", "200000"),
    ("PROGLOG_KILLS", "20"),
    ("PROGLOG_NODE_IMAGES", "3000"),
    ("PROGLOG_SIM_COMPACTED_SEEDS", "1000"),
    ("PROGLOG_SIM_SEEDS", "2000"),
];

/// The arguments of `cargo test` for the tests of the product, and for those in a browser, which only wait for it.
pub(crate) const PRODUCT: &[&str] = &["--workspace", "--exclude", "lsfs-console-tests"];
const BROWSER: &[&str] = &["--package", "lsfs-console-tests"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Tier {
    Quick,
    Slow,
    Seeds,
    Full,
    Interop,
    Long,
}

impl Tier {
    /// Whether it runs a test that is ignored for this reason, or not at all.
    fn has(self, name: &str, reason: Option<&str>) -> bool {
        let reason = reason.map(|reason| reason.trim_end_matches(ALONE));
        match self {
            Tier::Quick => reason.is_none(),
            Tier::Seeds => simulation_seeds(name).is_some(),
            Tier::Slow => reason == Some("slow"),
            Tier::Full => matches!(reason, None | Some("slow")),
            Tier::Interop => reason == Some("interop"),
            Tier::Long => matches!(reason, None | Some("slow" | "interop" | "long")),
        }
    }
}

/// Refuses a reason that would keep a test out of all tiers unnoticed.
fn check_reason(name: &str, reason: &str) -> Result<()> {
    if Tier::Long.has(name, Some(reason)) || MANUAL.iter().any(|start| reason.starts_with(start)) {
        return Ok(());
    }
    Err(format!("{name} is ignored as {reason:?}, which is no tier: expected slow, interop or long").into())
}

/// A part of a tier. `.ci/run` has the core of the interop tier, and `.ci/full` all of it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    All,
    Core,
    /// The tests that run alone, those in a browser, and the packages.
    Heavy,
}

impl Part {
    fn has(self, runs_alone: bool) -> bool {
        self == Part::All || runs_alone == (self == Part::Heavy)
    }
}

/// The environment of the tests.
type Variables = BTreeMap<&'static str, OsString>;

/// What the command line asks for.
#[derive(Debug, PartialEq)]
pub(crate) struct Request<'a> {
    tier: Tier,
    part: Part,
    installs: bool,
    /// With the profile `full` and large counts. Otherwise the tests share the build of `cargo test`.
    is_optimised: bool,
    saves_times: bool,
    /// The name of a folder in `crates`.
    only_crate: Option<&'a str>,
    filter: &'a str,
    /// For the test programs.
    options: &'a [&'a str],
}

impl<'a> Request<'a> {
    pub(crate) fn parse(arguments: &'a [&'a str]) -> Option<Request<'a>> {
        let (own, options) = match arguments.iter().position(|argument| *argument == "--") {
            Some(at) => (&arguments[..at], &arguments[at + 1..]),
            None => (arguments, &[][..]),
        };
        let tier = match *own.first()? {
            "quick" => Tier::Quick,
            "seeds" => Tier::Seeds,
            "slow" => Tier::Slow,
            "full" => Tier::Full,
            "interop" => Tier::Interop,
            "long" => Tier::Long,
            _ => return None,
        };
        let mut request = Request {
            tier,
            part: Part::All,
            installs: false,
            is_optimised: matches!(tier, Tier::Full | Tier::Long),
            saves_times: false,
            only_crate: None,
            filter: "",
            options,
        };
        let mut rest = own[1..].iter().copied();
        while let Some(argument) = rest.next() {
            match argument {
                "--install" => request.installs = true,
                "--optimised" => request.is_optimised = true,
                "--save-times" => request.saves_times = true,
                "--crate" => request.only_crate = Some(rest.next()?),
                "--core" if request.part == Part::All => request.part = Part::Core,
                "--heavy" if request.part == Part::All => request.part = Part::Heavy,
                filter if !filter.starts_with('-') && request.filter.is_empty() => request.filter = filter,
                _ => return None,
            }
        }
        Some(request)
    }

    pub(crate) fn run(&self) -> Result<()> {
        let target = enter_workspace()?;
        if self.installs {
            tools::install(if self.part == Part::Core { Toolset::Core } else { Toolset::All })?;
        }
        let variables = self.variables(&target)?;
        let queue = self.queue()?;
        let product = TestProgram::build(&[PRODUCT, &["--profile", self.profile().0]].concat())?;
        let mut groups = vec![self.jobs(&product, self.part, &variables, &queue)?];
        if matches!(self.tier, Tier::Interop | Tier::Long) && self.part != Part::Core {
            // Browsers would starve a cluster, so they run after the other tests.
            groups.push(self.jobs(&TestProgram::build(BROWSER)?, Part::All, &variables, &queue)?);
        }
        groups.retain(|jobs| !jobs.is_empty());
        if groups.is_empty() {
            return Err("no test of this tier matches".into());
        }
        let is_whole = self.filter.is_empty() && self.only_crate.is_none();
        if self.tier == Tier::Seeds && is_whole && groups[0].len() != SIMULATIONS.len() {
            return Err("SIMULATIONS in crates/xtask/src/schedule.rs names a test that does not exist".into());
        }
        let mut outcomes = Vec::new();
        for jobs in groups {
            outcomes.extend(queue.run(jobs, &mut std::io::stdout())?);
        }
        if self.saves_times {
            schedule::save_times(&outcomes)?;
        }
        let failed = outcomes.iter().filter(|outcome| !outcome.status.success());
        let failed: Vec<String> =
            failed.map(|outcome| format!("\n  {} ({})", outcome.name, outcome.status)).collect();
        if !failed.is_empty() {
            return Err(
                format!("{} of {} tests failed:{}", failed.len(), outcomes.len(), failed.concat()).into()
            );
        }
        if self.tier == Tier::Interop && self.part != Part::Core && is_whole {
            self.test_packages(&target, &variables)?;
        }
        Ok(())
    }

    /// Cargo's profile, and its folder.
    fn profile(&self) -> (&'static str, &'static str) {
        if self.is_optimised { ("full", "full") } else { ("test", "debug") }
    }

    /// It runs as many tests at a time as `cargo test` does.
    fn queue(&self) -> Result<Queue> {
        let threads = std::env::var("RUST_TEST_THREADS").unwrap_or("4".into());
        let slots =
            threads.parse().map_err(|error| format!("invalid RUST_TEST_THREADS {threads:?}: {error}"))?;
        let shows_output =
            |option: &&str| matches!(*option, "--nocapture" | "--no-capture" | "--show-output");
        Ok(Queue { slots, captures: !self.options.iter().any(shows_output) })
    }

    /// One job for each test of these programs that is asked for.
    fn jobs(
        &self,
        programs: &[TestProgram],
        part: Part,
        variables: &Variables,
        queue: &Queue,
    ) -> Result<Vec<Job>> {
        let (times, mut jobs) = (schedule::saved_times(), Vec::new());
        for program in
            programs.iter().filter(|one| self.only_crate.is_none_or(|name| name == one.crate_name()))
        {
            let list = |more: &[&str]| run(program.command().args(["--list", self.filter]).args(more));
            let (all, ignored) = (list(&[])?, list(&["--ignored"])?);
            // A test program says why it ignores a test only when it is asked to run it. The empty name is no test's, and
            // keeps a list without names from meaning all tests.
            let said = run(program.command().args(["--exact", ""]).args(names(&ignored)))?;
            let reasons = reasons(&said);
            names(&ignored).try_for_each(|test| check_reason(test, reasons.get(test).unwrap_or(&"")))?;
            for test in names(&all) {
                let reason = reasons.get(test).copied();
                let is_alone = reason.is_some_and(|reason| reason.ends_with(ALONE));
                if !(self.tier.has(test, reason) && part.has(is_alone)) {
                    continue;
                }
                let mut command = program.command();
                command.args(["--include-ignored", "--exact", test]).args(self.options).envs(variables);
                if let (Tier::Seeds, Some(seeds)) = (self.tier, simulation_seeds(test)) {
                    command.env("PROGLOG_SIM_SEED", FIRST_FURTHER_SEED);
                    command.env("PROGLOG_SIM_SEEDS", seeds.to_string());
                    command.env("PROGLOG_SIM_COMPACTED_SEEDS", seeds.to_string());
                }
                let name = format!("{} {test}", program.crate_name());
                let slots = if is_alone { usize::MAX } else { schedule::slots(test, queue.slots) };
                jobs.push(Job {
                    expected_seconds: times.get(&name).copied().unwrap_or(0),
                    name,
                    command,
                    slots,
                });
            }
        }
        Ok(jobs)
    }

    fn variables(&self, target: &Path) -> Result<Variables> {
        let mut variables = Variables::from([
            ("LSFS_TESTS", if self.is_optimised { "full" } else { "quick" }.into()),
            ("LSFS", target.join(self.profile().1).join("lsfs").into()),
        ]);
        if self.installs {
            variables.insert("LSFS_TOOLS_INSTALLED", "1".into());
        }
        if self.tier == Tier::Long {
            variables
                .extend(LONG.map(|(name, count)| (name, std::env::var_os(name).unwrap_or(count.into()))));
            // The other tiers draw the same cases each time.
            let now = UNIX_EPOCH.elapsed()?.as_secs().to_string();
            let seed = std::env::var("LSFS_SEED").unwrap_or(now);
            eprintln!("LSFS_SEED={seed}");
            variables.extend(["PROPTEST_RNG_SEED", "LSFS_SEED"].map(|name| (name, seed.clone().into())));
        }
        Ok(variables)
    }

    /// Builds the packages, and tries them in a virtual environment and in a clean root.
    fn test_packages(&self, target: &Path, variables: &Variables) -> Result<()> {
        if !self.installs {
            eprintln!("SKIPPED the Python package and the Debian package, whose tests need --install");
            return Ok(());
        }
        show(Command::new("python/test").envs(variables).env("TEST_PROFILE", self.profile().0))?;
        let mut shell = Command::new("sh");
        shell.args(["-c", r#".ci/try-package "$0"/trial-packages/*.deb"#]).arg(target);
        show(shell.envs(variables).env("TEST_PROFILE", self.profile().0))
    }
}

/// With this `--config`, `cargo test` prints the folder and the path of each program instead of running it.
pub(crate) const NAME_PROGRAMS: &str =
    r#"target."cfg(all())".runner = ["sh", "-c", 'printf "%s\t%s\n" "$PWD" "$0"']"#;

/// It runs without cargo, which would wait for each other build in the same directory.
struct TestProgram {
    folder: String,
    path: String,
}

impl TestProgram {
    fn build(of: &[&str]) -> Result<Vec<TestProgram>> {
        let mut cargo = Command::new(env!("CARGO"));
        let named = run(cargo.args(["test", "--tests", "--config", NAME_PROGRAMS]).args(of))?;
        let pairs = named.lines().filter_map(|line| line.split_once('\t'));
        Ok(pairs.map(|(folder, path)| TestProgram { folder: folder.into(), path: path.into() }).collect())
    }

    fn crate_name(&self) -> &str {
        self.folder.rsplit('/').next().unwrap_or_default()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.folder);
        command
    }
}

/// The tests in the output of `--list`.
fn names(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| line.strip_suffix(": test"))
}

/// The tests that a run has ignored, each with its reason, which may be empty.
fn reasons(output: &str) -> BTreeMap<&str, &str> {
    let ignored = output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... ignored"));
    ignored.map(|(name, reason)| (name, reason.trim_start_matches(", "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tier_has_the_tests_that_name_it() {
        let listed =
            "a::plain: test\na::mutants: test\nb::kcat: test\nb::hour: test\nb::writes: test\n\n5 tests";
        let reasons = reasons(
            "test a::mutants ... ignored, slow\ntest b::kcat ... ignored, interop, alone\ntest b::hour ... ignored, long\n\
             test b::writes ... ignored\ntest result: ok. 0 passed; 0 failed; 4 ignored",
        );
        let of = |tier: Tier| {
            names(listed).filter(|name| tier.has(name, reasons.get(name).copied())).collect::<Vec<_>>()
        };
        assert_eq!(of(Tier::Quick), ["a::plain"]);
        assert_eq!(of(Tier::Slow), ["a::mutants"]);
        assert_eq!(of(Tier::Full), ["a::plain", "a::mutants"]);
        assert_eq!(of(Tier::Interop), ["b::kcat"]);
        assert_eq!(of(Tier::Long), ["a::plain", "a::mutants", "b::kcat", "b::hour"]);
    }

    #[test]
    fn a_reason_that_is_no_tier_is_refused() {
        for known in ["slow", "interop, alone", "long", "a measurement", "writes the golden journal"] {
            check_reason("a", known).unwrap();
        }
        for unknown in ["", "Slow", "alone", "slow,alone", "quick", "flaky"] {
            check_reason("a", unknown).unwrap_err();
        }
    }

    #[test]
    fn each_test_is_in_exactly_one_part() {
        let of = |flag: &str| {
            let part = Request::parse(&["interop", flag]).unwrap().part;
            [false, true].map(|runs_alone| part.has(runs_alone))
        };
        assert_eq!(["--core", "--heavy", "--install"].map(of), [[true, false], [false, true], [true, true]]);
        assert_eq!(Request::parse(&["interop", "--core", "--heavy"]), None);
    }

    #[test]
    fn a_command_line_is_understood_whole_or_refused() {
        let request = Request {
            tier: Tier::Interop,
            part: Part::All,
            installs: true,
            is_optimised: false,
            saves_times: false,
            only_crate: None,
            filter: "kcat",
            options: &["--nocapture"],
        };
        assert_eq!(Request::parse(&["interop", "kcat", "--install", "--", "--nocapture"]), Some(request));
        for wrong in
            [&[][..], &["all"], &["quick", "--crate"], &["full", "--instal"], &["full", "one", "two"]]
        {
            assert_eq!(Request::parse(wrong), None, "{wrong:?}");
        }
    }
}
