//! `seekfs cache`: the cache on the disk.

use std::path::PathBuf;

use anyhow::Context;
use lsfs::{Env, SegmentSet, SegmentSetReader, WriterLock};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::counted;
use lsfs_terminal::{output, progress};
use seekfs::CACHE_SEGMENTS;

use super::exit::{DamageFound, No, WrongUsage};
use super::settings::Settings;

/// Show, verify or clear the disk cache
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs cache stats --cache-l2-segment-path /var/cache/seekfs
  seekfs cache clear --config /etc/seekfs.toml")]
pub(super) struct CacheArgs {
    #[command(subcommand)]
    command: CacheCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CacheCommand {
    /// Show the size of the cache
    Stats {
        /// Print the result as one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Verify the checksums of the cache. Readers never see corrupt data, which is fetched again
    Verify,
    /// Delete the whole cache. The server must be stopped
    Clear,
}

/// Where the configured cache is.
fn segments(settings: &Settings) -> anyhow::Result<PathBuf> {
    let dir = settings.config()?.cache.l2.segment_path.ok_or_else(|| {
        WrongUsage("no cache is named; say --cache-l2-segment-path DIRECTORY, or --config FILE".to_string())
    })?;
    let segments = dir.join(CACHE_SEGMENTS);
    // `clear` removes it, and the name alone may be that of anything.
    match segments.is_dir() && SegmentSet::is_in(&Env::default(), &segments)? {
        true => Ok(segments),
        false => Err(No(format!("{} has no cache", dir.display())).into()),
    }
}

pub(super) async fn run(settings: &Settings, args: &CacheArgs) -> anyhow::Result<()> {
    let dir = segments(settings)?;
    match args.command {
        CacheCommand::Stats { json } => {
            let segments = SegmentSetReader::open(&dir)?.segments()?;
            let extents: u64 = segments.iter().map(|segment| u64::from(segment.entries)).sum();
            let bytes = segments.iter().map(|segment| segment.total_bytes).sum();
            if json {
                let about =
                    serde_json::json!({"extents": extents, "bytes": bytes, "segments": segments.len()});
                return output::print_json(&about);
            }
            let segments = counted(segments.len() as u64, "segment");
            let text = format!("{}, {} in {segments}\n", counted(extents, "extent"), ByteSize(bytes));
            output::print(text.as_bytes())
        }
        CacheCommand::Verify => {
            let reader = SegmentSetReader::open(&dir)?;
            let bar = progress::bar("verifying", 0);
            let report = reader.verify(
                |_extent| {},
                |progress| {
                    bar.set_length(progress.total_bytes);
                    bar.set_position(progress.done_bytes);
                },
            )?;
            bar.finish_and_clear();
            match report.damage.first() {
                None => output::print(format!("{} intact\n", counted(report.records, "extent")).as_bytes()),
                Some(damage) => Err(DamageFound(format!("{damage}; readers fetch it again")).into()),
            }
        }
        CacheCommand::Clear => {
            let (lock, _env) = WriterLock::acquire(&Env::default(), &dir)?;
            let removed = std::fs::remove_dir_all(&dir);
            removed.with_context(|| format!("could not remove {}", dir.display()))?;
            drop(lock);
            Ok(())
        }
    }
}
