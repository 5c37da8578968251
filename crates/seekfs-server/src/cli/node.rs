//! The node that runs on this machine, if one does: it says where its objects are.

use std::time::Duration;

use anyhow::anyhow;
use lsfs_terminal::node::parse_address;
use lsfs_terminal::text::read_secret;

use super::exit::WrongUsage;
use crate::node::NodeStore;

/// The directory or the bucket with the objects of the first of these nodes that answers.
pub(super) async fn objects(servers: &str) -> anyhow::Result<String> {
    let addresses = servers.trim_end().trim_end_matches(',').split(',');
    let addresses = addresses.map(parse_address).collect::<Result<Vec<_>, _>>();
    let addresses = addresses.map_err(|reason| WrongUsage(format!("--server {servers}: {reason}")))?;
    seekfs::store::install_cryptography();
    // It speaks no TLS, so it must work on a system without certificates.
    let client = reqwest::Client::builder().tls_certs_only([]);
    let client = client.timeout(Duration::from_secs(10)).no_proxy().build()?;
    let of_file = lsfs_terminal::variables::find("PROGLOG_TOKEN_FILE").and_then(|(name, file)| {
        read_secret(file.as_ref()).inspect_err(|error| tracing::warn!("{name} is not used: {error:#}")).ok()
    });
    let token = of_file.or_else(|| lsfs_terminal::variables::text("PROGLOG_TOKEN"));
    let mut left = addresses.iter();
    let (address, answer) = loop {
        let Some(address) = left.next() else {
            let reason = format!(
                "no store is named, and no node runs on {}: start one with `lsfs up`, or say --s3-endpoint DIRECTORY or URL",
                addresses.join(" or ")
            );
            return Err(WrongUsage(reason).into());
        };
        let mut request = client.get(format!("http://{address}/store"));
        if let Some(token) = &token {
            request = request.bearer_auth(token.trim());
        }
        if let Ok(answer) = request.send().await {
            break (address, answer);
        }
    };
    if matches!(answer.status().as_u16(), 400 | 401 | 403) {
        anyhow::bail!(
            "the node on {address} has TLS or ACLs, and does not say where its objects are: name its store, or the folder `objects` in its \
             data directory, with --s3-endpoint. Without TLS, an admin's token in PROGLOG_TOKEN works, too"
        );
    }
    let answer = answer.error_for_status().map_err(|_| {
        anyhow!("what runs on {address} has no objects; name a store with --s3-endpoint DIRECTORY or URL")
    })?;
    let NodeStore { url } = serde_json::from_slice(&answer.bytes().await?)?;
    if std::fs::metadata(&url).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
        anyhow::bail!(
            "the node keeps its files in {url}, which only its own user may enter; run this as that user, or give the node a --store"
        );
    }
    Ok(url)
}
