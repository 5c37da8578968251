//! `proglog group settings`: shows and changes the settings of a group.

use hyper::Method;
use proglog_node::api::{AlterGroupSettings, GroupSettingValues};

use crate::cli::columns::table;
use crate::cli::http::in_path;
use crate::cli::out::Out;
use crate::cli::topic::setting;

#[derive(Debug, clap::Args)]
pub(super) struct SettingsArgs {
    /// The group's name; the group need not exist yet
    name: String,
    /// A group setting, under Kafka's name; times may have units
    #[arg(long = "config", short = 'c', value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Reset this setting to its default
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    out: Out,
}

pub(super) async fn run(SettingsArgs { name, settings, unset, out }: &SettingsArgs) -> anyhow::Result<()> {
    let path = format!("/v1/groups/{}/settings", in_path(name));
    if settings.is_empty() && unset.is_empty() {
        return out.get(&path, show).await;
    }
    let set = settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
    let settings = set.chain(unset.iter().map(|name| (name.clone(), None))).collect();
    out.call(Method::PATCH, &path, Some(&AlterGroupSettings { settings }), show).await
}

fn show(GroupSettingValues { settings, defaults }: GroupSettingValues) -> String {
    let rows = [(settings, "group"), (defaults, "default")].into_iter().flat_map(|(values, source)| {
        values.into_iter().map(move |(name, value)| vec![name, value, source.to_string()])
    });
    table(&["setting", "value", "source"], rows)
}
