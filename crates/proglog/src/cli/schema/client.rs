//! What commands ask a server's registry.

use anyhow::anyhow;
use proglog_schema::{Encoder, Schema, Source};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::cli::exit::WrongUsage;
use crate::cli::http::{get, in_path};
use crate::cli::server_arg::ServerArg;

pub(super) const REGISTRY: &str = "/v1/registry";

#[derive(Deserialize, Serialize)]
pub(super) struct Version {
    pub(super) subject: String,
    pub(super) version: i32,
    pub(super) id: i32,
    #[serde(flatten)]
    pub(super) source: Source,
}

/// Its path below the root of a registry.
pub(super) fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", in_path(subject))
}

/// Parsers and printers are not asynchronous, but run inside of the runtime.
pub(super) fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| Handle::current().block_on(work))
}

pub(super) fn ask<T: DeserializeOwned>(server: &ServerArg, path: &str) -> anyhow::Result<T> {
    wait(get(server, &format!("{REGISTRY}{path}")))
}

/// Parses a schema with those that it refers to. The outer error is the server's.
pub(super) fn parse(server: &ServerArg, source: &Source) -> anyhow::Result<Result<Schema, String>> {
    let failure = std::cell::OnceCell::new();
    let schema = Schema::parse(source, &|reference| {
        let path =
            format!("{}/versions/{}?deleted=true", subject_path(&reference.subject), reference.version);
        ask(server, &path).map_err(|error| failure.get_or_init(|| error).to_string())
    });
    failure.into_inner().map_or(Ok(schema), Err)
}

/// Writes records by a version of a subject, or by its latest.
pub(in crate::cli) fn encoder(
    server: &ServerArg,
    subject: &str,
    version: Option<u32>,
    message: Option<&str>,
) -> anyhow::Result<Encoder> {
    let version = version.map_or("latest".to_string(), |number| number.to_string());
    let Version { id, source, .. } = ask(server, &format!("{}/versions/{version}", subject_path(subject)))?;
    let schema = parse(server, &source)?.map_err(|reason| anyhow!("schema {id} cannot be used: {reason}"))?;
    Ok(schema.into_encoder(id, message).map_err(WrongUsage)?)
}
