//! Starts and stops a server: its listeners, and the routes that they share.

mod accept;
mod connection;
mod http_connection;
mod link;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::{Extension, Router, middleware};
use console::Sites;
use futures_util::future::BoxFuture;
use proglog_node::access::{Caller, Logins, Proof};
use proglog_node::node::Node;
use proglog_wire::threads::Threads;
use proglog_wire::tls::ServerTls;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::context::Context;
use super::guard::{guard, unknown};
use super::ip_limit::{self, IpLimit};
use super::lobby::Lobby;
use super::mapped_ports::MappedPorts;
use super::network::{Listener, NetworkOptions};
use super::signers::{Stopping, guard_buckets};
use super::{Budget, grpc, http, metrics, registry};
use crate::observers::LogEventPublisher;
use accept::accept;

/// The lobby has a seat of each kind for this much of the server's memory, and at least so many.
const BYTES_FOR_A_SEAT: usize = 160 << 10;
const SEATS_MIN: usize = 512;
/// When processors are short, handshakes get a tenth of what requests get.
const HANDSHAKE_NICENESS: i32 = 10;

/// What another part of the same program serves on the port.
#[derive(Clone, Debug, Default)]
pub struct OtherDoors {
    /// Those for files need `consume` on their namespace, and others `admin`.
    pub routes: Router,
    /// An S3 door, for all paths that are left. It must ask [`Signers`](super::Signers) before it answers.
    pub buckets: Option<Router>,
    /// The pages of the console that the routes are for.
    pub parts: Vec<&'static str>,
}

/// Settings of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The address that clients are told. Without one, each is told the address that it has connected to.
    pub advertised: Option<(String, u16)>,
    /// Memory for all requests and answers on their way.
    pub memory_bytes: usize,
    /// Whether topics are made when they are first used.
    pub creates_topics: bool,
    /// What the program is called.
    pub program: &'static str,
    /// Names under which browsers may reach it without TLS, beside its addresses and its own names.
    pub http_hosts: Vec<String>,
    /// What else is on the port.
    pub others: OtherDoors,
    /// The observers that it shows.
    pub observers: Option<Arc<LogEventPublisher>>,
    /// With it, all doors are inside TLS.
    pub tls: Option<Arc<ServerTls>>,
}

impl Default for ServerOptions {
    fn default() -> Self {
        ServerOptions {
            advertised: None,
            memory_bytes: 128 << 20,
            creates_topics: true,
            program: "proglog",
            http_hosts: Vec::new(),
            others: OtherDoors::default(),
            observers: None,
            tls: None,
        }
    }
}

/// A node that clients can reach.
pub struct Server {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    accepting: tokio::task::JoinHandle<()>,
}

/// [`Server::start`] with named listeners and the other [`NetworkOptions`].
// An `async fn` is compiled in each crate that awaits it. Behind the box, the handlers are compiled once.
#[inline(never)]
pub fn start_server(
    node: Arc<Node>,
    socket: TcpListener,
    options: ServerOptions,
    network: NetworkOptions,
) -> BoxFuture<'static, io::Result<Server>> {
    Box::pin(Server::start_inner(node, socket, options, network))
}

impl Server {
    /// Serves a node on a port.
    ///
    /// # Errors
    /// If the system does not tell the port's number, or gives no thread.
    pub async fn start(node: Arc<Node>, listener: TcpListener, options: ServerOptions) -> io::Result<Server> {
        start_server(node, listener, options, NetworkOptions::default()).await
    }

    async fn start_inner(
        node: Arc<Node>,
        socket: TcpListener,
        options: ServerOptions,
        network: NetworkOptions,
    ) -> io::Result<Server> {
        let address = socket.local_addr()?;
        let (stop, stopping) = watch::channel(false);
        let supervisor = node.supervisor().clone();
        let main = Listener {
            name: None,
            advertised: options.advertised.clone(),
            tls: options.tls,
            is_behind_tls_proxy: false,
            expects_proxy_header: false,
            logins: Logins::ALL,
            requires_login: None,
            allows_plain_passwords: network.allows_plain_passwords,
        };
        let mut listeners = vec![(socket, Arc::new(main))];
        listeners
            .extend(network.listeners.into_iter().map(|(socket, listener)| (socket, Arc::new(listener))));
        if network.oidc.is_some()
            || listeners.iter().any(|(_, it)| it.has_tls() || it.requires_login == Some(true))
        {
            node.authorizer().want_audit();
        }
        let mut handshakes = None;
        if listeners.iter().any(|(_, listener)| listener.tls.is_some()) {
            let threads = Threads::start_named("proglog-tls", 1)?;
            threads.next().spawn(async { lsfs::io::process::lower_thread_priority(HANDSHAKE_NICENESS) });
            handshakes = Some(threads);
        }
        if let Some(oidc) = network.oidc.clone() {
            let all = listeners.iter().map(|(_, listener)| Arc::clone(listener)).collect();
            let warning = super::oidc::warn_if_open(Arc::clone(&node), all);
            let refreshing = futures_util::future::join(oidc.refresh_keys(Arc::clone(&node)), warning);
            let mut stop = stopping.clone();
            tokio::spawn(async move {
                tokio::select! {
                    _never = refreshing => {}
                    () = super::context::stopping(&mut stop) => {}
                }
            });
        }
        let mut nobody = Caller::anonymous(address);
        nobody.proof = Proof::Missing;
        let context = Context {
            listener: None,
            oidc: network.oidc,
            quotas: Arc::default(),
            audit: Arc::default(),
            session: Arc::default(),
            pace: Arc::default(),
            held: Arc::default(),
            connected_at: tokio::time::Instant::now(),
            observers: options.observers.unwrap_or_else(|| LogEventPublisher::new(Arc::clone(&node))),
            node,
            budget: Budget::new(options.memory_bytes),
            address: options.advertised.clone().unwrap_or_else(|| (address.ip().to_string(), address.port())),
            caller: Arc::new(nobody),
            creates_topics: options.creates_topics,
            stop: stopping.clone(),
        };
        let shared = Arc::new(context.clone());
        let mut names = options.http_hosts;
        names.extend([context.address.0.clone(), context.node.identity().name.clone()]);
        names.extend(listeners.iter().filter_map(|(_, listener)| Some(listener.advertised.clone()?.0)));
        let sites = Sites {
            names: listeners.iter().any(|(_, listener)| listener.tls.is_none()).then_some(names),
            advice: "use its address, or allow the name with --http-hosts",
        };
        let guarding = (Arc::clone(&context.node), Arc::new(sites));
        let watching = super::console::routes(Arc::clone(&shared), options.program, options.others.parts)?;
        let producing = super::produce::routes(Arc::clone(&shared));
        let others = options.others.routes.layer(Extension(Stopping(stopping.clone())));
        let registry = registry::routes(Arc::clone(&shared))
            .route_layer(middleware::from_fn_with_state(guarding.clone(), guard))
            .route_layer(middleware::map_response(registry::reword));
        let catalog = super::iceberg::routes(Arc::clone(&context.node))
            .route_layer(middleware::from_fn_with_state(guarding.clone(), guard))
            .route_layer(middleware::map_response(super::iceberg::reword));
        let ip_limit = Arc::new(IpLimit::new(network.connections_per_ip_max));
        let watched = Arc::downgrade(&ip_limit);
        context.node.admin().watch_setting("connections per IP", move || watched.upgrade()?.problem());
        let mapped_ports = network.advertises_from_probe.then(Arc::<MappedPorts>::default);
        let mut threads = Vec::new();
        for thread in context.node.threads().all() {
            let grpc = grpc::routes(Arc::clone(&shared), thread).await;
            let own =
                http::routes(Arc::clone(&shared)).merge(metrics::routes(Arc::clone(&shared))).merge(grpc);
            let guard = middleware::from_fn_with_state(guarding.clone(), guard);
            let rest = match options.others.buckets.clone() {
                Some(buckets) => {
                    buckets.layer(middleware::from_fn_with_state(guarding.clone(), guard_buckets))
                }
                None => Router::new().fallback(unknown).layer(guard.clone()),
            };
            let own = own.merge(producing.clone());
            let routes =
                own.merge(watching.clone()).merge(others.clone()).layer(guard).merge(registry.clone());
            let routes = routes.merge(catalog.clone());
            let routes = routes.merge(console::router(rest.clone())).fallback_service(rest);
            let doors = Doors {
                context: context.clone(),
                routes,
                over_limit: Router::new().fallback(ip_limit::too_many),
                ip_limit: Arc::clone(&ip_limit),
                mapped_ports: mapped_ports.clone(),
                handshakes: handshakes.clone(),
            };
            threads.push((thread.clone(), Arc::new(doors)));
        }
        let lobby = Lobby::new((options.memory_bytes / BYTES_FOR_A_SEAT).max(SEATS_MIN));
        let serving = async move {
            shared.audit.summarize_during(&shared.node, accept(listeners, lobby, threads, stopping)).await;
        };
        let accepting = tokio::spawn(supervisor.watch("client listener", serving));
        Ok(Server { address, stop, accepting })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes no more connections and requests, and returns when those that were begun are answered, or after some seconds.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        let _panicked = self.accepting.await;
    }
}

/// What each connection needs.
struct Doors {
    context: Context,
    routes: Router,
    /// Answers for connections over the `ip_limit`.
    over_limit: Router,
    ip_limit: Arc<IpLimit>,
    mapped_ports: Option<Arc<MappedPorts>>,
    /// Handshakes take milliseconds. They have a thread of their own, where no request waits for them.
    handshakes: Option<Threads>,
}
