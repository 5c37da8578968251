//! How the records of one partition move to the store: its leader uploads them, and each replica gives up what it finds there.
//!
//! **Invariants.** A leader looks at the store first, and then makes sure that it leads: so its log has all that earlier leaders have
//! published. It says `Tiered` only in that term, and only after the publication. A replica gives up only what it has applied as
//! `Tiered`, and has found intact itself.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lsfs::Env;
use proglog_partition::partition::{Partition, PartitionState, ReadError, Reupload, Tiered};
use proglog_partition::tier::{Ends, Folder, Publication, SEGMENT_BYTES_MAX, Tier, TierError};
use proglog_replication::raft::WriteError;
use proglog_wire::batch::{BatchHeader, Batches};
use seekfs::View;
use seekfs::manifest::File;
use tokio::task::JoinSet;

use super::load::Load;
use crate::meta::{IdSkip, MetaLog, TopicSettings};
use crate::node::clock::now_ms;

/// One publication has no more files of a partition, and not many more bytes: until then, no replica can give them up.
const FILES_MAX: usize = 256;
const PUBLICATION_BYTES: u64 = 512 << 20;
/// With a small budget, it has what takes this long.
const PUBLICATION_SECONDS: u64 = 10;
/// The log counts its bytes from place to place, so there may be about as many more than it says.
const UNCOUNTED_BYTES: u64 = 8 << 20;
/// A node's own folder leaves this much of the disk to its logs. They give space back at once, and a store only after its grace.
const OWN_FREE_BYTES_MIN: u64 = 512 << 20;

/// Why records have not moved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveFault {
    /// Another node leads, or records were deleted meanwhile. Nothing is wrong.
    #[error("the partition has changed meanwhile")]
    Changed,
    #[error(transparent)]
    Store(TierError),
}

impl From<TierError> for MoveFault {
    fn from(error: TierError) -> Self {
        if matches!(error, TierError::Overtaken(_)) { MoveFault::Changed } else { MoveFault::Store(error) }
    }
}

impl From<WriteError> for MoveFault {
    fn from(_: WriteError) -> Self {
        MoveFault::Changed
    }
}

/// A partition, and what its topic asks for.
pub(crate) struct Moving {
    pub(crate) partition: Arc<Partition>,
    pub(crate) folder: Folder,
    pub(crate) settings: TopicSettings,
    /// No new file is begun once uploads have taken this much.
    pub(crate) room_bytes: u64,
    pub(super) env: Env,
    pub(super) load: Arc<Load>,
}

/// Bytes that uploads may take now.
pub(super) fn room_in(tier: &Tier, env: &Env) -> u64 {
    let own = Some(tier.options()).filter(|options| options.is_own);
    let free_bytes = own.and_then(|own| env.disk.free_bytes(own.url.as_ref()).ok());
    free_bytes.map_or(u64::MAX, |bytes| bytes.saturating_sub(OWN_FREE_BYTES_MIN))
}

/// The most bytes of a topic's files.
fn file_bytes(settings: &TopicSettings) -> u64 {
    settings.segment_bytes().min(SEGMENT_BYTES_MAX as u64)
}

/// Before this offset, what the store has is of this log for sure.
fn known_end(state: &PartitionState) -> i64 {
    state.tiered().offset.max(state.local_start_offset())
}

/// The batches before an offset at which a file ends. If compaction has left out the last ones, an empty batch takes their place: the
/// next file begins there.
fn cut_at(batches: Bytes, end: i64) -> Option<Bytes> {
    let (mut length, mut next) = (0, i64::MIN);
    for batch in Batches::new(&batches, usize::MAX) {
        let header = *batch.ok()?.header();
        if next == end {
            break;
        }
        if header.next_offset() > end {
            return Some([&batches[..length], &header.empty_until(end)].concat().into());
        }
        (length, next) = (length + header.batch_bytes, header.next_offset());
    }
    Some(batches.slice(..length))
}

impl Moving {
    fn state<T>(&self, look: impl FnOnce(&PartitionState) -> T) -> T {
        self.partition.group().with_state(look)
    }

    /// The offset from which local retention keeps the records in the log.
    pub(crate) fn retained_offset(&self) -> i64 {
        let keep_from = self.settings.local_retention_ms().map(|ms| now_ms(&self.env).saturating_sub(ms));
        self.state(|state| state.retained_offset(self.settings.local_retention_bytes(), keep_from))
    }

    /// Whether a file that begins at this offset is uploaded now, before its delay is over.
    ///
    /// A copy in the node's own folder protects nothing. So it is made only of records that it replaces, and when no client waits for
    /// the disk, unless the folder is on another with far more room. But a compaction waits for its upload. Other uploads only let a
    /// burst pass.
    pub(crate) fn uploads_early(&self, offset: i64) -> bool {
        let bytes_from = |offset| self.state(|state| state.stable_bytes_from(offset));
        let only_replaces = self.folder.tier().options().is_own && !self.settings.compacts();
        let yields = match only_replaces && self.room_bytes / 2 <= self.load.free_bytes() {
            true => !self.load.is_idle(),
            false => self.load.is_burst(),
        };
        // A failure is reported only as long as its upload is due.
        if yields && self.folder.tier().troubles.oldest().is_none() {
            return false;
        }
        let staying_bytes = if only_replaces { bytes_from(self.retained_offset()) } else { 0 };
        bytes_from(offset) >= staying_bytes + file_bytes(&self.settings)
    }

    /// Batches from the log of this node: as many as the buffer has room for, and at least one. `None` if it begins later.
    async fn read(&self, offset: i64, buffer: BytesMut) -> Result<Option<Bytes>, TierError> {
        let unreadable =
            |error: ReadError| TierError::Refused(format!("{} cannot be read: {error}", self.folder.name()));
        self.partition.read_settled(offset, buffer).await.map_err(unreadable)
    }

    /// As the leader of a term, brings the files in line with the log: it uploads [full ones](Self::uploads_early), and all records before `due`, and removes
    /// those of deleted records. Returns the start offset that the store knows.
    pub(crate) async fn publish(&self, meta: &MetaLog, term: u64, due: i64) -> Result<i64, MoveFault> {
        let mut publication = self.folder.tier().begin().await?;
        self.partition.group().confirm_lead().await?;
        let (found, is_damaged) = self.folder.checked_ends(&publication.view).await?;
        let mut ends = match found {
            Some(ends) if ends.topic_id == self.folder.topic_id() => {
                self.take_over(&mut publication, term, ends).await?
            }
            Some(Ends { topic_id, .. }) if meta.read(|state| state.has_skipped(topic_id)) => {
                let (partition, pin) = (self.folder.name(), publication.pin(&self.folder, term).await?);
                tracing::error!(
                    partition,
                    pin,
                    "the object store has a topic of this name that the cluster has lost; only the pin keeps it"
                );
                publication.remove_all(&self.folder);
                Ends::default()
            }
            Some(Ends { topic_id, .. }) if meta.read(|state| state.may_have_lost(topic_id)) => {
                let skipped = meta.change(&IdSkip::Topic { id: topic_id }).await;
                return Err(skipped.map_or_else(
                    |error| TierError::Refused(error.to_string()).into(),
                    |()| MoveFault::Changed,
                ));
            }
            Some(Ends { topic_id, .. }) if !meta.read(|state| state.has_deleted(topic_id)) => {
                let name = self.folder.name();
                let reason = format!(
                    "the object store has {name} of a later topic; if this node was put back from a copy, use `lsfs cluster rescue`"
                );
                return Err(TierError::Refused(reason).into());
            }
            _ => {
                publication.remove_all(&self.folder);
                Ends::default()
            }
        };
        let (start, local_start) = self.state(|state| (state.start_offset(), state.local_start_offset()));
        let kept = self.folder.base_before(&publication.view, start).filter(|_| start < ends.next_offset);
        publication.remove(&self.folder, 0..kept.unwrap_or(start.min(ends.next_offset)));
        if ends.next_offset.max(start) < local_start || ends.start_offset > start {
            return Err(self
                .folder
                .lacks(if ends.start_offset > start { start } else { ends.next_offset.max(start) })
                .into());
        }
        (ends.start_offset, ends.next_offset) = (start, ends.next_offset.max(start));
        let before = self.partition.reupload(term);
        let mut reupload = before;
        if self.settings.is_tiered() {
            if found.is_some_and(|found| found.topic_id == self.folder.topic_id()) {
                reupload = self.upload_again(&mut publication, &ends, before).await?;
            } else {
                reupload.done = self.partition.compacted();
            }
            self.upload(&mut ends, due).await?.into_iter().for_each(|file| publication.put(file));
        }
        // With a new version, what an earlier leader has prepared from its own log cannot be published any more.
        let is_same = publication.is_empty() && reupload == before;
        let version = match is_same && !is_damaged && ends == found.unwrap_or_default() {
            true => publication.view.version().0,
            false => {
                publication.put_ends(&self.folder, ends).await?;
                publication.publish().await?
            }
        };
        if reupload != before {
            self.partition.set_reupload(reupload);
        }
        let said = self.state(PartitionState::tiered);
        // In another store, versions begin again.
        if ends.next_offset != said.offset || version < said.version {
            self.partition.note_tiered(term, Tiered { offset: ends.next_offset, version }).await?;
        }
        Ok(start)
    }

    /// Takes over what an earlier leader has published and not said. Returns what the files hold that stay.
    async fn take_over(
        &self,
        publication: &mut Publication,
        term: u64,
        mut ends: Ends,
    ) -> Result<Ends, MoveFault> {
        self.follow_deletion(ends.start_offset).await?;
        if ends.next_offset > self.state(known_end) {
            let last = self.read(ends.next_offset - 1, BytesMut::new()).await?.ok_or(MoveFault::Changed)?;
            let is_last = |header: BatchHeader| {
                (header.next_offset(), header.checksum, header.leader_epoch)
                    == (ends.next_offset, ends.last_checksum, ends.last_epoch)
            };
            if !BatchHeader::decode(&last).is_ok_and(is_last) {
                self.drop_lost(publication, term, &mut ends).await?;
            } else if self.state(|state| state.has_abort_across(ends.next_offset)) {
                // A restored log aborts what the original may have committed and uploaded.
                self.drop_unknown(publication, &mut ends).await?;
            } else {
                let version = publication.view.version().0;
                self.partition.note_tiered(term, Tiered { offset: ends.next_offset, version }).await?;
            }
        }
        self.follow_deletion(ends.start_offset).await?;
        Ok(ends)
    }

    /// A log that has lost its end may not know that the records before an offset were deleted.
    async fn follow_deletion(&self, offset: i64) -> Result<(), WriteError> {
        let offset = offset.min(self.state(known_end));
        if offset > self.partition.start_offset() {
            self.partition.trim(offset).await?;
        }
        Ok(())
    }

    /// Removes what the store has after the records that were said to be there. The log was rescued, or put back from a copy, and gives
    /// those offsets to other records. The log decides.
    async fn drop_lost(
        &self,
        publication: &mut Publication,
        term: u64,
        ends: &mut Ends,
    ) -> Result<(), TierError> {
        let first = self.folder.base_before(&publication.view, self.state(known_end)).unwrap_or(0);
        let (partition, until, pin) =
            (self.folder.name(), ends.next_offset, publication.pin(&self.folder, term).await?);
        tracing::error!(
            partition,
            first,
            until,
            pin,
            "the object store has records that the log has lost; only the pin keeps them"
        );
        self.drop_unknown(publication, ends).await
    }

    /// Removes the files that are not known to be of this log, so that their records are uploaded again.
    async fn drop_unknown(&self, publication: &mut Publication, ends: &mut Ends) -> Result<(), TierError> {
        let (known, local_start) = self.state(|state| (known_end(state), state.local_start_offset()));
        let first = self.folder.base_before(&publication.view, known).unwrap_or(0);
        publication.remove(&self.folder, first..i64::MAX);
        (ends.start_offset, ends.next_offset) = (ends.start_offset.min(first), first);
        if first < local_start && self.partition.only_stored().is_some() {
            // This node has given up the beginning of that file.
            let kept = self.folder.batches_before(&publication.view, local_start).await?;
            let segment = self.folder.segment(first, kept).ok_or_else(|| self.folder.lacks(first))?;
            (ends.next_offset, ends.last_checksum) = (segment.next_offset(), segment.last().0);
            self.folder.upload(segment).await?.into_iter().for_each(|file| publication.put(file));
        }
        Ok(())
    }

    /// Uploads the files that are due, side by side, and moves the end after them. If one fails, those before it count: a store that is
    /// nearly full would else fill up with files that are never published.
    async fn upload(&self, ends: &mut Ends, due: i64) -> Result<Vec<File>, MoveFault> {
        let (mut uploads, mut ended, mut planned, mut all_bytes) = (JoinSet::new(), Vec::new(), *ends, 0);
        let file_bytes = file_bytes(&self.settings);
        let most_bytes =
            self.folder.tier().options().upload_bytes_per_second.saturating_mul(PUBLICATION_SECONDS);
        for _ in 0..FILES_MAX {
            let waiting_bytes = self.state(|state| state.stable_bytes_from(planned.next_offset));
            let is_due = || planned.next_offset < due || self.uploads_early(planned.next_offset);
            if all_bytes as u64 >= most_bytes.min(PUBLICATION_BYTES).min(self.room_bytes) || !is_due() {
                break;
            }
            let bytes = file_bytes.min(waiting_bytes + UNCOUNTED_BYTES);
            let (memory, buffer) = self.folder.tier().take_memory(bytes as usize).await;
            while let Some(one) = uploads.try_join_next() {
                ended.push(one.map_err(|_| MoveFault::Changed)?);
            }
            // During the wait for memory, clients may have come back, and other partitions may have taken the room.
            let has_room = self.settings.compacts() || room_in(self.folder.tier(), &self.env) > 0;
            if ended.iter().any(|(_, uploaded): &(Ends, Result<_, _>)| uploaded.is_err())
                || !is_due()
                || !has_room
            {
                break;
            }
            let batches = match self.read(planned.next_offset, buffer).await {
                // The next publication begins here, and says it.
                Err(_) if all_bytes > 0 => break,
                read => read?.ok_or(MoveFault::Changed)?,
            };
            all_bytes += batches.len();
            let Some(segment) = self.folder.segment(planned.next_offset, batches) else { break };
            (planned.next_offset, (planned.last_checksum, planned.last_epoch)) =
                (segment.next_offset(), segment.last());
            let folder = self.folder.clone();
            uploads.spawn(async move {
                let _memory = memory;
                (planned, folder.upload(segment).await)
            });
        }
        while let Some(one) = uploads.join_next().await {
            ended.push(one.map_err(|_| MoveFault::Changed)?);
        }
        ended.sort_by_key(|(after, _)| after.next_offset);
        let mut files = Vec::new();
        for (after, uploaded) in ended {
            match uploaded {
                Ok(both) => files.extend(both),
                Err(error) if files.is_empty() => return Err(error.into()),
                Err(_) => break,
            }
            *ends = after;
        }
        Ok(files)
    }

    /// Replaces files by what compaction has left of their records, as many as one publication takes. Returns how far that has come.
    async fn upload_again(
        &self,
        publication: &mut Publication,
        ends: &Ends,
        before: Reupload,
    ) -> Result<Reupload, MoveFault> {
        let (goal, from) = before.begun.unwrap_or((self.partition.compacted(), 0));
        if goal == before.done {
            return Ok(before);
        }
        // A file of which the log has only the end stays as it is.
        let first = self.partition.only_stored().map_or(0, |(offsets, _)| offsets.end);
        let (view, until) = (publication.view.clone(), goal.offset.min(ends.next_offset));
        let (mut bases, mut bytes) = (None, 0);
        let mut end = ends.next_offset;
        let files = self.folder.logs(&view, from.max(ends.start_offset)).filter(|(base, _)| *base >= first);
        for (count, (base, file)) in files.take_while(|(base, _)| *base < ends.next_offset).enumerate() {
            if base >= until || count == FILES_MAX || bytes >= PUBLICATION_BYTES {
                end = base;
                break;
            }
            (bases, bytes) = (bases.or(Some(base)), bytes + file.size);
        }
        if let Some(base) = bases.filter(|_| ends.start_offset < end) {
            publication.remove(&self.folder, base..end);
            let mut next = base.max(ends.start_offset);
            while next < end {
                let waiting_bytes = self.partition.stored_bytes().unwrap_or(u64::MAX);
                let bytes = file_bytes(&self.settings).min(waiting_bytes);
                let (_memory, buffer) = self.folder.tier().take_memory(bytes as usize).await;
                let batches = self.read(next, buffer).await?.and_then(|batches| cut_at(batches, end));
                let segment = batches.and_then(|batches| self.folder.segment(next, batches));
                let segment = segment.ok_or(MoveFault::Changed)?;
                next = segment.next_offset();
                self.folder
                    .upload_unless_there(&view, segment)
                    .await?
                    .into_iter()
                    .for_each(|file| publication.put(file));
            }
        }
        Ok(match end < until {
            true => Reupload { begun: Some((goal, end)), ..before },
            false => Reupload { done: goal, begun: None, ..before },
        })
    }

    /// Checks the whole files before an offset that this node still has. Returns the offset after them, if its log can begin later then.
    pub(crate) async fn find_stored(&self, wanted: i64) -> Result<Option<i64>, MoveFault> {
        let (local_start, tiered) = self.state(|state| (state.local_start_offset(), state.tiered()));
        let tier = self.folder.tier();
        let view = match tier.known(tiered.version) {
            Some(view) => view,
            None => tier.present().await?.ok_or_else(|| self.folder.lacks(local_start))?,
        };
        // So a file is here whole, and can be uploaded again, until it has been checked once.
        let end = if wanted >= tiered.offset {
            Some(tiered.offset)
        } else {
            self.folder.base_before(&view, wanted)
        };
        let end = end.unwrap_or(wanted);
        if self.state(|state| state.places().before_offset(end).offset) <= local_start {
            return Ok(None);
        }
        // Files may have been mended, and their first objects collected.
        let view = tier.present().await?.ok_or_else(|| self.folder.lacks(local_start))?;
        let mut next = local_start;
        while next < end {
            let base = self.folder.base_before(&view, next);
            let checked = match base {
                Some(base) => self.check(&view, base).await?,
                None => next,
            };
            if checked <= next {
                // The store may know of a deletion before this node does.
                let is_deleted =
                    |ends: Ends| ends.topic_id == self.folder.topic_id() && ends.start_offset > next;
                let is_deleted = self.folder.ends(&view).await?.is_some_and(is_deleted);
                return Err(if is_deleted { MoveFault::Changed } else { self.folder.lacks(next).into() });
            }
            next = checked;
        }
        Ok(Some(end))
    }

    /// Checks the file that begins at an offset, and returns the offset after it. A damaged one is uploaded again if this node has its
    /// records: the next check finds it then.
    pub(crate) async fn check(&self, view: &View, base: i64) -> Result<i64, MoveFault> {
        let error = match self.folder.check(view, base).await {
            Ok(next) => return Ok(next),
            Err(error) => error,
        };
        let (TierError::Damaged { path, .. }, Some((_, log))) = (&error, self.folder.logs(view, base).next())
        else {
            return Err(error.into());
        };
        let (_memory, buffer) =
            self.folder.tier().take_memory(SEGMENT_BYTES_MAX.min(log.size as usize)).await;
        let segment = self.read(base, buffer).await?.and_then(|batches| self.folder.segment(base, batches));
        match segment {
            Some(segment) => match self.folder.mend(path, segment).await? {
                true => Err(MoveFault::Changed),
                false => {
                    // The log may be more compacted than the file. Then its leader replaces all files again.
                    self.partition.set_reupload(Reupload::default());
                    Err(error.into())
                }
            },
            None => Err(error.into()),
        }
    }
}
