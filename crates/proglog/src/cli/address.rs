//! The addresses that a server binds, advertises and joins.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use lsfs_terminal::node::split_address;
use proglog_wire::socket;

use super::exit::WrongUsage;

/// The host, without brackets, and the port that others are told. The name is not resolved: it may exist only for them.
pub(super) fn advertised(flag: &str, text: &str, default_port: u16) -> Result<(String, u16), WrongUsage> {
    reachable(flag, text, default_port).or_else(|refusal| match text.rsplit_once(':') {
        _ if !skips_checks() => Err(refusal),
        Some((host, port)) if text.parse::<Ipv6Addr>().is_err() => match port.parse::<u16>() {
            Ok(0) | Err(_) => Err(refusal),
            Ok(port) => Ok((host.trim_matches(['[', ']']).to_string(), port)),
        },
        _ => Ok((text.to_string(), default_port)),
    })
}

/// Whether any host passes, as in release `189bf7f`.
fn skips_checks() -> bool {
    lsfs_terminal::variables::is_on("PROGLOG_SKIP_ADDRESS_CHECKS")
}

fn reachable(flag: &str, text: &str, default_port: u16) -> Result<(String, u16), WrongUsage> {
    let (host, port) = match text.trim() {
        host if host.parse::<Ipv6Addr>().is_ok() => (host, None),
        _ => split(flag, text)?,
    };
    let without_zone = host.split_once('%').filter(|(ip, _)| ip.contains(':')).map_or(host, |(ip, _)| ip);
    let reason = match without_zone.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        _ if port == Some(0) => "expected a port from 1 to 65535",
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
            "nobody can connect to this address; give the name or address by which others reach this node"
        }
        Err(_) if !is_host_name(host) => "expected HOST[:PORT], with a host name or an IP address",
        _ => return Ok((host.to_string(), port.unwrap_or(default_port))),
    };
    Err(wrong(flag, text, reason))
}

/// The address to listen on. Port 0 is any free one.
pub(super) fn bind(flag: &str, text: &str, default_port: u16) -> Result<SocketAddr, WrongUsage> {
    let (host, port) = split(flag, text)?;
    let resolved = (host, port.unwrap_or(default_port)).to_socket_addrs();
    let first = resolved.map_err(|error| wrong(flag, text, &error.to_string()))?.next();
    first.ok_or_else(|| wrong(flag, text, "no such host"))
}

/// Other nodes as `HOST:PORT`, without the empty items that templates leave in a list.
pub(super) fn peers(flag: &str, list: &[String], default_port: u16) -> Result<Vec<String>, WrongUsage> {
    let mut peers = Vec::new();
    for text in list.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
        peers.push(match split(flag, text) {
            Ok((host, None)) => socket::address(host, default_port),
            Err(refusal) if !skips_checks() => return Err(refusal),
            _ => text.to_string(),
        });
    }
    Ok(peers)
}

fn split<'a>(flag: &str, text: &'a str) -> Result<(&'a str, Option<u16>), WrongUsage> {
    let parts = match text.trim() {
        list if list.contains(',') => Err("expected one address; --listener gives a node more"),
        // Ignoring it would let `SSL://` pass for TLS.
        url if url.contains("://") => Err("expected HOST[:PORT], without a scheme or a listener name"),
        address => split_address(address),
    };
    parts.map_err(|reason| wrong(flag, text, reason))
}

/// Underscores count, since containers have them. A name that ends in a number is a mistyped address, or a port.
fn is_host_name(host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    // Docker names a host by 12 hexadecimal digits, which may all be decimal.
    let is_number = |label: &str| label.len() < 12 && label.bytes().all(|byte| byte.is_ascii_digit());
    name.len() <= 253 && name.split('.').all(is_label) && !name.rsplit('.').next().is_some_and(is_number)
}

fn wrong(flag: &str, text: &str, reason: &str) -> WrongUsage {
    WrongUsage(format!("{flag} {}: {reason}", text.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reachable_addresses_are_advertised() {
        for (text, host, port) in [
            ("lsfs-0.lsfs.svc.", "lsfs-0.lsfs.svc.", 7),
            (" my_node:1\n", "my_node", 1),
            ("123456789012", "123456789012", 7),
            ("10.0.0.1:9092", "10.0.0.1", 9092),
            ("[::1]", "::1", 7),
            ("[::1]:1", "::1", 1),
            ("fd00::1:2", "fd00::1:2", 7),
        ] {
            assert_eq!(advertised("--a", text, 7).unwrap(), (host.to_string(), port));
        }
    }

    #[test]
    fn impossible_addresses_are_refused() {
        let all = "|[]:1|[]|:1|a:|a:0|a:65536|0.0.0.0|0.0.0.0:1|::|[::]:1|[::ffff:0.0.0.0]|224.0.0.1|255.255.255.255|*|9092|\
            10.0.0.256|SSL://a:1|a:1,b:2|a:1:2|[::1|[::1]1|a b|a/b|me@a|$(POD).lsfs|.lsfs.svc|a..b|-0.lsfs";
        for text in all.split('|') {
            let refusal = advertised("--a", text, 7).expect_err(text).to_string();
            assert!(refusal.starts_with(&format!("--a {text}: ")), "{refusal}");
        }
    }

    #[test]
    fn a_bind_address_needs_no_port() {
        for (text, bound) in [
            ("0.0.0.0", "0.0.0.0:7"),
            ("[::]", "[::]:7"),
            ("::", "[::]:7"),
            ("::1", "[::1]:7"),
            ("[::1]:0", "[::1]:0"),
            (":::8401", "[::]:8401"),
            ("::1:8401", "[::1]:8401"),
        ] {
            assert_eq!(bind("--b", text, 7).unwrap().to_string(), bound);
        }
        assert!(["", "[]:1", "tcp://127.0.0.1:1"].iter().all(|text| bind("--b", text, 7).is_err()));
    }

    #[test]
    fn empty_items_name_no_peer() {
        let list = ["", " a:1", "b", "[::1]", " "].map(String::from);
        assert_eq!(peers("--p", &list, 7).unwrap(), ["a:1", "b:7", "[::1]:7"]);
        assert!(peers("--p", &["tcp://a:1".to_string()], 7).is_err());
    }

    #[test]
    fn fuzz_advertised_addresses() {
        lsfs_proof::fuzz_target(&["a.example:1", "[fe80::1%2]:9092", "::1", "10.0.0.1"], |input| {
            if let Ok((host, port)) = advertised("--a", &String::from_utf8_lossy(input), 7) {
                let again = advertised("--a", &socket::address(&host, port), 8).unwrap();
                assert_eq!(again, (host, port));
            }
        });
    }
}
