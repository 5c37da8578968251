//! From the store to those who wait: one request however many want the same extent.
//!
//! The first miss starts a request as a task of its own. All wait for their extent, not for the request. Each extent is verified as
//! it arrives, and given to those who wait and to the cache. The request ends when nobody wants it any more.

use std::collections::HashMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::advisor::Advisor;
use crate::cache::disk::DiskCache;
use crate::cache::memory::{Expected, ExtentKey, MemoryCache};
use crate::cache::old_pages::OldPages;
use crate::error::{Error, Result};
use crate::manifest::{EXTENT_BYTES, Page, combined_crc32c, crc32c};
use crate::peers::{Chosen, Part, Peers};
use crate::plan;
use crate::retries::Retries;
use crate::runs::Allowance;
use crate::silence::{SILENCE_MAX, unless_silent};
use crate::source::{Origin, Source};
use crate::stats::{Counters, Residence, Stats};
use crate::store::Pieces;

/// An answer that takes this many times as long as usual is slow: the same is requested once more, and the first answer counts.
const SLOW: u32 = 4;
/// What is read ahead asks for its turn again after this time, if many wait.
const TURN_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long an answer takes is not known at first.
const USUAL: Duration = Duration::from_millis(500);
/// But a shorter time is never slow.
const SLOW_MIN: Duration = Duration::from_millis(50);
/// At most one of so many requests is made twice.
const TWICE_PART: u64 = 20;

/// A file of this size that is fetched whole needs no request for checksums: nobody waits long for those of its pages.
const SMALL_BYTES: u64 = 1 << 20;
/// Checksums are requested for so many bytes of a file together.
const CHECKSUMS_FOR: u64 = 256 << 20;

/// What has come for an extent.
type Arrived = Option<Result<Bytes>>;

/// Extents on their way, and where they go.
pub(crate) struct Fetcher {
    memory: MemoryCache,
    disk: Option<DiskCache>,
    old_pages: Option<OldPages>,
    pub(crate) peers: Peers,
    on_their_way: Mutex<HashMap<ExtentKey, watch::Sender<Arrived>>>,
    /// The most bytes of one request.
    request_bytes: u64,
    pub(crate) allowance: Allowance,
    retries: Retries,
    counters: Arc<Counters>,
    pub(crate) advisor: Advisor,
    pub(crate) on_damage: OnceLock<DamageListener>,
    /// How long the store usually takes to answer, in microseconds.
    usual_us: AtomicU64,
}

type DamageListener = Box<dyn Fn(&str) + Send + Sync>;

/// A request for neighbouring extents.
struct Request {
    source: Arc<Source>,
    extents: Range<u32>,
    /// Whoever reads ahead holds it.
    ahead: Weak<()>,
}

/// Why a transfer has ended early.
enum Ended {
    NobodyWants,
    Failed(Error),
}

impl From<Error> for Ended {
    fn from(error: Error) -> Self {
        Ended::Failed(error)
    }
}

impl Fetcher {
    pub(crate) fn new(
        memory_bytes: u64,
        disk: Option<DiskCache>,
        old_pages: Option<OldPages>,
        peers: Peers,
        request_bytes: u64,
        retries: Retries,
        counters: Arc<Counters>,
    ) -> Arc<Fetcher> {
        let (memory, on_their_way) = (MemoryCache::new(memory_bytes), Mutex::default());
        Arc::new(Fetcher {
            on_damage: OnceLock::new(),
            memory,
            disk,
            old_pages,
            peers,
            on_their_way,
            request_bytes,
            allowance: Allowance::new(memory_bytes),
            retries,
            counters,
            advisor: Advisor::default(),
            usual_us: AtomicU64::new(USUAL.as_micros() as u64),
        })
    }

    /// What was done so far.
    pub(crate) fn stats(&self) -> Stats {
        let disk_extents = self.disk.as_ref().map_or(0, |disk| disk.len() as u64);
        Stats { disk_extents, memory_bytes: self.memory.bytes(), ..self.counters.stats() }
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.disk.as_ref().map_or(0, DiskCache::used_bytes)
    }

    fn on_their_way(&self) -> MutexGuard<'_, HashMap<ExtentKey, watch::Sender<Arrived>>> {
        self.on_their_way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An extent, from wherever it is.
    pub(crate) async fn extent(self: &Arc<Self>, source: &Arc<Source>, number: u32) -> Result<Bytes> {
        let key = source.extent_key(number);
        loop {
            if let Some(extent) = self.memory.get(&key) {
                Counters::add(&self.counters.memory_hits, 1);
                return Ok(extent);
            }
            if let Some(disk) = &self.disk
                && let Some(extent) = disk.read(&key, source.extent_length(number)).await
            {
                Counters::add(&self.counters.disk_hits, 1);
                // Memory of the same size and thread as all others: with the buffers of the disk's threads, the process took a third more.
                let extent = Bytes::copy_from_slice(&extent);
                self.memory.insert(key, extent.clone());
                return Ok(extent);
            }
            if let Some(extent) = self.take_old_page(source, number).await {
                return Ok(extent);
            }
            // It may have arrived since we looked.
            let Some(mut arrival) = self.want(source, number) else { continue };
            Counters::add(&self.counters.misses, 1);
            let begun = Instant::now();
            // It is gone without an answer if its task has ended before somebody wanted it.
            if let Ok(arrived) = arrival.wait_for(Option::is_some).await
                && let Some(result) = arrived.clone()
            {
                self.advisor.count_wait(key.content, begun.elapsed());
                return result;
            }
        }
    }

    /// Looks for an extent in the files of an earlier cache, and moves its whole page into this one.
    async fn take_old_page(&self, source: &Source, number: u32) -> Option<Bytes> {
        let old_pages = self.old_pages.as_ref()?;
        let start = plan::positions_of(&source.file, number).start;
        let (page, about) = source.file.page_at(start)?;
        let bytes = old_pages.read(source.origin.name(), &source.file, page).await?;
        Counters::add(&self.counters.disk_hits, 1);
        for extent in plan::extents_of(&(about.start..about.end())) {
            let positions = plan::positions_of(&source.file, extent);
            let range = (positions.start - about.start) as usize..(positions.end - about.start) as usize;
            // Memory of its own: the cache keeps it, and others not.
            self.deliver(source, extent, Bytes::copy_from_slice(&bytes[range]));
        }
        Some(bytes.slice((start - about.start) as usize..).slice(..source.extent_length(number)))
    }

    /// Keeps an extent in memory until it is read, or the caller ends that.
    pub(crate) async fn expect(
        self: &Arc<Self>,
        source: &Arc<Source>,
        number: u32,
        room: OwnedSemaphorePermit,
    ) -> Result<Weak<Expected>> {
        let extent = self.extent(source, number).await?;
        Ok(self.memory.insert_expected(source.extent_key(number), extent, room))
    }

    /// Waits for an extent that is on its way, or requests it. `None` if it is in memory.
    fn want(self: &Arc<Self>, source: &Arc<Source>, number: u32) -> Option<watch::Receiver<Arrived>> {
        let mut on_their_way = self.on_their_way();
        if let Some(arrival) = on_their_way.get(&source.extent_key(number)) {
            return Some(arrival.subscribe());
        }
        // What arrives is put there first.
        if self.memory.has(&source.extent_key(number)) {
            return None;
        }
        let requests = self.claim(&mut on_their_way, source, &[number]);
        let arrival = on_their_way[&source.extent_key(number)].subscribe();
        drop(on_their_way);
        self.start(source, requests, Weak::new());
        Some(arrival)
    }

    /// Whether an extent is in a cache, as far as is known without reading it.
    pub(crate) fn has(&self, source: &Source, number: u32) -> bool {
        let key = source.extent_key(number);
        let is_on_disk = || self.disk.as_ref().is_some_and(|disk| disk.has(&key));
        let is_in_old_page = || {
            let page = source.file.page_at(plan::positions_of(&source.file, number).start);
            let old = self.old_pages.as_ref().zip(page);
            old.is_some_and(|(old, (page, _))| old.has(source.origin.name(), &source.file, page))
        };
        self.memory.has(&key) || is_on_disk() || is_in_old_page()
    }

    /// Whether an extent is in no cache, and nobody has asked for it.
    pub(crate) fn lacks(&self, source: &Source, number: u32) -> bool {
        !self.has(source, number) && !self.on_their_way().contains_key(&source.extent_key(number))
    }

    pub(crate) fn residence(&self, source: &Source, number: u32) -> Residence {
        match self.memory.has(&source.extent_key(number)) {
            true => Residence::Memory,
            false if self.has(source, number) => Residence::Disk,
            false => Residence::Store,
        }
    }

    pub(crate) fn count_read(&self, bytes: u64) {
        Counters::add(&self.counters.reads, 1);
        Counters::add(&self.counters.read_bytes, bytes);
    }

    /// Requests the extents that are nowhere yet, given in their order. They are fetched as long as somebody holds `ahead`.
    pub(crate) fn fetch_ahead(
        self: &Arc<Self>,
        source: &Arc<Source>,
        extents: impl IntoIterator<Item = u32>,
        ahead: &Arc<()>,
    ) {
        let mut on_their_way = self.on_their_way();
        let is_missing = |number: &u32| {
            !on_their_way.contains_key(&source.extent_key(*number)) && !self.has(source, *number)
        };
        let missing: Vec<u32> = extents.into_iter().filter(is_missing).collect();
        let requests = self.claim(&mut on_their_way, source, &missing);
        drop(on_their_way);
        self.start(source, requests, Arc::downgrade(ahead));
    }

    /// Plans requests, and notes that their extents are on their way.
    fn claim(
        &self,
        on_their_way: &mut HashMap<ExtentKey, watch::Sender<Arrived>>,
        source: &Source,
        missing: &[u32],
    ) -> Vec<Range<u32>> {
        let requests =
            plan::requests(&source.file, missing, self.request_bytes, source.is_fetched_by_extent());
        for number in requests.iter().cloned().flatten() {
            on_their_way.entry(source.extent_key(number)).or_insert_with(|| watch::Sender::new(None));
        }
        requests
    }

    fn start(self: &Arc<Self>, source: &Arc<Source>, requests: Vec<Range<u32>>, ahead: Weak<()>) {
        for extents in requests {
            let request = Request { source: Arc::clone(source), extents, ahead: Weak::clone(&ahead) };
            tokio::spawn(Arc::clone(self).run(request));
        }
    }

    /// Fetches all extents of a request, or tells those who wait why not.
    async fn run(self: Arc<Self>, mut request: Request) {
        if let Some(peer) = self.peers.choose(&request.source).await {
            let Err(Ended::Failed(error)) = self.transfer(&mut request, Some(&peer)).await else { return };
            Counters::add(&self.counters.peer_failures, 1);
            peer.has_failed(&error);
        }
        let mut waits = self.retries.waits();
        loop {
            let error = match self.transfer(&mut request, None).await {
                Ok(()) | Err(Ended::NobodyWants) => return,
                Err(Ended::Failed(error)) => error,
            };
            if let Error::Damaged { path, .. } = &error {
                Counters::add(&self.counters.damaged, 1);
                self.on_damage.get().inspect(|listener| listener(path));
            }
            if matches!(error, Error::Busy(_)) && request.ahead.strong_count() > 0 {
                // Who reads much goes on slowly.
                tokio::time::sleep(TURN_AGAIN_AFTER).await;
                continue;
            }
            let Some(wait) = waits.next().filter(|_| error.may_pass()) else {
                if !matches!(error, Error::Replaced(_)) {
                    tracing::warn!(%error, "extents could not be fetched");
                }
                return self.fail(&request, &error);
            };
            tracing::debug!(%error, "requesting again");
            tokio::time::sleep(wait).await;
        }
    }

    /// Forgets the rest of a request. Who waits hears the error.
    fn fail(&self, request: &Request, error: &Error) {
        let mut on_their_way = self.on_their_way();
        for number in request.extents.clone() {
            if let Some(arrival) = on_their_way.remove(&request.source.extent_key(number)) {
                arrival.send_replace(Some(Err(error.clone())));
            }
        }
    }

    /// Whether somebody still waits for the rest of a request. If not, it is forgotten.
    fn is_wanted(&self, request: &Request) -> bool {
        if request.ahead.strong_count() > 0 {
            return true;
        }
        let mut on_their_way = self.on_their_way();
        let keys = || request.extents.clone().map(|number| request.source.extent_key(number));
        let is_waited_for = |key| on_their_way.get(&key).is_some_and(|arrival| arrival.receiver_count() > 0);
        if keys().any(is_waited_for) {
            return true;
        }
        keys().for_each(|key| drop(on_their_way.remove(&key)));
        false
    }

    /// Gives an extent to the cache and to those who wait.
    fn deliver(&self, source: &Source, number: u32, extent: Bytes) {
        let key = source.extent_key(number);
        // First the cache: whoever does not find it on its way looks there.
        self.memory.insert(key, extent.clone());
        if let Some(disk) = &self.disk {
            disk.keep(key, extent.clone());
        }
        if let Some(arrival) = self.on_their_way().remove(&key) {
            arrival.send_replace(Some(Ok(extent)));
        }
    }

    /// Requests a range. If the answer is slow, it is requested once more: another machine may answer that.
    async fn request(&self, source: &Source, range: Range<u64>) -> Result<Pieces> {
        let begun = Instant::now();
        let request = || source.get(range.clone());
        let usual = Duration::from_micros(self.usual_us.load(Ordering::Relaxed));
        let mut first = pin!(request());
        let found = match timeout((usual * SLOW).max(SLOW_MIN), &mut first).await {
            Ok(found) => found,
            Err(_) if !self.counters.may_ask_twice(TWICE_PART) => first.await,
            Err(_) => {
                let second = async {
                    let _turn = source.budget.turn(1, 0, || true).await?;
                    Counters::add(&self.counters.requests, 1);
                    request().await
                };
                tokio::select! {
                    found = first => found,
                    Ok(found) = second => Ok(found),
                }
            }
        };
        let (took, usual) = (begun.elapsed().as_micros() as u64, usual.as_micros() as u64);
        self.usual_us.store((usual * 15 + took) / 16, Ordering::Relaxed);
        found
    }

    /// Transfers extents from a peer or the store, and takes each from the request when it is delivered.
    async fn transfer(&self, request: &mut Request, peer: Option<&Chosen>) -> std::result::Result<(), Ended> {
        let source = Arc::clone(&request.source);
        let file = &source.file;
        let is_whole = file.size <= SMALL_BYTES && request.extents == plan::extents_of(&(0..file.size));
        let by_extent = source.is_fetched_by_extent() && !is_whole;
        if !by_extent {
            request.extents = plan::whole_pages(file, &request.extents);
        }
        let first = plan::positions_of(file, request.extents.start);
        let last = plan::positions_of(file, request.extents.end - 1);
        let range = first.start..last.end;
        let mut _turn = None;
        if peer.is_none() {
            // For the bytes and their checksums: two that have half of it each would wait for each other.
            let requests = 1 + u32::from(file.has_checksums && by_extent);
            let turn = source.budget.turn(requests, range.end - range.start, || self.is_wanted(request));
            let turn = _turn.insert(turn.await?.ok_or(Ended::NobodyWants)?);
            Counters::add(&self.counters.budget_waits, turn.has_waited.into());
            Counters::add(&self.counters.requests, 1);
        }
        let checksums = self.checksums_of(&source, &request.extents, by_extent, peer);
        let answers = async {
            let Some(peer) = peer else { return tokio::join!(checksums, self.request(&source, range)) };
            // Once it has the first bytes it has their checksums, and does not ask the store for them twice.
            match peer.get(&source, Part::Bytes, range).await {
                Ok(pieces) => (checksums.await, Ok(pieces)),
                Err(error) => (Ok(None), Err(error)),
            }
        };
        let (checksums, pieces) = unless_silent(source.key(), answers).await?;
        let (checksums, mut stream) = (checksums?, pieces?);
        let counted = if peer.is_some() { &self.counters.peer_bytes } else { &self.counters.requested_bytes };
        let (mut chunk, mut page) = (Bytes::new(), PageInParts::default());
        while !request.extents.is_empty() {
            let number = request.extents.start + page.extents.len() as u32;
            let positions = plan::positions_of(file, number);
            let length = (positions.end - positions.start) as usize;
            // Memory of its own: the cache keeps it, and others not.
            let mut extent = BytesMut::with_capacity(length);
            // An answer that trickles is no better than silence.
            let latest = Instant::now() + SILENCE_MAX;
            while extent.len() < length {
                if chunk.is_empty() {
                    if !self.is_wanted(request) {
                        return Err(Ended::NobodyWants);
                    }
                    let next = timeout_at(latest, stream.next()).await;
                    let next = next.map_err(|_| Error::silent(source.key()))?;
                    chunk = next.ok_or_else(|| Error::cut_short(source.key()))??;
                    Counters::add(counted, chunk.len() as u64);
                }
                extent.extend_from_slice(&chunk.split_to(chunk.len().min(length - extent.len())));
            }
            let extent = extent.freeze();
            let Some((page_number, of_page)) = file.page_at(positions.start) else {
                // An object has no pages and no checksums. Its ETag was compared.
                self.deliver(&source, number, extent);
                request.extents.start += 1;
                continue;
            };
            match &checksums {
                Some(expected) if expected.get(number) != crc32c(&extent) => {
                    return Err(source.damaged(page_number).into());
                }
                Some(_) => {
                    self.deliver(&source, number, extent);
                    request.extents.start += 1;
                }
                None => {
                    page.add(extent);
                    if positions.end == of_page.end() {
                        if page.crc32c != of_page.crc32c {
                            return Err(source.damaged(page_number).into());
                        }
                        for extent in std::mem::take(&mut page).extents {
                            self.deliver(&source, request.extents.start, extent);
                            request.extents.start += 1;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// The checksums of these extents, as the store has them.
    pub(crate) async fn checksums(&self, source: &Source, extents: Range<u32>) -> Result<Bytes> {
        let found = self.checksums_of(source, &extents, source.is_fetched_by_extent(), None);
        let found = timeout(SILENCE_MAX, found).await.map_err(|_| Error::silent(source.key()))??;
        let found = found.ok_or_else(|| Error::NoChecksums(source.key().to_string()))?;
        Ok(extents.flat_map(|extent| found.get(extent).to_le_bytes()).collect())
    }

    /// The checksums for a request. `None` if pages can only be verified whole.
    async fn checksums_of(
        &self,
        source: &Source,
        extents: &Range<u32>,
        by_extent: bool,
        peer: Option<&Chosen>,
    ) -> Result<Option<Checksums>> {
        let Origin::Published { namespace, .. } = &source.origin else { return Ok(None) };
        let file = &source.file;
        let positions =
            plan::positions_of(file, extents.start).start..plan::positions_of(file, extents.end - 1).end;
        let (Some((first, _)), Some((last, _))) =
            (file.page_at(positions.start), file.page_at(positions.end - 1))
        else {
            return Ok(None);
        };
        let asked = &file.pages[first..=last];
        if asked.iter().all(|page| u64::from(page.len) <= EXTENT_BYTES) {
            let values = asked.iter().map(|page| page.crc32c).collect();
            return Ok(Some(Checksums { first: extents.start, values }));
        }
        if !by_extent {
            return Ok(None);
        }
        let kept = (first..=last).map(|page| self.memory.get(&source.checksums_key(page)));
        if let Some(kept) = kept.collect::<Option<Vec<Bytes>>>() {
            let values = kept.iter().flat_map(|of_page| numbers(of_page)).collect();
            return Ok(Some(Checksums { first: (asked[0].start / EXTENT_BYTES) as u32, values }));
        }
        // Those of its neighbours, too: they are small, and the next request needs them.
        let from = asked[0].start / CHECKSUMS_FOR * CHECKSUMS_FOR;
        let to = asked[asked.len() - 1].end().next_multiple_of(CHECKSUMS_FOR);
        let first = file.pages.partition_point(|page| page.start < from);
        let pages = &file.pages[first..file.pages.partition_point(|page| page.end() <= to)];
        let positions = pages[0].start..pages[pages.len() - 1].end();
        let of_pages = plan::extents_of(&positions);
        let key = file.checksums_key_in(namespace.name());
        let range = u64::from(of_pages.start) * 4..u64::from(of_pages.end) * 4;
        let found = match peer {
            Some(peer) => {
                let (mut pieces, mut found) =
                    (peer.get(source, Part::Checksums, positions).await?, Vec::new());
                while found.len() < of_pages.len() * 4 {
                    found.extend(pieces.next().await.ok_or_else(|| Error::cut_short(&key))??);
                }
                found.into()
            }
            None => namespace.checksums_of(file, range).await?,
        };
        let checksums = Checksums { first: of_pages.start, values: numbers(&found).collect() };
        let is_right = |page: &Page| {
            let together = plan::extents_of(&(page.start..page.end())).fold(None, |before, extent| {
                let (value, positions) = (checksums.get(extent), plan::positions_of(file, extent));
                let length = positions.end - positions.start;
                Some(before.map_or(value, |before| combined_crc32c(before, value, length)))
            });
            together == Some(page.crc32c)
        };
        if checksums.values.len() == of_pages.len() && pages.iter().all(is_right) {
            for (number, page) in (first..).zip(pages) {
                let of_page = plan::extents_of(&(page.start..page.end()));
                let at = |extent: u32| (extent - of_pages.start) as usize * 4;
                let bytes = Bytes::copy_from_slice(&found[at(of_page.start)..at(of_page.end)]);
                self.memory.insert(source.checksums_key(number), bytes);
            }
            return Ok(Some(checksums));
        }
        if peer.is_none() {
            tracing::warn!(key, "the checksums of extents are missing or wrong; pages are fetched whole");
            source.fetch_whole_pages();
        }
        Err(Error::NoChecksums(key))
    }
}

/// Extents of a page that can only be verified together.
#[derive(Default)]
struct PageInParts {
    extents: Vec<Bytes>,
    crc32c: u32,
}

impl PageInParts {
    fn add(&mut self, extent: Bytes) {
        self.crc32c = match self.extents.is_empty() {
            true => crc32c(&extent),
            false => combined_crc32c(self.crc32c, crc32c(&extent), extent.len() as u64),
        };
        self.extents.push(extent);
    }
}

/// The numbers that an object with checksums holds.
fn numbers(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks::<4>().0.iter().map(|bytes| u32::from_le_bytes(*bytes))
}

/// The verified checksums of neighbouring extents.
struct Checksums {
    first: u32,
    values: Vec<u32>,
}

impl Checksums {
    fn get(&self, extent: u32) -> u32 {
        self.values[(extent - self.first) as usize]
    }
}
