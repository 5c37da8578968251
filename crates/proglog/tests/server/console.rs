//! What the console reads, asked as a script asks. A browser looks at it in `lsfs-cli`.

use std::collections::BTreeSet;

use bytes::BytesMut;
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::http::{JSON, call};
use super::running::{PATIENCE, Running, until};

pub(crate) async fn get(running: &Running, path: &str) -> Value {
    let (status, said) = call(running, "GET", path, "", &Value::Null).await;
    assert_eq!(status, 200, "{path}: {said}");
    said
}

pub(crate) async fn create(running: &Running, name: &str, partitions: u32, settings: &[(&str, &str)]) {
    let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    running.node.create_topic(name, partitions, settings, false).await.unwrap();
}

/// Appends one batch of records, each with its timestamp.
pub(crate) async fn append(
    running: &Running,
    topic: &str,
    partition: i32,
    records: impl IntoIterator<Item = (i64, Vec<u8>)>,
) {
    let mut builder = BatchBuilder::new(Compression::None, 8 << 20);
    for (timestamp, value) in records {
        builder.push(&NewRecord { timestamp, value: Some(&value), ..NewRecord::default() }).unwrap();
    }
    let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap());
    until("a batch is taken", async || {
        running.node.append_at_leader(topic, partition, batch.clone()).await.is_ok()
    })
    .await;
}

fn numbered(number: i64) -> (i64, Vec<u8>) {
    (1000 + number, json!({"n": number, "pad": "x".repeat(1000)}).to_string().into_bytes())
}

fn times(records: &Value) -> Vec<i64> {
    records["records"].as_array().unwrap().iter().map(|record| record["time_ms"].as_i64().unwrap()).collect()
}

pub(crate) struct Events(Lines<BufReader<TcpStream>>);

impl Events {
    pub(crate) async fn open(running: &Running, path: &str, headers: &str) -> Events {
        let socket = running.send(format!("GET {path} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await;
        Events(BufReader::new(socket).lines())
    }

    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            let line = timeout(PATIENCE, self.0.next_line()).await.unwrap().unwrap()?;
            if let Some(event) = line.strip_prefix("data: ") {
                return Some(serde_json::from_str(event).unwrap());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn records_come_by_time_in_parts_and_none_twice() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 4, &[]).await;
    for first in (0..15_000).step_by(300) {
        for partition in 0..3 {
            append(
                running,
                "t",
                partition,
                (first + i64::from(partition)..first + 300).step_by(3).map(numbered),
            )
            .await;
        }
    }
    for (query, expected) in [
        ("time=15650", (15_650..16_000).collect::<Vec<_>>()),
        ("offset=4998&partition=1", vec![15_995, 15_998]),
        ("where=n%20%25%205000==77", vec![1077, 6077, 11_077]),
        ("time=99999", Vec::new()),
    ] {
        let (mut found, mut next, mut parts) = (Vec::new(), String::new(), 0);
        loop {
            let part = get(running, &format!("/v1/topics/t/records?{query}{next}")).await;
            assert!(
                times(&part).len() <= 100 && part["scanned"].as_u64().unwrap() < 10_000,
                "{query}: no budget"
            );
            found.extend(times(&part));
            (next, parts) = (format!("&next={}", part["next"].as_str().unwrap()), parts + 1);
            assert!(parts < 1000, "{query} does not end");
            if part["is_at_end"] == true {
                break;
            }
        }
        assert_eq!(found, expected, "{query}");
    }
    let misspelt = get(running, "/v1/topics/t/records?where=m==1&time=15990").await;
    assert_eq!(misspelt["hint"], "there is no field or function m; text needs quotes");
    for (query, status, words) in [
        ("records?where=n==", 400, "at character"),
        ("records?partition=4", 400, "0 to 3"),
        ("records?next=x", 400, "PARTITION:OFFSET"),
        ("tail?were=x", 400, "unknown field"),
        ("records/0/5000", 404, "no record 5000"),
        ("records/0/-1", 404, "no record -1"),
        ("records/9/0", 404, "4 partitions"),
    ] {
        let (found, said) = call(running, "GET", &format!("/v1/topics/t/{query}"), "", &Value::Null).await;
        assert!(
            found == status && said["error"].as_str().unwrap().contains(words),
            "{query}: {found} {said}"
        );
    }
    let bars = get(running, "/v1/topics/t/timeline").await;
    let sum: f64 = bars["bars"].as_array().unwrap().iter().map(|bar| bar["records"].as_f64().unwrap()).sum();
    assert_eq!((bars["first_ms"].as_i64(), sum.round()), (Some(1000), 15_000.0));
    let figures = get(running, "/v1/metrics").await;
    assert_eq!(figures["nodes"][0]["topics"]["t"]["consumed_bytes"], 0, "who watches is no consumer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_is_cut_and_saved_whole_and_odd_bytes_are_sent_as_they_are() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    append(running, "default", 0, [(1, vec![b'x'; 5 << 20])]).await;
    let listed = get(running, "/v1/topics/default/records").await;
    assert_eq!(
        listed["records"][0]["value"],
        json!({"text": "x".repeat(512), "bytes": 5 << 20, "is_cut": true})
    );
    let opened = get(running, "/v1/topics/default/records/0/0").await;
    assert_eq!(
        (opened["value"]["text"].as_str().unwrap().len(), &opened["home"]),
        (256 << 10, &json!("writing"))
    );
    assert_eq!(get(running, "/v1/topics/default/records/0/0/value").await.as_str().unwrap().len(), 5 << 20);
    // Who never takes a value holds up others who save one, and nobody else.
    let mut unread = Vec::new();
    while let mut saving = Events::open(running, "/v1/topics/default/records/0/0/value", "").await
        && saving.0.next_line().await.unwrap().unwrap().contains("200")
    {
        unread.push(saving);
        assert!(unread.len() < 100);
    }
    get(running, "/v1/topics/default/records").await;
    let send = async |record: Value| call(running, "POST", "/v1/topics/default/records", JSON, &record).await;
    assert_eq!(
        send(json!({"value": listed["records"][0]["value"]})).await.0,
        400,
        "a part is not sent for the whole"
    );
    let odd = json!({"key": {"base64": "/wA=", "bytes": 2}, "value": null, "headers": [[{"text": "a", "bytes": 1}, null]]});
    assert_eq!(send(odd.clone()).await, (201, json!({"partition": 0, "offset": 1})));
    let opened = get(running, "/v1/topics/default/records/0/1").await;
    assert!(["key", "value", "headers"].iter().all(|field| opened[field] == odd[field]), "{opened}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_shows_a_hundred_records_a_second_and_counts_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    create(&running, "t", 3, &[]).await;
    append(&running, "t", 0, (0..500).map(numbered)).await;
    // On a busy machine, the time for a first event is over before it has all.
    let open = async |path: &str, expected: Vec<i64>| {
        let begun = std::time::Instant::now();
        loop {
            let mut events = Events::open(&running, path, "").await;
            let first = times(&events.next().await.unwrap());
            if first == expected {
                return events;
            }
            assert!(expected.starts_with(&first) && begun.elapsed() < PATIENCE, "{first:?}");
        }
    };
    let mut all = open("/v1/topics/t/tail", (1400..1500).collect()).await;
    let mut filtered = open("/v1/topics/t/tail?where=n%20%25%201000==7", vec![1007]).await;
    let begun = std::time::Instant::now();
    for first in (1000..7000).step_by(500) {
        append(&running, "t", (first / 500 % 3) as i32, (first..first + 500).map(numbered)).await;
    }
    let (mut shown, mut passed) = (BTreeSet::new(), 0);
    while shown.len() as u64 + passed < 6000 {
        let event = all.next().await.unwrap();
        assert!(times(&event).into_iter().all(|time| shown.insert(time)), "one has come twice");
        passed += event["passed"].as_u64().unwrap();
        assert!(shown.len() as u64 <= 100 * (begun.elapsed().as_secs() + 1) && begun.elapsed() < PATIENCE);
    }
    assert!(shown.len() as u64 + passed == 6000 && shown.contains(&7999));
    let mut rare = BTreeSet::new();
    while rare.len() < 6 {
        rare.extend(times(&filtered.next().await.unwrap()));
        assert!(begun.elapsed() < PATIENCE, "{rare:?}");
    }
    running.node.delete_topic("t").await.unwrap();
    while all.next().await.unwrap()["error"].is_null() {}
    assert_eq!(all.next().await, None);

    // Streams have a number, those of clients that have gone are given back, and none keeps the server from stopping.
    let mut open = Vec::new();
    while let mut events = Events::open(&running, "/v1/live", "").await
        && events.next().await.is_some()
    {
        open.push(events);
        assert!(open.len() <= 64);
    }
    open.truncate(1);
    until("a stream is free", async || Events::open(&running, "/v1/live", "").await.next().await.is_some())
        .await;
    running.stop().await;
    while open[0].next().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_is_the_age_of_the_first_unread_record_on_whichever_node_that_is() {
    let dir = tempfile::tempdir().unwrap();
    let first = &Running::join(&dir.path().join("a"), "a", &[]).await;
    let second = &Running::join(&dir.path().join("b"), "b", &[&first.nodes_address]).await;
    until("both have the first topic", async || {
        get(first, "/v1/topics/default").await["partitions"][0]["nodes"][1].is_string()
    })
    .await;
    create(first, "t", 2, &[("replication.factor", "1")]).await;
    let nodes = get(first, "/v1/topics/t").await;
    assert_ne!(nodes["partitions"][0]["nodes"], nodes["partitions"][1]["nodes"]);
    let now = first.node.now_ms();
    for partition in 0..2 {
        for minutes in [60, 20 - 10 * i64::from(partition), 1] {
            append(first, "t", partition, [(now - minutes * 60_000, b"x".to_vec())]).await;
        }
    }
    for (group, offset) in [("slow", 1), ("quick", 3)] {
        let offsets = [0, 1].map(|partition| json!({"topic": "t", "partition": partition, "offset": offset}));
        assert_eq!(
            call(first, "PATCH", &format!("/v1/groups/{group}"), JSON, &json!({"offsets": offsets})).await.0,
            200
        );
    }
    for running in [first, second] {
        until("both groups are known, and both nodes answer", async || {
            let all = get(running, "/v1/lags").await;
            all["total"] == 2 && all["lags"][0]["records"] == 4
        })
        .await;
        let (all, slow) = (get(running, "/v1/lags").await, get(running, "/v1/lags?group=slow").await);
        let minutes =
            |lag: &Value| (lag["lag_ms"].as_i64().unwrap() / 600_000 * 10, lag["records"].as_u64().unwrap());
        assert_eq!([&all["lags"][0], &all["lags"][1]].map(minutes), [(20, 4), (0, 0)]);
        assert_eq!([0, 1].map(|at| minutes(&slow["lags"][0]["partitions"][at])), [(20, 2), (10, 2)]);
        let status = get(running, "/v1/status").await;
        assert!(status["findings"].to_string().contains("minutes behind t, and has no members"), "{status}");
        let offsets = get(running, &format!("/v1/topics/t/offsets?time={}", now - 15 * 60_000)).await;
        assert_eq!([0, 1].map(|at| offsets["offsets"][at]["offset"].as_i64().unwrap()), [2, 1]);
        assert_eq!(times(&get(running, "/v1/topics/t/records").await).len(), 6);
        assert_eq!(get(running, "/v1/storage?search=T&skip=1").await["rows"][0]["records"], 6);
    }
    for node in get(first, "/v1/metrics").await["nodes"].as_array().unwrap() {
        assert_eq!(node["topics"]["t"]["consumed_bytes"], 0, "who watches is no consumer");
    }
    until("history has what another node has taken", async || {
        append(first, "t", 0, [(now, b"x".to_vec())]).await;
        let has = async |running| {
            get(running, "/v1/history?seconds=2").await["samples"]
                .as_array()
                .unwrap()
                .iter()
                .any(|sample| sample["commit_p50_ms"] != 0.0)
        };
        has(first).await && has(second).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_sees_what_it_may_and_only_as_long_as_it_may() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    for topic in ["hers", "secret"] {
        create(running, topic, 1, &[]).await;
        append(running, topic, 0, [numbered(0)]).await;
        let offsets = json!({"offsets": [{"topic": topic, "partition": 0, "offset": 0}]});
        call(running, "PATCH", "/v1/groups/shared", JSON, &offsets).await;
    }
    let as_user = async |name: &str| {
        let (_, added) = call(running, "POST", "/v1/users", JSON, &json!({"name": name})).await;
        format!("{JSON}Authorization: Bearer {}\r\n", added["token"].as_str().unwrap())
    };
    let (root, ana) = (as_user("root").await, as_user("ana").await);
    let rule =
        |principal, resource, action| json!({"principal": principal, "resource": resource, "action": action});
    let rules = [
        rule("root", "cluster", "admin"),
        rule("root", "topic:*", "admin"),
        rule("root", "group:*", "admin"),
        rule("ana", "topic:hers", "consume"),
        rule("ana", "topic:default", "describe"),
        rule("ana", "group:shared", "describe"),
    ];
    assert!(call(running, "PATCH", "/v1/acls", &root, &json!({"add": rules})).await.0 < 300);
    until("lags are known", async || {
        call(running, "GET", "/v1/lags", &root, &Value::Null).await.1["total"] == 2
    })
    .await;
    for (path, expected) in [
        ("parts status lags lags?topic=secret storage storage?topic=secret", 200),
        (
            "topics/hers/records topics/hers/records/0/0 topics/hers/records/0/0/value topics/default/timeline",
            200,
        ),
        (
            "topics/default/records topics/default/tail topics/default/records/0/0/value history keys files/other",
            403,
        ),
        ("topics/secret/storage topics/secret/timeline topics/secret/offsets topics/secret/records/0/0", 403),
    ] {
        for path in path.split(' ').map(|path| format!("/v1/{path}")) {
            let (status, said) = call(running, "GET", &path, &ana, &Value::Null).await;
            assert!(
                status == expected && (status == 403 || !said.to_string().contains("secret")),
                "{path}: {status} {said}"
            );
            assert_eq!(call(running, "GET", &path, "", &Value::Null).await.0, 401, "{path}");
        }
    }
    let mut live = Events::open(running, "/v1/live", &ana).await;
    let event = live.next().await.unwrap();
    assert!(
        event["sample"].is_null() && event["topics"] == 2 && !event.to_string().contains("secret"),
        "{event}"
    );
    let (record, reset) = (
        json!({"value": {"text": "x"}}),
        json!({"offsets": [{"topic": "hers", "partition": 0, "offset": 1}]}),
    );
    for (who, status) in [(&ana, 403), (&root, 201)] {
        assert_eq!(call(running, "POST", "/v1/topics/hers/records", who, &record).await.0, status);
    }
    assert_eq!(call(running, "PATCH", "/v1/groups/shared", &root, &reset).await.0, 200);
    for event in ["record.send", "group.reset"] {
        let path = format!("/v1/topics/_audit/records?where={event}%20root");
        until(event, async || {
            call(running, "GET", &path, &root, &Value::Null).await.1["records"][0].is_object()
        })
        .await;
    }
    let mut tail = Events::open(running, "/v1/topics/hers/tail", &ana).await;
    assert_eq!(times(&tail.next().await.unwrap()).len(), 2);
    call(running, "DELETE", "/v1/users/ana", &root, &Value::Null).await;
    for events in [&mut tail, &mut live] {
        timeout(PATIENCE, async { while events.next().await.is_some() {} })
            .await
            .expect("the stream has outlived its user");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_for_browsers_and_its_data_not_for_other_sites() {
    let dir = tempfile::tempdir().unwrap();
    let options =
        proglog::doors::ServerOptions { http_hosts: vec!["logs.example".to_string()], ..Default::default() };
    let running = &Running::start_with(dir.path(), options).await;
    running.node.wait_until_ready().await.unwrap();
    let page = call(running, "GET", "/", "Accept: text/html\r\n", &Value::Null).await;
    assert!(page.0 == 200 && page.1.as_str().unwrap().contains("/console/app.js"));
    assert_eq!(call(running, "GET", "/", "", &Value::Null).await.0, 404);
    for (headers, status) in [
        ("Host: evil.example\r\nUser-Agent: Mozilla/5.0\r\n", "403"),
        ("Host: logs.example\r\nUser-Agent: Mozilla/5.0\r\n", "200"),
        ("Host: localhost\r\nOrigin: http://evil.example\r\n", "403"),
    ] {
        let said = Events::open(running, "/v1/topics/default/records", headers)
            .await
            .0
            .next_line()
            .await
            .unwrap()
            .unwrap();
        assert!(said.contains(status), "{headers}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_marked_where_it_lies_and_the_records_around_it_are_shown() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    for number in 0..300u16 {
        append(&running, "default", 0, [(number.into(), vec![number as u8; 10_000])]).await;
    }
    let place = running.node.explain("default", 0, 20).await.unwrap().nodes.remove(0);
    running.stop().await;
    let mut bytes = std::fs::read(&place.file).unwrap();
    bytes[place.position as usize + 5000] ^= 1;
    std::fs::write(&place.file, bytes).unwrap();
    let running = &Running::start(dir.path()).await;
    running.node.wait_until_ready().await.unwrap();
    // An answer whose time is over ends before the damage.
    let (mut before, begun) = (Value::Null, std::time::Instant::now());
    while before["fault"].is_null() && begun.elapsed() < PATIENCE {
        before = get(running, "/v1/topics/default/records").await;
    }
    assert!(
        (18..=20).contains(&times(&before).len())
            && before["fault"].as_str().unwrap().contains("damaged at offset"),
        "{}",
        before["fault"]
    );
    assert_eq!(times(&get(running, "/v1/topics/default/records?offset=200&limit=1").await), [200]);
    let mut tail = Events::open(running, "/v1/topics/default/tail?where=new", "").await;
    let begun = std::time::Instant::now();
    while tail.next().await.unwrap()["fault"].is_null() {
        assert!(begun.elapsed() < PATIENCE, "a tail does not tell of damage");
    }
    append(running, "default", 0, [(777, b"new".to_vec())]).await;
    while times(&tail.next().await.unwrap()) != [777] {
        assert!(begun.elapsed() < PATIENCE, "a tail stays at damage");
    }
    let blocks = get(running, "/v1/topics/default/storage").await["rows"][0]["blocks"].clone();
    assert!(
        blocks[0]["damage"]["command"].as_str().unwrap().starts_with("lsfs repair /")
            && blocks[1]["damage"].is_null(),
        "{blocks}"
    );
    let status = get(running, "/v1/status").await;
    assert!(
        status["headline"].as_str().unwrap().ends_with("has lost records of 1 partition")
            && status["is_well"] == false,
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_shows_its_records_and_denies_no_later_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = super::cluster::start(dir.path(), 3).await;
    let last = nodes.remove(0);
    create(&last, "t", 1, &[("retention.ms", "-1")]).await;
    append(&last, "t", 0, [numbered(0)]).await;
    let status = async |offset: i64| {
        call(&last, "GET", &format!("/v1/topics/t/records/0/{offset}"), "", &Value::Null).await.0
    };
    until("a leader confirms the end", async || (status(0).await, status(100).await) == (200, 404)).await;
    super::running::stop_all(nodes).await;
    assert_eq!((status(0).await, status(100).await), (200, 503));
    let page = get(&last, "/v1/topics/t/records?offset=0").await;
    assert_eq!(times(&page)[0], 1000);
    assert!(page["fault"].as_str().unwrap().contains("no leader confirms"), "{page}");
    assert_eq!(call(&last, "GET", "/v1/topics/t/offsets?offset=100", "", &Value::Null).await.0, 503);
    last.stop().await;
}
