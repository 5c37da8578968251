//! `lsfs up`: a node of `proglog`, with files and keys on its port.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use proglog::cli::{Program, ServeArgs, serve_as};

use crate::exit::WrongUsage;
use crate::{exit, files, keys};

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    serve: ServeArgs,
    /// Stores of `kvs` that the console shows to admins, as NAME=DIR,... In the configuration file they are the table `keys`
    #[arg(long, env = "LSFS_KEYS", value_name = "STORES", value_delimiter = ',', value_parser = named_store)]
    keys: Vec<(String, PathBuf)>,
}

fn named_store(text: &str) -> Result<(String, PathBuf), &'static str> {
    let named = text.split_once('=').filter(|(name, dir)| !name.is_empty() && !dir.is_empty());
    named.map(|(name, dir)| (name.to_string(), dir.into())).ok_or("expected NAME=DIR")
}

#[derive(serde::Deserialize)]
struct File {
    #[serde(default)]
    keys: BTreeMap<String, PathBuf>,
}

fn stores_in(path: &Path) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))?;
    let file = toml::from_str::<File>(&text)
        .map_err(|error| WrongUsage(format!("{}: {}", path.display(), error.to_string().trim_end())))?;
    Ok(file.keys)
}

pub(crate) fn run(program: Program, UpArgs { serve, keys }: UpArgs) -> ExitCode {
    let stores = match serve.config_file().filter(|_| keys.is_empty()).map(stores_in) {
        Some(Ok(stores)) => stores,
        Some(Err(error)) => return exit::report(Err(error)),
        None => keys.into_iter().collect(),
    };
    serve_as(program, serve, |store, signers| {
        let mut doors = files::doors(store, signers.clone())?;
        if !stores.is_empty() {
            doors.routes = doors.routes.merge(keys::router(stores, signers));
            doors.parts.push("keys");
        }
        Ok(doors)
    })
}
