//! A bucket of S3 as it is, for objects that nobody has published.
//!
//! `object_store` cannot name keys such as `a//b` and `dir/`, and one of them fails its whole listing. So the requests are made
//! here, and it only signs them.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Body, Method, Response, StatusCode};

use super::listing::{Listing, quoted};
use super::s3::S3Options;
use super::transport::{Transport, unreachable};
use crate::error::{Error, Result};
use crate::layout::{self, FileHash, NameFault};
use crate::refusal::Refusal;
use crate::silence::unless_silent;

/// What a signature wants escaped in a query, and in a path.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// The longest listing. One of 1,000 long keys has 3 MiB.
const LISTING_BYTES_MAX: usize = 16 << 20;

pub(super) fn query_of<const N: usize>(pairs: [(&str, &str); N]) -> Vec<(String, String)> {
    pairs.map(|(name, value)| (name.to_string(), value.to_string())).into()
}

/// One state of an object. The bytes of any other are refused.
#[derive(Clone, Copy)]
pub(crate) struct Exactly<'a> {
    pub(crate) key: &'a str,
    pub(crate) etag: &'a str,
    pub(crate) size: u64,
    /// In a bucket that keeps versions, this one outlasts a replacement.
    pub(crate) version: Option<&'a str>,
}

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
    transport: Transport,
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
        let url = format!("{}/{name}", options.server().map_err(Error::store(&name))?);
        let (transport, credentials) = options.connect().map_err(Error::store(&name))?;
        Ok(Bucket { name, url, region, credentials, transport })
    }

    /// Another bucket of the same server.
    pub(super) fn beside(&self, name: &str) -> Result<Bucket> {
        layout::check_namespace(name)?;
        Ok(Bucket {
            name: name.to_string(),
            url: format!("{}{name}", &self.url[..self.url.len() - self.name.len()]),
            region: self.region.clone(),
            credentials: self.credentials.clone(),
            transport: self.transport.clone(),
        })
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
        let mut request = self.transport.client.request(method, url).headers(signed.into_parts().0.headers);
        if let Some((body, _)) = body {
            request = request.body(body);
        }
        request.send().await.map_err(|error| Error::broken(about, unreachable(&error)))
    }

    /// Sends a request without a body, and waits out throttling.
    pub(crate) fn ask<'a>(
        &'a self,
        method: Method,
        key: Option<&'a str>,
        query: &'a [(String, String)],
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<std::result::Result<Response, Refusal>>> {
        Box::pin(async move {
            let send = || async {
                let request = BucketRequest {
                    method: method.clone(),
                    key,
                    query,
                    headers: headers.clone(),
                    body: None,
                };
                unless_silent(key.unwrap_or(&self.name), self.send(request)).await?
            };
            self.transport.patiently(send).await
        })
    }

    /// The XML of an answer.
    pub(crate) async fn body_of(&self, mut answer: Response) -> Result<Bytes> {
        let (name, mut body) = (&self.name, Vec::new());
        while let Some(piece) = answer.chunk().await.map_err(Error::http(name))? {
            if body.len() + piece.len() > LISTING_BYTES_MAX {
                return Err(Error::broken(
                    name,
                    format!("the answer has more than {LISTING_BYTES_MAX} bytes"),
                ));
            }
            body.extend_from_slice(&piece);
        }
        Ok(body.into_boxed_slice().into())
    }

    /// A page of the keys with a prefix. `more` are further parameters of `ListObjectsV2`.
    pub(crate) async fn list<const N: usize>(
        &self,
        prefix: &str,
        token: Option<&str>,
        more: [(&str, &str); N],
    ) -> Result<Listing> {
        let mut query = query_of([("list-type", "2"), ("encoding-type", "url"), ("prefix", prefix)]);
        query.extend(query_of(more));
        query.extend(token.into_iter().flat_map(|token| query_of([("continuation-token", token)])));
        let about = format!("s3://{}/{prefix}", self.name);
        let answer =
            self.ask(Method::GET, None, &query, HeaderMap::new()).await?.map_err(Error::refused(&about))?;
        let listing = Listing::parse(&unless_silent(&about, self.body_of(answer)).await??);
        let mut listing = listing.map_err(|reason| Error::broken(&about, reason))?;
        let next = listing.next_continuation_token.as_deref();
        if listing.is_truncated && (next.is_none() || next == token) {
            return Err(Error::broken(
                about,
                "the listing is cut short, and the store does not say where it goes on",
            ));
        }
        listing.contents.retain(|object| object.key.starts_with(prefix));
        listing.common_prefixes.retain(|folder| folder.prefix.starts_with(prefix));
        Ok(listing)
    }

    /// Asks for an object with GET or HEAD, as it is now.
    pub(crate) async fn object(&self, method: Method, key: &str) -> Result<Response> {
        self.ask(method, Some(key), &[], HeaderMap::new()).await?.map_err(|refusal| match refusal.status {
            StatusCode::NOT_FOUND => Error::NotFound(format!("object {key} in {}", self.name)),
            _ => Error::refused(key)(refusal),
        })
    }

    /// A range of an object, if it is still the same.
    pub(crate) async fn get(&self, object: Exactly<'_>, range: Range<u64>) -> Result<Pieces> {
        let (Exactly { key, etag, size, version }, first, last) = (object, range.start, range.end - 1);
        let mut headers = HeaderMap::new();
        for (name, value) in [(header::RANGE, &*format!("bytes={first}-{last}")), (header::IF_MATCH, etag)] {
            headers.insert(name, HeaderValue::from_str(value).map_err(|error| Error::broken(key, error))?);
        }
        let query = version.map(|version| query_of([("versionId", version)])).unwrap_or_default();
        let replaced = || Err(Error::Replaced(key.to_string()));
        let answer = match self.ask(Method::GET, Some(key), &query, headers).await? {
            Ok(answer) => answer,
            // To read by version is a right of its own, and a copy of the bucket has other versions.
            Err(refusal) if version.is_some() && matches!(refusal.status.as_u16(), 400 | 403 | 404 | 501) => {
                return Box::pin(self.get(Exactly { version: None, ..object }, range)).await;
            }
            Err(refusal)
                if refusal.cause().is_none() && matches!(refusal.status.as_u16(), 404 | 412 | 416) =>
            {
                return replaced();
            }
            Err(refusal) => return Err(Error::refused(key)(refusal)),
        };
        let text = |name| answer.headers().get(name).and_then(|value| value.to_str().ok());
        // Some servers ignore the condition.
        if text(header::ETAG).map(quoted) != Some(quoted(etag)) {
            return replaced();
        }
        let is_whole =
            answer.status() == StatusCode::OK && range == (0..size) && answer.content_length() == Some(size);
        match is_whole || text(header::CONTENT_RANGE) == Some(&format!("bytes {first}-{last}/{size}")) {
            true => Ok(pieces_of(answer, key)),
            false => {
                Err(Error::broken(key, format!("the store answers with other bytes than {first}-{last}")))
            }
        }
    }
}
