//! A namespace in its store: HEAD and manifests, as they are there.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::StreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload, PutResult, UpdateVersion};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::layout::{self, FileHash, Version};
use crate::manifest::{File, Manifest, Tree};
use crate::retries::Retries;

/// A store that says nothing for this long is not waited for.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A namespace in a store. It need not exist yet.
#[derive(Clone, Debug)]
pub struct Namespace {
    store: Arc<dyn ObjectStore>,
    name: Arc<str>,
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
        Ok(Namespace { store, name: name.into() })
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
        Namespace { store, name: Arc::clone(&self.name) }
    }

    /// A whole object. `None` if there is none.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<(ObjectMeta, Bytes)>> {
        let found = timeout(SILENCE_MAX, self.store.get(&object(key))).await;
        let found = match found.map_err(|_| Error::silent(key))? {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(Error::store(key))?,
        };
        let (meta, mut bytes) = (found.meta.clone(), BytesMut::with_capacity(found.meta.size as usize));
        let mut pieces = found.into_stream();
        while let Some(piece) = timeout(SILENCE_MAX, pieces.next()).await.map_err(|_| Error::silent(key))? {
            bytes.extend_from_slice(&piece.map_err(Error::store(key))?);
        }
        Ok(Some((meta, bytes.freeze())))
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
        Ok(self.stored_manifest(version).await?.0)
    }

    /// The same, and its bytes.
    async fn stored_manifest(&self, version: Version) -> Result<(Arc<Manifest>, Bytes)> {
        let key = layout::manifest_version_key(&self.name, version);
        let found = self.get(&key).await?;
        let (_, bytes) =
            found.ok_or_else(|| Error::NotFound(format!("version {version} of {}", self.name)))?;
        let (name, stored) = (Arc::clone(&self.name), bytes.clone());
        // A large one takes some tenths of a second.
        let decoded = blocking(move || Manifest::decode(&name, version, &bytes)).await;
        decoded.map(|manifest| (Arc::new(manifest), stored)).map_err(|fault| Error::Manifest { key, fault })
    }

    /// Checks that the store has the bytes of a file. They are read only if the store calls them something else than when they were sent.
    ///
    /// # Errors
    /// If they are gone or others ([`Error::is_damage`]), or the store does not answer.
    pub async fn check(&self, file: &File) -> Result<()> {
        let key = file.key_in(&self.name);
        let found = timeout(SILENCE_MAX, self.store.head(&object(&key))).await;
        let found = found.map_err(|_| Error::silent(&key))?.map_err(Error::store(&key))?;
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
        let found =
            timeout(SILENCE_MAX, self.store.get(&object(&key))).await.map_err(|_| Error::silent(&key))?;
        let mut pieces = found.map_err(Error::store(&key))?.into_stream();
        let (mut sha, mut rest) = (Sha256::new(), Bytes::new());
        for (page, about) in file.pages.iter().enumerate() {
            let (mut checksum, mut missing) = (Digest::new(CrcAlgorithm::Crc32Iscsi), about.len as usize);
            while missing > 0 {
                if rest.is_empty() {
                    let next = timeout(SILENCE_MAX, pieces.next()).await.map_err(|_| Error::silent(&key))?;
                    rest = next.ok_or_else(|| Error::cut_short(&key))?.map_err(Error::store(&key))?;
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

    /// The same, for who knows some manifests already: many versions have the same parent. Also returns the manifests that were
    /// fetched, the parent first.
    pub(crate) async fn tree_beside(
        &self,
        version: Version,
        known: &[Arc<Manifest>],
    ) -> Result<(Tree, Vec<(Version, Bytes)>)> {
        let (own, bytes) = self.stored_manifest(version).await?;
        let mut fetched = vec![(version, bytes)];
        let is_parent = |known: &&Arc<Manifest>| {
            let is_same_namespace = own.namespace_id.is_some() && known.namespace_id == own.namespace_id;
            own.parent == Some(known.version) && is_same_namespace
        };
        let parent = match (own.parent, known.iter().find(is_parent)) {
            (None, _) => None,
            (_, Some(known)) => Some(Arc::clone(known)),
            (Some(parent), None) => {
                let (manifest, bytes) = self.stored_manifest(parent).await?;
                fetched.insert(0, (parent, bytes));
                Some(manifest)
            }
        };
        let key = || layout::manifest_version_key(&self.name, version);
        Ok((Tree::new(own, parent).map_err(|fault| Error::Manifest { key: key(), fault })?, fetched))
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
