//! Takes connections, and tells by their first byte which door they want.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::http::Request;
use axum::{Extension, Router, middleware};
use console::Sites;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use proglog_node::access::{Caller, Logins, Proof};
use proglog_node::node::Node;
use proglog_replication::cluster::ACCEPT_AGAIN_AFTER;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::Threads;
use proglog_wire::tls::ServerTls;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::context::{Context, ToldAddress, stopping};
use super::guard::{guard, unknown};
use super::handshake::{self, HEAD_BYTES_MAX, Opened, note_refusal};
use super::ip_limit::{self, IpLimit};
use super::kafka::connection;
use super::lobby::{Lobby, Seat};
use super::mapped_ports::MappedPorts;
use super::network::{Listener, NetworkOptions};
use super::proxy_protocol::Endpoints;
use super::signers::{Stopping, guard_buckets};
use super::{Budget, grpc, http, metrics, registry};
use crate::observers::LogEventPublisher;

/// The head of an HTTP request must arrive within this time.
const HEAD_TIME: Duration = Duration::from_secs(30);
/// Clients of HTTP/2 are asked this often whether they are still there.
const PING_EVERY: Duration = Duration::from_secs(60);
/// They must answer within this time. The question waits in the sockets after megabytes that a slow client has yet to read.
const PING_TIME: Duration = Duration::from_secs(300);
/// What a stream of HTTP/2 holds that its client does not take.
const STREAM_BYTES: usize = 32 << 10;
/// Streams of a connection, and what a client may send on each before it is read.
const STREAMS_MAX: u32 = 200;
const WINDOW_BYTES: u32 = 64 << 10;
/// A new connection without a seat in the lobby asks again, more rarely as time goes by.
const SEAT_AGAIN_AFTER_MIN: Duration = Duration::from_micros(100);
const SEAT_AGAIN_AFTER_MAX: Duration = Duration::from_millis(50);
/// The lobby has a seat of each kind for this much of the server's memory, and at least so many.
const BYTES_FOR_A_SEAT: usize = 160 << 10;
const SEATS_MIN: usize = 512;
/// When processors are short, handshakes get a tenth of what requests get.
const HANDSHAKE_NICENESS: i32 = 10;
/// Connections have this long to finish what they have begun.
const STOP_TIME: Duration = Duration::from_secs(5);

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
            // On Linux this is about the thread alone.
            threads.next().spawn(async { rustix::process::nice(HANDSHAKE_NICENESS) });
            handshakes = Some(threads);
        }
        if let Some(oidc) = network.oidc.clone() {
            let (refreshing, mut stop) = (oidc.refresh_keys(Arc::clone(&node)), stopping.clone());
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
        let others = options.others.routes.layer(Extension(Stopping(stopping.clone())));
        let registry = registry::routes(Arc::clone(&shared))
            .route_layer(middleware::from_fn_with_state(guarding.clone(), guard))
            .route_layer(middleware::map_response(registry::reword));
        let ip_limit = Arc::new(IpLimit::new(network.connections_per_ip_max));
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
            let routes =
                own.merge(watching.clone()).merge(others.clone()).layer(guard).merge(registry.clone());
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
        let accepting =
            tokio::spawn(supervisor.watch("client listener", accept(listeners, lobby, threads, stopping)));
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

/// A connection that no thread serves yet.
struct Accepted {
    socket: std::net::TcpStream,
    peer: SocketAddr,
    listener: Arc<Listener>,
}

/// Waits for a connection on any listener. They take turns at being asked first.
async fn accept_any(listeners: &[(TcpListener, Arc<Listener>)], turn: usize) -> io::Result<Accepted> {
    let (accepted, listener) = std::future::poll_fn(|context| {
        for offset in 0..listeners.len() {
            let (socket, listener) = &listeners[(turn + offset) % listeners.len()];
            if let Poll::Ready(accepted) = socket.poll_accept(context) {
                return Poll::Ready((accepted, Arc::clone(listener)));
            }
        }
        Poll::Pending
    })
    .await;
    let (socket, peer) = accepted?;
    Ok(Accepted { socket: socket.into_std()?, peer, listener })
}

async fn accept(
    listeners: Vec<(TcpListener, Arc<Listener>)>,
    lobby: Arc<Lobby>,
    threads: Vec<(Handle, Arc<Doors>)>,
    mut stop: watch::Receiver<bool>,
) {
    let (mut connections, mut next) = (JoinSet::new(), 0);
    let node = Arc::clone(&threads[0].1.context.node);
    let metrics = node.metrics();
    // Nobody is told to go before somebody has come.
    let (mut newcomer, mut came_at) = (None::<Accepted>, Instant::now());
    loop {
        // Connections wait outside while handshakes lag. Inside, that would count as their own slowness.
        if newcomer.as_ref().is_some_and(|it| it.listener.tls.is_some())
            && let Some(handshakes) = &threads[0].1.handshakes
        {
            let _caught_up = handshakes.next().spawn(tokio::task::yield_now()).await;
        }
        if newcomer.is_some()
            && let Some(seat) = lobby.enter_within(connections.len(), node.replicas().connections_max())
            && let Some(accepted) = newcomer.take()
        {
            let (thread, doors) = &threads[next % threads.len()];
            next += 1;
            connections.spawn_on(serve(Arc::clone(doors), seat, accepted), thread);
        }
        metrics.connections.set(connections.len() as i64);
        let accepted = tokio::select! {
            accepted = accept_any(&listeners, next), if newcomer.is_none() => accepted,
            () = sleep((came_at.elapsed() / 8).clamp(SEAT_AGAIN_AFTER_MIN, SEAT_AGAIN_AFTER_MAX)), if newcomer.is_some() => continue,
            Some(_ended) = connections.join_next() => continue,
            () = stopping(&mut stop) => break,
        };
        match accepted {
            Ok(accepted) => (newcomer, came_at) = (Some(accepted), Instant::now()),
            Err(error) => {
                metrics.refused.busy.inc();
                tracing::warn!(%error, "no connection can be taken");
                sleep(ACCEPT_AGAIN_AFTER).await;
            }
        }
    }
    drop(listeners);
    let finish = async { while connections.join_next().await.is_some() {} };
    if timeout(STOP_TIME, finish).await.is_err() {
        tracing::warn!("some connections were not finished");
    }
}

/// Runs a step of the handshake, unless the connection takes too long, has to make room, or the server stops.
async fn in_time<T>(doors: &Doors, seat: &Seat, step: impl Future<Output = Option<T>>) -> Option<T> {
    let mut stop = doors.context.stop.clone();
    tokio::select! {
        done = step => return done,
        () = stopping(&mut stop) => return None,
        () = seat.dismissed() => {}
    }
    doors.context.node.metrics().refused.slow.inc();
    None
}

/// A connection whose client address is known.
#[derive(Clone)]
struct Link {
    doors: Arc<Doors>,
    seat: Arc<Seat>,
    listener: Arc<Listener>,
    ends: Endpoints,
    /// It is over the limit of its address.
    is_probe_only: bool,
}

impl Link {
    async fn open(self, socket: TcpStream) -> Option<Opened> {
        let opening = Box::pin(handshake::open(&self.doors.context.node, &self.listener, socket, self.ends));
        if self.is_probe_only {
            // On the handshake thread, it would outlive its permit.
            return timeout(ip_limit::PROBE_TIME, in_time(&self.doors, &self.seat, opening)).await.ok()?;
        }
        in_time(&self.doors, &self.seat, opening).await
    }

    fn mapped_ports(&self) -> Option<&MappedPorts> {
        self.doors.mapped_ports.as_deref().filter(|_| self.listener.name.is_none())
    }

    fn note_limit(&self, cause: &'static str) {
        note_refusal(
            &self.doors.context.node.metrics().refused.busy,
            &self.listener,
            self.ends.client,
            cause,
        );
    }
}

async fn serve(doors: Arc<Doors>, seat: Arc<Seat>, accepted: Accepted) {
    let Accepted { socket, peer, listener } = accepted;
    let Ok(mut socket) = TcpStream::from_std(socket) else { return };
    let reading = Box::pin(handshake::endpoints(&doors.context.node, &listener, &mut socket, peer));
    let Some(ends) = in_time(&doors, &seat, reading).await else { return };
    let permit = doors.ip_limit.acquire(ends.client.ip());
    let is_probe_only = permit.as_ref().is_none_or(|permit| permit.is_probe_only);
    let link = Link { doors: Arc::clone(&doors), seat, listener, ends, is_probe_only };
    if permit.is_none() {
        link.note_limit(ip_limit::EXCEEDED);
    } else if is_probe_only {
        let _cut_off = timeout(ip_limit::PROBE_TIME, serve_link(&link, socket)).await;
    } else {
        serve_link(&link, socket).await;
    }
}

async fn serve_link(link: &Link, socket: TcpStream) {
    let (Link { doors, seat, listener, .. }, peer) = (link, link.ends.client);
    let opening = Box::pin(link.clone().open(socket));
    let opened = match &doors.handshakes {
        Some(handshakes) if listener.tls.is_some() => handshakes.next().spawn(opening).await.ok().flatten(),
        _ => opening.await,
    };
    let Some(Opened { stream, first, caller, reached }) = opened else { return };
    let address = listener
        .advertised
        .clone()
        .or_else(|| link.mapped_ports()?.address_for(peer.ip()))
        .unwrap_or(reached);
    let caller = Arc::new(caller);
    // In boxes, so that a connection has the memory of its own door only.
    if first.is_ascii_alphabetic() {
        Box::pin(serve_http(link, ToldAddress::of(&address, listener.name.clone()), stream, caller)).await;
    } else if link.is_probe_only {
        link.note_limit(ip_limit::EXCEEDED);
    } else if seat.is_in_reserve() {
        link.note_limit("the node has too many connections: raise its limit of open files");
    } else if doors.context.node.authorizer().knows_rules(&caller).await {
        let context = Context {
            caller,
            listener: listener.name.clone(),
            address,
            session: Arc::default(),
            pace: Arc::default(),
            held: Arc::default(),
            connected_at: tokio::time::Instant::now(),
            ..doors.context.clone()
        };
        tokio::select! {
            served = Box::pin(connection::serve(context, seat, stream)) => {
                if let Err(ended) = served {
                    tracing::debug!(%peer, %ended, "a connection was ended");
                }
            }
            () = seat.dismissed_as_stranger() => {
                doors.context.node.metrics().refused.slow.inc();
            }
        }
    }
}

/// Serves HTTP/1 and HTTP/2, and so gRPC.
async fn serve_http(link: &Link, address: ToldAddress, stream: BoxStream, caller: Arc<Caller>) {
    let Link { doors, seat, .. } = link;
    let (metrics, mut stop) = (doors.context.node.metrics(), doors.context.stop.clone());
    let routes = TowerToHyperService::new(doors.routes.clone());
    let over_limit = TowerToHyperService::new(doors.over_limit.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        super::routing::normalize(&doors.context, &mut request);
        request.extensions_mut().insert(Arc::clone(seat));
        request.extensions_mut().insert(Arc::clone(&caller));
        request.extensions_mut().insert(address.clone());
        if let Some(oidc) = &doors.context.oidc {
            request.extensions_mut().insert(Arc::clone(oidc));
        }
        if let Some(ports) = link.mapped_ports() {
            ports.learn(link.ends, &request);
        }
        let routes = if link.is_probe_only && !ip_limit::is_probe(request.uri().path()) {
            link.note_limit(ip_limit::EXCEEDED);
            &over_limit
        } else {
            &routes
        };
        metrics::measure(metrics, caller.address, seat.begin_request(), routes, request)
    });
    let head_bytes = HEAD_BYTES_MAX + doors.context.oidc.as_ref().map_or(0, |_| super::oidc::JWT_BYTES_MAX);
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIME).max_buf_size(head_bytes);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).keep_alive_timeout(PING_TIME);
    http2.max_send_buf_size(STREAM_BYTES).max_header_list_size(head_bytes as u32);
    // One stream that waits for memory does not stop the others of its connection.
    http2.max_concurrent_streams(STREAMS_MAX).initial_stream_window_size(WINDOW_BYTES);
    http2.initial_connection_window_size(STREAMS_MAX * WINDOW_BYTES);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let mut was_asked = false;
    let served = loop {
        tokio::select! {
            served = connection.as_mut() => break served,
            () = seat.dismissed() => {}
            () = stopping(&mut stop) => {
                connection.as_mut().graceful_shutdown();
                break connection.await;
            }
        }
        connection.as_mut().graceful_shutdown();
        if seat.is_stranger() || was_asked && !seat.is_busy() {
            // What was answered is still sent, if the client takes it at once.
            let _not_ended = connection.now_or_never();
            metrics.refused.slow.inc();
            return;
        }
        was_asked = true;
    };
    if let Err(error) = served {
        if error.downcast_ref().is_some_and(hyper::Error::is_parse) {
            metrics.refused.invalid.inc();
        }
        tracing::debug!(peer = %caller.address, %error, "a connection was ended");
    }
}
