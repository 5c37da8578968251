//! A directory as a store: the embedded default.
//!
//! `LocalFileSystem` does most of it. It lacks the conditional update by which a new version is published, and its ETags are made
//! of inode, time and length: after two swaps within one tick of the file system's clock they are the same again. So a small
//! object has a hash of its bytes as ETag, and an update compares it under a lock.

use std::fmt;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::large_file;
use crate::chance::blocking;
use crate::layout::{FileHash, is_of_file};

/// Whoever updates an object holds a lock on this file. It stays, so that all lock the same one.
const LOCK: &str = ".seekfs-lock";
/// Longer objects are never updated.
const SMALL_BYTES: u64 = 4 << 10;

/// What is read of a file at once.
const PIECE_BYTES: u64 = 512 << 10;

const STORE: &str = "directory";
const DESCRIPTION: &str = "the directory ";

/// A store in a directory of this machine. The directory is never created: one that is missing is a store that is away.
pub struct Directory {
    root: PathBuf,
    files: OnceLock<LocalFileSystem>,
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directory({})", self.root.display())
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{DESCRIPTION}{}", self.root.display())
    }
}

fn etag_of(bytes: &[u8]) -> String {
    FileHash::of(bytes).to_string()[..32].to_string()
}

impl Directory {
    /// A store in this directory, which may appear later.
    pub fn new(root: impl Into<PathBuf>) -> Directory {
        Directory { root: root.into(), files: OnceLock::new() }
    }

    /// The trait has no way to ask for a store's type.
    pub(crate) fn is_type_of(store: &dyn ObjectStore) -> bool {
        store.to_string().starts_with(DESCRIPTION)
    }

    fn away(&self) -> Error {
        Error::Generic { store: STORE, source: format!("{self} is not there").into() }
    }

    fn files(&self) -> Result<&LocalFileSystem> {
        if !self.root.is_dir() {
            return Err(self.away());
        }
        if let Some(files) = self.files.get() {
            return Ok(files);
        }
        // What is published must be there after a power failure: others delete their own copy.
        let files = LocalFileSystem::new_with_prefix(&self.root)?.with_fsync(true);
        Ok(self.files.get_or_init(|| files))
    }

    /// Removes what writers have left in a folder that were killed: files that no list of objects shows. Returns how many there were.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn remove_unfinished(&self, folder: &str, older_than: Duration) -> std::io::Result<u64> {
        let is_unfinished = |path: &std::path::Path| {
            let path = path.strip_prefix(&self.root).unwrap_or(path).to_string_lossy();
            let Some((object, number)) = path.rsplit_once('#') else { return false };
            // Other programs have files there, too.
            let is_ours = !object.contains("/files/") || is_of_file(&Path::from(object));
            is_ours && number.parse::<u32>().is_ok()
        };
        let (mut dirs, mut removed) = (vec![self.root.join(folder)], 0);
        // Others write and remove meanwhile.
        let is_gone = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        while let Some(dir) = dirs.pop() {
            let entries = match std::fs::read_dir(dir) {
                Err(error) if is_gone(&error) && !dirs.is_empty() => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let about = match entry.metadata() {
                    Err(error) if is_gone(&error) => continue,
                    about => about?,
                };
                if about.is_dir() {
                    dirs.push(entry.path());
                } else if is_unfinished(&entry.path())
                    && about.modified()?.elapsed().is_ok_and(|age| age >= older_than)
                {
                    match std::fs::remove_file(entry.path()) {
                        Err(error) if is_gone(&error) => {}
                        done => {
                            done?;
                            removed += 1;
                        }
                    }
                }
            }
        }
        Ok(removed)
    }

    /// The bytes of an object that may be updated. `None` if it is too long for that.
    async fn small(&self, found: &mut GetResult) -> Result<Option<Bytes>> {
        if found.meta.size > SMALL_BYTES {
            return Ok(None);
        }
        let whole = GetResult {
            payload: std::mem::replace(&mut found.payload, GetResultPayload::Stream(stream::empty().boxed())),
            meta: found.meta.clone(),
            range: 0..found.meta.size,
            attributes: Default::default(),
            extensions: Default::default(),
        };
        whole.bytes().await.map(Some)
    }

    async fn put_large(&self, location: &Path, payload: PutPayload, mode: PutMode) -> Result<PutResult> {
        let (path, depth) = (self.files()?.path_to_filesystem(location)?, location.parts().count());
        let written = blocking(move || large_file::write(&path, depth, &payload, &mode)).await;
        let failed = |error: std::io::Error| {
            let source = std::io::Error::new(error.kind(), format!("could not write {location}: {error}"));
            Error::Generic { store: STORE, source: source.into() }
        };
        if !written.map_err(failed)? {
            return Err(Error::AlreadyExists {
                path: location.to_string(),
                source: "the file exists".into(),
            });
        }
        Ok(PutResult {
            e_tag: self.head(location).await?.e_tag,
            version: None,
            extensions: Default::default(),
        })
    }

    /// Replaces an object if it still is what the caller has seen.
    async fn update(
        &self,
        location: &Path,
        payload: PutPayload,
        expected: Option<String>,
    ) -> Result<PutResult> {
        let lock = self.root.join(LOCK);
        let locked = tokio::task::spawn_blocking(move || {
            let file = File::options().create(true).truncate(false).write(true).open(lock)?;
            // A process that dies lets it go.
            file.lock()?;
            std::io::Result::Ok(file)
        });
        let locked = locked.await.map_err(|source| Error::JoinError { source })?;
        let _locked = locked.map_err(|source| Error::Generic { store: STORE, source: source.into() })?;
        let changed = |found: &str| Error::Precondition {
            path: location.to_string(),
            source: format!("it is {found}, not {expected:?}").into(),
        };
        match self.head(location).await {
            Ok(meta) if meta.e_tag == expected => {}
            Ok(meta) => return Err(changed(meta.e_tag.as_deref().unwrap_or("unknown"))),
            Err(Error::NotFound { .. }) => return Err(changed("gone")),
            Err(error) => return Err(error),
        }
        self.put_opts(location, payload, PutMode::Overwrite.into()).await
    }
}

/// A part of a file. `LocalFileSystem` itself reads 8 KiB at a time, each on another thread.
fn pieces_of(file: File, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
    let file = Arc::new(file);
    stream::try_unfold(range, move |Range { start, end }| {
        let file = Arc::clone(&file);
        async move {
            if start >= end {
                return Ok(None);
            }
            let next = end.min(start + PIECE_BYTES);
            let read = blocking(move || {
                let mut piece = vec![0; (next - start) as usize];
                file.read_exact_at(&mut piece, start).map(|()| piece)
            });
            let piece =
                read.await.map_err(|source| Error::Generic { store: STORE, source: source.into() })?;
            Ok(Some((Bytes::from(piece), next..end)))
        }
    })
    .boxed()
}

#[async_trait::async_trait]
impl ObjectStore for Directory {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if let PutMode::Update(seen) = options.mode {
            return self.update(location, payload, seen.e_tag).await;
        }
        if payload.content_length() >= large_file::BYTES_MIN && options.attributes.is_empty() {
            return self.put_large(location, payload, options.mode).await;
        }
        let bytes = (payload.content_length() as u64 <= SMALL_BYTES).then(|| payload.clone());
        let put = self.files()?.put_opts(location, payload, options).await?;
        let own_etag = bytes.map(|payload| etag_of(&Bytes::from(payload)));
        Ok(PutResult { e_tag: own_etag.or(put.e_tag), ..put })
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.files()?.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let mut found = match self.files()?.get_opts(location, GetOptions::default()).await {
            // The directory may have gone between the two calls.
            Err(Error::NotFound { .. }) if !self.root.is_dir() => return Err(self.away()),
            found => found?,
        };
        let small = self.small(&mut found).await?;
        if let Some(bytes) = &small {
            found.meta.e_tag = Some(etag_of(bytes));
        }
        options.check_preconditions(&found.meta)?;
        if let Some(range) = &options.range {
            let range = range.as_range(found.meta.size);
            found.range = range.map_err(|error| Error::Generic { store: STORE, source: error.into() })?;
        }
        let payload = match (small, found.payload) {
            (Some(bytes), _) => {
                let part = bytes.slice(found.range.start as usize..found.range.end as usize);
                GetResultPayload::Stream(stream::iter([Ok(part)]).boxed())
            }
            (None, GetResultPayload::File(file, _)) => {
                GetResultPayload::Stream(pieces_of(file, found.range.clone()))
            }
            (None, payload) => payload,
        };
        Ok(GetResult { payload, ..found })
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.files()?.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        match self.files() {
            Ok(files) => files.delete_stream(locations),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.files() {
            Ok(files) => files.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.files()?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.files()?.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use object_store::UpdateVersion;

    use super::*;

    fn head() -> Path {
        Path::from("namespaces/ns/HEAD")
    }

    async fn swap(store: &Directory, seen: &Option<String>, text: String) -> Result<PutResult> {
        let mode = PutMode::Update(UpdateVersion { e_tag: seen.clone(), version: None });
        store.put_opts(&head(), text.into(), mode.into()).await
    }

    #[tokio::test]
    async fn a_large_object_is_published_whole_or_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (store, folder) = (Directory::new(dir.path()), dir.path().join("namespaces/ns"));
        let large =
            |byte: u8| PutPayload::from_iter([Bytes::from("odd"), vec![byte; large_file::BYTES_MIN].into()]);
        let holds = |byte| std::fs::read(folder.join("HEAD")).unwrap() == Bytes::from(large(byte));
        store.put_opts(&head(), large(1), PutMode::Create.into()).await.unwrap();
        std::fs::write(folder.join("HEAD#1"), "of another writer").unwrap();
        let again = store.put_opts(&head(), large(2), PutMode::Create.into()).await;
        assert!(matches!(again, Err(Error::AlreadyExists { .. })) && holds(1));
        let put = store.put(&head(), large(3)).await.unwrap();
        assert!(holds(3));
        assert_eq!(put.e_tag, store.head(&head()).await.unwrap().e_tag);
        let over_a_folder = store.put(&Path::from("namespaces/ns"), large(4)).await;
        assert!(matches!(over_a_folder, Err(Error::Generic { .. })));
        assert_eq!(std::fs::read(folder.join("HEAD#1")).unwrap(), b"of another writer");
        assert_eq!(store.remove_unfinished("namespaces", Duration::ZERO).unwrap(), 1);
    }

    #[tokio::test]
    async fn only_one_of_many_swaps_wins_and_none_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Directory::new(dir.path()));
        assert!(matches!(swap(&store, &None, "v-1".to_string()).await, Err(Error::Precondition { .. })));
        store.put_opts(&head(), "0".into(), PutMode::Create.into()).await.unwrap();
        let again = store.put_opts(&head(), "0".into(), PutMode::Create.into()).await;
        assert!(matches!(again, Err(Error::AlreadyExists { .. })));
        let writers = (0..8).map(|_| {
            let store = Arc::clone(&store);
            tokio::spawn(async move {
                let mut won = 0;
                while won < 20 {
                    let seen = store.get(&head()).await.unwrap();
                    let etag = seen.meta.e_tag.clone();
                    let number: u64 =
                        String::from_utf8(seen.bytes().await.unwrap().to_vec()).unwrap().parse().unwrap();
                    match swap(&store, &etag, (number + 1).to_string()).await {
                        Ok(_) => won += 1,
                        Err(Error::Precondition { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            })
        });
        for writer in writers.collect::<Vec<_>>() {
            writer.await.unwrap();
        }
        assert_eq!(store.get(&head()).await.unwrap().bytes().await.unwrap(), "160");
    }

    #[tokio::test]
    async fn a_missing_directory_is_a_store_that_is_away_and_is_not_made() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("objects");
        let store = Directory::new(&root);
        let expect_away = async || {
            let error = store.get(&head()).await.map(drop).unwrap_err().to_string();
            assert!(error.contains("is not there"), "{error}");
            assert!(store.put(&head(), "1".into()).await.is_err());
            assert!(store.list(None).next().await.unwrap().is_err());
            assert!(!root.exists());
        };
        expect_away().await;
        std::fs::create_dir(&root).unwrap();
        store.put(&head(), "1".into()).await.unwrap();
        assert!(matches!(store.get(&Path::from("none")).await, Err(Error::NotFound { .. })));
        std::fs::remove_dir_all(&root).unwrap();
        expect_away().await;
    }

    #[tokio::test]
    async fn parts_and_conditions_work_for_small_and_large_objects() {
        let dir = tempfile::tempdir().unwrap();
        let store = Directory::new(dir.path());
        for length in [10, 100_000] {
            let bytes: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let put = store.put(&head(), bytes.clone().into()).await.unwrap();
            assert_eq!(store.get_range(&head(), 3..7).await.unwrap(), bytes[3..7]);
            let options = |etag: Option<String>| GetOptions { if_match: etag, ..GetOptions::default() };
            let found = store.get_opts(&head(), options(put.e_tag)).await.unwrap();
            assert_eq!(found.bytes().await.unwrap(), bytes);
            let other = store.get_opts(&head(), options(Some("other".to_string()))).await;
            assert!(matches!(other, Err(Error::Precondition { .. })));
        }
    }
}
