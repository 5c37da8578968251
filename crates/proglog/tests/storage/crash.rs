//! Power failures and kills during everything that a partition does: what was acknowledged is there, offsets have no
//! holes, and a producer that repeats a batch gets the offset that it had.
//!
//! Longer: `PROGLOG_CRASH_IMAGES=20000 cargo xtask test full crash::`. A failure prints the seed.

use std::sync::Arc;
use std::time::Duration;

use lsfs::io::{CrashStyle, SimDisk};
use lsfs::{Env, StreamOptions};
use lsfs_proof::{Choices, budget, setting};
use proglog::batch::Producer;
use proglog::partition::Partition;
use proglog::raft::{GroupError, GroupOptions};
use tokio::time::timeout;

use crate::support::{batch, read_from};

const DIR: &str = "/partition";
/// Nothing here takes longer, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a client knows at some time.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// Operations of the disk until then.
    operations: usize,
    start: i64,
    next: i64,
    /// Sequence and offset of the last batch.
    last: Option<(i32, i64)>,
}

async fn open(disk: &SimDisk) -> Result<Partition, GroupError> {
    // Small segments, so that little data crosses their boundaries.
    let stream =
        StreamOptions { segment_bytes: 64 << 10, in_flight_bytes: 32 << 10, ..StreamOptions::default() };
    let env = Env { disk: Arc::new(disk.clone()), ..Env::default() };
    Partition::open(DIR.as_ref(), GroupOptions { env, node_id: 1, stream, metrics: Arc::default() }, None)
        .await
}

/// The value of the record with this offset. All batches come from one producer, in order.
fn value_of(offset: i64) -> Vec<u8> {
    vec![offset as u8; 1 + (offset as usize * 37) % 3000]
}

fn producer(base_sequence: i32) -> Producer {
    Producer { id: 1, epoch: 0, base_sequence }
}

async fn produce(partition: &Partition, known: &mut Known, records: i64) {
    let values: Vec<Vec<u8>> = (known.next..known.next + records).map(value_of).collect();
    let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
    let sequence = known.next as i32;
    let offset = partition.produce(batch(producer(sequence), &values)).await.unwrap();
    assert_eq!(offset, known.next);
    (known.next, known.last) = (offset + records, Some((sequence, offset)));
}

/// Several lives of a partition, of which each ends in good order. Returns what was known after each call.
async fn live(disk: &SimDisk, choices: &mut Choices) -> Vec<Known> {
    let (mut history, mut known) = (vec![Known::default()], Known::default());
    for _life in 0..3 {
        let partition = open(disk).await.unwrap();
        for _ in 0..12 {
            match choices.below(8) {
                0 if known.next > 4 => {
                    let start = known.next - choices.below(4) as i64;
                    known.start = partition.trim(start).await.unwrap();
                }
                _ => produce(&partition, &mut known, 1 + choices.below(4) as i64).await,
            }
            known.operations = disk.trace_len();
            history.push(known);
        }
        partition.stop().await.unwrap();
    }
    history
}

/// Opens what a crash has left, and compares it with what was known before and after.
async fn check(disk: &SimDisk, before: Known, after: Known, context: &str) {
    let partition = open(disk).await.unwrap_or_else(|error| panic!("{context}: {error}"));
    let (start, next) = (partition.start_offset(), partition.next_offset());
    let context = format!("{context}: found {start}..{next}, known were {before:?}, then {after:?}");
    assert!((before.next..=after.next).contains(&next), "{context}");
    assert!((before.start..=after.start).contains(&start), "{context}");
    let records = read_from(&partition, start, 10_000).await;
    let expected: Vec<(i64, Vec<u8>)> = (start..next).map(|offset| (offset, value_of(offset))).collect();
    assert!(records == expected, "{context}");
    if let Some((sequence, offset)) = before.last {
        let records = before.next - offset;
        let values: Vec<Vec<u8>> = (offset..offset + records).map(value_of).collect();
        let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let again = partition.produce(batch(producer(sequence), &values)).await;
        assert_eq!(again, Ok(offset), "{context}");
    }
    produce(&partition, &mut Known { next, ..Known::default() }, 2).await;
    partition.stop().await.unwrap_or_else(|error| panic!("{context}: {error}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_goes_on_from_a_snapshot_that_is_newer_than_its_checkpoint() {
    let disk = SimDisk::new(1);
    let open = async |disk: &SimDisk| {
        let env = Env { disk: Arc::new(disk.clone()), ..Env::default() };
        let options =
            GroupOptions { env, node_id: 1, stream: StreamOptions::default(), metrics: Arc::default() };
        Partition::open(DIR.as_ref(), options, None).await.unwrap()
    };
    let partition = open(&disk).await;
    for _ in 0..12 {
        partition.produce(batch(Producer::NONE, &[&[7; 1 << 20]])).await.unwrap();
    }
    partition.trim(12).await.unwrap();
    let purged = async {
        while partition.stored_bytes().unwrap() > 8 << 20 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, purged).await.expect("the log is purged");
    let disk = disk.restart();
    drop(partition);
    let partition = open(&disk).await;
    assert_eq!((partition.start_offset(), partition.next_offset()), (12, 12));
    assert_eq!(partition.produce(batch(Producer::NONE, &[b"more"])).await, Ok(12));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_crash_loses_an_acknowledged_record() {
    let (wanted, mut seed) = (budget("PROGLOG_CRASH_IMAGES", 50, 200), setting("PROGLOG_CRASH_SEED", 1));
    let mut images = 0;
    while images < wanted {
        let (disk, mut choices) = (SimDisk::new(seed), Choices::new(seed));
        disk.start_trace();
        let history = live(&disk, &mut choices).await;
        let trace = disk.stop_trace();
        let mut crash_images = trace.images();
        loop {
            let point = crash_images.crash_point();
            if choices.below(4) == 0 {
                let at = history.partition_point(|known| known.operations <= point);
                let (before, after) = (history[at - 1], history[at.min(history.len() - 1)]);
                let (image, end) = match choices.below(4) {
                    0 => (crash_images.killed(choices.next()), "killed".to_string()),
                    _ => {
                        let style = CrashStyle::ALL[choices.below(CrashStyle::ALL.len() as u64) as usize];
                        (crash_images.image(style, choices.next()), format!("{style:?}"))
                    }
                };
                check(&image, before, after, &format!("seed {seed}, {}, {end}", trace.describe(point))).await;
                images += 1;
            }
            if images == wanted || !crash_images.advance() {
                break;
            }
        }
        seed += 1;
    }
    eprintln!("{images} crash images of partitions, seeds up to {seed}");
}
