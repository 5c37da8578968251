//! Clusters in all their trouble, whose topic has transactions, is trimmed, and has a table whose columns widen. With every second seed
//! it is tiered, too. With every fourth, the table outlives the records.
//!
//! **Each version of the table has each committed record before its cursors once, unless it was trimmed, and no other.** When the
//! trouble is over, the table gets to the end of the topic by itself.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lsfs_proof::budget;
use parquet::file::reader::SerializedFileReader;
use parquet::record::reader::RowIter;
use parquet::record::{Field, Row, RowAccessor};
use proglog_partition::tier::Tier;
use proglog_table::{STATE_FILE, TableState};
use proglog_wire::batch::{Producer, each_verified};
use seekfs::View;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::clients::batch_of;
use super::compacted::TIERED;
use super::copying::{Instance, LANES};
use super::damage::records_in;
use super::machine::{Shared, ask};
use super::store::SimStore;
use super::transactions::write_inputs;
use super::{
    NODES, PARTITIONS, PATIENCE, TOPIC, TROUBLE, begin, heal, replace, run_seeds, run_with, supervise, tell,
    trouble,
};

/// Its snapshots expire while the test runs.
pub(super) const TABLE: [(&str, &str); 3] =
    [("table.enable", "true"), ("table.delay.ms", "0"), ("table.history.ms", "2000")];

/// Partition, offset and value.
type Rows = Vec<(usize, i64, String)>;
type Offsets = [i64; PARTITIONS as usize];

/// A consumer, which trims only what it has read, and a reader of the table.
#[derive(Default)]
struct Auditor {
    consumed: Rows,
    next: Offsets,
    trimmed: Offsets,
    /// Whether the table must keep the rows of deleted records.
    keeps_rows: bool,
    /// Where the table was when it was last read, and whether its types were final.
    cursors: Offsets,
    is_settled: bool,
    uuid: Option<String>,
    files: BTreeMap<Box<str>, Rows>,
    /// The sorted rows of each version, where the topic may have begun then, and its cursors.
    versions: BTreeMap<u64, (Rows, Offsets, Offsets)>,
}

/// A value has one field, or is no JSON.
fn record_of(row: &Row) -> (usize, i64, String) {
    let value = row.get_column_iter().skip(5).find_map(|(name, cell)| match cell {
        Field::Long(number) => Some(format!("{{\"{name}\":{number}}}")),
        Field::Double(number) => Some(format!("{{\"{}\":{number}}}", name.trim_end_matches("_2"))),
        Field::Bytes(raw) => Some(raw.as_utf8().unwrap().to_string()),
        _ => None,
    });
    (row.get_long(0).unwrap() as usize, row.get_long(1).unwrap(), value.unwrap())
}

pub(super) async fn rows_in(view: &View, path: &str) -> Vec<Row> {
    let file = view.file(path).unwrap();
    let bytes = file.read_whole(0..file.about().size).await.unwrap();
    RowIter::from_file_into(Box::new(SerializedFileReader::new(bytes).unwrap())).map(Result::unwrap).collect()
}

impl Auditor {
    /// Returns the start of the partition, if all of it is read.
    async fn consume(&mut self, world: &Shared, partition: usize) -> Option<i64> {
        let from = self.next[partition];
        let reading = ask(world, None, async move |node| {
            let topic = node.meta().read(|state| state.topic(TOPIC).cloned())?;
            let info = node.router().describe(&topic, partition as u32).await.ok()?;
            Some((
                info,
                node.partition(TOPIC, partition as i32)
                    .await
                    .ok()?
                    .fetch(from, 1 << 20, 1 << 20)
                    .await
                    .ok()?,
            ))
        });
        let (info, batches) = reading.await??;
        self.consumed
            .extend(records_in(&batches).into_iter().map(|(offset, value)| (partition, offset, value)));
        self.next[partition] =
            each_verified(&batches).last().map_or(from, |(header, _)| header.next_offset());
        (self.next[partition] == info.next_offset).then_some(info.start_offset)
    }

    async fn trim(&mut self, world: &Shared, partition: usize) {
        let most = if self.keeps_rows {
            self.cursors[partition].min(self.next[partition])
        } else {
            self.next[partition]
        };
        let before = world.borrow_mut().choices.below(most as u64 + 1) as i64;
        if !self.keeps_rows {
            self.trimmed[partition] = before.max(self.trimmed[partition]);
        }
        let _maybe =
            ask(world, None, async move |node| node.trim(TOPIC, partition as i32, before).await).await;
    }

    /// Reads the present version as a plain reader does.
    async fn read_table(&mut self, tier: &Arc<Tier>) -> Option<Rows> {
        let view = tier.present().await.unwrap()?;
        let state =
            tier.whole(&view, &format!("{TOPIC}/{STATE_FILE}"), TableState::decode).await.unwrap()?.unwrap();
        let mut rows = Rows::new();
        for file in view.tree().files_from("").filter(|file| file.path.contains("/data/")) {
            if !self.files.contains_key(&file.path) {
                self.files.insert(
                    file.path.clone(),
                    rows_in(&view, &file.path).await.iter().map(record_of).collect(),
                );
            }
            rows.extend_from_slice(&self.files[&file.path]);
        }
        rows.sort();
        assert_eq!(rows.len() as u64, state.current.total(|file| file.rows));
        let first_uuid = self.uuid.get_or_insert(state.uuid.clone());
        assert_eq!(*first_uuid, state.uuid, "the table has begun again without a reason");
        self.cursors = [0, 1].map(|at| state.current.cursors[at].next);
        self.is_settled = self.keeps_rows || !state.current.columns.is_outgrown();
        self.versions.entry(view.version().0).or_insert((rows.clone(), self.trimmed, self.cursors));
        Some(rows)
    }

    fn between(&self, from: Offsets, until: Offsets) -> Rows {
        let mut rows = Rows::from_iter(
            self.consumed.iter().filter(|(at, offset, _)| (from[*at]..until[*at]).contains(offset)).cloned(),
        );
        rows.sort();
        rows
    }

    async fn is_complete(&mut self, world: &Shared, tier: &Arc<Tier>) -> Option<bool> {
        let rows = self.read_table(tier).await?;
        let starts = [self.consume(world, 0).await?, self.consume(world, 1).await?];
        let starts = if self.keeps_rows { Offsets::default() } else { starts };
        Some(self.is_settled && rows == self.between(starts, self.next))
    }

    fn check_versions(&self) {
        for (version, (rows, trimmed, cursors)) in &self.versions {
            let possible = self.between(Offsets::default(), *cursors);
            assert_eq!(
                rows.windows(2).find(|pair| pair[0] == pair[1]),
                None,
                "version {version} has a record twice"
            );
            assert_eq!(
                rows.iter().find(|row| possible.binary_search(row).is_err()),
                None,
                "version {version} has too much"
            );
            assert_eq!(
                self.between(*trimmed, *cursors).iter().find(|row| rows.binary_search(row).is_err()),
                None,
                "version {version} lacks a record"
            );
        }
    }
}

/// JSON, now and then with a new field or a fraction.
async fn produce(world: Shared, until: Instant) {
    for number in (1..).take_while(|_| Instant::now() < until) {
        let fraction = if number % 37 == 0 { ".5" } else { "" };
        let batch = batch_of(
            (0..3).map(|at| format!("{{\"f{}\":{number}{at}{fraction}}}", number / 50)),
            Producer::NONE,
        );
        let _maybe = ask(&world, None, async move |node| {
            node.append_at_leader(TOPIC, number % PARTITIONS, batch).await
        })
        .await;
        sleep(Duration::from_millis(30)).await;
    }
}

/// A change of leader seldom leaves two writers at work, so here any node may be a second one.
pub(super) async fn rival(world: Shared, until: Instant) {
    while Instant::now() < until {
        let _maybe = ask(&world, None, async |node| node.tables().update_as_rival(TOPIC).await).await;
        sleep(Duration::from_millis(170)).await;
    }
}

async fn live(world: Shared, seed: u64) -> u64 {
    let store = SimStore::new(seed);
    world.borrow_mut().store = Some(Arc::clone(&store));
    world.borrow_mut().replica_wait = Duration::from_millis(seed % 5 * 400);
    let tiered = TIERED.into_iter().chain([("local.retention.bytes", "0")]).filter(|_| seed % 2 == 1);
    let keeps_rows = seed % 4 == 2;
    let table = TABLE.into_iter().chain([("table.retention.ms", if keeps_rows { "-1" } else { "-2" })]);
    begin(&world, &Vec::from_iter(tiered.chain(table))).await;
    write_inputs(&world).await;
    let (tier, quiet) = (store.observer_of("tables"), TROUBLE / 8);
    let end = Instant::now() + quiet + TROUBLE / 3;
    let mut clients = vec![
        spawn_local(Instance::new(&world, &Rc::default(), LANES[0], 0).run(end)),
        spawn_local(produce(Rc::clone(&world), end)),
    ];
    clients.extend(
        (world.borrow().machines.len() as u64 > NODES).then(|| spawn_local(replace(Rc::clone(&world)))),
    );
    clients.extend(seed.is_multiple_of(5).then(|| spawn_local(rival(Rc::clone(&world), end))));
    spawn_local(supervise(Rc::clone(&world)));
    let mut auditor = Auditor { keeps_rows, ..Auditor::default() };
    let audit = async {
        for turn in (0..).take_while(|_| Instant::now() < end) {
            sleep(Duration::from_millis(100)).await;
            auditor.read_table(&tier).await;
            if turn % 7 == 6 && !seed.is_multiple_of(3) {
                auditor.consume(&world, turn % 2).await;
                auditor.trim(&world, turn % 2).await;
            }
        }
    };
    tokio::join!(audit, async {
        sleep(quiet).await;
        trouble(&world, end).await;
    });
    heal(&world, clients).await;
    let healed = Instant::now();
    while auditor.is_complete(&world, &tier).await != Some(true) {
        if healed.elapsed() > PATIENCE {
            tell(&world).await;
            auditor.check_versions();
            panic!(
                "the table does not get to the end: {:?}",
                ask(&world, None, async |node| node.tables().list().await).await
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
    auditor.check_versions();
    eprintln!(
        "{} records, {} versions, {} files",
        auditor.consumed.len(),
        auditor.versions.len(),
        auditor.files.len()
    );
    auditor.consumed.len() as u64
}

#[test]
#[ignore = "slow"]
fn no_record_is_missing_or_twice() {
    run_seeds("sim::tables::no_record_is_missing_or_twice", budget("PROGLOG_SIM_SEEDS", 2, 100), |seed| {
        run_with(seed, NODES + u64::from(seed.is_multiple_of(7)), move |world| live(world, seed))
    });
}
