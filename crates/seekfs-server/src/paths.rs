//! Rules for single files, for servers that have them.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

/// What one caller may read of the namespaces that it may enter.
pub trait PathRules: Send + Sync + 'static {
    /// Decides whether a file may be read.
    ///
    /// # Errors
    /// Why not.
    fn admit(&self, namespace: &str, path: &str) -> Result<(), String>;

    /// Whether a listing shows a file, or the folder of which it is the first one.
    fn shows(&self, namespace: &str, path: &str) -> bool;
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
}

impl<S: Sync> FromRequestParts<S> for Paths {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Paths, Infallible> {
        Ok(request.extensions.get().cloned().unwrap_or_default())
    }
}
