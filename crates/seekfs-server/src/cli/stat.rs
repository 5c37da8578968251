//! `seekfs stat`: what is known of a version, or of a file.

use std::collections::BTreeMap;
use std::fmt::Write;

use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use serde_json::json;

use super::ViewArgs;
use super::settings::Settings;

/// Show the metadata of a version or of a file
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs stat --ns training
  seekfs stat --ns training images/0001.png --json")]
pub(super) struct StatArgs {
    /// The path of a file
    path: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(settings: &Settings, args: &StatArgs) -> anyhow::Result<()> {
    let view = args.view.open(settings).await?;
    let (version, ns) = (view.version(), &args.view.namespace.ns);
    let about = match &args.path {
        Some(path) => {
            let file = view.file(path)?;
            let file = file.about();
            vec![
                ("path", json!(path)),
                ("version", json!(version)),
                ("size", json!(file.size)),
                ("hash", json!(format!("{:?}", file.hash))),
                ("pages", json!(file.pages.len())),
                ("key", json!(file.key_in(ns))),
            ]
        }
        None => {
            let (files, bytes) = view
                .tree()
                .files_from("")
                .fold((0u64, 0), |(files, bytes), file| (files + 1, bytes + file.size));
            let manifest = view.tree().manifest();
            vec![
                ("ns", json!(ns)),
                ("version", json!(version)),
                ("files", json!(files)),
                ("bytes", json!(bytes)),
                ("created_at", json!(manifest.created_at)),
                ("follows", json!(manifest.follows)),
            ]
        }
    };
    if args.json {
        return output::print_json(&BTreeMap::from_iter(about));
    }
    let mut text = String::new();
    for (name, value) in about.into_iter().filter(|(_, value)| !value.is_null()) {
        let shown = match (name, value.as_u64()) {
            ("version" | "follows", Some(version)) => format!("v-{version}"),
            ("size" | "bytes", Some(bytes)) => format!("{bytes} ({})", ByteSize(bytes)),
            _ => value.as_str().map_or_else(|| value.to_string(), str::to_string),
        };
        writeln!(text, "{name:<11} {shown}")?;
    }
    output::show(text.as_bytes())
}
