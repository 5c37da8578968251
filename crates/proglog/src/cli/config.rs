//! The configuration file: the same names as on the command line, which it stands in for.

use std::path::Path;

use clap::Args;
use lsfs_terminal::node::meant;
use proglog_node::nearest::nearest;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use super::exit::WrongUsage;
use super::observer_config::{self, Configured};
use super::server_arg::read_text;

/// Parts of the file that other commands read.
const OF_OTHERS: &[&str] = &["api", "cache", "keys", "mount", "s3"];

/// Reads the settings of a server, its observers, and the whole file. Keys at the top are the node's; other commands have tables of
/// their own.
pub(super) fn read<A: Args + DeserializeOwned>(path: &Path) -> anyhow::Result<(A, Vec<Configured>, Table)> {
    let shown = path.display();
    let text = read_text(path)?;
    let wrong = |reason: String| WrongUsage(format!("{shown}: {}", reason.trim_end()));
    let mut whole: Table = text.parse().map_err(|error: toml::de::Error| {
        // Not the line itself: it may have a secret.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        wrong(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
    })?;
    for (key, value) in &mut whole {
        let fits = |value: &Value| Table::from_iter([(key.clone(), value.clone())]).try_into::<A>().is_ok();
        if let Some(meant) = meant(value, fits) {
            *value = meant;
        }
    }
    let mut table = whole.clone();
    table.retain(|key, _| !OF_OTHERS.contains(&key));
    let observers = table.remove("observers").map(observer_config::read).transpose().map_err(wrong)?;
    let command = A::augment_args(clap::Command::new("serve"));
    let known: Vec<&str> = command.get_arguments().filter_map(|argument| argument.get_long()).collect();
    for key in table.keys() {
        if !known.contains(&key.as_str()) || key == "config-file" {
            let hint = nearest(key, known.iter().copied().chain(["observers"]))
                .map(|nearest| format!("; the nearest is {nearest}"));
            return Err(wrong(format!("there is no setting {key:?}{}", hint.unwrap_or_default())).into());
        }
    }
    let args = Value::Table(table).try_into().map_err(|error: toml::de::Error| wrong(error.to_string()))?;
    Ok((args, observers.unwrap_or_default(), whole))
}
