//! `proglog recover`: a cluster that has lost all its nodes comes back from its store.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use lsfs::Env;
use lsfs_terminal::output;
use lsfs_terminal::summary::counted;
use proglog_node::meta::ClusterNode;
use proglog_node::node::{RecoveredPartition, Recovery};
use proglog_partition::tier::StoreOptions;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::columns::{in_line, table};
use super::exit::{InUse, No};
use super::serve::DYING_TIME;
use super::store::{read_store, store_flags};
use super::{Program, runtime};

/// A node that runs takes a connection within this time.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Restore a cluster that has lost all nodes from its object store
///
/// The command writes the first node's data directory: topics, settings, users, ACLs and group offsets as of the last minute, and all
/// records that were uploaded. No record is copied, and the object store is not changed. When the node starts, it takes the namespace
/// over, and the old cluster can never use it again. To rehearse, use --dry-run or a copy of the bucket.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog recover --from s3://logs --dry-run
  proglog recover --from s3://logs --data-dir /srv/node")]
pub struct RecoverArgs {
    /// The object store: s3://BUCKET/PREFIX, http://HOST:PORT/BUCKET/PREFIX or a directory
    #[arg(long, value_name = "URL")]
    from: String,
    /// The cluster's namespace in the object store [default: topics]
    #[arg(long, env = "PROGLOG_STORE_NAMESPACE", value_name = "NAME")]
    store_namespace: Option<String>,
    /// An empty data directory [default: proglog-data, or lsfs-data for `lsfs recover`]
    #[arg(long, env = "PROGLOG_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The node name [default: the host name]
    #[arg(long, env = "PROGLOG_NODE_NAME", value_name = "NAME")]
    node_name: Option<String>,
    /// Show what would be restored, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Restore even if something responds at the address of an old node
    #[arg(long)]
    force: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

pub(super) fn run(program: Program, args: &RecoverArgs) -> anyhow::Result<()> {
    let (runtime, tier) = (runtime()?, read_store(&args.from, args.store_namespace.as_deref(), None)?);
    let StoreOptions { url, namespace, .. } = tier.options();
    let recovery = runtime.block_on(Recovery::read(&tier))?;
    let recovery =
        recovery.ok_or_else(|| No(format!("no cluster has used the namespace {namespace} in {url}")))?;
    let dir = args.data_dir.clone().unwrap_or_else(|| program.data_dir.into());
    if !args.dry_run {
        if !args.force
            && let Some(node) = runtime.block_on(running(&recovery.nodes))
        {
            let (name, address) = (in_line(&node.name), in_line(&node.contact.nodes));
            let reason = format!(
                "something answers at {address}, where the node {name} was. If it is that node, see `lsfs cluster rescue --help`; if \
                 not, add --force"
            );
            return Err(InUse(reason).into());
        }
        lsfs_terminal::node::refuse_root_in(&dir)?;
        super::private_dir::prepare(&dir, url)?;
        recovery.write(&Env::default(), &dir, args.node_name.as_deref())?;
    }
    match args.json {
        true => output::print_json(&recovery),
        false if args.dry_run => output::print((report(&recovery) + "Nothing was written.\n").as_bytes()),
        false => output::print((report(&recovery) + &next_steps(program, &dir, tier.options())).as_bytes()),
    }
}

/// An old node that may still run.
async fn running(nodes: &[ClusterNode]) -> Option<&ClusterNode> {
    answering(nodes).await?;
    sleep(DYING_TIME).await;
    answering(nodes).await
}

async fn answering(nodes: &[ClusterNode]) -> Option<&ClusterNode> {
    let asked = nodes.iter().map(async |node| {
        matches!(timeout(CONNECT_TIME, TcpStream::connect(&node.contact.nodes)).await, Ok(Ok(_)))
            .then_some(node)
    });
    join_all(asked).await.into_iter().flatten().next()
}

fn time(ms: i64) -> String {
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), |time| format!("{time:.0}"))
}

fn report(recovery: &Recovery) -> String {
    let Recovery { cluster_id, version, state_ms, groups, partitions, .. } = recovery;
    let mut text = format!("cluster {cluster_id}, from version {version} of its namespace\n");
    let groups = counted(*groups as u64, "consumer group");
    let _written = match state_ms {
        Some(ms) => writeln!(
            text,
            "schemas, topics, users, ACLs and {groups} as they were at {}; up to a minute may be missing",
            time(*ms)
        ),
        None => writeln!(
            text,
            "there is no copy of settings, users, ACLs or groups: THE NEW CLUSTER IS OPEN TO EVERYBODY"
        ),
    };
    let rows = partitions.iter().map(row);
    text + "\n" + &table(&["partition", "first offset", "next offset", "what is missing"], rows) + "\n"
}

fn row(found: &RecoveredPartition) -> Vec<String> {
    let mut missing = match found.newest_timestamp {
        Some(ms) => format!("what came after {}", time(ms)),
        None if found.is_tiered => "all records: none is in the object store".to_string(),
        None => "all records: it was not tiered".to_string(),
    };
    if found.lost_records > 0 {
        missing += &format!("; a group had read {} more", counted(found.lost_records as u64, "record"));
    }
    if found.lacks_settings {
        missing += "; its settings";
    }
    let name = format!("{}/{}", found.topic, found.partition);
    vec![name, found.start_offset.to_string(), found.next_offset.to_string(), missing]
}

fn next_steps(program: Program, dir: &Path, store: &StoreOptions) -> String {
    let (name, start) = (program.as_typed(), program.start);
    let named = store_flags(&store.url, &store.namespace);
    format!(
        "The last transactions may be there in part.\n\
         New records get the offsets of the missing ones. Start the node, and let others join with empty directories:\n  \
         {name} {start} --data-dir {} {named}\n",
        dir.display()
    )
}
