//! A whole tree on its way into the next version.

use std::collections::HashSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::adopt::BucketObject;
use super::changes::Changes;
use super::contents::Contents;
use super::hashes::KnownHashes;
use super::local::{Attributes, Content};
use super::publisher::Publisher;
use super::upload::UploadOptions;
use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::layout::{self, Version};
use crate::manifest::{File, Tree};

/// How the files of a new version compare with those of the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileCounts {
    /// Paths that are new.
    pub added: u64,
    /// Paths with other bytes or permissions.
    pub changed: u64,
    /// Paths that are gone.
    pub removed: u64,
    /// Paths that were staged as they were.
    pub unchanged: u64,
}

#[derive(Default)]
struct Staged {
    changes: Changes,
    counts: FileCounts,
    /// The numbers of the base's files that were staged again.
    met: HashSet<usize>,
}

/// Collects files and folders, several at a time, and publishes them as one version. Equal bytes are stored once, whatever their paths.
#[non_exhaustive]
pub struct Staging {
    publisher: Publisher,
    options: UploadOptions,
    base: Option<Tree>,
    contents: Contents,
    staged: Mutex<Staged>,
}

impl Staging {
    /// Begins with the present version. If [`UploadOptions::resume_within`] is zero, no object that is there already is relied on.
    ///
    /// # Errors
    /// If that version cannot be read.
    pub async fn begin(publisher: &Publisher, options: UploadOptions) -> Result<Staging> {
        let base = publisher.present().await?;
        let trusted = base.clone().filter(|_| !options.resume_within.is_zero());
        let contents = Contents::new(publisher.namespace().clone(), publisher.garbage(), trusted);
        Ok(Staging { publisher: publisher.clone(), options, base, contents, staged: Mutex::default() })
    }

    fn staged(&self) -> MutexGuard<'_, Staged> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn before(&self, path: &str) -> Option<&File> {
        self.base.as_ref()?.file(path)
    }

    fn stage(&self, file: Arc<File>) {
        let Staged { changes, counts, met } = &mut *self.staged();
        met.extend(self.base.as_ref().and_then(|base| base.number_of(&file.path)));
        match self.before(&file.path) {
            None => counts.added += 1,
            Some(old) if old.is_same(&file) && old.is_stored_as(&file) => return counts.unchanged += 1,
            Some(_) => counts.changed += 1,
        }
        changes.put_shared(file);
    }

    /// Stages a path whose bytes are those of a stored file.
    fn stage_as(&self, path: &str, stored: File, Attributes { mode, mtime_ms, .. }: Attributes) {
        let name = self.publisher.namespace().name();
        let key = Some(stored.key_in(name)).filter(|key| *key != layout::file_key(name, path, &stored.hash));
        // The time stays while the content does: a copy of a directory has others, and is no change.
        let mtime_ms =
            self.before(path).filter(|old| old.hash == stored.hash).map_or(mtime_ms, |old| old.mtime_ms);
        self.stage(Arc::new(File { path: path.into(), key: key.map(Into::into), mode, mtime_ms, ..stored }));
    }

    /// Adds a file of this machine. It is not read if its hash is `known` and the namespace has those bytes.
    ///
    /// # Errors
    /// If it cannot be read, keeps changing, or the store does not take it.
    pub async fn add_file(&self, path: &str, local: &Path, known: &KnownHashes) -> Result<()> {
        layout::check_path(path)?;
        let asked = local.to_path_buf();
        let attributes =
            Attributes::of(&blocking(move || asked.metadata()).await.map_err(Error::local(local))?);
        if let Some(hash) = attributes.stamp.and_then(|stamp| known.get(stamp))
            && let Some(stored) = self.contents.find(path, hash).await?
        {
            self.stage_as(path, stored, attributes);
            return Ok(());
        }
        let examined = Content::File(local.to_path_buf()).examine(self.options.page_bytes).await?;
        let (hash, attributes) = (examined.digested.hash, examined.attributes);
        let _turn = self.contents.turn(hash).await;
        match self.contents.find(path, hash).await? {
            Some(stored) => self.stage_as(path, stored, attributes),
            None => {
                let file = Arc::new(self.publisher.put(path, examined, &self.options).await?);
                self.contents.add(Arc::clone(&file));
                self.stage(file);
            }
        }
        if let Some(stamp) = attributes.stamp {
            known.insert(stamp, hash);
        }
        Ok(())
    }

    /// Adds an object of a bucket without copying it. It is not read if the present version names it already.
    ///
    /// # Errors
    /// If it cannot be read.
    pub async fn add_object(&self, path: &str, bucket: &str, object: &BucketObject) -> Result<()> {
        layout::check_path(path)?;
        let trusted = self.before(path).filter(|_| !self.options.resume_within.is_zero());
        let file = match trusted.filter(|old| object.is_named_by(bucket, old)) {
            Some(same) => same.clone(),
            None => {
                self.publisher.namespace().adopt_from(path, bucket, object, self.options.page_bytes).await?
            }
        };
        self.stage(Arc::new(file));
        Ok(())
    }

    /// Adds a folder, as in `a/b/`. It is recorded only if it is empty or has unusual permissions: its files imply all others.
    pub fn add_folder(&self, path: &str, mode: u32, is_empty: bool) {
        let is_recorded = is_empty || mode != Tree::FOLDER_MODE;
        if is_recorded || self.base.as_ref().is_some_and(|base| base.folder_mode(path) != mode) {
            self.staged().changes.folders.insert(path.into(), is_recorded.then_some(mode));
        }
    }

    /// Removes all that was not added from a folder, as in `a/b/`, or from the whole namespace if that is empty.
    pub fn remove_others(&self, folder: &str) {
        let (Some(base), Staged { changes, counts, met }) = (&self.base, &mut *self.staged()) else { return };
        for entry in base.list(folder, "", "") {
            if !base.number_of(entry.name).is_some_and(|number| met.contains(&number)) {
                changes.remove(entry.name);
                counts.removed += 1;
            }
        }
        for (path, _) in base.recorded_folders(folder).filter(|(path, _)| *path != folder) {
            changes.folders.entry(path.into()).or_insert(None);
        }
    }

    /// Makes the version, unless nothing has changed.
    ///
    /// # Errors
    /// As for [`Publisher::publish`].
    pub async fn publish(self) -> Result<(Version, FileCounts)> {
        drop(self.contents);
        let Staged { changes, counts, .. } = self.staged.into_inner().unwrap_or_else(PoisonError::into_inner);
        Ok((self.publisher.publish(changes, self.base).await?, counts))
    }
}
