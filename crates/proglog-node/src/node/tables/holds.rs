//! Keeps retention and trims from the records that a table with its own retention has not read yet.

use std::collections::BTreeMap;

use proglog_table::{Cursor, TableState};
use proglog_wire::threads::lock;

use super::Tables;
use super::reading::TopicReader;
use super::stored::read_state;
use crate::api::PartitionInfo;
use crate::meta::{MetaError, Place, Refused, Topic};
use crate::node::admin::topics::TopicFault;

/// The cursors that were found to follow the partitions which this node leads.
pub(in crate::node) type ConfirmedCursors = BTreeMap<Place, Cursor>;

impl Tables {
    fn outlives_records(&self, id: u32) -> bool {
        self.with_topic(id, |_, topic| topic.settings.table_retention_ms().is_some()) == Some(true)
    }

    /// Tells retention how far such tables have come. One that cannot be read, or is being rebuilt, holds all its records.
    pub(in crate::node) async fn refresh_holds(&self, confirmed: &mut ConfirmedCursors) {
        let earlier = std::mem::take(confirmed);
        for (name, id) in self.all().into_iter().filter(|(_, id)| self.outlives_records(*id)) {
            let state = self.present_state(&name, id).await.filter(|it| it.is_only_copy && it.next.is_none());
            for (number, cursor) in (0..).zip(state.iter().flat_map(|state| &state.current.cursors)) {
                let Some(led) = self
                    .replicas
                    .partition_of(id, number)
                    .ok()
                    .filter(|it| it.group().leading_term().is_ok())
                else {
                    continue;
                };
                // After a recovery, the offsets before a cursor may be those of records that the table has not seen.
                let reader = TopicReader { tables: self, name: &name, id };
                if (1..=led.stable_offset()).contains(&cursor.next)
                    && (earlier.get(&(id, number)) == Some(cursor)
                        || reader.continues(number, cursor).await.unwrap_or(false))
                {
                    confirmed.insert((id, number), *cursor);
                }
            }
        }
        *lock(&self.replicas.table_holds) =
            confirmed.iter().map(|(place, cursor)| (*place, cursor.next)).collect();
    }

    pub(super) async fn present_state(&self, name: &str, id: u32) -> Option<TableState> {
        let tier = self.tier().ok()?;
        read_state(tier, &tier.present().await.ok()??, name).await.ok()?.filter(|state| state.topic_id == id)
    }

    /// Whether a table has the records of a partition before this offset, and will keep their rows.
    async fn has_read(&self, name: &str, (id, number): Place, offset: i64) -> bool {
        let state = self.present_state(name, id).await.filter(|it| it.is_only_copy && it.next.is_none());
        let cursor = state.and_then(|state| state.current.cursors.get(number as usize).copied());
        let Some(cursor) = cursor.filter(|cursor| cursor.next >= offset) else { return false };
        TopicReader { tables: self, name, id }.continues(number, &cursor).await.unwrap_or(false)
    }

    /// Has such a table read the records that a trim is to delete. Returns the offset to trim at, which is no longer -1 for the end.
    pub(in crate::node) async fn prepare_trim(
        &self,
        name: &str,
        partition: i32,
        offset: i64,
    ) -> Result<i64, TopicFault> {
        let Some(id) = self.id_of(name).filter(|id| self.outlives_records(*id)) else { return Ok(offset) };
        let (topic, number) = self.replicas.find(name, partition, Topic::clone)?;
        let PartitionInfo { start_offset: start, next_offset: next, .. } =
            self.router.describe(&topic, number).await?;
        let stable_end = self.router.decided((id, number)).await?.end;
        let offset = if offset == -1 { stable_end } else { offset };
        if !(0..=next.max(stable_end)).contains(&offset) {
            return Err(TopicFault::OutOfRange { offset, start, next });
        } else if offset <= start || self.has_read(name, (id, number), offset).await {
            return Ok(offset);
        }
        let error = self.sync(name, None).await.and_then(|table| table.error);
        if self.has_read(name, (id, number), offset).await {
            return Ok(offset);
        }
        let cause = match error {
            _ if offset > stable_end => format!("a transaction is open from offset {stable_end}"),
            error => error.unwrap_or_else(|| "it is behind; try again".to_string()),
        };
        Err(MetaError::from(Refused::Setting(format!(
            "the table of {name} keeps deleted records, and lacks some: {cause}"
        )))
        .into())
    }
}
