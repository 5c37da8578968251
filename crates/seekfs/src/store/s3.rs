//! S3, and servers that speak as it does.

use std::sync::{Arc, Once};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{ClientOptions, ObjectStore, Result, RetryConfig};

use crate::retries::Retries;

/// A server that takes no connection within this time is away.
pub(super) const CONNECT_TIME: Duration = Duration::from_secs(5);
/// And one that says nothing for this long, also while it is being sent a part of a file.
const ANSWER_TIME: Duration = Duration::from_secs(300);

/// Where a bucket is, and who asks.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    /// The server; Amazon's own without one.
    pub endpoint: Option<String>,
    /// The region.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// Access key and secret. Without them, those of the environment, a web identity, a container or an instance count.
    pub keys: Option<(String, String)>,
    /// How often a request is sent that may pass the next time. Who reads through a cache needs none: it asks again itself, and
    /// those requests take their turns.
    pub retries: Option<Retries>,
}

/// Chooses the cryptography for TLS, unless the program has chosen one. Clients that are made before would panic.
pub fn install_cryptography() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        #[allow(deprecated, reason = "the other provider is a large C library")]
        let _chosen = rustls::crypto::ring::default_provider().install_default();
    });
}

pub(super) fn client_options() -> ClientOptions {
    // A long answer may take long, as long as it goes on.
    ClientOptions::new()
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIME)
        .with_read_timeout(ANSWER_TIME)
}

pub(super) fn retry_config(retries: Option<Retries>) -> RetryConfig {
    let mut config = RetryConfig { max_retries: 0, ..RetryConfig::default() };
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
    Ok(Arc::new(builder(options)?.build()?))
}

pub(super) fn builder(options: &S3Options) -> Result<AmazonS3Builder> {
    install_cryptography();
    let mut builder = AmazonS3Builder::from_env()
        .with_client_options(client_options())
        .with_retry(retry_config(options.retries))
        .with_region(&options.region)
        .with_bucket_name(&options.bucket);
    if let Some(endpoint) = &options.endpoint {
        // Both, or AWS_ENDPOINT_URL_S3 would count before it.
        builder = builder
            .with_endpoint(endpoint)
            .with_config(Key::S3Endpoint, endpoint)
            .with_allow_http(endpoint.starts_with("http://"));
    }
    if let Some((id, secret)) = &options.keys {
        builder = builder.with_access_key_id(id).with_secret_access_key(secret);
    }
    let sources = [
        Key::AccessKeyId,
        Key::WebIdentityTokenFile,
        Key::ContainerCredentialsRelativeUri,
        Key::ContainerCredentialsFullUri,
    ];
    let has_keys =
        is_public(&builder) || sources.iter().any(|source| builder.get_config_value(source).is_some());
    if !has_keys && is_yes(std::env::var("AWS_EC2_METADATA_DISABLED").ok()) {
        let reason = "there are no access keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket";
        return Err(object_store::Error::Generic { store: "S3", source: reason.into() });
    }
    Ok(builder)
}

/// Whether requests are not signed.
pub(super) fn is_public(builder: &AmazonS3Builder) -> bool {
    is_yes(builder.get_config_value(&Key::SkipSignature))
}

fn is_yes(said: Option<String>) -> bool {
    said.is_some_and(|said| said == "1" || said.eq_ignore_ascii_case("true"))
}
