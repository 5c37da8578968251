//! What a shell offers when somebody presses Tab.

use std::time::Duration;

use clap::{Args, FromArgMatches};
use proglog_node::api::{Groups, Topics};
use serde::de::DeserializeOwned;

use super::{ServerArg, http, runtime};

/// The shell stands still meanwhile.
const PATIENCE: Duration = Duration::from_secs(1);

/// The topics of this server, or of the one that the environment names. None if it does not answer at once.
pub fn topic_names(server: Option<&str>) -> Vec<String> {
    ask(server, "/v1/topics").into_iter().flat_map(|all: Topics| all.topics).map(|topic| topic.name).collect()
}

/// The same for consumer groups.
pub fn group_names(server: Option<&str>) -> Vec<String> {
    ask(server, "/v1/groups").into_iter().flat_map(|all: Groups| all.groups).map(|group| group.name).collect()
}

fn ask<T: DeserializeOwned>(server: Option<&str>, path: &str) -> Option<T> {
    let command = ServerArg::augment_args(clap::Command::new("").no_binary_name(true));
    let command = lsfs_terminal::variables::apply(command);
    let matches = command.try_get_matches_from(server.map(|server| format!("--server={server}"))).ok()?;
    let server = ServerArg::from_arg_matches(&matches).ok()?;
    runtime()
        .ok()?
        .block_on(async { tokio::time::timeout(PATIENCE, http::get(&server, path)).await.ok()?.ok() })
}
