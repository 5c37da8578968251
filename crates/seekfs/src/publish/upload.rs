//! Bytes into the store. Nobody sees them before a version names them.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use object_store::{ObjectMeta, ObjectStoreExt, PutMode, WriteMultipart};
use ring::digest::{Context, SHA256};

use super::gc::Garbage;
use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::layout::{self, FileHash};
use crate::manifest::{EXTENT_BYTES, File, Page, Tree, combined_crc32c, crc32c};
use crate::namespace::{Namespace, object};

/// What is longer goes up in parts of this size, or more if there would be too many.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 9000;
/// Parts of one file on their way.
const PARTS_AT_ONCE: usize = 4;
/// Names that are tried if there is an object that may be about to be removed.
const NAMES_MAX: u32 = 10;

/// The bytes of a file that is published.
#[derive(Clone, Debug)]
pub enum Content {
    /// They are in memory.
    Bytes(Bytes),
    /// They are in a file of this machine.
    File(PathBuf),
}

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

/// What was found out about bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Digested {
    size: u64,
    hash: FileHash,
    pages: Vec<Page>,
    /// CRC-32C of each extent.
    extents: Vec<u32>,
}

/// Takes the extents of a file one after the other.
struct Digester {
    /// ring uses vector instructions on processors that have none for SHA.
    sha: Context,
    page_bytes: u32,
    digested: Digested,
}

impl Digester {
    fn new(page_bytes: u32) -> Digester {
        let digested = Digested { size: 0, hash: FileHash([0; 32]), pages: Vec::new(), extents: Vec::new() };
        Digester { sha: Context::new(&SHA256), page_bytes, digested }
    }

    fn add(&mut self, extent: &[u8]) {
        let Digested { size, pages, extents, .. } = &mut self.digested;
        let (checksum, length) = (crc32c(extent), extent.len() as u32);
        self.sha.update(extent);
        extents.push(checksum);
        match pages.last_mut().filter(|page| page.len < self.page_bytes) {
            Some(page) => {
                page.crc32c = combined_crc32c(page.crc32c, checksum, length.into());
                page.len += length;
            }
            None => pages.push(Page { start: *size, len: length, crc32c: checksum }),
        }
        *size += u64::from(length);
    }

    fn finish(mut self) -> Digested {
        self.digested.hash.0.copy_from_slice(self.sha.finish().as_ref());
        self.digested
    }
}

/// Reads everything once.
fn digest(mut source: impl Read, page_bytes: u32) -> io::Result<Digested> {
    let (mut digester, mut extent) = (Digester::new(page_bytes), vec![0; EXTENT_BYTES as usize]);
    loop {
        match read_full(&mut source, &mut extent)? {
            0 => return Ok(digester.finish()),
            length => digester.add(&extent[..length]),
        }
    }
}

/// Fills a buffer, or reads to the end.
fn read_full(source: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match source.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

impl Namespace {
    /// See [`Publisher::upload`](super::Publisher::upload).
    pub(super) async fn upload(
        &self,
        path: &str,
        content: Content,
        known: Option<&Tree>,
        options: &UploadOptions,
        garbage: &Garbage,
    ) -> Result<File> {
        layout::check_path(path)?;
        // Pages begin at extents.
        let page_bytes = options.page_bytes.next_multiple_of(EXTENT_BYTES as u32);
        let (mode, mtime_ms) = match &content {
            Content::Bytes(_) => (None, None),
            Content::File(local) => attributes(local).map_err(Error::local(local))?,
        };
        let (content, digested) = read(content, page_bytes).await?;
        let Digested { size, hash, pages, extents } = digested;
        if let Some(same) = known.and_then(|tree| tree.file(path)).filter(|file| file.hash == hash) {
            // The time stays while the content does: a copy of a directory has others, and is no change.
            return Ok(File { mode: mode.or(same.mode), ..same.clone() });
        }
        let put =
            async |usual: String| self.put_content(&usual, &content, size, &extents, options, garbage).await;
        let (key, etag) = match put(layout::file_key(self.name(), path, &hash)).await {
            // In a directory, an object of another program has the name of the folder.
            Err(error) if is_below_object(&error) => put(layout::root_key(self.name(), &hash)).await?,
            put => put?,
        };
        let file = self.file_at(path, key, etag, Digested { size, hash, pages, extents }).await?;
        Ok(File { mode, mtime_ms, ..file })
    }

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
        let (etag, mut pieces) = (found.meta.e_tag.clone(), found.into_stream());
        let mut digester = Digester::new(options.page_bytes.next_multiple_of(EXTENT_BYTES as u32));
        let mut received = BytesMut::new();
        while let Some(piece) = pieces.try_next().await.map_err(Error::store(key))? {
            received.extend_from_slice(&piece);
            while received.len() >= EXTENT_BYTES as usize {
                digester.add(&received.split_to(EXTENT_BYTES as usize));
            }
        }
        if !received.is_empty() {
            digester.add(&received);
        }
        self.file_at(path, key.to_string(), etag, digester.finish()).await
    }

    /// A file whose bytes are in the store. The checksums of its extents are put beside them.
    async fn file_at(
        &self,
        path: &str,
        key: String,
        etag: Option<String>,
        digested: Digested,
    ) -> Result<File> {
        let Digested { size, hash, pages, extents } = digested;
        let has_checksums = extents.len() > 1;
        if has_checksums {
            let checksums: Vec<u8> = extents.iter().flat_map(|checksum| checksum.to_le_bytes()).collect();
            let key = layout::checksums_key(&key);
            let put = self.store().put(&object(&key), checksums.into()).await;
            put.map_err(Error::store(&key))?;
        }
        Ok(File {
            path: path.into(),
            size,
            hash,
            pages: pages.into(),
            key: (key != layout::file_key(self.name(), path, &hash)).then(|| key.into()),
            has_checksums,
            etag: etag.map(Into::into),
            mode: None,
            mtime_ms: None,
        })
    }

    /// Puts the bytes under their usual key. If there is an object already, no present version names it. A young one is what an
    /// interrupted publisher has left. An older one may be removed at any moment: then the next name is taken.
    async fn put_content(
        &self,
        usual: &str,
        content: &Content,
        size: u64,
        extents: &[u32],
        options: &UploadOptions,
        garbage: &Garbage,
    ) -> Result<(String, Option<String>)> {
        let is_young = |found: &ObjectMeta| {
            let age_ms = jiff::Timestamp::now().as_millisecond() - found.last_modified.timestamp_millis();
            found.size == size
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
                    return self.put_parts(&key, file, size, extents).await.map(|etag| (key, etag));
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

    /// Uploads a large file in parts. They must have the checksums that were computed before.
    async fn put_parts(&self, key: &str, path: &Path, size: u64, extents: &[u32]) -> Result<Option<String>> {
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX)).next_multiple_of(EXTENT_BYTES);
        let upload = self.store().put_multipart(&object(key)).await.map_err(Error::store(key))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, part_bytes as usize);
        let file = Arc::new(std::fs::File::open(path).map_err(Error::local(path))?);
        let changed = || Error::Changed(path.display().to_string());
        for expected in extents.chunks((part_bytes / EXTENT_BYTES) as usize) {
            let file = Arc::clone(&file);
            let read = blocking(move || {
                let mut part = vec![0; part_bytes as usize];
                let length = read_full(&mut &*file, &mut part)?;
                part.truncate(length);
                let checksums: Vec<u32> = part.chunks(EXTENT_BYTES as usize).map(crc32c).collect();
                io::Result::Ok((part, checksums))
            });
            let sent = match read.await {
                Ok((part, checksums)) if checksums == expected => {
                    upload.put(part.into());
                    upload.wait_for_capacity(PARTS_AT_ONCE).await.map_err(Error::store(key))
                }
                Ok(_) => Err(changed()),
                Err(error) => Err(Error::local(path)(error)),
            };
            if let Err(error) = sent {
                // Else the store keeps the parts, and somebody pays for them.
                let _gone_anyway = upload.abort().await;
                return Err(error);
            }
        }
        Ok(upload.finish().await.map_err(Error::store(key))?.e_tag)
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

/// Permissions, and the time of the last change.
fn attributes(path: &Path) -> io::Result<(Option<u32>, Option<i64>)> {
    let about = std::fs::metadata(path)?;
    let changed_ms = about.mtime() * 1000 + about.mtime_nsec() / 1_000_000;
    Ok((Some(about.mode() & 0o777), Some(changed_ms)))
}

/// Reads and digests the bytes. A file that is not large is in memory then, so that it can change meanwhile.
async fn read(content: Content, page_bytes: u32) -> Result<(Content, Digested)> {
    let path = match content {
        Content::Bytes(bytes) => {
            let digested = blocking({
                let bytes = bytes.clone();
                move || digest(&bytes[..], page_bytes).expect("memory can be read")
            });
            return Ok((Content::Bytes(bytes), digested.await));
        }
        Content::File(path) => path,
    };
    let opened = path.clone();
    let read = blocking(move || {
        let mut file = std::fs::File::open(&opened)?;
        if file.metadata()?.len() > PART_BYTES {
            return Ok((Content::File(opened), digest(file, page_bytes)?));
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let digested = digest(&bytes[..], page_bytes)?;
        io::Result::Ok((Content::Bytes(bytes.into()), digested))
    });
    read.await.map_err(Error::local(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_of_extents_make_those_of_pages() {
        let bytes: Vec<u8> = (0..300_000u32).map(|at| (at * 7 / 3) as u8).collect();
        let digested = digest(&bytes[..], 128 << 10).unwrap();
        assert_eq!((digested.size, digested.pages.len(), digested.extents.len()), (300_000, 3, 5));
        for page in &digested.pages {
            assert_eq!(page.crc32c, crc32c(&bytes[page.start as usize..page.end() as usize]));
        }
        assert_eq!(digested.hash.0, FileHash::of(&bytes).0);
        assert_eq!(digest(&b""[..], 1 << 20).unwrap().pages, []);
    }
}
