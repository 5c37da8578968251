//! Observers: those that code adds, good and bad ones, and the five of the configuration file under kills.

mod backups;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use proglog::api::{ObserverInfo, ObserverState, RecoverPartition};
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer, RecordHeader};
use proglog::client::{Client, FetchedRecord, ProducerOptions, Start};
use proglog::filter::Candidate;
use proglog::meta::{CommittedOffset, MetaCommand};
use proglog::observers::{
    Alerts, Backup, BackupReader, Cursor, Forward, LogEventPublisher, LogObserver, ObserverError,
    ObserverOptions, Progress,
};
use serde_json::{Value, json};

use super::command::{Serving, pipe, proglog, text};
use super::running::{Running, stop_all, until};
use super::secure::wait;

const TOPIC: &str = "events";

/// Adds up the numbers of records, unless its whim fails.
struct Sum<W>(u64, W);

impl<W: Fn(u64) -> Result<(), ObserverError>> LogObserver for Sum<W> {
    fn observe(&mut self, record: &Candidate<'_>, _: &mut Progress) -> Result<(), ObserverError> {
        let number = u64::from_le_bytes(record.headers[0].1.unwrap().try_into()?);
        self.0 += number;
        self.1(number)
    }

    fn state(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn report(&self) -> Value {
        self.0.into()
    }
}

fn add<W>(publisher: &LogEventPublisher, name: &str, options: ObserverOptions, whim: W)
where
    W: Fn(u64) -> Result<(), ObserverError> + Send + Sync + 'static,
{
    let whim = Arc::new(whim);
    let make = move |state: &[u8]| {
        let whim = Arc::clone(&whim);
        Ok(Sum(state.try_into().map_or(0, u64::from_le_bytes), move |number| whim(number)))
    };
    publisher.add(name, options, make).unwrap();
}

/// Appends records that have their numbers in a header and in their times. Every hundredth has the status 500.
async fn produce(server: &str, numbers: std::ops::Range<u64>) {
    let client = Client::connect(server).await.unwrap();
    let mut producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    for number in numbers {
        let (key, bytes) = (format!("user{}", number.trailing_zeros().min(5)), number.to_le_bytes());
        let value =
            json!({"status": if number % 100 == 0 { 500 } else { 200 }, "path": format!("/\"\n{number}")})
                .to_string();
        let headers = [RecordHeader { key: b"number", value: Some(&bytes) }];
        let value = (number % 100 != 7).then_some(value.as_bytes());
        producer
            .send(&NewRecord {
                timestamp: number as i64 * 10,
                key: Some(key.as_bytes()),
                value,
                headers: &headers,
            })
            .await
            .unwrap();
    }
    producer.flush().await.unwrap();
}

async fn is(publisher: &LogEventPublisher, name: &str, is_so: impl Fn(ObserverInfo) -> bool) {
    let begun = std::time::Instant::now();
    loop {
        let info = publisher.describe(name).await.unwrap();
        if is_so(info.clone()) {
            return;
        }
        assert!(begun.elapsed() < super::running::PATIENCE, "it stays {info:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn has_sum(publisher: &LogEventPublisher, name: &str, numbers: impl Iterator<Item = u64>) {
    let sum: u64 = numbers.sum();
    is(publisher, name, |info| {
        info.report == sum && info.lag == Some(0) && info.state == ObserverState::Running
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_record_counts_once_beside_observers_that_fail_panic_and_hang() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let (publisher, all) = (LogEventPublisher::new(running.node.clone()), || ObserverOptions::of(TOPIC));
    let (calls, (release, released)) = (AtomicU64::new(0), mpsc::channel::<()>());
    let (released, shown) = (Mutex::new(Some(released)), Arc::new(AtomicU64::new(0)));
    add(&publisher, "good", all(), |_| Ok(()));
    add(&publisher, "flaky", all(), move |_| match calls.fetch_add(1, Ordering::Relaxed) {
        300 => Err("not now".into()),
        700 => panic!("on purpose"),
        _ => Ok(()),
    });
    add(
        &publisher,
        "hanging",
        ObserverOptions { patience: Duration::from_secs(2), ..all() },
        move |number| {
            let first_time = released.lock().unwrap().take_if(|_| number == 500);
            first_time.map(|released| released.recv());
            Ok(())
        },
    );
    add(&publisher, "poisoned", all(), |number| if number == 20 { Err("never".into()) } else { Ok(()) });
    let counted = Arc::clone(&shown);
    add(&publisher, "slow", all(), move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(200));
        Ok(())
    });
    assert!(publisher.add("good", all(), |_| Backup { dir: "/".into() }.open()).is_err());
    assert!(publisher.add("../up", all(), |_| Backup { dir: "/".into() }.open()).is_err());
    is(&publisher, "good", |info| info.state == ObserverState::Waiting).await;

    produce(&running.address(), 0..1000).await;
    for name in ["good", "flaky", "hanging"] {
        has_sum(&publisher, name, 0..1000).await;
    }
    assert_eq!(publisher.describe("flaky").await.unwrap().restarts, 2);
    // What hung comes back, and must not save what it has.
    drop(release);
    // It does not repeat the records before that one for ever.
    is(&publisher, "poisoned", |info| info.offsets == [20] && info.state == ObserverState::Failing).await;
    let reason = publisher.describe("poisoned").await.unwrap().reason.unwrap();
    assert_eq!(reason, "at offset 20 of partition 0: never");
    publisher.replay("poisoned", Start::Offset(21)).await.unwrap();
    has_sum(&publisher, "poisoned", 21..1000).await;

    is(&publisher, "slow", |info| info.observed > 0 && info.lag > Some(0) && info.restarts == 0).await;
    publisher.remove("slow").await.unwrap();
    let shown_then = shown.load(Ordering::Relaxed);
    assert!(publisher.remove("slow").await.is_err());

    produce(&running.address(), 1000..1100).await;
    has_sum(&publisher, "hanging", 0..1100).await;
    publisher.stop().await;
    assert!(shown.load(Ordering::Relaxed) == shown_then && !dir.path().join("observers/slow").exists());
    running.stop().await;

    let running = Running::start(dir.path()).await;
    let publisher = LogEventPublisher::new(running.node.clone());
    produce(&running.address(), 1100..1200).await;
    add(&publisher, "hanging", ObserverOptions { from: Start::End, ..all() }, |_| Ok(()));
    has_sum(&publisher, "hanging", 0..1200).await;
    publisher.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_begins_where_it_is_told_and_follows_its_topic() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let (publisher, all, server) =
        (LogEventPublisher::new(running.node.clone()), || ObserverOptions::of(TOPIC), running.address());
    add(&publisher, "early", ObserverOptions { from: Start::End, ..all() }, |_| Ok(()));
    is(&publisher, "early", |info| info.state == ObserverState::Waiting).await;
    produce(&server, 0..100).await;
    add(&publisher, "timed", ObserverOptions { from: Start::Time(595), ..all() }, |_| Ok(()));
    add(&publisher, "hasty", ObserverOptions { max_lag: Some(10), ..all() }, |_| Ok(()));
    let backup = Backup { dir: dir.path().join("backup") };
    publisher.add("backup", all(), move |_| backup.open()).unwrap();
    let forward = Forward { server: server.clone(), ..Forward::default() };
    publisher.add("circle", all(), move |_| forward.open()).unwrap();
    has_sum(&publisher, "early", 0..100).await;
    has_sum(&publisher, "timed", 60..100).await;
    has_sum(&publisher, "hasty", 90..100).await;
    assert_eq!(publisher.describe("hasty").await.unwrap().skipped, 90);
    is(&publisher, "circle", |info| info.reason.is_some_and(|reason| reason.contains("is this cluster")))
        .await;

    is(&publisher, "backup", |info| info.offsets == [100]).await;
    publisher.replay("backup", Start::Beginning).await.unwrap();
    running.node.add_partitions(TOPIC, 3, false).await.unwrap();
    produce(&server, 100..200).await;
    publisher.replay("timed", Start::Time(1500)).await.unwrap();
    has_sum(&publisher, "early", 0..200).await;
    has_sum(&publisher, "timed", 150..200).await;
    is(&publisher, "backup", |info| info.lag == Some(0)).await;

    running.node.delete_topic(TOPIC).await.unwrap();
    produce(&server, 200..210).await;
    has_sum(&publisher, "early", 0..210).await;
    is(&publisher, "backup", |info| info.reason.is_some_and(|reason| reason.contains("of a deleted one")))
        .await;
    let (mut backup, mut records) = (BackupReader::open(&dir.path().join("backup")).unwrap().unwrap(), 0);
    while let Some((_, batch)) = backup.next_batch().unwrap() {
        records += batch.header().record_count;
    }
    assert_eq!((backup.partitions(), records), (3, 200));
    publisher.stop().await;

    // In another cluster, the topic has the id that the backup knows.
    let other = Running::start(&dir.path().join("other")).await;
    let (publisher, backup) =
        (LogEventPublisher::new(other.node.clone()), Backup { dir: dir.path().join("backup") });
    produce(&other.address(), 0..10).await;
    publisher.add("backup", all(), move |_| backup.open()).unwrap();
    for _ in 0..2 {
        publisher.replay("backup", Start::Beginning).await.unwrap();
    }
    is(&publisher, "backup", |info| info.reason.is_some_and(|reason| reason.contains("of another topic")))
        .await;
    publisher.stop().await;
}

/// A cursor, and the offsets of the records since the last replay.
type Store = Arc<Mutex<(Cursor, Vec<i64>)>>;

struct Storing(Store);

impl LogObserver for Storing {
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError> {
        let (cursor, offsets) = &mut *self.0.lock().unwrap();
        if cursor.replays() != progress.cursor().replays() {
            offsets.clear();
        }
        offsets.push(record.offset);
        cursor.clone_from(progress.cursor());
        Ok(())
    }

    fn cursor(&self) -> Option<Cursor> {
        Some(self.0.lock().unwrap().0.clone())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_whose_store_is_put_back_to_before_a_replay_misses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (running, store) = (run(dir.path(), 0, 0..10).await, Store::default());
    let observe_until = async |next: i64| {
        let (publisher, store) = (LogEventPublisher::new(running.node.clone()), Arc::clone(&store));
        publisher.add("own", ObserverOptions::of(TOPIC), move |_| Ok(Storing(Arc::clone(&store)))).unwrap();
        is(&publisher, "own", |info| info.offsets == [next]).await;
        publisher
    };
    let publisher = observe_until(10).await;
    let older = store.lock().unwrap().clone();
    publisher.replay("own", Start::Offset(5)).await.unwrap();
    produce(&running.address(), 10..20).await;
    is(&publisher, "own", |info| info.offsets == [20]).await;
    publisher.stop().await;

    for (is_put_back, first, next) in [(false, 5, 21), (true, 0, 22)] {
        if is_put_back {
            store.lock().unwrap().clone_from(&older);
        }
        produce(&running.address(), next as u64 - 1..next as u64).await;
        observe_until(next).await.stop().await;
        assert_eq!(store.lock().unwrap().1, Vec::from_iter(first..next));
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_reads_partitions_of_other_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = super::cluster::start(dir.path(), 3).await;
    nodes[0]
        .node
        .create_topic(TOPIC, 6, vec![("replication.factor".into(), "1".into())], false)
        .await
        .unwrap();
    let publisher = LogEventPublisher::new(nodes[2].node.clone());
    add(&publisher, "all", ObserverOptions::of(TOPIC), |_| Ok(()));
    produce(&nodes[0].address(), 0..1000).await;
    has_sum(&publisher, "all", 0..1000).await;
    publisher.stop().await;
    stop_all(nodes).await;
}

#[derive(Default)]
struct Probe {
    is_armed: AtomicBool,
    is_at_end: AtomicBool,
    report: Mutex<Value>,
}

/// Flushes an observer only once the probe is armed, so that its silence begins then.
struct Probed<O>(O, Arc<Probe>);

impl<O: LogObserver> LogObserver for Probed<O> {
    fn observe(&mut self, _: &Candidate<'_>, _: &mut Progress) -> Result<(), ObserverError> {
        Ok(())
    }

    fn flush(&mut self, progress: &mut Progress) -> Result<(), ObserverError> {
        let Probed(observer, probe) = self;
        if probe.is_armed.load(Ordering::SeqCst) {
            observer.flush(progress)?;
        }
        *probe.report.lock().unwrap() = observer.report();
        probe.is_at_end.store(progress.is_at_end(), Ordering::SeqCst);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_without_a_quorum_reports_that_instead_of_a_silence() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = super::cluster::start(dir.path(), 3).await;
    let last = nodes.remove(0);
    last.node.create_topic(TOPIC, 1, vec![("retention.ms".into(), "-1".into())], false).await.unwrap();
    produce(&last.address(), 0..1).await;
    let alerts: Alerts =
        serde_json::from_str(r#"{"rules": [{"name": "quiet", "silent-for": "100ms"}]}"#).unwrap();
    let (publisher, probe) = (LogEventPublisher::new(last.node.clone()), Arc::new(Probe::default()));
    let shared = Arc::clone(&probe);
    publisher
        .add("pager", ObserverOptions::of(TOPIC), move |state| {
            Ok(Probed(alerts.open(state)?, Arc::clone(&shared)))
        })
        .unwrap();
    is(&publisher, "pager", |_| probe.is_at_end.load(Ordering::SeqCst)).await;
    stop_all(nodes).await;
    probe.is_armed.store(true, Ordering::SeqCst);
    is(&publisher, "pager", |info| {
        info.state == ObserverState::Waiting
            && info.reason.is_some_and(|reason| reason.contains("cannot tell"))
    })
    .await;
    assert_eq!(probe.report.lock().unwrap()["rules"]["quiet"]["raised"], 0);
    publisher.stop().await;
    last.stop().await;
}

/// Takes alerts. It never answers the second call, and refuses the fourth.
fn webhook() -> (String, Arc<Mutex<Vec<Value>>>) {
    let (listener, taken) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Vec<Value>>>::default());
    let (url, alerts) = (format!("http://{}/secret", listener.local_addr().unwrap()), Arc::clone(&taken));
    std::thread::spawn(move || {
        let mut hanging = Vec::new();
        for (call, stream) in listener.incoming().map(Result::unwrap).enumerate() {
            let mut input = BufReader::new(&stream);
            let head: Vec<String> =
                input.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
            let length = header("content-length: ").map_or(0, |length| length.parse().unwrap());
            // Its sender may have been killed.
            let Ok(alert) = serde_json::from_reader::<_, Value>(input.take(length)) else { continue };
            assert_eq!(alert["id"].as_str(), header("idempotency-key: "));
            match call {
                1 => hanging.push(stream),
                3 => drop(
                    (&stream).write_all(b"HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n"),
                ),
                _ => {
                    taken.lock().unwrap().push(alert);
                    drop((&stream).write_all(b"HTTP/1.1 204 No Content\r\n\r\n"));
                }
            }
        }
    });
    (url, alerts)
}

fn serve(dir: &Path) -> Serving {
    let mut command =
        proglog(&["serve", "--config-file", "config.toml", "--data-dir", "data", "--rpc-port", "0"]);
    Serving::spawn(command.current_dir(dir).env("NO_PROXY", "127.0.0.1"))
}

fn describe(serving: &Serving, name: &str) -> ObserverInfo {
    serde_json::from_str(&serving.call(&format!("observer describe {name} --json"), "")).unwrap()
}

/// The records of each partition.
async fn records_of(server: &str, topic: &str) -> BTreeMap<i32, Vec<FetchedRecord>> {
    let mut consumer =
        Client::connect(server).await.unwrap().consumer(topic, Start::Beginning).await.unwrap();
    let (ends, mut records) = (consumer.ends().await.unwrap(), BTreeMap::<_, Vec<_>>::new());
    while *consumer.positions() != ends {
        consumer
            .fetch()
            .await
            .unwrap()
            .each(|record| records.entry(record.partition).or_default().push(record))
            .unwrap();
    }
    records
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_five_kinds_are_exact_after_kills() {
    const RECORDS: u64 = 12_000;
    let (dir, (url, alerts)) = (tempfile::tempdir().unwrap(), webhook());
    let other = Serving::start(&dir.path().join("other"), 0);
    other.call("topic create copy --partitions 3", "");
    let config = format!(
        r#"[observers]
        traffic = {{ kind = "analytics", topic = "events", window = "1m", top = 2 }}
        paths = {{ kind = "metrics", topic = "events", by = "path", max-series = 3 }}
        not-here = {{ kind = "analytics", topic = "events", node = "another" }}
        safe = {{ kind = "backup", topic = "events", dir = "backup" }}
        far = {{ kind = "forward", topic = "events", server = "{}", to-topic = "copy" }}
        [observers.pager]
        kind = "alerts"
        topic = "events"
        webhook = "{url}"
        timeout = "1s"
        rules = [{{ name = "error", match = "status >= 500" }}, {{ name = "rush", more-than = 2000, within = "30s" }}]"#,
        other.server
    );
    fs::write(dir.path().join("config.toml"), config).unwrap();
    let mut serving = serve(dir.path());
    serving.call(&format!("topic create {TOPIC} -p 3 -c max.message.bytes=20000000"), "");
    for first in (0..RECORDS).step_by(2000) {
        produce(&serving.server, first..first + 1000).await;
        wait("a save", || describe(&serving, "traffic").observed > first);
        let before = alerts.lock().unwrap().len();
        produce(&serving.server, first + 1000..first + 2000).await;
        // In the middle of their work.
        until("an alert comes", async || alerts.lock().unwrap().len() > before + first as usize / 2000).await;
        drop(serving);
        serving = serve(dir.path());
    }
    for name in ["traffic", "paths", "safe", "far", "pager"] {
        wait(name, || {
            describe(&serving, name).lag == Some(0)
                && describe(&serving, name).state == ObserverState::Running
        });
    }

    let (traffic, source) = (describe(&serving, "traffic"), records_of(&serving.server, TOPIC).await);
    assert_eq!((traffic.observed, &traffic.report["records"]), (RECORDS, &json!(RECORDS)));
    let second = &traffic.report["windows"][1];
    assert_eq!((&second["start_ms"], &second["records_per_second"]), (&json!(60_000), &json!(100.0)));
    assert_eq!(second["top"], json!([{"value": "user0", "count": 3000}, {"value": "user1", "count": 1500}]));

    let page = serving.metrics();
    let series: Vec<_> =
        page.lines().filter(|line| line.starts_with("proglog_observer_counted_records_total")).collect();
    let counts = series.iter().map(|line| line.rsplit_once("\"} ").expect(line).1.parse::<u64>().unwrap());
    assert_eq!((series.len(), counts.sum::<u64>()), (5, RECORDS), "{series:?}");
    assert!(
        series[0].contains(r#"value="/\""#)
            && page.contains("proglog_observer_lag_records{observer=\"far\"} 0"),
        "{page}"
    );

    let by_id: BTreeMap<_, _> =
        alerts.lock().unwrap().iter().map(|alert| (alert["id"].to_string(), alert.clone())).collect();
    let times_of = |rule: &str, width: u64| {
        let of_rule = by_id.values().filter(|alert| alert["rule"] == rule);
        let mut times: Vec<u64> =
            of_rule.map(|alert| alert["record"]["time_ms"].as_u64().unwrap() / width).collect();
        times.sort_unstable();
        times
    };
    assert_eq!((times_of("error", 1000), times_of("rush", 30_000)), ((0..120).collect(), (0..4).collect()));
    assert!(alerts.lock().unwrap().len() <= by_id.len() + 7, "only what was on its way comes again");

    // What was on its way at a kill is there again, in the same order.
    let mut copy = records_of(&other.server, "copy").await;
    for records in copy.values_mut() {
        let mut seen = BTreeSet::new();
        records.retain(|record| seen.insert(record.timestamp));
        (0..).zip(records).for_each(|(offset, record)| record.offset = offset);
    }
    assert!(copy == source);

    assert_eq!(describe(&serving, "safe").report["records"], RECORDS);
    assert_eq!(
        describe(&serving, "pager").report["rules"]["error"]["unfit"],
        RECORDS / 100,
        "those without a value"
    );
    let backup = dir.path().join("backup");
    pipe(&["import", backup.to_str().unwrap(), "restored", "--server", &other.server], b"");
    assert!(records_of(&other.server, "restored").await == source);
    assert!(other.call("topic describe restored --json", "").contains("20000000"));
    assert!(lsfs::verify(&lsfs::Env::default(), &backup, |_| {}).unwrap().damage.is_empty());

    serving.call("observer replay traffic --from -1", "");
    wait("the replay", || describe(&serving, "traffic").report["records"] == source.len());
    let mut beyond = proglog(&["observer", "replay", "traffic", "--from", "99999999"]);
    beyond.args(["--server", &serving.server]).env("PROGLOG_CLAMP_OFFSETS", "true");
    assert!(beyond.output().unwrap().status.success());
    serving.call("observer remove paths", "");
    let list = serving.call("observer list", "");
    assert!(
        list.contains("pager")
            && !list.contains("paths")
            && !list.contains("not-here")
            && !list.contains("secret"),
        "{list}"
    );
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn alerts_tell_of_silence_of_floods_and_of_rules_that_do_not_end() {
    let dir = tempfile::tempdir().unwrap();
    let config = r#"[observers.pager]
        kind = "alerts"
        topic = "default"
        command = ["sh", "-c", "test -e hung || { touch hung; sleep 100; }; cat >> alerts"]
        timeout = "1s"
        rules = [
            { name = "quiet", match = "beat", silent-for = "500ms" },
            { name = "flood", match = "noise", max-per-minute = 3 },
            { name = "endless", match = "value.list.all(a, value.list.all(b, value.list.all(c, a + b + c >= 0)))" },
        ]"#;
    fs::write(dir.path().join("config.toml"), config).unwrap();
    let serving = serve(dir.path());
    let of = |rule: &str| -> Vec<Value> {
        let lines = fs::read_to_string(dir.path().join("alerts")).unwrap_or_default();
        lines
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter(|alert| alert["rule"] == rule)
            .collect()
    };
    wait("the first silence", || of("quiet").len() == 1);
    let long = format!("{}\n", json!({"list": vec![1; 5000]}));
    let lines = format!("beat\n{}{}", "noise\n".repeat(1000), long.repeat(500));
    pipe(&["produce", "--server", &serving.server], lines.as_bytes());
    wait("the second silence", || of("quiet").len() == 2 && describe(&serving, "pager").lag == Some(0));
    // The records may be of two minutes.
    let (flood, pager) = (of("flood").len(), describe(&serving, "pager"));
    assert!(
        (3..=6).contains(&flood) && pager.report["rules"]["flood"]["suppressed"] == 1000 - flood,
        "{pager:?}"
    );
    assert!(of("endless").len() == 3 && of("endless")[2]["text"].as_str().unwrap().contains("for a minute"));
    assert!(of("quiet")[0]["id"] != of("quiet")[1]["id"] && pager.restarts >= 1);
}

#[test]
fn wrong_observers_are_refused_before_the_start() {
    let dir = tempfile::tempdir().unwrap();
    for (settings, hint) in [
        ("kind = 'alert'", "there is no kind \"alert\""),
        ("kind = 'analytics', windw = '1m'", "unknown field `windw`"),
        ("kind = 'analytics', window = '0s'", "no length of time"),
        ("kind = 'analytics', from = 'soon'", "expected beginning, end"),
        ("kind = 'backup', dir = 'b', max-lag = 1", "must not skip"),
        ("kind = 'backup', dir = '~/b'", "only a shell knows"),
        ("kind = 'forward', server = 'http://a:1'", "no URL"),
        ("kind = 'analytics', form = 'end'", "`from`"),
        ("kind = 'metrics'", "missing field `by`"),
        ("kind = 'alerts', rules = [{ name = 'a', match = 'status >' }]", "the filter is wrong"),
        ("kind = 'alerts', rules = [{ name = 'a' }, { name = 'a' }]", "rule a is there twice"),
        ("kind = 'alerts', rules = [], webhook = 'ftp://secret'", "begins with http"),
        ("kind = 'alerts', rules = [], command = []", "needs a program"),
        ("kind = 'forward', server = 'a:1', token-file = 'none'", "could not read none"),
    ] {
        fs::write(dir.path().join("config.toml"), format!("observers.one = {{ topic = 't', {settings} }}"))
            .unwrap();
        let ended = proglog(&["serve", "--config-file", "config.toml", "--rpc-port", "0"])
            .current_dir(&dir)
            .output()
            .unwrap();
        let said = text(&ended.stderr);
        assert!(
            ended.status.code() == Some(2) && said.contains("observer one") && said.contains(hint),
            "{settings}: {said}"
        );
    }
    assert!(!dir.path().join("proglog-data").exists());
}

/// Starts a node `idle_starts` times for nothing but a leader epoch, and once more for these records.
async fn run(dir: &Path, idle_starts: usize, numbers: std::ops::Range<u64>) -> Running {
    for _ in 0..idle_starts {
        let running = Running::start(dir).await;
        let topic = running.node.meta().read(|state| state.topic(TOPIC).unwrap().clone());
        until("a leader", async || running.node.router().describe(&topic, 0).await.is_ok()).await;
        running.stop().await;
    }
    let running = Running::start(dir).await;
    produce(&running.address(), numbers).await;
    running
}

fn start_backup(running: &Running, dir: &Path, from: Start) -> Arc<LogEventPublisher> {
    let (publisher, backup) =
        (LogEventPublisher::new(running.node.clone()), Backup { dir: dir.join("backup") });
    let options = ObserverOptions { from, ..ObserverOptions::of(TOPIC) };
    publisher.add("backup", options, move |_| backup.open()).unwrap();
    publisher
}

/// Adds an observer that appends an alert for each record to the file `alerts`.
fn add_pager(publisher: &LogEventPublisher, dir: &Path) {
    let command = json!(["sh", "-c", "cat >> \"$0\"", dir.join("alerts")]);
    let alerts: Alerts =
        serde_json::from_value(json!({"command": command, "rules": [{"name": "any"}]})).unwrap();
    publisher.add("pager", ObserverOptions::of(TOPIC), move |state| alerts.open(state)).unwrap();
}

/// The ids of its alerts, once it has sent so many.
async fn alert_ids(dir: &Path, count: usize) -> Vec<String> {
    let read = || fs::read_to_string(dir.join("alerts")).unwrap_or_default();
    until("the alerts", async || read().matches('\n').count() >= count).await;
    let id = |line: &str| line.parse::<Value>().unwrap()["id"].as_str().unwrap().to_string();
    read().lines().map(id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alert_has_an_id_of_its_own_after_each_restore_and_keeps_it_in_a_replay() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = ["first", "second", "third"].map(|name| dir.path().join(name));
    let alert = async |data: &Path, numbers: std::ops::Range<u64>, count: usize| {
        let running = run(data, 0, numbers).await;
        let publisher = LogEventPublisher::new(running.node.clone());
        add_pager(&publisher, dir.path());
        (alert_ids(dir.path(), count).await, publisher, running)
    };
    let stop = async |(_, publisher, running): (Vec<String>, Arc<LogEventPublisher>, Running)| {
        publisher.stop().await;
        running.stop().await;
    };
    stop(alert(&first, 0..1, 1).await).await;
    for restored in [&second, &third] {
        super::golden::copy(&first, restored);
    }
    stop(alert(&first, 1..2, 2).await).await;
    stop(alert(&second, 2..3, 3).await).await;
    let (ids, publisher, running) = alert(&third, 3..4, 4).await;
    assert!(ids[0].ends_with("-0-0") && ids[1].ends_with("-0-1"), "{ids:?}");
    assert_eq!(BTreeSet::from_iter(&ids).len(), 4, "{ids:?}");
    publisher.replay("pager", Start::Beginning).await.unwrap();
    assert_eq!(alert_ids(dir.path(), 6).await[4..], [ids[0].as_str(), &ids[3]]);
    stop((ids, publisher, running)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_get_the_records_that_reuse_offsets_after_cluster_recover() {
    for written in [5, 30] {
        let dir = tempfile::tempdir().unwrap();
        let observe = |running: &Running| {
            let publisher = start_backup(running, dir.path(), Start::Beginning);
            add_pager(&publisher, dir.path());
            publisher
        };
        let mut nodes = super::cluster::start(dir.path(), 3).await;
        let addresses: Vec<String> = nodes.iter().map(|running| running.nodes_address.clone()).collect();
        nodes[0]
            .node
            .create_topic(TOPIC, 1, vec![("retention.ms".into(), "-1".into())], false)
            .await
            .unwrap();
        produce(&nodes[0].address(), 0..10).await;
        let lagging = nodes.pop().unwrap();
        let has_ten = || {
            let id = lagging.node.meta().read(|state| Some(state.topic(TOPIC)?.id))?;
            Some(lagging.node.replicas().partition_of(id, 0).ok()?.next_offset() == 10)
        };
        until("the third replica", async || has_ten() == Some(true)).await;
        lagging.stop().await;
        produce(&nodes[0].address(), 10..20).await;
        let publisher = observe(&nodes[0]);
        is(&publisher, "backup", |info| info.offsets == [20]).await;
        is(&publisher, "pager", |info| info.offsets == [20]).await;
        publisher.stop().await;
        stop_all(nodes).await;

        // The two that had the last records lose them, and what they had acknowledged of all but the metadata log.
        for data in ["1", "2"].map(|number| dir.path().join(number)) {
            fs::remove_dir_all(data.join("topics")).unwrap();
            fs::remove_dir_all(data.join("promises/saved")).unwrap();
            let pages = fs::read_dir(data.join("promises")).unwrap().map(|page| page.unwrap().path());
            pages.filter(|page| !page.ends_with("0.page")).for_each(|page| fs::remove_file(page).unwrap());
        }
        let restarts = (1..).zip(&addresses).map(async |(number, address): (u32, _)| {
            let data = dir.path().join(number.to_string());
            Running::join_at(address, &data, &format!("n{number}"), &[]).await.unwrap()
        });
        let nodes = futures_util::future::join_all(restarts).await;
        let publisher = observe(&nodes[0]);
        let mut recover = RecoverPartition::default();
        (recover.topic, recover.apply) = (TOPIC.to_string(), true);
        let admin = nodes[0].node.admin();
        until("the recovery", async || admin.recover_partition(recover.clone()).await.is_ok()).await;
        produce(&nodes[0].address(), 20..20 + written).await;
        is(&publisher, "backup", |info| {
            info.offsets == [10 + written as i64] && info.report["records"] == 20 + written
        })
        .await;
        let count = 20 + written as usize;
        let ids = alert_ids(dir.path(), count).await;
        assert_eq!(BTreeSet::from_iter(&ids).len(), count, "{ids:?}");
        assert!(written < 30 || ids[count - 1].ends_with("-0-39"), "{ids:?}");
        publisher.replay("pager", Start::Beginning).await.unwrap();
        let again = alert_ids(dir.path(), 2 * count - 10).await;
        assert_eq!(again[count..], [&ids[..10], &ids[20..]].concat());
        publisher.stop().await;
        stop_all(nodes).await;
    }
}

#[test]
fn a_stop_kills_the_command_of_an_alert_and_the_next_start_sends_it_again() {
    let dir = tempfile::tempdir().unwrap();
    let config = r#"[observers.pager]
        kind = "alerts"
        topic = "default"
        command = ["sh", "-c", "test -e pid || { echo $$ > pid; exec sleep 300; }; cat >> alerts"]
        timeout = "5m"
        patience = "10m"
        rules = [{ name = "any" }]"#;
    fs::write(dir.path().join("config.toml"), config).unwrap();
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
    let serving = serve(dir.path());
    serving.call("produce", "one\n");
    wait("the command", || read("pid").ends_with('\n'));
    let pid = rustix::process::Pid::from_raw(read("pid").trim().parse().unwrap()).unwrap();
    assert_eq!(serving.stop(), Some(0));
    wait("its end", || rustix::process::test_kill_process(pid).is_err());
    let _serving = serve(dir.path());
    wait("the alert", || read("alerts").contains("pager/any/"));
}

#[test]
fn the_command_of_an_alert_and_its_children_end_with_a_node_that_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let config = r#"[observers.pager]
        kind = "alerts"
        topic = "default"
        command = ["sh", "-c", "read alert; sleep 100 & echo $$ $! > pids; wait"]
        timeout = "5m"
        patience = "10m"
        rules = [{ name = "any" }]"#;
    fs::write(dir.path().join("config.toml"), config).unwrap();
    let pids = || fs::read_to_string(dir.path().join("pids")).unwrap_or_default();
    let serving = serve(dir.path());
    serving.call("produce", "one\n");
    wait("the command", || pids().ends_with('\n'));
    drop(serving);
    for pid in pids().split_whitespace() {
        // An orphan stays a zombie where the first process reaps none.
        let stat = || fs::read_to_string(format!("/proc/{pid}/stat"));
        wait("its end", || stat().ok().is_none_or(|stat| stat.contains(") Z ")));
    }
}
