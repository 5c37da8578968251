//! Tells a running node what `lsfs verify` has found in its files.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches, Parser};
use hyper::Method;
use proglog_node::api::Findings;
use tokio::time::timeout;

use super::serve::{ADDRESS_FILE, from_here};
use super::server_arg::{ServerArg, read_text};
use super::{http, runtime};

/// A verification does not wait longer for a node that hangs.
const TELL_TIME: Duration = Duration::from_secs(5);

/// Tokens and certificates come from the environment, as for every client.
#[derive(Parser)]
struct Client {
    #[command(flatten)]
    server: ServerArg,
}

/// Tells the node that runs in a directory what is damaged there. It forgets what it was told before. `server` is
/// its address, if that in the directory will not do.
///
/// # Errors
/// If it does not answer, or refuses.
pub fn tell_node(dir: &Path, server: Option<&str>, findings: &Findings) -> anyhow::Result<()> {
    let address = match server {
        Some(server) => server.to_string(),
        None => from_here(read_text(&dir.join(ADDRESS_FILE))?.trim().parse()?).to_string(),
    };
    let command = lsfs_terminal::variables::apply(Client::command());
    let Client { server } =
        Client::from_arg_matches(&command.try_get_matches_from(["", "--server", &address])?)?;
    let told = http::call(&server, Method::POST, "/v1/cluster/damage", Some(findings));
    runtime()?.block_on(async { timeout(TELL_TIME, told).await.context("it does not answer")?.map(drop) })
}
