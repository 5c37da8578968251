//! The requests that bring a schema: to register it, to find it, and to check it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proglog_node::access::Action;
use proglog_node::meta::{RegisteredSchema, RegistryMode, SchemaEdit, SubjectVersion};
use proglog_schema::{Format, Reference, SCHEMA_BYTES_MAX, Schema, Source};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::asking::{Asking, Named, Plan, body_of, json};
use super::fault::{Code, Fault, Outcome, refuse};
use super::reads::describe;
use super::view::{LATEST, View};

/// No further version is compared after this time.
const CHECK_TIME: Duration = Duration::from_secs(10);
const REASONS_MAX: usize = 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Sent {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    id: Option<i32>,
    version: Option<i32>,
    metadata: Option<IgnoredAny>,
    rule_set: Option<IgnoredAny>,
}

impl Sent {
    fn parse(self, view: &View, with_deleted: bool) -> Outcome<Schema> {
        if self.metadata.is_some() || self.rule_set.is_some() {
            refuse!(InvalidSchema, "metadata and ruleSet are not supported");
        }
        let (text, mut references) = (self.schema.unwrap_or_default(), self.references.unwrap_or_default());
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(Fault::too_large());
        }
        let named = self.schema_type.filter(|name| !name.is_empty());
        let Ok(format) = serde_json::from_value::<Option<Format>>(named.into()) else {
            refuse!(InvalidSchema, "schemaType must be AVRO, PROTOBUF or JSON");
        };
        for Reference { name, subject, version } in &mut references {
            view.authorize_read(subject)?;
            let found = view.version(subject, *version, with_deleted);
            (*version, _) = found
                .map_err(|fault| Fault::invalid(format!("the reference {name:.80}: {:.300}", fault.1)))?;
        }
        view.parse(&Source { format: format.unwrap_or_default(), references, text })
    }
}

fn has_id(view: &View, id: i32, schema: &Schema) -> bool {
    view.schemas.by_id.get(&id).is_some_and(|known| {
        let (old, new) = (&known.source, &schema.source);
        let is_equal = old.format == new.format && (known.digest == schema.digest || old.text == new.text);
        is_equal
            && old.references.len() == new.references.len()
            && new.references.iter().all(|it| old.references.contains(it))
    })
}

/// Why the level of a subject does not allow a schema after these versions.
fn objections(
    view: &View,
    subject: &str,
    schema: &Schema,
    versions: impl DoubleEndedIterator<Item = (i32, SubjectVersion)>,
) -> Outcome<Vec<String>> {
    let (level, begun, mut reasons) = (view.level(subject), Instant::now(), Vec::new());
    for (number, version) in versions.rev().take(level.reach()) {
        if begun.elapsed() > CHECK_TIME {
            refuse!(
                Timeout,
                "the versions of {subject} take too long to compare: delete old ones, or use a level that is not transitive"
            );
        }
        let old = view.parse(&view.by_id(version.id)?.source)?;
        if level.is_backward()
            && let Err(reason) = schema.reads(&old)
        {
            reasons.push(format!("the new schema cannot read version {number}: {reason}"));
        }
        if level.is_forward()
            && let Err(reason) = old.reads(schema)
        {
            reasons.push(format!("version {number} cannot read the new schema: {reason}"));
        }
        if reasons.len() >= REASONS_MAX {
            break;
        }
    }
    Ok(reasons)
}

pub(super) async fn register(asking: Asking, body: Bytes) -> Outcome<String> {
    asking.change(Arc::new(move |view, named| plan(view, &named.subject, body_of(&body)?))).await
}

fn plan(view: &View, subject: &str, sent: Sent) -> Outcome<Plan> {
    view.authorize(Action::Produce, subject)?;
    let [given_id, given_number] = [sent.id, sent.version].map(|given| given.filter(|number| *number > 0));
    let is_import = view.mode(subject) == RegistryMode::Import;
    let schema = sent.parse(view, is_import)?;
    let answer = |id: i32| json!({"id": id}).to_string();
    let is_asked = |(number, version): &(i32, SubjectVersion)| {
        given_id.is_none_or(|id| id == version.id)
            && given_number.is_none_or(|given| given == *number)
            && has_id(view, version.id, &schema)
    };
    // In any mode, since a serializer registers its schema at each start.
    if let Some((_, known)) = view.versions(subject, is_import && given_number.is_some()).rfind(is_asked) {
        return Ok(Plan::none(answer(known.id)));
    }
    view.check_writable(subject)?;
    match (is_import, given_id) {
        // Ids are shared by all subjects, and the greatest one ends them.
        (true, Some(_)) => view.authorize(Action::Alter, "")?,
        (true, None) => refuse!(NotPermitted, "the mode of {subject} is IMPORT, so a schema needs an id"),
        (false, Some(_)) => refuse!(NotPermitted, "a schema can bring its id only in the mode IMPORT"),
        (false, None) => {}
    }
    let number = number_for(view, subject, given_number, is_import)?;
    if !is_import {
        schema.check_defaults().map_err(Fault::invalid)?;
        let reasons = objections(view, subject, &schema, view.versions(subject, false))?.join("; ");
        if !reasons.is_empty() {
            refuse!(
                Incompatible,
                "the schema is incompatible with {subject} at the level {}: {reasons}",
                json(&view.level(subject))
            );
        }
    }
    let known_id = || view.schemas.by_id.keys().copied().find(|id| has_id(view, *id, &schema));
    let Some(id) = given_id.or_else(known_id).or(view.schemas.next_id()) else {
        refuse!(NotPermitted, "no id is left")
    };
    let mut edits = Vec::new();
    if !view.schemas.by_id.contains_key(&id) {
        edits.push(SchemaEdit::AddSchema {
            id,
            schema: Arc::new(RegisteredSchema { source: schema.source, digest: schema.digest }),
        });
    } else if !has_id(view, id, &schema) {
        refuse!(NotPermitted, "the id {id} belongs to another schema");
    }
    let version = Some(SubjectVersion { id, is_deleted: false });
    edits.push(SchemaEdit::SetVersion { subject: subject.to_string(), number, version });
    Ok(Plan {
        edits,
        event: json!({"event": "schema.register", "subject": subject, "version": number, "id": id}),
        answer: answer(id),
    })
}

fn number_for(view: &View, subject: &str, given: Option<i32>, is_import: bool) -> Outcome<i32> {
    let next = view.versions(subject, true).next_back().map_or(1, |(last, _)| last.saturating_add(1));
    let number = given.unwrap_or(next);
    if !is_import && number != next {
        refuse!(InvalidSchema, "the next version of {subject} is {next}");
    }
    if view.schemas.subjects.get(subject, number).is_some() {
        refuse!(NotPermitted, "version {number} of {subject} has another schema or id");
    }
    Ok(number)
}

pub(super) async fn look_up(asking: Asking, body: Bytes) -> Outcome<String> {
    let look = move |view: &View, named: &Named| {
        view.authorize_read(&named.subject)?;
        view.version(&named.subject, LATEST, named.deleted)?;
        let schema = body_of::<Sent>(&body)?.parse(view, true)?;
        match view.versions(&named.subject, named.deleted).rfind(|(_, it)| has_id(view, it.id, &schema)) {
            Some((number, _)) => Ok(json(&describe(view, named, number)?)),
            None => refuse!(NoSchema, "Schema not found"),
        }
    };
    asking.parse(Arc::new(look)).await
}

pub(super) async fn check(asking: Asking, body: Bytes) -> Outcome<String> {
    let look = move |view: &View, Named { subject, version, verbose, .. }: &Named| {
        view.authorize_read(subject)?;
        let versions = match version.map(|number| (number, view.version(subject, number, false))) {
            None | Some((LATEST, Err(_))) => Vec::from_iter(view.versions(subject, false)),
            Some((_, Ok(one))) => vec![one],
            Some((number, Err(_))) => refuse!(NoVersion, "Version {number} not found."),
        };
        let schema = body_of::<Sent>(&body)?.parse(view, false);
        let messages = match schema.and_then(|it| it.check_defaults().map_err(Fault::invalid).map(|()| it)) {
            Err(Fault(Code::InvalidSchema, reason)) if *verbose => vec![reason],
            schema => objections(view, subject, &schema?, versions.into_iter())?,
        };
        let mut answer = json!({"is_compatible": messages.is_empty()});
        if *verbose {
            answer["messages"] = messages.into();
        }
        Ok(answer.to_string())
    };
    asking.parse(Arc::new(look)).await
}
