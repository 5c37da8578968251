//! Takes one connection through its limits and its handshake, and tells its protocol by its first byte.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Doors;
use super::http_connection::serve_http;
use super::link::Link;
use crate::doors::context::{Context, ToldAddress, stopping};
use crate::doors::handshake::{self, Opened};
use crate::doors::ip_limit;
use crate::doors::kafka::connection;
use crate::doors::lobby::Seat;
use crate::doors::network::Listener;

/// A connection that no thread serves yet.
pub(super) struct Accepted {
    pub(super) socket: std::net::TcpStream,
    pub(super) peer: SocketAddr,
    pub(super) listener: Arc<Listener>,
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

async fn open(link: Link, socket: TcpStream) -> Option<Opened> {
    let opening = Box::pin(handshake::open(&link.doors.context.node, &link.listener, socket, link.ends));
    if link.is_probe_only {
        // On the handshake thread, it would outlive its permit.
        return timeout(ip_limit::PROBE_TIME, in_time(&link.doors, &link.seat, opening)).await.ok()?;
    }
    in_time(&link.doors, &link.seat, opening).await
}

pub(super) async fn serve(doors: Arc<Doors>, seat: Arc<Seat>, accepted: Accepted) {
    let Accepted { socket, peer, listener } = accepted;
    let Ok(mut socket) = TcpStream::from_std(socket) else { return };
    let reading = Box::pin(handshake::endpoints(&doors.context.node, &listener, &mut socket, peer));
    let Some(ends) = in_time(&doors, &seat, reading).await else { return };
    let permit = doors.ip_limit.acquire(ends.client.ip());
    let is_probe_only = permit.as_ref().is_none_or(|permit| permit.is_probe_only);
    let link = Link { doors: Arc::clone(&doors), seat, listener, ends, is_probe_only };
    if permit.is_none() {
        link.note_ip_limit();
    } else if is_probe_only {
        let _cut_off = timeout(ip_limit::PROBE_TIME, serve_link(&link, socket)).await;
    } else {
        serve_link(&link, socket).await;
    }
}

async fn serve_link(link: &Link, socket: TcpStream) {
    let (Link { doors, seat, listener, .. }, peer) = (link, link.ends.client);
    let opening = Box::pin(open(link.clone(), socket));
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
        link.note_ip_limit();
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
            share_sessions: Arc::default(),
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
