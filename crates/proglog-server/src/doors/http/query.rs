//! What a request asks for after its path.

use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Failed;

/// A query. If it is wrong, the answer says so in JSON.
pub(in crate::doors) struct Asked<T>(pub(in crate::doors) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Asked<T> {
    type Rejection = Failed;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Asked<T>, Failed> {
        let query =
            Query::try_from_uri(&request.uri).map_err(|wrong| Failed(wrong.status(), wrong.body_text()))?;
        Ok(Asked(query.0))
    }
}

/// A part of a list.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::doors) struct Page {
    /// What names contain, in any case.
    search: String,
    skip: usize,
    limit: Option<usize>,
}

impl Page {
    /// How many items are found, and up to `most` of them.
    pub(in crate::doors) fn of<T>(
        &self,
        mut items: Vec<T>,
        name: impl Fn(&T) -> &str,
        most: usize,
    ) -> (usize, Vec<T>) {
        let search = self.search.to_lowercase();
        items.retain(|item| search.is_empty() || name(item).to_lowercase().contains(&search));
        (items.len(), items.into_iter().skip(self.skip).take(self.limit.unwrap_or(most).min(most)).collect())
    }
}
