//! Which rows a table has when types widen, keys change, records expire or ACLs hide a schema, and what the status says then.

use std::fs;

use bytes::BytesMut;
use proglog::api::TableInfo;
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use proglog::node::TopicFault;
use serde_json::{Value, json};

use super::cluster::append_when_led;
use super::golden::copy;
use super::kafka::transactions::Transactional;
use super::running::{Running, record_of, stop_all, until};
use super::tables::{add, create, set, state};
use super::tiering::Site;

async fn start(site: &Site, settings: &[(&str, &str)]) -> Running {
    let running = site.start("a", &[]).await;
    create(&running).await;
    for (name, value) in settings {
        set(&running, name, value).await.unwrap();
    }
    running
}

async fn ask(running: &Running, request: &str, body: &Value) -> String {
    let body = body.to_string();
    let head = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    running.http(&format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}")).await
}

async fn status(running: &Running) -> String {
    running.http("GET /v1/status HTTP/1.0\r\n\r\n").await
}

/// The columns of fields, with their types.
async fn columns(running: &Running) -> String {
    let all = running.node.tables().describe("t").await.unwrap().columns;
    Vec::from_iter(
        all.iter().filter(|it| it.field.is_some()).map(|it| format!("{}:{}", it.name, it.type_name)),
    )
    .join(" ")
}

async fn operations(running: &Running) -> String {
    let snapshots = state(running).await.unwrap()["history"]["snapshots"].clone();
    Vec::from_iter(snapshots.as_array().unwrap().iter().map(|it| it["operation"].as_str().unwrap())).join(" ")
}

async fn start_offset(running: &Running) -> i64 {
    running.node.partition("t", 0).await.unwrap().start_offset()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_widens_and_each_node_warns_of_new_misfits_until_a_chosen_type_takes_them() {
    let site = Site::new();
    let running = start(&site, &[]).await;
    let other = site.start("b", &[&running.nodes_address]).await;
    add(&running, &[]).await;
    add(&running, &[r#"{"n": 1}"#]).await;
    assert!(matches!(
        add(&running, &[r#"{"n": 2.5}"#]).await,
        TableInfo { misfits: 0, is_current: true, .. }
    ));
    assert_eq!(
        [columns(&running).await, operations(&running).await],
        ["n:double", "append append append overwrite"]
    );
    assert!(!status(&running).await.contains("misfits"));
    assert_eq!(add(&running, &[r#"{"n": "3"}"#]).await.misfits, 1);
    for node in [&running, &other] {
        until("the status warns", async || status(node).await.contains("The table t has new misfits")).await;
    }
    let answer = ask(&other, "POST /v1/tables/t/rebuild", &json!({"types": {"n": "decimal(9,1)"}})).await;
    assert!(answer.contains(r#""misfits":0"#), "{answer}");
    let types =
        other.node.meta().read(|state| state.topic("t").unwrap().settings.text("table.types").to_string());
    assert_eq!([types, columns(&running).await], ["n=decimal(9,1)", "n:decimal(9, 1)"]);
    until("the warning ends", async || !status(&other).await.contains("misfits")).await;
    stop_all([other, running]).await;
}

async fn change(running: &Running, changes: &[(&str, Option<&str>)]) -> TableInfo {
    let mut batch = BatchBuilder::new(Compression::None, 1 << 20);
    for (key, value) in changes {
        batch
            .push(&NewRecord { key: Some(key.as_bytes()), value: value.map(str::as_bytes), ..record_of(b"") })
            .unwrap();
    }
    running
        .node
        .append_at_leader("t", 0, BytesMut::from(batch.finish(Producer::NONE).unwrap()))
        .await
        .unwrap();
    add(running, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turning_compaction_on_and_off_swaps_between_the_last_values_and_the_log() {
    let (site, one) = (Site::new(), Some(r#"{"n": 1}"#));
    let running = start(&site, &[]).await;
    add(&running, &[]).await;
    assert_eq!(change(&running, &[("a", one), ("a", one), ("b", one), ("c", one)]).await.rows, 4);
    let uuid = state(&running).await.unwrap()["uuid"].clone();
    set(&running, "cleanup.policy", "compact").await.unwrap();
    assert!(set(&running, "table.retention.ms", "-1").await.unwrap_err().contains("last value of each key"));
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 3, is_current: true, .. }));
    assert_eq!(change(&running, &[("b", None), ("d", Some(r#"{"n": 0.5, "new": true}"#))]).await.rows, 3);
    assert_eq!(columns(&running).await, "n:double new:boolean");
    running.node.trim("t", 0, 2).await.unwrap();
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 2, misfits: 0, is_current: true, .. }));
    assert!(matches!(
        change(&running, &[("c", None), ("d", None)]).await,
        TableInfo { rows: 0, files: 1, .. }
    ));
    set(&running, "cleanup.policy", "delete").await.unwrap();
    assert_eq!((add(&running, &[]).await.rows, &state(&running).await.unwrap()["uuid"]), (6, &uuid));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_is_neither_dropped_nor_rebuilt_until_its_retention_is_unset() {
    let site = Site::new();
    let running = start(&site, &[("table.retention.ms", "-1")]).await;
    append_when_led(&running.node, "t", br#"{"n": 1}"#).await.unwrap();
    running.node.trim("t", 0, -1).await.unwrap();
    assert!(matches!(
        add(&running, &[r#"{"n": 0.5}"#]).await,
        TableInfo { rows: 2, misfits: 0, is_current: true, .. }
    ));
    assert_eq!(columns(&running).await, "n:long n_2:double");
    until("the status warns", async || status(&running).await.contains("into a second column")).await;
    let mut refusals = vec![running.node.delete_topic("t").await.unwrap_err().to_string()];
    refusals.push(ask(&running, "POST /v1/tables/t/rebuild", &json!({})).await);
    for (name, value) in [("table.enable", "false"), ("table.format", "text"), ("table.types", "n=double")] {
        refusals.push(set(&running, name, value).await.unwrap_err());
    }
    assert!(refusals.iter().all(|refusal| refusal.contains("only copy")), "{refusals:?}");
    running.stop().await;

    let (kept, moved) = (site.path("store/namespaces/tables/files/t/table.json"), site.path("moved"));
    fs::rename(&kept, &moved).unwrap();
    let running = site.start("a", &[]).await;
    assert!(add(&running, &[]).await.error.unwrap().contains("put it back from a backup"));
    fs::rename(&moved, &kept).unwrap();
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 2, error: None, .. }));
    // The records have a timestamp of 1970, so only the one that the topic still has stays.
    set(&running, "table.retention.ms", "86400000").await.unwrap();
    until("the sealed file expires", async || add(&running, &[]).await.rows == 1).await;
    set(&running, "table.retention.ms", "-2").await.unwrap();
    running.node.delete_topic("t").await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_is_written_again_or_raises_an_alarm_if_its_records_are_gone() {
    for setting in [("cleanup.policy", "compact"), ("table.retention.ms", "-1")] {
        let site = Site::new();
        let running = start(&site, &[setting]).await;
        change(&running, &[("a", Some("{}")), ("b", Some("{}"))]).await;
        let files = site.path("store/namespaces/tables/files/t/files");
        let newest_folder = || fs::read_dir(&files).unwrap().map(|it| it.unwrap().path()).max().unwrap();
        let newest = || {
            let objects = fs::read_dir(newest_folder()).unwrap().map(|it| it.unwrap().path());
            objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap()
        };
        let first = newest();
        fs::remove_file(&first).unwrap();
        running.node.tables().scrub_soon(Some("t/files/any"));
        until("it is written again", async || newest_folder() != first.parent().unwrap()).await;
        assert!(matches!(add(&running, &[]).await, TableInfo { rows: 2, error: None, .. }));
        if setting.0 == "cleanup.policy" {
            running.stop().await;
            continue;
        }
        running.node.trim("t", 0, -1).await.unwrap();
        running.stop().await;

        let (second, moved) = (newest(), site.path("moved"));
        fs::rename(&second, &moved).unwrap();
        let running = site.start("a", &[]).await;
        until("the status says so", async || status(&running).await.contains("has a damaged file")).await;
        assert!(add(&running, &[]).await.error.unwrap().contains("put it back from a backup"));
        fs::rename(&moved, &second).unwrap();
        until("the alarm ends", async || add(&running, &[]).await.error.is_none()).await;
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_ends_where_the_only_copy_does() {
    let site = Site::new();
    let running = start(&site, &[("table.retention.ms", "-1")]).await;
    add(&running, &["{}"; 2]).await;
    let mut open = Transactional::new(&running, "open", 600_000).await;
    open.write("{}").await.unwrap();
    append_when_led(&running.node, "t", b"{}").await.unwrap();
    let refusal = running.node.trim("t", 0, 4).await.unwrap_err().to_string();
    assert!(refusal.contains("a transaction is open from offset 2"), "{refusal}");
    assert!(matches!(running.node.trim("t", 0, 9).await, Err(TopicFault::OutOfRange { .. })));
    assert_eq!(running.node.trim("t", 0, -1).await.unwrap(), 2);
    assert_eq!(open.end(true).await, "ok");
    until("the trim succeeds", async || running.node.trim("t", 0, 4).await.is_ok()).await;
    assert_eq!(add(&running, &[]).await.rows, 4);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn retention_waits_for_the_table_that_outlives_its_records() {
    let site = Site::new();
    let running = start(&site, &[("table.retention.ms", "-1")]).await;
    add(&running, &["{}"]).await;
    append_when_led(&running.node, "t", b"{}").await.unwrap();
    for name in ["retention.ms", "segment.ms"] {
        set(&running, name, "1").await.unwrap();
    }
    until("retention has run", async || start_offset(&running).await > 0).await;
    assert_eq!(start_offset(&running).await, 1);
    assert_eq!(add(&running, &[]).await.rows, 2);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_keeps_the_rows_that_a_restore_takes_back_and_gets_those_that_replace_them() {
    let site = Site::new();
    let running = start(&site, &[("table.retention.ms", "-1")]).await;
    add(&running, &["{}"; 3]).await;
    running.stop().await;
    copy(&site.path("a"), &site.path("backup"));
    let running = site.start("a", &[]).await;
    add(&running, &[r#"{"lost": 1}"#; 2]).await;
    running.stop().await;

    // The lost offsets, and their leader epoch, are used again before the table notices.
    restore(&site, "backup");
    let running = Running::join(&site.path("a"), "a", &[]).await;
    add(&running, &[r#"{"new": 1}"#; 4]).await;
    running.stop().await;
    let running = site.start("a", &[]).await;
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 9, is_current: true, error: None, .. }));
    set(&running, "table.retention.ms", "-2").await.unwrap();
    assert_eq!(add(&running, &[]).await.rows, 7);
    running.stop().await;
}

fn restore(site: &Site, backup: &str) {
    fs::remove_dir_all(site.path("a")).unwrap();
    fs::rename(site.path(backup), site.path("a")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_has_no_record_twice_after_restores_across_many_leader_epochs() {
    let site = Site::new();
    let mut running = start(&site, &[("table.retention.ms", "-1")]).await;
    add(&running, &["{}"; 3]).await;
    for epoch in 0..18 {
        running.stop().await;
        if epoch < 2 {
            copy(&site.path("a"), &site.path(&format!("backup{epoch}")));
        }
        running = site.start("a", &[]).await;
        add(&running, &[r#"{"lost": 1}"#]).await;
    }
    for (backup, rows) in [("backup1", 22), ("backup0", 23)] {
        running.stop().await;
        restore(&site, backup);
        running = site.start("a", &[]).await;
        let table = add(&running, &[&json!({backup: 1}).to_string()]).await;
        assert_eq!((table.rows, table.error), (rows, None));
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_has_no_record_twice_when_a_rollback_opens_a_transaction_again() {
    for is_marked in [true, false] {
        let site = Site::new();
        let running = start(&site, &[("table.retention.ms", "-1")]).await;
        let mut open = Transactional::new(&running, "open", 600_000).await;
        open.write("{}").await.unwrap();
        add(&running, &["{}"; 3]).await;
        running.stop().await;
        copy(&site.path("a"), &site.path("backup"));
        if !is_marked {
            fs::remove_file(site.path("backup/stamp")).unwrap();
        }
        let running = site.start("a", &[]).await;
        open.reconnect(&running).await;
        assert_eq!(open.end(true).await, "ok");
        until("the commit", async || add(&running, &[]).await.rows == 4).await;
        running.stop().await;

        restore(&site, "backup");
        let running = site.start("a", &[]).await;
        if !is_marked {
            let error = add(&running, &[]).await.error;
            assert!(error.as_ref().is_some_and(|it| it.contains("from offset 0 on")), "{error:?}");
            Transactional::new(&running, "open", 600_000).await;
        }
        add(&running, &[r#"{"new": 1}"#]).await;
        until("the new record", async || add(&running, &[]).await.rows > 4).await;
        assert_eq!(add(&running, &[]).await.rows, 5);
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_table_finds_its_damaged_state() {
    let site = Site::new();
    let running = start(&site, &[("table.retention.ms", "-1"), ("table.delay.ms", "0")]).await;
    add(&running, &["{}"]).await;
    // The writer has read it since, and so has it in its cache.
    add(&running, &[]).await;
    let folder = site.path("store/namespaces/tables/files/t/table.json");
    fs::remove_dir_all(&folder).unwrap();
    until("it is written again", async || folder.exists()).await;
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 1, error: None, .. }));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_metadata_follows_the_table_and_leaves_other_objects_alone() {
    let site = Site::new();
    let (folder, running) = (site.path("store/iceberg/t"), start(&site, &[("table.history.ms", "0")]).await);
    let count = |kind: &str| {
        let files = fs::read_dir(folder.join("metadata")).into_iter().flatten();
        files.filter(|it| it.as_ref().unwrap().file_name().to_string_lossy().starts_with(kind)).count()
    };
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("theirs"), "").unwrap();
    set(&running, "table.direct", "true").await.unwrap();
    assert!(add(&running, &["{}"]).await.error.unwrap().contains("has other objects"));
    fs::remove_file(folder.join("theirs")).unwrap();
    for _ in 0..3 {
        assert_eq!(add(&running, &["{}"]).await.error, None);
    }
    let version = fs::read_to_string(folder.join("metadata/version-hint.text")).unwrap();
    let metadata: Value = fs::read_to_string(folder.join(format!("metadata/v{version}.metadata.json")))
        .unwrap()
        .parse()
        .unwrap();
    let list = metadata["snapshots"][0]["manifest-list"].as_str().unwrap().strip_prefix("file://").unwrap();
    assert_eq!((fs::exists(list).unwrap(), count("snap-"), count("manifest-")), (true, 1, 4));
    set(&running, "table.enable", "false").await.unwrap();
    until("the copy goes with the table", async || count("") == 0).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_cannot_reveal_a_schema_that_the_readers_of_its_topic_may_not_see() {
    let site = Site::new();
    let running = start(&site, &[]).await;
    for (subject, field) in [("t-value", "own"), ("wages-value", "salary")] {
        let schema = json!({"type": "record", "name": "R", "fields": [{"name": field, "type": "long"}]});
        let request = format!("POST /v1/registry/subjects/{subject}/versions");
        assert!(ask(&running, &request, &json!({"schema": schema.to_string()})).await.contains("200 OK"));
    }
    let allow = async |principal: &str, resource: &str, action: &str| {
        let acl = json!({"add": [{"principal": principal, "resource": resource, "action": action}]});
        assert!(ask(&running, "PATCH /v1/acls", &acl).await.contains("200 OK"));
    };
    allow("anonymous", "*", "admin").await;
    allow("mallory", "t", "consume").await;
    assert_eq!(add(&running, &["\0\0\0\0\x01\x02", "\0\0\0\0\x02\x02"]).await.misfits, 1);
    assert_eq!(columns(&running).await, "own:long");
    allow("mallory", "subject:wages-value", "consume").await;
    ask(&running, "POST /v1/tables/t/rebuild", &json!({})).await;
    assert_eq!(columns(&running).await, "own:long salary:long");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_gets_its_new_format_before_it_outlives_its_records_and_a_pin_when_that_setting_vanishes() {
    let site = Site::new();
    let running = start(&site, &[]).await;
    add(&running, &[r#"{"l": [1]}"#; 2]).await;
    running.node.trim("t", 0, 1).await.unwrap();
    let both = [("table.format", "typed"), ("table.retention.ms", "-1")];
    running
        .node
        .set_topic("t", both.map(|(name, value)| (name.into(), Some(value.into()))).into(), false)
        .await
        .unwrap();
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 1, is_current: true, error: None, .. }));
    assert_eq!(columns(&running).await, "l:list<long>");
    running.node.trim("t", 0, -1).await.unwrap();
    assert_eq!(add(&running, &[]).await.rows, 1);
    running.node.set_topic("t", vec![("table.retention.ms".into(), None)], false).await.unwrap();
    assert_eq!(add(&running, &[]).await.rows, 0);
    assert_eq!(fs::read_dir(site.path("store/namespaces/tables/pins")).unwrap().count(), 1);
    running.stop().await;
}
