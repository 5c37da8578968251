//! Which error gives which exit code.

use std::error::Error as StdError;

use lsfs_terminal::exit::{CORRUPTION, LOCKED, NO, USAGE};
use seekfs::Error;

use crate::config::ConfigFault;
use crate::mount::MountError;

/// The answer is no.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct No(pub(super) String);

/// The arguments do not fit together, or what they name.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct WrongUsage(pub(super) String);

/// What was published is not in the store any more as it was.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damaged(pub(super) String);

/// The code that one link of the chain of causes asks for.
pub(super) fn code_of(cause: &(dyn StdError + 'static)) -> Option<u8> {
    if cause.is::<No>() {
        return Some(NO);
    }
    if cause.is::<WrongUsage>() || cause.is::<ConfigFault>() {
        return Some(USAGE);
    }
    if cause.is::<Damaged>() {
        return Some(CORRUPTION);
    }
    match cause.downcast_ref() {
        Some(lsfs::Error::Locked { .. }) => return Some(LOCKED),
        Some(error) if error.is_corruption() => return Some(CORRUPTION),
        _ => {}
    }
    let error = match cause.downcast_ref() {
        Some(MountError::Version(error)) => error,
        Some(MountError::Point { .. }) => return Some(USAGE),
        Some(MountError::Busy(_)) => return Some(LOCKED),
        _ => cause.downcast_ref()?,
    };
    match error {
        Error::NotFound(_) => Some(NO),
        Error::Name(_) => Some(USAGE),
        Error::Damaged { .. } | Error::Manifest { .. } => Some(CORRUPTION),
        _ => None,
    }
}
