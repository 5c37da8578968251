//! `proglog status`: whether all is well.

use std::process::ExitCode;

use hyper::Method;
use lsfs_terminal::commands::spelled_for;
use lsfs_terminal::exit::NO;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use proglog_node::api::{ClusterSize, Status, StatusFinding};

use super::columns::in_line;
use super::exit::No;
use super::http::{Answer, Unavailable, call};
use super::out::Out;
use super::{Program, ServerArg, report, runtime};

/// Check whether the cluster is healthy
///
/// Each problem is listed with the command that fixes it or tells more. The exit code is 0 if the cluster is healthy, 1 if not,
/// and 3 if no node answers.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog status
  proglog status --server 10.0.0.7:8400 --json")]
pub struct StatusArgs {
    /// Check only that this node has a quorum and has caught up, as /readyz does; needs no login
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    out: Out,
}

pub(super) fn run(program: Program, StatusArgs { ready, out }: &StatusArgs) -> ExitCode {
    if *ready {
        return report(program, check_ready(out));
    }
    let ask = || {
        let answer = runtime()?.block_on(call(&out.server, Method::GET, "/v1/status", None::<&()>))?;
        let status: Status = answer.read()?;
        out.print(&answer, || Ok(in_words(program, &out.server, &status)))?;
        anyhow::Ok(status.is_well)
    };
    match ask() {
        Ok(false) => NO.into(),
        asked => report(program, asked.map(drop)),
    }
}

fn check_ready(out: &Out) -> anyhow::Result<()> {
    match runtime()?.block_on(call(&out.server, Method::GET, "/readyz", None::<&()>)) {
        Ok(_) => {
            out.print(&Answer::of(&serde_json::json!({"is_ready": true}))?, || Ok("ready\n".to_string()))
        }
        Err(error) if error.is::<Unavailable>() => Err(No(format!("the node is not ready: {error}")).into()),
        Err(error) => Err(error),
    }
}

fn in_words(program: Program, server: &ServerArg, status: &Status) -> String {
    let mut text = match &status.cluster {
        _ if !status.is_well => format!("not well: {}\n", in_line(&status.headline)),
        Some(ClusterSize { nodes, topics, stored_bytes, disks, uses_store }) => {
            let (nodes, topics, disks) =
                (counted(*nodes, "node"), counted(*topics, "topic"), counted(*disks, "disk"));
            let (size, store) = (ByteSize(*stored_bytes), if *uses_store { ", or in the store" } else { "" });
            format!(
                "well: {nodes}, {topics}, {size}; every acknowledged record is on {disks} ({nodes}){store}\n"
            )
        }
        None => "well, as far as you may see: you have no permission to describe the cluster\n".to_string(),
    };
    for StatusFinding { text: found, command, .. } in &status.findings {
        text += &format!("\n  {}\n    {}\n", in_line(found), in_line(&to_copy(program, server, command)));
    }
    text
}

/// A command of the server's, as it works here.
fn to_copy(program: Program, server: &ServerArg, command: &str) -> String {
    match spelled_for("proglog", command).starts_with("proglog ") {
        true => server.hint_prefix() + &program.command(command),
        false => command.to_string(),
    }
}
