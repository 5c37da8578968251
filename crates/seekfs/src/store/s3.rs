//! S3, and servers that speak as it does.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, Result, RetryConfig};
use reqwest::Url;

use super::credentials;
use super::profile::{Profile, is_yes, variable};
use super::transport::{Transport, generic};
use crate::retries::Retries;

/// Where a bucket is, and who asks.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    /// The server; Amazon's own without one.
    pub endpoint: Option<String>,
    /// The region.
    pub region: String,
    /// The bucket. A store may lie below a prefix of it: `BUCKET/PREFIX`.
    pub bucket: String,
    /// Access key and secret. Without them, those of the environment, a profile, a web identity, a container or an instance count.
    pub keys: Option<(String, String)>,
    /// How often a request is sent that may pass the next time. Who reads through a cache needs none: it asks again itself, and
    /// those requests take their turns.
    pub retries: Option<Retries>,
}

impl S3Options {
    /// The server and the region that Amazon's tools would use here, by their variables and profiles. The bucket is left empty.
    pub fn from_env() -> S3Options {
        let profile = Profile::chosen();
        S3Options { endpoint: profile.endpoint("s3"), region: profile.region(), ..S3Options::default() }
    }

    pub(super) fn bucket_and_prefix(&self) -> (&str, String) {
        split_prefix(&self.bucket)
    }

    /// The URL of the server, without a slash at its end.
    pub(super) fn server(&self) -> Result<String> {
        let S3Options { endpoint, region, .. } = self;
        // The signer would panic.
        if !region.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(generic(format!("{region:?} is no region")));
        }
        let server = endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let is_usable = |url: &Url| url.scheme().starts_with("http") && !server.contains(char::is_whitespace);
        match Url::parse(&server).ok().filter(is_usable) {
            Some(url) => Ok(url.as_str().trim_end_matches('/').to_string()),
            None => Err(generic(format!("the endpoint {server:?} is no URL such as https://HOST:PORT"))),
        }
    }

    /// How requests are sent, and the keys that sign them unless the bucket is public.
    pub(super) fn connect(&self) -> Result<(Transport, Option<AwsCredentialProvider>)> {
        let transport = Transport::for_s3(self.retries)?;
        if is_yes(AmazonS3Builder::from_env().get_config_value(&Key::SkipSignature)) {
            return Ok((transport, None));
        }
        let keys = match credentials::find(self.keys.as_ref(), &self.region, &transport).map_err(generic)? {
            Some(keys) => keys,
            None => self.role_of_instance()?,
        };
        Ok((transport, Some(keys)))
    }

    fn role_of_instance(&self) -> Result<AwsCredentialProvider> {
        let mut builder =
            AmazonS3Builder::new().with_bucket_name(&self.bucket).with_retry(retry_config(self.retries));
        if let Some(url) =
            variable("AWS_EC2_METADATA_SERVICE_ENDPOINT").or_else(|| variable("AWS_METADATA_ENDPOINT"))
        {
            builder = builder.with_metadata_endpoint(url.trim_end_matches('/'));
        }
        if let Some(said) = AmazonS3Builder::from_env().get_config_value(&Key::ImdsV1Fallback) {
            builder = builder.with_config(Key::ImdsV1Fallback, said);
        }
        let role = builder
            .with_client_options(object_store::ClientOptions::new().with_no_system_certificates(true))
            .build()?;
        Ok(Arc::new(credentials::OfInstance(role.credentials().clone())))
    }
}

/// The bucket of `BUCKET/PREFIX`, and the prefix: empty, or with a slash at its end.
pub(super) fn split_prefix(path: &str) -> (&str, String) {
    match path.trim_end_matches('/').split_once('/') {
        Some((bucket, prefix)) => (bucket, format!("{prefix}/")),
        None => (path.trim_end_matches('/'), String::new()),
    }
}

/// The part of a store that lies below a prefix.
pub(super) fn below(store: impl ObjectStore, prefix: &str) -> Result<Arc<dyn ObjectStore>> {
    Ok(if prefix.is_empty() {
        Arc::new(store)
    } else {
        Arc::new(PrefixStore::new(store, Path::parse(prefix)?))
    })
}

pub(super) fn retry_config(retries: Option<Retries>) -> RetryConfig {
    // A part on a slow line may take longer than the usual three minutes, and still has its attempts.
    let mut config =
        RetryConfig { max_retries: 0, retry_timeout: Duration::from_secs(14 * 60), ..RetryConfig::default() };
    if let Some(Retries { attempts, first_wait }) = retries {
        config.max_retries = attempts.saturating_sub(1) as usize;
        config.backoff.init_backoff = first_wait;
    }
    config
}

/// Opens a bucket. Nobody is asked yet.
///
/// # Errors
/// If the options contradict each other.
pub fn open_s3(options: &S3Options) -> Result<Arc<dyn ObjectStore>> {
    let ((bucket, prefix), server) = (options.bucket_and_prefix(), options.server()?);
    if bucket.is_empty()
        || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte))
    {
        return Err(generic(format!("{bucket:?} cannot be the name of a bucket")));
    }
    let (transport, keys) = options.connect()?;
    let mut builder = AmazonS3Builder::from_env()
        .with_http_connector(transport)
        .with_retry(retry_config(options.retries))
        .with_region(&options.region)
        // The requests of `Bucket` would go to another host.
        .with_use_dualstack_endpoint(false)
        .with_bucket_name(bucket);
    // Without one, the builder knows Amazon's other styles of address. An empty variable it would take for an endpoint.
    let is_empty = |key| builder.get_config_value(key).is_some_and(|url| url.is_empty());
    if options.endpoint.is_some() || is_empty(&Key::Endpoint) || is_empty(&Key::S3Endpoint) {
        builder = builder.with_config(Key::S3Endpoint, server);
    }
    below(keys.into_iter().fold(builder, AmazonS3Builder::with_credentials).build()?, &prefix)
}
