//! `proglog schema import`: copies another registry with its ids.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use lsfs_terminal::progress;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::counted;
use lsfs_terminal::text::read_secret;
use reqwest::{Certificate, Client, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::client::{REGISTRY, Version, subject_path};
use crate::cli::columns::in_line;
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::{Answer, call, get, in_path};
use crate::cli::out::Out;
use crate::cli::server_arg::read_pem;

const PLACEHOLDER: &str = "/subjects/_lsfs-import";
const ANSWER_TIME: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, clap::Args)]
pub(super) struct ImportArgs {
    /// The URL of the other registry; for lsfs it ends with /v1/registry
    #[arg(value_name = "URL", value_parser = url)]
    from: Url,
    /// A file with USER:PASSWORD or a bearer token for the other registry
    #[arg(long, value_name = "FILE")]
    from_credentials_file: Option<PathBuf>,
    /// Verify the other registry's certificate against this CA
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    #[command(flatten)]
    out: Out,
}

fn url(text: &str) -> Result<Url, &'static str> {
    Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or("expected http:// or https://")
}

struct Other {
    client: Client,
    url: Url,
    secret: Option<String>,
}

/// All that is copied.
#[derive(Default)]
struct Contents {
    /// Each with whether it is deleted.
    versions: Vec<(Version, bool)>,
    /// The greatest id that was given out, also if its schema is gone.
    last_id: i64,
    /// By the path of the setting.
    levels: BTreeMap<String, Value>,
}

impl Other {
    fn new(args: &ImportArgs) -> anyhow::Result<Other> {
        seekfs::store::install_cryptography();
        let client = Client::builder().timeout(ANSWER_TIME);
        let client = match &args.from_ca_file {
            Some(file) => client.tls_certs_only(Certificate::from_pem_bundle(&read_pem(file)?.bytes)?),
            None if args.from.scheme() == "http" => client.tls_certs_only([]),
            None => client,
        };
        let secret = args.from_credentials_file.as_deref().map(read_secret).transpose()?;
        Ok(Other { client: client.build()?, url: args.from.clone(), secret })
    }

    /// `None` if it is not found.
    async fn find<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        let request = self.client.get(format!("{}{path}", self.url.as_str().trim_end_matches('/')));
        let request = match self.secret.as_deref().map(|secret| secret.split_once(':').ok_or(secret)) {
            Some(Ok((user, password))) => request.basic_auth(user, Some(password)),
            Some(Err(token)) => request.bearer_auth(token),
            None => request,
        };
        let (mut response, mut body) = (request.send().await?, Vec::new());
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        ensure!(
            response.status() != StatusCode::UNAUTHORIZED,
            "it wants a valid login: see --from-credentials-file"
        );
        response.error_for_status_ref()?;
        while let Some(part) = response.chunk().await? {
            body.extend(part);
            ensure!(
                body.len() <= ANSWER_BYTES_MAX,
                "the answer to {path} has more than {ANSWER_BYTES_MAX} bytes"
            );
        }
        serde_json::from_slice(&body)
            .with_context(|| format!("the answer to {path} is not that of a schema registry"))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.find(path)
            .await?
            .with_context(|| format!("it has no {path}; the URL of an lsfs ends with {REGISTRY}"))
    }

    async fn read(&self) -> anyhow::Result<Contents> {
        let (subjects, mut contents) =
            (self.get::<Vec<String>>("/subjects?deleted=true").await?, Contents::default());
        for subject in progress::counter("reading subjects", subjects.len()).wrap_iter(subjects.iter()) {
            let path = subject_path(subject) + "/versions";
            let all: Vec<i32> = self.get(&format!("{path}?deleted=true")).await?;
            let live: BTreeSet<i32> = self.find(&path).await?.unwrap_or_default();
            for number in all {
                let version: Value = self.get(&format!("{path}/{number}?deleted=true")).await?;
                if !version["metadata"].is_null() || !version["ruleSet"].is_null() {
                    tracing::warn!(
                        "version {number} of {} is copied without its metadata and rules",
                        in_line(subject)
                    );
                }
                contents.versions.push((serde_json::from_value(version)?, !live.contains(&number)));
            }
        }
        for path in
            subjects.iter().map(|it| format!("/config/{}", in_path(it))).chain(["/config".to_string()])
        {
            let config: Value = self.find(&path).await?.unwrap_or_default();
            contents.levels.extend(config.get("compatibilityLevel").map(|level| (path, level.clone())));
        }
        if let Some(id) = contents.versions.iter().map(|(version, _)| version.id).max() {
            let newest: Value =
                self.find(&format!("/schemas/ids/{id}?fetchMaxId=true")).await?.unwrap_or_default();
            contents.last_id = newest["maxId"].as_i64().unwrap_or(0).max(id.into());
        }
        Ok(contents)
    }
}

impl ImportArgs {
    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> anyhow::Result<()> {
        call(&self.out.server, method, &format!("{REGISTRY}{path}"), body.as_ref()).await.map(drop)
    }

    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let before: Value = get(&self.out.server, &format!("{REGISTRY}/mode")).await?;
        let contents = Other::new(self)?.read().await.context("the other registry cannot be read")?;
        let stop = StopRequest::install()?;
        self.send(Method::PUT, "/mode?force=true", Some(json!({"mode": "IMPORT"}))).await?;
        let copied = self.copy(&contents, &stop).await;
        let copied = self.reserve(contents.last_id).await.and(copied);
        let after = if before["mode"] == "IMPORT" { json!({"mode": "READWRITE"}) } else { before };
        let ended = self.send(Method::PUT, "/mode", Some(after)).await;
        ended.context("the registry stays in the mode IMPORT, until this command is run again")?;
        let (copied, all) = (copied?, contents.versions.len());
        let summary = Answer::of(&json!({"versions": copied, "refused": all - copied}))?;
        self.out.print(&summary, || {
            Ok(format!(
                "this registry has {} of the other, with the same ids\n",
                counted(copied as u64, "version")
            ))
        })?;
        ensure!(
            copied == all,
            "{} not copied: records with their ids cannot be read here, or would be misread",
            counted((all - copied) as u64, "version")
        );
        Ok(())
    }

    /// Uses an id up, so that no new schema gets one that copied records may carry.
    async fn reserve(&self, id: i64) -> anyhow::Result<()> {
        let placeholder = json!({"schema": r#"{"type":"fixed","name":"Reserved","size":0}"#, "id": id});
        match self.send(Method::POST, &format!("{PLACEHOLDER}/versions"), Some(placeholder)).await {
            // It is in use already.
            Err(error) if error.is::<WrongUsage>() => return Ok(()),
            sent => sent?,
        }
        self.send(Method::DELETE, PLACEHOLDER, None).await?;
        self.send(Method::DELETE, &format!("{PLACEHOLDER}?permanent=true"), None).await
    }

    /// Returns how many versions are here afterwards. Each comes after those that it refers to.
    async fn copy(&self, contents: &Contents, stop: &StopRequest) -> anyhow::Result<usize> {
        let (mut waiting, bar) = (
            Vec::from_iter(&contents.versions),
            progress::counter("copying versions", contents.versions.len()),
        );
        let (mut copied, mut deleted) = (BTreeSet::new(), Vec::new());
        while let Some(next) = waiting.iter().position(|(version, _)| {
            version.source.references.iter().all(|it| copied.contains(&(&it.subject, it.version)))
        }) {
            ensure!(!stop.is_made(), "stopped; the same command resumes");
            let (sent @ Version { subject, version, .. }, is_deleted) = waiting.remove(next);
            let path = subject_path(subject) + "/versions";
            match self.send(Method::POST, &path, Some(json!(sent))).await {
                Ok(()) => {
                    copied.insert((subject, *version));
                    deleted.extend(is_deleted.then(|| format!("{path}/{version}")));
                }
                Err(error) if error.is::<WrongUsage>() => {
                    tracing::warn!("version {version} of {} is refused: {error}", in_line(subject))
                }
                Err(error) => return Err(error),
            }
            bar.inc(1);
        }
        for (Version { subject, version, .. }, _) in waiting {
            tracing::warn!("version {version} of {} refers to one that was not copied", in_line(subject));
        }
        let deletions = deleted.iter().rev().map(|path| (Method::DELETE, path, None));
        let levels = contents
            .levels
            .iter()
            .map(|(path, level)| (Method::PUT, path, Some(json!({"compatibility": level}))));
        for (method, path, body) in deletions.chain(levels) {
            match self.send(method.clone(), path, body).await {
                // An earlier run has deleted it.
                Err(error) if error.is::<No>() => {}
                Err(error) if error.is::<WrongUsage>() => {
                    tracing::warn!("{method} {path} is refused: {error}")
                }
                sent => sent?,
            }
        }
        Ok(copied.len())
    }
}
