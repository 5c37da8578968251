//! Serves one HTTP connection.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use proglog_node::access::Caller;
use proglog_wire::socket::BoxStream;

use super::link::Link;
use crate::doors::context::{ToldAddress, stopping};
use crate::doors::handshake::HEAD_BYTES_MAX;
use crate::doors::{ip_limit, metrics, oidc, routing};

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

/// Serves HTTP/1 and HTTP/2, and so gRPC.
pub(super) async fn serve_http(link: &Link, address: ToldAddress, stream: BoxStream, caller: Arc<Caller>) {
    let Link { doors, seat, .. } = link;
    let (metrics, mut stop) = (doors.context.node.metrics(), doors.context.stop.clone());
    let routes = TowerToHyperService::new(doors.routes.clone());
    let over_limit = TowerToHyperService::new(doors.over_limit.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        routing::normalize(&doors.context, &mut request);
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
            link.note_ip_limit();
            &over_limit
        } else {
            &routes
        };
        metrics::measure(metrics, caller.address, seat.begin_request(), routes, request)
    });
    let head_bytes = HEAD_BYTES_MAX + doors.context.oidc.as_ref().map_or(0, |_| oidc::JWT_BYTES_MAX);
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
