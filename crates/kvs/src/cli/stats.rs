//! `kvs stats`.

use serde_json::json;

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Print the store's key count and sizes
///
/// The last line is the position from which `kvs watch --from` has all later changes.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs stats
  kvs stats --json | jq .keys")]
pub(crate) struct StatsArgs {
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Prints the counts.
pub(crate) fn run(store_dir: &StoreDir, args: &StatsArgs) -> CommandResult {
    let store = store_dir.open_existing()?;
    let (stats, replayed) = (store.stats(), store.open_report().replayed);
    let rows = [
        ("keys", stats.keys),
        ("segments", stats.segments),
        ("log_bytes", stats.log_bytes),
        ("stale_bytes", stats.stale_bytes),
        ("index_pages", stats.index_pages),
        ("replayed_commands", replayed),
        ("index_rebuilds", stats.index_rebuilds),
        ("sorted_runs", stats.sorted_runs),
        ("unsorted_bytes", stats.unsorted_bytes),
        ("lost_commands", stats.lost_commands),
    ];
    let position = store.position()?;
    let text = match args.json {
        true => {
            let counts = rows.iter().map(|(name, count)| (name.to_string(), json!(count)));
            let object: serde_json::Map<_, _> =
                counts.chain([("position".to_string(), json!(position))]).collect();
            serde_json::Value::Object(object).to_string() + "\n"
        }
        false => {
            let counts = rows.iter().map(|(name, count)| format!("{name:<18} {count:>16}\n"));
            counts.collect::<String>() + &format!("{:<18} {position}\n", "position")
        }
    };
    output::print(text.as_bytes())?;
    Ok(Outcome::Done)
}
