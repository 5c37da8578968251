//! `seekfs restore`: an older version becomes the present one again.

use std::time::Duration;

use lsfs_terminal::output;
use seekfs::publish::Publisher;

use super::settings::Settings;
use super::{NamespaceArg, version_of};

/// Publish the files of an older version again
///
/// The new version has the same files, and nothing is uploaded. The versions in between stay.
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_long_help = "\
Examples:
  seekfs restore --ns training v-3"
)]
pub(super) struct RestoreArgs {
    /// The version, such as v-12, or the name of a pin
    version: String,
    #[command(flatten)]
    namespace: NamespaceArg,
}

pub(super) async fn run(settings: &Settings, args: &RestoreArgs) -> anyhow::Result<()> {
    let namespace = settings.namespace_to_change(&args.namespace.ns).await?;
    let version = version_of(&namespace, &args.version).await?;
    let restored = Publisher::new(namespace, Duration::ZERO).await?.restore(version).await?;
    output::print(format!("{restored}\n").as_bytes())
}
