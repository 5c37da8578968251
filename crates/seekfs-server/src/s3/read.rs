//! The operations that read.

use std::ops::Range;
use std::time::SystemTime;

use axum::http::{HeaderMap, HeaderValue, header};
use s3s::dto::{
    Bucket, BucketVersioningStatus, GetBucketLocationInput, GetBucketLocationOutput,
    GetBucketVersioningInput, GetBucketVersioningOutput, GetObjectInput, GetObjectOutput,
    GetObjectTaggingInput, GetObjectTaggingOutput, HeadBucketInput, HeadBucketOutput, HeadObjectInput,
    HeadObjectOutput, ListBucketsInput, ListBucketsOutput, ListMultipartUploadsInput,
    ListMultipartUploadsOutput, ListObjectVersionsInput, ListObjectVersionsOutput, ListObjectsInput,
    ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, Timestamp,
};
use s3s::{S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use seekfs::{Error, OpenFile};

use super::list::{self, timestamp};
use super::{Door, failed, signer, text, versions};
use crate::body::{body_of, body_of_object};
use crate::conditions::names;
use crate::paths::Paths;

/// An object that is replaced all the time is looked at so often for one request.
const LOOKS_MAX: usize = 4;

/// What `GetObject` and `HeadObject` ask.
struct Asked<'a> {
    bucket: &'a str,
    key: &'a str,
    version: Option<&'a str>,
    range: Option<s3s::dto::Range>,
    part: Option<i32>,
    headers: &'a HeaderMap,
    if_modified_since: Option<&'a Timestamp>,
    if_unmodified_since: Option<&'a Timestamp>,
}

/// Both inputs have these fields, and nothing else in common.
macro_rules! asked {
    ($request:expr) => {
        Asked {
            bucket: &$request.input.bucket,
            key: &$request.input.key,
            version: $request.input.version_id.as_deref(),
            range: $request.input.range,
            part: $request.input.part_number,
            headers: &$request.headers,
            if_modified_since: $request.input.if_modified_since.as_ref(),
            if_unmodified_since: $request.input.if_unmodified_since.as_ref(),
        }
    };
}

/// What is answered, but for the bytes.
struct Found {
    file: OpenFile,
    range: Range<u64>,
    content_range: Option<String>,
    headers: HeaderMap,
}

fn value(text: String) -> S3Result<HeaderValue> {
    HeaderValue::try_from(text).map_err(S3Error::internal_error)
}

/// An error with headers. They replace all others.
fn with_headers(mut error: S3Error, mut headers: HeaderMap) -> S3Error {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    error.set_headers(headers);
    error
}

/// Takes the headers away whose values a request names itself, as presigned links for browsers do.
fn leave_to_caller(input: &GetObjectInput, headers: &mut HeaderMap) {
    let named = [
        (header::CACHE_CONTROL, &input.response_cache_control),
        (header::CONTENT_DISPOSITION, &input.response_content_disposition),
        (header::CONTENT_ENCODING, &input.response_content_encoding),
        (header::CONTENT_LANGUAGE, &input.response_content_language),
        (header::CONTENT_TYPE, &input.response_content_type),
    ];
    named.iter().filter(|(_, value)| value.is_some()).for_each(|(name, _)| drop(headers.remove(name)));
}

impl Asked<'_> {
    /// The range, unless `If-Range` says that the client has the beginning of other bytes.
    fn range_of(&self, etag: &str, modified: SystemTime) -> Option<s3s::dto::Range> {
        let had = text(self.headers, "if-range");
        let is_same = || {
            had.trim_matches('"') == etag.trim_matches('"')
                || httpdate::parse_http_date(had).ok() == Some(modified)
        };
        self.range.filter(|_| !self.headers.contains_key(header::IF_RANGE) || is_same())
    }

    /// The conditions, in the order that HTTP wants. `modified` has whole seconds.
    fn check(&self, etag: &str, modified: SystemTime) -> Result<(), S3ErrorCode> {
        let is_unchanged =
            || self.if_unmodified_since.is_none_or(|since| Timestamp::from(modified) <= *since);
        if !names(self.headers, header::IF_MATCH, etag).unwrap_or_else(is_unchanged) {
            return Err(S3ErrorCode::PreconditionFailed);
        }
        // Only the very time counts: a client may have read the old bytes after the new ones were published.
        let is_known = || self.if_modified_since.is_some_and(|since| Timestamp::from(modified) == *since);
        match names(self.headers, header::IF_NONE_MATCH, etag).unwrap_or_else(is_known) {
            true => Err(S3ErrorCode::NotModified),
            false => Ok(()),
        }
    }
}

impl Door {
    async fn find(&self, asked: &Asked<'_>, paths: &Paths) -> S3Result<Found> {
        let mut headers = HeaderMap::with_capacity(8);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        let (file, etag, modified) = match self.buckets.objects.get(asked.bucket) {
            Some(_) if asked.version.is_some_and(|version| version != "null") => {
                return Err(s3_error!(
                    NotImplemented,
                    "only published files have versions here; ask the store itself"
                ));
            }
            Some(objects) => {
                let object = objects.object(asked.key).await.map_err(failed(S3ErrorCode::NoSuchKey))?;
                headers.extend(object.headers.clone());
                let about = object.file.about();
                (object.file.clone(), about.etag.as_deref().unwrap_or_default().to_string(), about.mtime_ms)
            }
            None => {
                let view = self.view_with(asked.bucket, asked.version, asked.key).await?;
                let file = paths.open(self.name_of(asked.bucket), &view, asked.key).await;
                let file = file.map_err(failed(S3ErrorCode::NoSuchKey))?;
                headers.insert("x-amz-version-id", view.version().0.into());
                let (etag, modified) =
                    (format!("\"{}\"", file.about().hash), view.tree().published_ms(file.about()));
                (file, etag, modified)
            }
        };
        let (size, modified) = (file.about().size, timestamp(modified));
        let (checked, wanted) = (asked.check(&etag, modified), asked.range_of(&etag, modified));
        headers.insert(header::ETAG, value(etag)?);
        headers.insert(header::LAST_MODIFIED, value(httpdate::fmt_http_date(modified))?);
        if let Err(code) = checked {
            return Err(with_headers(
                S3Error::new(code),
                headers.remove(header::ETAG).map(|etag| (header::ETAG, etag)).into_iter().collect(),
            ));
        }
        if asked.part.is_some_and(|part| part != 1) {
            return Err(s3_error!(InvalidRange, "{} is one part here; ask for a range", asked.key));
        }
        let (mut range, mut content_range) = (0..size, None);
        if let Some(wanted) = wanted {
            let Ok(part) = wanted.check(size) else {
                let all = [(header::CONTENT_RANGE, value(format!("bytes */{size}"))?)];
                let error = s3_error!(InvalidRange, "{} has {size} bytes", asked.key);
                return Err(with_headers(error, all.into_iter().collect()));
            };
            // No header can name the last bytes of an empty file.
            if !part.is_empty() {
                content_range = Some(format!("bytes {}-{}/{size}", part.start, part.end - 1));
                range = part;
            }
        }
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
        Ok(Found { file, range, content_range, headers })
    }

    /// For what only the store could say about its own buckets.
    fn check_is_namespace(&self, bucket: &str) -> S3Result<()> {
        match self.buckets.objects.contains_key(bucket) {
            true => Err(s3_error!(NotImplemented, "only namespaces answer this here; ask the store itself")),
            false => Ok(()),
        }
    }

    async fn check_bucket(&self, bucket: &str) -> S3Result<()> {
        match self.buckets.objects.contains_key(bucket) {
            true => Ok(()),
            false => self.view(bucket, None).await.map(drop),
        }
    }
}

#[async_trait::async_trait]
impl S3 for Door {
    async fn get_object(&self, request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        let (asked, paths) = (asked!(request), self.gate.paths(&request.extensions, signer(&request)));
        let (objects, mut looks) = (self.buckets.objects.get(asked.bucket), 1..LOOKS_MAX);
        loop {
            let Found { file, range, content_range, mut headers } = self.find(&asked, &paths).await?;
            let body = match objects {
                Some(objects) => body_of_object(&paths, asked.bucket, objects, &file, range).await,
                None => body_of(&paths, self.name_of(asked.bucket), &file, range).await,
            };
            if matches!(body, Err(Error::Replaced(_))) && looks.next().is_some() {
                continue;
            }
            let body = s3s::Body::http_body_unsync(body.map_err(failed(S3ErrorCode::NoSuchKey))?);
            leave_to_caller(&request.input, &mut headers);
            if objects.is_some() || request.input.response_content_type.is_some() {
                // A file that a browser shows as a page must not act as this server's own.
                headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
            }
            let output = GetObjectOutput { body: Some(body.into()), content_range, ..Default::default() };
            return Ok(S3Response::with_headers(output, headers));
        }
    }

    async fn head_object(
        &self,
        request: S3Request<HeadObjectInput>,
    ) -> S3Result<S3Response<HeadObjectOutput>> {
        let paths = self.gate.paths(&request.extensions, signer(&request));
        let Found { headers, content_range, .. } = self.find(&asked!(request), &paths).await?;
        Ok(S3Response::with_headers(HeadObjectOutput { content_range, ..Default::default() }, headers))
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let paths = self.gate.paths(&request.extensions, signer(&request));
        list::with_tokens(self, &paths, request.input).await.map(S3Response::new)
    }

    async fn list_objects(
        &self,
        request: S3Request<ListObjectsInput>,
    ) -> S3Result<S3Response<ListObjectsOutput>> {
        let paths = self.gate.paths(&request.extensions, signer(&request));
        list::with_markers(self, &paths, request.input).await.map(S3Response::new)
    }

    async fn list_object_versions(
        &self,
        request: S3Request<ListObjectVersionsInput>,
    ) -> S3Result<S3Response<ListObjectVersionsOutput>> {
        self.check_is_namespace(&request.input.bucket)?;
        let paths = self.gate.paths(&request.extensions, signer(&request));
        versions::list(self, &paths, request.input).await.map(S3Response::new)
    }

    async fn get_bucket_versioning(
        &self,
        request: S3Request<GetBucketVersioningInput>,
    ) -> S3Result<S3Response<GetBucketVersioningOutput>> {
        self.check_is_namespace(&request.input.bucket)?;
        self.check_bucket(&request.input.bucket).await?;
        let status = Some(BucketVersioningStatus::from_static(BucketVersioningStatus::ENABLED));
        Ok(S3Response::new(GetBucketVersioningOutput { status, ..Default::default() }))
    }

    /// Published files have no tags. Tools that copy between buckets ask for them.
    async fn get_object_tagging(
        &self,
        request: S3Request<GetObjectTaggingInput>,
    ) -> S3Result<S3Response<GetObjectTaggingOutput>> {
        let GetObjectTaggingInput { bucket, key, version_id, .. } = &request.input;
        self.check_is_namespace(bucket)?;
        let view = self.view_with(bucket, version_id.as_deref(), key).await?;
        let paths = self.gate.paths(&request.extensions, signer(&request));
        paths.open(self.name_of(bucket), &view, key).await.map_err(failed(S3ErrorCode::NoSuchKey))?;
        Ok(S3Response::new(GetObjectTaggingOutput::default()))
    }

    /// A namespace takes no uploads.
    async fn list_multipart_uploads(
        &self,
        request: S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        self.check_is_namespace(&request.input.bucket)?;
        self.check_bucket(&request.input.bucket).await?;
        let (bucket, is_truncated) = (Some(request.input.bucket), Some(false));
        Ok(S3Response::new(ListMultipartUploadsOutput { bucket, is_truncated, ..Default::default() }))
    }

    async fn head_bucket(
        &self,
        request: S3Request<HeadBucketInput>,
    ) -> S3Result<S3Response<HeadBucketOutput>> {
        self.check_bucket(&request.input.bucket).await?;
        // Every region is right: the one that the client has signed for.
        let region = request.region.map_or("us-east-1".to_string(), |region| region.as_str().to_string());
        Ok(S3Response::new(HeadBucketOutput { bucket_region: Some(region), ..Default::default() }))
    }

    async fn get_bucket_location(
        &self,
        request: S3Request<GetBucketLocationInput>,
    ) -> S3Result<S3Response<GetBucketLocationOutput>> {
        self.check_bucket(&request.input.bucket).await?;
        Ok(S3Response::new(GetBucketLocationOutput::default()))
    }

    async fn list_buckets(
        &self,
        request: S3Request<ListBucketsInput>,
    ) -> S3Result<S3Response<ListBucketsOutput>> {
        let mut names = match self.buckets.fs.namespaces().await {
            // A server for objects alone needs no bucket with namespaces.
            Err(error) if !self.buckets.objects.is_empty() => {
                tracing::debug!(%error, "no namespaces are listed");
                Vec::new()
            }
            names => names.map_err(failed(S3ErrorCode::NoSuchBucket))?,
        };
        names.extend(self.buckets.objects.keys().cloned());
        names.retain(|name| name.starts_with(request.input.prefix.as_deref().unwrap_or_default()));
        names.retain(|name| self.gate.shows(&request.extensions, signer(&request), name));
        names.sort();
        names.dedup();
        let bucket = |name| Bucket {
            name: Some(name),
            creation_date: Some(SystemTime::UNIX_EPOCH.into()),
            ..Default::default()
        };
        let buckets = Some(names.into_iter().map(bucket).collect());
        Ok(S3Response::new(ListBucketsOutput { buckets, ..Default::default() }))
    }
}
