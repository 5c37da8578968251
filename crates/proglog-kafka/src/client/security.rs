//! How a client protects its connections, and says who it is.

use std::io;

use proglog_wire::socket::BoxStream;
use proglog_wire::tls::ClientTls;
use tokio::net::TcpStream;

/// How a client connects. The default is plain text, and no name.
///
/// ```no_run
/// # mod proglog { pub use proglog_kafka::*; pub use proglog_wire::*; }
/// use proglog::client::{Client, Credentials, Security};
/// use proglog::tls::{ClientTls, Pem};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let ca = Pem { name: "ca.pem".to_string(), bytes: std::fs::read("ca.pem")? };
/// let security = Security {
///     tls: Some(ClientTls::new(&ca, None)?),
///     credentials: Some(Credentials::Token(std::env::var("PROGLOG_TOKEN")?)),
/// };
/// let client = Client::connect_with("node-1:8400", security).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Security {
    /// Whom it trusts, and its certificate if it has one.
    pub tls: Option<ClientTls>,
    /// What it logs in with. That name counts instead of a certificate's.
    pub credentials: Option<Credentials>,
}

/// A secret of a user.
#[derive(Clone)]
pub enum Credentials {
    /// It is proved by SCRAM-SHA-256.
    Password {
        /// The user's name.
        user: String,
        /// Its password. If it begins with a byte-order mark, it is first tried without the mark.
        password: String,
    },
    /// What `proglog user add` has printed, or a JWT. It is sent by OAUTHBEARER.
    Token(String),
}

impl Security {
    /// The same with the password's byte-order mark removed, if it has one. A login tries that first, and then the password as
    /// it is: `user add` drops the mark of a file, but kept it in release `fa46388`.
    #[doc(hidden)]
    pub fn without_byte_order_mark(&self) -> Option<Security> {
        let Some(Credentials::Password { user, password }) = &self.credentials else { return None };
        let password = password.strip_prefix('\u{feff}')?.to_string();
        let credentials = Some(Credentials::Password { user: user.clone(), password });
        Some(Security { tls: self.tls.clone(), credentials })
    }

    /// Connects to an address.
    #[doc(hidden)]
    pub async fn connect(&self, address: &str) -> io::Result<BoxStream> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        // Otherwise the kernel retransmits an abandoned request for minutes, even after a kill, and it lands after newer ones.
        socket.set_zero_linger()?;
        match &self.tls {
            Some(tls) => tls.connect(address, socket).await,
            None => Ok(Box::new(socket)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_dropped_connection_sends_nothing_more() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client =
            Security::default().connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        // The server does not read yet, so the last bytes wait in the client's kernel.
        let chunk = vec![7; 1 << 20];
        let mut written = client.write(&chunk).await.unwrap();
        while let Some(bytes) = client.write(&chunk).now_or_never() {
            written += bytes.unwrap();
        }
        drop(client);

        let mut received = Vec::new();
        assert_eq!(
            server.read_to_end(&mut received).await.unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
        assert!(received.len() < written);
    }
}
