//! The S3 door: a bucket is a namespace, `NS.v12` one of its versions, or a bucket of the store that nobody has published.
//!
//! `s3s` reads requests and checks signatures. `read` and `list` answer them, and `pass` hands to the store what only it can answer.
//!
//! **Invariant.** No body is read before it is known that its sender may write.

mod chunked;
mod gate;
mod list;
mod pass;
mod read;
mod signed_headers;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};
use seekfs::layout::split_bucket;
use seekfs::{Error, Objects, SeekFs, View};

pub use gate::Gate;

/// What the S3 door serves.
#[derive(Clone)]
pub struct Buckets {
    /// The namespaces.
    pub fs: SeekFs,
    /// Buckets of the store, by name. They hide namespaces of the same name.
    pub objects: BTreeMap<String, Objects>,
    /// Whether what is written to them is passed on.
    pub is_writable: bool,
    /// The bucket that has the namespaces, with their prefix. If it is among them, nobody writes into a namespace by it.
    pub of_namespaces: Option<String>,
}

/// What all parts of the door need.
#[derive(Clone)]
struct Door {
    buckets: Arc<Buckets>,
    gate: Arc<dyn Gate>,
}

/// Every name that a namespace can have is that of a bucket.
struct AnyName;

impl NameValidation for AnyName {
    fn validate_bucket_name(&self, name: &str) -> bool {
        seekfs::layout::check_namespace(split_bucket(name).0).is_ok()
    }
}

/// These say how a request is signed and framed, so they stay even if its signature does not name them.
const FRAMING_HEADERS: [&str; 4] =
    ["x-amz-content-sha256", "x-amz-date", "x-amz-decoded-content-length", "x-amz-trailer"];

/// The defaults of `s3s` refuse requests that released versions accept.
fn config() -> S3Config {
    let mut config = S3Config::default();
    // Every write takes the custom route. The store limits its size, or `chunked` does.
    config.custom_route_max_body_size = None;
    // A signed chunk is in memory until its signature is checked.
    config.aws_chunked_stream_max_chunk_size = usize::try_from(chunked::BYTES_MAX).unwrap_or(usize::MAX);
    // For presigned URLs. `prepare_signature` refuses it in a header.
    config.enable_sig_v2 = true;
    config.presigned_url_max_expires_secs = u32::MAX;
    config.operation_id_routing = false;
    config.unsigned_amz_header_allowlist = FRAMING_HEADERS.map(String::from).into();
    config
}

/// Answers every request as S3 does. It is meant as the fallback of other routes.
pub fn router(buckets: Buckets, gate: Arc<dyn Gate>) -> Router {
    let door = Door { buckets: Arc::new(buckets), gate };
    let mut builder = S3ServiceBuilder::new(door.clone());
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config()))));
    builder.set_validation(AnyName);
    builder.set_auth(door.clone());
    builder.set_access(door.clone());
    builder.set_route(door.clone());
    Router::new().fallback(answer).with_state((door, builder.build()))
}

async fn answer(State((door, service)): State<(Door, S3Service)>, mut request: Request) -> Response {
    // First, so that all checks see the list that the signature is verified with.
    signed_headers::normalize(&mut request, door.gate.as_ref());
    let refused = match *request.method() {
        Method::GET | Method::HEAD => {
            *request.body_mut() = Body::empty();
            join_lists(request.headers_mut());
            None
        }
        _ => door.check_write(&request).err(),
    };
    if let Some(refused) = refused.or_else(|| door.prepare_signature(&mut request).err()) {
        // The body is still on its way, and would be taken for the next request.
        let close = [(header::CONNECTION, "close")];
        return match refused.to_http_response() {
            Ok(response) => (close, response.map(Body::new)).into_response(),
            Err(_) => (close, StatusCode::FORBIDDEN).into_response(),
        };
    }
    match service.call(request.map(s3s::Body::http_body_unsync)).await {
        Ok(response) if response.status() == StatusCode::FORBIDDEN => door.advise(response).map(Body::new),
        Ok(response) => response.map(Body::new),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// `s3s` refuses a list of entity tags on several lines. A signature covers them as one.
fn join_lists(headers: &mut HeaderMap) {
    for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
        let lines: Vec<&[u8]> = headers.get_all(&name).iter().map(header::HeaderValue::as_bytes).collect();
        if lines.len() > 1
            && let Ok(joined) = lines.join(&b',').try_into()
        {
            headers.insert(name, joined);
        }
    }
}

/// Proxies and browsers add headers, for which `s3s` would refuse a request. `check_write` has refused those that change a write.
fn drop_unsigned_headers(request: &mut Request) {
    let unsigned = pass::unsigned_headers(request).into_iter();
    let dropped: Vec<HeaderName> =
        unsigned.filter(|name| !FRAMING_HEADERS.contains(&name.as_str())).cloned().collect();
    for name in dropped {
        request.headers_mut().remove(name);
    }
}

impl Door {
    /// Takes a signature away that nobody can check: clients sign with whatever keys they find.
    fn prepare_signature(&self, request: &mut Request) -> S3Result<()> {
        if self.gate.checks_signatures() {
            drop_unsigned_headers(request);
            // It would be good for ever.
            let is_old = |shown: &header::HeaderValue| shown.as_bytes().starts_with(b"AWS ");
            // Without the hash, s3s would wait for the body before it checks the signature.
            let headers = request.headers();
            let lacks_hash = headers.get_all("x-amz-content-sha256").iter().count() != 1
                || text(headers, "x-amz-content-sha256").is_empty();
            return match headers
                .get_all(header::AUTHORIZATION)
                .iter()
                .any(|shown| is_old(shown) || lacks_hash)
            {
                true => Err(s3_error!(
                    AccessDenied,
                    "S3 requests are signed with AWS4-HMAC-SHA256, and have x-amz-content-sha256"
                )),
                false => Ok(()),
            };
        }
        request.headers_mut().remove(header::AUTHORIZATION);
        if let Some(query) = request.uri().query().filter(|query| query.contains("Signature=")) {
            let is_signature =
                |pair: &str| pair.starts_with("Signature=") || pair.starts_with("X-Amz-Signature=");
            let rest: Vec<&str> = query.split('&').filter(|pair| !is_signature(pair)).collect();
            let uri = format!("{}?{}", request.uri().path(), rest.join("&")).parse::<Uri>();
            *request.uri_mut() = uri.map_err(|_| s3_error!(InvalidURI))?;
        }
        Ok(())
    }

    /// Says with what to sign, where `s3s` has only the general message of AWS.
    fn advise(&self, refusal: s3s::HttpResponse) -> s3s::HttpResponse {
        let general = S3Error::new(S3ErrorCode::SignatureDoesNotMatch).to_http_response();
        let is_general = general.is_ok_and(|general| general.body().bytes() == refusal.body().bytes());
        let advised = is_general
            .then(|| s3_error!(SignatureDoesNotMatch, "the signature is wrong; {}", self.gate.advice()));
        advised.and_then(|advised| advised.to_http_response().ok()).unwrap_or(refusal)
    }

    /// What rules and tokens call a bucket.
    fn name_of<'a>(&self, bucket: &'a str) -> &'a str {
        if self.buckets.objects.contains_key(bucket) { bucket } else { split_bucket(bucket).0 }
    }

    /// The version that a bucket is. `version` is what the request names beside it: a number, or a pin.
    async fn view(&self, bucket: &str, version: Option<&str>) -> S3Result<View> {
        let (fs, (namespace, of_bucket)) = (&self.buckets.fs, split_bucket(bucket));
        let Some(named) = version.filter(|version| *version != "null") else {
            return fs.view(namespace, of_bucket).await.map_err(failed(S3ErrorCode::NoSuchBucket));
        };
        let version = fs.version_named(namespace, named).await.map_err(failed(S3ErrorCode::NoSuchVersion))?;
        if of_bucket.is_some_and(|of_bucket| of_bucket != version) {
            return Err(s3_error!(NoSuchVersion, "the bucket {bucket} is another version than {version}"));
        }
        fs.view(namespace, Some(version)).await.map_err(failed(S3ErrorCode::NoSuchVersion))
    }

    /// The same for a request that names a key, which may be newer than the HEAD in the cache.
    async fn view_with(&self, bucket: &str, version: Option<&str>, key: &str) -> S3Result<View> {
        let (view, (namespace, of_bucket)) = (self.view(bucket, version).await?, split_bucket(bucket));
        let is_present = of_bucket.is_none() && version.is_none_or(|version| version == "null");
        if is_present && view.tree().file(key).is_none() && self.gate.announces_files(namespace) {
            return self.buckets.fs.latest_view(namespace).await.map_err(failed(S3ErrorCode::NoSuchBucket));
        }
        Ok(view)
    }
}

/// The access key that has signed a request.
fn signer<T>(request: &S3Request<T>) -> Option<&str> {
    request.credentials.as_ref().map(|credentials| credentials.access_key.as_str())
}

/// An error as S3 says it. `missing` is the code for what is not there.
fn failed(missing: S3ErrorCode) -> impl FnOnce(Error) -> S3Error {
    move |error| {
        let code = match &error {
            Error::NotFound(_) | Error::Name(_) => missing,
            _ if error.is_missing_bucket() => S3ErrorCode::NoSuchBucket,
            Error::Busy(_) => S3ErrorCode::SlowDown,
            Error::Replaced(_) => S3ErrorCode::ServiceUnavailable,
            _ if error.is_temporary() => S3ErrorCode::ServiceUnavailable,
            Error::Store { source, .. } => match **source {
                object_store::Error::PermissionDenied { .. } => S3ErrorCode::AccessDenied,
                // Also for what is published and gone: a client must not take it for a file that never was.
                _ => S3ErrorCode::InternalError,
            },
            _ => S3ErrorCode::InternalError,
        };
        S3Error::with_message(code, error.to_string())
    }
}

/// The value of a header, if it is text.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
