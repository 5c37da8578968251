//! Names and bytes of the files in the store: docs/format.md. Pure.

use std::ops::Range;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::batch::{BatchFault, BatchHeader};
use seekfs::manifest::EXTENT_BYTES;
use serde::{Deserialize, Serialize};

/// The id of the cluster that has the namespace. No topic can have the name of its folder.
pub(super) const OWNER: &str = seekfs::layout::CLUSTER_ID;
/// A copy of the state of its meta log.
pub(super) const STATE: &str = "@cluster/state";
/// A folder with the files `1`, `2` and so on, which continue [`STATE`] if that has a large schema registry.
pub(super) const STATE_PARTS: &str = "@cluster/state-parts";
/// In the folder of a partition: its [`Ends`].
pub(super) const ENDS: &str = "partition.json";
pub(super) const LOG: &str = ".log";
pub(super) const INDEX: &str = ".index";

/// The longest file of batches. Its index is one extent then.
pub const SEGMENT_BYTES_MAX: usize = 128 << 20;

/// The layout of an index.
const VERSION: u32 = 1;
const MARK_BYTES: usize = 20;

/// The paths that the parts of a state can have, in their order.
pub(super) fn state_paths() -> impl Iterator<Item = String> {
    [STATE.to_string()].into_iter().chain((1..).map(|number: usize| format!("{STATE_PARTS}/{number}")))
}

/// The topic whose records a path has. `None` for the files of the cluster.
pub fn topic_of(path: &str) -> Option<&str> {
    path.split('/').next().filter(|folder| !folder.starts_with('@'))
}

/// The offset at which a file of batches begins. `None` for other files.
pub(super) fn base_of(path: &str) -> Option<i64> {
    first_offset_of(path).filter(|_| path.ends_with(LOG))
}

/// The same, also for its index.
pub fn first_offset_of(path: &str) -> Option<i64> {
    let (digits, _) = path.rsplit('/').next()?.split_once('.')?;
    digits.parse().ok().filter(|base| *base >= 0 && digits.len() == 20)
}

/// What the files of a partition hold. Each change of them changes this, too, so that of two uploaders only one succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ends {
    /// A topic that is made again under the same name has another one.
    pub topic_id: u32,
    /// Records before it are deleted, though the first file may have some.
    pub start_offset: i64,
    /// The offset after the last record.
    pub next_offset: i64,
    /// The checksum of the last batch. By it and its epoch, a leader knows that the files are of its own log.
    pub last_checksum: u32,
    /// The epoch of the leader that took the last batch.
    pub last_epoch: i32,
    /// The version that the uploader had seen. So this file never comes back to earlier bytes.
    pub based_on: u64,
}

/// Where the batches of a file are.
///
/// **Invariant.** There is a mark at position 0, and positions grow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) topic_id: u32,
    /// The offset after the last record.
    pub(super) next_offset: i64,
    /// Bytes of the file.
    pub(super) bytes: u64,
    pub(super) marks: Vec<Mark>,
}

/// The first batch that begins in 64 KiB of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) offset: i64,
    /// The greatest one of the batches from here to the next mark.
    pub(super) max_timestamp: i64,
    pub(super) position: u64,
}

impl Index {
    /// The index of whole batches, and the header of the last one.
    pub(super) fn of(topic_id: u32, batches: &[u8]) -> Result<(Index, BatchHeader), BatchFault> {
        let (mut marks, mut position) = (Vec::<Mark>::new(), 0);
        loop {
            let header = BatchHeader::decode(&batches[position as usize..])?;
            let BatchHeader { base_offset: offset, max_timestamp, .. } = header;
            match marks.last_mut().filter(|last| last.position / EXTENT_BYTES == position / EXTENT_BYTES) {
                Some(last) => last.max_timestamp = last.max_timestamp.max(max_timestamp),
                None => marks.push(Mark { offset, max_timestamp, position }),
            }
            position += header.batch_bytes as u64;
            if position >= batches.len() as u64 {
                return Ok((
                    Index { topic_id, next_offset: header.next_offset(), bytes: position, marks },
                    header,
                ));
            }
        }
    }

    /// The greatest timestamp of all records.
    pub(super) fn max_timestamp(&self) -> i64 {
        self.marks.iter().map(|mark| mark.max_timestamp).max().unwrap_or(i64::MIN)
    }

    /// The mark after which an offset lies.
    pub(super) fn mark_of(&self, offset: i64) -> usize {
        self.marks.partition_point(|mark| mark.offset <= offset).saturating_sub(1)
    }

    /// The positions from a mark to a later one: the next, or the last that makes them no more than `most_bytes`.
    pub(super) fn range(&self, mark: usize, most_bytes: u64) -> Range<u64> {
        let start = self.marks[mark].position;
        let mut ends = self.marks[mark + 1..].iter().map(|mark| mark.position).chain([self.bytes]);
        let next = ends.next().unwrap_or(self.bytes);
        start..ends.take_while(|end| end - start <= most_bytes).last().unwrap_or(next)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        out.put_u32(VERSION);
        out.put_u32(self.topic_id);
        out.put_u64(self.next_offset as u64);
        out.put_u32(self.bytes as u32);
        out.put_u32(self.marks.len() as u32);
        for mark in &self.marks {
            out.put_u64(mark.offset as u64);
            out.put_u64(mark.max_timestamp as u64);
            out.put_u32(mark.position as u32);
        }
        out.into_bytes()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Index, StateFault> {
        let mut fields = FieldReader::new(bytes);
        match fields.u32("version of an index")? {
            VERSION => {}
            found => return Err(StateFault::Value { field: "version of an index", found }),
        }
        let (topic_id, next_offset) = (fields.u32("topic id")?, fields.u64("next offset")? as i64);
        let bytes = fields.u32("bytes of the file")?;
        let mut marks = Vec::<Mark>::new();
        for _ in 0..fields.count(MARK_BYTES, "marks")? {
            let (offset, max_timestamp) = (fields.u64("offset")? as i64, fields.u64("timestamp")? as i64);
            let position = fields.u32("position")?;
            let follows = marks.last().map_or(position == 0, |last| last.position < position.into());
            if !follows || position >= bytes {
                return Err(StateFault::Value { field: "position", found: position });
            }
            marks.push(Mark { offset, max_timestamp, position: position.into() });
        }
        fields.end()?;
        match marks.is_empty() || bytes as usize > SEGMENT_BYTES_MAX {
            true => Err(StateFault::Value { field: "bytes of the file", found: bytes }),
            false => Ok(Index { topic_id, next_offset, bytes: bytes.into(), marks }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use proglog_wire::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};

    /// Batches of two records each, with values of these lengths and these timestamps.
    fn batches(shapes: &[(usize, i64)]) -> Vec<u8> {
        let batch = |(offset, (bytes, timestamp)): (i64, &(usize, i64))| {
            let (mut builder, value) = (BatchBuilder::new(Compression::None, 1 << 20), vec![7; *bytes]);
            let record = NewRecord { timestamp: *timestamp, value: Some(&value), ..NewRecord::default() };
            (0..2).for_each(|_| builder.push(&record).unwrap());
            let mut batch = builder.finish(Producer::NONE).unwrap().to_vec();
            BatchHeader::set_base_offset(&mut batch, offset);
            batch
        };
        (0..).step_by(2).zip(shapes).flat_map(batch).collect()
    }

    #[test]
    fn the_example_of_the_document_is_what_is_written() {
        let (index, _) = Index::of(17, &batches(&[(1, 1000)])).unwrap();
        assert_eq!(index.encode(), lsfs_proof::format_examples("tiered example")["index"]);
    }

    #[test]
    fn the_index_of_the_longest_file_is_one_extent() {
        assert!(24 + MARK_BYTES * SEGMENT_BYTES_MAX / EXTENT_BYTES as usize <= EXTENT_BYTES as usize);
    }

    #[test]
    fn paths_say_whose_they_are() {
        assert_eq!(
            [OWNER, STATE, "orders/0/x", "orders/"].map(topic_of),
            [None, None, Some("orders"), Some("orders")]
        );
        let paths = ["t/0/00000000000000000012.log", "t/0/00000000000000000012.index", "t/0/12.log"];
        assert_eq!(paths.map(base_of), [Some(12), None, None]);
    }

    proptest! {
        #[test]
        fn every_offset_is_after_its_mark(shapes in proptest::collection::vec((0..50_000usize, 0..99i64), 1..30)) {
            let bytes = batches(&shapes);
            let index = Index::decode(&Index::of(1, &bytes).unwrap().0.encode()).unwrap();
            for offset in 0..index.next_offset {
                let mark = index.mark_of(offset);
                let range = index.range(mark, 0);
                let found = Batches::new(&bytes[range.start as usize..range.end as usize], usize::MAX);
                let headers: Vec<_> = found.map(|batch| *batch.unwrap().header()).collect();
                prop_assert!(headers.iter().any(|header| header.base_offset == offset / 2 * 2));
                prop_assert_eq!(headers.iter().map(|header| header.max_timestamp).max(), Some(index.marks[mark].max_timestamp));
                prop_assert_eq!(index.range(mark, u64::MAX), range.start..bytes.len() as u64);
            }
        }

        #[test]
        fn a_changed_index_is_refused_or_stays_within_its_file(at in 0..84usize, byte: u8) {
            let mut bytes = Index::of(1, &batches(&[(40_000, 1), (40_000, 2), (1, 3)])).unwrap().0.encode();
            bytes[at] = byte;
            if let Ok(index) = Index::decode(&bytes) {
                let range = index.range(index.mark_of(3), 0);
                prop_assert!(range.start < range.end && range.end <= index.bytes);
            }
        }
    }
}
