//! The life of a table on a real node, with a directory as its object store.

use std::fs;
use std::path::Path;

use proglog::api::TableInfo;
use proglog::meta::MetaState;
use serde_json::Value;

use super::cluster::append_when_led;
use super::golden::copy;
use super::kafka::restore::sh;
use super::kafka::transactions::Transactional;
use super::running::{Running, stop_all, until};
use super::tiering::Site;

pub(crate) async fn set(running: &Running, name: &str, value: &str) -> Result<(), String> {
    running
        .node
        .set_topic("t", vec![(name.to_string(), Some(value.to_string()))], false)
        .await
        .map_err(|fault| fault.to_string())
}

pub(crate) async fn create(running: &Running) {
    let settings = [("table.enable", "true"), ("table.delay.ms", "3600000")]
        .map(|(name, value)| (name.to_string(), value.to_string()));
    running.node.create_topic("t", 1, settings.into(), false).await.unwrap();
}

/// Appends values, and updates the table.
pub(crate) async fn add(running: &Running, values: &[&str]) -> TableInfo {
    for value in values {
        append_when_led(&running.node, "t", value.as_bytes()).await.unwrap();
    }
    running.node.tables().sync("t", None).await.unwrap()
}

pub(crate) async fn state(running: &Running) -> Option<Value> {
    let tier = running.node.tables().tier().unwrap();
    tier.whole(&tier.present().await.unwrap()?, "t/table.json", |bytes| serde_json::from_slice(bytes))
        .await
        .unwrap()
}

async fn metrics(running: &Running) -> [u64; 4] {
    let page = running.http("GET /metrics HTTP/1.0\r\n\r\n").await;
    let value = |name| {
        page.lines().find_map(|line| {
            line.strip_prefix(&format!("proglog_table_{name}{{topic=\"t\"}} "))?.parse().ok()
        })
    };
    assert!(value("bytes") > Some(0));
    ["rows", "misfit_rows", "lag_records", "failing"].map(|name| value(name).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_follows_its_topic_and_ends_with_it() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    create(&running).await;
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 0, files: 1, is_current: true, .. }));
    for (rows, files) in (1..).zip([1, 2, 3, 4, 5, 6, 7, 1]) {
        let table = add(&running, &[r#"{"n": 1}"#]).await;
        assert_eq!((table.rows, table.files), (rows, files));
    }
    let mut aborted = Transactional::new(&running, "aborted", 600_000).await;
    aborted.write("{}").await.unwrap();
    assert!(matches!(
        add(&running, &[r#"{"n": "x", "new": 1}"#]).await,
        TableInfo { rows: 8, is_current: true, .. }
    ));
    aborted.end(false).await;
    until("the marker counts", async || metrics(&running).await == [8, 0, 3, 0]).await;
    set(&running, "table.delay.ms", "0").await.unwrap();
    until("it is updated by itself", async || metrics(&running).await == [9, 1, 0, 0]).await;
    assert_eq!(
        state(&running).await.unwrap()["current"]["files"][0]["columns"],
        2,
        "the older file has the new column"
    );
    let mut late_sweep = running.node.tables().tier().unwrap().begin().await.unwrap();
    late_sweep.retain("t", |_| false);
    late_sweep.publish().await.unwrap();
    until("it comes back without a new record", async || state(&running).await.is_some()).await;
    assert_eq!(add(&running, &[]).await.rows, 9);
    for (before, rows) in [(3, 6), (-1, 0)] {
        running.node.trim("t", 0, before).await.unwrap();
        until("the rows are gone", async || metrics(&running).await[0] == rows).await;
    }
    set(&running, "table.format", "text").await.unwrap();
    assert!(matches!(add(&running, &["a line"]).await, TableInfo { rows: 1, misfits: 0, .. }));
    running.node.delete_topic("t").await.unwrap();
    create(&running).await;
    assert_eq!(add(&running, &[]).await.rows, 0);
    set(&running, "table.enable", "false").await.unwrap();
    until("its folder is gone", async || state(&running).await.is_none()).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_says_why_it_waits_and_begins_again_after_damage_or_a_restore() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    create(&running).await;
    add(&running, &["{}"]).await;
    running.stop().await;
    copy(&site.path("a"), &site.path("backup"));

    fs::remove_dir_all(site.path("store/namespaces/tables/files/t/table.json")).unwrap();
    let running = site.start("a", &[]).await;
    assert_eq!(add(&running, &[]).await.rows, 1);
    fs::rename(site.path("store"), site.path("away")).unwrap();
    fs::write(site.path("store"), "").unwrap();
    assert!(add(&running, &["{}"]).await.error.unwrap().contains("cannot be used now"));
    assert_eq!(metrics(&running).await, [1, 0, 1, 1]);
    until("the status says so", async || {
        running.http("GET /v1/status HTTP/1.0\r\n\r\n").await.contains("The table t is not updated")
    })
    .await;
    rustix::fs::renameat_with(
        rustix::fs::CWD,
        site.path("away"),
        rustix::fs::CWD,
        site.path("store"),
        rustix::fs::RenameFlags::EXCHANGE,
    )
    .unwrap();
    until("it catches up", async || metrics(&running).await == [2, 0, 0, 0]).await;
    running.stop().await;

    // Offset 1 gets another record before the table notices.
    fs::remove_dir_all(site.path("a")).unwrap();
    fs::rename(site.path("backup"), site.path("a")).unwrap();
    let running = Running::join(&site.path("a"), "a", &[]).await;
    assert!(add(&running, &["other"]).await.error.unwrap().contains("no object store"));
    running.stop().await;
    let running = site.start("a", &[]).await;
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 2, misfits: 1, .. }));
    assert_eq!(fs::read_dir(site.path("store/namespaces/tables/pins")).unwrap().count(), 1);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_drops_the_rows_of_a_transaction_that_a_restore_aborts() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    create(&running).await;
    let mut committed = Transactional::new(&running, "committed", 600_000).await;
    committed.write("{}").await.unwrap();
    add(&running, &["{}"]).await;
    // It keeps the cursor after the plain record, and before the commit marker.
    Transactional::new(&running, "open", 600_000).await.write("{}").await.unwrap();
    sh(&site.path(""), "$LSFS backup a backup").await.unwrap();
    assert_eq!(committed.end(true).await, "ok");
    until("the table has both records", async || add(&running, &[]).await.rows == 2).await;
    running.stop().await;

    // Without the object store, both transactions are aborted before the table is updated.
    sh(&site.path(""), "rm -r a; mv backup a").await.unwrap();
    let running = Running::join(&site.path("a"), "a", &[]).await;
    let busy = || running.node.meta().read(|state| state.transactions().busy().count());
    until("both are aborted", async || busy() == 0).await;
    running.stop().await;
    let running = site.start("a", &[]).await;
    until("only the plain record is left", async || add(&running, &[]).await.rows == 1).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_wait_for_the_upgrade_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let old = Running::join_with_level(8, "127.0.0.1:0", dir.path(), "n1", &[]).await.unwrap();
    old.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    assert!(set(&old, "table.enable", "true").await.unwrap_err().contains("level 9"));
    assert!(!old.node.tables().are_in("tables"));
    old.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_keeps_version_1_until_all_nodes_have_level_13() {
    let site = Site::new();
    let running = site.start("a", &[]).await;
    let old = site.start_with_level(12, "b", &[&running.nodes_address]).await;
    create(&running).await;
    for (name, value) in
        [("table.format", "typed"), ("table.retention.ms", "-1"), ("cleanup.policy", "compact")]
    {
        assert!(set(&running, name, value).await.unwrap_err().contains("level 13"), "{name}");
    }
    add(&running, &[r#"{"n": 1}"#]).await;
    assert!(matches!(
        add(&running, &[r#"{"n": 0.5}"#]).await,
        TableInfo { misfits: 1, is_current: true, .. }
    ));
    let before = state(&running).await.unwrap();
    assert_eq!(before["version"], 1);
    old.stop().await;
    let upgraded = site.start("b", &[&running.nodes_address]).await;
    until("it widens", async || matches!(add(&running, &[]).await, TableInfo { rows: 2, misfits: 0, .. }))
        .await;
    let after = state(&running).await.unwrap();
    assert_eq!((&after["version"], &after["uuid"]), (&2.into(), &before["uuid"]));
    stop_all([upgraded, running]).await;
}

/// Opens a golden table, which must keep its one file with a row and a misfit.
async fn continue_golden(folder: &str, settings: &[(&str, &str)]) {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(folder);
    if std::env::var_os("PROGLOG_WRITE_GOLDEN").is_some() && !golden.exists() {
        let site = Site::new();
        let running = site.start("a", &[]).await;
        create(&running).await;
        for (name, value) in settings {
            set(&running, name, value).await.unwrap();
        }
        add(&running, &[r#"{"n": 1, "key": [2]}"#, "misfit"]).await;
        running.stop().await;
        copy(&site.path(""), &golden);
    }
    let site = Site::new();
    copy(&golden, &site.path(""));
    let running = site.start("a", &[]).await;
    assert!(matches!(add(&running, &[]).await, TableInfo { rows: 2, misfits: 1, files: 1, .. }));
    let id = state(&running).await.unwrap()["current"]["files"][0]["id"].clone();
    let file = format!("files/{:010}-{:04}.parquet", id[0].as_u64().unwrap(), id[1].as_u64().unwrap());
    assert!(golden.join("store/namespaces/tables/files/t").join(file).exists(), "it has begun again");
    assert!(matches!(add(&running, &[r#"{"n": 2}"#]).await, TableInfo { rows: 3, misfits: 1, files: 2, .. }));
    assert!(matches!(
        add(&running, &[r#"{"n": 0.5}"#]).await,
        TableInfo { rows: 4, misfits: 1, files: 1, .. }
    ));
    running.node.meta().read(|state| assert_eq!(MetaState::decode(&state.encode()).as_ref(), Ok(state)));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_golden_table_goes_on_with_its_files() {
    continue_golden("tables", &[]).await;
    continue_golden("tables-v2", &[("table.format", "typed"), ("table.retention.ms", "-1")]).await;
}
