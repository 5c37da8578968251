//! Which outcome gives which exit code, and how errors are said.
//!
//! The codes are those of the table in docs/operations.md, which a test runs. A closed pipe at standard output is no
//! error: whoever read it has had enough.

use std::io::{self, Write};
use std::process::ExitCode;

const NO: u8 = 1;
const USAGE: u8 = 2;
pub(crate) const FAILURE: u8 = 3;
const CORRUPTION: u8 = 4;
const LOCKED: u8 = 5;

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

/// What was given on the command line or standard input is wrong; nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct WrongInput(pub(crate) String);

/// Says the error, if there is one, and returns the exit code.
pub(crate) fn report(result: anyhow::Result<Outcome>) -> ExitCode {
    match result {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::No) => NO.into(),
        Ok(Outcome::Damaged) => CORRUPTION.into(),
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format_args!("{}{}", message(&error), advice(&error)));
            code(&error).into()
        }
    }
}

/// The chain of causes, each said once: some errors say their cause themselves.
fn message(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |message, cause| {
        match message.contains(&cause) {
            true => message,
            false if message.is_empty() => cause,
            false => format!("{message}: {cause}"),
        }
    })
}

/// What to do where there is no store.
fn advice(error: &anyhow::Error) -> String {
    let Some(crate::Error::NotAStore { path, .. }) = error.downcast_ref() else { return String::new() };
    let shown = path.display();
    match path.read_dir().map(|mut entries| entries.next().is_some()) {
        Ok(true) => format!("; choose another directory, or look at it with: lsfs inspect {shown}"),
        _ => format!("; begin one with: kvs --dir {shown} set KEY VALUE"),
    }
}

/// Says on standard error what is wrong.
pub(crate) fn say(what: &dyn std::fmt::Display) {
    // Nothing is left to do when standard error is closed too.
    let _closed = writeln!(io::stderr(), "kvs: {what}");
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let exported = match cause.downcast_ref() {
            Some(crate::Error::Export(error)) => Some(&**error),
            _ => None,
        };
        let error = cause.downcast_ref::<io::Error>().or(exported);
        error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
    })
}

fn code(error: &anyhow::Error) -> u8 {
    for cause in error.chain() {
        if cause.is::<WrongInput>() {
            return USAGE;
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
        assert_eq!(code(&WrongInput("no".to_string()).into()), USAGE);
        assert_eq!(code(&anyhow::anyhow!("anything else")), FAILURE);
    }
}
