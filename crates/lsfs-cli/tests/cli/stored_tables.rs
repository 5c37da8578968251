//! `verify`, `backup` and `recover` with tables, which may be the only copy of their rows.

use std::fs;
use std::path::{Path, PathBuf};

use crate::backup::{at, start};
use crate::damage::flip_bit;
use crate::lsfs;
use crate::support::{Running, Scratch, contents, files, wait_until};
use crate::up::{get, stop, wait_until_up};

const ROWS: u64 = 100;

fn start_on(dir: &Path, store: &Path, namespace: &str) -> (Running, String) {
    let (any, flag) = ("127.0.0.1:0", "--store-namespace");
    wait_until_up(
        lsfs!(
            "up",
            "--rpc-port",
            "0",
            "--bind-addr",
            any,
            "--data-dir",
            dir,
            "--store",
            store,
            flag,
            namespace
        )
        .spawn(),
    )
}

/// Returns the rows of the table afterwards.
fn add_rows(address: &str) -> u64 {
    let lines = String::from_iter((0..ROWS).map(|id| format!("{{\"id\": {id}}}\n")));
    at(address, "produce -q orders").input(lines.as_bytes()).expect(0);
    synced_rows(address)
}

fn synced_rows(address: &str) -> u64 {
    at(address, "tables sync orders").run().expect(0);
    at(address, "tables --json").run().expect(0).json()["tables"][0]["rows"].as_u64().unwrap()
}

fn make_table(address: &str) {
    at(address, "topics create orders -c table.enable=true -c remote.storage.delay.ms=1s").run().expect(0);
    assert_eq!(add_rows(address), ROWS);
}

/// Objects beside the namespaces, as `table.direct` writes them.
fn put_plain_objects(store: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = store.join("iceberg/other/metadata");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("v1.metadata.json"), "{}").unwrap();
    fs::write(folder.join("version-hint.text"), "1").unwrap();
    contents(&store.join("iceberg"))
}

/// The object of the table's newest data file.
fn data_object(store: &Path, namespace: &str) -> PathBuf {
    let folder = store.join("namespaces").join(namespace).join("files/orders/files");
    files(&folder).into_iter().max().unwrap()
}

/// Also checks that the table has kept its file: one that is written again has a newer one.
fn expect_table_to_go_on(address: &str, store: &Path, namespace: &str, file: &Path) {
    assert_eq!(synced_rows(address), ROWS);
    assert_eq!(data_object(store, namespace), file);
    assert_eq!(add_rows(address), 2 * ROWS);
}

#[test]
fn verify_and_backup_name_a_damaged_or_missing_file_of_a_table() {
    let (scratch, data) = Scratch::with_path("data");
    let ((running, address), store) = (start(&data), data.join("objects"));
    make_table(&address);
    lsfs!("verify", &data).run().expect(0);
    stop(running);

    let object = data_object(&store, "tables");
    let name = format!("orders/files/{}", object.parent().unwrap().file_name().unwrap().display());
    let sound = fs::read(&object).unwrap();
    let harms: [&dyn Fn(); 3] =
        [&|| flip_bit(&object, 100), &|| fs::write(&object, &sound[..100]).unwrap(), &|| {
            fs::remove_file(&object).unwrap()
        }];
    for harm in harms {
        harm();
        let report = lsfs!("verify", "--json", &data).run().expect(4).json();
        let [damage] = &report["damage"].as_array().unwrap()[..] else { panic!("{report}") };
        assert_eq!(damage["file"].as_str(), object.to_str());
        assert!(damage["reason"].as_str().unwrap().contains(&name), "{report}");
        lsfs!("backup", &data, &scratch.path("copy")).run().expect(4).says(&["no backup", &name]);
        fs::write(&object, &sound).unwrap();
    }

    let head = store.join("namespaces/tables/HEAD");
    let version = fs::read_to_string(&head).unwrap();
    let manifest = store.join(format!("namespaces/tables/manifests/{}.json.gz", version.trim()));
    fs::write(&manifest, "no manifest").unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&["no table can be read"]);
    fs::remove_file(&manifest).unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&["no table can be read"]);
    fs::write(&head, "no version").unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&["tables/HEAD", "no table can be read"]);
}

#[test]
fn a_restored_backup_goes_on_with_its_table() {
    let (scratch, data) = Scratch::with_path("data");
    let ((running, address), copy) = (start(&data), scratch.path("copy"));
    make_table(&address);
    put_plain_objects(&data.join("objects"));
    lsfs!("backup", &data, &copy).run().expect(0).quietly();
    stop(running);

    let store = copy.join("objects");
    assert_eq!(files(&store.join("iceberg")).len(), 2);
    lsfs!("verify", &copy).run().expect(0);
    let file = data_object(&store, "tables");
    lsfs!("cluster", "rescue", "--yes", &copy).run().expect(0);
    let (running, address) = start(&copy);
    expect_table_to_go_on(&address, &store, "tables", &file);
    stop(running);
    lsfs!("verify", &copy).run().expect(0);
}

#[test]
#[ignore = "slow"]
fn a_recovered_cluster_takes_the_tables_of_a_shared_store_over() {
    let (scratch, store) = Scratch::with_path("store");
    let [lost, copy, new] = ["lost", "copy", "new"].map(|name| scratch.path(name));
    let plain = put_plain_objects(&store);
    let (running, address) = start_on(&lost, &store, "shop");
    make_table(&address);
    let recover = || lsfs!("recover", "--from", &store, "--store-namespace", "shop", "--dry-run", "--json");
    wait_until("the store has the records and the settings", || {
        let recovery = recover().run();
        let is_whole = |it: &serde_json::Value| it["next_offset"] == ROWS && it["lacks_settings"] == false;
        recovery.code == Some(0) && recovery.json()["partitions"].as_array().unwrap().iter().any(is_whole)
    });
    lsfs!("backup", &lost, &copy).run().expect(0).says(&["1 table", "--store"]);
    stop(running);

    let verify = |dir: &Path| lsfs!("verify", dir, "--store", &store, "--store-namespace", "shop").run();
    verify(&copy).expect(0);
    let (namespace, away) = (store.join("namespaces/shop-tables"), scratch.path("away"));
    fs::rename(&namespace, &away).unwrap();
    verify(&copy).expect(4).prints(&["shop-tables/HEAD", "the tables of orders"]);
    fs::rename(&away, &namespace).unwrap();

    let file = data_object(&store, "shop-tables");
    lsfs!("recover", "--from", &store, "--store-namespace", "shop", "--data-dir", &new).run().expect(0);
    verify(&new).expect(0);
    let (running, address) = start_on(&new, &store, "shop");
    expect_table_to_go_on(&address, &store, "shop-tables", &file);
    stop(running);
    verify(&new).expect(0);
    assert_eq!(contents(&store.join("iceberg")), plain);

    for object in files(&namespace.join("files/orders/table.json")) {
        fs::remove_file(object).unwrap();
    }
    verify(&new).expect(4).prints(&["orders/table.json is gone"]);
}

#[test]
#[ignore = "slow"]
fn garbage_collection_leaves_plain_objects_alone() {
    let (_scratch, data) = Scratch::with_path("data");
    let ((running, address), store) = (start(&data), data.join("objects"));
    make_table(&address);
    let (plain, object) = (put_plain_objects(&store), data_object(&store, "tables"));
    at(&address, "topics delete orders").run().expect(0);
    wait_until("the table's file is collected", || !object.exists());
    stop(running);
    assert_eq!(contents(&store.join("iceberg")), plain);
}

#[test]
fn a_table_that_is_the_only_copy_is_recovered_although_no_topic_is_tiered() {
    let (scratch, store) = Scratch::with_path("store");
    let [lost, new] = ["lost", "new"].map(|name| scratch.path(name));
    fs::create_dir(&store).unwrap();
    let (running, address) = start_on(&lost, &store, "topics");
    let settings = "-c table.enable=true -c table.retention.ms=365d -c remote.storage.enable=false";
    at(&address, &format!("topics create orders {settings}")).run().expect(0);
    assert_eq!(add_rows(&address), ROWS);
    wait_until("the store has the settings", || {
        let recovery = lsfs!("recover", "--from", &store, "--dry-run").run();
        recovery.text().contains("orders/0")
    });
    stop(running);

    lsfs!("recover", "--from", &store, "--data-dir", &new).run().expect(0);
    let file = data_object(&store, "tables");
    let (running, address) = start_on(&new, &store, "topics");
    expect_table_to_go_on(&address, &store, "tables", &file);
    stop(running);
}

#[test]
fn a_damaged_state_fails_only_requests_for_its_own_files_and_raises_an_alarm() {
    let scratch = Scratch::new();
    let (data, policy) = (scratch.path("data"), scratch.path("policy.csv"));
    let (running, address) = start(&data);
    for topic in ["damaged", "sound", "secret"] {
        let settings = "-c table.enable=true -c table.retention.ms=365d";
        at(&address, &format!("topics create {topic} {settings}")).run().expect(0);
        at(&address, &format!("produce -q {topic}")).input(b"{}\n").expect(0);
        at(&address, &format!("tables sync {topic}")).run().expect(0);
    }
    stop(running);
    let (state, moved) =
        (data.join("objects/namespaces/tables/files/damaged/table.json"), scratch.path("moved"));
    fs::rename(&state, &moved).unwrap();

    let acls = ["namespace:tables", "topic:damaged", "topic:sound"]
        .map(|it| format!("p, anonymous, {it}, consume\n"));
    fs::write(&policy, acls.concat()).unwrap();
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--acl-policy-file", &policy).spawn(),
    );
    let catalog = "/v1/iceberg/v1/namespaces/topics/tables";
    let listed = |path: &str| {
        let answer = get(&address, path);
        assert!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer}");
        ["damaged", "sound", "secret"].map(|name| answer.contains(name))
    };
    assert_eq!(listed(catalog), [true, true, false]);
    assert_eq!(listed("/tables?list-type=2&delimiter=/"), [true, true, false]);
    assert_eq!(listed("/tables?list-type=2&prefix=sound/"), [false, true, false]);
    for path in [
        "/tables?list-type=2",
        "/tables?list-type=2&prefix=damaged/",
        "/tables/damaged/metadata/version-hint.text",
    ] {
        let answer = get(&address, path);
        assert!(answer.starts_with("HTTP/1.1 500"), "{path}: {answer}");
    }
    let loaded = get(&address, &format!("{catalog}/damaged"));
    assert!(loaded.starts_with("HTTP/1.1 503") && loaded.contains("table.json"), "{loaded}");
    wait_until("the table has an error", || {
        get(&address, "/v1/tables").contains("put it back from a backup")
    });
    fs::rename(&moved, &state).unwrap();
    wait_until("its files are listed again", || {
        get(&address, "/tables?list-type=2").starts_with("HTTP/1.1 200")
    });
    assert_eq!(listed("/tables?list-type=2"), [true, true, false]);
    stop(running);
}
