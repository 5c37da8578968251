//! Producing over HTTP: lists, partitions by key, schemas and webhooks.

use proglog::client::partition_for_key;
use serde_json::{Value, json};

use super::console::{create, get};
use super::http::{JSON, call, sign_up};
use super::running::{Running, stop_all, until};

async fn post(running: &Running, topic: &str, body: &Value) -> (u16, Value) {
    call(running, "POST", &format!("/v1/topics/{topic}/records"), JSON, body).await
}

async fn record_count(running: &Running, topic: &str) -> i64 {
    let offsets = get(running, &format!("/v1/topics/{topic}/offsets")).await;
    offsets["offsets"].as_array().unwrap().iter().map(|it| it["next_offset"].as_i64().unwrap()).sum()
}

/// The record that a result names.
async fn stored(running: &Running, topic: &str, result: &Value) -> Value {
    get(running, &format!("/v1/topics/{topic}/records/{}/{}", result["partition"], result["offset"])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_partitioned_by_key_and_keeps_its_order_across_batches() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 3, &[("max.message.bytes", "1024")]).await;
    let key_of = |index: usize| format!("key-{}", index % 7);
    let records = (0..300).map(|index| json!({"key": {"text": key_of(index)}, "value": {"json": index}}));
    let (status, said) = post(running, "t", &json!({"records": records.collect::<Vec<_>>()})).await;
    assert_eq!((status, &said["stored"]), (201, &json!(300)));
    let mut next_offsets = [0; 3];
    for (index, result) in said["records"].as_array().unwrap().iter().enumerate() {
        let partition = partition_for_key(key_of(index).as_bytes(), 3);
        assert_eq!(*result, json!({"partition": partition, "offset": next_offsets[partition]}));
        next_offsets[partition] += 1;
    }
    assert_eq!(stored(running, "t", &said["records"][299]).await["value"]["text"], "299");
    for partition in [0, 1, 2, 0] {
        let keyless = json!({"value": {"json": null}});
        assert_eq!(post(running, "t", &json!([keyless])).await.1["records"][0]["partition"], partition);
        assert_eq!(post(running, "t", &keyless).await.1["partition"], 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_invalid_record_is_named_and_nothing_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 2, &[("cleanup.policy", "compact"), ("max.message.bytes", "1024")]).await;
    let schema = json!({"schema": r#""string""#});
    assert_eq!(call(running, "POST", "/v1/registry/subjects/s/versions", JSON, &schema).await.0, 200);
    let (key, subject) = (json!({"text": "k"}), json!({"subject": "s"}));
    let valid = json!({"partition": 0, "key": key, "value": {"json": "a"}});
    for (invalid, status, words) in [
        (json!({"partition": 1}), 400, "records[1]: topic t refuses the record: it has no key"),
        (json!({"partition": 2, "key": key}), 400, "records[1]: invalid partition 2"),
        (json!({"key": {"base64": "?"}}), 400, "records[1]: invalid key: invalid base64"),
        (json!({"key": {"text": "k", "json": 1}}), 400, "exactly one of"),
        (json!({"key": key, "time_ms": -5}), 400, "records[1]: invalid time_ms"),
        (json!({"key": key, "time_ms": i64::MAX}), 400, "message.timestamp.after.max.ms"),
        (json!({"key": key, "value": {"json": "x".repeat(2000)}}), 413, "max.message.bytes is 1024"),
        (json!({"key": key, "value": {"json": 5}}), 422, "records[1]: the value does not fit its schema"),
        (json!({"key": "k"}), 422, "expected {\"text\""),
        (json!({"key": ["k"]}), 422, "records[1]: invalid type: sequence"),
    ] {
        let (found, said) =
            post(running, "t", &json!({"records": [valid, invalid], "value_schema": subject})).await;
        assert!(
            found == status && said["error"].as_str().unwrap().contains(words),
            "{words}: {found} {said}"
        );
    }
    for (body, status) in [
        (json!({"records": [valid], "partition": 1}), 422),
        (json!({"records": null}), 422),
        (json!({"records": vec![json!({}); 10_001]}), 422),
        (json!({"records": [valid], "value_schema": {"subject": "s", "version": 2}}), 404),
    ] {
        assert_eq!(post(running, "t", &body).await.0, status);
    }
    assert_eq!(post(running, "missing", &valid).await.0, 404);
    let as_form = "Content-Type: text/plain\r\n";
    assert_eq!(call(running, "POST", "/v1/topics/t/records", as_form, &valid).await.0, 415);
    assert_eq!(record_count(running, "t").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_says_which_records_were_stored_when_a_partition_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = super::cluster::start(dir.path(), 3).await;
    create(&nodes[0], "t", 3, &[("replication.factor", "1")]).await;
    let records = json!([{"partition": 0}, {"partition": 1}, {"partition": 2}]);
    assert_eq!(post(&nodes[0], "t", &records).await.1["stored"], 3);
    let lost = nodes.pop().unwrap();
    lost.server.stop().await;
    lost.node.stop().await.unwrap();
    until("the node is known to be down", async || nodes[0].node.nodes("").iter().any(|node| !node.is_alive))
        .await;
    let (status, said) = post(&nodes[0], "t", &records).await;
    assert!(
        status == 503 && said["error"].as_str().unwrap().starts_with("2 of 3 records were stored"),
        "{said}"
    );
    let results = said["records"].as_array().unwrap();
    let down = results.iter().find(|result| result["outcome"] == "not_stored").unwrap();
    assert!(down["offset"].is_null() && results.iter().filter(|it| it["offset"] == 1).count() == 2, "{said}");
    for _ in 0..3 {
        assert_eq!(post(&nodes[0], "t", &json!([{}])).await.0, 201, "a keyless list avoids that partition");
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_stores_its_body_with_a_key_and_headers_from_the_request() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    create(running, "t", 3, &[]).await;
    let body = json!({"order": {"id": u64::MAX, "by": "ana"}});
    let headers = "Content-Type: text/plain\r\nX-Event: push\r\n";
    let hook = async |query: &str| {
        call(running, "POST", &format!("/v1/topics/t/webhook?{query}"), headers, &body).await
    };
    for (query, key) in [
        ("key=k", "k"),
        ("key_header=x-event", "push"),
        ("key_field=order.by", "ana"),
        ("key_field=order.id", "18446744073709551615"),
    ] {
        let (status, result) = hook(&format!("{query}&headers=X-Event,X-Absent")).await;
        assert_eq!((status, &result["partition"]), (201, &json!(partition_for_key(key.as_bytes(), 3))));
        let record = stored(running, "t", &result).await;
        assert_eq!(
            (&record["key"]["text"], &record["value"]["text"]),
            (&json!(key), &json!(body.to_string()))
        );
        assert_eq!(
            record["headers"],
            json!([[{"text": "X-Event", "bytes": 7}, {"text": "push", "bytes": 4}]])
        );
    }
    for query in [
        "key_field=order.no",
        "key_header=no",
        "key=a&key_field=order",
        "headers=Cookie",
        "message=M",
        "kye=a",
    ] {
        assert_eq!(hook(query).await.0, 400, "{query}");
    }
    assert_eq!(hook("schema=missing").await.0, 404);
    assert_eq!(record_count(running, "t").await, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producing_obeys_acls_and_quotas_and_a_busy_sender_is_audited_in_sum() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    create(&running, "t", 1, &[]).await;
    let schema = json!({"schema": r#""string""#});
    assert_eq!(call(&running, "POST", "/v1/registry/subjects/s/versions", JSON, &schema).await.0, 200);
    let [root, ana] = sign_up(&running, &[("topic:t", "produce")]).await;
    let status = async |path: &str, headers: &str| {
        call(&running, "POST", &format!("/v1/topics/{path}"), headers, &json!({"value": {"json": "a"}}))
            .await
            .0
    };
    assert_eq!(status("default/webhook", &ana).await, 403);
    assert_eq!(status("t/webhook?schema=s", &ana).await, 403);
    assert_eq!(status("_audit/webhook", &root).await, 403);
    assert_eq!(status("t/webhook", &format!("{ana}Origin: http://other.example\r\n")).await, 403);
    let sign_in = format!("PUT /console/token HTTP/1.0\r\nHost: {}\r\n{ana}\r\n", running.address());
    let response = running.http(&sign_in).await;
    let cookie = response.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let with_cookie = format!("{JSON}Cookie: {cookie}\r\n");
    assert_eq!(
        (status("t/webhook", &with_cookie).await, status("t/records", &with_cookie).await),
        (401, 201)
    );
    for _ in 0..24 {
        assert_eq!(status("t/webhook", &ana).await, 201);
    }
    let quota = json!({"user": "ana", "rates": {"producer_byte_rate": 1}});
    assert_eq!(call(&running, "PATCH", "/v1/quotas", &root, &quota).await.0, 204);
    let large = json!("x".repeat(100_000));
    assert_eq!(call(&running, "POST", "/v1/topics/t/webhook", &ana, &large).await.0, 201);
    assert_eq!(status("t/webhook", &ana).await, 429);

    // A server that stops writes its summaries.
    running.stop().await;
    let running = &Running::start(dir.path()).await;
    let events = async || {
        let path = "/v1/topics/_audit/records?where=record.send%20ana";
        let (_, page) = call(running, "GET", path, &root, &Value::Null).await;
        let parse = |record: &Value| serde_json::from_str(record["value"]["text"].as_str().unwrap()).unwrap();
        let mut events: Vec<Value> = page["records"].as_array().into_iter().flatten().map(parse).collect();
        // An event may be written again after a restart.
        events.sort_by_key(|event| event["number"].as_u64());
        events.dedup();
        events
    };
    until("the summary is in the audit log", async || events().await.iter().any(|it| it["count"] == 16))
        .await;
    assert_eq!(events().await.len(), 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn without_a_metadata_leader_the_error_says_that_nothing_was_stored() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = super::cluster::start(dir.path(), 3).await;
    create(&nodes[0], "t", 1, &[]).await;
    assert_eq!(post(&nodes[0], "t", &json!({})).await.0, 201);
    for lost in nodes.split_off(1) {
        lost.server.stop().await;
        lost.node.stop().await.unwrap();
    }
    let (status, said) = post(&nodes[0], "t", &json!([{}, {}])).await;
    assert!(status == 503 && said["error"].as_str().unwrap().starts_with("no record was stored"), "{said}");
    stop_all(nodes).await;
}
