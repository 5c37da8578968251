//! The table of a compacted topic. A partition that has changed is read twice: for the last record of each key, and to write those.

use std::ops::Range;
use std::sync::Arc;

use proglog_table::{Cursor, Generation, LastValues, LiveRecords, Stretch};

use super::error::{Fallible, TableError};
use super::reading::{Backlog, Observer};
use super::writing::Writing;

/// Compaction may remove a record between the two passes, and then they are repeated.
const ATTEMPTS: usize = 3;

impl Writing<'_> {
    /// Brings all partitions up to date, and notes in `topic` how far they were read. One that fails stays as it is, and does not hold
    /// up the others.
    pub(super) async fn upsert(&mut self, table: &mut Generation, topic: &mut [Range<i64>]) -> Fallible<()> {
        let mut outcome = Ok(());
        for (partition, held) in (0..).zip(table.held(i64::MAX)) {
            match self.upsert_partition(table, partition, held, topic).await {
                Err(error @ (TableError::Store(_) | TableError::Removed)) => return Err(error),
                of_partition => outcome = outcome.and(of_partition),
            }
        }
        outcome
    }

    async fn upsert_partition(
        &mut self,
        table: &mut Generation,
        partition: u32,
        held: Range<i64>,
        topic: &mut [Range<i64>],
    ) -> Fallible<()> {
        let (cursor, offsets) = (table.cursors[partition as usize], &topic[partition as usize]);
        let is_current = cursor.next == offsets.end
            && !table.is_outdated(partition)
            && (held.is_empty() || held.start >= offsets.start)
            && (offsets.is_empty() || self.reader.continues(partition, &cursor).await?);
        for _ in 0..ATTEMPTS {
            if is_current || self.try_partition(table, partition, topic).await? {
                return Ok(());
            }
        }
        Err(TableError::Unstable(partition))
    }

    /// Returns whether the second pass has found all that the first one has.
    async fn try_partition(
        &mut self,
        table: &mut Generation,
        partition: u32,
        topic: &mut [Range<i64>],
    ) -> Fallible<bool> {
        let (live, cursor) = self.find_live(table, partition, &mut topic[partition as usize]).await?;
        let read = Stretch { partition, from: topic[partition as usize].start, until: cursor.next };
        let (stale, gaps) = live.plan(table, read);
        let (expected, columns) = (live.count(&gaps), table.columns.clone());
        let backlog = Backlog::new(gaps, &table.cursors);
        let files = match self.write_all(table, backlog, Some(&Arc::new(live))).await {
            Ok((files, records)) if records == expected => files,
            outcome => {
                table.columns = columns;
                return outcome.map(|_| false);
            }
        };
        stale.into_iter().rev().for_each(|at| table.replace(at..at + 1, Vec::new()));
        table.files.extend(files);
        table.cursors[partition as usize] = cursor;
        table.clamp(partition, topic);
        Ok(true)
    }

    /// Compaction may remove a key's last record ahead of the reader, for one beyond the end. So it also reads what has come meanwhile.
    async fn find_live(
        &self,
        table: &Generation,
        partition: u32,
        offsets: &mut Range<i64>,
    ) -> Fallible<(LiveRecords, Cursor)> {
        let mut workshop = self.tables.workshop.lock().await;
        let (mut values, mut cursor) =
            (LastValues::default(), Cursor { next: offsets.start, ..Cursor::default() });
        for is_second in [false, true] {
            if is_second {
                let decided = self.tables.router.decided((self.reader.id, partition)).await;
                offsets.end =
                    offsets.end.max(decided.map_err(|it| TableError::Partition(partition, it))?.end);
            }
            let wanted = Some(Stretch { partition, from: cursor.next, until: offsets.end })
                .filter(|it| it.from < it.until);
            let mut backlog = Backlog::new(wanted.into_iter().collect(), &table.cursors);
            let observe: Observer<'_> = &mut |_, reached, _| cursor = reached;
            values = self.reader.fill(values, &mut backlog, &mut workshop, observe).await?;
        }
        Ok((workshop.run(move || values.finish()).await?, cursor))
    }
}
