//! One update of a table: new records, a part of a rebuild, retention and merging, each with its own snapshot, in one publication.
//!
//! **Invariant.** Each publication replaces `table.json`, and fails if another one has done so since it was read.

use std::ops::Range;

use proglog_partition::tier::TierError;
use proglog_table::{
    Change, Columns, Cursor, DataFile, Evolution, FULL_WEIGHT, Notice, STATE_FILE, TableState,
    UNIFORM_WEIGHT_MAX,
};
use tokio::time::Instant;

use super::error::{Fallible, TableError};
use super::progress::{Decided, Summary};
use super::reading::Backlog;
use super::writing::Writing;
use crate::node::rpc::messages::Rebuild;

pub(super) struct Update<'a> {
    pub(super) writing: Writing<'a>,
    pub(super) state: TableState,
    before: Option<TableState>,
    pub(super) topic: Decided,
    /// Whether somebody waits for it, or readers for a repair, so that no work rests.
    pub(super) is_wished: bool,
    pub(super) has_swapped: bool,
    /// Whether work on an upsert table has waited for its rest, so that an earlier failure still holds.
    pub(super) is_resting: bool,
    /// A failure that holds up no new records. It is reported after they are published.
    pub(super) problem: Option<TableError>,
}

impl<'a> Update<'a> {
    pub(super) fn new(
        writing: Writing<'a>,
        before: Option<TableState>,
        topic: Decided,
        is_wished: bool,
    ) -> Update<'a> {
        let new = || new_state(&writing, Columns::new(writing.settings.spec.clone(), [].into(), None));
        let state = before.clone().unwrap_or_else(new);
        Update {
            writing,
            state,
            before,
            topic,
            is_wished,
            has_swapped: false,
            is_resting: false,
            problem: None,
        }
    }

    /// Returns the offsets of the topic that it has seen.
    pub(super) async fn run(mut self, rebuild: Option<&Rebuild>) -> Fallible<Decided> {
        self.prepare(rebuild).await?;
        let deletes_rows = self.state.current.trimmed(&self.topic, self.expired_before_ms()).is_some();
        let misfits = |state: &TableState| state.current.total(|file| file.misfits);
        let (misfits_before, last_id) = (misfits(&self.state), self.state.current.columns.last_id);
        let mut has_new_misfits = false;
        // A full disk does not stop retention.
        if self.writing.tables.replicas.room_in_store() > 0 {
            self.repair().await?;
            self.add_records().await?;
            has_new_misfits = misfits(&self.state) > misfits_before;
            self.advance_rebuild().await?;
            self.note_only_copy().await?;
            self.tidy().await?;
        } else if self.state.current.files.is_empty() {
            return Err(TableError::NoSpace);
        } else {
            self.problem = Some(TableError::NoSpace);
        }
        if self.has_swapped {
            has_new_misfits = misfits(&self.state) > misfits_before;
        }
        let has_split = self.state.current.columns.has_split_since(last_id);
        let notice = has_split.then_some(Notice::Split).or(has_new_misfits.then_some(Notice::Misfits));
        let is_cured = |notice: &Notice| match notice {
            Notice::Misfits => misfits(&self.state) == 0,
            Notice::Split => !self.state.current.columns.has_split_since(0),
        };
        let former = self.state.notice.filter(|(notice, _)| !is_cured(notice));
        self.state.notice = notice.map(|notice| (notice, self.writing.now_ms)).or(former);
        self.publish(deletes_rows).await
    }

    async fn prepare(&mut self, rebuild: Option<&Rebuild>) -> Fallible<()> {
        let settings = &self.writing.settings;
        if let Some(subject) = settings.subject.clone().filter(|_| settings.spec.schema_ids.is_empty()) {
            return Err(TableError::NoSubject(subject));
        }
        if self.state.is_legacy() && settings.can_migrate {
            self.state.migrate();
            if self.before.is_some() {
                self.commit(Change::Files).await?;
            }
        }
        self.note_only_copy().await?;
        self.follow_recovery().await?;
        if self.state.is_only_copy {
            self.writing.reader.complete_histories(&mut self.state.current, &self.topic).await?;
        }
        let partitions = self.topic.len().max(self.state.current.cursors.len());
        self.state.current.cursors.resize(partitions, Cursor::default());
        self.topic.resize(partitions, 0..0);
        self.writing.evolution = match self.first_unsealed() {
            _ if self.state.is_legacy() => Evolution::Deferred,
            0 => Evolution::Rewrite,
            _ => Evolution::Split,
        };
        self.begin_rebuild(rebuild).await
    }

    /// A table begins to outlive its records once it has the form that its settings ask for, since it cannot be rebuilt after that.
    async fn note_only_copy(&mut self) -> Fallible<()> {
        let (state, Writing { settings, publication, name, .. }) = (&mut self.state, &self.writing);
        if state.is_only_copy && settings.retention_ms.is_none() && !settings.is_retention_off {
            let pin = format!("lost-{}-{}", state.uuid, state.updated_ms);
            publication.pin_as(&pin).await?;
            tracing::warn!(
                topic = name,
                pin,
                "the topic no longer has table.retention.ms, so rows go with their records; the pin keeps them"
            );
        }
        state.is_only_copy = settings.retention_ms.is_some()
            && (state.is_only_copy || state.current.columns.spec == settings.spec);
        Ok(())
    }

    /// Begins another table in the same folder. The old files go at once.
    pub(super) fn restart(&mut self, columns: Columns) {
        let TableState { is_only_copy, is_direct, .. } = self.state;
        self.state = new_state(&self.writing, columns);
        (self.state.is_only_copy, self.state.is_direct) = (is_only_copy, is_direct);
        self.state.current.cursors.resize(self.topic.len(), Cursor::default());
    }

    /// Whether the table that readers see still follows the topic. It does not once compaction is turned on or off.
    pub(super) fn serves_current(&self) -> bool {
        self.state.current.columns.spec.is_upsert == self.writing.settings.spec.is_upsert
    }

    /// Deals with records that a recovery has taken back. An upsert table needs nothing, since it compares all its rows.
    async fn follow_recovery(&mut self) -> Fallible<()> {
        let (table, Writing { reader, settings, publication, name, .. }) =
            (&mut self.state.current, &self.writing);
        let is_upsert = table.columns.spec.is_upsert || settings.spec.is_upsert;
        if let Some(next) = self.state.next.as_ref().filter(|next| is_upsert && !next.columns.spec.is_upsert)
            && !reader.diverged(next, &self.topic).await?.is_empty()
        {
            self.state.next = None;
        }
        if is_upsert && table.cursors.iter().skip(self.topic.len()).all(|cursor| cursor.next == 0) {
            return Ok(());
        }
        let diverged = reader.diverged(table, &self.topic).await?;
        if diverged.is_empty() {
            return Ok(());
        }
        if self.state.is_only_copy {
            for partition in diverged {
                let offsets = self.topic.get(partition as usize).unwrap_or(&(0..0));
                let cursor = reader.common_end(table, partition, offsets).await?;
                table.rewind(partition, cursor);
                tracing::warn!(
                    topic = name,
                    partition,
                    offset = cursor.next,
                    "the topic has lost records; its table keeps their rows"
                );
            }
            self.state.next = None;
            return Ok(());
        }
        let pin = format!("lost-{}", self.state.uuid);
        publication.pin_as(&pin).await?;
        tracing::warn!(
            topic = name,
            pin,
            "the topic has lost records, so its table begins again; the pin keeps the old one"
        );
        let columns = table.columns.recounted();
        self.restart(columns);
        Ok(())
    }

    /// The first file from which on all may be written again from the topic.
    fn first_unsealed(&self) -> usize {
        if self.state.is_only_copy { self.state.current.first_unsealed(&self.topic) } else { 0 }
    }

    /// A file whose rows are all older than this follows the topic's retention.
    fn expired_before_ms(&self) -> i64 {
        let retention_ms = self.writing.settings.retention_ms.filter(|_| self.state.is_only_copy);
        let Some(retention_ms) = retention_ms else { return i64::MAX };
        // One clock that is ahead must not delete rows.
        let reached_ms = self.writing.tables.replicas.membership.clock.reached_ms();
        reached_ms.map_or(i64::MIN, |ms| ms.saturating_sub(retention_ms))
    }

    fn may_rewrite(&self) -> bool {
        self.is_wished
            || self.writing.tables.note(self.state.topic_id, |progress| progress.rewrite_rest.is_over())
    }

    fn rest_after(&self, begun: Instant) {
        self.writing.tables.note(self.state.topic_id, |progress| {
            progress.rewrite_rest.add_work(begun);
            progress.rewrite_rest.begin();
        });
    }

    /// Writes damaged files again, unless that would lose rows.
    async fn repair(&mut self) -> Fallible<()> {
        let damaged = self.writing.tables.note(self.state.topic_id, |progress| progress.damaged.clone());
        if damaged.is_empty() || !self.serves_current() {
            return Ok(());
        }
        for at in (0..self.state.current.files.len()).rev() {
            let (file, is_only_copy) = (&mut self.state.current.files[at], self.state.is_only_copy);
            if !damaged.contains_key(&file.paths()[1]) || is_only_copy && file.is_sealed(&self.topic) {
                continue;
            } else if self.state.current.columns.spec.is_upsert {
                (file.digest, self.is_wished) = (None, true);
            } else {
                self.rewrite(at..at + 1, !is_only_copy).await;
            }
        }
        self.commit(Change::Files).await
    }

    async fn add_records(&mut self) -> Fallible<()> {
        if !self.serves_current() {
            return Ok(());
        }
        if !self.state.current.columns.spec.is_upsert {
            self.writing.append(&mut self.state.current, &self.topic).await?;
        } else if self.may_rewrite() {
            let begun = Instant::now();
            self.problem = self.writing.upsert(&mut self.state.current, &mut self.topic).await.err();
            self.rest_after(begun);
        } else {
            self.is_resting = true;
        }
        self.commit(Change::Rows).await
    }

    async fn tidy(&mut self) -> Fallible<()> {
        if !self.serves_current() {
            return Ok(());
        } else if self.state.current.columns.spec.is_upsert {
            return self.complete_upsert_columns().await;
        }
        self.drop_obsolete();
        let (begun, before_ms, trims, mut weight) =
            (Instant::now(), self.expired_before_ms(), self.may_rewrite(), 0);
        while let Some(files) =
            self.state.current.trimmed(&self.topic, before_ms).filter(|_| trims && weight < FULL_WEIGHT)
            && let Some(written) = self.rewrite(files, true).await
        {
            weight += written;
            self.rest_after(begun);
        }
        self.commit(Change::Files).await?;
        while let (table, from) = (&self.state.current, self.first_unsealed())
            && let Some(files) = table
                .mergeable(from)
                .filter(|_| weight < FULL_WEIGHT)
                .or_else(|| table.narrow(from).filter(|_| weight < 2 * UNIFORM_WEIGHT_MAX))
            && let Some(written) = self.rewrite(files, !self.state.is_only_copy).await
        {
            weight += written;
        }
        Ok(())
    }

    /// Gives all files of a small upsert table the same columns.
    async fn complete_upsert_columns(&mut self) -> Fallible<()> {
        let table = &mut self.state.current;
        if self.problem.is_none() && self.state.next.is_none() && table.outdate_narrow_files() {
            self.problem = self.writing.upsert(table, &mut self.topic).await.err();
            self.commit(Change::Rows).await?;
        }
        Ok(())
    }

    fn drop_obsolete(&mut self) {
        let before_ms = self.expired_before_ms();
        while let Some(files) = self.state.current.obsolete(&self.topic, before_ms) {
            self.state.current.replace(files, Vec::new());
        }
    }

    /// Writes files again from the topic, and returns the weight of the new ones. `None` if the old ones stay.
    async fn rewrite(&mut self, files: Range<usize>, may_lose_rows: bool) -> Option<u64> {
        let table = &mut self.state.current;
        let backlog = Backlog::new(table.contents(files.clone(), &self.topic), &table.cursors);
        let written = self.writing.write_all(table, backlog, None).await;
        let (new, records) = written.map_err(|error| self.problem = Some(error)).ok()?;
        let rows: u64 = table.files[files.clone()].iter().map(|file| file.rows).sum();
        if !may_lose_rows && (records as u64) < rows {
            return None;
        }
        let weight = new.iter().map(|file| file.weight).sum();
        table.replace(files, new);
        Some(weight)
    }

    /// Makes a snapshot of what has changed since the last one.
    pub(super) async fn commit(&mut self, change: Change) -> Fallible<()> {
        let location = self.writing.location();
        for path in self.state.metric_sources() {
            // Without its metrics a file is only skipped less often.
            let loaded = match self.writing.read_metadata(&path).await {
                Err(error @ TableError::Store(TierError::Damaged { .. })) => Err(error),
                read => {
                    self.state.load_metrics(&read?.unwrap_or_default(), &location).map_err(TableError::from)
                }
            };
            if let Err(error) = loaded {
                tracing::warn!(topic = self.writing.name, path, %error, "a manifest is replaced without the bounds of its columns");
            }
        }
        let written = self.state.commit(change, &location, self.writing.now_ms)?;
        self.writing.upload_metadata(written).await
    }

    async fn publish(mut self, deletes_rows: bool) -> Fallible<Decided> {
        self.drop_obsolete();
        if self.state.current.files.is_empty() {
            let empty = self.writing.empty_file(&self.state.current).await?;
            self.state.current.files.push(empty);
        }
        self.commit(Change::Files).await?;
        let (is_pending, has_more) = (self.state.next.is_some() || self.needs_retyping(), self.has_more());
        let expired_before_ms = self.expired_before_ms();
        let Update { mut writing, mut state, before, topic, problem, is_resting, .. } = self;
        let Writing { tables, name, now_ms, .. } = writing;
        let (settings, options, id) = (writing.settings.clone(), tables.store()?.options(), state.topic_id);
        if deletes_rows && options.is_own && !settings.is_history_chosen {
            // Any replaced file may hold the deleted records, on the disk that retention should bound.
            state.limit_expiry(now_ms + options.grace.as_millis() as i64);
        }
        state.expire(now_ms, settings.history_ms);
        if state.is_direct && !settings.is_direct {
            tables.remove_mirror(name).await?;
        }
        state.is_direct = settings.is_direct;
        let metadata = state.finish(before.as_ref(), writing.version(), &writing.location(), now_ms)?;
        if tables.note(id, |progress| progress.damaged.contains_key(STATE_FILE)) {
            // A cache may have served the state. With other bytes, it gets another object.
            state.updated_ms = now_ms;
        }
        if before.as_ref() != Some(&state) {
            tables.note(id, |progress| progress.is_mirrored = false);
            writing.upload_metadata(metadata).await?;
            writing.upload_metadata(vec![(STATE_FILE.to_string(), state.encode())]).await?;
            writing.publish(&state.paths(), &state.current.files).await?;
        }
        let unexpired =
            state.current.files.iter().map(DataFile::newest_ms).filter(|ms| *ms >= expired_before_ms);
        let rows_expire_ms =
            unexpired.min().zip(settings.retention_ms).map(|(ms, more)| ms.saturating_add(more));
        let expiry_ms = state.expiry_ms(settings.history_ms).into_iter().chain(rows_expire_ms).min();
        let summary = Summary {
            applied: (!is_pending).then_some(settings),
            expiry_ms,
            ..Summary::of(&state, expired_before_ms)
        };
        tables.note(id, |progress| {
            progress.summary = Some(summary);
            progress
                .damaged
                .retain(|path, _| state.current.files.iter().any(|file| file.paths()[1] == *path));
        });
        if state.is_direct && !tables.note(id, |progress| progress.is_mirrored) {
            tables.mirror(name).await?;
            tables.note(id, |progress| progress.is_mirrored = true);
        }
        problem.map_or(Ok(()), Err)?;
        tables.note(id, |progress| {
            progress.error.take_if(|_| !is_resting);
            progress.pause = (has_more && !is_resting).then_some(0);
        });
        Ok(topic)
    }

    /// Whether the next update should follow at once.
    fn has_more(&self) -> bool {
        let table = &self.state.current;
        let is_behind =
            || !table.unread(&self.topic).is_empty() || table.mergeable(self.first_unsealed()).is_some();
        self.state.next.is_some() || !table.columns.spec.is_upsert && is_behind()
    }
}

fn new_state(writing: &Writing<'_>, columns: Columns) -> TableState {
    let random = [(); 2].map(|()| writing.tables.replicas.env.runtime.random());
    let mut state = TableState::new(writing.reader.id, columns, random);
    if writing.settings.can_migrate {
        state.migrate();
    }
    state
}
