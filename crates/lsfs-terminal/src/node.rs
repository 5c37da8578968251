//! What the commands of all products know of the node on this machine.

use std::net::Ipv6Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::text::{FILE_MAX, read_file};

/// The port for clients of a node without settings.
pub const PORT: u16 = 8400;

/// The configuration file of all commands: the one that is named, else that in `LSFS_CONFIG`.
pub fn config_file(named: Option<&Path>) -> Option<PathBuf> {
    named
        .map(Path::to_path_buf)
        .or_else(|| std::env::var_os("LSFS_CONFIG").filter(|name| !name.is_empty()).map(PathBuf::from))
}

/// Where the node of the configuration file is reached. What is wrong with that file is said by those who need all of it.
pub fn address(named: Option<&Path>) -> String {
    let text = config_file(named).and_then(|path| read_file(&path, FILE_MAX).ok());
    let file: Table = text.and_then(|text| text.parse().ok()).unwrap_or_default();
    let bound = file.get("bind-addr").and_then(|bound| Some(split_address(bound.as_str()?.trim()).ok()?.0));
    let host = in_brackets(bound.filter(|host| !["0.0.0.0", "::"].contains(host)).unwrap_or("127.0.0.1"));
    let port = file.get("rpc-port").and_then(|port| meant(port, Value::is_integer)?.as_integer());
    format!("{host}:{}", port.unwrap_or(PORT.into()))
}

/// The first reading of a setting that fits: as it is, in lower case, or without its quotes.
pub fn meant(value: &Value, fits: impl Fn(&Value) -> bool) -> Option<Value> {
    let lower = value.as_str().map(|text| text.trim().to_lowercase());
    let bare = lower
        .as_ref()
        .and_then(|text| text.parse::<Value>().ok())
        .filter(|bare| !bare.is_table() && !bare.is_array());
    [Some(value.clone()), lower.map(Value::String), bare].into_iter().flatten().find(fits)
}

/// An address as people write it, as host and port: it may lack the usual port, or be a URL.
pub fn parse_address(text: &str) -> Result<String, &'static str> {
    let (scheme, address) = text.trim().split_once("://").unwrap_or(("tcp", text.trim()));
    let address = address.trim_end_matches('/');
    match &*scheme.to_lowercase() {
        "http" | "kafka" | "plaintext" | "sasl_plaintext" | "tcp" => {}
        "https" | "ssl" | "sasl_ssl" | "tls" | "kafka+ssl" => {
            return Err("expected HOST:PORT; --tls-ca-file turns TLS on");
        }
        _ => return Err("expected HOST:PORT, without this scheme"),
    }
    match split_address(address)? {
        (_, Some(_)) => Ok(address.to_string()),
        (host, None) => Ok(format!("{}:{PORT}", in_brackets(host))),
    }
}

/// The host of `HOST[:PORT]`, without brackets, and the port. In `::1:8401`, which can be read both ways, the end is the port.
pub fn split_address(text: &str) -> Result<(&str, Option<u16>), &'static str> {
    let is_ipv6 =
        |host: &str| host.split_once('%').map_or(host, |(ip, _zone)| ip).parse::<Ipv6Addr>().is_ok();
    let (host, port) = match text.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(port))) if is_ipv6(host) || !is_ipv6(text) => (host, Some(port)),
        Some(_) if !text.ends_with(']') && !is_ipv6(text) => {
            return Err("expected HOST:PORT, with a port from 1 to 65535");
        }
        _ => (text, None),
    };
    let host = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host);
    let is_stray =
        |letter: char| matches!(letter, '[' | ']') || letter.is_whitespace() || letter.is_control();
    if host.is_empty() || host.contains(is_stray) || (host.contains(':') && !is_ipv6(host)) {
        return Err("expected HOST:PORT");
    }
    Ok((host, port))
}

fn in_brackets(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_string() }
}

/// Keeps root from writing into the private directory of another user, or one of theirs below it. Their node could not change those files.
pub fn refuse_root_in(dir: &Path) -> anyhow::Result<()> {
    let (Ok(whole), Ok(owner @ 1..)) = (dir.canonicalize(), dir.metadata().map(|about| about.uid())) else {
        return Ok(());
    };
    // One that is open to others may be meant for root, as a volume of a container is.
    let is_private =
        |dir: &Path| dir.metadata().is_ok_and(|about| about.uid() == owner && about.mode() & 0o077 == 0);
    if rustix::process::geteuid().is_root() && whole.ancestors().any(is_private) {
        anyhow::bail!(
            "{} belongs to user {owner}, who could not use files that root makes there; run this with: sudo -u '#{owner}'",
            dir.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_needs_a_host_but_no_port() {
        for text in ["::1", "[::1]", "[::1]:8400", "PLAINTEXT://[::1]/"] {
            assert_eq!(parse_address(text).unwrap(), "[::1]:8400");
        }
        for text in ["", "[]", "[]:1", ":1", "a:", "a:1:2", "[::1"] {
            assert!(parse_address(text).is_err(), "{text}");
        }
    }
}
