//! The bytes of one file, through the caches.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use tokio::sync::OwnedSemaphorePermit;

use crate::cache::memory::Expected;
use crate::error::Result;
use crate::fetch::Fetcher;
use crate::manifest::{EXTENT_BYTES, File};
use crate::plan;
use crate::runs::AHEAD_PART_BYTES;
use crate::source::Source;
use crate::stats::Residence;

/// A file that can be read.
#[derive(Clone)]
pub struct OpenFile {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) source: Arc<Source>,
}

impl OpenFile {
    /// What the version says about it.
    pub fn about(&self) -> &File {
        &self.source.file
    }

    /// The same file, read for a peer: what is missing comes from the store, and never from a third.
    pub fn for_peer(&self) -> OpenFile {
        OpenFile { fetcher: Arc::clone(&self.fetcher), source: Arc::new(self.source.for_peer()) }
    }

    /// The CRC-32C of each extent of a range, 4 bytes each, little-endian.
    ///
    /// # Errors
    /// If the store has none, or does not answer.
    pub async fn checksums(&self, range: Range<u64>) -> Result<Bytes> {
        match plan::extents_in(&self.source.file, &range) {
            extents if extents.is_empty() => Ok(Bytes::new()),
            extents => self.fetcher.checksums(&self.source, extents).await,
        }
    }

    /// Fetches the first extent of a range that no cache has, if there is one. So who is about to send a long range of an object learns
    /// before the first byte that the store has another one by now.
    ///
    /// # Errors
    /// If it cannot be had.
    pub async fn confirm(&self, range: Range<u64>) -> Result<()> {
        let mut extents = plan::extents_in(&self.source.file, &range);
        match extents.find(|extent| !self.fetcher.has(&self.source, *extent)) {
            Some(missing) => self.fetcher.extent(&self.source, missing).await.map(drop),
            None => Ok(()),
        }
    }

    /// Where each of some equal parts of it lies: the nearest place that has any of it. Of a huge file, only samples are looked at.
    pub fn residences(&self, parts: usize) -> Vec<Residence> {
        const SAMPLES: u64 = 16;

        let extents = self.source.file.size.div_ceil(EXTENT_BYTES);
        let of_part = |part: u64| {
            let (first, end) = (part * extents / parts as u64, ((part + 1) * extents).div_ceil(parts as u64));
            let samples = (first..end).step_by((end - first).div_ceil(SAMPLES).max(1) as usize);
            samples
                .map(|number| self.fetcher.residence(&self.source, number as u32))
                .min()
                .unwrap_or(Residence::Store)
        };
        (0..parts as u64).map(of_part).collect()
    }

    /// Returns when a cache has a range. That does not count as a read.
    ///
    /// # Errors
    /// If it cannot be had.
    pub async fn load(&self, range: Range<u64>) -> Result<()> {
        let _ahead = self.fetch_ahead([range.clone()]);
        for extent in plan::extents_in(&self.source.file, &range) {
            if !self.fetcher.has(&self.source, extent) {
                self.fetcher.extent(&self.source, extent).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn expect(&self, extent: u32, room: OwnedSemaphorePermit) -> Result<Weak<Expected>> {
        self.fetcher.expect(&self.source, extent, room).await
    }

    /// Begins to fetch ranges, as long as what is returned is held. Reads find them in the cache, or on their way. Neighbours are
    /// requested together.
    pub fn fetch_ahead(&self, ranges: impl IntoIterator<Item = Range<u64>>) -> Ahead {
        let ahead = Arc::new(());
        let extents = ranges.into_iter().flat_map(|range| plan::extents_in(&self.source.file, &range));
        self.fetcher.fetch_ahead(&self.source, extents.collect::<BTreeSet<_>>(), &ahead);
        Ahead(ahead)
    }

    /// Notes that a range is going to be read, and returns the part of it that there is.
    fn begin(&self, range: &Range<u64>) -> Range<u64> {
        let Source { file, content, origin, runs, .. } = &*self.source;
        let end = range.end.min(file.size);
        let range = range.start.min(end)..end;
        self.fetcher.count_read(range.end - range.start);
        self.fetcher.advisor.count_read(*content, origin.name(), &file.path, file.hash);
        if let Some((next, ahead)) = runs.follow(&range, file.size, &self.fetcher.allowance) {
            for start in next.clone().step_by(AHEAD_PART_BYTES as usize) {
                let part = start..next.end.min(start + AHEAD_PART_BYTES);
                self.fetcher.fetch_ahead(&self.source, plan::extents_of(&part), &ahead);
            }
        }
        range
    }

    /// The bytes of a range, in pieces that are verified. What lies after the file's end is left out. A slow reader holds one piece,
    /// and no request: what was fetched ahead waits in the cache.
    pub fn read(&self, range: Range<u64>) -> impl Stream<Item = Result<Bytes>> + Send + 'static {
        let range = self.begin(&range);
        let reading = Reading {
            file: self.clone(),
            fetched_to: range.start,
            step: self.fetcher.allowance.most() / 2,
            range,
            ahead: Arc::new(()),
        };
        stream::unfold(reading, |mut reading| async move {
            let piece = reading.next().await?;
            Some((piece, reading))
        })
        .fuse()
    }

    /// The bytes of a range in one piece.
    ///
    /// # Errors
    /// If some cannot be had.
    pub async fn read_whole(&self, range: Range<u64>) -> Result<Bytes> {
        let extents = plan::extents_of(&range);
        if extents.len() == 1 {
            let (range, start) = (self.begin(&range), u64::from(extents.start) * EXTENT_BYTES);
            if range.is_empty() {
                return Ok(Bytes::new());
            }
            let extent = self.fetcher.extent(&self.source, extents.start).await?;
            return Ok(extent.slice((range.start - start) as usize..(range.end - start) as usize));
        }
        let length = range.end.min(self.source.file.size).saturating_sub(range.start);
        let mut pieces = Box::pin(self.read(range));
        let first = pieces.next().await.transpose()?.unwrap_or_default();
        let Some(second) = pieces.next().await.transpose()? else { return Ok(first) };
        let mut whole = BytesMut::with_capacity(length as usize);
        whole.extend_from_slice(&first);
        whole.extend_from_slice(&second);
        while let Some(piece) = pieces.next().await.transpose()? {
            whole.extend_from_slice(&piece);
        }
        Ok(whole.freeze())
    }
}

/// What is fetched before it is read. The fetch ends when this is dropped and nobody reads.
#[derive(Clone, Debug)]
pub struct Ahead(#[allow(dead_code, reason = "it is there, that is all")] Arc<()>);

/// A read that goes on.
struct Reading {
    file: OpenFile,
    /// What was not returned yet.
    range: Range<u64>,
    /// Up to here everything was asked for.
    fetched_to: u64,
    /// Half of what is fetched ahead.
    step: u64,
    /// As long as it is there, what was asked for is fetched.
    ahead: Arc<()>,
}

impl Reading {
    async fn next(&mut self) -> Option<Result<Bytes>> {
        if self.range.is_empty() {
            return None;
        }
        let OpenFile { fetcher, source } = &self.file;
        // In equal steps of whole extents, or each would end with a small request.
        while self.fetched_to < self.range.end && self.fetched_to < self.range.start + self.step {
            if self.range.end - self.fetched_to > AHEAD_PART_BYTES {
                self.step = fetcher.allowance.share(&self.ahead) / 2;
            }
            let next = (self.fetched_to + self.step) / EXTENT_BYTES * EXTENT_BYTES;
            let next = next.min(self.range.end);
            fetcher.fetch_ahead(source, plan::extents_of(&(self.fetched_to..next)), &self.ahead);
            self.fetched_to = next;
        }
        let number = (self.range.start / EXTENT_BYTES) as u32;
        let positions = plan::positions_of(&source.file, number);
        let piece = match fetcher.extent(source, number).await {
            Ok(extent) => {
                let from = (self.range.start - positions.start) as usize;
                let to = (self.range.end.min(positions.end) - positions.start) as usize;
                Ok(extent.slice(from..to))
            }
            Err(error) => Err(error),
        };
        self.range.start = if piece.is_ok() { positions.end.min(self.range.end) } else { self.range.end };
        Some(piece)
    }
}
