//! Objects that others have written become files of a version where they lie. They are read once, for their checksums.

use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use reqwest::{Method, header};

use super::digest::digest_pieces;
use super::upload::UploadOptions;
use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::{Adopted, File};
use crate::namespace::{Namespace, object};
use crate::retries::Retries;
use crate::store::{S3Url, pieces_of};

/// An object that a bucket has listed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BucketObject {
    /// Its whole key.
    pub key: Box<str>,
    /// Its length in bytes.
    pub size: u64,
    etag: Option<Box<str>>,
    mtime_ms: Option<i64>,
}

impl BucketObject {
    /// Whether a file names this object as it is now. One that was written again has another version id.
    pub(super) fn is_named_by(&self, bucket: &str, file: &File) -> bool {
        (&file.etag, file.size, file.mtime_ms) == (&self.etag, self.size, self.mtime_ms)
            && file.adopted().is_some_and(|named| named.bucket == bucket && *named.key == *self.key)
    }
}

impl Namespace {
    /// Reads an object that is in the store already, so that a version can name it. It must stay as it is.
    ///
    /// # Errors
    /// If it is not there, or cannot be read.
    pub async fn adopt(&self, path: &str, key: &str, options: &UploadOptions) -> Result<File> {
        layout::check_path(path)?;
        layout::check_path(key)?;
        let found = match self.store().get(&object(key)).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(Error::NotFound(format!("object {key}")));
            }
            found => found.map_err(Error::store(key))?,
        };
        let etag = found.meta.e_tag.clone();
        let pieces = found.into_stream().map_err(|error| Error::store(key)(error));
        self.file_at(path, key.to_string(), etag, digest_pieces(key, pieces, options.page_bytes).await?).await
    }

    /// All objects below a URL, at the server of [`Namespace::with_buckets`].
    pub fn objects_below<'a>(
        &'a self,
        url: &'a S3Url,
    ) -> impl Stream<Item = Result<BucketObject>> + Send + Unpin + 'a {
        let pages = stream::try_unfold(Some(None::<String>), move |next| async move {
            let Some(token) = next else { return Result::Ok(None) };
            let bucket = self.account().bucket(&url.bucket)?;
            let page = Retries::default().run(|| bucket.list(&url.prefix, token.as_deref(), [])).await?;
            let objects = page.contents.into_iter().map(|listed| {
                let mtime_ms = listed.modified_ms();
                Ok(BucketObject {
                    key: listed.key.into(),
                    size: listed.size,
                    etag: listed.e_tag.map(Into::into),
                    mtime_ms,
                })
            });
            Ok(Some((stream::iter(objects), page.next_continuation_token.map(Some))))
        });
        pages.try_flatten().boxed()
    }

    /// Reads an object of any bucket. If it was replaced since it was listed, the new one counts.
    pub(super) async fn adopt_from(
        &self,
        path: &str,
        bucket: &str,
        listed: &BucketObject,
        page_bytes: u32,
    ) -> Result<File> {
        let (bucket, key) = (self.account().bucket(bucket)?, &*listed.key);
        let read = || async {
            let answer = bucket.object(Method::GET, key).await.map_err(|error| match error {
                Error::NotFound(_) => Error::Replaced(key.to_string()),
                error => error,
            })?;
            let text = |name: &str| Some(answer.headers().get(name)?.to_str().ok()?.to_string());
            let etag =
                text(header::ETAG.as_str()).ok_or_else(|| Error::broken(key, "the store tells no ETag"))?;
            let version = text("x-amz-version-id");
            Ok((etag, version, digest_pieces(key, pieces_of(answer, key), page_bytes).await?))
        };
        let (etag, version, digested) = Retries::default().run(read).await?;
        let url = Adopted { bucket: bucket.name().to_string(), key: key.to_string(), version }.url();
        Ok(File { mtime_ms: listed.mtime_ms, ..self.file_at(path, url, Some(etag), digested).await? })
    }
}
