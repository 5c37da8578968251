//! Lists of contexts, subjects, versions and schemas. They leave out what the caller may not see.

use std::collections::{BTreeMap, BTreeSet};

use proglog_node::access::Action;
use proglog_schema::{SchemaId, context_of};
use serde_json::json;

use super::asking::Asking;
use super::body::json;
use super::described::Described;
use super::fault::{Outcome, refuse};
use super::named::{ALL_CONTEXTS, Named};
use super::reads::named_key;
use super::view::{LATEST, View};

/// One schema can be in a list many times.
const LIST_BYTES_MAX: usize = 64 << 20;

/// A context as answers name it: `.` or `.prod`.
fn context_name(context: &str) -> &str {
    if context.is_empty() { "." } else { context.trim_matches(':') }
}

/// The subjects that begin with the prefix of the request, or else with `default`.
fn with_prefix<'a>(view: &'a View, named: &'a Named, default: &'a str) -> impl Iterator<Item = &'a str> {
    let prefix = named.subject_prefix.as_deref().unwrap_or(default);
    let in_all = prefix.strip_prefix(ALL_CONTEXTS);
    let prefix = prefix.strip_prefix(":.:").unwrap_or(prefix);
    view.schemas.subjects(if in_all.is_some() { "" } else { prefix }).filter(move |subject| match in_all {
        Some(prefix) => subject[context_of(subject).len()..].starts_with(prefix),
        None => prefix.starts_with(":.") || context_of(subject).is_empty(),
    })
}

pub(super) async fn contexts(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let is_seen =
            |context: &&str| view.schemas.subjects(context).any(|it| view.permits(Action::Describe, it));
        let names = [""].into_iter().chain(view.schemas.contexts().filter(is_seen)).map(context_name);
        Ok(named.page(names.filter(|name| name.starts_with(&named.context_prefix))))
    };
    asking.list(look).await
}

/// Confluent has no such route. With it, a reader need not ask for each number that only looks like an id.
pub(super) async fn ids(asking: Asking) -> Outcome<String> {
    asking
        .list(|view, named| Ok(named.page(BTreeSet::from_iter(view.schemas.keys().map(|key| key.id)))))
        .await
}

pub(super) async fn ids_of_guid(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let Some(SchemaId::Guid(guid)) = named.id else { unreachable!("the route has a GUID") };
        let keys = view.schemas.with_guid(guid).filter(|key| view.reads_schema(key));
        let ids = BTreeSet::from_iter(keys.map(|key| (context_name(&key.context), key.id)));
        Ok(named.page(ids.into_iter().map(|(context, id)| json!({"context": context, "id": id}))))
    };
    asking.read(look).await
}

fn uses<'a>(view: &'a View, named: &Named) -> Outcome<impl Iterator<Item = (&'a str, i32)> + use<'a>> {
    let uses = view.uses_of(&named_key(view, named)?, named.deleted);
    Ok(uses.filter(|(subject, _)| view.permits(Action::Describe, subject)))
}

pub(super) async fn subjects_of_id(asking: Asking) -> Outcome<String> {
    asking
        .list(|view, named| {
            Ok(named.page(BTreeSet::from_iter(uses(view, named)?.map(|(subject, _)| subject))))
        })
        .await
}

pub(super) async fn versions_of_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        Ok(named.page(
            uses(view, named)?.map(|(subject, version)| json!({"subject": subject, "version": version})),
        ))
    };
    asking.list(look).await
}

pub(super) async fn schemas(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let mut aliases = BTreeMap::<String, Vec<&str>>::new();
        for (name, _) in view.schemas.configs.into_iter().filter(|_| named.aliases) {
            if let Some(subject) = view.alias_of(name).filter(|_| view.permits(Action::Describe, name)) {
                aliases.entry(subject).or_default().push(name);
            }
        }
        let versions =
            with_prefix(view, named, "").filter(|subject| view.reads(subject)).flat_map(|subject| {
                let older =
                    if named.latest_only { view.versions(subject, named.deleted).skip(1).count() } else { 0 };
                view.versions(subject, named.deleted).skip(older).map(move |version| (subject, version))
            });
        let versions = versions.filter(|(subject, (_, version))| {
            named.rule_type.is_empty()
                || view.schema_of(subject, *version).contract.rule_types().any(|of| of == named.rule_type)
        });
        let (mut list, as_stored) = ("[".to_string(), Named::default());
        for (subject, version) in named.part(versions) {
            let mut described = Described::version(view, &as_stored, subject, version)?;
            described.aliases = aliases.get(subject).cloned().unwrap_or_default();
            list.extend([if list.len() > 1 { "," } else { "" }, &json(&described)]);
            if list.len() > LIST_BYTES_MAX {
                refuse!(Unprocessable, "the list has more than {LIST_BYTES_MAX} bytes: use offset and limit");
            }
        }
        Ok(list + "]")
    };
    asking.list(look).await
}

pub(super) async fn subjects(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let is_listed = |subject: &&str| match view.versions(subject, false).next() {
            Some(_) => !named.deleted_only,
            None => named.deleted || named.deleted_only,
        };
        let listed = with_prefix(view, named, ALL_CONTEXTS).filter(is_listed);
        Ok(named.page(listed.filter(|subject| view.permits(Action::Describe, subject))))
    };
    asking.list(look).await
}

pub(super) async fn versions(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named @ Named { subject, deleted_only, deleted_as_negative, .. }: &Named| {
        let with_deleted = named.deleted || *deleted_only;
        view.authorize(Action::Describe, subject)?;
        view.version(subject, LATEST, with_deleted)?;
        let versions = view.versions(subject, with_deleted || *deleted_as_negative);
        Ok(named.page(versions.filter_map(|(number, version)| match version.is_deleted {
            true if *deleted_as_negative => Some(-number),
            false if *deleted_only && !deleted_as_negative => None,
            _ => Some(number),
        })))
    };
    asking.read(look).await
}

pub(super) async fn referenced_by(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        view.authorize(Action::Describe, &named.subject)?;
        let (number, _) = view.version(&named.subject, named.version.unwrap_or(LATEST), true)?;
        let referrers = view.schemas.referrers(&named.subject, number);
        Ok(named.page(
            referrers.filter(|key| view.uses_of(key, named.deleted).next().is_some()).map(|key| key.id),
        ))
    };
    asking.list(look).await
}
