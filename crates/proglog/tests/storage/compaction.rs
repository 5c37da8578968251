//! Compaction against a model: all records that were ever produced. Whatever happens, each record that is read is the one that had
//! its offset, and a reader from the beginning ends with the last value of each key.
//!
//! Longer: `PROGLOG_CRASH_IMAGES=20000 cargo xtask test full compaction::`. A failure prints the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use lsfs::io::{Background, CrashStyle, OsRuntime, Runtime, SimDisk, Task};
use lsfs::{Env, StreamOptions};
use lsfs_proof::{Choices, budget, setting};
use proglog::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer, RecordHeader};
use proglog::partition::{CompactionError, CompactionOptions, Partition};
use proglog::raft::GroupOptions;

/// All is compacted at once, and the map has room for 7 keys.
const EAGER: CompactionOptions = CompactionOptions {
    dirty_ratio: 0.0,
    max_lag_ms: i64::MAX,
    min_lag_ms: 0,
    segment_ms: 0,
    segment_bytes: 48 << 10,
    delete_retention_ms: 0,
    memory_bytes: 0,
    end_offset: i64::MAX,
    clean_everywhere: i64::MAX,
};
const ROOMY: CompactionOptions = CompactionOptions { memory_bytes: 1 << 20, ..EAGER };
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Kept {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    timestamp: i64,
    headers: Vec<Vec<u8>>,
}

/// All records by offset, and all batches with their first offsets.
#[derive(Default)]
struct Model {
    records: Vec<Kept>,
    batches: Vec<(i64, BytesMut)>,
}

async fn open(disk: &SimDisk) -> Partition {
    open_in(Env { disk: Arc::new(disk.clone()), ..Env::default() }).await
}

async fn open_in(env: Env) -> Partition {
    let stream =
        StreamOptions { segment_bytes: 64 << 10, in_flight_bytes: 32 << 10, ..StreamOptions::default() };
    Partition::open(
        "/partition".as_ref(),
        GroupOptions { env, node_id: 1, stream, metrics: Arc::default() },
        None,
    )
    .await
    .unwrap()
}

impl Model {
    async fn produce(&mut self, partition: &Partition, choices: &mut Choices) {
        let (first, mut builder) =
            (self.records.len(), BatchBuilder::new(CODECS[choices.below(5) as usize], 1 << 20));
        for offset in first..first + 1 + choices.below(6) as usize {
            let (key, mark) = (format!("key {}", choices.below(25)).into_bytes(), offset.to_le_bytes());
            let value = (choices.below(6) > 0).then(|| mark.repeat(choices.below(200) as usize));
            let (timestamp, headers) =
                (choices.below(1 << 40) as i64, [RecordHeader { key: &mark, value: None }]);
            builder
                .push(&NewRecord { timestamp, key: Some(&key), value: value.as_deref(), headers: &headers })
                .unwrap();
            self.records.push(Kept { key, value, timestamp, headers: vec![mark.to_vec()] });
        }
        let batch = BytesMut::from(
            builder.finish(Producer { id: 1, epoch: 0, base_sequence: first as i32 }).unwrap(),
        );
        assert_eq!(partition.produce(batch.clone()).await, Ok(first as i64));
        self.batches.push((first as i64, batch));
    }

    fn check(&self, read: &[(i64, Kept)], offsets: std::ops::Range<i64>, context: &str) {
        assert!(read.is_sorted_by(|one, next| one.0 < next.0), "{context}");
        for (offset, record) in read {
            assert_eq!(record, &self.records[*offset as usize], "{context}: offset {offset}");
        }
        let produced = &self.records[offsets.start as usize..offsets.end as usize];
        assert!(map_of(read.iter().map(|(_, record)| record)) == map_of(produced), "{context}: other values");
    }
}

fn map_of<'a>(records: impl IntoIterator<Item = &'a Kept>) -> BTreeMap<&'a [u8], &'a Kept> {
    let mut map: BTreeMap<_, _> = records.into_iter().map(|record| (&record.key[..], record)).collect();
    map.retain(|_, record| record.value.is_some());
    map
}

/// Reads from an offset to the end, in small pieces.
async fn read(partition: &Partition, next: &mut i64) -> Vec<(i64, Kept)> {
    let (mut records, mut buffer) = (Vec::new(), Vec::new());
    while *next < partition.next_offset() {
        let fetched = partition.fetch(*next, 3000, 3000).await.unwrap();
        assert!(!fetched.is_empty(), "a reader would wait at {next} for ever");
        for batch in Batches::new(&fetched, usize::MAX).map(Result::unwrap) {
            for record in batch.records(usize::MAX, &mut buffer).unwrap().map(Result::unwrap) {
                let (offset, timestamp) =
                    (batch.header().offset_of(&record), batch.header().timestamp_of(&record));
                let (key, value) = (record.key.unwrap().to_vec(), record.value.map(<[u8]>::to_vec));
                let headers = record.headers.map(|header| header.key.to_vec()).collect();
                records
                    .extend((offset >= *next).then_some((offset, Kept { key, value, timestamp, headers })));
            }
            assert!(batch.header().next_offset() > *next);
            *next = batch.header().next_offset();
        }
    }
    records
}

async fn read_all(partition: &Partition) -> Vec<(i64, Kept)> {
    read(partition, &mut partition.start_offset()).await
}

/// Makes passes until none is due.
fn compact(partition: &Partition, options: &CompactionOptions) -> Result<(), CompactionError> {
    for _ in 0..10 {
        let Some(mut pass) = partition.begin_pass(options)? else { return Ok(()) };
        while pass.step()? {}
    }
    panic!("passes do not end");
}

/// Checks that only the last value of each key is left.
async fn check_compacted(partition: &Partition, model: &Model, context: &str) {
    let read = read_all(partition).await;
    model.check(&read, partition.start_offset()..partition.next_offset(), context);
    assert_eq!(read.len(), map_of(read.iter().map(|(_, record)| record)).len(), "{context}: more is left");
}

/// The operations of the disk so far, and the ends of the partition then.
type Known = (usize, i64, i64);

/// Returns what was known after each call, and the operations during passes.
async fn live(
    disk: &SimDisk,
    model: &mut Model,
    choices: &mut Choices,
    seed: u64,
) -> (Vec<Known>, BTreeSet<usize>) {
    let (mut history, mut of_passes) = (vec![Known::default()], BTreeSet::new());
    for _life in 0..2 {
        let (partition, mut pass) = (open(disk).await, None);
        for _ in 0..40 {
            let before = disk.trace_len();
            match choices.below(12) {
                0 => drop(
                    partition.trim(choices.below(1 + model.records.len() as u64 / 2) as i64).await.unwrap(),
                ),
                1..=4 => {
                    let options = if choices.below(2) == 0 { EAGER } else { ROOMY };
                    pass = pass.or_else(|| partition.begin_pass(&options).unwrap());
                    for _ in 0..choices.below(8) {
                        // A trim may take its segments away.
                        pass.take_if(|pass| !pass.step().unwrap_or(false));
                    }
                    of_passes.extend(before..disk.trace_len());
                }
                _ => model.produce(&partition, choices).await,
            }
            let (start, next) = (partition.start_offset(), partition.next_offset());
            history.push((disk.trace_len(), start, next));
            model.check(&read_all(&partition).await, start..next, &format!("seed {seed}"));
        }
        drop(pass);
        partition.stop().await.unwrap();
    }
    (history, of_passes)
}

async fn check_image(disk: &SimDisk, model: &Model, (before, after): (Known, Known), context: &str) {
    let partition = open(disk).await;
    let (start, next) = (partition.start_offset(), partition.next_offset());
    assert!(
        (before.1..=after.1).contains(&start) && (before.2..=after.2).contains(&next),
        "{context}: {start}..{next}"
    );
    model.check(&read_all(&partition).await, start..next, context);
    compact(&partition, &ROOMY).unwrap_or_else(|error| panic!("{context}: {error}"));
    check_compacted(&partition, model, context).await;
    // The producer repeats its last batch, and goes on.
    let at = model.batches.partition_point(|(first, _)| *first < next);
    for (first, batch) in model.batches.iter().skip(at.saturating_sub(1)).take(2) {
        assert_eq!(partition.produce(batch.clone()).await, Ok(*first), "{context}");
    }
    partition.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_crash_in_a_pass_loses_a_value_or_brings_one_back() {
    let (wanted, mut seed) = (budget("PROGLOG_CRASH_IMAGES", 50, 400), setting("PROGLOG_CRASH_SEED", 1));
    let mut images = 0;
    while images < wanted {
        let (disk, mut choices, mut model) = (SimDisk::new(seed), Choices::new(seed), Model::default());
        disk.start_trace();
        let (history, of_passes) = live(&disk, &mut model, &mut choices, seed).await;
        let trace = disk.stop_trace();
        let mut crashes = trace.images();
        while crashes.advance() {
            let point = crashes.crash_point();
            if of_passes.contains(&point) || choices.below(16) == 0 {
                let at = history.partition_point(|known| known.0 <= point);
                let style = CrashStyle::ALL.get(choices.below(1 + CrashStyle::ALL.len() as u64) as usize);
                let image = match style {
                    Some(style) => crashes.image(*style, choices.next()),
                    None => crashes.killed(choices.next()),
                };
                let context = format!("seed {seed}, {}, {style:?}", trace.describe(point));
                check_image(&image, &model, (history[at - 1], history[at.min(history.len() - 1)]), &context)
                    .await;
                images += 1;
            }
        }
        seed += 1;
    }
    eprintln!("{images} crash images of compacted partitions, seeds up to {seed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_beside_passes_and_a_producer_ends_with_the_last_values() {
    let (partition, is_done) = (Arc::new(open(&SimDisk::new(1)).await), Arc::new(AtomicBool::new(false)));
    let (compacted, is_over) = (Arc::clone(&partition), Arc::clone(&is_done));
    // A slow reader needs the tombstones.
    let options = CompactionOptions { delete_retention_ms: 3_600_000, segment_ms: i64::MAX, ..EAGER };
    let passes = std::thread::spawn(move || {
        while !is_over.load(Ordering::Relaxed) {
            if let Some(mut pass) = compacted.begin_pass(&options).unwrap() {
                while pass.step().unwrap() {}
            }
            std::thread::yield_now();
        }
    });
    let (mut model, mut choices, mut next, mut followed) = (Model::default(), Choices::new(1), 0, Vec::new());
    while partition.compacted().sweeps < 40 && !passes.is_finished() {
        for _ in 0..choices.below(40) {
            model.produce(&partition, &mut choices).await;
        }
        followed.extend(read(&partition, &mut next).await);
        model.check(&followed, 0..next, "one that follows");
        model.check(&read_all(&partition).await, 0..next, "one from the beginning");
    }
    is_done.store(true, Ordering::Relaxed);
    passes.join().unwrap();
    assert!(read_all(&partition).await.len() < model.records.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_ends_a_pass_and_nothing_else() {
    let (disk, mut choices, mut model) = (SimDisk::new(1), Choices::new(1), Model::default());
    let partition = open(&disk).await;
    for _ in 0..200 {
        model.produce(&partition, &mut choices).await;
    }
    let mut failures = 0;
    for free_bytes in (0..).step_by(4096) {
        disk.set_capacity(disk.used_bytes() + free_bytes);
        let has_failed = compact(&partition, &ROOMY).is_err();
        model.check(&read_all(&partition).await, 0..partition.next_offset(), "on a full disk");
        if !has_failed {
            break;
        }
        failures += 1;
        assert!(failures < 100);
    }
    disk.set_capacity(u64::MAX);
    model.produce(&partition, &mut choices).await;
    compact(&partition, &ROOMY).unwrap();
    check_compacted(&partition, &model, "with room").await;
    assert!(failures > 0);
}

/// A producer hears of its batch before the replica's cache counts it as applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_is_compacted_right_after_its_acknowledgement_is_not_read_from_memory() {
    let partition = open(&SimDisk::new(1)).await;
    for round in 0..200 {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for value in [b"old", b"new"] {
            builder
                .push(&NewRecord { key: Some(b"key"), value: Some(value), ..NewRecord::default() })
                .unwrap();
        }
        let mut next = partition.produce(builder.finish(Producer::NONE).unwrap().into()).await.unwrap();
        let last = next + 1;
        compact(&partition, &ROOMY).unwrap();
        let offsets = Vec::from_iter(read(&partition, &mut next).await.into_iter().map(|(offset, _)| offset));
        assert_eq!(offsets, [last], "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_without_keys_stay_between_those_that_go() {
    let (mut choices, mut model, partition) =
        (Choices::new(1), Model::default(), open(&SimDisk::new(1)).await);
    model.produce(&partition, &mut choices).await;
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    for key in [None].into_iter().chain([Some(&b"key"[..]); 3]) {
        builder.push(&NewRecord { key, value: Some(b"value"), ..NewRecord::default() }).unwrap();
        partition.produce(builder.finish(Producer::NONE).unwrap().into()).await.unwrap();
    }
    compact(&partition, &ROOMY).unwrap();
    let keyless = model.records.len() as i64;
    let fetched = partition.fetch(keyless, 1 << 20, 1 << 20).await.unwrap();
    let left = Batches::new(&fetched, usize::MAX).map(|batch| *batch.unwrap().header());
    assert!(left.map(|header| (header.base_offset - keyless, header.record_count)).eq([(0, 1), (3, 1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_and_other_copies_hold_a_pass_back() {
    let (mut choices, mut model, partition) =
        (Choices::new(1), Model::default(), open(&SimDisk::new(1)).await);
    for _ in 0..100 {
        model.produce(&partition, &mut choices).await;
    }
    let left = async |options| {
        compact(&partition, &options).unwrap();
        let read = read_all(&partition).await;
        (read.len(), read.iter().filter(|(_, record)| record.value.is_none()).count())
    };
    assert_eq!(left(CompactionOptions { min_lag_ms: 3_600_000, ..ROOMY }).await.0, model.records.len());
    assert_eq!(left(CompactionOptions { end_offset: 0, ..ROOMY }).await.0, model.records.len());
    let removed = 25 - map_of(&model.records).len();
    assert!(removed > 0);
    assert_eq!(
        left(CompactionOptions { clean_everywhere: 0, ..ROOMY }).await,
        (25, removed),
        "a copy has their keys"
    );
    assert_eq!(left(CompactionOptions { delete_retention_ms: 3_600_000, ..ROOMY }).await, (25, removed));
    assert_eq!(left(ROOMY).await, (25, removed), "their horizon is set");
    model.produce(&partition, &mut choices).await;
    assert!(partition.begin_pass(&CompactionOptions { dirty_ratio: 0.9, ..ROOMY }).unwrap().is_none());
    assert!(partition.begin_pass(&ROOMY).unwrap().is_some());
}

/// The machine, with a clock that is ahead.
#[derive(Debug, Default)]
struct Ahead {
    machine: OsRuntime,
    ms: AtomicU64,
}

impl Runtime for Ahead {
    fn now(&self) -> Duration {
        self.machine.now()
    }

    fn wall_clock_ms(&self) -> u64 {
        self.machine.wall_clock_ms() + self.ms.load(Ordering::SeqCst)
    }

    fn random(&self) -> u64 {
        self.machine.random()
    }

    fn spawn(&self, name: &str, task: Task) -> std::io::Result<Box<dyn Background>> {
        self.machine.spawn(name, task)
    }

    fn sleep(&self, duration: Duration) {
        self.machine.sleep(duration);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_stored_under_a_wrong_clock_is_compacted_when_that_is_put_right() {
    const HOUR_MS: i64 = 3_600_000;
    let clock = Arc::new(Ahead { ms: AtomicU64::new(720 * HOUR_MS as u64), ..Ahead::default() });
    let partition = open_in(Env { disk: Arc::new(SimDisk::new(1)), runtime: clock.clone() }).await;
    let (mut choices, mut model) = (Choices::new(1), Model::default());
    for _ in 0..10 {
        model.produce(&partition, &mut choices).await;
    }
    let hourly = CompactionOptions { segment_ms: HOUR_MS, ..ROOMY };
    assert!(partition.begin_pass(&hourly).unwrap().is_none());
    clock.ms.store(0, Ordering::SeqCst);
    let patient = CompactionOptions { min_lag_ms: HOUR_MS, ..hourly };
    assert!(partition.begin_pass(&patient).unwrap().is_none(), "these records may be young");
    assert!(partition.begin_pass(&hourly).unwrap().is_some());
}

#[tokio::test]
async fn consumer_lag_begins_at_the_next_record_that_compaction_has_left() {
    let (partition, mut model, mut choices) =
        (open(&SimDisk::new(1)).await, Model::default(), Choices::new(1));
    for _ in 0..30 {
        model.produce(&partition, &mut choices).await;
    }
    compact(&partition, &ROOMY).unwrap();
    let kept = read_all(&partition).await;
    for from in 0..partition.next_offset() {
        let mut age = partition.age_of(from, 0, true).await;
        // A search that has run out of time is resumed.
        while age.is_read && !age.is_exact {
            age = partition.age_of(age.offset, 0, true).await;
        }
        let expected = kept.iter().map(|(offset, _)| *offset).find(|offset| *offset >= from);
        assert_eq!((age.records > 0).then_some(age.offset), expected, "seed 1, from offset {from}");
    }
    partition.stop().await.unwrap();
}

#[tokio::test]
async fn what_a_reader_has_read_ahead_is_not_counted_after_a_compaction() {
    let partition = open(&SimDisk::new(1)).await;
    for keys in ["ab", "cde", "ad"] {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
        for key in keys.as_bytes().chunks(1) {
            builder
                .push(&NewRecord { timestamp: 1, key: Some(key), value: Some(key), headers: &[] })
                .unwrap();
        }
        partition.produce(BytesMut::from(builder.finish(Producer::NONE).unwrap())).await.unwrap();
    }
    partition.group().set_cache_bytes(0);
    // This read ends at offset 2, and keeps the next batch, which does not fit.
    partition.peek(0, 1 << 20, 1).await.unwrap();
    compact(&partition, &ROOMY).unwrap();
    let backlog = partition.backlog(2, true, tokio::time::Instant::now() + Duration::from_secs(60)).await;
    assert_eq!((backlog.records, backlog.is_exact), (4, true));
    partition.stop().await.unwrap();
}
