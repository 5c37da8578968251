//! Finds records in the files of a partition: by offset, and by time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proglog_wire::batch::{BatchHeader, Batches};
use seekfs::{OpenFile, View};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::ahead::Preparation;
use super::layout::{Ends, INDEX, Index, LOG};
use super::{Folder, TierError};
use crate::reports::StoredPlace;

/// A reader waits this long. What was begun goes on, so the next try may find it in the cache.
const PATIENCE: Duration = Duration::from_secs(5);
/// And this long for a store that was away before: it may have other partitions to read.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);
/// One answer has no more, unless a single batch is larger.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// In place of a version: no known one is new enough.
const PRESENT: u64 = u64::MAX;

/// Verified batches of a file.
struct Piece {
    bytes: Bytes,
    /// Each with its position in the bytes.
    headers: Vec<(usize, BatchHeader)>,
}

impl Folder {
    /// Whole batches from an offset on, as [`Partition::fetch`](crate::partition::Partition::fetch) gives them, but few at first. The
    /// version `least` has the offset, and the log has those from `until` on.
    ///
    /// # Errors
    /// If the store is away, or has not what was uploaded.
    pub async fn fetch(
        &self,
        least: u64,
        Range { start: offset, end: until }: Range<i64>,
        enough_bytes: usize,
        most_bytes: usize,
    ) -> Result<Bytes, TierError> {
        let most_bytes = most_bytes.min(ANSWER_BYTES_MAX);
        self.in_time(least, offset, move |folder, view| async move {
            let (base, file, index) = folder.find(&view, offset).await?;
            let readers = &folder.tier.readers;
            let mut run = readers.take(&folder, offset);
            let wanted_bytes = run.earned(enough_bytes.min(most_bytes));
            let mut mark = index.mark_of(offset);
            let (piece, first) = loop {
                let range = index.range(mark, wanted_bytes);
                readers.fetch_ahead(&folder, &view, &mut run, (base, range.end), until);
                let piece = folder.piece(&file, &index, mark, range.clone()).await?;
                match piece.headers.iter().position(|(_, header)| header.next_offset() > offset) {
                    Some(first) => break (piece, first),
                    // Records that were lost leave a gap.
                    None if range.end < index.bytes => {
                        mark = index.marks.partition_point(|mark| mark.position < range.end)
                    }
                    None => return Err(folder.lacks(offset)),
                }
            };
            let (start, headers) = (piece.headers[first].0, &piece.headers[first..]);
            let fits = |(at, header): &&(usize, BatchHeader)| {
                at - start < enough_bytes
                    && at + header.batch_bytes - start <= most_bytes
                    && header.base_offset < until
            };
            let (at, last) = headers.iter().take_while(fits).last().unwrap_or(&headers[0]);
            let end = at + last.batch_bytes;
            run.read_bytes += (end - start) as u64;
            readers.keep(&folder, last.next_offset(), run, None);
            Ok(piece.bytes.slice(start..end))
        })
        .await
    }

    /// Brings into the cache what [`Folder::fetch`] will need, and does not wait for it.
    #[doc(hidden)]
    pub fn prepare(&self, least: u64, offset: i64, enough_bytes: usize) -> Preparation {
        self.tier.readers.prepare(self, offset, |run| {
            let (folder, wanted_bytes) = (self.clone(), run.earned(enough_bytes.min(ANSWER_BYTES_MAX)));
            let (outcome, preparation) = watch::channel(None);
            let load = move |folder: Folder, view| async move {
                let (_, file, index) = folder.find(&view, offset).await?;
                let loaded = file.load(index.range(index.mark_of(offset), wanted_bytes)).await;
                folder.tier.blame(&file, loaded).await
            };
            tokio::spawn(async move {
                tokio::select! {
                    loaded = folder.in_turn(&folder.tier.preparations, least, offset, load) => {
                        outcome.send_replace(Some(loaded));
                    }
                    () = outcome.closed() => {}
                }
            });
            preparation
        })
    }

    /// The first batch among these offsets that has a record with this timestamp or a later one.
    ///
    /// # Errors
    /// As for [`Folder::fetch`].
    pub(crate) fn batch_from_time(
        &self,
        least: u64,
        Range { start, end }: Range<i64>,
        timestamp: i64,
    ) -> BoxFuture<'_, Result<Option<Bytes>, TierError>> {
        Box::pin(async move {
            self.in_time(least, start, move |folder, view| async move {
                folder.base_before(&view, start).ok_or_else(|| folder.lacks(start))?;
                let logs = folder.logs(&view, start).take_while(|(base, _)| *base < end);
                let later = logs.filter(|(_, file)| file.mtime_ms.is_none_or(|newest| newest >= timestamp));
                for base in later.map(|(base, _)| base).collect::<Vec<_>>() {
                    let (_, file, index) = folder.find(&view, base).await?;
                    for mark in index.mark_of(start)..index.marks.len() {
                        if index.marks[mark].max_timestamp < timestamp {
                            continue;
                        }
                        let Piece { bytes, headers } =
                            folder.piece(&file, &index, mark, index.range(mark, 0)).await?;
                        let is_it = |header: &BatchHeader| {
                            header.max_timestamp >= timestamp && header.next_offset() > start
                        };
                        if let Some((at, header)) = headers.into_iter().find(|(_, header)| is_it(header)) {
                            return Ok(
                                (header.base_offset < end).then(|| bytes.slice(at..at + header.batch_bytes))
                            );
                        }
                    }
                }
                Ok(None)
            })
            .await
        })
    }

    /// The greatest timestamp in the files that have these offsets.
    pub(crate) async fn newest_timestamp(
        &self,
        least: u64,
        offsets: Range<i64>,
    ) -> Result<Option<i64>, TierError> {
        let Range { start, end } = offsets;
        self.in_time(least, start, move |folder, view| async move {
            let logs = folder.logs(&view, start).take_while(|(base, _)| *base < end);
            Ok(logs.filter_map(|(_, file)| file.mtime_ms).max())
        })
        .await
    }

    /// Where the batch with an offset lies in the present version. `None` if that does not have it.
    #[doc(hidden)]
    pub async fn locate(&self, offset: i64) -> Result<Option<StoredPlace>, TierError> {
        let located = self.in_time(PRESENT, offset, move |folder, view| async move {
            let ends = folder.ends(&view).await?;
            ends.filter(|ends| ends.start_offset <= offset).ok_or_else(|| folder.lacks(offset))?;
            let (_, file, index) = folder.find(&view, offset).await?;
            // The cache may have what the store has lost.
            folder.tier.check(file.about()).await?;
            let mark = index.mark_of(offset);
            let range = index.range(mark, 0);
            let piece = folder.piece(&file, &index, mark, range.clone()).await?;
            let found = piece.headers.into_iter().find(|(_, header)| header.next_offset() > offset);
            Ok(found.map(|(at, header)| StoredPlace {
                url: folder.tier.options.url.clone(),
                version: view.version().0,
                path: file.about().path.to_string(),
                object: file.about().key_in(folder.tier.namespace.name()),
                range: (range.start + at as u64, range.start + (at + header.batch_bytes) as u64),
                batch: (header.base_offset, header.next_offset()),
                checksum: header.checksum,
            }))
        });
        match located.await {
            Err(TierError::Lacks { .. }) => Ok(None),
            located => located,
        }
    }

    /// What the files hold, if the file that says so is damaged: the first and the last one tell.
    #[doc(hidden)]
    pub async fn ends_by_last_file(&self, view: &View) -> Result<Option<Ends>, TierError> {
        let Some(base) = self.base_before(view, i64::MAX) else { return Ok(None) };
        let index = self.tier.whole(view, &self.path(base, INDEX), Index::decode).await?;
        let (index, file) =
            index.zip(view.file(&self.path(base, LOG)).ok()).ok_or_else(|| self.lacks(base))?;
        let mark = index.marks.len() - 1;
        let piece = self.piece(&file, &index, mark, index.range(mark, 0)).await?;
        Ok(piece.headers.last().map(|(_, last)| Ends {
            topic_id: index.topic_id,
            start_offset: self.logs(view, 0).next().map_or(base, |(first, _)| first),
            next_offset: index.next_offset,
            last_checksum: last.checksum,
            last_epoch: last.leader_epoch,
            based_on: 0,
        }))
    }

    /// The batches before an offset, of the file that has it.
    #[doc(hidden)]
    pub async fn batches_before(&self, view: &View, offset: i64) -> Result<Bytes, TierError> {
        let (_, file, index) = self.find(view, offset).await?;
        let piece = self.piece(&file, &index, 0, 0..index.range(index.mark_of(offset), 0).end).await?;
        let after = piece.headers.iter().find(|(_, header)| header.base_offset >= offset);
        Ok(piece.bytes.slice(..after.map_or(piece.bytes.len(), |(at, _)| *at)))
    }

    /// The offset before which files are old: beyond `keep_bytes` of newer ones, of which `local_bytes` are not in the store yet, or
    /// with timestamps before `keep_from`. The files end at `next_offset`.
    #[doc(hidden)]
    pub fn end_of_old(
        &self,
        view: &View,
        (next_offset, local_bytes): (i64, u64),
        keep_bytes: Option<u64>,
        keep_from: Option<i64>,
    ) -> Option<i64> {
        let logs: Vec<_> = self.logs(view, 0).take_while(|(base, _)| *base < next_offset).collect();
        let mut newer_bytes = local_bytes + logs.iter().map(|(_, file)| file.size).sum::<u64>();
        let kept = logs.iter().find(|(_, file)| {
            newer_bytes -= file.size;
            let is_old = keep_from.zip(file.mtime_ms).is_some_and(|(keep_from, newest)| newest < keep_from);
            !is_old && keep_bytes.is_none_or(|keep_bytes| newer_bytes < keep_bytes)
        });
        logs.first().map(|_| kept.map_or(next_offset, |(base, _)| *base))
    }

    /// Reads in the newest version that is known, and in the present one if that is older than `least`, or of no use: old versions are
    /// collected, and damaged files are uploaded again.
    async fn in_time<T, F>(
        &self,
        least: u64,
        offset: i64,
        read: impl Fn(Folder, View) -> F + Send + 'static,
    ) -> Result<T, TierError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, TierError>> + Send,
    {
        self.in_turn(&self.tier.reads, least, offset, read).await
    }

    async fn in_turn<T, F>(
        &self,
        turns: &Arc<Semaphore>,
        least: u64,
        offset: i64,
        read: impl Fn(Folder, View) -> F + Send + 'static,
    ) -> Result<T, TierError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, TierError>> + Send,
    {
        let (tier, folder) = (&self.tier, self.clone());
        let reading = async {
            let turn = Arc::clone(turns).acquire_owned().await;
            let reading = tier.as_reader(async move {
                let _turn = turn;
                if let Some(view) = folder.tier.known(least) {
                    match read(folder.clone(), view).await {
                        Err(TierError::Lacks { .. } | TierError::Damaged { .. }) => {}
                        done => return done,
                    }
                }
                let view = folder.tier.present().await?.ok_or_else(|| folder.lacks(offset))?;
                read(folder, view).await
            });
            reading.await
        };
        let patience = match tier.owner {
            // A command has nothing else to do. Each request ends by itself.
            None => Duration::MAX,
            Some(_) if tier.troubles.is_away() => SHORT_PATIENCE,
            Some(_) => PATIENCE,
        };
        let late = || Err(tier.away(format!("{} was not read within {} s", self.name, patience.as_secs())));
        let read = timeout(patience, reading).await.unwrap_or_else(|_| late());
        match &read {
            _ if tier.owner.is_none() => {}
            Err(error @ TierError::Damaged { path, .. }) => tier.troubles.note(path, error),
            // Somebody only asks whether it is there.
            Err(TierError::Lacks { .. }) if least == PRESENT => {}
            Err(error) => tier.troubles.log(error),
            Ok(_) => {}
        }
        read
    }

    /// The file that has an offset, with the offset at which it begins, and its index.
    async fn find(&self, view: &View, offset: i64) -> Result<(i64, OpenFile, Index), TierError> {
        let base = self.base_before(view, offset).ok_or_else(|| self.lacks(offset))?;
        let index = self.index(view, base).await?;
        let file = view.file(&self.path(base, LOG)).ok().filter(|_| offset < index.next_offset);
        Ok((base, file.ok_or_else(|| self.lacks(offset))?, index))
    }

    /// The batches of a range that begins at a mark. Their checksums are compared, and their offsets, which no checksum covers.
    async fn piece(
        &self,
        file: &OpenFile,
        index: &Index,
        mark: usize,
        range: Range<u64>,
    ) -> Result<Piece, TierError> {
        let bytes = self.tier.read(file, range.clone()).await?;
        let (mut headers, mut at, mut next) = (Vec::new(), 0, index.marks[mark].offset);
        for batch in Batches::new(&bytes, usize::MAX) {
            let wrong = |reason: String| self.damaged(file.about(), range.start + at as u64, reason);
            let header = *batch.map_err(|fault| wrong(fault.to_string()))?.header();
            if header.base_offset < next || at == 0 && header.base_offset != next {
                return Err(wrong(format!(
                    "the batch begins with offset {}, not {next}",
                    header.base_offset
                )));
            }
            headers.push((at, header));
            (at, next) = (at + header.batch_bytes, header.next_offset());
        }
        Ok(Piece { bytes, headers })
    }
}
