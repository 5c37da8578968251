//! `seekfs ls`: what files a version has, or what namespaces there are.

use std::fmt::Write;

use lsfs_terminal::output;
use seekfs::manifest::File;
use serde::Serialize;

use super::exit::WrongUsage;
use super::settings::Settings;
use super::view;

/// List the files of a version, or all namespaces
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_long_help = "\
Examples:
  seekfs ls
  seekfs ls --ns training images/
  seekfs ls --ns training --at v-3 --json | jq -r .path"
)]
pub(super) struct LsArgs {
    /// Only paths with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// The namespace [default: list all namespaces]
    #[arg(long, short, env = "SEEKFS_NS", value_name = "NAME")]
    ns: Option<String>,
    /// The version, such as v-12, or the name of a pin [default: the current version]
    #[arg(long, visible_alias = "version", value_name = "VERSION", requires = "ns")]
    at: Option<String>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// A file as programs see it.
#[derive(Debug, Serialize)]
pub(super) struct FileLine<'a> {
    path: &'a str,
    size: u64,
    hash: String,
}

impl<'a> From<&'a File> for FileLine<'a> {
    fn from(file: &'a File) -> Self {
        FileLine { path: &file.path, size: file.size, hash: format!("{:?}", file.hash) }
    }
}

pub(super) async fn run(settings: &Settings, args: &LsArgs) -> anyhow::Result<()> {
    let mut text = String::new();
    let Some(namespace) = &args.ns else {
        if !args.prefix.is_empty() {
            return Err(
                WrongUsage(format!("in which namespace is {}? --ns NAME says it", args.prefix)).into()
            );
        }
        for name in seekfs::namespaces(&*settings.store().await?).await? {
            match args.json {
                true => writeln!(text, "{}", serde_json::json!({"ns": name}))?,
                false => writeln!(text, "{name}")?,
            }
        }
        return output::show(text.as_bytes());
    };
    let view = view(settings, namespace, args.at.as_deref()).await?;
    let files = view.tree().files_from(&args.prefix).take_while(|file| file.path.starts_with(&args.prefix));
    for file in files {
        match args.json {
            true => writeln!(text, "{}", serde_json::to_string(&FileLine::from(file))?)?,
            false => writeln!(text, "{:>12}  {}", file.size, file.path)?,
        }
    }
    output::show(text.as_bytes())
}
