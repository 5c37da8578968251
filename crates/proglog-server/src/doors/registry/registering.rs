//! Registers a schema as a version of a subject: as a new one, or with the id that another registry has given it.

use std::sync::Arc;

use bytes::Bytes;
use proglog_node::access::Action;
use proglog_node::meta::{RegisteredSchema, RegistryMode, SchemaEdit, SchemaKey, SubjectVersion};
use proglog_schema::{Contract, GLOBAL_CONTEXT, VERSION_PROPERTY, context_of};
use serde_json::json;

use super::asking::{Asking, Plan};
use super::body::{body_of, json};
use super::compatibility::{objections, validated};
use super::described::Described;
use super::fault::{Fault, Outcome, refuse};
use super::named::Named;
use super::offered::{Offered, Sent};
use super::view::{LATEST, View, is_context};

/// A version, and its schema unless the registry has that.
struct Registration {
    number: i32,
    version: SubjectVersion,
    schema: Option<RegisteredSchema>,
}

pub(super) async fn register(asking: Asking, body: Bytes) -> Outcome<String> {
    asking.change(Arc::new(move |view, named| plan(view, named, body_of(&body)?))).await
}

fn plan(view: &View, named: &Named, mut sent: Sent) -> Outcome<Plan> {
    let subject = &named.subject;
    if is_context(subject) || context_of(subject) == GLOBAL_CONTEXT {
        refuse!(InvalidSubject, "a subject needs a name, and a context other than {GLOBAL_CONTEXT}");
    }
    view.authorize(Action::Produce, subject)?;
    if !context_of(subject).is_empty() {
        view.require_contracts("contexts")?;
    }
    let is_import = view.mode(subject) == RegistryMode::Import;
    // Metadata or rules alone are for the latest schema.
    if let Some((_, latest)) = view.versions(subject, false).next_back()
        && !(is_import || sent.has_text())
        && sent.has_contract()
    {
        sent.set_source(view.schema_of(subject, latest).source().map_err(Fault::damaged)?);
    }
    let offered = Offered::new(view, subject, &sent, is_import)?;
    let Registration { number, version, schema } = match (is_import, sent.id.filter(|id| *id > 0)) {
        (true, Some(id)) => import(view, named, &sent, &offered, id)?,
        _ => find_or_add(view, subject, &sent, &offered)?,
    };

    let key = SchemaKey::new(version.id, subject);
    let stored = schema.as_ref().unwrap_or_else(|| view.schema_of(subject, version));
    let answer = json(&Described::new(view, named, &key, stored)?.at(subject, (number, version)));
    let mut edits =
        Vec::from_iter(schema.map(|schema| SchemaEdit::AddSchema { key, schema: Arc::new(schema) }));
    if view.schemas.version(subject, number).is_none() {
        edits.push(SchemaEdit::SetVersion { subject: subject.clone(), number, version: Some(version) });
    }
    let event = json!({"event": "schema.register", "subject": subject, "version": number, "id": version.id});
    Ok(Plan { edits, event, answer })
}

fn new_version(view: &View, id: i32, time_ms: Option<i64>) -> SubjectVersion {
    let time_ms = view.has_contracts.then(|| time_ms.unwrap_or_else(|| view.node.now_ms()));
    SubjectVersion { id, is_deleted: false, time_ms }
}

fn next_number(view: &View, subject: &str) -> i32 {
    view.versions(subject, true).next_back().map_or(1, |(last, _)| last.saturating_add(1))
}

fn check_free(view: &View, subject: &str, number: i32) -> Outcome<()> {
    if view.schemas.version(subject, number).is_some() {
        refuse!(NotPermitted, "version {number} of {subject} has another schema or id");
    }
    Ok(())
}

fn find_or_add(view: &View, subject: &str, sent: &Sent, offered: &Offered) -> Outcome<Registration> {
    let given_id = sent.id.filter(|id| *id > 0);
    let mut contract = offered.contract_for_new_version(view, subject);
    let latest = view.versions(subject, false).next_back().map(|(number, _)| number);
    let is_asked = |(number, version): &(i32, SubjectVersion)| {
        given_id.is_none_or(|id| id == version.id)
            && match sent.version {
                Some(LATEST) if !contract.is_absent() => latest == Some(*number),
                given => given.filter(|given| *given > 0).is_none_or(|given| given == *number),
            }
    };
    // In any mode, since a serializer registers its schema at each start. Defaults and overrides make a new version where they can.
    let mode = view.mode(subject);
    let has_defaults =
        mode == RegistryMode::ReadWrite && !view.config(subject).apply_to(Contract::default()).is_absent();
    let contracts = Vec::from_iter(
        (!has_defaults).then(|| offered.contract.clone()).into_iter().chain([contract.clone()]),
    );
    if let Some((number, version)) =
        offered.find(view, subject, &contracts, || view.versions(subject, false).filter(is_asked))
    {
        return Ok(Registration { number, version, schema: None });
    }

    offered.parsed()?;
    view.check_writable(subject)?;
    if mode == RegistryMode::Import {
        refuse!(
            NotPermitted,
            "the mode of {subject} is IMPORT, so a schema needs an id; if `lsfs schemas import` was interrupted, run it again"
        );
    }
    if given_id.is_some() {
        refuse!(NotPermitted, "a schema can bring its id only in the mode IMPORT");
    }
    let number = next_number(view, subject);
    if sent.version.is_some_and(|given| given > 0 && given != number) {
        refuse!(InvalidSchema, "the next version of {subject} is {number}");
    }
    check_free(view, subject, number)?;
    contract.rule_set.iter().try_for_each(|rules| rules.validate()).map_err(Fault::invalid_rules)?;
    if has_own_number(sent, &contract) {
        contract = contract.with_property(VERSION_PROPERTY, Some(number.to_string()));
    }
    let schema = validated(view, subject, offered)?;
    let reasons = objections(view, subject, (schema, &contract), view.versions(subject, false))?.join("; ");
    if !reasons.is_empty() {
        let level = json(&view.level(subject));
        refuse!(Incompatible, "the schema is incompatible with {subject} at the level {level}: {reasons}");
    }
    let (id, schema) = match (offered.known_id(view, subject, &contract), view.schemas.next_id()) {
        (Some(id), _) => (id, None),
        (None, Some(id)) => (id, Some(offered.to_registered(view, contract, None)?)),
        (None, None) => refuse!(NotPermitted, "no id is left"),
    };
    Ok(Registration { number, version: new_version(view, id, None), schema })
}

/// Whether a new version gets the property `confluent:version`, and so an id of its own.
fn has_own_number(sent: &Sent, contract: &Contract) -> bool {
    match sent.version {
        _ if contract.property(VERSION_PROPERTY).is_some() => true,
        Some(LATEST | 1..) => !contract.is_absent(),
        _ => false,
    }
}

/// Takes the schema as it is: nothing is inherited, validated or compared.
fn import(view: &View, named: &Named, sent: &Sent, offered: &Offered, id: i32) -> Outcome<Registration> {
    let (subject, given_number) = (&named.subject, sent.version.filter(|number| *number > 0));
    let known = view.schemas.get(&SchemaKey::new(id, subject));
    let with_same_source = known.filter(|known| offered.has_source_of(known, subject));
    let is_known = with_same_source.is_some_and(|known| {
        known.contract == offered.contract && sent.guid.is_none_or(|guid| guid == known.guid)
    });
    let existing = match given_number {
        Some(number) => view.schemas.version(subject, number).filter(|it| it.id == id).map(|it| (number, it)),
        None => view.versions(subject, false).rfind(|(_, version)| version.id == id),
    };
    if let Some((number, version)) = existing.filter(|_| is_known) {
        return Ok(Registration { number, version, schema: None });
    }
    if !(named.allow_unparsed && sent.has_text() || is_known) {
        offered.parsed()?;
    }
    // Ids are shared by all subjects, and the greatest one ends them.
    view.authorize(Action::Alter, "")?;
    let number =
        existing.map(|(number, _)| number).or(given_number).unwrap_or_else(|| next_number(view, subject));
    if existing.is_none() {
        check_free(view, subject, number)?;
    }
    // An import into the layout of level 8 has dropped metadata, rules and GUID, and a later one adds them.
    let lacks_parts = with_same_source.is_some_and(|known| known.plain_text().is_some());
    if known.is_some() && !(is_known || lacks_parts) {
        refuse!(NotPermitted, "the id {id} belongs to another schema");
    }
    let schema =
        (!is_known).then(|| offered.to_registered(view, offered.contract.clone(), sent.guid)).transpose()?;
    let version = existing.map_or_else(|| new_version(view, id, sent.ts), |(_, version)| version);
    Ok(Registration { number, version, schema })
}
