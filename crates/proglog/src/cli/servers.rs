//! `proglog servers`: the nodes of a cluster.

use hyper::Method;

use super::http::call;
use super::runtime;
use super::topic::{Out, table};
use crate::api::Cluster;

/// Show the nodes of a cluster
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
    let out = &args.out;
    runtime()?.block_on(async {
        let answer = call(&out.server, Method::GET, "/v1/cluster", None::<&()>).await?;
        out.print(&answer, || {
            let cluster: Cluster = answer.read()?;
            let rows: Vec<Vec<String>> = cluster
                .nodes
                .into_iter()
                .map(|node| {
                    let role = if node.is_leader { "leader" } else { "" };
                    vec![node.name, node.id.to_string(), node.address, role.to_string()]
                })
                .collect();
            Ok(table(&["node", "id", "address", ""], &rows))
        })
    })
}
