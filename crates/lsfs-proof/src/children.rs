//! Child processes that cannot outlive their test.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Once};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

/// A command for a test. It has no standard input and the default action for signals, however the tests were started.
///
/// The process and its own children are killed when the calling thread ends, which is the end of the test, and when the
/// test program dies in any way.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    static SIGNALS: Once = Once::new();
    thread_local!(static KEEPER: Keeper = Keeper::start());
    SIGNALS.call_once(pass_on_no_ignored_signal);
    let mut command = Command::new(program);
    command.process_group(KEEPER.with(|keeper| keeper.0.id().cast_signed())).stdin(Stdio::null());
    command
}

/// A shell starts background jobs with SIGINT ignored, and children inherit that. A handler that does nothing has the
/// same effect on this process, and is not inherited.
fn pass_on_no_ignored_signal() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        if mask.unwrap_or(0) & (1 << (signal - 1)) != 0 {
            signal_hook::flag::register(signal, Arc::default()).expect("these signals can be handled");
        }
    }
}

/// The leader of a process group. It kills the group when its standard input closes.
struct Keeper(Child);

impl Keeper {
    fn start() -> Keeper {
        let mut shell = Command::new("sh");
        shell.args(["-c", "read -r _; kill -KILL 0"]).process_group(0);
        Keeper(shell.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("sh starts"))
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ended = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};
    use std::os::unix::process::ExitStatusExt;

    use signal_hook::consts::SIGKILL;

    use super::*;

    /// Set for this program when a test runs it again.
    const AGAIN: &str = "LSFS_TEST_AGAIN";

    /// Runs the calling test again, with SIGINT ignored.
    fn again() -> Command {
        let mut shell = command("sh");
        shell.args(["-c", r#"trap '' INT; exec "$0" --nocapture --exact "$1""#]).env(AGAIN, "1");
        shell.arg(std::env::current_exe().unwrap()).arg(std::thread::current().name().unwrap());
        shell
    }

    #[test]
    fn children_and_theirs_end_with_their_thread() {
        let start = || {
            let mut shell = command("sh");
            shell.args(["-c", "(echo; sleep 90; echo survived) & wait"]).stdout(Stdio::piped());
            let mut child = shell.spawn().unwrap();
            child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            child
        };
        let output = std::thread::spawn(start).join().unwrap().wait_with_output().unwrap();
        assert_eq!((output.status.signal(), &output.stdout[..]), (Some(SIGKILL), &b""[..]));
    }

    #[test]
    fn children_end_when_the_test_program_is_killed() {
        if std::env::var_os(AGAIN).is_some() {
            command("sh").args(["-c", "echo begun >&2; sleep 90; echo survived >&2"]).status().unwrap();
            return;
        }
        let mut program = again().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(program.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(said.next().as_deref(), Some("begun"));
        program.kill().unwrap();
        program.wait().unwrap();
        assert_eq!(said.next(), None);
    }

    #[test]
    fn children_get_a_signal_that_the_test_program_ignores() {
        if std::env::var_os(AGAIN).is_some() {
            let status = command("sh").args(["-c", "kill -INT $PPID $$"]).status().unwrap();
            return assert_eq!(status.signal(), Some(SIGINT));
        }
        let output = again().output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    }
}
