//! `lsfs topics`, and `lsfs consume` of several topics.

use std::ffi::OsStr;

use serde_json::{Value, json};

use crate::support::{Lsfs, Running, Scratch, wait_until};
use crate::up::up;

struct Node {
    _process: Running,
    address: String,
    dir: Scratch,
}

impl Node {
    fn start() -> Node {
        let dir = Scratch::new();
        let (process, address) = up(&dir.path(""));
        Node { _process: process, address, dir }
    }

    fn lsfs(&self, line: &str) -> Lsfs {
        let words: Vec<&OsStr> = line.split(' ').map(OsStr::new).collect();
        Lsfs::new(&words).with("PROGLOG_SERVER", &self.address).in_dir(&self.dir.path(""))
    }

    #[track_caller]
    fn produce(&self, target: &str, lines: &str) {
        self.lsfs(&format!("produce -q {target}")).input(lines.as_bytes()).expect(0);
    }

    /// The sorted lines of a `consume` command, each as `TOPIC:VALUE`.
    #[track_caller]
    fn consume(&self, arguments: &str) -> String {
        let consumed = self.lsfs(&format!("consume {arguments} {FORMAT}")).run().expect(0);
        let mut lines: Vec<&str> = consumed.text().lines().collect();
        lines.sort_unstable();
        lines.join(" ")
    }
}

const FORMAT: &str = r"--format {topic}:{value}\n";

#[track_caller]
fn expect_line(consumer: &mut Running, expected: &str) {
    assert_eq!(consumer.next_line().as_deref(), Some(expected.as_bytes()), "{}", consumer.said());
}

#[test]
fn an_existing_topic_is_kept_and_its_differences_are_reported() {
    let node = Node::start();
    let create = |flags: &str| node.lsfs(&format!("topics create t --json {flags}")).run();
    let id = create("-p 2 -c retention.ms=1d --if-not-exists").expect(0).quietly().json()["id"].clone();
    create("-p 2").expect(3).says(&["exists"]);
    create("--if-not-exists -c retention.ms=24h -c cleanup.policy=delete").expect(0).quietly();
    let kept = create("--if-not-exists -p 3 -c retention.ms=5").expect(0);
    let kept = kept.says(&["2 partitions, not 3", "retention.ms=86400000, not 5"]).json();
    assert_eq!((&kept["id"], &kept["settings"]["retention.ms"]), (&id, &json!("86400000")));
    node.lsfs("topics create a/b --if-not-exists").run().expect(2);
}

#[test]
fn a_description_has_leaders_in_sync_replicas_and_defaults() {
    let node = Node::start();
    node.lsfs("topics create t -c retention.ms=5000").run().expect(0);
    node.produce("t", "one\n");
    let name =
        node.lsfs("topics describe t --json").run().expect(0).json()["partitions"][0]["nodes"][0].clone();
    let described = node.lsfs("topics describe t").run().expect(0);
    let described = described.prints(&["  retention.ms = 5000\n", "  cleanup.policy = delete (default)\n"]);
    let mut table = described.text().lines().skip_while(|line| !line.ends_with("in-sync replicas"));
    let row: Vec<&str> = table.nth(1).unwrap().split_whitespace().collect();
    assert!(row.ends_with(&[name.as_str().unwrap(); 3]), "{row:?}");
    assert_eq!(described.text().matches("  retention.ms =").count(), 1);
}

#[test]
fn a_dry_run_of_a_trim_predicts_the_trim_and_deletes_nothing() {
    let node = Node::start();
    node.lsfs("topics create t -p 2").run().expect(0);
    node.produce("t -p 0", "a\nb\nc\nd\n");
    node.produce("t -p 1", "e\n");
    node.lsfs("topics trim t -p 0 --before 1").run().expect(0);
    let column = |flags: &str, field: &str| {
        let done = node.lsfs(&format!("topics trim t --json {flags}")).run().expect(0);
        let lines = done.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        Vec::from_iter(lines.map(|line| line[field].as_i64().unwrap()))
    };
    assert_eq!(column("--all --dry-run", "deleted_offsets"), [3, 1]);
    assert_eq!(column("--before 0 -p 0 --dry-run", "deleted_offsets"), [0]);
    node.lsfs("topics trim t --all --dry-run").run().expect(0).prints(&["Nothing was changed"]);
    node.lsfs("topics trim t --before 9 --dry-run").run().expect(2);
    assert_eq!(node.consume("t"), "t:b t:c t:d t:e");
    assert_eq!(column("--before -1 --dry-run", "start_offset"), [3, 0]);
    assert_eq!(column("--before -1", "start_offset"), [3, 0]);
}

#[test]
fn several_topics_are_read_together() {
    let node = Node::start();
    node.lsfs("topics create b -p 2").run().expect(0);
    node.produce("a", "1\n2\n3\n");
    node.produce("b -p 0", "4\n");
    node.produce("b -p 1", "5\n6\n");
    for (arguments, expected) in [
        ("a b", "a:1 a:2 a:3 b:4 b:5 b:6"),
        ("b,a a --from -1", "a:3 b:4 b:6"),
        ("a --until -1 b", "a:1 a:2 b:5"),
        ("a b -p 0", "a:1 a:2 a:3 b:4"),
    ] {
        assert_eq!(node.consume(arguments), expected, "{arguments}");
    }
    node.lsfs("consume a b --json").run().expect(0).prints(&[r#"{"topic":"a""#, r#"{"topic":"b""#]);
    node.lsfs("consume a b --csv").run().expect(0).prints(&["topic,partition,offset", "\n\"b\",1,0,"]);
    assert_eq!(node.lsfs("consume a gone").run().expect(1).says(&["gone"]).text(), "");
    node.lsfs("consume a -f %s").run().expect(2).says(&["--format"]);

    // A group resumes in each topic after the last printed record.
    let parts = [node.consume("a b -g g -n 2"), node.consume("a b -g g -n 3"), node.consume("a b -g g")];
    let mut all: Vec<&str> = parts.iter().flat_map(|part| part.split(' ')).collect();
    all.sort_unstable();
    assert_eq!(all.join(" "), "a:1 a:2 a:3 b:4 b:5 b:6");

    for topic in ["a", "b"] {
        node.lsfs(&format!("topics alter {topic} -c remote.storage.delay.ms=0")).run().expect(0);
    }
    wait_until("both topics are in the object store", || {
        let stored = node.lsfs(&format!("consume a b --from-store lsfs-data/objects {FORMAT}")).run();
        stored.text().lines().count() == 6 && stored.text().contains("a:3") && stored.text().contains("b:4")
    });
}

#[test]
fn a_followed_topic_may_come_and_go_while_the_others_are_read_once() {
    let node = Node::start();
    for (stays, comes, group) in [("a", "b", ""), ("c", "d", " -g g")] {
        node.produce(stays, "1\n");
        let mut consumer = node.lsfs(&format!("consume {stays} {comes} -f -n 5 {FORMAT}{group}")).spawn();
        expect_line(&mut consumer, &format!("{stays}:1"));
        node.produce(comes, "2\n");
        expect_line(&mut consumer, &format!("{comes}:2"));
        node.lsfs(&format!("topics delete {comes}")).run().expect(0);
        wait_until("the deletion is noticed", || consumer.said().contains("was deleted"));
        node.produce(stays, "3\n");
        expect_line(&mut consumer, &format!("{stays}:3"));
        node.produce(comes, "4\n");
        expect_line(&mut consumer, &format!("{comes}:4"));
        node.produce(stays, "5\n");
        expect_line(&mut consumer, &format!("{stays}:5"));
        assert_eq!(consumer.finish().expect(0).text(), "");
    }
}

#[test]
fn the_members_of_a_group_share_all_topics() {
    let node = Node::start();
    for topic in ["a", "b"] {
        node.lsfs(&format!("topics create {topic} -p 2")).run().expect(0);
    }
    let mut members = [(); 2].map(|()| node.lsfs(&format!("consume a b -g g -f {FORMAT}")).spawn());
    wait_until("each member has a partition of each topic", || {
        let group = node.lsfs("groups describe g --json").run();
        group.code == Some(0) && {
            let counts = |member: &Value| member["partitions"].as_array().unwrap().len();
            group.json()["members"].as_array().unwrap().iter().map(counts).eq([2, 2])
        }
    });
    for topic in ["a", "b"] {
        (0..2).for_each(|partition| {
            node.produce(&format!("{topic} -p {partition}"), &format!("{partition}\n"))
        });
        let mut lines =
            members.each_mut().map(|member| String::from_utf8(member.next_line().unwrap()).unwrap());
        lines.sort();
        assert_eq!(lines, [format!("{topic}:0"), format!("{topic}:1")]);
    }
}
