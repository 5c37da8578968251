//! `seekfs versions`: what versions of a namespace there are.

use std::collections::BTreeMap;

use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use seekfs::layout::Version;
use serde::Serialize;

use super::NamespaceArg;
use super::settings::Settings;

/// List the versions that can be read, the newest first
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs versions --ns training
  seekfs versions --ns training --count 3 --json")]
pub(super) struct VersionsArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// List at most this many versions
    #[arg(long, value_name = "N", default_value_t = 20)]
    count: usize,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Line {
    version: Version,
    created_at: Option<String>,
    files: u64,
    bytes: u64,
    pins: Vec<String>,
}

pub(super) async fn run(settings: &Settings, args: &VersionsArgs) -> anyhow::Result<()> {
    let namespace = settings.namespace(&args.namespace.ns).await?;
    let mut pins = BTreeMap::<Version, Vec<String>>::new();
    for (name, version) in namespace.pins().await? {
        pins.entry(version).or_default().push(name);
    }
    for version in namespace.versions(args.count).await? {
        let tree = namespace.tree(version).await?;
        let (files, bytes) =
            tree.files_from("").fold((0u64, 0), |(files, bytes), file| (files + 1, bytes + file.size));
        let created_at = tree.manifest().created_at.as_ref().map(ToString::to_string);
        let line =
            Line { version, created_at, files, bytes, pins: pins.remove(&version).unwrap_or_default() };
        if args.json {
            output::print_json(&line)?;
            continue;
        }
        let Line { created_at, pins, .. } = line;
        let (time, files, size) = (created_at.unwrap_or_default(), counted(files, "file"), ByteSize(bytes));
        let text = format!("{version:<7} {time}  {files}, {size}  {}", pins.join(", "));
        output::show(format!("{}\n", text.trim_end()).as_bytes())?;
    }
    Ok(())
}
