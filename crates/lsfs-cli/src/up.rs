//! `lsfs up`: a node of `proglog`, with files and keys on its port.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use lsfs_tools::kinds::NODE;
use lsfs_tools::place;
use proglog::cli::{Program, ServeArgs, serve_as};
use toml::Table;

use crate::exit::WrongUsage;
use crate::{exit, files, keys};

/// What the subcommands of `proglog` call this program.
pub(crate) const LSFS: Program =
    Program { name: "lsfs", start: "up", data_dir: "lsfs-data", has_files: true };

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) serve: ServeArgs,
    /// Key-value stores that the console shows to admins, as NAME=DIR,... In the configuration file they are the table `keys`
    #[arg(long, env = "LSFS_KEYS", value_name = "STORES", value_delimiter = ',', value_parser = named_store)]
    #[arg(help_heading = None)]
    pub(crate) keys: Vec<(String, PathBuf)>,
}

fn named_store(text: &str) -> Result<(String, PathBuf), &'static str> {
    let named = text.split_once('=').filter(|(name, dir)| !name.is_empty() && !dir.is_empty());
    named.map(|(name, dir)| (name.to_string(), dir.into())).ok_or("expected NAME=DIR")
}

impl UpArgs {
    /// The stores of the flag, else those of the configuration file.
    pub(crate) fn stores(&self, file: &Table) -> anyhow::Result<BTreeMap<String, PathBuf>> {
        match self.serve.config_file().zip(file.get("keys")).filter(|_| self.keys.is_empty()) {
            Some((path, keys)) => keys.clone().try_into().map_err(|error: toml::de::Error| {
                WrongUsage(format!("{}: {}", path.display(), error.message())).into()
            }),
            None => Ok(self.keys.iter().cloned().collect()),
        }
    }
}

pub(crate) fn run(args: UpArgs) -> ExitCode {
    let (serve, file) = match args.serve.clone().with_file() {
        Ok(read) => read,
        refused => return proglog::cli::report(LSFS, refused.map(drop)),
    };
    let stores = match place::refuse_other(&serve.data_dir(LSFS), &NODE).and_then(|()| args.stores(&file)) {
        Ok(stores) => stores,
        Err(error) => return exit::report(Err(error)),
    };
    serve_as(LSFS, serve, |store, signers| {
        let mut doors = files::doors(store, signers.clone())?;
        if !stores.is_empty() {
            doors.routes = doors.routes.merge(keys::router(stores, signers));
            doors.parts.push("keys");
        }
        Ok(doors)
    })
}
