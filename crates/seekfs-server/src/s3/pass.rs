//! What only the store can answer about its own buckets: listings, and writes.
//!
//! They are signed anew with the server's keys. So only known operations, parameters and headers are passed on: others could copy from
//! another bucket, or make an object public.

use axum::extract::{Query, Request};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use percent_encoding::percent_decode_str;
use s3s::path::{S3Path, parse_path_style_with_validation};
use s3s::route::S3Route;
use s3s::{Body, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use seekfs::store::BucketRequest;
use seekfs::{Objects, Reply};

use super::{AnyName, Door, chunked, failed, signer, text};

/// The parameters of `ListObjects` and `ListObjectsV2`.
const OF_LISTINGS: [&str; 9] = [
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "list-type",
    "marker",
    "max-keys",
    "prefix",
    "start-after",
];

/// What links with signatures of version 2 have. They repeat the headers that they sign.
const OF_OLD_LINKS: [&str; 5] = ["AWSAccessKeyId", "Expires", "Signature", "content-md5", "content-type"];

/// A request for a bucket of the store.
struct Target<'a> {
    objects: &'a Objects,
    bucket: Box<str>,
    key: Option<Box<str>>,
    /// Sorted, and without what only signs it.
    query: Vec<(String, String)>,
}

impl Target<'_> {
    fn is_listing(&self, method: &Method) -> bool {
        let is_of_listings = |(name, _): &(String, String)| OF_LISTINGS.contains(&name.as_str());
        method == Method::GET && self.key.is_none() && self.query.iter().all(is_of_listings)
    }

    /// `PutObject`, `DeleteObject`, `DeleteObjects` and the steps of a multipart upload.
    fn is_write(&self, method: &Method) -> bool {
        let names: Vec<&str> = self.query.iter().map(|(name, _)| name.as_str()).collect();
        matches!(
            (method.as_str(), &self.key, &names[..]),
            ("PUT", Some(_), [] | ["partNumber", "uploadId"])
                | ("POST", Some(_), ["uploads" | "uploadId"])
                | ("DELETE", Some(_), [] | ["uploadId"])
                | ("POST", None, ["delete"])
        )
    }
}

/// Whether a header of a write is about the object, or about how the store checks it.
fn is_passed_on(name: &HeaderName) -> bool {
    const NAMES: [&str; 11] = [
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-length",
        "content-md5",
        "content-type",
        "etag",
        "expires",
        "if-match",
        "if-none-match",
    ];
    const PREFIXES: [&str; 6] = [
        "x-amz-checksum-",
        "x-amz-meta-",
        "x-amz-mp-object-size",
        "x-amz-sdk-checksum-algorithm",
        "x-amz-server-side-encryption",
        "x-amz-storage-class",
    ];

    NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix))
}

fn passed_on(headers: &HeaderMap) -> HeaderMap {
    let passed = headers.iter().filter(|(name, _)| is_passed_on(name));
    passed.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// A header for the store that the signature of a request leaves out. Who holds a presigned link must not choose a key or a storage class.
fn unsigned_header(request: &Request) -> Option<&HeaderName> {
    unsigned_headers(request).into_iter().find(|name| is_passed_on(name))
}

/// The `x-amz-*` headers that the signature of a request leaves out. Signatures of version 2 name no headers, and cover all of these.
pub(super) fn unsigned_headers(request: &Request) -> Vec<&HeaderName> {
    let Query(query) = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).unwrap_or_default();
    let of_link =
        query.iter().filter(|(name, _)| name == "X-Amz-SignedHeaders").map(|(_, names)| names.as_str());
    // As `s3s` reads it: an access key need not be ASCII.
    let shown = request.headers().get_all(header::AUTHORIZATION).iter();
    let shown = shown.filter_map(|shown| str::from_utf8(shown.as_bytes()).ok());
    let of_header = shown.flat_map(|shown| shown.split("SignedHeaders=").skip(1));
    let lists: Vec<&str> = of_link.chain(of_header.filter_map(|rest| rest.split(',').next())).collect();
    let is_signed =
        |name: &HeaderName| lists.iter().all(|names| names.split(';').any(|signed| name == signed));
    request.headers().keys().filter(|name| name.as_str().starts_with("x-amz-") && !is_signed(name)).collect()
}

impl Door {
    fn target(&self, uri: &Uri) -> Option<Target<'_>> {
        let path = percent_decode_str(uri.path()).decode_utf8().ok()?;
        let (bucket, key) = match parse_path_style_with_validation(&path, &AnyName).ok()? {
            S3Path::Root => return None,
            S3Path::Bucket { bucket } => (bucket, None),
            S3Path::Object { bucket, key } => (bucket, Some(key)),
        };
        let objects = self.buckets.objects.get(&*bucket)?;
        let Query(mut query) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
        let signs = |name: &str| name.starts_with("X-Amz-") || OF_OLD_LINKS.contains(&name);
        // Some clients say in `x-id` which operation they mean.
        query.retain(|(name, _)| !signs(name) && name != "x-id");
        query.sort();
        Some(Target { objects, bucket, key, query })
    }

    /// Refuses a request that is no GET or HEAD, unless it can be passed on. Whose it is, is asked later.
    pub(super) fn check_write(&self, request: &Request) -> S3Result<()> {
        let Some(target) = self.target(request.uri()).filter(|_| self.buckets.is_writable) else {
            return Err(s3_error!(
                AccessDenied,
                "this server only reads. Change a namespace with `lsfs publish`, and write other objects to the store itself; with \
                 api.objects_write, writes to the buckets in api.objects are passed on"
            ));
        };
        let headers = request.headers();
        let is_unknown = |name: &HeaderName| {
            let is_private = name == "x-amz-acl" && text(headers, "x-amz-acl") == "private";
            let unknown = [
                "x-amz-acl",
                "x-amz-copy-",
                "x-amz-grant-",
                "x-amz-object-lock",
                "x-amz-rename",
                "x-amz-tag",
            ];
            let unknown = unknown.iter().chain(&["x-amz-website", "x-amz-write-offset"]);
            !is_private && unknown.into_iter().any(|prefix| name.as_str().starts_with(prefix))
        };
        let is_form = text(headers, "content-type").to_lowercase().contains("multipart/form-data");
        // rclone tries to create the bucket before it uploads.
        if request.method() == Method::PUT && target.key.is_none() && target.query.is_empty() {
            return Err(s3_error!(BucketAlreadyOwnedByYou));
        }
        let namespaces = self.buckets.of_namespaces.as_ref().map(|store| format!("{store}/namespaces/"));
        let is_in_namespace =
            namespaces.as_ref().and_then(|path| path.split_once('/')).is_some_and(|(bucket, prefix)| {
                // Some stores take several slashes for one.
                let plain =
                    |key: &str| String::from_iter(key.split_inclusive('/').filter(|part| *part != "/"));
                *bucket == *target.bucket
                    && target.key.as_deref().is_none_or(|key| plain(key).starts_with(prefix))
            });
        let reason = if !target.is_write(request.method()) || is_form && request.method() == Method::POST {
            "only PutObject, multipart uploads and DeleteObject(s) are passed on; ask the store itself"
                .to_string()
        } else if let Some(name) = headers.keys().find(|name| is_unknown(name)) {
            format!("{name} is not passed on: copy, rename, tag and grant at the store itself")
        } else if let Some(name) = unsigned_header(request).filter(|_| self.gate.checks_signatures()) {
            format!("{name} is not signed")
        } else if is_in_namespace {
            "this could change the namespaces in the bucket; change them with `lsfs publish`, and delete others one by one".to_string()
        } else if headers.contains_key(header::ORIGIN) && !self.gate.checks_signatures() {
            "web pages may not write without api.tokens".to_string()
        } else {
            return Ok(());
        };
        Err(s3_error!(AccessDenied, "{reason}"))
    }
}

#[async_trait::async_trait]
impl S3Route for Door {
    fn is_match(&self, method: &Method, uri: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        match *method {
            Method::HEAD => false,
            Method::GET if self.buckets.objects.is_empty() => false,
            Method::GET => self.target(uri).is_some_and(|target| target.is_listing(method)),
            // It has passed `check_write`.
            _ => true,
        }
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        let target = self.target(&request.uri).ok_or_else(|| s3_error!(InvalidURI))?;
        self.admit(&request.extensions, signer(request), Some(&target.bucket))
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let Target { objects, key, query, .. } =
            self.target(&request.uri).ok_or_else(|| s3_error!(InvalidURI))?;
        let replied = match request.method.clone() {
            Method::GET => objects.list(query).await,
            method => {
                let hash = text(&request.headers, "x-amz-content-sha256").parse().ok();
                let mut headers = passed_on(&request.headers);
                let body = if method == Method::DELETE {
                    headers.remove(header::CONTENT_LENGTH);
                    None
                } else if method == Method::PUT && chunked::is_chunked(&request.headers) {
                    Some((chunked::receive(request, &mut headers).await?, None))
                } else {
                    Some((reqwest::Body::wrap(request.input), hash))
                };
                objects
                    .write(BucketRequest { method, key: key.as_deref(), query: &query, headers, body })
                    .await
            }
        };
        let Reply { status, headers, xml } = replied.map_err(failed(S3ErrorCode::InvalidArgument))?;
        let mut headers = passed_on(&headers);
        headers.remove(header::CONTENT_LENGTH);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        Ok(S3Response { status: Some(status), ..S3Response::with_headers(xml.into(), headers) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_no_other_text_widens_a_list_of_signed_headers() {
        const CLASS: &str = "x-amz-storage-class";
        let is_unsigned = |query: &str, authorization: &str| {
            let request = Request::put(format!("/b/k?{query}")).header(header::AUTHORIZATION, authorization);
            let request = request.header(CLASS, "GLACIER").body(axum::body::Body::empty()).ok()?;
            Some(unsigned_header(&request).is_some())
        };
        let query = "X-Amz-SignedHeaders=host%3Bx-amz-storage-class";
        let authorization =
            "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host;x-amz-storage-class, Signature=0";
        assert_eq!(is_unsigned(query, authorization), Some(false));
        lsfs_proof::fuzz_target(&[query, authorization], |input| {
            let text = String::from_utf8_lossy(input);
            assert_ne!(is_unsigned(&format!("X-Amz-SignedHeaders=host&{text}"), authorization), Some(false));
            assert_ne!(is_unsigned(query, &format!("{text} SignedHeaders=host,{text}")), Some(false));
        });
    }
}
