//! Rules for single files, for servers that have them.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use seekfs::manifest::Entry;
use seekfs::{Error, OpenFile, View};

/// A listing asks the rules about so many entries at a time.
const ASKED_AT_ONCE: usize = 64;

/// What one caller may read of the namespaces that it may enter.
pub trait PathRules: Send + Sync + 'static {
    /// Decides whether a file may be read.
    ///
    /// # Errors
    /// Why not.
    fn admit(&self, namespace: &str, path: &str) -> Result<(), String>;

    /// Decides whether a download that was admitted may continue. It is asked before each piece, and covers the namespace, too.
    ///
    /// # Errors
    /// Why not.
    fn readmit(&self, _namespace: &str, _path: &str) -> Result<(), String> {
        Ok(())
    }

    /// Whether a listing shows a file, or the folder of which it is the first one.
    fn shows(&self, namespace: &str, path: &str) -> bool;

    /// Whether [`PathRules::hides`] can hold for a path in any version.
    fn may_hide(&self, _namespace: &str, _path: &str) -> bool {
        false
    }

    /// Whether a file of a version is not there for this caller, although its path is allowed: the path has had another owner.
    fn hides<'a>(
        &'a self,
        _namespace: &'a str,
        _version: &'a View,
        _path: &'a str,
    ) -> BoxFuture<'a, seekfs::Result<bool>> {
        Box::pin(std::future::ready(Ok(false)))
    }
}

/// The rules of a request, if there are any. Routes find them among its extensions.
#[derive(Clone, Default)]
pub struct Paths(pub Option<Arc<dyn PathRules>>);

impl Paths {
    pub(crate) fn admit(&self, namespace: &str, path: &str) -> Result<(), String> {
        self.0.as_ref().map_or(Ok(()), |rules| rules.admit(namespace, path))
    }

    pub(crate) fn shows(&self, namespace: &str, path: &str) -> bool {
        self.0.as_ref().is_none_or(|rules| rules.shows(namespace, path))
    }

    pub(crate) fn may_hide(&self, namespace: &str, path: &str) -> bool {
        self.0.as_ref().is_some_and(|rules| rules.may_hide(namespace, path))
    }

    /// A file whose path is admitted, unless the rules hide it.
    pub(crate) async fn open(&self, namespace: &str, view: &View, path: &str) -> seekfs::Result<OpenFile> {
        let file = view.file(path)?;
        if let Some(rules) = &self.0
            && rules.hides(namespace, view, path).await?
        {
            return Err(Error::NotFound(format!("file {path} in {} of {namespace}", view.version())));
        }
        Ok(file)
    }

    /// The first entries that a listing shows.
    pub(crate) fn first_shown<'a>(
        &'a self,
        namespace: &'a str,
        view: &'a View,
        entries: impl Iterator<Item = Entry<'a>> + Send + 'a,
        most: usize,
    ) -> BoxFuture<'a, seekfs::Result<Vec<Entry<'a>>>> {
        let Some(rules) = &self.0 else {
            let all: Vec<Entry<'a>> = entries.take(most).collect();
            return Box::pin(std::future::ready(Ok(all)));
        };
        let mut entries = entries.fuse();
        Box::pin(async move {
            let mut shown: Vec<Entry<'a>> = Vec::new();
            loop {
                let (mut allowed, mut asked) = (Vec::new(), Vec::new());
                while allowed.len() < ASKED_AT_ONCE.min(most - shown.len()) {
                    let Some(entry) = entries.next() else { break };
                    if rules.shows(namespace, &entry.file.path) {
                        let is_folder = entry.is_folder;
                        // Damage in one folder must not fail the listing of its siblings. A listing of its files does fail,
                        // since one without them would pass for complete.
                        asked.push(rules.hides(namespace, view, &entry.file.path).map(
                            move |hides| match hides {
                                Err(error) if is_folder && error.is_damage() => Ok(false),
                                hides => hides,
                            },
                        ));
                        allowed.push(entry);
                    }
                }
                if allowed.is_empty() {
                    return Ok(shown);
                }
                let are_hidden = try_join_all(asked).await?;
                shown.extend(
                    allowed.into_iter().zip(are_hidden).filter(|(_, is)| !*is).map(|(entry, _)| entry),
                );
            }
        })
    }
}

impl<S: Sync> FromRequestParts<S> for Paths {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Paths, Infallible> {
        Ok(request.extensions.get().cloned().unwrap_or_default())
    }
}
