//! What a server says of itself: to Prometheus, in `top` and in its log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Instant;

use lsfs_proof::python;
use proglog::api::ClusterFigures;
use proglog::client::ShareConsumer;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{append_when_led, ready};
use super::command::{Serving, pipe, proglog};
use super::connections::{fetch, produce};
use super::foreign::{compile_stubs, run, sources};
use super::kafka::transactions::Transactional;
use super::running::{PATIENCE, Running};
use super::secure::{ROOT, Site, TLS, wait};

const DOCUMENT: &str = include_str!("../../../../docs/metrics.md");
const DASHBOARD: &str = include_str!("../../../../deploy/grafana/proglog.json");
const ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yml");
/// A name that clears a screen, begins a line and ends a label; and what is shown of it.
const HOSTILE: &str = "evil\x1b[2J\n\u{9b}\"}\\<b>";
const HARMLESS: &str = "evil�[2J��\"}\\<b>";

/// What moves only on a server with TLS and rules, each with the values of its labels.
const OF_SECURITY: [(&str, &[&str]); 6] = [
    ("proglog_acl_decisions_total", &["allowed"]),
    ("proglog_acl_decisions_total", &["denied"]),
    ("proglog_authentication_failures_total", &[]),
    ("proglog_reload_failures_total", &[]),
    ("proglog_tls_handshake_failures_total", &["clients"]),
    ("proglog_tls_certificate_expiry_seconds", &["clients"]),
];

/// The metrics of the document, each with its type and labels.
fn listed() -> BTreeMap<&'static str, (&'static str, BTreeSet<&'static str>)> {
    let row = |line: &'static str| match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
        [_, name, kind @ ("counter" | "gauge" | "histogram"), labels, ..] => {
            Some((name.trim_matches('`'), (kind, labels.split_terminator(", ").collect())))
        }
        _ => None,
    };
    DOCUMENT.lines().filter_map(row).collect()
}

#[derive(Debug, Deserialize)]
struct Metric {
    kind: String,
    samples: Vec<(BTreeMap<String, String>, f64)>,
}

/// Scrapes a node, and compares each page with the document.
struct Prometheus {
    python: PathBuf,
    server: String,
    pages: Vec<BTreeMap<String, Metric>>,
}

impl Prometheus {
    fn read(&self, query: &str) -> BTreeMap<String, Metric> {
        let url = format!("http://{}/metrics{query}", self.server);
        serde_json::from_str(&run(lsfs_proof::command(&self.python)
            .arg(sources().join("scrape.py"))
            .arg(url)))
        .unwrap()
    }

    fn scrape(&mut self) {
        let (page, listed) = (self.read("?by=partition"), listed());
        assert!(page.keys().eq(listed.keys()), "{:?}", page.keys());
        for (metric, (name, (kind, labels))) in page.values().zip(listed) {
            assert_eq!(metric.kind, kind, "{name}");
            assert!(metric.samples.iter().all(|(found, _)| found.keys().eq(&labels)), "{name}: {metric:?}");
        }
        self.pages.push(page);
    }

    /// The sum of the last samples that have these values of labels.
    fn sum(&self, name: &str, values: &[&str]) -> f64 {
        self.pages.last().unwrap()[name].sum(values)
    }

    fn until(&mut self, name: &str, values: &[&str], is_so: impl Fn(f64) -> bool) {
        let begun = Instant::now();
        self.scrape();
        while !is_so(self.sum(name, values)) {
            assert!(begun.elapsed() < PATIENCE, "{name} {values:?} stays {}", self.sum(name, values));
            self.scrape();
        }
    }
}

impl Metric {
    fn sum(&self, values: &[&str]) -> f64 {
        let has_all =
            |labels: &BTreeMap<_, String>| values.iter().all(|one| labels.values().any(|found| found == one));
        self.samples.iter().filter(|(labels, _)| has_all(labels)).map(|(_, value)| value).sum()
    }
}

fn send(server: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(server).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

/// Commits an offset of the topic `orders`, with a secret in the query and in a header.
fn commit(server: &str, group: &str, offset: i64) {
    let group: String = group.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let body = json!({"offsets": [{"topic": "orders", "partition": 0, "offset": offset}]}).to_string();
    let request = format!(
        "PATCH /v1/groups/{group}?secret HTTP/1.0\r\nCookie: secret\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let answer = std::io::read_to_string(send(server, request.as_bytes())).unwrap();
    assert!(answer.contains(" 200 OK"), "{answer}");
}

#[test]
fn the_dashboard_and_the_alerts_name_only_metrics_of_the_list() {
    let listed = listed();
    serde_json::from_str::<Value>(DASHBOARD).unwrap();
    for text in [DASHBOARD, ALERTS, DOCUMENT] {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let names: Vec<_> =
            words.filter(|word| word.starts_with("proglog_") || word.starts_with("process_")).collect();
        assert!(names.len() > 20);
        for name in names {
            let (kind, _) = listed.get(name.trim_end_matches("_bucket")).expect(name);
            assert!(!name.ends_with("_bucket") || *kind == "histogram", "{name}");
        }
    }
}

#[test]
fn failed_requests_are_counted_by_their_error() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    let server = &serving.server;
    let get = |path: &str| {
        std::io::read_to_string(send(server, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())).unwrap()
    };
    pipe(&["produce", "--server", server, "orders"], b"a\n");
    for request in
        [produce(b"absent", b""), produce(b"absent", b""), fetch(b"absent", 0), fetch(b"orders", 0)]
    {
        send(server, &request).read_exact(&mut [0; 4]).unwrap();
    }
    get("/v1/topics/absent");
    let page = get("/metrics");
    let failures: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("proglog_request_failures_total"))
        // A new topic's first batch can arrive before its leader is elected.
        .filter(|line| !line.contains("NOT_LEADER_OR_FOLLOWER"))
        .collect();
    let expected = [
        r#"{door="kafka",kind="produce",error="UNKNOWN_TOPIC_OR_PARTITION"} 2"#,
        r#"{door="kafka",kind="consume",error="UNKNOWN_TOPIC_OR_PARTITION"} 1"#,
        r#"{door="http",kind="other",error="404"} 1"#,
    ];
    assert_eq!(failures, expected);
    assert!(page.contains(concat!("proglog_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1\n")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn every_metric_of_the_list_is_there_and_moves() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = vec![Running::join(&dir.path().join("1"), "n1", &[]).await];
    let (node, server, first) = (nodes[0].node.clone(), nodes[0].address(), nodes[0].nodes_address.clone());
    let mut seen = Prometheus { python, server: server.clone(), pages: Vec::new() };
    seen.until("proglog_elections_total", &[], |won| won == 2.0);
    let by_default = listed().into_keys().filter(|name| !name.starts_with("proglog_partition_"));
    assert!(seen.read("").keys().eq(by_default));

    pipe(&["produce", "--server", &server, "orders"], b"a\nb\nc\nd\n");
    pipe(&["consume", "--server", &server, "orders"], b"");
    node.trim("orders", 0, 1).await.unwrap();
    commit(&server, HOSTILE, 2);
    commit(&server, "before the start", i64::MIN);
    commit(&server, "past the end", i64::MAX);
    seen.scrape();
    assert_eq!(seen.sum("proglog_produced_records_total", &[]), 4.0);
    assert!(seen.sum("proglog_requests_total", &["kafka", "produce"]) > 0.0);
    assert!(seen.sum("proglog_sent_bytes_total", &["kafka"]) > seen.sum("proglog_produced_bytes_total", &[]));
    for (group, lag) in [(HARMLESS, 2.0), ("before the start", 3.0), ("past the end", 0.0)] {
        assert_eq!(seen.sum("proglog_group_lag_records", &[group]), lag, "{group}");
    }

    pipe(&["group", "settings", "jobs", "--server", &server, "-c", "share.auto.offset.reset=earliest"], b"");
    let mut worker = ShareConsumer::join(nodes[0].client().await, "jobs", &["orders"], false).await.unwrap();
    while worker.fetch(2).await.unwrap().take().is_empty() {}
    seen.until("proglog_share_in_flight_records", &["jobs"], |locked| locked == 2.0);
    assert_eq!(seen.sum("proglog_group_lag_records", &["jobs"]), 3.0);
    worker.close().await.unwrap();

    send(&server, &fetch(b"absent", 0)).read_exact(&mut [0; 4]).unwrap();
    seen.until("proglog_request_failures_total", &["kafka", "consume"], |failed| failed > 0.0);

    let half_sent = send(&server, &produce(b"orders", &[7; 50_000])[..25_000]);
    seen.until("proglog_in_flight_bytes", &["requests"], |bytes| bytes > 50_000.0);
    drop(half_sent);
    let _refused = [send(&server, &[0x7F; 8]), send(&server, b"GET / nonsense\r\n\r\n")];
    seen.until("proglog_connections_refused_total", &["invalid"], |refused| refused == 2.0);
    seen.until("proglog_connections", &[], |open| open == 1.0);

    pipe(&["schema", "register", "--server", &server, "s", "-"], br#""int""#);
    seen.until("proglog_schemas", &[], |count| count == 1.0);

    node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    for (id, timeout_ms) in [("late", 1), ("open", 600_000)] {
        Transactional::new(&nodes[0], id, timeout_ms).await.commit_offset(0).await;
    }
    seen.until("proglog_transactions_aborted_total", &["timeout"], |aborted| aborted == 1.0);
    seen.until("proglog_transaction_oldest_seconds", &[], |age| age > 0.0);
    assert_eq!(seen.sum("proglog_transactions_open", &[]), 1.0);

    // A file lies where the directory of the next topic belongs.
    let id = node.meta().read(|state| state.next_topic_id());
    fs::write(node.dir().join(format!("topics/bad-{id}")), "").unwrap();
    let _not_opened = node.create_topic("bad", 1, Vec::new(), false).await;
    seen.until("proglog_logs_stopped", &[], |stopped| stopped == 1.0);
    node.delete_topic("bad").await.unwrap();

    for name in ["n2", "n3"] {
        nodes.push(Running::join(&dir.path().join(name), name, &[&first]).await);
    }
    ready(&nodes).await;
    let all: ClusterFigures =
        serde_json::from_str(&pipe(&["top", "--json", "--server", &nodes[2].address()], b"")).unwrap();
    let produced: Vec<u64> = all.nodes.iter().map(|node| node.topics["orders"].produced_records).collect();
    assert_eq!(produced, [4, 0, 0], "each node counts for itself");
    // The first partition stays with the first node, whoever comes and goes.
    seen.until("proglog_partition_leader", &["default"], |leads| leads == 1.0);
    nodes.pop().unwrap().stop().await;
    append_when_led(&node, "default", b"e").await.unwrap();
    seen.until("proglog_replica_lag_entries", &["n3"], |lag| lag > 0.0);
    seen.until("proglog_nodes_away", &[], |away| away == 1.0);
    seen.until("proglog_peer_request_failures_total", &["greet"], |failed| failed > 0.0);
    seen.until("proglog_partitions_under_replicated", &[], |short| short > 0.0);

    pipe(&["quota", "set", "--server", &server, "--default-principal", "--producer-byte-rate", "1"], b"");
    let _throttled = send(&server, &produce(b"orders", &[7; 100]));
    seen.until("proglog_quota_throttle_seconds_total", &["producer_byte_rate"], |seconds| seconds > 0.0);

    // Without a quorum it is needed most.
    nodes.pop().unwrap().stop().await;
    seen.until("proglog_partitions_leaderless", &[], |leaderless| leaderless >= 2.0);
    seen.until("proglog_cluster_partitions_down", &[], |down| down > 0.0);
    let top = pipe(&["top", "--interval", "0.1", "--server", &server], b"");
    assert!(
        top.contains("! n2 does not answer\n") && top.contains("! partitions without a leader on n1"),
        "{top}"
    );
    assert!(!top.contains('\x1b'), "there is no terminal");

    let constant = [
        "process_max_fds",
        "process_start_time_seconds",
        "proglog_build_info",
        "proglog_in_flight_limit_bytes",
        "proglog_journal_working",
        "proglog_registry_limit_bytes",
    ];
    // Those of the store, of tables, of compaction, of observers and of bad disks need tests of their own.
    let is_elsewhere = |name: &str| {
        ["store_", "table_", "compaction_", "observer_", "cluster_loss", "cluster_alarms", "disk_slow"]
            .iter()
            .any(|part| name.starts_with(&format!("proglog_{part}")))
            || ["proglog_oidc_failing", "proglog_follower_consumed_bytes_total"].contains(&name)
            || OF_SECURITY.iter().any(|(other, _)| *other == name)
    };
    for name in listed().into_keys().filter(|name| !is_elsewhere(name)) {
        let last = seen.sum(name, &[]);
        let has_moved = seen.pages.iter().any(|page| page[name].sum(&[]) != last);
        assert!(has_moved || constant.contains(&name) && last > 0.0, "{name} stays {last}");
    }
    nodes.pop().unwrap().stop().await;
}

#[test]
#[ignore = "interop"]
fn denials_and_certificates_are_in_the_metrics() {
    let Some(python) = python() else { return };
    let site = Site::new();
    site.write("policy.csv", "p, root, cluster, describe");
    let serving = site.serve("one", &format!("{TLS} --acl-policy-file policy.csv"));
    let sums = || {
        let mut scrape = lsfs_proof::command(&python);
        scrape.arg(sources().join("scrape.py")).arg(format!("https://{}/metrics", serving.server));
        let page: BTreeMap<String, Metric> =
            serde_json::from_str(&run(scrape.current_dir(site.path(".")))).unwrap();
        OF_SECURITY.map(|(name, values)| page[name].sum(values))
    };
    let before = sums();
    for flags in [ROOT, "--tls-ca-file ca.pem", "--tls-ca-file other/ca.pem"] {
        assert!(!site.works(&format!("user list {flags} --server {}", serving.server)));
    }
    site.write("policy.csv", "broken");
    site.ok("cert server --out . --name node --days 400 --replace");
    wait("all of them to move", || sums().iter().zip(before).all(|(after, before)| *after > before));
}

#[test]
#[ignore = "interop"]
fn calls_and_streamed_records_of_grpc_are_counted_and_traced() {
    let Some(python) = python() else { return };
    let log = log_of("json", |server| {
        let dir = tempfile::tempdir().unwrap();
        let stubs = dir.path().join("stubs");
        compile_stubs(&python, &stubs);
        run(lsfs_proof::command(&python)
            .arg(sources().join("grpc_stubs.py"))
            .arg(server)
            .env("PYTHONPATH", &stubs));
        let mut seen = Prometheus { python, server: server.to_string(), pages: Vec::new() };
        seen.scrape();
        assert_eq!(seen.sum("proglog_requests_total", &["grpc", "produce"]), 1051.0);
        assert_eq!(seen.sum("proglog_requests_total", &["grpc", "consume"]), 5.0);
        assert!(seen.sum("proglog_request_failures_total", &["grpc", "consume"]) > 0.0);
        assert_eq!(seen.sum("proglog_request_failures_total", &["OK"]), 0.0);
        assert!(seen.sum("proglog_received_bytes_total", &["grpc"]) > 48.0 * 3e6);
        assert!(seen.sum("proglog_sent_bytes_total", &["grpc"]) > 1e4);
    });
    for call in ["/log.v1.Log/Produce", "/log.v1.Log/ProduceStream"] {
        assert_eq!(first_write(&log, call), ["synced", "appended", "done"]);
    }
}

#[test]
fn only_the_groups_that_lag_most_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    pipe(&["produce", "--server", &serving.server, "orders"], b"a\nb\n");
    (0..110).for_each(|group| commit(&serving.server, &group.to_string(), 1));
    commit(&serving.server, &"z".repeat(200), 0);
    let all: ClusterFigures =
        serde_json::from_str(&pipe(&["top", "--json", "--server", &serving.server], b"")).unwrap();
    let lags = &all.nodes[0].group_lags;
    assert_eq!((lags.len(), lags[&"z".repeat(128)]), (100, 2));
}

#[test]
#[ignore = "interop"]
fn top_is_live_in_a_terminal_and_gives_it_back() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    for topic in ["a", "b", "c", "orders"] {
        pipe(&["produce", "--server", &serving.server, topic], b"a\nb\nc\n");
    }
    commit(&serving.server, HOSTILE, 0);
    let arguments = [env!("CARGO_BIN_EXE_proglog"), &serving.server, &serving.process.id().to_string()];
    run(lsfs_proof::command(python).arg(sources().join("top_in_terminal.py")).args(arguments));
}

/// What a server logs while it is used.
fn log_of(format: &str, work: impl FnOnce(&str)) -> String {
    filtered_log_of("proglog=debug,request=debug", format, work)
}

fn filtered_log_of(filter: &str, format: &str, work: impl FnOnce(&str)) -> String {
    let dir = tempfile::tempdir().unwrap();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut command = proglog(&["serve", "--log", filter, "--log-format", format]);
    command.args(["--rpc-port", "0", "--data-dir"]).arg(data).stderr(File::create(&log).unwrap());
    let serving = Serving::spawn(&mut command);
    work(&serving.server);
    assert_eq!(serving.stop(), Some(0));
    fs::read_to_string(log).unwrap()
}

/// The messages in the span of the first such call that has written something.
fn first_write(log: &str, call: &str) -> Vec<Value> {
    let events: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let writes = |event: &&Value| event["spans"][0]["call"] == call && event["spans"][1]["name"] == "commit";
    let request = &events.iter().find(writes).expect(call)["spans"][0];
    events
        .iter()
        .filter(|event| event["spans"][0] == *request)
        .map(|event| event["message"].clone())
        .collect()
}

#[test]
fn a_filter_names_a_module_without_its_crate() {
    let work =
        |server: &str| send(server, &produce(HOSTILE.as_bytes(), b"")).read_exact(&mut [0; 4]).unwrap();
    for (filter, is_logged) in [
        ("proglog::doors::kafka=debug", true),
        ("proglog::raft=debug", false),
        ("proglog=debug,proglog::doors=warn", false),
    ] {
        let log = filtered_log_of(filter, "text", work);
        assert_eq!(log.contains("there is no topic evil"), is_logged, "{filter}: {log}");
    }
}

#[test]
fn the_log_follows_a_request_and_holds_neither_secrets_nor_codes() {
    let work = |server: &str| {
        pipe(&["produce", "--server", server, "orders"], b"secret\n");
        commit(server, "report", 0);
        send(server, &produce(HOSTILE.as_bytes(), b"secret")).read_exact(&mut [0; 4]).unwrap();
    };
    let (text, json) = (log_of("text", work), log_of("json", work));
    assert_eq!(first_write(&json, "ProduceRequest"), ["synced", "done"]);
    for log in [text, json] {
        assert!(log.contains("/v1/groups/") && !log.contains("secret"), "{log}");
        assert!(log.contains("there is no topic evil"), "{log}");
        for line in log.lines() {
            assert!(!line.contains(char::is_control), "{line:?}");
            assert_eq!(line.matches("evil").count(), line.matches("<b>").count(), "{line:?} is cut");
        }
    }
}
