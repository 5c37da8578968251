//! `proglog serve`: a node that clients can reach.

mod args;
mod banner;
mod not_ready;
mod ports;
mod running;

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::join_all;
use lsfs::Env;
use lsfs_terminal::output;
use lsfs_terminal::stop::StopRequest;
use proglog_node::node::{Node, NodeOptions, is_in_use, is_node, open_node};
use proglog_partition::tier::StoreOptions;
use proglog_server::doors::{NetworkOptions, OtherDoors, ServerOptions, Signers, start_server};
use proglog_server::observers::LogEventPublisher;
use proglog_wire::threads::Threads;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::exit::{InUse, WrongUsage};
use super::listeners::{self, BACKLOG};
use super::memory_trim::MemoryTrimmer;
use super::{Program, address, stopped};
use banner::{Login, Up};
use not_ready::put_off;
use ports::{client_address, cluster_options, explain_port};
use running::running_server;

pub use args::ServeArgs;

/// Where a server with the default settings is reached.
pub(super) const RPC_PORT: u16 = lsfs_terminal::node::PORT;
const PEER_PORT: u16 = 8401;
/// A server says where it can be reached in this file, as long as it runs.
pub(super) const ADDRESS_FILE: &str = "address";

/// With this in its environment, a server stops when the process ends that has started it.
pub(super) const ENDS_WITH_PARENT: &str = "PROGLOG_ENDS_WITH_PARENT";

/// How often a server looks whether it still can do anything.
const LOOK_EVERY: Duration = Duration::from_secs(1);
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
        lsfs::io::process::end_with_parent()?;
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
    lsfs::io::reclaim_space_gradually()?;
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
        made.with_context(|| format!("could not create {}", store.url))?;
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
    // A node on a full disk must start, so that topics can be deleted.
    if let Err(error) = std::fs::write(&address_file, format!("{}\n", server.address())) {
        tracing::warn!(file = %address_file.display(), %error, "the server's address is not noted in its directory");
    }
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
    let nodes = expects_others.then_some(nodes_address.as_str());
    let up = Up {
        program,
        data_dir: &data_dir,
        state,
        address: server.address(),
        listeners: &named.lines,
        nodes,
        has_tls,
        login: runtime.block_on(Login::at(&node, server.address(), secured.clients.as_deref())),
        lacks_topic: args.auto_create_topics == Some(false)
            && node.meta().read(|state| state.topic(banner::TOPIC).is_none()),
        is_here: true,
    };
    output::print(up.to_string().as_bytes())?;
    if has_tls && secured.nodes.is_none() {
        tracing::warn!(
            "the port for nodes, {nodes_address}, has no TLS: whoever reaches it has full access. See --peer-tls-cert-file"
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
            "this node's metadata log has diverged from the cluster's, so the node restarts to copy the leader's"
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
    Env::default()
        .disk
        .remove_if_there(&address_file)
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

/// A partition has some 15 files open, and a connection one. Shells allow 1024 unless a program asks for more.
fn raise_open_files_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    /// macOS has no hard limit, but may refuse a soft one above its `OPEN_MAX`.
    const FILES_WITHOUT_HARD_LIMIT: u64 = 10_240;

    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum.or(limit.current.map(|files| files.max(FILES_WITHOUT_HARD_LIMIT)));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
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

/// Where the last server in a directory has said that it is.
pub(super) fn address_in(dir: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(dir.join(ADDRESS_FILE)).ok()?.trim().parse().ok()
}
