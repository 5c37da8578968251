//! Servers as processes, each on a network of its own where the system has them: killed, stopped for a while, cut off, wiped and joined
//! by others, while producers write as fast as they can. What was acknowledged is there, once and in order.
//!
//! `PROGLOG_KILLS=20 cargo xtask test interop servers_keep -- --nocapture` kills more leaders, and says how long nobody
//! was served.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lsfs_proof::budget;
use proglog::batch::NewRecord;
use proglog::client::{Client, ProducerOptions, Start};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::time::{sleep, timeout};

const TOPIC: &str = "orders";
const PRODUCERS: usize = 8;
/// Nothing here takes longer, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(120);
/// Set in the process that has a network for itself.
const OWN_NETWORK: &str = "PROGLOG_TEST_OWN_NETWORK";

/// Runs a program, and returns whether it did what it should.
fn run(program: &str, args: &[&str]) -> bool {
    let mut command = lsfs_proof::command(program);
    command.args(args).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

fn ip(line: &str) {
    let args: Vec<&str> = line.split(' ').collect();
    assert!(run("ip", &args), "ip {line}");
}

/// A machine, or a port of this one.
struct Place {
    host: String,
    ports: (u16, u16),
    /// Keeps the network of the machine.
    network: Option<Child>,
}

impl Place {
    fn new(number: usize) -> Place {
        if std::env::var_os(OWN_NETWORK).is_none() {
            let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            return Place { host: "127.0.0.1".to_string(), ports: (free(), free()), network: None };
        }
        // It says something once it has its network.
        let mut keeper = lsfs_proof::command("unshare");
        keeper.args(["-n", "sh", "-c", "echo; exec sleep 3600"]).stdout(Stdio::piped());
        let mut network = keeper.spawn().unwrap();
        let mut said = [0];
        std::io::Read::read_exact(network.stdout.as_mut().unwrap(), &mut said).unwrap();
        let (host, process) = (format!("10.81.0.{number}"), network.id().to_string());
        ip(&format!("link add machine{number} type veth peer name eth0 netns {process}"));
        ip(&format!("link set machine{number} master nodes up"));
        for line in [&format!("addr add {host}/24 dev eth0"), "link set eth0 up", "link set lo up"] {
            let args = ["-t", &process, "-n", "ip"].into_iter().chain(line.split(' '));
            assert!(run("nsenter", &args.collect::<Vec<_>>()), "{line}");
        }
        Place { host, ports: (8400, 8401), network: Some(network) }
    }
}

struct Server {
    number: usize,
    place: Place,
    dir: PathBuf,
    process: Option<Child>,
}

impl Server {
    fn new(number: usize, dir: &Path) -> Server {
        Server { number, place: Place::new(number), dir: dir.join(number.to_string()), process: None }
    }

    fn name(&self) -> String {
        format!("n{}", self.number)
    }

    fn clients(&self) -> String {
        format!("{}:{}", self.place.host, self.place.ports.0)
    }

    fn nodes(&self) -> String {
        format!("{}:{}", self.place.host, self.place.ports.1)
    }

    fn start(&mut self, join: &str) {
        let program = env!("CARGO_BIN_EXE_proglog");
        let mut command = match &self.place.network {
            Some(network) => {
                let mut command = lsfs_proof::command("nsenter");
                command.args(["-t", &network.id().to_string(), "-n", program]);
                command
            }
            None => lsfs_proof::command(program),
        };
        command.arg("serve").arg("--data-dir").arg(&self.dir).args(["--node-name", &self.name()]);
        command.args(["--bind-addr", &self.nodes(), "--rpc-port", &self.place.ports.0.to_string()]);
        command.arg("--insecure");
        if !join.is_empty() {
            command.args(["--start-join-addrs", join]);
        }
        self.process = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.process.as_ref().unwrap()), signal).unwrap();
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Whether its network reaches the others.
    fn set_link(&self, is_up: bool) {
        ip(&format!("link set machine{} {}", self.number, if is_up { "up" } else { "down" }));
    }

    /// What the cluster looks like to it.
    fn status(&self) -> Option<Value> {
        let mut command = lsfs_proof::command(env!("CARGO_BIN_EXE_proglog"));
        command.args(["cluster", "status", "--json", "--server", &self.clients()]);
        let answer = command.stderr(Stdio::null()).output().unwrap();
        serde_json::from_slice(&answer.stdout).ok()
    }

    /// Asks it to let another one go, and returns whether that has left.
    fn remove(&self, name: &str) -> bool {
        run(env!("CARGO_BIN_EXE_proglog"), &["cluster", "remove", name, "--server", &self.clients()])
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if let Some(mut network) = self.place.network.take() {
            network.kill().unwrap();
            network.wait().unwrap();
        }
    }
}

/// The node that leads what is written.
fn leader(servers: &[Server]) -> Option<usize> {
    let seen = servers.iter().filter(|server| server.process.is_some());
    let statuses = seen.filter_map(|server| server.status());
    statuses.into_iter().find_map(|status| {
        let partitions = status["partitions"].as_array()?.clone();
        let of_topic = partitions.into_iter().find(|partition| partition["topic"] == TOPIC)?;
        let id = of_topic["leader"].as_u64()?;
        let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == id)?.clone();
        servers.iter().position(|server| node["name"] == server.name())
    })
}

async fn wait_for_leader(servers: &[Server]) -> usize {
    let begun = Instant::now();
    loop {
        if let Some(leader) = leader(servers) {
            return leader;
        }
        assert!(begun.elapsed() < PATIENCE, "nobody leads");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until so many nodes are there that have everything.
async fn wait_until_ready(servers: &[Server], count: usize) {
    let begun = Instant::now();
    loop {
        let status = servers.iter().find_map(|server| server.status());
        let nodes =
            status.as_ref().and_then(|status| status["nodes"].as_array().cloned()).unwrap_or_default();
        if nodes.len() == count && nodes.iter().all(|node| node["is_ready"] == true) {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "not all nodes are ready: {status:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// What the producers have seen.
#[derive(Default)]
struct Seen {
    /// How many records of each were acknowledged.
    acknowledged: [u64; PRODUCERS],
    last: Option<Instant>,
    longest: Duration,
}

impl Seen {
    /// The longest time without an acknowledgement since this was last asked.
    fn take_longest(&mut self) -> Duration {
        std::mem::take(&mut self.longest)
    }
}

async fn produce(servers: String, number: usize, seen: Arc<Mutex<Seen>>, is_over: Arc<AtomicBool>) {
    let client = Client::connect(&servers).await.unwrap();
    let mut producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    while !is_over.load(Ordering::Relaxed) {
        let value = format!("{number}:{}", seen.lock().unwrap().acknowledged[number]);
        let record = NewRecord { timestamp: 1, value: Some(value.as_bytes()), ..NewRecord::default() };
        timeout(PATIENCE, producer.append(&record)).await.expect("some node takes it").unwrap();
        let (now, mut seen) = (Instant::now(), seen.lock().unwrap());
        seen.acknowledged[number] += 1;
        let gap = seen.last.map_or(Duration::ZERO, |last| now - last);
        (seen.last, seen.longest) = (Some(now), seen.longest.max(gap));
    }
}

/// Reads all from one node: each record once, in the order in which it was sent.
async fn check(server: &Server, acknowledged: &[u64; PRODUCERS]) {
    let client = Client::connect(&server.clients()).await.unwrap();
    let mut consumer = client.consumer(TOPIC, Start::Beginning).await.unwrap();
    let (mut next, begun) = (BTreeMap::<usize, u64>::new(), Instant::now());
    while !acknowledged.iter().enumerate().all(|(number, count)| next.get(&number).unwrap_or(&0) >= count) {
        assert!(begun.elapsed() < PATIENCE, "node {} has only {next:?} of {acknowledged:?}", server.number);
        let fetched = timeout(PATIENCE, consumer.fetch()).await.unwrap().unwrap();
        for record in fetched.records().unwrap() {
            let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            let (producer, number) = value.split_once(':').unwrap();
            let expected = next.entry(producer.parse().unwrap()).or_default();
            assert_eq!(number.parse(), Ok(*expected), "of producer {producer}, on node {}", server.number);
            *expected += 1;
        }
    }
}

async fn live() {
    let is_real = std::env::var_os(OWN_NETWORK).is_some();
    if is_real {
        [
            "link set lo up",
            "link add nodes type bridge",
            "addr add 10.81.0.254/24 dev nodes",
            "link set nodes up",
        ]
        .into_iter()
        .for_each(ip);
    }
    let dir = tempfile::tempdir().unwrap();
    let mut servers: Vec<Server> = (1..=3).map(|number| Server::new(number, dir.path())).collect();
    let first = servers[0].nodes();
    for (at, server) in servers.iter_mut().enumerate() {
        server.start(if at == 0 { "" } else { &first });
    }
    wait_until_ready(&servers, 3).await;
    let (seen, is_over) = (Arc::new(Mutex::new(Seen::default())), Arc::new(AtomicBool::new(false)));
    let everywhere: Vec<String> = servers.iter().map(Server::clients).collect();
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|number| {
            let (seen, is_over) = (Arc::clone(&seen), Arc::clone(&is_over));
            tokio::spawn(produce(everywhere.join(","), number, seen, is_over))
        })
        .collect();
    let total = || seen.lock().unwrap().acknowledged.iter().sum::<u64>();
    let more = async |count: u64| {
        let (begun, enough) = (Instant::now(), total() + count);
        while total() < enough {
            assert!(begun.elapsed() < PATIENCE, "nothing is acknowledged any more");
            sleep(Duration::from_millis(10)).await;
        }
    };
    more(500).await;

    let mut gaps = Vec::new();
    for _ in 0..budget("PROGLOG_KILLS", 1, 3) {
        let leader = wait_for_leader(&servers).await;
        seen.lock().unwrap().take_longest();
        servers[leader].kill();
        more(500).await;
        gaps.push(seen.lock().unwrap().take_longest());
        let others: Vec<String> = servers.iter().map(Server::nodes).collect();
        servers[leader].start(&others.join(","));
        wait_until_ready(&servers, 3).await;
    }
    gaps.sort();
    eprintln!("leaders killed: nothing acknowledged for {:?}, median {:?}", gaps, gaps[gaps.len() / 2]);

    // It stands still, and believes then that it leads.
    let leader = wait_for_leader(&servers).await;
    servers[leader].signal(Signal::STOP);
    more(500).await;
    servers[leader].signal(Signal::CONT);
    eprintln!("leader stopped: {:?}", seen.lock().unwrap().take_longest());
    wait_until_ready(&servers, 3).await;
    if is_real {
        let leader = wait_for_leader(&servers).await;
        servers[leader].set_link(false);
        more(500).await;
        servers[leader].set_link(true);
        eprintln!("leader cut off: {:?}", seen.lock().unwrap().take_longest());
        wait_until_ready(&servers, 3).await;
    }

    // One has lost everything. It leaves, and comes back as a new node.
    let wiped = wait_for_leader(&servers).await;
    servers[wiped].kill();
    std::fs::remove_dir_all(&servers[wiped].dir).unwrap();
    more(500).await;
    let name = servers[wiped].name();
    let others: Vec<String> = servers.iter().map(Server::nodes).collect();
    let begun = Instant::now();
    while !servers.iter().any(|server| server.process.is_some() && server.remove(&name)) {
        assert!(begun.elapsed() < PATIENCE, "{name} is not removed");
        sleep(Duration::from_millis(200)).await;
    }
    servers[wiped].start(&others.join(","));
    wait_until_ready(&servers, 3).await;

    // A fourth one takes the place of another, under load.
    let mut fourth = Server::new(4, dir.path());
    fourth.start(&others.join(","));
    servers.push(fourth);
    wait_until_ready(&servers, 4).await;
    more(500).await;

    is_over.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await.unwrap();
    }
    let acknowledged = seen.lock().unwrap().acknowledged;
    eprintln!("{} records acknowledged", acknowledged.iter().sum::<u64>());
    for server in &servers {
        check(server, &acknowledged).await;
    }
}

/// Runs this test again with a network for itself, if the system allows it.
fn has_run_in_own_network() -> bool {
    if !lsfs_proof::has_programs(&["ip", "nsenter", "unshare"]) {
        return false;
    }
    let unshare: &[&str] = if run("unshare", &["-n", "true"]) { &["-n"] } else { &["-r", "-n"] };
    if !run("unshare", &[unshare, &["ip", "link", "add", "nodes", "type", "bridge"]].concat()) {
        lsfs_proof::skip("links are not cut: this needs permission to make networks");
        return false;
    }
    let mut again = lsfs_proof::command("unshare");
    again.args(unshare).arg(std::env::current_exe().unwrap()).args(std::env::args_os().skip(1));
    assert!(again.env(OWN_NETWORK, "1").status().unwrap().success(), "it failed, as said above");
    true
}

#[test]
#[ignore = "interop"]
fn servers_keep_what_they_have_acknowledged() {
    if std::env::var_os(OWN_NETWORK).is_none() && has_run_in_own_network() {
        return;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(live());
}
