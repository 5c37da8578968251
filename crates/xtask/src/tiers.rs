//! `cargo xtask test`: the tiers beyond `cargo test`, which CONTRIBUTING.md describes.
//!
//! A test that `cargo test` leaves out names its tier as the reason: `#[ignore = "interop"]`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::system::{Result, enter_workspace, run, show};
use crate::tools;

/// After the tier, this marks a test that needs the processors to keep its clients' deadlines. No other runs beside it.
const ALONE: &str = ", alone";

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
    ("LSFS_FUZZ_SECONDS", "6600"),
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
const PRODUCT: &[&str] = &["--workspace", "--exclude", "lsfs-console-tests"];
const BROWSER: &[&str] = &["--package", "lsfs-console-tests"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Tier {
    Slow,
    Full,
    Interop,
    Long,
}

impl Tier {
    /// Whether it runs a test that is ignored for this reason, or not at all.
    fn has(self, reason: Option<&str>) -> bool {
        let reason = reason.map(|reason| reason.trim_end_matches(ALONE));
        match self {
            Tier::Slow => reason == Some("slow"),
            Tier::Full => matches!(reason, None | Some("slow")),
            Tier::Interop => reason == Some("interop"),
            Tier::Long => matches!(reason, None | Some("slow" | "interop" | "long")),
        }
    }

    /// Its profile, and the folder of that. The tiers of CI share the build of `cargo test`: a second one would double its time.
    fn profile(self) -> (&'static str, &'static str) {
        match self {
            Tier::Slow | Tier::Interop => ("test", "debug"),
            Tier::Full | Tier::Long => ("full", "full"),
        }
    }
}

/// A part of a tier. `.ci/run` has the core of the interop tier, and `.ci/full` the rest.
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

/// What the command line asks for.
#[derive(Debug, PartialEq)]
pub(crate) struct Request<'a> {
    tier: Tier,
    part: Part,
    installs: bool,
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
            "slow" => Tier::Slow,
            "full" => Tier::Full,
            "interop" => Tier::Interop,
            "long" => Tier::Long,
            _ => return None,
        };
        let mut request = Request { tier, part: Part::All, installs: false, filter: "", options };
        for &argument in &own[1..] {
            match argument {
                "--install" => request.installs = true,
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
            tools::install(&target.join("tools"))?;
        }
        let mut count =
            self.run_tests(&[PRODUCT, &["--profile", self.tier.profile().0]].concat(), self.part, &target)?;
        if self.tier.has(Some("interop")) && self.part != Part::Core {
            count += self.run_tests(BROWSER, Part::All, &target)?;
        }
        if count == 0 {
            return Err(format!("no test of this tier has `{}` in its name", self.filter).into());
        }
        if self.tier == Tier::Interop && self.part != Part::Core && self.filter.is_empty() {
            self.test_packages(&target)?;
        }
        Ok(())
    }

    /// Runs the tests of the tier that cargo finds with these arguments, and returns their number.
    fn run_tests(&self, of: &[&str], part: Part, target: &Path) -> Result<usize> {
        let (mut count, mut failed) = (0, Vec::new());
        for program in TestProgram::build(of)? {
            let list = |more: &[&str]| run(program.command().args(["--list", self.filter]).args(more));
            let (all, ignored) = (list(&[])?, list(&["--ignored"])?);
            // A test program says why it ignores a test only when it is asked to run it. The empty name is no test's, and
            // keeps a list without names from meaning all tests.
            let said = run(program.command().args(["--exact", ""]).args(names(&ignored)))?;
            let reasons = reasons(&said);
            let chosen = names(&all).filter(|name| self.tier.has(reasons.get(name).copied()));
            let is_alone = |name: &&str| reasons.get(name).is_some_and(|reason| reason.ends_with(ALONE));
            let chosen = chosen.filter(|name| part.has(is_alone(name)));
            let (alone, together): (Vec<&str>, Vec<&str>) = chosen.partition(is_alone);
            for names in [&together[..]].into_iter().chain(alone.chunks(1)).filter(|names| !names.is_empty())
            {
                eprintln!("Running {} in {}", program.path, program.folder);
                let mut tests = program.command();
                tests.args(["--include-ignored", "--exact"]).args(self.options).args(names);
                failed.extend(show(self.set_variables(&mut tests, target)?).err().map(|it| it.to_string()));
                count += names.len();
            }
        }
        if failed.is_empty() { Ok(count) } else { Err(failed.join("\n").into()) }
    }

    fn set_variables<'c>(&self, command: &'c mut Command, target: &Path) -> Result<&'c mut Command> {
        command.env("LSFS_TESTS", if self.tier == Tier::Slow { "quick" } else { "full" });
        command.env("LSFS", target.join(self.tier.profile().1).join("lsfs"));
        if self.installs {
            command.env("LSFS_TOOLS_INSTALLED", "1");
        }
        if self.tier == Tier::Long {
            command.envs(LONG.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
            // The other tiers draw the same cases each time.
            let now = UNIX_EPOCH.elapsed()?.as_secs().to_string();
            let seed = std::env::var("LSFS_SEED").unwrap_or(now);
            eprintln!("LSFS_SEED={seed}");
            command.env("PROPTEST_RNG_SEED", &seed).env("LSFS_SEED", &seed);
        }
        Ok(command)
    }

    /// Builds the packages, and tries them in a virtual environment and in a clean root.
    fn test_packages(&self, target: &Path) -> Result<()> {
        if !self.installs {
            eprintln!("SKIPPED the Python package and the Debian package, whose tests need --install");
            return Ok(());
        }
        show(self.set_variables(&mut Command::new("python/test"), target)?)?;
        let mut shell = Command::new("sh");
        shell.args(["-c", r#".ci/try-package "$0"/trial-packages/*.deb"#]).arg(target);
        show(self.set_variables(&mut shell, target)?)
    }
}

/// It runs without cargo, which would wait for each other build in the same directory.
struct TestProgram {
    folder: String,
    path: String,
}

impl TestProgram {
    fn build(of: &[&str]) -> Result<Vec<TestProgram>> {
        let only_name_it = r#"target."cfg(all())".runner = ["sh", "-c", 'printf "%s\t%s\n" "$PWD" "$0"']"#;
        let mut cargo = Command::new(env!("CARGO"));
        let named = run(cargo.args(["test", "--tests", "--config", only_name_it]).args(of))?;
        let pairs = named.lines().filter_map(|line| line.split_once('\t'));
        Ok(pairs.map(|(folder, path)| TestProgram { folder: folder.into(), path: path.into() }).collect())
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
            names(listed).filter(|name| tier.has(reasons.get(name).copied())).collect::<Vec<_>>()
        };
        assert_eq!(of(Tier::Slow), ["a::mutants"]);
        assert_eq!(of(Tier::Full), ["a::plain", "a::mutants"]);
        assert_eq!(of(Tier::Interop), ["b::kcat"]);
        assert_eq!(of(Tier::Long), ["a::plain", "a::mutants", "b::kcat", "b::hour"]);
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
            filter: "kcat",
            options: &["--nocapture"],
        };
        assert_eq!(Request::parse(&["interop", "kcat", "--install", "--", "--nocapture"]), Some(request));
        for wrong in [&[][..], &["all"], &["full", "--instal"], &["full", "one", "two"]] {
            assert_eq!(Request::parse(wrong), None, "{wrong:?}");
        }
    }
}
