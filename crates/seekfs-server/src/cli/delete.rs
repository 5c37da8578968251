//! `seekfs delete`: a namespace with everything in it.

use std::time::Duration;

use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;

use super::NamespaceArg;
use super::exit::WrongUsage;
use super::settings::Settings;
use super::uploading::abort_left;

/// Delete a namespace: all versions, their files, and pins
///
/// Caches may still serve the files for a while.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs delete --ns training
  seekfs delete --ns training --yes")]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Apply the change (default: dry run)
    #[arg(long, short)]
    yes: bool,
    /// Also delete a namespace with a cluster's tiered records, which may exist nowhere else
    #[arg(long)]
    of_cluster: bool,
}

pub(super) async fn run(settings: &Settings, args: &DeleteArgs) -> anyhow::Result<()> {
    let name = &args.namespace.ns;
    let namespace = match args.of_cluster {
        true => settings.namespace(name).await?,
        false => settings.namespace_to_change(name).await?,
    };
    if args.yes {
        abort_left(settings, name, Duration::ZERO).await?;
    }
    let (objects, bytes) = if args.yes { namespace.delete().await? } else { namespace.size().await? };
    if objects == 0 {
        return Err(seekfs::Error::NotFound(format!("namespace {name}")).into());
    }
    let shown = format!("{}, {}", counted(objects, "object"), ByteSize(bytes));
    match args.yes {
        true => output::print(format!("{name}: {shown} deleted\n").as_bytes()),
        false => Err(WrongUsage(format!("{name} has {shown}; --yes deletes them all")).into()),
    }
}
