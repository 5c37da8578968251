//! Searching and exporting a whole topic over HTTP.

use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use super::console::{Events, append, create, get};
use super::http::{JSON, call, sign_up};
use super::running::{PATIENCE, Running, stop_all, until};

/// The last event of a search.
async fn search(running: &Running, topic: &str, query: &str) -> Value {
    let mut events = Events::open(running, &format!("/v1/topics/{topic}/search?{query}"), "").await;
    loop {
        let event = events.next().await.expect("a search ends with its result");
        if event["is_done"] == true {
            assert_eq!(event["covered"], event["total"], "{query}");
            return event;
        }
    }
}

/// Timestamp, partition and offset of each record.
fn positions(result: &Value) -> Vec<[i64; 3]> {
    let position =
        |record: &Value| ["time_ms", "partition", "offset"].map(|field| record[field].as_i64().unwrap());
    result["records"].as_array().unwrap().iter().map(position).collect()
}

async fn post(running: &Running, topic: &str, body: Value) {
    let (status, said) = call(running, "POST", &format!("/v1/topics/{topic}/records"), JSON, &body).await;
    assert_eq!(status, 201, "{said}");
}

/// The lines of an export. HTTP/1.0 has no chunks to decode.
async fn export(running: &Running, topic: &str, query: &str) -> Vec<Value> {
    let response = running.http(&format!("GET /v1/topics/{topic}/export?{query} HTTP/1.0\r\n\r\n")).await;
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_have_each_match_once_and_newest_first_although_timestamps_are_out_of_order() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 3, &[("retention.ms", "-1")]).await;
    let mut expected = Vec::new();
    // The first partition takes two windows, and has its newest record at its start.
    for (partition, count) in [(0, 17_000), (2, 3000)] {
        let time_of = |offset: i64| if offset == 0 { 90_000 } else { 1000 + offset / 300 * 300 - offset % 7 };
        let value_of = |offset: i64| if offset % 100 == 0 { b"hit".to_vec() } else { b"-".to_vec() };
        for first in (0..count).step_by(1000) {
            append(running, "t", partition, (first..first + 1000).map(|it| (time_of(it), value_of(it))))
                .await;
        }
        expected.extend((0..count).step_by(100).map(|offset| [time_of(offset), partition.into(), offset]));
    }
    expected.sort_by(|a, b| b.cmp(a));
    let (mut found, mut next) = (Vec::new(), String::new());
    loop {
        let page = search(running, "t", &format!("where=hit&limit=50{next}")).await;
        assert_eq!((&page["total"], positions(&page).len()), (&json!(20_000), 50));
        found.extend(positions(&page));
        let Some(cursor) = page["next"].as_str() else { break };
        next = format!("&next={cursor}");
    }
    assert_eq!(found, expected);
    let between = search(running, "t", "where=hit&time=2000&until=3000&partition=2").await;
    expected.retain(|[time_ms, partition, _]| (2000..=3000).contains(time_ms) && *partition == 2);
    assert_eq!(positions(&between), expected);
    assert!(between["scanned"].as_u64().unwrap() < 2000, "{between}");
    for query in ["limit=0", "next=1", "partition=3", "time=2&until=1", "where=a==", "were=a"] {
        assert_eq!(
            call(running, "GET", &format!("/v1/topics/t/search?{query}"), "", &Value::Null).await.0,
            400
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_view_of_a_wide_topic_misses_a_partition_in_silence() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 130, &[]).await;
    let record = |partition: u32| json!({"partition": partition, "key": {"text": "100777"}});
    post(running, "t", record(129)).await;
    let found = search(running, "t", "where=key==100777").await;
    assert_eq!((&found["records"][0]["partition"], &found["partitions"]), (&json!(129), &json!(130)));
    for view in ["records", "offsets", "timeline"] {
        assert_eq!(get(running, &format!("/v1/topics/t/{view}")).await["omitted_partitions"], 2, "{view}");
    }
    assert_eq!(get(running, "/v1/topics/t/offsets?partition=all").await["offsets"][129]["next_offset"], 1);
    assert!(get(running, "/v1/topics/t/timeline?partition=all").await["first_ms"].is_i64());
    let first = Events::open(running, "/v1/topics/t/tail", "").await.next().await.unwrap();
    assert_eq!(first["omitted_partitions"], 2);
    let mut tail = Events::open(running, "/v1/topics/t/tail?partition=all", "").await;
    assert_eq!(tail.next().await.unwrap()["records"][0]["partition"], 129);
    running.node.add_partitions("t", 131, false).await.unwrap();
    post(running, "t", record(130)).await;
    let arrival = async { while tail.next().await.unwrap()["records"][0]["partition"] != 130 {} };
    tokio::time::timeout(PATIENCE, arrival).await.expect("the tail follows a new partition");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encoded_records_are_found_and_exported_whole_and_unreadable_ones_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 1, &[]).await;
    let schema = json!({"type": "record", "name": "Order", "fields": [{"name": "city", "type": "string"}]});
    for (subject, schema) in [("t-key", json!("long")), ("t-value", schema)] {
        let path = format!("/v1/registry/subjects/{subject}/versions");
        assert_eq!(call(running, "POST", &path, JSON, &json!({"schema": schema.to_string()})).await.0, 200);
    }
    let encoded = json!({"key": {"text": "7"}, "value": {"json": {"city": "Köln"}}, "time_ms": 5,
        "key_schema": {"subject": "t-key"}, "value_schema": {"subject": "t-value"}});
    post(running, "t", encoded).await;
    let long = "x".repeat(300_000);
    let plain = json!([
        {"key": {"text": "7"}, "value": {"text": long}, "headers": [[{"text": "h"}, {"base64": "/w=="}]], "time_ms": 6},
        {"key": {"base64": "AAAABw=="}, "time_ms": 7},
        {"key": {"text": "8"}, "value": {"base64": "AAAAAGP/"}, "time_ms": 8},
    ]);
    post(running, "t", plain).await;
    assert_eq!(positions(&search(running, "t", "where=key==7").await), [[7, 0, 2], [6, 0, 1], [5, 0, 0]]);
    let by_word = search(running, "t", "where=k%C3%B6ln").await;
    assert_eq!((positions(&by_word), &by_word["untested"]), (vec![[5, 0, 0]], &json!(1)));
    assert_eq!(by_word["hint"], "the value cannot be decoded: the registry has no schema 99");

    let lines = export(running, "t", "where=key==7").await;
    assert_eq!((&lines[0]["key_json"], &lines[0]["value_json"]), (&json!(7), &json!({"city": "Köln"})));
    let expected = [
        json!({"topic": "t", "partition": 0, "offset": 1, "timestamp": 6, "key": "7", "value": long,
            "headers": [["h", "/w=="]], "base64_headers": [0]}),
        json!({"topic": "t", "partition": 0, "offset": 2, "timestamp": 7, "key": "\0\0\0\u{7}", "value": null}),
    ];
    assert!(lines[1..] == expected);
    assert_eq!(export(running, "t", "time=8").await[0]["value_base64"], "AAAAAGP/");
    let (_, mistyped) = call(running, "GET", "/v1/topics/t/export?where=cty==1", "", &Value::Null).await;
    assert!(mistyped.to_string().contains("applies to no record: there is no field"), "{mistyped}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_field_is_found_as_it_is_written_or_the_hint_says_why_not() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 1, &[]).await;
    let values = [r#"{"lat": NaN}"#, r#"{"lat": 51.248178375505404}"#, "\u{feff}{\"lat\": 7}"];
    post(running, "t", values.iter().map(|value| json!({"value": {"text": value}})).collect()).await;
    for (constant, offset) in [("51.248178375505404", 1), ("%2251.248178375505404%22", 1), ("7", 2)] {
        let result = search(running, "t", &format!("where=lat=={constant}")).await;
        assert_eq!(
            (positions(&result).len(), &result["records"][0]["offset"]),
            (1, &json!(offset)),
            "{result}"
        );
        assert!(result["hint"].as_str().unwrap().contains("can be read: invalid JSON"), "{result}");
    }
    let (_, failed) = call(running, "GET", "/v1/topics/t/export?where=lat==8", "", &Value::Null).await;
    assert!(failed.to_string().contains("cannot be applied to 1 of 3 records"), "{failed}");
    let lines = export(running, "t", "where=lat==7&partial=true").await;
    assert_eq!((lines.len(), &lines[0]["offset"]), (1, &json!(2)));
    post(running, "t", json!([{"time_ms": 5, "value": {"json": {"lat": 7}}}, {"time_ms": 6}])).await;
    let lines = export(running, "t", "where=lat==7&until=6").await;
    assert_eq!((lines.len(), &lines[0]["offset"]), (1, &json!(3)), "a tombstone fails no export");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_continues_after_damage_and_an_export_fails_there() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    for number in 0..300u16 {
        append(&running, "default", 0, [(number.into(), vec![b'x'; 10_000])]).await;
    }
    let place = running.node.explain("default", 0, 20).await.unwrap().nodes.remove(0);
    running.stop().await;
    let mut bytes = std::fs::read(&place.file).unwrap();
    bytes[place.position as usize + 5000] ^= 1;
    std::fs::write(&place.file, bytes).unwrap();
    let running = &Running::start(dir.path()).await;
    running.node.wait_until_ready().await.unwrap();
    let result = search(running, "default", "limit=1000").await;
    let missing: Vec<i64> = (0..300).filter(|it| !positions(&result).contains(&[*it, 0, *it])).collect();
    let named =
        format!("partition 0: cannot read offsets {} to {}: ", missing[0], missing[missing.len() - 1]);
    assert!(missing.len() <= 4 && result["faults"][0].as_str().unwrap().starts_with(&named), "{missing:?}");

    let (_, body) = call(running, "GET", "/v1/topics/default/export?where=nothing", "", &Value::Null).await;
    let body = body.as_str().unwrap();
    assert!(body.contains(&named) && !body.ends_with("0\r\n\r\n"), "{body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_reports_what_an_open_transaction_hides_and_what_is_deleted_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    // More than the sockets hold, so the export waits for its client.
    for _ in 0..40 {
        append(running, "default", 0, [(running.node.now_ms(), vec![b'x'; 900_000])]).await;
    }
    super::lag::transact(&running.node.partition("default", 0).await.unwrap(), 1, 3, None).await;
    let mut exports = Vec::new();
    for partial in [false, true] {
        let request = format!("GET /v1/topics/default/export?time=1&partial={partial} HTTP/1.0\r\n\r\n");
        let mut stream = running.send(request.as_bytes()).await;
        stream.read_u8().await.unwrap();
        exports.push((partial, stream));
    }
    running.node.trim("default", 0, 39).await.unwrap();
    for (partial, mut stream) in exports {
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head.contains("lsfs-undecided: 3"), "{head}");
        let last: Value = serde_json::from_str(body.lines().last().unwrap()).unwrap();
        match last["error"].as_str() {
            None => assert_eq!((partial, &last["offset"]), (true, &json!(39))),
            Some(error) => {
                let deleted = format!("deleted {} offsets", 41 - body.lines().count());
                assert!(!partial && error.contains(&deleted), "{error}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_reads_other_nodes_and_names_the_partitions_that_are_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = super::cluster::start(dir.path(), 3).await;
    create(&nodes[0], "t", 3, &[("replication.factor", "1")]).await;
    let records = json!([{"partition": 0}, {"partition": 1}, {"partition": 2}]);
    post(&nodes[0], "t", records).await;
    assert_eq!(positions(&search(&nodes[0], "t", "").await).len(), 3);
    // Its partition is not handed over.
    let lost = nodes.pop().unwrap();
    lost.server.stop().await;
    lost.node.stop().await.unwrap();
    let result = search(&nodes[0], "t", "").await;
    assert_eq!((positions(&result).len(), &result["fault_count"]), (2, &json!(1)), "{result}");
    until("the cause is named", async || {
        search(&nodes[0], "t", "").await["faults"][0].as_str().unwrap().ends_with("has no leader now")
    })
    .await;
    assert_eq!(call(&nodes[0], "GET", "/v1/topics/t/export", "", &Value::Null).await.0, 503);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_obey_acls_and_quotas_and_end_with_their_clients() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 1, &[]).await;
    for _ in 0..3 {
        append(running, "t", 0, [(running.node.now_ms(), vec![b'x'; 600_000])]).await;
    }
    let [root, ana] = sign_up(running, &[("topic:t", "consume"), ("topic:default", "describe")]).await;
    for route in ["search", "export"] {
        assert_eq!(
            call(running, "GET", &format!("/v1/topics/default/{route}"), &ana, &Value::Null).await.0,
            403
        );
    }
    let quota = json!({"user": "ana", "rates": {"consumer_byte_rate": 1000}});
    assert_eq!(call(running, "PATCH", "/v1/quotas", &root, &quota).await.0, 204);
    let mut throttled = Vec::new();
    for _ in 0..4 {
        let mut events = Events::open(running, "/v1/topics/t/search?where=nothing", &ana).await;
        assert_eq!(events.next().await.unwrap()["is_done"], false);
        throttled.push(events);
    }
    // This search reads nothing, so no quota delays it.
    let path = "/v1/topics/t/search?time=9000000000000";
    let status = async |user: &str| call(running, "GET", path, user, &Value::Null).await.0;
    assert_eq!((status(&ana).await, status(&root).await), (429, 200));
    throttled.truncate(1);
    until("cancelled searches have ended", async || status(&ana).await == 200).await;
    call(running, "DELETE", "/v1/users/ana", &root, &Value::Null).await;
    let refusal = async { while throttled[0].next().await.unwrap()["status"] != 401 {} };
    tokio::time::timeout(PATIENCE, refusal).await.expect("the search ends with its user");
}
