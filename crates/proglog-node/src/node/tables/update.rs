//! One update of a table: at most one file of new records, the files that retention, new columns and merging replace, and one publication.
//!
//! **Invariant.** Each publication replaces `table.json`, and fails if another one has done so since it was read.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use proglog_partition::tier::{Publication, Tier, TierError, topic_of};
use proglog_table::{Columns, Cursor, FULL_WEIGHT, STATE_FILE, TableState, ValueFormat, Witnesses};
use proglog_wire::threads::lock;
use seekfs::View;
use tokio::time::Instant;

use super::progress::{Decided, Progress, Summary};
use super::writing::{Fallible, Writing};
use super::{Rebuild, STATE_BYTES, Tables, Wish};
use crate::node::clock::now_ms;
use crate::node::routing::ENDS_AT_ONCE;

/// After retention has had a file written again, it rests so many times as long.
const TRIM_REST: u32 = 20;
/// Each reads one batch.
const CHECKS_AT_ONCE: usize = 4;
const NO_SPACE: &str = "the disk of the object store has less than 512 MiB free";

fn state_path(name: &str) -> String {
    format!("{name}/{STATE_FILE}")
}

/// `None` if this topic has no state there that can be used.
pub(super) fn read_state<'a>(
    tier: &'a Tier,
    view: &'a View,
    name: &'a str,
    id: u32,
) -> BoxFuture<'a, Fallible<Option<TableState>>> {
    Box::pin(async move {
        let decode =
            |bytes: &[u8]| TableState::decode(bytes).transpose().ok_or("it is not the state of a table");
        match tier.whole(view, &state_path(name), decode).await {
            Err(TierError::Damaged { path, reason, .. }) => {
                tracing::warn!(
                    path,
                    reason,
                    "the file is damaged, so its table begins again, without chosen types"
                );
                Ok(None)
            }
            read => Ok(read?.transpose()?.filter(|state| state.topic_id == id)),
        }
    })
}

impl Tables {
    fn note<T>(&self, id: u32, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(lock(&self.progress).entry(id).or_default())
    }

    /// Whether an update would free space on this node's disk, and so should not wait for `table.delay.ms`.
    pub(in crate::node) fn can_free_space(&self, id: u32, progress: &Progress) -> bool {
        let Some(summary) = progress.summary.as_ref().filter(|_| self.replicas.has_own_store()) else {
            return false;
        };
        let is_trimmed = |(number, held): (u32, &Range<i64>)| {
            !held.is_empty()
                && self.replicas.partition_of(id, number).is_ok_and(|it| it.start_offset() > held.start)
        };
        summary.expiry_ms.is_some_and(|ms| ms <= now_ms(&self.replicas.env))
            || (0..).zip(&summary.held).any(is_trimmed)
    }

    /// Updates a table if it differs from its topic, or if somebody wishes it.
    pub(in crate::node) async fn tend(self: Arc<Self>, name: String, id: u32, wish: Option<Wish>) {
        let now_ms = now_ms(&self.replicas.env);
        let rests = |it: &mut Progress| {
            it.pause.is_none()
                && it.summary.as_ref().is_some_and(|it| it.expiry_ms.is_none_or(|ms| ms > now_ms))
        };
        if wish.is_none()
            && self.note(id, rests)
            && self.info(&name, id, self.glance(id).await.as_ref()).is_current
            && !self.is_missing(&name).await
        {
            return;
        }
        let decided = loop {
            match self.update(&name, id, wish.as_ref()).await {
                Ok(decided) => break Some(decided),
                Err(error) if matches!(error.downcast_ref(), Some(TierError::Overtaken(_))) => {}
                Err(error) => {
                    self.note(id, |progress| progress.fail(&name, error.to_string()));
                    break None;
                }
            }
        };
        if let Some(wish) = wish {
            let _gave_up = wish.answer.send(self.info(&name, id, decided.as_ref()));
        }
    }

    /// As a node does that takes itself for the writer, while another one is.
    #[cfg(test)]
    pub(crate) async fn update_as_rival(&self, name: &str) -> Option<Decided> {
        self.update(name, self.id_of(name)?, None).await.ok()
    }

    /// A user may have deleted the namespace, or a sweep may have seen the table turned off for a moment.
    async fn is_missing(&self, name: &str) -> bool {
        let Ok(tier) = self.tier() else { return false };
        let lacks_it = |view: View| view.tree().file(&state_path(name)).is_none();
        tier.present().await.is_ok_and(|view| view.is_none_or(lacks_it))
    }

    async fn update(&self, name: &str, id: u32, wish: Option<&Wish>) -> Fallible<Decided> {
        let publication = self.begin().await?;
        let bytes = publication.view.tree().file(&state_path(name)).map_or(0, |file| file.size);
        let _memory = self.state_bytes.acquire_many(bytes.min(STATE_BYTES as u64) as u32).await?;
        let before = read_state(self.tier()?, &publication.view, name, id).await?;
        self.note(id, |progress| progress.summary = before.as_ref().map(Summary::of));
        // Only after the state was read: so no older view of the topic replaces what a newer one has led to.
        let (topic, format) = self.ask_leaders(id).await?;
        let writing = Writing::new(self, name, id, publication);
        let state = before.clone().unwrap_or_else(|| TableState::new(id));
        let mut update =
            Update { writing, state, topic, now_ms: now_ms(&self.replicas.env), deletes_rows: false };
        update.restart_if_needed(format, wish.and_then(|wish| wish.rebuild.as_ref())).await?;
        update.deletes_rows = update.state.trimmed(&update.topic).is_some();

        // An old record that cannot be read holds up no new ones, and a full disk does not stop retention.
        let outcome = if self.replicas.room_in_store() > 0 {
            update.append().await?;
            let has_rested = self.note(id, |progress| progress.trims_from <= Some(Instant::now()));
            update.tidy(wish.is_some() || has_rested).await
        } else if update.state.files.is_empty() {
            return Err(NO_SPACE.into());
        } else {
            Err(NO_SPACE.into())
        };
        let (state, topic) = update.publish(before).await?;
        self.note(id, |progress| progress.summary = Some(Summary::of(&state)));
        outcome?;
        let has_more = !state.unread(&topic).is_empty() || state.mergeable().is_some();
        self.note(id, |progress| (progress.error, progress.pause) = (None, has_more.then_some(0)));
        Ok(topic)
    }

    async fn begin(&self) -> Fallible<Publication> {
        let tier = self.tier()?;
        self.replicas.check_reach(tier).map_err(
            |_| "tables need an object store that all nodes reach: start them with the same --store",
        )?;
        match tier.begin().await {
            Err(TierError::Foreign(_)) => Err(format!(
                "the namespace {} has files that are not this cluster's tables: move them to another one",
                self.namespace
            )
            .into()),
            begun => Ok(begun?),
        }
    }

    /// The topic as it is at this moment.
    async fn ask_leaders(&self, id: u32) -> Fallible<(Decided, ValueFormat)> {
        self.catch_up().await?;
        let (partitions, format) = self
            .with_topic(id, |_, it| (it.partitions, it.settings.table_format()))
            .ok_or("the table was removed")?;
        let ask = |number| {
            self.router.decided((id, number)).map_err(move |fault| format!("partition {number}: {fault}"))
        };
        let decided = stream::iter(0..partitions).map(ask).buffered(ENDS_AT_ONCE).try_collect().await?;
        // For the schemas of those records.
        self.catch_up().await?;
        Ok((decided, format))
    }

    async fn catch_up(&self) -> Fallible<()> {
        if self.replicas.membership.hear_all_together().await {
            Ok(())
        } else {
            Err("the metadata log has no leader".into())
        }
    }

    /// Removes the folders of topics that no longer have a table. After a recovery, it also takes the namespace over.
    pub(in crate::node) async fn sweep(&self, collects_garbage: bool) -> Fallible<()> {
        let tier = self.tier()?;
        if matches!(tier.present().await, Ok(None) | Err(TierError::Foreign(_))) {
            return Ok(());
        }
        if tier.is_collection_urgent() {
            self.replicas.room.need();
        }
        let mut publication = tier.begin().await?;
        self.catch_up().await?;
        let view = publication.view.clone();
        for name in view.tree().list("", "/", "").filter_map(|entry| topic_of(entry.name)) {
            if self.id_of(name).is_none() {
                publication.retain(name, |_| false);
            }
        }
        publish(publication).await?;
        if collects_garbage {
            tier.collect_garbage().await?;
        }
        Ok(())
    }
}

async fn publish(publication: Publication) -> Result<(), TierError> {
    if publication.is_empty() { Ok(()) } else { publication.publish().await.map(drop) }
}

struct Update<'a> {
    writing: Writing<'a>,
    state: TableState,
    topic: Decided,
    now_ms: i64,
    /// Whether the table had records that its topic has deleted.
    deletes_rows: bool,
}

impl Update<'_> {
    async fn restart_if_needed(&mut self, format: ValueFormat, rebuild: Option<&Rebuild>) -> Fallible<()> {
        let columns =
            if self.state.files.is_empty() || rebuild.is_some() || self.state.columns.format != format {
                let mut chosen = self.state.columns.chosen.clone();
                rebuild.map(|rebuild| rebuild.choose(&mut chosen)).transpose()?;
                Some(Columns::new(format, chosen))
            } else if self.has_diverged().await? {
                let pin = format!("lost-{}", self.state.uuid);
                self.writing.publication.pin_as(&pin).await?;
                tracing::warn!(
                    topic = self.writing.name,
                    pin,
                    "the topic has lost records, so its table begins again; the pin keeps the old one"
                );
                Some(self.state.columns.clone())
            } else {
                None
            };
        if let Some(columns) = columns {
            self.state.restart(columns, [(); 2].map(|()| self.writing.tables.replicas.env.runtime.random()));
        }
        self.state.cursors.resize(self.topic.len(), Cursor::default());
        Ok(())
    }

    /// Whether a recovery has taken back offsets that the table has, or has aborted their transaction.
    async fn has_diverged(&self) -> Fallible<bool> {
        let continues = stream::iter(0..self.state.cursors.len()).map(|at| async move {
            let cursor = &self.state.cursors[at];
            let Some(offsets) = self.topic.get(at).filter(|it| it.end >= cursor.next) else {
                return Ok(false);
            };
            let mut checked = self.state.witnesses.cursors(at as u32);
            checked.push(*cursor);
            checked.dedup();
            for cursor in checked {
                if cursor.next > offsets.start && !self.writing.continues(at as u32, &cursor).await? {
                    return Ok(false);
                }
            }
            Fallible::Ok(true)
        });
        continues.buffered(CHECKS_AT_ONCE).try_any(|continues| std::future::ready(!continues)).await
    }

    async fn append(&mut self) -> Fallible<()> {
        let mut unread = self.state.unread(&self.topic).into();
        let (file, cursors) =
            self.writing.file(&mut self.state.columns, &mut unread, &mut self.state.witnesses).await?;
        self.state.files.extend(file);
        cursors.into_iter().for_each(|(partition, cursor)| self.state.cursors[partition as usize] = cursor);
        Ok(())
    }

    /// If it fails, the state is still whole.
    async fn tidy(&mut self, trims: bool) -> Fallible<()> {
        self.drop_obsolete();
        let (begun, mut weight) = (Instant::now(), 0);
        while let Some(files) = self.state.trimmed(&self.topic).filter(|_| trims && weight < FULL_WEIGHT) {
            weight += self.rewrite(files).await?;
            self.writing
                .tables
                .note(self.state.topic_id, |it| it.trims_from = Some(begun + begun.elapsed() * TRIM_REST));
        }
        while let Some(files) =
            self.state.mergeable().filter(|_| weight < FULL_WEIGHT).or_else(|| self.state.narrow())
        {
            weight += self.rewrite(files).await?;
        }
        Ok(())
    }

    fn drop_obsolete(&mut self) {
        while let Some(files) = self.state.obsolete(&self.topic) {
            self.state.replace(files, Vec::new(), self.now_ms);
        }
    }

    /// Writes files again from the topic, and returns the weight of the new ones.
    async fn rewrite(&mut self, files: Range<usize>) -> Fallible<u64> {
        let (mut left, mut new) =
            (VecDeque::from(self.state.contents(files.clone(), &self.topic)), Vec::new());
        while !left.is_empty() {
            new.extend(
                self.writing.file(&mut self.state.columns, &mut left, &mut Witnesses::default()).await?.0,
            );
        }
        let weight = new.iter().map(|file| file.weight).sum();
        self.state.replace(files, new, self.now_ms);
        Ok(weight)
    }

    async fn publish(mut self, before: Option<TableState>) -> Fallible<(TableState, Decided)> {
        self.drop_obsolete();
        let Update { mut writing, mut state, topic, now_ms, deletes_rows } = self;
        if state.files.is_empty() {
            state.files.push(writing.empty_file(&state.columns).await?);
        }
        let options = writing.tables.tier()?.options();
        if deletes_rows && options.is_own {
            // Any replaced file may hold the deleted records, on the disk that retention should bound.
            state.limit_expiry(now_ms + options.grace.as_millis() as i64);
        }
        state.expire(now_ms);
        if before.as_ref().is_none_or(|before| before.files != state.files) {
            let location = format!("s3://{}/{}", writing.tables.namespace, writing.name);
            for (path, bytes) in state.snapshot(writing.snapshot_id(), &location, now_ms)? {
                writing.upload(&[path], bytes).await?;
            }
        }
        if before.as_ref() != Some(&state) {
            writing.upload(&[STATE_FILE.to_string()], state.encode()).await?;
            publish(writing.keep_only(&state.paths())).await?;
        }
        Ok((state, topic))
    }
}
