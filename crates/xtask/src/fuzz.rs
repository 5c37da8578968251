//! `cargo xtask fuzz`: runs each test with `fuzz` in its path under libFuzzer. See docs/design/0010-proof-kit.md.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, thread};

use crate::system::{Result, enter_workspace, run};
use crate::tiers::{NAME_PROGRAMS, PRODUCT};
use crate::tools::apt_install;

/// Ordinary tests with `fuzz` in their path.
const NOT_TARGETS: [&str; 4] = [
    "fuzz::a_forged_watermark_is_damage_that_is_found_at_once",
    "fuzz::a_value_with_one_wrong_byte_is_a_misfit_if_it_is_no_json",
    "fuzz_segments::inputs_that_once_showed_defects_pass",
    "values::each_fuzzed_value_becomes_a_row",
];

/// What the command line asks for.
#[derive(Debug, PartialEq)]
pub(crate) struct FuzzRequest<'a> {
    /// For each target.
    seconds: u32,
    /// How many targets run at a time; by default, one for each core.
    jobs: Option<NonZeroUsize>,
    profile: &'a str,
    installs: bool,
    filter: &'a str,
}

impl<'a> FuzzRequest<'a> {
    pub(crate) fn parse(arguments: &[&'a str]) -> Option<FuzzRequest<'a>> {
        let mut request =
            FuzzRequest { seconds: 300, jobs: None, profile: "test", installs: false, filter: "" };
        let mut arguments = arguments.iter();
        while let Some(&argument) = arguments.next() {
            match argument {
                // To libFuzzer, 0 means for ever.
                "--seconds" => request.seconds = arguments.next()?.parse().ok().filter(|&it| it > 0)?,
                "--jobs" => request.jobs = Some(arguments.next()?.parse().ok()?),
                "--install" => request.installs = true,
                "--optimised" => request.profile = "full",
                filter if !filter.starts_with('-') && request.filter.is_empty() => request.filter = filter,
                _ => return None,
            }
        }
        Some(request)
    }

    pub(crate) fn run(&self) -> Result<()> {
        let build_dir = enter_workspace()?;
        if self.installs && clang_runtime("fuzzer_no_main").is_err() {
            apt_install("libclang-rt-dev")?;
        }
        let fuzz_dir = build_dir.join("fuzz");
        let mut targets = build(self.profile, &build_dir, &fuzz_dir)?;
        targets.retain(|target| target.name.contains(self.filter));
        if targets.is_empty() {
            return Err(format!("no fuzz target has `{}` in its name", self.filter).into());
        }
        let jobs = self.jobs.map_or_else(thread::available_parallelism, Ok)?.get();
        eprintln!("fuzzing {} targets for {} s each, {jobs} at a time", targets.len(), self.seconds);
        let (next, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let work = || {
            while let Some(target) = targets.get(next.fetch_add(1, Ordering::Relaxed)) {
                match target.fuzz(self.seconds, &fuzz_dir) {
                    Ok((runs, edges)) => eprintln!("ok {runs:>10} runs {edges:>7} edges  {}", target.name),
                    Err(error) => {
                        eprintln!("FAILED {}: {error}", target.name);
                        failed.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(work);
            }
        });
        match failed.into_inner() {
            0 => Ok(()),
            failed => Err(format!("{failed} of {} fuzz targets have failed", targets.len()).into()),
        }
    }
}

struct FuzzTarget {
    /// The crate's folder and the test, as in `kvs/fuzz::files`.
    name: String,
    test: String,
    folder: String,
    program: String,
    /// The arguments by which `cargo test` selects the program.
    selector: String,
}

impl FuzzTarget {
    /// Returns the numbers of runs and of covered edges.
    fn fuzz(&self, seconds: u32, fuzz_dir: &Path) -> Result<(u64, u64)> {
        let dir = fuzz_dir.join(self.name.replace("::", "."));
        // libFuzzer ends the process, so no test removes its temporary files.
        let (temporary, log_path) = (dir.join("tmp"), dir.join("log"));
        fs::create_dir_all(&temporary)?;
        let log = File::create(&log_path)?;
        let status = Command::new(&self.program)
            .current_dir(&self.folder)
            .args(["--include-ignored", "--nocapture", "--exact", &self.test])
            .env("LSFS_FUZZ_DIR", &dir)
            .env("LSFS_FUZZ_SECONDS", seconds.to_string())
            .env("LSFS_TEST_SECONDS", (u64::from(seconds) + 600).to_string())
            .env("TMPDIR", &temporary)
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()?;
        fs::remove_dir_all(&temporary)?;

        let log = fs::read(&log_path)?;
        let log = String::from_utf8_lossy(&log);
        if status.success() {
            return Ok(totals(&log).map_err(|reason| format!("{reason}; see {}", log_path.display()))?);
        }
        let mut report = format!("{status}; the end of {}:", log_path.display());
        // Without status lines and backtraces.
        let lines: Vec<&str> = log.lines().filter(|line| !line.starts_with(['#', '\t', ' '])).collect();
        for line in &lines[lines.len().saturating_sub(20)..] {
            report += &format!("\n    {line:.300}");
        }
        if let Some((_, input)) = log.lines().find_map(|line| line.split_once("Test unit written to ")) {
            let FuzzTarget { selector, test, .. } = self;
            report += &format!(
                "\nreplay: LSFS_FUZZ_INPUT='{input}' cargo test {selector} -- --include-ignored --nocapture --exact {test}"
            );
        }
        Err(report.into())
    }
}

/// The runs and the covered edges in libFuzzer's last status line.
fn totals(log: &str) -> std::result::Result<(u64, u64), &'static str> {
    let done = log.lines().rev().find_map(|line| line.strip_prefix('#')?.split_once("\tDONE"));
    let (runs, rest) =
        done.ok_or("the test never reached libFuzzer: call lsfs_proof::fuzz_target, or rename it")?;
    let edges = rest.split_whitespace().skip_while(|word| *word != "cov:").nth(1);
    runs.parse().ok().zip(edges.and_then(|edges| edges.parse().ok())).ok_or("libFuzzer saw no coverage")
}

/// Builds the instrumented test programs, and lists their targets.
fn build(profile: &str, build_dir: &Path, fuzz_dir: &Path) -> Result<Vec<FuzzTarget>> {
    let integration_tests = integration_tests()?;
    let programs = run(Command::new(env!("CARGO"))
        .args(["test", "--lib"])
        .args(PRODUCT)
        .args(integration_tests.iter().flat_map(|name| ["--test", name]))
        .args(["--profile", profile, "--config", NAME_PROGRAMS])
        // The wrapper is part of the hash in our crates' file names, so both builds share one directory, and with it the
        // dependencies. Only the commands have no hash, and go elsewhere.
        .env("RUSTC_WORKSPACE_WRAPPER", std::path::absolute("crates/xtask/fuzz-rustc")?)
        .env("CARGO_BUILD_BUILD_DIR", build_dir)
        .env("CARGO_TARGET_DIR", fuzz_dir)
        .env("LSFS_LIBFUZZER", clang_runtime("fuzzer_no_main")?)
        .env("LSFS_LIBFUZZER_INTERCEPTORS", clang_runtime("fuzzer_interceptors")?))?;

    let mut targets = Vec::new();
    for (folder, program) in programs.lines().filter_map(|line| line.split_once('\t')) {
        let integration_test =
            integration_tests.iter().find(|name| program.contains(&format!("/out/{name}-")));
        let listed = run(Command::new(program).args(["--list", "fuzz"]))?;
        let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        targets.extend(tests.filter(|test| !NOT_TARGETS.contains(test)).map(|test| FuzzTarget {
            name: format!("{}/{test}", folder.rsplit('/').next().unwrap_or(folder)),
            test: test.into(),
            folder: folder.into(),
            program: program.into(),
            selector: integration_test.map_or("--lib".into(), |name| format!("--test {name}")),
        }));
    }
    Ok(targets)
}

/// The integration test programs whose source mentions fuzzing. The others need not be built.
fn integration_tests() -> Result<BTreeSet<String>> {
    let files =
        run(Command::new("grep").args(["-rl", "--include=*.rs", "--exclude-dir=target", "fuzz", "crates"]))?;
    let names = files.lines().filter_map(|file| match file.split('/').collect::<Vec<_>>()[..] {
        [_, _, "tests", name, ..] => Some(name.trim_end_matches(".rs").to_string()),
        _ => None,
    });
    Ok(names.collect())
}

/// A library of LLVM's compiler-rt, from the directory `LSFS_CLANG_RT` or from where distributions put it.
fn clang_runtime(name: &str) -> Result<PathBuf> {
    let list = r#"printf '%s\n' "$LSFS_CLANG_RT" /usr/lib/llvm-*/lib/clang/*/lib/linux /usr/lib*/clang/*/lib/linux \
                  /usr/lib*/clang/*/lib/"$0"-*"#;
    let dirs = run(Command::new("sh").args(["-c", list, env::consts::ARCH]))?;
    let files = [format!("libclang_rt.{name}-{}.a", env::consts::ARCH), format!("libclang_rt.{name}.a")];
    let mut paths = dirs.lines().flat_map(|dir| files.iter().map(move |file| Path::new(dir).join(file)));
    let advice = "pass --install for Debian's libclang-rt-dev, or set LSFS_CLANG_RT to its directory";
    Ok(paths.find(|path| path.exists()).ok_or(format!("{} is missing: {advice}", files[0]))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_counts_only_with_libfuzzer_and_coverage() {
        assert_eq!(
            totals("#2\tINITED cov: 3 ft: 3\n#900\tDONE   cov: 41 ft: 70 corp: 5/9b\n"),
            Ok((900, 41))
        );
        assert!(totals("#900\tDONE   corp: 1/1b\n").unwrap_err().contains("no coverage"));
        assert!(totals("test result: ok. 1 passed\n").unwrap_err().contains("never reached"));
    }

    #[test]
    fn wrong_arguments_are_refused() {
        let request = FuzzRequest {
            seconds: 5,
            jobs: NonZeroUsize::new(3),
            profile: "test",
            installs: false,
            filter: "kvs",
        };
        assert_eq!(FuzzRequest::parse(&["--seconds", "5", "--jobs", "3", "kvs"]), Some(request));
        for wrong in
            [&["--seconds"][..], &["--seconds", "0"], &["--second", "1"], &["one", "two"], &["--jobs", "0"]]
        {
            assert_eq!(FuzzRequest::parse(wrong), None, "{wrong:?}");
        }
    }
}
