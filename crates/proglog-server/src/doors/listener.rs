//! Takes connections, and tells by their first byte which door they want.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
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
use proglog_node::access::{Caller, Proof};
use proglog_node::node::Node;
use proglog_replication::cluster::ACCEPT_AGAIN_AFTER;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::Threads;
use proglog_wire::tls::{ALERT, ServerTls, certified_name};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::context::{Context, ToldAddress, stopping};
use super::guard::{guard, unknown};
use super::kafka::connection;
use super::lobby::{Lobby, Seat};
use super::signers::{Stopping, guard_buckets};
use super::{Budget, grpc, http, metrics, registry};
use crate::observers::LogEventPublisher;

/// The head of an HTTP request must arrive within this time.
const HEAD_TIME: Duration = Duration::from_secs(30);
/// The longest head of an HTTP request.
const HEAD_BYTES_MAX: usize = 16 << 10;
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
/// The first byte of a TLS connection.
const TLS: u8 = 0x16;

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

impl Server {
    /// Serves a node on a port.
    ///
    /// # Errors
    /// If the system does not tell the port's number, or gives no thread.
    pub async fn start(node: Arc<Node>, listener: TcpListener, options: ServerOptions) -> io::Result<Server> {
        // An `async fn` is compiled in each crate that awaits it. Behind the box, the handlers are compiled once.
        #[inline(never)]
        fn boxed(
            node: Arc<Node>,
            listener: TcpListener,
            options: ServerOptions,
        ) -> BoxFuture<'static, io::Result<Server>> {
            Box::pin(Server::start_inner(node, listener, options))
        }
        boxed(node, listener, options).await
    }

    async fn start_inner(
        node: Arc<Node>,
        listener: TcpListener,
        options: ServerOptions,
    ) -> io::Result<Server> {
        let address = listener.local_addr()?;
        let (stop, stopping) = watch::channel(false);
        let supervisor = node.supervisor().clone();
        let mut tls = None;
        if let Some(certificates) = options.tls {
            node.authorizer().want_audit();
            let handshakes = Threads::start_named("proglog-tls", 1)?;
            // On Linux this is about the thread alone.
            handshakes.next().spawn(async { rustix::process::nice(HANDSHAKE_NICENESS) });
            tls = Some((certificates, handshakes));
        }
        let context = Context {
            session: Arc::default(),
            pace: Arc::default(),
            held: Arc::default(),
            connected_at: tokio::time::Instant::now(),
            observers: options.observers.unwrap_or_else(|| LogEventPublisher::new(Arc::clone(&node))),
            node,
            budget: Budget::new(options.memory_bytes),
            address: options.advertised.clone().unwrap_or_else(|| (address.ip().to_string(), address.port())),
            caller: Arc::new(Caller { proof: Proof::Missing, ..Caller::anonymous(address) }),
            creates_topics: options.creates_topics,
            stop: stopping.clone(),
        };
        let shared = Arc::new(context.clone());
        let tells_own_address = options.advertised.is_none();
        let names = options
            .http_hosts
            .into_iter()
            .chain([context.address.0.clone(), context.node.identity().name.clone()]);
        let sites = Sites {
            names: tls.is_none().then(|| names.collect()),
            advice: "use its address, or allow the name with --http-hosts",
        };
        let guarding = (Arc::clone(&context.node), Arc::new(sites));
        let watching = super::console::routes(Arc::clone(&shared), options.program, options.others.parts)?;
        let others = options.others.routes.layer(Extension(Stopping(stopping.clone())));
        let registry = registry::routes(Arc::clone(&shared))
            .route_layer(middleware::from_fn_with_state(guarding.clone(), guard))
            .route_layer(middleware::map_response(registry::reword));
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
            let doors = Doors { context: context.clone(), routes, tells_own_address, tls: tls.clone() };
            threads.push((thread.clone(), Arc::new(doors)));
        }
        let lobby = Lobby::new((options.memory_bytes / BYTES_FOR_A_SEAT).max(SEATS_MIN));
        let accepting =
            tokio::spawn(supervisor.watch("client listener", accept(listener, lobby, threads, stopping)));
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
    tells_own_address: bool,
    /// Handshakes take milliseconds. They have a thread of their own, where no request waits for them.
    tls: Option<(Arc<ServerTls>, Threads)>,
}

async fn accept(
    listener: TcpListener,
    lobby: Arc<Lobby>,
    threads: Vec<(Handle, Arc<Doors>)>,
    mut stop: watch::Receiver<bool>,
) {
    let (mut connections, mut next) = (JoinSet::new(), 0);
    let node = Arc::clone(&threads[0].1.context.node);
    let metrics = node.metrics();
    // Nobody is told to go before somebody has come.
    let (mut newcomer, mut came_at) = (None, Instant::now());
    loop {
        // Connections wait outside while handshakes lag. Inside, that would count as their own slowness.
        if let (Some(_), Some((_, handshakes))) = (&newcomer, &threads[0].1.tls) {
            let _caught_up = handshakes.next().spawn(tokio::task::yield_now()).await;
        }
        if newcomer.is_some()
            && let Some(seat) = lobby.enter(connections.len() >= node.replicas().connections_max())
            && let Some((stream, peer)) = newcomer.take()
        {
            let (thread, doors) = &threads[next % threads.len()];
            next += 1;
            connections.spawn_on(serve(Arc::clone(doors), seat, stream, peer), thread);
        }
        metrics.connections.set(connections.len() as i64);
        let accepted = tokio::select! {
            accepted = listener.accept(), if newcomer.is_none() => accepted,
            () = sleep((came_at.elapsed() / 8).clamp(SEAT_AGAIN_AFTER_MIN, SEAT_AGAIN_AFTER_MAX)), if newcomer.is_some() => continue,
            Some(_ended) = connections.join_next() => continue,
            () = stopping(&mut stop) => break,
        };
        match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok(accepted) => (newcomer, came_at) = (Some(accepted), Instant::now()),
            Err(error) => {
                metrics.refused.busy.inc();
                tracing::warn!(%error, "no connection can be taken");
                sleep(ACCEPT_AGAIN_AFTER).await;
            }
        }
    }
    drop(listener);
    let finish = async { while connections.join_next().await.is_some() {} };
    if timeout(STOP_TIME, finish).await.is_err() {
        tracing::warn!("some connections were not finished");
    }
}

/// A connection that has said something, inside TLS if the port has that.
struct Opened {
    stream: BoxStream,
    first: u8,
    caller: Caller,
    /// Where the client has reached this server. There it reaches it again.
    reached: (String, u16),
}

async fn open(tls: Option<&ServerTls>, socket: TcpStream, peer: SocketAddr) -> Option<Opened> {
    // Answers are written whole, so waiting for more only delays them.
    let _slower = socket.set_nodelay(true);
    let mut first = [0];
    socket.peek(&mut first).await.ok().filter(|count| *count == 1)?;
    let ([first], local) = (first, socket.local_addr().ok()?);
    let (mut caller, mut reached) =
        (Caller::anonymous(peer), (local.ip().to_canonical().to_string(), local.port()));
    let tls = match (tls, first == TLS) {
        (None, false) => return Some(Opened { stream: Box::new(socket), first, caller, reached }),
        (Some(tls), true) => tls,
        (tls, _) => {
            tls.inspect(|tls| tls.note_failure(peer, "the client speaks plain text"));
            let _gone = turn_away(socket, first).await;
            return None;
        }
    };
    let mut stream = Box::pin(tls.accept(socket)).await?;
    let (_, session) = stream.get_ref();
    caller.has_tls = true;
    match session.peer_certificates().and_then(|chain| certified_name(chain.first()?)) {
        Some((name, expires_ms)) => caller = caller.named(&name, Proof::Certificate { expires_ms }),
        None if tls.has_ca() => caller.proof = Proof::Missing,
        None => {}
    }
    // The certificate may have this name, and not the address.
    reached.0 = session.server_name().map_or(reached.0, str::to_string);
    let first = *stream.fill_buf().await.ok()?.first()?;
    Some(Opened { stream, first, caller, reached })
}

/// Tells a client that one side speaks TLS, and the other does not.
async fn turn_away(mut socket: TcpStream, first: u8) -> io::Result<()> {
    const USE_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nProglog-Error: tls-required\r\n\
        Content-Type: application/json\r\nConnection: close\r\n\r\n\
        {\"error\":\"this port speaks only TLS: use https, or --tls-ca-file\"}\n";
    // A socket that is closed with unread bytes is reset, and its answer lost.
    let _asked = socket.read_buf(&mut Vec::with_capacity(HEAD_BYTES_MAX)).await?;
    socket.write_all(if first.is_ascii_alphabetic() { USE_TLS } else { &ALERT }).await
}

/// The same, unless the connection takes too long, has to make room, or the server stops.
async fn open_in_time(
    doors: Arc<Doors>,
    seat: Arc<Seat>,
    socket: TcpStream,
    peer: SocketAddr,
) -> Option<Opened> {
    let (tls, mut stop) = (doors.tls.as_ref().map(|(tls, _)| &**tls), doors.context.stop.clone());
    tokio::select! {
        opened = open(tls, socket, peer) => return opened,
        () = stopping(&mut stop) => return None,
        () = seat.dismissed() => {}
    }
    doors.context.node.metrics().refused.slow.inc();
    None
}

async fn serve(doors: Arc<Doors>, seat: Arc<Seat>, socket: std::net::TcpStream, peer: SocketAddr) {
    let Ok(socket) = TcpStream::from_std(socket) else { return };
    let opening = Box::pin(open_in_time(Arc::clone(&doors), Arc::clone(&seat), socket, peer));
    let opened = match &doors.tls {
        Some((_, handshakes)) => handshakes.next().spawn(opening).await.ok().flatten(),
        None => opening.await,
    };
    let Some(Opened { stream, first, caller, reached }) = opened else { return };
    let address = if doors.tells_own_address { reached } else { doors.context.address.clone() };
    let caller = Arc::new(caller);
    // In boxes, so that a connection has the memory of its own door only.
    if first.is_ascii_alphabetic() {
        Box::pin(serve_http(&doors, &seat, ToldAddress::of(&address), stream, caller)).await;
    } else if doors.context.node.authorizer().knows_rules(&caller).await {
        let context = Context {
            caller,
            address,
            session: Arc::default(),
            pace: Arc::default(),
            held: Arc::default(),
            connected_at: tokio::time::Instant::now(),
            ..doors.context.clone()
        };
        tokio::select! {
            served = Box::pin(connection::serve(context, &seat, stream)) => {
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
async fn serve_http(
    doors: &Doors,
    seat: &Arc<Seat>,
    address: ToldAddress,
    stream: BoxStream,
    caller: Arc<Caller>,
) {
    let (metrics, mut stop) = (doors.context.node.metrics(), doors.context.stop.clone());
    let routes = TowerToHyperService::new(doors.routes.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(seat));
        request.extensions_mut().insert(Arc::clone(&caller));
        request.extensions_mut().insert(address.clone());
        metrics::measure(metrics, caller.address, seat.begin_request(), &routes, request)
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIME).max_buf_size(HEAD_BYTES_MAX);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).keep_alive_timeout(PING_TIME);
    http2.max_send_buf_size(STREAM_BYTES);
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
