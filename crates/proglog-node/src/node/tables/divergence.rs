//! Finds out whether a recovery has taken back records that a table has, and where.

use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_table::{Cursor, Generation};

use super::error::Fallible;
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

    /// The position up to which a partition still has the records that the table has read: the end of the last leader epoch whose
    /// first batch both have.
    pub(super) async fn common_end(
        &self,
        table: &Generation,
        partition: u32,
        offsets: &Range<i64>,
    ) -> Fallible<Cursor> {
        let (mut low, mut high) = (offsets.start, offsets.end.min(table.cursors[partition as usize].next));
        let (firsts, mut epoch) = (table.epochs.cursors(partition), None);
        for first in firsts.iter().rev().filter(|first| first.next <= high) {
            if first.next <= offsets.start || self.continues(partition, first).await? {
                (low, epoch) = (low.max(first.next), first.last_batch.map(|[epoch, ..]| epoch));
                break;
            }
        }
        // Without such an epoch it reads all again: a row twice shows, and a missing one does not.
        while low < high && epoch.is_some() {
            let middle = low + (high - low) / 2;
            match self.fingerprint_at(partition, middle).await? {
                Some([found, ..]) if Some(found) != epoch => high = middle,
                _ => low = middle + 1,
            }
        }
        let last_batch =
            if low > offsets.start { self.fingerprint_at(partition, low - 1).await? } else { None };
        Ok(Cursor { next: low.min(offsets.end), last_batch, time_ms: None })
    }
}
