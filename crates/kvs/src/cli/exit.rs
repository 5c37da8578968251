//! Which outcome gives which exit code, and how errors are said.
//!
//! The codes are those of the table in docs/operations.md, which a test runs. A closed pipe at standard output is no
//! error: whoever read it has had enough.

use std::io::{self, Write};
use std::process::ExitCode;

use lsfs_terminal::exit::{CORRUPTION, FAILURE, LOCKED, NO, USAGE, code_of_message, is_closed_pipe, message};

/// How a command ended that met no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Done.
    Done,
    /// The answer is no; it was printed.
    No,
    /// Damage was found, and described.
    Damaged,
}

/// Says the error, if there is one, and returns the exit code.
pub(crate) fn report(result: anyhow::Result<Outcome>) -> ExitCode {
    match result {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::No) => NO.into(),
        Ok(Outcome::Damaged) => CORRUPTION.into(),
        Err(error) if is_closed_pipe(&error) || is_closed_export(&error) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format_args!("{}{}", message(&error), advice(&error)));
            code(&error).into()
        }
    }
}

/// What to do where there is no store.
fn advice(error: &anyhow::Error) -> String {
    let Some(crate::Error::NotAStore { path, .. }) = error.downcast_ref() else { return String::new() };
    let shown = path.display();
    match path.read_dir().map(|mut entries| entries.next().is_some()) {
        Ok(true) => format!("; choose another directory, or look at it with: lsfs inspect {shown}"),
        _ => format!("; begin one with: `kvs --dir {shown} set KEY VALUE`"),
    }
}

/// Says on standard error what is wrong.
pub(crate) fn say(what: &dyn std::fmt::Display) {
    // Nothing is left to do when standard error is closed too.
    let _closed = writeln!(io::stderr(), "kvs: {}", lsfs_terminal::exit::with_own_commands(what.to_string()));
}

fn is_closed_export(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(crate::Error::Export(error)) if error.kind() == io::ErrorKind::BrokenPipe)
}

fn code(error: &anyhow::Error) -> u8 {
    for cause in error.chain() {
        if let Some(code) = code_of_message(cause) {
            return code;
        }
        match cause.downcast_ref::<crate::Error>() {
            Some(error) if error.is_corruption() => return CORRUPTION,
            Some(error) if error.is_locked() => return LOCKED,
            Some(crate::Error::TooLarge { .. } | crate::Error::WrongPosition { .. }) => return USAGE,
            Some(crate::Error::PositionGone { .. }) => return NO,
            _ => {}
        }
    }
    FAILURE
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn each_cause_is_said_once() {
        let source = std::sync::Arc::new(io::Error::from(io::ErrorKind::PermissionDenied));
        let error = lsfs::Error::Io { action: "open", path: "d/lock".into(), source };
        let error = Err::<(), _>(crate::Error::from(error)).context("cannot set").unwrap_err();
        assert_eq!(message(&error), "cannot set: could not open d/lock: permission denied");
    }

    #[test]
    fn each_kind_of_error_has_its_code() {
        let wrapped = |error: crate::Error| code(&Err::<(), _>(error).context("opening").unwrap_err());
        let locked = lsfs::Error::Locked { path: "d".into(), pid: None };
        assert_eq!(wrapped(locked.into()), LOCKED);
        let damaged = crate::Error::BadCommand { segment: 1, position: 2, reason: "x".to_string() };
        assert_eq!(wrapped(crate::Error::LogAndIndexDamaged { log: Box::new(damaged) }), CORRUPTION);
        let full = lsfs::Error::NoSpace { path: "d".into(), needed_bytes: 1 };
        assert_eq!(wrapped(full.into()), FAILURE);
        assert_eq!(wrapped(crate::Error::TooLarge { what: "key", size_bytes: 2, limit_bytes: 1 }), USAGE);
        assert_eq!(code(&lsfs_terminal::exit::WrongUsage("no".to_string()).into()), USAGE);
        assert_eq!(code(&anyhow::anyhow!("anything else")), FAILURE);
    }
}
