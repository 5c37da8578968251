//! Google Cloud Storage and Azure, each by a feature. Who asks, the environment says in the names that their own tools use.

use std::sync::Arc;

use object_store::{Error, ObjectStore, Result};

use super::s3::{retry_config, split_prefix};
use super::transport::Transport;
use crate::retries::Retries;

/// Opens `gs://BUCKET`, or `az://CONTAINER` of the account that `AZURE_STORAGE_ACCOUNT_NAME` names. Both may have a
/// prefix. While that is unused, a store that 0.1.0 left at the root is read instead (docs/stores.md).
/// Nobody is asked yet.
///
/// # Errors
/// If this program was built without it, or the environment contradicts itself.
pub fn open_cloud(url: &str, retries: Option<Retries>) -> Result<Arc<dyn ObjectStore>> {
    let (scheme, path) = url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = split_prefix(path);
    let whole = format!("{scheme}://{bucket}");
    let (transport, retries) = (Transport::new(retries, &[], None)?, retry_config(retries));
    match scheme {
        #[cfg(feature = "gcs")]
        "gs" => {
            let builder = object_store::gcp::GoogleCloudStorageBuilder::from_env().with_url(whole);
            // Batches need the JSON API, which an endpoint or a proxy may lack. All other requests use the XML API.
            let builder = builder.with_disable_bulk_delete(true);
            let root = builder.with_http_connector(transport).with_retry(retries).build()?;
            super::open_prefix(Arc::new(root), &prefix)
        }
        #[cfg(feature = "azure")]
        "az" => {
            let builder = object_store::azure::MicrosoftAzureBuilder::from_env().with_url(whole);
            let root = builder.with_http_connector(transport).with_retry(retries).build()?;
            super::open_prefix(Arc::new(root), &prefix)
        }
        _ => {
            let _unused = (transport, retries, whole, prefix);
            let reason =
                format!("{url}: this program was built without it; gs:// needs the feature gcs, az:// azure");
            Err(Error::Generic { store: "cloud", source: reason.into() })
        }
    }
}
