//! Versions 1 and 2 of the PROXY protocol, by which a load balancer passes on the client's address.

use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};

const V1: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const V2_FIXED_BYTES: usize = 16;
/// With its extensions, which are skipped.
const V2_BYTES_MAX: usize = 16 << 10;
/// This many bytes tell a header from any request.
pub(super) const PREFIX_BYTES: usize = V1.len();

const MISSING: &str = "the listener expects a PROXY header, and the client sent none";
const MALFORMED: &str = "the PROXY header is malformed";
const TOO_LONG: &str = "the PROXY header is too long";
pub(super) const INCOMPLETE: &str = "the PROXY header is incomplete";
pub(super) const UNEXPECTED: &str = "unexpected PROXY header: use a --listener with proxy-protocol=true";

/// Both ends of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoints {
    pub(super) client: SocketAddr,
    pub(super) server: SocketAddr,
}

/// Whether a connection that starts with these bytes starts with a header.
pub(super) fn is_header(prefix: &[u8; PREFIX_BYTES]) -> bool {
    V1.starts_with(prefix) || V2.starts_with(prefix)
}

/// Reads a header, and no byte after it. `None` if it names no TCP client, as in a balancer's health check.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<Endpoints>, &'static str> {
    let mut header = Vec::new();
    while let count @ 1.. = missing_bytes(&header)? {
        let start = header.len();
        header.resize(start + count, 0);
        stream.read_exact(&mut header[start..]).await.map_err(|_| INCOMPLETE)?;
    }
    match header.strip_prefix(V1) {
        Some(line) if line.starts_with(b"UNKNOWN") => Ok(None),
        Some(line) => parse_v1(line).map(Some).ok_or(MALFORMED),
        None => parse_v2(&header),
    }
}

/// How many more bytes certainly belong to a header.
fn missing_bytes(header: &[u8]) -> Result<usize, &'static str> {
    match header.len() {
        0 => Ok(PREFIX_BYTES),
        _ if header.starts_with(V1) && header.ends_with(b"\n") => Ok(0),
        length if header.starts_with(V1) => (length < V1_BYTES_MAX).then_some(1).ok_or(TOO_LONG),
        length if V2.starts_with(header) => Ok(V2_FIXED_BYTES - length),
        length if header.starts_with(V2) => {
            let total = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([header[14], header[15]]));
            if total > V2_BYTES_MAX { Err(TOO_LONG) } else { Ok(total - length) }
        }
        _ => Err(MISSING),
    }
}

fn parse_v1(line: &[u8]) -> Option<Endpoints> {
    let fields: Vec<&str> = std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
    let [family @ ("TCP4" | "TCP6"), client, server, client_port, server_port] = fields[..] else {
        return None;
    };
    let address = |ip: &str, port: &str| {
        let ip = ip.parse::<IpAddr>().ok().filter(|ip| ip.is_ipv4() || family == "TCP6")?;
        Some(SocketAddr::new(ip.to_canonical(), port.parse().ok()?))
    };
    Some(Endpoints { client: address(client, client_port)?, server: address(server, server_port)? })
}

fn parse_v2(header: &[u8]) -> Result<Option<Endpoints>, &'static str> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    const UNSPECIFIED: u8 = 0x00;
    const TCP4: u8 = 0x11;
    const TCP6: u8 = 0x21;
    const UNIX: u8 = 0x31;

    let ip_bytes: usize = match (header[12], header[13]) {
        (LOCAL, _) | (PROXY, UNSPECIFIED | UNIX) => return Ok(None),
        (PROXY, TCP4) => 4,
        (PROXY, TCP6) => 16,
        _ => return Err(MALFORMED),
    };
    let (ips, ports) = header[V2_FIXED_BYTES..].split_at_checked(2 * ip_bytes).ok_or(MALFORMED)?;
    let address = |index: usize| {
        let bytes = &ips[index * ip_bytes..][..ip_bytes];
        let ip = match <[u8; 4]>::try_from(bytes) {
            Ok(short) => IpAddr::from(short),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
        };
        Some(SocketAddr::new(ip, u16::from_be_bytes(*ports.get(2 * index..)?.first_chunk::<2>()?)))
    };
    Ok(Some(Endpoints { client: address(0).ok_or(MALFORMED)?, server: address(1).ok_or(MALFORMED)? }))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// The outcome, and how many bytes were read.
    fn parse(bytes: &[u8]) -> (Result<Option<Endpoints>, &'static str>, usize) {
        let mut rest = bytes;
        let outcome = read(&mut rest).now_or_never().unwrap();
        (outcome, bytes.len() - rest.len())
    }

    fn v2(rest: &[u8]) -> Vec<u8> {
        [V2, rest].concat()
    }

    fn valid() -> [(Vec<u8>, Option<Endpoints>); 6] {
        let ends = |client: &str, server: &str| {
            Some(Endpoints { client: client.parse().unwrap(), server: server.parse().unwrap() })
        };
        let (short, long) = (ends("192.0.2.1:5", "192.0.2.2:6"), ends("[::1]:5", "[::2]:6"));
        let ips = [1_u128.to_be_bytes(), 2_u128.to_be_bytes()].concat();
        [
            (b"PROXY TCP4 192.0.2.1 192.0.2.2 5 6\r\n".to_vec(), short),
            (b"PROXY TCP6 ::1 ::2 5 6\r\n".to_vec(), long),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (v2(&[0x21, 0x11, 0, 15, 192, 0, 2, 1, 192, 0, 2, 2, 0, 5, 0, 6, 4, 0, 0]), short),
            ([v2(&[0x21, 0x21, 0, 36]), ips, vec![0, 5, 0, 6]].concat(), long),
            (v2(&[0x20, 0, 0, 0]), None),
        ]
    }

    #[test]
    fn a_header_is_read_without_the_request_after_it() {
        for (mut bytes, expected) in valid() {
            let length = bytes.len();
            assert!(is_header(bytes.first_chunk().unwrap()));
            assert_eq!(parse(&bytes[..length - 1]).0, Err(INCOMPLETE));
            bytes.extend(b"GET");
            assert_eq!(parse(&bytes), (Ok(expected), length));
        }
    }

    #[test]
    fn an_invalid_header_is_refused_with_its_cause() {
        for (bytes, cause) in [
            (b"PRI * HTTP/2.0\r\n".to_vec(), MISSING),
            (b"PROXY TCP4 ::1 ::2 5 6\r\n".to_vec(), MALFORMED),
            (b"PROXY TCP6 ::1 ::2 5 65536\r\n".to_vec(), MALFORMED),
            (V1.repeat(20), TOO_LONG),
            (v2(&[0x21, 0x11, 0, 1, 0]), MALFORMED),
            (v2(&[0x31, 0, 0, 0]), MALFORMED),
            (v2(&[0x21, 0x11, 255, 255]), TOO_LONG),
        ] {
            assert_eq!(parse(&bytes).0, Err(cause), "{bytes:?}");
        }
    }

    #[test]
    fn fuzz_proxy_header() {
        lsfs_proof::fuzz_target(&valid().map(|(bytes, _)| bytes), |input| {
            let (outcome, length) = parse(input);
            assert!(length <= V2_BYTES_MAX);
            assert_eq!(parse(&input[..length]), (outcome, length));
        });
    }
}
