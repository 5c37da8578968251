//! Finds out whether a recovery has taken back records that a table has, and where.

use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_table::{Cursor, Generation, fingerprint};

use super::error::{Fallible, TableError};
use super::reading::TopicReader;

/// Each reads one batch.
const CHECKS_AT_ONCE: usize = 4;

impl TopicReader<'_> {
    /// The partitions that have lost offsets which the table has, or in which a restore has aborted their transaction.
    pub(super) async fn diverged(&self, table: &Generation, topic: &[Range<i64>]) -> Fallible<Vec<u32>> {
        let checks = stream::iter(0..table.cursors.len()).map(|at| async move {
            let (partition, cursor) = (at as u32, table.cursors[at]);
            let offsets = topic.get(at).unwrap_or(&(0..0));
            if offsets.end < cursor.next {
                return Ok(Some(partition));
            }
            let mut checked = table.witnesses.cursors(partition);
            checked.push(cursor);
            checked.dedup_by_key(|cursor| (cursor.next, cursor.last_batch));
            for cursor in checked {
                if cursor.next > offsets.start && !self.continues(partition, &cursor).await? {
                    return Ok(Some(partition));
                }
            }
            Fallible::Ok(None)
        });
        let found: Vec<_> = checks.buffered(CHECKS_AT_ONCE).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// The position up to which a partition still has the records that the table has read. An earlier one would give records a
    /// second row, and a later one none.
    pub(super) async fn common_end(
        &self,
        table: &Generation,
        partition: u32,
        offsets: &Range<i64>,
    ) -> Fallible<Cursor> {
        let history = table.epochs.get(&partition).cloned().unwrap_or_default();
        let position = table.cursors[partition as usize].next;
        let header_at = |offset| self.header_at(partition, offset);
        let common = history.common_end(position, offsets, header_at).await?;
        let (next, unknown) = (common.unknown_from, common.unknown_from..common.offset);
        if table.covers(partition, &unknown) {
            return Err(TableError::UnknownRows { partition, offsets: unknown });
        } else if next == offsets.end && next < position && next < self.log_end(partition).await? {
            return Err(TableError::OpenTransaction { partition, offset: next });
        }
        let last = if next > offsets.start { header_at(next - 1).await? } else { None };
        Ok(Cursor { next, last_batch: last.as_ref().map(fingerprint), time_ms: None })
    }

    /// The next offset of a partition, with its open transactions. 0 if a recovery has lost the partition.
    async fn log_end(&self, partition: u32) -> Fallible<i64> {
        let topic = self.tables.with_topic(self.id, |_, it| it.clone()).ok_or(TableError::Removed)?;
        if partition >= topic.partitions {
            return Ok(0);
        }
        let described = self.tables.router.describe(&topic, partition).await;
        Ok(described.map_err(|fault| TableError::Partition(partition, fault))?.next_offset)
    }

    /// Has each history end at its cursor. It does not after a rewind, or if the table has read without one.
    pub(super) async fn complete_histories(
        &self,
        table: &mut Generation,
        topic: &[Range<i64>],
    ) -> Fallible<()> {
        for (at, offsets) in topic.iter().enumerate().take(table.cursors.len()) {
            let (partition, position) = (at as u32, table.cursors[at].next);
            if position > offsets.start {
                let (history, most) = table.history(partition);
                let header_at = |offset| self.header_at(partition, offset);
                history.note_before((position, most), offsets, header_at).await?;
            }
        }
        Ok(())
    }
}
