//! A namespace in its store: HEAD and manifests, as they are there.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload, PutResult, UpdateVersion,
};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::layout::{self, FileHash, Version};
use crate::manifest::{Annex, File, Manifest, Tree};
use crate::retries::Retries;
use crate::silence::{SILENCE_MAX, unless_silent};
use crate::store::{Account, Exactly, Pieces, S3Options};

/// A namespace in a store. It need not exist yet.
#[derive(Clone, Debug)]
pub struct Namespace {
    store: Arc<dyn ObjectStore>,
    name: Arc<str>,
    /// Where the objects are that its versions have adopted.
    account: Arc<Account>,
}

/// What HEAD says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The present version.
    pub version: Version,
    /// What the store calls this HEAD: who replaces it names it.
    pub seen: UpdateVersion,
    /// When it was written, in milliseconds since 1970.
    pub written_ms: i64,
}

/// A key whose parts were checked.
pub(crate) fn object(key: &str) -> Path {
    Path::parse(key).unwrap_or_else(|error| unreachable!("{key}: names are checked before: {error}"))
}

impl Namespace {
    /// The namespace of this name.
    ///
    /// # Errors
    /// If that cannot be the name of one.
    pub fn new(store: Arc<dyn ObjectStore>, name: &str) -> Result<Namespace> {
        layout::check_namespace(name)?;
        Ok(Namespace { store, name: name.into(), account: Arc::default() })
    }

    /// Reaches adopted objects with the server, region and keys of these options, and not with those of the environment.
    #[must_use]
    pub fn with_buckets(self, options: &S3Options) -> Namespace {
        let account = Arc::<Account>::default();
        account.set(options);
        self.with_account(account)
    }

    pub(crate) fn with_account(self, account: Arc<Account>) -> Namespace {
        Namespace { account, ..self }
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// Where it is.
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// The same namespace in another store.
    pub(crate) fn in_store(&self, store: Arc<dyn ObjectStore>) -> Namespace {
        Namespace { store, ..self.clone() }
    }

    /// A whole object. `None` if there is none.
    pub(crate) fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<(ObjectMeta, Bytes)>>> {
        Box::pin(async move {
            let found = match unless_silent(key, self.store.get(&object(key))).await? {
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                found => found.map_err(Error::store(key))?,
            };
            let (meta, mut bytes) = (found.meta.clone(), BytesMut::with_capacity(found.meta.size as usize));
            let mut pieces = found.into_stream();
            while let Some(piece) =
                timeout(SILENCE_MAX, pieces.next()).await.map_err(|_| Error::silent(key))?
            {
                bytes.extend_from_slice(&piece.map_err(Error::store(key))?);
            }
            Ok(Some((meta, bytes.freeze())))
        })
    }

    /// Puts an object if a condition holds; `None` if not. If a connection breaks, nobody knows what became of the request, and it is
    /// sent again. So the object that a condition forbids may be this one.
    pub(crate) async fn put_if(
        &self,
        key: &str,
        payload: PutPayload,
        mode: PutMode,
    ) -> Result<Option<PutResult>> {
        let path = object(key);
        let put = || async {
            match self.store.put_opts(&path, payload.clone(), mode.clone().into()).await {
                Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                    Ok(None)
                }
                put => put.map(Some).map_err(Error::store(key)),
            }
        };
        Retries::default().run(put).await
    }

    /// What HEAD says now. `None` if nothing was ever published.
    ///
    /// # Errors
    /// If the store does not answer, or HEAD names no version.
    pub async fn head(&self) -> Result<Option<Head>> {
        let Some((meta, bytes)) = self.get(&layout::manifest_head_key(&self.name)).await? else {
            return Ok(None);
        };
        Ok(Some(Head {
            version: String::from_utf8_lossy(&bytes).parse()?,
            seen: UpdateVersion { e_tag: meta.e_tag, version: meta.version },
            written_ms: meta.last_modified.timestamp_millis(),
        }))
    }

    /// The manifest of a version.
    ///
    /// # Errors
    /// If there is none, or readers could not rely on it.
    pub async fn manifest(&self, version: Version) -> Result<Arc<Manifest>> {
        let ((manifest, _), _) = self.stored_manifest(version).await?;
        Ok(Arc::new(manifest))
    }

    /// The same, and its bytes.
    fn stored_manifest(&self, version: Version) -> BoxFuture<'_, Result<((Manifest, Annex), Bytes)>> {
        Box::pin(async move {
            let key = layout::manifest_version_key(&self.name, version);
            let found = self.get(&key).await?;
            let (_, bytes) =
                found.ok_or_else(|| Error::NotFound(format!("version {version} of {}", self.name)))?;
            let (name, stored) = (Arc::clone(&self.name), bytes.clone());
            // A large one takes some tenths of a second.
            let decoded = blocking(move || Manifest::decode_with_annex(&name, version, &bytes)).await;
            decoded.map(|manifest| (manifest, stored)).map_err(|fault| Error::Manifest { key, fault })
        })
    }

    /// Asks for the bytes of a file, or for a range of them. They are not verified yet.
    pub(crate) fn bytes_of<'a>(
        &'a self,
        file: &'a File,
        range: Option<Range<u64>>,
    ) -> BoxFuture<'a, Result<Pieces>> {
        Box::pin(async move {
            let key = file.key_in(&self.name);
            let Some(adopted) = file.adopted() else {
                let options = GetOptions { range: range.map(Into::into), ..Default::default() };
                let found = self.store.get_opts(&object(&key), options).await.map_err(Error::store(&key))?;
                return Ok(found.into_stream().map_err(move |error| Error::store(&key)(error)).boxed());
            };
            if file.size == 0 {
                return Ok(futures_util::stream::empty().boxed());
            }
            // The ETag also shows that the publisher could see the object, which may be in any bucket that the reader's keys open.
            let (etag, version) = (file.etag.as_deref().unwrap_or_default(), adopted.version.as_deref());
            let wanted = Exactly { key: &adopted.key, etag, size: file.size, version };
            let (bucket, range) = (self.account.bucket(&adopted.bucket)?, range.unwrap_or(0..file.size));
            let mut found = bucket.get(wanted, range.clone()).await;
            if version.is_none() && matches!(found, Err(Error::Replaced(_))) {
                // The version of an object that was there before the bucket kept any.
                found = bucket.get(Exactly { version: Some("null"), ..wanted }, range).await;
            }
            match found {
                Err(Error::Replaced(_)) => {
                    let source = "it was replaced or deleted since it was adopted".into();
                    Err(Error::store(&file.path)(object_store::Error::NotFound { path: key, source }))
                }
                found => found,
            }
        })
    }

    /// A range of the object with the checksums of a file's extents. It is empty if there is none.
    pub(crate) async fn checksums_of(&self, file: &File, range: Range<u64>) -> Result<Bytes> {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};

        for key in file.checksums_keys_in(&self.name) {
            match self.store.get_range(&object(&key), range.clone()).await {
                Ok(found) => return Ok(found),
                // Who may not list a bucket is refused what is not there.
                Err(NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. }) => {}
                // A range beyond the end of an object that was cut has no error of its own.
                Err(error) => match self.store.head(&object(&key)).await {
                    Ok(about) if about.size <= range.start => {}
                    _ => return Err(Error::store(&key)(error)),
                },
            }
        }
        Ok(Bytes::new())
    }

    /// Checks that the store has the bytes of a file. They are read only if the store calls them something else than when they were sent.
    ///
    /// # Errors
    /// If they are gone or others ([`Error::is_damage`]), or the store does not answer.
    pub async fn check(&self, file: &File) -> Result<()> {
        if file.adopted().is_some() {
            return self.bytes_of(file, Some(0..1)).await.map(drop);
        }
        let key = file.key_in(&self.name);
        let found = unless_silent(&key, self.store.head(&object(&key))).await?.map_err(Error::store(&key))?;
        if found.size != file.size {
            let page = file.page_at(found.size).map_or(file.pages.len(), |(page, _)| page);
            return Err(Error::Damaged { path: file.path.to_string(), page });
        }
        match found.e_tag.is_some() && found.e_tag.as_deref() == file.etag.as_deref() {
            true => Ok(()),
            false => self.read_back(file).await.map(drop),
        }
    }

    /// Reads a file of a version from the store, past all caches, and returns the hash of its bytes.
    ///
    /// # Errors
    /// If they are not there, or a page is not as it was published.
    pub async fn read_back(&self, file: &File) -> Result<FileHash> {
        let key = file.key_in(&self.name);
        let mut pieces = unless_silent(&key, self.bytes_of(file, None)).await??;
        let (mut sha, mut rest) = (Sha256::new(), Bytes::new());
        for (page, about) in file.pages.iter().enumerate() {
            let (mut checksum, mut missing) = (new_checksum(), about.len as usize);
            while missing > 0 {
                if rest.is_empty() {
                    let next = timeout(SILENCE_MAX, pieces.next()).await.map_err(|_| Error::silent(&key))?;
                    rest = next.ok_or_else(|| Error::cut_short(&key))??;
                }
                let part = rest.split_to(missing.min(rest.len()));
                checksum.update(&part);
                sha.update(&part);
                missing -= part.len();
            }
            if checksum.finalize() as u32 != about.crc32c {
                return Err(Error::Damaged { path: file.path.to_string(), page });
            }
        }
        Ok(FileHash(sha.finalize().into()))
    }

    /// All files of a version.
    ///
    /// # Errors
    /// As for [`Namespace::manifest`], also for that of its parent.
    pub async fn tree(&self, version: Version) -> Result<Tree> {
        Ok(self.tree_beside(version, &[]).await?.0)
    }

    /// The same, for who knows some complete versions already: many versions have the same parent. Also returns the manifests that were
    /// fetched, the parent first.
    pub(crate) async fn tree_beside(
        &self,
        version: Version,
        known: &[Tree],
    ) -> Result<(Tree, Vec<(Version, Bytes)>)> {
        let (own, bytes) = self.stored_manifest(version).await?;
        let mut fetched = vec![(version, bytes)];
        let Manifest { parent, namespace_id, .. } = &own.0;
        let is_known = |known: &&Tree| {
            let is_same_namespace = namespace_id.is_some() && known.manifest().namespace_id == *namespace_id;
            *parent == Some(known.manifest().version) && is_same_namespace
        };
        let unfit = |fault| Error::Manifest { key: layout::manifest_version_key(&self.name, version), fault };
        let parent = match (*parent, known.iter().find(is_known)) {
            (None, _) => None,
            (_, Some(known)) => Some(known.clone()),
            (Some(parent), None) => {
                let (manifest, bytes) = self.stored_manifest(parent).await?;
                fetched.insert(0, (parent, bytes));
                Some(Tree::stored(manifest, None).map_err(unfit)?)
            }
        };
        Ok((Tree::stored(own, parent).map_err(unfit)?, fetched))
    }

    /// The same for who has seen a version last, with the hash of its manifest. Decoding takes much memory, so it is
    /// spared if the bytes are the same.
    pub(crate) async fn tree_after(
        &self,
        version: Version,
        last: Option<(Tree, FileHash)>,
    ) -> Result<(Tree, FileHash)> {
        if let Some((tree, hash)) = last.as_ref().filter(|(tree, _)| tree.manifest().version == version)
            && let Some((_, bytes)) = self.get(&layout::manifest_version_key(&self.name, version)).await?
            && FileHash::of(&bytes) == *hash
        {
            return Ok((tree.clone(), *hash));
        }
        let (tree, fetched) =
            self.tree_beside(version, last.map(|(tree, _)| tree.of_complete()).as_slice()).await?;
        Ok((tree, FileHash::of(fetched.last().map_or(&[], |(_, own)| own))))
    }
}

/// The namespaces in a store, by name.
///
/// # Errors
/// If the store does not answer.
pub async fn namespaces(store: &dyn ObjectStore) -> Result<Vec<String>> {
    let key = "namespaces";
    let listed = store.list_with_delimiter(Some(&object(key))).await.map_err(Error::store(key))?;
    let name = |path: &Path| path.filename().map(str::to_string);
    Ok(listed.common_prefixes.iter().filter_map(name).collect())
}

/// Out of line, or each crate that awaits the caller compiles its own copy of `crc_fast`.
#[inline(never)]
fn new_checksum() -> Digest {
    Digest::new(CrcAlgorithm::Crc32Iscsi)
}
