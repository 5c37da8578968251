//! The deadline of a test program, which ends every wait that has none of its own.
//!
//! The test harness has no hook for it, so it starts before `main` in each program that links this crate.

use std::io::Write;
use std::time::Duration;

use crate::budget;

#[used]
#[expect(
    unsafe_code,
    reason = "the loader calls what is in this section, and `start` needs nothing that `main` sets up"
)]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn() = start;

extern "C" fn start() {
    let seconds = budget("LSFS_TEST_SECONDS", 600, 1200);
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(seconds));
        let _closed = writeln!(
            std::io::stderr(),
            "error: the tests have not ended after {seconds} s (LSFS_TEST_SECONDS). One that the harness has reported as \
             running for over 60 seconds hangs."
        );
        std::process::exit(101);
    });
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_test_that_hangs_ends_its_program() {
        if std::env::var("LSFS_TEST_SECONDS").as_deref() == Ok("1") {
            std::thread::sleep(std::time::Duration::from_secs(90));
            return;
        }
        let mut again = crate::command(std::env::current_exe().unwrap());
        let output = again.arg("a_test_that_hangs").env("LSFS_TEST_SECONDS", "1").output().unwrap();
        assert_eq!(output.status.code(), Some(101), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("have not ended after 1 s"), "{output:?}");
    }
}
