//! S3 by Amazon's own C library, which makes one range into many requests and spreads them over many connections.
//!
//! Only ranges are read with it. Everything else is small or rare, and goes the usual way.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::{BoxStream, StreamExt};
use mountpoint_s3_client::config::{
    AddressingStyle, Allocator, CredentialsProvider, CredentialsProviderStaticOptions, EndpointConfig,
    S3ClientAuthConfig, S3ClientConfig, Uri,
};
use mountpoint_s3_client::error::{GetObjectError, ObjectClientError};
use mountpoint_s3_client::types::GetObjectParams;
use mountpoint_s3_client::{ObjectClient, S3CrtClient, S3RequestError};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::s3::{S3Options, below, open_s3};

const STORE: &str = "S3 (CRT)";

/// A bucket whose ranges are read by the C library.
struct Crt {
    client: S3CrtClient,
    bucket: String,
    rest: Arc<dyn ObjectStore>,
}

fn generic(source: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Generic { store: STORE, source: source.into() }
}

/// Opens a bucket as [`open_s3`] does, and reads ranges with Amazon's C library. Nobody is asked yet.
///
/// # Errors
/// If the options contradict each other.
pub fn open_crt(options: &S3Options) -> Result<Arc<dyn ObjectStore>> {
    let (bucket, prefix) = options.bucket_and_prefix();
    let rest = open_s3(&S3Options { bucket: bucket.to_string(), ..options.clone() })?;
    let mut endpoint = EndpointConfig::new(&options.region);
    if let Some(address) = &options.endpoint {
        let uri = Uri::new_from_str(&Allocator::default(), address).map_err(generic)?;
        endpoint = endpoint.endpoint(uri).addressing_style(AddressingStyle::Path);
    }
    let mut config = S3ClientConfig::new().endpoint_config(endpoint);
    if let Some((id, secret)) = &options.keys {
        let keys = CredentialsProviderStaticOptions {
            access_key_id: id,
            secret_access_key: secret,
            session_token: None,
        };
        let keys = CredentialsProvider::new_static(&Allocator::default(), keys).map_err(generic)?;
        config = config.auth_config(S3ClientAuthConfig::Provider(keys));
    }
    let client = S3CrtClient::new(config).map_err(generic)?;
    below(Crt { client, bucket: bucket.to_string(), rest }, &prefix)
}

impl Crt {
    async fn range(&self, location: &Path, range: Range<u64>) -> Result<GetResult> {
        let path = location.to_string();
        let fault = move |error: ObjectClientError<GetObjectError, S3RequestError>| match error {
            ObjectClientError::ServiceError(error @ GetObjectError::NoSuchKey(_)) => {
                Error::NotFound { path: path.clone(), source: error.into() }
            }
            error => generic(error),
        };
        let params = GetObjectParams::new().range(Some(range.clone()));
        let found = self.client.get_object(&self.bucket, location.as_ref(), &params).await;
        let parts = found.map_err(&fault)?.map_ok(|part| part.data).map_err(fault);
        let meta = ObjectMeta {
            location: location.clone(),
            last_modified: Default::default(),
            // The answer does not say it. There are at least so many.
            size: range.end,
            e_tag: None,
            version: None,
        };
        Ok(GetResult {
            payload: GetResultPayload::Stream(parts.boxed()),
            meta,
            range,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }
}

impl fmt::Debug for Crt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Crt").field("bucket", &self.bucket).finish_non_exhaustive()
    }
}

impl fmt::Display for Crt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bucket {} ({STORE})", self.bucket)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Crt {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.rest.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.rest.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        match options {
            GetOptions {
                range: Some(GetRange::Bounded(range)),
                if_match: None,
                if_none_match: None,
                if_modified_since: None,
                if_unmodified_since: None,
                version: None,
                head: false,
                ..
            } => self.range(location, range).await,
            options => self.rest.get_opts(location, options).await,
        }
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.rest.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.rest.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.rest.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.rest.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.rest.copy_opts(from, to, options).await
    }
}
