//! The console in a real browser, against processes of `lsfs up`. Pictures of all pages are left in `target/console`.

#![allow(clippy::print_stdout, reason = "figures are printed, and never decide")]

mod access;
mod browser;
mod forms;
mod groups;
mod schemas;
mod search;
mod secured;
mod sign_in;
mod topics;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use browser::{PATIENCE, Tab};

const HOSTILE: &str = "<img src=x onerror=\"document.title='owned'\">";
const ROWS: &str = ".records tbody tr";

/// A process that is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = (self.0.kill(), self.0.wait());
    }
}

/// The command under test, which another package builds.
fn program() -> String {
    std::env::var("LSFS").expect("LSFS names the command, as `cargo xtask test interop` does")
}

fn lsfs(dir: &Path, line: &str) -> Command {
    let mut command = lsfs_proof::command(program());
    command.args(line.split_whitespace()).current_dir(dir).stdout(Stdio::null());
    command
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

struct Node {
    dir: Arc<tempfile::TempDir>,
    address: String,
    _process: Process,
}

impl Node {
    fn up(dir: &Arc<tempfile::TempDir>, name: &str, port: &str, more: &str) -> Node {
        let file = dir.path().join(name).join("address");
        let _first_start = fs::remove_file(&file);
        let line = format!(
            "up --data-dir {name} --node-name {name} --rpc-port {port} --bind-addr 127.0.0.1:0 {more}"
        );
        let process = Process(lsfs(dir.path(), &line).spawn().unwrap());
        let address = || fs::read_to_string(&file).unwrap_or_default();
        wait_until("a node is up", || address().ends_with('\n'));
        Node { dir: Arc::clone(dir), address: address().trim().to_string(), _process: process }
    }

    fn command(&self, line: &str) -> Command {
        lsfs(self.dir.path(), &format!("{line} --server {}", self.address))
    }

    fn produce(&self, line: &str, records: impl Iterator<Item = String>) {
        let mut producer = self.command(&format!("produce -q {line}")).stdin(Stdio::piped()).spawn().unwrap();
        producer
            .stdin
            .take()
            .unwrap()
            .write_all(records.map(|record| record + "\n").collect::<String>().as_bytes())
            .unwrap();
        assert!(producer.wait().unwrap().success());
    }

    fn ask(&self, request: &str, body: Value) -> Value {
        self.ask_with(request, "", body)
    }

    fn ask_with(&self, request: &str, headers: &str, body: Value) -> Value {
        let (mut socket, mut answer, body) =
            (TcpStream::connect(&self.address).unwrap(), Vec::new(), body.to_string());
        let body = if request.starts_with("GET") { "" } else { &body };
        write!(
            socket,
            "{request} HTTP/1.0\r\n{headers}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        socket.read_to_end(&mut answer).unwrap();
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer[9..].starts_with('2'), "{request}: {answer}");
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap_or_default()
    }

    fn get(&self, path: &str) -> Value {
        self.ask(&format!("GET {path}"), Value::Null)
    }
}

fn order(number: u64) -> String {
    let status = if number.is_multiple_of(10) { "failed" } else { "paid" };
    let items = json!([{"sku": "A-17", "count": number % 3 + 1}]);
    format!(
        "{{\"order\":{number},\"status\":\"{status}\",\"amount\":{},\"customer\":\"c-{:04}\",\"items\":{items}}}",
        number % 200,
        number * 37 % 9000
    )
}

fn publish(store: &Path) {
    let files = tempfile::tempdir().unwrap();
    for (at, path) in
        ["train-000.parquet", "train-001.parquet", "labels.arrow", "<b>tokens.bin"].into_iter().enumerate()
    {
        fs::write(files.path().join(path), vec![at as u8; 5 << 20]).unwrap();
    }
    let mut publish = lsfs(files.path(), "seekfs publish . --ns training --s3-endpoint");
    assert!(publish.arg(store).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop, alone"]
async fn records_arrive_are_found_again_and_stay_text_and_the_page_outlives_the_node() {
    let Some(tab) = Tab::new().await else { return };
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let node = Node::up(&dir, "node-1", "0", "");
    node.ask("POST /v1/topics", json!({"name": "orders"}));
    // The clock of the browser is years off.
    tab.page.evaluate_on_new_document("Date.now = () => 1e12").await.unwrap();
    tab.open(&node.address).await;
    tab.sees("h1", "All is well").await;
    println!(
        "first paint: {} ms",
        tab.ask("performance.getEntriesByName('first-contentful-paint')[0]?.startTime").await
    );
    tab.press("/").await;
    tab.until("document.activeElement.id === 'find'").await;
    tab.click(".strip a", "orders").await;
    tab.sees("main", "Waiting for records").await;
    node.produce("orders", (0..1000).map(order));
    let produced = Instant::now();
    tab.sees(ROWS, "order \\d+ status").await;
    println!("records were in the tail after {:?}", produced.elapsed());
    tab.sees(ROWS, "order 999 ").await;
    tab.sees("main", "records skipped").await;

    tab.sees("header", "1 000 records since").await;
    let ten_seconds = "(({ ariaValueMin: from, ariaValueMax: to }) => 1e4 / (to - from))(document.querySelector('[role=slider]'))";
    let first_ms = node.get("/v1/topics/orders/records?limit=1")["records"][0]["time_ms"].as_f64().unwrap();
    // Ten seconds, and more if the machine was slow.
    let slower = (tab.ask("+document.querySelector('[role=slider]').ariaValueMax").await.as_f64().unwrap()
        - first_ms)
        / 1e4;
    tab.drag("[role=slider]", (1.0 - tab.ask(ten_seconds).await.as_f64().unwrap() * (1.0 + slower)).max(0.0))
        .await;
    tab.sees(&format!("{ROWS}:first-child"), "order 0 status").await;
    tab.write("[name=where]", "status == \"failed\" && amount > 100").await;
    tab.press("Enter").await;
    tab.sees("main", "1 000 records looked at, up to the newest").await;
    tab.until(&format!("document.querySelectorAll('{ROWS}').length === 45")).await;
    tab.sees(
        ".command",
        "lsfs consume orders --from 20\\S+Z --where 'status == \"failed\" && amount > 100' --server",
    )
    .await;
    let shown = tab.ask("document.querySelector('.command code').textContent").await;
    let in_shell = shown.as_str().unwrap().replacen("lsfs", &program(), 1);
    let printed = lsfs_proof::command("sh").args(["-c", &in_shell]).output().unwrap();
    assert_eq!(String::from_utf8(printed.stdout).unwrap().lines().count(), 45, "the command does the same");
    tab.press("ArrowDown").await;
    tab.press("ArrowDown").await;
    tab.sees("pre", "\"order\": 120,").await;
    // The address has all of it.
    tab.page.reload().await.unwrap();
    tab.sees("[aria-current=true]", "order 120 ").await;
    tab.picture("topic").await;

    tab.activate("button", "Send again").await;
    tab.write("[name=value]", HOSTILE).await;
    tab.click("dialog button", "Send").await;
    tab.sees("h2", "Record 1000").await;
    tab.sees("[role=status]", "Sent: it is record 1000").await;
    tab.sees("pre", "<img src=x onerror").await;
    tab.click("button", "Back to live").await;
    tab.write("#find", "10m").await;
    tab.press("Enter").await;
    tab.sees(&format!("{ROWS}:first-child"), "order 110 ").await;
    tab.go("#/topics/orders").await;
    tab.sees(&format!("{ROWS}:first-child"), "<img src=x onerror").await;
    for value in [
        json!({"base64": "AP/+G1sySg=="}),
        json!({"text": "[".repeat(50_000) + &"]".repeat(50_000)}),
        json!({"text": "a\u{1b}[2J\u{202e}b"}),
    ] {
        let sent =
            node.ask("POST /v1/topics/orders/records", json!({"key": {"text": HOSTILE}, "value": value}));
        tab.go(&format!("#/topics/orders?record=0/{}", sent["offset"])).await;
        tab.sees(
            "pre",
            ["00 ff fe 1b", "\\[\\[\\[", "a␛.2J\u{fffd}b"][sent["offset"].as_u64().unwrap() as usize - 1001],
        )
        .await;
    }
    assert_eq!(
        tab.ask("document.querySelectorAll('main img').length + document.title").await,
        "0orders · node-1"
    );
    tab.ask("document.activeElement.blur()").await;
    tab.press(" ").await;
    node.produce("orders", (2000..2003).map(order));
    tab.sees("main", "Paused; press space to resume. 3 records skipped").await;
    tab.press(" ").await;
    tab.sees(&format!("{ROWS}:first-child"), "order 2002 ").await;

    let consumer = Process(node.command("consume orders --group mailer --follow").spawn().unwrap());
    tab.click("nav a", "Consumers").await;
    tab.sees("tr", "mailer orders 0 0 keeps up").await;
    drop(consumer);
    node.produce("orders", (0..77).map(order));
    tab.sees("tr", "mailer orders [1-9][\\d.]* s 77").await;
    tab.click("td a", "mailer").await;
    tab.activate("button", "Reset").await;
    tab.sees("dialog", "1 007 records would be read again, and 0 skipped").await;
    tab.activate("dialog button", "Reset").await;
    tab.sees("tr", "mailer orders \\S+ s 1 084").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());

    tab.go("#/topics/orders?where=status%3D%3D").await;
    tab.sees("[role=alert]", "wrong at character").await;
    tab.go("#/topics/orders").await;
    tab.sees(ROWS, "order 76 ").await;
    let address = node.address.clone();
    drop(node);
    tab.sees(".lost", "node-1 has not answered since \\d\\d:").await;
    tab.sees(&format!(".away {ROWS}"), "order 76 ").await;
    tab.picture("away").await;
    let node = Node::up(&dir, "node-1", address.rsplit(':').next().unwrap(), "");
    node.produce("orders", [order(4242)].into_iter());
    tab.sees(&format!("main:not(.away) {ROWS}:first-child"), "order 4242 ").await;
    let errors = tab.take_errors();
    assert!(errors.iter().all(|error| error.starts_with("Failed to load resource")), "{errors:?}");

    // A tab that is hidden stops its streams, and asks for nothing.
    let hide = |is_hidden| {
        format!(
            "Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }}); document.dispatchEvent(new Event('visibilitychange'))"
        )
    };
    tab.ask(&hide(true)).await;
    let sent = || {
        node.get("/v1/metrics")["nodes"][0]["doors"]["http"]["requests"]["other"]["counts"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_u64)
            .sum::<u64>()
    };
    wait_until("the page is quiet for longer than it waits between two requests", || {
        let before = sent();
        std::thread::sleep(Duration::from_millis(2500));
        sent() == before + 1
    });
    node.produce("orders", [order(4343)].into_iter());
    tab.ask(&hide(false)).await;
    tab.sees(ROWS, "order 4343 ").await;
    let elsewhere: Vec<_> = tab
        .take_requests()
        .into_iter()
        .filter(|url| !url.starts_with(&format!("http://{address}/")) && !url.starts_with("data:"))
        .collect();
    assert_eq!(elsewhere, Vec::<String>::new());
    tab.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn all_pages_show_three_nodes_and_then_that_one_was_killed() {
    let Some(tab) = Tab::new().await else { return };
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let store = dir.path().join("store");
    fs::create_dir(&store).unwrap();
    publish(&store);
    let keys = kvs::KvStore::open(dir.path().join("sessions")).unwrap();
    (0..150).for_each(|number| keys.put(format!("user/{number:03}"), order(number)).unwrap());
    let more = format!("--store {} --keys sessions=sessions", store.display());
    let first = Node::up(&dir, "node-1", "0", &more);
    let more = format!(
        "{more} --start-join-addrs {}",
        first.get("/v1/cluster")["nodes"][0]["nodes_address"].as_str().unwrap()
    );
    let (_second, third) = (Node::up(&dir, "node-2", "0", &more), Node::up(&dir, "node-3", "0", &more));
    let tiered = json!({"remote.storage.enable": "true", "remote.storage.delay.ms": "0", "segment.bytes": "1048576", "local.retention.bytes": "3000000"});
    first.ask("POST /v1/topics", json!({"name": "clicks", "settings": tiered}));
    first.ask(
        "POST /v1/topics",
        json!({"name": "payments", "partitions": 6, "settings": {"retention.ms": "604800000"}}),
    );
    first.produce("clicks", (0..200_000).map(order));
    first.produce("payments", (0..30_000).map(order));
    first.ask(
        "PATCH /v1/groups/fraud-check",
        json!({"offsets": [{"topic": "clicks", "partition": 0, "offset": 150_000}]}),
    );
    for range in [
        "train-000.parquet&off=0&len=900000",
        "labels.arrow&off=3000000&len=500000",
        "labels.arrow&off=3000000&len=500000",
    ] {
        first.get(&format!("/blob?ns=training&path={range}"));
    }
    wait_until("all nodes have all", || first.get("/v1/cluster/partitions")["may_fail"] == 1);

    tab.open(&first.address).await;
    tab.until(
        "['store', 'disk', 'writing'].every(home => document.querySelector(`.bar:not(.heat) .${home}`))",
    )
    .await;
    tab.go("#/topics/clicks?offset=70000&record=0/70000").await;
    tab.sees("dl", "lives in (object store|cached) segment clicks/0/0+\\d+.log").await;
    tab.sees(ROWS, "order 70000 ").await;
    tab.picture("topic-tiered").await;
    tab.go("#/").await;
    tab.until("document.querySelector('.bar:not(.heat) .cached') && document.querySelector('.heat .cached')")
        .await;
    tab.sees("header", "3 nodes, every acknowledged record on at least 2 disks").await;
    tab.picture("overview").await;
    for (place, name, pattern) in [
        ("#/topics", "topics", "payments 6 3 30 000"),
        ("#/groups", "consumers", "fraud-check clicks \\S+ (s|min) 50 000"),
        ("#/groups/fraud-check", "group", "Partitions of clicks"),
        ("#/storage", "storage", "All records are in the object store.*The oldest are deleted in 7 days"),
        ("#/files", "files", "labels.arrow.*training"),
        ("#/files/training", "namespace", "training, version 1.*<b>tokens.bin"),
        ("#/cluster?partition=payments/1", "cluster", "All 3 nodes are up, and 1 node may fail.*in sync"),
    ] {
        tab.go(place).await;
        tab.sees("main", pattern).await;
        tab.picture(name).await;
    }
    let leader = "[...document.querySelectorAll('tr')].find(row => row.cells[1].innerText === 'leader')?.cells[0].innerText";
    let wanted = tab.ask("document.querySelector('td button').closest('tr').cells[0].innerText").await;
    tab.click("button", "Make leader").await;
    tab.click("dialog button", "Transfer").await;
    tab.until(&format!("{leader} === {wanted}")).await;

    tab.click("nav a", "Keys").await;
    tab.click("button", "Next").await;
    tab.sees(&format!("{ROWS}:first-child"), "user/100").await;
    tab.write("#find", "user/04").await;
    tab.click("td a", "user/042").await;
    tab.sees("pre", "\"order\": 42,").await;
    tab.sees("main", "None since this page was opened").await;
    keys.put("other", "not this one").unwrap();
    keys.delete("user/043").unwrap();
    tab.sees("[aria-label=Changes] tbody", "^user/043 removed \\S+$").await;
    tab.picture("keys").await;

    tab.go("#/").await;
    tab.sees("tr", "fraud-check clicks \\S+ (s|min) 50 000").await;
    tab.until("document.querySelector('.node:last-child .leader')").await;
    drop(third);
    let killed = Instant::now();
    tab.sees("h1.alarm", "^node-3 is down$").await;
    let counts =
        "[...document.querySelectorAll('.node')].map(node => node.querySelectorAll('.leader').length)";
    tab.until(&format!("(([a, b, c]) => a + b === 9 && c === 0)({counts}) && document.querySelectorAll('.node:last-child .missing').length === 9")).await;
    tab.sees("tr", "fraud-check clicks \\S+ (s|min) 50 000").await;
    println!("headline, map and lag were right {:?} after the kill", killed.elapsed());
    first.produce("clicks", (0..5).map(order));
    tab.sees("tr", "fraud-check clicks \\S+ (s|min) 50 005").await;
    tab.picture("overview-node-away").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
    tab.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_token_is_entered_once_and_opens_what_its_user_may_see() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "--keys some=where");
    node.produce("orders", (0..3).map(order));
    node.produce("secret", (0..3).map(order));
    let [root, token] =
        ["root", "ana"].map(|name| node.ask("POST /v1/users", json!({"name": name}))["token"].clone());
    let rules = [("root", "cluster", "admin"), ("ana", "topic:orders", "consume")];
    node.ask_with("PATCH /v1/acls", &format!("Authorization: Bearer {}\r\n", root.as_str().unwrap()), json!({"add": rules.map(|(principal, resource, action)| json!({"principal": principal, "resource": resource, "action": action}))}));
    tab.open(&node.address).await;
    tab.sees("h1", "^Sign in$").await;
    tab.picture("sign-in").await;
    tab.write("[name=token]", token.as_str().unwrap()).await;
    tab.press("Enter").await;
    tab.sees(
        "nav",
        "^lsfs Overview Topics 1 Consumers 0 Schemas Tables Storage Files seekfs node-1.* Sign out ana$",
    )
    .await;
    assert_eq!(tab.ask("document.cookie").await, "");
    let cookie = tab.page.get_cookies().await.unwrap().pop().unwrap();
    assert_eq!(format!("{:?}", cookie.same_site), "Some(Strict)");
    tab.go("#/topics/secret").await;
    tab.sees("[role=alert]", "[Aa]na .*topic:secret").await;
    tab.go("#/topics/orders?record=0/1").await;
    tab.activate("button", "Send again").await;
    tab.click("dialog button", "Send").await;
    tab.sees("dialog [role=alert]", "[Aa]na .*produce").await;
    tab.press("Escape").await;
    tab.click("nav button", "Sign out").await;
    tab.sees("h1", "^Sign in$").await;

    // A token that is taken back is no outage.
    tab.write("[name=token]", token.as_str().unwrap()).await;
    tab.press("Enter").await;
    tab.sees(ROWS, "order 2 ").await;
    node.ask_with(
        "DELETE /v1/users/ana",
        &format!("Authorization: Bearer {}\r\n", root.as_str().unwrap()),
        Value::Null,
    );
    tab.sees("main:not(.away) h1", "^Sign in$").await;
    tab.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn what_verify_finds_is_marked_where_it_lies_until_it_finds_nothing() {
    let Some(tab) = Tab::new().await else { return };
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let node = Node::up(&dir, "node-1", "0", "");
    let tiered = json!({"remote.storage.enable": "true", "remote.storage.delay.ms": "0", "segment.bytes": "1048576", "local.retention.bytes": "1"});
    node.ask("POST /v1/topics", json!({"name": "clicks", "settings": tiered}));
    node.ask("POST /v1/topics", json!({"name": "orders", "partitions": 2}));
    // Records leave the disk some 4 MiB at a time.
    node.produce("clicks", (0..120_000).map(order));
    // These fit in the last block, which the node reads from memory and not from the file.
    for number in 0..10 {
        node.ask("POST /v1/topics/orders/records", json!({"partition": 1, "value": {"text": order(number)}}));
    }
    let blocks = |topic: &str, at: usize| {
        node.get(&format!("/v1/topics/{topic}/storage"))["rows"][at]["blocks"].clone()
    };
    wait_until("records are only in the store", || {
        matches!(blocks("clicks", 0)[0]["home"].as_str(), Some("store" | "cached"))
    });

    fn first_with(dir: &Path, text: &[u8]) -> Option<(std::path::PathBuf, u64)> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).find_map(|path| match path.is_dir() {
            true => first_with(&path, text),
            false => fs::read(&path)
                .ok()?
                .windows(text.len())
                .position(|some| some == text)
                .map(|at| (path, at as u64)),
        })
    }
    let places = ["topics/orders-2", "objects"]
        .map(|below| first_with(&dir.path().join("node-1").join(below), b"\"order\":7,").unwrap());
    let verify_with = |byte: &[u8]| {
        for (file, at) in &places {
            let file = fs::OpenOptions::new().write(true).open(file).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, byte, *at).unwrap();
        }
        lsfs(dir.path(), "verify node-1").status().unwrap().code()
    };
    assert_eq!(verify_with(b"?"), Some(4));
    tab.open(&node.address).await;
    tab.sees("h1.alarm", "^lsfs verify has found damage in 2 places$").await;
    tab.go("#/storage").await;
    tab.sees("h1.alarm", "Records of clicks are damaged").await;
    tab.sees("main", "verify has found damage in \\S+objects.*deletes all \\d+ records.*lsfs topics trim clicks.*verify has found damage in \\S+topics.*lsfs repair /\\S+/1 ").await;
    tab.picture("storage-damaged").await;
    let marks = |blocks: Value| {
        blocks.as_array().unwrap().iter().map(|block| block["damage"].is_object()).collect::<Vec<_>>()
    };
    assert_eq!((marks(blocks("orders", 0)), marks(blocks("orders", 1))), (vec![false], vec![true]));
    assert_eq!(marks(blocks("clicks", 0)).iter().rposition(|is_marked| *is_marked), Some(0));
    node.ask("POST /v1/cluster/damage", json!({"damage": [], "has_read_store": false}));
    assert!(
        marks(blocks("clicks", 0))[0] && !marks(blocks("orders", 1))[0],
        "nobody has looked at the store"
    );
    assert_eq!(verify_with(b"\""), Some(0));
    tab.sees("h1", "on the disk").await;
    tab.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn records_are_shown_once_and_sent_again_as_they_were_and_a_link_runs_no_command() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    node.produce("orders", (0..3).map(order));
    let record = json!({"key": {"base64": "AP8="}, "value": {"text": "a\r\nb"}, "headers": [[{"text": "from"}, {"base64": "/w=="}]]});
    node.ask("POST /v1/topics/orders/records", record);
    tab.open(&node.address).await;
    tab.go("#/topics/orders?record=0/3").await;
    tab.activate("button", "Send again").await;
    tab.click("dialog button", "Send").await;
    tab.sees("h2", "Record 4").await;
    let [first, again] = [3, 4].map(|offset| node.get(&format!("/v1/topics/orders/records/0/{offset}")));
    assert!(["key", "value", "headers"].iter().all(|part| first[part] == again[part]), "{first} {again}");

    tab.go("#/topics/orders").await;
    tab.until(&format!("document.querySelectorAll('{ROWS}').length === 5")).await;
    tab.ask("document.activeElement.blur()").await;
    tab.press(" ").await;
    node.produce("orders", [order(77)].into_iter());
    tab.sees("main", "1 record skipped").await;
    tab.press(" ").await;
    tab.sees(ROWS, "order 77 ").await;
    assert_eq!(tab.ask(&format!("document.querySelectorAll('{ROWS}').length")).await, 6);

    tab.go("#/topics/orders?offset=0&where=x';touch%20owned;'").await;
    tab.sees(".command", "touch owned").await;
    let shown = tab.ask("document.querySelector('.command code').textContent").await;
    let in_shell = shown.as_str().unwrap().replacen("lsfs", &program(), 1);
    assert!(
        lsfs_proof::command("sh")
            .args(["-c", &in_shell])
            .current_dir(node.dir.path())
            .status()
            .unwrap()
            .success()
    );
    assert!(!node.dir.path().join("owned").exists());
    tab.close().await;
}

/// Bytes that the process of the page has in memory, and those of its scripts, after a collection.
async fn memory(tab: &Tab) -> (u64, u64) {
    use chromiumoxide::cdp::js_protocol::heap_profiler::CollectGarbageParams;

    tab.page.execute(CollectGarbageParams::default()).await.unwrap();
    let metrics = tab.page.metrics().await.unwrap();
    let heap = metrics.iter().find(|metric| metric.name == "JSHeapUsedSize").unwrap().value as u64;
    let own = |dir: std::path::PathBuf| {
        let line = fs::read_to_string(dir.join("cmdline")).ok()?;
        let status = fs::read_to_string(dir.join("status"))
            .ok()
            .filter(|_| line.contains("--type=renderer") && line.contains(tab.profile()))?;
        status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    (fs::read_dir("/proc").unwrap().filter_map(|entry| own(entry.ok()?.path())).sum::<u64>() << 10, heap)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn pages_that_are_left_open_for_an_hour_do_not_grow() {
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    node.produce("orders", (0..1).map(order));
    let _consumer = Process(node.command("consume orders --group mailer --follow").spawn().unwrap());
    let mut tabs = Vec::new();
    for place in ["#/", "#/topics/orders"] {
        let Some(tab) = Tab::new().await else { return };
        // Else the browser keeps all answers for its tools.
        tab.page
            .execute(chromiumoxide::cdp::browser_protocol::network::DisableParams::default())
            .await
            .unwrap();
        tab.open(&node.address).await;
        tab.go(place).await;
        tabs.push((place, tab, 0));
    }
    let minutes = lsfs_proof::setting("LSFS_CONSOLE_MINUTES", 60);
    for minute in 0..=minutes {
        for _ in 0..60 {
            node.produce("orders", (0..200).map(order));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for (place, tab, first) in &mut tabs {
            let (bytes, heap) = memory(tab).await;
            *first = if minute == 0 { bytes } else { *first };
            println!("minute {minute}, {place}: {} KiB, {} KiB of them for scripts", bytes >> 10, heap >> 10);
            assert!(
                bytes > 0 && (minute < minutes || bytes <= *first + 20_000_000),
                "{place} has grown from {first} to {bytes} bytes"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn an_open_transaction_is_shown_with_what_it_holds_up() {
    const PRODUCER: &str = "
import signal, sys
from confluent_kafka import Producer
producer = Producer({'bootstrap.servers': sys.argv[1], 'transactional.id': 'billing', 'transaction.timeout.ms': 600000})
producer.init_transactions()
producer.begin_transaction()
producer.produce('orders', 'undecided')
signal.pause()";
    let (Some(tab), Some(python)) = (Tab::new().await, lsfs_proof::python()) else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    let _producer =
        Process(lsfs_proof::command(python).args(["-c", PRODUCER, &node.address]).spawn().unwrap());
    tab.open(&node.address).await;
    tab.click("nav a", "Consumers").await;
    tab.sees("tr", "billing \\S+ s .* Ongoing orders/0").await;
    tab.picture("transactions").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn the_overview_shows_the_largest_topic_and_offsets_are_plain_numbers() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    (0..9).for_each(|number| node.produce(&format!("a{number}"), (0..1).map(order)));
    node.produce("zoo", (0..2000).map(order));
    tab.open(&node.address).await;
    tab.sees(".strip", "^zoo").await;
    tab.picture("largest").await;
    tab.click(".strip a", "zoo").await;
    tab.sees("td.place", "0 / 1999").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_record_is_decoded_and_leads_to_the_changes_of_its_schema() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    for of in ["int", "long"] {
        let schema = json!({"type": "record", "name": "Order", "doc": HOSTILE, "fields": [{"name": "amount", "type": of}]});
        node.ask("POST /v1/registry/subjects/shop%2Forder/versions", json!({"schema": schema.to_string()}));
    }
    node.produce("orders --schema shop/order", (0..3).map(|amount| json!({"amount": amount}).to_string()));
    assert_eq!(node.get("/v1/topics/orders/records?where=amount==2")["records"][0]["offset"], 2);
    tab.open(&node.address).await;
    tab.click(".strip a", "orders").await;
    // Not by the mouse: the list moves when the timeline above it has loaded.
    let follow = async |selector: &str, text: &str| {
        tab.sees(selector, text).await;
        tab.ask(&format!("document.querySelector('{selector}').click()")).await;
    };
    follow(ROWS, "amount 2").await;
    tab.sees(".opened pre", "\"amount\": 2").await;
    follow("dd a", "id 2").await;
    tab.click("td a", "shop/order, version 2").await;
    tab.sees("del", "\"int\"").await;
    tab.sees("ins", "\"long\"").await;
    assert_eq!(tab.ask("document.querySelectorAll('del, ins, main img').length").await, 2);
    tab.picture("schema").await;
    tab.click("nav a", "Schemas").await;
    tab.sees("h1", "1 subject").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "interop"]
async fn a_table_shows_its_lag_its_misfits_and_its_columns() {
    let Some(tab) = Tab::new().await else { return };
    let node = Node::up(&Arc::new(tempfile::tempdir().unwrap()), "node-1", "0", "");
    node.produce(
        "orders",
        [json!({HOSTILE: 1, "amount": 0.5}).to_string(), "misfit".to_string()].into_iter(),
    );
    node.ask(
        "PATCH /v1/topics/orders",
        json!({"settings": {"table.enable": "true", "table.delay.ms": "3600000"}}),
    );
    node.ask("POST /v1/tables/orders/sync", json!({}));
    node.produce("orders", (0..7).map(order));
    tab.open(&node.address).await;
    tab.click("nav a", "Tables").await;
    tab.sees("td .alarm", "^1$").await;
    tab.sees("td", "^7$").await;
    tab.click("td a", "orders").await;
    tab.sees("td", "^double$").await;
    assert_eq!(tab.ask("document.querySelectorAll('main img').length").await, 0);
    tab.picture("table").await;
    assert_eq!(tab.take_errors(), Vec::<String>::new());
}
