//! Bytes into the store. Nobody sees them before a version names them.

use std::io;
use std::time::Duration;

use object_store::{ObjectMeta, ObjectStoreExt, PutMode};

use super::digest::Digested;
use super::gc::Garbage;
use super::local::{Attributes, Content, Examined};
use super::parts::Multiparts;
use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::File;
use crate::namespace::{Namespace, object};

/// Names that are tried if there is an object that may be about to be removed.
const NAMES_MAX: u32 = 10;

/// How files are published.
#[derive(Clone, Debug)]
pub struct UploadOptions {
    /// Bytes of a page: 4 to 16 MiB.
    pub page_bytes: u32,
    /// What an interrupted publisher has uploaded is taken as it is, if it is not older. Garbage collection must leave it for much
    /// longer.
    pub resume_within: Duration,
}

impl Default for UploadOptions {
    fn default() -> Self {
        UploadOptions { page_bytes: 8 << 20, resume_within: Duration::from_secs(12 * 60 * 60) }
    }
}

impl Namespace {
    /// Stores content for a path.
    pub(super) async fn upload(
        &self,
        path: &str,
        examined: Examined,
        options: &UploadOptions,
        garbage: &Garbage,
        parts: &Multiparts,
    ) -> Result<File> {
        let (hash, Attributes { mode, mtime_ms, .. }) = (examined.digested.hash, examined.attributes);
        let put = async |usual: String| self.put_content(&usual, &examined, options, garbage, parts).await;
        let (key, etag) = match put(layout::file_key(self.name(), path, &hash)).await {
            // In a directory, an object of another program has the name of the folder.
            Err(error) if is_below_object(&error) => put(layout::root_key(self.name(), &hash)).await?,
            put => put?,
        };
        let file = self.file_at(path, key, etag, examined.digested).await?;
        Ok(File { mode, mtime_ms, ..file })
    }

    /// A file whose bytes are in a store. The checksums of its extents are written.
    pub(super) async fn file_at(
        &self,
        path: &str,
        key: String,
        etag: Option<String>,
        digested: Digested,
    ) -> Result<File> {
        let Digested { size, hash, pages, extents } = digested;
        let file = File {
            path: path.into(),
            size,
            hash,
            pages: pages.into(),
            key: (key != layout::file_key(self.name(), path, &hash)).then(|| key.into()),
            has_checksums: extents.len() > 1,
            etag: etag.map(Into::into),
            mode: None,
            mtime_ms: None,
        };
        if file.has_checksums {
            let checksums: Vec<u8> = extents.iter().flat_map(|checksum| checksum.to_le_bytes()).collect();
            let key = file.checksums_key_in(self.name());
            self.store().put(&object(&key), checksums.into()).await.map_err(Error::store(&key))?;
        }
        Ok(file)
    }

    /// Puts the bytes under their usual key. If there is an object already, no present version names it. A young one is what an
    /// interrupted publisher has left. An older one may be removed at any moment: then the next name is taken.
    async fn put_content(
        &self,
        usual: &str,
        Examined { content, digested, .. }: &Examined,
        options: &UploadOptions,
        garbage: &Garbage,
        parts: &Multiparts,
    ) -> Result<(String, Option<String>)> {
        let is_young = |found: &ObjectMeta| {
            let age_ms = jiff::Timestamp::now().as_millisecond() - found.last_modified.timestamp_millis();
            found.size == digested.size
                && age_ms < options.resume_within.as_millis() as i64
                && !garbage.keys.contains(found.location.as_ref())
        };
        for number in 1..=NAMES_MAX {
            let key = if number == 1 { usual.to_string() } else { format!("{usual}-{number}") };
            if let Content::Bytes(bytes) = content
                && let Some(put) = self.put_if(&key, bytes.clone().into(), PutMode::Create).await?
            {
                return Ok((key, put.e_tag));
            }
            match (self.store().head(&object(&key)).await, content) {
                (Ok(found), _) if is_young(&found) => return Ok((key, found.e_tag)),
                (Ok(_), _) => {}
                (Err(object_store::Error::NotFound { .. }), Content::File(file)) => {
                    return parts.put(self, &key, file, digested).await.map(|etag| (key, etag));
                }
                // It was removed just now.
                (Err(object_store::Error::NotFound { .. }), Content::Bytes(_)) => {}
                (Err(error), _) => return Err(Error::store(key)(error)),
            }
        }
        let source = object_store::Error::AlreadyExists {
            path: usual.to_string(),
            source: "its other names are taken, too".into(),
        };
        Err(Error::store(usual)(source))
    }
}

/// Whether a store that is a directory has an object where a folder would have to be.
fn is_below_object(error: &Error) -> bool {
    let mut cause = Some(error as &(dyn std::error::Error + 'static));
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::NotADirectory)
        {
            return true;
        }
        cause = error.source();
    }
    false
}
