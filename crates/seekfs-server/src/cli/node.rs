//! The node that runs on this machine, if one does: it says where its objects are.

use std::time::Duration;

use anyhow::anyhow;

use super::exit::WrongUsage;
use crate::node::NodeStore;

/// Where a node is that was started without settings.
const ADDRESS: &str = "127.0.0.1:8400";

/// The directory or the bucket with the objects of the node.
pub(super) async fn objects() -> anyhow::Result<String> {
    let address = std::env::var("PROGLOG_SERVER").unwrap_or_else(|_| ADDRESS.to_string());
    seekfs::store::install_cryptography();
    let client = reqwest::Client::builder().timeout(Duration::from_secs(10)).no_proxy().build()?;
    let mut request = client.get(format!("http://{address}/store"));
    let of_file = std::env::var_os("PROGLOG_TOKEN_FILE").and_then(|file| std::fs::read_to_string(file).ok());
    if let Some(token) = of_file.or_else(|| std::env::var("PROGLOG_TOKEN").ok()) {
        request = request.bearer_auth(token.trim());
    }
    let Ok(answer) = request.send().await else {
        let reason = format!(
            "no store is named, and no node runs on {address}: start one with `lsfs up`, or say --s3-endpoint DIRECTORY or URL"
        );
        return Err(WrongUsage(reason).into());
    };
    if matches!(answer.status().as_u16(), 400 | 401 | 403) {
        anyhow::bail!(
            "the node on {address} has TLS or rules, and does not say where its objects are: name its store, or the folder `objects` in its \
             data directory, with --s3-endpoint. Without TLS, an admin's token in PROGLOG_TOKEN works, too"
        );
    }
    let answer = answer.error_for_status().map_err(|_| {
        anyhow!("what runs on {address} has no objects; name a store with --s3-endpoint DIRECTORY or URL")
    })?;
    let NodeStore { url } = serde_json::from_slice(&answer.bytes().await?)?;
    Ok(url)
}
