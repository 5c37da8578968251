//! What can go wrong, by what the caller can do about it.

use std::sync::Arc;

use crate::layout::{NameFault, Version};
use crate::manifest::ManifestFault;
use crate::refusal::{self, Refusal};

/// The result of a call of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of this crate. Cheap to clone: several may wait for the same thing.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A name cannot be one. Nobody was asked.
    #[error(transparent)]
    Name(#[from] NameFault),
    /// There is no such thing.
    #[error("there is no {0}")]
    NotFound(String),
    /// A manifest that readers could not rely on.
    #[error("{key}: {fault}")]
    Manifest {
        /// The object.
        key: String,
        /// What is wrong with it.
        fault: ManifestFault,
    },
    /// Somebody else has published another change of the same path meanwhile.
    #[error("{path} was changed by somebody else, in {version}")]
    Conflict {
        /// The path.
        path: String,
        /// The version that has the other change.
        version: Version,
    },
    /// Updates would get lost in silence.
    #[error(
        "the store does not keep the condition {0:?} of a write, so nothing can be published there safely"
    )]
    Unconditional(&'static str),
    /// A file that is published changed while it was read.
    #[error("{0} changed while it was read; publish it again")]
    Changed(String),
    /// Its upload has waited for longer than garbage collection does.
    #[error("what was uploaded for {0} was collected as garbage before it was published; publish it again")]
    Collected(String),
    /// The namespace that was looked at is gone, though there may be another one of its name.
    #[error("the namespace was deleted meanwhile; publish again to begin a new one")]
    Deleted,
    /// The store took the last request, and did not say what became of it.
    #[error(
        "{version} may be published or not, look for it with `lsfs seekfs versions`: the store does not answer: {source}"
    )]
    Unclear {
        /// The new version.
        version: Version,
        /// What the store said last.
        source: Arc<object_store::Error>,
    },
    /// Nothing can be published until that is done.
    #[error(
        "the namespace is being deleted, or that was interrupted: finish it with `lsfs seekfs delete`, and publish again"
    )]
    Deleting,
    /// A path cannot be a file and a folder.
    #[error("{0} would be a file, and a folder with files in it; remove one of them first")]
    Folder(String),
    /// HEAD is gone, though there are versions.
    #[error(
        "{head} is missing, though there are versions up to {newest}: write that into it, or delete the namespace"
    )]
    NoHead {
        /// The object.
        head: String,
        /// The last version that was ever made.
        newest: Version,
    },
    /// The store gives other bytes than were published.
    #[error("{path}: page {page} is damaged in the store")]
    Damaged {
        /// The file.
        path: String,
        /// The page.
        page: usize,
    },
    /// The object with the checksums of extents is missing or wrong. Pages are fetched whole from then on.
    #[error("{0} has not the checksums that it should")]
    NoChecksums(String),
    /// An object that nobody has published is another one by now, or gone.
    #[error("{0} was replaced or deleted while it was read")]
    Replaced(String),
    /// A peer cannot give a file. Readers never see it: the store is asked then.
    #[error("the peer {0}")]
    Peer(String),
    /// The namespace has used up its requests or bytes a second.
    #[error("namespace {0} asks more of the store than it may; try again later")]
    Busy(String),
    /// Too many hints wait.
    #[error("too many hints wait already; what comes first must be read before there is room")]
    Hints,
    /// A local file.
    #[error("could not read {path}: {source}")]
    Local {
        /// The file.
        path: String,
        /// What the system says.
        source: Arc<std::io::Error>,
    },
    /// The store. Trying again later may help.
    #[error("{key}: {}", plainly(source))]
    Store {
        /// The object.
        key: String,
        /// What the store says.
        source: Arc<object_store::Error>,
    },
}

/// What the innermost cause of an error says.
pub(crate) fn last_cause(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string()
}

/// Whether the store answered 401 or 403.
pub(crate) fn is_denied(error: &object_store::Error) -> bool {
    use object_store::Error::{PermissionDenied, Unauthenticated};

    matches!(error, PermissionDenied { .. } | Unauthenticated { .. })
        || [401, 403].into_iter().any(|status| names_status(&last_cause(error), status))
}

/// A generic error has its status only in a private type of `object_store`, so the text is all there is.
fn names_status(cause: &str, status: u16) -> bool {
    // The body follows the status, and a gateway may quote its backend's status there.
    let head = refusal::sentence_in(cause).and_then(|body| cause.strip_suffix(body)).unwrap_or(cause);
    head.split_once("status code: ").is_some_and(|(_, rest)| rest.starts_with(&status.to_string()))
}

/// An error of a store, without the name of its variant where that says nothing.
fn plainly(error: &object_store::Error) -> String {
    use object_store::Error::{Generic, PermissionDenied, Unauthenticated};

    match error {
        Generic { source, .. } | PermissionDenied { source, .. } | Unauthenticated { source, .. } => {
            source.to_string()
        }
        error => error.to_string(),
    }
}

impl Error {
    pub(crate) fn store(key: impl ToString) -> impl FnOnce(object_store::Error) -> Error {
        use object_store::Error::{Generic, NotFound, PermissionDenied, Unauthenticated};

        move |mut error| {
            let cause = last_cause(&error);
            if let Some(sentence) = refusal::sentence_in(&cause) {
                match &mut error {
                    Generic { .. } if names_status(&cause, 403) => {
                        error = PermissionDenied { path: key.to_string(), source: sentence.into() };
                    }
                    Generic { source, .. }
                    | NotFound { source, .. }
                    | PermissionDenied { source, .. }
                    | Unauthenticated { source, .. } => {
                        *source = sentence.into();
                    }
                    _ => {}
                }
            }
            Error::Store { key: key.to_string(), source: Arc::new(error) }
        }
    }

    pub(crate) fn refused(key: &str) -> impl FnOnce(Refusal) -> Error {
        move |refusal| Error::store(key)(refusal.into_error(key))
    }

    pub(crate) fn broken(key: impl ToString, reason: impl ToString) -> Error {
        Error::store(key)(object_store::Error::Generic { store: "store", source: reason.to_string().into() })
    }

    /// A request was not answered. The last cause says why.
    pub(crate) fn http(key: &str) -> impl FnOnce(reqwest::Error) -> Error {
        move |error| Error::broken(key, last_cause(&error))
    }

    /// Nothing has come for long.
    pub(crate) fn silent(key: impl ToString) -> Error {
        Error::broken(key, "the object store has stopped responding")
    }

    /// There are fewer bytes than were asked for.
    pub(crate) fn cut_short(key: impl ToString) -> Error {
        Error::broken(key, "the answer is cut short")
    }

    /// Whether another request at once may succeed.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Error::Damaged { .. } | Error::NoChecksums(_) => true,
            Error::Busy(_) => false,
            _ => self.is_temporary(),
        }
    }

    /// Whether the store is away or busy, so that the same call may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Busy(_) => true,
            Error::Store { source, .. } => matches!(**source, object_store::Error::Generic { .. }),
            _ => false,
        }
    }

    /// Whether the store answers, and has not the bytes that were published.
    pub fn is_damage(&self) -> bool {
        match self {
            Error::Damaged { .. } => true,
            Error::Store { source, .. } => {
                matches!(**source, object_store::Error::NotFound { .. }) || self.is_unreadable()
            }
            _ => false,
        }
    }

    /// Whether the object store is a directory, and its disk could not read a sector.
    pub fn is_unreadable(&self) -> bool {
        let Error::Store { source, .. } = self else { return false };
        let first: &(dyn std::error::Error + 'static) = &**source;
        std::iter::successors(Some(first), |&cause| cause.source())
            .any(|cause| cause.downcast_ref().is_some_and(lsfs::io::is_media_error))
    }

    /// Whether the store has no bucket of the name that was given.
    pub fn is_missing_bucket(&self) -> bool {
        matches!(self, Error::Store { source, .. } if refusal::is_of_missing_bucket(&plainly(source)))
    }

    /// Whether the store does not take the keys, the bucket or the region, or the keys lack a right.
    pub fn is_refusal(&self) -> bool {
        use object_store::Error::{PermissionDenied, Unauthenticated};

        matches!(self, Error::Store { source, .. } if matches!(**source, PermissionDenied { .. } | Unauthenticated { .. }))
    }

    pub(crate) fn local(path: &std::path::Path) -> impl Fn(std::io::Error) -> Error + '_ {
        move |source| Error::Local { path: path.display().to_string(), source: Arc::new(source) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_quoted_in_the_body_is_no_denial() {
        for (text, denied) in [
            ("non-2xx status code: 403 Forbidden: the object store denies these keys access", true),
            ("non-2xx status code: 502 Bad Gateway: backend status code: 403", false),
            ("the object store answers 503 Service Unavailable, backend status code: 403", false),
        ] {
            let error = object_store::Error::Generic { store: "S3", source: text.into() };
            assert_eq!(is_denied(&error), denied, "{text}");
            assert_eq!(Error::store("key")(error).is_refusal(), denied, "{text}");
        }
    }
}
