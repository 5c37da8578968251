//! What the path and the query of a request name.

use axum::extract::{Query, RawPathParams};
use axum::http::Uri;
use proglog_schema::{SchemaId, qualify};
use serde::{Deserialize, Deserializer, Serialize};

use super::body::json;
use super::fault::{Code, Fault, Outcome, refuse};
use super::view::LATEST;

const SUBJECT_BYTES_MAX: usize = 1024;
/// Before a prefix of subjects.
pub(super) const ALL_CONTEXTS: &str = ":*:";

/// Each route reads the parts that it has.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Named {
    /// With its context. For an id it says in which context that is, and for a setting it can be a context alone.
    pub(super) subject: String,
    /// Whether the alias of `subject` counts.
    #[serde(skip)]
    pub(super) follows_alias: bool,
    #[serde(skip)]
    pub(super) version: Option<i32>,
    #[serde(skip)]
    pub(super) id: Option<SchemaId>,
    /// The pairs of `key` and `value`.
    #[serde(skip)]
    pub(super) properties: Vec<(String, String)>,
    #[serde(deserialize_with = "flag")]
    pub(super) aliases: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) deleted: bool,
    #[serde(deserialize_with = "flag", alias = "deleted_only")]
    pub(super) deleted_only: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) deleted_as_negative: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) latest_only: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) permanent: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) recursive: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) verbose: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) force: bool,
    /// In the mode IMPORT, a schema that does not parse is kept as text.
    #[serde(deserialize_with = "flag")]
    pub(super) allow_unparsed: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) default_to_global: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) fetch_max_id: bool,
    pub(super) subject_prefix: Option<String>,
    pub(super) context_prefix: String,
    pub(super) rule_type: String,
    pub(super) format: String,
    pub(super) reference_format: String,
    offset: usize,
    limit: isize,
}

/// Python writes `True`.
fn flag<'a, D: Deserializer<'a>>(from: D) -> Result<bool, D::Error> {
    String::deserialize(from).map(|word| word.eq_ignore_ascii_case("true"))
}

pub(super) fn check_subject(name: &str) -> Outcome<()> {
    if name.len() > SUBJECT_BYTES_MAX || name.contains(char::is_control) {
        refuse!(InvalidSubject, "a subject has 1 to {SUBJECT_BYTES_MAX} bytes, and no control character");
    }
    if qualify("", name) != name {
        refuse!(InvalidSubject, "{name:.80} names several contexts");
    }
    if matches!(name, "." | "..") {
        refuse!(InvalidSubject, "{name} cannot be a subject, since clients remove it from a URL");
    }
    Ok(())
}

/// The prefix of subjects for `prod`, `.prod` or `:.prod:`.
fn context_named(name: &str) -> Outcome<String> {
    let name = name.trim_matches(':');
    if name.contains(':') {
        refuse!(BadRequest, "the name of a context cannot have a colon");
    }
    Ok(qualify("", &format!(":.{}:", name.strip_prefix('.').unwrap_or(name))))
}

impl Named {
    pub(super) fn new(uri: &Uri, path: &RawPathParams) -> Outcome<Named> {
        let wrong = |rejection: axum::extract::rejection::QueryRejection| {
            Fault(Code::BadRequest, rejection.body_text())
        };
        let Query::<Named>(mut named) = Query::try_from_uri(uri).map_err(wrong)?;
        let Query::<Vec<(String, String)>>(pairs) = Query::try_from_uri(uri).map_err(wrong)?;
        let all = |wanted: &'static str| {
            pairs.iter().filter(move |(name, _)| name == wanted).map(|(_, text)| text.clone())
        };
        named.properties = all("key").zip(all("value")).collect();

        let (in_query, mut context, mut subject) = (std::mem::take(&mut named.subject), None, "");
        for (part, text) in path {
            named.follows_alias |= matches!(part, "subject" | "id");
            match (part, text.parse()) {
                ("context", _) => context = Some(context_named(text)?),
                ("id", Ok(id)) => (named.id, subject) = (Some(SchemaId::Id(id)), &in_query),
                ("guid", _) if text.parse::<proglog_schema::Guid>().is_ok() => {
                    (named.id, subject) = (text.parse().ok().map(SchemaId::Guid), &in_query)
                }
                ("id" | "guid", _) => refuse!(NoSchema, "Schema {text:.40} not found"),
                ("version", Ok(number @ (LATEST | 1..))) => named.version = Some(number),
                ("version", _) if text.eq_ignore_ascii_case("latest") => named.version = Some(LATEST),
                ("version", _) => {
                    refuse!(
                        InvalidVersion,
                        "{text:.40} is not a version: expected a number from 1 on, or latest"
                    )
                }
                _ => subject = text,
            }
        }
        named.subject = qualify(context.as_deref().unwrap_or_default(), subject);
        if named.id.is_none() {
            check_subject(&named.subject)?;
        }
        if let Some(context) =
            context.filter(|_| !named.subject_prefix.as_ref().is_some_and(|it| it.starts_with(':')))
        {
            named.subject_prefix = Some(format!("{context}{}", named.subject_prefix.unwrap_or_default()));
        }
        Ok(named)
    }

    pub(super) fn with_subject(&self, subject: String) -> Named {
        Named { subject, ..self.clone() }
    }

    /// Whether the answer needs a parser.
    pub(super) fn wants_other_format(&self) -> bool {
        matches!(self.format.as_str(), "serialized" | "resolved")
    }

    /// The part of a list that was asked for.
    pub(super) fn part<T>(&self, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        all.into_iter().skip(self.offset).take(if self.limit > 0 { self.limit as usize } else { usize::MAX })
    }

    /// The same as JSON.
    pub(super) fn page(&self, all: impl IntoIterator<Item = impl Serialize>) -> String {
        json(&Vec::from_iter(self.part(all)))
    }
}
