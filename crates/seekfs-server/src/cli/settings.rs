//! The configuration on the command line: each key is a flag of every command, and an environment variable.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use lsfs_terminal::node::{address, config_file};
use lsfs_terminal::text::{FILE_MAX, read_file};
use seekfs::store::{ObjectStore, S3Options};
use seekfs::{Namespace, Options, SeekFs};

use super::exit::WrongUsage;
use super::node;
use crate::config::{Config, Engine, KEYS, is_secret, variable};

/// What was said on the command line and in the environment.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    file: Option<PathBuf>,
    /// The node whose store is used if none is named.
    server: String,
    store: Option<String>,
    keys: Vec<(&'static str, String)>,
}

fn flag(key: &str) -> String {
    key.replace(['.', '_'], "-")
}

impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .visible_alias("config-file")
            .env("SEEKFS_CONFIG")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("A configuration file in TOML, with the sections [cache], [s3], [api] and [[mount]] [default: LSFS_CONFIG]");
        let server = Arg::new("server")
            .long("server")
            .env("PROGLOG_SERVER")
            .value_name("HOST:PORT")
            .help("The node on this machine whose object store is used, if none is named [default: the node of the configuration file, else 127.0.0.1:8400]");
        let store = Arg::new("store")
            .long("store")
            .env("SEEKFS_STORE")
            .value_name("URL")
            .help("The object store, as a node names it: a directory, s3://BUCKET/PREFIX or http://HOST:PORT/BUCKET/PREFIX");
        // The names live as long as the program.
        let leak = |text: String| -> &'static str { text.leak() };
        let keys = KEYS.map(|(key, help)| {
            Arg::new(key)
                .long(leak(flag(key)))
                .env(leak(variable(key)))
                .value_name("VALUE")
                .help(help)
                .hide_env_values(is_secret(key))
                .hide_short_help(true)
        });
        let all = [file, server, store].into_iter().chain(keys);
        command.args(all.map(|arg| arg.global(true).help_heading("Configuration")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Settings::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Settings, clap::Error> {
        let given = |(key, _)| matches.get_one::<String>(key).map(|value| (key, value.clone()));
        let file = config_file(matches.get_one::<PathBuf>("config").map(PathBuf::as_path));
        let server = matches.get_one::<String>("server").cloned().unwrap_or_else(|| address(file.as_deref()));
        let mut store = matches.get_one::<String>("store").filter(|store| !store.is_empty()).cloned();
        // A flag counts before a variable.
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let is_server = matches.get_one::<String>("s3.endpoint").is_some_and(|url| url.starts_with("http"));
        store.take_if(|store| {
            !is_flag("store")
                && (is_flag("s3.bucket")
                    || is_flag("s3.endpoint") && !(is_server && store.starts_with("s3://")))
        });
        Ok(Settings { file, server, store, keys: KEYS.into_iter().filter_map(given).collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Settings::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Settings {
    /// Hides the settings that only servers need.
    pub(super) fn hide_most(arg: Arg) -> Arg {
        let is_setting = KEYS.iter().any(|(key, _)| arg.get_id() == key);
        let is_usual = ["s3.endpoint", "s3.bucket"].iter().any(|key| arg.get_id() == key);
        if is_setting && !is_usual { arg.hide(true) } else { arg }
    }

    /// The configuration that counts.
    pub(super) fn config(&self) -> anyhow::Result<Config> {
        self.config_for(self.store.as_deref())
    }

    /// The same, with the store of the node on this machine if none is named.
    pub(super) async fn with_store(&self) -> anyhow::Result<Config> {
        match self.config()? {
            config if config.engine().is_some() => Ok(config),
            _ => self.config_for(Some(&node::objects(&self.server).await?)),
        }
    }

    /// The same with another store in place of `--store`.
    pub(super) fn config_for(&self, store: Option<&str>) -> anyhow::Result<Config> {
        let text = match &self.file {
            Some(path) => read_file(path, FILE_MAX)?,
            None => String::new(),
        };
        let mut config = Config::read(&text, &self.keys).map_err(|fault| {
            let place = self.file.as_ref().map(|path| format!("{}: ", path.display()));
            WrongUsage(format!("{}{fault}", place.unwrap_or_default()))
        })?;
        let wants_crt = config.s3.engine == Some(Engine::Crt);
        store.map(|store| config.name_store(store)).transpose()?;
        if let Some(reason) = config.why_crt_is_unused().filter(|_| wants_crt) {
            // A command reads its configuration several times.
            static WARNED: std::sync::Once = std::sync::Once::new();
            WARNED.call_once(|| tracing::warn!("s3.engine = \"crt\" cannot be used: {reason}"));
        }
        if config.is_remote() && config.s3.endpoint.is_none() {
            config.s3.endpoint = S3Options::from_env().endpoint;
            // It must not pass for a directory.
            config.s3.engine.get_or_insert(Engine::Sdk);
        }
        Ok(config)
    }

    /// The directory that the store is, if it is one: also that of the node on this machine.
    pub(super) async fn directory(&self) -> anyhow::Result<Option<PathBuf>> {
        Ok(self.with_store().await?.store_directory().map(PathBuf::from))
    }

    /// Where the store is, for people.
    pub(super) async fn place(&self) -> anyhow::Result<String> {
        let config = self.with_store().await?;
        Ok(match &config.s3.endpoint {
            Some(url) if config.s3_store().is_none() => url.clone(),
            Some(url) => format!("the bucket {} at {url}", config.bucket()),
            None => format!("the bucket {}", config.bucket()),
        })
    }

    /// How mounted and adopted buckets are reached. `--s3-endpoint` names their server, also if `--store` is a directory.
    pub(super) async fn other_buckets(&self, repeats: bool) -> anyhow::Result<S3Options> {
        let config = self.with_store().await?;
        Ok(if config.s3_store().is_some() { config } else { self.config_for(None)? }.other_buckets(repeats))
    }

    /// The store that is configured, or else that of the node on this machine.
    pub(super) async fn store(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        self.open_store(true).await
    }

    /// The same for a cache, which repeats requests itself.
    pub(super) async fn store_for_cache(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        self.open_store(false).await
    }

    async fn open_store(&self, repeats: bool) -> anyhow::Result<Arc<dyn ObjectStore>> {
        self.with_store().await?.open_store(repeats)?.context("no store is named")
    }

    /// A namespace there.
    pub(super) async fn namespace(&self, name: &str) -> anyhow::Result<Namespace> {
        Ok(Namespace::new(self.store().await?, name)?.with_buckets(&self.other_buckets(true).await?))
    }

    /// The same for a command that changes it. That of a cluster is refused: it has the only copy of old records.
    pub(super) async fn namespace_to_change(&self, name: &str) -> anyhow::Result<Namespace> {
        let namespace = self.namespace(name).await?;
        if namespace.is_of_cluster().await? {
            return Err(WrongUsage(format!(
                "the namespace {name} holds the tiered records of a cluster, and only its nodes may change it; choose another --ns. If that \
                 cluster is gone for good, `lsfs seekfs delete --of-cluster` removes them"
            ))
            .into());
        }
        Ok(namespace)
    }

    /// Reads from the store, and keeps nothing on a disk: a server may have the cache.
    pub(super) async fn reader(&self) -> anyhow::Result<SeekFs> {
        const MEMORY_BYTES: u64 = 256 << 20;

        let store = self.store().await?;
        let memory_bytes = MEMORY_BYTES.min(crate::config::default_memory_bytes());
        let options = Options { memory_bytes, disk: None, ..self.config()?.options() };
        Ok(SeekFs::new(store, &options).with_buckets(&self.other_buckets(true).await?))
    }
}
