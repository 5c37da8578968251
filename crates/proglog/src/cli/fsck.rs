//! `proglog fsck`: reads everything that a stopped node has.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs_terminal::exit::DamageFound;
use lsfs_terminal::output;
use proglog_node::node::{
    JOURNAL_MISSING, files_of, is_journal_missing_after_reboot, open_stopped, replay_journal,
};

use super::columns::in_line;
use super::exit::WrongUsage;

/// Read all records of a stopped node, and report corruption
///
/// Nothing is repaired. A node of a cluster copies what it has lost from other replicas when it starts, and `lsfs repair` repairs a
/// single node.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog fsck /var/lib/proglog")]
pub struct FsckArgs {
    /// The node's data directory
    dir: PathBuf,
}

pub(super) fn run(args: &FsckArgs) -> anyhow::Result<()> {
    let (env, dir) = (Env::default(), &args.dir);
    let files = files_of(&env, dir)?;
    let Some(identity) = files.identity else {
        return Err(WrongUsage(format!("{} is not the directory of a node", dir.display())).into());
    };
    replay_or_refuse(&env, dir)?;
    let mut text = format!("node {} of cluster {}\n", in_line(&identity.name), identity.cluster_id);
    let mut damaged = 0;
    for part in &files.logs {
        let name = part.strip_prefix(dir).unwrap_or(part).display();
        if !lsfs_raft::is_log(&env, part)? {
            damaged += 1;
            let _written = writeln!(
                text,
                "  {name}: DAMAGED: its state is missing, without which its entries mean nothing"
            );
            continue;
        }
        let checked = open_stopped(&env, part).and_then(|log| {
            let (lost, next) = (log.check()?, log.next_index()?);
            log.stop()?;
            Ok((lost, next))
        });
        let found = match checked {
            Ok((lost, next)) if lost.is_empty() => format!("in order, {next} entries"),
            Ok((lost, _)) => {
                damaged += 1;
                format!("LOST: {}", lost.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
            }
            // Somebody uses it.
            Err(lsfs_raft::Error::Engine(error @ lsfs::Error::Locked { .. })) => return Err(error.into()),
            Err(error) => {
                damaged += 1;
                format!("DAMAGED: {error}")
            }
        };
        let _written = writeln!(text, "  {name}: {found}");
    }
    output::print(text.as_bytes())?;
    if damaged == 0 { Ok(()) } else { Err(DamageFound(format!("{damaged} of the logs are damaged")).into()) }
}

/// Replays the journal before logs are opened for a look. Once they were opened without it, putting it back restores nothing.
pub(super) fn replay_or_refuse(env: &Env, dir: &Path) -> anyhow::Result<()> {
    if is_journal_missing_after_reboot(env, dir) {
        return Err(DamageFound(format!("{}: {JOURNAL_MISSING}", dir.display())).into());
    }
    Ok(replay_journal(env, dir)?)
}
