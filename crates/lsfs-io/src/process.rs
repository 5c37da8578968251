//! What lsfs's programs ask of their own process, in the way that each system has for it.

use std::io;

use crate::sys;

/// Whether this build has the portable backend.
pub const IS_PORTABLE: bool = sys::DIRECT.is_none();

/// Lowers the priority of this thread, and never that of the threads that run already. This only affects speed.
pub fn lower_thread_priority(niceness: i32) {
    sys::lower_thread_priority(niceness);
}

/// Has this process get SIGTERM when its parent ends.
pub fn end_with_parent() -> io::Result<()> {
    sys::end_with_parent()
}

/// Whether this process ignores a signal, as it does under `nohup`.
pub fn ignores_signal(signal: i32) -> bool {
    // SAFETY: zeros are a valid `sigaction`, and without a new action the call only reads the present one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_signal_is_told_from_others() {
        // Rust's runtime ignores SIGPIPE.
        assert!(ignores_signal(libc::SIGPIPE) && !ignores_signal(libc::SIGKILL));
    }

    #[test]
    fn a_thread_with_a_lower_priority_does_not_slow_the_others() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let lowered = std::thread::spawn(move || {
            lower_thread_priority(1);
            niceness()
        });
        assert_eq!(lowered.join().unwrap(), if IS_PORTABLE { before } else { (before + 1).min(19) });
        assert_eq!(niceness(), before);
    }
}
