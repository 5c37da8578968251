//! `seekfs cat`: the bytes of a file on standard output.

use std::io::Write;

use futures_util::TryStreamExt;
use lsfs_terminal::escape::shown;
use lsfs_terminal::output;

use super::ViewArgs;
use super::settings::Settings;

/// Print a file or a byte range
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs cat --ns logs 2026/01/31.log | grep ERROR
  seekfs cat --ns models model.bin --off 4096 --len 512 | xxd")]
pub(super) struct CatArgs {
    /// The path of the file
    path: String,
    #[command(flatten)]
    view: ViewArgs,
    /// The offset of the first byte
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    off: u64,
    /// The number of bytes [default: up to the end]
    #[arg(long, value_name = "BYTES")]
    len: Option<u64>,
}

pub(super) async fn run(settings: &Settings, args: &CatArgs) -> anyhow::Result<()> {
    let view = args.view.open(settings).await?;
    let end = args.len.map_or(u64::MAX, |len| args.off.saturating_add(len));
    let mut pieces = Box::pin(view.file(&args.path)?.read(args.off..end));
    let mut out = shown(output::open()?);
    while let Some(piece) = pieces.try_next().await? {
        out.write_all(&piece)?;
    }
    Ok(out.flush()?)
}
