//! What a shell offers when somebody presses Tab.

use std::time::Duration;

use clap::{Args, FromArgMatches};
use proglog_node::api::{Groups, Topics};
use serde::de::DeserializeOwned;

use super::{ServerArg, http, profile, runtime};

/// The shell stands still meanwhile.
const PATIENCE: Duration = Duration::from_secs(1);

/// The topics of this server, or of the one that the environment names. None if it does not answer at once.
pub fn topic_names(server: Option<&str>) -> Vec<String> {
    topic_names_in(server, None)
}

/// The same for consumer groups.
pub fn group_names(server: Option<&str>) -> Vec<String> {
    group_names_in(server, None)
}

/// [`topic_names`] for a line that may have `--profile`.
pub fn topic_names_in(server: Option<&str>, profile: Option<&str>) -> Vec<String> {
    let all = ask(server, profile, "/v1/topics");
    all.into_iter().flat_map(|all: Topics| all.topics).map(|topic| topic.name).collect()
}

/// [`group_names`] for a line that may have `--profile`.
pub fn group_names_in(server: Option<&str>, profile: Option<&str>) -> Vec<String> {
    let all = ask(server, profile, "/v1/groups");
    all.into_iter().flat_map(|all: Groups| all.groups).map(|group| group.name).collect()
}

/// The user's connection profiles.
pub fn profile_names() -> Vec<String> {
    profile::names()
}

fn ask<T: DeserializeOwned>(server: Option<&str>, profile: Option<&str>, path: &str) -> Option<T> {
    let flags = [server.map(|it| format!("--server={it}")), profile.map(|it| format!("--profile={it}"))];
    let command = ServerArg::augment_args(clap::Command::new("").no_binary_name(true));
    let command = lsfs_terminal::variables::apply(command);
    let matches = command.try_get_matches_from(flags.into_iter().flatten()).ok()?;
    let server = ServerArg::from_arg_matches(&matches).ok()?;
    runtime()
        .ok()?
        .block_on(async { tokio::time::timeout(PATIENCE, http::get(&server, path)).await.ok()?.ok() })
}
