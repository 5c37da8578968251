//! Removes the tables that topics no longer have, and keeps retention from the records that a table still needs.

use std::collections::BTreeMap;

use proglog_partition::tier::{Publication, TierError, topic_of};
use proglog_table::TableState;

use super::Tables;
use super::error::{Fallible, TableError};
use super::stored::read_state;

impl Tables {
    /// Removes the folders of topics that no longer have a table. After a recovery, it also takes the namespace over.
    pub(in crate::node) async fn sweep(&self, collects_garbage: bool) -> Fallible<()> {
        let tier = self.store()?;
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
            if self.id_of(name).is_some() {
                continue;
            }
            match read_state(tier, &view, name).await {
                Ok(Some(state)) => self.release(name, &state, &publication).await?,
                Ok(None) | Err(TableError::Store(TierError::Damaged { .. }) | TableError::Format(_)) => {
                    self.remove_mirror(name).await?
                }
                Err(error) => return Err(error),
            }
            publication.retain(name, |_| false);
        }
        if !publication.is_empty() {
            publication.publish().await?;
        }
        if collects_garbage {
            tier.collect_garbage().await?;
        }
        Ok(())
    }

    /// Prepares the removal of a table. One that is the only copy gets a pin, unless its topic was deleted: restored metadata may
    /// just not know of it.
    pub(super) async fn release(
        &self,
        name: &str,
        state: &TableState,
        publication: &Publication,
    ) -> Fallible<()> {
        if state.is_only_copy && !self.replicas.meta.read(|meta| meta.has_deleted(state.topic_id)) {
            let pin = format!("lost-{}", state.uuid);
            publication.pin_as(&pin).await?;
            tracing::warn!(
                topic = name,
                pin,
                "the topic no longer has its table, whose rows may be nowhere else; the pin keeps them"
            );
        }
        if state.is_direct { self.remove_mirror(name).await } else { Ok(()) }
    }

    /// By topic id, the first offset of each partition that a table with its own retention still needs. A table that cannot be read
    /// is left out, and so holds all records.
    pub(in crate::node) async fn holds(&self) -> BTreeMap<u32, Vec<i64>> {
        let (mut holds, mut tables) = (BTreeMap::new(), self.all());
        tables.retain(|(_, id)| {
            self.with_topic(*id, |_, topic| topic.settings.table_retention_ms()).flatten().is_some()
        });
        let Some(tier) = self.tier().ok().filter(|_| !tables.is_empty()) else { return holds };
        let Ok(Some(view)) = tier.present().await else { return holds };
        for (name, id) in tables {
            // A rebuild needs all records until its swap.
            if let Ok(Some(state)) = read_state(tier, &view, &name).await
                && state.topic_id == id
                && state.is_only_copy
                && state.next.is_none()
            {
                holds.insert(id, state.current.cursors.iter().map(|cursor| cursor.next).collect());
            }
        }
        holds
    }
}
