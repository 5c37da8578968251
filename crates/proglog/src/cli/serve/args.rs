//! The flags of `proglog serve`, which are also the keys of its configuration file.

use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use lsfs_terminal::size::ByteSize;
use proglog_node::meta::PARTITIONS_MAX;
use proglog_node::node::Defaults;
use serde::Deserialize;

use super::PEER_PORT;
use crate::cli::exit::WrongUsage;
use crate::cli::listeners::ListenerArgs;
use crate::cli::observer_config::Configured;
use crate::cli::oidc::OidcArgs;
use crate::cli::principals::PrincipalArgs;
use crate::cli::security::SecurityArgs;
use crate::cli::store::{StoreArgs, YES};
use crate::cli::{Program, address, config};

/// Start a node (a Kafka broker)
///
/// One port serves Kafka and gRPC clients, HTTP and the web console. A flag overrides its environment variable (PROGLOG_DATA_DIR or
/// LSFS_DATA_DIR, and so on), which overrides the configuration file. The file has the names of the flags, as in `rpc-port = 8500`, and
/// the observers: see `lsfs proglog observer --help`. Ctrl-C and SIGTERM shut the node down gracefully.
#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
#[command(after_long_help = "\
Examples:
  proglog serve
  proglog serve --data-dir /var/lib/proglog --rpc-port 9092
  proglog serve --server-tls-cert-file n.pem --server-tls-key-file n-key.pem
  proglog serve --store s3://logs
  proglog serve --bind-addr 0.0.0.0 --insecure
  proglog serve --start-join-addrs node-1:8401 --bind-addr 10.0.0.2 --insecure")]
pub struct ServeArgs {
    /// A configuration file in TOML [default: LSFS_CONFIG]
    #[arg(long, visible_alias = "config", env = "PROGLOG_CONFIG_FILE", value_name = "FILE")]
    #[serde(skip)]
    config_file: Option<PathBuf>,
    /// The data directory [default: proglog-data, or lsfs-data for `lsfs up`]
    #[arg(long, env = "PROGLOG_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The node name [default: the host name]
    #[arg(long, env = "PROGLOG_NODE_NAME", value_name = "NAME")]
    pub(super) node_name: Option<String>,
    /// The host that all ports bind to, and the port for other nodes [default: 127.0.0.1:8401]
    #[arg(long, env = "PROGLOG_BIND_ADDR", value_name = "HOST[:PORT]")]
    pub(super) bind_addr: Option<String>,
    /// The port for clients [default: 8400]
    #[arg(long, alias = "port", env = "PROGLOG_RPC_PORT", value_name = "PORT")]
    pub(super) rpc_port: Option<u16>,
    /// The advertised address for clients [default: the address that a client connects to]
    #[arg(long, env = "PROGLOG_ADVERTISE_ADDR", value_name = "HOST[:PORT]")]
    pub(super) advertise_addr: Option<String>,
    /// Other names under which browsers may open the console without TLS, as NAME,... Addresses and the node's own names always work
    #[arg(long, env = "PROGLOG_HTTP_HOSTS", value_name = "NAMES", value_delimiter = ',')]
    pub(super) http_hosts: Vec<String>,
    /// Memory for requests and responses in flight. The default is at most an eighth of the memory limit [default: 128MiB]
    #[arg(long, env = "PROGLOG_MEMORY", value_name = "SIZE")]
    pub(super) memory: Option<ByteSize>,
    /// Create topics automatically on first use [default: true]
    #[arg(long, env = "PROGLOG_AUTO_CREATE_TOPICS", value_name = YES, value_parser = BoolishValueParser::new())]
    pub(super) auto_create_topics: Option<bool>,
    /// The default number of partitions, for auto-created topics and Kafka clients that give none. Set the same on all nodes [default:
    /// 1]
    #[arg(long, alias = "num-partitions", env = "PROGLOG_DEFAULT_PARTITIONS", value_name = "N")]
    default_partitions: Option<u32>,
    /// The shortest session timeout that a member of a consumer group may ask for [default: 1]
    #[arg(long, env = "PROGLOG_GROUP_MIN_SESSION_TIMEOUT_MS", value_name = "MS")]
    group_min_session_timeout_ms: Option<u16>,
    /// The session timeout of members with `group.protocol=consumer`. Set the same on all nodes [default: 45000]
    #[arg(long, env = "PROGLOG_GROUP_CONSUMER_SESSION_TIMEOUT_MS", value_name = "MS")]
    group_consumer_session_timeout_ms: Option<u32>,
    /// Allow DeleteRecords on compacted topics [default: false]
    #[arg(long, env = "PROGLOG_TRIM_COMPACTED", value_name = YES, value_parser = BoolishValueParser::new())]
    trim_compacted: Option<bool>,
    /// Allow plaintext on non-loopback addresses [default: false]
    #[arg(long, env = "PROGLOG_INSECURE", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(super) insecure: Option<bool>,
    /// Bootstrap a new cluster that other nodes will join. A node that has data stays in its cluster [default: false]
    #[arg(long, env = "PROGLOG_BOOTSTRAP", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(super) bootstrap: Option<bool>,
    /// Seed nodes to join, as HOST:PORT,... A node that is already a member also uses them to find its peers
    #[arg(long, env = "PROGLOG_START_JOIN_ADDRS", value_name = "ADDRESSES", value_delimiter = ',')]
    pub(super) start_join_addrs: Vec<String>,
    /// The node's rack or zone. Replicas of a partition go to different racks where possible
    #[arg(long, env = "PROGLOG_RACK", value_name = "NAME")]
    pub(super) rack: Option<String>,
    /// Let Kafka consumers with `client.rack` read from an in-sync follower in that rack. Set the same on all nodes [default: false]
    #[arg(long, env = "PROGLOG_FETCH_FROM_FOLLOWER", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    fetch_from_follower: Option<bool>,
    /// Scrub all records once in this many days, to find corruption while other replicas can repair it; 0 for never [default: 7]
    #[arg(long, env = "PROGLOG_SCRUB_DAYS", value_name = "DAYS")]
    pub(super) scrub_days: Option<u32>,
    /// Remove a node that is down for this long, if three others are up; 0 for never. Set the same on all nodes [default: 0]
    #[arg(long, env = "PROGLOG_REMOVE_AFTER_MINUTES", value_name = "MINUTES")]
    pub(super) remove_after_minutes: Option<u32>,
    /// How long replicas wait for their last peer after a reboot, when a node cannot know that its files are current [default: 60]
    #[arg(long, env = "PROGLOG_REPLICA_WAIT_SECONDS", value_name = "SECONDS")]
    pub(super) replica_wait_seconds: Option<u32>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) listeners: ListenerArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) security: SecurityArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) principals: PrincipalArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) oidc: OidcArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) store: StoreArgs,
    #[arg(skip)]
    #[serde(skip)]
    pub(super) observers: Vec<Configured>,
}

impl ServeArgs {
    /// The configuration file, of which other parts of a program may have tables.
    pub fn config_file(&self) -> Option<PathBuf> {
        lsfs_terminal::node::config_file(self.config_file.as_deref())
    }

    /// These settings together with those of the configuration file, and all that the file has.
    ///
    /// # Errors
    /// If that cannot be read, or is wrong.
    pub fn with_file(mut self) -> anyhow::Result<(ServeArgs, toml::Table)> {
        let (file, observers, whole) =
            self.config_file().as_deref().map(config::read::<ServeArgs>).transpose()?.unwrap_or_default();
        self.observers = observers;
        let mut args = self.or(file);
        args.start_join_addrs = address::peers("--start-join-addrs", &args.start_join_addrs, PEER_PORT)?;
        Ok((args, whole))
    }

    /// Where its data is.
    pub fn data_dir(&self, program: Program) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| program.data_dir.into())
    }

    /// Whether new topics are tiered.
    pub fn tiers_new_topics(&self, program: Program) -> bool {
        self.store.tiers_new_topics(program, self.expects_others())
    }

    pub(super) fn expects_others(&self) -> bool {
        self.bind_addr.is_some()
            || self.listeners.advertise_peer_addr.is_some()
            || !self.start_join_addrs.is_empty()
            || self.bootstrap == Some(true)
    }

    pub(super) fn defaults(&self) -> Result<Defaults, WrongUsage> {
        let partitions = self.default_partitions.unwrap_or(Defaults::USUAL.partitions);
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(WrongUsage(format!(
                "--default-partitions {partitions}: expected 1 to {PARTITIONS_MAX}"
            )));
        }
        let session_min_ms =
            self.group_min_session_timeout_ms.map_or(Defaults::USUAL.session_min_ms, |ms| ms.max(1).into());
        let trims_compacted = self.trim_compacted.unwrap_or(Defaults::USUAL.trims_compacted);
        let fetch_from_follower = self.fetch_from_follower.unwrap_or(Defaults::USUAL.fetch_from_follower);
        if fetch_from_follower && self.rack.as_deref().is_none_or(str::is_empty) {
            return Err(WrongUsage("--fetch-from-follower needs the node's rack: set --rack".to_string()));
        }
        let given = self.group_consumer_session_timeout_ms.map(|ms| i32::try_from(ms).unwrap_or(i32::MAX));
        match given.unwrap_or(Defaults::USUAL.consumer_session_ms) {
            consumer_session_ms @ 1000.. => Ok(Defaults {
                partitions,
                session_min_ms,
                consumer_session_ms,
                trims_compacted,
                fetch_from_follower,
            }),
            ms => {
                Err(WrongUsage(format!("--group-consumer-session-timeout-ms {ms}: expected at least 1000")))
            }
        }
    }

    /// These settings, and those of a file where there are none.
    fn or(self, file: ServeArgs) -> ServeArgs {
        ServeArgs {
            config_file: self.config_file,
            data_dir: self.data_dir.or(file.data_dir),
            node_name: self.node_name.or(file.node_name),
            bind_addr: self.bind_addr.or(file.bind_addr),
            rpc_port: self.rpc_port.or(file.rpc_port),
            advertise_addr: self.advertise_addr.or(file.advertise_addr),
            http_hosts: if self.http_hosts.is_empty() { file.http_hosts } else { self.http_hosts },
            memory: self.memory.or(file.memory),
            auto_create_topics: self.auto_create_topics.or(file.auto_create_topics),
            default_partitions: self.default_partitions.or(file.default_partitions),
            group_min_session_timeout_ms: self
                .group_min_session_timeout_ms
                .or(file.group_min_session_timeout_ms),
            group_consumer_session_timeout_ms: self
                .group_consumer_session_timeout_ms
                .or(file.group_consumer_session_timeout_ms),
            trim_compacted: self.trim_compacted.or(file.trim_compacted),
            bootstrap: self.bootstrap.or(file.bootstrap),
            insecure: self.insecure.or(file.insecure),
            start_join_addrs: match self.start_join_addrs.is_empty() {
                true => file.start_join_addrs,
                false => self.start_join_addrs,
            },
            rack: self.rack.or(file.rack),
            fetch_from_follower: self.fetch_from_follower.or(file.fetch_from_follower),
            scrub_days: self.scrub_days.or(file.scrub_days),
            remove_after_minutes: self.remove_after_minutes.or(file.remove_after_minutes),
            replica_wait_seconds: self.replica_wait_seconds.or(file.replica_wait_seconds),
            listeners: self.listeners.or(file.listeners),
            security: self.security.or(file.security),
            principals: self.principals.or(file.principals),
            oidc: self.oidc.or(file.oidc),
            store: self.store.or(file.store),
            observers: self.observers,
        }
    }
}
