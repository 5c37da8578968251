//! Decides whether a table needs an update, runs it, and notes its outcome.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use proglog_partition::tier::{Publication, TierError};
use proglog_table::{STATE_FILE, TableState};
use proglog_wire::threads::lock;

use super::error::{Fallible, TableError};
use super::progress::{Decided, Progress, Summary};
use super::settings::TableSettings;
use super::stored::{read_state, state_path};
use super::update::Update;
use super::writing::Writing;
use super::{STATE_BYTES, Tables, Wish};
use crate::node::clock::now_ms;
use crate::node::routing::ENDS_AT_ONCE;

/// An update that another writer overtakes is repeated after each of these pauses, in milliseconds.
const RETRY_PAUSES_MS: [u64; 4] = [10, 50, 250, 1000];

impl Tables {
    pub(super) fn note<T>(&self, id: u32, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(lock(&self.progress).entry(id).or_default())
    }

    /// Whether an update would free space on this node's disk, and so should not wait for `table.delay.ms`.
    pub(in crate::node) fn can_free_space(&self, id: u32, progress: &Progress) -> bool {
        let Some(summary) = progress.summary.as_ref().filter(|_| self.replicas.has_own_store()) else {
            return false;
        };
        let is_trimmed = |(number, held): (u32, &Range<i64>)| {
            let start = || self.replicas.partition_of(id, number).map_or(0, |it| it.start_offset());
            !held.is_empty() && start() > held.start
        };
        summary.expiry_ms.is_some_and(|ms| ms <= now_ms(&self.replicas.env))
            || (0..).zip(&summary.held).any(is_trimmed)
    }

    /// Updates a table if it differs from its topic, or if somebody wishes it.
    pub(in crate::node) async fn tend(self: Arc<Self>, name: String, id: u32, wish: Option<Wish>) {
        let now_ms = now_ms(&self.replicas.env);
        let is_idle = |it: &mut Progress| {
            it.pause.is_none()
                && it.summary.as_ref().is_some_and(|it| it.expiry_ms.is_none_or(|ms| ms > now_ms))
        };
        if wish.is_none()
            && self.note(id, is_idle)
            && self.info(&name, id, self.glance(id).await.as_ref()).is_current
            && !self.lacks_state(&name, id).await
        {
            return;
        }
        let mut pauses_ms = RETRY_PAUSES_MS.into_iter();
        let outcome = loop {
            match (self.update(&name, id, wish.as_ref()).await, pauses_ms.next()) {
                (Err(TableError::Store(TierError::Overtaken(_))), Some(ms)) => {
                    tokio::time::sleep(Duration::from_millis(ms)).await
                }
                (outcome, _) => break outcome,
            }
        };
        let decided = outcome.inspect_err(|error| self.note(id, |progress| progress.fail(&name, error))).ok();
        if let Some(wish) = wish {
            let _gave_up = wish.answer.send(self.info(&name, id, decided.as_ref()));
        }
    }

    /// As a node does that takes itself for the writer, while another one is.
    #[cfg(test)]
    pub(crate) async fn update_as_rival(&self, name: &str) -> Option<Decided> {
        self.update(name, self.id_of(name)?, None).await.ok()
    }

    /// A user may have deleted the namespace, or a sweep may have seen the table turned off for a moment. A damaged state hides
    /// the table's files, and no update of an idle table would find it.
    async fn lacks_state(&self, name: &str, id: u32) -> bool {
        let Ok(tier) = self.tier() else { return false };
        let Ok(view) = tier.present().await else { return false };
        let Some(file) = view.as_ref().and_then(|view| view.tree().file(&state_path(name))) else {
            return true;
        };
        let Err(TierError::Damaged { object, .. }) = tier.check(file).await else { return false };
        self.note(id, |progress| progress.damaged.insert(STATE_FILE.to_string(), object));
        true
    }

    async fn update(&self, name: &str, id: u32, wish: Option<&Wish>) -> Fallible<Decided> {
        let publication = self.begin().await?;
        let bytes = publication.view.tree().file(&state_path(name)).map_or(0, |file| file.size);
        let _memory = self.state_bytes.acquire_many(bytes.min(STATE_BYTES as u64) as u32).await;
        let stored = read_state(self.store()?, &publication.view, name).await;
        if let Ok(state) = &stored {
            let summary = state
                .as_ref()
                .filter(|state| state.topic_id == id)
                .map(|state| Summary::of(state, if state.is_only_copy { i64::MIN } else { i64::MAX }));
            // An update in progress does not make a table that was current look behind.
            self.note(id, |progress| {
                let applied = progress.summary.take().and_then(|former| former.applied);
                progress.summary = summary.map(|summary| Summary { applied, ..summary });
            });
        }
        // Only after the state was read: so no older view of the topic replaces what a newer one has led to.
        let (topic, settings) = self.ask_leaders(id).await?;
        let before = self.usable_state(stored, name, id, &settings, &publication).await?;
        if before.as_ref().is_some_and(|state| state.is_direct) && !self.note(id, |it| it.is_mirrored) {
            // A restored store may have plain objects of later versions, whose names this update would use again.
            let _reported_after_the_update = self.mirror(name).await;
        }
        if before.is_none() && settings.is_direct {
            self.remove_mirror(name).await?;
        }
        let writing = Writing::new(self, name, id, settings, publication);
        Update::new(writing, before, topic, wish.is_some()).run(wish.and_then(|it| it.rebuild.as_ref())).await
    }

    /// The state that an update continues. `None` if the table begins anew.
    async fn usable_state(
        &self,
        stored: Fallible<Option<TableState>>,
        name: &str,
        id: u32,
        settings: &TableSettings,
        publication: &Publication,
    ) -> Fallible<Option<TableState>> {
        match stored {
            Err(TableError::Store(TierError::Damaged { object, reason, .. }))
                if settings.retention_ms.is_some() =>
            {
                Err(TableError::DamagedOnlyCopy { object, reason })
            }
            Err(TableError::Store(TierError::Damaged { path, reason, .. })) => {
                tracing::warn!(path, reason, "the file is damaged, so its table begins again");
                Ok(None)
            }
            Ok(Some(other)) if other.topic_id != id => {
                self.release(name, &other, publication).await.map(|()| None)
            }
            stored => stored,
        }
    }

    async fn begin(&self) -> Fallible<Publication> {
        let tier = self.store()?;
        self.replicas.check_reach(tier).map_err(|_| TableError::UnsharedStore)?;
        match tier.begin().await {
            Err(TierError::Foreign(_)) => Err(TableError::ForeignNamespace(self.namespace.clone())),
            begun => Ok(begun?),
        }
    }

    /// The topic as it is at this moment.
    async fn ask_leaders(&self, id: u32) -> Fallible<(Decided, TableSettings)> {
        self.catch_up().await?;
        let partitions = self.with_topic(id, |_, topic| topic.partitions).ok_or(TableError::Removed)?;
        let ask =
            |number| self.router.decided((id, number)).map_err(move |it| TableError::Partition(number, it));
        let decided = stream::iter(0..partitions).map(ask).buffered(ENDS_AT_ONCE).try_collect().await?;
        // For the schemas of those records, and for the settings under which retention has deleted others.
        self.catch_up().await?;
        Ok((decided, self.settings_of(id).ok_or(TableError::Removed)?))
    }
}
