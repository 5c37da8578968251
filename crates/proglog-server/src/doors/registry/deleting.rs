//! A soft deletion hides versions and keeps their ids readable. A permanent one can follow it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use proglog_node::access::Action;
use proglog_node::meta::{SchemaEdit, SchemaKey, SubjectVersion};
use serde_json::json;

use super::asking::{Asking, Plan};
use super::body::json;
use super::fault::{Outcome, refuse};
use super::named::Named;
use super::view::{LATEST, View};

pub(super) async fn subject(asking: Asking) -> Outcome<String> {
    let plan = |view: &View, named: &Named| {
        let Named { subject, permanent, .. } = named;
        view.authorize(Action::Delete, subject)?;
        view.check_writable(subject)?;
        view.version(subject, LATEST, true)?;
        match (permanent, view.versions(subject, false).next()) {
            (true, Some(_)) => {
                refuse!(SubjectNotDeleted, "{subject} needs a soft deletion before a permanent one")
            }
            (false, None) => {
                refuse!(SubjectDeleted, "{subject} is deleted already; only a permanent deletion is left")
            }
            _ => plan(view, named, view.versions(subject, *permanent).collect()),
        }
    };
    asking.change(Arc::new(plan)).await
}

pub(super) async fn version(asking: Asking) -> Outcome<String> {
    let plan = |view: &View, named: &Named| {
        let (Named { subject, permanent, .. }, number) = (named, named.version.unwrap_or(LATEST));
        view.authorize(Action::Delete, subject)?;
        view.check_writable(subject)?;
        let (number, version) = view.version(subject, number, *permanent || number != LATEST)?;
        match (permanent, version.is_deleted) {
            (true, false) => refuse!(
                VersionNotDeleted,
                "version {number} of {subject} needs a soft deletion before a permanent one"
            ),
            (false, true) => refuse!(
                VersionDeleted,
                "version {number} of {subject} is deleted already; only a permanent deletion is left"
            ),
            _ => Ok(Plan { answer: json(&number), ..plan(view, named, [(number, version)].into())? }),
        }
    };
    asking.change(Arc::new(plan)).await
}

/// A context exists as long as it has a subject, so there is nothing to remove.
pub(super) async fn context(asking: Asking) -> Outcome<StatusCode> {
    let look = |view: &View, Named { subject: context, .. }: &Named| {
        view.authorize(Action::Alter, context)?;
        if context.is_empty() || view.schemas.subjects(context).next().is_some() {
            refuse!(
                ContextNotEmpty,
                "the context is the default one, or has subjects: delete them permanently first"
            );
        }
        Ok(String::new())
    };
    asking.read(look).await.map(|_| StatusCode::NO_CONTENT)
}

fn plan(
    view: &View,
    Named { subject, permanent, .. }: &Named,
    versions: BTreeMap<i32, SubjectVersion>,
) -> Outcome<Plan> {
    let goes = |name: &str, number| name == subject && versions.contains_key(&number);
    let stays = |key: &&SchemaKey| view.uses_of(key, *permanent).any(|(name, number)| !goes(name, number));
    if let Some(key) = versions.keys().flat_map(|number| view.schemas.referrers(subject, *number)).find(stays)
    {
        let seen = view
            .uses_of(key, *permanent)
            .find(|(name, number)| !goes(name, *number) && view.permits(Action::Describe, name));
        let referrer =
            seen.map_or(format!("schema {}", key.id), |(name, number)| format!("version {number} of {name}"));
        refuse!(Referenced, "{referrer} refers to {subject}: delete that one first");
    }
    let mut edits = Vec::from_iter(versions.iter().map(|(number, version)| SchemaEdit::SetVersion {
        subject: subject.clone(),
        number: *number,
        version: (!permanent).then_some(SubjectVersion { is_deleted: true, ..*version }),
    }));
    if *permanent && view.versions(subject, true).count() == versions.len() {
        edits.push(SchemaEdit::SetCompatibility { subject: subject.clone(), level: None });
        edits.push(SchemaEdit::SetMode { subject: subject.clone(), mode: None });
        let has_config = view.schemas.configs.get(subject).is_some();
        edits.extend(has_config.then(|| SchemaEdit::SetConfig { subject: subject.clone(), config: None }));
    }
    let numbers = Vec::from_iter(versions.keys());
    let event =
        json!({"event": "schema.delete", "subject": subject, "versions": numbers, "permanent": permanent});
    Ok(Plan { edits, event, answer: json(&numbers) })
}
