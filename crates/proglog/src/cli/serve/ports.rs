//! The addresses of the main port and the peer port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use proglog_node::meta::LEVEL;
use proglog_node::node::ClusterOptions;
use proglog_replication::cluster::{Contact, Tcp, accept};
use proglog_wire::socket;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::{PEER_PORT, RPC_PORT, ServeArgs};
use crate::cli::exit::WrongUsage;
use crate::cli::listeners::reachable_ip;
use crate::cli::port_owner::port_owner;
use crate::cli::security::Secured;
use crate::cli::{Program, address};

/// Where other nodes reach this one.
fn bind_address(args: &ServeArgs) -> anyhow::Result<SocketAddr> {
    Ok(address::bind("--bind-addr", args.bind_addr.as_deref().unwrap_or("127.0.0.1:8401"), PEER_PORT)?)
}

/// How the node takes part in a cluster, with the port for other nodes open.
pub(super) fn cluster_options(
    runtime: &Handle,
    args: &ServeArgs,
    secured: &Secured,
    clients: SocketAddr,
    advertised: Option<&(String, u16)>,
) -> anyhow::Result<ClusterOptions> {
    let mut wanted = bind_address(args)?;
    let host = match advertised {
        Some((host, _)) => host.clone(),
        None => reachable_ip(wanted.ip()).to_string(),
    };
    let peer_addr = args.listeners.advertise_peer_addr.as_deref();
    // Whoever reaches this port can join, and needs no rule.
    let stays_here = !wanted.ip().is_loopback() && secured.nodes.is_none() && args.insecure != Some(true);
    if stays_here && (peer_addr.is_some() || !args.start_join_addrs.is_empty()) {
        let reason = "nodes on several machines need --peer-tls-cert-file, --peer-tls-key-file and --peer-tls-ca-file, or --insecure";
        return Err(WrongUsage(reason.to_string()).into());
    }
    if stays_here {
        wanted.set_ip([127, 0, 0, 1].into());
    }
    let bound = match runtime.block_on(TcpListener::bind(wanted)) {
        // Nobody asked for this port. The others are told which one it is.
        Err(error)
            if error.kind() == io::ErrorKind::AddrInUse
                && args.bind_addr.is_none()
                && peer_addr.is_none() =>
        {
            runtime.block_on(TcpListener::bind(SocketAddr::new(wanted.ip(), 0)))
        }
        bound => bound,
    };
    let listener = bound.map_err(|error| anyhow!("could not listen for other nodes on {wanted}: {error}"))?;
    let bound = listener.local_addr()?;
    let (peer_host, peer_port) = match peer_addr {
        Some(text) => address::advertised("--advertise-peer-addr", text, bound.port())?,
        None => (host.clone(), bound.port()),
    };
    secured.nodes.iter().try_for_each(|tls| tls.expect_host(&peer_host))?;
    let clients = advertised.map_or(clients.port(), |(_, port)| *port);
    let _runtime = runtime.enter();
    Ok(ClusterOptions {
        net: Arc::new(Tcp(secured.nodes.clone())),
        accepted: accept(listener, secured.nodes.clone()),
        contact: Contact {
            nodes: if stays_here { bound.to_string() } else { socket::address(&peer_host, peer_port) },
            clients: socket::address(&host, clients),
            rack: args.rack.clone().unwrap_or_default(),
            level: LEVEL,
            since_ms: 0,
        },
        join: args.start_join_addrs.clone(),
        may_be_missed: args.expects_others(),
        remove_after: args
            .remove_after_minutes
            .filter(|minutes| *minutes > 0)
            .map(|minutes| Duration::from_secs(60) * minutes),
    })
}

/// Where clients are served: the host of the bind address, and the port for clients.
pub(super) fn client_address(args: &ServeArgs, has_tls: bool) -> anyhow::Result<SocketAddr> {
    let host = bind_address(args)?.ip();
    if !host.is_loopback() && !has_tls && args.insecure != Some(true) {
        let reason = format!(
            "{host} can be reached by other machines, and this server has no TLS: everybody there could read and write. \
             Add --server-tls-cert-file and --server-tls-key-file (`lsfs cert` creates them), or --insecure if that is meant"
        );
        return Err(WrongUsage(reason).into());
    }
    Ok(SocketAddr::new(host, args.rpc_port.unwrap_or(RPC_PORT)))
}

/// Says who has the port, and a way out.
pub(super) fn explain_port(program: Program, address: SocketAddr, error: &io::Error) -> anyhow::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return anyhow!("could not listen on {address}: {error}");
    }
    let port = address.port();
    let owner = port_owner(port).map(|(name, id)| format!(" by {name} (process {id})")).unwrap_or_default();
    let other = port.checked_add(100).unwrap_or(RPC_PORT);
    let Program { name, start, .. } = program;
    anyhow!("port {port} is taken{owner}. Choose another: {name} {start} --rpc-port {other}")
}
