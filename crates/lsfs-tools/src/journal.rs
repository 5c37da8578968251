//! Partitions that lack what the journal of their node has, as they do between a power failure and the next start.

use std::path::{Path, PathBuf};

use lsfs::{Corruption, Env, Journal, JournalOptions};
use lsfs_terminal::exit::DamageFound;
pub use proglog_node::node::JOURNAL_DIR;
use proglog_node::node::{
    JOURNAL_MISSING, TOPICS_DIR, is_in_use, is_journal_missing_after_reboot, is_node, mark_partitions,
    replay_journal_with,
};

use crate::planned::{Planned, RepairReport};
use crate::report::Damage;

/// The steps from a node to the entries of a partition: `topics/TOPIC/NUMBER/entries`.
const DEPTH: usize = 4;

fn node_of(dir: &Path) -> Option<PathBuf> {
    let has_journal =
        |dir: &&Path| dir.join(JOURNAL_DIR).is_dir() && is_node(&Env::default(), dir).unwrap_or(false);
    dir.canonicalize().ok()?.ancestors().take(DEPTH + 1).find(has_journal).map(Path::to_path_buf)
}

/// One finding for each such partition in or below `dir`. A journal that is too damaged to say has its own finding.
pub fn lacking(dir: &Path) -> anyhow::Result<Vec<Damage>> {
    let Some(node) = node_of(dir) else { return Ok(Vec::new()) };
    let behind = match Journal::streams_behind(&Env::default(), &node.join(JOURNAL_DIR)) {
        Err(lsfs::Error::NotFound { .. }) => Vec::new(),
        Err(error) if error.is_corruption() || error.is_foreign() => Vec::new(),
        behind => behind?,
    };
    let whole = dir.canonicalize()?;
    let finding = |stream: &PathBuf| {
        let path = dir.join(stream.strip_prefix(&whole).ok()?);
        let reason =
            "it lacks writes that the node's journal has; a start of the node or a repair puts them back"
                .to_string();
        Some(Damage::from(&Corruption { path, position: 0, records: None, reason }))
    };
    Ok(behind.iter().filter_map(finding).collect())
}

/// The first damage in the journal of a stopped node. With such a journal, [`lacking`] cannot find all that the partitions lack.
#[doc(hidden)]
pub fn first_damage(node: &Path) -> anyhow::Result<Option<Damage>> {
    let (env, path) = (Env::default(), node.join(JOURNAL_DIR));
    if is_in_use(&env, node) || !path.is_dir() {
        return Ok(None);
    }
    let damage = match lsfs::verify(&env, &path, |_| {}) {
        Ok(report) => report.damage.into_iter().next(),
        // A crash has interrupted its creation.
        Err(lsfs::Error::NotFound { .. }) => None,
        Err(lsfs::Error::Corrupt(damage)) => Some(*damage),
        Err(error) if error.is_corruption() || error.is_foreign() => {
            Some(Corruption { path, position: 0, records: None, reason: error.to_string() })
        }
        Err(error) => return Err(error.into()),
    };
    Ok(damage.as_ref().map(Damage::from))
}

/// Call it before damage in `dir` is repaired other than by a replay. If `dir` is a node's journal, it notes that the partitions
/// may have lost records, which nothing shows afterwards. It refuses a partition that may need a missing journal.
#[doc(hidden)]
pub fn before_repair(dir: &Path) -> anyhow::Result<()> {
    let env = Env::default();
    // The journal may be a link to another disk.
    for path in [dir.canonicalize()?, std::path::absolute(dir)?] {
        let node = path.ancestors().take(DEPTH + 1).find(|dir| is_node(&env, dir).unwrap_or(false));
        let Some(node) = node.filter(|node| !is_in_use(&env, node)) else { continue };
        if path == node.join(JOURNAL_DIR) {
            return Ok(mark_partitions(&env, node, None)?);
        }
        if path.starts_with(node.join(TOPICS_DIR)) && is_journal_missing_after_reboot(&env, node) {
            return Err(DamageFound(format!("{}: {JOURNAL_MISSING}", node.display())).into());
        }
    }
    Ok(())
}

/// The repair of those partitions, if there are any. Any other would give up what the journal has.
pub fn plan_replay(dir: &Path) -> anyhow::Result<Option<Planned>> {
    let Some(node) = node_of(dir) else { return Ok(None) };
    // A single node does not pass these by itself, because they may become readable again.
    let unreadable = Journal::unreadable(&Env::default(), &node.join(JOURNAL_DIR));
    let mut damage = lacking(dir)?;
    damage.extend(unreadable.iter().map(Damage::from));
    // The repair of a partition would give up records that are still in a damaged journal.
    if unreadable.is_empty() && dir.canonicalize()?.starts_with(node.join(TOPICS_DIR)) {
        damage.extend(first_damage(&node)?);
    }
    if damage.is_empty() {
        return Ok(None);
    }
    let passing = if unreadable.is_empty() { "" } else { " without the unreadable sectors" };
    let step =
        format!("replay {}{passing}; other damage needs a second repair", node.join(JOURNAL_DIR).display());
    let report = RepairReport::new(dir, damage, vec![step]);
    let mut options = JournalOptions::default();
    options.skips_unreadable = !unreadable.is_empty();
    let apply = move || Ok(replay_journal_with(&Env::default(), &node, options, None)?);
    Ok(Some(Planned { report, apply: Box::new(apply) }))
}
