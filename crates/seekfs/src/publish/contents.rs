//! The bytes that a namespace has already, by their hash, so that no path needs a second copy.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{Mutex as Turn, OnceCell, OwnedMutexGuard};

use super::gc::{Garbage, GcOptions};
use crate::error::{Error, Result};
use crate::layout::FileHash;
use crate::manifest::{File, Manifest, Tree};
use crate::namespace::Namespace;

/// No further manifest is searched once those before it have so many files.
const SEARCHED_FILES: usize = 50_000;

/// The files of recent manifests.
struct Recent {
    manifests: Vec<Arc<Manifest>>,
    /// The numbers of a manifest and of a file in it.
    places: HashMap<FileHash, (u32, u32)>,
}

pub(super) struct Contents {
    namespace: Namespace,
    garbage: Arc<Garbage>,
    base: Option<Tree>,
    recent: OnceCell<Recent>,
    uploaded: Mutex<HashMap<FileHash, Arc<File>>>,
    turns: Mutex<HashMap<FileHash, Weak<Turn<()>>>>,
}

impl Contents {
    /// Without a `base`, only what is uploaded from now on is found.
    pub(super) fn new(namespace: Namespace, garbage: Arc<Garbage>, base: Option<Tree>) -> Contents {
        Contents {
            namespace,
            garbage,
            base,
            recent: OnceCell::new(),
            uploaded: Mutex::default(),
            turns: Mutex::default(),
        }
    }

    /// Of those that bring the same bytes at the same time, one uploads them and the others wait.
    pub(super) async fn turn(&self, hash: FileHash) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = turns.get(&hash).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(hash, Arc::downgrade(&turn));
            turn
        };
        turn.lock_owned().await
    }

    pub(super) fn add(&self, file: Arc<File>) {
        self.uploaded.lock().unwrap_or_else(PoisonError::into_inner).insert(file.hash, file);
    }

    /// A file with these bytes: the one at this path if it has them, or any other.
    pub(super) async fn find(&self, path: &str, hash: FileHash) -> Result<Option<File>> {
        let name = self.namespace.name();
        let here = self.base.as_ref().and_then(|base| base.file(path));
        if let Some(same) = here.filter(|file| file.hash == hash && file.adopted().is_none()) {
            return Ok(Some(same.clone()));
        }
        if let Some(new) = self.uploaded.lock().unwrap_or_else(PoisonError::into_inner).get(&hash) {
            return Ok(Some(File::clone(new)));
        }
        let Some(base) = &self.base else { return Ok(None) };
        let Recent { manifests, places } = self.recent.get_or_try_init(|| self.search(base)).await?;
        let found =
            places.get(&hash).map(|(manifest, file)| &manifests[*manifest as usize].files[*file as usize]);
        let Some(file) = found.filter(|file| !self.garbage.keys.contains(&file.key_in(name))) else {
            return Ok(None);
        };
        if base.file(&file.path) == Some(file) {
            return Ok(Some(file.clone()));
        }
        // It may have been removed from the version because it was damaged.
        match self.namespace.check(file).await {
            Err(error) if error.is_damage() => Ok(None),
            checked => checked.map(|()| Some(file.clone())),
        }
    }

    async fn search(&self, base: &Tree) -> Result<Recent> {
        let (mut manifests, complete) = (vec![Arc::clone(base.manifest())], base.complete());
        while let Some(version) = manifests.last().and_then(|last| last.follows)
            && manifests.len() <= GcOptions::default().versions
            && manifests.iter().map(|manifest| manifest.files.len()).sum::<usize>() < SEARCHED_FILES
        {
            if version == complete.version {
                manifests.push(Arc::clone(complete));
                continue;
            }
            match self.namespace.manifest(version).await {
                Err(Error::NotFound(_) | Error::Manifest { .. }) => break,
                manifest => manifests.push(manifest?),
            }
        }
        if manifests.iter().all(|manifest| manifest.version != complete.version) {
            manifests.push(Arc::clone(complete));
        }
        let mut places = HashMap::new();
        for (number, manifest) in (0..).zip(&manifests) {
            for (at, file) in
                (0..).zip(&manifest.files).filter(|(_, file)| file.is_owned_by(self.namespace.name()))
            {
                places.entry(file.hash).or_insert((number, at));
            }
        }
        Ok(Recent { manifests, places })
    }
}
