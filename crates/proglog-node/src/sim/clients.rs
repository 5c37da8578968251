//! What clients do, and what they know.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proglog_partition::partition::{FetchError, Isolation, ProduceError, ReadError};
use proglog_partition::tier::TierError;
use proglog_replication::raft::WriteError;
use proglog_wire::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Shared, ask};
use super::{PARTITIONS, TOPIC};
use crate::groups::{Caller, Joining};
use crate::meta::CommittedOffset;
use crate::node::AppendFault;

/// The number of the producer that has no id.
const PLAIN: usize = 99;
/// An impatient client tries another node after this time. So records are written while a former leader is cut off.
const IMPATIENT_AFTER: Duration = Duration::from_millis(100);
pub(super) const FALSE_DUPLICATE: &str = "was called a duplicate, and is not in the log";

/// Acknowledged records by partition and offset, and all that was ever read.
#[derive(Default)]
pub(super) struct Known {
    pub(super) acknowledged: BTreeMap<(i32, i64), String>,
    /// Records that a producer reports as written, without an offset.
    pub(super) called_duplicates: Vec<String>,
    pub(super) read: BTreeMap<(i32, i64), String>,
    /// No partition may begin after this offset.
    pub(super) trimmed: [i64; PARTITIONS as usize],
    /// Some node has said that the store has the records before this offset.
    pub(super) tiered: [i64; PARTITIONS as usize],
}

pub(super) type SharedKnown = Rc<RefCell<Known>>;

impl Known {
    fn see(&mut self, place: (i32, i64), value: &str) {
        let known = self.read.entry(place).or_insert_with(|| value.to_string());
        assert_eq!(known, value, "two records have the offset {place:?}");
    }

    /// The last offset that was acknowledged in a partition.
    pub(super) fn last(&self, partition: i32) -> Option<i64> {
        let of_partition = self.acknowledged.range((partition, 0)..(partition + 1, 0));
        of_partition.last().map(|((_, offset), _)| *offset)
    }

    pub(super) fn acknowledge(&mut self, place: (i32, i64), value: &str) {
        self.see(place, value);
        self.acknowledged.insert(place, value.to_string());
    }

    /// Notes what was read, and returns the next offset.
    pub(super) fn see_all(&mut self, partition: i32, mut next: i64, batches: &[u8]) -> i64 {
        for batch in Batches::new(batches, usize::MAX) {
            let (batch, mut buffer) = (batch.unwrap(), Vec::new());
            let header = *batch.header();
            for record in batch.records(usize::MAX, &mut buffer).unwrap().map(Result::unwrap) {
                let offset = header.offset_of(&record);
                if offset >= next {
                    assert_eq!(offset, next, "an offset is missing");
                    let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                    self.see((partition, offset), &value);
                    next += 1;
                }
            }
        }
        next
    }

    /// Whether everything is there, once, and in the order in which it was sent.
    pub(super) fn check(&self) {
        for (place, value) in &self.acknowledged {
            assert_eq!(self.read.get(place), Some(value), "an acknowledged record is gone");
        }
        for value in &self.called_duplicates {
            assert!(self.read.values().any(|read| read == value), "{value} {FALSE_DUPLICATE}");
        }
        let mut last: BTreeMap<(i32, &str), i64> = BTreeMap::new();
        let mut values = BTreeSet::new();
        for ((partition, offset), value) in &self.read {
            assert!(values.insert(value), "{value} is there twice");
            let (producer, number) = value.split_once(':').unwrap();
            if producer.parse() == Ok(PLAIN) {
                // What it has given up may be missing, or come late.
                continue;
            }
            let number: i64 = number.parse().unwrap();
            let before = last.insert((*partition, producer), number).unwrap_or(-1);
            assert_eq!(number, before + 1, "{value} at {partition}/{offset} follows {producer}:{before}");
        }
        let count = self.acknowledged.len();
        assert!(count > 10, "only {count} records were acknowledged");
    }
}

fn values(producer: usize, sequence: i32, count: i32) -> impl Iterator<Item = String> {
    (sequence..sequence + count).map(move |number| format!("{producer}:{number}"))
}

pub(super) fn batch_of(values: impl Iterator<Item = String>, producer: Producer) -> BytesMut {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    for value in values {
        let record = NewRecord { timestamp: 1, value: Some(value.as_bytes()), ..NewRecord::default() };
        builder.push(&record).unwrap();
    }
    BytesMut::from(builder.finish(producer).unwrap())
}

/// Appends records without a producer's id. It sends one again only if a node says that it was not written.
pub(super) async fn produce_plainly(world: Shared, known: SharedKnown, until: Instant) {
    let mut sequence = 0;
    while Instant::now() < until {
        sleep(Duration::from_millis(20)).await;
        let batch = batch_of(values(PLAIN, sequence, 1), Producer::NONE);
        match ask(&world, None, async move |node| node.append_at_leader(TOPIC, 0, batch).await).await {
            Some(Ok(offset)) => known.borrow_mut().acknowledge((0, offset), &format!("{PLAIN}:{sequence}")),
            Some(Err(
                AppendFault::Partition(_)
                | AppendFault::Produce(ProduceError::Write(WriteError::NotLeader { .. })),
            )) => continue,
            _ => {}
        }
        sequence += 1;
    }
}

/// Asks for the id of a producer until some node gives one.
pub(super) async fn producer_id(world: &Shared) -> i64 {
    loop {
        if let Some(Ok(id)) = ask(world, None, async |node| node.producer_id().await).await {
            return id;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Appends batches, each until it is acknowledged.
pub(super) async fn produce(world: Shared, known: SharedKnown, number: usize, until: Instant) {
    let partition = number as i32 % PARTITIONS;
    let id = producer_id(&world).await;
    let mut sequence = 0;
    // Some runs have no majority until their trouble ends. Then the records are written after it.
    while Instant::now() < until || sequence < 5 {
        let count = 1 + world.borrow_mut().choices.below(3) as i32;
        let batch =
            batch_of(values(number, sequence, count), Producer { id, epoch: 0, base_sequence: sequence });
        let offset = loop {
            let batch = batch.clone();
            let appending =
                ask(&world, None, async move |node| node.append_at_leader(TOPIC, partition, batch).await);
            let patience = if number < PARTITIONS as usize { IMPATIENT_AFTER } else { Duration::MAX };
            match timeout(patience, appending).await.ok().flatten() {
                Some(Ok(offset)) => break offset,
                Some(Err(fault)) => tracing::debug!(%fault, "not appended"),
                None => {}
            }
            sleep(Duration::from_millis(10)).await;
        };
        for (offset, value) in (offset..).zip(values(number, sequence, count)) {
            known.borrow_mut().acknowledge((partition, offset), &value);
        }
        sequence += count;
        let pause = world.borrow_mut().choices.below(20);
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Asks any node for the end, without waiting for earlier answers. It is never older than what was acknowledged before the question.
pub(super) async fn ask_for_ends(world: Shared, known: SharedKnown, until: Instant) {
    while Instant::now() < until {
        let partition = world.borrow_mut().choices.below(PARTITIONS as u64) as i32;
        let (world, last) = (Rc::clone(&world), known.borrow().last(partition));
        spawn_local(async move {
            let end = ask(&world, None, async move |node| {
                let topic = node.meta().read(|state| state.topic(TOPIC).cloned())?;
                node.router().describe(&topic, partition as u32).await.ok().map(|info| info.next_offset)
            });
            if let (Some(Some(end)), Some(last)) = (end.await, last) {
                assert!(end > last, "the end is {end}, and {last} was acknowledged");
            }
        });
        sleep(Duration::from_millis(15)).await;
    }
}

/// Reads wherever it likes: what is read once stays.
pub(super) async fn consume(world: Shared, known: SharedKnown, until: Instant) {
    let mut next = [0; PARTITIONS as usize];
    while Instant::now() < until {
        let partition = world.borrow_mut().choices.below(PARTITIONS as u64) as i32;
        let from = &mut next[partition as usize];
        if world.borrow().store.is_some() && world.borrow_mut().choices.below(8) == 0 {
            *from = world.borrow_mut().choices.below(*from as u64 + 1) as i64;
        }
        let (offset, asks_leader) = (*from, world.borrow_mut().choices.below(2) == 0);
        let fetched = ask(&world, None, async move |node| {
            let here = node.partition(TOPIC, partition).await.ok()?;
            Some(match asks_leader {
                true => here
                    .fetch_from_leader(offset, 4096, true, Isolation::Plain)
                    .await
                    .map(|served| served.batches),
                false => here.fetch(offset, 4096, 4096).await,
            })
        });
        match fetched.await.flatten() {
            Some(Ok(batches)) => *from = known.borrow_mut().see_all(partition, offset, &batches),
            Some(Err(fault @ FetchError::OutOfRange { start, .. })) => {
                // Another node than the leader may lag.
                assert!(!asks_leader || offset < start, "{fault}");
                *from = start.max(offset);
            }
            // A node that lags may not know of a deletion yet. Else a store that answers has every offset that no node has.
            Some(Err(FetchError::Read(ReadError::Store(error))))
                if !matches!(error, TierError::Away { .. }) =>
            {
                assert!(offset < known.borrow().trimmed[partition as usize], "{error}");
            }
            _ => {}
        }
        sleep(Duration::from_millis(15)).await;
    }
}

/// Deletes the oldest records now and then, and sometimes all.
pub(super) async fn trim(world: Shared, known: SharedKnown, until: Instant) {
    while Instant::now() < until {
        let (pause, partition, part) = {
            let choices = &mut world.borrow_mut().choices;
            (choices.below(4000), choices.below(PARTITIONS as u64) as i32, choices.below(4) as i64)
        };
        let last = known.borrow().last(partition);
        if let Some(last) = last {
            let offset = if part == 0 { -1 } else { last * part / 4 };
            let before = std::mem::replace(&mut known.borrow_mut().trimmed[partition as usize], i64::MAX);
            let trimming = ask(&world, None, async move |node| node.trim(TOPIC, partition, offset).await);
            // If there is no answer, it may still come to pass, whenever that is.
            if let Some(Ok(start)) = trimming.await {
                known.borrow_mut().trimmed[partition as usize] = start.max(before);
            }
        }
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Commits offsets of a consumer group, and looks whether the last one is still known.
pub(super) async fn commit(world: Shared, until: Instant) {
    let (mut group, mut next) = (0, 0);
    while Instant::now() < until {
        let id = format!("group {group}");
        let committing = ask(&world, None, async move |node| {
            let topic = node.meta().read(|state| state.topic(TOPIC).map(|topic| topic.id))?;
            node.groups().confirm().await.ok()?;
            let known = node.groups().look(&id).map(|(group, _)| group);
            let found = known.and_then(|group| Some(group.offsets.get(&(topic, 0))?.offset)).unwrap_or(0);
            let nobody = Caller { member_id: "", instance_id: None, generation: -1 };
            let offset = CommittedOffset { offset: found + 1, leader_epoch: -1, metadata: String::new() };
            let committed = node.groups().commit(&id, &nobody, vec![(topic, 0, offset)]).await;
            Some((found, committed.is_ok()))
        });
        match committing.await {
            Some(Some((found, is_committed))) => {
                assert_eq!(found, next, "group {group}");
                // If it failed, nobody knows what it will know.
                (group, next) = if is_committed { (group, next + 1) } else { (group + 1, 0) };
            }
            Some(None) => {}
            None => (group, next) = (group + 1, 0),
        }
        sleep(Duration::from_millis(30)).await;
    }
}

/// Joins a group again and again, and commits as its present self and as former ones. Those are refused, whichever node coordinates.
pub(super) async fn rejoin(world: Shared, until: Instant) {
    const GROUP: &str = "members";
    let mut selves: Vec<(String, i32)> = Vec::new();
    for round in 0u32.. {
        if Instant::now() >= until {
            return;
        }
        sleep(Duration::from_millis(40)).await;
        let joining = Joining {
            member_id: selves.last().filter(|_| round % 4 != 0).cloned().unwrap_or_default().0,
            session_timeout: Duration::from_secs(1),
            rebalance_timeout: Duration::from_millis(100),
            protocols: vec![("range".to_string(), Bytes::new())],
            protocol_type: "consumer".to_string(),
            ..Joining::default()
        };
        let joined = ask(&world, None, async move |node| {
            let joined = node.groups().join(GROUP, joining, false).await.ok()?;
            let member =
                Caller { member_id: &joined.member_id, instance_id: None, generation: joined.generation };
            node.groups().sync(GROUP, &member, (None, None), Vec::new()).await.ok()?;
            Some((joined.member_id, joined.generation))
        });
        selves.extend(joined.await.flatten());
        let Some(newest) = selves.iter().map(|(_, generation)| *generation).max() else { continue };
        let back = 1 + world.borrow_mut().choices.below(3) as usize;
        let (id, generation) = selves[selves.len().saturating_sub(back)].clone();
        let committed = ask(&world, None, async move |node| {
            let member = Caller { member_id: &id, instance_id: None, generation };
            node.groups().commit(GROUP, &member, Vec::new()).await
        });
        if committed.await == Some(Ok(())) {
            assert_eq!(generation, newest, "an older generation has committed");
        }
    }
}
