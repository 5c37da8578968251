//! The exit codes of all commands, as docs/operations.md lists them, and how a command says why it has failed.

use std::error::Error as StdError;
use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

/// The answer is no: not found, or different.
pub const NO: u8 = 1;
/// The arguments are wrong. Nothing was changed.
pub const USAGE: u8 = 2;
/// Any error that has no code of its own.
pub const FAILURE: u8 = 3;
/// Something that was durable does not verify any more.
pub const CORRUPTION: u8 = 4;
/// Another process uses it.
pub const LOCKED: u8 = 5;

/// Defines an error that is only a message.
macro_rules! message {
    ($(#[$about:meta])* $name:ident) => {
        $(#[$about])*
        #[derive(Debug)]
        pub struct $name(pub String);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl StdError for $name {}
    };
}

message! {
    /// The answer is no: not found, or different.
    No
}
message! {
    /// The arguments do not fit together, or what they name. Nothing was changed.
    WrongUsage
}
message! {
    /// The command has found damage.
    DamageFound
}

/// The exit code of one of this module's errors.
pub fn code_of_message(cause: &(dyn StdError + 'static)) -> Option<u8> {
    let codes =
        [(cause.is::<No>(), NO), (cause.is::<WrongUsage>(), USAGE), (cause.is::<DamageFound>(), CORRUPTION)];
    codes.into_iter().find_map(|(is_it, code)| is_it.then_some(code))
}

/// Says the error, if there is one, and returns the exit code: that of the first cause that has one. A closed pipe is no error:
/// whoever read standard output has had enough.
pub fn report(
    program: &str,
    result: anyhow::Result<()>,
    code_of: impl Fn(&(dyn StdError + 'static)) -> Option<u8>,
) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    if is_closed_pipe(&error) {
        return ExitCode::SUCCESS;
    }
    // Nothing is left to do when standard error is closed, too.
    let _closed = writeln!(
        io::stderr(),
        "{program}: {}",
        crate::escape::escaped(with_own_commands(message(&error)).as_bytes())
    );
    error.chain().find_map(code_of).unwrap_or(FAILURE).into()
}

/// Spells the commands that a message has in backticks for the program that is running.
pub fn with_own_commands(message: String) -> String {
    crate::commands::spelled_after("`", crate::commands::running(), &message)
}

/// Whether a pipe was closed by its reader.
pub fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let mut errors = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    errors.any(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// The chain of causes, each said once: some errors say their cause themselves.
pub fn message(error: &anyhow::Error) -> String {
    let root = error.root_cause().to_string();
    error.chain().map(ToString::to_string).fold(String::new(), |message, cause| {
        match message.contains(&cause) || !root.is_empty() && message.ends_with(&root) {
            true => message,
            false if message.is_empty() => cause,
            false => format!("{message}: {cause}"),
        }
    })
}
