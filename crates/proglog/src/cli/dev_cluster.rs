//! `proglog dev-cluster`: three nodes on this machine.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use lsfs::Env;
use lsfs_terminal::output;
use lsfs_terminal::stop::StopRequest;
use proglog_node::api::{Cluster, ClusterPartitions};
use proglog_node::node::is_node;
use proglog_partition::tier::OWN_STORE_DIR;

use super::serve::{ADDRESS_FILE, ENDS_WITH_PARENT, RPC_PORT, address_in};
use super::server_arg::ServerArg;
use super::{Program, http};

/// Start a three-node cluster on this machine, for development
///
/// Each node has its own process and data directory. If one is killed, the others continue. Ctrl-C stops all.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog dev-cluster
  proglog dev-cluster --data-dir /tmp/cluster --rpc-port 9092")]
pub struct DevClusterArgs {
    /// The parent of the nodes' data directories
    #[arg(long, value_name = "DIR", default_value = "proglog-cluster")]
    data_dir: PathBuf,
    /// The first node's client port; the other ports follow. 0 chooses free ports
    #[arg(long, value_name = "PORT", default_value_t = RPC_PORT)]
    rpc_port: u16,
}

const NODES: u16 = 3;
/// A node is up within this time.
const START_TIME: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A node of the cluster. It ends with this process.
struct Node {
    process: Child,
    dir: PathBuf,
    /// How it was started.
    arguments: Vec<String>,
}

impl Drop for Node {
    fn drop(&mut self) {
        let id = rustix::process::Pid::from_child(&self.process);
        // Then it stops in good order. If it has ended already, so much the better.
        let _ended = rustix::process::kill_process(id, rustix::process::Signal::TERM);
        let _ended = self.process.wait();
    }
}

impl Node {
    fn start(program: Program, args: &DevClusterArgs, number: u16, join: &str) -> anyhow::Result<Node> {
        let dir = args.data_dir.join(number.to_string());
        let place = (number - 1) * 2;
        let port = |first: u16| if args.rpc_port == 0 { 0 } else { first + place };
        let mut arguments = vec![program.start.to_string()];
        let mut add = |name: &str, value: String| arguments.extend([name.to_string(), value]);
        add("--data-dir", dir.display().to_string());
        add("--node-name", format!("node-{number}"));
        add("--rpc-port", port(args.rpc_port).to_string());
        add("--bind-addr", format!("127.0.0.1:{}", port(args.rpc_port.wrapping_add(1))));
        if lsfs_terminal::variables::find("PROGLOG_STORE").is_none() {
            let store = args.data_dir.join(OWN_STORE_DIR);
            proglog_node::node::create_closed_dir(&store)?;
            add("--store", store.display().to_string());
        }
        if !join.is_empty() {
            add("--start-join-addrs", join.to_string());
        }
        let mut command = Command::new(std::env::current_exe()?);
        // One file may answer to several names.
        command.arg0(program.name).args(&arguments);
        // An older process with this file may have been killed.
        let _missing = std::fs::remove_file(dir.join(ADDRESS_FILE));
        let process = command.env(ENDS_WITH_PARENT, "yes").stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        Ok(Node { process: process.context("could not start a node")?, dir, arguments })
    }

    /// Returns where clients reach the node, when it is up.
    fn wait(&mut self, stop: &StopRequest) -> anyhow::Result<Option<SocketAddr>> {
        let begun = Instant::now();
        while !stop.wait(LOOK_EVERY)? {
            if let Some(address) = address_in(&self.dir) {
                return Ok(Some(address));
            }
            if let Some(status) = self.process.try_wait()? {
                bail!("the node in {} has ended with {status}", self.dir.display());
            }
            if begun.elapsed() > START_TIME {
                bail!("the node in {} does not start", self.dir.display());
            }
        }
        Ok(None)
    }
}

pub(super) fn run(program: Program, args: &DevClusterArgs) -> anyhow::Result<()> {
    let stop = StopRequest::install()?;
    let runtime = super::runtime()?;
    let cluster = |address: SocketAddr| {
        runtime.block_on(http::get::<Cluster>(&ServerArg::plain(address), "/v1/cluster"))
    };
    for number in 1..=NODES {
        let dir = args.data_dir.join(number.to_string());
        // One may have been started again by hand.
        if let Some(address) = address_in(&dir).filter(|address| cluster(*address).is_ok()) {
            bail!("a server on {address} uses {} already; stop it first", dir.display());
        }
    }
    let (mut nodes, mut addresses, mut join) = (Vec::new(), Vec::new(), String::new());
    // First those that have data. An empty one would begin a second cluster.
    let mut numbers: Vec<u16> = (1..=NODES).collect();
    let has_data = |number: &u16| is_node(&Env::default(), &args.data_dir.join(number.to_string()));
    numbers.sort_by_key(|number| !has_data(number).unwrap_or(true));
    for number in numbers {
        let mut node = Node::start(program, args, number, &join)?;
        let Some(address) = node.wait(&stop)? else { return Ok(()) };
        nodes.push(node);
        addresses.push(address.to_string());
        if join.is_empty() {
            let name = format!("node-{number}");
            let first = cluster(address)?.nodes.into_iter().find(|node| node.name == name);
            join = first.map(|node| node.nodes_address).unwrap_or_default();
        }
    }
    // Each node knows the others, and one may fail.
    let partitions = |address: &String| {
        runtime.block_on(http::get::<ClusterPartitions>(&ServerArg::plain(address), "/v1/cluster/partitions"))
    };
    for address in &addresses {
        let is_in_order = || -> anyhow::Result<bool> {
            let ready = cluster(address.parse()?)?.nodes.iter().filter(|node| node.is_ready).count();
            Ok(ready == usize::from(NODES) && partitions(address)?.may_fail > 0)
        };
        // A topic may have fewer copies, as somebody has asked for.
        let begun = Instant::now();
        while begun.elapsed() < START_TIME && !is_in_order()? {
            if stop.wait(LOOK_EVERY)? {
                return Ok(());
            }
        }
    }
    let all = addresses.join(",");
    let command = program.as_typed();
    let text = format!(
        "Three nodes are up, their data in {}\n\n  records   {all}, for any Kafka or gRPC client\n\nIn another terminal:\n  \
         kcat -b {all} -L\n  {command} cluster status --server {all}\n  kill -9 {}   # the others continue\n  {command} {}   # it comes back\n\n\
         Ctrl-C stops all but those that you have started again. What was acknowledged stays.\n",
        args.data_dir.display(),
        nodes[0].process.id(),
        nodes[0].arguments.join(" "),
    );
    output::print(text.as_bytes())?;
    while !stop.wait(Duration::from_secs(1))? {
        if nodes.iter_mut().all(|node| matches!(node.process.try_wait(), Ok(Some(_)))) {
            bail!("all nodes have ended that were started here");
        }
    }
    // All at once: each hands over to the others what it leads.
    std::thread::scope(|scope| nodes.into_iter().for_each(|node| drop(scope.spawn(move || drop(node)))));
    Ok(())
}
