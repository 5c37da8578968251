//! The files of a version, in pages.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto::{
    CommonPrefix, ETag, EncodingType, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, Object, ObjectStorageClass,
};
use s3s::{S3ErrorCode, S3Result, s3_error};
use seekfs::View;

use super::{Door, failed};
use crate::paths::Paths;

/// Keys and folders of one page.
const KEYS_MAX: i32 = 1000;
/// The last second that HTTP can name, in the year 9999.
const SECONDS_MAX: i64 = 253_402_300_799;
/// What `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_');

/// A time in whole seconds, as S3 tells it.
pub(super) fn timestamp(ms: Option<i64>) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs((ms.unwrap_or(0) / 1000).clamp(0, SECONDS_MAX) as u64)
}

/// What all listings ask.
pub(super) struct Listing<'a> {
    pub(super) prefix: &'a str,
    pub(super) delimiter: &'a str,
    pub(super) most: i32,
    is_escaped: bool,
}

struct Page {
    files: Vec<Object>,
    folders: Vec<CommonPrefix>,
    /// What the next page comes after, if there is one.
    next: Option<String>,
}

impl<'a> Listing<'a> {
    pub(super) fn new(
        prefix: Option<&'a str>,
        delimiter: Option<&'a str>,
        most: Option<i32>,
        encoding: Option<&EncodingType>,
    ) -> S3Result<Listing<'a>> {
        let most = most.unwrap_or(KEYS_MAX).min(KEYS_MAX);
        if most < 0 || encoding.is_some_and(|encoding| encoding.as_str() != EncodingType::URL) {
            return Err(s3_error!(InvalidArgument, "max-keys must be 0 or more, and encoding-type url"));
        }
        let (prefix, delimiter) = (prefix.unwrap_or_default(), delimiter.unwrap_or_default());
        Ok(Listing { prefix, delimiter, most, is_escaped: encoding.is_some() })
    }

    pub(super) fn text(&self, text: &str) -> String {
        if self.is_escaped { utf8_percent_encode(text, ESCAPED).to_string() } else { text.to_string() }
    }

    async fn page(&self, paths: &Paths, namespace: &str, view: &View, after: &str) -> S3Result<Page> {
        let all = view.tree().list(self.prefix, self.delimiter, after);
        let shown = paths.first_shown(namespace, view, all, self.most as usize + 1).await;
        let mut entries = shown.map_err(failed(S3ErrorCode::InternalError))?.into_iter();
        let (mut files, mut folders, mut last) = (Vec::new(), Vec::new(), None);
        for entry in entries.by_ref().take(self.most as usize) {
            let name = Some(self.text(entry.name));
            match entry.is_folder {
                true => folders.push(CommonPrefix { prefix: name }),
                false => files.push(Object {
                    key: name,
                    size: Some(entry.file.size as i64),
                    e_tag: Some(ETag::Strong(entry.file.hash.to_string())),
                    last_modified: Some(timestamp(view.tree().published_ms(entry.file)).into()),
                    storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
                    ..Default::default()
                }),
            }
            last = Some(entry.name);
        }
        Ok(Page { files, folders, next: entries.next().and(last).map(str::to_string) })
    }
}

/// The version, and the last name of the page before.
pub(super) fn read_token(token: &str) -> Option<(u64, String)> {
    let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
    let (version, after) = text.split_once(' ')?;
    Some((version.parse().ok()?, after.to_string()))
}

/// `ListObjectsV2`. Its token names the version, so all pages are of one.
pub(super) async fn with_tokens(
    door: &Door,
    paths: &Paths,
    input: ListObjectsV2Input,
) -> S3Result<ListObjectsV2Output> {
    let (prefix, delimiter) = (input.prefix.as_deref(), input.delimiter.as_deref());
    let listing = Listing::new(prefix, delimiter, input.max_keys, input.encoding_type.as_ref())?;
    let (version, after) = match input.continuation_token.as_deref().filter(|token| !token.is_empty()) {
        None => (None, input.start_after.clone().unwrap_or_default()),
        Some(token) => {
            let broken =
                || s3_error!(InvalidArgument, "the continuation token is not one that a listing has given");
            read_token(token).map(|(version, after)| (Some(version.to_string()), after)).ok_or_else(broken)?
        }
    };
    let view = door.view(&input.bucket, version.as_deref()).await?;
    let Page { files, folders, next } =
        listing.page(paths, door.name_of(&input.bucket), &view, &after).await?;
    let token = |after| BASE64_URL_SAFE_NO_PAD.encode(format!("{} {after}", view.version().0));
    Ok(ListObjectsV2Output {
        prefix: Some(listing.text(listing.prefix)),
        delimiter: delimiter.map(|delimiter| listing.text(delimiter)),
        start_after: input.start_after.map(|after| listing.text(&after)),
        max_keys: Some(listing.most),
        key_count: Some((files.len() + folders.len()) as i32),
        is_truncated: Some(next.is_some()),
        next_continuation_token: next.map(token),
        contents: Some(files),
        common_prefixes: Some(folders),
        name: Some(input.bucket),
        continuation_token: input.continuation_token,
        encoding_type: input.encoding_type,
        request_charged: None,
    })
}

/// `ListObjects`. Its marker is a key, so each page is of the version of its moment.
pub(super) async fn with_markers(
    door: &Door,
    paths: &Paths,
    input: ListObjectsInput,
) -> S3Result<ListObjectsOutput> {
    let (prefix, delimiter) = (input.prefix.as_deref(), input.delimiter.as_deref());
    let listing = Listing::new(prefix, delimiter, input.max_keys, input.encoding_type.as_ref())?;
    let after = input.marker.as_deref().unwrap_or_default();
    let view = door.view(&input.bucket, None).await?;
    let Page { files, folders, next } =
        listing.page(paths, door.name_of(&input.bucket), &view, after).await?;
    Ok(ListObjectsOutput {
        prefix: Some(listing.text(listing.prefix)),
        delimiter: delimiter.map(|delimiter| listing.text(delimiter)),
        marker: Some(listing.text(after)),
        max_keys: Some(listing.most),
        is_truncated: Some(next.is_some()),
        next_marker: next.map(|next| listing.text(&next)),
        contents: Some(files),
        common_prefixes: Some(folders),
        name: Some(input.bucket),
        encoding_type: input.encoding_type,
        request_charged: None,
    })
}
