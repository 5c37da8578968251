//! `seekfs pin`: versions that garbage collection keeps.

use std::fmt::Write;

use lsfs_terminal::output;

use super::ViewArgs;
use super::settings::Settings;

/// Pin a version under a name, or list the pins
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs pin --ns training
  seekfs pin --ns training run-7 --at v-12
  seekfs pin --ns training run-7 --remove")]
pub(super) struct PinArgs {
    /// The pin's name [default: list all pins]
    name: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
    /// Delete the pin
    #[arg(long, requires = "name", conflicts_with = "at")]
    remove: bool,
    /// Print the pins as one JSON object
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
