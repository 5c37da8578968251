//! A bucket of S3 as it is, for objects that nobody has published.
//!
//! `object_store` cannot name keys such as `a//b` and `dir/`, and one of them fails its whole listing. So the requests are made
//! here, and it only signs them.

use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Body, Client, Method, Response, StatusCode, Url, redirect};

use super::s3::{CONNECT_TIME, S3Options, builder, is_public};
use crate::error::{Error, Result};
use crate::layout::{self, FileHash, NameFault};
use crate::manifest::File;

/// What a signature wants escaped in a query, and in a path.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// The bytes of an answer, as they arrive.
pub(crate) type Pieces = BoxStream<'static, Result<Bytes>>;

/// The bytes of an answer about this key.
pub(crate) fn pieces_of(answer: Response, key: &str) -> Pieces {
    let next = async |(mut answer, key): (Response, String)| {
        let piece = answer.chunk().await.map_err(Error::http(&key))?;
        Ok(piece.map(|piece| (piece, (answer, key))))
    };
    stream::try_unfold((answer, key.to_string()), next).boxed()
}

/// A bucket of S3, or of a server that speaks as it does.
#[derive(Debug)]
pub struct Bucket {
    name: String,
    /// Without a slash at the end.
    url: String,
    region: String,
    /// `None` for a bucket that everybody may read.
    credentials: Option<AwsCredentialProvider>,
    client: Client,
}

/// A request to a bucket.
#[derive(Debug, Default)]
pub struct BucketRequest<'a> {
    /// Its method.
    pub method: Method,
    /// The object, or `None` for the bucket itself.
    pub key: Option<&'a str>,
    /// Names and values, not escaped.
    pub query: &'a [(String, String)],
    /// All of them are signed.
    pub headers: HeaderMap,
    /// What it brings, and the SHA-256 of that if it is known: the store compares it.
    pub body: Option<(Body, Option<FileHash>)>,
}

impl Bucket {
    /// Opens a bucket. Nobody is asked yet.
    ///
    /// # Errors
    /// If the options contradict each other.
    pub fn open(options: &S3Options) -> Result<Bucket> {
        let (name, region) = (options.bucket.clone(), options.region.clone());
        layout::check_namespace(&name)?;
        let builder = builder(options).map_err(Error::store(&name))?;
        let endpoint =
            options.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let url = Url::parse(&format!("{}/{name}", endpoint.trim_end_matches('/')));
        let url = url.map_err(|error| Error::broken(&endpoint, error))?.to_string();
        let is_public = is_public(&builder);
        let store = builder.build().map_err(Error::store(&name))?;
        let credentials = (!is_public).then(|| store.credentials().clone());
        // No limit for the answer: it would count the time of an upload. Readers have limits of their own.
        let client = Client::builder().connect_timeout(CONNECT_TIME);
        let client = client.redirect(redirect::Policy::none()).build().map_err(Error::http(&name))?;
        Ok(Bucket { name, url, region, credentials, client })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Signs and sends a request. Every status is an answer.
    pub(crate) async fn send(&self, request: BucketRequest<'_>) -> Result<Response> {
        let BucketRequest { method, key, query, headers, body } = request;
        let (mut url, about) = (self.url.clone(), key.unwrap_or(&self.name));
        if let Some(key) = key {
            layout::check_key(key)?;
            url += &format!("/{}", utf8_percent_encode(key, IN_PATH));
        }
        for (number, (name, value)) in query.iter().enumerate() {
            let [name, value] = [name, value].map(|text| utf8_percent_encode(text, IN_QUERY));
            url += &format!("{}{name}={value}", if number == 0 { '?' } else { '&' });
        }
        // The signer would panic.
        if let Some((name, _)) = headers.iter().find(|(_, value)| str::from_utf8(value.as_bytes()).is_err()) {
            return Err(NameFault::Header(name.to_string()).into());
        }
        let mut signed = HttpRequest::new(HttpRequestBody::empty());
        *signed.uri_mut() = url.parse().map_err(|error| Error::broken(about, error))?;
        (*signed.method_mut(), *signed.headers_mut()) = (method.clone(), headers);
        if let Some(credentials) = &self.credentials {
            let credential = credentials.get_credential().await.map_err(Error::store(about))?;
            let hash = body.as_ref().and_then(|(_, hash)| hash.as_ref());
            AwsAuthorizer::new(&credential, "s3", &self.region)
                .with_sign_payload(body.is_none() || hash.is_some())
                .try_authorize(&mut signed, hash.map(|hash| &hash.0[..]))
                .map_err(Error::store(about))?;
        }
        let mut request = self.client.request(method, url).headers(signed.into_parts().0.headers);
        if let Some((body, _)) = body {
            request = request.body(body);
        }
        request.send().await.map_err(Error::http(about))
    }

    /// The headers of an object.
    pub(crate) async fn head(&self, key: &str) -> Result<HeaderMap> {
        let request = BucketRequest { method: Method::HEAD, key: Some(key), ..Default::default() };
        let answer = self.send(request).await?;
        match answer.status() {
            StatusCode::OK => Ok(answer.headers().clone()),
            StatusCode::NOT_FOUND => Err(Error::NotFound(format!("object {key} in {}", self.name))),
            status => Err(refusal(key, status)),
        }
    }

    /// A range of an object, if it is still the one with this ETag.
    pub(crate) async fn get(&self, object: &File, range: Range<u64>) -> Result<Pieces> {
        let (key, etag) = (&*object.path, object.etag.as_deref().unwrap_or_default());
        let (first, last, size) = (range.start, range.end - 1, object.size);
        let mut headers = HeaderMap::new();
        for (name, value) in [(header::RANGE, &*format!("bytes={first}-{last}")), (header::IF_MATCH, etag)] {
            headers.insert(name, HeaderValue::from_str(value).map_err(|error| Error::broken(key, error))?);
        }
        let answer = self.send(BucketRequest { key: Some(key), headers, ..Default::default() }).await?;
        let says = |name, expected: &str| answer.headers().get(name).is_some_and(|found| found == expected);
        let replaced = || Err(Error::Replaced(key.to_string()));
        match answer.status() {
            StatusCode::PRECONDITION_FAILED | StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE => {
                replaced()
            }
            status if !status.is_success() => Err(refusal(key, status)),
            // Some servers ignore the condition.
            _ if !says(header::ETAG, etag) => replaced(),
            _ if says(header::CONTENT_RANGE, &format!("bytes {first}-{last}/{size}")) => {
                Ok(pieces_of(answer, key))
            }
            StatusCode::OK if range == (0..size) && answer.content_length() == Some(size) => {
                Ok(pieces_of(answer, key))
            }
            _ => Err(Error::broken(key, format!("the store answers with other bytes than {first}-{last}"))),
        }
    }
}

fn refusal(key: &str, status: StatusCode) -> Error {
    let said = format!("the store answers {status}");
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            Error::store(key)(object_store::Error::PermissionDenied { path: key.into(), source: said.into() })
        }
        _ if status.is_redirection() => Error::broken(key, said + "; the bucket may be in another s3.region"),
        _ => Error::broken(key, said),
    }
}
