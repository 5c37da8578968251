//! `seekfs verify`: whether the store still has what was published.

use futures_util::{StreamExt, stream};
use lsfs_terminal::summary::counted;
use lsfs_terminal::{output, progress};
use seekfs::Namespace;
use seekfs::manifest::File;

use super::ViewArgs;
use super::exit::DamageFound;
use super::settings::Settings;

/// Files that are read at the same time.
const AT_ONCE: usize = 4;

/// Read all files of a version, and compare their hashes
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs verify --ns training
  seekfs verify --ns training --at v-3")]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    view: ViewArgs,
    /// Print one JSON object: the version, the number of files, and the corruption found
    #[arg(long)]
    json: bool,
}

/// What is wrong with a file, if something is.
async fn check(namespace: &Namespace, file: &File) -> Option<String> {
    match namespace.read_back(file).await {
        Ok(found) if found == file.hash => None,
        Ok(found) => Some(format!("{} has the hash {found}, not {}", file.path, file.hash)),
        // Its object may have the name of another file.
        Err(seekfs::Error::Store { source, .. }) if file.key.is_some() => {
            Some(seekfs::Error::Store { key: file.path.to_string(), source }.to_string())
        }
        Err(error) => Some(error.to_string()),
    }
}

pub(super) async fn run(settings: &Settings, args: &VerifyArgs) -> anyhow::Result<()> {
    let view = args.view.open(settings).await?;
    let namespace = settings.namespace(args.view.namespace()).await?;
    let files: Vec<&File> = view.tree().files_from("").collect();
    let bar = progress::bar("verifying", files.iter().map(|file| file.size).sum());
    let checks = files.iter().map(|file| async {
        let fault = check(&namespace, file).await;
        bar.inc(file.size);
        fault
    });
    let faults: Vec<String> =
        stream::iter(checks).buffered(AT_ONCE).filter_map(async |fault| fault).collect().await;
    bar.finish_and_clear();
    let (version, checked) = (view.version(), counted(files.len() as u64, "file"));
    if args.json {
        output::print_json(&serde_json::json!({"version": version, "files": files.len(), "damage": faults}))?;
    } else if faults.is_empty() {
        output::show(format!("{version}: {checked} as published\n").as_bytes())?;
    } else {
        output::show((faults.join("\n") + "\n").as_bytes())?;
    }
    let advice = "`lsfs publish --again` uploads or adopts everything again";
    match faults.len() {
        0 => Ok(()),
        count => {
            Err(DamageFound(format!("{version}: {count} of {checked} cannot be read as published; {advice}"))
                .into())
        }
    }
}
