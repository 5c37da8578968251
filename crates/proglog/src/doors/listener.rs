//! Takes connections, and tells by their first byte which door they want.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::{Request, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::kafka::{Context, connection};
use super::{Budget, grpc, http, metrics};
use crate::metrics::Metrics;
use crate::node::Node;

/// A connection that never says anything is closed after this time: it may keep others out.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// The head of an HTTP request must arrive within this time.
const HEAD_TIME: Duration = Duration::from_secs(30);
/// Clients of HTTP/2 are asked this often whether they are still there, and must answer within this time.
const PING_EVERY: Duration = Duration::from_secs(60);
const PING_TIME: Duration = Duration::from_secs(20);
/// What a stream of HTTP/2 holds that its client does not take.
const STREAM_BYTES: usize = 32 << 10;
/// Streams of a connection, and what a client may send on each before it is read.
const STREAMS_MAX: u32 = 200;
const WINDOW_BYTES: u32 = 64 << 10;
/// After an error of the system, such as too many open files, the next connection is taken after this time.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Connections have this long to finish what they have begun.
const STOP_TIME: Duration = Duration::from_secs(5);
/// The first byte of a TLS connection.
const TLS: u8 = 0x16;

/// Settings of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The address that clients are told. Without one, each is told the address that it has connected to.
    pub advertised: Option<(String, u16)>,
    /// Memory for all requests and answers on their way.
    pub memory_bytes: usize,
    /// Whether topics are made when they are first used.
    pub creates_topics: bool,
    /// Routes of another part of the same program.
    pub routes: Router,
}

impl Default for ServerOptions {
    fn default() -> Self {
        ServerOptions {
            advertised: None,
            memory_bytes: 128 << 20,
            creates_topics: true,
            routes: Router::new(),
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
    /// If the system does not tell the port's number.
    pub async fn start(node: Arc<Node>, listener: TcpListener, options: ServerOptions) -> io::Result<Server> {
        let address = listener.local_addr()?;
        let (stop, stopping) = watch::channel(false);
        let context = Context {
            node,
            budget: Budget::new(options.memory_bytes),
            address: options.advertised.clone().unwrap_or_else(|| (address.ip().to_string(), address.port())),
            peer: address,
            creates_topics: options.creates_topics,
            stop: stopping.clone(),
        };
        let shared = Arc::new(context.clone());
        let tells_own_address = options.advertised.is_none();
        let mut threads = Vec::new();
        for thread in context.node.threads().all() {
            let grpc = grpc::routes(Arc::clone(&shared), thread).await;
            let own =
                http::routes(Arc::clone(&shared)).merge(metrics::routes(Arc::clone(&shared))).merge(grpc);
            let routes = own.merge(options.routes.clone()).fallback(unknown);
            threads.push((thread.clone(), Doors { context: context.clone(), routes, tells_own_address }));
        }
        let accepting = tokio::spawn(accept(listener, threads, stopping));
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

/// Returns when the server stops.
pub(super) async fn stopping(stop: &mut watch::Receiver<bool>) {
    let _dropped = stop.wait_for(|stopping| *stopping).await;
}

/// What each connection needs.
#[derive(Clone)]
struct Doors {
    context: Context,
    routes: Router,
    tells_own_address: bool,
}

async fn accept(listener: TcpListener, threads: Vec<(Handle, Doors)>, mut stop: watch::Receiver<bool>) {
    let (mut connections, mut next) = (JoinSet::new(), 0);
    let metrics = Arc::clone(threads[0].1.context.node.metrics());
    loop {
        metrics.connections.set(connections.len() as i64);
        let most = threads.first().map_or(0, |(_, doors)| doors.context.node.connections_max());
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < most => accepted,
            Some(_ended) = connections.join_next() => continue,
            () = stopping(&mut stop) => break,
        };
        match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) => {
                let (thread, doors) = &threads[next % threads.len()];
                next += 1;
                let (doors, stop) = (doors.clone(), stop.clone());
                let served = async move {
                    if let Ok(stream) = TcpStream::from_std(stream) {
                        serve(doors, stream, peer, stop).await;
                    }
                };
                connections.spawn_on(served, thread);
            }
            Err(error) => {
                metrics.refused.busy.inc();
                tracing::warn!(%error, "no connection can be taken");
                tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
            }
        }
    }
    drop(listener);
    let finish = async { while connections.join_next().await.is_some() {} };
    if timeout(STOP_TIME, finish).await.is_err() {
        tracing::warn!("some connections were not finished");
    }
}

async fn serve(doors: Doors, stream: TcpStream, peer: SocketAddr, mut stop: watch::Receiver<bool>) {
    // Answers are written whole, so waiting for more only delays them.
    let _slower = stream.set_nodelay(true);
    let mut first = [0];
    let peeked = tokio::select! {
        peeked = timeout(SILENT_MAX, stream.peek(&mut first)) => peeked,
        () = stopping(&mut stop) => return,
    };
    let metrics = doors.context.node.metrics();
    if peeked.is_err() {
        metrics.refused.slow.inc();
    }
    let Ok(Ok(1)) = peeked else { return };
    // Where a client has reached it, it reaches it again.
    let address = match stream.local_addr() {
        Ok(local) if doors.tells_own_address => (local.ip().to_canonical().to_string(), local.port()),
        _ => doors.context.address.clone(),
    };
    match first[0] {
        TLS => tracing::debug!(%peer, "a client wants TLS, which this server does not have"),
        first if first.is_ascii_alphabetic() => {
            serve_http(doors.routes, metrics, ToldAddress::of(&address), stream, peer, stop).await;
        }
        _ => {
            let context = Context { peer, address, ..doors.context };
            if let Err(ended) = connection::serve(context, stream).await {
                tracing::debug!(%peer, %ended, "a connection was ended");
            }
        }
    }
}

/// Where the client of a request is told to reach this server. Each request has it as an extension.
#[derive(Clone)]
pub(super) struct ToldAddress(pub(super) Arc<str>);

impl ToldAddress {
    fn of((host, port): &(String, u16)) -> ToldAddress {
        let text = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        ToldAddress(text.into())
    }
}

/// Serves HTTP/1 and HTTP/2, and so gRPC.
async fn serve_http(
    routes: Router,
    metrics: &Arc<Metrics>,
    address: ToldAddress,
    stream: TcpStream,
    peer: SocketAddr,
    mut stop: watch::Receiver<bool>,
) {
    let routes = TowerToHyperService::new(routes);
    let has_asked = AtomicBool::new(false);
    let service = service_fn(|mut request: Request<Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(address.clone());
        metrics::measure(metrics, peer, &routes, request)
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIME);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).keep_alive_timeout(PING_TIME);
    http2.max_send_buf_size(STREAM_BYTES);
    // One stream that waits for memory does not stop the others of its connection.
    http2.max_concurrent_streams(STREAMS_MAX).initial_stream_window_size(WINDOW_BYTES);
    http2.initial_connection_window_size(STREAMS_MAX * WINDOW_BYTES);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    // Who never asks anything may keep others out.
    let silent = async {
        tokio::time::sleep(SILENT_MAX).await;
        if has_asked.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        metrics.refused.slow.inc();
    };
    let served = tokio::select! {
        served = connection.as_mut() => served,
        () = silent => return,
        () = stopping(&mut stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        if error.downcast_ref().is_some_and(hyper::Error::is_parse) {
            metrics.refused.invalid.inc();
        }
        tracing::debug!(%peer, %error, "a connection was ended");
    }
}

/// The answer to a path that does not exist, in the caller's protocol.
async fn unknown(request: Request<axum::body::Body>) -> axum::response::Response {
    use axum::response::IntoResponse;

    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc =
        content_type.is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"));
    match is_grpc {
        true => grpc::unknown_method(),
        false => {
            let error = format!("there is no {}", request.uri().path());
            (StatusCode::NOT_FOUND, axum::Json(crate::api::ApiError { error })).into_response()
        }
    }
}
