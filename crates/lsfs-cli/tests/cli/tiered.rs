//! Three nodes and a real S3 server: a topic that is far larger than their share of the disk is read by kcat while its leader is killed,
//! then without any node by a mount, boto3 and `consume --from-store`, and at last from a node that was recovered.
//!
//! The long run: `LSFS_TIERED_MB=2000 cargo xtask test interop tiered::`.

#[path = "../../../seekfs/tests/namespaces/support/s3.rs"]
mod s3;

use std::fs;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lsfs_proof::{has_programs, python, skip};
use proglog::batch::Batch;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const LINE_BYTES: usize = 1000;
/// Nothing here takes longer, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(300);

/// All files of the partition, one after the other.
const BOTO3: &str = "
import boto3, shutil, sys
s3 = boto3.client('s3', endpoint_url=sys.argv[1])
for page in s3.get_paginator('list_objects_v2').paginate(Bucket='topics', Prefix='orders/0/'):
    for key in (found['Key'] for found in page['Contents'] if found['Key'].endswith('.log')):
        shutil.copyfileobj(s3.get_object(Bucket='topics', Key=key)['Body'], sys.stdout.buffer, 1 << 20)
";

/// A process that ends with the test, in good order if it can: a mount must not stay.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ended = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ended = self.0.wait();
        }
    }
}

struct Site {
    dir: tempfile::TempDir,
    endpoint: String,
    records: u64,
}

impl Site {
    fn url(&self) -> String {
        format!("{}/bucket", self.endpoint)
    }

    /// A command of ours, or any other, with the keys of the store.
    fn command(&self, line: &str) -> Command {
        let (name, arguments) = line.split_once(' ').unwrap();
        let mut command = lsfs_proof::command(match name {
            "lsfs" | "proglog" | "seekfs" | "mount.seekfs" => env!("CARGO_BIN_EXE_lsfs"),
            other => other,
        });
        command.arg0(name).args(arguments.split(' ')).current_dir(self.dir.path()).stdout(Stdio::piped());
        command.env("AWS_ACCESS_KEY_ID", s3::KEYS.0).env("AWS_SECRET_ACCESS_KEY", s3::KEYS.1);
        command.env("AWS_DEFAULT_REGION", "us-east-1").env("AWS_EC2_METADATA_DISABLED", "true");
        command
    }

    fn start(&self, line: &str) -> Process {
        Process(self.command(line).spawn().unwrap())
    }

    fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// Starts a node, and returns it with its address.
    fn up(&self, name: &str, more: &str) -> (Process, String) {
        let store = self.url();
        let node = self.start(&format!(
            "lsfs up --data-dir {name} --node-name {name} --rpc-port 0 --bind-addr 127.0.0.1:0 --store {store}{more}"
        ));
        let address = || fs::read_to_string(self.dir.path().join(name).join("address")).unwrap_or_default();
        wait_until("a node is up", || address().ends_with('\n'));
        (node, address().trim().to_string())
    }

    /// Checks that a command prints all records as lines. `meanwhile` is called after a quarter of them.
    fn expect_lines(&self, line: &str, meanwhile: impl FnOnce()) {
        let (mut reader, mut meanwhile) = (self.start(line), Some(meanwhile));
        let (mut lines, mut found) =
            (BufReader::with_capacity(1 << 20, reader.0.stdout.take().unwrap()), Vec::new());
        for offset in 0..self.records {
            found.clear();
            lines.read_until(b'\n', &mut found).unwrap();
            assert!(
                found == record(offset),
                "{line}: record {offset} is {:.40}",
                String::from_utf8_lossy(&found)
            );
            if let Some(meanwhile) = meanwhile.take_if(|_| offset == self.records / 4) {
                meanwhile();
            }
        }
        assert_eq!(lines.read(&mut [0]).unwrap(), 0, "{line}: there is more");
        assert!(reader.0.wait().unwrap().success(), "{line}");
    }

    /// The same for one that prints them as batches.
    fn expect_batches(&self, mut command: Command) {
        let mut reader = Process(command.spawn().unwrap());
        let (mut bytes, mut next) = (BufReader::with_capacity(1 << 20, reader.0.stdout.take().unwrap()), 0);
        let mut batch = Vec::new();
        while !bytes.fill_buf().unwrap().is_empty() {
            batch.resize(12, 0);
            bytes.read_exact(&mut batch).unwrap();
            batch.resize(12 + u32::from_be_bytes(batch[8..12].try_into().unwrap()) as usize, 0);
            bytes.read_exact(&mut batch[12..]).unwrap();
            let batch = Batch::decode(&batch, usize::MAX).unwrap();
            for found in batch.records(usize::MAX, &mut Vec::new()).unwrap().map(Result::unwrap) {
                assert_eq!(batch.header().offset_of(&found), next as i64);
                assert!(found.value == record(next).strip_suffix(b"\n"), "{command:?}: record {next}");
                next += 1;
            }
        }
        assert!(reader.0.wait().unwrap().success() && next == self.records, "{command:?}: {next} records");
    }
}

/// The line that becomes a record.
fn record(offset: u64) -> Vec<u8> {
    let mut line = format!("{offset:09} ").repeat(LINE_BYTES / 10).into_bytes();
    line[LINE_BYTES - 1] = b'\n';
    line
}

#[track_caller]
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Whose programs read the topic.
#[derive(Clone, Copy, PartialEq)]
enum Readers {
    Own,
    /// kcat, `cat` under a mount, and boto3.
    Foreign,
}

#[test]
#[ignore = "slow"]
fn a_topic_in_a_bucket_is_read_by_our_commands() {
    tier_and_read(Readers::Own, lsfs_proof::setting("LSFS_TIERED_MB", 20));
}

#[test]
#[ignore = "interop"]
fn a_topic_in_a_bucket_is_read_through_every_door() {
    if has_programs(&["kcat", "fusermount3"]) && python().is_some() {
        tier_and_read(Readers::Foreign, lsfs_proof::budget("LSFS_TIERED_MB", 40, 500));
    }
}

fn tier_and_read(readers: Readers, megabytes: u64) {
    let (dir, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    fs::create_dir_all(dir.path().join("s3/bucket")).unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(s3::serve(listener, dir.path().join("s3"), s3::KEYS));
    let site = Site { dir, endpoint, records: megabytes * 1_000_000 / LINE_BYTES as u64 };
    read_from_a_cluster(&site, readers, megabytes);
    read_without_nodes(&site);
    if readers == Readers::Foreign {
        read_as_files(&site);
    }

    let url = site.url();
    let report = site.run(&format!("proglog recover --from {url} --data-dir new --node-name new"));
    assert!(
        report.contains(&site.records.to_string()) && report.contains("--data-dir new --store"),
        "{report}"
    );
    let (_node, address) = site.up("new", "");
    site.expect_lines(&format!("lsfs consume --server {address} orders"), || ());
}

fn read_from_a_cluster(site: &Site, readers: Readers, megabytes: u64) {
    let mut nodes = vec![site.up("n1", "")];
    let status = |address: &str, nodes| {
        site.json(&format!("proglog cluster status --server {address} --wait 60 --nodes {nodes}"))
    };
    let join = format!(
        " --start-join-addrs {}",
        status(&nodes[0].1, 1)["nodes"][0]["nodes_address"].as_str().unwrap()
    );
    nodes.push(site.up("n2", &join));
    nodes.push(site.up("n3", &join));
    let first = nodes[0].1.clone();
    status(&first, 3);
    let (local_bytes, segment_bytes) = (megabytes * 1_000_000 / 20, (megabytes << 14).max(1 << 20));
    site.run(&format!(
        "proglog topic create orders --server {first} -c remote.storage.enable=true -c remote.storage.delay.ms=3s \
         -c local.retention.bytes={local_bytes} -c segment.bytes={segment_bytes}"
    ));
    let mut producer = Process(
        site.command(&format!("lsfs produce -q --server {first} orders"))
            .stdin(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let mut input = BufWriter::with_capacity(1 << 20, producer.0.stdin.take().unwrap());
    (0..site.records).for_each(|offset| input.write_all(&record(offset)).unwrap());
    drop(input);
    assert!(producer.0.wait().unwrap().success());

    let partition = || {
        let all = status(&first, 3)["partitions"].as_array().unwrap().clone();
        all.into_iter().find(|partition| partition["topic"] == "orders").unwrap()
    };
    wait_until("all records are in the store, and most have left all nodes", || {
        let topic = site.json(&format!("proglog topic describe orders --server {first}"));
        let is_small = |replica: &Value| {
            replica["stored_bytes"].as_u64().unwrap() < local_bytes + 3 * segment_bytes + (8 << 20)
        };
        topic["partitions"][0]["tiered_offset"] == site.records
            && partition()["replicas"].as_array().unwrap().iter().all(is_small)
    });
    let explained = site.run(&format!("proglog explain orders/0 0 --server {first}"));
    assert!(
        explained.contains("namespaces/topics/files/orders/0/00000000000000000000.log/v-"),
        "{explained}"
    );

    let leader = partition()["leader"].as_u64().unwrap() as usize;
    let all = nodes.iter().map(|(_, address)| address.as_str()).collect::<Vec<_>>().join(",");
    let reader = match readers {
        Readers::Foreign => format!("kcat -C -q -e -o beginning -t orders -b {all}"),
        Readers::Own => format!("lsfs consume --server {all} orders"),
    };
    site.expect_lines(&reader, || nodes[leader - 1].0.0.kill().unwrap());
    let refused =
        site.command(&format!("proglog recover --from {} --data-dir new", site.url())).output().unwrap();
    assert_eq!(refused.status.code(), Some(5), "two nodes still run");
    nodes.iter_mut().for_each(|(node, _)| node.0.kill().unwrap());
}

fn read_without_nodes(site: &Site) {
    site.expect_lines(&format!("proglog consume --from-store {} orders", site.url()), || ());
    let last = site.run(&format!("lsfs consume --from-store {} orders --from -1", site.url()));
    assert!(last.as_bytes() == record(site.records - 1));
}

fn read_as_files(site: &Site) {
    let store = format!("--s3-endpoint {} --s3-bucket bucket --cache-l1-memory-gib 0.25", site.endpoint);
    if let Err(error) = fs::File::options().write(true).open("/dev/fuse") {
        skip(&format!("its mount, since /dev/fuse: {error}"));
    } else {
        let point = site.dir.path().join("mnt");
        fs::create_dir(&point).unwrap();
        let _mount = site.start(&format!("mount.seekfs topics mnt {store}"));
        wait_until("it is mounted", || point.join("orders").exists());
        let mut cat = site.command("sh -c");
        cat.arg("cat mnt/orders/0/*.log");
        site.expect_batches(cat);
    }
    if let Some(python) = python() {
        let mut server = site.start(&format!("seekfs serve --api-listen 127.0.0.1:0 {store}"));
        let mut lines = BufReader::new(server.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let address = lines.find_map(|line| {
            Some(line.split_once("127.0.0.1:")?.1.split(|c: char| !c.is_ascii_digit()).next()?.to_string())
        });
        let mut boto3 = site.command(&format!("{} -c", python.display()));
        boto3.args([BOTO3, &format!("http://127.0.0.1:{}", address.unwrap())]);
        site.expect_batches(boto3);
    }
}
