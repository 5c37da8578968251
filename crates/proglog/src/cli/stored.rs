//! `proglog consume --from-store`: reads a topic from the store, without any node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use anyhow::bail;
use proglog_kafka::client::{Fetched, LastRecords, Start};
use proglog_partition::partition::find_stored_time;
use proglog_partition::tier::{Ends, Folder, StoreOptions, Tier};

use super::exit::No;
use super::start::{StartArg, clamps_offsets};

/// What is read at a time.
const READ_BYTES: usize = 4 << 20;

/// Where the last `count` records among these offsets begin.
async fn find_last(folder: &Folder, version: u64, offsets: Range<i64>, count: i64) -> anyhow::Result<i64> {
    let mut search = LastRecords::new(offsets, count);
    while let Some(mut range) = search.question() {
        let mut records = 0;
        while !range.is_empty() {
            let batches = folder.fetch(version, range.clone(), READ_BYTES, READ_BYTES).await?;
            let (more, next) = Fetched::of(0, range.start, batches).count_in(range.clone())?;
            assert!(next > range.start, "a fetch from the store has a batch that ends after its offset");
            (records, range.start) = (records + more, next);
        }
        search.answer(records);
    }
    Ok(search.offset())
}

/// Reads the partitions of a topic in turn.
pub(super) struct StoreConsumer {
    tier: Arc<Tier>,
    topic: String,
    partition: Option<i32>,
    /// The version that was looked at last.
    version: u64,
    /// By partition: its files, the next offset to read, and the offset after the last record.
    positions: BTreeMap<i32, (Folder, i64, i64)>,
    /// The partition that was read last.
    last: i32,
}

impl StoreConsumer {
    pub(super) fn new(tier: Arc<Tier>, topic: &str, partition: Option<i32>) -> StoreConsumer {
        StoreConsumer {
            tier,
            topic: topic.to_string(),
            partition,
            version: 0,
            positions: BTreeMap::new(),
            last: -1,
        }
    }

    /// Looks for the first time. Returns the offsets of `until`, beyond which the last batches may reach.
    pub(super) async fn begin(
        &mut self,
        from: StartArg,
        until: Option<StartArg>,
    ) -> anyhow::Result<BTreeMap<i32, i64>> {
        if let Some(StartArg(until)) = until {
            self.look(until).await?;
        }
        let stops = BTreeMap::from_iter(
            std::mem::take(&mut self.positions).into_iter().map(|(number, (_, next, _))| (number, next)),
        );
        self.look(from.0).await?;
        for position in until.iter().chain([&from]).filter(|_| !clamps_offsets()) {
            position.check_against(
                &format!("in the object store, {}", self.topic),
                self.positions.values().map(|(.., end)| *end),
            )?;
        }
        for (number, (.., end)) in &mut self.positions {
            *end = stops.get(number).copied().unwrap_or(*end);
        }
        Ok(stops)
    }

    /// Looks how far the store has the topic now. Partitions that are new begin at `start`.
    pub(super) async fn look(&mut self, start: Start) -> anyhow::Result<()> {
        let Some(view) = self.tier.present().await? else { return Ok(()) };
        let partitions = self.tier.partitions(&view, Some(&self.topic)).await?;
        self.version = view.version().0;
        let mut before = std::mem::take(&mut self.positions);
        for found in partitions {
            let (number, Ends { topic_id, start_offset: first, next_offset: end, .. }) =
                (found.number as i32, found.ends);
            if self.partition.is_some_and(|wanted| wanted != number) {
                continue;
            }
            let folder = self.tier.folder(&self.topic, topic_id, found.number);
            let known = before.remove(&number).filter(|(known, ..)| known.topic_id() == topic_id);
            let next = match (known, start) {
                (Some((_, next, _)), _) | (None, Start::Offset(next)) => next,
                (None, Start::Beginning) => first,
                (None, Start::End) => end,
                (None, Start::Last(count)) => find_last(&folder, self.version, first..end, count).await?,
                (None, Start::Time(_)) if first == end => end,
                (None, Start::Time(time)) => find_stored_time(&folder, self.version, first..end, time)
                    .await?
                    .map_or(end, |found| found.offset),
            };
            self.positions.insert(number, (folder, next.clamp(first, end), end));
        }
        Ok(())
    }

    /// Fails if the store has nothing of the topic.
    pub(super) fn expect_topic(&self) -> anyhow::Result<()> {
        if self.positions.is_empty() {
            let (StoreOptions { url, namespace, .. }, topic) = (self.tier.options(), &self.topic);
            let partition = self.partition.map(|number| format!("/{number}")).unwrap_or_default();
            bail!(No(format!(
                "the namespace {namespace} in {url} has no files of {topic}{partition}: it is not tiered, or its records still wait for remote.storage.delay.ms"
            )));
        }
        Ok(())
    }

    /// The next records. `None` at the end of what was looked at.
    pub(super) async fn fetch(&mut self) -> anyhow::Result<Option<Fetched>> {
        let in_turn = self.positions.range(self.last + 1..).chain(&self.positions);
        let Some(number) = in_turn.filter(|(_, (_, next, end))| next < end).map(|(number, _)| *number).next()
        else {
            return Ok(None);
        };
        self.last = number;
        let (folder, next, end) = self.positions.get_mut(&number).expect("it was just found");
        let batches = folder.fetch(self.version, *next..*end, READ_BYTES, READ_BYTES).await?;
        let fetched = Fetched::of(number, *next, batches);
        fetched.each_header(|header| *next = header.next_offset())?;
        Ok(Some(fetched))
    }
}
