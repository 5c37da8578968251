//! The compatibility level, the other settings and the mode, of a subject or of a context.

use std::sync::Arc;

use bytes::Bytes;
use proglog_node::access::Action;
use proglog_node::meta::{RegistryMode, SchemaEdit};
use proglog_schema::{Compatibility, Config, GLOBAL_CONTEXT, context_of, qualify};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::asking::{Asking, Plan};
use super::body::body_of;
use super::fault::{Code, Fault, Outcome, refuse};
use super::named::{Named, check_subject};
use super::view::{View, is_context};

type Settings = Map<String, Value>;

/// A word in any case.
fn word<T: DeserializeOwned>(value: &Value) -> Option<T> {
    serde_json::from_value(value.as_str()?.to_uppercase().into()).ok()
}

/// Refuses the settings that are left, unless they ask for nothing.
fn refuse_rest(settings: &Settings) -> Outcome<()> {
    match settings.iter().find(|(_, value)| !matches!(value, Value::Null | Value::Bool(false))) {
        Some((name, _)) => refuse!(NotPermitted, "the setting {name:.80} is not supported"),
        None => Ok(()),
    }
}

/// Whether its own settings are asked for, and may be missing. Everybody may see those of a context.
fn wants_own(view: &View, Named { subject, default_to_global, .. }: &Named) -> Outcome<bool> {
    if !is_context(subject) {
        view.authorize(Action::Describe, subject)?;
    }
    Ok(!(*default_to_global || subject.is_empty() || subject == GLOBAL_CONTEXT))
}

/// The settings that are set. Requests and answers have different names for the level.
fn config_json(config: &Config, level_name: &str, level: Option<Compatibility>) -> Value {
    let mut settings = config.to_json();
    settings.insert(level_name.to_string(), json!(level));
    settings.retain(|_, value| !value.is_null());
    settings.into()
}

fn config_of(view: &View, named: &Named) -> Outcome<Value> {
    let subject = &named.subject;
    if wants_own(view, named)? && !view.has_own_config(subject) {
        refuse!(NoLevel, "the subject {subject} has no compatibility level of its own");
    }
    let config = if named.default_to_global { view.config(subject) } else { view.own_config(subject) };
    Ok(config_json(&config, "compatibilityLevel", Some(view.level(subject))))
}

fn mode_of(view: &View, named: &Named) -> Outcome<Value> {
    let mode = match (wants_own(view, named)?, view.schemas.modes.get(&named.subject)) {
        (true, None) => refuse!(NoMode, "the subject {} has no mode of its own", named.subject),
        (true, Some(own)) => *own,
        (false, _) => view.mode(&named.subject),
    };
    Ok(json!({"mode": mode}))
}

/// The own settings of a subject after a request. One that it leaves out stays, and null removes one.
fn updated(view: &View, subject: &str, mut sent: Settings) -> Outcome<(Option<Compatibility>, Config)> {
    // A client may send back what it has read.
    let given_level = match ["compatibility", "compatibilityLevel"].map(|name| sent.remove(name)) {
        [None | Some(Value::Null), Some(level)] if !level.is_null() => Some(level),
        [level, _] => level,
    };
    let (mut settings, mut has_setting) = (view.own_config(subject).to_json(), false);
    for (name, value) in &mut settings {
        if let Some(given) = sent.remove(name) {
            (*value, has_setting) = (given, true);
        }
    }
    refuse_rest(&sent)?;
    let level = match given_level.as_ref().map(|given| (word(given), given.is_null())) {
        None if has_setting => view.schemas.levels.get(subject).copied(),
        Some((level @ Some(_), _) | (level, true)) => level,
        _ => refuse!(
            InvalidLevel,
            "compatibility must be NONE, BACKWARD, FORWARD or FULL, or one of the last three with _TRANSITIVE"
        ),
    };
    let config: Config = serde_json::from_value(settings.into()).map_err(|error| {
        Fault(Code::Unprocessable, format!("invalid setting: {:.200}", error.to_string()))
    })?;
    if config.compatibility_policy.as_ref().is_some_and(|policy| !policy.eq_ignore_ascii_case("STRICT")) {
        refuse!(NotPermitted, "the only supported compatibilityPolicy is STRICT");
    }
    if let Some(alias) = config.alias.as_ref().filter(|alias| !alias.is_empty()) {
        check_subject(&qualify(subject, alias))?;
        if is_context(subject) {
            refuse!(NotPermitted, "only a subject can have the setting alias");
        }
    }
    let mut rule_sets = config.default_rule_set.iter().chain(&config.override_rule_set);
    rule_sets.try_for_each(|rules| rules.validate()).map_err(Fault::invalid_rules)?;
    // Among older nodes, a level can still come with settings that change nothing.
    let is_idle =
        Config { normalize: None, ..config.clone() }.to_json().values().all(|it| it.is_null() || it == false);
    Ok((
        level,
        if !view.has_contracts && is_idle && given_level.is_some() { Config::default() } else { config },
    ))
}

fn plan_config(
    view: &View,
    subject: &str,
    (level, config): (Option<Compatibility>, Config),
    answer: &Value,
) -> Outcome<Plan> {
    let keeps_config = config == view.own_config(subject);
    // KafkaJS sets the level of each new subject. A producer may ask for the level in force, but does not pin it.
    let is_producer = !is_context(subject)
        && view.permits(Action::Produce, subject)
        && !view.permits(Action::Alter, subject);
    let changes_nothing = config == Config { normalize: config.normalize, ..view.own_config(subject) };
    if is_producer && changes_nothing && level == Some(view.level(subject)) {
        return Ok(Plan::none(answer.to_string()));
    }
    view.authorize(Action::Alter, subject)?;
    view.check_writable(subject)?;
    let mut event = json!({"event": "schema.config", "subject": subject, "compatibility": level});
    let mut edits = vec![SchemaEdit::SetCompatibility { subject: subject.to_string(), level }];
    if !keeps_config {
        view.require_contracts("settings other than the compatibility level")?;
        // Else others would change a subject in the belief that it is the caller's.
        let is_new =
            |alias: &&String| !alias.is_empty() && view.own_config(subject).alias.as_ref() != Some(alias);
        config
            .alias
            .iter()
            .filter(is_new)
            .try_for_each(|alias| view.authorize(Action::Alter, &qualify(subject, alias)))?;
        // Rules and metadata can be large and sensitive, so the event only names them.
        let (before, after) = (view.own_config(subject).to_json(), config.to_json());
        event["settings"] = after.keys().filter(|name| before[*name] != after[*name]).cloned().collect();
        let config = (config != Config::default()).then(|| Arc::new(config));
        edits.push(SchemaEdit::SetConfig { subject: subject.to_string(), config });
    }
    Ok(Plan { edits, event, answer: answer.to_string() })
}

/// Whether a subject is the scope of a setting, or in it.
fn is_within(subject: &str, scope: &str) -> bool {
    [subject, context_of(subject), GLOBAL_CONTEXT].contains(&scope)
}

fn plan_mode(view: &View, named: &Named, mode: Option<RegistryMode>, answer: &Value) -> Outcome<Plan> {
    let scope = &named.subject;
    view.authorize(Action::Alter, scope)?;
    let prefix = if scope == GLOBAL_CONTEXT { "" } else { scope };
    let mut affected = view.schemas.subjects(prefix).filter(|subject| is_within(subject, scope));
    if mode == Some(RegistryMode::Import)
        && !named.force
        && view.mode(scope) != RegistryMode::Import
        && affected.any(|subject| view.versions(subject, false).next().is_some())
    {
        refuse!(NotPermitted, "there are schemas already: add force=true to import beside them");
    }
    let mut edits = vec![SchemaEdit::SetMode { subject: scope.clone(), mode }];
    if mode.is_none() && named.recursive {
        for (subject, _) in view.schemas.modes.into_iter().filter(|(subject, _)| is_within(subject, scope)) {
            view.authorize(Action::Alter, subject)?;
            edits.push(SchemaEdit::SetMode { subject: subject.clone(), mode: None });
        }
    }
    Ok(Plan {
        edits,
        event: json!({"event": "schema.mode", "subject": scope, "mode": mode}),
        answer: answer.to_string(),
    })
}

pub(super) async fn config(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(config_of(view, named)?.to_string())).await
}

pub(super) async fn set_config(asking: Asking, body: Bytes) -> Outcome<String> {
    let plan = move |view: &View, Named { subject, .. }: &Named| {
        let (level, config) = updated(view, subject, body_of(&body)?)?;
        let answer = config_json(&config, "compatibility", level);
        plan_config(view, subject, (level, config), &answer)
    };
    asking.change(Arc::new(plan)).await
}

pub(super) async fn reset_config(asking: Asking) -> Outcome<String> {
    let plan = |view: &View, named: &Named| {
        plan_config(view, &named.subject, Default::default(), &config_of(view, named)?)
    };
    asking.change(Arc::new(plan)).await
}

pub(super) async fn mode(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| Ok(mode_of(view, named)?.to_string())).await
}

pub(super) async fn set_mode(asking: Asking, body: Bytes) -> Outcome<String> {
    let mut sent: Settings = body_of(&body)?;
    let given = sent.remove("mode");
    sent.remove("normalize");
    refuse_rest(&sent)?;
    let mode = given.as_ref().and_then(word::<RegistryMode>);
    if mode.is_none() && given != Some(Value::Null) {
        refuse!(InvalidMode, "mode must be READWRITE, READONLY, READONLY_OVERRIDE or IMPORT");
    }
    asking.change(Arc::new(move |view, named| plan_mode(view, named, mode, &json!({"mode": mode})))).await
}

pub(super) async fn reset_mode(asking: Asking) -> Outcome<String> {
    let plan = |view: &View, named: &Named| {
        let before =
            if named.recursive { json!({"mode": view.mode(&named.subject)}) } else { mode_of(view, named)? };
        plan_mode(view, named, None, &before)
    };
    asking.change(Arc::new(plan)).await
}
