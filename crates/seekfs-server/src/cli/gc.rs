//! `seekfs gc`: removes from the store what no version needs.

use std::time::Duration;

use anyhow::Context;
use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use seekfs::layout::namespace_prefix;
use seekfs::publish::{GcOptions, GcReport};
use seekfs::store::Directory;

use super::NamespaceArg;
use super::settings::Settings;
use super::uploading::abort_left;
use crate::config::duration;

/// Delete old versions and unreferenced objects
///
/// Run this regularly. An unreferenced object is marked first, and deleted by a run after the grace period, which protects readers of
/// old versions and running publishers. Pinned versions are kept. Multipart uploads older than the grace period are aborted.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs gc --ns training
  seekfs gc --ns training --versions 3 --grace 7d")]
pub(super) struct GcArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// The grace period before an unreferenced object is deleted
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    grace: Duration,
    /// The number of versions to keep before the current version
    #[arg(long, value_name = "N", default_value_t = GcOptions::default().versions)]
    versions: usize,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
struct Collected {
    #[serde(flatten)]
    report: GcReport,
    aborted_uploads: u64,
}

fn in_words(GcReport { kept, noted, removed, removed_bytes }: &GcReport) -> String {
    let (versions, freed) = (counted(kept.len() as u64, "version"), ByteSize(*removed_bytes));
    let (removed, noted) = (counted(*removed as u64, "object"), counted(*noted as u64, "object"));
    format!(
        "{versions} kept; {removed} removed ({freed}), {noted} to be removed by a run after the grace time\n"
    )
}

pub(super) async fn run(settings: &Settings, args: &GcArgs) -> anyhow::Result<()> {
    let namespace = settings.namespace_to_change(&args.namespace.ns).await?;
    let report = namespace.collect_garbage(GcOptions { grace: args.grace, versions: args.versions }).await?;
    if let Some(directory) = settings.directory().await? {
        Directory::new(directory)
            .remove_unfinished(&namespace_prefix(namespace.name()), args.grace)
            .context("could not look for what killed publishers left")?;
    }
    let aborted_uploads = abort_left(settings, namespace.name(), args.grace).await?;
    if args.json {
        return output::print_json(&Collected { report, aborted_uploads });
    }
    let aborted =
        (aborted_uploads > 0).then(|| format!("{} aborted\n", counted(aborted_uploads, "unfinished upload")));
    output::print((in_words(&report) + &aborted.unwrap_or_default()).as_bytes())
}
