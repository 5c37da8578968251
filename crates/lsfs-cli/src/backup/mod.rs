//! `lsfs backup`: copies the directory of a node, which may be running.
//!
//! What refers to records is copied before them: promises, observers' cursors and the meta log with the groups' offsets, then the partitions,
//! then the store. Each log is as it was at one moment, and has no transaction that the meta log lacks ([`logs`]).
//! The copy becomes a node once it is verified ([`destination`]).

mod destination;
mod logs;
mod plain;
mod requests;
mod store;

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use lsfs::Env;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::{Stopwatch, bytes_in_time, counted};
use lsfs_terminal::{output, progress};
use lsfs_tools::journal::JOURNAL_DIR;
use lsfs_tools::kinds::NODE;
use lsfs_tools::place;
use proglog::node::{COPIED_FILE, files_of, is_in_use, is_journal_missing, mark_partitions, only_stored};
use proglog::raft::REPLACED_LOG_SUFFIX;
use proglog::tier::OWN_STORE_DIR;
use serde::Serialize;

use crate::exit::DamageFound;
use crate::stored;
use destination::Destination;
use logs::Logs;
use store::Heads;

/// The folder that makes a directory a node.
const IDENTITY: &str = "node";
const ASIDE: &str = "aside";
/// How often the logs are copied, if topics are deleted before their turn.
const PASSES_MAX: usize = 100;

/// Gets the bytes of each piece that is copied, and fails after Ctrl-C.
type Progress<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// Back up a node's data directory, also while the node runs
///
/// The backup has every record that the node had acknowledged when the command began, and has not deleted since. It is synced, verified
/// and closed to other users, and `lsfs up --data-dir` opens it. Corruption ends the command with exit code 4, and leaves no backup
/// without --keep-damaged.
///
/// The node's local object store is copied too, with its tiered records and tables. An object store that `lsfs up --store` names is not.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs backup lsfs-data /mnt/backups/monday
  lsfs backup --json /var/lib/lsfs /mnt/backups/tuesday")]
pub(crate) struct BackupArgs {
    /// The node's data directory
    data_dir: PathBuf,
    /// A new or empty directory outside the data directory
    destination: PathBuf,
    /// Keep a backup that has corrupt records: list them, and exit with 4
    #[arg(long)]
    keep_damaged: bool,
    /// Print the summary as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Report {
    path: String,
    partitions: u64,
    allocated_bytes: u64,
    seconds: f64,
}

/// Makes the backup.
pub(crate) fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let (from, to, stopwatch) = (&args.data_dir, &args.destination, Stopwatch::start());
    from.metadata().with_context(|| format!("could not find the node {}", from.display()))?;
    place::require(from, &NODE)?;
    if files_of(&Env::default(), from)?.identity.is_none() {
        bail!("the node in {} has not finished its first start, so it has no records", from.display());
    }
    if !lsfs_tools::journal::lacking(from)?.is_empty() {
        bail!(
            "partitions lack writes that only the journal has; first start the node, or run: lsfs repair {}",
            from.display()
        );
    }
    let of_journal = match damage_of_journal(from)? {
        Some(damage) if !args.keep_damaged => return Err(damage.into()),
        damage => damage,
    };
    let stop = StopRequest::install()?;
    let destination = Destination::claim(from, to)?;
    let bar = progress::bar("copying", plain::allocated_bytes(from));
    let progress = |bytes: u64| -> io::Result<()> {
        bar.inc(bytes);
        if stop.is_made() { Err(io::Error::other("the command was interrupted")) } else { Ok(()) }
    };
    let failed = || format!("no backup of {} was made", from.display());
    let copied = copy(from, destination.workplace(), &progress);
    bar.finish_and_clear();
    let partitions = copied.with_context(failed)?;
    if of_journal.is_some() {
        // So that a restored node reports it, too.
        mark_partitions(&Env::default(), destination.workplace(), None).with_context(failed)?;
    }
    let verified = match verify(from, destination.workplace()) {
        Err(error) if args.keep_damaged && error.is::<DamageFound>() => Err(error),
        verified => Ok(verified.with_context(failed)?),
    };
    progress(0).with_context(failed)?;
    destination.finish().with_context(|| format!("could not finish the backup in {}", to.display()))?;

    if let Some(damage) = of_journal {
        let made =
            format!("the backup in {} was made, but may lack records even if it verifies", to.display());
        return Err(anyhow::Error::from(damage).context(made));
    }
    verified.with_context(|| {
        format!(
            "the backup in {0} was made, and is damaged; `lsfs verify {0}` lists all damage",
            to.display()
        )
    })?;
    let (path, allocated_bytes, seconds) =
        (to.display().to_string(), plain::allocated_bytes(to), stopwatch.seconds());
    if args.json {
        return output::print_json(&Report { path, partitions, allocated_bytes, seconds });
    }
    let (partitions, bytes) = (counted(partitions, "partition"), bytes_in_time(allocated_bytes, seconds));
    output::print(format!("{path}: {partitions} copied and verified, {bytes}\n").as_bytes())
}

/// Returns the number of partitions.
fn copy(from: &Path, to: &Path, progress: Progress<'_>) -> anyhow::Result<u64> {
    let (env, mut logs) = (Env::default(), Logs::new(from, to, progress));
    let files = files_of(&env, from)?;
    for part in &files.parts {
        // The copies of the partitions have all that the journal has.
        let is_left_out = *part == from.join(IDENTITY) || *part == from.join(JOURNAL_DIR);
        if !is_left_out && !files.logs.iter().any(|log| part.starts_with(log)) {
            logs.copy_part(part)?;
        }
    }
    for _ in 0..PASSES_MAX {
        let Some(partitions) = logs.copy_all()? else { continue };
        let heads = Heads::of(&from.join(OWN_STORE_DIR))?;
        // A topic that was deleted after its turn has taken its records out of the store.
        let mut deleted = files.clone();
        deleted.logs =
            partitions.iter().filter(|log| logs::is_removed(log)).map(|log| logs.target(log)).collect();
        if !only_stored(&env, &deleted).is_empty() {
            continue;
        }
        logs.cut_late_transactions()?;
        copy_aside(&from.join(ASIDE), &to.join(ASIDE), progress)?;
        heads.copy_store(&to.join(OWN_STORE_DIR), progress)?;
        if logs.tables() > 0 && !heads.has_tables() {
            eprintln!(
                "lsfs: the backup lacks the files of {}, since they are not in {}; an object store that --store names is not copied",
                counted(logs.tables() as u64, "table"),
                from.join(OWN_STORE_DIR).display()
            );
        }
        let note = to.join(COPIED_FILE);
        std::fs::write(&note, logs.copied_text())
            .with_context(|| format!("could not write {}", note.display()))?;
        plain::sync(&note)?;
        logs.copy_part(&from.join(IDENTITY))?;
        if files_of(&env, to)?.identity != files.identity {
            bail!("the node has changed its cluster meanwhile; try again");
        }
        return Ok(partitions.len() as u64);
    }
    bail!(
        "topics were created or deleted, or new transactions were compacted or deleted, during each of {PASSES_MAX} attempts; try again later"
    )
}

/// After a power failure, a damaged or missing journal cannot tell what the partitions lack. A running node has replayed it.
fn damage_of_journal(from: &Path) -> anyhow::Result<Option<DamageFound>> {
    let (env, journal) = (Env::default(), from.join(JOURNAL_DIR));
    let (damage, advice) = match lsfs_tools::journal::first_damage(from)? {
        Some(damage) => (damage.to_string(), format!("run: lsfs repair {}", journal.display())),
        None if is_journal_missing(&env, from) && !is_in_use(&env, from) => {
            (format!("{} is missing", journal.display()), "put it back".to_string())
        }
        None => return Ok(None),
    };
    let risk = "partitions may lack writes that only the journal has";
    Ok(Some(DamageFound(format!("{damage}; {risk}; first start the node, or {advice}"))))
}

fn verify(from: &Path, copy: &Path) -> anyhow::Result<()> {
    let mut verified = (NODE.verify)(copy)?;
    if verified.damage.is_empty() {
        let stored = stored::verify(copy, None, None)?;
        let has_read_topics = stored.as_ref().is_some_and(|stored| stored.namespace.is_some());
        verified.damage.extend(stored.into_iter().flat_map(|stored| stored.verified.damage));
        if verified.damage.is_empty() {
            store::verify_published(&copy.join(OWN_STORE_DIR), has_read_topics)?;
        }
    }
    match verified.damage.first() {
        Some(damage) => {
            Err(DamageFound(format!("{damage}; check the node with: lsfs verify {}", from.display())).into())
        }
        None => Ok(()),
    }
}

/// Copies the records that a node has kept aside. Replaced logs are left out: they are large, and may be unreadable.
fn copy_aside(from: &Path, to: &Path, progress: Progress<'_>) -> anyhow::Result<()> {
    let mut names = plain::list(from)?;
    names.retain(|name| !name.as_encoded_bytes().ends_with(REPLACED_LOG_SUFFIX.as_bytes()));
    names.retain(|name| !lsfs::io::volume::is_system_dir(name));
    if names.is_empty() {
        return Ok(());
    }
    std::fs::create_dir(to).with_context(|| format!("could not create {}", to.display()))?;
    names.iter().try_for_each(|name| plain::copy(&from.join(name), &to.join(name), progress))?;
    plain::sync(to)
}
