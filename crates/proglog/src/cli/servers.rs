//! `proglog servers`: the nodes of a cluster.

use proglog_node::api::{Cluster, NodeInfo};

use super::columns::table;
use super::out::Out;
use super::runtime;

/// List the nodes of a cluster
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog servers
  proglog servers --server 10.0.0.7:8400 --json")]
pub struct ServersArgs {
    #[command(flatten)]
    out: Out,
}

pub(super) fn run(args: &ServersArgs) -> anyhow::Result<()> {
    let row = |node: NodeInfo| {
        let role = if node.is_leader { "leader" } else { "" };
        vec![node.name, node.id.to_string(), node.address, role.to_string()]
    };
    let in_words =
        |cluster: Cluster| table(&["node", "id", "address", ""], cluster.nodes.into_iter().map(row));
    runtime()?.block_on(args.out.get("/v1/cluster", in_words))
}
