//! The listeners of a server, and the settings that they share.

use std::num::NonZeroUsize;
use std::sync::Arc;

use proglog_node::access::Logins;
use proglog_wire::tls::ServerTls;
use tokio::net::TcpListener;

use super::Oidc;

/// The settings of one client port.
pub struct Listener {
    /// `None` for the main port. Nodes match their listeners by name.
    pub name: Option<Arc<str>>,
    /// Without it, a client is told the address that it connected to.
    pub advertised: Option<(String, u16)>,
    /// With it, the port speaks only TLS.
    pub tls: Option<Arc<ServerTls>>,
    /// Clients speak TLS to a proxy in front of the port.
    pub is_behind_tls_proxy: bool,
    /// Every connection starts with a PROXY protocol header.
    pub expects_proxy_header: bool,
    /// How clients may authenticate.
    pub logins: Logins,
    /// Whether they must. With `None`, they must if `tls` has a CA.
    pub requires_login: Option<bool>,
    /// Whether SASL PLAIN and HTTP Basic work without TLS.
    pub allows_plain_passwords: bool,
}

impl Listener {
    /// Whether its clients speak TLS, to this node or to a proxy.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some() || self.is_behind_tls_proxy
    }
}

/// The settings of a server that are not in the public [`ServerOptions`](super::ServerOptions).
#[derive(Default)]
pub struct NetworkOptions {
    /// The named listeners.
    pub listeners: Vec<(TcpListener, Listener)>,
    /// Whether SASL PLAIN and HTTP Basic work without TLS on the main port.
    pub allows_plain_passwords: bool,
    /// Whether the main port learns its advertised address from readiness probes.
    pub advertises_from_probe: bool,
    /// How many connections an IP address may have, over all listeners.
    pub connections_per_ip_max: Option<NonZeroUsize>,
    /// The issuer whose tokens are accepted.
    pub oidc: Option<Arc<Oidc>>,
}
