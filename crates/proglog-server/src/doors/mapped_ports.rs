//! Learns from readiness probes under which address a container's port is published.
//!
//! A Kafka request does not say which address its client dialled, but an HTTP request does. What a probe says applies only to
//! clients from the same IP address, so the host and other containers are each told an address that they can reach.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Mutex;

use axum::http::uri::Authority;
use axum::http::{Request, header};
use proglog_wire::threads::lock;

use super::proxy_protocol::Endpoints;

/// With more, the client that has not probed for longest is forgotten.
const CLIENTS_MAX: usize = 256;
const HOST_BYTES_MAX: usize = 253;

#[derive(Default)]
pub(super) struct MappedPorts(Mutex<VecDeque<(IpAddr, String, u16)>>);

impl MappedPorts {
    pub(super) fn learn<B>(&self, ends: Endpoints, request: &Request<B>) {
        let Some((host, port)) = probed_address(request) else { return };
        // The image's own health check does not pass the mapping, but may come from the same address as the host's clients.
        let is_own_host = host.parse::<IpAddr>() == Ok(ends.server.ip().to_canonical())
            || host.eq_ignore_ascii_case("localhost") && ends.client.ip().to_canonical().is_loopback();
        if port == ends.server.port() && is_own_host {
            return;
        }
        let mut known = lock(&self.0);
        known.retain(|(client, ..)| *client != ends.client.ip());
        known.push_front((ends.client.ip(), host, port));
        known.truncate(CLIENTS_MAX);
    }

    pub(super) fn address_for(&self, client: IpAddr) -> Option<(String, u16)> {
        lock(&self.0).iter().find(|(ip, ..)| *ip == client).map(|(_, host, port)| (host.clone(), *port))
    }
}

fn probed_address<B>(request: &Request<B>) -> Option<(String, u16)> {
    if request.uri().path() != "/readyz" {
        return None;
    }
    let in_header = || request.headers().get(header::HOST)?.to_str().ok()?.parse::<Authority>().ok();
    let authority = request.uri().authority().cloned().or_else(in_header)?;
    let (host, port) = (authority.host().trim_matches(['[', ']']), authority.port_u16()?);
    (port != 0 && (1..=HOST_BYTES_MAX).contains(&host.len())).then(|| (host.to_string(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_sets_the_address_for_its_own_client_only() {
        let ports = MappedPorts::default();
        let ends =
            Endpoints { client: "192.0.2.1:5".parse().unwrap(), server: "192.0.2.2:6".parse().unwrap() };
        for (path, host) in
            [("/readyz", "[::1]:7"), ("/", "a:8"), ("/readyz", "a"), ("/readyz", "192.0.2.2:6")]
        {
            ports.learn(ends, &Request::get(path).header(header::HOST, host).body(()).unwrap());
            assert_eq!(ports.address_for(ends.client.ip()), Some(("::1".to_string(), 7)));
        }
        assert_eq!(ports.address_for(ends.server.ip()), None);
    }

    #[test]
    fn a_health_check_from_loopback_keeps_the_learned_address() {
        for (client, port) in [("127.0.0.1:5", 7), ("[::1]:5", 7), ("192.0.2.1:5", 6)] {
            let ports = MappedPorts::default();
            let ends = Endpoints { client: client.parse().unwrap(), server: "127.0.0.1:6".parse().unwrap() };
            for host in ["localhost:7", "localhost:6"] {
                ports.learn(ends, &Request::get("/readyz").header(header::HOST, host).body(()).unwrap());
            }
            assert_eq!(ports.address_for(ends.client.ip()), Some(("localhost".to_string(), port)));
        }
    }
}
