//! Reads all records of a namespace, and says what is damaged.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use proglog_wire::batch::Batches;
use seekfs::View;

use super::layout::{Index, LOG, state_paths};
use super::{Folder, StoredPartition, Tier, TierError};

/// What was found in a namespace.
#[derive(Clone, Debug, Default)]
pub struct StoreVerified {
    /// Records that verified.
    pub records: u64,
    /// Bytes of their files.
    pub bytes: u64,
    /// What did not.
    pub damage: Vec<StoreDamage>,
    /// The offset after the last record of each partition, by topic id and number.
    ends: BTreeMap<(u32, u32), i64>,
}

/// Records of a partition that a node has given up, since its store has them.
#[derive(Clone, Debug)]
pub struct OnlyStored {
    /// The name of the topic.
    pub topic: String,
    /// Its id.
    pub topic_id: u32,
    /// The number of the partition.
    pub number: u32,
    /// Their offsets.
    pub offsets: Range<i64>,
}

/// Records that the store has lost.
#[derive(Clone, Debug)]
pub struct StoreDamage {
    /// `TOPIC/NUMBER`
    pub partition: String,
    /// The key of the object; the folder of the partition if a file is missing.
    pub object: String,
    /// Where the damage begins in it.
    pub position: u64,
    /// Their offsets, if these are known.
    pub offsets: Option<Range<i64>>,
    /// What is wrong.
    pub reason: String,
}

impl StoreVerified {
    /// What the store lacks of those records. A copy of a store that was made too early is sound in itself.
    pub fn lacking(
        &self,
        OnlyStored { topic, topic_id, number, offsets }: OnlyStored,
    ) -> Option<StoreDamage> {
        let partition = format!("{topic}/{number}");
        let end = match self.ends.get(&(topic_id, number)) {
            Some(end) => offsets.start.max(*end),
            // The file that says where it ends is damaged, and named already.
            None if self.damage.iter().any(|damage| damage.partition == partition) => return None,
            None => offsets.start,
        };
        (end < offsets.end).then(|| StoreDamage {
            object: partition.clone(),
            partition,
            position: 0,
            offsets: Some(end..offsets.end),
            reason: "they have left the node, and this object store does not have them: it is an older copy, or their topic was deleted".to_string(),
        })
    }

    /// Notes damage. Other errors end the verification.
    fn note(
        &mut self,
        partition: &str,
        error: TierError,
        offsets: Option<Range<i64>>,
    ) -> Result<(), TierError> {
        let (object, position, reason) = match error {
            TierError::Damaged { object, position, reason, .. } => (object, position, reason),
            TierError::Lacks { partition, .. } => (partition, 0, "no file has them".to_string()),
            error => return Err(error),
        };
        self.damage.push(StoreDamage { partition: partition.to_string(), object, position, offsets, reason });
        Ok(())
    }
}

impl Tier {
    /// Reads all files of a version. `progress` hears of the bytes that were read.
    ///
    /// # Errors
    /// If the store is away.
    pub async fn verify(
        self: &Arc<Self>,
        view: &View,
        mut progress: impl FnMut(u64),
    ) -> Result<StoreVerified, TierError> {
        let mut found = StoreVerified::default();
        for (topic, number, ends) in self.all_ends(view, None).await {
            match ends {
                Ok(ends) => {
                    found.ends.insert((ends.topic_id, number), ends.next_offset);
                    self.verify_partition(
                        view,
                        StoredPartition { topic, number, ends },
                        &mut found,
                        &mut progress,
                    )
                    .await?
                }
                Err(error) => found.note(&format!("{topic}/{number}"), error, None)?,
            }
        }
        // A recovery without it has no users and no rules.
        for path in state_paths().take_while(|path| view.tree().file(path).is_some()) {
            if let Err(error) = self.whole(view, &path, |_| Ok::<_, String>(())).await
                && !self.has_given_up(view, &path).await?
            {
                found.note(&path, error, None)?;
            }
        }
        Ok(found)
    }

    /// Whether the present version does without a file of this one. Its object may have been collected since.
    async fn has_given_up(self: &Arc<Self>, view: &View, path: &str) -> Result<bool, TierError> {
        Ok(self.present().await?.is_some_and(|now| now.tree().file(path) != view.tree().file(path)))
    }

    async fn verify_partition(
        self: &Arc<Self>,
        view: &View,
        StoredPartition { topic, number, ends }: StoredPartition,
        found: &mut StoreVerified,
        progress: &mut impl FnMut(u64),
    ) -> Result<(), TierError> {
        let folder = self.folder(&topic, ends.topic_id, number);
        let logs: Vec<(i64, u64)> = folder.logs(view, 0).map(|(base, file)| (base, file.size)).collect();
        // The offset that the next file must have.
        let mut next = ends.start_offset;
        for (at, (base, bytes)) in logs.iter().copied().enumerate() {
            if base > next {
                found.note(folder.name(), folder.lacks(next), Some(next..base))?;
            }
            next = logs.get(at + 1).map_or(ends.next_offset, |(base, _)| *base);
            match folder.verify(view, base, next).await {
                Ok((records, end)) => {
                    (found.records, found.bytes, next) = (found.records + records, found.bytes + bytes, end)
                }
                Err(_) if self.has_given_up(view, &folder.path(base, LOG)).await? => {}
                Err(error) => found.note(folder.name(), error, Some(base..next))?,
            }
            progress(bytes);
        }
        match next < ends.next_offset {
            true => found.note(folder.name(), folder.lacks(next), Some(next..ends.next_offset)),
            false => Ok(()),
        }
    }
}

impl Folder {
    /// Reads a file that must not reach beyond an offset. Returns how many records it has, and the offset after them.
    async fn verify(&self, view: &View, base: i64, until: i64) -> Result<(u64, i64), TierError> {
        let index = self.index(view, base).await?;
        let file = view.file(&self.path(base, LOG)).map_err(|_| self.lacks(base))?;
        let bytes = self.tier.read(&file, 0..index.bytes).await?;
        let (mut records, mut position, mut next) = (0, 0, base);
        for batch in Batches::new(&bytes, usize::MAX) {
            let wrong = |reason: String| self.damaged(file.about(), position as u64, reason);
            let header = *batch.map_err(|fault| wrong(fault.to_string()))?.header();
            if header.base_offset < next || header.next_offset() > until {
                return Err(wrong(format!("offset {} is not within {next} to {until}", header.base_offset)));
            }
            records += u64::from(header.record_count);
            (position, next) = (position + header.batch_bytes, header.next_offset());
        }
        match Index::of(self.topic_id, &bytes).is_ok_and(|(right, _)| right == index) {
            true => Ok((records, next)),
            false => Err(self.damaged(file.about(), 0, "its index is that of other batches")),
        }
    }
}
