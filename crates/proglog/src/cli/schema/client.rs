//! What commands ask a server's registry.

use anyhow::anyhow;
use hyper::Method;
use proglog_schema::{Contract, Encoder, Guid, Schema, Source};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::cli::exit::WrongUsage;
use crate::cli::http::{Session, get, in_path};
use crate::cli::server_arg::ServerArg;

pub(super) const REGISTRY: &str = "/v1/registry";

#[derive(Deserialize, Serialize)]
pub(super) struct Version {
    pub(super) subject: String,
    pub(super) version: i32,
    pub(super) id: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) guid: Option<Guid>,
    #[serde(flatten)]
    pub(super) source: Source,
    #[serde(flatten)]
    pub(super) contract: Contract,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ts: Option<i64>,
}

/// All versions that `GET /schemas` lists for a query, read in pages.
pub(super) async fn list_versions(server: &ServerArg, query: &str) -> anyhow::Result<Vec<Version>> {
    let (mut session, mut versions) = (Session::new(server), Vec::new());
    let mut limit = 1000;
    loop {
        let path = format!("{REGISTRY}/schemas?{query}&offset={}&limit={limit}", versions.len());
        let page: Vec<Version> = match session.call(Method::GET, &path, None::<&()>).await {
            // A page of large schemas is refused.
            Err(error) if error.is::<WrongUsage>() && limit > 1 => {
                limit /= 10;
                continue;
            }
            answer => answer?.read()?,
        };
        let is_last = page.len() < limit;
        versions.extend(page);
        if is_last {
            return Ok(versions);
        }
    }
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

/// Parses a schema whose references have their full subjects. The outer error is the server's.
pub(super) fn parse(server: &ServerArg, source: &Source) -> anyhow::Result<Result<Schema, String>> {
    let failure = std::cell::OnceCell::new();
    let schema = Schema::parse(source, &|reference| {
        let path =
            format!("{}/versions/{}?deleted=true", subject_path(&reference.subject), reference.version);
        let referred = ask::<Source>(server, &path).map(|source| source.qualified(&reference.subject));
        referred.map_err(|error| failure.get_or_init(|| error).to_string())
    });
    failure.into_inner().map_or(Ok(schema), Err)
}

/// Writes records by a version of a subject, or by its latest.
pub(in crate::cli) fn encoder(
    server: &ServerArg,
    subject: &str,
    version: Option<u32>,
    message: Option<&str>,
    skips_rules: bool,
) -> anyhow::Result<Encoder> {
    let version = version.map_or("latest".to_string(), |number| number.to_string());
    let Version { subject, id, source, contract, .. } =
        ask(server, &format!("{}/versions/{version}", subject_path(subject)))?;
    if !skips_rules {
        contract.check_no_write_rules().map_err(|reason| {
            WrongUsage(format!(
                "cannot encode by {subject}: {reason}; --skip-rules writes the records without them"
            ))
        })?;
    }
    let schema = parse(server, &source.qualified(&subject))?
        .map_err(|reason| anyhow!("schema {id} cannot be used: {reason}"))?;
    Ok(schema.into_encoder(id, message).map_err(WrongUsage)?)
}
