//! What the system says of this process.

use std::fs;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

pub(super) struct Process {
    pub(super) cpu_seconds: f64,
    /// Seconds since 1970.
    pub(super) start_time: u64,
    pub(super) resident_bytes: u64,
    pub(super) threads: u64,
    pub(super) files: u64,
    pub(super) files_max: u64,
}

impl Process {
    /// `None` without `/proc`.
    pub(super) fn read() -> Option<Process> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // Numbers as in proc(5). The second field is a name in brackets, which may hold anything.
        let (_, fields) = stat.rsplit_once(')')?;
        let field = |number: usize| fields.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
        let system = fs::read_to_string("/proc/stat").ok()?;
        let boot_time: u64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
        Some(Process {
            cpu_seconds: (field(14)? + field(15)?) as f64 / clock_ticks_per_second() as f64,
            start_time: boot_time + field(22)? / clock_ticks_per_second(),
            resident_bytes: field(24)? * page_size() as u64,
            threads: field(20)?,
            files: fs::read_dir("/proc/self/fd").ok()?.count() as u64,
            files_max: getrlimit(Resource::Nofile).current?,
        })
    }
}
