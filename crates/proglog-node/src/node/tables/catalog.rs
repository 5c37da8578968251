//! What the Iceberg catalog asks. Any node answers, from the present version of the tables' namespace.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proglog_table::{VERSION_HINT, metadata_path};
use serde::Deserialize;
use tokio::time::timeout;

use super::Tables;
use super::stored::state_path;

/// The time for one answer. Engines repeat a request that fails with 503.
const ANSWER_TIME: Duration = Duration::from_secs(20);

/// The present metadata file of a table.
#[non_exhaustive]
#[doc(hidden)]
pub struct TableMetadata {
    /// Its URL at the S3 endpoint.
    pub location: String,
    pub json: Bytes,
}

/// Why the catalog has no answer now.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum CatalogError {
    #[error("{0}")]
    NoStore(String),
    #[error(transparent)]
    Store(#[from] proglog_partition::tier::TierError),
    #[error("{0} is named by version-hint.text, but is missing")]
    NoMetadata(String),
    #[error("the object store has not answered within {} s", ANSWER_TIME.as_secs())]
    Timeout,
}

/// The part of `table.json` that tells a table from that of an earlier topic with the same name.
#[derive(Deserialize)]
struct Origin {
    topic_id: u32,
}

fn hint_path(name: &str) -> String {
    format!("{name}/{VERSION_HINT}")
}

impl Tables {
    /// The namespace of the tables, which is their bucket at the S3 endpoint.
    #[doc(hidden)]
    pub fn bucket(&self) -> &str {
        &self.namespace
    }

    /// The sorted names of the `wanted` tables that have had their first update.
    #[doc(hidden)]
    pub fn published<'a>(
        &'a self,
        wanted: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Vec<String>, CatalogError>> {
        Box::pin(in_time(async move {
            self.replicas.membership.hear_all_together().await;
            let mut names = Vec::from_iter(self.all().into_iter().map(|(name, _)| name));
            names.retain(|name| wanted(name));
            if !names.is_empty() {
                let view = self.tier().map_err(CatalogError::NoStore)?.present().await?;
                names.retain(|name| {
                    view.as_ref().is_some_and(|view| view.tree().file(&hint_path(name)).is_some())
                });
            }
            names.sort();
            Ok(names)
        }))
    }

    /// `None` if the topic has no table, or that has not had its first update.
    #[doc(hidden)]
    pub fn metadata<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<TableMetadata>, CatalogError>> {
        Box::pin(in_time(async move {
            self.replicas.membership.hear_all_together().await;
            let Some(id) = self.id_of(name) else { return Ok(None) };
            let tier = self.tier().map_err(CatalogError::NoStore)?;
            let Some(view) = tier.present().await? else { return Ok(None) };
            let origin = |bytes: &[u8]| serde_json::from_slice::<Origin>(bytes);
            if tier.whole(&view, &state_path(name), origin).await?.is_none_or(|it| it.topic_id != id) {
                return Ok(None);
            }
            let number = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().parse::<u64>();
            let Some(version) = tier.whole(&view, &hint_path(name), number).await? else { return Ok(None) };
            let path = format!("{name}/{}", metadata_path(version));
            let Ok(file) = view.file(&path) else { return Err(CatalogError::NoMetadata(path)) };
            let json = tier.read(&file, 0..file.about().size).await?;
            Ok(Some(TableMetadata { location: format!("s3://{}/{path}", self.namespace), json }))
        }))
    }
}

async fn in_time<T>(answer: impl Future<Output = Result<T, CatalogError>>) -> Result<T, CatalogError> {
    timeout(ANSWER_TIME, answer).await.unwrap_or(Err(CatalogError::Timeout))
}
