//! `seekfs gen-manifest`: a version with files that other programs have put into the store.

use std::path::Path;
use std::time::Duration;

use lsfs_terminal::output;
use seekfs::Error;
use seekfs::layout::{Version, namespace_prefix};
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};

use super::NamespaceArg;
use super::exit::No;
use super::settings::Settings;
use super::uploading::unless_stopped;

/// Create a version from objects that are already in the object store
///
/// Each path is looked for as namespaces/NAME/files/PATH, and else as a file of this machine, which is uploaded. The other files
/// of the namespace stay. `lsfs publish --adopt` takes all objects below a prefix.
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_long_help = "\
Examples:
  seekfs gen-manifest --ns models --path model.bin
  seekfs gen-manifest --ns models --path model.bin --object old/model.bin"
)]
pub(super) struct GenManifestArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// The path in the namespace; may be repeated
    #[arg(long = "path", value_name = "PATH", required = true)]
    paths: Vec<String>,
    /// The object key, for a single --path
    #[arg(long, value_name = "KEY")]
    object: Option<String>,
    /// Page size [default: that of the configuration]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=64))]
    slab_size_mib: Option<u32>,
    /// The expected number of the new version; otherwise nothing is changed
    #[arg(long, value_name = "VERSION")]
    version: Option<Version>,
}

pub(super) async fn run(settings: &Settings, args: &GenManifestArgs) -> anyhow::Result<()> {
    let page_mib = args.slab_size_mib.unwrap_or(settings.config()?.cache.slab_size_mib);
    let options = UploadOptions { page_bytes: page_mib << 20, ..UploadOptions::default() };
    let name = &args.namespace.ns;
    let publisher = Publisher::new(settings.namespace_to_change(name).await?, Duration::ZERO).await?;
    let namespace = publisher.namespace();
    let next = Version(namespace.head().await?.map_or(1, |head| head.version.0 + 1));
    if let Some(version) = args.version.filter(|version| *version != next) {
        return Err(No(format!("the next version of {name} is {next}, not {version}")).into());
    }
    let mut changes = Changes::default();
    let add_all = async {
        for path in &args.paths {
            let usual = format!("{}files/{path}", namespace_prefix(name));
            let key = args.object.as_deref().filter(|_| args.paths.len() == 1).unwrap_or(&usual);
            let file = match namespace.adopt(path, key, &options).await {
                Err(Error::NotFound(_)) if args.object.is_none() && Path::new(path).is_file() => {
                    publisher.upload(path, Content::File(path.into()), None, &options).await?
                }
                file => file?,
            };
            changes.put(file);
        }
        Ok(())
    };
    unless_stopped(&publisher, add_all).await?;
    output::print(format!("{}\n", publisher.publish(changes, None).await?).as_bytes())
}
