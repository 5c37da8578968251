//! Extents on a local disk, in a segment set of the engine.
//!
//! An entry is an extent and 24 bytes that say whose it is: content, number, length. So the set explains itself, and every read
//! compares them: a place that is out of date is a miss, never another file's bytes. The index is in memory. The keys of a full
//! segment are in its footer, and those of the last one are found by walking it.
//!
//! One thread writes. If it is too slow, extents are left out; if the disk fails, reading goes on without it.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lsfs::codec::{FrameLayout, Pointer};
use lsfs::io::OsDisk;
use lsfs::{Durability, Env, SegmentSet, SetKind, SetOptions, SpacePolicy};

use super::memory::ExtentKey;
use crate::chance::blocking;
use crate::stats::Counters;

/// The segment set in the directory of a cache.
pub const CACHE_SEGMENTS: &str = "segments";
/// Extents that wait to be written.
const WAITING_MAX: usize = 256;
/// What follows an extent.
const OWNER_BYTES: usize = 24;
/// A key and a position in a footer.
const LISTED_BYTES: usize = 12;
/// Where the first entry of a segment begins: after its header, see docs/format.md.
const FIRST_ENTRY: u32 = 4096;
/// The largest segment; smaller caches have smaller ones.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
const SEGMENTS_MIN: u64 = 32;
/// Of a segment that goes, at most this part is written again, because it was read.
const KEPT_PART: u64 = 4;
/// Opened again after these times, if writing has failed.
const OPEN_AGAIN_AFTER: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(60), Duration::from_secs(3600)];

/// Where an extent is. The highest bit of the position says whether it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    segment: u32,
    position: u32,
}

const WAS_READ: u32 = 1 << 31;

impl Place {
    fn start(self) -> u32 {
        self.position & !WAS_READ
    }

    fn pointer(self, entry_bytes: u32) -> Pointer {
        Pointer::new(self.segment, self.start(), entry_bytes, FrameLayout::Packed)
    }
}

/// The keys are hashes already.
#[derive(Default)]
struct AsItIs(u64);

impl Hasher for AsItIs {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are numbers");
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

type Shard = HashMap<u64, Place, BuildHasherDefault<AsItIs>>;

const SHARDS: usize = 64;

/// Where extents are, by 64 bits of their keys. The bytes themselves say whether it is the right one.
struct Index([Mutex<Shard>; SHARDS]);

/// 64 bits for a key. Its content is a hash, so little has to be mixed.
fn short(key: &ExtentKey) -> u64 {
    let content = key.content as u64 ^ (key.content >> 64) as u64;
    let mixed = content ^ u64::from(key.number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed ^ mixed >> 32
}

impl Index {
    fn new() -> Index {
        Index(std::array::from_fn(|_| Mutex::default()))
    }

    fn shard(&self, short: u64) -> MutexGuard<'_, Shard> {
        // The map uses the highest and the lowest bits.
        self.0[(short >> 40) as usize % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, short: u64, place: Place) {
        self.shard(short).insert(short, place);
    }

    /// Forgets a place, unless a newer one is known.
    fn remove(&self, short: u64, place: Place) -> Option<Place> {
        let mut shard = self.shard(short);
        let found = *shard.get(&short)?;
        let is_it = (found.segment, found.start()) == (place.segment, place.start());
        is_it.then(|| shard.remove(&short)).flatten()
    }

    fn forget_segment(&self, segment: u32) {
        for shard in &self.0 {
            shard.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, place| place.segment != segment);
        }
    }

    fn clear(&self) {
        self.0
            .iter()
            .for_each(|shard| *shard.lock().unwrap_or_else(PoisonError::into_inner) = Shard::default());
    }

    fn len(&self) -> usize {
        let len = |shard: &Mutex<Shard>| shard.lock().unwrap_or_else(PoisonError::into_inner).len();
        self.0.iter().map(len).sum()
    }
}

/// The cache on a disk.
pub(crate) struct DiskCache {
    shared: Arc<Shared>,
    waiting: Option<SyncSender<(ExtentKey, Bytes)>>,
    writer: Option<JoinHandle<()>>,
}

struct Shared {
    dir: PathBuf,
    capacity_bytes: u64,
    /// `None` while the disk has failed.
    set: RwLock<Option<SegmentSet>>,
    index: Index,
    /// The keys of the segment that is being written, for its footer.
    listed: Arc<Mutex<Vec<u8>>>,
    is_stopping: AtomicBool,
    counters: Arc<Counters>,
}

fn owner_of(key: &ExtentKey, length: usize) -> [u8; OWNER_BYTES] {
    let mut owner = [0; OWNER_BYTES];
    owner[..16].copy_from_slice(&key.content.to_le_bytes());
    owner[16..20].copy_from_slice(&key.number.to_le_bytes());
    owner[20..].copy_from_slice(&(length as u32).to_le_bytes());
    owner
}

/// The key at the end of an entry.
fn key_of(entry: &[u8]) -> Option<ExtentKey> {
    let owner: &[u8; OWNER_BYTES] = entry.last_chunk()?;
    let content = u128::from_le_bytes(*owner.first_chunk()?);
    let number = u32::from_le_bytes(owner[16..20].try_into().ok()?);
    let length = u32::from_le_bytes(*owner.last_chunk()?);
    (length as usize + OWNER_BYTES == entry.len()).then_some(ExtentKey { content, number })
}

impl DiskCache {
    /// Opens the cache in a directory, or creates it. Files of others there are left alone.
    ///
    /// # Errors
    /// If the directory cannot be used, or another process has it.
    pub(crate) fn open(dir: &Path, capacity_bytes: u64, counters: Arc<Counters>) -> lsfs::Result<DiskCache> {
        let shared = Arc::new(Shared {
            dir: dir.join(CACHE_SEGMENTS),
            capacity_bytes,
            set: RwLock::new(None),
            index: Index::new(),
            listed: Arc::default(),
            is_stopping: AtomicBool::new(false),
            counters,
        });
        shared.open_set()?;
        let (waiting, extents) = sync_channel(WAITING_MAX);
        let writing = Arc::clone(&shared);
        let writer = std::thread::Builder::new().name("seekfs-disk".to_string());
        let writer = writer.spawn(move || writing.write_all(&extents)).map_err(|source| lsfs::Error::Io {
            action: "start a thread for",
            path: dir.to_path_buf(),
            source: Arc::new(source),
        })?;
        Ok(DiskCache { shared, waiting: Some(waiting), writer: Some(writer) })
    }

    /// Whether it may have an extent.
    pub(crate) fn has(&self, key: &ExtentKey) -> bool {
        let short = short(key);
        self.shared.index.shard(short).contains_key(&short)
    }

    /// An extent of this length. What does not verify is forgotten.
    pub(crate) async fn read(&self, key: &ExtentKey, length: usize) -> Option<Bytes> {
        let short = short(key);
        let place = {
            let mut shard = self.shared.index.shard(short);
            let place = shard.get_mut(&short)?;
            place.position |= WAS_READ;
            *place
        };
        let set = self.shared.set()?;
        let entry_bytes = (length + OWNER_BYTES) as u32;
        let pointer = place.pointer(entry_bytes);
        // Mostly the system has it in memory, and another thread would only take longer.
        let entry = match set.try_read_range(pointer, 0..entry_bytes) {
            Ok(Some(entry)) => Ok(entry),
            Ok(None) => blocking(move || set.read_range(pointer, 0..entry_bytes)).await,
            Err(error) => Err(error),
        };
        match entry {
            Ok(entry) if key_of(&entry) == Some(*key) => Some(Bytes::from_owner(entry).slice(..length)),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!(%error, "an extent is gone from the disk");
                self.shared.index.remove(short, place);
                None
            }
        }
    }

    /// Keeps an extent, unless writing is too slow.
    pub(crate) fn keep(&self, key: ExtentKey, extent: Bytes) {
        let sent = self.waiting.as_ref().is_some_and(|waiting| waiting.try_send((key, extent)).is_ok());
        if !sent {
            Counters::add(&self.shared.counters.left_out, 1);
        }
    }

    /// How many extents it has.
    pub(crate) fn len(&self) -> usize {
        self.shared.index.len()
    }

    /// Bytes of its segments that are in use.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.shared.set().map_or(0, |set| set.stats().used_bytes)
    }
}

impl Drop for DiskCache {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.waiting = None;
        if let Some(writer) = self.writer.take() {
            let _panicked = writer.join();
        }
    }
}

impl Shared {
    fn set(&self) -> Option<SegmentSet> {
        self.set.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn listed(&self) -> MutexGuard<'_, Vec<u8>> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn segment_bytes(&self) -> u64 {
        (self.capacity_bytes / SEGMENTS_MIN).clamp(1 << 20, SEGMENT_BYTES_MAX)
    }

    /// Opens the set, and finds what it has.
    fn open_set(&self) -> lsfs::Result<()> {
        self.listed().clear();
        let listed = Arc::clone(&self.listed);
        let footer: lsfs::FooterHook =
            Arc::new(move |_| std::mem::take(&mut *listed.lock().unwrap_or_else(PoisonError::into_inner)));
        let options = SetOptions {
            kind: SetKind::Cache,
            frame_layout: FrameLayout::Packed,
            segment_bytes: self.segment_bytes(),
            // Zeros make syncs shorter, and nobody waits for one.
            space: SpacePolicy::Allocate,
            footer: Some(footer),
            ..SetOptions::default()
        };
        let env = Env { disk: Arc::new(OsDisk::buffered()), ..Env::default() };
        let set = SegmentSet::open_in(env, &self.dir, options)?;
        let begun = Instant::now();
        for segment in set.segments() {
            let keys = if segment.is_sealed { keys_in_footer(&set, segment.number) } else { None };
            match keys {
                Some(keys) => {
                    keys.for_each(|(short, place)| self.index.insert(short, place));
                }
                None => self.walk(&set, segment.number, segment.end, !segment.is_sealed),
            }
        }
        tracing::info!(dir = %self.dir.display(), extents = self.index.len(), time = ?begun.elapsed(), "cache opened");
        *self.set.write().unwrap_or_else(PoisonError::into_inner) = Some(set);
        Ok(())
    }

    /// Finds the keys of a segment without a footer: only the end of each entry is read.
    fn walk(&self, set: &SegmentSet, segment: u32, end: u32, is_active: bool) {
        let mut position = FIRST_ENTRY;
        while position < end {
            let Ok((head, _)) = set.peek_at(segment, position, &mut []) else { return };
            let length = head.pointer.len;
            let owner = length
                .checked_sub(OWNER_BYTES as u32)
                .map(|start| set.read_range(head.pointer, start..length));
            if let Some(Ok(owner)) = owner {
                let content = u128::from_le_bytes(*owner.first_chunk().expect("it has 24 bytes"));
                let number = u32::from_le_bytes(owner[16..20].try_into().expect("4 bytes"));
                let short = short(&ExtentKey { content, number });
                self.index.insert(short, Place { segment, position });
                if is_active {
                    list(&mut self.listed(), short, position);
                }
            }
            position = head.pointer.end() as u32;
        }
    }

    /// Writes what is kept, until there is no more.
    fn write_all(&self, extents: &Receiver<(ExtentKey, Bytes)>) {
        let (mut failures, mut opened) = (0, Instant::now());
        loop {
            match extents.recv_timeout(Duration::from_secs(1)) {
                Ok((key, extent)) => {
                    let Some(set) = self.set() else { continue };
                    if let Err(error) = self.write(&set, &key, &extent) {
                        tracing::warn!(dir = %self.dir.display(), %error, "the cache on the disk is left out for now");
                        *self.set.write().unwrap_or_else(PoisonError::into_inner) = None;
                        drop(set);
                        // What it has must be fetched again, in large requests.
                        self.index.clear();
                        if opened.elapsed() > OPEN_AGAIN_AFTER[OPEN_AGAIN_AFTER.len() - 1] {
                            failures = 0;
                        }
                        let wait = OPEN_AGAIN_AFTER[failures.min(OPEN_AGAIN_AFTER.len() - 1)];
                        failures += 1;
                        self.open_again(wait, extents);
                        opened = Instant::now();
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if let Some(set) = self.set.write().unwrap_or_else(PoisonError::into_inner).take() {
            // The next open finds all keys in footers.
            if let Err(error) = set.seal().and_then(|_| set.close()) {
                tracing::warn!(dir = %self.dir.display(), %error, "the cache was not closed cleanly");
            }
        }
    }

    /// Opens the set again after some time, as often as it takes. What comes meanwhile is left out.
    fn open_again(&self, wait: Duration, extents: &Receiver<(ExtentKey, Bytes)>) {
        let mut due = Instant::now() + wait;
        while !self.is_stopping.load(Ordering::Relaxed) {
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                match self.open_set() {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(%error, "the cache cannot be opened yet"),
                }
                due = Instant::now() + wait;
            } else if let Err(RecvTimeoutError::Disconnected) =
                extents.recv_timeout(left.min(Duration::from_secs(1)))
            {
                return;
            }
        }
    }

    fn write(&self, set: &SegmentSet, key: &ExtentKey, extent: &[u8]) -> lsfs::Result<()> {
        let short = short(key);
        let entry_bytes = (extent.len() + OWNER_BYTES) as u32;
        let is_there = |place: &Place| set.try_read_range(place.pointer(entry_bytes), 0..0).is_ok();
        if self.index.shard(short).get(&short).copied().as_ref().is_some_and(is_there) {
            return Ok(());
        }
        self.make_room(set)?;
        self.append(set, key, extent)
    }

    fn append(&self, set: &SegmentSet, key: &ExtentKey, extent: &[u8]) -> lsfs::Result<()> {
        let owner = owner_of(key, extent.len());
        let pointer = match set.append_parts(0, [extent, &owner], Durability::Buffer) {
            Err(lsfs::Error::NoSpace { .. }) => {
                // Others use the disk, too. If the oldest segment is not enough, this extent is left out.
                self.evict_oldest(set)?;
                match set.append_parts(0, [extent, &owner], Durability::Buffer) {
                    Err(lsfs::Error::NoSpace { .. }) => return Ok(()),
                    appended => appended?,
                }
            }
            appended => appended?,
        };
        let short = short(key);
        list(&mut self.listed(), short, pointer.position);
        self.index.insert(short, Place { segment: pointer.segment, position: pointer.position });
        Ok(())
    }

    /// Removes the oldest segments, so that there is room for another one.
    fn make_room(&self, set: &SegmentSet) -> lsfs::Result<()> {
        loop {
            let stats = set.stats();
            let is_full = stats.used_bytes + stats.ready_bytes + self.segment_bytes() > self.capacity_bytes;
            if !is_full || !self.evict_oldest(set)? {
                return Ok(());
            }
        }
    }

    /// Removes the oldest segment, and writes again what was read of it. Returns whether there was one.
    fn evict_oldest(&self, set: &SegmentSet) -> lsfs::Result<bool> {
        let Some(oldest) = set.segments().into_iter().find(|segment| segment.is_sealed) else {
            return Ok(false);
        };
        let mut left = oldest.total_bytes / KEPT_PART;
        let keys: Vec<(u64, Place)> = match keys_in_footer(set, oldest.number) {
            Some(keys) => keys.collect(),
            // Its footer did not fit on the disk.
            None => {
                self.index.forget_segment(oldest.number);
                Vec::new()
            }
        };
        let mut kept = Vec::new();
        for (short, place) in keys {
            let was_read =
                self.index.remove(short, place).is_some_and(|found| found.position & WAS_READ != 0);
            if was_read
                && let Ok(entry) = set.read_at(oldest.number, place.start())
                && let Some(rest) = left.checked_sub(entry.body.len() as u64)
                && let Some(key) = key_of(&entry.body)
            {
                left = rest;
                kept.push((key, entry.body));
            }
        }
        set.reclaim(&[oldest.number])?;
        Counters::add(&self.counters.evicted_segments, 1);
        for (key, entry) in kept {
            self.append(set, &key, &entry[..entry.len() - OWNER_BYTES])?;
        }
        Ok(true)
    }
}

fn list(listed: &mut Vec<u8>, short: u64, position: u32) {
    listed.extend_from_slice(&short.to_le_bytes());
    listed.extend_from_slice(&position.to_le_bytes());
}

/// The keys that a full segment lists. `None` if it does not.
fn keys_in_footer(set: &SegmentSet, segment: u32) -> Option<impl Iterator<Item = (u64, Place)>> {
    let (footer, listed) = set.segment(segment).ok()?.footer().ok()??;
    let entries = footer.tally.entries as usize;
    let is_whole = listed.len() == entries * LISTED_BYTES;
    let place = move |at: usize| {
        let key = &listed[at * LISTED_BYTES..][..LISTED_BYTES];
        let short = u64::from_le_bytes(*key.first_chunk().expect("8 bytes"));
        let position = u32::from_le_bytes(*key.last_chunk().expect("4 bytes"));
        (short, Place { segment, position })
    };
    is_whole.then(|| (0..entries).map(place))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, capacity_bytes: u64) -> lsfs::Result<DiskCache> {
        DiskCache::open(dir, capacity_bytes, Arc::default())
    }

    fn key(number: u32) -> ExtentKey {
        ExtentKey {
            content: u128::from(number / 100).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835),
            number,
        }
    }

    fn extent(number: u32) -> Bytes {
        vec![number as u8; 1000 + number as usize * 977 % 64_000].into()
    }

    async fn read(cache: &DiskCache, number: u32) -> Option<Bytes> {
        cache.read(&key(number), extent(number).len()).await
    }

    fn fill(cache: &DiskCache, numbers: std::ops::Range<u32>) {
        for number in numbers {
            let sender = cache.waiting.as_ref().unwrap();
            sender.send((key(number), extent(number))).unwrap();
        }
    }

    async fn wait_for(cache: &DiskCache, number: u32) {
        let begun = Instant::now();
        while read(cache, number).await.is_none() {
            assert!(begun.elapsed() < Duration::from_secs(60), "extent {number} does not come");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn extents_are_there_after_a_clean_stop_and_after_a_kill() {
        let dir = tempfile::tempdir().unwrap();
        let cache = open(dir.path(), 1 << 30).unwrap();
        fill(&cache, 0..300);
        wait_for(&cache, 299).await;
        assert!(open(dir.path(), 1 << 30).is_err(), "one process has it");
        // As a kill leaves it: what was written to the system is there, and nothing was closed.
        cache.shared.set().unwrap().sync().unwrap();
        let killed = tempfile::tempdir().unwrap();
        let copied =
            lsfs_proof::command("cp").arg("-r").arg(dir.path()).arg(killed.path().join("c")).status();
        assert!(copied.unwrap().success());
        drop(cache);
        for dir in [dir.path().to_path_buf(), killed.path().join("c")] {
            let cache = open(&dir, 1 << 30).unwrap();
            assert_eq!(cache.len(), 300, "{}", dir.display());
            for number in 0..300 {
                assert_eq!(read(&cache, number).await, Some(extent(number)), "{number}");
            }
            // It goes on, and lists everything once more.
            fill(&cache, 300..400);
            wait_for(&cache, 399).await;
            drop(cache);
            assert_eq!(open(&dir, 1 << 30).unwrap().len(), 400);
        }
    }

    #[tokio::test]
    async fn the_oldest_go_and_what_is_read_stays() {
        let dir = tempfile::tempdir().unwrap();
        let capacity = 40 << 20;
        let cache = open(dir.path(), capacity).unwrap();
        for turn in 0..40 {
            fill(&cache, turn * 100..(turn + 1) * 100);
            wait_for(&cache, (turn + 1) * 100 - 1).await;
            assert!(read(&cache, 7).await.is_some(), "it is read again and again; turn {turn}");
        }
        assert_eq!(read(&cache, 50).await, None);
        let stats = cache.shared.set().unwrap().stats();
        assert!(stats.used_bytes + stats.ready_bytes <= capacity, "{stats:?}");
        let bytes = crate::manifest::EXTENT_BYTES as usize;
        assert!(cache.len() > capacity as usize / bytes / 2, "{}", cache.len());
    }

    #[tokio::test]
    async fn a_place_that_is_out_of_date_is_a_miss() {
        let dir = tempfile::tempdir().unwrap();
        let cache = open(dir.path(), 1 << 30).unwrap();
        fill(&cache, 0..2);
        wait_for(&cache, 1).await;
        let (first, other) = (short(&key(0)), short(&key(1)));
        let place = *cache.shared.index.shard(other).get(&other).unwrap();
        cache.shared.index.insert(first, place);
        assert_eq!(cache.read(&key(0), extent(1).len()).await, None);
    }

    #[tokio::test]
    async fn a_full_disk_is_gone_without_and_used_again_once_it_has_room() {
        let Some(disk) = lsfs_proof::SmallDisk::mount("24m") else { return };
        let cache = open(&disk.path("cache"), 1 << 30).unwrap();
        fill(&cache, 0..2000);
        for number in 0..2000 {
            assert!(read(&cache, number).await.is_none_or(|found| found == extent(number)), "{number}");
        }
        disk.remount(false, "200m");
        let begun = Instant::now();
        // What comes while it is not used is left out.
        while read(&cache, 2000).await.is_none() {
            assert!(begun.elapsed() < Duration::from_secs(90), "the disk is not used again");
            fill(&cache, 2000..2001);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn nothing_is_looked_for_on_a_disk_that_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let cache = open(&dir.path().join("cache"), 32 << 20).unwrap();
        fill(&cache, 0..10);
        wait_for(&cache, 9).await;
        // The next segment cannot be made.
        std::fs::remove_dir_all(dir.path().join("cache")).unwrap();
        fill(&cache, 10..100);
        let begun = Instant::now();
        while cache.shared.set().is_some() || cache.len() > 0 {
            assert!(begun.elapsed() < Duration::from_secs(60), "{} extents", cache.len());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Longer: `SEEKFS_EXTENTS=1000000 cargo xtask test full many_extents -- --nocapture`.
    #[tokio::test]
    async fn many_extents_are_there_after_a_restart() {
        let count = lsfs_proof::budget("SEEKFS_EXTENTS", 2_000, 20_000) as u32;
        let small = |number: u32| Bytes::from(number.to_le_bytes().repeat(25));
        let dir = tempfile::tempdir().unwrap();
        let cache = open(dir.path(), 8 << 30).unwrap();
        for number in 0..count {
            cache.waiting.as_ref().unwrap().send((key(number), small(number))).unwrap();
        }
        drop(cache);
        let memory_kib = || {
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap().to_string();
            line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
        };
        let (before, begun) = (memory_kib(), Instant::now());
        let cache = open(dir.path(), 8 << 30).unwrap();
        let took = begun.elapsed();
        let bytes = (memory_kib().saturating_sub(before) << 10) / u64::from(count);
        eprintln!("{count} extents are there after {took:?}, with {bytes} bytes of memory for each");
        assert_eq!(cache.len(), count as usize);
        for number in (0..count).step_by(997) {
            assert_eq!(cache.read(&key(number), 100).await, Some(small(number)), "{number}");
        }
    }
}
