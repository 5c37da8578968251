//! `proglog schema import`: copies another registry with its ids, and then compares the two.

mod contents;
mod registry;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use hyper::Method;
use lsfs_terminal::progress;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::counted;
use proglog_schema::{context_of, qualify};
use reqwest::Url;
use serde_json::{Value, json};

use super::client::{REGISTRY, Version, subject_path};
use crate::cli::columns::in_line;
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::{Answer, Session, in_path};
use crate::cli::out::Out;
use crate::cli::unless_stopped;
use contents::{Contents, Names, mode_of, scope_path};
use registry::{Registry, Source};

/// A subject that no registry has.
const PLACEHOLDER: &str = "_lsfs-import";
const SHOWN_DIFFERENCES_MAX: usize = 100;
const UNREADABLE: &str = "the other registry cannot be read";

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

impl ImportArgs {
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let mut target = Registry::Target(Session::new(&self.out.server));
        // An unreachable target fails before the long read.
        target.get::<Value>("/mode").await?;
        let mut source = Registry::Source(Source::new(self).context(UNREADABLE)?);
        let (names, contents) = read_all(&mut source).await.context(UNREADABLE)?;
        let last_id = last_id(&mut source, &contents).await.context(UNREADABLE)?;

        let modes = final_modes(&mut target, &names, &contents).await?;
        let mut writer = Writer { session: Session::new(&self.out.server), stop: StopRequest::install()? };
        let copied = writer.copy(&contents, &modes, last_id).await;
        let ended = writer.set_modes(&modes).await;
        ended.context("the registry stays in the mode IMPORT, until this command is run again")?;
        copied?;
        drop(contents);

        let compare = async {
            // The source is read again, since its clients may have registered schemas meanwhile.
            let (mut names, contents) = read_all(&mut source).await.context(UNREADABLE)?;
            names.add_aliases(&mut target).await?;
            if let others @ [first, ..] = &names.other_subjects(&mut target).await?[..] {
                let count = counted(others.len() as u64, "subject");
                tracing::warn!("this registry has {count} that the other lacks, such as {}", in_line(first));
            }
            let (exact, mut differences) =
                contents.compare(&Contents::read(&mut target, &names, "comparing subjects").await?);
            let mut rule_types =
                contents.versions.values().flat_map(|(version, _)| version.contract.rule_types());
            if rule_types.any(|of| of.starts_with("ENCRYPT")) {
                differences.extend(key_store_difference(&mut source).await.context(UNREADABLE)?);
            }
            anyhow::Ok((exact, contents.versions.len(), differences))
        };
        let (exact, all, differences) = unless_stopped(&writer.stop, compare).await?;
        self.report(exact, all, &differences)
    }

    fn report(&self, exact: usize, all: usize, differences: &[String]) -> anyhow::Result<()> {
        differences.iter().take(SHOWN_DIFFERENCES_MAX).for_each(|difference| tracing::warn!("{difference}"));
        let summary =
            Answer::of(&json!({"versions": exact, "refused": all - exact, "differences": differences}))?;
        self.out.print(&summary, || {
            Ok(format!(
                "this registry has {} of the other, with the same ids\n",
                counted(exact as u64, "version")
            ))
        })?;
        ensure!(
            differences.is_empty(),
            "the copy is not exact ({}): clients that switch now could misread records or skip rules. If the other registry has \
             changed meanwhile, run the command again",
            counted(differences.len() as u64, "difference")
        );
        Ok(())
    }
}

/// The modes after the import. A subject gets the one that it has in the source, and a context the one that it has had here.
async fn final_modes<'a>(
    target: &mut Registry<'_>,
    names: &'a Names,
    source: &Contents,
) -> anyhow::Result<BTreeMap<&'a String, Option<Value>>> {
    let (mut modes, request) = (BTreeMap::new(), |mode: &String| json!({"mode": mode}));
    for subject in &names.subjects {
        let mode = source.modes.get(subject);
        if mode.is_some() || mode_of(target, subject).await?.is_some() {
            modes.insert(subject, mode.map(request));
        }
    }
    for context in &names.contexts {
        let mut before = mode_of(target, context).await?;
        if before.take_if(|mode| mode == "IMPORT").is_some() {
            let path = scope_path("mode", context);
            tracing::warn!(
                "{path} is IMPORT, as after an interrupted import, and will be reset: set READONLY again if you need it"
            );
        }
        modes.insert(context, before.as_ref().map(request));
    }
    Ok(modes)
}

async fn read_all(source: &mut Registry<'_>) -> anyhow::Result<(Names, Contents)> {
    let names = Names::read(source).await?;
    let contents = Contents::read(source, &names, "reading subjects").await?;
    Ok((names, contents))
}

/// The greatest id that any context has given out, also if its schema is gone.
async fn last_id(source: &mut Registry<'_>, contents: &Contents) -> anyhow::Result<i64> {
    let versions = || contents.versions.values().map(|(version, _)| version);
    let mut last = versions().map(|version| i64::from(version.id)).max().unwrap_or(0);
    for (context, id) in
        BTreeMap::from_iter(versions().map(|version| (context_of(&version.subject), version.id)))
    {
        let subject =
            if context.is_empty() { String::new() } else { format!("&subject={}", in_path(context)) };
        let found: Option<Value> =
            source.find(&format!("/schemas/ids/{id}?fetchMaxId=true{subject}")).await?;
        last = last.max(found.and_then(|found| found["maxId"].as_i64()).unwrap_or(0));
    }
    Ok(last)
}

/// Confluent keeps the keys of encrypted fields beside the schemas.
async fn key_store_difference(source: &mut Registry<'_>) -> anyhow::Result<Option<String>> {
    let keys: Vec<Value> = source.find_optional("/dek-registry/v1/keks").await?.unwrap_or_default();
    Ok((!keys.is_empty()).then(|| {
        "the other registry has encryption keys, which lsfs does not hold: clients with encryption rules must stay with it".to_string()
    }))
}

struct Writer<'a> {
    session: Session<'a>,
    stop: StopRequest,
}

impl Writer<'_> {
    async fn send(&mut self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<()> {
        self.session.call(method, &format!("{REGISTRY}{path}"), body).await.map(drop)
    }

    /// A refusal is only explained here. The comparison counts what it leaves different.
    async fn try_send(&mut self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<()> {
        match self.send(method.clone(), path, body).await {
            // An earlier run has deleted it.
            Err(error) if error.is::<No>() => {}
            Err(error) if error.is::<WrongUsage>() => tracing::warn!("{method} {path} is refused: {error}"),
            sent => sent?,
        }
        Ok(())
    }

    async fn set_modes(&mut self, modes: &BTreeMap<&String, Option<Value>>) -> anyhow::Result<()> {
        for (scope, mode) in modes {
            let method = if mode.is_some() { Method::PUT } else { Method::DELETE };
            self.try_send(method, &(scope_path("mode", scope) + "?force=true"), mode.as_ref()).await?;
        }
        Ok(())
    }

    async fn copy(
        &mut self,
        contents: &Contents,
        modes: &BTreeMap<&String, Option<Value>>,
        last_id: i64,
    ) -> anyhow::Result<()> {
        self.set_modes(&modes.keys().map(|scope| (*scope, Some(json!({"mode": "IMPORT"})))).collect())
            .await?;
        self.reserve(last_id).await?;
        let deleted = self.copy_versions(contents).await?;
        for Version { subject, version, .. } in deleted.into_iter().rev() {
            self.try_send(Method::DELETE, &format!("{}/versions/{version}", subject_path(subject)), None)
                .await?;
        }
        for (scope, settings) in &contents.settings {
            self.try_send(Method::PUT, &scope_path("config", scope), Some(&settings.to_request())).await?;
        }
        Ok(())
    }

    /// Uses an id up, so that no new schema gets one that copied records may carry.
    async fn reserve(&mut self, id: i64) -> anyhow::Result<()> {
        let path = subject_path(PLACEHOLDER);
        let placeholder = json!({"schema": r#"{"type":"fixed","name":"Reserved","size":0}"#, "id": id});
        match self.send(Method::POST, &format!("{path}/versions"), Some(&placeholder)).await {
            // It is in use already.
            Err(error) if error.is::<WrongUsage>() => {}
            sent => sent?,
        }
        self.try_send(Method::DELETE, &path, None).await?;
        self.try_send(Method::DELETE, &format!("{path}?permanent=true"), None).await
    }

    /// Copies each version after those that it refers to. Returns the deleted ones in that order.
    async fn copy_versions<'c>(&mut self, contents: &'c Contents) -> anyhow::Result<Vec<&'c Version>> {
        let bar = progress::counter("copying versions", contents.versions.len());
        let (mut waiting, mut copied, mut deleted) =
            (Vec::from_iter(&contents.versions), BTreeSet::new(), Vec::new());
        loop {
            let ready = Vec::from_iter(waiting.extract_if(.., |(_, (version, _))| {
                let mut references = version.source.references.iter();
                references.all(|it| copied.contains(&(qualify(&version.subject, &it.subject), it.version)))
            }));
            if ready.is_empty() {
                break;
            }
            for (key, (version, is_deleted)) in ready {
                ensure!(!self.stop.is_made(), "stopped; the same command resumes");
                if self.copy_version(version).await? {
                    copied.insert(key.clone());
                    deleted.extend(is_deleted.then_some(version));
                }
                bar.inc(1);
            }
        }
        for ((subject, number), _) in waiting {
            tracing::warn!("version {number} of {} refers to one that was not copied", in_line(subject));
        }
        Ok(deleted)
    }

    /// Returns whether it is here afterwards.
    async fn copy_version(&mut self, version: &Version) -> anyhow::Result<bool> {
        let (path, body) = (subject_path(&version.subject) + "/versions", json!(version));
        let name = format!("version {} of {}", version.version, in_line(&version.subject));
        let refusal = match self.send(Method::POST, &path, Some(&body)).await {
            Err(error) if error.is::<WrongUsage>() => error,
            sent => return sent.map(|()| true),
        };
        match self.send(Method::POST, &format!("{path}?allowUnparsed=true"), Some(&body)).await {
            Ok(()) => tracing::warn!(
                "{name} is copied for clients, but lsfs itself shows its records as bytes: {refusal}"
            ),
            Err(error) if error.is::<WrongUsage>() => {
                tracing::warn!("{name} is refused: {error}");
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }
}
