//! Consumer lag in all places that show it, and changes to a group's offsets.

use proglog::client::{Fetched, Start};
use proglog_partition::partition::{Delivery, Partition};
use proglog_wire::batch::{
    BatchBuilder, BatchHeader, Compression, Marker, NewRecord, Producer, TRANSACTIONAL_IDS,
};
use serde_json::{Value, json};

use super::cluster::{ready, start};
use super::command::{Serving, proglog, text};
use super::console::get;
use super::http::{JSON, call};
use super::running::{Running, stop_all, until};
use super::secure::wait;

fn batch(producer: Producer, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    let record = NewRecord { timestamp: jiff::Timestamp::now().as_millisecond(), ..NewRecord::default() };
    (0..records).for_each(|_| builder.push(&record).unwrap());
    builder.finish(producer).unwrap().to_vec()
}

async fn append(running: &Running, partition: i32, records: usize) {
    let batch = batch(Producer::NONE, records);
    until("a batch is appended", async || {
        running.node.append_at_leader("t", partition, batch[..].into()).await.is_ok()
    })
    .await;
}

/// Writes the only transaction of a producer, and ends it unless `commits` is `None`.
pub(super) async fn transact(partition: &Partition, producer: i64, records: usize, commits: Option<bool>) {
    let id = TRANSACTIONAL_IDS.start + producer;
    let batch = batch(Producer { id, epoch: 0, base_sequence: 0 }, records);
    let batch = BatchHeader::decode(&batch).unwrap().flagged(&batch, true);
    let put = partition.put_taken(batch[..].into(), 0, Some(1), Delivery::Sequential).await;
    put.unwrap().offset().await.unwrap();
    if let Some(commits) = commits {
        let marker = Marker { producer_id: id, epoch: 0, commits, number: 1, first_offset: None };
        partition.mark(marker).await.unwrap();
    }
}

async fn commit(running: &Running, offsets: &[i64]) {
    let offsets = offsets
        .iter()
        .enumerate()
        .map(|(at, offset)| json!({"topic": "t", "partition": at, "offset": offset}));
    let body = json!({"offsets": Vec::from_iter(offsets)});
    assert_eq!(call(running, "PATCH", "/v1/groups/g", JSON, &body).await.0, 200);
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

/// Waits until the list, the description, the metrics and the console agree on the lag of the group `g`.
async fn expect_lag(running: &Running, expected: u64) {
    let sum = |rows: &Value| rows.as_array().unwrap().iter().filter_map(Value::as_u64).sum::<u64>();
    until(&format!("a lag of {expected} everywhere"), async || {
        let nodes = get(running, "/v1/metrics").await;
        get(running, "/v1/groups").await["groups"][0]["lag"] == expected
            && sum(&column(&get(running, "/v1/groups/g").await["partitions"], "lag")) == expected
            && sum(&column(&column(&nodes["nodes"], "group_lags"), "g")) == expected
            && get(running, "/v1/lags").await["lags"][0]["records"] == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_without_a_commit_count_also_when_added_later() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    append(&running, 0, 5).await;
    let mut member = running.client().await.group_consumer("t", "g", Start::Beginning).await.unwrap();
    while member.fetch().await.unwrap().is_empty() {}
    expect_lag(&running, 5).await;
    let described = get(&running, "/v1/groups/g").await;
    assert_eq!((&described["offsets"], &described["partitions"][0]["offset"]), (&json!([]), &Value::Null));
    let lag = get(&running, "/v1/lags?group=g").await["lags"][0].clone();
    assert_eq!((&lag["uncommitted"], &lag["partitions"][0]["offset"]), (&json!(1), &json!(-1)));

    let (delete, reset) = (json!({"topic": "t"}), json!({"topic": "t", "to": "end"}));
    assert_eq!(call(&running, "POST", "/v1/groups/g/delete-offsets", JSON, &delete).await.0, 404);
    assert_eq!(call(&running, "POST", "/v1/groups/g/reset", JSON, &reset).await.0, 409);
    member.close().await.unwrap();
    append(&running, 0, 1).await;
    let mut member = running.client().await.group_consumer("t", "g", Start::Beginning).await.unwrap();
    while member.fetch().await.unwrap().is_empty() {}
    assert_eq!(call(&running, "POST", "/v1/groups/g/delete-offsets", JSON, &delete).await.0, 409);
    member.close().await.unwrap();
    running.node.add_partitions("t", 2, false).await.unwrap();
    append(&running, 1, 3).await;
    expect_lag(&running, 3).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_group_that_commits_owes_the_records_of_an_uncommitted_partition() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    running.node.create_topic("t", 2, Vec::new(), false).await.unwrap();
    commit(running, &[0]).await;
    let mut members = Vec::new();
    for group in ["external", "g"] {
        let mut member = running.client().await.group_consumer("t", group, Start::Beginning).await.unwrap();
        assert!(member.fetch().await.unwrap().is_empty());
        members.push(member);
    }
    // The history has the age on which an alarm depends.
    let owed_ms = async |group: &str| {
        let lags = get(running, &format!("/v1/lags?group={group}")).await;
        lags["lags"][0]["hour"].as_array()?.last()?[1].as_i64()
    };
    until("the group that commits is late", async || {
        append(running, 1, 1).await;
        owed_ms("g").await > Some(0)
    })
    .await;
    assert_eq!(owed_ms("external").await, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_records_count_before_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(dir.path()).await;
    running.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    let partition = running.node.partition("t", 0).await.unwrap();
    // Records at 0 to 2, aborted ones at 4 and 5, records at 7, 8 and 10, and an open transaction from 12 on.
    let transactions = [(3, Some(true)), (2, Some(false)), (2, Some(true)), (1, Some(true)), (4, None)];
    for (producer, (records, commits)) in (0..).zip(transactions) {
        transact(&partition, producer, records, commits).await;
    }
    partition.trim(1).await.unwrap();
    drop(partition);
    for has_restarted in [false, true] {
        for (offset, lag) in
            [(i64::MIN, 5), (0, 5), (2, 4), (3, 3), (5, 3), (8, 2), (9, 1), (11, 0), (i64::MAX, 0)]
        {
            commit(&running, &[offset]).await;
            let row = get(&running, "/v1/groups/g").await["partitions"][0].clone();
            assert_eq!(
                (&row["lag"], &row["is_exact"]),
                (&json!(lag), &json!(true)),
                "{offset} {has_restarted}"
            );
        }
        commit(&running, &[2]).await;
        expect_lag(&running, 4).await;
        let shift = json!({"topic": "t", "shift_by": 6, "dry_run": true});
        let change = call(&running, "POST", "/v1/groups/g/reset", JSON, &shift).await.1["changes"][0].clone();
        assert_eq!([&change["new_offset"], &change["skipped"], &change["lag"]], [8, 2, 2]);
        assert_eq!(change["is_exact"], true);
        running.stop().await;
        running = Running::start(dir.path()).await;
    }
    running.stop().await;
}

#[test]
fn compaction_gaps_are_no_lag() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    serving
        .call("topic create t -c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0", "");
    serving.call("produce t -K :", "a:1\nb:1\nc:1\nd:1\ne:1\n");
    serving.call("consume t --group g --count 2", "");
    serving.call("produce t -K :", "a:2\nd:2\n");
    wait("the compaction", || serving.call("consume t", "").lines().count() == 5);
    let lag = || {
        serde_json::from_str::<Value>(&serving.call("group list --json", "")).unwrap()["groups"][0]["lag"]
            .clone()
    };
    let mut last = None;
    wait("a lag without the gap", || {
        let now = lag();
        if last.replace(now.clone()).as_ref() != Some(&now) {
            eprintln!("lag {now}: {}", serving.call("group describe g --json", ""));
        }
        now == 4
    });
    // The record at offset 2 is still there, and the one at 3 is not.
    for is_warned in [false, true] {
        let shift = ["group", "reset", "g", "--topic", "t", "--to", "+1", "--server", &serving.server];
        let done = proglog(&shift).output().unwrap();
        assert_eq!(
            (done.status.success(), text(&done.stderr).contains("passes no record")),
            (true, is_warned)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lag_of_a_partition_without_a_leader_is_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(dir.path(), 3).await;
    let settings = vec![("replication.factor".to_string(), "1".to_string())];
    nodes[0].node.create_topic("t", 3, settings, false).await.unwrap();
    ready(&nodes).await;
    for partition in 0..3 {
        append(&nodes[0], partition, 10).await;
    }
    commit(&nodes[0], &[4, 4, 4]).await;
    expect_lag(&nodes[0], 18).await;
    let topic = get(&nodes[0], "/v1/topics/t").await;
    assert_eq!(column(&topic["partitions"], "in_sync_replicas"), column(&topic["partitions"], "nodes"));
    assert!(
        topic["defaults"]["cleanup.policy"] == "delete" && topic["defaults"]["replication.factor"].is_null()
    );
    let leaders = column(&topic["partitions"], "leader");
    let lost = leaders.as_array().unwrap().iter().position(|leader| leader == "n3").unwrap();

    nodes.pop().unwrap().stop().await;
    let running = &nodes[0];
    until("the metrics know", async || get(running, "/v1/metrics").await["unknown_group_lags"]["g"] == 1)
        .await;
    let listed = get(running, "/v1/groups").await["groups"][0].clone();
    assert_eq!([&listed["lag"], &listed["unknown_partitions"]], [12, 1]);
    assert!(get(running, "/v1/groups/g").await["partitions"][lost]["lag"].is_null());
    until("the console knows", async || get(running, "/v1/lags").await["lags"][0]["unknown"] == 1).await;
    until("Prometheus knows", async || {
        let page = running.http("GET /metrics HTTP/1.0\r\n\r\n").await;
        page.contains("proglog_group_lag_unknown_partitions{group=\"g\"} 1\n")
    })
    .await;

    let other = (lost + 1) % 3;
    let reset = json!({"topic": "t", "partitions": [other], "shift_by": 1});
    until("another partition is shifted", async || {
        let preview = json!({"topic": "t", "partitions": [other], "to": "end", "dry_run": true});
        call(running, "POST", "/v1/groups/g/reset", JSON, &preview).await.0 == 200
    })
    .await;
    assert_eq!(call(running, "POST", "/v1/groups/g/reset", JSON, &reset).await.0, 200);
    let (status, said) =
        call(running, "POST", "/v1/groups/g/reset", JSON, &json!({"topic": "t", "to": "end"})).await;
    assert!(status == 503 && said.to_string().contains(&format!("t/{lost}")), "{said}");
    let expected: Value = (0..3).map(|partition| if partition == other { 5 } else { 4 }).collect();
    assert_eq!(column(&get(running, "/v1/groups/g").await["offsets"], "offset"), expected);
    stop_all(nodes).await;
}

#[test]
fn offsets_are_reset_by_partition_shifted_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    serving.call("topic create t --partitions 2", "");
    for partition in 0..2 {
        serving.call(&format!("produce t --partition {partition}"), &"x\n".repeat(10));
    }
    serving.call("consume t --group g", "");
    serving.call("topic trim t --before 2", "");
    for (line, code, said, offsets) in [
        ("reset g --topic t:1 --to 4", 0, "", json!([10, 4])),
        ("reset g --topic t -p 1 --to +1", 0, "", json!([10, 5])),
        ("reset g --topic t --shift-by -4", 0, "clamped to the log in 1 partition", json!([6, 2])),
        ("reset g --topic t:0,1 --shift-by +5", 0, "clamped", json!([10, 7])),
        ("reset g --topic t --to -1", 0, "", json!([9, 9])),
        ("reset g --topic t --to beginning --dry-run", 0, "dry run", json!([9, 9])),
        ("reset g --topic t -p 2 --to 3", 1, "none with number 2", json!([9, 9])),
        ("reset g --topic t:x --to 3", 2, "orders:0,2", json!([9, 9])),
        ("reset g --topic t:0 -p 1 --to 3", 2, "either", json!([9, 9])),
        ("reset g --topic t --to 3 --shift-by 1", 2, "--shift-by", json!([9, 9])),
        ("reset g --topic t", 2, "--to", json!([9, 9])),
        ("delete-offsets g --topic t --dry-run", 0, "Would delete 2 offsets", json!([9, 9])),
        ("delete-offsets g --topic t:0", 0, "Deleted 1 offset", json!([9])),
        ("reset g --topic t:0 --to +1", 2, "no committed offset in t/0", json!([9])),
        ("reset g --topic t --shift-by -1", 0, "", json!([8])),
        ("delete-offsets g --topic t", 0, "", json!([])),
        ("delete-offsets g --topic t", 1, "no committed offset in t", json!([])),
    ] {
        let words = ["group"].into_iter().chain(line.split(' ')).chain(["--server", &serving.server]);
        let done = proglog(&Vec::from_iter(words)).output().unwrap();
        let printed = text(&done.stdout) + &text(&done.stderr);
        assert!(done.status.code() == Some(code) && printed.contains(said), "{line}: {done:?}");
        let group: Value = serde_json::from_str(&serving.call("group describe g --json", "")).unwrap();
        assert_eq!(column(&group["offsets"], "offset"), offsets, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_to_offsets_are_checked_authorized_and_audited() {
    let dir = tempfile::tempdir().unwrap();
    let running = &Running::start(dir.path()).await;
    running.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    append(running, 0, 10).await;
    commit(running, &[4]).await;
    for (body, status) in [
        (json!({"topic": "t"}), 400),
        (json!({"topic": "t", "to": "end", "shift_by": 1}), 400),
        (json!({"topic": "t", "to": "end", "partitions": []}), 400),
        (json!({"topic": "t", "to": {"offset": 1_798_430_000_000_i64}}), 400),
        (json!({"topic": "t", "to": "end", "partition": 0}), 422),
        (json!({"topic": "other", "to": "end"}), 404),
    ] {
        assert_eq!(call(running, "POST", "/v1/groups/g/reset", JSON, &body).await.0, status, "{body}");
    }

    let mut users = Vec::new();
    for name in ["root", "viewer", "reader"] {
        let (_, added) = call(running, "POST", "/v1/users", JSON, &json!({"name": name})).await;
        users.push(format!("{JSON}Authorization: Bearer {}\r\n", added["token"].as_str().unwrap()));
    }
    let acls = [
        ("root", "*", "admin"),
        ("viewer", "topic:t", "describe"),
        ("viewer", "group:g", "describe"),
        ("reader", "topic:t", "consume"),
        ("reader", "group:g", "consume"),
    ];
    let acls = acls.map(|(principal, resource, action)| json!({"principal": principal, "resource": resource, "action": action}));
    let [root, viewer, reader] = &users[..] else { unreachable!() };
    assert!(call(running, "PATCH", "/v1/acls", root, &json!({"add": acls})).await.0 < 300);
    for (user, path, body, status) in [
        (viewer, "reset", json!({"topic": "t", "shift_by": 1, "dry_run": true}), 200),
        (viewer, "reset", json!({"topic": "default", "to": "end", "dry_run": true}), 403),
        (viewer, "reset", json!({"topic": "t", "shift_by": 1}), 403),
        (reader, "reset", json!({"topic": "default", "to": "end"}), 403),
        (reader, "reset", json!({"topic": "t", "shift_by": 1}), 200),
        (viewer, "delete-offsets", json!({"topic": "t", "dry_run": true}), 200),
        (reader, "delete-offsets", json!({"topic": "t"}), 403),
        (root, "delete-offsets", json!({"topic": "t"}), 200),
    ] {
        let (found, said) = call(running, "POST", &format!("/v1/groups/g/{path}"), user, &body).await;
        assert_eq!(found, status, "{path} {body}: {said}");
    }
    let events = async || {
        let Ok(partition) = running.node.partition("_audit", 0).await else { return Vec::new() };
        let records =
            Fetched::of(0, 0, partition.fetch(0, 1 << 20, 1 << 20).await.unwrap()).records().unwrap();
        Vec::from_iter(
            records.iter().map(|it| serde_json::from_slice::<Value>(it.value.as_ref().unwrap()).unwrap()),
        )
    };
    until("the deletion is audited", async || {
        events().await.iter().any(|event| event["event"] == "group.delete_offsets")
    })
    .await;
    let mut audit = events().await;
    audit.retain(|event| event["group"] == "g" && event["principal"].is_string());
    let audit = Value::from(audit);
    assert_eq!(column(&audit, "event"), json!(["group.reset", "group.delete_offsets"]));
    assert_eq!(column(&audit, "principal"), json!(["reader", "root"]));
    assert_eq!(audit[0]["offsets"], json!([{"topic": "t", "partition": 0, "from": 4, "to": 5}]));
}
