//! How much a test does, and what it does when the machine lacks something. CONTRIBUTING.md describes the tiers.

use std::env;
use std::io::Write;
use std::path::PathBuf;

use crate::command;

/// A count for the tier that `LSFS_TESTS` names, `quick` or `full`. The variable `name` replaces both.
///
/// # Panics
/// If a variable has a value that means nothing.
pub fn budget(name: &str, quick: u64, full: u64) -> u64 {
    let of_tier = match env::var("LSFS_TESTS").as_deref() {
        Ok("quick") | Err(_) => quick,
        Ok("full") => full,
        Ok(other) => panic!("LSFS_TESTS is `{other}`, and must be `quick` or `full`"),
    };
    setting(name, of_tier)
}

/// A number that is the same in all tiers, such as a seed, unless the variable `name` replaces it.
///
/// # Panics
/// If the variable is not a number.
pub fn setting(name: &str, default: u64) -> u64 {
    let parse =
        |text: String| text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`, and not a number"));
    env::var(name).map_or(default, parse)
}

/// Says that the test, or the rest of it, cannot run on this machine or as this user.
pub fn skip(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // Past the harness, which shows nothing of a test that passes.
    let _closed = std::io::stderr().write_all(line.as_bytes());
}

/// Skips the test for lack of something that `cargo xtask test interop --install` installs.
///
/// # Panics
/// If that command runs the test.
pub fn lacks(tool: &str) {
    assert!(
        env::var_os("LSFS_TOOLS_INSTALLED").is_none(),
        "{tool} is missing, although it was to be installed"
    );
    skip(&format!("{tool} is missing; `cargo xtask test interop --install` installs it"));
}

/// Whether all these programs are installed. If not, the test [`lacks`] one.
pub fn has_programs(programs: &[&str]) -> bool {
    let is_missing = |program: &&&str| {
        let found =
            command("sh").args(["-c", "PATH=$PATH:/usr/sbin:/sbin; command -v \"$0\"", program]).output();
        !found.is_ok_and(|output| output.status.success())
    };
    programs.iter().find(is_missing).inspect(|program| lacks(program)).is_none()
}

/// A path in `target/tools`, where foreign clients are installed. If it is missing, the test [`lacks`] it.
///
/// # Panics
/// If the test is not where cargo has built it.
pub fn installed(name: &str) -> Option<PathBuf> {
    let program = env::current_exe().expect("a test knows its program");
    let target = program.ancestors().nth(6).expect("it is in target/PROFILE/build/PACKAGE/HASH/out");
    let path = target.join("tools").join(name);
    if !path.exists() {
        lacks(&path.display().to_string());
        return None;
    }
    Some(path)
}

/// The Python that has the foreign clients. If there is none, the test [`lacks`] it.
pub fn python() -> Option<PathBuf> {
    installed("python/bin/python")
}
