//! `seekfs pin`: versions that garbage collection keeps.

use std::fmt::Write;

use lsfs_terminal::output;

use super::ViewArgs;
use super::settings::Settings;

/// Keep a version under a name, or show what is kept
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs pin --ns training
  seekfs pin --ns training run-7 --at v-12
  seekfs pin --ns training run-7 --remove")]
pub(super) struct PinArgs {
    /// The name. Without one, all are shown
    name: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
    /// Let the version go
    #[arg(long, requires = "name", conflicts_with = "at")]
    remove: bool,
    /// What is kept, as one JSON object
    #[arg(long, conflicts_with = "name")]
    json: bool,
}

pub(super) async fn run(settings: &Settings, args: &PinArgs) -> anyhow::Result<()> {
    let namespace = settings.namespace(&args.view.namespace.ns).await?;
    let Some(name) = &args.name else {
        let pins = namespace.pins().await?;
        if args.json {
            return output::print_json(&pins);
        }
        let mut text = String::new();
        for (name, version) in pins {
            writeln!(text, "{version}\t{name}")?;
        }
        return output::show(text.as_bytes());
    };
    if args.remove {
        return Ok(namespace.pin(name, None).await?);
    }
    let view = args.view.open(settings).await?;
    namespace.pin(name, Some(view.version())).await?;
    output::show(format!("{}\n", view.version()).as_bytes())
}
