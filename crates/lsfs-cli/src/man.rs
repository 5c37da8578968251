//! `lsfs man`: the texts of `--help` as man pages.

use std::path::PathBuf;

use anyhow::Context;

use crate::products::{PRODUCTS, Product};

/// Write man pages for all commands
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// The output directory; created if missing
    dir: PathBuf,
}

pub(crate) fn run(ManArgs { dir }: &ManArgs, lsfs: clap::Command) -> anyhow::Result<()> {
    // Products have pages under their own names.
    let lsfs = lsfs.mut_subcommands(|command| {
        let is_product = Product::named(command.get_name()).is_some();
        command.hide(is_product)
    });
    let write = || {
        std::fs::create_dir_all(dir)?;
        let mut all = PRODUCTS.iter().map(|product| (product.command)()).chain([lsfs]);
        all.try_for_each(|command| clap_mangen::generate_to(command, dir))
    };
    write().with_context(|| format!("could not write man pages to {}", dir.display()))
}
