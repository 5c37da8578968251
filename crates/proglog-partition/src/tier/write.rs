//! Changes the namespace: uploads files, publishes and removes them, and puts back what was damaged.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use proglog_wire::batch::BatchHeader;
use proglog_wire::threads::{blocking, lock};
use seekfs::layout::FileHash;
use seekfs::manifest::File;
use seekfs::publish::{Changes, Content, GcOptions, Publisher, UploadOptions};
use seekfs::store::{Directory, claim_root};
use seekfs::{Namespace, View};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::garbage::{GarbageSchedule, is_being_copied, remove_empty_folders};
use super::layout::{ENDS, Ends, INDEX, Index, LOG, OWNER, SEGMENT_BYTES_MAX, STATE_PARTS, state_paths};
use super::{Folder, StoreOptions, Tier, TierError, is_of, owner_text};

/// Memory for all files on their way.
const MEMORY_BYTES: usize = 2 * SEGMENT_BYTES_MAX;
/// Turns between two collections in an own object store from which nothing is deleted, at least.
const IDLE_COLLECTION_TURNS: u32 = 600;

/// What all uploads of a node share.
pub(super) struct Uploads {
    namespace: Namespace,
    /// It tries the store when it is made, so that waits until there is something to publish.
    publisher: OnceCell<Publisher>,
    claiming: tokio::sync::Mutex<()>,
    needed: Mutex<Arc<[Needed]>>,
    memory: Arc<Semaphore>,
    /// Buffers of uploads that have ended. Fresh pages would cost as much as both hashes of a file.
    spare: Mutex<Vec<BytesMut>>,
    /// Up to then, the bytes a second are used up.
    taken_until: Mutex<Instant>,
    bytes: AtomicU64,
    garbage: Mutex<GarbageSchedule>,
}

impl Uploads {
    pub(super) fn new(namespace: Namespace) -> Uploads {
        Uploads {
            namespace,
            publisher: OnceCell::new(),
            claiming: tokio::sync::Mutex::default(),
            needed: Mutex::default(),
            memory: Arc::new(Semaphore::new(MEMORY_BYTES)),
            spare: Mutex::default(),
            taken_until: Mutex::new(Instant::now()),
            bytes: AtomicU64::new(0),
            garbage: Mutex::new(GarbageSchedule::new()),
        }
    }
}

/// Records of a partition that have left this node.
pub struct Needed {
    /// `TOPIC/NUMBER`
    pub partition: String,
    /// The offset after them.
    pub end: i64,
    /// A version that has them.
    pub version: u64,
}

/// Batches that become a file.
pub struct Segment {
    /// The offset in its name. It is that of the first batch, unless records before that one were lost.
    base: i64,
    batches: Bytes,
    index: Index,
    last: BatchHeader,
}

impl Segment {
    /// The offset after its last record.
    pub fn next_offset(&self) -> i64 {
        self.index.next_offset
    }

    /// Checksum and epoch of its last batch.
    pub fn last(&self) -> (u32, i32) {
        (self.last.checksum, self.last.leader_epoch)
    }
}

/// Changes that are published together, if nobody has made others to the same files since a version.
pub struct Publication {
    tier: Arc<Tier>,
    pub view: View,
    changes: Changes,
    deletes: bool,
    /// Keeps garbage collection from the uploads.
    begun: Arc<Instant>,
}

impl Tier {
    /// Bytes of all files that this node has uploaded.
    #[doc(hidden)]
    pub fn uploaded_bytes(&self) -> u64 {
        self.uploads.bytes.load(Ordering::Relaxed)
    }

    fn spare(&self) -> MutexGuard<'_, Vec<BytesMut>> {
        self.uploads.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for memory for a file that is going to be uploaded. It counts until the permit is dropped.
    #[doc(hidden)]
    pub async fn take_memory(&self, bytes: usize) -> (OwnedSemaphorePermit, BytesMut) {
        let taken = Arc::clone(&self.uploads.memory).acquire_many_owned(bytes.min(MEMORY_BYTES) as u32);
        let permit = taken.await.expect("the semaphore is never closed");
        let mut spare = self.spare();
        if let Some(at) = spare.iter().position(|buffer| buffer.capacity() == bytes) {
            return (permit, spare.swap_remove(at));
        }
        // So spare ones never add to the most that uploads take.
        spare.clear();
        (permit, BytesMut::with_capacity(bytes))
    }

    /// Gives back the memory that no upload uses now.
    #[doc(hidden)]
    pub fn drop_spare_memory(&self) {
        self.spare().clear();
    }

    fn needed(&self) -> MutexGuard<'_, Arc<[Needed]>> {
        self.uploads.needed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says which records have left this node.
    #[doc(hidden)]
    pub fn set_needed(&self, needed: Arc<[Needed]>) {
        *self.needed() = needed;
    }

    /// The present version, unless the store is not the one that has this node's records. Such a one is left as it is: else records
    /// would lie in two stores, or in two lines of versions.
    async fn look_for_change(self: &Arc<Self>) -> Result<Option<View>, TierError> {
        let needed = Arc::clone(&self.needed());
        let (view, StoreOptions { url, namespace, .. }) = (self.look().await?, &self.options);
        for Needed { partition, end, version } in needed.iter() {
            let found = match &view {
                None => format!("{url} has no namespace {namespace}"),
                Some(view) if view.version().0 >= *version || !self.may_read(view.tree()) => continue,
                Some(view)
                    if self.ends(view, partition).await?.is_some_and(|ends| ends.next_offset >= *end) =>
                {
                    continue;
                }
                Some(view) => format!("HEAD in {url} has gone back to {}", view.version()),
            };
            return Err(TierError::Refused(format!(
                "records of {partition} have left this node for version v-{version} of a store, and {found}: name the right one with \
                 --store, or copy all of it there. If it is lost for good, give them up with `lsfs topics trim`"
            )));
        }
        Ok(view)
    }

    async fn publisher(&self) -> Result<&Publisher, TierError> {
        let new = || Publisher::new(self.uploads.namespace.clone(), self.options.pace);
        self.uploads
            .publisher
            .get_or_try_init(|| Box::pin(self.claiming_root(new)))
            .await
            .map_err(|error| self.failed(&error))
    }

    /// Repeats a write that was refused because the root of the bucket may be another store, if this cluster's id is there. A former
    /// id is no proof, since `recover` takes it from whichever namespace it reads.
    async fn claiming_root<T, F: Future<Output = seekfs::Result<T>>>(
        &self,
        write: impl Fn() -> F,
    ) -> seekfs::Result<T> {
        let error = match write().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        if !self.owner.as_ref().zip(self.known(0)).is_some_and(|(owner, view)| is_of(view.tree(), &owner.id))
        {
            return Err(error);
        }
        claim_root(&*self.options.writing.store, error).await?;
        write().await
    }

    /// Begins a change of the present version. A namespace that is new becomes this cluster's, and so does that of a former one.
    #[doc(hidden)]
    pub async fn begin(self: &Arc<Self>) -> Result<Publication, TierError> {
        let id = self.owner.as_ref().map_or("", |owner| &owner.id);
        let begun = lock(&self.uploads.garbage).begin_publication();
        let on = |view| Publication {
            tier: Arc::clone(self),
            view,
            changes: Changes::default(),
            deletes: false,
            begun: Arc::clone(&begun),
        };
        if let Some(view) = self.look_for_change().await?.filter(|view| is_of(view.tree(), id)) {
            return Ok(on(view));
        }
        let _alone = self.uploads.claiming.lock().await;
        loop {
            let Some(view) = self.look_for_change().await? else {
                // The claim must be a change of something, so that only one of two succeeds.
                let first = self.publisher().await?.publish(Changes::default(), None).await;
                first.map_err(|error| self.failed(&error))?;
                lock(&self.uploads.garbage).note_no_garbage();
                continue;
            };
            if is_of(view.tree(), id) {
                return Ok(on(view));
            }
            if !self.may_read(view.tree()) && view.tree().files_from("").next().is_some() {
                return Err(self.foreign(&view).await);
            }
            let mut claim = on(view);
            claim.put(self.upload(OWNER, owner_text(id), false).await?);
            match claim.publish().await {
                Ok(_) | Err(TierError::Overtaken(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Uploads a file. If it `replaces` a damaged one, no object is trusted that is there already.
    #[doc(hidden)]
    pub async fn upload(&self, path: &str, bytes: Bytes, replaces: bool) -> Result<File, TierError> {
        let mut options = UploadOptions::default();
        // Garbage collection must not be about to remove it.
        options.resume_within =
            if replaces { Duration::ZERO } else { options.resume_within.min(self.options.grace / 2) };
        let uploaded = self.publisher().await?.upload(path, Content::Bytes(bytes), None, &options).await;
        let file = uploaded.map_err(|error| self.failed(&error))?;
        self.uploads.bytes.fetch_add(file.size, Ordering::Relaxed);
        Ok(file)
    }

    /// Waits until the budget has room for an upload.
    #[doc(hidden)]
    pub async fn wait_for_budget(&self, bytes: usize) {
        let from = {
            let mut taken_until = self.uploads.taken_until.lock().unwrap_or_else(PoisonError::into_inner);
            let from = Instant::now().max(*taken_until);
            *taken_until = from
                + Duration::from_secs_f64(bytes as f64 / self.options.upload_bytes_per_second.max(1) as f64);
            from
        };
        sleep_until(from).await;
    }

    /// Checks that the store has a file, past all caches.
    #[doc(hidden)]
    pub fn check<'a>(&'a self, file: &'a File) -> BoxFuture<'a, Result<(), TierError>> {
        Box::pin(async move {
            let (namespace, checked) = (self.namespace.clone(), file.clone());
            let is_directory = self.options.is_directory();
            let check = async move {
                namespace.check(&checked).await?;
                // A file system does not notice if bytes change by themselves.
                if is_directory { namespace.read_back(&checked).await.map(drop) } else { Ok(()) }
            };
            let checked = self.as_reader(async move { Ok(check.await) }).await?;
            checked
                .map_err(|error| TierError::of_file(&self.options.url, self.namespace.name(), file, &error))
        })
    }

    /// Notes that files were deleted, or uploads abandoned.
    #[doc(hidden)]
    pub fn expect_garbage(&self) {
        lock(&self.uploads.garbage).note_deletion();
    }

    /// Whether deleted files take space on this node's disk, and so a collection should not wait for its interval.
    #[doc(hidden)]
    pub fn is_collection_urgent(&self) -> bool {
        self.options.is_own
            && self.known(0).is_some()
            && lock(&self.uploads.garbage).is_due(self.options.grace)
    }

    /// The time between two collections that are not urgent.
    #[doc(hidden)]
    pub fn collection_interval(&self) -> Duration {
        let StoreOptions { is_own, grace, pace, .. } = self.options;
        if is_own { grace.max(pace * IDLE_COLLECTION_TURNS) } else { grace }
    }

    /// Removes the objects that no version has named for long: those of deleted records, and what interrupted uploads have left.
    #[doc(hidden)]
    pub async fn collect_garbage(self: &Arc<Self>) -> Result<(), TierError> {
        let (begun, is_own, dir) = (Instant::now(), self.options.is_own, PathBuf::from(&self.options.url));
        self.drop_parent_manifest().await?;
        let locked = dir.clone();
        if is_own && blocking(move || is_being_copied(&locked)).await {
            // For a backup, the grace period has no end.
            lock(&self.uploads.garbage).note_run(begun, Duration::MAX);
            return Ok(());
        }
        let grace = self.options.grace.saturating_add(lock(&self.uploads.garbage).publication_age());
        // Readers go on with the newest version, and the grace is for the others.
        let collect = || self.uploads.namespace.collect_garbage(GcOptions { grace, versions: 0 });
        Box::pin(self.claiming_root(collect)).await.map_err(|error| self.failed(&error))?;
        if self.options.is_directory() {
            let folder = seekfs::layout::namespace_prefix(self.namespace.name());
            // These ages count from now, and not from the beginning of the collection.
            let age = grace.saturating_add(begun.elapsed());
            let removed = blocking(move || {
                if is_own {
                    remove_empty_folders(&dir.join(&folder).join("files"), age);
                }
                Directory::new(dir).remove_unfinished(&folder, age)
            });
            removed.await.map_err(|error| self.away(error))?;
        }
        lock(&self.uploads.garbage).note_run(begun, grace);
        Ok(())
    }

    /// Publishes a complete manifest if the parent of the present one keeps files that were deleted, or replaced after a compaction.
    async fn drop_parent_manifest(self: &Arc<Self>) -> Result<(), TierError> {
        let mut publication = self.begin().await?;
        let (manifest, has_deleted) =
            (publication.view.tree().manifest(), lock(&self.uploads.garbage).has_new_deletion());
        if !manifest.tombstones.is_empty() || has_deleted && manifest.parent.is_some() {
            publication.changes.make_complete();
            publication.publish().await?;
        }
        Ok(())
    }
}

impl Publication {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn put(&mut self, file: File) {
        self.changes.put(file);
    }

    /// Removes all files of a partition.
    pub fn remove_all(&mut self, folder: &Folder) {
        self.retain(&folder.name, |_| false);
    }

    /// Removes all files below a folder but some, which are named by the rest of their paths.
    pub fn retain(&mut self, folder: &str, stays: impl Fn(&str) -> bool) {
        let prefix = format!("{folder}/");
        let files = self.view.tree().files_from(&prefix).take_while(|file| file.path.starts_with(&prefix));
        for file in files.filter(|file| !stays(&file.path[prefix.len()..])) {
            self.changes.remove(&file.path);
            self.deletes = true;
        }
    }

    /// Removes the files that begin among these offsets.
    pub fn remove(&mut self, folder: &Folder, bases: std::ops::Range<i64>) {
        let logs = folder.logs(&self.view, bases.start).take_while(|(base, _)| *base < bases.end);
        for (base, _) in logs.filter(|(base, _)| *base >= bases.start) {
            [LOG, INDEX].into_iter().for_each(|kind| self.changes.remove(&folder.path(base, kind)));
            self.deletes = true;
        }
    }

    /// Says what the files of a partition hold.
    pub async fn put_ends(&mut self, folder: &Folder, ends: Ends) -> Result<(), TierError> {
        let ends = Ends { topic_id: folder.topic_id, based_on: self.view.version().0, ..ends };
        let text = serde_json::to_string(&ends).expect("it has only numbers") + "\n";
        self.put(self.tier.upload(&format!("{}/{ENDS}", folder.name), text.into(), false).await?);
        Ok(())
    }

    /// Keeps a copy of the meta log's state. It uploads only the parts that the store lacks.
    pub async fn put_state(&mut self, parts: Vec<Vec<u8>>, now_ms: i64) -> Result<(), TierError> {
        let count = parts.len();
        self.retain(STATE_PARTS, |name| name.parse().is_ok_and(|number: usize| number < count));
        for (path, part) in state_paths().zip(parts) {
            let (hash, part) = proglog_wire::threads::blocking(move || (FileHash::of(&part), part)).await;
            let known = self.view.tree().file(&path).filter(|file| file.hash == hash);
            if !self.has_intact(known).await? {
                let file = self.tier.upload(&path, part.into(), known.is_some()).await?;
                self.changes.put(File { mtime_ms: Some(now_ms), ..file });
            }
        }
        let owner = self.view.tree().file(OWNER);
        if let Some(id) = self.tier.owner.as_ref().map(|owner| &owner.id)
            && !self.has_intact(owner).await?
        {
            self.changes.put(self.tier.upload(OWNER, owner_text(id), true).await?);
        }
        Ok(())
    }

    async fn has_intact(&self, file: Option<&File>) -> Result<bool, TierError> {
        let Some(file) = file else { return Ok(false) };
        match self.tier.check(file).await {
            Err(TierError::Damaged { .. }) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    /// Keeps the version from garbage collection until somebody removes the pin, whose name is returned. A leader has one for a
    /// partition, however often it tries.
    pub async fn pin(&self, folder: &Folder, term: u64) -> Result<String, TierError> {
        let number = folder.name.rsplit('/').next().unwrap_or_default();
        let name = format!("lost-{}-{number}-{term}", folder.topic_id);
        self.pin_as(&name).await.map(|()| name)
    }

    pub async fn pin_as(&self, name: &str) -> Result<(), TierError> {
        let pin = || self.tier.uploads.namespace.pin(name, Some(self.view.version()));
        Box::pin(self.tier.claiming_root(pin)).await.map_err(|error| self.tier.failed(&error))
    }

    /// Returns the first version that has the changes.
    pub async fn publish(self) -> Result<u64, TierError> {
        let Publication { tier, view, mut changes, deletes, begun: _until_published } = self;
        // The namespace must still be this cluster's.
        if let Some(owner) = view.tree().file(OWNER).filter(|_| !changes.has(OWNER)) {
            changes.put(owner.clone());
        }
        let published = tier.publisher().await?.publish(changes, Some(view.tree().clone())).await;
        if deletes || published.is_err() {
            tier.expect_garbage();
        }
        match published {
            Ok(version) => Ok(version.0),
            Err(seekfs::Error::Conflict { path, .. }) => Err(TierError::Overtaken(path)),
            Err(error) => Err(tier.failed(&error)),
        }
    }
}

impl Folder {
    /// The batches of the log from an offset on, as a file. `None` if there are none.
    #[doc(hidden)]
    pub fn segment(&self, offset: i64, batches: Bytes) -> Option<Segment> {
        let (index, last) = Index::of(self.topic_id, &batches).ok()?;
        Some(Segment { base: offset.min(index.marks[0].offset), batches, index, last })
    }

    /// Uploads the batches and their index. Nobody sees them yet.
    #[doc(hidden)]
    pub async fn upload(&self, segment: Segment) -> Result<[File; 2], TierError> {
        self.upload_as(segment, false).await
    }

    async fn upload_as(&self, segment: Segment, replaces: bool) -> Result<[File; 2], TierError> {
        let Segment { base, batches, index, .. } = segment;
        let (log_path, index_path) = (self.path(base, LOG), self.path(base, INDEX));
        self.tier.wait_for_budget(batches.len()).await;
        let (log, of_index) = tokio::try_join!(
            self.tier.upload(&log_path, batches.clone(), replaces),
            self.tier.upload(&index_path, index.encode().into(), replaces)
        )?;
        if let Ok(mut buffer) = batches.try_into_mut() {
            buffer.clear();
            self.tier.spare().push(buffer);
        }
        // So the manifest alone tells which file has a time, and which are old.
        let mtime_ms = Some(index.max_timestamp());
        Ok([File { mtime_ms, ..log }, File { mtime_ms, ..of_index }])
    }

    /// The same, unless a version has these very files, and nobody has found them damaged.
    #[doc(hidden)]
    pub async fn upload_unless_there(&self, view: &View, segment: Segment) -> Result<[File; 2], TierError> {
        let paths = [LOG, INDEX].map(|kind| self.path(segment.base, kind));
        let is_sound = paths.iter().all(|path| self.tier.troubles.of(path).is_none());
        match paths.map(|path| view.tree().file(&path).cloned()) {
            [Some(log), Some(index)] if is_sound && log.hash == FileHash::of(&segment.batches) => {
                Ok([log, index])
            }
            _ => self.upload_as(segment, !is_sound).await,
        }
    }

    /// As [`Folder::ends`], but past all caches, and with whether the file that says so must be written again.
    #[doc(hidden)]
    pub async fn checked_ends(&self, view: &View) -> Result<(Option<Ends>, bool), TierError> {
        let checked = match view.tree().file(&format!("{}/{ENDS}", self.name)) {
            Some(file) => self.tier.check(file).await,
            None => return self.ends_by_last_file(view).await.map(|ends| (ends, ends.is_some())),
        };
        match checked.and(self.ends(view).await) {
            Err(TierError::Damaged { .. }) => Ok((self.ends_by_last_file(view).await?, true)),
            ends => Ok((ends?, false)),
        }
    }

    /// Checks the file that begins at an offset and its index, and returns the offset after it.
    #[doc(hidden)]
    pub async fn check(&self, view: &View, base: i64) -> Result<i64, TierError> {
        for kind in [LOG, INDEX] {
            self.tier
                .check(view.tree().file(&self.path(base, kind)).ok_or_else(|| self.lacks(base))?)
                .await?;
        }
        Ok(self.index(view, base).await?.next_offset)
    }

    /// Uploads a damaged file once more. Returns whether these batches are what it had.
    #[doc(hidden)]
    pub async fn mend(&self, path: &str, segment: Segment) -> Result<bool, TierError> {
        let mut publication = self.tier.begin().await?;
        let bytes = if path.ends_with(LOG) { segment.batches } else { segment.index.encode().into() };
        let Some(damaged) = publication.view.tree().file(path).cloned() else { return Ok(false) };
        if publication.has_intact(Some(&damaged)).await? {
            return Ok(true);
        }
        if damaged.hash != FileHash::of(&bytes) {
            return Ok(false);
        }
        self.tier.wait_for_budget(bytes.len()).await;
        publication.put(File { mtime_ms: damaged.mtime_ms, ..self.tier.upload(path, bytes, true).await? });
        publication.publish().await?;
        tracing::warn!(path, "it was damaged in the object store, and is uploaded again");
        Ok(true)
    }
}
