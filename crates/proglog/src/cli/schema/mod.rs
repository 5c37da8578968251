//! `proglog schema`: the subjects of the schema registry.

mod client;
mod decoding;
mod import;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use hyper::Method;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::text;
use proglog_schema::{Format, Reference, SCHEMA_BYTES_MAX, Source};
use serde_json::{Value, json};

use super::columns::{in_line, table};
use super::exit::No;
use super::http::{Answer, Refusal, call, get, in_path, post_unannounced};
use super::out::Out;
use super::runtime;
use client::{REGISTRY, Version, list_versions, subject_path};

pub(super) use client::encoder;
pub(super) use decoding::{Decoded, Decoding, Origin};

/// List, register and check Avro, Protobuf and JSON schemas
///
/// The URL for clients of Confluent's schema registry is http://HOST:PORT/v1/registry. By their convention, the schemas of a topic's
/// values are in the subject TOPIC-value.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog schema
  proglog schema register orders-value order.avsc"
)]
#[non_exhaustive]
pub struct SchemaArgs {
    #[command(subcommand)]
    command: Option<SchemaCommand>,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Subcommand)]
enum SchemaCommand {
    /// List the latest version of each subject, or all versions of one subject
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog schema list
  proglog schema list orders-value --deleted"
    )]
    List {
        /// The subject
        subject: Option<String>,
        /// Include soft-deleted subjects and versions
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        out: Out,
    },
    /// Print a schema
    #[command(after_long_help = "\
Examples:
  proglog schema get orders-value
  proglog schema get orders-value 2
  proglog schema get --id 7")]
    Get {
        /// The schema's subject
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The schema's version
        #[arg(value_name = "VERSION", default_value = "latest")]
        number: String,
        /// The schema id, instead of a subject
        #[arg(long, conflicts_with = "subject")]
        id: Option<u32>,
        #[command(flatten)]
        out: Out,
    },
    /// Register a schema as the next version of a subject; exit with 1 if it is incompatible
    #[command(after_long_help = "\
Examples:
  proglog schema register orders-value order.avsc
  proglog schema register orders-value order.proto -r money.proto=money:1")]
    Register(Offered),
    /// Check whether a schema is compatible with a subject; exit with 1 if not
    #[command(after_long_help = "\
Examples:
  proglog schema check orders-value order.avsc")]
    Check(Offered),
    /// Soft-delete a subject or one version; records with its schemas stay readable
    #[command(after_long_help = "\
Examples:
  proglog schema delete orders-value 1
  proglog schema delete orders-value --permanent")]
    Delete {
        /// The subject
        subject: String,
        /// Delete only this version
        #[arg(value_name = "VERSION")]
        number: Option<String>,
        /// Permanently delete what was soft-deleted. Records with these schema ids can then no longer be decoded
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        out: Out,
    },
    /// Show or set the compatibility level of a subject, or the default level
    #[command(after_long_help = "\
Examples:
  proglog schema compatibility orders-value --set full")]
    Compatibility {
        /// The subject
        subject: Option<String>,
        /// none, backward, forward or full, or one of the last three with -transitive
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
        #[command(flatten)]
        out: Out,
    },
    /// Copy another registry with its ids, GUIDs, rules and settings; exit with 3 unless the copy is exact
    ///
    /// The other registry is only read. This registry is in the mode IMPORT meanwhile, and refuses other schemas. At the end both
    /// are compared. A later run copies what is new.
    #[command(
        visible_alias = "copy",
        after_long_help = "\
Examples:
  proglog schema import http://registry:8081"
    )]
    Import(import::ImportArgs),
}

#[derive(Debug, clap::Args)]
struct Offered {
    /// The subject
    subject: String,
    /// The file with the schema, or - for standard input
    file: PathBuf,
    /// avro, protobuf or json [default: by the file's extension and text]
    #[arg(long = "type", value_name = "TYPE", value_parser = format)]
    format: Option<Format>,
    /// A schema reference, by type name, import path or $ref; may be repeated
    #[arg(long = "reference", short, value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    references: Vec<Reference>,
    #[command(flatten)]
    out: Out,
}

fn format(text: &str) -> Result<Format, &'static str> {
    serde_json::from_value(text.to_uppercase().into()).map_err(|_| "expected avro, protobuf or json")
}

pub(super) fn reference(text: &str) -> Result<Reference, &'static str> {
    let (name, target) = text.split_once('=').ok_or("expected NAME=SUBJECT, or NAME=SUBJECT:VERSION")?;
    let numbered =
        target.rsplit_once(':').and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version) = numbered.unwrap_or((target, -1));
    Ok(Reference { name: name.to_string(), subject: subject.to_string(), version })
}

/// Avro schemas are often in files named .json.
fn guess_format(file: &Path, text: &str) -> Format {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let has_any = |keys: &[&str]| keys.iter().any(|key| json.get(key).is_some());
    match file.extension().and_then(|it| it.to_str()) {
        Some("avsc" | "avro") => Format::Avro,
        Some("proto") => Format::Protobuf,
        Some("json")
            if json.is_object() && !has_any(&["fields", "symbols", "values", "size", "logicalType"]) =>
        {
            Format::Json
        }
        _ if has_any(&["$schema", "$ref"]) || json["type"] == "object" => Format::Json,
        _ if text.trim_start().starts_with(['{', '[', '"']) => Format::Avro,
        _ => Format::Protobuf,
    }
}

impl Offered {
    fn read(&self) -> anyhow::Result<Source> {
        let file = if self.file == Path::new("-") { Path::new("/dev/stdin") } else { &self.file };
        let text = text::read_file(file, ByteSize(SCHEMA_BYTES_MAX as u64))?;
        Ok(Source {
            format: self.format.unwrap_or_else(|| guess_format(file, &text)),
            references: self.references.clone(),
            text,
        })
    }

    async fn register(&self) -> anyhow::Result<()> {
        let (source, path) = (self.read()?, format!("{REGISTRY}{}", subject_path(&self.subject)));
        let registered =
            call(&self.out.server, Method::POST, &format!("{path}/versions"), Some(&source)).await;
        let answer = registered.map_err(|error| match error.downcast_ref() {
            Some(Refusal(hyper::StatusCode::CONFLICT, reason)) => No(reason.clone()).into(),
            _ => error,
        })?;
        let in_words = |it: Version| {
            format!("{}: version {}, id {}, {}\n", it.subject, it.version, it.id, it.source.format)
        };
        match answer.read() {
            Ok(version) => self.out.print(&answer, || Ok(in_words(version))),
            // An older node answers with the id alone.
            Err(_) => self.out.call(Method::POST, &path, Some(&source), in_words).await,
        }
    }

    async fn check(&self) -> anyhow::Result<()> {
        let (server, source, versions) =
            (&self.out.server, self.read()?, subject_path(&self.subject) + "/versions");
        let path = format!("{REGISTRY}/compatibility{versions}");
        // Only without reasons is an invalid schema an error.
        post_unannounced(server, &path, &source).await?;
        let answer = post_unannounced(server, &format!("{path}?verbose=true"), &source).await?;
        if get::<Value>(server, &format!("{REGISTRY}{versions}")).await.is_err_and(|error| error.is::<No>()) {
            tracing::warn!("there is no subject {}, so any schema is compatible", self.subject);
        }
        let reasons: Vec<String> = serde_json::from_value(answer.read::<Value>()?["messages"].take())?;
        self.out.print(&answer, || {
            Ok(if reasons.is_empty() { "compatible\n".to_string() } else { reasons.join("\n") + "\n" })
        })?;
        ensure!(reasons.is_empty(), No(format!("the schema is incompatible with {}", self.subject)));
        Ok(())
    }
}

impl SchemaArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub fn run(&self) -> anyhow::Result<()> {
        runtime()?.block_on(async {
            match &self.command {
                None => list(None, false, &self.out).await,
                Some(command) => command.run().await,
            }
        })
    }
}

impl SchemaCommand {
    async fn run(&self) -> anyhow::Result<()> {
        let path = |subject: &str, number: Option<&String>| {
            let version = number.map(|number| format!("/versions/{}", in_path(number)));
            format!("{REGISTRY}{}{}", subject_path(subject), version.unwrap_or_default())
        };
        match self {
            SchemaCommand::List { subject, deleted, out } => list(subject.as_deref(), *deleted, out).await,
            SchemaCommand::Get { subject, number, id, out } => {
                let by_id = format!("{REGISTRY}/schemas/ids/{}", id.unwrap_or_default());
                let path = subject.as_ref().map_or(by_id, |subject| path(subject, Some(number)));
                out.get(&path, |source: Source| format!("{}\n", source.text.trim_end())).await
            }
            SchemaCommand::Register(offered) => offered.register().await,
            SchemaCommand::Check(offered) => offered.check().await,
            SchemaCommand::Delete { subject, number, permanent, out } => {
                let path = format!("{}?permanent={permanent}", path(subject, number.as_ref()));
                let deleted: Value = call(&out.server, Method::DELETE, &path, None::<&()>).await?.read()?;
                let versions = if deleted.is_array() { deleted } else { json!([deleted]) };
                out.print(&Answer::of(&json!({"versions": versions}))?, || {
                    Ok(format!("{subject}: deleted the versions {versions}\n"))
                })
            }
            SchemaCommand::Compatibility { subject, set, out } => {
                let path = format!(
                    "{REGISTRY}/config/{}?defaultToGlobal=true",
                    in_path(subject.as_deref().unwrap_or(""))
                );
                if let Some(level) = set {
                    call(
                        &out.server,
                        Method::PUT,
                        &path,
                        Some(&json!({"compatibility": level.replace('-', "_")})),
                    )
                    .await?;
                }
                out.get(&path, |config: Value| {
                    format!("{}\n", config["compatibilityLevel"].as_str().unwrap_or_default())
                })
                .await
            }
            SchemaCommand::Import(args) => args.run().await,
        }
    }
}

async fn list(subject: Option<&str>, deleted: bool, out: &Out) -> anyhow::Result<()> {
    let which = subject.map_or("latestOnly=true&subjectPrefix=:*:".to_string(), |subject| {
        format!("subjectPrefix={}", in_path(subject))
    });
    let mut versions = list_versions(&out.server, &format!("deleted={deleted}&{which}")).await?;
    if let Some(subject) = subject {
        versions.retain(|version| version.subject == subject);
        ensure!(!versions.is_empty(), No(format!("there is no subject {subject} that you may read")));
    }
    let row = |it: &Version| {
        vec![in_line(&it.subject), it.version.to_string(), it.id.to_string(), it.source.format.to_string()]
    };
    out.print(&Answer::of(&json!({"schemas": versions}))?, || {
        Ok(table(&["subject", "version", "id", "type"], versions.iter().map(row)))
    })
}
