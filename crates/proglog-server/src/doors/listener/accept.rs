//! Accepts connections on all listeners, and spreads them over the threads.

use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use proglog_replication::cluster::ACCEPT_AGAIN_AFTER;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Doors;
use super::connection::{Accepted, serve};
use crate::doors::context::stopping;
use crate::doors::lobby::Lobby;
use crate::doors::network::Listener;

/// A new connection without a seat in the lobby asks again, more rarely as time goes by.
const SEAT_AGAIN_AFTER_MIN: Duration = Duration::from_micros(100);
const SEAT_AGAIN_AFTER_MAX: Duration = Duration::from_millis(50);
/// Connections have this long to finish what they have begun.
const STOP_TIME: Duration = Duration::from_secs(5);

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

pub(super) async fn accept(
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
