//! Runs tests from one queue, each once and in a process of its own, and reports their times.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fmt, thread};

use crate::system::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A test is named once it has run this long, so that the log of a run that hangs shows where.
const LONG_RUNNING: Duration = Duration::from_secs(60);
const SLOWEST_SHOWN: usize = 30;

pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) command: Command,
    /// How many of the queue's slots it takes. With all of them or more, it runs alone.
    pub(crate) slots: usize,
    pub(crate) expected_seconds: u64,
}

pub(crate) struct Outcome {
    pub(crate) name: String,
    pub(crate) status: ExitStatus,
    pub(crate) wall: Duration,
    /// Includes the processes that the test has waited for, but not those that were killed when it ended.
    cpu: Duration,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.status.success() { "ok" } else { "FAILED" };
        let (wall, cpu) = (self.wall.as_secs_f64(), self.cpu.as_secs_f64());
        write!(f, "{verdict:6} {wall:6.1} s {cpu:6.1} s CPU  {}", self.name)
    }
}

pub(crate) struct Queue {
    pub(crate) slots: usize,
    /// Whether a test's output is held back, and printed only if it fails.
    pub(crate) captures: bool,
}

impl Queue {
    /// Runs all jobs, also after one has failed. Returns their outcomes, slowest first.
    pub(crate) fn run(&self, mut waiting: Vec<Job>, report: &mut impl Write) -> Result<Vec<Outcome>> {
        // Wide jobs go first, since narrow ones would never leave enough slots free for them.
        waiting.sort_by_key(|job| Reverse((job.slots, job.expected_seconds)));
        let (begun, mut running, mut outcomes) = (Instant::now(), Vec::<Running>::new(), Vec::new());
        while !(waiting.is_empty() && running.is_empty()) {
            let free = running.iter().fold(self.slots, |free, one| free.saturating_sub(one.job.slots));
            if let Some(next) = waiting.iter().position(|job| running.is_empty() || job.slots <= free) {
                running.push(self.start(waiting.remove(next))?);
                continue;
            }
            thread::sleep(POLL_INTERVAL);
            for mut one in std::mem::take(&mut running) {
                match one.poll(report)? {
                    Some(outcome) => outcomes.push(outcome),
                    None => running.push(one),
                }
            }
        }
        outcomes.sort_by_key(|outcome| Reverse(outcome.wall));
        let cpu = outcomes.iter().map(|outcome| outcome.cpu).sum::<Duration>().as_secs();
        let (count, wall) = (outcomes.len(), begun.elapsed().as_secs());
        writeln!(report, "\n{count} tests in {wall} s, {cpu} s CPU. The slowest:")?;
        for outcome in outcomes.iter().take(SLOWEST_SHOWN) {
            writeln!(report, "  {outcome}")?;
        }
        Ok(outcomes)
    }

    fn start(&self, mut job: Job) -> Result<Running> {
        // Not a pipe, which a process that outlives its test would keep open.
        let output = unnamed_file()?;
        if self.captures {
            job.command.stdout(output.try_clone()?).stderr(output.try_clone()?);
        }
        let child = job.command.stdin(Stdio::null()).spawn();
        let child = child.map_err(|error| format!("could not start {}: {error}", job.name))?;
        Ok(Running { job, child, output, begun: Instant::now(), is_announced: false })
    }
}

struct Running {
    job: Job,
    child: Child,
    output: File,
    begun: Instant,
    is_announced: bool,
}

impl Running {
    /// Reports and returns the outcome, if the test has ended.
    fn poll(&mut self, report: &mut impl Write) -> Result<Option<Outcome>> {
        let (name, wall, cpu_before) = (&self.job.name, self.begun.elapsed(), reaped_cpu_time());
        let Some(status) = self.child.try_wait()? else {
            if wall > LONG_RUNNING && !std::mem::replace(&mut self.is_announced, true) {
                writeln!(report, "running for over {} s: {name}", LONG_RUNNING.as_secs())?;
            }
            return Ok(None);
        };
        let cpu = reaped_cpu_time().saturating_sub(cpu_before);
        let outcome = Outcome { name: name.clone(), status, wall, cpu };
        writeln!(report, "{outcome}")?;
        let mut output = Vec::new();
        self.output.rewind()?;
        self.output.read_to_end(&mut output)?;
        for line in String::from_utf8_lossy(&output).lines() {
            if !status.success() || line.contains("SKIPPED") {
                writeln!(report, "{line}")?;
            }
        }
        Ok(Some(outcome))
    }
}

impl Drop for Running {
    /// Leaves no test behind when the queue itself fails.
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

fn unnamed_file() -> Result<File> {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let path =
        env::temp_dir().join(format!("xtask-{}-{}", process::id(), COUNT.fetch_add(1, Ordering::Relaxed)));
    let file = File::options().read(true).append(true).create_new(true).open(&path);
    let file = file.map_err(|error| format!("could not create {}: {error}", path.display()))?;
    fs::remove_file(path)?;
    Ok(file)
}

/// The CPU time of all children that this process has waited for: `cutime` and `cstime` of proc(5), in ticks of 10 ms.
fn reaped_cpu_time() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = after_name.skip(13).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(10 * ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, slots: usize, expected_seconds: u64, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job { name: name.into(), command, slots, expected_seconds }
    }

    /// The report without its times and its summary.
    fn report(slots: usize, jobs: Vec<Job>) -> Vec<String> {
        let mut report = Vec::new();
        Queue { slots, captures: true }.run(jobs, &mut report).unwrap();
        let without_times = |line: &str| match line.split_once(" CPU ") {
            Some((start, name)) => format!("{}{name}", start[..6].trim()),
            None => line.into(),
        };
        String::from_utf8(report)
            .unwrap()
            .lines()
            .take_while(|line| !line.is_empty())
            .map(without_times)
            .collect()
    }

    #[test]
    fn the_longest_test_starts_first_and_only_failures_and_skips_are_printed() {
        let jobs = vec![
            job("skips", 1, 0, "echo noise; echo SKIPPED a part >&2"),
            job("fails", 1, 9, "echo out; echo err >&2; exit 1"),
            job("dies", 1, 5, "kill -KILL $$"),
        ];
        assert_eq!(
            report(1, jobs),
            ["FAILED fails", "out", "err", "FAILED dies", "ok skips", "SKIPPED a part"]
        );
    }

    #[test]
    fn a_test_waits_for_its_slots() {
        let jobs = vec![
            job("narrow", 2, 9, "true"),
            job("wide", 3, 0, "sleep 0.1"),
            job("alone", usize::MAX, 0, "sleep 0.2"),
        ];
        assert_eq!(report(4, jobs), ["ok alone", "ok wide", "ok narrow"]);
    }
}
