//! The flags for named listeners and connection limits, and the sockets that they open.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::builder::BoolishValueParser;
use proglog_server::doors::Listener;
use proglog_wire::socket;
use proglog_wire::tls::ServerTls;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::address;
use super::exit::WrongUsage;
use super::listener_spec::{self, ListenerSpec, TlsMode};
use super::security::{Secured, SecurityArgs, TlsFiles};
use super::store::YES;

/// Connections that the system keeps until the server takes them. With the usual 128, a crowd has to try again after seconds.
pub(super) const BACKLOG: i32 = 4096;
/// Every greeting between nodes lists them.
const LISTENERS_MAX: usize = 16;
/// The port of a listener that names none.
const KAFKA_PORT: u16 = 9092;

#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct ListenerArgs {
    /// Another port for clients, as name=NAME,bind=HOST:PORT. More keys: advertise=HOST:PORT, tls=on (or off, proxy), cert, key, ca, password-file, auth=mtls+scram+plain+oauthbearer+anonymous, proxy-protocol=true. Repeat it, or separate listeners with `;`
    #[arg(long, env = "PROGLOG_LISTENER", value_name = "SETTINGS", value_delimiter = ';')]
    #[serde(deserialize_with = "listener_spec::from_file")]
    listener: Vec<String>,
    /// The advertised address for other nodes [default: the host of --advertise-addr, with the port of --bind-addr]
    #[arg(long, env = "PROGLOG_ADVERTISE_PEER_ADDR", value_name = "HOST[:PORT]")]
    pub(super) advertise_peer_addr: Option<String>,
    /// For a single node in a test container: advertise the address at which the client's machine last requested /readyz [default:
    /// false]
    #[arg(long, env = "PROGLOG_ADVERTISE_FROM_PROBE", value_name = YES, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(super) advertise_from_probe: Option<bool>,
    /// The maximum number of connections per IP address. Health probes and other nodes are exempt [default: no limit]
    #[arg(long, env = "PROGLOG_MAX_CONNECTIONS_PER_IP", value_name = "N")]
    pub(super) max_connections_per_ip: Option<NonZeroUsize>,
}

impl ListenerArgs {
    /// These settings, and those of a file where there are none.
    pub(super) fn or(self, file: ListenerArgs) -> ListenerArgs {
        ListenerArgs {
            listener: if self.texts().is_empty() { file.listener } else { self.listener },
            advertise_peer_addr: self.advertise_peer_addr.or(file.advertise_peer_addr),
            advertise_from_probe: self.advertise_from_probe.or(file.advertise_from_probe),
            max_connections_per_ip: self.max_connections_per_ip.or(file.max_connections_per_ip),
        }
    }

    fn texts(&self) -> Vec<&str> {
        self.listener
            .iter()
            .flat_map(|text| text.split(';'))
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .collect()
    }

    /// Checks the listeners, and reads their certificates. Returns each with its address to [`bind`].
    pub(super) fn read(
        &self,
        security: &SecurityArgs,
        secured: &mut Secured,
        is_insecure: bool,
    ) -> anyhow::Result<Vec<(SocketAddr, Listener)>> {
        let mut listeners: Vec<(SocketAddr, Listener)> = Vec::new();
        for text in self.texts() {
            let wrong = |reason: &str| WrongUsage(format!("--listener {}: {reason}", text.escape_debug()));
            let spec = ListenerSpec::parse(text).map_err(|reason| wrong(&reason))?;
            if listeners.len() == LISTENERS_MAX {
                return Err(wrong(&format!("a node has at most {LISTENERS_MAX} listeners")).into());
            }
            if listeners.iter().any(|(_, other)| other.name.as_deref() == Some(spec.name.as_str())) {
                return Err(wrong("another listener has this name").into());
            }
            let flag = |key: &str| format!("--listener {}: {key}", spec.name);
            let wanted = address::bind(&flag("bind"), spec.bind, KAFKA_PORT)?;
            let advertised = spec
                .advertise
                .map(|text| address::advertised(&flag("advertise"), text, wanted.port()))
                .transpose()?;
            let tls = read_tls(&spec, security, secured)?;
            let has_ca = tls.as_deref().is_some_and(ServerTls::has_ca);
            // Without `auth`, no listener is more open than the main port.
            let by_default = has_ca || secured.clients.as_deref().is_some_and(ServerTls::has_ca);
            let is_behind_tls_proxy = spec.tls == Some(TlsMode::Proxy);
            let listener = Listener {
                name: Some(spec.name.as_str().into()),
                advertised,
                tls,
                is_behind_tls_proxy,
                expects_proxy_header: spec.proxy_protocol,
                logins: spec.logins(),
                requires_login: Some(spec.auth.map_or(by_default, |auth| !auth.allows_anonymous)),
                allows_plain_passwords: is_insecure
                    || is_behind_tls_proxy
                    || spec.auth.is_some_and(|auth| auth.logins.plain),
            };
            if listener.tls.is_none() && (spec.tls == Some(TlsMode::On) || spec.ca.is_some()) {
                return Err(wrong("TLS needs cert, or --server-tls-cert-file").into());
            }
            if !has_ca && spec.auth.is_some_and(|auth| auth.logins.mtls) {
                return Err(wrong("mtls needs TLS on this node, with ca or --server-tls-ca-file").into());
            }
            if !listener.has_tls() && !wanted.ip().is_loopback() && !is_insecure {
                let reason =
                    "other machines can reach it without TLS: add cert and key, tls=proxy, or --insecure";
                return Err(wrong(reason).into());
            }
            listeners.push((wanted, listener));
        }
        Ok(listeners)
    }
}

/// The TLS of a listener. The certificate and the CA default to those of the main port.
fn read_tls(
    spec: &ListenerSpec<'_>,
    security: &SecurityArgs,
    secured: &mut Secured,
) -> anyhow::Result<Option<Arc<ServerTls>>> {
    if spec.is_plaintext() {
        return Ok(None);
    }
    let (main, path) = (security.server_files(), |text: Option<&str>| text.map(PathBuf::from));
    // Without a CA, clients are not asked for a certificate.
    let ca = path(spec.ca).or_else(|| main.as_ref()?.ca.clone()).filter(|_| spec.logins().mtls);
    let files = match (path(spec.cert), main) {
        (Some(cert), main) => {
            let password_file = path(spec.password_file).or_else(|| main?.password_file);
            TlsFiles { cert, key: path(spec.key), ca, password_file }
        }
        (None, Some(main)) if main.ca != ca => TlsFiles { ca, ..main },
        (None, _) => return Ok(secured.clients.clone()),
    };
    secured.add_listener(&spec.name, files).map(Some)
}

/// The open sockets of the named listeners.
#[derive(Default)]
pub(super) struct Bound {
    pub(super) listeners: Vec<(TcpListener, Listener)>,
    /// The addresses that other nodes tell their clients, by listener name.
    pub(super) advertised: BTreeMap<String, String>,
    /// A line about each, for the start message.
    pub(super) lines: Vec<String>,
}

pub(super) fn bind(runtime: &Handle, listeners: Vec<(SocketAddr, Listener)>) -> anyhow::Result<Bound> {
    let mut bound = Bound::default();
    for (wanted, mut listener) in listeners {
        let name = listener.name.as_deref().unwrap_or_default().to_string();
        let opened = runtime
            .block_on(TcpListener::bind(wanted))
            .with_context(|| format!("--listener {name}: could not listen on {wanted}"))?;
        rustix::net::listen(&opened, BACKLOG)?;
        let local = opened.local_addr()?;
        if let Some((_, port)) = listener.advertised.as_mut().filter(|(_, port)| *port == 0) {
            *port = local.port();
        }
        let advertised = match &listener.advertised {
            Some((host, port)) => socket::address(host, port),
            None => SocketAddr::new(reachable_ip(local.ip()), local.port()).to_string(),
        };
        let tls = match &listener.tls {
            Some(_) => "with TLS",
            None if listener.is_behind_tls_proxy => "behind a TLS proxy",
            None => "without TLS",
        };
        bound.lines.push(format!("{name} on {local}, advertised as {advertised}, {tls}"));
        bound.advertised.insert(name, advertised);
        bound.listeners.push((opened, listener));
    }
    Ok(bound)
}

/// The address by which other machines reach a socket bound to `bound`, as far as the system knows. Nothing is sent.
pub(super) fn reachable_ip(bound: IpAddr) -> IpAddr {
    if !bound.is_unspecified() {
        return bound;
    }
    let source = |any: IpAddr, elsewhere: IpAddr| {
        let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
        socket.connect((elsewhere, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let ipv6 = if bound.is_ipv6() {
        source(bound, IpAddr::from([0x2001_u16, 0xDB8, 0, 0, 0, 0, 0, 1]))
    } else {
        None
    };
    // A socket on `[::]` takes IPv4 too, and the network may have nothing else.
    ipv6.or_else(|| source(IpAddr::from([0_u8; 4]), IpAddr::from([192, 0, 2, 1])))
        .unwrap_or(IpAddr::from([127, 0, 0, 1]))
}
