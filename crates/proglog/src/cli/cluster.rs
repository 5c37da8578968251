//! `proglog cluster`: what the nodes have, and changes to them. `proglog explain`: where one record is.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hyper::Method;
use lsfs::Env;
use lsfs_terminal::exit::with_own_commands;
use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use proglog_node::api::{
    Cluster, ClusterFigures, ClusterPartitions, Explained, Health, NodeInfo, PartitionNodes, Rebalanced,
    RecordPlace, RemoveNode, Replica, ReplicaReport, StoreFigures, StoredPlace, Transfer,
};
use proglog_node::meta::MetaCommand;
use proglog_node::node::{
    META_VOTERS, files_of, leave_old_cluster, missing_logs, open_repaired, open_stopped, rewind_readers,
};
use proglog_partition::partition::last_batch;
use proglog_replication::raft::LAG_MAX;
use serde::Serialize;

use super::columns::{in_line, table};
use super::exit::{No, WrongUsage};
use super::fsck::replay_or_refuse;
use super::healing::{self, HEALTH_PATH, LossesArgs, RecoverArgs};
use super::http::{Answer, Unavailable, call, get, in_path};
use super::out::Out;
use super::partition_arg::PartitionArg;
use super::server_arg::ServerArg;
use super::store::store_flags;
use super::{Program, runtime};

/// Show and change a cluster's nodes, replicas and leaders
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ClusterCommand {
    /// Show the fault tolerance, the nodes, and each partition's leader and replicas
    #[command(after_long_help = "\
Examples:
  proglog cluster status
  proglog cluster status --wait 60 --nodes 3
  proglog cluster status --json | jq '.may_fail, .nodes[].name'")]
    Status {
        /// Wait up to this long until all nodes are up and all replicas are in sync; otherwise exit with 1
        #[arg(long, value_name = "SECONDS")]
        wait: Option<u64>,
        /// With --wait: the minimum number of nodes
        #[arg(long, value_name = "N", requires = "wait", default_value_t = 1)]
        nodes: usize,
        #[command(flatten)]
        out: Out,
    },
    /// Print the command that joins a new node to the cluster
    #[command(after_long_help = "\
Examples:
  proglog cluster add")]
    Add {
        #[command(flatten)]
        out: Out,
    },
    /// Decommission a node
    ///
    /// A running node first moves its replicas to the others. The replicas of a dead node are recreated on the others. The node's data
    /// directory can never be used again, but the machine may rejoin with an empty one.
    #[command(after_long_help = "\
Examples:
  proglog cluster remove node-3")]
    Remove {
        /// The node's name or id
        node: String,
        /// Succeed if the cluster has no such node
        #[arg(long)]
        if_member: bool,
        #[command(flatten)]
        out: Out,
    },
    /// Even out the number of replicas on the nodes
    ///
    /// A replica is deleted once its replacement is in sync. Each run moves at most one replica of each partition.
    #[command(after_long_help = "\
Examples:
  proglog cluster rebalance")]
    Rebalance {
        #[command(flatten)]
        out: Out,
    },
    /// Transfer a partition's leadership, until its replicas change or leaders are rebalanced
    #[command(after_long_help = "\
Examples:
  proglog cluster transfer orders/0 node-2")]
    Transfer {
        /// The partition, as TOPIC/NUMBER
        partition: PartitionArg,
        /// The new leader's name or id
        node: String,
        #[command(flatten)]
        out: Out,
    },
    Recover(RecoverArgs),
    Losses(LossesArgs),
    /// Force a new cluster from one node after quorum loss
    ///
    /// The node must be stopped. It becomes the only node, with the data that it has. Data that only the other nodes had is lost, and
    /// they must never start again with their old data directories.
    #[command(after_long_help = "\
Examples:
  proglog cluster rescue /var/lib/proglog
  proglog cluster rescue /var/lib/proglog --yes")]
    Rescue {
        /// The node's data directory
        dir: PathBuf,
        /// Apply the change (default: dry run)
        #[arg(long)]
        yes: bool,
    },
}

/// Other nodes take the place of a leader within this time, if they can.
const ELECTION_TIME: Duration = Duration::from_secs(2);
/// After this time it is said what is waited for.
const WAIT_BEFORE_WORD: Duration = Duration::from_secs(5);
/// What changes is looked at again after this time.
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(super) fn run(program: Program, args: &ClusterArgs) -> anyhow::Result<()> {
    if let ClusterCommand::Rescue { dir, yes } = &args.command {
        return rescue(dir, *yes);
    }
    runtime()?.block_on(async {
        match &args.command {
            ClusterCommand::Status { wait, nodes, out } => {
                show(wait.map(Duration::from_secs), *nodes, out).await
            }
            ClusterCommand::Add { out } => {
                let answer = call(&out.server, Method::GET, "/v1/cluster", None::<&()>).await?;
                let stores = stores(&out.server).await?;
                out.print(&answer, || {
                    let Cluster { nodes, .. } = answer.read()?;
                    let there =
                        nodes.into_iter().filter(|node| node.is_alive && !node.nodes_address.is_empty());
                    how_to_join(
                        program,
                        &there.map(|node| node.nodes_address).collect::<Vec<_>>(),
                        out.server.security()?.tls.is_some(),
                        stores.values().find(|store| store.is_used || !store.is_own),
                    )
                })
            }
            ClusterCommand::Rebalance { out } => {
                let in_words =
                    |Rebalanced { copies }| format!("replicas that move to other nodes: {copies}\n");
                out.call(Method::POST, "/v1/cluster/rebalance", None::<&()>, in_words).await
            }
            ClusterCommand::Remove { node, if_member, out } => remove(node, *if_member, out).await,
            ClusterCommand::Transfer { partition: PartitionArg { topic, number }, node, out } => {
                let transfer = Transfer { topic: topic.clone(), partition: *number, node: node.clone() };
                let server = &out.server;
                let answer = call(server, Method::POST, "/v1/cluster/transfer", Some(&transfer)).await;
                if answer.as_ref().is_err_and(anyhow::Error::is::<WrongUsage>) {
                    check_partition(server, topic, *number).await?;
                }
                out.print(&answer?, || {
                    let node = in_line(node);
                    Ok(format!("{node} leads {topic}/{number} in a moment, until its replicas change or leaders are rebalanced\n"))
                })
            }
            ClusterCommand::Recover(args) => healing::recover(args).await,
            ClusterCommand::Losses(args) => healing::losses(args).await,
            ClusterCommand::Rescue { .. } => unreachable!("it needs no server"),
        }
    })
}

/// Fails if the topic is known to lack the partition. A node refuses that in the same way as a missing replica.
async fn check_partition(server: &ServerArg, topic: &str, number: u32) -> Result<(), WrongUsage> {
    let Ok((_, report)) = look(server).await else { return Ok(()) };
    let of_topic = report.partitions.partitions.iter().filter(|it| it.topic == topic);
    match of_topic.map(|it| it.partition).max() {
        Some(last) if number > last => {
            Err(WrongUsage(format!("there is no partition {topic}/{number}: the last is {topic}/{last}")))
        }
        _ => Ok(()),
    }
}

async fn look(server: &ServerArg) -> anyhow::Result<(Cluster, ReplicaReport)> {
    Ok((get(server, "/v1/cluster").await?, get(server, "/v1/cluster/partitions").await?))
}

/// Whether all voters are in the ISR. An older node does not say, and its own rule holds.
fn are_in_sync(report: &ReplicaReport) -> bool {
    let mut replicas = report.partitions.partitions.iter().flat_map(|partition| &partition.replicas);
    report
        .under_replicated
        .as_ref()
        .map_or_else(|| replicas.all(|replica| replica.lag <= Some(LAG_MAX)), Vec::is_empty)
}

/// Whether all replicas follow their leader, and vote if they should.
fn is_complete(partition: &PartitionNodes) -> bool {
    let replicas = &partition.replicas;
    let has_all = |replica: &Replica| replica.lag.is_some() && replica.fault.is_none();
    let voters = replicas.iter().filter(|replica| matches!(replica.role.as_str(), "leader" | "voter"));
    let wanted = if partition.topic.is_empty() { replicas.len().min(META_VOTERS) } else { replicas.len() };
    replicas.iter().all(has_all) && voters.count() >= wanted
}

/// Prints what the cluster looks like, once all partitions have leaders, and all copies are complete if somebody waits for that.
async fn show(wait: Option<Duration>, nodes: usize, out: &Out) -> anyhow::Result<()> {
    let begun = Instant::now();
    let is_late = || begun.elapsed() > wait.unwrap_or(ELECTION_TIME);
    let (cluster, seen, health, missing) = loop {
        match look(&out.server).await {
            // The server may be starting.
            Err(error) if wait.is_none() || is_late() => return Err(error),
            Err(_) => {}
            Ok((cluster, report)) => {
                let (is_in_sync, seen) = (are_in_sync(&report), report.partitions);
                // Older nodes do not say it.
                let health: Health = get(&out.server, HEALTH_PATH).await.unwrap_or_default();
                let is_ready = cluster.nodes.len() >= nodes
                    && cluster.nodes.iter().all(|node| node.is_alive && node.is_ready)
                    && is_in_sync
                    && seen.partitions.iter().all(is_complete);
                let missing = if seen.partitions.iter().any(|partition| partition.leader.is_none()) {
                    Some(match cluster.nodes.iter().all(|node| node.is_alive) {
                        true => "a log has no leader, though all nodes are up: see `lsfs status`",
                        false => "start the nodes that are down",
                    })
                } else if !health.works() {
                    Some("not every partition accepts writes: see `lsfs status`")
                } else {
                    (wait.is_some() && !is_ready)
                        .then_some("not all nodes are up with replicas in sync: see `lsfs status`")
                };
                if missing.is_none() || is_late() {
                    break (cluster, seen, health, missing);
                }
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let stores = stores(&out.server).await?;
    let answer = Answer::of(&Status { cluster: &cluster, seen: &seen, stores: &stores, health: &health })?;
    out.print(&answer, || Ok(status(&cluster, &seen, &stores, &health)))?;
    missing.map_or(Ok(()), |missing| Err(No(missing.to_string()).into()))
}

/// Takes a node out, and waits until it has left.
async fn remove(node: &str, if_member: bool, out: &Out) -> anyhow::Result<()> {
    let server = &out.server;
    server.confirm_change()?;
    let is_it = |known: &NodeInfo| known.name == node || known.id.to_string() == node;
    // A new node may take the name while this waits. The request below reports what fails here.
    let before: Option<Cluster> = get(server, "/v1/cluster").await.ok();
    let id = before.and_then(|cluster| cluster.nodes.into_iter().find(is_it)).map(|known| known.id);
    let request = RemoveNode { node: node.to_string() };
    let answer = match call(server, Method::POST, "/v1/cluster/remove", Some(&request)).await {
        Err(error) if if_member && error.is::<No>() => {
            let text = format!("{} is no member of the cluster\n", in_line(node));
            return out.print(&Answer::of(&serde_json::json!({}))?, || Ok(text));
        }
        answer => answer?,
    };
    let begun = Instant::now();
    let mut is_told = false;
    let seen = loop {
        let (nodes, seen) = match look(server).await {
            Ok((Cluster { nodes, .. }, seen)) => (nodes, seen.partitions),
            // It was asked to remove itself. A proxy or a node that has just restarted is unavailable for other reasons.
            Err(error) if error.is::<Unavailable>() && error.to_string().contains("has left the cluster") => {
                break None;
            }
            Err(error) => return Err(error.context(format!("{} may still be leaving", in_line(node)))),
        };
        // Only its absence counts, since the node that answers may not know yet that it is leaving.
        if !nodes.iter().any(|known| is_it(known) && id.is_none_or(|id| id == known.id)) {
            break Some(seen);
        }
        if begun.elapsed() > WAIT_BEFORE_WORD && !std::mem::replace(&mut is_told, true) {
            let late = nodes.iter().filter(|known| !known.is_leaving && !known.is_ready);
            let late: Vec<&str> = late.map(|known| known.name.as_str()).collect();
            tracing::warn!("waiting until the replicas of {node} have moved; not ready: {}", late.join(", "));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    out.print(&answer, || {
        let left = seen.map_or_else(String::new, |seen| format!("; {}", may_fail(&seen)));
        Ok(format!("{} has left the cluster, and stops if it still runs{left}\n", in_line(node)))
    })
}

/// How a new node joins those at these addresses.
fn how_to_join(
    program: Program,
    addresses: &[String],
    has_tls: bool,
    store: Option<&StoreFigures>,
) -> anyhow::Result<String> {
    let is_here = |address: &String| {
        address.parse::<SocketAddr>().map_or(address.starts_with("localhost:"), |at| at.ip().is_loopback())
    };
    let (config, insecure) = if has_tls { ("--config-file FILE_WITH_TLS ", "") } else { ("", " --insecure") };
    let shared =
        store.filter(|store| !store.is_own).map(|store| store_flags(&store.url, &store.namespace) + " ");
    let join = format!("{config}{}--start-join-addrs {}", shared.unwrap_or_default(), addresses.join(","));
    let serve = program.command(&format!("lsfs up {join}"));
    let first = match store.filter(|store| store.is_own) {
        Some(_) => {
            "First give the cluster an object store that all nodes reach, in place of this node's folder: see docs/tiering.md.\n"
        }
        None => "",
    };
    let start = match addresses {
        [] => return Err(No("the server is in no cluster now".to_string()).into()),
        all if all.iter().any(is_here) => format!(
            "Only this machine reaches the cluster; elsewhere, start its nodes with --bind-addr HOST. Another node here:\n  \
             {serve} --data-dir DIR --node-name NAME --rpc-port 0 --bind-addr 127.0.0.1:0\n"
        ),
        _ => {
            format!("On the new machine, with its own address:\n  {serve} --bind-addr HOST:8401{insecure}\n")
        }
    };
    let rebalance = program.command("lsfs cluster rebalance");
    Ok(format!(
        "{first}{start}It gets replicas of new topics, and of partitions that have too few. For its share of the others: {rebalance}\n"
    ))
}

/// What `cluster status --json` prints.
#[derive(Serialize)]
struct Status<'a> {
    #[serde(flatten)]
    cluster: &'a Cluster,
    #[serde(flatten)]
    seen: &'a ClusterPartitions,
    /// By the name of the node.
    stores: &'a BTreeMap<String, StoreFigures>,
    health: &'a Health,
}

/// The stores of the nodes that answer, by the name of the node.
async fn stores(server: &ServerArg) -> anyhow::Result<BTreeMap<String, StoreFigures>> {
    let ClusterFigures { nodes, .. } = get(server, "/v1/metrics").await?;
    Ok(nodes.into_iter().filter_map(|node| Some((node.name, node.store?))).collect())
}

/// Where old records go. Nothing for a cluster that has no use for a store.
fn store_table(stores: &BTreeMap<String, StoreFigures>) -> String {
    if !stores.values().any(|store| store.is_used || store.trouble.is_some()) {
        return String::new();
    }
    let row = |(node, store): (&String, &StoreFigures)| {
        let uploaded = ByteSize(store.uploaded_bytes).to_string();
        vec![
            node.clone(),
            store.url.clone(),
            store.namespace.clone(),
            uploaded,
            store.waiting_records.to_string(),
        ]
    };
    let rows = stores.iter().map(row);
    "\n".to_string() + &table(&["node", "store", "namespace", "uploaded", "records waiting"], rows)
}

fn store_troubles(stores: &BTreeMap<String, StoreFigures>) -> String {
    let mut text = String::new();
    for (node, trouble) in stores.iter().filter_map(|(node, store)| Some((node, store.trouble.as_ref()?))) {
        let since = jiff::Timestamp::from_millisecond(trouble.since_ms).unwrap_or_default();
        let more =
            if trouble.count > 1 { format!(" (and {} more)", trouble.count - 1) } else { String::new() };
        let _written = writeln!(
            text,
            "THE OBJECT STORE FAILS for {} since {since:.0}{more}: {}",
            in_line(node),
            in_line(&trouble.reason)
        );
    }
    text
}

fn may_fail(seen: &ClusterPartitions) -> String {
    let without_leader = seen.partitions.iter().filter(|partition| partition.leader.is_none()).count();
    match seen.may_fail {
        _ if without_leader > 0 => {
            let all = counted(seen.partitions.len() as u64, "partition");
            format!(
                "NOTHING CAN BE WRITTEN to {without_leader} of {all}: too many of their nodes are down or damaged"
            )
        }
        0 => {
            let weak = seen.partitions.iter().find(|partition| partition.may_fail == 0);
            let why = weak.map(|partition| {
                let name = name_of(partition);
                // The list also has nodes that should have a replica but do not, such as the former nodes after a rescue.
                let copies = partition.replicas.iter().filter(|replica| replica.role != "missing").count();
                match partition.replicas.len() {
                    0..3 => format!(": {name} is on {}", counted(copies as u64, "node")),
                    _ => {
                        format!(
                            ": a replica of {name} is down or out of sync, or min.insync.replicas needs all"
                        )
                    }
                }
            });
            format!("no node may fail now{}", why.unwrap_or_default())
        }
        count => format!("{} may fail now", counted(count.into(), "node")),
    }
}

fn status(
    cluster: &Cluster,
    seen: &ClusterPartitions,
    stores: &BTreeMap<String, StoreFigures>,
    health: &Health,
) -> String {
    let mut text = may_fail(seen) + "\n" + &healing::troubles(health) + &store_troubles(stores) + "\n";
    let leads = |id| seen.partitions.iter().filter(|partition| partition.leader == Some(id)).count();
    let on_disk = |id| {
        let replicas = seen.partitions.iter().flat_map(|partition| &partition.replicas);
        replicas.filter(|replica| replica.node == id).map(|replica| replica.stored_bytes).sum::<u64>()
    };
    let nodes = cluster.nodes.iter().map(|node| {
        let state = match node {
            node if node.is_leaving => "leaving",
            node if !node.is_alive => "down",
            node if node.is_full => "disk nearly full",
            node if !node.is_ready => "catching up",
            _ => "ready",
        };
        vec![
            node.name.clone(),
            node.id.to_string(),
            node.address.clone(),
            state.to_string(),
            leads(node.id).to_string(),
            if node.is_alive { ByteSize(on_disk(node.id)).to_string() } else { "?".to_string() },
            node.free_bytes.map_or("?".to_string(), |free| ByteSize(free).to_string()),
        ]
    });
    text += &table(&["node", "id", "address", "state", "leads", "on disk", "free"], nodes);
    let can_change =
        seen.partitions.iter().any(|partition| partition.topic.is_empty() && partition.leader.is_some());
    for node in cluster.nodes.iter().filter(|node| !node.is_alive) {
        let name = in_line(&node.name);
        let advice = match can_change {
            true => format!("{name} is down. If it is lost for good: `lsfs cluster remove {name}`\n"),
            false => {
                format!("{name} is down. If most nodes are lost for good: `lsfs cluster rescue --help`\n")
            }
        };
        text += &with_own_commands(advice);
    }
    text.push('\n');
    let names = cluster.nodes.iter().map(|node| (node.id, node.name.as_str())).collect();
    let partitions = seen.partitions.iter().map(|partition| row(partition, &names));
    text + &table(&["partition", "leader", "term", "nodes"], partitions) + &store_table(stores)
}

fn name_of(partition: &PartitionNodes) -> String {
    match partition.topic.as_str() {
        "" => "the metadata log".to_string(),
        topic => format!("{topic}/{}", partition.partition),
    }
}

fn row(partition: &PartitionNodes, names: &BTreeMap<u64, &str>) -> Vec<String> {
    // One that was removed has no name any more.
    let name_of_node = |node: u64| names.get(&node).map_or_else(|| node.to_string(), ToString::to_string);
    let name = name_of(partition);
    let name = if partition.topic.is_empty() { format!("({name})") } else { name };
    let replicas = partition.replicas.iter().map(|Replica { node, role, lag, differs, fault, .. }| {
        let mut text = name_of_node(*node);
        match (lag, fault) {
            (_, Some(_)) => text += " failed",
            _ if *differs => text += " DIFFERS",
            (Some(lag), _) if *lag > 0 && role != "missing" && role != "waiting" => {
                text += &format!(" lacks {}", counted(*lag, "entry"));
            }
            _ if matches!(role.as_str(), "missing" | "learner" | "waiting") => text += &format!(" {role}"),
            _ => {}
        }
        text
    });
    let leader = partition.leader.map_or("none".to_string(), name_of_node);
    vec![name, leader, partition.term.to_string(), replicas.collect::<Vec<_>>().join(", ")]
}

/// Locate a record: its Raft entry and file on each replica, and its object in tiered storage
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog explain orders/0 1234")]
pub struct ExplainArgs {
    /// The partition, as TOPIC/NUMBER
    partition: PartitionArg,
    /// The record's offset
    offset: i64,
    #[command(flatten)]
    out: Out,
}

pub(super) fn explain(args: &ExplainArgs) -> anyhow::Result<()> {
    let ExplainArgs { partition: PartitionArg { topic, number }, offset, out } = args;
    let path = format!("/v1/topics/{}/explain?partition={number}&offset={offset}", in_path(topic));
    runtime()?.block_on(async {
        let answer = call(&out.server, Method::GET, &path, None::<&()>).await?;
        out.print(&answer, || {
            let Explained { nodes, silent, store, store_fault } = answer.read()?;
            let silent = silent.iter().map(|node| format!("{} does not answer\n", in_line(node)));
            let silent: Vec<String> =
                silent.chain(store_fault.iter().map(|fault| in_line(fault) + "\n")).collect();
            let checksums: Vec<u32> = nodes
                .iter()
                .map(|place| place.checksum)
                .chain(store.iter().map(|place| place.checksum))
                .collect();
            if let Some(fault) = store_fault.filter(|_| checksums.is_empty()) {
                anyhow::bail!("no node has offset {offset} of {topic}/{number}, and {fault}");
            }
            if checksums.is_empty() {
                let answers = silent.concat().replace('\n', "; ");
                return Err(No(format!("{answers}{topic}/{number} has no offset {offset}")).into());
            }
            let is_same = checksums.len() > 1 && checksums.iter().all(|checksum| *checksum == checksums[0]);
            let same = is_same.then(|| format!("all {} copies are the same\n", checksums.len()));
            Ok(nodes
                .iter()
                .map(place)
                .chain(store.iter().map(stored_place))
                .chain(same)
                .chain(silent)
                .collect())
        })
    })
}

fn place(place: &RecordPlace) -> String {
    let RecordPlace { name, is_leader, term, index, batch: (first, next), checksum, file, position, .. } =
        place;
    let role = if *is_leader { ", which leads" } else { "" };
    format!(
        "{}{role}\n  entry {index} of term {term}: offsets {first} to {}, checksum {checksum:#010x}\n  {file} from byte {position}\n",
        in_line(name),
        next - 1
    )
}

fn stored_place(place: &StoredPlace) -> String {
    let StoredPlace { url, version, path, object, range: (start, end), batch: (first, next), checksum } =
        place;
    format!(
        "the object store {url}\n  {path} of version {version}: offsets {first} to {}, checksum {checksum:#010x}\n  {object} bytes {start} to {}\n",
        next - 1,
        end - 1
    )
}

fn rescue(dir: &Path, yes: bool) -> anyhow::Result<()> {
    let env = Env::default();
    let files = files_of(&env, dir)?;
    let missing = missing_logs(&env, dir)?;
    let Some(identity) = files.identity.filter(|identity| identity.id != 0) else {
        return Err(WrongUsage(format!("{} is not the directory of a node", dir.display())).into());
    };
    if !lsfs_raft::is_log(&env, &files.logs[0])? {
        let reason = "the state of meta is missing, so this node cannot be rescued; choose another one";
        return Err(No(reason.to_string()).into());
    }
    let mut text = format!("node {} of cluster {}\n", in_line(&identity.name), identity.cluster_id);
    if yes {
        lsfs_terminal::node::refuse_root_in(dir)?;
        // First: if this is interrupted, the others must not meet a node that has gone on alone.
        leave_old_cluster(&env, dir)?;
    } else {
        replay_or_refuse(&env, dir)?;
    }
    // The log of the cluster goes on with this: its end may be lost.
    let mut next = Some(MetaCommand::SkipNumbers.encode());
    for log_dir in &files.logs {
        let name = log_dir.strip_prefix(dir).unwrap_or(log_dir).display();
        let found = rescue_log(&env, log_dir, yes.then_some(identity.id), next.take())?;
        let _written = writeln!(text, "  {name}: {found}");
    }
    for name in missing.values() {
        let _written = writeln!(text, "  {}: CANNOT BE USED: its directory is missing", name.display());
    }
    if yes && let Err(error) = rewind_readers(&env, dir, &identity, &files.logs) {
        let _written = writeln!(
            text,
            "Consumer groups and observers may skip new records; check their offsets: {error}"
        );
    }
    text += match yes {
        true => {
            "It is a cluster of its own now, which refuses the other nodes. Start it, and remove them: `lsfs cluster remove NODE`\n\
             Partitions that it lacks need `lsfs cluster recover --all` before that. `lsfs cluster losses` names lost records\n\
             Transactional producers are fenced, and their last transactions may be there in part\n\
             Unless this is a backup that printed no warning, the list of losses can miss older transactions that a lagging replica \
             lacks entirely: compare the partitions' last records with what was committed\n"
        }
        false => {
            "Nothing was changed. If more nodes are left, look at each, and take the one that has most. With --yes \
             this becomes the only node; what only the others had is lost then\n"
        }
    };
    output::print(with_own_commands(text).as_bytes())
}

/// Says what is left of a stopped log, and makes a node its only member if one is named.
fn rescue_log(env: &Env, dir: &Path, node: Option<u64>, next: Option<Vec<u8>>) -> anyhow::Result<String> {
    if !lsfs_raft::is_log(env, dir)? {
        return Ok("CANNOT BE USED: its state is missing; recover it or delete the topic after the start"
            .to_string());
    }
    let log = match if node.is_some() { open_repaired(env, dir) } else { open_stopped(env, dir) } {
        Err(error) if error.is_corruption() && node.is_none() => {
            return Ok(format!("damaged; --yes keeps what verifies: {error}"));
        }
        // The others can be used without it, but nothing without the log of the cluster.
        Err(error) if error.is_corruption() && next.is_none() => {
            return Ok(format!("CANNOT BE USED: {error}"));
        }
        opened => opened?,
    };
    let mut found = counted(log.next_index()?, "entry");
    if let Some(last) = last_batch(&log)? {
        let time = jiff::Timestamp::from_millisecond(last.max_timestamp).unwrap_or_default();
        let _written = write!(found, ", next offset {}, last record of {time}", last.next_offset());
    }
    if let Some(node) = node {
        let doubtful = proglog_replication::raft::rescue(env, &log, node, next.as_deref())?;
        if doubtful > 0 {
            let _written =
                write!(found, "; {} at the end may not have been acknowledged", counted(doubtful, "entry"));
        }
    }
    log.stop()?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_replica_is_not_counted_as_a_copy() {
        for (roles, expected) in [
            ("leader missing", "is on 1 node"),
            ("leader voter", "is on 2 nodes"),
            ("leader voter missing", "is down or out of sync"),
        ] {
            let replicas =
                roles.split(' ').map(|role| Replica { role: role.to_string(), ..Replica::default() });
            let log =
                PartitionNodes { leader: Some(1), replicas: replicas.collect(), ..PartitionNodes::default() };
            let text = may_fail(&ClusterPartitions { may_fail: 0, partitions: vec![log] });
            assert!(text.contains(expected), "{roles}: {text}");
        }
    }

    #[test]
    fn the_isr_decides_whether_to_wait_and_not_the_number_of_entries() {
        for (lag, under_replicated, expected) in
            [(1, Some(vec!["t/0"]), false), (999, Some(vec![]), true), (999, None, false)]
        {
            let replicas = vec![Replica { lag: Some(lag), ..Replica::default() }];
            let partitions = [PartitionNodes { replicas, ..PartitionNodes::default() }];
            let report = serde_json::json!({"may_fail": 0, "partitions": partitions, "under_replicated": under_replicated});
            assert_eq!(are_in_sync(&serde_json::from_value(report).unwrap()), expected);
        }
    }

    #[test]
    fn the_sixth_node_only_follows_the_log_of_the_cluster() {
        let of = |topic: &str, voters: usize| {
            let roles = std::iter::repeat_n("voter", voters).chain(["learner"]);
            let replicas =
                roles.map(|role| Replica { role: role.to_string(), lag: Some(0), ..Replica::default() });
            PartitionNodes {
                topic: topic.to_string(),
                replicas: replicas.collect(),
                ..PartitionNodes::default()
            }
        };
        assert_eq!([of("", 5), of("", 2), of("orders", 5)].map(|it| is_complete(&it)), [true, false, false]);
    }
}
