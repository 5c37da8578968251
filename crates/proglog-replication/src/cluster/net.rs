//! Streams of bytes between nodes.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use proglog_wire::socket::BoxStream;
use proglog_wire::tls::ServerTls;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Nobody who lives takes longer to answer.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// A silent connection is asked this often whether it is still there.
const KEEPALIVE_TIME: Duration = Duration::from_secs(5);
/// After an error of the system, such as too many open files, the next connection is taken after this time.
pub const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// The most TLS handshakes at the same time. A new one replaces the oldest.
const HANDSHAKES_MAX: usize = 256;

/// Reaches other nodes.
pub trait Net: Send + Sync {
    /// Connects to an address.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>>;
}

/// The real network, with TLS or without.
#[derive(Clone, Debug)]
pub struct Tcp(pub Option<Arc<ServerTls>>);

impl Net for Tcp {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let stream = timeout(CONNECT_TIME, TcpStream::connect(address)).await??;
            prepare(&stream)?;
            // Otherwise the kernel delivers an abandoned request once the network heals, where it could undo a newer one.
            stream.set_zero_linger()?;
            match &self.0 {
                Some(tls) => timeout(CONNECT_TIME, tls.dial(address, stream)).await?,
                None => Ok(Box::new(stream) as BoxStream),
            }
        })
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    // Frames are written whole, so waiting for more only delays them.
    stream.set_nodelay(true)?;
    // A machine that has lost its power never says that its connections are gone.
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_TIME)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_TIME)?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

/// Takes the connections of other nodes to a port, until the receiver is dropped.
pub fn accept(listener: TcpListener, tls: Option<Arc<ServerTls>>) -> mpsc::Receiver<BoxStream> {
    let (connections, accepted) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut handshakes = VecDeque::<JoinHandle<()>>::new();
        loop {
            let stream = tokio::select! {
                stream = listener.accept() => stream,
                () = connections.closed() => return,
            };
            match (stream.and_then(|(stream, _)| prepare(&stream).map(|()| stream)), tls.clone()) {
                (Ok(stream), None) => drop(connections.send(Box::new(stream) as BoxStream).await),
                (Ok(stream), Some(tls)) => {
                    handshakes.retain(|handshake| !handshake.is_finished());
                    if handshakes.len() >= HANDSHAKES_MAX
                        && let Some(oldest) = handshakes.pop_front()
                    {
                        oldest.abort();
                    }
                    let connections = connections.clone();
                    handshakes.push_back(tokio::spawn(async move {
                        if let Some(stream) = tls.accept(stream).await {
                            let _stopped = connections.send(stream).await;
                        }
                    }));
                }
                (Err(error), _) => {
                    tracing::warn!(%error, "no connection of another node can be taken");
                    tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
                }
            }
        }
    });
    accepted
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_dropped_connection_is_reset_instead_of_drained() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Tcp(None).connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        drop(client);
        assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
