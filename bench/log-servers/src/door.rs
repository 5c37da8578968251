//! Connections to one node, with or without TLS.

use anyhow::Result;
use proglog_kafka::client::Security;
use proglog_wire::socket::BoxStream;
use proglog_wire::tls::ClientTls;
use tokio::net::TcpStream;

/// How clients reach a node.
#[derive(Clone)]
pub(crate) struct Door {
    pub(crate) address: String,
    pub(crate) tls: Option<ClientTls>,
}

impl Door {
    pub(crate) async fn connect(&self) -> std::io::Result<BoxStream> {
        let socket = TcpStream::connect(&self.address).await?;
        socket.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => tls.connect(&self.address, socket).await,
            None => Ok(Box::new(socket)),
        }
    }

    /// Connects with Kafka's protocol.
    pub(crate) async fn kafka(&self) -> Result<proglog_kafka::client::Client> {
        let security = Security { tls: self.tls.clone(), credentials: None };
        Ok(proglog_kafka::client::Client::connect_with(&self.address, security).await?)
    }
}
