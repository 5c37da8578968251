//! What the commands of all products know of the node on this machine.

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
    let bound = file
        .get("bind-addr")
        .and_then(Value::as_str)
        .map(|bound| bound.rsplit_once(':').map_or(bound, |(host, _)| host));
    let host = bound.filter(|host| !["0.0.0.0", "[::]"].contains(host)).unwrap_or("127.0.0.1");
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
    match address.rsplit_once(':') {
        _ if address.is_empty() => Err("expected HOST:PORT"),
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok(address.to_string()),
        Some(_) if !address.ends_with(']') => Err("expected HOST:PORT, with a port from 1 to 65535"),
        _ => Ok(format!("{address}:{PORT}")),
    }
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
