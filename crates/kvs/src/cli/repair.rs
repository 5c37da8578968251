//! `kvs repair`.

use crate::transfer::write_json_line;
use crate::{LeftOut, Remains, plan_repair};
use lsfs::Corruption;
use serde_json::{Map, Value, json};

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Repair a damaged store: leave out what does not verify, and rebuild the index
///
/// Also makes a store writable that refuses writers. Prints what was damaged and what is left out, with the keys that
/// can still be read. The damage may have changed such a key. A key whose last command is left out has the value before it, or none.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs repair --dry-run
  cp -a store copy && kvs --dir copy repair")]
pub(crate) struct RepairArgs {
    /// Only print the damage and the planned repair; exit with 4 if there is damage
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Repairs.
pub(crate) fn run(store_dir: &StoreDir, args: &RepairArgs) -> CommandResult {
    if args.dry_run {
        let planned = plan_repair(&lsfs::Env::default(), store_dir.dir())?;
        let steps: Vec<String> = planned.log_steps.iter().map(ToString::to_string).collect();
        let text = match args.json {
            true => {
                let (damage, left_out) = (damage_as_json(&planned.log_damage), as_json(&planned.left_out));
                json!({"log_damage": damage, "log_steps": steps, "left_out": left_out}).to_string() + "\n"
            }
            false => {
                let steps: String = steps.iter().map(|step| format!("would {step}\n")).collect();
                damage_in_words(&planned.log_damage)
                    + &steps
                    + &in_words(&planned.left_out)
                    + "nothing was changed\n"
            }
        };
        output::print(text.as_bytes())?;
        return Ok(if planned.is_empty() { Outcome::Done } else { Outcome::Damaged });
    }
    // What is left out is gone once the store is open. So it is said before: this command may be killed meanwhile.
    let mut said = String::new();
    if !args.json {
        let planned = plan_repair(&lsfs::Env::default(), store_dir.dir())?;
        said = damage_in_words(&planned.log_damage) + &in_words(&planned.left_out);
        output::print(said.as_bytes())?;
    }
    let store = store_dir.repair()?;
    let report = store.open_report().clone();
    let keys = store.stats().keys;
    store.checkpoint()?;
    store.close()?;
    let text = match args.json {
        true => {
            let (damage, left_out) = (damage_as_json(&report.log_damage), as_json(&report.left_out));
            let commands = report.replayed;
            json!({"commands": commands, "keys": keys, "log_damage": damage, "left_out": left_out})
                .to_string()
                + "\n"
        }
        false => {
            let left_out = damage_in_words(&report.log_damage) + &in_words(&report.left_out);
            // Somebody may have changed the store since.
            let unsaid = if left_out == said { String::new() } else { left_out };
            unsaid + &format!("{} commands read, {keys} keys\n", report.replayed)
        }
    };
    output::print(text.as_bytes())?;
    Ok(Outcome::Done)
}

fn damage_in_words(damage: &[Corruption]) -> String {
    let line = |Corruption { path, position, reason, .. }: &Corruption| {
        format!("damaged: {} at byte {position}: {reason}\n", path.display())
    };
    damage.iter().map(line).collect()
}

fn damage_as_json(damage: &[Corruption]) -> Vec<Value> {
    let object = |Corruption { path, position, reason, .. }: &Corruption| json!({"file": path, "position": position, "reason": reason});
    damage.iter().map(object).collect()
}

fn in_words(left_out: &[LeftOut]) -> String {
    let line = |LeftOut { segment, positions, key, remains }: &LeftOut| {
        let key = key.as_deref().unwrap_or_default().escape_ascii();
        let whose = match remains {
            Remains::Unknown => "the keys there cannot be read".to_string(),
            Remains::Latest => format!("key {key} was changed later, so nothing is lost if the key is right"),
            Remains::Older => format!("key {key} goes back to the value before"),
            Remains::Nothing => format!("key {key} is lost"),
        };
        format!(
            "left out: segment {segment}, bytes {} to {} (exclusive): {whose}\n",
            positions.start, positions.end
        )
    };
    let doubt = "if the damage has changed a key, the real one is lost or goes back instead of the one that is named\n";
    let has_names = left_out.iter().any(|left_out| left_out.key.is_some());
    left_out.iter().map(line).chain(has_names.then(|| doubt.to_string())).collect()
}

fn as_json(left_out: &[LeftOut]) -> Vec<Value> {
    let object = |LeftOut { segment, positions, key, remains }: &LeftOut| {
        let mut object = key.as_deref().map(key_as_json).unwrap_or_default();
        let remains = match remains {
            Remains::Unknown => Value::Null,
            Remains::Latest => "latest".into(),
            Remains::Older => "older".into(),
            Remains::Nothing => "nothing".into(),
        };
        object.insert("segment".to_string(), json!(segment));
        object.insert("position".to_string(), json!(positions.start));
        object.insert("end_position".to_string(), json!(positions.end));
        object.insert("remains".to_string(), remains);
        Value::Object(object)
    };
    left_out.iter().map(object).collect()
}

/// The key as in the lines of `dump`.
fn key_as_json(key: &[u8]) -> Map<String, Value> {
    let mut line = Vec::new();
    let written = write_json_line(&mut line, key, None);
    written.ok().and_then(|()| serde_json::from_slice(&line).ok()).expect("memory can be written")
}
