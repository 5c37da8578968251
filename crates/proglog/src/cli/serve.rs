//! `proglog serve`: a node that clients can reach.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use anyhow::{Context, anyhow};
use clap::builder::BoolishValueParser;
use futures_util::future::join_all;
use lsfs::Env;
use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use proglog_node::meta::{LEVEL, PARTITIONS_MAX};
use proglog_node::node::{ClusterOptions, Defaults, Node, NodeOptions, is_in_use, is_node, open_node};
use proglog_partition::tier::StoreOptions;
use proglog_replication::cluster::{Contact, Tcp, accept};
use proglog_server::doors::{NetworkOptions, OtherDoors, ServerOptions, Signers, start_server};
use proglog_server::observers::LogEventPublisher;
use proglog_wire::socket;
use proglog_wire::threads::Threads;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::exit::{InUse, WrongUsage};
use super::listeners::{self, BACKLOG, ListenerArgs, reachable_ip};
use super::memory_trim::MemoryTrimmer;
use super::observer_config::Configured;
use super::oidc::OidcArgs;
use super::port_owner::port_owner;
use super::principals::PrincipalArgs;
use super::security::{Secured, SecurityArgs};
use super::store::{StoreArgs, YES};
use super::{Program, address, config, stopped};

/// Where a server with the default settings is reached.
pub(super) const RPC_PORT: u16 = lsfs_terminal::node::PORT;
const PEER_PORT: u16 = 8401;
/// A server says where it can be reached in this file, as long as it runs.
pub(super) const ADDRESS_FILE: &str = "address";

/// With this in its environment, a server stops when the process ends that has started it.
pub(super) const ENDS_WITH_PARENT: &str = "PROGLOG_ENDS_WITH_PARENT";

/// Start a server
///
/// It speaks Kafka's protocol, gRPC and HTTP on one port, where a browser finds its console. A setting comes from the command line, else from the environment
/// (PROGLOG_DATA_DIR or LSFS_DATA_DIR, and so on), else from the configuration file, which has the names of the flags: `rpc-port = 8500`.
/// That file also has the observers: see `proglog observer --help`.
/// Ctrl-C and SIGTERM stop it in good order.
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
    /// Where its data is [default: proglog-data, or lsfs-data for `lsfs up`]
    #[arg(long, env = "PROGLOG_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Its name [default: that of the machine]
    #[arg(long, env = "PROGLOG_NODE_NAME", value_name = "NAME")]
    node_name: Option<String>,
    /// The host on which clients are served, and the port for the other nodes of a cluster [default: 127.0.0.1:8401]
    #[arg(long, env = "PROGLOG_BIND_ADDR", value_name = "HOST[:PORT]")]
    bind_addr: Option<String>,
    /// The port for clients [default: 8400]
    #[arg(long, alias = "port", env = "PROGLOG_RPC_PORT", value_name = "PORT")]
    rpc_port: Option<u16>,
    /// The address that clients are told, if they see another one [default: the one they connect to]
    #[arg(long, env = "PROGLOG_ADVERTISE_ADDR", value_name = "HOST[:PORT]")]
    advertise_addr: Option<String>,
    /// Other names under which browsers may open the console without TLS, as NAME,... Addresses and the node's own names always work
    #[arg(long, env = "PROGLOG_HTTP_HOSTS", value_name = "NAMES", value_delimiter = ',')]
    http_hosts: Vec<String>,
    /// Memory for requests and responses in flight. The default is at most an eighth of the memory limit [default: 128MiB]
    #[arg(long, env = "PROGLOG_MEMORY", value_name = "SIZE")]
    memory: Option<ByteSize>,
    /// Whether topics are made when they are first used [default: true]
    #[arg(long, env = "PROGLOG_AUTO_CREATE_TOPICS", value_name = YES, value_parser = BoolishValueParser::new())]
    auto_create_topics: Option<bool>,
    /// Partitions of a topic that is made on first use, or by a Kafka client that names no number. Set it on all nodes [default: 1]
    #[arg(long, alias = "num-partitions", env = "PROGLOG_DEFAULT_PARTITIONS", value_name = "N")]
    default_partitions: Option<u32>,
    /// The shortest session timeout that a member of a consumer group may ask for [default: 1]
    #[arg(long, env = "PROGLOG_GROUP_MIN_SESSION_TIMEOUT_MS", value_name = "MS")]
    group_min_session_timeout_ms: Option<u16>,
    /// How long a member with `group.protocol=consumer` may be silent. Set it on all nodes [default: 45000]
    #[arg(long, env = "PROGLOG_GROUP_CONSUMER_SESSION_TIMEOUT_MS", value_name = "MS")]
    group_consumer_session_timeout_ms: Option<u32>,
    /// Allow DeleteRecords on compacted topics [default: false]
    #[arg(long, env = "PROGLOG_TRIM_COMPACTED", value_name = YES, value_parser = BoolishValueParser::new())]
    trim_compacted: Option<bool>,
    /// Serve others than this machine without TLS [default: false]
    #[arg(long, env = "PROGLOG_INSECURE", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    insecure: Option<bool>,
    /// Be the first node of a cluster that others will join. A node that has data keeps its cluster [default: false]
    #[arg(long, env = "PROGLOG_BOOTSTRAP", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    bootstrap: Option<bool>,
    /// Join the cluster of these nodes, as HOST:PORT,... A node that is in one looks for the others there, too
    #[arg(long, env = "PROGLOG_START_JOIN_ADDRS", value_name = "ADDRESSES", value_delimiter = ',')]
    start_join_addrs: Vec<String>,
    /// The node's rack or zone. Replicas of a partition go to different racks where possible
    #[arg(long, env = "PROGLOG_RACK", value_name = "NAME")]
    rack: Option<String>,
    /// Read all records once in so many days, to find damage while other nodes have what is lost; 0 for never [default: 7]
    #[arg(long, env = "PROGLOG_SCRUB_DAYS", value_name = "DAYS")]
    scrub_days: Option<u32>,
    /// Remove a node that is down for this long, if three others are up; 0 for never. Set it on all nodes [default: 0]
    #[arg(long, env = "PROGLOG_REMOVE_AFTER_MINUTES", value_name = "MINUTES")]
    remove_after_minutes: Option<u32>,
    /// After its machine has started, a node cannot know that its files are the newest. Its replicas wait this long for the last of the others [default: 60]
    #[arg(long, env = "PROGLOG_REPLICA_WAIT_SECONDS", value_name = "SECONDS")]
    replica_wait_seconds: Option<u32>,
    #[command(flatten)]
    #[serde(flatten)]
    listeners: ListenerArgs,
    #[command(flatten)]
    #[serde(flatten)]
    security: SecurityArgs,
    #[command(flatten)]
    #[serde(flatten)]
    principals: PrincipalArgs,
    #[command(flatten)]
    #[serde(flatten)]
    oidc: OidcArgs,
    #[command(flatten)]
    #[serde(flatten)]
    store: StoreArgs,
    #[arg(skip)]
    #[serde(skip)]
    observers: Vec<Configured>,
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

    fn expects_others(&self) -> bool {
        self.bind_addr.is_some()
            || self.listeners.advertise_peer_addr.is_some()
            || !self.start_join_addrs.is_empty()
            || self.bootstrap == Some(true)
    }

    fn defaults(&self) -> Result<Defaults, WrongUsage> {
        let partitions = self.default_partitions.unwrap_or(Defaults::USUAL.partitions);
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(WrongUsage(format!(
                "--default-partitions {partitions}: expected 1 to {PARTITIONS_MAX}"
            )));
        }
        let session_min_ms =
            self.group_min_session_timeout_ms.map_or(Defaults::USUAL.session_min_ms, |ms| ms.max(1).into());
        let trims_compacted = self.trim_compacted.unwrap_or(Defaults::USUAL.trims_compacted);
        let given = self.group_consumer_session_timeout_ms.map(|ms| i32::try_from(ms).unwrap_or(i32::MAX));
        match given.unwrap_or(Defaults::USUAL.consumer_session_ms) {
            consumer_session_ms @ 1000.. => {
                Ok(Defaults { partitions, session_min_ms, consumer_session_ms, trims_compacted })
            }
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

/// How often a server looks whether it still can do anything.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time for a question to a node that does not serve yet.
const PUT_OFF_TIME: Duration = Duration::from_secs(1);
/// A server that was killed has its port and its directory for a moment longer. One that starts needs a moment to answer.
pub(super) const DYING_TIME: Duration = Duration::from_secs(2);
/// After a crash, the greeting waits this long to say whether all is there. Clients are served meanwhile.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

/// Creates the other services of the client port. It is boxed so that [`run`] is compiled once.
type Services<'a> = Box<dyn FnOnce(&StoreOptions, Signers) -> anyhow::Result<OtherDoors> + 'a>;

/// Runs a server until somebody stops it. The settings are those of [`ServeArgs::with_file`].
pub(super) fn run(program: Program, args: ServeArgs, doors: Services<'_>) -> anyhow::Result<()> {
    let begun = Instant::now();
    if std::env::var_os(ENDS_WITH_PARENT).is_some() {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?;
    }
    let defaults = args.defaults()?;
    if args.bootstrap == Some(true) && !args.start_join_addrs.is_empty() {
        let reason = "--bootstrap begins a cluster, and --start-join-addrs joins one: give only the first node --bootstrap";
        return Err(WrongUsage(reason.to_string()).into());
    }
    let advertises_from_probe = args.listeners.advertise_from_probe == Some(true);
    if advertises_from_probe && (args.advertise_addr.is_some() || !args.start_join_addrs.is_empty()) {
        let reason = "--advertise-from-probe is for a single node without --advertise-addr";
        return Err(WrongUsage(reason.to_string()).into());
    }
    let stop = StopRequest::install_for_server()?;
    raise_open_files_limit();
    lsfs::io::limit_arenas();
    let threads = Threads::start()?;
    let runtime = threads.next().clone();
    let data_dir = args.data_dir(program);
    let mut secured = args.security.read()?;
    let is_insecure = args.insecure == Some(true);
    let named = args.listeners.read(&args.security, &mut secured, is_insecure)?;
    let (principals, oidc) = (args.principals.read()?, args.oidc.open()?);
    let store =
        StoreOptions { tiers_new_topics: args.tiers_new_topics(program), ..args.store.open(&data_dir)? };
    let has_tls = secured.clients.is_some();
    let address = client_address(&args, has_tls)?;
    let mut advertised = args
        .advertise_addr
        .as_deref()
        .map(|text| address::advertised("--advertise-addr", text, address.port()))
        .transpose()?;
    // First the port: its owner is not disturbed, and no data is made in vain.
    let listener = loop {
        if let Some(running) = running_server(&data_dir) {
            if !named.is_empty() {
                tracing::warn!(
                    "the server keeps the listeners that it was started with; stop it first to change them"
                );
            }
            return running.say(program, &data_dir, args.rpc_port, &secured);
        }
        let (is_used, is_early) = (is_in_use(&Env::default(), &data_dir), begun.elapsed() < DYING_TIME);
        match runtime.block_on(TcpListener::bind(address)) {
            Ok(listener) if !is_used || !is_early => break listener,
            Err(_) if is_used && !is_early => {
                let reason = format!(
                    "another process uses {}, and does not serve now: it may be starting",
                    data_dir.display()
                );
                return Err(InUse(reason).into());
            }
            Err(error) if !is_used && (!is_early || !data_dir.join(ADDRESS_FILE).exists()) => {
                return Err(explain_port(program, address, &error));
            }
            _ => std::thread::sleep(Duration::from_millis(5)),
        }
    };
    rustix::net::listen(&listener, BACKLOG)?;
    if let Some((_, port)) = advertised.as_mut().filter(|(_, port)| *port == 0) {
        *port = listener.local_addr()?.port();
    }
    let named = listeners::bind(&runtime, named)?;
    lsfs_terminal::node::refuse_root_in(&data_dir)?;
    let cluster = cluster_options(&runtime, &args, &secured, listener.local_addr()?, advertised.as_ref())?;
    let (nodes_address, expects_others) = (cluster.contact.nodes.clone(), args.expects_others());
    let was_there = is_node(&Env::default(), &data_dir)?;
    super::private_dir::prepare(&data_dir, &store.url)?;
    let was_running = data_dir.join(ADDRESS_FILE).exists();
    let options = NodeOptions {
        env: Env::default(),
        dir: data_dir.clone(),
        name: args.node_name,
        threads: threads.clone(),
        scrub_days: args.scrub_days.unwrap_or(7),
        cluster: Some(cluster),
        store: Some(store.clone()),
    };
    let opening = open_node(options, named.advertised);
    let node = runtime.block_on(async {
        let others = named
            .listeners
            .iter()
            .map(|(socket, it)| put_off(socket, it.tls.is_some() || it.expects_proxy_header));
        let putting_off = join_all(others.chain([put_off(&listener, has_tls)]));
        tokio::select! {
            node = opening => Some(node),
            // It may wait for a cluster to join.
            _asked = stopped(&stop) => None,
            _never = putting_off => None,
        }
    });
    let Some(node) = node.transpose()? else { return Ok(()) };
    node.authorizer().set_principal_options(principals);
    node.admin().set_defaults(defaults);
    if let Some(seconds) = args.replica_wait_seconds {
        node.set_replica_wait(Duration::from_secs(seconds.into()));
    }
    let inode = inode_of(&data_dir);
    if store.is_own {
        // Records leave the node for it, so it must be there after a power failure.
        let made = Env::default().disk.create_dir_all(store.url.as_ref());
        made.with_context(|| format!("could not make {}", store.url))?;
    }
    if let Err(fault) = runtime.block_on(node.wait_until_ready()) {
        // The other topics can be used.
        tracing::error!(%fault, "the default topic cannot be used");
    }
    let usual_bytes = ServerOptions::default().memory_bytes as u64;
    let default_bytes = lsfs_terminal::memory::default_bytes(usual_bytes, lsfs::io::memory_bytes());
    let memory_bytes = args.memory.map_or(default_bytes, |size| size.0) as usize;
    let observers = LogEventPublisher::new(node.clone());
    let options = ServerOptions {
        observers: Some(observers.clone()),
        program: program.name,
        http_hosts: args.http_hosts,
        others: doors(&store, Signers::new(node.clone()))?,
        advertised,
        tls: secured.clients.clone(),
        memory_bytes,
        creates_topics: args.auto_create_topics.unwrap_or(true),
    };
    let network = NetworkOptions {
        listeners: named.listeners,
        allows_plain_passwords: is_insecure,
        advertises_from_probe,
        connections_per_ip_max: args.listeners.max_connections_per_ip,
        oidc,
    };
    secured.follow(&runtime, &node);
    let server = runtime.block_on(start_server(node.clone(), listener, options, network))?;
    args.observers.into_iter().try_for_each(|observer| observer.start(&node, &observers))?;
    let address_file = data_dir.join(ADDRESS_FILE);
    std::fs::write(&address_file, format!("{}\n", server.address()))
        .with_context(|| format!("could not write {}", address_file.display()))?;
    let state = match (was_there, was_running) {
        (false, _) => " (new)".to_string(),
        (true, false) => String::new(),
        (true, true) => {
            let opened = runtime.block_on(async { timeout(RECOVERY_TIME, node.has_lost_nothing()).await });
            let outcome = match opened {
                // Only the others can tell whether they have gone on without something.
                Ok(true) if !node.membership().is_only_one() => {
                    format!("its logs verify; {} ms", begun.elapsed().as_millis())
                }
                Ok(true) => format!("nothing acknowledged was lost; {} ms", begun.elapsed().as_millis()),
                Ok(false) if !node.membership().is_only_one() => {
                    format!("some logs need the other nodes: see {} status", program.as_typed())
                }
                Ok(false) => format!("some records cannot be read: see {} status", program.as_typed()),
                Err(_) => format!("not all is checked yet: see {} status", program.as_typed()),
            };
            format!(" (was not stopped cleanly; {outcome})")
        }
    };
    let nodes = Some(nodes_address.as_str()).filter(|_| expects_others);
    let up = Up {
        program,
        data_dir: &data_dir,
        state,
        address: server.address(),
        listeners: &named.lines,
        nodes,
        has_tls,
        is_here: true,
    };
    output::print(up.to_string().as_bytes())?;
    if has_tls && secured.nodes.is_none() {
        tracing::warn!(
            "the port for nodes, {nodes_address}, has no TLS: whoever reaches it may do all. See --peer-tls-cert-file"
        );
    }
    tracing::info!(address = %server.address(), dir = %data_dir.display(), "the server is up");
    let fault = watch(&node, inode, &stop, memory_bytes as u64)?;
    tracing::info!("the server stops");
    let stopped = runtime.block_on(async {
        observers.stop().await;
        node.hand_over().await;
        server.stop().await;
        node.stop().await
    });
    if node.heals_by_restart() {
        tracing::warn!(
            "the others have gone on without the end of this node's log of topics, so it starts again to copy theirs"
        );
        let again =
            std::process::Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
        tracing::error!(error = %again, "the server could not start again by itself");
    }
    // A stop that left something unwritten is followed by a recovery, as after a kill.
    if let Some(fault) = fault {
        anyhow::bail!(fault);
    }
    stopped?;
    std::fs::remove_file(&address_file)
        .with_context(|| format!("could not remove {}", address_file.display()))?;
    if node.has_left() {
        let (id, dir) = (node.identity().id, data_dir.display());
        let text = format!(
            "node {id} has left the cluster, and stops. It can join again with an empty directory, not with {dir}\n"
        );
        output::print(text.as_bytes())?;
    }
    Ok(())
}

/// Which directory lies at a path now.
fn inode_of(dir: &Path) -> Option<(u64, u64)> {
    dir.metadata().map(|about| (about.dev(), about.ino())).ok()
}

/// Returns when the node should stop, and why if nobody has asked for it. Gives freed memory back to the system meanwhile.
fn watch(
    node: &Node,
    inode: Option<(u64, u64)>,
    stop: &StopRequest,
    memory_bytes: u64,
) -> anyhow::Result<Option<String>> {
    let mut trimmer = MemoryTrimmer::new(Instant::now(), memory_bytes);
    while !node.has_left() && !stop.wait(LOOK_EVERY)? {
        if let Some(fault) = node.fault() {
            return Ok(Some(fault));
        }
        // Its files are found by their paths, so what it wrote from now on would be lost.
        if inode_of(node.dir()) != inode {
            let dir = node.dir().display();
            return Ok(Some(format!(
                "{dir} was moved or removed while the server ran; start it again with the new --data-dir"
            )));
        }
        // On a volume that stays open, folders appear later, too. A failure was logged at the start.
        let _logged = super::private_dir::restrict(node.dir());
        trimmer.trim_if_due();
    }
    Ok(None)
}

/// Tells everybody that the node does not serve yet, until nobody listens to that any more.
async fn put_off(listener: &TcpListener, has_handshake: bool) {
    const NOT_YET: &str = "the node is not ready: it opens its logs, or waits for a cluster to join";
    loop {
        let Ok((mut stream, _)) = listener.accept().await else { continue };
        if has_handshake {
            // Clients try again after a closed connection, and not after a wrong handshake.
            continue;
        }
        tokio::spawn(timeout(PUT_OFF_TIME, async move {
            // An answer before the question would be lost with it.
            let mut asked = [0; 4096];
            let _asked = stream.read(&mut asked).await;
            // Clients of Kafka would take the answer for a length, and those of HTTP/2 for a frame. They come again.
            if !asked[0].is_ascii_alphabetic() || asked.starts_with(b"PRI ") {
                return;
            }
            let head =
                "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close";
            // Clients of the schema registry read the last two fields.
            let body = format!(r#"{{"error":"{NOT_YET}","error_code":503,"message":"{NOT_YET}"}}"#);
            let answer = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _heard = stream.write_all(answer.as_bytes()).await;
        }));
    }
}

/// A partition has some 15 files open, and a connection one. Shells allow 1024 unless a program asks for more.
fn raise_open_files_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// Where a server on this machine is reached that listens there.
pub(super) fn from_here(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => SocketAddr::new(IpAddr::from([127, 0, 0, 1]), address.port()),
        false => address,
    }
}

/// What a server says when it is up.
struct Up<'a> {
    program: Program,
    data_dir: &'a Path,
    state: String,
    address: SocketAddr,
    /// A line for each named listener.
    listeners: &'a [String],
    /// Where other nodes reach it, if somebody has asked for that.
    nodes: Option<&'a str>,
    has_tls: bool,
    /// Whether this process is the server.
    is_here: bool,
}

impl fmt::Display for Up<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Up { program: Program { name, has_files, .. }, data_dir, state, address, .. } = self;
        let command = self.program.as_typed();
        let version = env!("CARGO_PKG_VERSION");
        // A relative path is shown as one, so that it can be copied.
        let dot = if data_dir.components().count() == 1 && data_dir.is_relative() { "./" } else { "" };
        writeln!(f, "{name} {version} is up, its data in {dot}{}{state}\n", data_dir.display())?;
        let address = from_here(*address);
        let (scheme, trust) = if self.has_tls { ("https", " --tls-ca-file CA") } else { ("http", "") };
        writeln!(f, "  console   {scheme}://{address}")?;
        writeln!(
            f,
            "  records   {address}, for any Kafka or gRPC client{}",
            if self.has_tls { ", with TLS" } else { "" }
        )?;
        if *has_files {
            writeln!(f, "  files     {scheme}://{address}/blob, or S3 at the same address")?;
        }
        if !self.has_tls && !self.address.ip().is_loopback() {
            let port = address.port();
            writeln!(f, "            open to all machines that reach port {port} here, without TLS")?;
        }
        for line in self.listeners {
            writeln!(f, "  listener  {line}")?;
        }
        if let Some(nodes) = self.nodes {
            writeln!(f, "  nodes     {nodes}, for other nodes of a cluster")?;
        }
        writeln!(f)?;
        let server = if address == ([127, 0, 0, 1], RPC_PORT).into() {
            String::new()
        } else {
            format!(" --server {address}")
        };
        writeln!(f, "In another terminal:")?;
        writeln!(f, "  echo '{{\"hello\": \"world\"}}' | {command} produce{server}{trust} greetings")?;
        writeln!(f, "  {command} consume{server}{trust} greetings --follow\n")?;
        match self.is_here {
            true => writeln!(f, "Ctrl-C stops it. What was acknowledged stays."),
            false => Ok(()),
        }
    }
}

/// A server that has the directory already.
struct Running {
    address: SocketAddr,
    has_tls: bool,
}

/// Where the last server in a directory has said that it is.
pub(super) fn address_in(dir: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(dir.join(ADDRESS_FILE)).ok()?.trim().parse().ok()
}

/// The server that uses a directory, if there is one.
fn running_server(data_dir: &Path) -> Option<Running> {
    let address = address_in(data_dir)?;
    if !is_in_use(&Env::default(), data_dir) {
        return None;
    }
    let mut stream = std::net::TcpStream::connect_timeout(&from_here(address), DYING_TIME).ok()?;
    stream.set_read_timeout(Some(DYING_TIME)).ok()?;
    io::Write::write_all(&mut stream, b"GET /healthz HTTP/1.0\r\n\r\n").ok()?;
    // With TLS or rules, the answer is a refusal, and the connection may end rudely after it. 503 is that of a server that starts.
    let mut answer = Vec::new();
    let _ended = io::Read::read_to_end(&mut io::Read::take(stream, 1024), &mut answer);
    let answer = String::from_utf8_lossy(&answer);
    // Nodes below level 10 do not send the header.
    let has_tls =
        answer.lines().any(|line| line == "Proglog-Error: tls-required") || answer.contains("only TLS");
    (answer.split(' ').nth(1)? != "503").then_some(Running { address, has_tls })
}

impl Running {
    /// Says where the server is. A wish for another port, or for TLS, is not met then.
    fn say(
        self,
        program: Program,
        data_dir: &Path,
        rpc_port: Option<u16>,
        wanted: &Secured,
    ) -> anyhow::Result<()> {
        let Running { address, has_tls } = self;
        if rpc_port.is_some_and(|port| port != 0 && port != address.port())
            || wanted.clients.is_some() && !has_tls
        {
            let dir = data_dir.display();
            let reason = format!(
                "a server on {address} uses {dir} already; stop it first, or choose another directory"
            );
            return Err(InUse(reason).into());
        }
        if wanted.policy.is_some() {
            tracing::warn!(
                "the server keeps the rules that it was started with; stop it first to give it others"
            );
        }
        let state = " (it was already)".to_string();
        output::print(
            Up { program, data_dir, state, address, listeners: &[], nodes: None, has_tls, is_here: false }
                .to_string()
                .as_bytes(),
        )
    }
}

/// Where other nodes reach this one.
fn bind_address(args: &ServeArgs) -> anyhow::Result<SocketAddr> {
    Ok(address::bind("--bind-addr", args.bind_addr.as_deref().unwrap_or("127.0.0.1:8401"), PEER_PORT)?)
}

/// How the node takes part in a cluster, with the port for other nodes open.
fn cluster_options(
    runtime: &Handle,
    args: &ServeArgs,
    secured: &Secured,
    clients: SocketAddr,
    advertised: Option<&(String, u16)>,
) -> anyhow::Result<ClusterOptions> {
    let mut wanted = bind_address(args)?;
    let host = match advertised {
        Some((host, _)) => host.clone(),
        None => reachable_ip(wanted.ip()).to_string(),
    };
    let peer_addr = args.listeners.advertise_peer_addr.as_deref();
    // Whoever reaches this port can join, and needs no rule.
    let stays_here = !wanted.ip().is_loopback() && secured.nodes.is_none() && args.insecure != Some(true);
    if stays_here && (peer_addr.is_some() || !args.start_join_addrs.is_empty()) {
        let reason = "nodes on several machines need --peer-tls-cert-file, --peer-tls-key-file and --peer-tls-ca-file, or --insecure";
        return Err(WrongUsage(reason.to_string()).into());
    }
    if stays_here {
        wanted.set_ip([127, 0, 0, 1].into());
    }
    let bound = match runtime.block_on(TcpListener::bind(wanted)) {
        // Nobody asked for this port. The others are told which one it is.
        Err(error)
            if error.kind() == io::ErrorKind::AddrInUse
                && args.bind_addr.is_none()
                && peer_addr.is_none() =>
        {
            runtime.block_on(TcpListener::bind(SocketAddr::new(wanted.ip(), 0)))
        }
        bound => bound,
    };
    let listener = bound.map_err(|error| anyhow!("could not listen for other nodes on {wanted}: {error}"))?;
    let bound = listener.local_addr()?;
    let (peer_host, peer_port) = match peer_addr {
        Some(text) => address::advertised("--advertise-peer-addr", text, bound.port())?,
        None => (host.clone(), bound.port()),
    };
    secured.nodes.iter().try_for_each(|tls| tls.expect_host(&peer_host))?;
    let clients = advertised.map_or(clients.port(), |(_, port)| *port);
    let _runtime = runtime.enter();
    Ok(ClusterOptions {
        net: Arc::new(Tcp(secured.nodes.clone())),
        accepted: accept(listener, secured.nodes.clone()),
        contact: Contact {
            nodes: if stays_here { bound.to_string() } else { socket::address(&peer_host, peer_port) },
            clients: socket::address(&host, clients),
            rack: args.rack.clone().unwrap_or_default(),
            level: LEVEL,
            since_ms: 0,
        },
        join: args.start_join_addrs.clone(),
        may_be_missed: args.expects_others(),
        remove_after: args
            .remove_after_minutes
            .filter(|minutes| *minutes > 0)
            .map(|minutes| Duration::from_secs(60) * minutes),
    })
}

/// Where clients are served: the host of the bind address, and the port for clients.
fn client_address(args: &ServeArgs, has_tls: bool) -> anyhow::Result<SocketAddr> {
    let host = bind_address(args)?.ip();
    if !host.is_loopback() && !has_tls && args.insecure != Some(true) {
        let reason = format!(
            "{host} can be reached by other machines, and this server has no TLS: everybody there could read and write. \
             Add --server-tls-cert-file and --server-tls-key-file (`proglog cert` makes them), or --insecure if that is meant"
        );
        return Err(WrongUsage(reason).into());
    }
    Ok(SocketAddr::new(host, args.rpc_port.unwrap_or(RPC_PORT)))
}

/// Says who has the port, and a way out.
fn explain_port(program: Program, address: SocketAddr, error: &io::Error) -> anyhow::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return anyhow!("could not listen on {address}: {error}");
    }
    let port = address.port();
    let owner = port_owner(port).map(|(name, id)| format!(" by {name} (process {id})")).unwrap_or_default();
    let other = port.checked_add(100).unwrap_or(RPC_PORT);
    let Program { name, start, .. } = program;
    anyhow!("port {port} is taken{owner}. Choose another: {name} {start} --rpc-port {other}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_starts_speaks_http_only_to_clients_of_http() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { put_off(&listener, false).await });
        for (question, expected) in
            [("GET / HTTP/1.1\r\n\r\n", "HTTP"), ("\0\0\0\x0a\0\x12", ""), ("PRI * HTTP/2.0", "")]
        {
            let (mut stream, mut answer) =
                (tokio::net::TcpStream::connect(address).await.unwrap(), String::new());
            stream.write_all(question.as_bytes()).await.unwrap();
            stream.read_to_string(&mut answer).await.unwrap();
            assert_eq!(answer.get(..4).unwrap_or(&answer), expected);
            if expected == "HTTP" {
                let body = answer.split_once("\r\n\r\n").unwrap().1;
                let body: serde_json::Value = serde_json::from_str(body).unwrap();
                assert!(body["error"].as_str().unwrap().contains("not ready"));
                assert_eq!((body["error_code"].as_u64(), &body["message"]), (Some(503), &body["error"]));
            }
        }
    }
}
