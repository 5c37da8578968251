//! Large files go up in parts. A store bills the parts of an upload until it is completed or aborted.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use object_store::{MultipartUpload, ObjectStoreExt};
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::task::JoinSet;

use super::digest::Digested;
use super::local::PART_BYTES;
use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::manifest::{EXTENT_BYTES, crc32c};
use crate::namespace::{Namespace, object};

/// Parts grow beyond [`PART_BYTES`] if there would be more.
const PARTS_MAX: u64 = 9000;
/// Parts of one file that are on their way while the next one is read.
const PARTS_AT_ONCE: usize = 3;

/// The multipart uploads of a publisher. Each holds the lock for reading until it is completed or aborted.
#[derive(Default)]
pub(super) struct Multiparts(Arc<RwLock<()>>);

/// An upload that is aborted on drop.
struct Unfinished(Option<(Box<dyn MultipartUpload>, OwnedRwLockReadGuard<()>)>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let (Some((mut upload, open)), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move {
                if let Err(error) = upload.abort().await.map_err(Error::store("a multipart upload")) {
                    tracing::warn!("{error}; `lsfs seekfs gc` will abort it");
                }
                drop(open);
            });
        }
    }
}

impl Multiparts {
    /// Returns when none is open any more.
    pub(super) async fn settle(&self) {
        drop(self.0.write().await);
    }

    /// Uploads a file, which must still have the checksums that were computed before. Returns the ETag.
    pub(super) async fn put(
        &self,
        namespace: &Namespace,
        key: &str,
        path: &Path,
        digested: &Digested,
    ) -> Result<Option<String>> {
        let (size, file) = (digested.size, Arc::new(std::fs::File::open(path).map_err(Error::local(path))?));
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX)).next_multiple_of(EXTENT_BYTES);
        let (store, location, open) =
            (Arc::clone(namespace.store()), object(key), Arc::clone(&self.0).read_owned().await);
        // A task of its own: if the caller stops now, the upload must still be heard of to be aborted.
        let begun =
            tokio::spawn(async move { Ok(Unfinished(Some((store.put_multipart(&location).await?, open)))) });
        let mut unfinished = joined(key, begun.await)?;
        let (upload, _) = unfinished.0.as_mut().expect("it has just begun");
        let mut sending = JoinSet::new();
        let expected = digested.extents.chunks((part_bytes / EXTENT_BYTES) as usize);
        for (start, expected) in (0..size).step_by(part_bytes as usize).zip(expected) {
            let file = Arc::clone(&file);
            let read = blocking(move || {
                let mut part = vec![0; part_bytes.min(size - start) as usize];
                file.read_exact_at(&mut part, start)?;
                let checksums: Vec<u32> = part.chunks(EXTENT_BYTES as usize).map(crc32c).collect();
                std::io::Result::Ok((part, checksums))
            });
            match read.await {
                Ok((part, checksums)) if checksums == expected => {
                    drop(sending.spawn(upload.put_part(part.into())))
                }
                Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
                    return Err(Error::local(path)(error));
                }
                _ => return Err(Error::Changed(path.display().to_string())),
            }
            let left = if start + part_bytes < size { PARTS_AT_ONCE } else { 0 };
            while sending.len() > left
                && let Some(sent) = sending.join_next().await
            {
                joined(key, sent)?;
            }
        }
        let completed = upload.complete().await.map_err(Error::store(key))?;
        unfinished.0 = None;
        Ok(completed.e_tag)
    }
}

fn joined<T>(
    key: &str,
    task: std::result::Result<object_store::Result<T>, tokio::task::JoinError>,
) -> Result<T> {
    task.map_err(|error| Error::broken(key, error))?.map_err(Error::store(key))
}
