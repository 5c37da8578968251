//! `lsfs up`: the first minute of somebody who has one binary, and what the tools say of the directory afterwards.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use rustix::process::Signal;
use seekfs::Namespace;
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
use seekfs::store::Directory;

use crate::backup::{at, start};
use crate::damage::flip_bit;
use crate::lsfs;
use crate::support::{Lsfs, Running, Scratch, wait_until};

/// Starts a server in a directory, and returns it with its address.
pub(crate) fn up(dir: &Path) -> (Running, String) {
    wait_until_up(lsfs!("up", "--rpc-port", "0").in_dir(dir).spawn())
}

pub(crate) fn wait_until_up(mut running: Running) -> (Running, String) {
    let mut address = None;
    loop {
        let line = running.next_line().unwrap_or_else(|| panic!("{}", running.said()));
        let line = String::from_utf8(line).unwrap();
        if let Some((_, rest)) = line.split_once("records   ") {
            address = rest.split(',').next().map(str::to_string);
        }
        if line.starts_with("Ctrl-C") {
            return (running, address.unwrap());
        }
    }
}

pub(crate) fn stop(mut running: Running) {
    running.signal(Signal::TERM);
    assert!(running.wait().success(), "{}", running.said());
}

pub(crate) fn get(address: &str, path: &str) -> String {
    ask(address, &format!("GET {path}"), "", "")
}

fn ask(address: &str, request: &str, headers: &str, body: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Gives a node namespaces with the file `a`.
fn publish(data: &Path, namespaces: &[&str]) {
    publish_bytes(data, namespaces, b"its content");
}

pub(crate) fn publish_bytes(data: &Path, namespaces: &[&str], bytes: &[u8]) {
    let store = Arc::new(Directory::new(data.join("objects")));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for name in namespaces {
            let publisher =
                Publisher::new(Namespace::new(store.clone(), name).unwrap(), Duration::ZERO).await.unwrap();
            let (content, mut changes) = (Content::Bytes(bytes.to_vec().into()), Changes::default());
            changes.put(publisher.upload("a", content, None, &UploadOptions::default()).await.unwrap());
            publisher.publish(changes, None).await.unwrap();
        }
    });
}

/// The directory of a node with a record.
pub(crate) fn make_node(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    let (running, address) = up(dir);
    lsfs!("produce", "-q", "--server", &address, "greetings").input(b"{\"hello\": \"world\"}\n").expect(0);
    stop(running);
    let data = dir.join("lsfs-data");
    for entry in fs::read_dir(&data).unwrap().map(Result::unwrap) {
        fs::rename(entry.path(), dir.join(entry.file_name())).unwrap();
    }
    fs::remove_dir(data).unwrap();
}

#[test]
fn the_first_minute_needs_no_configuration() {
    let (_scratch, dir) = Scratch::with_path("home");
    fs::create_dir(&dir).unwrap();
    let (running, address) = up(&dir);
    lsfs!("produce", "--server", &address, "greetings")
        .input(b"{\"hello\": \"world\"}\n")
        .expect(0)
        .says(&["1 record"]);
    let consumed = lsfs!("consume", "--server", &address, "greetings").run().expect(0);
    assert_eq!(consumed.text(), "{\"hello\": \"world\"}\n");
    lsfs!("consume", "--server", &address, "nothing").run().expect(1).says(&["lsfs: "]);
    // Programs on this machine find the store for files.
    let answer = get(&address, "/store");
    assert!(answer.contains("/home/lsfs-data/objects\""), "{answer}");

    let data = dir.join("lsfs-data");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&data.metadata().unwrap()) & 0o777, 0o700);
    let inspected = lsfs!("inspect", "--json", &data).run().expect(0).json();
    assert_eq!(inspected["health"], serde_json::json!({"condition": "open", "pid": running.pid()}));
    lsfs!("verify", &data).run().expect(0);
    let again = lsfs!("up", "--rpc-port", "0").in_dir(&dir).run().expect(0);
    assert!(again.text().contains(&address) && again.text().contains("it was already"), "{}", again.text());
    stop(running);
}

#[test]
fn what_is_said_of_a_cluster_fits_lsfs_and_one_node() {
    let (_scratch, dir) = Scratch::with_path("home");
    fs::create_dir(&dir).unwrap();
    let (running, address) = up(&dir);
    let added = lsfs!("cluster", "add", "--server", &address).run().expect(0);
    let added = added.text();
    assert!(added.contains("lsfs up --start-join-addrs "), "{added}");
    assert!(added.ends_with("lsfs cluster rebalance\n"), "{added}");
    let status = lsfs!("cluster", "status", "--wait", "30", "--server", &address).run().expect(0);
    let status = status.text();
    assert!(status.starts_with("no node may fail now: the metadata log is on 1 node\n"), "{status}");
    stop(running);
}

#[test]
fn records_are_filtered_and_keys_shown_without_a_browser() {
    let scratch = Scratch::new();
    let (store, config) = (scratch.path("store"), scratch.path("lsfs.toml"));
    kvs::KvStore::open(&store).unwrap().put("apples", "3").unwrap();
    fs::write(&config, format!("data-dir = {:?}\n[keys]\nfruit = {store:?}\n", scratch.path("data")))
        .unwrap();
    let (mut running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--config", &config).spawn());
    lsfs!("produce", "-q", "--server", &address, "t")
        .input(b"text\n{\"n\": 1}\n{\"n\": 2}\n{\"n\": 3}\n")
        .expect(0);
    let filtered =
        |filter: &str| lsfs!("consume", "--server", &address, "t", "--count", "1", "--where", filter).run();
    assert_eq!(filtered("n > 1").expect(0).says(&["does not apply to record 0/0"]).text(), "{\"n\": 2}\n");
    filtered("n >").expect(2).says(&["at character"]);
    assert!(get(&address, "/v1/keys/fruit?prefix=app").contains("\"text\":\"apples\""));
    assert!(ask(&address, "GET /", "Accept: text/html\r\n", "").contains("/console/app.js"));
    assert!(get(&address, "/").contains("ListAllMyBucketsResult"));
    // A feed of changes does not hold up a stop.
    let mut feed = TcpStream::connect(&address).unwrap();
    feed.write_all(b"GET /v1/keys/fruit/changes HTTP/1.0\r\n\r\n").unwrap();
    feed.read_exact(&mut [0; 12]).unwrap();
    running.signal(Signal::TERM);
    assert!(running.wait().success() && !running.said().contains("not finished"), "{}", running.said());
}

#[test]
fn the_file_cache_is_in_the_metrics_of_the_node() {
    let scratch = Scratch::new();
    let data = scratch.path("data");
    let (running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &data).spawn());
    publish(&data, &["docs"]);
    assert!(get(&address, "/metrics").contains("\nseekfs_read_bytes_total 0\n"));
    assert!(get(&address, "/blob?ns=docs&path=a").contains("its content"));
    let page = get(&address, "/metrics");
    assert!(page.contains("\nseekfs_read_bytes_total 11\n"), "{page}");
    let dashboard = include_str!("../../../../deploy/grafana/proglog.json");
    for text in [dashboard, include_str!("../../../../docs/reference.md")] {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        for name in words.filter(|word| word.starts_with("seekfs_")) {
            assert!(page.contains(&format!("\n{name} ")), "{name}");
        }
    }
    stop(running);
}

#[test]
fn the_rules_of_the_node_hold_for_its_files() {
    let scratch = Scratch::new();
    let (data, policy) = (scratch.path("data"), scratch.path("policy.csv"));
    fs::write(
        &policy,
        "p, anonymous, namespace:open*, consume\np, anonymous, namespace:open-not, consume, deny",
    )
    .unwrap();
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--acl-policy-file", &policy).spawn(),
    );
    publish(&data, &["open"]);
    assert!(get(&address, "/blob?ns=open&path=a").ends_with("its content"));
    assert!(get(&address, "/open.v1/a").ends_with("its content"));
    for path in [
        "/blob?ns=open-not&path=a",
        "/blob?ns=open&ns=other&path=a",
        "/list?ns=other",
        "/store",
        "/open-not.v1/a",
        "/other",
    ] {
        assert!(get(&address, path).starts_with("HTTP/1.1 403"), "{path}");
    }
    assert!(get(&address, "/v1/none").starts_with("HTTP/1.1 404"));
    stop(running);
}

#[test]
fn a_table_is_for_those_who_may_consume_its_topic() {
    let scratch = Scratch::new();
    let (data, policy) = (scratch.path("data"), scratch.path("policy.csv"));
    let rules = ["namespace:tables, consume", "topic:*, create", "topic:open, consume"];
    fs::write(&policy, rules.map(|rule| format!("p, anonymous, {rule}\n")).concat()).unwrap();
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--acl-policy-file", &policy).spawn(),
    );
    for (topic, code) in [("closed", 403), ("open", 200)] {
        lsfs!("topics", "create", topic, "-c", "table.enable=true", "--server", &address).run().expect(0);
        for request in [
            "GET /tables/T/table.json",
            "GET /blob?ns=tables&path=T/table.json",
            "GET /v1/tables/T",
            "POST /v1/tables/T/sync",
        ] {
            let request = request.replace("/T", &format!("/{topic}")).replace("=T", &format!("={topic}"));
            let answer = ask(&address, &request, "Content-Type: application/json\r\n", "");
            assert!(answer.starts_with(&format!("HTTP/1.1 {code}")), "{request}: {answer}");
        }
    }
    assert!(
        ask(&address, "POST /v1/tables/open/rebuild", "Content-Type: application/json\r\n", "{}")
            .starts_with("HTTP/1.1 403")
    );
    for listed in ["/list?ns=tables", "/tables?list-type=2", "/v1/tables"].map(|path| get(&address, path)) {
        assert!(listed.contains("open") && !listed.contains("closed"), "{listed}");
    }
    stop(running);
    lsfs!("verify", &data).run().expect(0);
}

#[test]
fn old_records_become_files_for_those_who_may_consume_them() {
    let scratch = Scratch::new();
    let (data, policy) = (scratch.path("data"), scratch.path("policy.csv"));
    let rules = "p, anonymous, namespace:topics, consume\np, anonymous, topic:*, create\np, anonymous, topic:*, produce\n\
                 p, anonymous, topic:*, consume\np, anonymous, topic:closed, consume, deny";
    fs::write(&policy, rules).unwrap();
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--acl-policy-file", &policy).spawn(),
    );
    let json = "Content-Type: application/json\r\n";
    let file = |topic: &str| format!("{topic}/0/00000000000000000000.log");
    let object = |topic: &str| {
        fs::read_dir(data.join("objects/namespaces/topics/files").join(file(topic))).ok()?.next()
    };
    for topic in ["closed", "open"] {
        let settings =
            r#"{"remote.storage.enable": "true", "remote.storage.delay.ms": "0", "local.retention.ms": "0"}"#;
        ask(&address, "POST /v1/topics", json, &format!(r#"{{"name": "{topic}", "settings": {settings}}}"#));
        lsfs!("produce", "--server", &address, topic).input(b"its record\n").expect(0);
        wait_until("it has left the node", || {
            get(&address, &format!("/v1/topics/{topic}")).contains(r#""local_start_offset":1"#)
        });
    }
    assert_eq!(lsfs!("consume", "--server", &address, "open").run().expect(0).text(), "its record\n");
    for (path, code) in [
        (file("open"), 200),
        (file("closed"), 403),
        ("closed/none".into(), 403),
        ("@cluster/state".into(), 403),
    ] {
        let item = format!(r#"[{{"path": "{path}", "off": 0, "len": 1}}]"#);
        let answers = [
            ask(&address, &format!("HEAD /blob?ns=topics&path={path}"), "", ""),
            ask(&address, &format!("HEAD /topics/{path}"), "", ""),
            ask(&address, &format!("HEAD /topics/{}", path.replace('c', "%63")), "", ""),
            ask(&address, "POST /readv?ns=topics", "", &item),
            ask(&address, "POST /hints?ns=topics", json, &item).replace(" 202", " 200"),
        ];
        assert!(
            answers.iter().all(|answer| answer.starts_with(&format!("HTTP/1.1 {code}"))),
            "{path}: {answers:?}"
        );
    }
    for path in ["/list?ns=topics", "/topics?list-type=2", "/topics?delimiter=/", "/advisor?ns=topics"] {
        let listed = get(&address, path);
        assert!(
            listed.contains("open/") && !listed.contains("closed") && !listed.contains("cluster"),
            "{listed}"
        );
    }
    // Another cluster in the same store has no rules, and must not show these files.
    let (other, store) = (scratch.path("other"), data.join("objects"));
    let (second, at) =
        wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &other, "--store", &store).spawn());
    for path in [
        format!("/topics/{}", file("closed")),
        "/blob?ns=topics&path=@cluster/state".into(),
        "/list?ns=topics".into(),
    ] {
        assert!(get(&at, &path).starts_with("HTTP/1.1 404"), "{path}");
    }
    stop(second);
    stop(running);

    lsfs!("verify", &data).run().expect(0);
    let damaged = object("open").unwrap().unwrap().path();
    flip_bit(&damaged, 70);
    let found = lsfs!("verify", &data).run().expect(4);
    assert!(found.text().contains(&format!("{} at byte 0, record 0", damaged.display())), "{}", found.text());
    lsfs!("consume", "--from-store", &data.join("objects"), "open").run().expect(4).says(&[&file("open")]);
    lsfs!("consume", "--from-store", &data.join("objects"), "none").run().expect(1);
}

#[test]
fn the_files_of_a_deleted_topic_are_not_for_the_consumers_of_its_name() {
    let scratch = Scratch::new();
    let (data, policy) = (scratch.path("data"), scratch.path("policy.csv"));
    let files = [("topics", "s/0/00000000000000000000.log"), ("tables", "s/table.json")];
    let (running, address) = start(&data);
    let mut pinned = Vec::new();
    for (records, pin) in [(1, "deleted"), (2, "present")] {
        if pin == "present" {
            at(&address, "topics delete s").run().expect(0);
        }
        let settings = "-c table.enable=true -c remote.storage.enable=true -c remote.storage.delay.ms=0";
        at(&address, &format!("topics create s {settings}")).run().expect(0);
        at(&address, "produce -q s").input("{}\n".repeat(records).as_bytes()).expect(0);
        at(&address, "tables sync s").run().expect(0);
        wait_until("the records are uploaded", || {
            let ends = get(&address, "/blob?ns=topics&path=s/0/partition.json");
            ends.contains(&format!(r#""next_offset":{records},"#))
        });
        for (name, path) in files {
            let answer = ask(&address, &format!("HEAD /{name}/{path}"), "", "");
            let header = |name: &str| {
                let value = answer.lines().find_map(|line| line.strip_prefix(name));
                value.unwrap_or_else(|| panic!("{answer}")).trim_matches('"').to_string()
            };
            let version: u64 = header("x-amz-version-id: ").parse().unwrap();
            let namespace = Namespace::new(Arc::new(Directory::new(data.join("objects"))), name).unwrap();
            let pinning = namespace.pin(pin, Some(seekfs::layout::Version(version)));
            tokio::runtime::Runtime::new().unwrap().block_on(pinning).unwrap();
            pinned.push((name, path, version, header("etag: "), pin == "present"));
        }
    }
    // The pinned versions become older ones.
    at(&address, "produce -q s").input(b"{}\n").expect(0);
    at(&address, "tables sync s").run().expect(0);
    wait_until("the next upload", || {
        get(&address, "/blob?ns=topics&path=s/0/partition.json").contains(r#""next_offset":3,"#)
    });
    let check = |address: &str, is_admin: bool| {
        for (name, path, version, hash, is_present) in &pinned {
            let is_there = is_admin || *is_present;
            let item = format!(r#"[{{"path": "{path}", "off": 0, "len": 1}}]"#);
            for (request, body) in [
                (format!("HEAD /blob?ns={name}&v={version}&path={path}"), ""),
                (format!("POST /readv?ns={name}&v={version}"), item.as_str()),
                (format!("HEAD /{name}.v{version}/{path}"), ""),
                (format!("HEAD /{name}/{path}?versionId={version}"), ""),
                (format!("GET /{name}.v{version}/{path}?tagging"), ""),
            ] {
                let answer = ask(address, &request, "", body);
                let status = if is_there { "HTTP/1.1 200" } else { "HTTP/1.1 404" };
                assert!(answer.starts_with(status), "{request}: {answer}");
            }
            let range = ask(address, &format!("GET /{name}.v{version}/{path}"), "Range: bytes=0-0\r\n", "");
            assert!(range.starts_with(if is_there { "HTTP/1.1 206" } else { "HTTP/1.1 404" }), "{range}");
            for listing in [
                format!("/list?ns={name}&v={version}"),
                format!("/v1/files/{name}?v={version}"),
                format!("/{name}.v{version}?list-type=2"),
                format!("/{name}.v{version}"),
            ] {
                let listed = get(address, &listing);
                assert!(listed.starts_with("HTTP/1.1 200"), "{listing}: {listed}");
                assert_eq!(listed.contains(*path), is_there, "{listing}: {listed}");
            }
            let versions = get(address, &format!("/{name}?versions"));
            assert_eq!(versions.contains(hash.as_str()), is_there, "{versions}");
        }
    };
    check(&address, true);
    stop(running);

    fs::write(&policy, "p, anonymous, namespace:t*, consume\np, anonymous, topic:s, consume").unwrap();
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--acl-policy-file", &policy).spawn(),
    );
    check(&address, false);
    stop(running);
}

#[test]
fn the_read_statistics_of_a_deleted_topic_are_not_for_the_consumers_of_its_name() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    let root = at(&address, "user add root").run().expect(0).text().trim().to_string();
    let run = |line: &str| at(&address, line).with("PROGLOG_TOKEN", &root);
    for acl in ["root * admin", "anonymous namespace:topics consume", "anonymous s consume"] {
        run(&format!("acl add {acl}")).run().expect(0);
    }
    let file_of = |partition: u32| format!("s/{partition}/00000000000000000000.log");
    let create_and_read = |partitions: u32, record: &[u8], reads: usize| {
        let settings = "-c remote.storage.enable=true -c remote.storage.delay.ms=0";
        run(&format!("topics create s --partitions {partitions} {settings}")).run().expect(0);
        for partition in 0..partitions {
            run(&format!("produce -q s --partition {partition}")).input(record).expect(0);
            let blob = format!("/blob?ns=topics&path={}", file_of(partition));
            wait_until("the upload", || {
                ask(&address, &format!("HEAD {blob}"), "", "").starts_with("HTTP/1.1 200")
            });
            // One byte, since `get` needs valid UTF-8.
            (0..reads)
                .for_each(|_| assert!(get(&address, &format!("{blob}&len=1")).starts_with("HTTP/1.1 206")));
        }
    };
    let logs_read = |path: &str, list: &str, headers: &str| -> Vec<(String, u64)> {
        let answer = ask(&address, &format!("GET {path}"), headers, "");
        let body: serde_json::Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        let files = body[list].as_array().unwrap_or_else(|| panic!("{answer}")).iter();
        let files =
            files.map(|file| (file["path"].as_str().unwrap().to_string(), file["reads"].as_u64().unwrap()));
        files.filter(|(path, _)| path.ends_with(".log")).collect()
    };
    create_and_read(2, b"old\n", 3);
    run("topics delete s").run().expect(0);
    assert_eq!(logs_read("/advisor?ns=topics", "hot", ""), []);
    create_and_read(1, b"new\n", 1);
    assert_eq!(logs_read("/advisor?ns=topics", "hot", ""), [(file_of(0), 1)]);
    assert_eq!(logs_read("/v1/files", "reading", ""), [(file_of(0), 1)]);
    assert_eq!(logs_read("/advisor?ns=topics", "hot", &format!("Authorization: Bearer {root}\r\n")).len(), 3);
    stop(running);
}

#[test]
fn a_user_of_the_node_signs_for_s3_until_its_secret_is_replaced() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &data).spawn());
    publish(&data, &["docs", "other"]);
    let signed = |user: &str, secret: &str, path: &str| {
        let keys = AwsCredential { key_id: user.into(), secret_key: secret.into(), token: None };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = format!("http://x{path}").parse().unwrap();
        AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        let headers =
            request.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
        ask(&address, &format!("GET {path}"), &headers.collect::<String>(), "")
    };
    // Without users, any keys do.
    assert!(signed("any", "thing", "/docs/a").ends_with("its content"));

    let admin = |request: &str, token: &str, body: &str| -> serde_json::Value {
        let shown =
            if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
        let answer = ask(&address, request, &(shown + "Content-Type: application/json\r\n"), body);
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    let text = |value: serde_json::Value, name: &str| {
        value[name].as_str().unwrap_or_else(|| panic!("{value}")).to_string()
    };
    let [root, shop] = ["root", "shop"]
        .map(|name| text(admin("POST /v1/users", "", &format!(r#"{{"name": "{name}"}}"#)), "token"));
    let rules = r#"{"add": [{"principal": "root", "resource": "*", "action": "admin"},
        {"principal": "shop", "resource": "namespace:docs", "action": "consume"}]}"#;
    assert!(admin("PATCH /v1/acls", &root, rules)["rules"].is_array());
    let key = || text(admin("POST /v1/users/shop/s3-key", &root, ""), "secret_access_key");
    let secret = key();
    assert!(signed("shop", &secret, "/docs/a").ends_with("its content") && key() == secret);
    let buckets = signed("shop", &secret, "/");
    assert!(buckets.contains("<Name>docs") && !buckets.contains("other"), "{buckets}");
    assert!(signed("shop", &secret, "/other/a").contains("shop is not allowed `consume` on namespace:other"));
    for user in ["root", "nobody"] {
        assert!(
            signed(user, &secret, "/docs/a").contains("the signature is wrong; S3 clients sign with"),
            "{user}"
        );
    }
    assert!(get(&address, "/docs/a").contains("lsfs user s3-key"));
    assert!(admin("POST /v1/users/root/s3-key", &shop, "")["error"].is_string());
    assert!(admin("POST /v1/users/nobody/s3-key", &root, "")["error"].is_string());
    admin("POST /v1/users", &root, r#"{"name": "shop", "replace": true}"#);
    assert!(signed("shop", &secret, "/docs/a").contains("SignatureDoesNotMatch"));
    assert!(signed("shop", &key(), "/docs/a").ends_with("its content"));
    stop(running);
}

#[test]
fn s3_signatures_need_a_listener_that_takes_passwords_or_tokens() {
    let (_scratch, data) = Scratch::with_path("data");
    let listeners = "name=open,bind=127.0.0.1:0,auth=anonymous;name=users,bind=127.0.0.1:0,auth=scram";
    let mut running = lsfs!("up", "--rpc-port", "0", "--data-dir", &data, "--listener", listeners).spawn();
    let mut said = String::new();
    while !said.contains("Ctrl-C") {
        said += &String::from_utf8(running.next_line().unwrap()).unwrap();
    }
    let [open, users] =
        ["open on ", "users on "].map(|lead| said.split_once(lead).unwrap().1.split(',').next().unwrap());
    publish(&data, &["docs"]);
    let json = "Content-Type: application/json\r\n";
    ask(open, "POST /v1/users", json, r#"{"name": "ann@example.test"}"#);
    let answer = ask(open, "POST /v1/users/ann@example.test/s3-key", json, "");
    let key: serde_json::Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    let [key_id, secret_key] =
        ["access_key_id", "secret_access_key"].map(|field| key[field].as_str().unwrap().to_string());
    let keys = AwsCredential { key_id, secret_key, token: None };
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = "http://x/docs/a".parse().unwrap();
    AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
    let headers =
        request.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
    let signed: String = headers.collect();

    for (address, headers, status) in
        [(users, signed.as_str(), 200), (users, "", 403), (open, signed.as_str(), 403), (open, "", 200)]
    {
        let answer = ask(address, "GET /docs/a", headers, "");
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
    }
    stop(running);
}

#[test]
fn damage_in_a_node_is_found_and_led_to_its_repair() {
    let (_scratch, dir) = Scratch::with_path("node");
    make_node(&dir);
    let partition = dir.join("topics/greetings-1/0");
    let segment = partition.join("entries/00000000000000000000.seg");
    let bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(5).position(|window| window == b"hello").unwrap();
    flip_bit(&segment, at as u64);
    lsfs!("verify", &dir).run().expect(4).prints(&["greetings-1/0"]);
    let part = partition.display().to_string();
    lsfs!("repair", &dir).run().expect(2).says(&[&format!("lsfs repair {part}")]);
}

#[test]
fn a_log_that_is_gone_is_damage_and_one_that_is_being_made_is_not() {
    let (scratch, dir) = Scratch::with_path("node");
    make_node(&dir);
    let (partition, away) = (dir.join("topics/greetings-1/0"), scratch.path("away"));
    for part in ["state", "entries"].map(|name| partition.join(name)) {
        fs::rename(&part, &away).unwrap();
        lsfs!("verify", &dir).run().expect(4).prints(&["greetings-1/0", "the log has lost"]);
        lsfs!("repair", &dir).run().expect(4);
        let (checkpoint, also_away) = (partition.join("checkpoint"), scratch.path("also-away"));
        fs::rename(&checkpoint, &also_away).unwrap();
        lsfs!("verify", &dir).run().expect(4).prints(&["greetings-1/0", "the log has lost"]);
        fs::rename(&also_away, &checkpoint).unwrap();
        fs::rename(&away, &part).unwrap();
    }
    fs::rename(&partition, &away).unwrap();
    lsfs!("verify", &dir).run().expect(4).prints(&["greetings-1/0", "this replica is missing"]);
    fs::rename(&away, &partition).unwrap();
    let topic = partition.parent().unwrap();
    fs::rename(topic, &away).unwrap();
    lsfs!("verify", &dir).run().expect(4).prints(&["*-1/0", "this replica is missing"]);
    fs::rename(&away, topic).unwrap();
    fs::rename(dir.join("meta"), &away).unwrap();
    fs::create_dir(dir.join("meta")).unwrap();
    lsfs!("verify", &dir).run().expect(4).prints(&["meta", "the log has lost"]);
    fs::rename(&away, dir.join("meta")).unwrap();
    // What a kill leaves after each step of a creation.
    let new = dir.join("topics/greetings-1/1");
    let is_sound = || ["verify", "inspect", "repair"].map(|command| lsfs!(command, &dir).run().expect(0));
    fs::create_dir(&new).unwrap();
    is_sound();
    drop(lsfs::FinalData::open(new.join("state"), lsfs::FinalDataOptions::default()).unwrap());
    is_sound();
    drop(lsfs::RecordStream::open(new.join("entries"), lsfs::StreamOptions::default()).unwrap());
    is_sound();
    drop(lsfs_raft::RaftLog::open(&new, lsfs_raft::LogOptions::default()).unwrap());
    is_sound();
    // A log that has been in use is not a new one, however little is left of it.
    for part in ["state", "entries"] {
        for file in fs::read_dir(partition.join(part)).unwrap() {
            fs::write(file.unwrap().path(), "").unwrap();
        }
    }
    lsfs!("verify", &dir).run().expect(3);
    lsfs!("inspect", &dir).run().expect(4).prints(&["greetings-1/0"]);
    fs::rename(dir.join("meta/state"), &away).unwrap();
    lsfs!("verify", &dir).run().expect(4).prints(&["meta", "the log has lost"]).says(&["greetings-1/0"]);
    fs::rename(&away, dir.join("meta/state")).unwrap();
    fs::write(dir.join("topics/greetings-1/deleted"), "").unwrap();
    is_sound();
}

#[test]
fn a_start_takes_the_mark_of_deletion_from_a_topic_that_is_there() {
    let (_scratch, dir) = Scratch::with_path("node");
    make_node(&dir);
    let mark = dir.join("topics/greetings-1/deleted");
    fs::write(&mark, "").unwrap();
    let _running = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &dir).spawn());
    assert!(!mark.exists());
}

#[test]
fn new_topics_are_tiered_where_that_can_work() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.path("store")).unwrap();
    let tiered = "true 1073741824";
    for (number, (flags, asked, expected)) in [
        ("", "retention.ms=1", tiered),
        ("", "local.retention.bytes=7", "true 7"),
        ("", "remote.storage.enable=false", "false -"),
        ("", "cleanup.policy=compact", "- -"),
        ("--tier-new-topics=false", "retention.ms=1", "- -"),
        ("--bind-addr=127.0.0.1:0", "retention.ms=1", "- -"),
        ("--bind-addr=127.0.0.1:0 --store=store", "retention.ms=1", tiered),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!("up --rpc-port 0 --data-dir {number} {flags}");
        let command = Lsfs::new(&line.split_whitespace().map(AsRef::as_ref).collect::<Vec<_>>());
        let (_running, address) = wait_until_up(command.in_dir(&scratch.path("")).spawn());
        let made = lsfs!("topics", "create", "t", "-c", asked, "--json", "--server", &address)
            .run()
            .expect(0)
            .json();
        let names = ["remote.storage.enable", "local.retention.bytes"];
        let settings = names.map(|name| made["settings"][name].as_str().unwrap_or("-"));
        assert_eq!(settings.join(" "), expected, "{flags} {asked}");
    }
}

#[test]
fn a_node_needs_no_environment_and_its_directory_can_be_moved() {
    let scratch = Scratch::new();
    let bare = |name| lsfs!("up", "--rpc-port", "0", "--data-dir", &scratch.path(name)).without_environment();
    let (mut running, address) = wait_until_up(bare("here").with("PROGLOG_STOP_ON_SIGHUP", "true").spawn());
    let node = |command: Lsfs| command.with("PROGLOG_SERVER", &address);
    node(lsfs!("topics", "create", "t", "-c", "remote.storage.delay.ms=0", "-c", "local.retention.ms=0"))
        .run()
        .expect(0);
    node(lsfs!("produce", "t")).input(b"a record\n").expect(0);
    wait_until("it has left the node", || {
        get(&address, "/v1/topics/t").contains(r#""local_start_offset":1"#)
    });
    running.signal(Signal::HUP);
    assert!(running.wait().success() && !scratch.path("here/address").exists(), "{}", running.said());
    fs::rename(scratch.path("here"), scratch.path("there")).unwrap();
    let (running, address) = wait_until_up(bare("there").spawn());
    assert_eq!(lsfs!("consume", "t", "--server", &address).run().expect(0).text(), "a record\n");
    drop(running);
    lsfs!("status", "--server", &address).run().expect(3).says(&["is the server running?"]);

    // After a kill, it does not reassure if the store is gone.
    fs::remove_dir_all(scratch.path("there/objects")).unwrap();
    let mut running = lsfs!("up", "--rpc-port", "0", "--data-dir", &scratch.path("there")).spawn();
    let greeting = String::from_utf8(running.next_line().unwrap()).unwrap();
    assert!(
        greeting.contains("not stopped cleanly") && !greeting.contains("nothing acknowledged"),
        "{greeting}"
    );
}

#[test]
fn a_directory_of_another_program_is_named_and_left_alone() {
    let (_scratch, dir) = Scratch::with_path("data");
    lsfs!("kvs", "--dir", &dir, "set", "a", "b").run().expect(0);
    let refused = lsfs!("up", "--rpc-port", "0", "--data-dir", &dir).run().expect(3);
    refused.says(&["not a node", &format!("kvs --dir {}", dir.display())]);
    assert!(!dir.join("node").exists());
}

#[test]
fn status_says_what_is_not_well_and_where_to_look() {
    let (scratch, config) = Scratch::with_path("lsfs.toml");
    fs::write(&config, "observers.broken = { kind = 'backup', topic = 't', dir = '/dev/null/backup' }")
        .unwrap();
    let start = lsfs!("up", "--rpc-port", "0").in_dir(&scratch.path("")).with("LSFS_CONFIG", &config);
    let (_running, address) = wait_until_up(start.spawn());
    lsfs!("produce", "t", "--server", &address).input(b"a record\n").expect(0);
    wait_until("an alarm", || lsfs!("status", "--server", &address).run().code == Some(1));
    let said = lsfs!("status", "--server", &address).run().expect(1);
    let (first, command) = (said.text().lines().next().unwrap(), said.text().lines().last().unwrap());
    assert_eq!(first, "not well: The observer broken fails");
    let told = lsfs_proof::command("sh").args(["-c", command]).output().unwrap();
    assert!(String::from_utf8_lossy(&told.stdout).contains("broken"), "{command}: {told:?}");
    let json = lsfs!("status", "--server", &address, "--json").run().expect(1).json();
    assert_eq!((&json["is_well"], &json["cluster"]["topics"]), (&false.into(), &1.into()));
}

#[test]
fn a_node_whose_directory_is_moved_stops_and_acknowledges_nothing_elsewhere() {
    let scratch = Scratch::new();
    let (here, there) = (scratch.path("lsfs-data"), scratch.path("there"));
    let (mut running, address) = up(&scratch.path(""));
    fs::rename(&here, &there).unwrap();
    // It may have stopped already.
    lsfs!("topics", "create", "new", "--server", &address).run();
    assert!(running.wait().code() == Some(3) && !here.join("topics").exists());
    wait_until("its reason", || running.said().contains("was moved or removed while"));
}

#[test]
fn a_second_start_tells_the_truth_about_tls() {
    let scratch = Scratch::new();
    let here = |line: &str| {
        Lsfs::new(&line.split(' ').map(AsRef::as_ref).collect::<Vec<_>>()).in_dir(&scratch.path(""))
    };
    here("cert ca --out .").run().expect(0);
    here("cert server --out . --name n").run().expect(0);
    let (plain, secure) =
        ("up --rpc-port 0", "up --rpc-port 0 --server-tls-cert-file n.pem --server-tls-key-file n-key.pem");
    let (running, _) = wait_until_up(here(plain).spawn());
    here(secure).run().expect(5).says(&["stop it first"]);
    stop(running);
    let (running, address) = wait_until_up(here(secure).spawn());
    assert!(here(plain).run().expect(0).text().contains(&format!("https://{address}")));
    stop(running);
}

#[test]
fn root_writes_nothing_into_the_node_of_another_user() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("SKIPPED: only root can give a directory away");
    }
    let scratch = Scratch::new();
    let (running, address) = up(&scratch.path(""));
    std::os::unix::fs::chown(scratch.path("lsfs-data"), Some(65534), None).unwrap();
    fs::write(scratch.path("page.html"), "public").unwrap();
    lsfs!("publish", &scratch.path("page.html"), "--ns", "a", "--server", &address)
        .run()
        .expect(3)
        .says(&["sudo -u '#65534'"]);
    stop(running);
    lsfs!("up", "--rpc-port", "0").in_dir(&scratch.path("")).run().expect(3).says(&["sudo -u '#65534'"]);
    let meta = scratch.path("lsfs-data/meta");
    std::os::unix::fs::chown(&meta, Some(65534), None).unwrap();
    lsfs!("repair", "--yes", &meta).run().expect(3).says(&["sudo -u '#65534'"]);
    lsfs!("cluster", "rescue", "--yes", &scratch.path("lsfs-data"))
        .run()
        .expect(3)
        .says(&["sudo -u '#65534'"]);
}

#[test]
fn uploads_to_the_own_disk_pause_until_it_has_room() {
    let Some(disk) = lsfs_proof::SmallDisk::mount("400m") else { return };
    let (_running, address) = up(&disk.path(""));
    let node = |command: Lsfs| command.with("PROGLOG_SERVER", &address);
    node(lsfs!("topics", "create", "t", "-c", "remote.storage.delay.ms=0", "-c", "local.retention.ms=0"))
        .run()
        .expect(0);
    node(lsfs!("produce", "t")).input(b"a record\n").expect(0);
    wait_until("a word about it", || node(lsfs!("status")).run().expect(0).text().contains("Uploads pause"));
    let has_left = || get(&address, "/v1/topics/t").contains(r#""local_start_offset":1"#);
    // Nothing says that an upload did not begin. With room, one is over in this time.
    std::thread::sleep(Duration::from_secs(3));
    assert!(!has_left() && !disk.path("lsfs-data/objects/namespaces/topics/files/t").exists());
    disk.remount(false, "1g");
    wait_until("it has left the node", has_left);
    assert_eq!(node(lsfs!("consume", "t")).run().expect(0).text(), "a record\n");
}

#[test]
fn a_partition_of_a_later_version_is_named_and_not_shown_as_empty() {
    let (_scratch, dir) = Scratch::with_path("node");
    make_node(&dir);
    let state = dir.join("topics/greetings-1/0/state/state.a");
    let mut bytes = fs::read(&state).unwrap();
    bytes[8..16].copy_from_slice(&[9, 0, 0, 0, 1, 2, 3, 4]);
    fs::write(state, bytes).unwrap();
    let (_running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &dir).spawn());
    let listed = lsfs!("topics", "--server", &address).run().expect(0);
    assert!(
        listed.text().contains("greetings: partition 0: ") && listed.text().contains("version"),
        "{}",
        listed.text()
    );
}

/// Starts a node, lets a record of the topic `t` move to its store, and kills it.
fn move_a_record(data: &Path) {
    let (_running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", data).spawn());
    let node = |command: Lsfs| command.with("PROGLOG_SERVER", &address);
    // It may be there already.
    node(lsfs!("topics", "create", "t", "-c", "remote.storage.delay.ms=0", "-c", "local.retention.ms=0"))
        .run();
    node(lsfs!("produce", "t")).input(b"a record\n").expect(0);
    let next = node(lsfs!("topics", "describe", "t", "--json")).run().expect(0).json()["partitions"][0]["next_offset"].as_i64();
    wait_until("it has left the node", || {
        let left = proglog::node::files_of(&lsfs::Env::default(), data).unwrap();
        proglog::node::only_stored(&lsfs::Env::default(), &left).first().map(|left| left.offsets.end) == next
    });
    wait_until("the store has the cluster's state", || {
        get(&address, "/list?ns=topics").contains("@cluster/state")
    });
}

#[test]
#[ignore = "slow"]
fn a_store_verifies_only_with_all_records_that_have_left_the_node() {
    let scratch = Scratch::new();
    let (data, other, early) = (scratch.path("data"), scratch.path("other"), scratch.path("early"));
    move_a_record(&data);
    assert!(
        lsfs_proof::command("cp").arg("-a").arg(data.join("objects")).arg(&early).status().unwrap().success()
    );
    lsfs!("verify", &data, "--store", &early).run().expect(0);
    move_a_record(&data);
    lsfs!("verify", &data).run().expect(0);
    lsfs!("verify", &data, "--store", &early).run().expect(4).prints(&[
        "t/0",
        "record 1",
        "have left the node",
    ]);

    let state = data.join("objects/namespaces/topics/files/@cluster/state");
    fs::rename(&state, scratch.path("away")).unwrap();
    lsfs!("verify", &data).run().expect(4).prints(&["@cluster/state"]);
    fs::rename(scratch.path("away"), state).unwrap();

    let manifests = data.join("objects/namespaces/topics/manifests");
    fs::rename(&manifests, scratch.path("away")).unwrap();
    lsfs!("verify", &data).run().expect(3).says(&["has lost the manifest"]);
    fs::rename(scratch.path("away"), manifests).unwrap();

    move_a_record(&other);
    lsfs!("verify", &other, "--store", &early).run().expect(3).says(&["belongs to the cluster"]);
    fs::remove_dir_all(other.join("objects")).unwrap();
    fs::rename(&early, other.join("objects")).unwrap();
    lsfs!("verify", &other).run().expect(0).says(&["tiered records of 1 partition were not read"]);
    fs::remove_dir_all(other.join("objects/namespaces")).unwrap();
    // Nobody can tell that from a node that has got another store.
    lsfs!("verify", &other).run().expect(0).says(&["tiered records of 1 partition were not read"]);
    fs::remove_dir_all(other.join("objects")).unwrap();
    lsfs!("verify", &other).run().expect(0).says(&["tiered records of 1 partition were not read"]);

    let is_found = || {
        let foreign = lsfs!("verify", &other, "--store", &data.join("objects")).run().expect(4);
        foreign.prints(&["the files of the snapshot are gone"]).says(&["belongs to the cluster"]);
    };
    let snapshots = other.join("topics/t-1/0/snapshots");
    let files =
        fs::read_dir(&snapshots).unwrap().flat_map(|slot| fs::read_dir(slot.unwrap().path()).unwrap());
    for file in
        files.map(Result::unwrap).filter(|file| !file.file_name().to_string_lossy().starts_with("mark"))
    {
        fs::remove_file(file.path()).unwrap();
    }
    is_found();
    fs::remove_dir_all(snapshots).unwrap();
    is_found();
}

#[test]
fn the_commands_for_files_neither_change_old_records_nor_publish_a_node() {
    let scratch = Scratch::new();
    let (project, data) = (scratch.path("project"), scratch.path("project/data"));
    move_a_record(&data);
    fs::write(project.join("page.html"), "public").unwrap();
    let run = |line: &str| {
        let command = Lsfs::new(&line.split(' ').map(AsRef::as_ref).collect::<Vec<_>>());
        command.in_dir(&project).with("SEEKFS_S3_ENDPOINT", data.join("objects")).run()
    };
    for line in ["publish page.html", "seekfs restore 1", "seekfs gc --grace 0s", "seekfs delete --yes"] {
        run(&format!("{line} --ns topics")).expect(2).says(&["tiered records of a cluster"]);
    }
    lsfs!("verify", &data).run().expect(0);
    run("publish data/objects/namespaces/topics --ns site").expect(2).says(&["the directory of a node"]);
    for path in ["data", "data/meta", "data/node/state.a"] {
        run(&format!("publish {path} --ns site")).expect(2).says(&["the directory of a node"]);
    }
    fs::write(scratch.path("id"), "of a copy").unwrap();
    run("publish ../id --to @cluster --ns site").expect(2).says(&["only a cluster publishes"]);
    run("publish . --ns site").expect(0).says(&["data is left out", "1 file"]);
    fs::remove_file(data.join("objects").join(seekfs::layout::manifest_head_key("topics"))).unwrap();
    run("seekfs delete --yes --ns topics").expect(2);
    run("seekfs delete --yes --of-cluster --ns topics").expect(0);
}

#[test]
fn a_directory_is_closed_to_others_though_the_first_start_ends_early() {
    let (_scratch, dir) = Scratch::with_path("data");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let join = silent.local_addr().unwrap().to_string();
    let _running = lsfs!(
        "up",
        "--rpc-port",
        "0",
        "--bind-addr",
        "127.0.0.1:0",
        "--start-join-addrs",
        &join,
        "--data-dir",
        &dir
    )
    .spawn();
    wait_until("it asks to join", || dir.join("node").exists());
    assert_eq!(dir.metadata().unwrap().mode() & 0o077, 0);
}

#[test]
fn a_compacted_topic_is_not_tiered_by_its_way_through_a_backup() {
    let scratch = Scratch::new();
    let config = scratch.path("config.toml");
    fs::write(&config, "observers.safe = { kind = 'backup', topic = 't', dir = 'backup' }").unwrap();
    let (_running, address) =
        wait_until_up(lsfs!("up", "--rpc-port", "0", "--config", &config).in_dir(&scratch.path("")).spawn());
    let node = |command: Lsfs| command.with("PROGLOG_SERVER", &address);
    let made =
        node(lsfs!("topics", "create", "t", "-c", "cleanup.policy=compact", "--json")).run().expect(0).json();
    node(lsfs!("produce", "t", "-K", ":")).input(b"key:value\n").expect(0);
    wait_until("the backup", || {
        let safe = node(lsfs!("proglog", "observer", "describe", "safe", "--json")).run().expect(0).json();
        safe["report"]["records"] == 1 && safe["lag"] == 0
    });
    node(lsfs!("proglog", "import", &scratch.path("backup"), "again")).run().expect(0);
    let again = node(lsfs!("topics", "describe", "again", "--json")).run().expect(0).json();
    assert_eq!(again["settings"], made["settings"]);
}

#[test]
fn a_producer_asks_again_while_the_node_starts() {
    let scratch = Scratch::new();
    let (_running, address) = up(&scratch.path(""));
    // The first connection is closed, as by a node that opens its logs. The next ones reach the node.
    let door = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let early = door.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in door.incoming().flatten().skip(1) {
            let mut node = TcpStream::connect(&address).unwrap();
            let (mut from_client, mut to_node) = (client.try_clone().unwrap(), node.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from_client, &mut to_node));
            std::thread::spawn(move || std::io::copy(&mut node, &mut client));
        }
    });
    lsfs!("produce", "t", "--server", &early).input(b"a record\n").expect(0);
}

#[test]
fn a_version_of_files_is_read_through_any_node_that_answers() {
    let scratch = Scratch::new();
    let (_running, address) = up(&scratch.path(""));
    publish(&scratch.path("lsfs-data"), &["docs"]);
    let servers = format!("127.0.0.1:1,{address}");
    let read = lsfs!("seekfs", "cat", "a", "--ns", "docs", "--version", "1", "--server", &servers).run();
    assert_eq!(read.expect(0).text(), "its content");
}

#[test]
fn a_command_passes_over_a_frozen_server() {
    let scratch = Scratch::new();
    let (_running, address) = up(&scratch.path(""));
    // The system accepts its connections, and nobody answers.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let servers = format!("{},{address}", frozen.local_addr().unwrap());
    lsfs!("topics", "create", "orders", "--server", &servers).run().expect(0).prints(&["orders"]);
}

#[test]
fn a_node_starts_and_stops_without_space_for_its_address() {
    let (_scratch, dir) = Scratch::with_path("node");
    make_node(&dir);
    // It cannot be created, whoever runs the test.
    std::os::unix::fs::symlink("missing/address", dir.join("address")).unwrap();
    let (running, address) = wait_until_up(lsfs!("up", "--rpc-port", "0", "--data-dir", &dir).spawn());
    lsfs!("topics", "delete", "greetings", "--server", &address).run().expect(0);
    stop(running);
    lsfs!("verify", &dir).run().expect(0);
}
