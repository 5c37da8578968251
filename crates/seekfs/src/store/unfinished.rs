//! Multipart uploads that nobody has completed. No listing of objects shows them, and their parts are billed.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::header::{DATE, HeaderMap};
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use super::bucket::{Bucket, query_of};
use super::s3::S3Options;
use crate::error::{Error, Result, last_cause};
use crate::layout::{is_of_file, namespace_prefix};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UploadListing {
    upload: Vec<ListedUpload>,
    is_truncated: bool,
    next_key_marker: String,
    next_upload_id_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedUpload {
    key: String,
    upload_id: String,
    initiated: String,
}

/// Aborts the multipart uploads that killed publishers of a namespace have left, and returns their number.
///
/// # Errors
/// If the store does not answer, or the keys may not list or abort uploads.
pub async fn abort_unfinished(store: &S3Options, namespace: &str, older_than: Duration) -> Result<u64> {
    let (name, prefix) = store.bucket_and_prefix();
    let bucket = Bucket::open(&S3Options { bucket: name.to_string(), ..store.clone() })?;
    let own = format!("{prefix}{}files/", namespace_prefix(namespace));
    match abort_listed(&bucket, &own, &own, older_than).await? {
        // MinIO takes a prefix for a whole key. Keys that are limited to a prefix may not list without it.
        0 => Ok(abort_listed(&bucket, "", &own, older_than).await.unwrap_or(0)),
        aborted => Ok(aborted),
    }
}

async fn abort_listed(bucket: &Bucket, prefix: &str, own: &str, older_than: Duration) -> Result<u64> {
    let (mut markers, mut aborted) = (Vec::new(), 0);
    loop {
        let query = [query_of([("uploads", ""), ("prefix", prefix)]), markers.clone()].concat();
        let answer =
            bucket.ask(Method::GET, None, &query, HeaderMap::new()).await?.map_err(Error::refused(own))?;
        let date =
            answer.headers().get(DATE).and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        let now = date.unwrap_or_else(Timestamp::now).as_second();
        let listed: UploadListing = quick_xml::de::from_reader(&bucket.body_of(answer).await?[..])
            .map_err(|error| Error::broken(own, last_cause(&error)))?;
        for ListedUpload { key, upload_id, initiated } in &listed.upload {
            let age = initiated.parse().map_or(0, |begun: Timestamp| (now - begun.as_second()).max(0));
            if key.starts_with(own)
                && is_of_file(&key.as_str().into())
                && Duration::from_secs(age as u64) >= older_than
            {
                let query = query_of([("uploadId", upload_id)]);
                match bucket.ask(Method::DELETE, Some(key), &query, HeaderMap::new()).await? {
                    Ok(_) => aborted += 1,
                    Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {}
                    Err(refusal) => return Err(Error::refused(key)(refusal)),
                }
            }
        }
        let next = query_of([
            ("key-marker", &listed.next_key_marker),
            ("upload-id-marker", &listed.next_upload_id_marker),
        ]);
        if !listed.is_truncated || next == markers {
            return Ok(aborted);
        }
        markers = next;
    }
}
