//! `proglog serve`: a node that clients can reach.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use clap::builder::BoolishValueParser;
use lsfs::Env;
use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::exit::{InUse, WrongUsage};
use super::port_owner::port_owner;
use super::security::{Secured, SecurityArgs};
use super::store::StoreArgs;
use super::{Program, ServerArg, config, http, stopped};
use crate::api::Cluster;
use crate::cluster::{Contact, Tcp, accept};
use crate::doors::{OtherDoors, Server, ServerOptions, Signers};
use crate::meta::LEVEL;
use crate::node::{ClusterOptions, Node, NodeError, NodeOptions, files_of, is_node};
use crate::observers::LogEventPublisher;
use crate::threads::Threads;
use crate::tier::StoreOptions;

/// Where a server with the default settings is reached.
pub(super) const RPC_PORT: u16 = 8400;
const BIND_ADDR: &str = "127.0.0.1:8401";
/// A server says where it can be reached in this file, as long as it runs.
pub(super) const ADDRESS_FILE: &str = "address";

/// With this in its environment, a server stops when the process ends that has started it.
pub(super) const ENDS_WITH_PARENT: &str = "PROGLOG_ENDS_WITH_PARENT";

/// What a flag that can be turned off takes.
const YES: &str = "true|false";

/// Start a server
///
/// It speaks Kafka's protocol, gRPC and HTTP on one port, where a browser finds its console. A setting comes from the command line, else from the environment
/// (PROGLOG_DATA_DIR and so on), else from the configuration file, which has the names of the flags: `rpc-port = 8500`.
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
    /// A configuration file in TOML
    #[arg(long, alias = "config", env = "PROGLOG_CONFIG_FILE", value_name = "FILE")]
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
    /// Memory for requests and answers on their way [default: 128MiB]
    #[arg(long, env = "PROGLOG_MEMORY", value_name = "SIZE")]
    memory: Option<ByteSize>,
    /// Whether topics are made when they are first used [default: true]
    #[arg(long, env = "PROGLOG_AUTO_CREATE_TOPICS", value_name = YES, value_parser = BoolishValueParser::new())]
    auto_create_topics: Option<bool>,
    /// Serve others than this machine without TLS
    #[arg(long, env = "PROGLOG_INSECURE", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    insecure: Option<bool>,
    /// Join the cluster of these nodes, as HOST:PORT,... A node that is in one looks for the others there, too
    #[arg(long, env = "PROGLOG_START_JOIN_ADDRS", value_name = "ADDRESSES", value_delimiter = ',')]
    start_join_addrs: Vec<String>,
    /// Where it stands, such as a room or a zone. Copies of a partition lie in different ones, if they can
    #[arg(long, env = "PROGLOG_RACK", value_name = "NAME")]
    rack: Option<String>,
    /// Read all records once in so many days, to find damage while other nodes have what is lost; 0 for never [default: 7]
    #[arg(long, env = "PROGLOG_SCRUB_DAYS", value_name = "DAYS")]
    scrub_days: Option<u32>,
    /// Remove a node that is away for this long, if three others are there; 0 for never. Set it on all nodes [default: 0]
    #[arg(long, env = "PROGLOG_REMOVE_AFTER_MINUTES", value_name = "MINUTES")]
    remove_after_minutes: Option<u32>,
    #[command(flatten)]
    #[serde(flatten)]
    security: SecurityArgs,
    #[command(flatten)]
    #[serde(flatten)]
    store: StoreArgs,
}

impl ServeArgs {
    /// The configuration file, of which other parts of a program may have tables.
    pub fn config_file(&self) -> Option<&Path> {
        self.config_file.as_deref()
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
            insecure: self.insecure.or(file.insecure),
            start_join_addrs: match self.start_join_addrs.is_empty() {
                true => file.start_join_addrs,
                false => self.start_join_addrs,
            },
            rack: self.rack.or(file.rack),
            scrub_days: self.scrub_days.or(file.scrub_days),
            remove_after_minutes: self.remove_after_minutes.or(file.remove_after_minutes),
            security: self.security.or(file.security),
            store: self.store.or(file.store),
        }
    }
}

/// How often a server looks whether it still can do anything.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time for a question to a node that does not serve yet.
const PUT_OFF_TIME: Duration = Duration::from_secs(1);
/// Connections that the system keeps until the server takes them. With the usual 128, a crowd has to try again after seconds.
const BACKLOG: i32 = 4096;
/// How often freed memory goes back to the system. What is needed again is slower at first.
const TIDY_EVERY: Duration = Duration::from_secs(30);

/// Runs a server until somebody stops it.
pub(super) fn run(
    program: Program,
    args: ServeArgs,
    doors: impl FnOnce(&StoreOptions, Signers) -> anyhow::Result<OtherDoors>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let (file, configured) = args.config_file.as_deref().map(config::read).transpose()?.unwrap_or_default();
    let args = args.or(file);
    if std::env::var_os(ENDS_WITH_PARENT).is_some() {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?;
    }
    let stop = StopRequest::install()?;
    raise_open_files_limit();
    let threads = Threads::start()?;
    let runtime = threads.next().clone();
    let data_dir = args.data_dir.clone().unwrap_or_else(|| program.data_dir.into());
    let secured = args.security.read()?;
    let store = args.store.open(&data_dir)?;
    let has_tls = secured.clients.is_some();
    let address = client_address(&args, has_tls)?;
    let advertised =
        args.advertise_addr.as_deref().map(|text| host_and_port(text, address.port())).transpose()?;
    // First the port: its owner is not disturbed, and no data is made in vain.
    let listener = match runtime.block_on(TcpListener::bind(address)) {
        Ok(listener) => listener,
        Err(error) => {
            return match running_server(&runtime, &data_dir) {
                Some(running) => running.say(program, &data_dir, args.rpc_port),
                None => Err(explain_port(program, address, &error)),
            };
        }
    };
    rustix::net::listen(&listener, BACKLOG)?;
    let cluster = cluster_options(&runtime, &args, &secured, listener.local_addr()?, advertised.as_ref())?;
    let nodes_address = cluster.contact.nodes.clone();
    let was_there = is_node(&Env::default(), &data_dir)?;
    let is_new_dir = !data_dir.exists();
    let was_running = data_dir.join(ADDRESS_FILE).exists();
    let opening = Node::open(NodeOptions {
        env: Env::default(),
        dir: data_dir.clone(),
        name: args.node_name,
        threads: threads.clone(),
        scrub_days: args.scrub_days.unwrap_or(7),
        cluster: Some(cluster),
        store: Some(store.clone()),
    });
    let node = runtime.block_on(async {
        tokio::select! {
            node = opening => Some(node),
            // It may wait for a cluster to join.
            _asked = stopped(&stop) => None,
            () = put_off(&listener, has_tls) => None,
        }
    });
    let Some(node) = node else { return Ok(()) };
    let node = match node {
        Ok(node) => node,
        Err(error) if is_locked(&error) => {
            return match running_server(&runtime, &data_dir) {
                Some(running) => running.say(program, &data_dir, args.rpc_port),
                None => Err(error.into()),
            };
        }
        Err(error) => return Err(error.into()),
    };
    if is_new_dir {
        close_to_others(&data_dir)?;
    }
    if store.is_own {
        // Records leave the node for it, so it must be there after a power failure.
        let made = Env::default().disk.create_dir_all(store.url.as_ref());
        made.with_context(|| format!("could not make {}", store.url))?;
    }
    if let Err(fault) = runtime.block_on(node.wait_until_ready()) {
        // The other topics can be used.
        tracing::error!(%fault, "the default topic cannot be used");
    }
    let memory_bytes = args.memory.map_or(ServerOptions::default().memory_bytes, |size| size.0 as usize);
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
    secured.follow(&runtime, &node);
    let server = runtime.block_on(Server::start(node.clone(), listener, options))?;
    configured.into_iter().try_for_each(|observer| observer.start(&node, &observers))?;
    let address_file = data_dir.join(ADDRESS_FILE);
    std::fs::write(&address_file, format!("{}\n", server.address()))
        .with_context(|| format!("could not write {}", address_file.display()))?;
    let state = match (was_there, was_running) {
        (false, _) => " (new)".to_string(),
        (true, false) => String::new(),
        (true, true) => {
            format!(" (was not stopped cleanly; recovered in {} ms)", begun.elapsed().as_millis())
        }
    };
    let is_asked = args.bind_addr.is_some() || !args.start_join_addrs.is_empty();
    let nodes = Some(nodes_address.as_str()).filter(|_| is_asked);
    let up =
        Up { program, data_dir: &data_dir, state, address: server.address(), nodes, has_tls, is_here: true };
    output::print(up.to_string().as_bytes())?;
    if has_tls && secured.nodes.is_none() {
        tracing::warn!(
            "the port for nodes, {nodes_address}, has no TLS: whoever reaches it may do all. See --peer-tls-cert-file"
        );
    }
    tracing::info!(address = %server.address(), dir = %data_dir.display(), "the server is up");
    let fault = watch(&node, &stop, memory_bytes as u64)?;
    tracing::info!("the server stops");
    let stopped = runtime.block_on(async {
        observers.stop().await;
        node.hand_over().await;
        server.stop().await;
        node.stop().await
    });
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

/// Who can read the directory of a node needs no rule, and has the S3 secrets of all users.
pub(super) fn close_to_others(dir: &Path) -> anyhow::Result<()> {
    let closed = std::fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o700));
    closed.with_context(|| format!("could not close {} to other users", dir.display()))
}

/// Returns when the node should stop, and why if nobody has asked for it. Gives freed memory back to the system meanwhile.
fn watch(node: &Node, stop: &StopRequest, memory_bytes: u64) -> anyhow::Result<Option<String>> {
    let (mut tidied_at, mut least_bytes) = (Instant::now(), 0);
    while !node.has_left() && !stop.wait(LOOK_EVERY)? {
        if let Some(fault) = node.fault() {
            return Ok(Some(fault));
        }
        // Readers of large batches leave holes, and much grows within seconds.
        let has_grown = lsfs::io::resident_bytes().is_some_and(|bytes| bytes > least_bytes + memory_bytes);
        if tidied_at.elapsed() > TIDY_EVERY || has_grown {
            lsfs::io::return_freed_memory();
            least_bytes = lsfs::io::resident_bytes().unwrap_or(0);
            tidied_at = Instant::now();
        }
    }
    Ok(None)
}

/// Tells everybody that the node does not serve yet, until nobody listens to that any more.
async fn put_off(listener: &TcpListener, has_tls: bool) {
    const NOT_YET: &str =
        "{\"error\":\"the node is not ready: it opens its logs, or waits for a cluster to join\"}";
    loop {
        let Ok((mut stream, _)) = listener.accept().await else { continue };
        if has_tls {
            // Clients try again after a closed connection, and not after a wrong handshake.
            continue;
        }
        tokio::spawn(timeout(PUT_OFF_TIME, async move {
            // An answer before the question would be lost with it.
            let _asked = stream.read(&mut [0; 4096]).await;
            let head =
                "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close";
            let answer = format!("{head}\r\nContent-Length: {}\r\n\r\n{NOT_YET}", NOT_YET.len());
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

fn is_locked(error: &NodeError) -> bool {
    matches!(error, NodeError::Engine(lsfs::Error::Locked { .. }))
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
    /// Where other nodes reach it, if somebody has asked for that.
    nodes: Option<&'a str>,
    has_tls: bool,
    /// Whether this process is the server.
    is_here: bool,
}

impl fmt::Display for Up<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Up { program: Program { name, .. }, data_dir, state, address, .. } = self;
        // As it was started, so that the commands below can be copied.
        let command = std::env::args().next().filter(|command| command.contains('/'));
        let command = command.as_deref().unwrap_or(name);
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
        if !self.has_tls && !self.address.ip().is_loopback() {
            let port = address.port();
            writeln!(f, "            open to all machines that reach port {port} here, without TLS")?;
        }
        if let Some(nodes) = self.nodes {
            writeln!(f, "  nodes     {nodes}, for other nodes of a cluster")?;
        }
        writeln!(f)?;
        let server = if address.port() == RPC_PORT { String::new() } else { format!(" --server {address}") };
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
}

/// Asks the server that uses a directory, if there is one.
fn running_server(runtime: &Handle, data_dir: &Path) -> Option<Running> {
    let address: SocketAddr =
        std::fs::read_to_string(data_dir.join(ADDRESS_FILE)).ok()?.trim().parse().ok()?;
    let reached = ServerArg::plain(from_here(address));
    let cluster = runtime.block_on(http::get::<Cluster>(&reached, "/v1/cluster")).ok()?;
    let identity = files_of(&Env::default(), data_dir).ok()?.identity?;
    (cluster.cluster_id == identity.cluster_id).then_some(Running { address })
}

impl Running {
    /// Says where the server is. A wish for another port is not met then.
    fn say(self, program: Program, data_dir: &Path, rpc_port: Option<u16>) -> anyhow::Result<()> {
        let address = self.address;
        if rpc_port.is_some_and(|port| port != 0 && port != address.port()) {
            let dir = data_dir.display();
            let reason = format!(
                "a server on {address} uses {dir} already; stop it first, or choose another directory"
            );
            return Err(InUse(reason).into());
        }
        let state = " (it was already)".to_string();
        output::print(
            Up { program, data_dir, state, address, nodes: None, has_tls: false, is_here: false }
                .to_string()
                .as_bytes(),
        )
    }
}

/// Where other nodes reach this one.
fn bind_address(args: &ServeArgs) -> anyhow::Result<SocketAddr> {
    let bind = args.bind_addr.as_deref().unwrap_or(BIND_ADDR);
    // The port may be left out.
    let with_port = if bind.contains(':') { bind.to_string() } else { format!("{bind}:8401") };
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(&with_port);
    let resolved = resolved.map_err(|error| WrongUsage(format!("--bind-addr {bind}: {error}")))?.next();
    Ok(resolved.ok_or_else(|| WrongUsage(format!("--bind-addr {bind}: no such host")))?)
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
        None if wanted.ip().is_unspecified() => own_address(wanted.ip()).to_string(),
        None => wanted.ip().to_string(),
    };
    secured.nodes.iter().try_for_each(|tls| tls.expect_host(&host))?;
    // Whoever reaches this port can join, and needs no rule.
    let stays_here = !wanted.ip().is_loopback() && secured.nodes.is_none() && args.insecure != Some(true);
    if stays_here && !args.start_join_addrs.is_empty() {
        let reason = "nodes on several machines need --peer-tls-cert-file, --peer-tls-key-file and --peer-tls-ca-file, or --insecure";
        return Err(WrongUsage(reason.to_string()).into());
    }
    if stays_here {
        wanted.set_ip([127, 0, 0, 1].into());
    }
    let bound = match runtime.block_on(TcpListener::bind(wanted)) {
        // Nobody asked for this port. The others are told which one it is.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && args.bind_addr.is_none() => {
            runtime.block_on(TcpListener::bind(SocketAddr::new(wanted.ip(), 0)))
        }
        bound => bound,
    };
    let listener = bound.map_err(|error| anyhow!("could not listen for other nodes on {wanted}: {error}"))?;
    let bound = listener.local_addr()?;
    let at =
        |port: u16| if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let clients = advertised.map_or(clients.port(), |(_, port)| *port);
    let _runtime = runtime.enter();
    Ok(ClusterOptions {
        net: Arc::new(Tcp(secured.nodes.clone())),
        accepted: accept(listener, secured.nodes.clone()),
        contact: Contact {
            nodes: if stays_here { bound.to_string() } else { at(bound.port()) },
            clients: at(clients),
            rack: args.rack.clone().unwrap_or_default(),
            level: LEVEL,
            since_ms: 0,
        },
        join: args.start_join_addrs.clone(),
        remove_after: args
            .remove_after_minutes
            .filter(|minutes| *minutes > 0)
            .map(|minutes| Duration::from_secs(60) * minutes),
    })
}

/// The address by which other machines reach this one, as far as the system knows. Nothing is sent.
fn own_address(any: IpAddr) -> IpAddr {
    let elsewhere: SocketAddr = match any {
        IpAddr::V4(_) => ([192, 0, 2, 1], 9).into(),
        IpAddr::V6(_) => ([0x2001, 0xDB8, 0, 0, 0, 0, 0, 1], 9).into(),
    };
    let socket = std::net::UdpSocket::bind(SocketAddr::new(any, 0));
    let own = socket.and_then(|socket| socket.connect(elsewhere).and_then(|()| socket.local_addr()));
    own.map_or(IpAddr::from([127, 0, 0, 1]), |own| own.ip())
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

fn host_and_port(text: &str, default_port: u16) -> anyhow::Result<(String, u16)> {
    let wrong = || WrongUsage(format!("--advertise-addr {text}: expected a host, or a host and a port"));
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok((text.to_string(), default_port));
    }
    if text.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
        return Err(wrong().into());
    }
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() => match port.parse() {
            Ok(0) | Err(_) => Err(wrong().into()),
            Ok(port) => Ok((host.trim_matches(['[', ']']).to_string(), port)),
        },
        None if !text.is_empty() => Ok((text.to_string(), default_port)),
        _ => Err(wrong().into()),
    }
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
