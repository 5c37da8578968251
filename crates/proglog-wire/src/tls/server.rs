//! The side that listens. Its certificates can be replaced while it runs.

use std::fmt::{self, Display};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_parser::parse_x509_certificate;

use super::client::ClientTls;
use super::explain::{describe, explain, reissue};
use super::pem::{Pem, TlsFault, provider};
use super::verify::PortVerifier;
use crate::socket::{BoxStream, ReadAhead};
use crate::threads::lock;

/// A handshake ends within this time.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Time between two warnings about handshakes with the same cause. All failures are counted.
const WARN_EVERY: Duration = Duration::from_secs(1);
/// The most causes that are logged in that time.
const CAUSES_MAX: usize = 8;

/// Who connects to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Clients. They may show a certificate of the CA.
    Clients,
    /// Other nodes. They must show a server's certificate of the CA.
    Nodes,
}

/// What a port shows, and whom it trusts.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerPems {
    /// Its certificate, followed by those between it and the CA.
    pub certificate: Pem,
    /// The key of that certificate.
    pub key: Pem,
    /// The CA of those who connect. Nodes need one.
    pub ca: Option<Pem>,
}

/// TLS of one port.
#[derive(Debug)]
pub struct ServerTls {
    port: Port,
    in_force: Mutex<InForce>,
    /// What its certificates must name.
    host: OnceLock<String>,
    failures: AtomicU64,
    warned: Mutex<Vec<(Instant, String)>>,
    extra_subjects: Vec<String>,
}

/// It has a key.
impl fmt::Debug for ServerPems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.certificate.name)
    }
}

#[derive(Debug)]
struct InForce {
    pems: ServerPems,
    accepting: Arc<ServerConfig>,
    /// How a node connects to others. There is none without a CA.
    dialling: Option<ClientTls>,
    expires_ms: i64,
}

impl InForce {
    fn new(port: Port, pems: &ServerPems, extra_subjects: &[String]) -> Result<InForce, TlsFault> {
        let ServerPems { certificate, key, ca } = pems;
        let chain = certificate.certificates()?;
        let (_, own) = parse_x509_certificate(&chain[0]).map_err(|error| certificate.fault(error))?;
        let validity = own.validity();
        if !validity.is_valid() {
            let (from, to) = (validity.not_before, validity.not_after);
            return Err(certificate.fault(format!("it is valid from {from} to {to}, and not now")));
        }
        if is_for_servers(&chain[0]) == Some(false) {
            return Err(certificate.fault(format!(
                "this is a client's certificate, without serverAuth; \
                 `lsfs cert server` makes a server's, or {}",
                reissue("extendedKeyUsage=serverAuth")
            )));
        }
        let verifier: Arc<dyn ClientCertVerifier> = match (port, ca) {
            (Port::Clients, None) => WebPkiClientVerifier::no_client_auth(),
            (Port::Clients, Some(ca)) => Arc::new(PortVerifier::clients(ca)?),
            (Port::Nodes, None) => {
                return Err(certificate.fault("nodes need a CA, by which they know each other"));
            }
            (Port::Nodes, Some(ca)) => {
                let verifier = PortVerifier::nodes(ca, extra_subjects)?;
                // With such files, this node would cut itself off.
                verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
                    certificate.fault(format!(
                        "it is no server's certificate of the CA in {}: {}",
                        ca.name,
                        describe(&error, "it")
                    ))
                })?;
                Arc::new(verifier)
            }
        };
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has them").with_client_cert_verifier(verifier);
        let mut config = builder.with_cert_resolver(certificate.with_key(key)?);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(InForce {
            pems: pems.clone(),
            accepting: Arc::new(config),
            dialling: ca.as_ref().map(|ca| ClientTls::new(ca, Some((certificate, key)))).transpose()?,
            expires_ms: validity.not_after.timestamp() * 1000,
        })
    }
}

/// TLS for a port. Certificates that state no purpose count as those of nodes if they have one of `extra_subjects`.
///
/// # Errors
/// As [`ServerTls::new`].
pub fn server_tls(
    port: Port,
    pems: &ServerPems,
    extra_subjects: &[String],
) -> Result<Arc<ServerTls>, TlsFault> {
    Ok(Arc::new(ServerTls {
        port,
        in_force: Mutex::new(InForce::new(port, pems, extra_subjects)?),
        host: OnceLock::new(),
        failures: AtomicU64::new(0),
        warned: Mutex::default(),
        extra_subjects: extra_subjects.to_vec(),
    }))
}

impl ServerTls {
    /// TLS for a port.
    ///
    /// # Errors
    /// If the certificate is not valid now, or does not fit the key or the port.
    pub fn new(port: Port, pems: &ServerPems) -> Result<Arc<ServerTls>, TlsFault> {
        server_tls(port, pems, &[])
    }

    /// Uses other certificates for new connections.
    ///
    /// # Errors
    /// As [`ServerTls::new`]. The old ones stay in force then.
    pub fn replace(&self, pems: &ServerPems) -> Result<(), TlsFault> {
        if lock(&self.in_force).pems != *pems {
            let new = InForce::new(self.port, pems, &self.extra_subjects)?;
            self.host.get().map_or(Ok(()), |host| check_host(&pems.certificate, host))?;
            *lock(&self.in_force) = new;
        }
        Ok(())
    }

    /// From now on, only certificates that name this host are used.
    ///
    /// # Errors
    /// If the present one does not.
    pub fn expect_host(&self, host: &str) -> Result<(), TlsFault> {
        check_host(&lock(&self.in_force).pems.certificate, self.host.get_or_init(|| host.to_string()))
    }

    /// Who connects to it.
    pub fn port(&self) -> Port {
        self.port
    }

    /// Whether those who connect are asked for certificates.
    #[doc(hidden)]
    pub fn has_ca(&self) -> bool {
        lock(&self.in_force).dialling.is_some()
    }

    /// When its certificate expires, in milliseconds since 1970.
    #[doc(hidden)]
    pub fn expires_ms(&self) -> i64 {
        lock(&self.in_force).expires_ms
    }

    /// How many handshakes have failed.
    #[doc(hidden)]
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Counts a handshake that has failed, and logs it unless there are many.
    #[doc(hidden)]
    pub fn note_failure(&self, peer: impl Display, reason: &str) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let mut warned = lock(&self.warned);
        warned.retain(|(at, _)| at.elapsed() <= WARN_EVERY);
        if warned.len() < CAUSES_MAX && warned.iter().all(|(_, logged)| logged != reason) {
            warned.push((Instant::now(), reason.to_string()));
            tracing::warn!(%peer, port = ?self.port, reason, "a TLS handshake has failed");
        }
    }

    /// Begins TLS on a connection that was accepted. `None` if that fails.
    #[doc(hidden)]
    pub async fn accept(&self, socket: TcpStream) -> Option<Box<TlsStream<ReadAhead>>> {
        let peer = socket.peer_addr().ok()?;
        accept_from(self, socket, peer).await
    }

    /// Begins TLS on a connection to another node.
    #[doc(hidden)]
    pub async fn dial(&self, address: &str, socket: TcpStream) -> io::Result<BoxStream> {
        let dialling =
            lock(&self.in_force).dialling.clone().ok_or_else(|| io::Error::other("there is no CA"))?;
        dialling.connect(address, socket).await.map_err(|error| {
            let reason = explain(&error).unwrap_or_else(|| format!("{error}; does that node have TLS?"));
            self.note_failure(address, &reason);
            io::Error::other(reason)
        })
    }
}

/// As [`ServerTls::accept`], where the log should name `peer` rather than its proxy.
pub async fn accept_from(
    tls: &ServerTls,
    socket: TcpStream,
    peer: SocketAddr,
) -> Option<Box<TlsStream<ReadAhead>>> {
    let acceptor = TlsAcceptor::from(Arc::clone(&lock(&tls.in_force).accepting));
    let reason = match timeout(HANDSHAKE_TIME, acceptor.accept(ReadAhead::new(socket))).await {
        Ok(Ok(stream)) => return Some(Box::new(stream)),
        Ok(Err(error)) => explain(&error).unwrap_or_else(|| {
            format!("the other side hangs up ({error}): it may not trust this certificate, so see its log")
        }),
        Err(_) => "it takes too long: check the network and the load of the other side".to_string(),
    };
    tls.note_failure(peer, &reason);
    None
}

fn check_host(certificate: &Pem, host: &str) -> Result<(), TlsFault> {
    let chain = certificate.certificates()?;
    let parsed =
        ParsedCertificate::try_from(&chain[0]).map_err(|error| certificate.fault(describe(&error, "it")))?;
    let is_named = ServerName::try_from(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok());
    is_named.then_some(()).ok_or_else(|| {
        certificate.fault(format!(
            "it does not name {host}, where other nodes reach this one: make one with --san {host}, \
             or see --advertise-addr and --advertise-peer-addr; with your own CA, {}",
            reissue("subjectAltName=DNS:HOST,IP:ADDRESS")
        ))
    })
}

/// Whether a certificate says that it is a server's. `None` if it names no purpose.
fn is_for_servers(certificate: &CertificateDer<'_>) -> Option<bool> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    Some(parsed.extended_key_usage().ok()??.value.server_auth)
}
