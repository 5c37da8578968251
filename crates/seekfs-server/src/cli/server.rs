//! What is asked of a server that runs: `seekfs health` and `seekfs warm`.

use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use lsfs_terminal::summary::{Stopwatch, bytes_in_time, counted};
use lsfs_terminal::{output, progress};
use reqwest::{Client, Response, StatusCode};
use serde_json::Value;

use super::ViewArgs;
use super::exit::No;
use super::settings::Settings;
use crate::config::Config;

/// Files that are read at the same time.
const AT_ONCE: usize = 8;

/// Check that the server runs and its object store responds
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs health
  seekfs health --api-listen 10.0.0.5:7070")]
pub(super) struct HealthArgs {}

/// Prefetch files into the server's cache
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs warm --ns training
  seekfs warm --ns training images/ --at v-12
  seekfs warm --ns training --config /etc/seekfs.toml")]
pub(super) struct WarmArgs {
    /// Only paths with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    view: ViewArgs,
}

/// A server, and how it is asked.
struct Server {
    client: Client,
    config: Config,
}

impl Server {
    fn new(settings: &Settings) -> anyhow::Result<Server> {
        seekfs::store::install_cryptography();
        let client =
            Client::builder().tls_certs_only([]).no_proxy().read_timeout(Duration::from_secs(60)).build()?;
        Ok(Server { client, config: settings.config()? })
    }

    async fn get(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Response> {
        let listen = &self.config.api.listen;
        let mut request = self.client.get(format!("http://{listen}{path}")).query(query);
        let tokens = self.config.tokens();
        let namespace = query.iter().find(|(name, _)| *name == "ns").map(|(_, namespace)| *namespace);
        if let Some(token) = namespace.and_then(|name| tokens.of(name)) {
            request = request.bearer_auth(token);
        }
        let answer = request.send().await;
        let answer = answer.map_err(|error| {
            anyhow!("could not ask {listen}: {}; is the server running?", error.without_url())
        })?;
        let status = answer.status();
        if status.is_success() {
            return Ok(answer);
        }
        let said = answer.bytes().await.unwrap_or_default();
        let said = serde_json::from_slice(&said)
            .ok()
            .and_then(|said: Value| Some(said["error"].as_str()?.to_string()));
        let said = said.unwrap_or_else(|| format!("{listen} has answered {status}"));
        match status {
            StatusCode::UNAUTHORIZED => Err(anyhow!(
                "{listen} wants a token; give this command the server's --config or --api-tokens"
            )),
            StatusCode::NOT_FOUND | StatusCode::SERVICE_UNAVAILABLE => Err(No(said).into()),
            _ => Err(anyhow!(said)),
        }
    }
}

pub(super) async fn health(settings: &Settings, _: &HealthArgs) -> anyhow::Result<()> {
    let server = Server::new(settings)?;
    server.get("/healthz", &[]).await?;
    server.get("/readyz", &[]).await.context("the server runs, but its object store does not answer")?;
    output::print(b"ok\n")
}

pub(super) async fn warm(settings: &Settings, args: &WarmArgs) -> anyhow::Result<()> {
    let server = Server::new(settings)?;
    let (ns, at) = (args.view.namespace.ns.as_str(), args.view.at.clone());
    let (mut files, mut after, mut version) = (Vec::<(String, u64)>::new(), String::new(), at);
    loop {
        let mut query = vec![("ns", ns), ("prefix", &args.prefix), ("after", &after)];
        query.extend(version.as_deref().map(|version| ("v", version)));
        let page: Value = serde_json::from_slice(&server.get("/list", &query).await?.bytes().await?)?;
        let listed = page["files"].as_array().into_iter().flatten();
        files.extend(
            listed.filter_map(|file| Some((file["path"].as_str()?.to_string(), file["size"].as_u64()?))),
        );
        // All of one version, also if another one is published meanwhile.
        version = version.or_else(|| Some(page["version"].as_u64()?.to_string()));
        match page["next"].as_str() {
            Some(next) => after = next.to_string(),
            None => break,
        }
    }
    let version = version.unwrap_or_default();
    let bytes = files.iter().map(|(_, size)| size).sum();
    let (bar, watch) = (progress::bar("warming", bytes), Stopwatch::start());
    let reads = files.iter().map(async |(path, _)| {
        let mut answer = server.get("/blob", &[("ns", ns), ("path", path), ("v", &version)]).await?;
        while let Some(piece) = answer.chunk().await.with_context(|| format!("{path} was cut short"))? {
            bar.inc(piece.len() as u64);
        }
        anyhow::Ok(())
    });
    stream::iter(reads).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    bar.finish_and_clear();
    let read =
        format!("{}, {}\n", counted(files.len() as u64, "file"), bytes_in_time(bytes, watch.seconds()));
    output::print(read.as_bytes())
}
