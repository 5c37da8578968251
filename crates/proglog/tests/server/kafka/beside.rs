//! Runs the programs in `tests/kafka`: the comparison with Apache Kafka, and its own and Go's clients under faults.

use std::path::Path;

use lsfs_proof::{command, installed, python};

use crate::foreign::run;

fn run_with_tools(script: &str, arguments: &[&str]) {
    let (Some(jars), Some(python)) = (installed("kafka"), python()) else { return };
    let go = jars.with_file_name("go");
    let mut python = command(python);
    python
        .arg("-B")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka").join(script))
        .args(arguments);
    python
        .env("LSFS", Path::new(env!("CARGO_BIN_EXE_proglog")).with_file_name("lsfs"))
        .env("NODE_PATH", jars.with_file_name("node").join("node_modules"))
        .env("DUCKDB", jars.with_file_name("conda").join("bin/duckdb"))
        .env("KAFKA_LIBS", jars);
    eprintln!(
        "{}",
        run(python.env("GO_CLIENTS", go.join("clients")).env("FRANZ_TESTS", go.join("franz-tests")))
    );
}

/// For the scripts that start Go's clients, which the core of the tier does not install.
fn run_with_go(script: &str, arguments: &[&str]) {
    if installed("go").is_some() {
        run_with_tools(script, arguments);
    }
}

/// For those of them that make network namespaces.
fn run_in_own_network(script: &str) {
    if !lsfs_proof::has_programs(&["ip", "unshare"]) {
        return;
    }
    let can_make_networks = ["-n", "-rn"].into_iter().any(|flags| {
        let probe = command("unshare").args([flags, "ip", "link", "add", "nodes", "type", "bridge"]).output();
        probe.is_ok_and(|output| output.status.success())
    });
    if can_make_networks {
        run_with_go(script, &[]);
    } else {
        lsfs_proof::skip("this needs permission to make network namespaces");
    }
}

#[test]
#[ignore = "interop"]
fn answers_differ_from_kafkas_recorded_ones_only_as_listed() {
    const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka/answers.xz");
    if Path::new(RECORDING).exists() {
        run_with_tools("compare.py", &["--kafka-answers", RECORDING]);
    } else {
        lsfs_proof::skip("tests/kafka/answers.xz is missing; CONTRIBUTING.md says how to record it");
    }
}

/// One after the other, since the first measures how long clients stand still.
#[test]
#[ignore = "interop, alone"]
fn programs_go_on_through_a_kill_and_answers_differ_from_kafkas_only_as_listed() {
    run_with_go("programs/failover.py", &["streams", "connect", "sarama", "franz-go", "kafka-go"]);
    run_with_tools("compare.py", &[]);
}

#[test]
#[ignore = "interop, alone"]
fn each_input_counts_once_through_kills_of_nodes_and_programs() {
    run_with_go("programs/once.py", &[]);
}

#[test]
#[ignore = "interop, alone"]
fn clients_authenticate_in_every_way_through_a_balancer_and_a_rolling_restart() {
    if lsfs_proof::has_programs(&["nsenter", "openssl"]) {
        run_in_own_network("programs/logins.py");
    }
}

#[test]
#[ignore = "interop, alone"]
fn the_share_group_tests_of_franz_go_pass() {
    run_in_own_network("programs/queues.py");
}

#[test]
#[ignore = "interop, alone"]
fn kafkas_tools_do_the_same_job_and_a_reassignment_loses_nothing_through_kills() {
    run_with_tools("programs/tools.py", &[]);
}

#[test]
#[ignore = "interop"]
fn serializers_use_the_registry_through_a_kill_and_after_an_import() {
    if installed("node").is_some() {
        run_with_tools("programs/schemas.py", &[]);
    }
}

#[test]
#[ignore = "interop, alone"]
fn readers_of_a_table_find_the_committed_records_after_kills_of_its_writer() {
    if let Err(error) = std::fs::File::options().read(true).write(true).open("/dev/fuse") {
        lsfs_proof::skip(&format!("/dev/fuse: {error}"));
    } else if installed("conda/bin/duckdb").is_some() && lsfs_proof::has_programs(&["fusermount3"]) {
        run_with_tools("programs/tables.py", &[]);
    }
}

#[test]
#[ignore = "long"]
fn go_clients_give_up_nothing_on_a_busy_machine() {
    run_with_go("programs/busy.py", &[]);
}

/// The mark `alone` keeps it out of the core of the tier.
#[test]
#[ignore = "interop, alone"]
fn example_applications_work_with_and_without_a_login() {
    if installed("node/node_modules/kafkajs").is_some() {
        run_with_go("programs/applications.py", &[]);
    }
}

/// Indentation aside, each piece of code between empty lines or `// ...` is in its example.
#[test]
fn the_manual_quotes_the_example_applications() {
    let read = |path: &str| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
        let text = std::fs::read_to_string(path).unwrap();
        text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
    };
    let page = read("docs/applications.md").replace("// ...", "");
    for (fence, file) in [
        ("```java\n", "examples/java/Orders.java"),
        ("```python\n", "examples/python/orders.py"),
        ("```go\n", "examples/go/orders.go"),
        ("```js\n", "examples/node/orders.js"),
    ] {
        let example = read(file);
        assert!(page.contains(fence), "docs/applications.md shows nothing of {file}");
        let blocks = page.split(fence).skip(1).map(|rest| rest.split_once("\n```").unwrap().0);
        for piece in blocks.flat_map(|block| block.split("\n\n")) {
            assert!(example.contains(piece), "docs/applications.md shows code that {file} lacks:\n{piece}");
        }
    }
}
