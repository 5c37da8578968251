//! Subjects, versions and schemas.

use std::borrow::Cow;
use std::collections::BTreeSet;

use proglog_node::access::Action;
use proglog_node::meta::SubjectVersion;
use proglog_schema::{Format, Reference};
use serde::Serialize;

use super::asking::{Asking, Named, json};
use super::fault::{Fault, Outcome, refuse};
use super::view::{LATEST, View};

/// One schema can be in a list many times.
const LIST_BYTES_MAX: usize = 32 << 20;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Described<'a> {
    #[serde(flatten)]
    place: Option<Place<'a>>,
    /// Clients from before the other formats refuse this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<Format>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    references: &'a [Reference],
    schema: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_id: Option<i32>,
}

#[derive(Serialize)]
struct Place<'a> {
    subject: &'a str,
    version: i32,
    id: i32,
}

fn describe_id<'a>(view: &'a View, id: i32, as_descriptor: bool) -> Outcome<Described<'a>> {
    let source = &view.by_id(id)?.source;
    let schema = match as_descriptor && source.format == Format::Protobuf {
        true => view.parse(source)?.serialized().map_err(Fault::invalid)?.into(),
        false => source.text.as_str().into(),
    };
    let schema_type = Some(source.format).filter(|format| *format != Format::Avro);
    Ok(Described { place: None, schema_type, references: &source.references, schema, max_id: None })
}

pub(super) fn describe<'a>(view: &'a View, named: &'a Named, number: i32) -> Outcome<Described<'a>> {
    let subject = &named.subject;
    view.authorize_read(subject)?;
    let (version, SubjectVersion { id, .. }) = view.version(subject, number, named.deleted)?;
    Ok(Described {
        place: Some(Place { subject, version, id }),
        ..describe_id(view, id, named.wants_descriptor())?
    })
}

fn with_prefix<'a>(view: &'a View, named: &'a Named) -> impl Iterator<Item = &'a String> {
    // All contexts, and the default one.
    let prefix = named.subject_prefix.trim_start_matches(":*:").trim_start_matches(":.:");
    view.schemas.subjects.by_name.keys().filter(move |name| name.starts_with(prefix))
}

pub(super) async fn by_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let max_id = named.fetch_max_id.then_some(view.schemas.last_id);
        Ok(json(&Described { max_id, ..describe_id(view, named.id, named.wants_descriptor())? }))
    };
    asking.read_by_id(look).await
}

pub(super) async fn text_by_id(asking: Asking) -> Outcome<String> {
    asking
        .read_by_id(|view, named| Ok(describe_id(view, named.id, named.wants_descriptor())?.schema.into()))
        .await
}

/// Confluent has no such route. With it, a reader need not ask for each number that only looks like an id.
pub(super) async fn ids(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(named.page(view.schemas.by_id.keys()))).await
}

fn uses<'a>(view: &'a View, named: &Named) -> Outcome<impl Iterator<Item = (&'a str, i32)>> {
    view.by_id(named.id)?;
    Ok(view.uses_of(named.id, named.deleted).filter(|(subject, _)| view.permits(Action::Describe, subject)))
}

pub(super) async fn subjects_of_id(asking: Asking) -> Outcome<String> {
    asking
        .read(|view, named| {
            Ok(named.page(BTreeSet::from_iter(uses(view, named)?.map(|(subject, _)| subject))))
        })
        .await
}

pub(super) async fn versions_of_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        Ok(named.page(
            uses(view, named)?
                .map(|(subject, version)| serde_json::json!({"subject": subject, "version": version})),
        ))
    };
    asking.read(look).await
}

pub(super) async fn schemas(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let versions = with_prefix(view, named).filter(|subject| view.reads(subject)).flat_map(|subject| {
            let older =
                if named.latest_only { view.versions(subject, named.deleted).skip(1).count() } else { 0 };
            view.versions(subject, named.deleted).skip(older).map(|(version, it)| Place {
                subject,
                version,
                id: it.id,
            })
        });
        let (mut listed, mut bytes) = (Vec::new(), 0);
        for place in named.part(versions) {
            let described = describe_id(view, place.id, false)?;
            bytes += view.by_id(place.id)?.bytes();
            listed.push(Described { place: Some(place), ..described });
        }
        if bytes > LIST_BYTES_MAX {
            refuse!(Unprocessable, "the list has more than {LIST_BYTES_MAX} bytes: use offset and limit");
        }
        Ok(json(&listed))
    };
    asking.read(look).await
}

pub(super) async fn subjects(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let is_listed = |subject: &&String| match view.versions(subject, false).next() {
            Some(_) => !named.deleted_only,
            None => named.deleted || named.deleted_only,
        };
        Ok(named
            .page(with_prefix(view, named).filter(is_listed).filter(|it| view.permits(Action::Describe, it))))
    };
    asking.read(look).await
}

pub(super) async fn versions(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let (subject, with_deleted) = (&named.subject, named.deleted || named.deleted_only);
        view.authorize(Action::Describe, subject)?;
        view.version(subject, LATEST, with_deleted)?;
        let versions =
            view.versions(subject, with_deleted).filter(|(_, it)| it.is_deleted || !named.deleted_only);
        Ok(named.page(versions.map(|(number, _)| number)))
    };
    asking.read(look).await
}

pub(super) async fn version(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(json(&describe(view, named, named.version.unwrap_or(LATEST))?))).await
}

pub(super) async fn text(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(describe(view, named, named.version.unwrap_or(LATEST))?.schema.into())).await
}

pub(super) async fn referenced_by(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        view.authorize(Action::Describe, &named.subject)?;
        let (number, _) = view.version(&named.subject, named.version.unwrap_or(LATEST), true)?;
        let ids = view.referrers(|it| it.subject == named.subject && it.version == number);
        Ok(named.page(ids.filter(|id| view.uses_of(*id, false).next().is_some())))
    };
    asking.read(look).await
}
