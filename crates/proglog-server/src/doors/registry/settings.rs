//! The compatibility level and the mode, of a subject or of the whole registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proglog_node::access::Action;
use proglog_node::meta::{RegistryMode, SchemaEdit};
use proglog_schema::Compatibility;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::asking::{Asking, Named, Plan, body_of};
use super::fault::{Outcome, refuse};
use super::view::View;

/// The one setting of a request. Any other is refused, unless it asks for what is done anyway.
fn setting<T: DeserializeOwned>(body: &[u8], name: &str) -> Outcome<Option<T>> {
    let mut settings: BTreeMap<String, Box<RawValue>> = body_of(body)?;
    let value = settings.remove(name);
    settings.retain(|name, value| name != "normalize" && !matches!(value.get(), "null" | "false"));
    if let Some(other) = settings.keys().next() {
        refuse!(NotPermitted, "the setting {other:.80} is not supported");
    }
    Ok(value.and_then(|value| serde_json::from_str(&value.get().to_uppercase()).ok()))
}

/// Whether a subject's own setting is asked for. Everybody may see those of the registry.
fn wants_own(view: &View, named: &Named) -> Outcome<bool> {
    if named.subject.is_empty() {
        return Ok(false);
    }
    view.authorize(Action::Describe, &named.subject).map(|()| !named.default_to_global)
}

fn level_of(view: &View, named: &Named) -> Outcome<Value> {
    if wants_own(view, named)? && !view.schemas.levels.contains_key(&named.subject) {
        refuse!(NoLevel, "the subject {} has no compatibility level of its own", named.subject);
    }
    Ok(json!({"compatibilityLevel": view.level(&named.subject)}))
}

fn mode_of(view: &View, named: &Named) -> Outcome<Value> {
    if wants_own(view, named)? && !view.schemas.modes.contains_key(&named.subject) {
        refuse!(NoMode, "the subject {} has no mode of its own", named.subject);
    }
    Ok(json!({"mode": view.mode(&named.subject)}))
}

fn plan_level(view: &View, subject: &str, level: Option<Compatibility>, answer: Value) -> Outcome<Plan> {
    // KafkaJS sets the level of each new subject. A producer may ask for the level in force, but does not pin it.
    let is_producer = !subject.is_empty()
        && view.permits(Action::Produce, subject)
        && !view.permits(Action::Alter, subject);
    if is_producer && level == Some(view.level(subject)) {
        return Ok(Plan::none(answer.to_string()));
    }
    view.authorize(Action::Alter, subject)?;
    view.check_writable(subject)?;
    Ok(Plan {
        edits: vec![SchemaEdit::SetCompatibility { subject: subject.to_string(), level }],
        event: json!({"event": "schema.config", "subject": subject, "compatibility": level}),
        answer: answer.to_string(),
    })
}

fn plan_mode(view: &View, named: &Named, mode: Option<RegistryMode>, answer: Value) -> Outcome<Plan> {
    let subject = &named.subject;
    view.authorize(Action::Alter, subject)?;
    let mut affected =
        view.schemas.subjects.by_name.keys().filter(|name| subject.is_empty() || *name == subject);
    if mode == Some(RegistryMode::Import)
        && !named.force
        && view.mode(subject) != RegistryMode::Import
        && affected.any(|name| view.versions(name, false).next().is_some())
    {
        refuse!(NotPermitted, "there are schemas already: add force=true to import beside them");
    }
    Ok(Plan {
        edits: vec![SchemaEdit::SetMode { subject: subject.clone(), mode }],
        event: json!({"event": "schema.mode", "subject": subject, "mode": mode}),
        answer: answer.to_string(),
    })
}

pub(super) async fn level(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(level_of(view, named)?.to_string())).await
}

pub(super) async fn set_level(asking: Asking, body: Bytes) -> Outcome<String> {
    let level @ Some(_) = setting::<Compatibility>(&body, "compatibility")? else {
        refuse!(
            InvalidLevel,
            "compatibility must be NONE, BACKWARD, FORWARD or FULL, or one of the last three with _TRANSITIVE"
        );
    };
    asking
        .change(Arc::new(move |view, named| {
            plan_level(view, &named.subject, level, json!({"compatibility": level}))
        }))
        .await
}

pub(super) async fn reset_level(asking: Asking) -> Outcome<String> {
    asking
        .change(Arc::new(|view, named| plan_level(view, &named.subject, None, level_of(view, named)?)))
        .await
}

pub(super) async fn mode(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(mode_of(view, named)?.to_string())).await
}

pub(super) async fn set_mode(asking: Asking, body: Bytes) -> Outcome<String> {
    let mode @ Some(_) = setting::<RegistryMode>(&body, "mode")? else {
        refuse!(InvalidMode, "mode must be READWRITE, READONLY, READONLY_OVERRIDE or IMPORT");
    };
    asking.change(Arc::new(move |view, named| plan_mode(view, named, mode, json!({"mode": mode})))).await
}

pub(super) async fn reset_mode(asking: Asking) -> Outcome<String> {
    asking.change(Arc::new(|view, named| plan_mode(view, named, None, mode_of(view, named)?))).await
}
