//! Removes the tables that topics no longer have.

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
                Ok(None) => {}
                Err(TableError::Store(TierError::Damaged { .. }) | TableError::Format(_)) => {
                    pin_removed(name, &format!("lost-v{}", view.version().0), &publication).await?;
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
            pin_removed(name, &format!("lost-{}", state.uuid), publication).await?;
        }
        if state.is_direct { self.remove_mirror(name).await } else { Ok(()) }
    }
}

async fn pin_removed(name: &str, pin: &str, publication: &Publication) -> Fallible<()> {
    publication.pin_as(pin).await?;
    tracing::warn!(
        topic = name,
        pin,
        "the topic no longer has its table, whose rows may be nowhere else; the pin keeps them"
    );
    Ok(())
}
