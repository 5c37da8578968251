//! The side that connects.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::pem::{Pem, TlsFault, provider};
use crate::socket::{BoxStream, ReadAhead};

/// The alert "unexpected message". A port answers with it if one side speaks TLS and the other does not. Kafka's clients recognise it.
pub const ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 10];

/// Whom a client trusts, and what it shows.
#[derive(Clone, Debug)]
pub struct ClientTls(Arc<ClientConfig>);

impl ClientTls {
    /// Trusts the servers of a CA. Shows a certificate, if it is given with its key.
    ///
    /// # Errors
    /// If one of them is something else, or the key is of another certificate.
    pub fn new(ca: &Pem, own: Option<(&Pem, &Pem)>) -> Result<ClientTls, TlsFault> {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has them");
        #[cfg(feature = "server")]
        let builder =
            builder.dangerous().with_custom_certificate_verifier(Arc::new(super::verify::Trust::new(ca)?));
        #[cfg(not(feature = "server"))]
        let builder = builder.with_root_certificates(ca.roots()?);
        let mut config = match own {
            Some((certificate, key)) => builder.with_client_cert_resolver(certificate.with_key(key)?),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(ClientTls(Arc::new(config)))
    }

    /// Begins TLS on a connection to `address`. The server's certificate must name its host.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect(&self, address: &str, socket: TcpStream) -> io::Result<BoxStream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_string()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::clone(&self.0)).connect(name, ReadAhead::new(socket)).await?))
    }
}
