//! What precedes the first request of a connection: the PROXY header, TLS, and the client certificate.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use proglog_node::access::{Caller, Proof};
use proglog_node::node::Node;
use proglog_wire::socket::BoxStream;
use proglog_wire::tls::{ALERT, CertificateIdentity, ServerTls};
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::log_limit;
use super::network::Listener;
use super::proxy_protocol::{self, Endpoints};

/// The longest head of an HTTP request.
pub(super) const HEAD_BYTES_MAX: usize = 16 << 10;
/// A PROXY header ends within this time of its first byte.
const PROXY_HEADER_TIME: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection.
const TLS: u8 = 0x16;

/// A connection that has said something, inside TLS if the port has that.
pub(super) struct Opened {
    pub(super) stream: BoxStream,
    pub(super) first: u8,
    pub(super) caller: Caller,
    /// Where the client has reached this server. There it reaches it again.
    pub(super) reached: (String, u16),
}

/// Counts a refused connection, and logs the cause unless it is frequent.
pub(super) fn note_refusal(counter: &Counter, listener: &Listener, peer: SocketAddr, cause: &'static str) {
    counter.inc();
    if log_limit::is_due(cause) {
        tracing::warn!(%peer, listener = listener.name.as_deref(), cause, "a connection was refused");
    }
}

/// The addresses in the PROXY header if the listener expects one, and otherwise those of the socket.
pub(super) async fn endpoints(
    node: &Node,
    listener: &Listener,
    socket: &mut TcpStream,
    peer: SocketAddr,
) -> Option<Endpoints> {
    // A socket on `[::]` reports its IPv4 clients in IPv6 form.
    let client = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let direct = Endpoints { client, server: socket.local_addr().ok()? };
    if !listener.expects_proxy_header {
        return Some(direct);
    }
    // A TCP health check closes without a byte, which is no error.
    socket.peek(&mut [0]).await.ok().filter(|count| *count > 0)?;
    let header = timeout(PROXY_HEADER_TIME, proxy_protocol::read(socket)).await;
    match header.unwrap_or(Err(proxy_protocol::INCOMPLETE)) {
        Ok(proxied) => Some(proxied.unwrap_or(direct)),
        Err(cause) => {
            note_refusal(&node.metrics().refused.invalid, listener, client, cause);
            None
        }
    }
}

/// A client that has not authenticated yet.
fn anonymous(listener: &Listener, address: SocketAddr) -> Caller {
    let mut caller = Caller::anonymous(address);
    caller.has_tls = listener.has_tls();
    caller.logins = listener.logins;
    caller.allows_plain_passwords = listener.allows_plain_passwords;
    if listener.requires_login.unwrap_or_else(|| listener.tls.as_deref().is_some_and(ServerTls::has_ca)) {
        caller.proof = Proof::Missing;
    }
    caller
}

pub(super) async fn open(
    node: &Node,
    listener: &Listener,
    socket: TcpStream,
    ends: Endpoints,
) -> Option<Opened> {
    // Answers are written whole, so waiting for more only delays them.
    let _slower = socket.set_nodelay(true);
    let mut prefix = [0; proxy_protocol::PREFIX_BYTES];
    socket.peek(&mut prefix).await.ok().filter(|count| *count > 0)?;
    if proxy_protocol::is_header(&prefix) {
        note_refusal(&node.metrics().refused.invalid, listener, ends.client, proxy_protocol::UNEXPECTED);
        return None;
    }
    let (first, mut caller) = (prefix[0], anonymous(listener, ends.client));
    let mut reached = (ends.server.ip().to_canonical().to_string(), ends.server.port());
    let tls = match (listener.tls.as_deref(), first == TLS) {
        (None, false) => return Some(Opened { stream: Box::new(socket), first, caller, reached }),
        (Some(tls), true) => tls,
        (Some(_), false) if ends.client.ip().is_loopback() && asks_for_readiness(&socket).await => {
            return Some(Opened { stream: only_readiness(socket).await.ok()?, first, caller, reached });
        }
        (tls, _) => {
            tls.inspect(|tls| {
                tls.note_failure(ends.client, "the client speaks plain text: it needs https, SSL or SASL_SSL")
            });
            let _gone = turn_away(socket, first).await;
            return None;
        }
    };
    let mut stream = Box::pin(proglog_wire::tls::accept_from(tls, socket, ends.client)).await?;
    let (_, session) = stream.get_ref();
    if listener.logins.mtls
        && let Some([certificate, ..]) = session.peer_certificates()
    {
        // A certificate without a principal does not make its client anonymous. It may still authenticate in another way.
        caller.proof = Proof::Missing;
        if let Some(identity) = CertificateIdentity::parse(certificate)
            && let Ok(named) = node.authorizer().log_in_by_certificate(&caller, &identity)
        {
            caller = named;
        }
    }
    // The certificate may have this name, and not the address.
    reached.0 = session.server_name().map_or(reached.0, str::to_string);
    let first = *stream.fill_buf().await.ok()?.first()?;
    Some(Opened { stream, first, caller, reached })
}

/// A container's health check has neither the CA nor a client certificate, so it may ask this without TLS.
async fn asks_for_readiness(socket: &TcpStream) -> bool {
    const LINE: &[u8] = b"GET /readyz HTTP/";
    let mut prefix = [0; LINE.len()];
    socket.peek(&mut prefix).await.is_ok() && prefix == LINE
}

/// Replaces the client's request by one without headers, after which the connection ends.
async fn only_readiness(mut socket: TcpStream) -> io::Result<BoxStream> {
    const REQUEST: &[u8] = b"GET /readyz HTTP/1.0\r\n\r\n";
    let _asked = socket.read_buf(&mut Vec::with_capacity(HEAD_BYTES_MAX)).await?;
    let (reader, writer) = socket.into_split();
    Ok(Box::new(tokio::io::join(REQUEST.chain(reader), writer)))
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
